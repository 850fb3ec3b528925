//! openraft's network over the connections to the peers.
//!
//! Sends a snapshot to a peer, on a connection of its own.

use std::sync::Arc;

use concordat_proto::raft::{
    v1 as pb,
    v1::{
        InstallSnapshotRequest, SnapshotEnd, SnapshotHead, SnapshotPart, install_snapshot_request::Request,
    },
};
use futures::{Stream, StreamExt};
use openraft::{
    OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use service_kit::{pacing::Progress, rng::Randomness};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    peer::{Peer, PeerError, Peers},
    repeat::Repeater,
    timing::Timing,
    wire,
};
use crate::{
    limits,
    storage::{
        Snapshot, SnapshotHandle, SnapshotStream,
        types::{TypeConfig, Vote},
    },
    types::{NodeId, NodeInfo, ShardId},
};

type BoxFuture<'a, T> = futures::future::BoxFuture<'a, T>;
type BoxStream<'a, T> = futures::stream::BoxStream<'a, T>;

/// Makes the clients of one shard.
#[derive(Clone)]
pub(crate) struct ShardNetwork {
    pub shard: ShardId,
    pub peers: Arc<Peers>,
    /// How long things may take.
    pub timing: Arc<Timing>,
    /// For pauses that differ from node to node.
    pub randomness: Randomness,
}

/// What a client is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Replication,
    Heartbeats,
}

/// Speaks to one node about one shard.
pub(crate) struct PeerClient {
    network: ShardNetwork,
    target: NodeId,
    peer: Option<Arc<Peer>>,
    purpose: Purpose,
    heartbeats: Repeater,
}

impl ShardNetwork {
    fn client(&self, target: NodeId, node: &NodeInfo, purpose: Purpose) -> PeerClient {
        let (peer, heartbeats) = (self.peers.get(target, node), Repeater::default());
        PeerClient { network: self.clone(), target, peer, purpose, heartbeats }
    }
}

impl RaftNetworkFactory<TypeConfig> for ShardNetwork {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &NodeInfo) -> PeerClient {
        self.client(target, node, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &NodeInfo) -> PeerClient {
        self.client(target, node, Purpose::Heartbeats)
    }
}

impl PeerClient {
    fn peer(&self) -> Result<Arc<Peer>, RPCError<TypeConfig>> {
        self.peer.as_ref().map(|peer| self.network.peers.newest(peer)).ok_or_else(|| {
            RPCError::Unreachable(Unreachable::from_string(format!(
                "node {} has no usable peer address",
                self.target
            )))
        })
    }

    fn error(&self, error: PeerError, action: RPCTypes) -> RPCError<TypeConfig> {
        match error {
            PeerError::Unreachable { .. } | PeerError::Refused { .. } => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
            PeerError::Broken { .. } => RPCError::Network(NetworkError::new(&error)),
            PeerError::TimedOut { limit, .. } => RPCError::Timeout(Timeout {
                action,
                id: self.network.peers.identity().node_id,
                target: self.target,
                timeout: limit,
            }),
        }
    }

    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let peer = self.peer()?;
        let request = pb::HeartbeatRequest {
            hello: peer.hello(),
            shard: self.network.shard,
            append: Some(wire::append_out(request)),
        };
        // Not openraft's limit, the heartbeat interval: an answer that waited in the queue of a busy link renews the lease until then. A
        // follower whose disk delays the answer gets the next heartbeat before it would start an election.
        let limit = self.network.timing.lease();
        let answer = self.heartbeats.heartbeat(&peer, request, limit).await;
        let answer = answer.map_err(|error| self.error(error, RPCTypes::AppendEntries))?;
        wire::result_in(answer).map_err(|malformed| RPCError::Network(NetworkError::new(&malformed)))
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre_vote: bool,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let peer = self.peer()?;
        let request = pb::VoteRequest {
            hello: peer.hello(),
            shard: self.network.shard,
            vote: Some(wire::vote_out(&request.vote)),
            last_log_id: request.last_log_id.as_ref().map(wire::log_id_out),
            leadership_transfer: request.leadership_transfer_from.is_some(),
            pre_vote,
        };
        let mut client = peer.fast();
        let limit = option.soft_ttl().max(self.network.timing.peer_request);
        let answer = peer.ask(limit, client.vote(request)).await;
        let answer = answer.map_err(|error| self.error(error, RPCTypes::Vote))?;
        let vote = wire::vote_in(answer.vote.as_ref());
        Ok(VoteResponse {
            vote: vote.map_err(|malformed| RPCError::Network(NetworkError::new(&malformed)))?,
            vote_granted: answer.granted,
            last_log_id: answer.last_log_id.as_ref().map(wire::log_id_in),
        })
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.heartbeat(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.purpose == Purpose::Heartbeats {
                let answers = match input.next().await {
                    Some(request) => vec![self.heartbeat(request).await],
                    None => Vec::new(),
                };
                return Ok(futures::stream::iter(answers).boxed());
            }
            let peer = self.peer()?;
            let transfers = peer.transfers(self.network.shard);
            let lane =
                transfers.entries.open_lane(peer, self.network.shard, self.network.timing.peer_request);
            let lane = lane.await.map_err(|error| self.error(error, RPCTypes::AppendEntries))?;
            let answers = lane.run(input, self.network.timing.append_progress);
            let this = &*self;
            Ok(answers.map(move |r| r.map_err(|error| this.error(error, RPCTypes::AppendEntries))).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_vote(request, false, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_vote(request, true, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let peer = self.peer()?;
        let sending = send_snapshot(&peer, self.network.shard, &vote, snapshot);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => {
                if let Err(error) = &sent {
                    tracing::info!(shard = self.network.shard, "cannot send a snapshot, retrying: {error}");
                }
                let vote = sent.map_err(|error| self.error(error, RPCTypes::InstallSnapshot))?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        // The others vote for the target without this: its request says that the leader wants it so. Told of the transfer they would stop
        // waiting for the leader at once, and one that is nearer than the target would be elected in its place.
        if *request.to_node_id() != self.target {
            return Ok(Ok(()));
        }
        let peer = self.peer()?;
        let message = pb::TransferLeaderRequest {
            hello: peer.hello(),
            shard: self.network.shard,
            from_leader: Some(wire::vote_out(request.from_leader())),
            to_node_id: *request.to_node_id(),
            last_log_id: request.last_log_id().map(wire::log_id_out),
        };
        let mut client = peer.fast();
        let answer = peer.ask(option.hard_ttl(), client.transfer_leader(message)).await;
        let answer = answer.map_err(|error| self.error(error, RPCTypes::TransferLeader))?;
        if answer.refused.is_empty() {
            return Ok(Ok(()));
        }
        tracing::info!(
            shard = self.network.shard,
            peer = self.target,
            "leadership refused: {}",
            answer.refused
        );
        let (expected, actual) = (request.last_log_id().copied(), None);
        Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
    }

    fn backoff(&self) -> Option<Backoff> {
        let backoff = service_kit::backoff::Backoff::new(limits::RECONNECT_MIN, limits::RECONNECT_MAX);
        Some(Backoff::new(backoff.delays(self.network.randomness.clone())))
    }
}

/// Sends a whole snapshot and waits until it is installed. Returns the receiver's vote.
pub(crate) async fn send_snapshot(
    peer: &Peer,
    shard: ShardId,
    vote: &Vote,
    snapshot: Snapshot,
) -> Result<Vote, PeerError> {
    let (out, requests) = mpsc::channel(limits::SNAPSHOT_QUEUE);
    let head = SnapshotHead { hello: peer.hello(), shard, vote: Some(wire::vote_out(vote)) };
    let mut client = peer.snapshots();
    // The pacer counts while the link limits the transfer, and the loop below while a disk does.
    let sent = SentBytes(peer.transfers(shard).snapshot.clone());
    let mut request = tonic::Request::new(ReceiverStream::new(requests));
    request.extensions_mut().insert(sent.0.clone());
    let mut installing = Box::pin(client.install_snapshot(request));
    let mut feeding = Box::pin(feed(out, head, snapshot.snapshot.chunks()));
    let mut fed = false;
    // The stream's bounded queue makes feeding as slow as the link.
    let mut deadline = Instant::now() + limits::SNAPSHOT_PROGRESS_TIMEOUT;
    loop {
        tokio::select! {
            answer = &mut installing => {
                let answer = answer.map_err(|status| peer.failed(&status))?.into_inner();
                return wire::vote_in(answer.vote.as_ref()).map_err(|malformed| peer.broken(malformed));
            }
            moved = feeding.next(), if !fed => match moved {
                Some(Ok(bytes)) => {
                    sent.0.add(bytes);
                    deadline = Instant::now() + limits::SNAPSHOT_PROGRESS_TIMEOUT;
                }
                Some(Err(error)) => return Err(peer.broken(error)),
                None => fed = true,
            },
            // Installing takes as long as the snapshot is large. If the receiver falls silent meanwhile, the connection ends.
            () = sleep_until(deadline), if !fed => {
                return Err(peer.broken(format!("no progress within {:?}", limits::SNAPSHOT_PROGRESS_TIMEOUT)));
            }
        }
    }
}

/// The progress of one attempt, which is reset however that ends.
struct SentBytes(Progress);

impl Drop for SentBytes {
    fn drop(&mut self) {
        self.0.reset();
    }
}

/// Yields the size of each message that was handed to the connection.
fn feed(
    out: mpsc::Sender<InstallSnapshotRequest>,
    head: SnapshotHead,
    chunks: SnapshotStream,
) -> impl futures::Stream<Item = Result<usize, String>> {
    let head = futures::stream::once(async move { Ok(Request::Head(head)) });
    let parts = chunks.map(|chunk| chunk.map(|bytes| Request::Part(SnapshotPart { bytes })));
    let parts = parts.map(|part| part.map_err(|error| error.to_string()));
    let messages = Box::pin(head.chain(parts));
    futures::stream::unfold(Some((out, messages, 0)), |state| async move {
        let (out, mut messages, sent) = state?;
        let (request, rest) = match messages.next().await {
            Some(Ok(request)) => (request, Some(sent + 1)),
            Some(Err(error)) => return Some((Err(error), None)),
            // The head is no part.
            None => (Request::End(SnapshotEnd { parts: sent - 1 }), None),
        };
        let bytes = request.encoded_len();
        // A closed queue means that the call has ended; its answer says why.
        if out.send(InstallSnapshotRequest { request: Some(request) }).await.is_err() {
            return None;
        }
        Some((Ok(bytes), rest.map(|sent: u64| (out, messages, sent))))
    })
}

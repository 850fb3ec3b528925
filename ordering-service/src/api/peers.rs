//! The receiving side of what nodes say to one another.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use concordat_proto::raft::v1::{
    self as pb, install_snapshot_request::Request as Part, peers_server::Peers,
    repeat_request::Request as Repeated, repeat_response::Response as Answer,
    replicate_request::Request as Inbound, replicate_response::Response as Outbound,
};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use service_kit::{net::PeerInfo, tls::Role};
use tokio::{
    sync::{Semaphore, mpsc},
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{submit::Admission, wakeups::listening_here};
use crate::{
    cluster::{admit, change, check_reach},
    error::ApiError,
    limits,
    node::{Node, disk_pressure},
    raft::{
        identity::{Cluster, Stranger},
        peer::Complaints,
        repeat::LastResponse,
        shard::SharedShard,
        wire::{self, AppendError, Malformed},
    },
    storage::{Snapshot, SnapshotReceiver, Storage, StorageError, cell::Stage, types::Vote},
    types::{DIRECTORY, NodeId, NodeInfo},
};

/// `concordat.raft.v1.Peers`.
#[derive(Clone)]
pub(crate) struct PeersApi {
    node: Arc<Node>,
    admission: Arc<Admission>,
    complaints: Arc<Complaints>,
    /// Snapshots that are being received.
    receiving: Arc<Semaphore>,
}

impl PeersApi {
    pub(crate) fn new(admission: Arc<Admission>) -> Self {
        Self {
            node: admission.node().clone(),
            admission,
            complaints: Arc::default(),
            receiving: Arc::new(Semaphore::new(limits::SNAPSHOTS_RECEIVED)),
        }
    }

    /// Only members of this cluster, on the disks that the membership knows, are listened to.
    fn check(&self, from: Option<NodeId>, hello: Option<&pb::Hello>) -> Result<(), ApiError> {
        let known = hello.and_then(|hello| self.node.shards.get()?.node(hello.node_id));
        self.check_against(from, hello, known.as_ref())
    }

    /// For Raft's own messages, the sender's disk may differ from this node's membership: a replica that is behind would otherwise refuse
    /// a leader with a reused id for good. An earlier disk of that id lacks committed entries, so Raft does not elect it.
    fn check_raft(&self, from: Option<NodeId>, hello: Option<&pb::Hello>) -> Result<(), ApiError> {
        self.check_against(from, hello, None)
    }

    fn check_against(
        &self,
        from: Option<NodeId>,
        hello: Option<&pb::Hello>,
        known: Option<&NodeInfo>,
    ) -> Result<(), ApiError> {
        if let Some(hello) = hello {
            own_number(from, hello.node_id)?;
        }
        self.node.identity.check(hello, known).map_err(|stranger| {
            self.complaints.complain(&stranger.to_string(), || tracing::error!("refused a peer: {stranger}"));
            stranger.into()
        })
    }

    /// The replica that a message of Raft is meant for.
    fn shard(
        &self,
        from: Option<NodeId>,
        hello: Option<&pb::Hello>,
        shard: u32,
    ) -> Result<&SharedShard, ApiError> {
        self.check_raft(from, hello)?;
        self.node.replica(shard)
    }

    async fn answer_heartbeat(
        &self,
        from: Option<NodeId>,
        request: pb::HeartbeatRequest,
    ) -> Result<pb::AppendResult, ApiError> {
        let shard = self.shard(from, request.hello.as_ref(), request.shard)?;
        let append = wire::append_in(request.append.ok_or(Malformed("a heartbeat without a request"))?)?;
        let leader = request.hello.filter(|hello| hello.started_at.is_some()).map(|hello| hello.node_id);
        let result = shard.append(append).await?;
        // A heartbeat names the last entry that this replica has acknowledged to that leader, which may be newer than any receipt.
        // That is not known of the heartbeats of older versions.
        if let (Err(AppendError::Conflict { .. }), Some(leader)) = (&result, leader) {
            self.node.identity.receipts.set_rolled_back(leader);
            self.node.require_sound_disk()?;
        }
        Ok(wire::result_out(result))
    }

    fn answer_ping(
        &self,
        from: Option<NodeId>,
        request: &pb::PingRequest,
    ) -> Result<pb::PingResponse, ApiError> {
        let hello = request.hello.as_ref();
        self.check(from, hello)?;
        let (me, asking) = (self.node.identity.node_id, hello.map_or(0, |hello| hello.node_id));
        let catalogue = self.node.catalogue();
        // Ages are taken now, not from the last sample: the asker counts from when it asked.
        let led = self.node.shards()?.iter().filter_map(|shard| {
            let view = shard.view();
            let quorum_at = view.led_quorum_at.filter(|_| view.leader == Some(me))?;
            let quorum_age_ms = u64::try_from(quorum_at.elapsed().as_millis()).unwrap_or(u64::MAX);
            let without_you = shard.node(asking).is_none();
            // Its data shards are from a backup, or from before a restore, and say nothing about the cluster's.
            if shard.id() != DIRECTORY && !self.node.cells.is_in_service() {
                return None;
            }
            let (generation, last_departure) = match catalogue.as_ref().filter(|_| shard.id() != DIRECTORY) {
                // Only other cells need these two. A progress that cannot be read delays the directory, and loses nothing.
                Some(all) => (all.shard_generation(shard.id()), shard.reader().last_departure().unwrap_or(0)),
                None => (0, 0),
            };
            Some(pb::LedShard {
                shard: shard.id(),
                term: view.term,
                quorum_age_ms,
                without_you,
                generation,
                last_departure,
                committed_index: shard.committed_index(),
                is_full: disk_pressure::refuses_submissions(&self.node),
            })
        });
        let gateways = self.node.watchers.here().into_iter();
        let gateways = gateways.map(|id| bytes::Bytes::copy_from_slice(&id.0)).collect();
        Ok(pb::PingResponse {
            led: led.collect(),
            gateways,
            round_trips: self.node.reach.own_round_trips(self.node.timing.alive_within()),
            should_not_lead: self.node.should_not_lead() || crate::cluster::hold::is_catching_up(&self.node),
            now_ms: self.node.clock.own_ms(),
            rules: self.node.rules,
            position: Some(self.node.identity.receipts.position()),
            disk_full: disk_pressure::is_full(&self.node),
            older_gateways: self
                .node
                .watchers
                .older()
                .into_iter()
                .take(limits::OLDER_GATEWAYS_NAMED)
                .collect(),
        })
    }
}

#[tonic::async_trait]
impl Peers for PeersApi {
    async fn identify(
        &self,
        _: Request<pb::IdentifyRequest>,
    ) -> Result<Response<pb::IdentifyResponse>, Status> {
        let (cluster, disk) = (self.node.identity.cluster(), self.node.storage.cell());
        // A few pings, so that a new cut shows. A move that misses a node here asks again.
        let responding = self.node.reach.reachable(self.node.timing.suspect_quorum_after * 2);
        Ok(Response::new(pb::IdentifyResponse {
            cell: self.node.config.cell.to_string(),
            generation: disk.generation,
            is_restored: disk.stage == Stage::Prepared,
            origin: disk.origin.map(Into::into),
            shards: self
                .node
                .shards
                .get()
                .iter()
                .flat_map(|all| all.replicas().skip(1))
                .filter(|shard| shard.is_served() || shard.progress().last.is_some())
                .map(|shard| shard.id())
                .collect(),
            room_bytes: self.node.storage.room_bytes().ok(),
            has_used_up_reserve: disk_pressure::has_used_up_reserve(&self.node),
            retention: self.node.config.keeping.to_wire(),
            shard_bytes: self.node.storage.shard_bytes().into_iter().collect(),
            responding: responding.into_iter().chain([self.node.identity.node_id]).collect(),
            timing: self.node.config.timing.to_string(),
            node_id: self.node.identity.node_id,
            disk_id: self.node.identity.disk_id.to_vec().into(),
            cluster_id: cluster.as_ref().map(|c| c.id.clone()).unwrap_or_default(),
            data_shards: cluster.map(|c| c.data_shards).unwrap_or_default(),
            formed: self.node.shards.get().is_some_and(|shards| shards.is_formed()),
        }))
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinResponse>, Status> {
        let request = request.into_inner();
        self.node.require_sound_disk().map_err(ApiError::from)?;
        let me = &self.node.identity;
        if request.node_id != me.node_id || request.disk_id != me.disk_id[..] {
            let got = request.node_id;
            return Err(ApiError::Precondition(format!(
                "this is node {}, but the request is for node {got} or for a disk that this node had before",
                me.node_id
            ))
            .into());
        }
        if request.cluster_id.is_empty() || !(1..=limits::DATA_SHARDS).contains(&request.data_shards) {
            return Err(ApiError::BadField {
                field: "data_shards",
                expected: format!("1 to {}, with a cluster id", limits::DATA_SHARDS),
                got: request.data_shards.to_string(),
            }
            .into());
        }
        let cluster = Cluster { id: request.cluster_id, data_shards: request.data_shards };
        check_reach(&self.node, &request.directory_voters).await?;
        self.node.join(cluster, request.generation).await.map_err(ApiError::from)?;
        Ok(Response::new(pb::JoinResponse {}))
    }

    async fn admit(&self, request: Request<pb::AdmitRequest>) -> Result<Response<pb::AdmitResponse>, Status> {
        let (from, request) = (proven(&request), request.into_inner());
        own_number(from, request.node_id)?;
        admit::admit(&self.node, request).await?;
        Ok(Response::new(pb::AdmitResponse {}))
    }

    type ReplicateStream = ReceiverStream<Result<pb::ReplicateResponse, Status>>;

    async fn replicate(
        &self,
        request: Request<Streaming<pb::ReplicateRequest>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        let (from, mut inbound) = (proven(&request), request.into_inner());
        let first = inbound.message().await?.and_then(|message| message.request);
        let hello = match first {
            Some(Inbound::Hello(hello)) => Some(hello),
            _ => None,
        };
        self.check_raft(from, hello.as_ref())?;
        let (out, answers) = mpsc::channel(limits::PEER_QUEUE);
        let lanes = ReplicationStream { node: self.node.clone(), out, open: HashMap::new() };
        tokio::spawn(lanes.run(inbound));
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn heartbeat(
        &self,
        request: Request<pb::HeartbeatRequest>,
    ) -> Result<Response<pb::AppendResult>, Status> {
        Ok(Response::new(self.answer_heartbeat(proven(&request), request.into_inner()).await?))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        let (from, request) = (proven(&request), request.into_inner());
        let shard = self.shard(from, request.hello.as_ref(), request.shard)?;
        let ask = wire::vote_request_in(&request).map_err(ApiError::from)?;
        let answer =
            shard.vote(ask, request.pre_vote, request.leadership_transfer).await.map_err(ApiError::from)?;
        Ok(Response::new(pb::VoteResponse {
            vote: Some(wire::vote_out(&answer.vote)),
            granted: answer.vote_granted,
            last_log_id: answer.last_log_id.as_ref().map(wire::log_id_out),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let (from, request) = (proven(&request), request.into_inner());
        let shard = self.shard(from, request.hello.as_ref(), request.shard)?;
        let leaving = wire::transfer_in(&request).map_err(ApiError::from)?;
        let refused = shard.take_over(leaving).await.map_err(ApiError::from)?.unwrap_or_default();
        Ok(Response::new(pb::TransferLeaderResponse { refused }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::InstallSnapshotRequest>>,
    ) -> Result<Response<pb::InstallSnapshotResponse>, Status> {
        let (from, mut inbound) = (proven(&request), request.into_inner());
        let head = snapshot_head(&mut inbound).await?;
        let shard = self.shard(from, head.hello.as_ref(), head.shard)?;
        let (what, limit) = ("snapshots being received", limits::SNAPSHOTS_RECEIVED);
        let _room = self.receiving.try_acquire().map_err(|_| ApiError::Overloaded { what, limit })?;
        let vote = receive_snapshot(&self.node.storage, shard, &head, inbound).await?;
        Ok(Response::new(pb::InstallSnapshotResponse { vote: Some(wire::vote_out(&vote)) }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        let (from, request) = (proven(&request), request.into_inner());
        self.check(from, request.hello.as_ref())?;
        let shard = self.node.replica(request.shard)?;
        let answer = shard.read_index().await.map_err(ApiError::from)?;
        Ok(Response::new(pb::ReadIndexResponse { response: Some(answer) }))
    }

    async fn administer(
        &self,
        request: Request<pb::AdministerRequest>,
    ) -> Result<Response<pb::AdministerResponse>, Status> {
        let (from, request) = (proven(&request), request.into_inner());
        self.check(from, request.hello.as_ref())?;
        let shard = self.node.replica(request.shard)?;
        let change = request.change.ok_or(Malformed("a change without a change")).map_err(ApiError::from)?;
        let limit = match change {
            pb::administer_request::Change::AddLearner(_) => limits::LEARNER_TIMEOUT,
            _ => limits::ADMIN_TIMEOUT,
        };
        Ok(Response::new(change::answer(&self.node, shard, change, limit).await))
    }

    async fn submit(
        &self,
        request: Request<pb::SubmitRequest>,
    ) -> Result<Response<pb::SubmitResponse>, Status> {
        let (from, request) = (proven(&request), request.into_inner());
        self.check(from, request.hello.as_ref())?;
        let outcome = self.admission.take_from_peer(request.shard, request.command).await;
        Ok(Response::new(pb::SubmitResponse { outcome: Some(outcome) }))
    }

    async fn find_listeners(
        &self,
        request: Request<pb::FindListenersRequest>,
    ) -> Result<Response<pb::FindListenersResponse>, Status> {
        let (from, request) = (proven(&request), request.into_inner());
        self.check(from, request.hello.as_ref())?;
        let client_ids = listening_here(&self.node, request.client_ids).map_err(ApiError::from)?;
        Ok(Response::new(pb::FindListenersResponse { client_ids }))
    }

    async fn ping(&self, request: Request<pb::PingRequest>) -> Result<Response<pb::PingResponse>, Status> {
        Ok(Response::new(self.answer_ping(proven(&request), request.get_ref())?))
    }

    type RepeatStream = BoxStream<'static, Result<pb::RepeatResponse, Status>>;

    async fn repeat(
        &self,
        request: Request<Streaming<pb::RepeatRequest>>,
    ) -> Result<Response<Self::RepeatStream>, Status> {
        let (from, inbound) = (proven(&request), request.into_inner());
        let series =
            Series { api: self.clone(), from, inbound, request: None, response: LastResponse::default() };
        // A draining server ends its streams, so that it does not wait for its peers.
        let stop = self.node.stop.clone().cancelled_owned();
        Ok(Response::new(stream::try_unfold(series, Series::next).take_until(stop).boxed()))
    }
}

/// The receiving side of one series of pings or heartbeats.
struct Series {
    api: PeersApi,
    from: Option<NodeId>,
    inbound: Streaming<pb::RepeatRequest>,
    request: Option<Repeated>,
    response: LastResponse,
}

impl Series {
    async fn next(mut self) -> Result<Option<(pb::RepeatResponse, Self)>, Status> {
        let Some(message) = self.inbound.message().await? else { return Ok(None) };
        self.request = message.request.or(self.request);
        let response = match &self.request {
            Some(Repeated::Ping(ping)) => Answer::Ping(self.api.answer_ping(self.from, ping)?),
            Some(Repeated::Heartbeat(heartbeat)) => {
                Answer::Heartbeat(self.api.answer_heartbeat(self.from, heartbeat.clone()).await?)
            }
            None => return Err(ApiError::from(Malformed("a repetition of no request")).into()),
        };
        Ok(Some((self.response.shorten(response), self)))
    }
}

/// The node that the caller's certificate is for; nothing without TLS, or if the certificate is for any.
/// Then the membership's disk id is what tells nodes apart.
fn proven<T>(request: &Request<T>) -> Option<NodeId> {
    match request.extensions().get::<PeerInfo>()?.identity.as_deref()?.role {
        Role::Node(id) => id,
        _ => None,
    }
}

/// A node speaks for itself only.
fn own_number(proven: Option<NodeId>, claimed: NodeId) -> Result<(), ApiError> {
    match proven {
        Some(got) if got != claimed => Err(Stranger::WrongCertificate { expected: claimed, got }.into()),
        _ => Ok(()),
    }
}

/// The lanes of one replication stream.
struct ReplicationStream {
    node: Arc<Node>,
    out: mpsc::Sender<Result<pb::ReplicateResponse, Status>>,
    open: HashMap<u64, mpsc::Sender<wire::AppendRequest>>,
}

impl ReplicationStream {
    async fn run(mut self, mut inbound: Streaming<pb::ReplicateRequest>) {
        loop {
            let message = tokio::select! {
                message = inbound.message() => message,
                // A draining server ends its streams, so that it does not wait for its peers.
                () = self.node.stop.cancelled() => return,
            };
            let done = match message {
                Ok(Some(message)) => match message.request {
                    Some(Inbound::Append(append)) => self.append(append),
                    Some(Inbound::Close(close)) => {
                        self.open.remove(&close.lane);
                        Ok(())
                    }
                    Some(Inbound::Hello(_)) | None => {
                        Err(Status::invalid_argument("expected an append or a close"))
                    }
                },
                Ok(None) | Err(_) => return,
            };
            if let Err(status) = done {
                let _ = self.out.send(Err(status)).await;
                return;
            }
        }
    }

    fn append(&mut self, request: pb::LaneAppend) -> Result<(), Status> {
        let append =
            request.append.ok_or(Malformed("an append without a request")).map_err(ApiError::from)?;
        let append = wire::append_in(append).map_err(ApiError::from)?;
        disk_pressure::check_append(&self.node, &append).map_err(ApiError::from)?;
        if !self.open.contains_key(&request.lane) {
            if self.open.len() >= limits::LANES_PER_STREAM {
                self.open.retain(|_, lane| !lane.is_closed());
            }
            if self.open.len() >= limits::LANES_PER_STREAM {
                let (what, limit) = ("lanes of one stream", limits::LANES_PER_STREAM);
                return Err(ApiError::Overloaded { what, limit }.into());
            }
            let shard = match self.node.replica(request.shard) {
                Ok(shard) => shard.clone(),
                // Only this lane fails: the node learns of a new shard from the directory, which may be on the same stream.
                Err(error) => {
                    let failed =
                        Outbound::Failed(pb::LaneFailed { lane: request.lane, message: error.to_string() });
                    // If the queue is full, the leader's timeout ends the lane.
                    let _ = self.out.try_send(Ok(pb::ReplicateResponse { response: Some(failed) }));
                    return Ok(());
                }
            };
            let (requests_in, requests) = mpsc::channel(limits::LANE_REQUESTS);
            tokio::spawn(answer_lane(request.lane, shard, ReceiverStream::new(requests), self.out.clone()));
            self.open.insert(request.lane, requests_in);
        }
        match self.open[&request.lane].try_send(append) {
            // A lane that has ended answered with the reason; what was sent before that arrived is void.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => {
                let (what, limit) = ("requests of one lane", limits::LANE_REQUESTS);
                Err(ApiError::Overloaded { what, limit }.into())
            }
        }
    }
}

async fn answer_lane(
    lane: u64,
    shard: SharedShard,
    requests: ReceiverStream<wire::AppendRequest>,
    out: mpsc::Sender<Result<pb::ReplicateResponse, Status>>,
) {
    let mut results = Box::pin(shard.stream_append(requests));
    while let Some(result) = results.next().await {
        let response = match result {
            Ok(result) => Outbound::Result(pb::LaneResult { lane, result: Some(wire::result_out(result)) }),
            Err(fatal) => Outbound::Failed(pb::LaneFailed { lane, message: fatal.to_string() }),
        };
        if out.send(Ok(pb::ReplicateResponse { response: Some(response) })).await.is_err() {
            return;
        }
    }
}

type SnapshotParts = Streaming<pb::InstallSnapshotRequest>;

async fn snapshot_head(inbound: &mut SnapshotParts) -> Result<pb::SnapshotHead, ApiError> {
    match next_part(inbound).await? {
        Part::Head(head) => Ok(head),
        _ => Err(wire::Malformed("a snapshot that does not begin with its head").into()),
    }
}

/// Takes in everything after the head, and installs it. Returns this node's vote. If it fails, nothing is installed.
async fn receive_snapshot(
    storage: &Storage,
    shard: &SharedShard,
    head: &pb::SnapshotHead,
    mut inbound: SnapshotParts,
) -> Result<Vote, ApiError> {
    let vote = wire::vote_in(head.vote.as_ref())?;
    storage.writable()?;
    let (chunks, writing) = write_elsewhere(storage.receive_snapshot(shard.id())?);
    let mut parts = 0;
    let complete = loop {
        match next_part(&mut inbound).await? {
            Part::Part(part) => {
                parts += 1;
                if chunks.send(part.bytes).await.is_err() {
                    break false;
                }
            }
            Part::End(end) if end.parts == parts => break true,
            Part::End(_) => {
                return Err(wire::Malformed("a snapshot with another number of parts than it says").into());
            }
            Part::Head(_) => return Err(wire::Malformed("a second head within a snapshot").into()),
        }
    };
    drop(chunks);
    let receiver = writing.await.map_err(|panic| shard.stopped(panic))??;
    if !complete {
        return Err(shard.stopped("the snapshot was not installed").into());
    }
    let (meta, snapshot) =
        spawn_blocking(move || receiver.finish()).await.map_err(|panic| shard.stopped(panic))??;
    tracing::info!(shard = shard.id(), parts, last = ?meta.last_log_id, "received a snapshot");
    Ok(shard.install_snapshot(vote, Snapshot { meta, snapshot }).await?)
}

async fn next_part(inbound: &mut SnapshotParts) -> Result<Part, ApiError> {
    let message = match timeout(limits::SNAPSHOT_PROGRESS_TIMEOUT, inbound.message()).await {
        Ok(Ok(message)) => message,
        Ok(Err(_)) | Err(_) => None,
    };
    let request = message.and_then(|message| message.request);
    Ok(request.ok_or(wire::Malformed("a truncated snapshot"))?)
}

/// Writing rows blocks, so it is done by a thread that may.
fn write_elsewhere(
    mut receiver: SnapshotReceiver,
) -> (mpsc::Sender<Bytes>, JoinHandle<Result<SnapshotReceiver, StorageError>>) {
    let (chunks, mut parts) = mpsc::channel::<Bytes>(limits::SNAPSHOT_QUEUE);
    let writing = spawn_blocking(move || {
        while let Some(part) = parts.blocking_recv() {
            receiver.write(part)?;
        }
        Ok(receiver)
    });
    (chunks, writing)
}

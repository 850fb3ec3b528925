//! The connections to one other node: entries, short requests and snapshots each have their own, so that none waits for another.
//! Entries and snapshots are [paced](service_kit::pacing), so that short requests do not wait behind them in the network either.

use std::{
    collections::HashMap,
    fmt,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use concordat_proto::raft::v1::{DiskPosition, Hello, peers_client::PeersClient};
use parking_lot::Mutex;
use service_kit::{channel::Channel, net::SharedNetwork, pacing::Progress};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, transport::Endpoint};

use super::{identity::Identity, peer_stream::PeerStream, repeat::Repeater};
use crate::{
    limits,
    types::{NodeId, NodeInfo, ShardId},
};

#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerError {
    #[error("node {node_id} at {address} cannot be reached: {message}")]
    Unreachable { node_id: NodeId, address: String, message: String },
    #[error("node {node_id} at {address} refuses this node: {message}")]
    Refused { node_id: NodeId, address: String, message: String },
    #[error("the exchange with node {node_id} at {address} failed: {message}")]
    Broken { node_id: NodeId, address: String, message: String },
    #[error("node {node_id} at {address} did not answer within {limit:?}")]
    TimedOut { node_id: NodeId, address: String, limit: Duration },
}

/// What is being sent to one peer for one shard.
#[derive(Default)]
pub(super) struct Transfers {
    pub(super) entries: PeerStream,
    /// Grows while a snapshot is being sent.
    pub(super) snapshot: Progress,
}

impl Transfers {
    /// Grows while an attempt to send entries or a snapshot advances, and starts again with the next attempt.
    pub(super) fn progress(&self) -> u64 {
        self.entries.progress.bytes() + self.snapshot.bytes()
    }
}

pub struct Peer {
    node_id: NodeId,
    info: NodeInfo,
    identity: Arc<Identity>,
    fast: Channel,
    bulk: Channel,
    snapshots: Channel,
    transfers: Mutex<HashMap<ShardId, Arc<Transfers>>>,
    pub(super) pings: Repeater,
    /// Its last answer to a ping said that it serves `Repeat`.
    takes_repeats: AtomicBool,
    complaints: Complaints,
}

impl Peer {
    fn new(
        node_id: NodeId,
        info: NodeInfo,
        identity: Arc<Identity>,
        network: &SharedNetwork,
    ) -> Option<Self> {
        let endpoint = endpoint(&info.peer_address)?;
        Some(Self {
            node_id,
            identity,
            fast: Channel::lazy(&endpoint, network.clone()),
            bulk: Channel::paced(&endpoint, network.clone()),
            snapshots: Channel::paced(&endpoint, network.clone()),
            transfers: Mutex::default(),
            pings: Repeater::default(),
            takes_repeats: AtomicBool::new(false),
            info,
            complaints: Complaints::default(),
        })
    }

    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    pub(super) fn transfers(&self, shard: ShardId) -> Arc<Transfers> {
        self.transfers.lock().entry(shard).or_default().clone()
    }

    pub(super) fn takes_repeats(&self) -> bool {
        self.takes_repeats.load(Ordering::Relaxed)
    }

    pub(super) fn set_takes_repeats(&self, takes_repeats: bool) {
        self.takes_repeats.store(takes_repeats, Ordering::Relaxed);
    }

    pub fn fast(&self) -> PeersClient<Channel> {
        client(self.fast.clone())
    }

    pub(crate) fn bulk(&self) -> PeersClient<Channel> {
        client(self.bulk.clone())
    }

    pub fn snapshots(&self) -> PeersClient<Channel> {
        client(self.snapshots.clone())
    }

    /// What this node says about itself, and whom it means.
    pub fn hello(&self) -> Option<Hello> {
        Some(self.identity.hello(self.node_id, self.info.disk_id))
    }

    /// Keeps the position that the peer has reported for its disk.
    pub(super) fn keep_receipt(&self, position: DiskPosition) {
        self.identity.receipts.keep(self.info.disk_id, position);
    }

    /// Makes one request, for at most `limit`.
    pub async fn ask<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, PeerError> {
        match timeout(limit, request).await {
            Ok(Ok(response)) => {
                self.complaints.over(self.node_id);
                Ok(response.into_inner())
            }
            Ok(Err(status)) => Err(self.failed(&status)),
            Err(_) => Err(PeerError::TimedOut {
                node_id: self.node_id,
                address: self.info.peer_address.clone(),
                limit,
            }),
        }
    }

    /// Like [`ask`](Self::ask), but `limit` starts again as long as `keeps_waiting` holds. A connection that falls silent ends the request.
    pub(crate) async fn ask_while<T>(
        &self,
        limit: Duration,
        keeps_waiting: impl Fn() -> bool,
        request: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, PeerError> {
        let mut request = pin!(request);
        loop {
            match self.ask(limit, &mut request).await {
                Err(PeerError::TimedOut { .. }) if keeps_waiting() => {}
                answer => return answer,
            }
        }
    }

    /// What a status of this peer means.
    pub fn failed(&self, status: &Status) -> PeerError {
        let (node_id, address) = (self.node_id, self.info.peer_address.clone());
        let message = status.message().to_owned();
        match status.code() {
            // Normal for a moment: a node opens a new shard once its copy of the directory lists it.
            _ if service_kit::status::reason(status).is_some_and(|reason| reason == "WRONG_SHARD") => {
                PeerError::Unreachable { node_id, address, message }
            }
            Code::FailedPrecondition => {
                self.complaints.complain(&message, || {
                    tracing::error!(peer = node_id, %address, "refused by a peer: {message}");
                });
                PeerError::Refused { node_id, address, message }
            }
            Code::Unavailable => PeerError::Unreachable { node_id, address, message },
            _ => PeerError::Broken { node_id, address, message },
        }
    }

    /// The peer broke the protocol.
    pub fn broken(&self, message: impl fmt::Display) -> PeerError {
        let (node_id, address) = (self.node_id, self.info.peer_address.clone());
        PeerError::Broken { node_id, address, message: message.to_string() }
    }
}

/// A channel that connects when it is first used, and again whenever the connection broke. None if the address is none.
pub(crate) fn channel(address: &str, network: &SharedNetwork) -> Option<Channel> {
    Some(Channel::lazy(&endpoint(address)?, network.clone()))
}

fn endpoint(address: &str) -> Option<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .ok()?
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .keep_alive_timeout(limits::KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    Some(endpoint)
}

/// A client whose messages are bounded.
pub(crate) fn client(channel: Channel) -> PeersClient<Channel> {
    PeersClient::new(channel)
        .max_decoding_message_size(limits::PEER_MESSAGE_BYTES)
        .max_encoding_message_size(limits::PEER_MESSAGE_BYTES)
}

/// All other nodes that were spoken to.
pub struct Peers {
    identity: Arc<Identity>,
    network: SharedNetwork,
    known: Mutex<HashMap<NodeId, Arc<Peer>>>,
}

impl Peers {
    pub fn new(identity: Arc<Identity>, network: SharedNetwork) -> Self {
        Self { identity, network, known: Mutex::default() }
    }

    /// This node.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// How peers are dialed.
    pub fn network(&self) -> &SharedNetwork {
        &self.network
    }

    /// The peer, at the address and with the disk that `info` names. None if its address is not usable.
    pub fn get(&self, node_id: NodeId, info: &NodeInfo) -> Option<Arc<Peer>> {
        let mut known = self.known.lock();
        if let Some(peer) = known.get(&node_id).filter(|peer| peer.info == *info) {
            return Some(peer.clone());
        }
        let Some(peer) = Peer::new(node_id, info.clone(), self.identity.clone(), &self.network) else {
            tracing::error!(peer = node_id, address = %info.peer_address, "the peer address is not host:port");
            return None;
        };
        let peer = Arc::new(peer);
        known.insert(node_id, peer.clone());
        Some(peer)
    }

    pub(super) fn known(&self, node_id: NodeId) -> Option<Arc<Peer>> {
        self.known.lock().get(&node_id).cloned()
    }

    /// The same node at its newest address. openraft keeps its clients when a member's address changes.
    pub(crate) fn newest(&self, peer: &Arc<Peer>) -> Arc<Peer> {
        let known = self.known.lock();
        known
            .get(&peer.node_id())
            .filter(|newest| newest.info.disk_id == peer.info.disk_id)
            .unwrap_or(peer)
            .clone()
    }
}

/// Keeps a complaint that repeats out of the log.
#[derive(Default)]
pub(crate) struct Complaints {
    last: Mutex<Option<(String, Instant)>>,
    standing: AtomicBool,
}

impl Complaints {
    /// Runs `log` unless the same was complained about a short while ago.
    pub(crate) fn complain(&self, what: &str, log: impl FnOnce()) {
        self.standing.store(true, Ordering::Relaxed);
        let mut last = self.last.lock();
        let now = Instant::now();
        let fresh = |at: &Instant| now.duration_since(*at) < limits::COMPLAINT_INTERVAL;
        if !last.as_ref().is_some_and(|(said, at)| said == what && fresh(at)) {
            *last = Some((what.to_owned(), now));
            log();
        }
    }

    fn over(&self, node_id: NodeId) {
        if self.standing.load(Ordering::Relaxed) && self.standing.swap(false, Ordering::Relaxed) {
            tracing::info!(peer = node_id, "the peer accepts this node again");
            *self.last.lock() = None;
        }
    }
}

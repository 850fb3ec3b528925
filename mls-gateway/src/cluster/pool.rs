//! Connections to every ordering node that is known.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use concordat_proto::{
    files::v1::file_exchange_client::FileExchangeClient,
    ordering::v1::{QuorumState, WatchQuorumRequest, ordering_client::OrderingClient},
};
use group_log::fork::GatewayId;
use parking_lot::Mutex;
use service_kit::{channel::Channel, net::SharedNetwork, thin_line::ThinLine};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Streaming, service::interceptor::InterceptedService, transport::Endpoint};

use super::{
    binding::{Binding, NameCluster, despite_restores},
    clones::Clones,
    distance::{self, Distance, Prober},
    modes::Modes,
    quorum::QuorumBoard,
    submit_stream::{Leads, SubmitQueue},
    timeouts::Timeouts,
    uplink::Uplink,
};
use crate::{
    error::GatewayError,
    limits::{
        CLUSTER_CONNECTION_WINDOW, CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_STREAM_WINDOW, COPY_CHECK_INTERVAL,
        DIRECTORY_SHARD, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, NODES_MAX, QUORUM_REPORT_TTL,
        RECONNECT_PAUSE, SITE_CONNECTION_WINDOW, SITE_QUORUM_INTERVAL, SITE_SILENCE_MAX, SITE_STREAM_WINDOW,
    },
    metrics,
};

/// A client of one node's ordering API, whose calls name this gateway's cluster.
pub(crate) type NodeClient = OrderingClient<InterceptedService<Channel, NameCluster>>;

/// The same for attachments.
pub(crate) type FilesClient = FileExchangeClient<InterceptedService<Channel, NameCluster>>;

/// A gateway that may hold branches: its id, and who else uses that.
pub(super) type Watcher = (GatewayId, Arc<Clones>);

pub struct OrderingNode {
    /// host:port of its ordering API.
    pub address: String,
    /// For reads and streams; cheap to clone.
    pub client: NodeClient,
    pub(super) files: FilesClient,
    pub(super) submissions: SubmitQueue,
    /// Submissions that the node brings to leaders which the gateway does not reach.
    pub(super) passed_on: SubmitQueue,
    distance: Arc<Distance>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

/// All nodes that are known, at most [`NODES_MAX`]. At a site only those that are connected: at most one of each cell.
pub struct Pool {
    network: SharedNetwork,
    board: Arc<QuorumBoard>,
    pub(super) binding: Arc<Binding>,
    pub(super) modes: Arc<Modes>,
    pub(super) timeouts: Timeouts,
    pub(super) uplink: Option<Uplink>,
    watcher: Option<Watcher>,
    /// Where the gateway stands; empty if it does not say.
    site: Arc<str>,
    /// The nodes that it was given to begin with.
    pub(super) configured: Vec<String>,
    nodes: Mutex<BTreeMap<String, Arc<OrderingNode>>>,
    /// The node that reads ask first of those that are equally near: the last one that answered.
    preferred: AtomicUsize,
}

impl Pool {
    /// A pool that begins with the nodes at these addresses, connects through `network` and reports to `board`, of a gateway at `site`.
    pub(super) fn new(
        configured: &[String],
        network: SharedNetwork,
        board: Arc<QuorumBoard>,
        binding: Arc<Binding>,
        watcher: Option<Watcher>,
        site: &str,
        is_site: bool,
    ) -> Arc<Self> {
        let network = if is_site {
            let [received, sent] = metrics::line_bytes();
            Arc::new(ThinLine { network, silence: SITE_SILENCE_MAX, received, sent })
        } else {
            network
        };
        let (nodes, preferred) = (Mutex::default(), AtomicUsize::new(0));
        let configured = configured.to_vec();
        let pool = Arc::new(Self {
            network,
            board,
            binding,
            modes: Modes::new(),
            timeouts: if is_site { Timeouts::SITE } else { Timeouts::ORDINARY },
            uplink: is_site.then(Uplink::new),
            watcher,
            site: site.into(),
            configured,
            nodes,
            preferred,
        });
        for address in &pool.configured {
            if pool.node(address).is_none() {
                pool.binding.unreachable(address);
            }
        }
        // The configured nodes may all be in one cell, and down. The stored catalogue names those of the other cells.
        let stored = pool.board.cells.catalogue().unwrap_or_default();
        pool.learn(stored.members.iter().map(|member| member.address.clone()).collect());
        pool
    }

    /// What the nodes say about their quorum.
    pub(crate) fn board(&self) -> &Arc<QuorumBoard> {
        &self.board
    }

    /// The node at `address` (`host:port`), connected on first use. Nothing if the address is not one or the pool is full.
    pub fn node(self: &Arc<Self>, address: &str) -> Option<Arc<OrderingNode>> {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.get(address) {
            return Some(Arc::clone(node));
        }
        if self.uplink.is_some() {
            return None;
        }
        if nodes.len() >= NODES_MAX {
            tracing::warn!(address, limit = NODES_MAX, "ignoring a node: too many nodes are known");
            return None;
        }
        let (mut node, watch) = self.make_node(address)?;
        let prober = Prober::new(watch.channel.clone(), node.client.clone());
        let measuring = distance::measure(Arc::clone(&node.distance), prober);
        node._tasks.extend([tokio::spawn(watch.run()), tokio::spawn(measuring)].map(AbortOnDropHandle::new));
        let node = Arc::new(node);
        nodes.insert(address.to_owned(), Arc::clone(&node));
        Some(node)
    }

    /// A node that a site may connect to. It gets no calls before it is [listed](Self::list).
    pub(super) fn unlisted_node(self: &Arc<Self>, address: &str) -> Option<(Arc<OrderingNode>, QuorumWatch)> {
        self.make_node(address).map(|(node, watch)| (Arc::new(node), watch))
    }

    /// Returns whether the node is new in the pool.
    pub(super) fn list(&self, node: &Arc<OrderingNode>) -> bool {
        self.nodes.lock().insert(node.address.clone(), Arc::clone(node)).is_none()
    }

    pub(super) fn is_listed(&self, node: &OrderingNode) -> bool {
        self.nodes.lock().get(&node.address).is_some_and(|listed| std::ptr::eq(&**listed, node))
    }

    /// Its connection closes with the last call on it.
    pub(super) fn disconnect(&self, node: &OrderingNode) {
        // Another connection to the same address may have taken its place.
        if self.is_listed(node) {
            self.nodes.lock().remove(&node.address);
            self.board.forget(&node.address);
        }
    }

    fn make_node(self: &Arc<Self>, address: &str) -> Option<(OrderingNode, QuorumWatch)> {
        let channel = match self.open(address) {
            Ok(channel) => channel,
            Err(error) => {
                tracing::warn!(address, %error, "ignoring a node: its address is not usable; expected host:port");
                return None;
            }
        };
        let name = || NameCluster(Arc::clone(&self.binding), Arc::clone(&self.board));
        let files = FileExchangeClient::with_interceptor(channel.clone(), name());
        let client = OrderingClient::with_interceptor(channel.clone(), name())
            .max_decoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX);
        let queue = |to| {
            SubmitQueue::start(
                to,
                address.to_owned(),
                client.clone(),
                Arc::clone(&self.site),
                self.timeouts.open_submit,
            )
        };
        let (submissions, submit_task) = queue(Leads::ThisNode);
        let (passed_on, pass_on_task) = queue(Leads::Another);
        let distance = Arc::default();
        let watch = QuorumWatch {
            pool: Arc::downgrade(self),
            address: address.to_owned(),
            channel,
            distance: Arc::clone(&distance),
            watcher: self.watcher.clone(),
            connect_timeout: self.timeouts.connect,
            interval_ms: if self.uplink.is_some() { SITE_QUORUM_INTERVAL.as_millis() as u32 } else { 0 },
        };
        let (address, _tasks) = (address.to_owned(), vec![submit_task, pass_on_task]);
        Some((OrderingNode { address, client, files, submissions, passed_on, distance, _tasks }, watch))
    }

    /// Takes in which nodes the cluster has. Those that it does not have any more make room for them if there are too many.
    fn learn(self: &Arc<Self>, members: Vec<String>) {
        let mut nodes = self.nodes.lock();
        if nodes.len() + members.len() > NODES_MAX && !members.is_empty() {
            nodes.retain(|address, _| members.contains(address) || self.configured.contains(address));
        }
        drop(nodes);
        for member in members {
            self.node(&member);
        }
    }

    /// `error`, or that this site is cut off.
    pub(super) fn cut_off_or(&self, error: GatewayError) -> GatewayError {
        if self.uplink.as_ref().is_some_and(Uplink::is_cut_off) { GatewayError::CutOff } else { error }
    }

    /// Whether calls may go to the node: it is not known to belong to another cluster.
    pub(super) fn is_usable(&self, node: &OrderingNode) -> bool {
        self.binding.is_usable(&node.address)
    }

    /// Every usable node, those in touch with a quorum first, among them the nearest, and of those that are equally near the one that answered
    /// last.
    pub(crate) fn by_preference(&self) -> Vec<Arc<OrderingNode>> {
        self.for_shard(DIRECTORY_SHARD)
    }

    /// The same for one shard. With a catalogue, only nodes that have lately reported the shard are listed, the newest copy first.
    pub(super) fn for_shard(&self, shard: u32) -> Vec<Arc<OrderingNode>> {
        let mut nodes: Vec<Arc<OrderingNode>> = self.nodes.lock().values().cloned().collect();
        if nodes.is_empty() {
            return nodes;
        }
        let first = self.preferred.load(Ordering::Relaxed) % nodes.len();
        nodes.rotate_left(first);
        nodes.retain(|node| self.is_usable(node));
        let now = Instant::now();
        if self.board.cells.exist() {
            nodes.retain(|node| self.board.stores(&node.address, shard, now));
            nodes.sort_by_cached_key(|node| {
                let distance = self
                    .uplink
                    .as_ref()
                    .map_or(node.distance.rank(), |uplink| (!uplink.is_home(node)).into());
                (Reverse(self.board.freshness(&node.address, shard, now)), distance)
            });
        } else {
            nodes.sort_by_key(|node| (!self.board.is_current(&node.address, now), node.distance.rank()));
        }
        nodes
    }

    /// The nodes to ask for revocations, the newest copy first. Unlike for other calls, those of restored cells are among them.
    pub(super) fn for_restrictions(&self) -> Vec<Arc<OrderingNode>> {
        let (mut nodes, now) = (self.by_preference(), Instant::now());
        if self.board.cells.exist() {
            let mut others: Vec<Arc<OrderingNode>> = self.nodes.lock().values().cloned().collect();
            others.retain(|node| {
                self.is_usable(node) && self.board.serves_only_restrictions(&node.address, now)
            });
            nodes.extend(others);
            nodes.sort_by_cached_key(|node| {
                Reverse(self.board.freshness(&node.address, DIRECTORY_SHARD, now))
            });
        }
        nodes
    }

    /// The first node of [`Pool::for_shard`].
    pub(super) fn best_for(&self, shard: u32) -> Option<Arc<OrderingNode>> {
        self.for_shard(shard).into_iter().next()
    }

    /// At a site: the configured node that is connected, if one is.
    pub(super) fn home(&self) -> Option<Arc<OrderingNode>> {
        let uplink = self.uplink.as_ref()?;
        self.by_preference().into_iter().find(|node| uplink.is_home(node))
    }

    /// Completes when another node has a newer copy of the directory than this one.
    pub(super) async fn until_outdated(&self, node: &OrderingNode) {
        let freshness =
            |node: &OrderingNode| self.board.freshness(&node.address, DIRECTORY_SHARD, Instant::now());
        loop {
            sleep(COPY_CHECK_INTERVAL).await;
            if self.for_restrictions().first().is_some_and(|best| freshness(best) > freshness(node)) {
                return;
            }
        }
    }

    /// A site never waits for its line.
    pub(super) async fn until_cells_are_known(&self) {
        if self.uplink.is_none() {
            self.board.cells.until_known().await;
        }
    }

    /// The best node that is in touch with a quorum of the shard, and so with its leader, other than the one at `except`.
    pub(super) fn in_touch(&self, shard: u32, except: &str) -> Option<Arc<OrderingNode>> {
        let now = Instant::now();
        let mut nodes = self.for_shard(shard).into_iter();
        nodes.find(|node| node.address != except && self.board.reports_quorum(&node.address, shard, now))
    }

    /// Whether another node that is in touch with a quorum is so much nearer than this one that it should be followed instead.
    pub(super) fn has_nearer(&self, node: &OrderingNode, shard: u32) -> bool {
        self.best_for(shard).is_some_and(|first| {
            first.distance.is_well_below(&node.distance)
                && self.board.is_current(&first.address, Instant::now())
        })
    }

    /// Reads go to this node first from now on.
    pub fn prefer(&self, address: &str) {
        if let Some(at) = self.nodes.lock().keys().position(|a| a == address) {
            self.preferred.store(at, Ordering::Relaxed);
        }
    }

    fn open(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}"))?.connect_timeout(self.timeouts.connect);
        let endpoint = match self.uplink {
            // The node pings, and the connection breaks by itself when it falls silent.
            Some(_) => endpoint
                .initial_stream_window_size(SITE_STREAM_WINDOW)
                .initial_connection_window_size(SITE_CONNECTION_WINDOW),
            None => endpoint
                .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
                .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
                .keep_alive_while_idle(true)
                .initial_stream_window_size(CLUSTER_STREAM_WINDOW)
                .initial_connection_window_size(CLUSTER_CONNECTION_WINDOW),
        };
        Ok(Channel::lazy(&endpoint, Arc::clone(&self.network)))
    }
}

/// Listens to what one node says about its quorum, for as long as the pool lives.
pub(super) struct QuorumWatch {
    pool: std::sync::Weak<Pool>,
    address: String,
    channel: Channel,
    distance: Arc<Distance>,
    watcher: Option<Watcher>,
    connect_timeout: std::time::Duration,
    interval_ms: u32,
}

impl QuorumWatch {
    async fn run(self) {
        loop {
            if let Some(response) = self.open().await {
                self.distance.asked(true);
                let is_tracked = Clones::is_tracked(response.metadata());
                tokio::select! {
                    () = self.listen(response.into_inner()) => {}
                    () = self.check_in(), if is_tracked => {}
                }
            }
            let Some(pool) = self.pool.upgrade() else { return };
            pool.board.forget(&self.address);
            pool.binding.unreachable(&self.address);
            drop(pool);
            sleep(RECONNECT_PAUSE).await;
        }
    }

    pub(super) async fn open(&self) -> Option<Response<Streaming<QuorumState>>> {
        self.call(WatchQuorumRequest::default()).await
    }

    async fn call(&self, request: WatchQuorumRequest) -> Option<Response<Streaming<QuorumState>>> {
        // The watch is how a gateway learns of a restore.
        let mut request = despite_restores(WatchQuorumRequest {
            interval_ms: self.interval_ms,
            // A site reads its rare states itself, in `uplink`.
            accepts_ages: self.interval_ms == 0,
            ..request
        });
        if let Some((id, clones)) = &self.watcher {
            request.get_mut().gateway_id = Bytes::copy_from_slice(&id.0);
            clones.introduce(request.metadata_mut());
        }
        // It names no cluster: nodes of any cluster answer, and say which is theirs.
        let mut client = OrderingClient::new(self.channel.clone());
        timeout(self.connect_timeout, client.watch_quorum(request)).await.ok()?.ok()
    }

    async fn listen(&self, mut states: Streaming<QuorumState>) {
        let (mut catalogue, mut last) = (None, QuorumState::default());
        // A node sends one every 100 ms: silence means that it hangs or that the link is cut.
        while let Ok(Ok(Some(message))) = timeout(QUORUM_REPORT_TTL, states.message()).await {
            let Some(mut state) = message.expanded(&mut last) else { return };
            let Some(pool) = self.pool.upgrade() else { return };
            if self.distance.is_unanswered() {
                // Its quorum is of no use here.
                return pool.board.out_of_reach(&self.address);
            }
            let is_usable = pool.binding.report(&self.address, &state, Instant::now());
            // A node sends its catalogue only once, perhaps before this gateway knows which cluster is its own.
            catalogue = state.catalogue.take().or(catalogue);
            if !pool.binding.is_foreign(&self.address) {
                pool.learn(std::mem::take(&mut state.members));
            }
            if is_usable {
                state.catalogue = catalogue.take();
                for leader in pool.board.report(&self.address, state, Instant::now()) {
                    pool.node(&leader);
                }
            }
        }
    }

    /// Looks for clones, and never returns.
    pub(super) async fn check_in(&self) {
        let Some((_, clones)) = &self.watcher else { return std::future::pending().await };
        loop {
            sleep(clones.interval).await;
            let request = WatchQuorumRequest { omit_states: true, ..WatchQuorumRequest::default() };
            if let Some(response) = self.call(request).await {
                clones.checked_in(response.metadata(), Instant::now());
            }
        }
    }
}

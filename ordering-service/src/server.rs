//! A running node: assembled from its parts, served, and stopped in order.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
};

use concordat_proto::{
    FILE_DESCRIPTOR_SET,
    ordering::v1::{admin_server::AdminServer, ordering_server::OrderingServer, probe_server::ProbeServer},
    raft::v1::peers_server::PeersServer,
};
use service_kit::{
    admin::{Readiness, ReadinessPart, serve as serve_admin},
    clock::ticker,
    net::{Incoming, SharedNetwork},
    pacing,
    rng::Randomness,
    thin_line::{self, Split},
    tls::RoleKind,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, service::interceptor::InterceptedService, transport::Server as Grpc};
use tower::util::{MapRequestLayer, MapResponseLayer};

use crate::{
    api::{
        admin::AdminApi, callers::of_own_cluster, ordering::OrderingApi, peers::PeersApi,
        prefix::prefix_first, probe::ProbeApi, submit::Admission,
    },
    branches, cells,
    cluster::{
        admit, hold,
        leaders::{self, hand_over_all},
        regions::{self, restored},
        scale,
    },
    config::Config,
    hub::Hub,
    limits,
    metrics::{
        self, APPLY_LAG, CLOCK_AHEAD_SECONDS, LAST_LOG_INDEX, OLDER_GATEWAYS, PEERS_AWAY, PEERS_REACHABLE,
        PURGED_INDEX,
    },
    node::{Node, backup_age},
    raft::{compaction, shards::StartError},
    retention, rollback,
    status::why_not_ready,
    storage::{Storage, StorageOptions, cell::Stage, stored_node_id},
    types::NodeId,
};

pub use crate::node::Seams;

/// Why a node could not be started.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The storage or a shard could not be opened.
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("cannot listen for {what}: {source}; choose another address")]
    Listen { what: &'static str, source: io::Error },
    #[error("cannot serve: {0}")]
    Serve(String),
}

/// A node that is to be started.
pub struct Server;

pub struct Running {
    node: Arc<Node>,
    readiness: Readiness,
    addresses: Addresses,
    /// Ends the node's own tasks and its listeners, after everything that needs them.
    end: CancellationToken,
    tasks: JoinSet<()>,
}

/// Where a running node listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For gateways and operators.
    pub api: SocketAddr,
    /// For other nodes.
    pub peers: SocketAddr,
    /// For probes and metrics.
    pub admin: Option<SocketAddr>,
}

impl Server {
    /// Opens the storage and serves.
    pub async fn start(config: Config, seams: Seams) -> Result<Running, ServeError> {
        // The recorder comes first: what is described or counted before it is installed is lost.
        let recorder = service_kit::metrics::recorder().map_err(|e| ServeError::Serve(e.to_string()))?;
        metrics::describe();
        service_kit::tls::describe();
        let readiness = Readiness::new();
        let mut tasks = JoinSet::new();
        let end = CancellationToken::new();
        // Probes are answered while the storage is opened, which can take a while.
        let probes = match &config.admin_listen {
            Some(address) => Some(listen(&seams.network, "probes and metrics", address).await?),
            None => None,
        };
        let admin = probes.as_ref().map(Incoming::local_addr);
        if let Some(incoming) = probes {
            let (readiness, end) = (readiness.clone(), end.clone());
            tasks.spawn(async move {
                if let Err(error) = serve_admin(incoming, readiness, recorder, end.cancelled_owned()).await {
                    tracing::error!("the admin listener ended: {error}");
                }
            });
        }
        let hub = Arc::new(Hub::default());
        let storage = open_storage(&config, &seams, hub.clone()).await?;
        let node = Node::new(config.clone(), storage, hub, seams.clone()).await?;
        // Peers and gateways are let in when they can be answered: until then they are better refused than kept waiting.
        let secured = seams.secured();
        let listeners = Listeners {
            api: listen(&secured, "gateways", &config.listen).await?,
            peers: listen(&secured, "peers", &config.peer_listen).await?,
        };
        let (api, peers) = (listeners.api.local_addr(), listeners.peers.local_addr());
        let addresses = Addresses { api, peers, admin };
        let mut running = Running { node, readiness, addresses, end, tasks };
        running.run(listeners);
        tracing::info!(
            node = running.node.identity.node_id,
            api = %running.addresses.api,
            peers = %running.addresses.peers,
            cluster = running.node.identity.cluster().map_or_else(|| "none yet".into(), |c| c.id),
            "serving"
        );
        Ok(running)
    }
}

async fn open_storage(config: &Config, seams: &Seams, hub: Arc<Hub>) -> Result<Storage, ServeError> {
    let dir = config.data_dir.clone();
    let node_id = match config.node_id {
        Some(node_id) => node_id,
        None => stored_node_id(&dir)
            .map_err(StartError::from)?
            .unwrap_or_else(|| drawn_node_id(&seams.randomness)),
    };
    let options = StorageOptions {
        observer: hub,
        block_cache_bytes: config.block_cache_bytes,
        segment_bytes: config.segment_bytes,
        free_space: seams.free_space.clone(),
        ..StorageOptions::new(node_id, seams.randomness.bytes())
    };
    let opened = tokio::task::spawn_blocking(move || Storage::open(&dir, options)).await;
    let opened = opened.map_err(|panic| ServeError::Serve(panic.to_string()))?;
    Ok(opened.map_err(StartError::from)?)
}

/// Out of 2^32 numbers above those that people give.
pub(crate) fn drawn_node_id(randomness: &Randomness) -> NodeId {
    (1 << 32) + u64::from(u32::from_be_bytes(randomness.bytes()))
}

struct Listeners {
    api: Incoming,
    peers: Incoming,
}

async fn listen(network: &SharedNetwork, what: &'static str, address: &str) -> Result<Incoming, ServeError> {
    network.listen(address.to_owned()).await.map_err(|source| ServeError::Listen { what, source })
}

impl Running {
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Its parts, for processes that embed a node.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    fn run(&mut self, listeners: Listeners) {
        let (node, end) = (self.node.clone(), self.end.clone());
        backup_age::load(&node);
        let (nodes, own) = (node.clone(), node.clone());
        let reach = node.reach.clone().run(
            node.peers.clone(),
            node.clock.clone(),
            (node.timing.clone(), node.metronome),
            move || nodes.nodes(),
            move |id, info| cells::ping_interval(&own, id, info),
            end.clone(),
        );
        self.tasks.spawn(reach);
        self.tasks.spawn(rollback::run(node.clone(), end.clone()));
        self.tasks.spawn(node.quorum.clone().run(node.clone(), end.clone()));
        let admission = Admission::open(node.clone());
        let health =
            service_kit::health::service(self.readiness.clone(), &[("concordat.ordering.v1.Ordering", &[])]);
        let observed = Observed { node: node.clone(), admission: admission.clone() };
        self.tasks.spawn(observed.run(self.readiness.part("raft"), end.clone()));

        // Whoever is silent for longer than it takes to replace a leader is away.
        let (lengths, away_after) = (node.config.compaction.clone(), node.timing.election_max * 2);
        self.tasks.spawn(compaction::run(
            node.shards.clone(),
            node.reach.clone(),
            lengths,
            away_after,
            end.clone(),
        ));
        self.tasks.spawn(branches::run(node.clone(), end.clone()));
        self.tasks.spawn(retention::run(node.clone(), end.clone()));
        self.tasks.spawn(retention::erase(node.clone(), end.clone()));
        self.tasks.spawn(crate::erasure::forget_departed(node.clone(), end.clone()));
        self.tasks.spawn(crate::erasure::scrub(node.clone(), end.clone()));
        self.tasks.spawn(crate::erasure::erase_left_shards(node.clone(), end.clone()));
        self.tasks.spawn(regions::moves::run(node.clone(), end.clone()));
        self.tasks.spawn(leaders::run(node.clone(), end.clone()));
        if let Some(join) = node.config.join.clone() {
            self.tasks.spawn(admit::ask(node.clone(), join, end.clone()));
        }
        self.tasks.spawn(cells::run(node.clone(), end.clone()));
        let of_backup = node.clone();
        let restoring = end.clone().run_until_cancelled_owned(async move {
            restored::complete(&of_backup, Stage::Restored).await;
            restored::complete(&of_backup, Stage::Prepared).await;
        });
        self.tasks.spawn(async move { _ = restoring.await });
        self.tasks.spawn(scale::run(node.clone(), end.clone()));
        let peers = PeersServer::new(PeersApi::new(admission.clone()))
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES)
            .max_encoding_message_size(limits::PEER_MESSAGE_BYTES);
        let serving = grpc(&listeners.peers)
            .layer(MapRequestLayer::new(prefix_first))
            .add_service(InterceptedService::new(peers, only(&node, &[RoleKind::Node])))
            .serve_with_incoming_shutdown(listeners.peers, end.clone().cancelled_owned());
        self.tasks.spawn(async move { log_end("peers", serving.await) });

        let ordering = OrderingServer::new(OrderingApi::new(admission))
            .max_decoding_message_size(limits::API_REQUEST_BYTES)
            .max_encoding_message_size(limits::API_REQUEST_BYTES);
        let (gateways, operators) = (only(&node, &[RoleKind::Gateway]), only(&node, &[RoleKind::Operator]));
        let probe = ProbeServer::new(ProbeApi { stop: node.stop.clone() })
            .max_decoding_message_size(limits::NAME_BYTES);
        let probe = InterceptedService::new(probe, gateways.clone());
        let gateways = of_own_cluster(node.clone(), gateways);
        let files = crate::api::files::service(
            node.config.gateway_clients.clone(),
            node.clock.clone(),
            node.stop.clone(),
        );
        let files = InterceptedService::new(files, gateways.clone());
        let admin =
            AdminServer::new(AdminApi::new(node)).max_decoding_message_size(limits::API_REQUEST_BYTES);
        let Split { ordinary, thin, accepting } = thin_line::split(listeners.api);
        let accepting = end.clone().run_until_cancelled_owned(accepting);
        self.tasks.spawn(async move { _ = accepting.await });
        let serving = grpc(&thin)
            .http2_keepalive_interval(Some(limits::SITE_KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(limits::SITE_KEEPALIVE_TIMEOUT))
            .layer(MapRequestLayer::new(prefix_first))
            .add_service(InterceptedService::new(ordering.clone(), gateways.clone()))
            .add_service(files.clone())
            .serve_with_incoming_shutdown(thin, end.clone().cancelled_owned());
        self.tasks.spawn(async move { log_end("sites", serving.await) });
        let ordinary = pacing::for_server(ordinary);
        let router = grpc(&ordinary)
            .layer(MapResponseLayer::new(pacing::pace_response))
            .layer(MapRequestLayer::new(prefix_first))
            .add_service(health)
            .add_service(InterceptedService::new(ordering, gateways))
            .add_service(probe)
            .add_service(files)
            .add_service(InterceptedService::new(admin, operators));
        let router = match reflection() {
            Ok(reflection) => router.add_service(reflection),
            Err(error) => {
                tracing::warn!("no gRPC reflection: {error}");
                router
            }
        };
        let serving = router.serve_with_incoming_shutdown(ordinary, end.cancelled_owned());
        self.tasks.spawn(async move { log_end("gateways", serving.await) });
    }

    /// Stops in order: out of the cluster, if Kubernetes wants fewer nodes; not ready, leadership handed over, streams ended, storage flushed
    /// and closed. Takes at most `limits::LEAVE_TIMEOUT`, `Config::stop_hold`, and `limits::SHUTDOWN_TIMEOUT` three times. When it returns the data directory can be opened again, unless somebody keeps a part
    /// of the node.
    pub async fn stop(self) {
        self.stop_with_interrupt(std::future::pending::<()>()).await;
    }

    /// As [`Self::stop`], but once `interrupt` completes the node no longer waits for the quorum's sake. Returns why the node has
    /// [failed](Self::failed), if it has.
    pub async fn stop_with_interrupt(mut self, interrupt: impl Future) -> Option<String> {
        // Boxed, because the compiler cannot lay out futures that are nested this deeply.
        let serve_while_needed = Box::pin(async {
            scale::leave(&self.node).await;
            hold::until_dispensable(&self.node, interrupt).await;
        });
        let failure = tokio::select! {
            biased;
            // A failed node helps no quorum, and only its restart changes that.
            failure = self.failed() => {
                tracing::warn!("stopping without waiting for the other nodes: {failure}");
                Some(failure)
            }
            () = serve_while_needed => None,
        };
        self.node.drain.cancel();
        self.readiness.part("raft").set_not_ready("stopping");
        if timeout(limits::SHUTDOWN_TIMEOUT, hand_over_all(&self.node)).await.is_err() {
            tracing::warn!("stopping without having transferred leadership of every shard");
        }
        self.node.stop.cancel();
        self.end.cancel();
        let tasks = async { while self.tasks.join_next().await.is_some() {} };
        if timeout(limits::SHUTDOWN_TIMEOUT, tasks).await.is_err() {
            tracing::warn!("stopping although some connections are still open");
        }
        self.tasks.shutdown().await;
        let failure = failure.or_else(|| self.failure());
        if let Some(shards) = self.node.shards.get() {
            shards.stop().await;
        }
        let (node_id, closed) = (self.node.identity.node_id, self.node.storage.closed());
        drop(self);
        // What served a connection or read for one ends by itself, in tasks and threads of its own.
        match timeout(limits::SHUTDOWN_TIMEOUT, closed).await {
            Ok(()) => tracing::info!(node = node_id, "stopped"),
            Err(_) => tracing::warn!(node = node_id, "stopped, but the storage is still in use"),
        }
        failure
    }

    /// Ends when the node can not go on: its storage failed, or its cluster is at a feature level that it does not know.
    pub async fn failed(&self) -> String {
        loop {
            if let Some(failure) = self.failure() {
                return failure;
            }
            sleep_until(self.node.metronome.next(limits::FAILURE_INTERVAL)).await;
        }
    }

    fn failure(&self) -> Option<String> {
        // No shard notices it if the write was not its own, because appends are then refused before they reach Raft.
        if let Some(error) = self.node.storage.failure() {
            return Some(error.to_string());
        }
        // Its shards were stopped on purpose.
        if self.node.identity.receipts.is_rolled_back() {
            return None;
        }
        self.node.shards.get()?.replicas().find_map(|shard| shard.failure().filter(|_| !shard.is_closed()))
    }
}

/// Lets in callers of these roles.
fn only(
    node: &Node,
    roles: &'static [RoleKind],
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + use<> {
    let gatekeeper = node.gatekeeper.clone();
    move |request| gatekeeper.admit(request.extensions(), roles).map(|_| request)
}

/// A server for these connections.
fn grpc(incoming: &Incoming) -> Grpc {
    Grpc::builder()
        .max_connection_age(incoming.connection_age())
        .max_frame_size(limits::FRAME_BYTES)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keepalive_interval(Some(limits::KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(limits::KEEPALIVE_TIMEOUT))
        // Peers give up on requests that take long, by the dozen when this node was stalled. That is no attack.
        .http2_max_pending_accept_reset_streams(Some(limits::PENDING_RESETS))
}

fn reflection() -> Result<
    tonic_reflection::server::v1::ServerReflectionServer<impl tonic_reflection::server::v1::ServerReflection>,
    tonic_reflection::server::Error,
> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(service_kit::status::DETAILS_DESCRIPTOR_SET)
        .build_v1()
}

fn log_end(what: &str, ended: Result<(), tonic::transport::Error>) {
    if let Err(error) = ended {
        tracing::error!("the listener for {what} ended: {error}");
    }
}

/// Keeps readiness and the slower metrics up to date.
struct Observed {
    node: Arc<Node>,
    admission: Arc<Admission>,
}

impl Observed {
    async fn run(self, part: ReadinessPart, end: CancellationToken) {
        let mut ticks = ticker(limits::OBSERVE_INTERVAL);
        let mut handed_over = None::<Instant>;
        let mut measured = None::<Instant>;
        loop {
            tokio::select! {
                () = end.cancelled() => return,
                _ = ticks.tick() => {}
            }
            match why_not_ready(&self.node) {
                None => {
                    self.node.was_ready.store(true, Ordering::Relaxed);
                    part.set_ready();
                }
                Some(reason) => part.set_not_ready(reason),
            }
            self.record();
            if measured.is_none_or(|at| at.elapsed() >= limits::SIZES_INTERVAL) {
                measured = Some(Instant::now());
                let storage = self.node.storage.clone();
                tokio::task::spawn_blocking(move || storage.record_sizes());
            }
            // Others can still write, so this node should not lead.
            let recently = handed_over.is_some_and(|at| at.elapsed() < limits::HAND_OVER_INTERVAL);
            if !recently && self.node.should_not_lead() && !self.node.drain.is_cancelled() {
                handed_over = Some(Instant::now());
                let node = self.node.clone();
                tokio::spawn(async move { hand_over_all(&node).await });
            }
        }
    }

    fn record(&self) {
        let node = &self.node;
        self.admission.record_load();
        self.admission.staging.expire(tokio::time::Instant::now());
        node.metrics.subscriptions.set(node.hub.count() as f64);
        let reachable = node.reach.reachable(node.timing.suspect_quorum_after).len();
        node.metrics.node(PEERS_REACHABLE).set(reachable as f64);
        let there = node.reach.reachable(node.timing.alive_within());
        let others = cells::neighbours(node).into_keys();
        node.metrics.node(OLDER_GATEWAYS).set(node.watchers.count_older() as f64);
        node.metrics.node(PEERS_AWAY).set(others.filter(|id| !there.contains(id)).count() as f64);
        node.metrics.node(CLOCK_AHEAD_SECONDS).set(node.clock.own_ahead_ms() as f64 / 1e3);
        for shard in node.shards.get().into_iter().flat_map(|shards| shards.iter()) {
            let raft = shard.metrics();
            shard.stalls.observe(shard.id(), &raft, &node.peers);
            let applied = raft.last_applied.map_or(0, |id| id.index);
            let committed = raft.cluster_committed.map_or(0, |id| id.index);
            node.metrics.shard(APPLY_LAG, shard.id()).set(committed.saturating_sub(applied) as f64);
            node.metrics.shard(LAST_LOG_INDEX, shard.id()).set(raft.last_log_index.unwrap_or(0) as f64);
            node.metrics.shard(PURGED_INDEX, shard.id()).set(raft.purged.map_or(0, |id| id.index) as f64);
        }
    }
}

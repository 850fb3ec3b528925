//! Everything that the parts of one node share.

pub(crate) mod backup_age;
pub(crate) mod disk_pressure;
pub(crate) mod quorum;
pub(crate) mod replicas;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use concordat_proto::ordering::v1::Catalogue;
use group_log::fork::GatewayId;
use service_kit::{
    clock::SharedClock,
    net::SharedNetwork,
    rng::Randomness,
    tls::{ClientProof, Gatekeeper, RoleKind, Security, TlsNetwork},
};
use tokio_util::sync::CancellationToken;

use self::{quorum::Quorum, replicas::Cells};
use crate::{
    config::Config,
    error::ApiError,
    hub::Hub,
    limits,
    metrics::NodeMetrics,
    placement::Placement,
    raft::{
        clocks::Clocks,
        identity::{Cluster, Identity, Stranger},
        peer::Peers,
        reach::{LeaderProof, Reach},
        receipts::Receipts,
        shard::SharedShard,
        shards::{ShardParts, Shards, SharedShards, StartError},
        timing::{Metronome, Timing},
    },
    refusals::wrong_shard,
    storage::{
        Storage,
        cell::{DiskCell, Stage},
        space::FreeSpace,
    },
    types::{NEWEST_RULES, NodeId, NodeInfo, ShardId},
    watchers::Watchers,
};

/// One node of a cluster, or of none yet.
pub struct Node {
    /// How it was configured.
    pub config: Config,
    /// How long things may take.
    pub timing: Arc<Timing>,
    pub(crate) metronome: Metronome,
    pub identity: Arc<Identity>,
    pub storage: Storage,
    pub peers: Arc<Peers>,
    /// Its shards, once it belongs to a cluster.
    pub shards: SharedShards,
    /// Who answers pings.
    pub reach: Arc<Reach>,
    /// Whether a quorum answers.
    pub quorum: Arc<Quorum>,
    /// Gateways that watch this node.
    pub watchers: Arc<Watchers>,
    /// Where submissions come from, and where leaders belong.
    pub placement: Arc<Placement>,
    /// Who follows which group and inbox.
    pub hub: Arc<Hub>,
    pub metrics: Arc<NodeMetrics>,
    /// The time of day, as this node's cell goes by it.
    pub clock: Arc<Clocks>,
    pub randomness: Randomness,
    /// The newest rules that it lets hold.
    pub rules: u32,
    /// The network without the cluster's TLS.
    pub outside: SharedNetwork,
    /// Who is let in.
    pub gatekeeper: Gatekeeper,
    /// The node is about to stop: not ready any more, but still serving.
    pub drain: CancellationToken,
    /// An operator wants nothing to depend on this node.
    drained: AtomicBool,
    /// Ends everything that serves.
    pub stop: CancellationToken,
    /// One change of the cluster at a time through this node. Changes through other nodes are kept apart by Raft.
    pub changing: tokio::sync::Mutex<()>,
    pub(crate) cells: Cells,
    /// The node has been ready since it started.
    pub(crate) was_ready: AtomicBool,
    joining: tokio::sync::Mutex<()>,
}

/// What a node takes from outside.
#[derive(Clone)]
pub struct Seams {
    pub clock: SharedClock,
    pub randomness: Randomness,
    /// The network, as it is without TLS.
    pub network: SharedNetwork,
    /// How the node is secured.
    pub security: Security,
    /// Measures the disk; None for the file system of the data directory.
    pub free_space: Option<Arc<dyn FreeSpace>>,
    /// The newest rules for what is replicated that the node lets hold: those that it knows, or fewer, as an older version would.
    pub rules: u32,
}

impl Seams {
    /// The operating system's.
    pub fn system() -> Self {
        Self {
            clock: service_kit::clock::SystemClock::shared(),
            randomness: Randomness::from_os(),
            network: service_kit::net::tcp_network(),
            security: Security::InsecureDev,
            free_space: None,
            rules: NEWEST_RULES,
        }
    }

    /// The network that peers, gateways and operators are spoken to over: only those who show a certificate of the CA get through,
    /// and only nodes of the same trust domain are dialed.
    pub fn secured(&self) -> SharedNetwork {
        match &self.security {
            Security::InsecureDev => self.network.clone(),
            Security::Tls(credentials, _) => TlsNetwork::over(
                self.network.clone(),
                credentials.clone(),
                RoleKind::Node,
                ClientProof::Certificate,
            ),
        }
    }
}

impl Node {
    /// A node over its opened storage. Starts the shards if it belongs to a cluster.
    pub async fn new(
        config: Config,
        storage: Storage,
        hub: Arc<Hub>,
        seams: Seams,
    ) -> Result<Arc<Self>, StartError> {
        let marker = storage.marker();
        let cluster = marker.cluster.map(|c| Cluster { id: c.cluster_id, data_shards: c.data_shards });
        let stored = storage.cell();
        if cluster.is_some() && stored.name != config.cell {
            return Err(StartError::OtherCell { stored: stored.name, configured: config.cell });
        }
        let run = u64::from_be_bytes(seams.randomness.bytes());
        let receipts = Receipts::new(run, storage.synced_blocks(), storage.receipts()?);
        let identity = Identity::new(marker.node_id, marker.disk_id, cluster.clone());
        let identity = Arc::new(identity.with_receipts(receipts));
        let timing = Arc::new(Timing::of(config.timing));
        let node = Arc::new(Self {
            metronome: Metronome::start(),
            quorum: Quorum::new(identity.clone(), timing.suspect_quorum_after),
            peers: Arc::new(Peers::new(identity.clone(), seams.secured())),
            metrics: Arc::new(NodeMetrics::new(identity.node_id)),
            reach: Arc::default(),
            watchers: Arc::default(),
            placement: Arc::default(),
            shards: SharedShards::default(),
            cells: Cells::new(config.cell.is_main() && stored.stage == Stage::Member),
            was_ready: AtomicBool::new(false),
            changing: tokio::sync::Mutex::default(),
            joining: tokio::sync::Mutex::default(),
            drain: CancellationToken::new(),
            drained: AtomicBool::new(false),
            stop: CancellationToken::new(),
            clock: Arc::new(Clocks::new(seams.clock, config.cell.clone())),
            randomness: seams.randomness,
            rules: seams.rules,
            outside: seams.network,
            gatekeeper: seams.security.gatekeeper(),
            identity,
            timing,
            config,
            storage,
            hub,
        });
        if let Some(cluster) = cluster {
            node.start_shards(&cluster).await?;
        }
        Ok(node)
    }

    /// Makes this node part of `cluster`, in this generation of its cell. The storage is marked first. Idempotent.
    pub async fn join(&self, cluster: Cluster, generation: u64) -> Result<(), StartError> {
        let _one_at_a_time = self.joining.lock().await;
        let stored = self.storage.cell();
        // A disk with data keeps its generation, unless that data is a backup.
        if stored.stage == Stage::Prepared || !self.shards.get().is_some_and(Shards::is_formed) {
            self.storage.set_cell(DiskCell { name: self.config.cell.clone(), generation, ..stored })?;
        }
        self.storage.set_cluster(&cluster.id, cluster.data_shards)?;
        self.identity.joined(cluster.clone());
        if self.shards.get().is_none() {
            self.start_shards(&cluster).await?;
            tracing::info!(cluster = %cluster.id, data_shards = cluster.data_shards, "joined a cluster");
        }
        Ok(())
    }

    async fn start_shards(&self, cluster: &Cluster) -> Result<(), StartError> {
        let parts = ShardParts {
            storage: self.storage.clone(),
            peers: self.peers.clone(),
            timing: self.timing.clone(),
            snapshot_every: self.config.compaction.snapshot_every,
            replication_entries: self.config.replication_entries,
            randomness: self.randomness.fork(),
        };
        let bootstrapped = if self.config.cell.is_main() { cluster.data_shards } else { 0 };
        self.shards.set(Box::pin(Shards::start(bootstrapped, parts)).await?);
        Box::pin(replicas::refresh(self)).await
    }

    /// Fails if a peer has proved that this node's disk was rolled back.
    pub(crate) fn require_sound_disk(&self) -> Result<(), Stranger> {
        self.identity.receipts.require_sound(self.identity.node_id)
    }

    pub fn shards(&self) -> Result<&Shards, ApiError> {
        self.shards.get().ok_or(ApiError::NoCluster)
    }

    /// A shard that this node stores.
    pub fn shard(&self, id: ShardId) -> Result<&SharedShard, ApiError> {
        self.shards()?.get(id).ok_or_else(|| wrong_shard(id).into())
    }

    /// A shard whose Raft group runs on this node, even if only to receive a copy.
    pub(crate) fn replica(&self, id: ShardId) -> Result<&SharedShard, ApiError> {
        self.shards()?.replica(id).ok_or_else(|| wrong_shard(id).into())
    }

    /// The catalogue in this node's copy of the directory, if the cluster has one.
    pub fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.cells.catalogue.borrow().clone()
    }

    /// The number of data shards in the whole cluster.
    pub fn data_shards(&self) -> u32 {
        self.catalogue().map_or_else(|| self.bootstrapped_shards(), |catalogue| catalogue.data_shards())
    }

    /// The data shards of the whole cluster, without those that are lost.
    pub(crate) fn live_shards(&self) -> Vec<ShardId> {
        match self.catalogue() {
            Some(catalogue) => catalogue.live_shards().map(|shard| shard.shard).collect(),
            None => (1..=self.bootstrapped_shards()).collect(),
        }
    }

    /// The number of data shards that the cluster was formed with.
    pub(crate) fn bootstrapped_shards(&self) -> u32 {
        self.identity.cluster().map_or(0, |cluster| cluster.data_shards)
    }

    /// The directory, for reading. With a catalogue, its copy is durable, and is read without a leader so that a cut-off region can restart.
    pub(crate) fn readable_directory(&self) -> Result<&SharedShard, ApiError> {
        let directory = self.shards()?.directory();
        if directory.has_recovered() || self.catalogue().is_some() {
            Ok(directory)
        } else {
            Err(ApiError::Recovering)
        }
    }

    /// This node's data shards, once reading from them does not go back in time. A shard that was just added has no past.
    pub(crate) fn readable_data(&self) -> Result<Vec<SharedShard>, ApiError> {
        let data: Vec<SharedShard> = self.shards()?.data().cloned().collect();
        let is_readable = |shard: &SharedShard| shard.has_recovered() || self.is_being_added(shard);
        if data.iter().all(is_readable) { Ok(data) } else { Err(ApiError::Recovering) }
    }

    /// The shards that this node can vote in: those of its cell that are not moving, and in `main/1` also the directory.
    /// Its readiness depends on them alone.
    pub(crate) fn voting_shards(&self) -> impl Iterator<Item = &SharedShard> {
        let all = self.shards.get().into_iter().flat_map(Shards::iter);
        all.skip(usize::from(!self.config.cell.is_main()))
            .filter(|shard| !self.is_being_added(shard) && !self.is_moving(shard.id()))
    }

    fn is_moving(&self, shard: ShardId) -> bool {
        self.catalogue().is_some_and(|all| all.shard(shard).is_some_and(|listed| listed.transfer.is_some()))
    }

    fn is_being_added(&self, shard: &SharedShard) -> bool {
        shard.is_newer_than(limits::NEW_SHARD_GRACE)
            && shard.id() > self.bootstrapped_shards()
            && self.was_ready.load(Ordering::Relaxed)
    }

    /// What the leader of a shard last reported in a ping, unless its cell was given up since.
    pub(crate) fn current_proof(&self, shard: ShardId) -> Option<LeaderProof> {
        let generation = self.catalogue().map_or(0, |catalogue| catalogue.shard_generation(shard));
        self.reach.proof(shard).filter(|proof| proof.generation >= generation)
    }

    /// The leader of any shard of the cluster, if one is known.
    pub(crate) fn leader_of(&self, shard: ShardId) -> Option<(NodeId, NodeInfo)> {
        let shards = self.shards.get()?;
        shards.get(shard).and_then(|own| own.leader()).or_else(|| {
            let leader = self.current_proof(shard)?.leader;
            Some((leader, shards.node(leader)?))
        })
    }

    /// This node is stopping or drained, or can not write: others should lead.
    pub fn should_not_lead(&self) -> bool {
        self.drain.is_cancelled() || self.is_drained() || self.storage.writable().is_err()
    }

    /// An operator wants nothing to depend on this node.
    pub(crate) fn is_drained(&self) -> bool {
        self.drained.load(Ordering::Relaxed)
    }

    /// From now on nothing should depend on this node, or may again. A restart forgets it.
    pub(crate) fn set_drained(&self, drained: bool) {
        self.drained.store(drained, Ordering::Relaxed);
    }

    /// Gateways that are connected to this node, or to one that answers its pings.
    pub fn live_gateways(&self) -> BTreeSet<GatewayId> {
        let mut live = self.watchers.here();
        live.extend(self.reach.gateways(self.timing.alive_within()));
        live
    }

    /// Every node that a membership names.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeInfo> {
        self.shards.get().map(Shards::nodes).unwrap_or_default()
    }
}

/// Runs a read that may block in a thread that may.
pub(crate) async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    match tokio::task::spawn_blocking(read).await {
        Ok(result) => result,
        Err(panic) => Err(ApiError::Precondition(format!("a read failed: {panic}; check this node's log"))),
    }
}

//! All Raft groups of a node.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::Ordering},
};

use service_kit::rng::Randomness;

use super::{
    candidacy::Candidacy,
    network::ShardNetwork,
    peer::Peers,
    shard::{Raft, Shard, SharedShard},
    timing::{Timing, raft_config},
};
use crate::{
    catalogue::CellName,
    limits::DATA_SHARDS,
    storage::{Storage, StorageError},
    types::{DIRECTORY, NodeId, NodeInfo, ShardId},
};

/// The shards, once the node belongs to a cluster.
#[derive(Clone, Default)]
pub struct SharedShards(Arc<OnceLock<Shards>>);

/// The shards that this node stores: the directory, and the data shards of its cell. Most methods see only those that it
/// [serves](Shard::is_served). A shard that was closed is never opened again.
pub struct Shards {
    directory: SharedShard,
    /// By shard number, starting with 1.
    data: [OnceLock<SharedShard>; DATA_SHARDS as usize],
    parts: ShardParts,
    config: Arc<openraft::Config>,
}

/// Why the shards could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the timing is not usable: {0}")]
    Timing(#[from] openraft::ConfigError),
    #[error("shard {shard} could not start: {message}")]
    Raft { shard: ShardId, message: String },
    #[error(
        "this node's data belongs to cell {stored}, but its settings name cell {configured}: correct --region and --cell, or start it \
         with an empty data directory"
    )]
    OtherCell { stored: CellName, configured: CellName },
}

/// What shards are made of.
pub struct ShardParts {
    pub storage: Storage,
    pub peers: Arc<Peers>,
    /// How long things may take.
    pub timing: Arc<Timing>,
    /// Entries between two snapshots of a log.
    pub snapshot_every: u64,
    /// The most entries in one append request.
    pub replication_entries: u64,
    pub randomness: Randomness,
}

impl Shards {
    /// Starts the directory, the data shards on the disk, and the shards 1 to `bootstrapped`.
    pub async fn start(bootstrapped: u32, parts: ShardParts) -> Result<Self, StartError> {
        let config = raft_config(&parts.timing, parts.snapshot_every)?;
        let config = Arc::new(openraft::Config { max_payload_entries: parts.replication_entries, ..config });
        let directory = start_one(DIRECTORY, &parts, &config).await?;
        let shards = Self { directory, data: std::array::from_fn(|_| OnceLock::new()), parts, config };
        for id in (1..=bootstrapped).chain(shards.parts.storage.shards()) {
            if !shards.parts.storage.is_erased(id) {
                shards.open(id, false).await?;
            }
        }
        Ok(shards)
    }

    /// Starts a shard unless it runs already. Calls must not overlap.
    pub(crate) async fn open(&self, id: ShardId, is_hidden: bool) -> Result<&SharedShard, StartError> {
        if let Some(shard) = self.slot(id) {
            return Ok(shard);
        }
        let too_high =
            || StartError::Raft { shard: id, message: format!("the highest shard is {DATA_SHARDS}") };
        let slot = self.data.get(id as usize - 1).ok_or_else(too_high)?;
        let shard = start_one(id, &self.parts, &self.config).await?;
        shard.set_hidden(is_hidden);
        Ok(slot.get_or_init(|| shard))
    }

    /// Stops a data shard for good. False if this process never opened it.
    pub(crate) async fn close(&self, id: ShardId) -> bool {
        let Some(shard) = self.slot(id).filter(|_| id != DIRECTORY) else { return false };
        shard.is_closed.store(true, Ordering::SeqCst);
        // An error means that it has stopped already.
        let _ = shard.raft.shutdown().await;
        true
    }

    /// Every Raft group that runs, including those that are not served.
    pub fn replicas(&self) -> impl Iterator<Item = &SharedShard> {
        let data = self.data.iter().filter_map(OnceLock::get).filter(|shard| !shard.is_closed());
        std::iter::once(&self.directory).chain(data)
    }

    /// A Raft group that runs, even if it is not served.
    pub(crate) fn replica(&self, id: ShardId) -> Option<&SharedShard> {
        self.slot(id).filter(|shard| !shard.is_closed())
    }

    /// The shards that were opened, and are hidden or closed now.
    pub(crate) fn not_served(&self) -> impl Iterator<Item = ShardId> {
        self.data.iter().filter_map(OnceLock::get).filter(|shard| !shard.is_served()).map(|shard| shard.id())
    }

    /// Every shard of this node, the directory first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &SharedShard> {
        std::iter::once(&self.directory).chain(self.data())
    }

    /// The data shards of this node, in order.
    pub fn data(&self) -> impl DoubleEndedIterator<Item = &SharedShard> {
        self.data.iter().filter_map(OnceLock::get).filter(|shard| shard.is_served())
    }

    pub fn get(&self, id: ShardId) -> Option<&SharedShard> {
        self.slot(id).filter(|shard| shard.is_served())
    }

    fn slot(&self, id: ShardId) -> Option<&SharedShard> {
        match id.checked_sub(1) {
            None => Some(&self.directory),
            Some(index) => self.data.get(index as usize)?.get(),
        }
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.parts.peers
    }

    pub fn directory(&self) -> &SharedShard {
        &self.directory
    }

    /// What the memberships say about a node; the directory's word counts first.
    pub fn node(&self, node_id: NodeId) -> Option<NodeInfo> {
        self.iter().find_map(|shard| shard.node(node_id))
    }

    pub fn nodes(&self) -> BTreeMap<NodeId, NodeInfo> {
        let mut all = BTreeMap::new();
        for shard in self.iter() {
            shard.collect_nodes(&mut all);
        }
        all
    }

    /// At least one shard has a log.
    pub(crate) fn is_formed(&self) -> bool {
        self.iter().any(|shard| shard.metrics().last_log_index.is_some())
    }

    /// Stops every shard. What was acknowledged is on disk already.
    pub async fn stop(&self) {
        for shard in self.replicas() {
            // An error means that it has stopped already.
            let _ = shard.raft.shutdown().await;
        }
    }
}

async fn start_one(
    id: ShardId,
    parts: &ShardParts,
    config: &Arc<openraft::Config>,
) -> Result<SharedShard, StartError> {
    let opened = parts.storage.shard(id)?;
    let network = ShardNetwork {
        shard: id,
        peers: parts.peers.clone(),
        timing: parts.timing.clone(),
        randomness: parts.randomness.fork(),
    };
    let node_id = parts.peers.identity().node_id;
    let raft = Raft::new(node_id, config.clone(), network, opened.log, opened.state_machine).await;
    let raft = raft.map_err(|e| StartError::Raft { shard: id, message: e.to_string() })?;
    let candidacy = Candidacy::start(raft.clone(), parts.peers.identity().clone());
    Ok(Arc::new(Shard::new(id, raft, opened.reader, candidacy)))
}

impl SharedShards {
    pub fn get(&self) -> Option<&Shards> {
        self.0.get()
    }

    /// The node belongs to a cluster now. False if it did already.
    pub fn set(&self, shards: Shards) -> bool {
        self.0.set(shards).is_ok()
    }
}

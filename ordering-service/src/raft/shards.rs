//! All Raft groups of a node.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use service_kit::rng::Randomness;

use super::{
    confirmations::Confirmations,
    identity::Cluster,
    network::ShardNetwork,
    peer::Peers,
    shard::{Raft, Shard, SharedShard},
    timing::{Timing, raft_config},
};
use crate::{
    storage::{Storage, StorageError},
    types::{NodeId, NodeInfo, ShardId},
};

/// The shards, once the node belongs to a cluster.
#[derive(Clone, Default)]
pub struct SharedShards(Arc<OnceLock<Shards>>);

/// The shards of a cluster: the directory, then the data shards.
pub struct Shards(Vec<SharedShard>);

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
}

/// What shards are made of.
pub struct ShardParts {
    pub storage: Storage,
    pub peers: Arc<Peers>,
    /// How long things may take.
    pub timing: Arc<Timing>,
    /// Entries between two snapshots of a log.
    pub snapshot_every: u64,
    pub randomness: Randomness,
}

impl Shards {
    /// Opens and starts every shard of `cluster`.
    pub async fn start(cluster: &Cluster, parts: &ShardParts) -> Result<Self, StartError> {
        let config = Arc::new(raft_config(&parts.timing, parts.snapshot_every)?);
        let mut shards = Vec::new();
        for id in 0..=cluster.data_shards {
            let opened = parts.storage.shard(id)?;
            let confirmations = Arc::new(Confirmations::default());
            let network = ShardNetwork {
                shard: id,
                peers: parts.peers.clone(),
                timing: parts.timing.clone(),
                randomness: parts.randomness.fork(),
                confirmations: confirmations.clone(),
            };
            let node_id = parts.peers.identity().node_id;
            let raft = Raft::new(node_id, config.clone(), network, opened.log, opened.state_machine).await;
            let raft = raft.map_err(|e| StartError::Raft { shard: id, message: e.to_string() })?;
            shards.push(Arc::new(Shard::new(id, raft, opened.reader, confirmations)));
        }
        Ok(Self(shards))
    }

    /// Every shard, the directory first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &SharedShard> {
        self.0.iter()
    }

    pub fn get(&self, id: ShardId) -> Option<&SharedShard> {
        self.0.get(usize::try_from(id).ok()?)
    }

    pub fn directory(&self) -> &SharedShard {
        &self.0[0]
    }

    pub fn data_shards(&self) -> u32 {
        u32::try_from(self.0.len().saturating_sub(1)).unwrap_or(u32::MAX)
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
        for shard in self.iter() {
            // An error means that it has stopped already.
            let _ = shard.raft.shutdown().await;
        }
    }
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

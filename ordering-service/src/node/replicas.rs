//! Which replicas a node runs, serves and erases, according to the catalogue.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use concordat_proto::ordering::v1::{Catalogue, CellMember, CellShard};
use tokio::sync::{Mutex, watch};

use super::backup_age;
use crate::{
    catalogue::{index_after_loss, moves::is_served_by, rules},
    node::Node,
    raft::{
        shard::SharedShard,
        shards::{Shards, StartError},
        wire::disk_id_in,
    },
    storage::{StorageError, Vote, cell::Stage, types::Membership},
    types::{DIRECTORY, NodeId, NodeInfo, ShardId},
};

/// This node's view of the catalogue.
#[derive(Default)]
pub(crate) struct Cells {
    /// Published only after this node has opened the shards that it lists for this cell.
    pub(crate) catalogue: watch::Sender<Option<Arc<Catalogue>>>,
    is_in_service: AtomicBool,
    refreshing: Mutex<()>,
    /// Closed replicas of which bytes may remain on the disk.
    pub(crate) to_erase: parking_lot::Mutex<BTreeSet<ShardId>>,
    /// Empty unless this node leads a shard whose move is waiting.
    pub(crate) move_waits_for: parking_lot::Mutex<String>,
}

impl Cells {
    /// The initial state, before the node has read its copy of the directory.
    pub(crate) fn new(is_in_service: bool) -> Self {
        Self { is_in_service: is_in_service.into(), ..Self::default() }
    }

    /// False while the node is waiting to join its cell, and after that cell was given up.
    pub(crate) fn is_in_service(&self) -> bool {
        self.is_in_service.load(Ordering::Relaxed)
    }
}

/// Reads the catalogue from the local copy of the directory, and opens the shards that it assigns to this node's cell.
pub(crate) async fn refresh(node: &Node) -> Result<(), StartError> {
    let Some(shards) = node.shards.get() else { return Ok(()) };
    let _one_at_a_time = node.cells.refreshing.lock().await;
    let Some(catalogue) = shards.directory().reader().catalogue()? else { return Ok(()) };
    // A node that restarts in a cut-off region must not forget what its copy had, because no leader can tell it again.
    node.storage.sync_committed(DIRECTORY).await?;
    let (own, disk_id) = (node.storage.cell(), &node.identity.disk_id[..]);
    let is_member = rules::cell_of(&catalogue, disk_id) == Some(own.name.as_str());
    // First, so that a node of an ended generation never reports its replicas with the new one.
    node.cells.is_in_service.fetch_and(is_member, Ordering::Relaxed);
    if node.catalogue().is_none_or(|known| known.version != catalogue.version) {
        follow(node, shards, &catalogue, is_member).await?;
        tracing::info!(version = catalogue.version, cell = %own.name, "applied the catalogue of cells");
        let catalogue = Arc::new(catalogue);
        node.clock.follow(catalogue.clone());
        node.cells.catalogue.send_replace(Some(catalogue));
        // A shard that has arrived may have Welcomes for the inboxes that are followed here.
        node.hub.all_changed();
    }
    node.cells.is_in_service.store(is_member && own.stage != Stage::Restored, Ordering::Relaxed);
    Ok(())
}

/// Opens, hides and closes replicas. `is_member` says whether the catalogue counts this node in its cell.
async fn follow(
    node: &Node,
    shards: &Shards,
    catalogue: &Catalogue,
    is_member: bool,
) -> Result<(), StartError> {
    let (cell, disk_id) = (node.config.cell.as_str(), &node.identity.disk_id[..]);
    for listed in &catalogue.shards {
        let id = listed.shard;
        let is_erased = node.storage.is_erased(id);
        if is_erased || listed.is_lost() || listed.left_disks.iter().any(|disk| disk == disk_id) {
            if shards.close(id).await || is_erased {
                node.cells.to_erase.lock().insert(id);
            }
            continue;
        }
        if !is_member {
            continue;
        }
        let is_hidden = !is_served_by(listed, cell);
        if listed.cell != cell && listed.moving().is_none_or(|(_, other)| other != cell) {
            // A new node of `main/1` has opened the cluster's first shards before it knew that some have moved.
            shards.replica(id).inspect(|shard| shard.set_hidden(true));
            continue;
        }
        let shard = shards.open(id, is_hidden).await?;
        shard.set_hidden(is_hidden);
        if shard.progress().last.is_none()
            && let Some(voters) = first_voters(listed, disk_id)
        {
            if node.storage.cell().generation > 0 && voters.len() == 1 {
                form_after_loss(node, shard, voters).await?;
            } else if let Err(error) = shard.form(voters).await {
                tracing::debug!(shard = id, "another node has formed the shard first: {error}");
            }
        }
        let was_elsewhere =
            node.catalogue().is_some_and(|known| known.shard(id).is_some_and(|of| of.cell != cell));
        if was_elsewhere && listed.cell == cell {
            backup_age::reset(node)?;
        }
    }
    Ok(())
}

/// The shard's first voters, if this disk is one of them. They all form it with the same membership, so Raft sees one group.
fn first_voters(shard: &CellShard, disk_id: &[u8]) -> Option<BTreeMap<NodeId, NodeInfo>> {
    shard.first_voters.iter().find(|voter| voter.disk_id == disk_id)?;
    let voter = |voter: &CellMember| {
        let CellMember { node_id, peer_address, address, site, .. } = voter.clone();
        Some((node_id, NodeInfo { peer_address, address, site, disk_id: disk_id_in(&voter.disk_id).ok()? }))
    };
    shard.first_voters.iter().map(voter).collect()
}

/// Forms a shard that may have had a log before its cell was given up. This node is its only voter.
async fn form_after_loss(
    node: &Node,
    shard: &SharedShard,
    voters: BTreeMap<NodeId, NodeInfo>,
) -> Result<(), StartError> {
    let members = Membership::new(vec![voters.keys().copied().collect()], voters)
        .map_err(|error| StorageError::Invalid(error.to_string()))?;
    // A snapshot is installed atomically, so a crash leaves the shard either formed or empty. No node has the id 0.
    let (former_leader, index) = (Vote::new_committed(1, 0), index_after_loss(node.clock.now_ms()));
    let snapshot = node.storage.receive_snapshot(shard.id())?.finish_empty(&former_leader, index, members)?;
    let installed = shard.install_snapshot(former_leader, snapshot).await;
    installed.map(drop).map_err(|error| StartError::Raft { shard: shard.id(), message: error.to_string() })
}

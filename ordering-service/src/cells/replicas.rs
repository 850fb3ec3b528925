//! Which replicas a node runs, serves and erases, according to the catalogue.

use std::collections::BTreeMap;

use concordat_proto::ordering::v1::{Catalogue, CellMember, CellShard};

use super::{moves::rules::is_served_by, restored::form_after_loss};
use crate::{
    backup,
    node::Node,
    raft::{
        shards::{Shards, StartError},
        wire::disk_id_in,
    },
    types::{NodeId, NodeInfo},
};

/// Opens, hides and closes replicas. `is_member` says whether the catalogue counts this node in its cell.
pub(super) async fn follow(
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
            backup::age::reset(node)?;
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

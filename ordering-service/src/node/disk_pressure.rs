//! What a cluster does when disks fill up.
//!
//! Only submissions make the data grow, so they are refused first: when the leader, or so many voters that the others are no quorum, are
//! below their reserve. The reserve is then left for what gets the cluster out again: elections, membership changes and retention.

use crate::{
    node::Node,
    raft::{reach::is_quorum, wire::AppendRequest},
    storage::{StorageError, log::codec::command_bytes},
};

/// Whether this node's disk is below its reserve.
pub(crate) fn is_full(node: &Node) -> bool {
    matches!(node.storage.writable(), Err(StorageError::DiskFull { .. }))
}

/// Whether this node stores only the entries that a quorum of its own cell needs. It then learns of no change of the catalogue.
pub(crate) fn has_used_up_reserve(node: &Node) -> bool {
    matches!(node.storage.writable(), Err(StorageError::DiskFull { free, reserve }) if !may_use_reserve(free, reserve, 0, false))
}

/// Whether this node's cell has no quorum without a node whose disk is full.
pub(crate) fn quorum_lacks_room(node: &Node) -> bool {
    let (me, within) = (node.identity.node_id, node.timing.alive_within());
    let mut full = node.reach.full_disks(within);
    full.extend(is_full(node).then_some(me));
    if full.is_empty() {
        return false;
    }
    // All shards of a cell have the same voters.
    let Some(shard) = node.voting_shards().next() else { return false };
    let mut with_room = node.reach.reachable(within);
    with_room.insert(me);
    with_room.retain(|id| !full.contains(id));
    !is_quorum(&shard.membership(), &with_room)
}

/// Whether the shards that this node leads refuse submissions for lack of room.
pub(crate) fn refuses_submissions(node: &Node) -> bool {
    is_full(node) || quorum_lacks_room(node)
}

/// Whether this node may store the entries that a leader sends.
pub(crate) fn check_append(node: &Node, append: &AppendRequest) -> Result<(), StorageError> {
    let Some(last) = append.entries.last() else { return Ok(()) };
    let Err(error) = node.storage.writable() else { return Ok(()) };
    let StorageError::DiskFull { free, reserve } = error else { return Err(error) };
    // A leader that lacks such a quorum takes no submissions, so little can come that is not committed yet.
    let is_needed =
        append.leader_commit.is_none_or(|commit| commit.index < last.log_id.index) && quorum_lacks_room(node);
    let bytes = append.entries.iter().map(command_bytes).sum::<usize>() as u64;
    if may_use_reserve(free, reserve, bytes, is_needed) { Ok(()) } else { Err(error) }
}

/// A follower uses the larger part of its reserve to keep up: the deletions that free its disk come through the log as well. The rest is
/// for rewriting segments, and for entries that `is_needed` for a quorum.
fn may_use_reserve(free: u64, reserve: u64, bytes: u64, is_needed: bool) -> bool {
    let (floor, minimum) = (reserve / 8 * 3, reserve / 32);
    free >= floor || (is_needed && (bytes == 0 || free >= minimum + bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_part_of_the_reserve_is_only_for_what_a_quorum_needs() {
        let may =
            |free_mib: u64, bytes, is_needed| may_use_reserve(free_mib << 20, 512 << 20, bytes, is_needed);
        assert!(may(192, 4 << 20, false));
        assert!(!may(191, 100, false));
        assert!(may(17, 100, true));
        assert!(!may(17, 4 << 20, true));
        assert!(may(0, 0, true), "the blank entry of a new leader");
    }
}

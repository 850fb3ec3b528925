//! The [feature level](crate::feature_level) that a shard is at, and raising it.

use std::sync::atomic::Ordering;

use concordat_proto::ordering::v1::{Command, UseRules, command};

use crate::{consensus::propose, feature_level::CELLS, node::Node, raft::shard::Shard};

/// Whether a shard is at `level` or above. The level never decreases.
pub(crate) fn is_active(shard: &Shard, level: u32) -> bool {
    let known = || shard.feature_level.load(Ordering::Relaxed) >= level;
    known() || {
        shard.feature_level.store(shard.reader().rules().unwrap_or_default(), Ordering::Relaxed);
        known()
    }
}

/// Raises a shard that this node leads to the newest level that all its members know. A shard must not stay below that until the last node
/// is upgraded: gateways take what one shard can do for what all can.
pub(crate) async fn raise(node: &Node, shard: &Shard) {
    let membership = shard.reader().membership();
    let others = membership.nodes().filter(|(id, _)| **id != node.identity.node_id);
    let rules = others.map(|(id, _)| node.reach.rules(*id)).fold(node.rules, u32::min);
    // A shard that is added while a member is down must not start below what the catalogue has required of all nodes.
    let rules = if node.catalogue().is_some() { rules.max(CELLS) } else { rules };
    if !is_active(shard, rules) {
        let newer = command::Command::UseRules(UseRules { rules });
        // On failure the shard stays at its level, and the next submission tries again.
        let _ = propose(node, shard, Command { command: Some(newer) }).await;
    }
}

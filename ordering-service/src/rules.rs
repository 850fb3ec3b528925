//! Newer rules for what is replicated, once every member of a shard knows them.
//!
//! While a cluster is upgraded, nodes of two versions apply the same commands and must come to the same state. So a version that decides
//! something in another way goes on as before until the leader has heard from every member that it can follow, and says so in the log
//! (`concordat.ordering.v1.UseRules`).

use std::sync::atomic::Ordering;

use concordat_proto::ordering::v1::{Command, UseRules, command};

use crate::{consensus::propose, node::Node, raft::shard::Shard};

/// Whether at least these rules hold in a shard. They never stop to.
pub(crate) fn hold(shard: &Shard, rules: u32) -> bool {
    let known = || shard.rules.load(Ordering::Relaxed) >= rules;
    known() || {
        shard.rules.store(shard.reader().rules().unwrap_or_default(), Ordering::Relaxed);
        known()
    }
}

/// Lets the newest rules that this node knows hold in a shard that it leads, once every member knows them.
pub(crate) async fn renew(node: &Node, shard: &Shard) {
    let membership = shard.reader().membership();
    let me = node.identity.node_id;
    if membership.nodes().all(|(id, _)| *id == me || node.reach.rules(*id) >= node.rules) {
        let newer = command::Command::UseRules(UseRules { rules: node.rules });
        // If it fails, the older ones go on to hold.
        let _ = propose(node, shard, Command { command: Some(newer) }).await;
    }
}

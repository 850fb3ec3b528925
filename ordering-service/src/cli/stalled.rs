//! The rule of `health` for replicas that are behind and make no progress.

use std::collections::BTreeMap;

use concordat_proto::ordering::v1::{GetStatusResponse, ShardStatus};

/// The stalled replicas of a shard according to its leader, each with a line for the operator. Learners count as well, such as the new nodes
/// of a move, which do not list the shard themselves. A node that does not answer is reported as such already.
pub(super) fn stalled_replicas(led: &ShardStatus, statuses: &[&GetStatusResponse]) -> BTreeMap<u64, String> {
    let answers = |node: u64| statuses.iter().any(|status| status.node_id == node);
    let describe = |(node, seconds): (&u64, &u64)| {
        let missing = led.last_log_index.saturating_sub(led.matched_index.get(node).copied().unwrap_or(0));
        let line = format!(
            "node {node} is {missing} entries behind and has made no progress for {seconds} s: check its disk, its log, and the link from node {} to its peer port",
            led.leader_node_id
        );
        (*node, line)
    };
    led.stalled_seconds.iter().filter(|(node, _)| answers(**node)).map(describe).collect()
}

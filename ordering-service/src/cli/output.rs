//! Answers for people, or for programs.

use clap::ValueEnum;
use concordat_proto::ordering::v1::{GetStatusResponse, NodeAddress, ShardStatus};
use serde::Serialize;
use serde_json::{Value, json};

/// Output format of a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// Human-readable tables.
    #[default]
    Text,
    /// One JSON object. Later versions may add fields.
    Json,
}

impl Output {
    /// Prints a JSON object.
    pub(super) fn print(value: &impl Serialize) -> anyhow::Result<()> {
        println!("{}", serde_json::to_string_pretty(value)?);
        Ok(())
    }
}

/// A node's status. What is not known is null.
pub(super) fn status(status: &GetStatusResponse) -> Value {
    let mut value = json!({
        "cluster_id": known(&status.cluster_id),
        "node_id": status.node_id,
        "version": status.version,
        "ready": status.not_ready.is_empty(),
        "not_ready": known(&status.not_ready),
        "is_rolled_back": status.is_rolled_back,
        "clock_ahead_ms": status.clock_ahead_ms,
        "disk_free_bytes": status.disk_free_bytes,
        "shards": status.shards.iter().map(shard).collect::<Vec<_>>(),
    });
    if status.catalogue.is_some() {
        (value["cell"], value["cells"]) = (json!(status.cell), json!(super::cells::summarize(status)));
    }
    value
}

fn shard(shard: &ShardStatus) -> Value {
    let expected = shard.expected_commit.as_ref();
    json!({
        "shard": shard.shard,
        "term": shard.term,
        "leader": Some(shard.leader_node_id).filter(|leader| *leader > 0),
        "has_quorum": shard.has_quorum,
        "quorum_age_ms": Some(shard.quorum_age_ms).filter(|age| *age < u64::MAX),
        "voters": shard.voters.iter().map(member).collect::<Vec<_>>(),
        "learners": shard.learners.iter().map(member).collect::<Vec<_>>(),
        "last_log_index": shard.last_log_index,
        "committed_index": shard.committed_index,
        "applied_index": shard.applied_index,
        "purged_index": shard.purged_index,
        "snapshot_index": shard.snapshot_index,
        "matched_index": shard.matched_index.iter().map(|(node, index)| (node.to_string(), *index)).collect::<std::collections::BTreeMap<_, _>>(),
        "preferred_site": known(&shard.preferred_site),
        "expected_commit": expected.map(|it| json!({ "here_us": it.here_us, "best_us": it.best_us, "best_node": it.best_node_id })),
    })
}

fn member(node: &NodeAddress) -> Value {
    json!({ "node_id": node.node_id, "peer_address": node.peer_address, "address": node.address, "site": node.site })
}

fn known(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_known_is_null() {
        let shards = vec![ShardStatus { quorum_age_ms: u64::MAX, ..Default::default() }];
        let shown = status(&GetStatusResponse { shards, ..Default::default() });
        assert!(shown["cluster_id"].is_null() && shown["ready"] == true);
        assert!(shown["shards"][0]["leader"].is_null() && shown["shards"][0]["quorum_age_ms"].is_null());
    }
}

//! The nodes of a cluster as load and checks know them, whatever they run in.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::AdminClient;
use crate::{
    limits::READY_DEADLINE,
    wait::{Timeout, eventually},
};

/// A node that runs.
#[derive(Debug, Clone)]
pub struct Member {
    pub id: u64,
    /// What it is called in reports.
    pub name: String,
    /// host:port of its ordering API.
    pub address: String,
    /// A client of its administrative API.
    pub admin: AdminClient,
}

/// Waits until every one of these nodes has applied what the furthest one has committed, in every shard.
pub async fn wait_caught_up(members: &[Member]) -> Result<(), Timeout> {
    eventually("all nodes to apply everything", READY_DEADLINE, async || {
        let mut wanted = BTreeMap::<u32, u64>::new();
        let mut applied = Vec::new();
        for status in join_all(members.iter().map(|member| member.admin.status())).await {
            for shard in &status.ok()?.shards {
                let most = wanted.entry(shard.shard).or_default();
                *most = (*most).max(shard.committed_index).max(shard.applied_index);
                applied.push((shard.shard, shard.applied_index));
            }
        }
        applied.iter().all(|(shard, index)| *index >= wanted[shard]).then_some(())
    })
    .await
}

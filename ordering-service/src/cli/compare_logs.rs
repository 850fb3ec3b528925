//! The part of `admin health` that compares the Raft logs of the replicas: applied entries must be the same everywhere.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use concordat_proto::ordering::v1::{
    DigestLogsRequest, DigestLogsResponse, GetStatusResponse, LogRange, admin_client::AdminClient,
};
use futures::future::{BoxFuture, join_all};
use service_kit::{channel::Channel, net::SharedNetwork};
use tonic::{Code, Status};

use super::{
    members::{Answers, ask},
    progress::Progress,
};

/// For each shard and range, by its first and its end index: the nodes that have each digest.
type Digests = BTreeMap<(u32, u64, u64), BTreeMap<u64, BTreeSet<u64>>>;

/// A line for each shard whose replicas differ, and for each node whose log cannot be read.
pub(super) async fn problems(network: &SharedNetwork, answers: &Answers<GetStatusResponse>) -> Vec<String> {
    let _progress = Progress::start("comparing the logs of the replicas".into(), None);
    let statuses: Vec<_> = answers.values().filter_map(|(_, status)| status.as_ref().ok()).collect();
    let calls = answers.iter().filter_map(|(node_id, (member, status))| {
        let (ranges, member) = (ranges_of(status.as_ref().ok()?, &statuses), member.clone());
        Some(async move {
            let call = move |client| digest(client, ranges.clone());
            // Each call continues where the last one has stopped.
            loop {
                let answer =
                    ask(network, [(*node_id, member.clone())].into(), call.clone()).await.remove(node_id);
                match answer.map(|(_, answer)| answer) {
                    Some(Ok(answer)) if answer.is_unfinished => {}
                    answer => break (*node_id, answer),
                }
            }
        })
    });
    let (mut digests, mut problems) = (Digests::new(), Vec::new());
    for (node_id, answer) in join_all(calls).await {
        match answer {
            Some(Err(why)) => problems.push(format!("node {node_id}: its log cannot be compared: {why}")),
            answer => {
                for digest in answer.into_iter().flatten().flat_map(|answer| answer.digests) {
                    let LogRange { shard, start, end } = digest.range.unwrap_or_default();
                    digests
                        .entry((shard, start, end))
                        .or_default()
                        .entry(digest.digest)
                        .or_default()
                        .insert(node_id);
                }
            }
        }
    }
    problems.extend(differences(&digests));
    problems
}

fn digest(
    mut client: AdminClient<Channel>,
    ranges: Vec<LogRange>,
) -> BoxFuture<'static, Result<DigestLogsResponse, Status>> {
    Box::pin(async move {
        match client.digest_logs(DigestLogsRequest { ranges }).await {
            // An older node is left out.
            Err(status) if status.code() == Code::Unimplemented => Ok(DigestLogsResponse::default()),
            answer => Ok(answer?.into_inner()),
        }
    })
}

/// The applied entries that a node still has of a shard.
fn held(status: &GetStatusResponse, shard: u32) -> Option<Range<u64>> {
    let own = status.shards.iter().find(|own| own.shard == shard)?;
    Some(own.purged_index + 1..own.applied_index + 1)
}

/// The parts of a node's logs that another replica has, too. They are cut wherever the log of any replica begins or ends, so all nodes are
/// asked for the same ranges.
fn ranges_of(status: &GetStatusResponse, all: &[&GetStatusResponse]) -> Vec<LogRange> {
    let mut ranges = Vec::new();
    for shard in status.shards.iter().map(|own| own.shard) {
        let logs: Vec<Range<u64>> = all.iter().filter_map(|other| held(other, shard)).collect();
        let cuts = BTreeSet::from_iter(logs.iter().flat_map(|log| [log.start, log.end]));
        for (&start, &end) in cuts.iter().zip(cuts.iter().skip(1)) {
            let is_shared = logs.iter().filter(|log| log.contains(&start)).count() > 1;
            if is_shared && held(status, shard).is_some_and(|own| own.contains(&start)) {
                ranges.push(LogRange { shard, start, end });
            }
        }
    }
    ranges
}

/// Names the first range in which each shard's replicas differ.
fn differences(digests: &Digests) -> Vec<String> {
    let mut by_shard = BTreeMap::new();
    for ((shard, start, end), sides) in digests.iter().filter(|(_, sides)| sides.len() > 1) {
        let mut sides = Vec::from_iter(sides.values());
        sides.sort_by_key(|nodes| (std::cmp::Reverse(nodes.len()), nodes.first().copied()));
        let listed = |nodes: &&BTreeSet<u64>| Vec::from_iter(nodes.iter().map(u64::to_string)).join(",");
        by_shard.entry(*shard).or_insert(format!(
            "shard {shard}: the logs differ within the entries {start} to {} (nodes {}), so groups may have two commits for one epoch: \
             replace the disks of the nodes on the smaller side (\"Replicas that differ\" in the manual)",
            end - 1,
            Vec::from_iter(sides.iter().map(listed)).join(" against ")
        ));
    }
    by_shard.into_values().collect()
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::ShardStatus;

    use super::*;

    /// Three replicas, each with any part of a log of four entries.
    #[test]
    fn every_entry_that_two_replicas_have_is_in_a_range_that_both_are_asked_for() {
        let logs = (0..=4).flat_map(|purged| (purged..=4).map(move |applied| (purged, applied)));
        let statuses = Vec::from_iter(logs.map(|(purged_index, applied_index)| GetStatusResponse {
            shards: vec![ShardStatus { shard: 1, purged_index, applied_index, ..Default::default() }],
            ..Default::default()
        }));
        let count = statuses.len();
        for n in 0..count.pow(3) {
            let all = [n % count, n / count % count, n / count / count].map(|at| &statuses[at]);
            let [first, second] = [all[0], all[1]].map(|status| ranges_of(status, &all));
            for index in 1..=4 {
                let has = |status| held(status, 1).unwrap().contains(&index);
                let range = first.iter().find(|range| (range.start..range.end).contains(&index));
                assert_eq!(range.is_some_and(|range| second.contains(range)), has(all[0]) && has(all[1]));
            }
        }
    }
}

//! What a node says of itself and of the cluster: to probes, to operators, and to somebody who is asked for help.

use std::{
    fmt::Write,
    fs,
    path::{Path, PathBuf},
    thread::available_parallelism,
    time::{Duration, Instant},
};

use concordat_proto::ordering::v1::{
    DigestLogsResponse, ExamineResponse, ExpectedCommit, GetStatusResponse, LogDigest, LogRange, NodeAddress,
    ShardStatus,
};

use crate::{
    cells,
    error::ApiError,
    limits,
    node::Node,
    placement::Outlook,
    raft::{shard::Shard, shards::Shards},
    refusals::too_large,
    storage::{log::digest::Digest, types::Membership},
    types::NodeId,
};

pub fn status(node: &Node) -> GetStatusResponse {
    let quorum = node.quorum.latest();
    let shards = node.shards.get().into_iter().flat_map(|shards| shards.iter());
    let catalogue = cells::published(node);
    let remote = node.live_shards().into_iter().filter(|shard| node.shard(*shard).is_err());
    GetStatusResponse {
        cluster_id: node.identity.cluster().map(|c| c.id).unwrap_or_default(),
        node_id: node.identity.node_id,
        shards: shards
            .map(|shard| {
                let mut status = shard_status(node, shard);
                if let Some(quorum) = quorum.shards.iter().find(|q| q.shard == shard.id()) {
                    status.has_quorum = quorum.has_quorum;
                    status.quorum_age_ms = quorum.quorum_age_ms;
                }
                status
            })
            .collect(),
        version: env!("CARGO_PKG_VERSION").into(),
        not_ready: why_not_ready(node).unwrap_or_default(),
        clock_ahead_ms: node.clock.own_ahead_ms(),
        disk_free_bytes: node.storage.free_bytes().unwrap_or_default(),
        cell: if catalogue.is_some() { node.config.cell.to_string() } else { String::new() },
        remote_shards: remote.map(|shard| cells::observe(node, shard)).collect(),
        catalogue,
        move_waits_for: node.cells.move_waits_for.lock().clone(),
        is_rolled_back: node.identity.receipts.is_rolled_back(),
        shards_to_erase: node.cells.to_erase.lock().iter().copied().collect(),
    }
}

fn shard_status(node: &Node, shard: &Shard) -> ShardStatus {
    let metrics = shard.metrics();
    let view = shard.view();
    let membership = metrics.membership_config.membership();
    let index = |id: Option<crate::storage::types::LogId>| id.map_or(0, |id| id.index);
    let replication = metrics.replication.iter().flatten();
    ShardStatus {
        shard: shard.id(),
        term: view.term,
        leader_node_id: view.leader.unwrap_or(0),
        voters: addresses(membership, membership.voter_ids()),
        learners: addresses(membership, membership.non_write_voter_ids()),
        last_log_index: metrics.last_log_index.unwrap_or(0),
        committed_index: index(metrics.cluster_committed),
        applied_index: index(metrics.last_applied),
        purged_index: index(metrics.purged),
        snapshot_index: index(metrics.snapshot),
        has_quorum: false,
        quorum_age_ms: u64::MAX,
        matched_index: replication.map(|(node, matched)| (*node, index(*matched))).collect(),
        stalled_seconds: shard
            .stalls
            .stalled()
            .into_iter()
            .map(|(node, age)| (node, age.as_secs()))
            .collect(),
        preferred_site: node.config.placing.preferred.get(&shard.id()).cloned().unwrap_or_default(),
        expected_commit: node.placement.outlook(shard.id()).map(|outlook| expected(node, &outlook)),
    }
}

fn expected(node: &Node, outlook: &Outlook) -> ExpectedCommit {
    let micros = |latency: Duration| u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    let (best, latency) = outlook.best();
    ExpectedCommit {
        here_us: micros(outlook.here),
        best_us: micros(latency),
        best_node_id: best.unwrap_or(node.identity.node_id),
    }
}

fn addresses(membership: &Membership, ids: impl Iterator<Item = NodeId>) -> Vec<NodeAddress> {
    let known = ids.filter_map(|node_id| membership.get_node(&node_id).map(|info| (node_id, info)));
    known
        .map(|(node_id, info)| NodeAddress {
            node_id,
            peer_address: info.peer_address.clone(),
            address: info.address.clone(),
            site: info.site.clone(),
        })
        .collect()
}

/// One line for an operator; nothing if the node is ready.
pub(crate) fn why_not_ready(node: &Node) -> Option<String> {
    if node.drain.is_cancelled() {
        return Some("stopping".into());
    }
    if let Err(error) = node.require_sound_disk() {
        return Some(error.to_string());
    }
    if node.is_drained() {
        return Some("drained: `admin drain --undo` or a restart lets it serve again".into());
    }
    if let Err(error) = node.storage.writable() {
        return Some(error.to_string());
    }
    if let Some(shard) = node.shards.get().and_then(|shards| without_me(node, shards)) {
        return Some(format!(
            "this node is not a member of shard {}: it was removed, or has not been added yet (`admin add-learner`, then `admin promote`)",
            shard.id()
        ));
    }
    if node.shards.get().is_none() {
        return Some(ApiError::NoCluster.to_string());
    }
    if !node.cells.is_in_service() {
        return Some(format!(
            "this node is not in service in cell {}: it has not joined yet (its log says why), or the cell was given up or retired",
            node.config.cell
        ));
    }
    if !node.voting_shards().all(|shard| shard.has_recovered()) {
        return Some(ApiError::Recovering.to_string());
    }
    if let Some(shard) = node.voting_shards().find(|shard| shard.view().leader.is_none()) {
        return Some(format!("no leader is known for shard {}", shard.id()));
    }
    // Longer than a suspicion takes, so that a busy moment takes no node out of service.
    let timeout_ms = node.timing.alive_within().as_millis();
    let mut quorums = node.quorum.latest().shards;
    quorums.retain(|quorum| node.voting_shards().any(|shard| shard.id() == quorum.shard));
    let lost = quorums.iter().find(|shard| u128::from(shard.quorum_age_ms) > timeout_ms);
    lost.map(|shard| match shard.quorum_age_ms {
        u64::MAX => format!("no quorum of shard {} has answered yet", shard.shard),
        age => format!("no quorum of shard {} has answered for {} s", shard.shard, age / 1000),
    })
}

/// A shard whose leader says that this node is no member.
fn without_me<'a>(node: &'a Node, shards: &'a Shards) -> Option<&'a Shard> {
    let led_here = |shard: &Shard| shard.view().leader == Some(node.identity.node_id);
    let told = |shard: &Shard| node.reach.proof(shard.id()).is_some_and(|proof| proof.without_me);
    let own = std::iter::once(shards.directory()).chain(node.voting_shards());
    own.map(|shard| &**shard).find(|shard| !led_here(shard) && told(shard))
}

/// The digests of those `ranges` that this node has. Blocks for about [`limits::DIGEST_TIME`] at most.
pub(crate) fn digest_logs(node: &Node, ranges: Vec<LogRange>) -> Result<DigestLogsResponse, ApiError> {
    if ranges.len() > limits::DIGEST_RANGES {
        return Err(too_large("ranges", limits::DIGEST_RANGES, ranges.len()).into());
    }
    let (mut response, deadline) = (DigestLogsResponse::default(), Instant::now() + limits::DIGEST_TIME);
    for range in ranges {
        let Ok(shard) = node.shard(range.shard) else { continue };
        match shard.reader().digest(range.start..range.end, deadline)? {
            Digest::Complete(digest) => response.digests.push(LogDigest { range: Some(range), digest }),
            Digest::Unfinished => response.is_unfinished = true,
            Digest::Missing => {}
        }
    }
    Ok(response)
}

/// Everything that is to be known. Reads a few small files.
pub(crate) fn examine(node: &Node) -> ExamineResponse {
    ExamineResponse {
        settings: node.config.settings.clone(),
        metrics: service_kit::metrics::recorder().map_or_else(|error| error.to_string(), |all| all.render()),
        machine: machine(&node.config.data_dir),
    }
}

/// A line for each thing that bears on how a node does. What this system does not tell is left out.
fn machine(data_dir: &Path) -> String {
    let mut text = String::new();
    if let Ok(version) = fs::read_to_string("/proc/version") {
        let _ = writeln!(text, "system: {}", version.trim());
    }
    if let Ok(processors) = available_parallelism() {
        let _ = writeln!(text, "processors: {processors}");
    }
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    for line in memory.lines().filter(|line| line.starts_with("MemTotal") || line.starts_with("MemAvailable"))
    {
        let _ = writeln!(text, "{line}");
    }
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    if let Some(mount) = data_dir.canonicalize().ok().and_then(|data| mount_of(&mounts, &data)) {
        let _ = writeln!(text, "file system: {mount}");
    }
    if let Ok(disk) = rustix::fs::statvfs(data_dir) {
        let mib = |blocks: u64| blocks.saturating_mul(disk.f_frsize) >> 20;
        let _ = writeln!(text, "disk: {} MiB, {} free", mib(disk.f_blocks), mib(disk.f_bavail));
    }
    text
}

/// The line about the file system that holds `path`: the innermost one, and of several there the last.
fn mount_of<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let at = |line: &str| line.split(' ').nth(1).map(|at| PathBuf::from(at.replace("\\040", " ")));
    let holding = mounts.lines().filter(|line| at(line).is_some_and(|at| path.starts_with(at)));
    holding.max_by_key(|line| at(line).map(|at| at.components().count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_file_system_holds_the_data() {
        let mounts = "/dev/a / ext4 rw 0 0\n/dev/b /var/lib xfs rw 0 0\ntmpfs /var/li tmpfs rw 0 0\n/dev/c /my\\040disk btrfs rw 0 0\n";
        let kind = |path: &str| mount_of(mounts, Path::new(path)).and_then(|line| line.split(' ').nth(2));
        assert_eq!(kind("/var/lib/concordat"), Some("xfs"));
        assert_eq!(kind("/my disk/n"), Some("btrfs"));
        assert_eq!(kind("/srv"), Some("ext4"));
    }
}

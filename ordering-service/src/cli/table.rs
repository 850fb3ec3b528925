//! Status as a table for people.

use std::{collections::BTreeMap, fmt::Write};

use concordat_proto::ordering::v1::{
    ExpectedCommit, GetStatusResponse, NodeAddress, RegisteredGateway, ShardStatus,
};

use super::{cells, health::Health};
use crate::{
    backup::{Manifest, stamp},
    catalogue::CellName,
    storage::{Summary, salvage::Salvaged},
};

/// The status of a node: one line a shard, then one line a member.
pub(super) fn status(status: &GetStatusResponse) -> String {
    let mut text = String::new();
    let cluster = if status.cluster_id.is_empty() {
        "none (bootstrap one, or add this node to one)"
    } else {
        &status.cluster_id
    };
    let cell = if status.cell.is_empty() { String::new() } else { format!("cell {}  ", status.cell) };
    let _ = writeln!(text, "node {}  version {}  {cell}cluster {cluster}", status.node_id, status.version);
    if status.shards.is_empty() {
        return text;
    }
    if !status.not_ready.is_empty() {
        let _ = writeln!(text, "NOT READY: {}", status.not_ready);
    }
    let header = [
        "shard",
        "leader",
        "quorum",
        "term",
        "voters",
        "learners",
        "log",
        "committed",
        "applied",
        "snapshot",
        "behind",
        "prefers",
        "network",
    ];
    let mut rows = vec![header.map(String::from)];
    rows.extend(status.shards.iter().map(row));
    write_rows(&mut text, &rows);
    text.push('\n');
    cells::write_table(&mut text, &cells::summarize(status));
    write_rows(&mut text, &nodes(status));
    text
}

/// A line for each node and each shard, then what is wrong.
pub(super) fn health(health: &Health) -> String {
    let mut text =
        format!("cluster {}\n", if health.cluster_id.is_empty() { "none" } else { &health.cluster_id });
    let dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let mut rows = vec![
        ["node", "ready", "site", "version", "clock", "disk free", "directory", "API"].map(String::from),
    ];
    rows.extend(health.nodes.iter().map(|node| {
        let answers = !node.version.is_empty();
        let told = |text: String| if answers { text } else { "-".into() };
        [
            node.node_id.to_string(),
            if node.ready { "yes".into() } else { "NO".into() },
            dash(&node.site),
            dash(&node.version),
            told(format!("{:+.1} s", node.clock_ahead_ms as f64 / 1e3)),
            told(format!("{} MiB", node.disk_free_bytes >> 20)),
            node.directory_entries_behind.map_or_else(|| "-".into(), |entries| format!("{entries} behind")),
            node.address.clone(),
        ]
    }));
    write_rows(&mut text, &rows);
    text.push('\n');
    cells::write_table(&mut text, &health.cells);
    let mut rows = vec![["shard", "leader", "voters", "may lose"].map(String::from)];
    rows.extend(health.shards.iter().map(|shard| {
        let voters: Vec<String> = shard.voters.iter().map(u64::to_string).collect();
        let leader = shard.leader.map_or_else(|| "NONE".into(), |leader| format!("node {leader}"));
        [shard.shard.to_string(), leader, voters.join(","), format!("{} nodes", shard.may_lose)]
    }));
    write_rows(&mut text, &rows);
    text.push('\n');
    if health.healthy {
        text.push_str("all is well\n");
    }
    health.problems.iter().for_each(|problem| text.extend([problem, "\n"]));
    text
}

/// What is in a backup, shard by shard.
pub(super) fn backup(manifest: &Manifest, shards: &[Summary]) -> String {
    let newest = shards.iter().map(|shard| shard.newest_ms).max().filter(|newest| *newest > 0);
    let newest = newest.map_or_else(|| "no entry".into(), |newest| format!("newest entry {}", stamp(newest)));
    let mut text =
        format!("cluster {}  saved from node {}  {newest}\n", manifest.cluster_id, manifest.node_id);
    let mut rows = vec![["shard", "bytes", "groups", "entries", "clients", "Welcomes"].map(String::from)];
    rows.extend(manifest.shards.iter().zip(shards).map(|(file, shard)| {
        [shard.shard.into(), file.bytes, shard.groups, shard.entries, shard.clients, shard.welcomes]
            .map(|n: u64| n.to_string())
    }));
    write_rows(&mut text, &rows);
    text.push_str("it is complete and can be restored\n");
    if !manifest.other_cells.is_empty() {
        let others: Vec<&str> = manifest.other_cells.iter().map(CellName::as_str).collect();
        let _ = writeln!(
            text,
            "it has the groups of cell {} only: back up {} separately",
            manifest.cell(),
            others.join(", ")
        );
    }
    text
}

/// What a stopped node holds, and what it may lack. Its state has an entry of `newest_ms`, if that is known.
pub(super) fn salvaged(found: &Salvaged, newest_ms: u64) -> String {
    let time = |ms: u64| if ms > 0 { stamp(ms) } else { "unknown".into() };
    let mut text = format!("node {} of cluster {} contains\n", found.node_id, found.cluster_id);
    let mut rows =
        vec![["shard", "term", "last index", "unconfirmed", "last command", "voters"].map(String::from)];
    rows.extend(found.shards.iter().map(|of| {
        let [shard, term, index, unconfirmed] =
            [of.shard.into(), of.last_term, of.last_index, of.unconfirmed].map(|n: u64| n.to_string());
        let voters: Vec<String> = of.voters.iter().map(u64::to_string).collect();
        [shard, term, index, unconfirmed, time(of.newest_ms), voters.join(",")]
    }));
    write_rows(&mut text, &rows);
    let newest_ms = found.shards.iter().map(|shard| shard.newest_ms).fold(newest_ms, u64::max);
    if found.shards.iter().all(|shard| shard.voters == [found.node_id]) {
        text.push_str("it was the only voter: nothing is missing, unless other voters were added after this state of its disk\n");
    } else {
        text.push_str(&format!(
            "may be missing: anything that the other nodes accepted without this one, after the last \
             command in each shard (the newest: {}). If other disks survive, use the one with the highest \
             term, then the highest last index\n",
            time(newest_ms)
        ));
    }
    let unconfirmed: u64 = found.shards.iter().map(|shard| shard.unconfirmed).sum();
    if unconfirmed > 0 {
        text.push_str(&format!(
            "kept: {unconfirmed} log entries that the node did not know to be committed. Their senders may \
             have received either an acceptance or an unknown outcome\n"
        ));
    }
    if found.groups_relisted > 0 {
        text.push_str(&format!(
            "repaired: {} groups that the node's directory did not list yet\n",
            found.groups_relisted
        ));
    }
    text
}

/// Every member: where it is, and what it does in how many shards.
fn nodes(status: &GetStatusResponse) -> Vec<[String; 7]> {
    let mut members: BTreeMap<u64, (&NodeAddress, usize, usize)> = BTreeMap::new();
    for shard in &status.shards {
        for (nodes, votes) in [(&shard.voters, 1), (&shard.learners, 0)] {
            for node in nodes {
                let member = members.entry(node.node_id).or_insert((node, 0, 0));
                member.1 += votes;
                member.2 += 1 - votes;
            }
        }
    }
    let header = ["node", "site", "votes in", "learns in", "leads", "peers reach it at", "API"];
    let mut rows = vec![header.map(String::from)];
    rows.extend(members.into_values().map(|(node, votes, learns)| {
        let leads = status.shards.iter().filter(|shard| shard.leader_node_id == node.node_id).count();
        let site = if node.site.is_empty() { "-" } else { &node.site };
        [
            node.node_id.to_string(),
            site.to_owned(),
            votes.to_string(),
            learns.to_string(),
            leads.to_string(),
            node.peer_address.clone(),
            node.address.clone(),
        ]
    }));
    rows
}

/// Columns as wide as their widest cell.
pub(super) fn write_rows<const N: usize>(text: &mut String, rows: &[[String; N]]) {
    let widths: Vec<usize> = (0..N).map(|i| rows.iter().map(|row| row[i].len()).max().unwrap_or(0)).collect();
    for row in rows {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        let _ = writeln!(text, "{}", cells.join("  ").trim_end());
    }
}

/// Registered gateways, one line each.
pub(super) fn gateways(gateways: &[RegisteredGateway], now_ms: u64) -> String {
    if gateways.is_empty() {
        return "no gateway is registered for any group\n".into();
    }
    let mut rows = vec![
        ["gateway", "groups", "holds back", "connected", "lease", "backlog", "reported"].map(String::from),
    ];
    rows.extend(gateways.iter().map(|gateway| {
        let connected = if gateway.connected { "yes" } else { "NO" };
        let of_site = |text: String| if gateway.reported_at_ms > 0 { text } else { "-".into() };
        [
            hex(&gateway.gateway_id),
            gateway.groups.to_string(),
            gateway.holds_back.to_string(),
            connected.into(),
            of_site(format!("{}d", gateway.away_hours / 24)),
            of_site(gateway.backlog_entries.to_string()),
            of_site(age(now_ms.saturating_sub(gateway.reported_at_ms) / 1000)),
        ]
    }));
    let mut text = String::new();
    write_rows(&mut text, &rows);
    text
}

fn age(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds}s ago"),
        120..7200 => format!("{}m ago", seconds / 60),
        7200..172_800 => format!("{}h ago", seconds / 3600),
        _ => format!("{}d ago", seconds / 86_400),
    }
}

/// What an operator should know before a gateway is evicted.
pub(super) fn cost_of_eviction(gateway: &RegisteredGateway) -> String {
    let warning = if gateway.connected {
        "\nIt is CONNECTED now: evict it only if its disk is lost, and stop it first."
    } else {
        ""
    };
    format!(
        "Gateway {} is registered for {} groups, and blocks the deletion of old states in {} of \
         them.\nAfter eviction, no group waits for it. Anything that it accepted without a quorum and has \
         not reported comes late: members can read it only if they still have the old states, and its \
         authors have to send again.{warning}",
        hex(&gateway.gateway_id),
        gateway.groups,
        gateway.holds_back
    )
}

/// Hexadecimal digits.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn row(shard: &ShardStatus) -> [String; 13] {
    let name = if shard.shard == 0 { "0 directory".into() } else { shard.shard.to_string() };
    let leader = match shard.leader_node_id {
        0 => "none".into(),
        id => format!("node {id}"),
    };
    let quorum = match (shard.has_quorum, shard.quorum_age_ms) {
        (_, u64::MAX) => "never seen".into(),
        (true, age) => format!("yes, {age} ms"),
        (false, age) => format!("NO, {age} ms"),
    };
    let ids =
        |nodes: &[NodeAddress]| nodes.iter().map(|n| n.node_id.to_string()).collect::<Vec<_>>().join(",");
    let mut behind: Vec<String> = shard
        .matched_index
        .iter()
        .filter(|(node, _)| **node != shard.leader_node_id)
        .map(|(node, matched)| format!("{node}:{}", shard.last_log_index.saturating_sub(*matched)))
        .collect();
    behind.sort();
    [
        name,
        leader,
        quorum,
        shard.term.to_string(),
        ids(&shard.voters),
        ids(&shard.learners),
        shard.last_log_index.to_string(),
        shard.committed_index.to_string(),
        shard.applied_index.to_string(),
        shard.snapshot_index.to_string(),
        if behind.is_empty() { "-".into() } else { behind.join(" ") },
        if shard.preferred_site.is_empty() { "-".into() } else { shard.preferred_site.clone() },
        shard.expected_commit.as_ref().map_or_else(|| "-".into(), |it| network(it, shard.leader_node_id)),
    ]
}

/// What the network makes commits take, and who would make it less.
fn network(expected: &ExpectedCommit, leader: u64) -> String {
    let millis = |micros: u64| format!("{:.1} ms", micros as f64 / 1e3);
    let here = millis(expected.here_us);
    if expected.best_node_id == leader {
        return here;
    }
    format!("{here} (node {}: {})", expected.best_node_id, millis(expected.best_us))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_quorum_stands_out() {
        let shard = ShardStatus { shard: 1, leader_node_id: 2, quorum_age_ms: 900, ..Default::default() };
        let text = status(&GetStatusResponse {
            cluster_id: "c".into(),
            node_id: 1,
            shards: vec![shard],
            version: "0".into(),
            ..Default::default()
        });
        assert!(text.contains("NO, 900 ms"), "{text}");
        assert!(text.contains("node 2"));
    }

    #[test]
    fn a_leader_that_belongs_elsewhere_shows_where_and_what_it_costs() {
        let expected = ExpectedCommit { here_us: 61_250, best_us: 20_000, best_node_id: 3 };
        assert_eq!(network(&expected, 1), "61.2 ms (node 3: 20.0 ms)");
        assert_eq!(network(&expected, 3), "61.2 ms");
        let shard = ShardStatus { preferred_site: "athens".into(), ..Default::default() };
        assert_eq!(row(&shard)[10..], ["-", "athens", "-"]);
    }

    #[test]
    fn the_cost_of_an_eviction_is_said_and_a_connected_gateway_stands_out() {
        let gone = RegisteredGateway {
            gateway_id: vec![0xab; 16].into(),
            groups: 7,
            holds_back: 3,
            connected: false,
            ..Default::default()
        };
        let text = gateways(std::slice::from_ref(&gone), 0);
        assert!(text.contains(&"ab".repeat(16)) && text.contains("NO"), "{text}");
        let cost = cost_of_eviction(&gone);
        assert!(
            cost.contains("7 groups") && cost.contains("3 of them") && cost.contains("comes late"),
            "{cost}"
        );
        let here = RegisteredGateway { connected: true, ..gone };
        assert!(cost_of_eviction(&here).contains("CONNECTED"));
    }

    #[test]
    fn every_member_is_shown_once_with_what_it_does() {
        let node = |node_id| NodeAddress {
            node_id,
            peer_address: format!("n{node_id}:7200"),
            address: format!("n{node_id}:7100"),
            site: if node_id == 2 { "east".into() } else { String::new() },
        };
        let shard = |shard| ShardStatus {
            shard,
            leader_node_id: 2,
            voters: vec![node(1), node(2)],
            learners: vec![node(3)],
            ..Default::default()
        };
        let status = GetStatusResponse {
            cluster_id: "c".into(),
            shards: vec![shard(0), shard(1)],
            ..Default::default()
        };
        let text = super::status(&status);
        let line = |start: &str| {
            let found = text.lines().find(|line| line.starts_with(start));
            found.unwrap_or_default().split_whitespace().collect::<Vec<_>>()
        };
        assert_eq!(line("2 "), ["2", "east", "2", "0", "2", "n2:7200", "n2:7100"], "{text}");
        assert_eq!(line("3 "), ["3", "-", "0", "2", "0", "n3:7200", "n3:7100"], "{text}");
    }

    #[test]
    fn a_node_without_a_cluster_says_what_to_do() {
        assert!(status(&GetStatusResponse::default()).contains("bootstrap"));
    }
}

//! `ordering-service admin health`: whether all is well with every node and shard, and if not, what.

use std::{collections::BTreeSet, time::Duration};

use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{GetStatusResponse, ShardStatus},
};
use serde::Serialize;
use service_kit::net::SharedNetwork;
use tokio::time::sleep;

use super::{
    cells::{self, CellSummary},
    compare_logs,
    members::{Answers, statuses},
    stalled::stalled_replicas,
};
use crate::types::DIRECTORY;

/// Entries that a node may lack, or have to apply, while all is well.
const BEHIND: u64 = 10_000;
/// Bytes that should be free on a disk: twice what a node keeps in reserve.
const FREE_BYTES: u64 = 1 << 30;
/// Long enough for every node to hear of a new leader or shard.
const SECOND_LOOK_AFTER: Duration = Duration::from_secs(2);

/// A cluster, as all its members together see it.
#[derive(Debug, Serialize)]
pub(super) struct Health {
    /// Nothing is wrong.
    pub(super) healthy: bool,
    /// What is, a line for each.
    pub(super) problems: Vec<String>,
    pub(super) cluster_id: String,
    pub(super) nodes: Vec<NodeHealth>,
    pub(super) shards: Vec<ShardHealth>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) cells: Vec<CellSummary>,
    /// The only problem is that some nodes do not follow a leader.
    #[serde(skip)]
    may_be_transient: bool,
}

/// One member.
#[derive(Debug, Serialize)]
pub(super) struct NodeHealth {
    pub(super) node_id: u64,
    pub(super) address: String,
    pub(super) site: String,
    pub(super) ready: bool,
    /// Why it is not ready, or does not answer.
    pub(super) reason: String,
    pub(super) version: String,
    pub(super) clock_ahead_ms: i64,
    pub(super) disk_free_bytes: u64,
    /// Entries of the directory that another node has applied and this one has not. `None` if it does not answer.
    pub(super) directory_entries_behind: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct ShardHealth {
    pub(super) shard: u32,
    /// None if no member knows one.
    pub(super) leader: Option<u64>,
    pub(super) has_quorum: bool,
    pub(super) voters: BTreeSet<u64>,
    /// So many more voters may be lost before nothing can be ordered.
    pub(super) may_lose: usize,
}

impl Health {
    /// Asks every member that `through` names.
    pub(super) async fn ask(network: &SharedNetwork, through: GetStatusResponse) -> Self {
        let mut answers = statuses(network, through.clone()).await;
        if Self::of(through.cluster_id.clone(), &answers).may_be_transient {
            sleep(SECOND_LOOK_AFTER).await;
            answers = statuses(network, through.clone()).await;
        }
        let mut health = Self::of(through.cluster_id, &answers);
        health.problems.extend(compare_logs::problems(network, &answers).await);
        Self { healthy: health.problems.is_empty(), ..health }
    }

    /// What the answers come to. Pure.
    pub(super) fn of(cluster_id: String, answers: &Answers<GetStatusResponse>) -> Self {
        let mut problems = Vec::new();
        if answers.is_empty() {
            problems.push("the node belongs to no cluster: bootstrap one, or add the node to one".into());
        }
        let nodes = answers.iter().map(|(node_id, (member, answer))| {
            let node = NodeHealth::of(*node_id, &member.address, &member.site, answer);
            node.judge(&mut problems);
            node
        });
        let mut nodes: Vec<NodeHealth> = nodes.collect();
        // A node whose disk was rolled back counts for no quorum, and its view says nothing about the cluster.
        let statuses = answers.values().filter_map(|(_, answer)| answer.as_ref().ok());
        let statuses: Vec<&GetStatusResponse> = statuses.filter(|status| !status.is_rolled_back).collect();
        let mut ids: BTreeSet<u32> =
            statuses.iter().flat_map(|status| status.shards.iter().map(|shard| shard.shard)).collect();
        let newest = statuses.iter().max_by_key(|status| {
            (status.catalogue.as_ref().map(|all| all.version), status.move_waits_for.len())
        });
        let mut cells = newest.map(|status| cells::summarize(status)).unwrap_or_default();
        // Also those shards of which no node answers.
        ids.extend(cells.iter().flat_map(|cell| &cell.shards));
        let shards: Vec<_> = ids.into_iter().map(|id| judge_shard(id, &statuses, &mut problems)).collect();
        cells.iter_mut().for_each(|cell| judge_cell(cell, &shards, &mut problems));
        let is_well_otherwise = problems.is_empty();
        for status in &statuses {
            judge_view(status, &statuses, &shards, &mut problems);
            if let Some(node) = nodes.iter_mut().find(|node| node.node_id == status.node_id) {
                node.directory_entries_behind = Some(entries_behind(status, DIRECTORY, &statuses));
            }
        }
        let (healthy, may_be_transient) = (problems.is_empty(), is_well_otherwise && !problems.is_empty());
        Health { healthy, problems, cluster_id, nodes, shards, cells, may_be_transient }
    }
}

/// How many entries of a shard the newest copy has applied beyond this node's.
fn entries_behind(status: &GetStatusResponse, shard: u32, statuses: &[&GetStatusResponse]) -> u64 {
    let applied = |status: &GetStatusResponse| {
        status.shards.iter().find(|own| own.shard == shard).map_or(0, |own| own.applied_index)
    };
    statuses.iter().map(|other| applied(other)).max().unwrap_or(0).saturating_sub(applied(status))
}

/// Finds the cuts that only one node's own view shows: a shard has a quorum, but this node does not reach it or gets nothing from it.
fn judge_view(
    status: &GetStatusResponse,
    statuses: &[&GetStatusResponse],
    shards: &[ShardHealth],
    problems: &mut Vec<String>,
) {
    // The node's reason for not being ready is listed already.
    let is_explained = |shard: u32| !status.not_ready.is_empty() && shard != DIRECTORY;
    let leader = |id: u32| shards.iter().find(|shard| shard.shard == id)?.leader;
    let mut complain = |what: String| problems.push(format!("node {}: {what}", status.node_id));
    for own in status.shards.iter().filter(|own| !own.has_quorum && !is_explained(own.shard)) {
        let Some(leader) = leader(own.shard) else { continue };
        let (copy, effect) = match own.shard {
            DIRECTORY => ("the directory".to_owned(), ", so revocations do not reach it"),
            shard => (format!("shard {shard}"), ""),
        };
        let behind = entries_behind(status, own.shard, statuses);
        complain(format!(
            "its copy of {copy} does not follow the leader and is {behind} entries behind{effect}: check the peer port between it and node {leader} in both directions"
        ));
    }
    let unseen = status.remote_shards.iter().filter(|remote| !remote.has_quorum);
    for leader in unseen.filter_map(|remote| leader(remote.shard)).collect::<BTreeSet<_>>() {
        complain(format!(
            "it does not reach node {leader}, which leads a shard of another cell: check that node's peer port"
        ));
    }
}

fn judge_cell(cell: &mut CellSummary, shards: &[ShardHealth], problems: &mut Vec<String>) {
    let (name, total) = (&cell.name, cell.shards.len());
    let own = || shards.iter().filter(|shard| cell.shards.contains(&shard.shard));
    cell.shards_without_quorum = own().filter(|shard| !shard.has_quorum).map(|shard| shard.shard).collect();
    // A learner of `main/1` does not vote until it is promoted.
    let votes =
        |node: &u64| name != MAIN_CELL || shards.first().is_some_and(|first| first.voters.contains(node));
    let voters: BTreeSet<u64> = cell.nodes.iter().copied().filter(votes).collect();
    let is_moving = |shard: u32| cell.moving.as_ref().is_some_and(|moving| moving.shard == shard);
    if cell.is_given_up {
        problems.push(format!("cell {name}: it was given up: restore it with `restore --cluster-id`, or run `admin retire-cell {name}`"));
    } else if total == 0 && name != MAIN_CELL && cell.moving.is_none() {
        problems
            .push(format!("cell {name}: it has no shards: run `admin add-shards --cell {name} --total 4`, or `admin retire-cell {name}`"));
    } else if let Some(shard) =
        own().find(|shard| shard.has_quorum && shard.voters != voters && !is_moving(shard.shard))
    {
        problems.push(format!(
            "cell {name}: the voters of shard {} are not the cell's nodes: if that lasts, run `admin add-shards --cell {name} --total {total}`",
            shard.shard
        ));
    }
}

impl NodeHealth {
    fn of(node_id: u64, address: &str, site: &str, answer: &Result<GetStatusResponse, String>) -> Self {
        let (status, reason) = match answer {
            Ok(status) => (status.clone(), status.not_ready.clone()),
            Err(why) => (GetStatusResponse::default(), format!("does not answer: {why}")),
        };
        NodeHealth {
            node_id,
            address: address.to_owned(),
            site: site.to_owned(),
            ready: reason.is_empty(),
            reason,
            version: status.version,
            clock_ahead_ms: status.clock_ahead_ms,
            disk_free_bytes: status.disk_free_bytes,
            directory_entries_behind: None,
        }
    }

    fn judge(&self, problems: &mut Vec<String>) {
        let mut complain = |what: String| problems.push(format!("node {}: {what}", self.node_id));
        if !self.ready {
            complain(self.reason.clone());
        }
        if self.clock_ahead_ms.unsigned_abs() > crate::limits::CLOCK_ERROR_MS {
            let (seconds, which) =
                (self.clock_ahead_ms / 1000, if self.clock_ahead_ms > 0 { "ahead" } else { "behind" });
            complain(format!("its clock is {} s {which}: synchronize it", seconds.unsigned_abs()));
        }
        // Nodes of before say nothing of their disk.
        if (1..FREE_BYTES).contains(&self.disk_free_bytes) {
            complain(format!("only {} MiB are free on its disk: enlarge it", self.disk_free_bytes >> 20));
        }
    }
}

fn judge_shard(id: u32, statuses: &[&GetStatusResponse], problems: &mut Vec<String>) -> ShardHealth {
    let mut complain = |what: String| problems.push(format!("shard {id}: {what}"));
    let views = statuses.iter().filter_map(|status| {
        status.shards.iter().find(|shard| shard.shard == id).map(|shard| (status.node_id, shard))
    });
    let views: Vec<(u64, &ShardStatus)> = views.collect();
    // Whoever leads in the newest term knows best.
    let newest = views
        .iter()
        .max_by_key(|(node, shard)| (shard.term, shard.leader_node_id, shard.leader_node_id == *node));
    let leading = newest.filter(|(node, shard)| shard.leader_node_id == *node && shard.has_quorum);
    let voters: BTreeSet<u64> =
        newest.iter().flat_map(|(_, shard)| shard.voters.iter().map(|voter| voter.node_id)).collect();
    let mut well: BTreeSet<u64> = voters.clone();
    well.retain(|voter| statuses.iter().any(|status| status.node_id == *voter));
    match leading {
        None => complain("no leader with a quorum: nothing can be ordered".into()),
        Some((leader, shard)) => {
            for (node, problem) in stalled_replicas(shard, statuses) {
                well.remove(&node);
                complain(problem);
            }
            for (node, matched) in shard.matched_index.iter().filter(|(node, _)| *node != leader) {
                let missing = shard.last_log_index.saturating_sub(*matched);
                if missing > BEHIND && well.remove(node) {
                    complain(format!("node {node} is {missing} entries behind, and is catching up"));
                }
            }
        }
    }
    for (node, shard) in &views {
        let waiting = shard.committed_index.saturating_sub(shard.applied_index);
        if waiting > BEHIND {
            complain(format!("node {node} has {waiting} entries to apply: its reads are stale"));
        }
    }
    ShardHealth {
        shard: id,
        leader: leading.map(|(leader, _)| *leader),
        has_quorum: leading.is_some(),
        may_lose: if leading.is_some() { well.len().saturating_sub(voters.len() / 2 + 1) } else { 0 },
        voters,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use concordat_proto::ordering::v1::{NodeAddress, RemoteShard};

    use super::*;

    /// Three nodes that are well; the first one leads.
    fn three() -> Answers<GetStatusResponse> {
        let member =
            |node_id| NodeAddress { node_id, address: format!("n{node_id}:7100"), ..Default::default() };
        let status = |node_id| GetStatusResponse {
            node_id,
            cluster_id: "c".into(),
            disk_free_bytes: 5 << 30,
            shards: vec![ShardStatus {
                shard: 1,
                term: 4,
                leader_node_id: 1,
                has_quorum: true,
                last_log_index: 50_000,
                committed_index: 50_000,
                applied_index: 50_000,
                voters: (1..=3).map(member).collect(),
                matched_index: if node_id == 1 {
                    (1..=3).map(|id| (id, 50_000)).collect()
                } else {
                    HashMap::new()
                },
                ..Default::default()
            }],
            ..Default::default()
        };
        (1..=3).map(|id| (id, (member(id), Ok(status(id))))).collect()
    }

    fn health(spoil: impl FnOnce(&mut Answers<GetStatusResponse>)) -> Health {
        let mut answers = three();
        spoil(&mut answers);
        Health::of("c".into(), &answers)
    }

    fn status(answers: &mut Answers<GetStatusResponse>, node: u64) -> &mut GetStatusResponse {
        answers.get_mut(&node).unwrap().1.as_mut().unwrap()
    }

    #[test]
    fn a_cluster_that_is_well_may_lose_a_minority() {
        let health = health(|_| {});
        assert!(health.healthy, "{:?}", health.problems);
        assert_eq!((health.shards[0].leader, health.shards[0].may_lose), (Some(1), 1));
    }

    #[test]
    fn a_node_that_does_not_answer_is_a_problem_and_the_next_one_would_be_a_worse_one() {
        let health = health(|answers| answers.get_mut(&3).unwrap().1 = Err("refused".into()));
        assert_eq!(health.problems, ["node 3: does not answer: refused"]);
        assert!(health.shards[0].has_quorum && health.shards[0].may_lose == 0);
    }

    #[test]
    fn a_leader_that_lost_its_quorum_leads_nothing() {
        let health = health(|answers| {
            for node in [2, 3] {
                answers.get_mut(&node).unwrap().1 = Err("refused".into());
            }
            status(answers, 1).shards[0].has_quorum = false;
        });
        assert_eq!((health.shards[0].leader, health.shards[0].may_lose), (None, 0));
        assert!(health.problems.iter().any(|problem| problem.contains("nothing can be ordered")));
    }

    #[test]
    fn clocks_disks_and_nodes_that_fall_behind_are_problems() {
        let health = health(|answers| {
            status(answers, 2).clock_ahead_ms = -3_600_000;
            status(answers, 3).disk_free_bytes = 600 << 20;
            status(answers, 1).shards[0].matched_index.insert(3, 100);
            status(answers, 2).shards[0].applied_index = 7;
        });
        let all = health.problems.join("\n");
        for expected in ["3600 s behind", "600 MiB", "node 3 is 49900", "node 2 has 49993"] {
            assert!(all.contains(expected), "{expected} is not in\n{all}");
        }
        assert_eq!(health.shards[0].may_lose, 0);
    }

    #[test]
    fn a_replica_that_is_behind_is_a_problem_once_it_has_stalled() {
        let behind = |answers: &mut Answers<GetStatusResponse>| {
            status(answers, 1).shards[0].matched_index.insert(3, 49_999);
        };
        assert!(health(behind).healthy);
        let health = health(|answers| {
            behind(answers);
            status(answers, 1).shards[0].stalled_seconds.insert(3, 12);
        });
        assert!(matches!(&health.problems[..], [only] if only.contains("no progress for 12 s")));
        assert_eq!(health.shards[0].may_lose, 0);
    }

    #[test]
    fn a_cut_that_only_one_side_sees_is_a_problem() {
        let stale = health(|answers| {
            (1..=3).for_each(|node| status(answers, node).shards[0].shard = DIRECTORY);
            let copy = &mut status(answers, 3).shards[0];
            (copy.has_quorum, copy.committed_index, copy.applied_index) = (false, 49_998, 49_998);
        });
        assert!(
            matches!(&stale.problems[..], [only] if only.starts_with("node 3: its copy of the directory") && only.contains("is 2 entries behind"))
        );
        assert_eq!(
            Vec::from_iter(stale.nodes.iter().map(|node| node.directory_entries_behind)),
            [0, 0, 2].map(Some)
        );

        let unreached = health(|answers| {
            let other_cell = status(answers, 3);
            other_cell.shards.clear();
            other_cell.remote_shards.push(RemoteShard { shard: 1, ..Default::default() });
        });
        assert!(
            matches!(&unreached.problems[..], [only] if only.starts_with("node 3: it does not reach node 1"))
        );
    }
}

//! All metric names of this service. Group ids, client ids and message bytes are never labels.

use std::time::Duration;

use concordat_proto::ordering::v1::{Outcome, ShardQuorum, outcome::Outcome as Kind};
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

use crate::{storage, types::NodeId};

/// The label with the node's number. Not `node`: configurations for Kubernetes set that to the machine, and it takes precedence.
const NODE_ID: &str = "node_id";

service_kit::metrics! {
    SUBMISSIONS_TOTAL = Counter "concordat_ordering_submissions_total", "Submissions answered, by outcome.";
    ORDERING_SECONDS = Histogram "concordat_ordering_latency_seconds", "Seconds from receiving a submission to its answer.";
    SUBMISSIONS_UNDER_WAY = Gauge "concordat_ordering_submissions_under_way", "Submissions that are not answered yet.";
    SUBMISSION_BYTES_UNDER_WAY = Gauge "concordat_ordering_submission_bytes_under_way", "Command bytes of the submissions that are not answered yet.";
    COMMITS_WAITING = Gauge "concordat_ordering_commits_waiting", "Commits that wait for another commit of the same epoch of their group.";
    SUBMIT_STREAMS = Gauge "concordat_ordering_submit_streams", "Submit streams that are open.";
    SUBSCRIBE_STREAMS = Gauge "concordat_ordering_subscribe_streams", "Subscription streams that are open.";
    SUBSCRIPTIONS = Gauge "concordat_ordering_subscriptions", "Groups and inboxes that are followed.";
    ENTRIES_SENT_TOTAL = Counter "concordat_ordering_entries_sent_total", "Entries sent to subscribers.";
    LEADER = Gauge "concordat_raft_leader_node_id", "Node id of a shard's leader as this node knows it; 0 if it knows none.";
    TERM = Gauge "concordat_raft_term", "Raft term of a shard.";
    QUORUM_AGE_SECONDS = Gauge "concordat_raft_quorum_age_seconds", "Seconds since this node had proof that a quorum of a shard answers.";
    HAS_QUORUM = Gauge "concordat_raft_has_quorum", "1 if a quorum of a shard answers, else 0.";
    APPLY_LAG = Gauge "concordat_raft_apply_lag_count", "Log entries of a shard that are committed, but not applied on this node.";
    LAST_LOG_INDEX = Gauge "concordat_raft_last_log_index", "Index of the last log entry of a shard on this node.";
    PURGED_INDEX = Gauge "concordat_raft_purged_index", "Index of the last log entry of a shard that this node has purged.";
    PEERS_REACHABLE = Gauge "concordat_raft_peers_reachable", "Other nodes that answer pings.";
    PEERS_AWAY = Gauge "concordat_raft_peers_away", "Other members of the cluster that do not answer pings.";
    CLOCK_AHEAD_SECONDS = Gauge "concordat_clock_ahead_seconds", "How far this node's clock is ahead of the cluster's time; negative if it is behind.";
    COLLECTIONS_OPEN = Gauge "concordat_ordering_collections_open", "Collections of branches that are open in a shard that this node leads.";
    BRANCH_ENTRIES_WAITING = Gauge "concordat_ordering_branch_entries_waiting", "Branch entries that wait for the close of a collection, in a shard that this node leads.";
    CLOSES_TOTAL = Counter "concordat_ordering_closes_total", "Collections of branches that this node has ended, by outcome and cause.";
    GROUPS_OWING = Gauge "concordat_ordering_groups_owing_removals", "Groups of a shard that this node leads in which removals are owed (counted up to 10000).";
    GATEWAYS_REGISTERED = Gauge "concordat_ordering_gateways_registered", "Gateways that are registered for groups of a shard that this node leads.";
    GATEWAYS_AWAY = Gauge "concordat_ordering_gateways_away", "Registered gateways that are connected to no node of the cluster.";
    GATEWAY_EPOCHS_HELD = Gauge "concordat_ordering_gateway_epochs_held", "Most epochs of one group that a site or an absent gateway holds back. At 600 the group evicts it.";
    GATEWAY_EVICTION_SECONDS = Gauge "concordat_ordering_gateway_eviction_seconds", "Least time until an absent gateway is evicted; +Inf if none is going to be.";
    GATEWAYS_HOLDING_STABLE = Gauge "concordat_ordering_gateways_holding_stable", "Registered gateways, connected or not, whose acknowledgement keeps something in a group's log from becoming Stable.";
    PRUNED_TOTAL = Counter "concordat_ordering_entries_pruned_total", "Entries given up by retention, at the proposal of this node.";
    RETENTION_HELD = Gauge "concordat_ordering_retention_held_groups", "Groups longer than the limit of entries of which nothing may be given up, in a shard that this node leads.";
    LAST_BACKUP_TIMESTAMP_SECONDS = Gauge "concordat_ordering_last_backup_timestamp_seconds", "When the newest verified backup of this cluster that this node knows of was begun, in seconds since 1970; 0 if it knows none.";
    LEADER_MOVES_TOTAL = Counter "concordat_raft_leader_moves_total", "Leaderships that this node has moved to where they belong, or failed to, by reason and outcome.";
    EXPECTED_COMMIT_SECONDS = Gauge "concordat_raft_expected_commit_seconds", "What the network alone makes a commit take in a shard that this node leads, as the mean over where submissions come from.";
    BEST_COMMIT_SECONDS = Gauge "concordat_raft_best_commit_seconds", "The same with the best voter of the shard as its leader; below the expected one, a move would pay if it is by much and lasts.";
}

/// Registers the descriptions with the recorder of this process.
pub fn describe() {
    service_kit::metrics::describe(DESCRIPTIONS);
    service_kit::metrics::describe(storage::metrics::DESCRIPTIONS);
}

/// The handles of one node, looked up once. Several nodes may share a process, so each is labelled with its number.
pub struct NodeMetrics {
    node: String,
    outcomes: [Counter; OUTCOMES.len()],
    ordering: Histogram,
    pub under_way: Gauge,
    pub bytes_under_way: Gauge,
    pub waiting: Gauge,
    pub submit_streams: Gauge,
    pub subscribe_streams: Gauge,
    pub subscriptions: Gauge,
    pub entries_sent: Counter,
}

const OUTCOMES: [&str; 27] = [
    "accepted",
    "superseded",
    "refused",
    "not_leader",
    "unknown",
    "group_assigned",
    "key_packages_uploaded",
    "key_package_claimed",
    "welcomes_acked",
    "overloaded",
    "none",
    "reconciling",
    "remove_first",
    "on_side",
    "branches_reported",
    "collection_closed",
    "gateway_noted",
    "group_pruned",
    "key_packages_claimed",
    "rules_used",
    "commit_reported",
    "wakeups_changed",
    "wakeups_taken",
    "wakeups_noted",
    "join_requests_set",
    "group_deleted",
    "account_changed",
];

impl NodeMetrics {
    /// The handles of node `node_id`. Install the recorder first.
    pub fn new(node_id: NodeId) -> Self {
        let node = node_id.to_string();
        let gauge = |name: &'static str| gauge!(name, NODE_ID => node.clone());
        Self {
            outcomes: OUTCOMES
                .map(|outcome| counter!(SUBMISSIONS_TOTAL, NODE_ID => node.clone(), "outcome" => outcome)),
            ordering: histogram!(ORDERING_SECONDS, NODE_ID => node.clone()),
            under_way: gauge(SUBMISSIONS_UNDER_WAY),
            bytes_under_way: gauge(SUBMISSION_BYTES_UNDER_WAY),
            waiting: gauge(COMMITS_WAITING),
            submit_streams: gauge(SUBMIT_STREAMS),
            subscribe_streams: gauge(SUBSCRIBE_STREAMS),
            subscriptions: gauge(SUBSCRIPTIONS),
            entries_sent: counter!(ENTRIES_SENT_TOTAL, NODE_ID => node.clone()),
            node,
        }
    }

    /// A submission was answered.
    pub fn answered(&self, outcome: &Outcome, took: Duration) {
        self.outcomes[outcome_index(outcome)].increment(1);
        self.ordering.record(took.as_secs_f64());
    }

    /// A collection of branches was ended. Looks the handle up: not for hot paths.
    pub(crate) fn collection_closed(&self, outcome: &'static str, cause: &'static str) {
        counter!(CLOSES_TOTAL, NODE_ID => self.node.clone(), "outcome" => outcome, "cause" => cause)
            .increment(1);
    }

    /// Entries of a shard were given up. Looks the handle up: not for hot paths.
    pub fn pruned(&self, shard: u32, entries: u64) {
        counter!(PRUNED_TOTAL, NODE_ID => self.node.clone(), "shard" => shard.to_string()).increment(entries);
    }

    /// A leadership was moved for this `reason`, or not. Looks the handle up: not for hot paths.
    pub(crate) fn leader_moved(&self, shard: u32, reason: &'static str, is_done: bool) {
        let outcome = if is_done { "moved" } else { "failed" };
        let (node, shard) = (self.node.clone(), shard.to_string());
        counter!(LEADER_MOVES_TOTAL, NODE_ID => node, "shard" => shard, "reason" => reason, "outcome" => outcome)
            .increment(1);
    }

    /// What the node knows about the quorum of its shards.
    pub fn quorum(&self, shards: &[ShardQuorum]) {
        for shard in shards {
            let gauge = |name: &'static str| self.shard(name, shard.shard);
            gauge(LEADER).set(shard.leader_node_id as f64);
            gauge(TERM).set(shard.term as f64);
            gauge(QUORUM_AGE_SECONDS).set(shard.quorum_age_ms as f64 / 1000.0);
            gauge(HAS_QUORUM).set(if shard.has_quorum { 1.0 } else { 0.0 });
        }
    }

    /// A gauge of one shard. Looks the handle up: not for hot paths.
    pub fn shard(&self, name: &'static str, shard: u32) -> Gauge {
        gauge!(name, NODE_ID => self.node.clone(), "shard" => shard.to_string())
    }

    /// A gauge of this node. Looks the handle up: not for hot paths.
    pub fn node(&self, name: &'static str) -> Gauge {
        gauge!(name, NODE_ID => self.node.clone())
    }
}

fn outcome_index(outcome: &Outcome) -> usize {
    match &outcome.outcome {
        Some(Kind::Accepted(_)) => 0,
        Some(Kind::Superseded(_)) => 1,
        Some(Kind::Refused(_)) => 2,
        Some(Kind::NotLeader(_)) => 3,
        Some(Kind::Unknown(_)) => 4,
        Some(Kind::GroupAssigned(_)) => 5,
        Some(Kind::KeyPackagesUploaded(_)) => 6,
        Some(Kind::KeyPackageClaimed(_)) => 7,
        Some(Kind::WelcomesAcked(_)) => 8,
        Some(Kind::Overloaded(_)) => 9,
        None => 10,
        Some(Kind::Reconciling(_)) => 11,
        Some(Kind::RemoveFirst(_)) => 12,
        Some(Kind::OnSide(_)) => 13,
        Some(Kind::BranchesReported(_)) => 14,
        Some(Kind::CollectionClosed(_)) => 15,
        Some(Kind::GatewayNoted(_)) => 16,
        Some(Kind::GroupPruned(_)) => 17,
        Some(Kind::KeyPackagesClaimed(_)) => 18,
        Some(Kind::RulesUsed(_)) => 19,
        Some(Kind::CommitReported(_)) => 20,
        Some(Kind::WakeupsChanged(_)) => 21,
        Some(Kind::WakeupsTaken(_)) => 22,
        Some(Kind::WakeupsNoted(_)) => 23,
        Some(Kind::JoinRequestsSet(_)) => 24,
        Some(Kind::GroupDeleted(_)) => 25,
        Some(Kind::AccountChanged(_)) => 26,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_name_is_described_once_and_follows_the_convention() {
        let names: BTreeSet<_> = DESCRIPTIONS.iter().map(|(name, ..)| name).collect();
        assert_eq!(names.len(), DESCRIPTIONS.len());
        assert!(names.iter().all(|name| name.starts_with("concordat_")));
    }

    #[test]
    fn the_page_about_metrics_lists_every_one() {
        let page = include_str!("../../docs/reference/metrics.md");
        for (name, ..) in DESCRIPTIONS.iter().chain(storage::metrics::DESCRIPTIONS) {
            assert!(page.contains(&format!("`{name}`")), "{name} is not in docs/reference/metrics.md");
        }
    }
}

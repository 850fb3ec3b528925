//! All metric names of this service. Group ids, client ids and message bytes are never labels.

use std::time::Duration;

use concordat_proto::ordering::v1::{Outcome, ShardQuorum, outcome::Outcome as Kind};
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use service_kit::metrics::Series;

use crate::{storage, types::NodeId};

/// The label with the node's number. Not `node`: configurations for Kubernetes set that to the machine, and it takes precedence.
const NODE_ID: &str = "node_id";

service_kit::metrics! {
    SUBMISSIONS_TOTAL = Counter "concordat_ordering_submissions_total", "Submissions answered, by outcome.";
    ORDERING_SECONDS = Histogram "concordat_ordering_latency_seconds", "Seconds from receiving a submission to answering it.";
    SUBMISSIONS_UNDER_WAY = Gauge "concordat_ordering_submissions_under_way", "Submissions not yet answered.";
    SUBMISSION_BYTES_UNDER_WAY = Gauge "concordat_ordering_submission_bytes_under_way", "Command bytes of the submissions not yet answered.";
    COMMITS_WAITING = Gauge "concordat_ordering_commits_waiting", "Commits waiting for another commit for the same epoch of their group.";
    SUBMIT_STREAMS = Gauge "concordat_ordering_submit_streams", "Open submit streams.";
    SUBSCRIBE_STREAMS = Gauge "concordat_ordering_subscribe_streams", "Open subscription streams.";
    SUBSCRIPTIONS = Gauge "concordat_ordering_subscriptions", "Groups and inboxes with subscribers.";
    ENTRIES_SENT_TOTAL = Counter "concordat_ordering_entries_sent_total", "Entries sent to subscribers.";
    OLDER_GATEWAYS = Gauge "concordat_ordering_older_gateways", "Gateways too old for regions that are connected, or were refused in the last 10 minutes.";
    CELL_INFO = Gauge "concordat_cell_info", "With regions: 1, labelled with this node's region and cell.";
    SHARD_INFO = Gauge "concordat_shard_info", "With regions: 1 for each data shard of the cluster, labelled with its region and cell.";
    CELL_HAS_QUORUM = Gauge "concordat_cell_has_quorum", "With regions: 1 if this node sees a quorum for every shard of a cell, else 0.";
    MOVING_SHARDS = Gauge "concordat_ordering_moving_shards", "Shards that this node leads, and is moving to another cell.";
    LEADER = Gauge "concordat_raft_leader_node_id", "Node id of a shard's leader as known to this node; 0 if unknown or without a quorum.";
    TERM = Gauge "concordat_raft_term", "Raft term of a shard.";
    QUORUM_AGE_SECONDS = Gauge "concordat_raft_quorum_age_seconds", "Seconds since this node last confirmed that a shard has a quorum.";
    HAS_QUORUM = Gauge "concordat_raft_has_quorum", "1 if a shard has a reachable quorum and this node applies what it commits, else 0.";
    DIRECTORY_AGE_SECONDS = Gauge "concordat_directory_copy_age_seconds", "Seconds since this node's copy of the directory was last known to be current.";
    APPLY_LAG = Gauge "concordat_raft_apply_lag_count", "Log entries of a shard that are committed, but not applied on this node.";
    LAST_LOG_INDEX = Gauge "concordat_raft_last_log_index", "Index of the last log entry of a shard on this node.";
    PURGED_INDEX = Gauge "concordat_raft_purged_index", "Index of the last log entry of a shard that this node has purged.";
    PEERS_REACHABLE = Gauge "concordat_raft_peers_reachable", "Other nodes that answer pings.";
    PEERS_AWAY = Gauge "concordat_raft_peers_away", "Other members of the cluster that do not answer pings.";
    CLOCK_AHEAD_SECONDS = Gauge "concordat_clock_ahead_seconds", "How far this node's clock is ahead of the cluster's time; negative if it is behind.";
    COLLECTIONS_OPEN = Gauge "concordat_ordering_collections_open", "Open branch collections in a shard that this node leads.";
    BRANCH_ENTRIES_WAITING = Gauge "concordat_ordering_branch_entries_waiting", "Branch entries waiting for a collection to close, in a shard \
        that this node leads.";
    CLOSES_TOTAL = Counter "concordat_ordering_closes_total", "Branch collections ended by this node, by outcome and cause.";
    GROUPS_OWING = Gauge "concordat_ordering_groups_owing_removals", "Groups with owed removals, in a shard that this node leads (counted up to 10000).";
    GATEWAYS_REGISTERED = Gauge "concordat_ordering_gateways_registered", "Gateways that are registered for groups of a shard that this node leads.";
    GATEWAYS_AWAY = Gauge "concordat_ordering_gateways_away", "Registered gateways that are connected to no node of the cluster.";
    GATEWAY_EPOCHS_HELD = Gauge "concordat_ordering_gateway_epochs_held", "Largest number of epochs that a site or an absent gateway \
        holds back in one group. At 600 the group evicts it.";
    GATEWAY_EVICTION_SECONDS = Gauge "concordat_ordering_gateway_eviction_seconds", "Time until the next eviction of an absent gateway; +Inf if \
        none is pending.";
    GATEWAYS_HOLDING_STABLE = Gauge "concordat_ordering_gateways_holding_stable", "Registered gateways, connected or not, whose missing \
        acknowledgement keeps entries of a group's log from becoming \
        Stable.";
    PRUNED_TOTAL = Counter "concordat_ordering_entries_pruned_total", "Entries deleted by retention, as proposed by this node.";
    RETENTION_HELD = Gauge "concordat_ordering_retention_held_groups", "Groups over the entry limit in which retention cannot delete \
        anything, in a shard that this node leads.";
    LAST_BACKUP_TIMESTAMP_SECONDS = Gauge "concordat_ordering_last_backup_timestamp_seconds", "Start time of the newest verified backup of this cluster \
        known to this node, in Unix seconds; 0 if there is none.";
    LEADER_MOVES_TOTAL = Counter "concordat_raft_leader_moves_total", "Leadership transfers attempted by this node for leader \
        placement, by reason and outcome.";
    EXPECTED_COMMIT_SECONDS = Gauge "concordat_raft_expected_commit_seconds", "Expected network latency of a commit in a shard that this \
        node leads, averaged over the origins of submissions.";
    BEST_COMMIT_SECONDS = Gauge "concordat_raft_best_commit_seconds", "Expected network latency of a commit if the best-placed \
        voter led the shard. A move pays off if this stays well \
        below the current expected latency.";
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

const OUTCOMES: [&str; 28] = [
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
    "catalogue_stored",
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
            // Raft remembers a leader until there is another.
            gauge(LEADER).set(if shard.has_quorum { shard.leader_node_id as f64 } else { 0.0 });
            gauge(TERM).set(shard.term as f64);
            gauge(QUORUM_AGE_SECONDS).set(shard.quorum_age_ms as f64 / 1000.0);
            gauge(HAS_QUORUM).set(if shard.has_quorum { 1.0 } else { 0.0 });
        }
    }

    pub(crate) fn directory_age(&self, age: Duration) {
        self.node(DIRECTORY_AGE_SECONDS).set(age.as_secs_f64());
    }

    pub(crate) fn own_cell(&self, cell: &str) {
        gauge!(CELL_INFO, &self.cell_labels(cell)).set(1.0);
    }

    pub(crate) fn shard_of_cell(&self, shard: u32, cell: &str) -> Series {
        (SHARD_INFO, [self.cell_labels(cell), vec![("shard", shard.to_string())]].concat())
    }

    pub(crate) fn cell_quorum(&self, cell: &str) -> Series {
        (CELL_HAS_QUORUM, self.cell_labels(cell))
    }

    /// Removes the gauges of a shard that this node no longer serves.
    pub(crate) fn remove_shard(&self, shard: u32) {
        let gauges = DESCRIPTIONS.iter().filter(|(_, kind, _)| *kind == service_kit::metrics::Kind::Gauge);
        gauges.for_each(|(name, ..)| self.shard(name, shard).set(service_kit::metrics::ABSENT));
    }

    fn cell_labels(&self, cell: &str) -> Vec<(&'static str, String)> {
        let region = concordat_proto::catalogue::region_of(cell).to_owned();
        vec![(NODE_ID, self.node.clone()), ("region", region), ("cell", cell.to_owned())]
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
        Some(Kind::CatalogueStored(_)) => 27,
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

//! The names of all metrics of the gateway, and the only place that records them. Group ids and client ids are never labels.

use std::{sync::OnceLock, time::Duration};

use concordat_proto::catalogue::region_of;
use group_log::fork::Mode;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use service_kit::metrics::{ABSENT, Series};

use crate::{mls::MessageKind, status::Snapshot};

service_kit::metrics! {
    CALLS = Counter "concordat_gateway_calls_total", "Calls of authenticated clients, by method";
    ERRORS = Counter "concordat_gateway_errors_total", "Errors returned over gRPC, by reason";
    SUBMISSIONS = Counter "concordat_gateway_submissions_total", "Submissions by kind and outcome";
    ORDERING_SECONDS = Seconds "concordat_gateway_ordering_seconds", "Time from sending a command to the cluster until its final \
        outcome, including retries";
    RETRIES = Counter "concordat_gateway_retries_total", "Retried attempts, by cause";
    LEADER_CHANGES = Counter "concordat_gateway_leader_changes_total", "Leader changes observed, by shard";
    NODE_IN_FLIGHT = Gauge "concordat_gateway_node_in_flight_submissions", "Unanswered submissions on the stream to a node";
    NODE_QUEUED = Gauge "concordat_gateway_node_queued_submissions", "Submissions queued for the stream to a node";
    BATCH_ENTRIES = Histogram "concordat_gateway_batch_entries", "Submissions per batch sent to a node";
    VALIDATIONS = Counter "concordat_gateway_validations_total", "Public handshakes validated, by result";
    VALIDATION_REBUILDS = Counter "concordat_gateway_validation_rebuilds_total", "Public states rebuilt from the newest GroupInfo before \
        rejecting a handshake";
    PUBLIC_STATES = Gauge "concordat_gateway_public_states", "Groups whose public state is cached";
    PUBLIC_STATES_BYTES = Gauge "concordat_gateway_public_states_size_bytes", "Estimated memory used by cached public states, in bytes";
    SUBSCRIPTIONS = Gauge "concordat_gateway_subscriptions", "Open subscriptions, by type";
    FOLLOWED_GROUPS = Gauge "concordat_gateway_followed_groups", "Groups followed upstream";
    RING_BYTES = Gauge "concordat_gateway_ring_size_bytes", "Size of recent entries cached for subscribers, in bytes";
    ENTRIES_DELIVERED = Counter "concordat_gateway_entries_delivered_total", "Entries delivered to subscribers, by source";
    FOLLOW_SWITCHES = Counter "concordat_gateway_follow_switches_total", "Switches to following another node, by cause";
    LOG_MISMATCHES = Counter "concordat_gateway_log_mismatches_total", "Logs received from a node that did not match their hashes";
    TOKEN_KEYS_RELOADS = Counter "concordat_gateway_token_keys_reloads_total", "Reloads of changed token keys, by result (published, refused)";
    REFUSALS = Counter "concordat_gateway_access_refusals_total", "Rejected calls, by reason (unauthenticated, denied, not_a_member, quota, \
        revocations_unknown)";
    REVOCATIONS_KNOWN = Gauge "concordat_gateway_revocations_known", "0 while the gateway has no list of revoked devices and refuses all \
        clients, else 1";
    ROSTERS = Gauge "concordat_gateway_rosters", "Groups whose member list is cached";
    ROSTER_READS = Counter "concordat_gateway_roster_reads_total", "Lookups of a group's members in its log, by need (shown, confirmed)";
    MODE = Gauge "concordat_gateway_shard_mode", "Mode of a shard: 1 ordered, 2 suspect, 3 unavailable";
    MODE_CHANGES = Counter "concordat_gateway_mode_changes_total", "Shard mode changes, by new mode";
    GROUPS_IN_MODE = Gauge "concordat_gateway_groups", "DeMLS groups served, by mode";
    GROUPS_RELEASED = Counter "concordat_gateway_groups_released_total", "Idle DeMLS groups released by the gateway";
    GROUP_MODE_CHANGES = Counter "concordat_gateway_group_mode_changes_total", "DeMLS group mode changes, by new mode";
    OPEN_BRANCHES = Gauge "concordat_gateway_open_branches", "DeMLS groups that have no quorum, or have entries that are not in the log yet";
    RETAINED_STATES = Gauge "concordat_gateway_retained_states", "DeMLS group states kept in addition to the heads, because \
        branches can fork from them until the log marks them Stable";
    FORKED_SECONDS = Seconds "concordat_gateway_forked_seconds", "Time that a DeMLS group ran without a quorum";
    BRANCH_ENTRIES = Counter "concordat_gateway_branch_entries_total", "Branch entries accepted, by whether only this gateway or \
        also a second one stores them";
    REPORTED = Counter "concordat_gateway_reported_entries_total", "Branch entries that this gateway reported to the cluster";
    BACKLOG_ENTRIES = Gauge "concordat_gateway_backlog_entries", "Branch entries not yet recorded in the log";
    BACKLOG_BYTES = Gauge "concordat_gateway_backlog_bytes", "Size of the branch entries not yet recorded in the log, \
        including 256 bytes of overhead each";
    BACKLOG_AGE = Gauge "concordat_gateway_backlog_age_seconds", "Age of the oldest branch entry not yet recorded in the log";
    BACKLOG_DRAIN = Gauge "concordat_gateway_backlog_drain_seconds", "Sites: estimated time to send the backlog at the last \
        measured rate; NaN without a measurement";
    PENDING_ACCOUNT_CHANGES = Gauge "concordat_gateway_pending_account_changes", "Sites: account changes not yet reported to the directory";
    PROVISIONAL_GROUPS = Gauge "concordat_gateway_provisional_groups", "Sites: groups created locally that do not exist in the cluster yet";
    LINE_UP = Gauge "concordat_gateway_line_up", "Sites: 1 if the cluster is reachable, else 0";
    LINE_BYTES = Counter "concordat_gateway_line_bytes_total", "Sites: bytes exchanged with nodes, excluding TLS and TCP \
        overhead, by direction (in, out)";
    LEASE = Gauge "concordat_gateway_lease_seconds", "Sites: how long the gateway may be disconnected, as capped by the nodes";
    LEASE_REMAINING = Gauge "concordat_gateway_lease_remaining_seconds", "Sites: remaining lease time if the link stays down";
    RELAY_LINKS = Gauge "concordat_gateway_relay_links", "Other gateways that are reachable";
    RELAY_REFUSED = Counter "concordat_gateway_relay_refused_total", "Data from other gateways that was rejected, by reason";
    MESH_ITEMS = Counter "concordat_gateway_mesh_items_total", "DiMLS items received, by source: a client or another gateway";
    MESH_DROPPED = Counter "concordat_gateway_mesh_dropped_items_total", "DiMLS items deleted because of a size limit";
    MESH_SKIPPED = Counter "concordat_gateway_mesh_skipped_streams_total", "Times that a stream skipped items that no gateway had any more";
    MESH_BYTES = Gauge "concordat_gateway_mesh_stored_bytes", "Size of stored DiMLS items, in bytes";
    MESH_LINKS = Gauge "concordat_gateway_mesh_links", "Other gateways from which DiMLS items are currently pulled";
    SHARD_INFO = Gauge "concordat_gateway_shard_info", "With regions: 1 for each data shard, labelled with its region, its cell, and \
        whether that is the gateway's own region";
    CELL_REACHABLE = Gauge "concordat_gateway_cell_reachable", "With regions: 1 if a shard of a cell has a reachable quorum, else 0";
    CELL_NEEDS_RESTART = Gauge "concordat_gateway_cell_needs_restart", "With regions: 1 if a cell was given up after this gateway started";
    FOREIGN_NODES = Gauge "concordat_gateway_foreign_nodes", "Reachable ordering nodes that are ignored because they belong to another cluster";
    ID_SHARED = Gauge "concordat_gateway_id_shared", "1 while another process uses this gateway's id, else 0";
    DISK_FREE_BYTES = Gauge "concordat_gateway_disk_free_bytes", "Bytes free on the data directory's disk";
    STORAGE_USABLE = Gauge "concordat_gateway_storage_usable", "0 while the disk is full or writes fail, else 1";
    ATTACHMENT_REQUESTS = Counter "concordat_gateway_attachment_requests_total", "Uploads and downloads of attachments, by result";
    ATTACHMENT_STORED = Gauge "concordat_gateway_attachment_stored_bytes", "Size of the attachments in this gateway's folder or bucket";
    ATTACHMENT_LIMIT = Gauge "concordat_gateway_attachment_limit_bytes", "Size at which the attachment store is full; NaN without a limit";
    ATTACHMENT_USABLE = Gauge "concordat_gateway_attachment_store_usable", "0 while the gateway cannot write, read, list or delete in its folder or bucket, else 1";
    ATTACHMENT_BACKLOG_FILES = Gauge "concordat_gateway_attachment_backlog_files", "Sites: attachments that have not crossed the uplink yet";
    ATTACHMENT_BACKLOG_BYTES = Gauge "concordat_gateway_attachment_backlog_bytes", "Sites: bytes of attachments that are left to send";
    ATTACHMENT_BACKLOG_AGE = Gauge "concordat_gateway_attachment_backlog_age_seconds", "Sites: age of the oldest attachment that is left to send";
    ATTACHMENTS_WANTED = Gauge "concordat_gateway_attachments_wanted", "Sites: attachments that readers have asked for and that have not arrived";
    WAKEUPS = Counter "concordat_gateway_wakeups_total", "Push notifications, by outcome (posted, gone, refused, \
        failed, deferred, not_ordered, dropped)";
}

/// Registers what comes late or never while all is well, with zero: a counter that first appears with its first event shows no increase,
/// and an alert on it would be silent. Install the recorder first.
pub fn begin() {
    service_kit::metrics::describe(DESCRIPTIONS);
    for name in [LOG_MISMATCHES, VALIDATION_REBUILDS, REPORTED, MESH_DROPPED, MESH_SKIPPED] {
        counter!(name).increment(0);
    }
    counter!(CALLS, "method" => "Submit").increment(0);
    for reason in ["NO_QUORUM", "UNAUTHENTICATED"] {
        counter!(ERRORS, "reason" => reason).increment(0);
    }
    for why in ["unauthenticated", "revocations_unknown"] {
        counter!(REFUSALS, "why" => why).increment(0);
    }
    for cause in ["unreachable", "broken", "no_quorum", "lagging", "mismatch"] {
        counter!(FOLLOW_SWITCHES, "cause" => cause).increment(0);
    }
    for cause in ["no_leader", "not_leader", "not_sent", "lost", "overloaded"] {
        counter!(RETRIES, "cause" => cause).increment(0);
    }
    for from in ["client", "gateway"] {
        counter!(MESH_ITEMS, "from" => from).increment(0);
    }
    for outcome in ["posted", "gone", "refused", "failed", "deferred", "not_ordered", "dropped"] {
        counter!(WAKEUPS, "outcome" => outcome).increment(0);
    }
    for result in ["OK", "STORE_FULL", "STORE_UNAVAILABLE"] {
        counter!(ATTACHMENT_REQUESTS, "result" => result).increment(0);
    }
    for held in ["one", "two"] {
        counter!(BRANCH_ENTRIES, "copies" => held).increment(0);
    }
    for mode in [Mode::Ordered, Mode::Suspect, Mode::Forked, Mode::Reconciling] {
        counter!(GROUP_MODE_CHANGES, "mode" => mode_name(mode)).increment(0);
        gauge!(GROUPS_IN_MODE, "mode" => mode_name(mode)).increment(0.0);
    }
    counter!(GROUPS_RELEASED).increment(0);
    counter!(RELAY_REFUSED, "reason" => "OTHER").increment(0);
    let _ = histogram!(FORKED_SECONDS);
}

/// What validating a public handshake came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Validation {
    /// It can be processed.
    Passed,
    /// Nobody could process it, or what came with it does not fit.
    Refused,
    /// Its epoch is over: the cluster answers.
    Stale,
    /// The group cannot be followed from the outside.
    Unchecked,
    /// It could not be decided (the cluster did not answer).
    Failed,
}

/// The name of a DeMLS group's mode, for messages and metrics.
pub(crate) fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Ordered => "ordered",
        Mode::Suspect => "suspect",
        Mode::Forked => "forked",
        Mode::Reconciling => "reconciling",
    }
}

/// `path` is that of a public call.
pub(crate) fn calls(path: &'static str) -> Counter {
    counter!(CALLS, "method" => path.rsplit('/').next().unwrap_or(path))
}

pub(crate) fn error(reason: &'static str) {
    counter!(ERRORS, "reason" => reason).increment(1);
}

pub(crate) fn submission(kind: MessageKind, outcome: &'static str) {
    // Nearly all are accepted: their counters are looked up once.
    static ACCEPTED: [OnceLock<Counter>; 3] = [const { OnceLock::new() }; 3];
    let counter = || counter!(SUBMISSIONS, "kind" => kind.name(), "outcome" => outcome);
    match ACCEPTED.get(kind as usize).filter(|_| outcome == "accepted") {
        Some(kept) => kept.get_or_init(counter).increment(1),
        None => counter().increment(1),
    }
}

/// Bytes in and out.
pub(crate) fn line_bytes() -> [Counter; 2] {
    ["in", "out"].map(|direction| counter!(LINE_BYTES, "direction" => direction))
}

pub(crate) fn status(status: &Snapshot) {
    gauge!(BACKLOG_ENTRIES).set(status.backlog_entries as f64);
    gauge!(BACKLOG_BYTES).set(status.backlog_bytes as f64);
    gauge!(BACKLOG_AGE).set(status.backlog_age_seconds as f64);
    if let Some(site) = &status.site {
        gauge!(BACKLOG_DRAIN).set(site.backlog_drain_seconds.map_or(f64::NAN, |seconds| seconds as f64));
        gauge!(PENDING_ACCOUNT_CHANGES).set(site.pending_account_changes as f64);
        gauge!(PROVISIONAL_GROUPS).set(site.provisional_groups as f64);
        gauge!(ATTACHMENT_BACKLOG_FILES).set(site.attachments.attachment_backlog_files as f64);
        gauge!(ATTACHMENT_BACKLOG_BYTES).set(site.attachments.attachment_backlog_bytes as f64);
        gauge!(ATTACHMENT_BACKLOG_AGE).set(site.attachments.attachment_backlog_age_seconds as f64);
        gauge!(ATTACHMENTS_WANTED).set(site.attachments.attachments_wanted as f64);
        gauge!(LINE_UP).set(u8::from(site.line_up));
        gauge!(LEASE).set(site.lease_seconds as f64);
        gauge!(LEASE_REMAINING).set(site.lease_remaining_seconds as f64);
    }
}

pub(crate) fn attachment_request(result: &str) {
    counter!(ATTACHMENT_REQUESTS, "result" => result.to_owned()).increment(1);
}

pub(crate) fn attachment_store(bytes: u64, limit: u64) {
    gauge!(ATTACHMENT_STORED).set(bytes as f64);
    gauge!(ATTACHMENT_LIMIT).set(if limit == u64::MAX { f64::NAN } else { limit as f64 });
}

pub(crate) fn attachment_store_usable(is_usable: bool) {
    gauge!(ATTACHMENT_USABLE).set(u8::from(is_usable));
}

pub(crate) fn ordering_time() -> Histogram {
    histogram!(ORDERING_SECONDS)
}

pub(crate) fn retry(cause: &'static str) {
    counter!(RETRIES, "cause" => cause).increment(1);
}

pub(crate) fn leader_change(shard: u32) {
    counter!(LEADER_CHANGES, "shard" => shard.to_string()).increment(1);
}

/// The submissions to one node.
pub(crate) struct NodeLoad {
    in_flight: Gauge,
    queued: Gauge,
}

impl NodeLoad {
    pub(crate) fn of(address: &str) -> Self {
        Self {
            in_flight: gauge!(NODE_IN_FLIGHT, "address" => address.to_owned()),
            queued: gauge!(NODE_QUEUED, "address" => address.to_owned()),
        }
    }

    pub(crate) fn set(&self, in_flight: usize, queued: usize) {
        self.in_flight.set(in_flight as f64);
        self.queued.set(queued as f64);
    }
}

/// Takes the number of submissions in each batch.
pub(crate) fn batch_entries() -> Histogram {
    histogram!(BATCH_ENTRIES)
}

pub(crate) fn validation(result: Validation) {
    let result = match result {
        Validation::Passed => "passed",
        Validation::Refused => "refused",
        Validation::Stale => "stale",
        Validation::Unchecked => "unchecked",
        Validation::Failed => "failed",
    };
    counter!(VALIDATIONS, "result" => result).increment(1);
}

pub(crate) fn validation_rebuild() {
    counter!(VALIDATION_REBUILDS).increment(1);
}

pub(crate) fn public_states(count: usize, bytes: usize) {
    gauge!(PUBLIC_STATES).set(count as f64);
    gauge!(PUBLIC_STATES_BYTES).set(bytes as f64);
}

pub(crate) fn subscriptions(of: &'static str, change: f64) {
    gauge!(SUBSCRIPTIONS, "of" => of).increment(change);
}

pub(crate) fn followed_groups(count: usize) {
    gauge!(FOLLOWED_GROUPS).set(count as f64);
}

pub(crate) fn ring_bytes(bytes: usize) {
    gauge!(RING_BYTES).set(bytes as f64);
}

pub(crate) fn delivered(from: &'static str, entries: usize) {
    counter!(ENTRIES_DELIVERED, "from" => from).increment(entries as u64);
}

pub(crate) fn follow_switch(cause: &'static str) {
    counter!(FOLLOW_SWITCHES, "cause" => cause).increment(1);
}

pub(crate) fn log_mismatch() {
    counter!(LOG_MISMATCHES).increment(1);
}

pub(crate) fn token_keys_reload(result: &'static str) {
    counter!(TOKEN_KEYS_RELOADS, "result" => result).increment(1);
}

pub(crate) fn refusal(why: &'static str) {
    counter!(REFUSALS, "why" => why).increment(1);
}

pub(crate) fn rosters(count: usize) {
    gauge!(ROSTERS).set(count as f64);
}

pub(crate) fn roster_read(need: &'static str) {
    counter!(ROSTER_READS, "need" => need).increment(1);
}

pub(crate) fn mode(shard: u32, number: u8, name: &'static str) {
    gauge!(MODE, "shard" => shard.to_string()).set(f64::from(number));
    counter!(MODE_CHANGES, "shard" => shard.to_string(), "mode" => name).increment(1);
}

pub(crate) fn remove_mode(shard: u32) {
    gauge!(MODE, "shard" => shard.to_string()).set(ABSENT);
}

/// A DeMLS group is in another mode now; before, it was in none if it is new.
pub(crate) fn group_mode(from: Option<&'static str>, to: &'static str) {
    if let Some(from) = from {
        gauge!(GROUPS_IN_MODE, "mode" => from).decrement(1.0);
    }
    gauge!(GROUPS_IN_MODE, "mode" => to).increment(1.0);
    counter!(GROUP_MODE_CHANGES, "mode" => to).increment(1);
}

/// A DeMLS group is not served any more.
pub(crate) fn group_gone(mode: &'static str) {
    gauge!(GROUPS_IN_MODE, "mode" => mode).decrement(1.0);
}

/// The cluster does not wait for this gateway any more in a DeMLS group that nobody uses.
pub(crate) fn group_released() {
    counter!(GROUPS_RELEASED).increment(1);
}

pub(crate) fn open_branches(groups: usize) {
    gauge!(OPEN_BRANCHES).set(groups as f64);
}

/// So many states more, or fewer.
pub(crate) fn retained_states(change: f64) {
    gauge!(RETAINED_STATES).increment(change);
}

pub(crate) fn forked_for(time: Duration) {
    histogram!(FORKED_SECONDS).record(time);
}

pub(crate) fn branch_entry(copies: u32) {
    let held = if copies > 1 { "two" } else { "one" };
    counter!(BRANCH_ENTRIES, "copies" => held).increment(1);
}

pub(crate) fn reported(entries: u64) {
    counter!(REPORTED).increment(entries);
}

pub(crate) fn relay_links(links: usize) {
    gauge!(RELAY_LINKS).set(links as f64);
}

pub(crate) fn relay_refused(reason: &'static str) {
    counter!(RELAY_REFUSED, "reason" => reason).increment(1);
}

/// Items of DiMLS groups have come from a `client` or another `gateway`; some may have been here before.
pub(crate) fn mesh_items(from: &'static str, items: usize) {
    counter!(MESH_ITEMS, "from" => from).increment(items as u64);
}

pub(crate) fn mesh_dropped(items: u64) {
    counter!(MESH_DROPPED).increment(items);
}

pub(crate) fn mesh_skipped() {
    counter!(MESH_SKIPPED).increment(1);
}

pub(crate) fn mesh_bytes(bytes: u64) {
    gauge!(MESH_BYTES).set(bytes as f64);
}

/// What became of a wake-up, or of one place where a device was to be woken.
pub(crate) fn wakeup(outcome: &'static str) {
    counter!(WAKEUPS, "outcome" => outcome).increment(1);
}

pub(crate) fn revocations_known(is_known: bool) {
    gauge!(REVOCATIONS_KNOWN).set(f64::from(is_known));
}

pub(crate) fn identity(foreign_nodes: usize, is_id_shared: bool) {
    gauge!(FOREIGN_NODES).set(foreign_nodes as f64);
    gauge!(ID_SHARED).set(f64::from(is_id_shared));
}

pub(crate) fn shard_of_cell(shard: u32, cell: &str, is_own: bool) -> (Series, f64) {
    let labels = [
        ("shard", &shard.to_string()[..]),
        ("region", region_of(cell)),
        ("cell", cell),
        ("own", &is_own.to_string()),
    ]
    .map(|(name, value)| (name, value.to_owned()));
    ((SHARD_INFO, labels.to_vec()), 1.0)
}

pub(crate) fn cell(cell: &str, is_reachable: bool, needs_restart: bool) -> [(Series, f64); 2] {
    let labels = vec![("region", region_of(cell).to_owned()), ("cell", cell.to_owned())];
    [
        ((CELL_REACHABLE, labels.clone()), is_reachable.into()),
        ((CELL_NEEDS_RESTART, labels), needs_restart.into()),
    ]
}

pub(crate) fn storage(free_bytes: Option<u64>, is_usable: bool) {
    if let Some(bytes) = free_bytes {
        gauge!(DISK_FREE_BYTES).set(bytes as f64);
    }
    gauge!(STORAGE_USABLE).set(f64::from(is_usable));
}

/// A link to another gateway is up for as long as this is held.
#[must_use]
pub(crate) struct MeshLink(());

pub(crate) fn mesh_link() -> MeshLink {
    gauge!(MESH_LINKS).increment(1.0);
    MeshLink(())
}

impl Drop for MeshLink {
    fn drop(&mut self) {
        gauge!(MESH_LINKS).decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_distinct_and_of_one_family() {
        let mut names: Vec<_> = DESCRIPTIONS.iter().map(|(name, ..)| *name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), DESCRIPTIONS.len());
        assert!(names.iter().all(|name| name.starts_with("concordat_gateway_")));
    }

    #[test]
    fn the_page_about_metrics_lists_every_one() {
        let page = include_str!("../../docs/reference/metrics.md");
        for (name, ..) in DESCRIPTIONS {
            assert!(page.contains(&format!("`{name}`")), "{name} is not in docs/reference/metrics.md");
        }
    }
}

//! What `/status` and the metrics say about a gateway's backlog and a site's lease.

use std::collections::BTreeSet;

use serde::Serialize;

/// The body of `/status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Snapshot {
    /// As `admin gateways` shows it.
    pub gateway_id: String,
    /// Entries that the log does not record yet, in all groups.
    pub backlog_entries: u64,
    pub backlog_bytes: u64,
    /// Of the oldest one.
    pub backlog_age_seconds: u64,
    #[serde(flatten)]
    pub site: Option<SiteSnapshot>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct SiteSnapshot {
    pub line_up: bool,
    /// Cells without a reachable quorum, although the line is up.
    pub unreachable_cells: BTreeSet<String>,
    /// At the rate that was measured last, if one was.
    pub backlog_drain_seconds: Option<u64>,
    /// What the site asks for, or less if the nodes cap it.
    pub lease_seconds: u64,
    pub lease_remaining_seconds: u64,
    pub certificate_remaining_seconds: Option<u64>,
    /// Changes of accounts that the directory does not have yet.
    pub pending_account_changes: usize,
    /// Groups that the cluster has not created yet.
    pub provisional_groups: usize,
    /// People in the site's copy of the directory, and those of them who use the site.
    pub known_people: usize,
    pub residents: usize,
    #[serde(flatten)]
    pub attachments: AttachmentBacklog,
    pub warnings: Vec<&'static str>,
}

/// The part of `/status` that is about attachments.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct AttachmentBacklog {
    pub attachment_backlog_files: usize,
    /// Without the parts that have crossed.
    pub attachment_backlog_bytes: u64,
    pub attachment_backlog_age_seconds: u64,
    /// Files that wait to be fetched.
    pub attachments_wanted: usize,
}

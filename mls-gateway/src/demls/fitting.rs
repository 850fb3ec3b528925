//! Makes room in a report for what the directory has said about its handshakes.
//!
//! An entry's author chooses its size, and the sizes of the entries around it. No choice may get a commit into the log unchecked.

use concordat_proto::log::v1::{CommitFacts, MembershipChange};
use group_log::{
    Refusal,
    fork::{BranchEntry, BranchRefusal},
    limits::MAX_COMMIT_BYTES,
};
use prost::Message;

use super::group::GroupError;

/// The most that tags and lengths grow by when a message gets one more field, in bytes.
pub(super) const FRAMING_BYTES: usize = 32;

/// An entry, and the `membership` and `removals` to report with it.
pub(super) type Judged = (BranchEntry, CommitFacts);

/// Stands for a change that cannot be reported. The commit's new leaves become due, nobody gets its Welcome, and its removals need an admin
/// if it loses.
pub(super) fn without_stamped_leaves() -> Box<MembershipChange> {
    Box::new(MembershipChange { has_stamps: true, ..MembershipChange::default() })
}

/// Refuses a commit for a branch if it could not be reported together with its change.
pub(crate) fn check_reportable(
    entry: &BranchEntry,
    change: Option<&MembershipChange>,
) -> Result<(), GroupError> {
    let Some(size) = change.map(|change| entry.size() + change.encoded_len()) else { return Ok(()) };
    if size <= MAX_COMMIT_BYTES {
        return Ok(());
    }
    let field = "a commit on a branch and the record of its members together";
    Err(BranchRefusal::from(Refusal::TooLarge { field, limit: MAX_COMMIT_BYTES as u64, got: size as u64 })
        .into())
}

/// Divides entries, in order, into one or more reports of at most `room` bytes.
pub(super) fn divide(entries: Vec<Judged>, room: usize) -> Vec<Vec<Judged>> {
    let (mut reports, mut report, mut used) = (Vec::new(), Vec::new(), 0);
    for (entry, mut facts) in entries {
        let size = |facts: &CommitFacts| entry.size() + facts.encoded_len() + FRAMING_BYTES;
        // An accepted entry must reach the log, also one from a gateway without `check_reportable`. Each step only takes permissions away.
        if size(&facts) > room {
            facts.removals = None;
        }
        if size(&facts) > room && facts.membership.is_some() {
            facts.membership = Some(without_stamped_leaves());
        }
        let bytes = size(&facts);
        if used + bytes > room && !report.is_empty() {
            reports.push(std::mem::take(&mut report));
            used = 0;
        }
        used += bytes;
        report.push((entry, facts));
    }
    reports.push(report);
    reports
}

//! Detects a removal that this client cannot read, because its commit is invalid, retention has deleted it or a restore has replaced the log.
//!
//! Invariant: a refusal alone never ends a stay. It may come from a gateway that lacks the member's addition, or answer a wrong token.

use concordat_proto::{
    gateway::v1::ReadEntriesRequest,
    log::v1::{Cursor, Participation, Reason},
};

use super::{GroupDriver, consent::is_on_branch};
use crate::{
    error::Error,
    groups::common::wire,
    model::ExternalJoinReason,
    store::{GroupRecord, Status},
};

impl GroupDriver<'_> {
    /// Whether the service confirms that a member whom the gateway refuses was removed.
    pub(super) async fn confirms_removal(&self, record: &GroupRecord) -> bool {
        if !matches!(record.status, Status::Active | Status::Stuck { .. }) || is_on_branch(record) {
            return false;
        }
        let Ok((Some(own), _)) = self.account().own_group(self.group).await else { return false };
        if own.participation() != Participation::Member {
            return own.since_seq > record.last_stay_end;
        }
        // The person is a member, so this device may read the tree.
        let Ok((_, newest)) = self.newest_state(ExternalJoinReason::Invited).await else { return false };
        newest.seq > record.seq
            && newest.read().is_ok_and(|of| ExternalJoinReason::Invited.check(&of.tree, self.me()).is_err())
    }

    /// Finds out whether the service's log is the one that this client has read.
    pub(super) async fn compare_log(&self, record: &GroupRecord) -> Result<Log, Error> {
        self.compare_at(wire::cursor(record)).await
    }

    /// Finds out whether the service's log has a position that this client has read.
    pub(super) async fn compare_at(&self, cursor: Cursor) -> Result<Log, Error> {
        // A site does not confirm the end of its copy, so a quorum is asked only if the log seems shorter.
        for linearizable in [false, true] {
            let (group_id, cursor) = (self.group.to_bytes(), Some(cursor.clone()));
            let request = ReadEntriesRequest { group_id, cursor, max_entries: 1, linearizable };
            match self.transport().read_entries(request).await {
                Ok(_) => return Ok(Log::Same),
                Err(error) if error.reason == Some(Reason::CursorAhead) => {}
                Err(error) if error.reason == Some(Reason::CursorMismatch) => break,
                Err(error) if error.is_temporary() && error.branch_lost().is_none() => {
                    return Err(error.into());
                }
                Err(_) => return Ok(Log::Unknown),
            }
        }
        Ok(Log::Replaced)
    }

    /// Moves a former member's position before the entry `seq` of a log that was replaced. It would otherwise take the invitation in that
    /// entry for an old one.
    pub(super) fn rewind_before(&self, seq: u64) -> Result<(), Error> {
        self.with(|work| {
            let old = work.record.clone();
            (work.record.seq, work.record.sent_up_to) = (old.seq.min(seq.saturating_sub(1)), 0);
            work.record.number_after(&old);
            Ok(())
        })
    }
}

/// How the service's log relates to the one that this client has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Log {
    Same,
    /// The cluster was restored, so the same positions name other entries.
    Replaced,
    /// This client may not read at its position, or retention has passed it.
    Unknown,
}

//! Detects a removal that this client cannot read, because retention has deleted it or a restore has replaced the log.
//!
//! Invariant: a refusal alone never ends a stay. It may come from a gateway that lacks the member's addition, or answer a wrong token.

use concordat_proto::log::v1::{OwnGroup, Participation};

use super::{GroupDriver, consent::is_on_branch};
use crate::{
    error::Error,
    model::ExternalJoinReason,
    store::{GroupRecord, Status},
};

impl GroupDriver<'_> {
    /// Whether the service confirms that a member whom the gateway refuses was removed.
    pub(super) async fn confirms_removal(&self, record: &GroupRecord) -> bool {
        if record.status != Status::Active || is_on_branch(record) {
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

    /// Ends the present stay if the entry `seq` has begun another one after this device joined. Positions cannot show this after a restore,
    /// when the log may be shorter than the one that this client has read. An addition that only repeats a lost one has no earlier stay.
    pub(super) fn end_stay_before(
        &self,
        own: &OwnGroup,
        seq: u64,
        accepted_ms: Option<u64>,
    ) -> Result<(), Error> {
        let record = self.record()?;
        let holds_state = matches!(record.status, Status::Active | Status::Stuck { .. });
        let is_next_stay = own.since_seq == seq
            && !own.earlier.is_empty()
            && accepted_ms.is_some_and(|at| at > record.joined_ms);
        if !(holds_state && is_next_stay && self.account().asks()) {
            return Ok(());
        }
        self.find_removed()?;
        // At its old position, this client would take the Welcome and the list for old news.
        self.with(|work| {
            let old = work.record.clone();
            (work.record.seq, work.record.sent_up_to) = (old.seq.min(seq - 1), 0);
            work.record.number_after(&old);
            Ok(())
        })
    }
}

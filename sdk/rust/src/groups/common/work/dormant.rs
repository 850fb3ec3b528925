//! Dropping the MLS state of an unanswered invitation. The inviter decides how large its tree, proposals and branches are.

use super::Work;
use crate::{
    error::Error,
    event::EventKind,
    intents::StoredIntent,
    model::{ExternalJoinReason, LeftReason},
    store::Status,
};

impl Work<'_> {
    /// Whether this is an invitation with a state that nothing of the user's depends on.
    pub(crate) fn may_drop_state(&self) -> bool {
        let is_idle = match self.record.leaving {
            true => self.outbox.is_empty(),
            false => !self.intents.open().any(StoredIntent::is_by_user),
        };
        self.record.unconfirmed
            && matches!(self.record.status, Status::Active | Status::Stuck { .. })
            && is_idle
    }

    /// Makes the invitation [dormant](crate::store::GroupRecord::is_dormant). A client whose proposal to leave has been accepted stops
    /// waiting for its removal instead.
    pub(crate) fn drop_state(&mut self) -> Result<(), Error> {
        if self.record.leaving {
            return self.end_as_left();
        }
        // The log has no leaf of a device that joined on a branch.
        let is_in_log = self.record.only_way_in().is_none();
        let reason = if is_in_log { ExternalJoinReason::Invited } else { ExternalJoinReason::OwnGroup };
        (self.record.has_dropped_state, self.record.join_reason) = (true, Some(reason));
        self.forget_state(Status::Joining)
    }

    /// Leaves without waiting for a member to remove this client's leaf.
    pub(crate) fn end_as_left(&mut self) -> Result<(), Error> {
        self.events.push(EventKind::Left { reason: LeftReason::Left });
        self.forget_state(Status::Left(LeftReason::Left))
    }
}

//! [Dormant](crate::store::GroupRecord::is_dormant) invitations: when one begins, and how it ends if the client cannot join.

use concordat_proto::{gateway::v1::GetHeadRequest, log::v1::Reason};

use super::{GroupDriver, welcome::is_outage};
use crate::{
    error::Error,
    store::{bounds, conversations},
};

impl GroupDriver<'_> {
    fn is_over_limit(&self) -> Result<bool, Error> {
        Ok(self.account().asks()
            && self.record()?.unconfirmed
            && self.with_store(|store| bounds::is_state_over_limit(store.db(), self.group))?)
    }

    /// Returns false if the group is no invitation, or the user has asked for something in it.
    fn make_dormant(&self) -> Result<bool, Error> {
        let is_dropped = self
            .with(|work| if work.may_drop_state() { work.drop_state().map(|()| true) } else { Ok(false) })?;
        if is_dropped {
            self.with_store(|store| conversations::set_trimmed(store.db(), &self.group.into()))?;
        }
        Ok(is_dropped)
    }

    /// Drops the MLS state of an unanswered invitation if it is over the limit.
    pub(super) fn limit_invitation(&self) -> Result<(), Error> {
        if self.is_over_limit()? {
            self.make_dormant()?;
        }
        Ok(())
    }

    /// Like [`limit_invitation`](Self::limit_invitation), after a Welcome. Another device may have accepted the invitation long ago, and
    /// only this state decrypts the messages since.
    pub(super) async fn limit_new_invitation(&self, is_in_log: bool) -> Result<(), Error> {
        if is_in_log
            && self.is_over_limit()?
            && let Err(error) = self.ask_for_answer().await
        {
            tracing::debug!(%error, "the answer to a large invitation is unknown");
        }
        self.limit_invitation()
    }

    /// Finds out whether a dormant invitation was withdrawn, or its group deleted.
    pub(crate) async fn check_dormant(&self) -> Result<(), Error> {
        let request = GetHeadRequest { group_id: self.group.to_bytes(), linearizable: true };
        match self.transport().get_head(request).await {
            Err(error) if !error.is_temporary() && self.record()?.is_dormant() => {
                self.end_if_out(&error.into()).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// An invited client has failed to join by an external commit. Returns whether it stops trying. The inviter can make every attempt
    /// fail, so a client that joins only in order to leave gives up, and an unanswered invitation becomes dormant.
    pub(super) fn end_if_out(&self, error: &Error) -> Result<bool, Error> {
        match error {
            Error::Call(call) if call.is_deleted() => self.find_deleted(call)?,
            Error::Call(call) if call.reason == Some(Reason::PermissionDenied) => self.find_removed()?,
            _ if !is_outage(error) && self.with(|work| Ok(work.is_leaving()))? => {
                self.with(|work| work.end_as_left())?
            }
            Error::Call(call) if call.reason == Some(Reason::GroupInfoBehind) && self.account().asks() => {
                return self.make_dormant();
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

//! [Dormant](crate::store::GroupRecord::is_dormant) invitations: when one begins, and how it ends if the client cannot join.
//!
//! Invariant: a state is dropped for its size only after the service has said that no device has accepted the invitation. Only that state
//! decrypts the messages since.

use concordat_proto::{gateway::v1::GetHeadRequest, log::v1::Reason};

use super::{GroupDriver, consent::Listing, welcome::is_outage};
use crate::{
    client::{Retries, Scope},
    error::Error,
    store::{GroupRecord, Status, bounds, conversations},
};

impl GroupDriver<'_> {
    /// An invitation that was made on a branch is exempt: another device's answer to it reaches the service only some time after the merge.
    fn is_over_limit(&self) -> Result<bool, Error> {
        let began_in_log =
            |record: &GroupRecord| record.fork.as_ref().is_none_or(|fork| fork.welcome.is_none());
        Ok(self.account().asks()
            && self.record().is_ok_and(|record| record.unconfirmed && began_in_log(&record))
            && self.with_store(|store| bounds::is_state_over_limit(store.db(), self.group))?
            && self.with(|work| Ok(work.may_drop_state()))?)
    }

    /// Returns false if the group is no invitation, or the user has asked for something in it.
    fn make_dormant(&self) -> Result<bool, Error> {
        let is_dropped = self
            .with(|work| if work.may_drop_state() { work.drop_state().map(|()| true) } else { Ok(false) })?;
        if is_dropped {
            self.with_store(|store| conversations::set_trimmed(store.db(), &self.group.into()))?;
            self.client.announce(self.group, Scope::State);
        }
        Ok(is_dropped)
    }

    /// Drops the MLS state of an unanswered invitation if it is over the limit. Without the service, that waits for the next entry.
    pub(super) async fn limit_invitation(&self, retries: Retries) -> Result<(), Error> {
        if !self.is_over_limit()? {
            return Ok(());
        }
        match Box::pin(self.client.context(retries).driver(self.group).ask_for_answer(false)).await {
            Ok(Listing::Found(_) | Listing::Absent) => self.make_dormant().map(drop),
            Err(error) if error.is_storage() => Err(error),
            Ok(Listing::Unknown) | Err(_) => Ok(()),
        }
    }

    /// Completes when another task has dropped the state, even if the user has answered since. No entry need follow that.
    pub(super) async fn until_invitation_loses_state(&self) {
        let state = self.state();
        loop {
            let changed = state.changed.notified();
            match self.record() {
                Ok(record) if record.inviter.is_some() && record.has_lost_its_place() => return,
                Ok(record) if record.unconfirmed => changed.await,
                _ => std::future::pending().await,
            }
        }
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
            // For example, the GroupInfo has no tree. As after a removal, only a new invitation helps.
            Error::Mls { .. } | Error::Demls(_)
                if !error.is_storage() && self.record()?.status == Status::Joining =>
            {
                self.find_removed()?
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

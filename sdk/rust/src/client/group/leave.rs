//! Leaving and forgetting a group.
//!
//! Invariant: whatever its state, a group can be left, and it can be forgotten once the user has asked to leave it. The members are
//! told whenever that is possible. A client that can never tell them ends its stay by itself.

use concordat_proto::log::v1::Reason;
use group_log::{GroupId, GroupKind};

use super::{GroupDriver, consent::is_on_branch};
use crate::{
    client::{Client, Retries, Scope, Update, UpdateEvent},
    error::Error,
    groups::common::work::{Base, Work},
    intents::{Action, Origin},
    store::{GroupRecord, Status, account, conversations, groups, timeline},
};

/// Stands for the position of a record that cannot be read. The device then never joins the group again without an invitation.
pub(in crate::client) const UNKNOWN_POSITION: u64 = i64::MAX.unsigned_abs();

impl Client {
    /// Leaves a group. The user's other devices are removed first.
    ///
    /// A member cannot commit its own removal, so this proposes the removal to the other members and returns
    /// once the proposal is in the log. A running client repeats the proposal in each new epoch until it is
    /// removed. The only member of a group closes the group instead, and so does the last of several members
    /// who are all leaving.
    ///
    /// If the gateway does not respond in time, the request stays stored, and [`Client::resume`] or a running
    /// client retries it.
    ///
    /// A client that can never make the proposal leaves without it, and its leaf stays in the group until a member removes it. That
    /// happens if it can neither follow nor rejoin the group, if the service refuses it for good, or if its state of the group is
    /// damaged. Leaving a group that has ended does nothing.
    pub async fn leave(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).leave().await
    }

    /// Forgets a group with its messages. It fails for a member that follows the group and has not asked to [leave](Client::leave).
    ///
    /// If the request to leave is not sent yet, the messages are deleted now, and the rest when a running client has sent it.
    pub fn forget_group(&self, group: &GroupId) -> Result<(), Error> {
        self.begin_forgetting(group)?;
        self.tasks().finish_blocking(crate::model::HistoryTask::Forget)
    }

    /// Like [`forget_group`](Client::forget_group), but leaves the erasure of the messages to a task.
    pub(crate) fn begin_forgetting(&self, group: &GroupId) -> Result<(), Error> {
        let driver = self.driver(group);
        if !driver.may_forget()? {
            return Err(Error::Invalid("this client is a member of the group; leave it first".into()));
        }
        if driver.damage()?.is_none() && driver.with(|work| Ok(has_unsent_leave(work)))? {
            driver.forget_until_left()?;
        } else {
            self.begin_abandoning(group)?;
        }
        driver.wake();
        Ok(())
    }
}

impl GroupDriver<'_> {
    /// Why the stored group cannot be loaded, if it cannot.
    pub(crate) fn damage(&self) -> Result<Option<Error>, Error> {
        match self.view() {
            Err(error) if error.is_damage() => Ok(Some(error)),
            loaded => loaded.map(|_| None),
        }
    }

    pub(super) async fn leave(&self) -> Result<(), Error> {
        if self.damage()?.is_some() {
            return self.keep_only_messages().await;
        }
        if self.record()?.status == Status::Waiting {
            // If it has been added again, it can tell the members.
            _ = Box::pin(self.client.context(Retries::Never).driver(self.group).catch_up_or_resync()).await;
        }
        if self.record()?.has_ended() {
            return Ok(());
        }
        // A member is going to add it again, and only then can it tell them.
        if self.record()?.status == Status::Waiting {
            return self.store_leave();
        }
        let asked = self.ask_to_leave().await;
        let is_denied =
            matches!(&asked, Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied));
        // A client that has been a member only on a branch is unknown to other gateways, and can read nothing once it is removed there. Any
        // other has to ask again if the log refuses its removal.
        // A disconnected gateway knows of neither the addition nor a removal of somebody who has joined since.
        let is_unknown = matches!(&asked, Err(Error::Call(error)) if error.removed_at().is_none() && error.branch_lost().is_none());
        let waits = |of: GroupRecord| {
            is_on_branch(&of) || of.exclusion().is_some() || (is_unknown && of.may_branch())
        };
        if is_denied && self.record().is_ok_and(waits) {
            // A call that is denied before its proposal is made has been cancelled.
            return self.store_leave();
        }
        match self.unless_removed(asked).await {
            Err(error) if is_dead_end(&error) => self.leave_alone(error),
            left => left,
        }
    }

    fn store_leave(&self) -> Result<(), Error> {
        self.with(|work| {
            if !work.is_leaving() {
                work.push_intents(Origin::User, false, vec![Action::Leave]);
            }
            Ok(())
        })
    }

    async fn ask_to_leave(&self) -> Result<(), Error> {
        self.call(Action::Leave).await?;
        if self.record()?.leaving {
            self.flush().await?;
            // The others may all be leaving too. Then the second run closes the group.
            self.sync().await?;
            self.flush().await?;
        }
        Ok(())
    }

    /// Ends the stay without telling the members, because `cause` prevents that.
    pub(super) fn leave_alone(&self, cause: Error) -> Result<(), Error> {
        if self.with(
            |work| if work.record.has_ended() { Ok(false) } else { work.end_as_left().map(|()| true) },
        )? {
            self.client.report_problem(self.group, cause);
        }
        Ok(())
    }

    /// Ends the stay in a group that cannot be loaded. Its messages stay, like those of an archive.
    pub(super) async fn keep_only_messages(&self) -> Result<(), Error> {
        self.client.tasks().erase_if_forgotten(&self.group.into()).await?;
        let (kind, seq) =
            self.record().map_or((GroupKind::Mls, UNKNOWN_POSITION), |record| (record.kind(), record.seq));
        self.transaction(|db| {
            account::note_forgotten(db, self.group, seq)?;
            groups::delete_state(db, self.group)?;
            Ok(conversations::set_left(db, &self.group.into(), kind.tag())?)
        })?;
        self.publish(Update::of(Some(self.group.into()), UpdateEvent::Left));
        self.wake();
        Ok(())
    }

    pub(crate) fn may_forget(&self) -> Result<bool, Error> {
        Ok(self.damage()?.is_some()
            || self.with(|work| {
                Ok(work.record.held_state().is_none()
                    || work.record.has_lost_its_place()
                    || work.is_leaving())
            })?)
    }

    /// Whether the group is kept only until its request to leave is sent.
    pub(crate) fn is_forgotten(&self) -> bool {
        self.record().is_ok_and(|record| record.is_forgotten)
    }

    fn forget_until_left(&self) -> Result<(), Error> {
        self.transaction(|db| {
            timeline::forget(db, &self.group.into())?;
            let mut work = Work::load(db, self.crypto(), self.group, None)?.ok_or(Error::UnknownGroup)?;
            work.record.is_forgotten = true;
            // The outbox has gone with the timeline.
            work.propose_again();
            work.save(db).map(drop)
        })?;
        self.client.tasks().wake();
        self.client.announce(self.group, Scope::State);
        Ok(())
    }

    /// Deletes the rest of a forgotten group once it has nothing left to send.
    pub(super) fn finish_forgetting(&self) {
        if self.is_forgotten() && self.with(|work| Ok(!has_unsent_leave(work))).unwrap_or(false) {
            // Its timeline was forgotten before. What is there now was imported since.
            let deleted = self.record().and_then(|record| {
                self.transaction(|db| {
                    account::note_forgotten(db, self.group, record.seq)?;
                    Ok(groups::delete_state(db, self.group)?)
                })
            });
            match deleted {
                Ok(()) => {
                    self.client.announce(self.group, Scope::State);
                    self.wake();
                }
                Err(error) => tracing::debug!(%error, "a forgotten group is not deleted yet"),
            }
        }
    }
}

fn has_unsent_leave(group: &Base) -> bool {
    group.is_leaving() && !(group.record.leaving && group.outbox.is_empty())
}

/// Whether waiting does not help a client that wants to leave. Only a member can supply a missing GroupInfo, and it may never do so.
pub(super) fn is_dead_end(error: &Error) -> bool {
    match error {
        Error::Call(call) => {
            call.reason == Some(Reason::GroupInfoBehind) || (call.is_final() && !error.is_out_of_place())
        }
        Error::UnknownGroup => false,
        _ => !error.is_temporary() && !error.concerns_all_groups(),
    }
}

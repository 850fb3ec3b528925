//! Making the changes that an outage or a lost commit has deferred. Removals come first, also before messages.

use std::collections::BTreeSet;

use group_log::{GroupId, person::person_of};

use super::{Change, Client};
use crate::{
    branches::{self, LateRemovals},
    error::Error,
    group::{Intent, Invitee, MemberId},
    limits::MAX_INTENT_MEMBERS,
    store::Status,
};

/// Whether a change that has failed so may be made at another time.
pub(super) fn may_succeed_later(error: &Error) -> bool {
    matches!(error, Error::Call(call) if !call.is_final())
        || error.is_temporary()
        || error.is_storage()
        || error.is_out_of_place()
}

impl Client {
    /// Stores the removals of `intent` that no pending commit has.
    pub(super) fn defer_removals(&self, group: &GroupId, intent: &Intent) -> Result<(), Error> {
        let mut intent = intent.clone().with_all_devices();
        if intent.remove.is_empty() || intent.check(&self.record(group)?, self.id()).is_err() {
            return Ok(());
        }
        let mut members: BTreeSet<_> = self.group(group)?.members.into_iter().collect();
        self.with_record(group, |record| {
            if let Some(pending) = record.pending_intent() {
                members.extend(pending.add.iter().map(|add| add.client_id.0.clone()));
                intent.remove.retain(|id| !pending.remove.contains(id) || pending.adds(id));
            }
            record.defer_removals(&intent.rest(&members));
        })?;
        self.publish(group, Vec::new());
        Ok(())
    }

    /// Stores the invitations of `intent` that no pending commit has.
    pub(super) fn defer_invitations(&self, group: &GroupId, mut intent: Intent) -> Result<(), Error> {
        let members = self.group(group)?.members;
        self.with_record(group, |record| {
            let is_pending = |id| record.pending_intent().is_some_and(|pending| pending.adds(&id));
            intent
                .add
                .retain(|add| !members.contains(&add.client_id.0) && !is_pending(add.client_id.clone()));
            record.defer_invitations(&intent);
        })?;
        self.publish(group, Vec::new());
        Ok(())
    }

    /// A new change takes the place of deferred invitations of those whom it names, and whom it removes is not added again.
    pub(super) fn cancel_invitations(&self, group: &GroupId, intent: &Intent) -> Result<(), Error> {
        let is_removed = |id: &MemberId| intent.remove.iter().any(|of| of == id || of.0 == person_of(&id.0));
        let is_named = |id: &MemberId| is_removed(id) || intent.adds(id);
        let record = self.record(group)?;
        if record.deferred_invitations.iter().any(is_named) {
            self.with_record(group, |record| record.deferred_invitations.retain(|id| !is_named(id)))?;
        }
        if record.fork.is_some_and(|fork| fork.again.add.iter().any(is_removed)) {
            self.with_branches(group, |work| {
                work.fork.again.add.retain(|id| !is_removed(id));
                Ok(())
            })?;
        }
        Ok(())
    }

    /// What the user has written after a removal is not for the removed member, however late the removal is made.
    pub(super) async fn remove_before_sending(&self, group: &GroupId) -> Result<(), Error> {
        self.make_own_removals(group).await?;
        self.make_late_removals(group).await
    }

    async fn make_late_removals(&self, group: &GroupId) -> Result<(), Error> {
        let due = || {
            let has_any = self.record(group)?.fork.is_some_and(|fork| !fork.late_removals.is_empty());
            match has_any && self.with_store(|store| store.outbox_len(group))? > 0 {
                true => self.with_branches(group, |work| branches::late_removals(work, self.id().as_bytes())),
                false => Ok(LateRemovals::None),
            }
        };
        if due()? == LateRemovals::None {
            return Ok(());
        }
        // Another member may have made them meanwhile.
        self.catch_up_or_resync(group).await?;
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.pursue_pending(group).await?;
        if let LateRemovals::Make(members) = due()? {
            self.remove_as_far_as_permitted(group, &members).await?;
        }
        if due()? == LateRemovals::None { Ok(()) } else { Err(Error::RemovalsFirst) }
    }

    async fn make_own_removals(&self, group: &GroupId) -> Result<(), Error> {
        let record = self.record(group)?;
        if record.status != Status::Active
            || !record.has_removals_to_make()
            || self.with_store(|store| store.outbox_len(group))? == 0
        {
            return Ok(());
        }
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.pursue_pending(group).await?;
        // Not all of a repair: its additions need a quorum, and messages do not.
        let remove = self.record(group)?.fork.map(|fork| fork.again.removals()).unwrap_or_default();
        self.remove_as_far_as_permitted(group, &remove).await?;
        self.change_roles_deferred_locked(group).await
    }

    pub(super) async fn remove_deferred_locked(&self, group: &GroupId) -> Result<(), Error> {
        let record = self.record(group)?;
        if record.status != Status::Active {
            return Ok(());
        }
        self.remove_as_far_as_permitted(group, &record.deferred_removals).await
    }

    async fn remove_as_far_as_permitted(&self, group: &GroupId, members: &[MemberId]) -> Result<(), Error> {
        let mut parts: Vec<_> = members.chunks(MAX_INTENT_MEMBERS).collect();
        while let Some(part) = parts.pop() {
            match self.pursue(group, Intent { remove: part.to_vec(), ..Intent::default() }).await {
                Ok(_) => {}
                Err(error) if may_succeed_later(&error) => {
                    // A refusal has made the record forget the parts that were not tried yet.
                    let rest = Intent { remove: parts.concat(), ..Intent::default() };
                    self.with_record(group, |record| record.defer_removals(&rest))?;
                    return Err(error);
                }
                // One that is refused must not keep the others in.
                Err(_) if part.len() > 1 => parts.extend(part.chunks(1)),
                Err(error) => tracing::warn!(%error, "a deferred removal is given up"),
            }
        }
        Ok(())
    }

    pub(super) async fn change_roles_deferred_locked(&self, group: &GroupId) -> Result<(), Error> {
        let record = self.record(group)?;
        if record.status != Status::Active || record.role_changes.is_empty() {
            return Ok(());
        }
        match self.pursue(group, Change::new().update().0).await {
            Err(error) if !may_succeed_later(&error) => {
                tracing::warn!(%error, "a deferred change of roles is given up");
                self.with_record(group, |record| record.role_changes.clear())
            }
            pursued => pursued.map(drop),
        }
    }

    pub(super) async fn invite_deferred_locked(&self, group: &GroupId) -> Result<(), Error> {
        if self.record(group)?.deferred_invitations.is_empty() {
            return Ok(());
        }
        // A removal in the log withdraws an invitation.
        self.refresh(group).await?;
        for part in self.record(group)?.deferred_invitations.chunks(MAX_INTENT_MEMBERS) {
            let invitee = |client: &MemberId| Invitee { client_id: client.clone(), key_package: Vec::new() };
            let intent = Intent { add: part.iter().map(invitee).collect(), ..Change::new().0 };
            match self.commit_for_people(group, intent.clone(), false).await {
                Ok(invited) => {
                    invited.missing.iter().for_each(|missing| tracing::warn!("{}", missing.reason))
                }
                Err(error) if may_succeed_later(&error) => return Err(error),
                Err(error) => tracing::warn!(%error, "a deferred invitation is given up"),
            }
            self.cancel_invitations(group, &intent)?;
        }
        Ok(())
    }
}

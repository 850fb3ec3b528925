//! The user's side of the intent queue: storing a call and waiting for it, listing and cancelling pending
//! changes, and failures.

use std::{collections::BTreeMap, fmt};

use group_log::{GroupId, roles::Role};

use super::{Client, Context, GroupDriver, WaitingState, lock};
use crate::{
    error::{Error, unless_damaged},
    groups::common::work::Work,
    intents::{Action, Ended, Goal, Origin, Queue, State, StoredIntent},
    model::{Committed, RoleChange},
    store::intents,
    text,
};

/// The outcomes so far of each call whose caller is waiting, by group and id. The account's calls have no
/// group.
pub(super) type Callers = BTreeMap<(Option<GroupId>, u64), Vec<Ended>>;

/// The kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// Creates the group.
    Create,
    /// Invites the subject.
    Invite,
    /// Removes the subject.
    Remove,
    /// Bans the subject.
    Ban,
    /// Makes the subject an admin or an ordinary member.
    SetRole,
    /// Sets the permissions of non-admin members.
    SetRights,
    /// Rotates this client's keys, or commits proposals.
    Update,
    /// Sets the group name to the subject.
    Rename,
    /// Leaves the group.
    Leave,
    /// Blocks the subject.
    Block,
    /// Unblocks the subject.
    Unblock,
    /// Revokes the subject, which is a device.
    Revoke,
}

impl ChangeKind {
    /// Returns a one-word identifier that is the same in every language binding.
    pub fn as_str(self) -> &'static str {
        match self {
            ChangeKind::Create => "create",
            ChangeKind::Invite => "invite",
            ChangeKind::Remove => "remove",
            ChangeKind::Ban => "ban",
            ChangeKind::SetRole => "role",
            ChangeKind::SetRights => "rights",
            ChangeKind::Update => "update",
            ChangeKind::Rename => "rename",
            ChangeKind::Leave => "leave",
            ChangeKind::Block => "block",
            ChangeKind::Unblock => "unblock",
            ChangeKind::Revoke => "revoke",
        }
    }
}

/// A change that is stored locally and has not completed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingChange {
    /// The group, or `None` for an account change.
    pub group: Option<GroupId>,
    /// Identifies the call within its group. A call that names several people produces one change for each.
    pub id: u64,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The person or device as formatted by [`text::name`], the new group name, or an empty string.
    pub subject: String,
    /// Whether the change can still be cancelled.
    pub state: WaitingState,
}

/// A stored change that has failed permanently.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedChange {
    /// The change as it was listed while pending.
    pub change: WaitingChange,
    /// The cause of the failure.
    pub reason: String,
}

impl fmt::Display for WaitingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.as_str())?;
        if self.subject.is_empty() { Ok(()) } else { write!(f, " {}", self.subject) }
    }
}

impl fmt::Display for FailedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the stored change `{}` has failed: {}", self.change, self.reason)
    }
}

fn describe(group: Option<&GroupId>, intent: &StoredIntent) -> Option<WaitingChange> {
    let (kind, subject) = match &intent.action {
        Action::Create => (ChangeKind::Create, String::new()),
        Action::Invite(invite) => (ChangeKind::Invite, text::name(&invite.target.id().0)),
        Action::Remove(target) => (ChangeKind::Remove, text::name(&target.id().0)),
        Action::Roles(RoleChange::Assign(person, role)) => (
            if *role == Role::Banned as u8 { ChangeKind::Ban } else { ChangeKind::SetRole },
            text::name(&person.0),
        ),
        Action::Roles(RoleChange::MemberRights(_)) => (ChangeKind::SetRights, String::new()),
        Action::Update | Action::CommitProposals => (ChangeKind::Update, String::new()),
        Action::Rename(name) => (ChangeKind::Rename, name.clone()),
        Action::Leave => (ChangeKind::Leave, String::new()),
        Action::Block { person, is_blocked: true } => (ChangeKind::Block, text::name(&person.0)),
        Action::Block { person, is_blocked: false } => (ChangeKind::Unblock, text::name(&person.0)),
        Action::Revoke(device) => (ChangeKind::Revoke, text::name(&device.0)),
        Action::Discard
        | Action::NewRatchets
        | Action::RemoveFormerLeaves
        | Action::RenewTurns
        | Action::Accept { .. }
        | Action::ShareMarks => {
            return None;
        }
    };
    let is_queued = matches!(intent.state, State::Queued | State::Awaiting);
    let state = if is_queued { WaitingState::Queued } else { WaitingState::Submitted };
    Some(WaitingChange { group: group.cloned(), id: intent.id, kind, subject, state })
}

/// A stored call whose caller is waiting. Dropping it leaves the intents in the queue, and their failures to
/// [`Client::take_failed_changes`].
pub(crate) struct Call {
    client: Client,
    group: Option<GroupId>,
    id: u64,
}

impl Drop for Call {
    fn drop(&mut self) {
        let ended = lock(&self.client.inner.callers).remove(&(self.group.take(), self.id));
        if ended.iter().flatten().any(|ended| ended.outcome.is_err()) {
            self.client.publish(super::Update::failures());
        }
    }
}

impl Call {
    /// Runs the loop until no intent of the call is open, and returns the outcomes of the user's intents.
    /// After a temporary error the open ones stay stored. After any other error they are cancelled.
    pub(super) async fn outcomes(self) -> Result<Vec<Ended>, Error> {
        let (client, group) = (&self.client, self.group.as_ref());
        let driven = match group {
            Some(group) => client.driver(group).drive(Goal::Call(self.id)).await,
            None => client.account().drive(Some(self.id)).await,
        };
        let mut ended =
            lock(&client.inner.callers).get(&(self.group.clone(), self.id)).cloned().unwrap_or_default();
        ended.retain(|ended| ended.intent.is_by_user());
        ended.sort_by_key(|ended| ended.intent.part);
        if let Err(error) = driven {
            let stored = client.with_store(|store| intents::read(store.db(), group))?;
            if ended.is_empty()
                || stored.iter().any(|row| row.id == self.id && row.is_open() && row.is_by_user())
            {
                if !error.may_succeed_later() && !matches!(error, Error::UnknownGroup) {
                    self.cancel()?;
                }
                return Err(error);
            }
        }
        if ended.iter().any(|ended| ended.outcome.is_err()) {
            self.forget_failures()?;
        }
        Ok(ended)
    }

    /// Cancels the intents that are still queued, without reporting them as failed.
    pub(super) fn cancel(self) -> Result<(), Error> {
        self.client.cancel_change(self.group.as_ref(), self.id)?;
        self.forget_failures()
    }

    fn forget_failures(&self) -> Result<(), Error> {
        let forget =
            |db: &rusqlite::Transaction<'_>| intents::forget_failures(db, self.group.as_ref(), self.id);
        Ok(self.client.with_store(|store| store.transaction(forget))?)
    }

    /// Like [`outcomes`](Call::outcomes): the last commit of the call, or the reason for its first failure.
    pub(super) async fn finish(self) -> Result<Committed, Error> {
        let mut last = Committed::NothingToDo;
        for Ended { outcome, .. } in self.outcomes().await? {
            last.advance(outcome.map_err(|error| error.duplicate())?);
        }
        Ok(last)
    }
}

impl Client {
    /// Returns the pending changes: first those of the account, then those of each group in call order.
    ///
    /// Calls that create, invite, remove, assign roles, rename, leave, block or revoke are stored before
    /// anything is sent. If such a call fails with a temporary error, a running client or
    /// [`resume`](Client::resume) retries it.
    pub fn waiting_changes(&self) -> Result<Vec<WaitingChange>, Error> {
        let mut waiting = Vec::new();
        for group in [None].into_iter().chain(self.group_ids()?.into_iter().map(Some)) {
            let rows = self.with_store(|store| intents::read(store.db(), group.as_ref()));
            let rows = if group.is_some() { unless_damaged(rows)?.unwrap_or_default() } else { rows? };
            let waits =
                |row: &&StoredIntent| row.is_by_user() && (row.is_open() || row.state == State::Awaiting);
            waiting.extend(rows.iter().filter(waits).filter_map(|row| describe(group.as_ref(), row)));
        }
        Ok(waiting)
    }

    /// Cancels the [queued](WaitingState::Queued) changes of a call, and returns whether there were any.
    /// Cancelling a group's creation deletes the group.
    pub fn cancel_change(&self, group: Option<&GroupId>, id: u64) -> Result<bool, Error> {
        match group {
            Some(group) => self.driver(group).with(|work| {
                let (was_leaving, is_cancelled) = (work.is_leaving(), work.intents.cancel(id));
                work.record.is_declined &= !was_leaving || work.is_leaving();
                Ok(is_cancelled)
            }),
            None => self.account().with_queue(|queue, _| Ok(queue.cancel(id))),
        }
    }

    /// Returns the stored changes that failed while no caller was waiting for them. Each is returned once,
    /// even across restarts. Call this whenever [`notice_count`](Client::notice_count) changes.
    pub fn take_failed_changes(&self) -> Result<Vec<FailedChange>, Error> {
        self.with_store(|store| {
            let mut failures = intents::failures(store.db())?;
            failures.retain(|(group, of)| {
                !lock(&self.inner.callers).contains_key(&(group.clone(), of.intent.id))
            });
            if !failures.is_empty() {
                store.transaction(|db| {
                    failures.iter().try_for_each(|(group, of)| {
                        intents::forget_failures(db, group.as_ref(), of.intent.id)
                    })
                })?;
            }
            let failed = |(group, intents::Failure { intent, reason }): (Option<GroupId>, _)| {
                Some(FailedChange { change: describe(group.as_ref(), &intent)?, reason })
            };
            Ok(failures.into_iter().filter_map(failed).collect())
        })
    }
}

impl Context<'_> {
    /// Registers a waiting caller. Call it in the transaction that stores the intents, so that no outcome is
    /// missed.
    pub(super) fn attend(&self, group: Option<&GroupId>, id: u64) -> Call {
        lock(&self.client.inner.callers).insert((group.cloned(), id), Vec::new());
        Call { client: self.client.clone(), group: group.cloned(), id }
    }

    pub(super) fn mark_attended(&self, group: Option<&GroupId>, queue: &mut Queue) {
        let calls = (group.cloned(), 0)..=(group.cloned(), u64::MAX);
        queue.attend(lock(&self.client.inner.callers).range(calls).map(|((_, id), _)| *id));
    }

    /// Passes outcomes to their callers. The store is still locked, so a caller whose intents are gone finds
    /// their outcomes.
    pub(super) fn hand_over(&self, group: Option<&GroupId>, ended: Vec<Ended>) {
        let mut callers = lock(&self.client.inner.callers);
        for ended in ended {
            callers
                .get_mut(&(group.cloned(), ended.intent.id))
                .into_iter()
                .for_each(|of| of.push(ended.clone()));
        }
    }
}

impl GroupDriver<'_> {
    /// Stores the intents of a call to a group.
    pub(super) fn store_call(
        &self,
        work: &mut Work<'_>,
        is_whole: bool,
        actions: Vec<Action>,
    ) -> Result<Call, Error> {
        work.check_room_for_intents(actions.len())?;
        if work.is_leaving() && actions != [Action::Leave] {
            return Err(Error::Leaving);
        }
        let id = work.push_intents(Origin::User, is_whole, actions);
        self.invite_own_devices(work, id);
        Ok(self.attend(Some(self.group), id))
    }

    /// Stores one intent, and waits for it.
    pub(super) async fn call(&self, action: Action) -> Result<Committed, Error> {
        self.with(|work| self.store_call(work, true, vec![action]))?.finish().await
    }
}

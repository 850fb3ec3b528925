//! The transitions of intents. An intent leaves the queue only through `Queue::end`, so none disappears without an outcome.

use std::{collections::BTreeSet, sync::Arc};

use group_log::{StateId, person::person_of};

use super::{Action, Cause, Departed, Key, Origin, Removal, State, StoredIntent, is_taken_back, withdraws};
use crate::{
    error::Error,
    limits::MAX_INTENT_MEMBERS,
    model::{Committed, MemberId, RoleChange},
};

/// The intents of one group, or of the account, ordered by their keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct Queue {
    rows: Vec<StoredIntent>,
    /// Calls whose callers are waiting. Not stored.
    attended: BTreeSet<u64>,
    /// Outcomes of this transaction.
    ended: Vec<Ended>,
}

/// The outcome of an intent.
#[derive(Debug, Clone)]
pub(crate) struct Ended {
    pub(crate) intent: StoredIntent,
    pub(crate) outcome: Result<Committed, Arc<Error>>,
}

impl Queue {
    pub(crate) fn new(rows: Vec<StoredIntent>) -> Self {
        Queue { rows, ..Queue::default() }
    }

    pub(crate) fn rows(&self) -> &[StoredIntent] {
        &self.rows
    }

    pub(crate) fn into_rows(self) -> Vec<StoredIntent> {
        self.rows
    }

    pub(crate) fn open(&self) -> impl Iterator<Item = &StoredIntent> + Clone {
        self.rows.iter().filter(|row| row.is_open())
    }

    /// The rows with these keys that are still queued. `keys` are sorted.
    pub(crate) fn queued<'a>(&'a self, keys: &'a [Key]) -> impl Iterator<Item = &'a StoredIntent> {
        self.rows.iter().filter(|row| row.state == State::Queued && keys.binary_search(&row.key()).is_ok())
    }

    pub(crate) fn action_mut(&mut self, key: Key) -> Option<&mut Action> {
        self.rows.iter_mut().find(|row| row.key() == key).map(|row| &mut row.action)
    }

    pub(crate) fn has(&self, action: &Action) -> bool {
        self.rows.iter().any(|row| row.action == *action)
    }

    /// Whether a request to leave has asked for the removal of one of these devices.
    pub(crate) fn removes_devices_to_leave(&self, devices: &[&MemberId]) -> bool {
        let leave = self.rows.iter().find(|row| row.action == Action::Leave).map(|row| row.id);
        self.open().any(|row| {
            Some(row.id) == leave
                && matches!(&row.action, Action::Remove(target) if devices.contains(&target.id()))
        })
    }

    pub(crate) fn attend(&mut self, calls: impl IntoIterator<Item = u64>) {
        self.attended.extend(calls);
    }

    pub(crate) fn is_attended(&self, row: &StoredIntent) -> bool {
        row.is_open() && self.attended.contains(&row.id)
    }

    pub(crate) fn take_ended(&mut self) -> Vec<Ended> {
        std::mem::take(&mut self.ended)
    }

    /// Adds intents to the call `id`, and ends those that they cancel or make pointless.
    pub(crate) fn push(&mut self, id: u64, origin: Origin, is_whole: bool, actions: Vec<Action>) {
        for action in actions {
            if let Some(target) = action.removes() {
                self.withdraw(&Removal::Requested(&target), id);
            }
            let attended = &self.attended;
            let is_pointless = |row: &StoredIntent| {
                row.id < id
                    && !(row.is_open() && attended.contains(&row.id))
                    && replaces(&action, origin, row)
            };
            let pointless = self.keys(is_pointless);
            self.end(&pointless, &Ok(Committed::NothingToDo));
            let at = self.rows.partition_point(|row| row.id <= id);
            let part = self.rows[..at].last().filter(|last| last.id == id).map_or(0, |last| last.part + 1);
            let state = State::Queued;
            let row = StoredIntent {
                id,
                part,
                action,
                origin,
                state,
                is_whole,
                is_repeat: false,
                attempts: 0,
                original: Vec::new(),
            };
            self.rows.insert(at, row);
        }
    }

    pub(crate) fn set_state(&mut self, keys: &[Key], state: State) {
        for row in self.rows.iter_mut().filter(|row| keys.binary_search(&row.key()).is_ok()) {
            row.attempts += u32::from(matches!(state, State::InCommit(_)));
            row.state = state;
        }
    }

    /// The keys of the rows for which `holds` is true.
    pub(crate) fn keys(&self, holds: impl Fn(&StoredIntent) -> bool) -> Vec<Key> {
        self.rows.iter().filter(|row| holds(row)).map(StoredIntent::key).collect()
    }

    pub(crate) fn in_commit(&self, state: StateId) -> Vec<Key> {
        self.keys(|row| row.state == State::InCommit(state.0) && row.action != Action::Discard)
    }

    /// These intents are done. If that can be undone, `kept_as` keeps those that would have to be repeated.
    pub(crate) fn complete(&mut self, keys: &[Key], committed: &Committed, kept_as: Option<State>) {
        let mut finished = Vec::new();
        for row in self.rows.iter_mut().filter(|row| keys.binary_search(&row.key()).is_ok()) {
            match (kept_as, &mut row.action) {
                (Some(state), action @ (Action::Invite(_) | Action::Remove(_) | Action::Roles(_))) => {
                    forget_key_packages(action);
                    self.ended.push(Ended { intent: row.clone(), outcome: Ok(committed.clone()) });
                    if let (State::InCommit(commit), State::Provisional(_), []) =
                        (row.state, state, &row.original[..])
                    {
                        row.original = commit.into();
                    }
                    // The call has its answer, so a repetition stands or falls by itself.
                    (row.state, row.is_whole) = (state, false);
                    row.origin = if row.origin == Origin::Create { Origin::User } else { row.origin };
                }
                _ => finished.push(row.key()),
            }
        }
        self.end(&finished, &Ok(committed.clone()));
        let voidable = self.keys(|row| matches!(row.state, State::Voidable(_)));
        let oldest = &voidable[..voidable.len().saturating_sub(MAX_INTENT_MEMBERS)];
        self.end(oldest, &Ok(Committed::NothingToDo));
    }

    /// The pending commit is not in the log. If it may still get there, its KeyPackages count as used.
    pub(crate) fn lose_commit(&mut self, state: StateId, may_still_win: bool) {
        for row in self.rows.iter_mut().filter(|row| row.state == State::InCommit(state.0)) {
            row.state = State::Queued;
            if may_still_win || !self.attended.contains(&row.id) {
                forget_key_packages(&mut row.action);
            }
        }
    }

    /// The commit for these intents is refused for good. Those that only rode along stay, unless they were alone.
    pub(crate) fn refuse(&mut self, keys: &[Key], error: Error) {
        let reasons = self.keys(|row| keys.binary_search(&row.key()).is_ok() && !row.rides_along());
        self.fail(if reasons.is_empty() { keys } else { &reasons }, error);
    }

    /// The log has decided about the commit that leads to `state`.
    pub(crate) fn confirm_branch(&mut self, state: StateId) {
        let confirmed = self.keys(|row| row.provisional_in() == Some(state));
        self.end(&confirmed, &Ok(Committed::NothingToDo));
    }

    /// Another person has used `epoch`, so no commit up to it can be voided, unless that person was welcomed by one of them.
    pub(crate) fn confirm_epoch(&mut self, epoch: u64, by: &[u8]) {
        let welcomes = |row: &StoredIntent| matches!(&row.action, Action::Invite(invite) if person_of(&invite.target.id().0) == person_of(by));
        let welcomed_in = self.rows.iter().filter(|row| welcomes(row)).filter_map(|row| match row.state {
            State::Voidable(began) => Some(began),
            _ => None,
        });
        let welcomed_in = welcomed_in.min().unwrap_or(u64::MAX);
        let confirmed = self
            .keys(|row| matches!(row.state, State::Voidable(began) if began <= epoch && began < welcomed_in));
        self.end(&confirmed, &Ok(Committed::NothingToDo));
    }

    /// Queues again what was done by a commit that has lost or become void.
    pub(crate) fn repeat(&mut self, is_undone: impl Fn(&StoredIntent) -> bool) {
        for row in self.rows.iter_mut().filter(|row| is_undone(row)) {
            (row.state, row.is_repeat) = (State::Queued, true);
        }
    }

    /// Queues these removals and bans again, but none that a later call has taken back: the repetition would override that call.
    pub(crate) fn repeat_removals(&mut self, is_meant: impl Fn(&StoredIntent) -> bool) {
        let is_meant = |row: &StoredIntent| is_meant(row) && row.action.removes().is_some();
        let taken_back = self.keys(|row| is_meant(row) && is_taken_back(row, &self.rows));
        self.end(&taken_back, &Ok(Committed::NothingToDo));
        self.repeat(is_meant);
    }

    /// The client begins with a new state of the group. It will never learn the fate of its commits in the old one.
    pub(crate) fn resync(&mut self) {
        self.repeat(|row| row.provisional_in().is_some());
        self.restart();
    }

    /// The client has a new leaf, so its pending commit and its proposal to leave have to be made again.
    pub(crate) fn restart(&mut self) {
        for row in
            self.rows.iter_mut().filter(|row| matches!(row.state, State::InCommit(_) | State::Proposed))
        {
            row.state = State::Queued;
            forget_key_packages(&mut row.action);
        }
    }

    /// Members have left the group. `is_final`: the log says so, and not only a branch.
    pub(crate) fn depart(&mut self, departed: &Departed<'_>, cause: Cause, is_final: bool) {
        self.withdraw(&Removal::Seen(departed, cause), u64::MAX);
        if is_final {
            self.complete_removals(departed);
        }
    }

    /// Ends the stored removals that the log has made, so that a member who is invited again later stays.
    pub(crate) fn complete_removals(&mut self, departed: &Departed<'_>) {
        let is_made = |row: &StoredIntent| {
            row.state == State::Queued
                && !self.is_attended(row)
                && matches!(&row.action, Action::Remove(target) if departed.completes(target))
        };
        let made = self.keys(is_made);
        self.end(&made, &Ok(Committed::NothingToDo));
    }

    fn withdraw(&mut self, removal: &Removal<'_>, before: u64) {
        let withdrawn =
            self.keys(|row| row.id < before && withdraws(removal, row, &self.rows, self.is_attended(row)));
        let open = self.keys(|row| row.is_open() && withdrawn.binary_search(&row.key()).is_ok());
        self.end(&open, &Err(Arc::new(Error::Invalid("a later removal has cancelled it".into()))));
        self.end(&withdrawn, &Ok(Committed::NothingToDo));
    }

    /// These intents cannot be done. Neither can the rest of a call that is to be done whole.
    pub(crate) fn fail(&mut self, keys: &[Key], error: Error) {
        let outcome = Err(Arc::new(error));
        let failed: Vec<_> = self.rows.iter().filter(|row| keys.binary_search(&row.key()).is_ok()).collect();
        if let Some(create) = failed.iter().find(|row| row.origin == Origin::Create) {
            let (id, intent) = (create.id, StoredIntent { action: Action::Create, ..(*create).clone() });
            self.ended.push(Ended { intent, outcome: outcome.clone() });
            return self.discard(id, &outcome);
        }
        let whole: BTreeSet<_> = failed.iter().filter(|row| row.is_whole).map(|row| row.id).collect();
        self.end(keys, &outcome);
        // Without a caller who could ask again, the rest of a call is still done.
        // Leaving is the exception, because it would queue the failed removal of an own device again.
        let is_rest = |row: &StoredIntent| {
            whole.contains(&row.id)
                && row.state == State::Queued
                && (self.is_attended(row) || row.action == Action::Leave)
        };
        let rest = self.keys(is_rest);
        self.end(&rest, &outcome);
    }

    /// Reports that a change has not counted, although its call `id` has succeeded.
    pub(crate) fn report(&mut self, id: u64, action: Action, error: Error) {
        let (origin, state) = (Origin::User, State::Queued);
        let intent = StoredIntent {
            id,
            part: 0,
            action,
            origin,
            state,
            is_whole: false,
            is_repeat: false,
            original: Vec::new(),
            attempts: 0,
        };
        self.ended.push(Ended { intent, outcome: Err(Arc::new(error)) });
    }

    /// Replaces the whole queue with the intent to delete the group that the call `id` was to create.
    fn discard(&mut self, id: u64, outcome: &Result<Committed, Arc<Error>>) {
        let state = self.rows.iter().find(|row| row.action == Action::Create).map(|row| row.state);
        let (others, own) = (self.keys(|row| row.id != id), self.keys(|row| row.id == id));
        self.end(&others, outcome);
        self.end(&own, &Ok(Committed::NothingToDo));
        self.push(id, Origin::Upkeep, false, vec![Action::Discard]);
        // The fate of a create that was submitted has to be learnt first.
        self.rows[0].state = state.unwrap_or(State::Queued);
    }

    /// Takes back what is still queued of the user's call `id`. Returns whether there was anything.
    pub(crate) fn cancel(&mut self, id: u64) -> bool {
        let outcome = Err(Arc::new(Error::Invalid("the change was cancelled".into())));
        let is_waiting = |row: &StoredIntent| matches!(row.state, State::Queued | State::Awaiting);
        let is_by_user = self.rows.iter().any(|row| row.id == id && row.is_by_user() && is_waiting(row));
        let keys = self.keys(|row| is_by_user && row.id == id && is_waiting(row));
        let create = self.rows.iter().find(|row| row.id == id && row.origin == Origin::Create).cloned();
        let is_attended = self.attended.contains(&id);
        match &create {
            Some(create) => {
                self.ended
                    .extend(is_attended.then(|| Ended { intent: create.clone(), outcome: outcome.clone() }));
                self.discard(id, &outcome);
            }
            None => self.end(&keys, &if is_attended { outcome } else { Ok(Committed::NothingToDo) }),
        }
        create.is_some() || !keys.is_empty()
    }

    /// Membership has ended, for the reason that `error` gives.
    pub(crate) fn close(&mut self, error: Error) {
        let needless = self.keys(|row| {
            row.action == Action::Leave || matches!(row.state, State::Awaiting | State::Voidable(_))
        });
        self.end(&needless, &Ok(Committed::NothingToDo));
        let rest = self.keys(|row| row.action != Action::Discard);
        self.fail(&rest, error);
    }

    fn end(&mut self, keys: &[Key], outcome: &Result<Committed, Arc<Error>>) {
        if keys.is_empty() {
            return;
        }
        let ended = self.rows.extract_if(.., |row| keys.binary_search(&row.key()).is_ok());
        self.ended.extend(ended.map(|intent| Ended { intent, outcome: outcome.clone() }));
    }
}

/// Whether a new intent makes an earlier one pointless. Repeating a call in an outage must not fill the queue.
fn replaces(new: &Action, origin: Origin, old: &StoredIntent) -> bool {
    if old.origin == Origin::Create || (old.origin == Origin::User && origin != Origin::User) {
        return false;
    }
    let is_queued = old.state == State::Queued;
    match (new, &old.action) {
        // A ban is also a removal, which a later role does not take back.
        (Action::Roles(RoleChange::Assign(person, _)), Action::Roles(RoleChange::Assign(of, _))) => {
            person == of && (old.action.removes().is_none() || (is_queued && *new == old.action))
        }
        (Action::Roles(RoleChange::MemberRights(_)), Action::Roles(RoleChange::MemberRights(_)))
        | (Action::Rename(_), Action::Rename(_)) => true,
        (Action::Block { person, .. }, Action::Block { person: of, .. }) => person == of,
        (Action::Invite(new), Action::Invite(old)) => is_queued && new.target == old.target && !old.replaces,
        _ => is_queued && *new == old.action,
    }
}

/// A KeyPackage is used once, and a stored one ages.
fn forget_key_packages(action: &mut Action) {
    if let Action::Invite(invite) = action {
        invite.key_package.clear();
        invite.replaces |= invite.leaves.drain(..).any(|leaf| leaf.replaces);
    }
}

//! From intents to a commit: each is checked against the state that this client acts in, and the commit is built in the same transaction.

use std::collections::BTreeSet;

use group_log::{EntryId, StateId, person::person_of, roles::Right};
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;

use super::{Draft, identity::Identity, roles, work::Work};
use crate::{
    error::Error,
    groups::common,
    intents::{Action, Key, Origin, State, StoredIntent, Target},
    model::{Committed, Invitee, MemberId},
    store::GroupRecord,
};

/// What has come of a step that was to build a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Built {
    /// A commit is pending. `is_again`: an earlier one for the same intents has lost.
    Commit { is_again: bool },
    /// The intents seem forbidden or done, which only the current log can confirm.
    NeedsLog,
    /// The queue has changed, and no commit was built.
    Settled,
}

/// Who builds a commit, and when.
pub(crate) struct Committer<'a> {
    pub(crate) me: &'a Identity,
    pub(crate) crypto: &'a RustCrypto,
    pub(crate) now_ms: u64,
    /// The log was just read to its end.
    pub(crate) is_current: bool,
    /// The app asks its user about invitations.
    pub(crate) asks: bool,
}

fn draft_of<'a>(rows: impl IntoIterator<Item = &'a StoredIntent>) -> Draft {
    let mut draft = Draft { is_decision: true, is_new: true, ..Draft::default() };
    let mut originals = BTreeSet::new();
    for row in rows {
        originals.extend((!row.rides_along()).then(|| EntryId::from_slice(&row.original).ok()));
        draft.is_new &= row.rides_along() || (row.is_by_user() && !row.is_repeat);
        let intent = &mut draft.intent;
        intent.proposals |= row.is_by_user();
        match &row.action {
            Action::Invite(invite) if invite.leaves.is_empty() => {
                let client_id = invite.target.id().clone();
                intent.remove.extend(invite.replaces.then(|| client_id.clone()));
                intent.add.push(Invitee { client_id, key_package: Vec::new() });
            }
            Action::Invite(invite) => {
                for leaf in &invite.leaves {
                    intent.remove.extend(leaf.replaces.then(|| leaf.invitee.client_id.clone()));
                    intent.add.push(leaf.invitee.clone());
                }
            }
            Action::Remove(target) => intent.remove.push(target.to_member()),
            Action::Roles(change) => {
                draft.role_changes.push(change.clone());
                intent.update = true;
            }
            Action::Update | Action::NewRatchets => intent.update = true,
            Action::RemoveFormerLeaves => draft.removes_former_leaves = true,
            _ => {}
        }
    }
    draft.original = originals.pop_first().flatten().filter(|_| originals.is_empty());
    draft
}

/// Refuses what `me` cannot commit in this state. Returns false if a change of roles is in force already.
fn check(mls: &MlsGroup, record: &GroupRecord, draft: &Draft, me: &Identity) -> Result<bool, Error> {
    let own = me.client_id();
    // The queue never puts too many into one commit, and may check more at once.
    match draft.intent.check(record.leaving, own) {
        Err(Error::IntentTooLarge { .. }) => {}
        checked => checked?,
    }
    match draft.role_changes.first() {
        Some(change) => roles::check_change(mls, change, own.as_bytes()),
        None => {
            roles::check(mls, record, &draft.intent, own.as_bytes()).map(|()| true).map_err(roles::refusal)
        }
    }
}

impl Work<'_> {
    /// Whether the group is an invitation that the user has not accepted. The client then neither commits nor repeats the Adds of
    /// others: a committer counts as the inviter, and one's own device as consent.
    pub(crate) fn is_unanswered(&self, by: &Committer<'_>) -> bool {
        by.asks && self.record.unconfirmed
    }

    fn build_for(&mut self, draft: &Draft, by: &Committer<'_>) -> Result<Option<StateId>, Error> {
        let draft = Draft { skips_proposed_adds: self.is_unanswered(by), ..draft.clone() };
        self.build_commit(&draft, by.me, by.now_ms)
    }

    /// Builds one commit for the queued intents with these keys, or ends those that are forbidden or done.
    pub(crate) fn commit_intents(&mut self, keys: &[Key], by: &Committer<'_>) -> Result<Built, Error> {
        let rows: Vec<_> = self.intents.queued(keys).cloned().collect();
        let draft = draft_of(&rows);
        if matches!(self, Work::Branching(work) if draft.original.is_some_and(|of| work.is_enforced(&of))) {
            let done = self.intents.keys(|row| keys.contains(&row.key()) && !row.rides_along());
            self.intents.complete(&done, &Committed::NothingToDo, None);
            return Ok(Built::Settled);
        }
        let changes = match self.look(|mls| check(mls, &self.record, &draft, by.me))? {
            Ok(changes) => changes,
            Err(_) if !by.is_current && !self.record.leaving => return Ok(Built::NeedsLog),
            Err(error) => return self.fail_forbidden(&rows, error, by.me).map(|()| Built::Settled),
        };
        if self.forget_unusable_key_packages(&rows, by.crypto)? {
            return Ok(Built::Settled);
        }
        if !draft.role_changes.is_empty()
            && self.look(|mls| mls.own_leaf_node().is_some_and(roles::is_old))?
        {
            // The own leaf has to list the extension before a commit can require it.
            return self.commit_draft(&Draft::of_proposals(true), by);
        }
        // The roster may lack a change that the tree has.
        let changes = changes
            || matches!(self, Work::Branching(work) if work.decisions(&draft, by.me.client_id()).is_ok_and(|acts| !acts.is_empty()));
        if changes && let Some(state) = self.build_for(&draft, by)? {
            self.intents.set_state(keys, State::InCommit(state.0));
            return Ok(Built::Commit { is_again: rows.iter().any(|row| row.attempts > 0 && !row.is_repeat) });
        }
        if !by.is_current && rows.iter().any(|row| row.action.removes().is_some()) {
            return Ok(Built::NeedsLog);
        }
        let done = if changes {
            keys.to_vec()
        } else {
            self.intents.keys(|row| keys.contains(&row.key()) && !row.rides_along())
        };
        self.complete_without_commit(&done);
        Ok(Built::Settled)
    }

    /// Fails the invitations that the roles forbid, before anybody's KeyPackage is taken. Returns `None` if all are allowed.
    pub(crate) fn check_invitations(
        &mut self,
        keys: &[Key],
        by: &Committer<'_>,
    ) -> Result<Option<Built>, Error> {
        let rows: Vec<_> = self.intents.queued(keys).cloned().collect();
        Ok(match self.look(|mls| check(mls, &self.record, &draft_of(&rows), by.me))? {
            Ok(_) => None,
            Err(_) if !by.is_current => Some(Built::NeedsLog),
            Err(error) => Some(self.fail_forbidden(&rows, error, by.me).map(|()| Built::Settled)?),
        })
    }

    /// Carries out the intent to rename the group: the outbox has the name from now on.
    pub(crate) fn rename_if_allowed(
        &mut self,
        key: Key,
        name: &str,
        by: &Committer<'_>,
    ) -> Result<Built, Error> {
        if let Some(roles) = self.look(roles::of)? {
            roles.check(by.me.client_id().as_bytes(), Right::SetPolicy).map_err(roles::refusal)?;
        }
        self.rename(name, by.now_ms);
        self.intents.complete(&[key], &Committed::NothingToDo, None);
        Ok(Built::Settled)
    }

    /// Builds a commit that no intent waits for.
    pub(crate) fn commit_draft(&mut self, draft: &Draft, by: &Committer<'_>) -> Result<Built, Error> {
        Ok(match self.build_for(draft, by)? {
            Some(_) => Built::Commit { is_again: false },
            None => Built::Settled,
        })
    }

    /// These intents have nothing left to do. If that is owed to a branch or to a commit that can be voided, they share its fate.
    pub(crate) fn complete_without_commit(&mut self, keys: &[Key]) {
        let current = if let Work::Branching(work) = self { work.fork.current() } else { None };
        let branch = current.filter(|current| *current != self.record.state_id());
        let mut states = self.intents.rows().iter().rev().map(|row| row.state);
        let voidable = states.find(|state| matches!(state, State::Voidable(_)));
        self.intents.complete(
            keys,
            &Committed::NothingToDo,
            branch.map(|state| State::Provisional(state.0)).or(voidable),
        );
    }

    /// One forbidden intent must not keep the others from being done. If only their sum is forbidden, all fail with `error`.
    fn fail_forbidden(&mut self, rows: &[StoredIntent], error: Error, me: &Identity) -> Result<(), Error> {
        let refusal = |mls: &MlsGroup, row: &StoredIntent| {
            Some((row.key(), check(mls, &self.record, &draft_of([row]), me).err()?))
        };
        let refused: Vec<_> = self.look(|mls| rows.iter().filter_map(|row| refusal(mls, row)).collect())?;
        if refused.is_empty() {
            self.intents.fail(&rows.iter().map(StoredIntent::key).collect::<Vec<_>>(), error);
        }
        for (key, error) in refused {
            self.intents.fail(&[key], error);
        }
        Ok(())
    }

    /// A KeyPackage may have expired, or the group's extensions may have changed, since an invitation was prepared. Returns whether
    /// any has to be prepared again.
    fn forget_unusable_key_packages(
        &mut self,
        rows: &[StoredIntent],
        crypto: &RustCrypto,
    ) -> Result<bool, Error> {
        let requirements = self.look(common::Requirements::of)?;
        let is_unusable = |row: &&StoredIntent| {
            // Validating twice would double the cost of a large invitation.
            let may_be_old =
                !self.intents.is_attended(row) || row.attempts > 0 || row.origin == Origin::Create;
            let Action::Invite(invite) = &row.action else { return false };
            may_be_old
                && invite.leaves.iter().any(|leaf| requirements.validate(crypto, &leaf.invitee).is_err())
        };
        let unusable: Vec<_> = rows.iter().filter(is_unusable).map(StoredIntent::key).collect();
        for key in &unusable {
            if let Some(Action::Invite(invite)) = self.intents.action_mut(*key) {
                invite.leaves.clear();
            }
        }
        Ok(!unusable.is_empty())
    }

    /// Brings the intent to leave one step forward. Returns `None` if this client is alone, and has to close the group instead.
    pub(crate) fn prepare_to_leave(&mut self, key: Key, by: &Committer<'_>) -> Result<Option<Built>, Error> {
        if !self.record.leaving {
            let (me, members) = (by.me.client_id().as_bytes(), self.look(common::identities)?);
            let own = members.iter().filter(|id| person_of(id) == person_of(me) && *id != me);
            let own: Vec<_> = own.map(|id| Action::Remove(Target::Device(MemberId(id.clone())))).collect();
            if !own.is_empty() {
                self.intents.push(key.0, Origin::Upkeep, true, own);
                return Ok(Some(Built::Settled));
            }
            // Other members who are leaving are let go first.
            if let built @ Built::Commit { .. } = self.commit_draft(&Draft::of_proposals(false), by)? {
                return Ok(Some(built));
            }
            // The log may have other members, who have to learn of the leave.
            if members.len() == 1 && !matches!(self, Work::Branching(work) if work.is_on_branch()) {
                return Ok(None);
            }
            self.enqueue_leave()?;
        }
        self.intents.set_state(&[key], State::Proposed);
        Ok(Some(Built::Settled))
    }
}

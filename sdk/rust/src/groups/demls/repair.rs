//! After a branch has lost: first the removals that are owed, then what this client itself did there, then new keys.

use std::collections::BTreeSet;

use group_log::{ClientId, EntryId, StateId, flags::Flags, person::person_of};
use openmls::prelude::{LeafNodeIndex, MlsGroup};

use super::work::BranchWork;
use crate::{
    demls::DemlsGroup,
    error::Error,
    groups::common::{identity::client_id_of, wire_format},
    intents::{Action, Cause, Departed, Removals},
    model::{Committed, MemberId, Roster},
    store::{OwedRemoval, Status, backlogs},
};

/// The removals that are owed in the state that this client acts in, and whom they name. A client that is owed a removal itself, or is
/// leaving, can only wait.
pub(crate) fn owed_removals(work: &BranchWork<'_>, me: &ClientId) -> (Removals, Vec<MemberId>) {
    let owed: Vec<_> = work.fork.owed.iter().map(|owed| owed.member.clone()).collect();
    let is_at_head =
        work.record.status == Status::Active && work.fork.current() == Some(work.record.state_id());
    let removals = if !is_at_head || owed.is_empty() {
        Removals::None
    } else if work.record.leaving || owed.iter().any(|member| member.0 == me.as_bytes()) {
        Removals::Wait
    } else {
        Removals::Make
    };
    (removals, owed)
}

/// A gateway answered that these leaves have to be removed first.
pub(crate) fn owe(work: &mut BranchWork<'_>, leaves: &[u32]) -> Result<(), Error> {
    work.owe(leaves)?;
    let head = work.record.state_id();
    if !work.states.contains(&head) {
        return Ok(());
    }
    let opened = work.open(&head)?;
    let refused = owed_at(&opened, leaves).into_iter().find(|owed| !work.fork.owed.contains(owed));
    refused.map_or(Ok(()), |owed| Err(Error::UnfoundedRemoval { member: hex::encode(owed.member.0) }))
}

impl BranchWork<'_> {
    /// What is owed at the head, as a gateway says. A removal is believed if a commit on the side made it, as far as those were read.
    pub(super) fn owe(&mut self, leaves: &[u32]) -> Result<(), Error> {
        let head = self.record.state_id();
        if !self.states.contains(&head) {
            self.fork.owed.clear();
            return Ok(());
        }
        let opened = self.open(&head)?;
        let dead = self.nodes.values().filter(|node| node.verdict.is_some_and(|verdict| verdict.dead));
        let (read, unread): (Vec<_>, Vec<_>) = dead.partition(|node| node.processed || node.is_own);
        let read: BTreeSet<_> = read.into_iter().map(|node| node.id).collect();
        let all_read = unread.is_empty() && !self.fork.may_owe_unseen;
        let before = &self.fork.owed;
        let founded = |owed: &OwedRemoval| {
            !all_read
                || before.contains(owed)
                || self.fork.has_removal(&read, |member| member == owed.member.0)
        };
        let (owed, unfounded): (Vec<_>, Vec<_>) =
            owed_at(&opened, leaves).into_iter().partition(|owed| founded(owed));
        if !unfounded.is_empty() {
            tracing::warn!("a gateway demands a removal that no branch made; it is not carried out");
        }
        self.fork.owed = owed;
        Ok(())
    }

    /// The other devices of the people who are owed a removal.
    pub(crate) fn siblings_of_owed(&self) -> Result<BTreeSet<Vec<u8>>, Error> {
        let owed: BTreeSet<_> = self.fork.owed.iter().map(|owed| &owed.member.0[..]).collect();
        let people: BTreeSet<_> = owed.iter().map(|id| person_of(id)).collect();
        let head = self.roster(Some(self.record.state_id()))?.unwrap_or_default();
        Ok(head
            .ids()
            .difference(&owed)
            .filter(|id| people.contains(person_of(id)))
            .map(|id| id.to_vec())
            .collect())
    }

    /// Keeps owing what the new head does not carry out.
    pub(super) fn keep_owing(&mut self, head: &DemlsGroup, state: StateId) {
        let mut owed = std::mem::take(&mut self.fork.owed);
        owed.retain(|owed| {
            let there = head.mls().member_at(LeafNodeIndex::new(owed.leaf));
            // A successor under the same name may have taken the leaf.
            there.is_some_and(|member| client_id_of(&member.credential) == owed.member.0)
                && !self.fork.has_removal(&BTreeSet::from([state.into()]), |member| member == owed.member.0)
        });
        self.fork.owed = owed;
    }

    /// Marks the removals of a commit that only repeat those of a lost branch. Older clients do not set the flag.
    pub(super) fn note_repetitions(&mut self, commit: EntryId, parent: &StateId, flags: Flags) {
        let owed = if *parent == self.record.state_id() { self.fork.owed.clone() } else { Vec::new() };
        for removal in self.fork.removals.iter_mut().filter(|removal| removal.commit == commit.0) {
            removal.was_owed = (flags.has(Flags::REPEATS_REMOVALS) && !removal.is_leave)
                || owed.iter().any(|owed| owed.member == removal.member);
        }
    }

    /// The log says that the commit which leads to `state` has lost.
    pub(super) fn repeat_lost(&mut self, state: StateId, is_late: bool) -> Result<(), Error> {
        let lost = self.intents.keys(|intent| intent.provisional_in() == Some(state));
        // Late messages are encrypted again, and may have been written while the member was out.
        if !is_late {
            let undone = self.undone_removals(&lost, &self.record.state_id())?;
            self.intents.complete(&undone, &Committed::NothingToDo, None);
        }
        for key in lost {
            let Some(Action::Invite(invite)) = self.base.intents.action_mut(key).cloned() else { continue };
            // A member that the branch had removed before gets a new leaf, whether or not that removal is made again first.
            let mut replaces = invite.replaces;
            for removal in self.fork.removals.iter().filter(|removal| invite.target.covers(&removal.member.0))
            {
                let removed = StateId(removal.commit);
                replaces |= self.is_dead(&removed)
                    && self.descends(&state, &removed)
                    && !self.was_removed_since(&removal.member.0, &state)?
                    && self
                        .roster(Some(self.record.state_id()))?
                        .is_none_or(|head| head.ids().contains(&removal.member.0[..]));
            }
            if let Some(Action::Invite(invite)) = self.base.intents.action_mut(key) {
                invite.replaces = replaces;
            }
            if let Some(devices) = self.remaining_invitees(state, &invite.target) {
                self.intents.narrow_invitation(key, devices);
            }
        }
        self.intents.repeat(|intent| intent.provisional_in() == Some(state));
        Ok(())
    }

    /// The log has gone on to `head`. Removals on other branches cannot win any more, and hold messages again from now on. Other intents
    /// wait for the entry that says so, since it also says which removals are owed first. So does a removal that its own branch has undone,
    /// because in the log it would withdraw the new invitation.
    pub(super) fn decide_intents(&mut self, head: StateId) -> Result<(), Error> {
        self.intents.confirm_branch(head);
        let lost = self.intents.keys(|intent| {
            intent.action.removes().is_some()
                && intent.provisional_in().is_some_and(|state| !self.descends(&state, &head))
        });
        let undone = self.undone_removals(&lost, &head)?;
        self.intents.repeat(|intent| lost.contains(&intent.key()) && !undone.contains(&intent.key()));
        Ok(())
    }

    /// A commit with these `flags` leads from `before` to `next`, on whichever branch: cancels the invitations that would undo its removals.
    /// Without the flag, only a commit `for_the_log` with public handshakes can make owed ones.
    pub(super) fn cancel_adds(
        &mut self,
        before: &Roster,
        next: &MlsGroup,
        flags: Flags,
        for_the_log: bool,
    ) -> Result<(), Error> {
        let after = Roster::of(next);
        let (before, after) = (before.ids(), after.ids());
        let Some(departed) = Departed::between(&before, &after) else { return Ok(()) };
        let is_public = next.configuration().wire_format_policy() == wire_format(false);
        // A gateway names only the removals that are still owed when this client reads the mark.
        let listed = backlogs::members(self.db, &self.group)?;
        let is_owed = |member: &&[u8]| {
            listed.get(*member) == Some(&true) || self.fork.owed.iter().any(|owed| owed.member.0 == *member)
        };
        let cause = if flags.has(Flags::REPEATS_REMOVALS) {
            Cause::Owed
        } else if for_the_log && is_public && before.difference(&after).any(is_owed) {
            Cause::PossiblyOwed
        } else {
            Cause::Commit
        };
        self.intents.depart(&departed, cause, false);
        Ok(())
    }

    /// A member has proposed to leave `state`. The commit for that may be one for owed removals, which cancels no invitation.
    pub(super) fn cancel_adds_of_leaver(&mut self, state: &MlsGroup, leaver: &[u8]) {
        // The proposal may repeat one on a lost branch, which the invitation has followed.
        let has_left = self.fork.removals.iter().any(|removal| {
            removal.is_leave && removal.member.0 == leaver && !self.is_in_log(&StateId(removal.commit))
        });
        let roster = Roster::of(state);
        let (before, mut after) = (roster.ids(), roster.ids());
        after.remove(leaver);
        if let Some(departed) = Departed::between(&before, &after).filter(|_| !has_left) {
            self.intents.withdraw_repetitions(&departed);
        }
    }

    /// The log has gone from the state `before` to `head`: ends the stored removals that this has made.
    pub(super) fn complete_removals(&mut self, before: StateId, head: StateId) -> Result<(), Error> {
        if self.intents.open().any(|intent| matches!(intent.action, Action::Remove(_) | Action::Invite(_)))
            && let (Some(before), Some(after)) = (self.roster(Some(before))?, self.roster(Some(head))?)
            && let Some(departed) = Departed::between(&before.ids(), &after.ids())
        {
            self.intents.complete_removals(&departed);
            self.intents.revise_repeated_invitations(&departed);
        }
        Ok(())
    }
}

fn owed_at(head: &DemlsGroup, leaves: &[u32]) -> Vec<OwedRemoval> {
    let named = |leaf: &u32| {
        let member = head.mls().member_at(LeafNodeIndex::new(*leaf))?;
        let member = MemberId(client_id_of(&member.credential).to_vec());
        Some(OwedRemoval { leaf: *leaf, member })
    };
    leaves.iter().filter_map(named).collect()
}

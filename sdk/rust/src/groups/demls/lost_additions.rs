//! Additions on a branch that has lost. Any member may repeat one, but only if it has read that commit itself and knows of no later
//! removal: a gateway can prevent a repetition, and cannot cause one.
//!
//! Invariant: an addition that follows the member's removal on its own branch is repeated like any other. The repetition of that removal does
//! not withdraw it, and every other removal does.

use std::collections::BTreeSet;

use group_log::{
    ClientId, EntryId, StateId,
    membership::{LostAddition, NoAccounts, State, may_repeat},
    person::person_of,
};
use openmls::prelude::MlsGroup;

use super::BranchWork;
use crate::{
    error::Error,
    groups::common,
    intents::{Action, Key, Origin, Target},
    limits::MAX_LOST_ADDITIONS,
    model::{MemberId, MemberKey, Roster},
    store::{Addition, Notice, Removal},
};

impl BranchWork<'_> {
    /// The commit of `by` that leads to `state` takes the group from `before` to `next`, and is not in the log.
    pub(super) fn note_additions(
        &mut self,
        state: StateId,
        by: &MemberKey,
        before: &Roster,
        next: &MlsGroup,
    ) {
        let people: BTreeSet<_> = before.keys().map(|key| person_of(&key.member)).collect();
        for invitee in Roster::of(next).since(before).filter(|key| key.member != by.member) {
            let is_new_device = people.contains(person_of(&invitee.member));
            self.fork.additions.push(Addition {
                commit: state.0,
                by: by.clone(),
                invitee: invitee.clone(),
                is_new_device,
            });
        }
        let excess = self.fork.additions.len().saturating_sub(MAX_LOST_ADDITIONS);
        self.fork.additions.drain(..excess);
    }

    /// A mark names these entries.
    pub(super) fn note_lost_additions(&mut self, ids: &[EntryId], me: &ClientId) -> Result<(), Error> {
        let lost: Vec<_> =
            self.fork.additions.iter().filter(|of| self.is_dead(&StateId(of.commit))).cloned().collect();
        if lost.is_empty() {
            return Ok(());
        }
        // The cluster enforces only the removal of a leaf that the branch began with. The other side may have invited the same client.
        let standing = self.removals_not_undone();
        self.note_late_removals(ids, |removal| {
            standing.contains(removal) && lost.iter().any(|of| of.invitee.member == removal.member.0)
        })?;
        let head = self.roster(Some(self.record.state_id()))?.unwrap_or_default();
        for addition in lost.into_iter().filter(|of| ids.contains(&EntryId(of.commit))) {
            let (member, is_own) = (addition.invitee.member.clone(), addition.by.member == me.as_bytes());
            let (is_told, is_second) = (is_own && !addition.is_new_device, self.follows_removal(&addition));
            // The removal of another device leaves this one in the group if the other side has added it too.
            let ends = |of: &&Removal| of.member.0 == member || !head.contains(&addition.invitee);
            let removal = self.removals_after(&addition).find(ends);
            if let Some(removal) = removal {
                let is_known = self.descends(&StateId(removal.commit), &StateId(addition.commit))
                    || (is_second && self.removals_after(&addition).all(|of| of.by.0 == me.as_bytes()));
                self.notices.extend((is_told && !is_known).then_some(Notice::InvitationWithdrawn { member }));
            } else if head.contains(&addition.invitee) && !is_second {
                self.notices.extend(is_told.then_some(Notice::InvitedTwice { member }));
            } else if self.fork.lost_additions.len() < MAX_LOST_ADDITIONS {
                self.fork.lost_additions.retain(|of| of.invitee.member != member);
                self.fork.lost_additions.push(addition);
            }
        }
        Ok(())
    }

    /// Whether it comes after a lost removal of the same client, or after the repetition of one.
    fn follows_removal(&self, addition: &Addition) -> bool {
        self.fork.removals.iter().filter(|removal| removal.member.0 == addition.invitee.member).any(
            |removal| {
                let removed = StateId(removal.commit);
                (removal.was_owed || !self.is_in_log(&removed))
                    && self.descends(&StateId(addition.commit), &removed)
            },
        )
    }

    /// The accepted commits that have brought a removed client back on the same branch.
    pub(super) fn additions_after<'w>(&'w self, removal: &'w Removal) -> impl Iterator<Item = &'w Addition> {
        self.fork.additions.iter().filter(move |addition| {
            let added = StateId(addition.commit);
            addition.invitee.member == removal.member.0
                && addition.commit != removal.commit
                && self.nodes.get(&added).is_some_and(|node| node.processed)
                && self.descends(&added, &StateId(removal.commit))
        })
    }

    /// Unlike `Removal::is_undone`, this also knows of this client's own additions.
    pub(super) fn removals_not_undone(&self) -> Vec<Removal> {
        self.fork
            .removals
            .iter()
            .filter(|removal| self.additions_after(removal).next().is_none())
            .cloned()
            .collect()
    }

    /// Those of these lost intents that have only removed devices which their branch has added again, with the same keys, and by additions
    /// that stand at `head`.
    pub(super) fn undone_removals(&self, lost: &[Key], head: &StateId) -> Result<Vec<Key>, Error> {
        if lost.is_empty() || self.fork.additions.is_empty() {
            return Ok(Vec::new());
        }
        let Some((state, roster)) =
            self.look_if_held(head, |mls| (common::membership_state(mls), Roster::of(mls)))?
        else {
            return Ok(Vec::new());
        };
        let is_undone = |commit: StateId, target: &Target| -> Result<bool, Error> {
            let made = self.fork.removals.iter().filter(|removal| {
                target.covers(&removal.member.0) && self.descends(&commit, &StateId(removal.commit))
            });
            // The other side may have replaced one of the devices since.
            let before = self.nodes.get(&commit).map(|node| self.roster(Some(node.parent)));
            let before = before.transpose()?.flatten().unwrap_or_default();
            let counts = |of: &&Addition| {
                self.descends(&StateId(of.commit), &commit)
                    && (roster.contains(&of.invitee) || before.contains(&of.invitee))
            };
            let undoing: Option<Vec<_>> =
                made.map(|removal| self.additions_after(removal).filter(counts).last()).collect();
            // A device that has been removed again since has a removal of its own to repeat.
            Ok(undoing.is_some_and(|all| {
                all.iter().any(|of| roster.contains(&of.invitee) && self.stands(&state, of))
                    && all.iter().all(|of| self.stands(&state, of) || self.removal_after(of).is_some())
            }))
        };
        let mut undone = Vec::new();
        for intent in self.intents.rows().iter().filter(|intent| lost.contains(&intent.key())) {
            if let (Action::Remove(target), Some(commit)) = (&intent.action, intent.provisional_in())
                && is_undone(commit, target)?
            {
                undone.push(intent.key());
            }
        }
        Ok(undone)
    }

    fn stands(&self, state: &State, addition: &Addition) -> bool {
        let Addition { by, invitee, is_new_device, .. } = addition;
        let (Ok(inviter), Ok(invitee)) =
            (ClientId::new(by.member.clone()), ClientId::new(invitee.member.clone()))
        else {
            return false;
        };
        let (inviter_key, is_withdrawn) =
            (Some(by.signature_key.clone().into()), self.removal_after(addition).is_some());
        let lost =
            LostAddition { inviter, inviter_key, invitee, is_new_device: *is_new_device, is_withdrawn };
        may_repeat(state, &NoAccounts, &lost) == Ok(true)
    }

    /// If a removal has ended some of the additions that this client's lost commit has made for `target`: the devices of the others. That is a
    /// removal later on that branch, or elsewhere by somebody else. The queue cannot tell it from the repetition of an earlier one.
    /// The same if the commit has only brought back a removed device, because the person's other devices need no new leaves, and if a device
    /// that it did not add has been removed since.
    pub(super) fn remaining_invitees(&self, commit: StateId, target: &Target) -> Option<Vec<MemberId>> {
        let is_withdrawn = |addition: &&Addition| {
            self.removals_after(addition).any(|removal| {
                removal.member.0 == addition.invitee.member
                    && (removal.by.0 != addition.by.member
                        || self.descends(&StateId(removal.commit), &commit))
            })
        };
        let (withdrawn, remaining): (Vec<_>, Vec<_>) =
            self.replaced_by(commit, target).partition(|replaced| {
                self.fork.removals.iter().any(|later| {
                    later.member == replaced.member
                        && !later.was_owed
                        && later.commit != commit.0
                        && self.descends(&StateId(later.commit), &commit)
                })
            });
        if !withdrawn.is_empty() {
            return Some(remaining.iter().map(|replaced| replaced.member.clone()).collect());
        }
        let added = self
            .fork
            .additions
            .iter()
            .filter(|of| of.commit == commit.0 && target.covers(&of.invitee.member));
        let (withdrawn, remaining): (Vec<_>, Vec<_>) = added.partition(is_withdrawn);
        let is_of_another_device = |removal: &Removal| {
            target.covers(&removal.member.0)
                && !removal.was_owed
                && !self.descends(&commit, &StateId(removal.commit))
                && remaining.iter().all(|of| of.invitee.member != removal.member.0)
        };
        (!withdrawn.is_empty()
            || (!remaining.is_empty() && self.fork.removals.iter().any(is_of_another_device))
            || remaining.iter().any(|of| of.is_new_device && self.follows_removal(of)))
        .then(|| remaining.iter().map(|of| MemberId(of.invitee.member.clone())).collect())
    }

    /// The user removes a device that this client has added on a branch, with its person. If that branch loses, the invitation is repeated
    /// only for the other devices.
    pub(crate) fn exclude_from_invitations(&mut self, removed: &Target) {
        let Target::Device(device) = removed else { return };
        let mut narrowed = Vec::new();
        for intent in self.intents.rows() {
            let (Action::Invite(invite), Some(commit)) = (&intent.action, intent.provisional_in()) else {
                continue;
            };
            let added =
                self.fork.additions.iter().filter(|of| of.commit == commit.0).map(|of| &of.invitee.member);
            let replaced = self.replaced_by(commit, &invite.target).map(|of| &of.member.0);
            let mut devices: BTreeSet<_> =
                added.chain(replaced).filter(|id| invite.target.covers(id)).collect();
            if devices.remove(&device.0) {
                narrowed.push((intent.key(), Vec::from_iter(devices.into_iter().cloned().map(MemberId))));
            }
        }
        narrowed.into_iter().for_each(|(key, devices)| self.intents.narrow_invitation(key, devices));
    }

    /// Whether one of these removals finds nobody in the current state, although an undecided commit elsewhere has added its target. Without
    /// a commit, nothing tells the members who will repeat that addition.
    pub(crate) fn removes_an_absent_invitee(&self, actions: &[Action]) -> Result<bool, Error> {
        let is_undecided = |of: &&Addition| {
            self.nodes.get(&StateId(of.commit)).is_some_and(|node| node.processed && node.verdict.is_none())
        };
        for action in actions {
            let Action::Remove(target) = action else { continue };
            let mut added = self
                .fork
                .additions
                .iter()
                .filter(|of| target.covers(&of.invitee.member))
                .filter(is_undecided);
            if added.any(|of| self.removal_after(of).is_none())
                && self
                    .roster(self.fork.current())?
                    .is_some_and(|now| now.ids().iter().all(|id| !target.covers(id)))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The devices that an invitation has given new leaves. They keep their keys, so they are not among the additions.
    fn replaced_by<'w>(&'w self, commit: StateId, target: &'w Target) -> impl Iterator<Item = &'w Removal> {
        let removed = self.fork.removals.iter().filter(move |removal| removal.commit == commit.0);
        removed.filter(|removal| removal.is_undone && target.covers(&removal.member.0))
    }

    fn removal_after<'w>(&'w self, addition: &'w Addition) -> Option<&'w Removal> {
        self.removals_after(addition).next()
    }

    /// The removals that end an addition: of the same client later on its branch, or of any device of its person anywhere else. If the client
    /// was a member before, a removal of its person would name it too.
    fn removals_after<'w>(&'w self, addition: &'w Addition) -> impl Iterator<Item = &'w Removal> {
        let (added, invitee) = (StateId(addition.commit), &addition.invitee.member);
        let is_second = self.follows_removal(addition);
        self.fork.removals.iter().filter(move |removal| {
            let removed = StateId(removal.commit);
            person_of(&removal.member.0) == person_of(invitee)
                && !removal.was_owed
                && !self.descends(&added, &removed)
                && (removal.member.0 == *invitee || !(is_second || self.descends(&removed, &added)))
        })
    }

    /// Forgets those that the new `head` has made, or that a removal has ended.
    pub(super) fn forget_lost_additions(&mut self, head: &MlsGroup) {
        if !self.fork.lost_additions.is_empty() {
            let (mut lost, roster) = (std::mem::take(&mut self.fork.lost_additions), Roster::of(head));
            lost.retain(|addition| {
                !roster.contains(&addition.invitee) && self.removal_after(addition).is_none()
            });
            self.fork.lost_additions = lost;
        }
    }

    /// Whether to ask the gateway about lost additions now. An invitee's own invitations follow once it is in.
    pub(crate) fn has_lost_additions(&self) -> bool {
        !self.fork.lost_additions.is_empty()
            && !self.intents.open().any(|intent| matches!(intent.action, Action::Invite(_)))
    }

    /// The devices that have taken the place of a member whose removal is owed.
    pub(crate) fn lost_successors(&self) -> Vec<MemberId> {
        let is_owed =
            |client| self.fork.owed.iter().any(|owed| person_of(&owed.member.0) == person_of(client));
        let lost =
            self.fork.lost_additions.iter().filter(|of| of.is_new_device && self.removal_after(of).is_none());
        lost.filter(|of| is_owed(&of.invitee.member)).map(|of| MemberId(of.invitee.member.clone())).collect()
    }

    /// The people who are owed a removal that this client has not read itself.
    pub(crate) fn owed_unread(&self) -> BTreeSet<Vec<u8>> {
        let people = self.fork.owed.iter().map(|owed| person_of(&owed.member.0));
        people
            .filter(|person| self.fork.removals.iter().all(|of| person_of(&of.member.0) != *person))
            .map(<[u8]>::to_vec)
            .collect()
    }

    /// Invites those again that both the gateway and this client find `repeatable`. If there are none, all that were `asked` about end.
    pub(crate) fn repeat_additions(
        &mut self,
        asked: &[MemberId],
        repeatable: &[MemberId],
    ) -> Result<(), Error> {
        let (state, roster) = self.look(|mls| (common::membership_state(mls), Roster::of(mls)))?;
        // The log may have overruled the removal that came before it.
        let is_needed = |of: &&Addition| !roster.contains(&of.invitee) && self.stands(&state, of);
        let standing =
            self.fork.lost_additions.iter().filter(is_needed).map(|of| MemberId(of.invitee.member.clone()));
        let again: Vec<_> = standing.filter(|id| repeatable.contains(id)).collect();
        let ended = if again.is_empty() { asked } else { &again };
        self.fork.lost_additions.retain(|of| ended.iter().all(|id| id.0 != of.invitee.member));
        if !again.is_empty() {
            let invitations = again.into_iter().map(|id| Action::invite(Target::Device(id), false));
            self.push_intents(Origin::Upkeep, false, invitations.collect());
        }
        Ok(())
    }
}

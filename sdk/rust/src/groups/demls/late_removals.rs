//! Removals that the log has recorded as `Late`. The cluster does not enforce those, so a member that has read one sends nothing until it is
//! made again: its messages from that branch were not written for the removed member.

use group_log::{ClientId, EntryId, StateId, person::person_of};
use openmls::prelude::MlsGroup;

use super::work::BranchWork;
use crate::{
    error::Error,
    groups::common::roles,
    intents::{Action, Origin, Removals, Target},
    model::{Intent, MemberId, Roster},
    store::{Removal, Status, branch_entries::KnownEntry},
};

/// What this client has to do about late removals before it sends, and whom they name. If the roles do not let it remove them, it waits for
/// a member who may.
pub(crate) fn late_removals(work: &BranchWork<'_>, me: &[u8]) -> Result<(Removals, Vec<MemberId>), Error> {
    if work.record.status != Status::Active || work.record.leaving {
        return Ok((Removals::None, Vec::new()));
    }
    let otherwise = if work.awaits_removal()? { Removals::Wait } else { Removals::None };
    if work.fork.late_removals.is_empty() {
        return Ok((otherwise, Vec::new()));
    }
    let opened = work.open(&work.active()?)?;
    let due: Vec<_> = work
        .fork
        .late_removals
        .iter()
        .filter(|late| work.is_due(opened.mls(), &late.by, &late.member))
        .collect();
    let remove: Vec<_> = due.iter().map(|late| late.member.clone()).filter(|member| member.0 != me).collect();
    let intent = Intent { remove, ..Intent::default() };
    let removals = match roles::check(opened.mls(), &work.record, &intent, me) {
        _ if intent.remove.is_empty() => otherwise,
        Ok(()) => Removals::Make,
        Err(_) => Removals::Wait,
    };
    Ok((removals, intent.remove))
}

impl BranchWork<'_> {
    /// A mark names these entries, and the cluster does not enforce their removals of such members.
    pub(super) fn note_late_removals(
        &mut self,
        ids: &[EntryId],
        is_meant: impl Fn(&Removal) -> bool,
    ) -> Result<(), Error> {
        self.fork.keep_late_removals(ids, is_meant);
        let head = self.record.state_id();
        if !self.fork.late_removals.is_empty() && self.states.contains(&head) {
            let opened = self.open(&head)?;
            self.forget_late_removals(opened.mls());
        }
        Ok(())
    }

    /// The removals in these lost commits that the cluster does not enforce although they stand. It compares leaves, and either member may
    /// have got a new one.
    pub(super) fn unowed_removals(&self, ids: &[EntryId]) -> Result<Vec<Removal>, Error> {
        let mut unowed = Vec::new();
        for removal in self.fork.removals.iter().filter(|removal| ids.contains(&EntryId(removal.commit))) {
            let Some(node) = self.nodes.get(&StateId(removal.commit)) else { continue };
            if !self.record.has_unverified_leaves()
                && !self.fork.owed.iter().any(|owed| owed.member == removal.member)
                && !self.was_removed_since(&removal.by.0, &node.parent)?
                && !self.was_removed_since(&removal.member.0, &node.parent)?
            {
                unowed.push(removal.clone());
            }
        }
        Ok(unowed)
    }

    /// Whether the log has removed `member` since the branch of `lost` forks, but only to repeat what a branch did.
    pub(super) fn is_only_repeated_since(&self, member: &MemberId, lost: &Removal) -> bool {
        let lost = StateId(lost.commit);
        let since = self.fork.removals.iter().filter(|of| {
            of.member == *member
                && self.is_in_log(&StateId(of.commit))
                && !self.descends(&lost, &StateId(of.commit))
        });
        since.map(|of| of.was_owed).min() == Some(true)
    }

    /// The log has repeated an earlier removal of a member, and then the addition that followed. That does not undo a removal which the log
    /// did not have yet: one on a branch that it has left behind, or among the entries that are `marked` now.
    pub(super) fn note_overtaken_removals(
        &mut self,
        head: &StateId,
        marked: &[EntryId],
        me: &ClientId,
    ) -> Result<(), Error> {
        let is_overtaken = |removal: &&Removal| {
            let commit = StateId(removal.commit);
            let is_new =
                |node: &KnownEntry| (node.processed && node.verdict.is_none()) || marked.contains(&node.id);
            !(removal.was_owed || removal.is_undone)
                && self.nodes.get(&commit).is_some_and(is_new)
                && !self.descends(&commit, head)
                && self.is_only_repeated_since(&removal.member, removal)
                && self.additions_after(removal).next().is_none()
        };
        let overtaken: Vec<_> = self.fork.removals.iter().filter(is_overtaken).cloned().collect();
        if overtaken.is_empty() || !self.states.contains(head) {
            return Ok(());
        }
        let opened = self.open(head)?;
        let (roster, me) = (Roster::of(opened.mls()), MemberId(me.as_bytes().to_vec()));
        for removal in overtaken {
            let (commit, person) = (StateId(removal.commit), person_of(&removal.member.0));
            // Anybody may have committed a member's own proposal. The new leaf takes the right to remove.
            let by = if removal.is_leave { &me } else { &removal.by };
            if person_of(&by.0) != person && self.was_removed_since(&by.0, &commit)? {
                continue;
            }
            // The person may have brought in other devices meanwhile.
            let is_whole = self
                .roster(Some(commit))?
                .is_some_and(|after| after.ids().iter().all(|id| person_of(id) != person))
                && !self.fork.additions.iter().any(|of| {
                    person_of(&of.invitee.member) == person && self.descends(&StateId(of.commit), &commit)
                });
            let devices = roster
                .ids()
                .into_iter()
                .filter(|id| *id == removal.member.0 || (is_whole && person_of(id) == person));
            for member in devices.map(|id| MemberId(id.to_vec())).filter(|member| *member != me) {
                let is_known =
                    self.fork.late_removals.iter().any(|late| late.by == *by && late.member == member);
                if !is_known && self.is_due(opened.mls(), by, &member) {
                    if *by == me {
                        self.push_intents(
                            Origin::Upkeep,
                            false,
                            vec![Action::Remove(Target::Device(member.clone()))],
                        );
                    }
                    self.fork.late_removals.push(Removal { by: by.clone(), member, ..removal.clone() });
                }
            }
        }
        Ok(())
    }

    /// This client has left the branch that ends in `from`. The log does not have it yet, and may record it as late.
    pub(super) fn note_removals_left_behind(&mut self, from: &StateId) {
        let is_undecided = |state: &StateId| self.nodes.get(state).is_some_and(|node| node.verdict.is_none());
        let commits: Vec<EntryId> = self.line(from).filter(is_undecided).map(Into::into).collect();
        let standing = self.removals_not_undone();
        self.fork.keep_late_removals(&commits, |removal| standing.contains(removal));
    }

    /// Forgets those that are not due at the new `head`, so that a member who is invited again later stays.
    pub(super) fn forget_late_removals(&mut self, head: &MlsGroup) {
        let mut late = std::mem::take(&mut self.fork.late_removals);
        late.retain(|late| self.is_due(head, &late.by, &late.member));
        self.fork.late_removals = late;
    }

    /// As with owed removals, one counts only while its author is a member and could make it.
    pub(super) fn is_due(&self, state: &MlsGroup, by: &MemberId, member: &MemberId) -> bool {
        let (roster, intent) =
            (Roster::of(state), Intent { remove: vec![member.clone()], ..Intent::default() });
        let members = roster.ids();
        members.contains(&by.0[..])
            && members.contains(&member.0[..])
            && roles::check(state, &self.record, &intent, &by.0).is_ok()
    }
}

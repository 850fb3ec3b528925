//! Removals that the log has recorded as `Late`. The cluster does not enforce those, so a member that has read one sends nothing until it is
//! made again: its messages from that branch were not written for the removed member.

use group_log::{EntryId, StateId};
use openmls::prelude::MlsGroup;

use super::work::BranchWork;
use crate::{
    error::Error,
    groups::common::roles,
    intents::Removals,
    model::{Intent, MemberId, Roster},
    store::{Removal, Status},
};

/// What this client has to do about late removals before it sends, and whom they name. If the roles do not let it remove them, it waits for
/// a member who may.
pub(crate) fn late_removals(work: &BranchWork<'_>, me: &[u8]) -> Result<(Removals, Vec<MemberId>), Error> {
    if work.record.status != Status::Active || work.record.leaving || work.fork.late_removals.is_empty() {
        return Ok((Removals::None, Vec::new()));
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
        _ if intent.remove.is_empty() => Removals::None,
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

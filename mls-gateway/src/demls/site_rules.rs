//! Applies the rules of a site to a new entry, with the ratchet trees that those rules do not see.

use std::collections::BTreeSet;

use group_log::{
    Content, EntryId,
    fork::{BranchEntry, SiteRefusal, SiteRules},
    merge::Device,
};

use super::{
    GroupError,
    group::{Core, Group},
};
use crate::store::StoreError;

impl Group {
    pub(super) async fn admit_at_site(&self, core: &Core, entry: &BranchEntry) -> Result<(), GroupError> {
        let rules = SiteRules::new(core.last_removal_epoch, self.keeping.branch_commits);
        let mut undone = BTreeSet::new();
        // Each round excepts another commit of the tree.
        loop {
            let admitted = rules.admit_except(&core.tree, &self.rows, core.promise.position, entry, &undone);
            match admitted.map_err(StoreError::from)? {
                Ok(()) => return Ok(()),
                Err(SiteRefusal::RemovalPending { commit }) if self.may_pass(core, commit, entry).await? => {
                    undone.insert(commit);
                }
                Err(SiteRefusal::Branch(refusal)) => return Err(refusal.into()),
                Err(refusal) => return Err(GroupError::Site(refusal)),
            }
        }
    }

    /// Whether the roster awaits each device that `removal` takes out and that the entry's state still has, because it was invited again or
    /// the removal is refused. Messages of those devices do wait: the log would place them behind the owed removal, where they do not count.
    async fn may_pass(&self, core: &Core, removal: EntryId, entry: &BranchEntry) -> Result<bool, StoreError> {
        let state = entry.parent;
        let (Some(removal), Some(leaves), Some(roster)) =
            (core.tree.get(&removal), self.rows.leaves(&state)?, self.roster_in(core).await?)
        else {
            return Ok(false);
        };
        let Some(view) = self.with_states(move |states| states.view(&state, None)).await? else {
            return Ok(false);
        };
        let writer = Some(&entry.author).filter(|_| matches!(entry.content, Content::Application { .. }));
        let is_awaited = |index| {
            let leaf = view.leaves.get(index).filter(|leaf| leaf.client.as_ref() != writer);
            let device = leaf.and_then(|leaf| Some(Device::with_key(leaf.client.clone()?, &leaf.key)));
            device.is_some_and(|device| roster.awaited().contains(&device))
        };
        Ok(leaves.indices(&removal.facts.removes).iter().all(is_awaited))
    }
}

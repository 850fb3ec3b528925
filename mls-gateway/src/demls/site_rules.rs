//! Applies the rules of a site to a new entry, with the ratchet trees that those rules do not see.

use std::collections::BTreeSet;

use group_log::{
    EntryId, StateId,
    fork::{BranchEntry, BranchRefusal, SiteRefusal, SiteRules},
    merge::Device,
};

use super::{
    GroupError,
    group::{Core, Group},
};
use crate::store::StoreError;

impl Group {
    pub(super) async fn admit_at_site(&self, core: &Core, entry: &BranchEntry) -> Result<(), GroupError> {
        let mut rules = SiteRules::new(core.last_removal_epoch, self.keeping.branch_commits);
        let mut undone = BTreeSet::new();
        // Each round excepts another commit of the tree, or those of the log.
        loop {
            let admitted = rules.admit_except(&core.tree, &self.rows, core.promise.position, entry, &undone);
            match admitted.map_err(StoreError::from)? {
                Ok(()) => return Ok(()),
                Err(SiteRefusal::RemovalPending { commit }) if self.may_pass(core, commit, entry).await? => {
                    undone.insert(commit);
                }
                Err(SiteRefusal::Branch(BranchRefusal::BelowPromise { .. }))
                    if rules.last_removal_epoch > 0 && self.has_only_members(core, entry.parent).await? =>
                {
                    rules.last_removal_epoch = 0;
                }
                Err(SiteRefusal::Branch(refusal)) => return Err(refusal.into()),
                Err(refusal) => return Err(GroupError::Site(refusal)),
            }
        }
    }

    /// Whether a state of a branch has no leaf that the log has removed. A member of only that branch cannot send anywhere else.
    async fn has_only_members(&self, core: &Core, state: StateId) -> Result<bool, StoreError> {
        let Some(roster) = self.roster_in(core).await?.filter(|_| core.tree.get(&state.into()).is_some())
        else {
            return Ok(false);
        };
        let tree = self.with_states(move |states| states.tree(&state)).await?;
        let in_log: BTreeSet<_> = roster.tree().devices.iter().collect();
        let is_member =
            |of: &Device| roster.awaited().contains(of) || (in_log.contains(of) && !roster.excludes(of));
        Ok(tree.is_some_and(|tree| tree.devices.iter().all(is_member)))
    }

    /// Whether the roster awaits each device that `removal` takes out and that the entry's state still has, because it was invited again or
    /// the removal is refused.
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
        let is_awaited = |index| {
            let leaf = view.leaves.get(index);
            let device = leaf.and_then(|leaf| Some(Device::with_key(leaf.client.clone()?, &leaf.key)));
            device.is_some_and(|device| roster.awaited().contains(&device))
        };
        Ok(leaves.indices(&removal.facts.removes).iter().all(is_awaited))
    }
}

//! Applies the rules of a site to a new entry, with the ratchet trees that those rules do not see.

use std::collections::{BTreeMap, BTreeSet};

use group_log::{
    Content, EntryId, StateId,
    fork::{BranchEntry, BranchTree, SiteRefusal, SiteRules},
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
                Err(SiteRefusal::RemovalPending { commit })
                    if self.may_pass(&core.tree, commit, entry).await? =>
                {
                    undone.insert(commit);
                }
                Err(SiteRefusal::Branch(refusal)) => return Err(refusal.into()),
                Err(refusal) => return Err(GroupError::Site(refusal)),
            }
        }
    }

    /// Whether each device that `removal` takes out, and that the entry's state still has, is back with the same key at the end of the
    /// removal's branch, invited by a member of that state. Clients leave such a removal to the cluster, so messages would wait for the line.
    /// Those of the removed devices do wait: the log would place them behind the repeated removal, where they do not count.
    async fn may_pass(
        &self,
        tree: &BranchTree,
        removal: EntryId,
        entry: &BranchEntry,
    ) -> Result<bool, StoreError> {
        let state = entry.parent;
        let (Some(first), Some(leaves)) = (tree.get(&removal), self.rows.leaves(&state)?) else {
            return Ok(false);
        };
        let mut children: BTreeMap<StateId, Vec<_>> = BTreeMap::new();
        tree.commits().for_each(|(id, commit)| children.entry(commit.parent).or_default().push((id, commit)));
        let (mut end, mut branch) = (removal.as_state(), vec![first]);
        while let Some(next) = children.remove(&end) {
            let [(id, commit)] = next[..] else { return Ok(false) };
            end = id.as_state();
            branch.push(commit);
        }
        let views = self.with_states(move |states| {
            Ok::<_, StoreError>(states.view(&state, None)?.zip(states.view(&end, None)?))
        });
        let Some((here, there)) = views.await? else { return Ok(false) };
        let members: BTreeSet<_> = here.leaves.values().filter_map(|leaf| leaf.client.as_ref()).collect();
        let mut invited = BTreeSet::new();
        for entry in branch.into_iter().filter(|entry| members.contains(&entry.author)) {
            if let Content::Commit(commit) = &entry.content {
                invited.extend(commit.recipients.iter().map(|to| Some(&to.client_id)));
            }
        }
        let back = there.leaves.values().filter(|leaf| invited.contains(&leaf.client.as_ref()));
        let back: BTreeSet<_> = back.map(|leaf| (&leaf.client, &leaf.key)).collect();
        let writer = Some(&entry.author).filter(|_| matches!(entry.content, Content::Application { .. }));
        let is_back = |index| {
            here.leaves.get(index).is_some_and(|leaf| {
                back.contains(&(&leaf.client, &leaf.key)) && leaf.client.as_ref() != writer
            })
        };
        Ok(leaves.indices(&first.facts.removes).iter().all(is_back))
    }
}

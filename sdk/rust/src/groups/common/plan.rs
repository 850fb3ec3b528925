//! What a commit will do in the state that it is made in, whatever kind of group it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use demls::public_keys::has_valid_keys;
use group_log::{
    EntryId,
    flags::Flags,
    merge::{Device, Replica},
    roles::{Role, Roles},
};
use openmls::prelude::{
    CommitBuilder, CreateCommitError, Extensions, GroupContext, Initial, KeyPackage, LeafNodeIndex,
    LeafNodeParameters, MlsGroup, Proposal, QueuedProposal, Sender,
};
use openmls_traits::crypto::OpenMlsCrypto;

use super::{
    identity::{FETCHES_TREES, Identity, ROLES, capabilities, client_id_of},
    key_package::Requirements,
    leaves::{device_of, former_leaves, identities, members, proposed_for_removal},
    membership::Commit,
    roles,
};
use crate::{
    error::Error,
    limits::{MAX_INTENT_MEMBERS, PROPOSAL_TRIALS, TREE_APART_MEMBERS},
    model::{Intent, MemberId, RoleChange},
    store::{GroupRecord, OwedRemoval, Recipient},
};

/// What a commit is asked to do.
#[derive(Debug, Clone, Default)]
pub(crate) struct Draft {
    pub(crate) intent: Intent,
    pub(crate) role_changes: Vec<RoleChange>,
    /// Leaves that the service says must go, whatever the roles say. The commit removes them.
    pub(crate) due: BTreeSet<LeafNodeIndex>,
    /// The due leaves that an earlier commit has removed.
    pub(crate) repeated: BTreeSet<LeafNodeIndex>,
    pub(crate) removes_former_leaves: bool,
    /// The Adds that other members have proposed are left out.
    pub(crate) skips_proposed_adds: bool,
    /// It carries out intents. In a DeMLS group, the commit states them.
    pub(crate) is_decision: bool,
    /// The user has just asked for all of it, so none of it repeats an earlier decision.
    pub(crate) is_new: bool,
    /// The commit on a branch that has made all of its changes already.
    pub(crate) original: Option<EntryId>,
    /// The roster that it moves the tree towards. With `intent.update`, the commit also sets its roles.
    pub(crate) repairs: Option<Arc<Replica>>,
}

impl Draft {
    pub(crate) fn removing(remove: Vec<MemberId>) -> Self {
        Draft { intent: Intent { remove, ..Intent::default() }, ..Draft::default() }
    }

    /// Commits the proposals of other members. `update`: there is a commit even if none of them is fit for it.
    pub(crate) fn of_proposals(update: bool) -> Self {
        Draft { intent: Intent { update, proposals: true, ..Intent::default() }, ..Draft::default() }
    }
}

/// A commit that is about to be made.
pub(crate) struct Plan {
    /// What is left of the intent.
    pub(crate) rest: Intent,
    /// Leaves, and whose they are.
    pub(crate) removed: BTreeMap<LeafNodeIndex, Vec<u8>>,
    added: Vec<KeyPackage>,
    recipients: Vec<Recipient>,
    /// The roles after it, if it changes them on request.
    wanted: Option<Roles>,
    due: BTreeSet<LeafNodeIndex>,
    owed: Vec<OwedRemoval>,
    repairs: Option<Arc<Replica>>,
    /// For a leaf that does not say yet that this client knows roles.
    leaf: Option<LeafNodeParameters>,
}

/// References of proposals that wait.
pub(crate) type Refs = BTreeSet<Vec<u8>>;

impl Plan {
    /// Plans what is left of `draft`; `None` if there is nothing left to do.
    pub(crate) fn make(
        crypto: &impl OpenMlsCrypto,
        mls: &MlsGroup,
        record: &GroupRecord,
        draft: &Draft,
        me: &Identity,
    ) -> Result<Option<Plan>, Error> {
        let Draft { intent, role_changes, due, removes_former_leaves, .. } = draft;
        intent.check(record.leaving && draft.repairs.is_none(), me.client_id())?;
        let own = me.client_id().as_bytes();
        let wanted = (!role_changes.is_empty()).then(|| roles::changed(roles::of(mls), role_changes, own));
        let mut intent = intent.clone();
        intent
            .remove
            .extend(wanted.iter().flat_map(|roles| roles.holders(Role::Banned)).map(MemberId::all_devices));
        let rest = intent.rest(&identities(mls));
        let mut removed: BTreeMap<_, _> = {
            let is_removed = rest.removes();
            members(mls).into_iter().filter(|(_, id)| is_removed(id)).collect()
        };
        if *removes_former_leaves {
            removed.extend(former_leaves(mls, own).into_iter().map(|leaf| (leaf, own.to_vec())));
        }
        let proposed = proposed_for_removal(mls);
        if !due.is_subset(&proposed) {
            let unproposed =
                members(mls).into_iter().filter(|(leaf, _)| due.contains(leaf) && !proposed.contains(leaf));
            removed.extend(unproposed.take(MAX_INTENT_MEMBERS));
        }
        let proposals = (intent.proposals || !due.is_disjoint(&proposed))
            && mls.pending_proposals().any(|queued| is_for_us(mls, queued, draft));
        if rest.is_done() && removed.is_empty() && !proposals {
            return Ok(None);
        }
        let (mut added, mut recipients) = (Vec::new(), Vec::new());
        let requirements = Requirements::of(mls);
        for invitee in &rest.add {
            let (key_package, recipient) = requirements.validate(crypto, invitee)?;
            added.push(key_package);
            recipients.push(recipient);
        }
        let knows_roles =
            mls.own_leaf_node().is_none_or(|leaf| leaf.capabilities().extensions().contains(&ROLES));
        let leaf = (!knows_roles).then(|| {
            LeafNodeParameters::builder().with_capabilities(capabilities(mls.ciphersuite())).build()
        });
        Ok(Some(Plan {
            rest,
            removed,
            added,
            recipients,
            wanted,
            due: due.clone(),
            owed: roles::owed(record).to_vec(),
            repairs: draft.repairs.clone(),
            leaf,
        }))
    }

    /// Decides about the commit that leaves these proposals out, as a gateway will. Returns the extensions that it has to set.
    pub(crate) fn judge(
        &self,
        mls: &MlsGroup,
        left_out: &Refs,
    ) -> Result<Option<Extensions<GroupContext>>, Error> {
        if self.wanted.is_none()
            && self.repairs.is_none()
            && roles::of(mls).is_none()
            && mls.pending_proposals().all(is_removal)
        {
            return Ok(None);
        }
        let mut commit = Commit::by(mls, mls.own_leaf_index(), &self.owed);
        commit.mark_due(self.due.iter().copied());
        mls.pending_proposals()
            .filter(|queued| is_taken(queued, left_out))
            .for_each(|queued| commit.push(queued));
        commit.propose(self.removed.keys().copied(), self.rest.add.iter().map(|add| &add.client_id.0[..]));
        self.repairs.iter().for_each(|roster| commit.repair_towards(Arc::clone(roster)));
        let repaired = self.rest.update.then(|| commit.repaired_roles()).flatten();
        let next = commit.finish(self.wanted.as_ref().or(repaired.as_ref())).map_err(roles::refusal)?;
        next.map(|next| roles::extensions_with(mls, &next)).transpose()
    }

    pub(crate) fn bans(&self, member: &[u8]) -> bool {
        self.wanted.as_ref().is_some_and(|roles| roles.role(member) == Role::Banned)
    }

    /// Says so if the commit removes members whom anybody may remove.
    pub(crate) fn flags(&self, mls: &MlsGroup) -> Flags {
        let may_go = |leaf: &LeafNodeIndex| self.due.contains(leaf) || self.is_owed(leaf);
        let is_said = self.removed.keys().any(may_go) && roles::of(mls).is_some();
        if is_said { Flags::REMOVES_GONE } else { Flags::default() }
    }

    fn is_owed(&self, leaf: &LeafNodeIndex) -> bool {
        self.owed.iter().any(|owed| owed.leaf == leaf.u32())
    }

    pub(crate) fn added_devices(&self) -> impl Iterator<Item = Device> {
        let leaves = self.added.iter().map(KeyPackage::leaf_node);
        leaves.filter_map(|leaf| device_of(client_id_of(leaf.credential()), leaf.signature_key().as_slice()))
    }

    /// Puts the own proposals into a commit.
    pub(crate) fn propose<'a>(
        &self,
        builder: CommitBuilder<'a, Initial>,
        extensions: Option<Extensions<GroupContext>>,
    ) -> Result<CommitBuilder<'a, Initial>, CreateCommitError> {
        let builder = builder
            .propose_adds(self.added.iter().cloned())
            .propose_removals(self.removed.keys().copied())
            .leaf_node_parameters(self.leaf.clone().unwrap_or_default());
        match extensions {
            Some(extensions) => builder.propose_group_context_extensions(extensions),
            None => Ok(builder),
        }
    }

    /// Whether the commit would do anything if none of the proposals that wait were in it.
    pub(crate) fn stands_alone(&self) -> bool {
        !self.rest.is_done() || !self.removed.is_empty()
    }

    /// Whether the Welcome leaves the ratchet tree out: that is worth it, and everybody whom it is for fetches trees.
    pub(crate) fn has_tree_apart(&self, mls: &MlsGroup) -> bool {
        let fetches =
            |added: &KeyPackage| added.leaf_node().capabilities().extensions().contains(&FETCHES_TREES);
        !self.added.is_empty()
            && mls.treesync().full_leaves().count() + self.added.len() >= TREE_APART_MEMBERS
            && self.added.iter().all(fetches)
            && !mls.pending_proposals().any(|queued| matches!(queued.proposal(), Proposal::Add(_)))
    }

    /// Whom the Welcome is for: also those whom others have proposed to add.
    pub(crate) fn recipients(
        &self,
        crypto: &impl OpenMlsCrypto,
        mls: &MlsGroup,
        left_out: &Refs,
    ) -> Result<Vec<Recipient>, Error> {
        let mut recipients = self.recipients.clone();
        for queued in mls.pending_proposals().filter(|queued| is_taken(queued, left_out)) {
            let Proposal::Add(add) = queued.proposal() else { continue };
            let key_package = add.key_package();
            let reference =
                key_package.hash_ref(crypto).map_err(|e| Error::mls("referring to a KeyPackage", e))?;
            recipients.push(Recipient {
                client_id: client_id_of(key_package.leaf_node().credential()).to_vec(),
                key_package_ref: reference.as_slice().to_vec(),
            });
        }
        Ok(recipients)
    }
}

/// Proposals of members are committed; those of outsiders and those with an invalid key are not, and nobody can commit its own
/// removal.
fn is_for_us(mls: &MlsGroup, queued: &QueuedProposal, draft: &Draft) -> bool {
    let own = mls.own_leaf_index();
    matches!(queued.sender(), Sender::Member(_))
        && !(draft.skips_proposed_adds && matches!(queued.proposal(), Proposal::Add(_)))
        && has_valid_keys(mls.ciphersuite(), queued.proposal())
        && !matches!(queued.proposal(), Proposal::Remove(remove) if remove.removed() == own)
}

pub(crate) fn is_removal(queued: &QueuedProposal) -> bool {
    matches!(queued.proposal(), Proposal::Remove(_) | Proposal::SelfRemove)
}

/// Whether a proposal is in the commit that leaves these out.
pub(crate) fn is_taken(queued: &QueuedProposal, left_out: &Refs) -> bool {
    !left_out.contains(queued.proposal_reference_ref().as_slice())
}

/// Proposals that wait to be committed.
pub(crate) struct Waiting {
    /// Those that this client may commit.
    ours: Vec<Vec<u8>>,
    others: Refs,
}

impl Waiting {
    pub(crate) fn in_group(mls: &MlsGroup, record: &GroupRecord, draft: &Draft) -> Self {
        let only_removals = record.proposals_refused_in == Some(mls.epoch().as_u64());
        let (ours, others): (Vec<_>, Vec<_>) = mls
            .pending_proposals()
            .partition(|queued| is_for_us(mls, queued, draft) && (!only_removals || is_removal(queued)));
        let reference = |queued: &QueuedProposal| queued.proposal_reference_ref().as_slice().to_vec();
        Waiting {
            ours: ours.into_iter().map(reference).collect(),
            others: others.into_iter().map(reference).collect(),
        }
    }

    /// What stays out of a commit: what is not for this client to commit, and what would make the commit invalid. A proposal that cannot
    /// be carried out must not be in the way of everybody. `works` tries a commit without these.
    pub(crate) fn leave_out(self, mut works: impl FnMut(&Refs) -> bool) -> Refs {
        if self.ours.is_empty() {
            return self.others;
        }
        let all = |harmful: &Refs| self.others.union(harmful).cloned().collect();
        all(&fewest(&self.ours, PROPOSAL_TRIALS, |harmful| works(&all(harmful))))
    }
}

/// Few of the items: those without which it works. After `trials` attempts, what was not tried is among them.
fn fewest<T: Ord + Clone>(
    items: &[T],
    mut trials: usize,
    mut works: impl FnMut(&BTreeSet<T>) -> bool,
) -> BTreeSet<T> {
    let mut left_out: BTreeSet<T> = items.iter().cloned().collect();
    let mut parts = vec![items];
    while let Some(part) = parts.pop() {
        if trials == 0 {
            break;
        }
        trials -= 1;
        let without: BTreeSet<T> = left_out.iter().filter(|item| !part.contains(item)).cloned().collect();
        if works(&without) {
            left_out = without;
        } else if part.len() > 1 {
            let (first, second) = part.split_at(part.len() / 2);
            parts.extend([second, first]);
        }
    }
    left_out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_does_harm_is_left_out() {
        let items: Vec<u32> = (0..40).collect();
        let harmful: BTreeSet<u32> = [3, 17, 39].into();
        let mut trials = 0;
        let found = fewest(&items, 1000, |left_out| {
            trials += 1;
            harmful.is_subset(left_out)
        });
        assert_eq!(found, harmful);
        assert!(trials < 40, "{trials}");
        assert!(fewest(&items, 1000, |_| true).is_empty());
    }

    #[test]
    fn of_two_that_exclude_one_another_one_stays() {
        let found = fewest(&[1, 2, 3], 1000, |left_out| left_out.contains(&1) || left_out.contains(&3));
        assert_eq!(found.len(), 1);
    }

    #[test]
    fn trials_are_bounded_and_what_was_not_tried_stays_out() {
        let items: Vec<u32> = (0..1000).collect();
        let mut trials = 0;
        let found = fewest(&items, 10, |left_out| {
            trials += 1;
            left_out.contains(&999)
        });
        assert_eq!(trials, 10);
        assert!(found.contains(&999));
    }
}

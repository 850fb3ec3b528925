//! What a gateway can tell about a handshake that it cannot verify.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use group_log::{
    ClientId,
    membership::{Act, Effect, Evidence, Leaf, Origin, Proposal, Proposer},
};

use super::{GroupInfoIn, Outline, effect::new_leaf};

/// The evidence of a message that cannot be held against any state.
pub(crate) fn without_state(message: &[u8], group_info: Option<&GroupInfoIn>) -> Evidence {
    let claim = group_info.and_then(|info| info.members.clone());
    match Outline::of(message) {
        Some(outline) => Evidence::Unchecked { claim, removes_at_most: outline.removes_at_most() },
        None => Evidence::Private(claim),
    }
}

/// The signer's leaf, if no other one matters. So a key update does not cost as much as the group is large.
pub(crate) fn only_concerns(effect: &Effect) -> Option<u32> {
    match effect.origin {
        Origin::Leaf(index) if effect.proposals.is_empty() => Some(index),
        _ => None,
    }
}

/// What the proposals of an epoch would do, as far as they can be read.
#[derive(Debug, Default)]
pub(super) struct Proposed {
    /// Leaves that are to be removed.
    pub removals: BTreeSet<u32>,
    /// Leaves that are to be added, and whether each came in a join request.
    adds: BTreeMap<(Option<ClientId>, Bytes), bool>,
    /// The signature keys that members have proposed for their own leaves.
    pub updates: BTreeSet<(u32, Bytes)>,
}

impl Proposed {
    pub(super) fn add(&mut self, leaf: Leaf, is_requested: bool) {
        *self.adds.entry((leaf.client, leaf.key)).or_default() |= is_requested;
    }

    /// `None` if nobody has proposed to add the leaf.
    fn is_requested(&self, leaf: &Leaf) -> Option<bool> {
        self.adds.get(&(leaf.client.clone(), leaf.key.clone())).copied()
    }
}

/// The effect of a commit that cannot be verified, read from the trees before and after it. Nothing if a leaf is gone that no readable
/// proposal removes: then its committer alone says so.
pub(super) fn compare(
    before: &BTreeMap<u32, Leaf>,
    after: BTreeMap<u32, Leaf>,
    outline: &Outline,
    proposed: &Proposed,
) -> Option<Effect> {
    let committer = outline.sender;
    let removes: BTreeSet<u32> = outline.removes.iter().copied().collect();
    let refers = outline.references > 0;
    let is_removed = |index: &u32| {
        Some(*index) != committer
            && (removes.contains(index) || (refers && proposed.removals.contains(index)))
    };
    let stays = |index: &u32, old: &Leaf| {
        after.get(index).is_some_and(|new| {
            let may_renew = Some(*index) == committer
                || (refers && proposed.updates.contains(&(*index, new.key.clone())));
            new == old || (new.client == old.client && may_renew)
        })
    };
    let gone: Vec<u32> =
        before.iter().filter(|(index, old)| !stays(index, old)).map(|(index, _)| *index).collect();
    if !gone.iter().all(is_removed) {
        return None;
    }
    let mut added: Vec<_> =
        after.iter().filter(|(index, _)| before.get(index).is_none_or(|old| !stays(index, old))).collect();
    let origin = match committer {
        Some(index) => Origin::Leaf(before.contains_key(&index).then_some(index)?),
        // An external commit brings in its own leaf, and no other.
        None => added
            .pop()
            .filter(|_| added.is_empty())
            .map(|(index, leaf)| Origin::Newcomer(new_leaf(leaf.clone(), Some(*index))))?,
    };
    // Who has made a proposal that the commit only refers to is not kept.
    let by = |is_own| if is_own { Proposer::Signer } else { Proposer::Outsider };
    let removals =
        gone.into_iter().map(|index| Proposal { by: by(removes.contains(&index)), act: Act::Remove(index) });
    let adds = added.into_iter().map(|(index, leaf)| {
        let mut new = new_leaf(leaf.clone(), Some(*index));
        new.is_requested = proposed.is_requested(leaf) == Some(true);
        Proposal { by: by(proposed.is_requested(leaf).is_none()), act: Act::Add(new) }
    });
    Some(Effect { origin, proposals: removals.chain(adds).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leaf is written as its client's letter and its key's digit.
    fn leaf(text: &'static str) -> Leaf {
        Leaf::new(ClientId::new(&text.as_bytes()[..1]).ok(), text.into())
    }

    fn tree(leaves: &[&'static str]) -> BTreeMap<u32, Leaf> {
        (0..)
            .zip(leaves)
            .filter(|(_, text)| !text.is_empty())
            .map(|(index, text)| (index, leaf(text)))
            .collect()
    }

    /// What leaf 0 of `a1 b1 c1` adds by a commit that leads to this tree. Leaf 2 has asked to be removed, and leaf 1 for a new key.
    /// Leaf 0 has proposed two keys in the name of `b`: as its own update, and in an Add.
    fn added(after: &[&'static str], removes: &[u32], references: usize) -> Option<Vec<Leaf>> {
        let outline =
            Outline { sender: Some(0), removes: removes.to_vec(), references, only_rotates_keys: false };
        let mut proposed = Proposed { removals: [2].into(), ..Proposed::default() };
        proposed.updates.extend([(1, "b2".into()), (0, "b4".into())]);
        proposed.add(leaf("b5"), false);
        let effect = compare(&tree(&["a1", "b1", "c1"]), tree(after), &outline, &proposed)?;
        let added = |of: Proposal| {
            if let Act::Add(new) = of.act { Some(Leaf::new(new.client, new.key)) } else { None }
        };
        Some(effect.proposals.into_iter().filter_map(added).collect())
    }

    #[test]
    fn a_tree_may_differ_as_the_readable_proposals_say() {
        assert_eq!(added(&["a2", "b1", "c1"], &[], 0), Some(vec![]));
        assert_eq!(added(&["a1", "b2", ""], &[], 2), Some(vec![]));
        assert_eq!(added(&["a1", "d1", "c1", "e1"], &[1], 0), Some(vec![leaf("d1"), leaf("e1")]));
        assert_eq!(added(&["a1", "b3", "c1"], &[1], 0), Some(vec![leaf("b3")]));
    }

    #[test]
    fn only_a_join_request_vouches_for_a_leaf() {
        let (outline, mut proposed) = (
            Outline { sender: Some(0), removes: vec![], references: 2, only_rotates_keys: false },
            Proposed::default(),
        );
        proposed.add(leaf("d1"), true);
        proposed.add(leaf("e1"), false);
        let effect = compare(&tree(&["a1"]), tree(&["a1", "d1", "e1", "f1"]), &outline, &proposed).unwrap();
        let is_requested = |of: &Proposal| matches!(&of.act, Act::Add(new) if new.is_requested);
        assert_eq!(Vec::from_iter(effect.proposals.iter().map(is_requested)), [true, false, false]);
    }

    #[test]
    fn no_leaf_is_dropped_moved_or_replaced_on_the_committers_word() {
        assert_eq!(added(&["a1", "", "c1"], &[], 1), None);
        assert_eq!(added(&["a1", "b1", ""], &[], 0), None, "it refers to no proposal");
        assert_eq!(added(&["a1", "c1", "b1"], &[], 0), None);
        for key in ["b3", "b4", "b5"] {
            assert_eq!(added(&["a1", key, "c1"], &[], 1), None, "{key}");
        }
        assert_eq!(added(&["d1", "b1", "c1"], &[0], 0), None, "the committer stays who it is");
    }
}

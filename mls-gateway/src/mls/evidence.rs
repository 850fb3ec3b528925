//! What a gateway can tell about a handshake's sender and its effect on the membership. `access` decides what follows from it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use group_log::{ClientId, roles};

use super::{outline::Outline, parse::GroupInfoIn};

/// How much is known about a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Evidence {
    /// It was verified against the public state that it was made in.
    Verified(Effect),
    /// It has proposals that only members understand. The tree that comes with it differs from the one before as the others say.
    Plausible(Effect),
    /// It has proposals that only members understand, and comes with no tree, or with one that the readable proposals do not explain.
    Unexplained(Claim),
    /// It is public, and there is no state to hold it against.
    Unchecked {
        claim: Claim,
        /// The most leaves that its proposals can remove.
        removes_at_most: usize,
    },
    /// It is a PrivateMessage.
    Private(Claim),
}

/// The committer's word: the clients in the tree of its GroupInfo, if that has one.
pub type Claim = Option<BTreeSet<ClientId>>;

/// What a handshake does to the tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Effect {
    /// The leaf that made it, or that it brings in for its sender. Nothing for an external sender.
    pub sender: Option<Leaf>,
    /// The leaves that it adds, or proposes to add. Not that of an external commit.
    pub adds: Vec<Add>,
    /// For a commit that adds or removes leaves: how many each client has afterwards.
    pub leaves: Option<BTreeMap<ClientId, usize>>,
    /// If the group has roles, or is to get some.
    pub roles: Option<Box<roles::Handshake>>,
    /// With `roles`: whose leaves a commit removes, from left to right.
    pub removed: Vec<Bytes>,
}

impl Effect {
    pub(crate) fn gives_first_roles(&self) -> bool {
        self.roles.as_ref().is_some_and(|of| of.roles.is_none())
    }

    /// Of a handshake that roles apply to, and that cannot be verified.
    pub(super) fn unverifiable() -> Self {
        let acts = vec![(Bytes::new(), roles::Act::Unknown)];
        Self { roles: Some(Box::new(roles::Handshake { acts, ..Default::default() })), ..Self::default() }
    }
}

/// Whose a leaf is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leaf {
    /// Nothing if its credential names no client.
    pub client: Option<ClientId>,
    pub signature_key: Bytes,
}

/// A leaf that is added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Add {
    pub leaf: Leaf,
    /// The KeyPackageRef by which the Welcome names it, if that is known.
    pub reference: Option<Vec<u8>>,
    /// It was proposed in an entry of its own, and was judged then.
    pub was_proposed: bool,
}

impl Evidence {
    /// Of a message that cannot be held against any state.
    pub(crate) fn without_state(message: &[u8], group_info: Option<&GroupInfoIn>) -> Self {
        let claim = group_info.and_then(|info| info.members.clone());
        match Outline::of(message) {
            Some(outline) => Self::Unchecked { claim, removes_at_most: outline.removes_at_most() },
            None => Self::Private(claim),
        }
    }
}

/// How many of these leaves each client has.
pub(super) fn leaves_by_client(leaves: impl IntoIterator<Item = Leaf>) -> BTreeMap<ClientId, usize> {
    let mut counts = BTreeMap::new();
    for client in leaves.into_iter().filter_map(|leaf| leaf.client) {
        *counts.entry(client).or_default() += 1;
    }
    counts
}

/// What the proposals of an epoch would do, as far as they can be read.
#[derive(Debug, Default)]
pub(super) struct Proposed {
    /// Leaves that are to be removed.
    pub removals: BTreeSet<u32>,
    /// Leaves that are to be added, or to replace their client's.
    pub leaves: BTreeSet<Leaf>,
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
            let may_renew = Some(*index) == committer || (refers && proposed.leaves.contains(new));
            new == old || (new.client == old.client && may_renew)
        })
    };
    if before.iter().any(|(index, old)| !stays(index, old) && !is_removed(index)) {
        return None;
    }
    let added = after.iter().filter(|(index, _)| before.get(index).is_none_or(|old| !stays(index, old)));
    let adds = added.map(|(_, leaf)| Add {
        leaf: leaf.clone(),
        reference: None,
        was_proposed: proposed.leaves.contains(leaf),
    });
    let mut adds: Vec<Add> = adds.collect();
    let sender = match committer {
        Some(index) => before.get(&index)?.clone(),
        // An external commit brings in its own leaf, and no other.
        None => adds.pop().filter(|_| adds.is_empty())?.leaf,
    };
    Some(Effect {
        sender: Some(sender),
        adds,
        leaves: Some(leaves_by_client(after.into_values())),
        ..Effect::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leaf is written as its client's letter and its key's digit.
    fn leaf(text: &'static str) -> Leaf {
        Leaf { client: ClientId::new(&text.as_bytes()[..1]).ok(), signature_key: text.into() }
    }

    fn tree(leaves: &[&'static str]) -> BTreeMap<u32, Leaf> {
        (0..)
            .zip(leaves)
            .filter(|(_, text)| !text.is_empty())
            .map(|(index, text)| (index, leaf(text)))
            .collect()
    }

    /// What leaf 0 of `a1 b1 c1` adds by a commit that leads to this tree. Leaf 2 has asked to be removed, and leaf 1 for a new key.
    fn added(after: &[&'static str], removes: &[u32], references: usize) -> Option<Vec<Leaf>> {
        let outline = Outline { sender: Some(0), removes: removes.to_vec(), references };
        let proposed = Proposed { removals: [2].into(), leaves: [leaf("b2")].into() };
        let effect = compare(&tree(&["a1", "b1", "c1"]), tree(after), &outline, &proposed)?;
        Some(effect.adds.into_iter().map(|add| add.leaf).collect())
    }

    #[test]
    fn a_tree_may_differ_as_the_readable_proposals_say() {
        assert_eq!(added(&["a2", "b1", "c1"], &[], 0), Some(vec![]));
        assert_eq!(added(&["a1", "b2", ""], &[], 2), Some(vec![]));
        assert_eq!(added(&["a1", "d1", "c1", "e1"], &[1], 0), Some(vec![leaf("d1"), leaf("e1")]));
        assert_eq!(added(&["a1", "b3", "c1"], &[1], 0), Some(vec![leaf("b3")]));
    }

    #[test]
    fn no_leaf_is_dropped_moved_or_replaced_on_the_committers_word() {
        assert_eq!(added(&["a1", "", "c1"], &[], 1), None);
        assert_eq!(added(&["a1", "b1", ""], &[], 0), None, "it refers to no proposal");
        assert_eq!(added(&["a1", "c1", "b1"], &[], 0), None);
        assert_eq!(added(&["a1", "b3", "c1"], &[], 1), None);
        assert_eq!(added(&["d1", "b1", "c1"], &[0], 0), None, "the committer stays who it is");
    }
}

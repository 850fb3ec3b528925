//! The members of a state with their signature keys: what has changed between two states, and whether one continues the other.

use std::collections::BTreeSet;

use openmls::{
    prelude::{LeafNode, MlsGroup, OpenMlsSignaturePublicKey, Verifiable},
    treesync::LeafNodeSource,
};
use openmls_traits::crypto::OpenMlsCrypto;
use serde::{Deserialize, Serialize};

use super::join::Published;
use crate::{identity::client_id_of, store::hexed};

/// A leaf's client id and signature key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MemberKey {
    #[serde(with = "hexed")]
    pub(crate) member: Vec<u8>,
    #[serde(with = "hexed")]
    pub(crate) signature_key: Vec<u8>,
}

impl MemberKey {
    pub(crate) fn of(leaf: &LeafNode) -> Self {
        MemberKey {
            member: client_id_of(leaf.credential()).to_vec(),
            signature_key: leaf.signature_key().as_slice().to_vec(),
        }
    }
}

/// All leaves of one state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Roster(BTreeSet<MemberKey>);

impl Roster {
    pub(crate) fn of(mls: &MlsGroup) -> Self {
        Roster(mls.treesync().full_leaves().map(|(_, leaf)| MemberKey::of(leaf)).collect())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &MemberKey> {
        self.0.iter()
    }

    pub(crate) fn contains(&self, key: &MemberKey) -> bool {
        self.0.contains(key)
    }

    pub(crate) fn ids(&self) -> BTreeSet<&[u8]> {
        self.keys().map(|key| key.member.as_slice()).collect()
    }

    /// Leaves that are not in `before`, under a client id that has or had another key: there, among `former` members, or here.
    pub(crate) fn new_keys<'a>(&'a self, before: &'a Roster, former: &[MemberKey]) -> Vec<&'a MemberKey> {
        let has_other = |new: &&MemberKey| {
            let mut known = before.named(&new.member).chain(former).chain(self.named(&new.member));
            known.any(|key| key.member == new.member && key != *new)
        };
        self.since(before).filter(has_other).collect()
    }

    /// Leaves that are not in `before`.
    pub(crate) fn since<'a>(&'a self, before: &'a Roster) -> impl Iterator<Item = &'a MemberKey> {
        self.0.difference(&before.0)
    }

    fn named(&self, member: &[u8]) -> impl Iterator<Item = &MemberKey> {
        let first = MemberKey { member: member.into(), signature_key: Vec::new() };
        self.0.range(first..).take_while(move |key| key.member == member)
    }

    /// Whether one of these members has signed the GroupInfo, or a leaf in its tree for this very group. A gateway can make up a group with
    /// the same id from published KeyPackages, but neither of these.
    pub(crate) fn vouches_for(&self, crypto: &impl OpenMlsCrypto, published: &Published) -> bool {
        let Published { group_info, tree } = published;
        let tree = tree.clone().into_verified(group_info.ciphersuite(), crypto, group_info.group_id()).ok();
        let scheme = group_info.ciphersuite().signature_algorithm();
        let has_signed = |key: &MemberKey| {
            OpenMlsSignaturePublicKey::new(key.signature_key.clone().into(), scheme)
                .is_ok_and(|key| group_info.verify_no_out(crypto, &key).is_ok())
        };
        tree.is_some_and(|tree| tree.leaves().any(|leaf| self.has_signed_leaf(leaf)))
            || self.keys().any(has_signed)
    }

    /// Whether one of these members has signed a leaf of `joined` for this very group.
    pub(crate) fn vouches_for_state(&self, joined: &MlsGroup) -> bool {
        joined.treesync().full_leaves().any(|(_, leaf)| self.has_signed_leaf(leaf))
    }

    /// Only leaves from updates and commits are signed together with the group id (RFC 9420 section 7.2).
    fn has_signed_leaf(&self, leaf: &LeafNode) -> bool {
        !matches!(leaf.leaf_node_source(), LeafNodeSource::KeyPackage(_))
            && self.0.contains(&MemberKey::of(leaf))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(member: &str, key: u8) -> MemberKey {
        MemberKey { member: member.into(), signature_key: vec![key] }
    }

    #[test]
    fn a_key_is_new_if_its_name_has_or_had_another() {
        let before = Roster([key("ann", 1), key("bob", 2)].into());
        let after = Roster(
            [key("ann", 1), key("ann", 9), key("bob", 8), key("cy", 3), key("dan", 7), key("eve", 5)].into(),
        );
        let former = [key("dan", 4), key("eve", 5)];
        assert_eq!(after.new_keys(&before, &former), [&key("ann", 9), &key("bob", 8), &key("dan", 7)]);
        assert!(before.new_keys(&before, &former).is_empty());
    }
}

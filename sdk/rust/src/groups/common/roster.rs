//! Reads the roster of an MLS state, and checks that one state continues another.

use openmls::{
    prelude::{LeafNode, MlsGroup, OpenMlsSignaturePublicKey, Verifiable},
    treesync::LeafNodeSource,
};
use openmls_traits::crypto::OpenMlsCrypto;

use super::{Published, identity::client_id_of};
use crate::model::{MemberKey, Roster};

impl MemberKey {
    pub(crate) fn of(leaf: &LeafNode) -> Self {
        MemberKey {
            member: client_id_of(leaf.credential()).to_vec(),
            signature_key: leaf.signature_key().as_slice().to_vec(),
        }
    }
}

impl Roster {
    pub(crate) fn of(mls: &MlsGroup) -> Self {
        Roster(mls.treesync().full_leaves().map(|(_, leaf)| MemberKey::of(leaf)).collect())
    }

    /// Whether one of these members has signed the GroupInfo, or a leaf in its tree for this very group. A gateway can make up a group with
    /// the same id from published KeyPackages, but neither of these.
    pub(crate) fn vouches_for(&self, crypto: &impl OpenMlsCrypto, published: &Published) -> bool {
        let group_info = &published.group_info;
        let scheme = group_info.ciphersuite().signature_algorithm();
        let has_signed = |key: &MemberKey| {
            OpenMlsSignaturePublicKey::new(key.signature_key.clone().into(), scheme)
                .is_ok_and(|key| group_info.verify_no_out(crypto, &key).is_ok())
        };
        self.vouches_for_tree(crypto, published) || self.keys().any(has_signed)
    }

    /// Whether one of these members has signed a leaf in the tree for this very group.
    pub(super) fn vouches_for_tree(&self, crypto: &impl OpenMlsCrypto, published: &Published) -> bool {
        let Published { group_info, tree } = published;
        let tree = tree.clone().into_verified(group_info.ciphersuite(), crypto, group_info.group_id());
        tree.is_ok_and(|tree| tree.leaves().any(|leaf| self.has_signed_leaf(leaf)))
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

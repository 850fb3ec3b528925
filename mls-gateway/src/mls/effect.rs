//! A verified handshake and a public state in the terms of the membership rules (`group_log::membership`).

use std::collections::BTreeMap;

use bytes::Bytes;
use group_log::{
    ClientId,
    membership::{Act, Extensions, Leaf, NewLeaf},
    roles::{EXTENSION, Roles},
};
use public_group::wire::{self, LeafNode, Proposal, extension_type::REQUIRED_CAPABILITIES};

use super::{credential::client_of, key_package::reference_of};

/// What the membership rules need of a public state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeView {
    pub epoch: u64,
    /// All leaves; or only the signer's, for a handshake that concerns nobody else.
    pub leaves: BTreeMap<u32, Leaf>,
    pub roles: Option<Roles>,
}

pub(super) fn leaf(node: &LeafNode<'_>) -> Leaf {
    let client = client_of(node.credential).and_then(|id| ClientId::new(id).ok());
    Leaf::new(client, Bytes::copy_from_slice(node.signature_key))
}

pub(super) fn new_leaf(leaf: Leaf, index: Option<u32>) -> NewLeaf {
    let mut new = NewLeaf::new(leaf.client, leaf.key);
    new.index = index;
    new
}

/// The roles among the extensions of a GroupContext.
pub(super) fn roles_in(extensions: wire::Extensions<'_>) -> Option<Roles> {
    extensions.get(EXTENSION).map(Roles::read)
}

/// The extensions `new`, which replace `old`.
pub(super) fn extensions<'a>(new: wire::Extensions<'a>, old: wire::Extensions<'a>) -> Extensions {
    let required = |all: wire::Extensions<'a>| all.required_capabilities().unwrap_or_default();
    let others = |all: wire::Extensions<'a>| {
        let others: BTreeMap<_, _> =
            all.iter().filter(|(kind, _)| ![EXTENSION, REQUIRED_CAPABILITIES].contains(kind)).collect();
        let required = required(all);
        let extensions: Vec<u16> = required.extensions.iter().filter(|kind| *kind != EXTENSION).collect();
        (others, extensions, required.proposals, required.credentials)
    };
    Extensions {
        roles: roles_in(new),
        requires_roles: required(new).extensions.contains(EXTENSION),
        changes_others: others(new) != others(old),
    }
}

/// What a proposal does in a state with the extensions `old`, or `None` if it concerns no other member. `added` is the leaf that an Add
/// proposal fills, if that is known.
pub(super) fn act<'a>(proposal: &Proposal<'a>, added: Option<u32>, old: wire::Extensions<'a>) -> Option<Act> {
    Some(match proposal {
        Proposal::Add(package) => {
            let mut new = new_leaf(leaf(&package.leaf_node), added);
            new.reference = Some(reference_of(package).into());
            Act::Add(new)
        }
        Proposal::Remove(leaf) => Act::Remove(*leaf),
        Proposal::GroupContextExtensions(new) => Act::SetExtensions(extensions(*new, old)),
        Proposal::ReInit { .. } => Act::ReInit,
        Proposal::Other(_) => Act::Unknown,
        Proposal::Update(_) | Proposal::PreSharedKey { .. } | Proposal::ExternalInit { .. } => return None,
    })
}

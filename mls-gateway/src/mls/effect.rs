//! A verified handshake and a public state in the terms of the membership rules (`group_log::membership`).

use std::collections::BTreeMap;

use bytes::Bytes;
use group_log::{
    ClientId,
    membership::{Act, Extensions, Leaf, NewLeaf},
    roles::{EXTENSION, Roles},
};
use mls_rs::{
    ExtensionList,
    extension::{ExtensionType, built_in::RequiredCapabilitiesExt},
    group::proposal::Proposal,
    identity::SigningIdentity,
};

use super::{credential::client_in, key_package::reference_of};

const ROLES: ExtensionType = ExtensionType::new(EXTENSION);

/// What the membership rules need of a public state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeView {
    pub epoch: u64,
    /// All leaves; or only the signer's, for a handshake that concerns nobody else.
    pub leaves: BTreeMap<u32, Leaf>,
    pub roles: Option<Roles>,
}

pub(super) fn leaf(identity: &SigningIdentity) -> Leaf {
    let client = client_in(identity).and_then(|id| ClientId::new(id).ok());
    Leaf::new(client, Bytes::copy_from_slice(&identity.signature_key))
}

pub(super) fn new_leaf(leaf: Leaf, index: Option<u32>) -> NewLeaf {
    let mut new = NewLeaf::new(leaf.client, leaf.key);
    new.index = index;
    new
}

/// The roles among the extensions of a GroupContext.
pub(super) fn roles_in(extensions: &ExtensionList) -> Option<Roles> {
    extensions
        .iter()
        .find(|extension| extension.extension_type == ROLES)
        .map(|extension| Roles::read(&extension.extension_data))
}

/// The extensions `new`, which replace `old`.
pub(super) fn extensions(new: &ExtensionList, old: &ExtensionList) -> Extensions {
    let required =
        |all: &ExtensionList| all.get_as::<RequiredCapabilitiesExt>().ok().flatten().unwrap_or_default();
    let others = |all: &ExtensionList| {
        let is_other = |kind| ![ROLES, ExtensionType::REQUIRED_CAPABILITIES].contains(&kind);
        let others = all.iter().filter(|of| is_other(of.extension_type));
        let others: BTreeMap<_, _> =
            others.map(|of| (of.extension_type, of.extension_data.clone())).collect();
        let mut required = required(all);
        required.extensions.retain(|kind| *kind != ROLES);
        (others, required)
    };
    Extensions {
        roles: roles_in(new),
        requires_roles: required(new).extensions.contains(&ROLES),
        changes_others: others(new) != others(old),
    }
}

/// What a proposal does in a state with the extensions `old`; `None` if it concerns nobody else. `proposer` is its leaf, if it has one.
pub(super) fn act(proposal: &Proposal, proposer: Option<u32>, old: &ExtensionList) -> Option<Act> {
    Some(match proposal {
        Proposal::Add(add) => {
            let mut new = new_leaf(leaf(add.signing_identity()), None);
            new.reference = reference_of(add.key_package()).ok().map(Bytes::from);
            Act::Add(new)
        }
        Proposal::Remove(remove) => Act::Remove(remove.to_remove()),
        Proposal::SelfRemove(_) => Act::Remove(proposer?),
        Proposal::GroupContextExtensions(new) => Act::SetExtensions(extensions(new, old)),
        Proposal::ReInit(_) => Act::ReInit,
        Proposal::Update(_) | Proposal::Psk(_) | Proposal::ExternalInit(_) => return None,
        _ if roles_in(old).is_some() => Act::Unknown,
        _ => return None,
    })
}

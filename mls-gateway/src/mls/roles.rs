//! A verified handshake in the words of the rules for roles (`group_log::roles`).

use std::collections::BTreeMap;

use bytes::Bytes;
use group_log::roles::{Act, EXTENSION, Handshake, Roles};
use mls_rs::{ExtensionList, extension::ExtensionType, group::proposal::Proposal, identity::SigningIdentity};

use super::credential::client_in;

const ROLES: ExtensionType = ExtensionType::new(EXTENSION);

/// The roles among the extensions of a GroupContext.
pub(super) fn roles_in(extensions: &ExtensionList) -> Option<Roles> {
    extensions
        .iter()
        .find(|extension| extension.extension_type == ROLES)
        .map(|extension| Roles::read(&extension.extension_data))
}

/// Empty if the leaf names no client.
pub(super) fn id_of(identity: &SigningIdentity) -> Bytes {
    client_in(identity).unwrap_or_default().into()
}

/// Collects what a handshake does in a state with these extensions and leaves.
pub(super) struct Acts<'a> {
    pub extensions: &'a ExtensionList,
    pub leaves: BTreeMap<u32, Bytes>,
    /// Who has sent it.
    pub sender: Bytes,
    pub acts: Vec<(Bytes, Act)>,
}

impl Acts<'_> {
    /// `proposer`: its leaf, if a member has proposed it.
    pub(super) fn push(&mut self, proposal: &Proposal, proposer: Option<u32>) {
        let at = |index| self.leaves.get(&index).cloned().unwrap_or_default();
        let by = proposer.map_or_else(|| self.sender.clone(), at);
        let others = |all: &ExtensionList| {
            let others = all
                .iter()
                .filter(|of| ![ROLES, ExtensionType::REQUIRED_CAPABILITIES].contains(&of.extension_type));
            others.map(|of| (of.extension_type, of.extension_data.clone())).collect::<BTreeMap<_, _>>()
        };
        let act = match proposal {
            Proposal::Add(add) => Act::Add(id_of(add.signing_identity())),
            Proposal::Remove(remove) => Act::Remove(at(remove.to_remove())),
            Proposal::SelfRemove(_) => Act::Remove(by.clone()),
            Proposal::ExternalInit(_) => Act::Join,
            Proposal::GroupContextExtensions(new) => Act::SetExtensions {
                roles: roles_in(new),
                changes_others: others(new) != others(self.extensions),
            },
            Proposal::ReInit(_) => Act::ReInit,
            Proposal::Update(_) | Proposal::Psk(_) => return,
            _ => Act::Unknown,
        };
        self.acts.push((by, act));
    }

    pub(super) fn finish(self, is_commit: bool) -> Handshake {
        Handshake {
            roles: roles_in(self.extensions),
            members: self.leaves.into_values().collect(),
            acts: self.acts,
            is_commit,
        }
    }
}

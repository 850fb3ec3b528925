//! Where extensions may appear, and what a group's extensions require of its members (RFC 9420 sections 11.1, 13.4 and 17.3).

use std::collections::BTreeSet;

use crate::{
    error::{Invalid, ensure},
    wire::{Capabilities, Extensions, Proposal, extension_type::*},
};

/// The structure that contains a list of extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    LeafNode,
    KeyPackage,
    GroupContext,
}

/// Checks the place and the content of the registered extensions.
pub(crate) fn check_extensions(extensions: Extensions<'_>, place: Place) -> Result<(), Invalid> {
    for (kind, data) in extensions.iter() {
        let is_well_formed = match (kind, place) {
            (APPLICATION_ID, Place::LeafNode) => extensions.has_valid_application_id(),
            (LAST_RESORT, Place::KeyPackage) => data.is_empty(),
            (REQUIRED_CAPABILITIES, Place::GroupContext) => extensions.required_capabilities().is_ok(),
            (EXTERNAL_SENDERS, Place::GroupContext) => {
                extensions.external_senders().all(|sender| sender.is_ok())
            }
            _ if is_default(kind) || kind == LAST_RESORT => return Err(Invalid::MisplacedExtension(kind)),
            _ => true,
        };
        ensure(is_well_formed, Invalid::ExtensionContent(kind))?;
    }
    Ok(())
}

/// The types that every member must list in its capabilities.
#[derive(Debug, Default)]
pub(crate) struct Requirements {
    extensions: BTreeSet<u16>,
    proposals: BTreeSet<u16>,
    credentials: BTreeSet<u16>,
}

impl Requirements {
    /// The requirements of a GroupContext's extensions. Content that [`check_extensions`] rejects requires nothing.
    pub(crate) fn of(extensions: Extensions<'_>) -> Self {
        let required = extensions.required_capabilities().unwrap_or_default();
        let in_use = extensions.iter().map(|(kind, _)| kind);
        Self {
            extensions: required.extensions.iter().chain(in_use).filter(|kind| !is_default(*kind)).collect(),
            proposals: required.proposals.iter().filter(|kind| !Proposal::is_default_type(*kind)).collect(),
            credentials: required.credentials.iter().collect(),
        }
    }

    pub(crate) fn check(&self, capabilities: &Capabilities<'_>) -> Result<(), Invalid> {
        let lists = [
            (capabilities.extensions, &self.extensions),
            (capabilities.proposals, &self.proposals),
            (capabilities.credentials, &self.credentials),
        ];
        let is_met =
            lists.iter().all(|(listed, required)| listed.first_missing(required.iter().copied()).is_none());
        ensure(is_met, Invalid::RequiredCapability)
    }

    pub(crate) fn len(&self) -> usize {
        self.extensions.len() + self.proposals.len() + self.credentials.len()
    }
}

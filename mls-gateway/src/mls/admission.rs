//! The checks that apply only to what a client submits.
//!
//! Older gateways accept a handshake that fails them, and members may follow it. What is already in a log, on a branch or in a stream is
//! therefore never checked here: the gateway would lose track of a group whose members continue.

use group_log::roles;
use public_group::wire::{Message, Proposal, PublicMessage};

use super::{
    CommitInvalid, GroupInfoIn, MessageKind, ParseError, PublicState, group_info::WHAT, parse::invalid,
    public_state::public,
};

impl PublicState {
    /// Checks what can be read of a handshake that was made in this state, even if it cannot be verified.
    pub(crate) fn admit(&self, kind: MessageKind, message: &[u8]) -> Result<(), CommitInvalid> {
        let Ok(message) = public(message) else { return Ok(()) };
        self.group.check_submission(&message).map_err(|error| CommitInvalid::new(kind, error))?;
        match self.grease_in(&message).filter(|_| self.has_member_that_rejects_grease()) {
            Some(grease) => Err(CommitInvalid::new(
                kind,
                format_args!(
                    "a leaf or KeyPackage has the GREASE extension {grease:#06x}, which the members on OpenMLS reject; turn off \
                     GREASE extensions in its client"
                ),
            )),
            None => Ok(()),
        }
    }

    /// The type of a GREASE extension in a leaf or a KeyPackage of the message.
    fn grease_in(&self, message: &PublicMessage<'_>) -> Option<u16> {
        let proposed = self.group.readable_proposals(message).find_map(|proposal| match proposal {
            Proposal::Add(package) => package.grease(),
            Proposal::Update(leaf) => leaf.extensions.grease(),
            _ => None,
        });
        proposed.or(message.path().and_then(|path| path.leaf_node.extensions.grease()))
    }

    /// OpenMLS 0.9.2 can neither process a commit that brings a GREASE extension, nor resync from a tree that has one. Groups of other
    /// libraries must keep working, so this looks for the capability that every leaf of the client libraries lists.
    fn has_member_that_rejects_grease(&self) -> bool {
        let leaves = || self.current().tree().leaves().map(|(_, leaf)| leaf);
        leaves().any(|leaf| leaf.capabilities.extensions.contains(roles::EXTENSION))
            && leaves().all(|leaf| leaf.extensions.grease().is_none())
    }

    /// [`PublicState::build`] for the first state of a new group.
    pub(crate) fn admit_first(info: &GroupInfoIn) -> Result<Option<Self>, ParseError> {
        info.admit()?;
        let Some(state) = Self::build(info)? else { return Ok(None) };
        state.current().check_keys().map_err(|error| invalid(WHAT, error))?;
        Ok(Some(state))
    }
}

impl GroupInfoIn {
    /// Checks the key to which external commits encrypt.
    pub(crate) fn admit(&self) -> Result<(), ParseError> {
        self.parsed().info.check_external_pub().map_err(|error| invalid(WHAT, error))
    }
}

/// Checks the keys of a KeyPackage in a DiMLS stream.
///
/// Commits pass. Only its owner encrypts to the keys of a Send Group, and it has merged the commit by now, so a rejection would only block
/// its stream.
pub(crate) fn admit_dimls_item(message: &[u8]) -> Result<(), ParseError> {
    let Ok((Message::KeyPackage(package), _)) = Message::read(message) else { return Ok(()) };
    package.check_keys().map_err(|error| invalid("item.message", error))
}

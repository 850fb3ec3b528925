//! The checks that apply only to what a client submits.
//!
//! Members follow a handshake that fails them, and older gateways accept it. What is already in a log, on a branch or in a stream is
//! therefore never checked here: the gateway would lose track of a group whose members continue.

use public_group::wire::Message;

use super::{
    CommitInvalid, GroupInfoIn, MessageKind, ParseError, PublicState, group_info::WHAT, parse::invalid,
    public_state::public,
};

impl PublicState {
    /// Checks what can be read of a handshake that was made in this state, even if it cannot be verified.
    pub(crate) fn admit(&self, kind: MessageKind, message: &[u8]) -> Result<(), CommitInvalid> {
        let Ok(message) = public(message) else { return Ok(()) };
        self.group.check_submission(&message).map_err(|error| CommitInvalid::new(kind, error))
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

//! Why a call failed, as a class of exception.

use mls_client::app::{Error, ErrorReason};

/// Why a call failed. The text gives the cause and the remedy, and `reason` is more exact than the class.
#[derive(Debug, thiserror::Error, uniffi::Error)]
#[uniffi(flat_error)]
pub enum ConcordatError {
    /// The gateway, its cluster or an attachment store is unreachable. Queued messages and changes are sent later.
    #[error("{0}")]
    Unavailable(String),
    /// The gateway rejects the token: give the client a new one. No token helps a device that was revoked.
    #[error("{0}")]
    Unauthenticated(String),
    /// The gateway or the group's roles permanently reject the call.
    #[error("{0}")]
    Refused(String),
    /// This client is not in the group.
    #[error("{0}")]
    NotMember(String),
    /// The state file cannot be used, or its key is missing or wrong.
    #[error("{0}")]
    State(String),
    /// An argument is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The client was stopped.
    #[error("this client was stopped; connect again (CANCELED)")]
    Stopped,
    /// Something else has failed.
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for ConcordatError {
    fn from(error: Error) -> Self {
        use ErrorReason as Reason;
        let text = error.to_string();
        match error.reason {
            Reason::Unauthenticated | Reason::DeviceRevoked => Self::Unauthenticated(text),
            _ if error.is_temporary => Self::Unavailable(text),
            _ if error.is_from_call => Self::Refused(text),
            Reason::PermissionDenied => Self::Refused(text),
            Reason::NotAMember | Reason::Leaving => Self::NotMember(text),
            Reason::StateInUse
            | Reason::StateUnknown
            | Reason::StateDamaged
            | Reason::StateUnwritable
            | Reason::StateKeyMissing
            | Reason::StateKeyWrong => Self::State(text),
            Reason::Malformed
            | Reason::TooLarge
            | Reason::WrongKind
            | Reason::CannotRemoveSelf
            | Reason::Member
            | Reason::UnknownDevice
            | Reason::UnknownMessage
            | Reason::AttachmentInvalid
            | Reason::ArchiveInvalid => Self::Invalid(text),
            _ => Self::Failed(text),
        }
    }
}

/// The reason at the end of an error's text. The property `reason` of an error calls this.
#[uniffi::export]
pub fn reason_of(text: String) -> ErrorReason {
    let name = text.strip_suffix(')').and_then(|text| text.rsplit_once('('));
    name.and_then(|(_, name)| ErrorReason::parse(name)).unwrap_or(ErrorReason::Internal)
}

//! Why a call failed, as an app has to know it.

use mls_client::{
    CallError, Error,
    dimls::{DimlsError, groups::DgroupsError},
    store::StoreError,
};
use tonic::Code;

/// Why a call failed. The text says what to do about it.
#[derive(Debug, thiserror::Error, uniffi::Error)]
#[uniffi(flat_error)]
pub enum ConcordatError {
    /// The gateway or its cluster cannot be reached now. What was begun is stored, and goes on by itself.
    #[error("{0}")]
    Unavailable(String),
    /// The gateway does not take the token: give the client a new one. None helps a device that was revoked, which the text says.
    #[error("{0}")]
    Unauthenticated(String),
    /// The gateway refuses this for good.
    #[error("{0}")]
    Refused(String),
    /// This client is not in the group.
    #[error("{0}")]
    NotMember(String),
    /// The state file cannot be used, or its key is missing or wrong.
    #[error("{0}")]
    State(String),
    /// An argument that cannot be.
    #[error("{0}")]
    Invalid(String),
    /// The client was stopped.
    #[error("this client was stopped; connect again")]
    Stopped,
    /// Something else went wrong.
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for ConcordatError {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            Error::Call(error) => error.into(),
            error if error.is_temporary() => Self::Unavailable(text),
            Error::NotMember(_) | Error::UnknownGroup | Error::Leaving => Self::NotMember(text),
            Error::Store(_) => Self::State(text),
            Error::Invalid(_) | Error::IntentTooLarge { .. } | Error::CannotRemoveSelf => Self::Invalid(text),
            _ => Self::Failed(text),
        }
    }
}

impl From<CallError> for ConcordatError {
    fn from(error: CallError) -> Self {
        let text = error.to_string();
        match error.code {
            Code::Unauthenticated => Self::Unauthenticated(text),
            _ if error.is_temporary() => Self::Unavailable(text),
            _ => Self::Refused(text),
        }
    }
}

impl From<StoreError> for ConcordatError {
    fn from(error: StoreError) -> Self {
        Self::State(error.to_string())
    }
}

impl From<DgroupsError> for ConcordatError {
    fn from(error: DgroupsError) -> Self {
        match error {
            DgroupsError::Client(error) => error.into(),
            DgroupsError::Session(error) => error.into(),
        }
    }
}

impl From<DimlsError> for ConcordatError {
    fn from(error: DimlsError) -> Self {
        let text = error.to_string();
        match error {
            DimlsError::Removed | DimlsError::NotMember => Self::NotMember(text),
            error if error.is_other_device() => Self::NotMember(text),
            DimlsError::Records(_) | DimlsError::Damaged(_) => Self::State(text),
            DimlsError::TooLong { .. } | DimlsError::Setup(_) => Self::Invalid(text),
            DimlsError::OutboxFull { .. } => Self::Unavailable(text),
            _ => Self::Failed(text),
        }
    }
}

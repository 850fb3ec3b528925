//! One error type for all calls.

use std::{collections::HashMap, fmt, time::Duration};

use serde::{Deserialize, de::value::StrDeserializer};
use tonic::Code;

use super::{ErrorReason, Failure};
use crate::{
    CallError,
    dimls::{DimlsError, groups::DgroupsError},
    store::{KeyError, StoreError},
};

/// Why a call has failed. Branch on `reason`, and show `message`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} ({reason})")]
#[non_exhaustive]
pub struct Error {
    /// What a program can branch on.
    pub reason: ErrorReason,
    /// The cause and the remedy.
    pub message: String,
    /// The metadata that the gateway has sent, such as `limit`.
    pub facts: HashMap<String, String>,
    /// Whether the same call may succeed later.
    pub is_temporary: bool,
    /// How long to wait before a retry, if the gateway has said so.
    pub retry_after: Option<Duration>,
    /// Whether a call to the gateway has failed, rather than a check in this client.
    pub is_from_call: bool,
}

impl Error {
    /// An error that is not temporary.
    pub fn new(reason: ErrorReason, message: impl ToString) -> Self {
        let message = message.to_string();
        Error {
            reason,
            message,
            facts: HashMap::new(),
            is_temporary: false,
            retry_after: None,
            is_from_call: false,
        }
    }

    /// An invalid argument.
    pub fn malformed(message: impl ToString) -> Self {
        Error::new(ErrorReason::Malformed, message)
    }

    pub(super) fn needs_log(what: &str) -> Self {
        Error::new(ErrorReason::WrongKind, format!("a DiMLS group {what}; use an MLS or DeMLS group"))
    }

    pub(super) fn too_large(what: &str, limit: usize, remedy: &str) -> Self {
        Error::new(ErrorReason::TooLarge, format!("{what} exceeds the limit of {limit} bytes; {remedy}"))
    }

    /// Whether a call that only reads has found that a group's stored state cannot be loaded.
    pub(super) fn is_damage(&self) -> bool {
        matches!(self.reason, ErrorReason::StateDamaged | ErrorReason::Internal)
    }

    pub(super) fn temporary(self, is_temporary: bool) -> Self {
        Error { is_temporary, ..self }
    }
}

impl ErrorReason {
    /// The reason that is written so, such as `NOT_A_MEMBER`.
    pub fn parse(name: &str) -> Option<ErrorReason> {
        ErrorReason::deserialize(StrDeserializer::<serde::de::value::Error>::new(name)).ok()
    }
}

impl fmt::Display for ErrorReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

impl From<Error> for Failure {
    fn from(Error { reason, message, .. }: Error) -> Self {
        Failure { reason, message }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        let named = error
            .reason
            .and_then(|reason| ErrorReason::parse(reason.as_str_name().trim_start_matches("REASON_")));
        let reason = match (named, error.code) {
            _ if error.is_revoked() => ErrorReason::DeviceRevoked,
            (Some(reason), _) => reason,
            (None, Code::Unauthenticated) => ErrorReason::Unauthenticated,
            (None, Code::PermissionDenied) => ErrorReason::PermissionDenied,
            (None, Code::Unimplemented) => ErrorReason::UnknownCommand,
            (None, _) => ErrorReason::Unavailable,
        };
        let has_answered = error.store_cause().is_some();
        let (is_temporary, CallError { message, facts, retry_after, .. }) = (error.is_temporary(), error);
        let message = match reason {
            ErrorReason::Unavailable if !has_answered => {
                format!("the gateway cannot be reached: {message}; check its address and the network")
            }
            _ => message,
        };
        Error { reason, message, facts, is_temporary, retry_after, is_from_call: true }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        let reason = match (&error, error.key_error()) {
            (_, Some(KeyError::Missing)) => ErrorReason::StateKeyMissing,
            (_, Some(KeyError::Wrong)) => ErrorReason::StateKeyWrong,
            (_, Some(KeyError::NotEncrypted)) => ErrorReason::StateUnknown,
            (StoreError::InUse { .. }, _) => ErrorReason::StateInUse,
            (StoreError::Foreign { .. } | StoreError::NewerSchema { .. } | StoreError::IdentityExists, _) => {
                ErrorReason::StateUnknown
            }
            (StoreError::File { .. } | StoreError::Damaged { .. }, _) => ErrorReason::StateDamaged,
            _ if error.is_lost() => ErrorReason::StateDamaged,
            (StoreError::Sqlite(_), _) => ErrorReason::StateUnwritable,
        };
        // The flag is that of the command line.
        Error::new(reason, error.to_string().replace(" with --state", ""))
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        use crate::Error as Low;
        // Some texts of the layer below name commands of `mls-client`.
        let reason = match error {
            Low::Call(error) => return error.into(),
            Low::Store(error) => return error.into(),
            Low::UnknownGroup => {
                return Error::new(ErrorReason::NotAMember, "this client has no such group; check the id");
            }
            Low::Stuck { seq, reason } => {
                return Error::new(
                    ErrorReason::Stuck,
                    format!("entry {seq} cannot be processed ({reason}); call `rejoin`"),
                );
            }
            Low::Mls { .. } if error.is_foreign_state() => {
                let message = "no member that this client knows has signed the state that the gateway offers, so it may be forged; if all members have changed since, call `rejoin` and trust the gateway";
                return Error::new(ErrorReason::ForeignState, message);
            }
            Low::Log(_) => ErrorReason::LogRejected,
            Low::GroupExists => ErrorReason::GroupExists,
            Low::NotMember(_) => ErrorReason::NotAMember,
            Low::Leaving => ErrorReason::Leaving,
            Low::CannotRemoveSelf => ErrorReason::CannotRemoveSelf,
            Low::Contention { .. } | Low::RemovalsFirst => ErrorReason::Contention,
            Low::TooLong { .. } | Low::IntentTooLarge { .. } => ErrorReason::TooLarge,
            Low::OutboxFull { .. } => ErrorReason::OutboxFull,
            Low::Invalid(_) | Low::ForeignKeyPackage | Low::Protocol(_) => ErrorReason::Malformed,
            Low::Mls { .. } | Low::Demls(_) | Low::NoIdentity | Low::UnfoundedRemoval { .. } => {
                ErrorReason::Internal
            }
        };
        Error::new(reason, &error).temporary(error.is_temporary())
    }
}

impl From<DimlsError> for Error {
    fn from(error: DimlsError) -> Self {
        let reason = match &error {
            DimlsError::Removed | DimlsError::NotMember | DimlsError::Unknown => ErrorReason::NotAMember,
            DimlsError::Mls { .. } if error.is_other_device() => ErrorReason::NotAMember,
            DimlsError::Records(error) if error.is_unwritable() => ErrorReason::StateUnwritable,
            DimlsError::Records(_) | DimlsError::Damaged(_) => ErrorReason::StateDamaged,
            DimlsError::TooLong { .. } => ErrorReason::TooLarge,
            DimlsError::Setup(_) | DimlsError::Policy(_) => ErrorReason::Malformed,
            DimlsError::OutboxFull { .. } => ErrorReason::OutboxFull,
            DimlsError::Poisoned | DimlsError::Decode(_) | DimlsError::Mls { .. } => ErrorReason::Internal,
        };
        Error::new(reason, error).temporary(reason == ErrorReason::OutboxFull)
    }
}

impl From<DgroupsError> for Error {
    fn from(error: DgroupsError) -> Self {
        match error {
            DgroupsError::Client(error) => error.into(),
            DgroupsError::Session(error) => error.into(),
        }
    }
}

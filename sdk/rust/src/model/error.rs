//! The client's error type.

use concordat_proto::log::v1::Reason;
use group_log::ChainError;

use super::{CallError, StoreError};

/// An error from a client operation. The local database stays consistent, and an operation with an unknown
/// outcome can be resumed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The state file cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The gateway rejected the call or was unreachable.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The log failed verification.
    #[error("the log was rejected: {0}")]
    Log(#[from] ChainError),
    /// The gateway's response violates the protocol.
    #[error(
        "the gateway violated the protocol: {0}; check that its version is compatible with this client's"
    )]
    Protocol(String),
    /// OpenMLS returned an error.
    #[error("{what} failed: {reason}")]
    Mls {
        /// The operation that failed.
        what: &'static str,
        /// The error message from OpenMLS.
        reason: String,
    },
    /// The state file contains no identity.
    #[error("the state file has no identity; create one with `mls-client identity NAME`")]
    NoIdentity,
    /// The group is unknown to this client.
    #[error("this client has no such group; run `mls-client status` to list its groups")]
    UnknownGroup,
    /// This client already has a group with this id.
    #[error("this client already has that group; use it, or choose another group id")]
    GroupExists,
    /// This client is not a member of the group.
    #[error("this client is not a member of the group: {0}")]
    NotMember(String),
    /// The client cannot follow the group.
    #[error(
        "this client cannot follow the group beyond entry {seq} ({reason}); rejoin the group with `mls-client rejoin`"
    )]
    Stuck {
        /// The sequence number of the commit's entry.
        seq: u64,
        /// Why the commit could not be processed.
        reason: String,
    },
    /// The client is leaving the group.
    #[error(
        "this client has asked to leave the group and can no longer act in it; wait for another member to commit the removal"
    )]
    Leaving,
    /// MLS does not allow a commit to remove its own author.
    #[error("a member cannot remove itself by a commit; use `leave`")]
    CannotRemoveSelf,
    /// A KeyPackage belongs to a different client than the one requested.
    #[error("the KeyPackage belongs to a different client than the one requested; do not trust this gateway")]
    ForeignKeyPackage,
    /// Another member's commit won on every attempt.
    #[error("other members committed first {attempts} times in a row; retry when the group is less busy")]
    Contention {
        /// The number of attempts.
        attempts: u32,
    },
    /// A message is too long.
    #[error(
        "the message is {got} bytes long, the limit is {limit}; shorten it, or send a link to the content"
    )]
    TooLong {
        /// The limit, in bytes.
        limit: usize,
        /// The message length, in bytes.
        got: usize,
    },
    /// The group's outbox is full.
    #[error(
        "the group's outbox is full: it has {got} messages, the limit is {limit}; retry when the gateway is reachable"
    )]
    OutboxFull {
        /// The maximum number of messages.
        limit: usize,
        /// The number of messages in the outbox.
        got: usize,
    },
    /// A change names too many members, or too many changes are pending.
    #[error(
        "too many members or pending changes: {got}, the limit is {limit}; split the change, or wait for pending ones to complete"
    )]
    IntentTooLarge {
        /// The limit.
        limit: usize,
        /// The number that exceeds the limit.
        got: usize,
    },
    /// An operation on the state of a DeMLS group failed.
    #[error(transparent)]
    Demls(Box<crate::demls::DemlsError>),
    /// A gateway demands the removal of a member that no branch removed.
    #[error(
        "the gateway demands that {member} be removed first, but no known branch removes that member; do not trust this gateway"
    )]
    UnfoundedRemoval {
        /// The member, in hex.
        member: String,
    },
    /// Removals from a losing branch must be committed first.
    #[error(
        "a removal from a partition has to reach the log first; sync the group and retry, or wait until its site has reconnected"
    )]
    RemovalsFirst,
    /// An argument is invalid.
    #[error("{0}")]
    Invalid(String),
}

const CHECKING_THE_STATE: &str = "checking the state that the gateway offers";
const CHECKING_A_WELCOME: &str = "checking a Welcome against the log";

impl Error {
    pub(crate) fn foreign_state() -> Self {
        let reason = "it is not signed by any member that this client knows, so it may be forged. If all members have changed, `rejoin` the group with the option to trust the gateway, or forget it and ask for an invitation";
        Error::Mls { what: CHECKING_THE_STATE, reason: reason.into() }
    }

    pub(crate) fn unproven_welcome(reason: impl std::fmt::Display) -> Self {
        Error::mls(CHECKING_A_WELCOME, reason)
    }

    /// A Welcome could not be matched with the log. That is no sign of a lost KeyPackage.
    pub(crate) fn is_unproven_welcome(&self) -> bool {
        matches!(self, Error::Mls { what: CHECKING_A_WELCOME, .. })
    }

    /// Returns whether a gateway offered a group state that cannot be linked to this client's own state.
    pub fn is_foreign_state(&self) -> bool {
        matches!(self, Error::Mls { what: CHECKING_THE_STATE, .. })
    }

    /// This client cannot read on from its place: what comes next was given up, the log is another one or shorter than it was (after a
    /// cluster was restored from a backup), or a commit cannot be processed.
    pub(crate) fn is_out_of_place(&self) -> bool {
        let elsewhere =
            |reason| matches!(reason, Reason::Pruned | Reason::CursorAhead | Reason::CursorMismatch);
        match self {
            Error::Call(call) => {
                call.reason.is_some_and(elsewhere)
                    || call.branch_lost() == Some(concordat_proto::convert::LOST_JOIN)
            }
            Error::Stuck { .. } => true,
            _ => false,
        }
    }

    /// What is stored of a group cannot be loaded. The errors of MLS mean that only in an operation that does nothing but read.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Error::Store(StoreError::Damaged { .. }) | Error::Demls(_) | Error::Mls { .. })
            && !self.is_storage()
    }

    /// The cause lies in this client's state file or credentials, so no group can have brought it about.
    pub(crate) fn concerns_all_groups(&self) -> bool {
        match self {
            Error::Store(_) => !self.is_damage(),
            Error::Call(call) => call.code == tonic::Code::Unauthenticated,
            _ => self.is_storage(),
        }
    }

    /// The state file cannot be read or written, as on a full disk.
    pub(crate) fn is_storage(&self) -> bool {
        use crate::demls::{DemlsError, states::StoreError as States};
        match self {
            Error::Store(StoreError::Sqlite(_)) => true,
            Error::Demls(error) => matches!(**error, DemlsError::Store(States::Backend(_))),
            _ => false,
        }
    }
}

/// For a list of all groups, which goes on without one that is [damaged](Error::is_damage).
pub(crate) fn unless_damaged<T>(read: Result<T, impl Into<Error>>) -> Result<Option<T>, Error> {
    match read.map_err(Into::into) {
        Err(error) if error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}

impl From<crate::demls::DemlsError> for Error {
    fn from(error: crate::demls::DemlsError) -> Self {
        Error::Demls(Box::new(error))
    }
}

impl Error {
    pub(crate) fn mls(what: &'static str, reason: impl std::fmt::Display) -> Self {
        Error::Mls { what, reason: reason.to_string() }
    }

    /// Whether a change that has failed with this error stays stored. A new token or more room on the disk may be needed first.
    pub(crate) fn may_succeed_later(&self) -> bool {
        matches!(self, Error::Call(call) if !call.is_final())
            || self.is_temporary()
            || self.is_storage()
            || self.is_out_of_place()
    }

    /// A copy for one more caller. Errors that cannot be cloned keep only their text.
    pub(crate) fn duplicate(&self) -> Error {
        match self {
            Error::Call(error) => Error::Call(error.clone()),
            Error::Mls { what, reason } => Error::Mls { what, reason: reason.clone() },
            Error::Protocol(text) => Error::Protocol(text.clone()),
            Error::NotMember(text) => Error::NotMember(text.clone()),
            Error::Leaving => Error::Leaving,
            Error::Stuck { seq, reason } => Error::Stuck { seq: *seq, reason: reason.clone() },
            Error::Store(StoreError::Damaged { what, detail }) => StoreError::damaged(what, detail).into(),
            Error::CannotRemoveSelf => Error::CannotRemoveSelf,
            Error::ForeignKeyPackage => Error::ForeignKeyPackage,
            &Error::IntentTooLarge { limit, got } => Error::IntentTooLarge { limit, got },
            Error::Demls(error) => Error::mls("changing a DeMLS group", error),
            other => Error::Invalid(other.to_string()),
        }
    }

    /// Returns whether a later retry may succeed without any other action.
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Call(call) => call.is_temporary(),
            Error::Contention { .. } | Error::OutboxFull { .. } | Error::RemovalsFirst => true,
            _ => false,
        }
    }
}

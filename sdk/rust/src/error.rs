//! What can go wrong, and what to do about it.

use concordat_proto::log::v1::Reason;
use group_log::ChainError;

use crate::{store::StoreError, transport::CallError};

/// Why an operation failed. What is stored stays consistent; an operation whose outcome is unknown can be resumed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The state file.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The gateway refused, or could not be reached.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The log does not fit together.
    #[error("the log was rejected: {0}")]
    Log(#[from] ChainError),
    /// The gateway answered something that cannot be.
    #[error("the gateway broke the protocol: {0}; compare its version with this client's")]
    Protocol(String),
    /// OpenMLS refused.
    #[error("{what} failed: {reason}")]
    Mls {
        /// What was tried.
        what: &'static str,
        /// What OpenMLS says.
        reason: String,
    },
    /// The state file holds no identity.
    #[error("the state file holds no identity; make one with `mls-client identity NAME`")]
    NoIdentity,
    /// This client has no such group.
    #[error("this client has no such group; see `mls-client status` for those that it has")]
    UnknownGroup,
    /// This client has such a group already.
    #[error("this client has that group already; use it, or choose another group id")]
    GroupExists,
    /// This client is not a member.
    #[error("this client is not a member of the group: {0}")]
    NotMember(String),
    /// The client cannot follow the group.
    #[error(
        "this client cannot follow the group beyond entry {seq} ({reason}); rejoin the group with `mls-client rejoin`"
    )]
    Stuck {
        /// The commit's entry.
        seq: u64,
        /// Why it could not be processed.
        reason: String,
    },
    /// The client is leaving.
    #[error(
        "this client has asked to leave the group, and only other members can go on; wait for them to commit it"
    )]
    Leaving,
    /// MLS has no commit that removes its own author.
    #[error("a member cannot remove itself by a commit; use `leave`")]
    CannotRemoveSelf,
    /// A KeyPackage is not the one that was asked for.
    #[error("the KeyPackage is of another client than the one that was asked for; do not trust this gateway")]
    ForeignKeyPackage,
    /// Others were faster, every time.
    #[error("others committed first {attempts} times in a row; try again when the group is quieter")]
    Contention {
        /// How often it was tried.
        attempts: u32,
    },
    /// A message is too long.
    #[error("the message is {got} bytes long, the limit is {limit}; send less, or a link")]
    TooLong {
        /// The limit, in bytes.
        limit: usize,
        /// What came, in bytes.
        got: usize,
    },
    /// Too much waits.
    #[error(
        "{got} messages of this group wait to be sent, the limit is {limit}; wait until the gateway can be reached"
    )]
    OutboxFull {
        /// The limit.
        limit: usize,
        /// What waits.
        got: usize,
    },
    /// One change of a group is too big.
    #[error("a change may name {limit} members, this one names {got}; split it")]
    IntentTooLarge {
        /// The limit.
        limit: usize,
        /// What came.
        got: usize,
    },
    /// A state of a DeMLS group.
    #[error(transparent)]
    Demls(Box<crate::demls::DemlsError>),
    /// A gateway demands that somebody be removed whom no branch removed.
    #[error(
        "the gateway demands that {member} be removed first, but no branch that was read removes it; do not trust this gateway"
    )]
    UnfoundedRemoval {
        /// The member, in hex.
        member: String,
    },
    /// What the group owes comes first.
    #[error(
        "members that a lost branch removed have to be removed first, which others do; synchronize, and try again"
    )]
    RemovalsFirst,
    /// A bad argument.
    #[error("{0}")]
    Invalid(String),
}

const CHECKING_THE_STATE: &str = "checking the state that the gateway offers";

impl Error {
    pub(crate) fn foreign_state() -> Self {
        let reason = "no member whom this client knows has signed it, so it may be forged. If all members have changed since, `forget --anyway` the group and ask for an invitation";
        Error::Mls { what: CHECKING_THE_STATE, reason: reason.into() }
    }

    /// A gateway offers a state that nothing links to the one that this client holds.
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
            Error::CannotRemoveSelf => Error::CannotRemoveSelf,
            Error::ForeignKeyPackage => Error::ForeignKeyPackage,
            &Error::IntentTooLarge { limit, got } => Error::IntentTooLarge { limit, got },
            Error::Demls(error) => Error::mls("changing a DeMLS group", error),
            other => Error::Invalid(other.to_string()),
        }
    }

    /// Whether the same operation may succeed later without anybody doing anything else.
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Call(call) => call.is_temporary(),
            Error::Contention { .. } | Error::OutboxFull { .. } | Error::RemovalsFirst => true,
            _ => false,
        }
    }
}

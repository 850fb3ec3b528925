//! What can go wrong with a session, and what a session refuses.

use super::{graph::Node, records::RecordsError};
use crate::demls::DecodeError;

/// An error from a DiMLS session.
#[derive(Debug, thiserror::Error)]
pub enum DimlsError {
    /// The storage failed. Reopen the session.
    #[error(transparent)]
    Records(#[from] RecordsError),
    /// An earlier operation could not be stored, so the state in memory differs from the state on disk.
    #[error("an earlier operation could not be stored; open the session again")]
    Poisoned,
    /// The stored session is corrupt.
    #[error("the stored session is damaged: {0}; restore the file, or start a new DGroup")]
    Damaged(String),
    /// No session is stored for this DGroup.
    #[error("no session of this DGroup is stored; create it with the DGroup's setup")]
    Unknown,
    /// The DGroup's setup is invalid.
    #[error("the DGroup's setup is invalid: {0}")]
    Setup(String),
    /// This client is not one of the DGroup's members.
    #[error("this client is not a member of the DGroup; create one that includes it")]
    NotMember,
    /// The input could not be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// OpenMLS returned an error.
    #[error("{what} failed: {reason}")]
    Mls {
        /// The operation that failed.
        what: &'static str,
        /// The error message from OpenMLS.
        reason: String,
    },
    /// This client was removed and can no longer send.
    #[error("this client was removed from the DGroup; ask for a new DGroup")]
    Removed,
    /// The outbox is full.
    #[error(
        "the outbox is full: it has {got} items, the limit is {limit}; retry when a gateway is reachable"
    )]
    OutboxFull {
        /// The maximum number of items.
        limit: usize,
        /// The number of items in the outbox.
        got: usize,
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
    /// The policy is invalid.
    #[error("the policy is invalid: {0}")]
    Policy(&'static str),
}

const TAKING_PART: &str = "taking part";

impl DimlsError {
    /// Creates the error for which [`is_other_device`](Self::is_other_device) returns true.
    pub fn other_device() -> Self {
        let reason = "another device is already in this DiMLS group under this client's name, and the members know only that device; use that device, or create a new group with the same members";
        Self::mls(TAKING_PART, reason)
    }

    /// Returns whether another device has written, or is writing, to this client's stream.
    pub fn is_other_device(&self) -> bool {
        matches!(self, DimlsError::Mls { what: TAKING_PART, .. })
    }

    pub(super) fn mls(what: &'static str, reason: impl std::fmt::Display) -> Self {
        DimlsError::Mls { what, reason: reason.to_string() }
    }
}

/// The reason why an item was rejected. The session is unchanged, and the owner's genuine item may still
/// arrive.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// The author is not a member of the DGroup.
    #[error("its author is not a member of the DGroup")]
    Stranger,
    /// This client's own stream is ahead of its state, because the state was restored from a backup.
    #[error(
        "it is in this client's stream, but this client never created it: its state was restored from a copy"
    )]
    NotMine,
    /// The item cannot be decoded, or has an unexpected type.
    #[error("it is not a DiMLS message: {0}")]
    Malformed(String),
    /// The message is for another member's Send Group.
    #[error("it is for a Send Group that its author does not own")]
    ForeignGroup,
    /// The sender is not the owner of the Send Group.
    #[error("expected a message from the owner (leaf 0), got one from {0}")]
    NotOwner(String),
    /// The key differs from the one that this member started with.
    #[error("its signature key or identity differs from the one that the member started with")]
    OtherKey,
    /// The item is from a past epoch, or uses a PSK older than one that the owner has already imported.
    #[error("it is a replay: {0}")]
    Replayed(String),
    /// The commit does not do what its authenticated data declares, or its Welcome does not match it.
    #[error("the commit does not match what it declares: {0}")]
    Lies(&'static str),
    /// OpenMLS rejected the item.
    #[error("OpenMLS rejected it: {0}")]
    Mls(String),
    /// The item cannot be read, because this client is not currently in that Send Group.
    #[error("this client is not in that Send Group now")]
    NotJoined,
    /// The item needs a PSK that this client can never obtain.
    #[error("it needs the PSK of epoch {} of member {}, which this client does not have", .0.epoch, .0.owner)]
    NeverHeld(Node),
}

const KEYS_USED: &str =
    "it was made from a state that was restored from a copy, and is not sent; send it again";

impl Rejected {
    pub(crate) fn not_sent() -> Self {
        Rejected::Replayed(KEYS_USED.into())
    }

    /// Returns whether the item is this client's own message that was not sent, because a restored state
    /// encrypted it with keys that had already been used.
    pub fn is_not_sent(&self) -> bool {
        matches!(self, Rejected::Replayed(what) if what == KEYS_USED)
    }
}

//! Reasons for rejecting a submission, with the expected and the actual values.

use crate::{
    content::EntryKind,
    ids::{EntryId, StateId},
};

/// Why a submission was rejected. It is not in any log, and is rejected again until the stated condition
/// changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No group has this id.
    #[error("the group does not exist: create it first, or check its id")]
    GroupNotFound,
    /// Another group has this id.
    #[error("the group id is taken by another group: choose another id")]
    GroupExists {
        /// Id of the create entry of the existing group.
        expected: EntryId,
        /// Id of the submitted create.
        got: EntryId,
    },
    /// The group was closed.
    #[error(
        "the group ended with entry {closed_seq}: continue in the successor group if that entry names one, \
         or create a new group"
    )]
    GroupClosed {
        /// Sequence number of the entry that closed it.
        closed_seq: u64,
    },
    /// The message is for an epoch that the group has not reached.
    #[error(
        "the message is for epoch {got}, but the group is at epoch {head_epoch}: read the log, then create \
         the message again"
    )]
    EpochAhead {
        /// The group's epoch.
        head_epoch: u64,
        /// The epoch received.
        got: u64,
    },
    /// The message is for an epoch that is no longer accepted.
    #[error(
        "the message is for epoch {got}, but only epochs {oldest} to {head_epoch} are accepted: create it \
         again in the current epoch"
    )]
    EpochTooOld {
        /// The oldest epoch accepted for such a message.
        oldest: u64,
        /// The group's epoch.
        head_epoch: u64,
        /// The epoch received.
        got: u64,
    },
    /// The message is for an accepted epoch, but for a different state of it.
    #[error(
        "the message was created in state {got}, but in that epoch the group is in state {expected}: read \
         the log, then create the message again"
    )]
    WrongState {
        /// The group's state in that epoch.
        expected: StateId,
        /// The state received.
        got: StateId,
    },
    /// The commit was submitted during another member's turn.
    #[error(
        "it is the turn of member {holder} in the commit order for up to {left_ms} ms: resubmit the same \
         bytes in your turn, or create a new commit if the epoch has changed"
    )]
    NotYourTurn {
        /// Index in the order of the client whose turn it is.
        holder: u32,
        /// The time left in that turn if no member commits, in milliseconds.
        left_ms: u64,
        /// The time until the author's own turn if no member commits, in milliseconds. For an author that is
        /// not in the order, the time until the next turn. A turn ends early only through a commit, which
        /// supersedes this one, or a policy change; both appear in the log.
        retry_after_ms: u64,
    },
    /// A field exceeds its size limit.
    #[error("{field} has length {got}, but the limit is {limit}: send less")]
    TooLarge {
        /// The field.
        field: &'static str,
        /// The limit in bytes, or in items if the field is a list.
        limit: u64,
        /// The actual size.
        got: u64,
    },
    /// A field has an invalid value.
    #[error("{field} of a {kind} must be {expected}, got {got}", kind = kind.name())]
    Malformed {
        /// The kind of submission.
        kind: EntryKind,
        /// The field.
        field: &'static str,
        /// The expected value.
        expected: &'static str,
        /// The actual value.
        got: &'static str,
    },
    /// An epoch beyond [`MAX_EPOCH`](crate::limits::MAX_EPOCH).
    #[error("epoch {got} is beyond the highest epoch {limit}: create a new group")]
    EpochOutOfRange {
        /// The highest epoch.
        limit: u64,
        /// The epoch received.
        got: u64,
    },
    /// A policy value is out of range.
    #[error("{field} must be {min} to {max}, got {got}")]
    PolicyInvalid {
        /// The value's name.
        field: &'static str,
        /// Lowest value allowed.
        min: u64,
        /// Highest value allowed.
        max: u64,
        /// The value that came.
        got: u64,
    },
}

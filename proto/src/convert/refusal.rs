//! Builds `Refused` errors: a reason, a message and machine-readable metadata.

use std::collections::HashMap;

use group_log::{CursorError, Refusal, deletion::Denied};

use super::WireError;
use crate::log::v1::{Reason, Refused};

/// Metadata key with which a node rejects a lean commit that must be a checkpoint.
pub const NEEDS_TREE: &str = "needs_tree";

/// Metadata key that marks a device as revoked: no token authenticates it any more.
pub const REVOKED: &str = "revoked";

/// Metadata key that marks a site as disconnected, so an immediate retry will not help.
pub const CUT_OFF: &str = "cut_off";

/// Metadata key that explains why a group that a site created locally has ended.
pub const NOT_CREATED: &str = "not_created";

/// Metadata key with the number of the entry that has last removed the caller from a group.
pub const REMOVED_AT: &str = "removed_at";

/// Metadata key that notifies a client that the branch on which it was added has lost. Its value is one of
/// the next four constants.
pub const BRANCH_LOST: &str = "branch_lost";
/// A member will add the client again.
pub const LOST_WAIT: &str = "wait";
/// The client's owner is a participant, so the client may join with an external commit.
pub const LOST_JOIN: &str = "join";
/// The addition was withdrawn.
pub const LOST_WITHDRAWN: &str = "withdrawn";
/// The log does not have the branch yet, and a later change has removed the client again.
pub const LOST_UNDECIDED: &str = "undecided";

/// Creates the error for a device that is denied access.
pub fn shut_out(denied: group_log::account::Denied) -> Refused {
    let fact = (denied == group_log::account::Denied::Revoked).then(|| (REVOKED, "true".to_owned()));
    refused(Reason::Unauthenticated, denied, fact)
}

/// Creates an error from a reason, a message and metadata.
pub fn refused<'a>(
    reason: Reason,
    message: impl ToString,
    facts: impl IntoIterator<Item = (&'a str, String)>,
) -> Refused {
    let metadata: HashMap<String, String> =
        facts.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    Refused { reason: reason.into(), message: message.to_string(), metadata }
}

impl From<&Refusal> for Refused {
    fn from(refusal: &Refusal) -> Self {
        let (reason, facts) = reason_and_facts(refusal);
        refused(reason, refusal, facts)
    }
}

pub(super) fn reason_and_facts(refusal: &Refusal) -> (Reason, Vec<(&'static str, String)>) {
    let facts = |facts: &[(&'static str, &dyn ToString)]| {
        facts.iter().map(|(name, value)| (*name, value.to_string())).collect()
    };
    match refusal {
        Refusal::GroupNotFound => (Reason::GroupNotFound, Vec::new()),
        Refusal::GroupExists { expected, got } => {
            (Reason::GroupExists, facts(&[("expected", expected), ("got", got)]))
        }
        Refusal::GroupClosed { closed_seq } => (Reason::GroupClosed, facts(&[("closed_seq", closed_seq)])),
        Refusal::EpochAhead { head_epoch, got } => {
            (Reason::EpochAhead, facts(&[("head_epoch", head_epoch), ("expected", head_epoch), ("got", got)]))
        }
        Refusal::EpochTooOld { oldest, head_epoch, got } => {
            (Reason::EpochTooOld, facts(&[("head_epoch", head_epoch), ("expected", oldest), ("got", got)]))
        }
        Refusal::WrongState { expected, got } => {
            (Reason::WrongState, facts(&[("expected", expected), ("got", got)]))
        }
        Refusal::NotYourTurn { holder, left_ms, retry_after_ms } => (
            Reason::NotYourTurn,
            facts(&[("expected", holder), ("left_ms", left_ms), ("retry_after_ms", retry_after_ms)]),
        ),
        Refusal::TooLarge { field, limit, got } => {
            (Reason::TooLarge, facts(&[("field", field), ("limit", limit), ("got", got)]))
        }
        Refusal::Malformed { kind: _, field, expected, got } => {
            (Reason::Malformed, facts(&[("field", field), ("expected", expected), ("got", got)]))
        }
        Refusal::EpochOutOfRange { limit, got } => {
            (Reason::Malformed, facts(&[("field", &"epoch"), ("limit", limit), ("got", got)]))
        }
        Refusal::PolicyInvalid { field, min, max, got } => (
            Reason::PolicyInvalid,
            facts(&[
                ("field", field),
                ("expected", &format!("{min} to {max}")),
                ("limit", max),
                ("got", got),
            ]),
        ),
    }
}

/// Metadata key that distinguishes a deleted group from a closed one.
pub const DELETED_FACT: &str = "deleted";

impl Refused {
    /// Returns `true` if the error reports that the group was deleted.
    pub fn is_deleted(&self) -> bool {
        self.reason() == Reason::GroupClosed && self.metadata.contains_key(DELETED_FACT)
    }
}

impl From<Denied> for Refused {
    fn from(denied: Denied) -> Self {
        let (reason, facts) = match denied {
            Denied::Deleted => (Reason::GroupClosed, vec![(DELETED_FACT, "true".into())]),
            Denied::IdWasUsed => (Reason::GroupExists, vec![(DELETED_FACT, "true".into())]),
            Denied::Quota { limit } => (
                Reason::Quota,
                vec![("what", "the client's quota of created groups".into()), ("limit", limit.to_string())],
            ),
            Denied::StateChanged => (Reason::OutcomeUnknown, vec![("retry_after_ms", "0".into())]),
            Denied::RemovalsUndecided => (Reason::WrongState, Vec::new()),
            _ => (Reason::PermissionDenied, Vec::new()),
        };
        refused(reason, denied, facts)
    }
}

impl From<&CursorError> for Refused {
    fn from(error: &CursorError) -> Self {
        let (reason, facts) = match error {
            CursorError::Mismatch { seq, expected, got } => (
                Reason::CursorMismatch,
                vec![("seq", seq.to_string()), ("expected", expected.to_string()), ("got", got.to_string())],
            ),
            CursorError::Ahead { head_seq, got } => (
                Reason::CursorAhead,
                vec![
                    ("head_seq", head_seq.to_string()),
                    ("expected", head_seq.to_string()),
                    ("got", got.to_string()),
                ],
            ),
            CursorError::Pruned { oldest, got } => (
                Reason::Pruned,
                vec![
                    ("oldest_seq", oldest.to_string()),
                    ("expected", format!("at least {}", oldest.saturating_sub(1))),
                    ("got", got.to_string()),
                ],
            ),
            CursorError::OtherChain { fork } => (Reason::CursorMismatch, vec![("fork", fork.to_string())]),
        };
        refused(reason, error, facts)
    }
}

impl From<&WireError> for Refused {
    fn from(error: &WireError) -> Self {
        let facts =
            [("field", error.field.into()), ("expected", error.expected.into()), ("got", error.got.clone())];
        refused(Reason::Malformed, error, facts)
    }
}

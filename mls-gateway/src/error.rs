//! Everything that a call can fail with, and the only place that maps it to a gRPC status.

use std::time::Duration;

use concordat_proto::{
    convert::{BRANCH_LOST, CUT_OFF, LOST_UNDECIDED, LOST_WITHDRAWN, REMOVED_AT, WireError},
    log::v1::{Reason, Refused},
};
use group_log::ChainHash;
use service_kit::status::{StatusBuilder, StatusFacts};
use tonic::{Code, Status};

use crate::{
    limits::{
        NO_QUORUM_RETRY_AFTER, OUTCOME_UNKNOWN_RETRY_AFTER, OVERLOADED_RETRY_AFTER, RECONCILING_RETRY_AFTER,
    },
    mls::{CommitInvalid, ParseError},
};

#[derive(Debug, Clone, thiserror::Error)]
pub enum GatewayError {
    /// An MLS message is not what it has to be.
    #[error(transparent)]
    Parse(#[from] ParseError),
    #[error("{field} must be {expected}, got {got}")]
    BadField { field: &'static str, expected: String, got: String },
    /// No member could process the commit or the proposal.
    #[error(transparent)]
    CommitInvalid(#[from] CommitInvalid),
    #[error(
        "the message is for epoch {got}, but the group is in epoch {head_epoch}; catch up with the group's log"
    )]
    EpochAhead { head_epoch: u64, got: u64 },
    #[error(
        "the newest GroupInfo is for epoch {got}, but the group is in epoch {head_epoch}; \
         ask a member to commit with a GroupInfo"
    )]
    GroupInfoBehind { head_epoch: u64, got: u64 },
    #[error("no group has this id; create it first")]
    GroupNotFound,
    #[error("this client has no open Listen call with this id at this gateway; call Listen again")]
    NotListening,
    #[error("{}", .0.message)]
    Refused(Refused),
    #[error("{0}")]
    Unauthenticated(String),
    #[error("{0}")]
    Denied(String),
    #[error(
        "this client was removed from the group; it can read the log up to entry {until}, and must be added again to rejoin"
    )]
    Removed { until: u64 },
    /// Devices are not woken there.
    #[error(
        "this gateway does not allow that push service; ask its operator to allow it (--push-host, --apns-key or --fcm-key), or use another one"
    )]
    PushServiceNotAllowed,
    #[error("{what} is used up ({limit}); try again after the suggested delay")]
    Quota { what: &'static str, limit: String, retry_after: Duration },
    #[error("no quorum is available for this group; the message was not stored; try again")]
    NoQuorum,
    #[error(
        "no quorum is available for this group, and this gateway cannot accept messages on a branch because \
         it was not registered for the group when the quorum was lost; the message was not stored; use a \
         gateway that has served this group before, or try again"
    )]
    MayNotFork,
    #[error("no ordering node could answer ({0}); try again")]
    Unreachable(String),
    #[error(
        "this site is cut off from its cluster, which this operation needs; try again when the site has reconnected"
    )]
    CutOff,
    /// With the value of the fact [`BRANCH_LOST`].
    #[error("this client was added on {}", match *.0 {
        LOST_WITHDRAWN => "a losing branch, and the invitation is no longer valid: ask a member for a new invitation",
        LOST_UNDECIDED => "a branch, and has been removed again; try again when the partition has ended",
        _ => "a losing branch, and is about to be added again; try again in a moment",
    })]
    BranchLost(&'static str),
    /// The membership rules lack something, and never allow on a guess.
    #[error("the gateway cannot check this request now, because {0}; nothing has changed; try again")]
    CannotJudge(&'static str),
    #[error(
        "this gateway has not learnt yet which devices are revoked, so it admits nobody; try again when it has reached its cluster, \
         or use another gateway"
    )]
    RevocationsUnknown,
    #[error("the outcome is unknown; submit the same bytes again to find out")]
    OutcomeUnknown,
    #[error("{what} is at its limit: {limit}; try again later")]
    Overloaded { what: &'static str, limit: String, retry_after: Duration },
    #[error("this gateway is shutting down; resume from the last cursor at another gateway")]
    Stopping,
    #[error("a node returned a log that does not match its hashes ({0}); it was not forwarded")]
    LogMismatch(String),
    #[error("branches of this group are being merged; submit the same bytes again in a moment")]
    Reconciling,
    #[error("{0}")]
    Storage(String),
    #[error(
        "this gateway has no data directory, so it cannot serve DeMLS and DiMLS groups; start it with --data-dir"
    )]
    NoStorage,
    #[error("{0}")]
    NotYours(&'static str),
    #[error(
        "an ordering node returned an unexpected response ({0}); check that all services run the same version"
    )]
    Protocol(&'static str),
}

impl GatewayError {
    /// A bound of the gateway itself is reached.
    pub fn overloaded(what: &'static str, limit: impl ToString) -> Self {
        Self::Overloaded { what, limit: limit.to_string(), retry_after: OVERLOADED_RETRY_AFTER }
    }

    /// The caller may not do this; `message` says why and what to do.
    pub fn denied(message: impl Into<String>) -> Self {
        Self::Denied(message.into())
    }

    /// A request field that cannot be.
    pub(crate) fn bad_wire(error: WireError) -> Self {
        Self::bad_field(error.field, error.expected, error.got)
    }

    /// A request field that cannot be.
    pub(crate) fn bad_field(field: &'static str, expected: impl Into<String>, got: impl ToString) -> Self {
        Self::BadField { field, expected: expected.into(), got: got.to_string() }
    }

    /// The machine-readable reason.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Parse(error) => error.reason(),
            Self::BadField { .. } => Reason::Malformed,
            Self::CommitInvalid(error) => error.reason(),
            Self::EpochAhead { .. } => Reason::EpochAhead,
            Self::GroupInfoBehind { .. } => Reason::GroupInfoBehind,
            Self::GroupNotFound => Reason::GroupNotFound,
            Self::NotListening => Reason::NotListening,
            Self::Refused(refused) => refused.reason(),
            Self::Unauthenticated(_) => Reason::Unauthenticated,
            Self::Denied(_) | Self::Removed { .. } | Self::BranchLost(_) => Reason::PermissionDenied,
            Self::PushServiceNotAllowed => Reason::PushServiceNotAllowed,
            Self::Quota { .. } => Reason::Quota,
            Self::NoQuorum
            | Self::Unreachable(_)
            | Self::CutOff
            | Self::CannotJudge(_)
            | Self::RevocationsUnknown
            | Self::Stopping => Reason::NoQuorum,
            Self::MayNotFork => Reason::MayNotFork,
            Self::OutcomeUnknown => Reason::OutcomeUnknown,
            Self::Overloaded { .. } => Reason::Overloaded,
            Self::Reconciling => Reason::Reconciling,
            Self::NoStorage => Reason::WrongKind,
            Self::NotYours(_) => Reason::PermissionDenied,
            Self::LogMismatch(_) | Self::Protocol(_) | Self::Storage(_) => Reason::Storage,
        }
    }

    /// Whether no quorum was reached, so that nothing was proposed.
    pub(crate) fn is_unreached(&self) -> bool {
        matches!(self, Self::NoQuorum | Self::Unreachable(_) | Self::CutOff)
    }

    /// Whether the group was deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self, Self::Refused(refused) if refused.is_deleted())
    }

    /// If what was asked for was given up: the first entry that is left.
    pub(crate) fn oldest_kept(&self) -> Option<u64> {
        match self {
            Self::Refused(refused) if refused.reason() == Reason::Pruned => {
                refused.metadata.get("oldest_seq").and_then(|seq| seq.parse().ok())
            }
            _ => None,
        }
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::NoQuorum
            | Self::MayNotFork
            | Self::Unreachable(_)
            | Self::CutOff
            | Self::CannotJudge(_)
            | Self::RevocationsUnknown
            | Self::Stopping => Some(NO_QUORUM_RETRY_AFTER),
            // So that clients of any version keep what they were about to send.
            Self::BranchLost(fate) => (*fate != LOST_WITHDRAWN).then_some(NO_QUORUM_RETRY_AFTER),
            Self::OutcomeUnknown => Some(OUTCOME_UNKNOWN_RETRY_AFTER),
            Self::Reconciling => Some(RECONCILING_RETRY_AFTER),
            // Another member's turn: the node that refused knows how long it may last.
            Self::Refused(refused) => {
                let ms = refused.metadata.get("retry_after_ms").and_then(|ms| ms.parse().ok());
                ms.map(Duration::from_millis)
            }
            Self::Overloaded { retry_after, .. } | Self::Quota { retry_after, .. } => Some(*retry_after),
            _ => None,
        }
    }

    fn facts(&self) -> Vec<(String, String)> {
        let fact = |key: &str, value: &dyn ToString| (key.to_owned(), value.to_string());
        match self {
            Self::Parse(error) => error.facts(),
            Self::BadField { field, expected, got } => {
                vec![fact("field", field), fact("expected", expected), fact("got", got)]
            }
            Self::Removed { until } => vec![fact(REMOVED_AT, until)],
            Self::CutOff => vec![fact(CUT_OFF, &true)],
            Self::BranchLost(fate) => vec![fact(BRANCH_LOST, fate)],
            Self::CommitInvalid(error) => vec![fact("detail", &error.detail)],
            Self::EpochAhead { head_epoch, got } | Self::GroupInfoBehind { head_epoch, got } => {
                vec![fact("head_epoch", head_epoch), fact("got", got)]
            }
            Self::Refused(refused) => refused.metadata.clone().into_iter().collect(),
            Self::Overloaded { what, limit, .. } | Self::Quota { what, limit, .. } => {
                vec![fact("what", what), fact("limit", limit)]
            }
            _ => Vec::new(),
        }
    }
}

/// The name of a reason on the public API.
pub(crate) fn reason_name(reason: Reason) -> &'static str {
    let name = reason.as_str_name();
    name.strip_prefix("REASON_").unwrap_or(name)
}

/// The gRPC code of a reason.
fn code(reason: Reason) -> Code {
    match reason {
        Reason::Unspecified => Code::Unknown,
        Reason::GroupNotFound | Reason::NotListening => Code::NotFound,
        Reason::GroupExists => Code::AlreadyExists,
        Reason::GroupClosed
        | Reason::EpochAhead
        | Reason::EpochTooOld
        | Reason::WrongState
        | Reason::CursorMismatch
        | Reason::GroupInfoBehind
        | Reason::BranchGap
        | Reason::BelowPromise
        | Reason::DeadBranch
        | Reason::NotALeaf
        | Reason::NotYourTurn
        | Reason::NotRegistered
        | Reason::WentBack
        | Reason::NotVoidable => Code::FailedPrecondition,
        Reason::TooLarge
        | Reason::Malformed
        | Reason::PolicyInvalid
        | Reason::InvalidCommit
        | Reason::WrongKind
        | Reason::WrongMessageType => Code::InvalidArgument,
        Reason::UnknownCommand => Code::Unimplemented,
        Reason::KeyPackagesExhausted | Reason::KeyPackageQuota | Reason::Overloaded | Reason::Quota => {
            Code::ResourceExhausted
        }
        Reason::CursorAhead | Reason::Pruned => Code::OutOfRange,
        Reason::NoQuorum | Reason::MayNotFork | Reason::OutcomeUnknown | Reason::Reconciling => {
            Code::Unavailable
        }
        Reason::Unauthenticated => Code::Unauthenticated,
        Reason::PermissionDenied | Reason::PushServiceNotAllowed => Code::PermissionDenied,
        Reason::WrongShard => Code::Internal,
        Reason::Storage => Code::DataLoss,
    }
}

impl GatewayError {
    /// The status that ends a stream after the entry `seq` with this chain hash, as far as they are known: where to go on, here or at
    /// another gateway.
    pub fn ending_after(self, seq: u64, chain: Option<ChainHash>) -> Status {
        let builder = StatusBuilder::from(self).fact("cursor_seq", seq);
        match chain {
            Some(chain) => builder.fact("cursor_chain_hash", chain).build(),
            None => builder.build(),
        }
    }
}

impl From<GatewayError> for StatusBuilder {
    fn from(error: GatewayError) -> StatusBuilder {
        let reason = error.reason();
        crate::metrics::error(reason_name(reason));
        let builder =
            StatusBuilder::new(code(reason), reason_name(reason), error.to_string()).facts(error.facts());
        match error.retry_after() {
            Some(delay) => builder.retry_after(delay),
            None => builder,
        }
    }
}

impl From<GatewayError> for Status {
    fn from(error: GatewayError) -> Status {
        StatusBuilder::from(error).build()
    }
}

/// What an ordering node's status means for the caller of the gateway, if it is a final answer; nothing if another node may
/// know better (it could not be reached, does not know a leader, is overloaded, lacks the shard or does not trust its storage).
pub(crate) fn final_answer(status: &Status) -> Option<GatewayError> {
    let facts = StatusFacts::of(status);
    let reason = facts.reason.and_then(|name| Reason::from_str_name(&format!("REASON_{name}")))?;
    match reason {
        Reason::NoQuorum
        | Reason::OutcomeUnknown
        | Reason::Overloaded
        | Reason::Storage
        | Reason::WrongShard
        | Reason::Unspecified => None,
        Reason::GroupNotFound => Some(GatewayError::GroupNotFound),
        reason => Some(GatewayError::Refused(Refused {
            reason: reason.into(),
            message: status.message().to_owned(),
            metadata: facts.metadata,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_a_code_and_a_name_without_its_prefix() {
        for number in 1..=39 {
            let reason = Reason::try_from(number).unwrap();
            assert_ne!(code(reason), Code::Ok);
            assert!(!reason_name(reason).starts_with("REASON_"));
        }
    }

    #[test]
    fn what_can_be_retried_says_when() {
        for error in [
            GatewayError::NoQuorum,
            GatewayError::MayNotFork,
            GatewayError::OutcomeUnknown,
            GatewayError::Reconciling,
            GatewayError::overloaded("a queue", 3),
            GatewayError::Stopping,
        ] {
            let facts = StatusFacts::of(&Status::from(error.clone()));
            assert!(facts.retry_after.is_some(), "{error:?}");
            assert_eq!(facts.reason.as_deref(), Some(reason_name(error.reason())));
        }
        assert_eq!(StatusFacts::of(&Status::from(GatewayError::GroupNotFound)).retry_after, None);
    }

    #[test]
    fn a_nodes_final_answer_is_passed_on_and_its_weakness_is_not() {
        let refused = GatewayError::Refused(Refused {
            reason: Reason::CursorAhead.into(),
            message: "m".into(),
            metadata: [("got".to_owned(), "7".to_owned())].into(),
        });
        let back = final_answer(&refused.clone().into()).unwrap();
        assert_eq!((back.reason(), back.to_string()), (Reason::CursorAhead, "m".to_owned()));
        assert!(final_answer(&GatewayError::NoQuorum.into()).is_none());
        assert!(final_answer(&Status::unavailable("connection refused")).is_none());
    }
}

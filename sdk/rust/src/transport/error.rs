//! Why a call failed.

use std::{collections::HashMap, time::Duration};

use concordat_proto::{
    convert::{BRANCH_LOST, CUT_OFF, DELETED_FACT},
    log::v1::Reason,
};
use service_kit::status::StatusFacts;
use tonic::{Code, Status};

/// A call that the gateway refused, or that did not reach it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe())]
pub struct CallError {
    /// The gateway's machine-readable reason; absent if the answer did not come from a gateway.
    pub reason: Option<Reason>,
    /// gRPC status code.
    pub code: Code,
    /// One sentence for a person.
    pub message: String,
    /// Facts such as `expected` and `got`.
    pub facts: HashMap<String, String>,
    /// The gateway hints that trying again after this delay can help.
    pub retry_after: Option<Duration>,
}

impl CallError {
    /// A refusal with a reason.
    pub fn refused(code: Code, reason: Reason, message: impl Into<String>) -> Self {
        CallError {
            reason: Some(reason),
            code,
            message: message.into(),
            facts: HashMap::new(),
            retry_after: None,
        }
    }

    /// The gateway could not be reached, or the connection was lost: nobody knows whether the call had an effect.
    pub fn lost(message: impl Into<String>) -> Self {
        CallError {
            reason: None,
            code: Code::Unavailable,
            message: message.into(),
            facts: HashMap::new(),
            retry_after: None,
        }
    }

    /// Whether the same call again may succeed without anybody doing anything else.
    pub fn is_temporary(&self) -> bool {
        match self.reason {
            Some(
                Reason::NoQuorum
                | Reason::OutcomeUnknown
                | Reason::Overloaded
                | Reason::Quota
                | Reason::NotYourTurn,
            ) => true,
            // Whoever refused knows of something newer, or this gateway lags behind.
            Some(Reason::EpochAhead | Reason::CursorAhead | Reason::GroupInfoBehind) => true,
            Some(_) => self.retry_after.is_some(),
            None => {
                self.retry_after.is_some()
                    || matches!(
                        self.code,
                        Code::Unavailable
                            | Code::DeadlineExceeded
                            | Code::Cancelled
                            | Code::Aborted
                            | Code::Unknown
                            | Code::Internal
                            | Code::ResourceExhausted
                    )
            }
        }
    }

    /// Whether the gateway has looked at what was sent, and refused it for good. Whoever is turned away before that, because its token has
    /// expired or it came to the wrong door, does not learn what became of what it has sent before.
    pub fn is_final(&self) -> bool {
        let turned_away = match self.code {
            Code::Unauthenticated | Code::Unimplemented => true,
            Code::PermissionDenied => self.reason.is_none(),
            _ => false,
        };
        !turned_away && !self.is_temporary()
    }

    /// Whether the gateway says that the group was deleted.
    pub fn is_deleted(&self) -> bool {
        self.reason == Some(Reason::GroupClosed) && self.facts.contains_key(DELETED_FACT)
    }

    /// Whether the gateway says that this device was revoked, or its account deleted. No other token helps.
    pub fn is_revoked(&self) -> bool {
        self.code == Code::Unauthenticated && self.facts.contains_key(concordat_proto::convert::REVOKED)
    }

    /// Whether a site says that it is cut off from its cluster, and cannot do this by itself. The call can succeed when its line is back.
    pub fn is_cut_off(&self) -> bool {
        self.facts.contains_key(CUT_OFF)
    }

    /// What becomes of this client's addition, if it is refused because that was made on a branch that has lost.
    pub(crate) fn branch_lost(&self) -> Option<&str> {
        self.facts.get(BRANCH_LOST).map(String::as_str)
    }

    fn describe(&self) -> String {
        match self.reason {
            Some(reason) => format!("{} ({})", self.message, short(reason)),
            None if self.code == Code::Unavailable => {
                format!(
                    "the gateway cannot be reached: {}; is it running, and is --gateway right?",
                    self.message
                )
            }
            None => format!("the call failed: {} ({:?})", self.message, self.code),
        }
    }
}

/// A reason's name as it travels: without its prefix.
fn short(reason: Reason) -> &'static str {
    let name = reason.as_str_name();
    name.strip_prefix("REASON_").unwrap_or(name)
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let facts = StatusFacts::of(&status);
        CallError {
            reason: facts.reason.and_then(|name| Reason::from_str_name(&format!("REASON_{name}"))),
            code: status.code(),
            message: status.message().to_owned(),
            facts: facts.metadata,
            retry_after: facts.retry_after,
        }
    }
}

#[cfg(test)]
mod tests {
    use service_kit::status::StatusBuilder;

    use super::*;

    #[test]
    fn a_status_keeps_its_reason_and_hint() {
        let status = StatusBuilder::new(Code::Unavailable, "NO_QUORUM", "no quorum; try again")
            .fact("shard", 1)
            .retry_after(Duration::from_millis(40))
            .build();
        let error = CallError::from(status);
        assert_eq!(error.reason, Some(Reason::NoQuorum));
        assert_eq!(error.retry_after, Some(Duration::from_millis(40)));
        assert_eq!(error.facts["shard"], "1");
        assert!(error.is_temporary());
        assert_eq!(error.to_string(), "no quorum; try again (NO_QUORUM)");
    }

    #[test]
    fn refusals_are_final_and_lost_calls_are_not() {
        assert!(!CallError::refused(Code::NotFound, Reason::GroupNotFound, "").is_temporary());
        assert!(CallError::lost("refused").is_temporary());
        let elsewhere = CallError::from(Status::unimplemented("no"));
        assert!(!elsewhere.is_temporary() && !elsewhere.is_final());
        assert!(CallError::refused(Code::PermissionDenied, Reason::PermissionDenied, "").is_final());
        assert!(!CallError::from(Status::permission_denied("a proxy says no")).is_final());
        assert!(!CallError::refused(Code::Unauthenticated, Reason::Unauthenticated, "expired").is_final());
        assert!(CallError::lost("x").to_string().contains("--gateway"));
    }
}

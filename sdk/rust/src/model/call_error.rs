//! Why a call failed.

use std::{collections::HashMap, time::Duration};

use concordat_proto::{
    convert::{BRANCH_LOST, CUT_OFF, DELETED_FACT, REMOVED_AT},
    log::v1::Reason,
};
use service_kit::status::StatusFacts;
use tonic::{Code, Status};

/// An error from a call that the gateway rejected or that did not reach it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe())]
pub struct CallError {
    /// The gateway's machine-readable reason, or `None` if the response did not come from a gateway.
    pub reason: Option<Reason>,
    /// gRPC status code.
    pub code: Code,
    /// A human-readable sentence.
    pub message: String,
    /// Error metadata, with keys such as `expected` and `got`.
    pub facts: HashMap<String, String>,
    /// The delay after which the gateway suggests a retry.
    pub retry_after: Option<Duration>,
}

impl CallError {
    /// Creates an error for a call that was rejected with a reason.
    pub fn refused(code: Code, reason: Reason, message: impl Into<String>) -> Self {
        CallError {
            reason: Some(reason),
            code,
            message: message.into(),
            facts: HashMap::new(),
            retry_after: None,
        }
    }

    /// Creates an error for an unreachable gateway or a lost connection. The call may or may not have taken
    /// effect.
    pub fn lost(message: impl Into<String>) -> Self {
        CallError {
            reason: None,
            code: Code::Unavailable,
            message: message.into(),
            facts: HashMap::new(),
            retry_after: None,
        }
    }

    /// Returns whether a retry of the same call may succeed without any other action.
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

    /// Returns whether the gateway examined the request and rejected it permanently. A call that is rejected
    /// before that, for example because the token has expired or the endpoint is wrong, reveals nothing about
    /// the outcome of earlier attempts.
    pub fn is_final(&self) -> bool {
        let turned_away = match self.code {
            Code::Unauthenticated | Code::Unimplemented => true,
            Code::PermissionDenied => self.reason.is_none(),
            _ => false,
        };
        !turned_away && !self.is_temporary()
    }

    /// Returns whether the gateway reports that the group was deleted.
    pub fn is_deleted(&self) -> bool {
        self.reason == Some(Reason::GroupClosed) && self.facts.contains_key(DELETED_FACT)
    }

    /// Returns whether the gateway reports that this device was revoked or its account deleted. A new token
    /// does not help.
    pub fn is_revoked(&self) -> bool {
        self.code == Code::Unauthenticated && self.facts.contains_key(concordat_proto::convert::REVOKED)
    }

    /// Returns whether the site reports that it is disconnected from its cluster and cannot handle the call
    /// alone. The call can succeed once the link is restored.
    pub fn is_cut_off(&self) -> bool {
        self.facts.contains_key(CUT_OFF)
    }

    /// Returns whether the gateway reports that it reaches no quorum of the shard that the call needs. The call
    /// had no effect, and calls that need other shards may succeed.
    pub fn lacks_quorum(&self) -> bool {
        self.reason == Some(Reason::NoQuorum)
    }

    /// An error of the gateway's attachment store. `cause` is its name, such as `STORE_FULL`.
    pub(crate) fn of_store(code: Code, cause: &str, message: impl Into<String>) -> Self {
        CallError { code, facts: [("cause".to_owned(), cause.to_owned())].into(), ..CallError::lost(message) }
    }

    /// The name of an error of the attachment store, or `None` if that has not answered.
    pub(crate) fn store_cause(&self) -> Option<&str> {
        self.facts.get("cause").map(String::as_str)
    }

    /// What becomes of this client's addition, if it is refused because that was made on a branch that has lost.
    pub(crate) fn branch_lost(&self) -> Option<&str> {
        self.facts.get(BRANCH_LOST).map(String::as_str)
    }

    /// The entry that has last removed this client, if it is refused for that.
    pub(crate) fn removed_at(&self) -> Option<u64> {
        self.facts.get(REMOVED_AT)?.parse().ok()
    }

    /// The last entry that retention has deleted, if a read is refused for that.
    pub(crate) fn pruned_up_to(&self) -> Option<u64> {
        self.facts.get("oldest_seq")?.parse::<u64>().ok()?.checked_sub(1)
    }

    fn describe(&self) -> String {
        match self.reason {
            Some(reason) => format!("{} ({})", self.message, short(reason)),
            None if self.code == Code::Unavailable && self.store_cause().is_none() => {
                format!(
                    "the gateway cannot be reached: {}; check that it is running and that --gateway is correct",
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
            message: match (status.code(), status.message()) {
                // Envoy with a route for only some calls answers exactly like an older gateway.
                (Code::Unimplemented, "") => {
                    "the gateway does not support this call, or a proxy has no route to it: upgrade the gateway, or check the route".into()
                }
                (_, message) => message.into(),
            },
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

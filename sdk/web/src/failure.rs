//! Errors as `ConcordatError` has them, on their way in either direction.

use std::{collections::HashMap, time::Duration};

use mls_client::{
    CallError, Error,
    dimls::{DimlsError, groups::DgroupsError},
    store::StoreError,
};
use serde::{Deserialize, Serialize};
use service_kit::status::StatusBuilder;
use tonic::{Code, Status};

/// Carries the host's reason through the client, which knows only those of gateways.
const REASON_FACT: &str = "host_reason";
/// Gateways say `UNAUTHENTICATED` with a fact. Here it has a reason of its own, because no other token helps.
const DEVICE_REVOKED: &str = "DEVICE_REVOKED";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Failure {
    reason: String,
    message: String,
    facts: HashMap<String, String>,
    is_temporary: bool,
    retry_after_ms: f64,
    /// Of a call: gRPC's status code.
    #[serde(skip_serializing)]
    code: i32,
    /// Of a call: the reason is the gateway's own, not one that was made from the code.
    #[serde(skip_serializing)]
    is_from_gateway: bool,
}

impl Failure {
    pub(crate) fn new(reason: &str, message: impl ToString) -> Self {
        let (reason, message) = (reason.into(), message.to_string());
        Failure {
            reason,
            message,
            facts: HashMap::new(),
            is_temporary: false,
            retry_after_ms: 0.0,
            code: 0,
            is_from_gateway: false,
        }
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let reason = match &failure.reason[..] {
            DEVICE_REVOKED => "UNAUTHENTICATED",
            reason if failure.is_from_gateway => reason,
            _ => "",
        };
        let status = StatusBuilder::new(Code::from_i32(failure.code), reason, failure.message);
        let status = status.facts(failure.facts).fact(REASON_FACT, failure.reason);
        match Duration::try_from_secs_f64(failure.retry_after_ms / 1e3) {
            Ok(delay) if !delay.is_zero() => status.retry_after(delay).build(),
            _ => status.build(),
        }
    }
}

impl From<CallError> for Failure {
    fn from(mut error: CallError) -> Self {
        let of_gateway = error.reason.map(|reason| reason.as_str_name().trim_start_matches("REASON_"));
        let of_host = error.facts.remove(REASON_FACT);
        let of_host = if error.is_revoked() { Some(DEVICE_REVOKED.into()) } else { of_host };
        Failure {
            is_temporary: error.is_temporary(),
            retry_after_ms: error.retry_after.map_or(0.0, |delay| delay.as_secs_f64() * 1e3),
            facts: error.facts,
            ..Failure::new(of_host.as_deref().or(of_gateway).unwrap_or("UNAVAILABLE"), error.message)
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        // Some texts of the library advise commands of `mls-client`.
        let reason = match &error {
            Error::Call(error) => return error.clone().into(),
            Error::UnknownGroup => return Failure::new("NOT_A_MEMBER", "this client has no such group"),
            Error::Stuck { seq, reason } => {
                return Failure::new(
                    "STUCK",
                    format!("entry {seq} cannot be processed ({reason}): call rejoin()"),
                );
            }
            error if error.is_foreign_state() => {
                let message = "no member whom this client knows has signed the state that the gateway offers, so it may be forged. If all members have changed since, call rejoin({ trustGateway: true })";
                return Failure::new("FOREIGN_STATE", message);
            }
            Error::Store(StoreError::Foreign { .. } | StoreError::NewerSchema { .. }) => "STATE_UNKNOWN",
            Error::Store(_) => "STATE_DAMAGED",
            Error::Log(_) => "LOG_REJECTED",
            Error::GroupExists => "GROUP_EXISTS",
            Error::NotMember(_) => "NOT_A_MEMBER",
            Error::Leaving => "LEAVING",
            Error::CannotRemoveSelf => "CANNOT_REMOVE_SELF",
            Error::Contention { .. } | Error::RemovalsFirst => "CONTENTION",
            Error::TooLong { .. } | Error::IntentTooLarge { .. } => "TOO_LARGE",
            Error::OutboxFull { .. } => "OUTBOX_FULL",
            Error::Invalid(_) | Error::ForeignKeyPackage | Error::Protocol(_) => "MALFORMED",
            Error::Mls { .. } | Error::Demls(_) | Error::NoIdentity | Error::UnfoundedRemoval { .. } => {
                "INTERNAL"
            }
        };
        Failure { is_temporary: error.is_temporary(), ..Failure::new(reason, error) }
    }
}

impl From<DimlsError> for Failure {
    fn from(error: DimlsError) -> Self {
        let reason = match &error {
            DimlsError::Removed | DimlsError::NotMember => "NOT_A_MEMBER",
            error if error.is_other_device() => "NOT_A_MEMBER",
            DimlsError::Records(_) | DimlsError::Damaged(_) => "STATE_DAMAGED",
            DimlsError::TooLong { .. } => "TOO_LARGE",
            DimlsError::Setup(_) => "MALFORMED",
            DimlsError::OutboxFull { .. } => "OUTBOX_FULL",
            _ => "INTERNAL",
        };
        Failure {
            is_temporary: matches!(error, DimlsError::OutboxFull { .. }),
            ..Failure::new(reason, error)
        }
    }
}

impl From<DgroupsError> for Failure {
    fn from(error: DgroupsError) -> Self {
        match error {
            DgroupsError::Client(error) => error.into(),
            DgroupsError::Session(error) => error.into(),
        }
    }
}

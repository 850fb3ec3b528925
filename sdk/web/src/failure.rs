//! Errors on their way between the host and the client, in either direction.

use std::time::Duration;

use mls_client::app::{Error, ErrorReason};
use service_kit::status::StatusBuilder;
use tonic::{Code, Status};

use crate::protocol::{CallFailure, ErrorInfo};

/// Carries the host's reason through the client, which knows only those of gateways.
const REASON_FACT: &str = "host_reason";

impl From<CallFailure> for Status {
    fn from(CallFailure { error, code, is_from_gateway }: CallFailure) -> Self {
        let reason = match ErrorReason::parse(&error.reason) {
            // Gateways report it as `UNAUTHENTICATED` with metadata.
            Some(ErrorReason::DeviceRevoked) => "UNAUTHENTICATED",
            _ if is_from_gateway => &error.reason,
            _ => "",
        };
        let status = StatusBuilder::new(Code::from_i32(code), reason, error.message);
        let status = status.facts(error.facts).fact(REASON_FACT, error.reason);
        match Duration::try_from_secs_f64(error.retry_after_ms / 1e3) {
            Ok(delay) if !delay.is_zero() => status.retry_after(delay).build(),
            _ => status.build(),
        }
    }
}

impl From<Error> for ErrorInfo {
    fn from(mut error: Error) -> Self {
        let of_host = error.facts.remove(REASON_FACT).filter(|_| error.reason != ErrorReason::DeviceRevoked);
        ErrorInfo {
            reason: of_host.unwrap_or_else(|| error.reason.to_string()),
            message: error.message,
            facts: error.facts,
            is_temporary: error.is_temporary,
            retry_after_ms: error.retry_after.map_or(0.0, |delay| delay.as_secs_f64() * 1e3),
        }
    }
}

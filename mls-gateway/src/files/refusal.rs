//! Every error of the attachment store. docs/reference/api.md lists them.

use std::{fmt::Display, io};

use concordat_proto::{convert::REVOKED, files::v1 as pb, log::v1::Reason};

use super::FILE_BYTES_MAX;
use crate::error::{GatewayError, reason_name};

#[derive(Clone, Debug)]
pub(super) struct Refusal(pub(super) pb::Refusal);

impl Refusal {
    pub(super) fn new(status: u32, reason: &str, message: impl Display) -> Self {
        Self(pb::Refusal {
            status,
            reason: reason.into(),
            message: message.to_string(),
            retry_after_seconds: 0,
        })
    }

    fn retry_after(self, retry_after_seconds: u32) -> Self {
        Self(pb::Refusal { retry_after_seconds, ..self.0 })
    }

    pub(super) fn malformed(message: impl Display) -> Self {
        Self::new(400, "MALFORMED", message)
    }

    pub(super) fn mismatch() -> Self {
        Self::new(400, "HASH_MISMATCH", "the file does not match its name; name it by its SHA-256, in hex")
    }

    pub(super) fn is_mismatch(&self) -> bool {
        self.0.reason == "HASH_MISMATCH"
    }

    pub(super) fn not_found() -> Self {
        let message = "no store has this file: a site may not have sent it yet, its store has been disconnected for long, or it expired long ago; try again later, or ask its sender";
        Self::new(404, "NOT_FOUND", message)
    }

    pub(super) fn interrupted() -> Self {
        Self::new(408, "INTERRUPTED", "the upload stopped before its end; send it again").retry_after(1)
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.0.status == 408
    }

    pub(super) fn deleted() -> Self {
        Self::new(
            410,
            "DELETED",
            "this file has expired, or its sender's account was deleted; ask for it to be sent again",
        )
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.0.status == 410
    }

    pub(super) fn too_large() -> Self {
        Self::new(
            413,
            "TOO_LARGE",
            format_args!("a file has at most {FILE_BYTES_MAX} bytes; send a smaller one"),
        )
    }

    pub(super) fn rate(limit: impl Display, seconds: u32) -> Self {
        Self::new(
            429,
            "RATE_LIMITED",
            format_args!("attachments are limited to {limit}; try again in {seconds} s"),
        )
        .retry_after(seconds)
    }

    pub(super) fn no_store(message: impl Display) -> Self {
        Self::new(501, "NO_STORE", message)
    }

    pub(super) fn pending() -> Self {
        Self::new(503, "PENDING", "this file has not crossed a site's uplink yet; try again later")
            .retry_after(2)
    }

    pub(super) fn renewal_pending() -> Self {
        let message = "this site has another person's upload of the file, and no region has confirmed the renewal; try again later";
        Self::new(503, "PENDING", message).retry_after(2)
    }

    pub(super) fn unavailable(cause: impl Display) -> Self {
        Self::new(
            503,
            "STORE_UNAVAILABLE",
            format_args!("the attachment store is unavailable: {cause}; try again later"),
        )
        .retry_after(2)
    }

    pub(super) fn is_unavailable(&self) -> bool {
        self.0.reason == "STORE_UNAVAILABLE"
    }

    pub(super) fn quota(limit: u64) -> Self {
        let remedy = "wait until older files expire, or ask the operator to raise --attachment-person-bytes";
        Self::new(507, "QUOTA", format_args!("this file would exceed your quota of {limit} bytes; {remedy}"))
    }

    pub(super) fn full(remedy: &str) -> Self {
        Self::new(
            507,
            "STORE_FULL",
            format_args!("the attachment store is full; ask the operator to {remedy}"),
        )
    }

    pub(super) fn disk_full() -> Self {
        Self::full("make room on its disk")
    }
}

impl Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.0.message, self.0.reason)
    }
}

impl From<io::Error> for Refusal {
    /// The cause can name paths and buckets, so only the log gets it.
    fn from(error: io::Error) -> Self {
        tracing::warn!(%error, "the attachment store has failed");
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::disk_full(),
            _ => Self::unavailable("the gateway's log has the cause"),
        }
    }
}

impl From<GatewayError> for Refusal {
    fn from(error: GatewayError) -> Self {
        let named = |status| Self::new(status, reason_name(error.reason()), &error);
        let is_revoked =
            matches!(&error, GatewayError::Refused(refused) if refused.metadata.contains_key(REVOKED));
        match error.reason() {
            Reason::Unauthenticated if is_revoked => Self::new(401, "DEVICE_REVOKED", &error),
            Reason::Unauthenticated => named(401),
            Reason::Malformed => named(400),
            Reason::Quota | Reason::Overloaded => Self::new(429, "RATE_LIMITED", &error).retry_after(1),
            // The group's messages wait for the same cause.
            _ if error.retry_after().is_some() => Self::new(503, "NO_QUORUM", &error).retry_after(1),
            Reason::Storage => Self::unavailable(&error),
            _ => named(403),
        }
    }
}

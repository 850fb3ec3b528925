//! Connections that were refused: the log says whose certificate it was and why. Who called may be hidden behind a load balancer, so a
//! certificate is named by its issuer and number. Its own names are not shown: they may be a client's.

use std::io;

use rustls::Error;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::identity::PeerIdentity;
use crate::repeats::Repeats;

static CERTIFICATES: Repeats = Repeats::new();
static HANDSHAKES: Repeats = Repeats::new();

/// Logs why a certificate was refused.
pub(super) fn tell(certificate: &[u8], error: &Error) {
    let (issuer, number) = match X509Certificate::from_der(certificate) {
        Ok((_, certificate)) if certificate.issuer() == certificate.subject() => {
            ("itself".to_owned(), certificate.raw_serial_as_string())
        }
        Ok((_, certificate)) => (certificate.issuer().to_string(), certificate.raw_serial_as_string()),
        Err(_) => ("nobody".to_owned(), "none".to_owned()),
    };
    let whose = PeerIdentity::of_certificate(certificate).ok().flatten();
    let whose = whose.map_or_else(|| "no Concordat identity".to_owned(), |identity| identity.to_string());
    if CERTIFICATES.is_due(&format!("{issuer} {number}")) {
        // The issuer's name is the stranger's choice: its control characters are escaped.
        tracing::warn!(%whose, ?issuer, number, "a certificate was refused: {error}");
    }
}

/// Logs why a handshake failed, if that is anybody's fault: probes of load balancers connect and go again.
pub(super) fn tell_handshake(error: &io::Error) {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return tracing::debug!(%error, "a connection ended in the handshake");
    };
    match error {
        // Was told when it was looked at.
        Error::InvalidCertificate(_) => {}
        error if !HANDSHAKES.is_due(&error.to_string()) => {}
        Error::AlertReceived(alert) => {
            tracing::warn!(
                ?alert,
                "a caller rejected this server's certificate: check that the caller's CA file matches it"
            );
        }
        error => tracing::info!("a connection was refused: {error}"),
    }
}

/// Logs that connections are closed for want of file descriptors.
pub(super) fn tell_shed() {
    if HANDSHAKES.is_due("shed") {
        tracing::warn!(
            "rejecting new connections: this process is near its limit of open files; raise the hard limit, or add processes"
        );
    }
}

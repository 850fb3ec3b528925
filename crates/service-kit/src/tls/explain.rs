//! Why there is no TLS with a server, in words that say what to do.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error};

/// The error of a connection to `address`, or that one in words, if it is one of TLS.
pub(crate) fn explained(address: &str, error: io::Error) -> io::Error {
    let words = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(problem)) => certificate(address, problem),
        Some(Error::AlertReceived(alert)) => refusal(address, *alert),
        Some(Error::InvalidMessage(_)) => format!(
            "{address} does not speak TLS: check the port, or use http:// if the server has no certificates"
        ),
        Some(other) => other.to_string(),
        None => return error,
    };
    io::Error::new(error.kind(), words)
}

/// What is wrong with a server's certificate.
fn certificate(address: &str, problem: &CertificateError) -> String {
    let whose = format!("the certificate of {address}");
    match problem {
        // A signature that does not fit is one of another CA of the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
            "{whose} was issued by a CA that is not trusted here: specify that CA's file (--ca, --tls-ca), or check the address"
        ),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            format!("{whose} has expired: renew it, or check this machine's clock")
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!("{whose} is not valid yet: check the clocks of both machines")
        }
        CertificateError::Revoked => format!("{whose} is revoked: the server needs a new one"),
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "{whose} is for other names ({}): connect to one of them, or request a certificate for this name",
            presented.join(", ")
        ),
        other => format!("{whose} was rejected: {}", Error::InvalidCertificate(other.clone())),
    }
}

/// Why a server does not want to speak to this side.
fn refusal(address: &str, alert: Alert) -> String {
    match alert {
        Alert::UnknownCA | Alert::DecryptError => format!(
            "{address} refuses this certificate: it does not trust the issuing CA; request one from the cluster's CA"
        ),
        Alert::CertificateRequired => {
            format!(
                "{address} asks for a certificate: provide one (--cert and --key, or --tls-cert and --tls-key)"
            )
        }
        Alert::CertificateExpired => {
            format!("{address} refuses this certificate: it has expired, or is not valid yet; renew it")
        }
        Alert::CertificateRevoked => {
            format!("{address} refuses this certificate: it is revoked; request a new one")
        }
        Alert::NoApplicationProtocol => {
            format!("{address} does not speak gRPC: check the address and the port")
        }
        other => format!("{address} refuses this connection ({other:?}): see its log for the reason"),
    }
}

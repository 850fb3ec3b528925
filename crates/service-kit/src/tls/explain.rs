//! Why there is no TLS with a server, in words that say what to do.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error};

/// The error of a connection to `address`, or that one in words, if it is one of TLS.
pub(crate) fn explained(address: &str, error: io::Error) -> io::Error {
    let words = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(problem)) => certificate(address, problem),
        Some(Error::AlertReceived(alert)) => refusal(address, *alert),
        Some(Error::InvalidMessage(_)) => format!(
            "{address} does not speak TLS: check the port, or say http:// if it is a server without certificates"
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
            "{whose} is of a CA that is not trusted here: name the file of its CA (--ca, --tls-ca), or check the address"
        ),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            format!("{whose} has expired: it has to be renewed, unless this machine's clock is wrong")
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!("{whose} is not valid yet: compare the clocks")
        }
        CertificateError::Revoked => format!("{whose} is revoked: it needs a new one"),
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "{whose} is for other names ({}): use one of them, or have one issued for this name",
            presented.join(", ")
        ),
        other => format!("{whose} is not taken: {}", Error::InvalidCertificate(other.clone())),
    }
}

/// Why a server does not want to speak to this side.
fn refusal(address: &str, alert: Alert) -> String {
    match alert {
        Alert::UnknownCA | Alert::DecryptError => format!(
            "{address} refuses this certificate: it is of a CA that is not trusted there; have one issued by the CA of the cluster"
        ),
        Alert::CertificateRequired => {
            format!("{address} asks for a certificate: show one (--cert and --key, --tls-cert and --tls-key)")
        }
        Alert::CertificateExpired => {
            format!("{address} refuses this certificate: it has expired, or is not valid yet; renew it")
        }
        Alert::CertificateRevoked => {
            format!("{address} refuses this certificate: it is revoked; have a new one issued")
        }
        Alert::NoApplicationProtocol => {
            format!("{address} does not speak gRPC: check the address and the port")
        }
        other => format!("{address} refuses this connection ({other:?}): its log says why"),
    }
}

//! The flags by which both services are given their credentials.

use std::{path::PathBuf, time::Duration};

use clap::Args;

use super::{
    access::Gatekeeper,
    credentials::{Credentials, Files},
    error::TlsError,
    identity::{PeerIdentity, Role},
};
use crate::{
    clock::SystemClock,
    limits::{CONNECTION_AGE_SECONDS, TLS_RELOAD_INTERVAL_SECONDS},
};

/// TLS options, or plaintext for development.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct TlsArgs {
    /// Certificate of this process, with any intermediates (PEM). Its SAN URI,
    /// spiffe://DOMAIN/concordat/ROLE/NAME, identifies the process.
    #[arg(long, env = "CONCORDAT_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert (PEM).
    #[arg(long, env = "CONCORDAT_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Trusted CA certificates (PEM).
    #[arg(long, env = "CONCORDAT_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Certificate revocation lists (PEM or DER). Lists in the --tls-ca file also apply.
    #[arg(long, env = "CONCORDAT_TLS_CRL", value_name = "FILE")]
    pub tls_crl: Option<PathBuf>,
    /// Interval between checks for a changed certificate, key or CA file, in seconds.
    #[arg(long, env = "CONCORDAT_TLS_RELOAD_SECONDS", value_name = "SECONDS", default_value_t = TLS_RELOAD_INTERVAL_SECONDS, value_parser = clap::value_parser!(u64).range(1..))]
    pub tls_reload_seconds: u64,
    /// Maximum age of a connection, in seconds. Older connections are replaced, so that certificates are
    /// verified again [default: 3600].
    #[arg(long, env = "CONCORDAT_TLS_CONNECTION_SECONDS", value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub tls_connection_seconds: Option<u64>,
    /// Disable TLS and trust the identity that each caller claims. For development; works on loopback
    /// addresses only.
    #[arg(long, env = "CONCORDAT_INSECURE_DEV", conflicts_with_all = ["tls_cert", "tls_key", "tls_ca"])]
    pub insecure_dev: bool,
}

/// How a process is secured.
#[derive(Debug, Clone)]
pub enum Security {
    /// Plaintext on loopback.
    InsecureDev,
    /// TLS with these credentials, which stand for this identity.
    Tls(Credentials, PeerIdentity),
}

impl TlsArgs {
    /// Reads the credentials, whose certificate must be for a role that `fits`; `expected` says which. Needs a tokio runtime.
    ///
    /// # Errors
    /// Nothing or not everything is named, or the files are not usable.
    pub fn security(&self, expected: &str, fits: impl Fn(&Role) -> bool) -> Result<Security, TlsError> {
        match (&self.tls_cert, &self.tls_key, &self.tls_ca) {
            (Some(_), ..) | (_, Some(_), _) | (.., Some(_)) if self.insecure_dev => Err(TlsError::Arguments(
                "--insecure-dev cannot be combined with certificates: remove either it or the TLS options",
            )),
            (Some(certificate), Some(key), Some(ca)) => {
                let files = Files { certificate: certificate.clone(), key: key.clone(), ca: ca.clone() };
                let credentials = self.load("internal", files)?;
                let identity = credentials.require(certificate, expected, fits)?;
                Ok(Security::Tls(credentials, identity))
            }
            (None, None, None) if self.insecure_dev => Ok(Security::InsecureDev),
            (None, None, None) => Err(TlsError::Arguments(
                "set --tls-cert, --tls-key and --tls-ca (concordat-certs creates test certificates), or use \
                 --insecure-dev for plaintext on loopback",
            )),
            _ => Err(TlsError::Arguments(
                "--tls-cert, --tls-key and --tls-ca must be used together: set all three",
            )),
        }
    }

    /// Reads `files` with the revocation lists and intervals of these arguments. `usage` is the metrics' label. Needs a tokio runtime.
    ///
    /// # Errors
    /// The files are not usable.
    pub fn load(&self, usage: &'static str, files: Files) -> Result<Credentials, TlsError> {
        let (crl, clock) = (self.tls_crl.clone(), SystemClock::shared());
        let credentials = Credentials::load_with_crl(usage, files, crl, clock, self.reload_interval())?;
        Ok(credentials.with_connection_age(self.connection_age()))
    }

    /// How often files are checked for changes.
    pub fn reload_interval(&self) -> Duration {
        Duration::from_secs(self.tls_reload_seconds.max(1))
    }

    /// After how long connections are made anew.
    pub fn connection_age(&self) -> Duration {
        Duration::from_secs(self.tls_connection_seconds.unwrap_or(CONNECTION_AGE_SECONDS))
    }
}

impl Security {
    /// Whether everything is plaintext.
    pub fn is_insecure(&self) -> bool {
        matches!(self, Self::InsecureDev)
    }

    /// Lets in whom these credentials trust.
    pub fn gatekeeper(&self) -> Gatekeeper {
        match self {
            Self::InsecureDev => Gatekeeper::open(),
            Self::Tls(_, identity) => Gatekeeper::of_domain(&identity.domain),
        }
    }
}

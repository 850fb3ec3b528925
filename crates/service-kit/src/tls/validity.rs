//! From when until when a chain of certificates is valid, in seconds since 1970.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The longest path that rustls accepts: a leaf, six intermediates and a root.
const PATH_MAX: usize = 8;

/// When all of a path is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) begins_at: u64,
    pub(super) expires_at: u64,
}

impl Validity {
    /// Of the path from the first certificate of `chain` through its issuers, as far as they are in `chain` or `authorities`. Other CAs of
    /// a bundle do not count. Nothing if the first does not decode.
    pub(super) fn of_path(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Option<Self> {
        let (leaf, intermediates) = chain.split_first()?;
        let leaf = parse(leaf)?;
        let issuers: Vec<_> = intermediates.iter().chain(authorities).filter_map(parse).collect();
        let (mut validity, mut current) = (Self::of(&leaf), &leaf);
        for _ in 1..PATH_MAX {
            // Of a CA that was renewed with its key, the newest certificate counts.
            let issuer = issuers
                .iter()
                .filter(|issuer| has_signed(issuer, current))
                .max_by_key(|issuer| Self::of(issuer).expires_at);
            let Some(issuer) = issuer.filter(|issuer| !std::ptr::eq(*issuer, current)) else { break };
            let Self { begins_at, expires_at } = Self::of(issuer);
            validity.begins_at = validity.begins_at.max(begins_at);
            validity.expires_at = validity.expires_at.min(expires_at);
            current = issuer;
        }
        Some(validity)
    }

    fn of(certificate: &X509Certificate<'_>) -> Self {
        let seconds = |time: i64| u64::try_from(time).unwrap_or(0);
        let validity = certificate.validity();
        Self {
            begins_at: seconds(validity.not_before.timestamp()),
            expires_at: seconds(validity.not_after.timestamp()),
        }
    }
}

/// When the first of the certificates expires that a peer has shown in a handshake at `now`. Those that were over already were not needed.
pub(super) fn next_expiry(chain: &[CertificateDer<'_>], now: u64) -> Option<u64> {
    let ends = chain.iter().filter_map(parse).map(|certificate| Validity::of(&certificate).expires_at);
    ends.filter(|ends| *ends >= now).min()
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn has_signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

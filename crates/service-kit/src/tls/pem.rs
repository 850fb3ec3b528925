//! Certificates and keys out of files as people have them: PEM with whatever stands around its blocks, or DER.

use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
    pem::{Error, PemObject},
};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use crate::text;

/// Every certificate of a file, in its order.
pub(super) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&lines(file)).collect();
    match found.map_err(|error| damaged(&error))? {
        none if none.is_empty() && X509Certificate::from_der(file).is_ok() => {
            Ok(vec![CertificateDer::from(file.to_vec())])
        }
        none if none.is_empty() => {
            Err("it contains no certificate; expected -----BEGIN CERTIFICATE-----".into())
        }
        found => Ok(found),
    }
}

/// Every revocation list of a file, as DER. There may be none.
pub(super) fn revocation_lists(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    if CertificateRevocationList::from_der(file).is_ok() {
        return Ok(vec![file.to_vec()]);
    }
    CertificateRevocationListDer::pem_slice_iter(&lines(file))
        .map(|list| list.map(|list| list.to_vec()).map_err(|error| damaged(&error)))
        .collect()
}

/// The first private key of a file.
pub(super) fn key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let lines = lines(file);
    match PrivateKeyDer::from_pem_slice(&lines) {
        Err(Error::NoItemsFound) => PrivateKeyDer::try_from(file.to_vec()).map_err(|_| {
            let is_encrypted = String::from_utf8_lossy(&lines).contains("ENCRYPTED");
            let problem = match is_encrypted {
                true => "its key is encrypted; remove the passphrase with: openssl pkey -in KEY -out NEW",
                false => "it contains no private key; expected -----BEGIN PRIVATE KEY-----",
            };
            problem.into()
        }),
        found => found.map_err(|error| damaged(&error)),
    }
}

fn lines(file: &[u8]) -> Vec<u8> {
    text::align_pem(&text::decode(file)).into_bytes()
}

/// In the words of a person, for whom the parser's lists of bytes are none.
fn damaged(error: &Error) -> String {
    match error {
        Error::MissingSectionEnd { end_marker } => {
            let label = String::from_utf8_lossy(end_marker);
            format!("it is truncated: -----END {label}----- is missing")
        }
        Error::IllegalSectionStart { .. } => {
            "a line that begins with -----BEGIN does not end with -----".into()
        }
        other => format!("it is damaged: {other}"),
    }
}

//! Reads and checks KeyPackages (RFC 9420 section 10).

use std::time::Duration;

use bytes::Bytes;
use group_log::key_package::KeyPackage;
use mls_rs::{error::MlsError, mls_rs_codec::MlsEncode};
use sha2::{Digest, Sha256, Sha384, Sha512};
use tls_codec::{Serialize, VLBytes};

use super::{
    credential::client_of,
    footprint::Reader,
    parse::{ParseError, Problem, decode, undecodable},
    public_state::observer,
};
use crate::limits::KEY_PACKAGE_BYTES_MAX;

/// The beginning of an MLSMessage: its version and wire format.
const MESSAGE_HEADER_BYTES: usize = 4;

/// What the directory needs to know of a KeyPackage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedKeyPackage {
    /// Its KeyPackageRef (RFC 9420 section 5.2).
    pub key_package_ref: Bytes,
    /// It may be used more than once (RFC 9420 section 16.8).
    pub last_resort: bool,
    /// The id of the client that its credential names, if a rule for that is known.
    pub client: Option<Vec<u8>>,
}

/// Reads a KeyPackage and checks what a member would check before adding it: both signatures, the end of its lifetime, the extensions.
/// What fails here could never be used, and would only be in the way of the ones that can. Of a cipher suite that is not known here only
/// the lifetime is checked. `now` is in seconds since 1970.
pub fn key_package(bytes: &Bytes, now: u64) -> Result<ParsedKeyPackage, ParseError> {
    const WHAT: &str = "key_packages";
    let invalid = |detail: String| ParseError::new(WHAT, Problem::Invalid { detail });
    let message = decode(WHAT, bytes, KEY_PACKAGE_BYTES_MAX, &[5], "mls_key_package")?;
    let read = KeyPackage::read(bytes).map_err(|error| undecodable(WHAT, error))?;
    // One that begins later is taken: its owner's clock is ahead, or this one is behind.
    let valid_at = now.max(read.not_before);
    if read.not_after < valid_at {
        return Err(invalid(format!(
            "its lifetime is {} to {}, but the current time is {now} (Unix seconds): create a new one, and check the clock",
            read.not_before, read.not_after
        )));
    }
    match observer().validate_key_package(message, Some(Duration::from_secs(valid_at).into())) {
        Ok(_) | Err(MlsError::UnsupportedCipherSuite(_)) => {}
        Err(error) => return Err(invalid(error.to_string())),
    }
    Ok(ParsedKeyPackage {
        key_package_ref: reference(&bytes[MESSAGE_HEADER_BYTES..])
            .map_err(|error| undecodable(WHAT, error))?
            .into(),
        last_resort: read.last_resort,
        client: client_of(&read.credential),
    })
}

/// The KeyPackageRef of a KeyPackage.
pub(super) fn reference_of(package: &mls_rs::KeyPackage) -> Result<Vec<u8>, tls_codec::Error> {
    let bytes = package.mls_encode_to_vec();
    let bytes = bytes.map_err(|error| tls_codec::Error::EncodingError(error.to_string()))?;
    reference(&bytes)
}

impl ParsedKeyPackage {
    /// The KeyPackageRef of an MLSMessage with a KeyPackage.
    pub fn reference(message: &[u8]) -> Option<Bytes> {
        reference(message.get(MESSAGE_HEADER_BYTES..)?).ok().map(Bytes::from)
    }
}

/// Lengths of public keys, in bytes.
const ML_KEM_768: usize = 1184;
const ML_KEM_1024: usize = 1568;
const X_WING: usize = 1216;

/// RFC 9420 section 5.2, with the hash of the cipher suite; SHA-256 where that is not known.
fn reference(package: &[u8]) -> Result<Vec<u8>, tls_codec::Error> {
    let mut fields = Reader(package);
    let (Ok(_version), Ok(cipher_suite), Ok(init_key)) = (fields.u16(), fields.u16(), fields.vector()) else {
        return Err(tls_codec::Error::EndOfStream);
    };
    let mut input = VLBytes::new(b"MLS 1.0 KeyPackage Reference".to_vec()).tls_serialize_detached()?;
    VLBytes::new(package.to_vec()).tls_serialize(&mut input)?;
    // Post-quantum suites have no registered numbers yet. ts-mls and OpenMLS use the same ones for different suites, which the length of
    // the key tells apart.
    Ok(match (cipher_suite, init_key.0.len()) {
        (4..=6 | 0x0906, _) | (81 | 82 | 85 | 86, ML_KEM_1024) | (83 | 84 | 87 | 88, X_WING) => {
            Sha512::digest(input).to_vec()
        }
        (7 | 0x0042 | 0x0907 | 0xf042, _) | (79..=81, ML_KEM_768) | (78 | 82, X_WING) => {
            Sha384::digest(input).to_vec()
        }
        _ => Sha256::digest(input).to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_has_the_hash_of_its_suite_also_where_two_libraries_share_a_number() {
        for (suite, key_bytes, hash_bytes) in [
            (1u16, 32, 32),
            (5, 133, 64),
            (7, 97, 48),
            // ts-mls
            (78, 800, 32),
            (79, ML_KEM_768, 48),
            (81, ML_KEM_1024, 64),
            (82, ML_KEM_1024, 64),
            (88, X_WING, 64),
            // OpenMLS
            (77, X_WING, 32),
            (78, X_WING, 48),
            (79, X_WING, 32),
            (81, ML_KEM_768, 48),
            (82, X_WING, 48),
            (0x0a0a, 32, 32),
        ] {
            let init_key = VLBytes::new(vec![1; key_bytes]).tls_serialize_detached().unwrap();
            let package = [&[0, 1][..], &suite.to_be_bytes(), &init_key].concat();
            assert_eq!(
                reference(&package).unwrap().len(),
                hash_bytes,
                "suite {suite}, a key of {key_bytes} bytes"
            );
        }
    }
}

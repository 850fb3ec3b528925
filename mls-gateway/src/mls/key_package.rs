//! Reads and checks KeyPackages (RFC 9420 section 10).

use bytes::Bytes;
use public_group::{
    Invalid, key_package_reference, verify_key_package,
    wire::{KeyPackage, Message},
};

use super::{
    credential::client_of,
    parse::{ParseError, Problem, WireFormat, decode, undecodable},
};
use crate::limits::KEY_PACKAGE_BYTES_MAX;

/// What the directory needs to know of a KeyPackage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedKeyPackage {
    /// Its KeyPackageRef (RFC 9420 section 5.2).
    pub key_package_ref: Bytes,
    /// It may be used more than once (RFC 9420 section 16.8).
    pub last_resort: bool,
    /// The number of its cipher suite.
    pub cipher_suite: u16,
    /// The signature key of its leaf.
    pub signature_key: Bytes,
    /// The id of the client that its credential names, if a rule for that is known.
    pub client: Option<Vec<u8>>,
}

/// Reads a KeyPackage and checks what a member would check before adding it: both signatures, the end of its lifetime, the extensions.
/// What fails here could never be used, and would only be in the way of the ones that can. Of a cipher suite that is not known here only
/// the lifetime is checked. `now` is in seconds since 1970.
pub fn key_package(bytes: &Bytes, now: u64) -> Result<ParsedKeyPackage, ParseError> {
    const WHAT: &str = "key_packages";
    let invalid = |detail: String| ParseError::new(WHAT, Problem::Invalid { detail });
    let Message::KeyPackage(package) = decode(WHAT, bytes, KEY_PACKAGE_BYTES_MAX, WireFormat::KEY_PACKAGE)?
    else {
        return Err(undecodable(WHAT, "it is not a KeyPackage"));
    };
    // The nodes parse it with this function, so it has to succeed as well.
    let read = group_log::key_package::KeyPackage::read(bytes).map_err(|error| undecodable(WHAT, error))?;
    // One that begins later is taken: its owner's clock is ahead, or this one is behind.
    let valid_at = now.max(read.not_before);
    if read.not_after < valid_at {
        return Err(invalid(format!(
            "its lifetime is {} to {}, but the current time is {now} (Unix seconds): create a new one, and check the clock",
            read.not_before, read.not_after
        )));
    }
    match verify_key_package(&package) {
        Ok(()) | Err(Invalid::UnsupportedSuite(_)) => {}
        Err(error) => return Err(invalid(error.to_string())),
    }
    Ok(ParsedKeyPackage {
        key_package_ref: reference_of(&package).into(),
        last_resort: read.last_resort,
        cipher_suite: package.cipher_suite,
        signature_key: Bytes::copy_from_slice(package.leaf_node.signature_key),
        client: client_of(package.leaf_node.credential),
    })
}

impl ParsedKeyPackage {
    /// The KeyPackageRef of an MLSMessage with a KeyPackage.
    pub fn reference(message: &[u8]) -> Option<Bytes> {
        let Ok((Message::KeyPackage(package), _)) = Message::read(message) else { return None };
        Some(reference_of(&package).into())
    }
}

/// The KeyPackageRef of a KeyPackage.
pub(super) fn reference_of(package: &KeyPackage<'_>) -> Vec<u8> {
    key_package_reference(package.encoded, package.cipher_suite, package.init_key.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lengths of public keys, in bytes.
    const ML_KEM_768: usize = 1184;
    const ML_KEM_1024: usize = 1568;
    const X_WING: usize = 1216;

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
            assert_eq!(
                key_package_reference(b"package", suite, key_bytes).len(),
                hash_bytes,
                "suite {suite}, a key of {key_bytes} bytes"
            );
        }
    }
}

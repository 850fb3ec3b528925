//! Parses the public fields of KeyPackages and leaf nodes (RFC 9420 sections 7.2 and 10), for any cipher
//! suite, extensions and credentials.

use tls_codec::{Deserialize, Error, VLBytes};

/// The wire format `mls_key_package` (RFC 9420 section 17.2).
const WIRE_FORMAT: u16 = 5;
/// The extension `last_resort` (RFC 9420 section 16.8).
const LAST_RESORT: u16 = 10;
/// The extension `app_data_dictionary`, and its component `last_resort_key_package` (draft-ietf-mls-extensions), which says the same.
const APP_DATA_DICTIONARY: u16 = 6;
const LAST_RESORT_COMPONENT: u16 = 4;

/// The public fields of a KeyPackage. None of them is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPackage {
    /// The MLS version.
    pub version: u16,
    /// The cipher suite.
    pub cipher_suite: u16,
    /// The leaf's credential.
    pub credential: Credential,
    /// The beginning of its lifetime, in seconds since 1970.
    pub not_before: u64,
    /// The end of its lifetime, in seconds since 1970.
    pub not_after: u64,
    /// True if the KeyPackage may be used more than once.
    pub last_resort: bool,
}

/// The public fields of a leaf node. None of them is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafNode {
    /// Its credential.
    pub credential: Credential,
    /// The first and the last second of its lifetime (since 1970), if it came from a KeyPackage and was not updated since.
    pub lifetime: Option<(u64, u64)>,
}

/// A credential (RFC 9420 section 5.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// 1 is `basic`, 2 is `x509`.
    pub kind: u16,
    /// The credential's content: the identity of a basic credential, or the certificates of an X.509
    /// credential.
    pub content: Vec<u8>,
}

impl KeyPackage {
    /// Parses an MLSMessage that contains exactly one KeyPackage.
    ///
    /// # Errors
    /// Fails if the input is not such a message.
    pub fn read(mut message: &[u8]) -> Result<Self, Error> {
        let rest = &mut message;
        let _message_version = u16::tls_deserialize(rest)?;
        expect("wire format", WIRE_FORMAT, u16::tls_deserialize(rest)?)?;
        let (version, cipher_suite) = (u16::tls_deserialize(rest)?, u16::tls_deserialize(rest)?);
        let _init_key = bytes(rest)?;
        let LeafNode { credential, lifetime } = LeafNode::read(rest)?;
        let Some((not_before, not_after)) = lifetime else {
            return Err(Error::DecodingError("the leaf of a KeyPackage must have a lifetime".into()));
        };
        let (extensions, _signature) = (bytes(rest)?, bytes(rest)?);
        if !rest.is_empty() {
            return Err(Error::TrailingData);
        }
        let last_resort = find(&extensions, LAST_RESORT)?.is_some()
            || find(&extensions, APP_DATA_DICTIONARY)?
                .is_some_and(|dictionary| has_last_resort_component(&dictionary));
        Ok(Self { version, cipher_suite, credential, not_before, not_after, last_resort })
    }
}

impl LeafNode {
    /// Parses the leaf node at the start of `rest`, and advances `rest` past it.
    ///
    /// # Errors
    /// Fails if the input does not start with a leaf node.
    pub fn read(rest: &mut &[u8]) -> Result<Self, Error> {
        let (_encryption_key, _signature_key) = (bytes(rest)?, bytes(rest)?);
        let credential = Credential { kind: u16::tls_deserialize(rest)?, content: bytes(rest)? };
        for _capability in ["versions", "cipher suites", "extensions", "proposals", "credentials"] {
            bytes(rest)?;
        }
        let lifetime = match u8::tls_deserialize(rest)? {
            1 => Some((u64::tls_deserialize(rest)?, u64::tls_deserialize(rest)?)),
            2 => None,
            3 => {
                let _parent_hash = bytes(rest)?;
                None
            }
            other => return Err(Error::DecodingError(format!("no leaf has the source {other}"))),
        };
        let (_extensions, _signature) = (bytes(rest)?, bytes(rest)?);
        Ok(Self { credential, lifetime })
    }
}

/// The signature key in an MLSMessage with a KeyPackage.
pub fn signature_key(message: &[u8]) -> Result<Vec<u8>, Error> {
    // Two versions, the wire format and the cipher suite come first.
    let rest = &mut message.get(8..).ok_or(Error::EndOfStream)?;
    let (_init_key, _encryption_key) = (bytes(rest)?, bytes(rest)?);
    bytes(rest)
}

fn bytes(rest: &mut &[u8]) -> Result<Vec<u8>, Error> {
    VLBytes::tls_deserialize(rest).map(Vec::from)
}

/// The data of the entry with this type in a list of extensions or components.
fn find(mut list: &[u8], wanted: u16) -> Result<Option<Vec<u8>>, Error> {
    let mut found = None;
    while !list.is_empty() {
        let (kind, data) = (u16::tls_deserialize(&mut list)?, bytes(&mut list)?);
        found = found.or((kind == wanted).then_some(data));
    }
    Ok(found)
}

/// A dictionary that cannot be read has no components, and is no error: replicated rules depend on which KeyPackages can be read.
fn has_last_resort_component(mut dictionary: &[u8]) -> bool {
    let component = bytes(&mut dictionary).and_then(|components| find(&components, LAST_RESORT_COMPONENT));
    matches!(component, Ok(Some(_)))
}

fn expect<T: PartialEq + std::fmt::Display>(what: &str, expected: T, got: T) -> Result<(), Error> {
    if expected == got {
        return Ok(());
    }
    Err(Error::DecodingError(format!("expected {what} {expected}, got {got}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a cipher suite, a version, a credential, capabilities and extensions that nobody knows.
    fn strange(extensions: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0, 1, 0, 5, 0x7a, 0x7a, 0x0a, 0x0a];
        bytes.extend([1, 1, 1, 2, 1, 3, 0xf0, 0x01, 2, b'm', b'e']);
        bytes.extend([2, 0x7a, 0x7a, 2, 0x0a, 0x0a, 2, 0xfa, 0xfa, 2, 0xea, 0xea, 0, 1]);
        bytes.extend([5u64.to_be_bytes(), 9u64.to_be_bytes()].concat());
        bytes.extend([4, 0xfa, 0xfa, 1, 7, 1, 4]);
        bytes.push(extensions.len() as u8);
        bytes.extend(extensions);
        bytes.extend([1, 5]);
        bytes
    }

    #[test]
    fn a_key_package_of_unknown_things_is_read_all_the_same() {
        let read = KeyPackage::read(&strange(&[0xda, 0xda, 2, 8, 8])).unwrap();
        let expected = KeyPackage {
            version: 0x7a7a,
            cipher_suite: 0x0a0a,
            credential: Credential { kind: 0xf001, content: b"me".to_vec() },
            not_before: 5,
            not_after: 9,
            last_resort: false,
        };
        assert_eq!(read, expected);
        let last_resort = KeyPackage::read(&strange(&[0xda, 0xda, 0, 0, 10, 0])).unwrap();
        assert_eq!(last_resort, KeyPackage { last_resort: true, ..expected });
    }

    #[test]
    fn the_last_resort_component_counts_as_the_extension_does() {
        let is_last_resort = |extensions: &[u8]| KeyPackage::read(&strange(extensions)).unwrap().last_resort;
        assert!(is_last_resort(&[0, 6, 8, 7, 0, 1, 1, 9, 0, 4, 0]));
        assert!(!is_last_resort(&[0, 6, 5, 4, 0, 1, 1, 4]), "another component");
        assert!(!is_last_resort(&[0, 6, 2, 9, 0]), "a dictionary that is cut off");
    }

    #[test]
    fn what_is_cut_off_or_goes_on_is_none() {
        let whole = strange(&[0, 10, 0]);
        for length in 0..whole.len() {
            assert!(KeyPackage::read(&whole[..length]).is_err(), "{length}");
        }
        assert!(KeyPackage::read(&[&whole[..], &[0]].concat()).is_err());
        let mut of_an_update = whole.clone();
        let source = whole.len() - 30;
        assert_eq!(of_an_update[source], 1);
        of_an_update[source] = 2;
        assert!(KeyPackage::read(&of_an_update).is_err());
    }
}

//! The table of cipher suites, and their public operations (RFC 9420 sections 5.1 and 17.1).

use std::{ops::Deref, sync::LazyLock};

use curve25519_dalek::constants::EIGHT_TORSION;
use ed25519_dalek::Verifier;
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use crate::{codec::Sink, error::Invalid};

const DIGEST_BYTES_MAX: usize = 48;
/// The first byte of an uncompressed point of a NIST curve, which is the only form that HPKE allows.
const UNCOMPRESSED: u8 = 4;

/// The 255-bit encodings of the X25519 points of small order. A lookup is much faster than a multiplication by the cofactor.
static X25519_SMALL_ORDER: LazyLock<Vec<[u8; 32]>> = LazyLock::new(|| {
    // With p = 2^255 - 19, these are p - 1, which lies on the twist, and the unreduced forms of 0 and 1.
    let around_p = [0xec, 0xed, 0xee].map(|low| {
        let mut bytes = [0xff; 32];
        (bytes[0], bytes[31]) = (low, 0x7f);
        bytes
    });
    EIGHT_TORSION.iter().map(|point| point.to_montgomery().0).chain(around_p).collect()
});

/// A cipher suite that gateways verify, and that the client libraries can use in every kind of group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    /// `MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519`
    X25519Aes = 1,
    /// `MLS_128_DHKEMP256_AES128GCM_SHA256_P256`
    P256 = 2,
    /// `MLS_128_DHKEMX25519_CHACHA20POLY1305_SHA256_Ed25519`
    X25519ChaCha = 3,
    /// `MLS_256_DHKEMP384_AES256GCM_SHA384_P384`
    P384 = 7,
}

impl TryFrom<u16> for Suite {
    type Error = Invalid;

    fn try_from(id: u16) -> Result<Self, Invalid> {
        Self::ALL.into_iter().find(|suite| *suite as u16 == id).ok_or(Invalid::UnsupportedSuite(id))
    }
}

/// The output of a cipher suite's hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    pub(crate) padded: [u8; DIGEST_BYTES_MAX],
    pub(crate) suite: Suite,
}

impl Deref for Digest {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.padded[..self.suite.hash_bytes()]
    }
}

pub(crate) enum Hasher {
    Sha256(Sha256),
    Sha384(Sha384),
}

impl Sink for Hasher {
    fn put(&mut self, bytes: &[u8]) {
        match self {
            Self::Sha256(hasher) => hasher.update(bytes),
            Self::Sha384(hasher) => hasher.update(bytes),
        }
    }
}

/// The KeyPackageRef (RFC 9420 section 5.2) of an encoded KeyPackage, also for suites that cannot be verified. It uses SHA-256 for a
/// suite that is unknown.
pub fn key_package_reference(package: &[u8], suite: u16, init_key_bytes: usize) -> Vec<u8> {
    const ML_KEM_768: usize = 1184;
    const ML_KEM_1024: usize = 1568;
    const X_WING: usize = 1216;
    let mut input = Vec::with_capacity(package.len() + 40);
    for vector in [b"MLS 1.0 KeyPackage Reference", package] {
        input.put_length(vector.len());
        input.put(vector);
    }
    if let Ok(suite) = Suite::try_from(suite) {
        return suite.hash(|hasher| hasher.put(&input)).to_vec();
    }
    // Post-quantum suites have no registered numbers yet. ts-mls and OpenMLS use the same ones for different suites, which the length of
    // the key tells apart.
    match (suite, init_key_bytes) {
        (4..=6 | 0x0906, _) | (81 | 82 | 85 | 86, ML_KEM_1024) | (83 | 84 | 87 | 88, X_WING) => {
            Sha512::digest(input).to_vec()
        }
        (0x0042 | 0x0907 | 0xf042, _) | (79..=81, ML_KEM_768) | (78 | 82, X_WING) => {
            Sha384::digest(input).to_vec()
        }
        _ => Sha256::digest(input).to_vec(),
    }
}

impl Suite {
    /// All suites, with the default first.
    pub const ALL: [Suite; 4] = [Self::X25519Aes, Self::P256, Self::X25519ChaCha, Self::P384];

    /// Its name in settings, options and errors.
    pub fn name(self) -> &'static str {
        match self {
            Self::X25519Aes => "x25519",
            Self::P256 => "p256",
            Self::X25519ChaCha => "x25519-chacha",
            Self::P384 => "p384",
        }
    }

    /// The suite with this name, in any case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|suite| suite.name().eq_ignore_ascii_case(name.trim()))
    }

    /// The name of the suite with this number, or else the number.
    pub fn describe(id: u16) -> String {
        Self::try_from(id).map_or_else(|_| format!("{id:#06x}"), |suite| suite.name().into())
    }

    pub(crate) fn hash_bytes(self) -> usize {
        if self == Self::P384 { 48 } else { 32 }
    }

    /// Hashes what `write` writes.
    pub(crate) fn hash(self, write: impl FnOnce(&mut Hasher)) -> Digest {
        let mut hasher =
            if self == Self::P384 { Hasher::Sha384(Sha384::new()) } else { Hasher::Sha256(Sha256::new()) };
        write(&mut hasher);
        let mut padded = [0; DIGEST_BYTES_MAX];
        match hasher {
            Hasher::Sha256(hasher) => padded[..32].copy_from_slice(&hasher.finalize()),
            Hasher::Sha384(hasher) => padded.copy_from_slice(&hasher.finalize()),
        }
        Digest { padded, suite: self }
    }

    /// Whether HPKE can encrypt to `key` (RFC 9180 sections 7.1.1 and 7.1.4).
    pub fn is_hpke_key(self, key: &[u8]) -> bool {
        match self {
            Self::X25519Aes | Self::X25519ChaCha => <[u8; 32]>::try_from(key).is_ok_and(|mut key| {
                // X25519 ignores the highest bit (RFC 7748 section 5).
                key[31] &= 0x7f;
                !X25519_SMALL_ORDER.contains(&key)
            }),
            Self::P256 | Self::P384 if key.first() != Some(&UNCOMPRESSED) => false,
            Self::P256 => p256::PublicKey::from_sec1_bytes(key).is_ok(),
            Self::P384 => p384::PublicKey::from_sec1_bytes(key).is_ok(),
        }
    }

    /// Decodes a signature key. That costs a tenth of a verification, so callers decode a key once for all its signatures.
    pub(crate) fn signature_key(self, key: &[u8]) -> SignatureKey {
        let decoded = match self {
            Self::X25519Aes | Self::X25519ChaCha => ed25519_dalek::VerifyingKey::try_from(key)
                .ok()
                .filter(|key| !key.is_weak())
                .map(SignatureKey::Ed25519),
            Self::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key).ok().map(SignatureKey::P256),
            Self::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key).ok().map(SignatureKey::P384),
        };
        decoded.unwrap_or(SignatureKey::Unusable)
    }

    /// Returns whether `key` has signed `content`, which has no MLS label.
    pub fn has_signed(self, key: &[u8], content: &[u8], signature: &[u8]) -> bool {
        self.signature_key(key).has_signed(content, signature)
    }
}

pub(crate) enum SignatureKey {
    Ed25519(ed25519_dalek::VerifyingKey),
    P256(p256::ecdsa::VerifyingKey),
    P384(p384::ecdsa::VerifyingKey),
    /// No signature is valid for this key.
    Unusable,
}

/// The canonical encodings of the Ed25519 points of small order.
static SMALL_ORDER: LazyLock<[[u8; 32]; 8]> = LazyLock::new(|| EIGHT_TORSION.map(|point| point.compress().0));

impl SignatureKey {
    /// `VerifyWithLabel` (RFC 9420 section 5.1.2) over the concatenation of `content`.
    pub(crate) fn verifies(&self, label: &str, content: &[&[u8]], signature: &[u8]) -> bool {
        const PREFIX: &[u8] = b"MLS 1.0 ";
        let length: usize = content.iter().map(|part| part.len()).sum();
        let mut signed = Vec::with_capacity(PREFIX.len() + label.len() + length + 5);
        signed.put_length(PREFIX.len() + label.len());
        signed.put(PREFIX);
        signed.put(label.as_bytes());
        signed.put_length(length);
        content.iter().for_each(|part| signed.put(part));
        self.has_signed(&signed, signature)
    }

    fn has_signed(&self, signed: &[u8], signature: &[u8]) -> bool {
        match self {
            // OpenMLS calls `verify_strict`, which also rejects a key or an R of small order. `verify` accepts only a canonical R, so a
            // table lookup gives the same result and saves decompressing R.
            Self::Ed25519(key) => ed25519_dalek::Signature::from_slice(signature).is_ok_and(|signature| {
                !SMALL_ORDER.contains(signature.r_bytes()) && key.verify(signed, &signature).is_ok()
            }),
            Self::P256(key) => p256::ecdsa::Signature::from_der(signature)
                .is_ok_and(|signature| key.verify(signed, &signature).is_ok()),
            Self::P384(key) => p384::ecdsa::Signature::from_der(signature)
                .is_ok_and(|signature| key.verify(signed, &signature).is_ok()),
            Self::Unusable => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::{EdwardsPoint, MontgomeryPoint, Scalar};
    use sha2::Sha512;

    use super::*;

    /// Keys and nonces with every combination of small-order components, including the secret 0 and the nonce 0.
    #[test]
    fn section_5_1_2_ed25519_accepts_exactly_what_strict_verification_accepts() {
        let (mut accepted, mut only_lenient) = (0, 0);
        let scalars = [Scalar::ZERO, Scalar::from(7u8)];
        let points = || {
            scalars.into_iter().flat_map(|scalar| {
                EIGHT_TORSION.map(|small| (scalar, EdwardsPoint::mul_base(&scalar) + small))
            })
        };
        for ((secret, key), (nonce, r)) in points().flat_map(|key| points().map(move |r| (key, r))) {
            for content in 0..4 {
                let (key, r, signed) =
                    (key.compress().0, r.compress().0, [b"\x09MLS 1.0 x\x01", &[content][..]].concat());
                let challenge = Scalar::from_bytes_mod_order_wide(
                    &Sha512::digest([&r, &key, &signed[..]].concat()).into(),
                );
                let signature =
                    ed25519_dalek::Signature::from_components(r, (nonce + challenge * secret).to_bytes());
                let library = ed25519_dalek::VerifyingKey::from_bytes(&key).unwrap();
                let ours =
                    Suite::X25519Aes.signature_key(&key).verifies("x", &[&[content]], &signature.to_bytes());
                assert_eq!(ours, library.verify_strict(&signed, &signature).is_ok());
                accepted += usize::from(ours);
                only_lenient += usize::from(!ours && library.verify(&signed, &signature).is_ok());
            }
        }
        assert!(accepted > 0 && only_lenient > 0, "{accepted}, {only_lenient}");
    }

    #[test]
    fn an_x25519_key_of_small_order_or_of_the_wrong_length_is_unusable() {
        let extremes = (0..=255)
            .flat_map(|low| [0, 0xff].map(|rest| std::array::from_fn(|i| if i == 0 { low } else { rest })));
        let mut unusable = std::collections::BTreeSet::new();
        for mut key in EIGHT_TORSION.map(|point| point.to_montgomery().0).into_iter().chain(extremes) {
            for _ in 0..2 {
                key[31] ^= 0x80;
                let has_secret = MontgomeryPoint(key).mul_clamped([7; 32]).0 != [0; 32];
                assert_eq!(Suite::X25519Aes.is_hpke_key(&key), has_secret, "{key:?}");
                unusable.extend((!has_secret).then_some(key));
            }
        }
        assert_eq!(unusable.len(), 14);
        assert_eq!(
            [31, 32, 33].map(|length| Suite::X25519Aes.is_hpke_key(&vec![9; length])),
            [false, true, false]
        );
    }
}

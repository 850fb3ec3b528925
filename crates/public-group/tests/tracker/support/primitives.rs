//! Encoding, hashing and signing for forged messages. None of it uses the crate under test.

use ed25519_dalek::Signer as _;
use p256::elliptic_curve::sec1::ToSec1Point;
use public_group::Suite;
use sha2::{Digest, Sha256, Sha384};
use tls_codec::{Serialize, VLByteSlice};

pub type ExtensionList = Vec<(u16, Vec<u8>)>;

pub fn vector(content: &[u8]) -> Vec<u8> {
    VLByteSlice(content).tls_serialize_detached().unwrap()
}

pub fn types(values: &[u16]) -> Vec<u8> {
    vector(&values.iter().flat_map(|value| value.to_be_bytes()).collect::<Vec<_>>())
}

pub fn extensions(list: &[(u16, Vec<u8>)]) -> Vec<u8> {
    vector(
        &list
            .iter()
            .flat_map(|(kind, data)| [kind.to_be_bytes().to_vec(), vector(data)].concat())
            .collect::<Vec<_>>(),
    )
}

pub fn hash(suite: Suite, input: &[u8]) -> Vec<u8> {
    if suite == Suite::P384 { Sha384::digest(input).to_vec() } else { Sha256::digest(input).to_vec() }
}

/// A key pair that a number determines. It serves as a signature key or as an HPKE key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Key(pub Suite, pub u64);

impl Key {
    fn secret(self) -> Vec<u8> {
        hash(self.0, &self.1.to_be_bytes())
    }

    fn ed25519(self) -> ed25519_dalek::SigningKey {
        ed25519_dalek::SigningKey::try_from(&self.secret()[..]).unwrap()
    }

    pub fn public(self) -> Vec<u8> {
        match self.0 {
            Suite::P256 => p256::SecretKey::from_slice(&self.secret())
                .unwrap()
                .public_key()
                .to_sec1_point(false)
                .as_bytes()
                .to_vec(),
            Suite::P384 => p384::SecretKey::from_slice(&self.secret())
                .unwrap()
                .public_key()
                .to_sec1_point(false)
                .as_bytes()
                .to_vec(),
            _ => self.ed25519().verifying_key().to_bytes().to_vec(),
        }
    }

    /// The signature as a vector.
    pub fn sign(self, label: &str, content: &[u8]) -> Vec<u8> {
        let input = [vector(format!("MLS 1.0 {label}").as_bytes()), vector(content)].concat();
        vector(&match self.0 {
            Suite::P256 => {
                let signature: p256::ecdsa::Signature =
                    p256::ecdsa::SigningKey::from_slice(&self.secret()).unwrap().sign(&input);
                signature.to_der().as_bytes().to_vec()
            }
            Suite::P384 => {
                let signature: p384::ecdsa::Signature =
                    p384::ecdsa::SigningKey::from_slice(&self.secret()).unwrap().sign(&input);
                signature.to_der().as_bytes().to_vec()
            }
            _ => self.ed25519().sign(&input).to_vec(),
        })
    }
}

/// Changes one byte of a structure before it is signed. The default changes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Noise {
    pub position: usize,
    pub mask: u8,
}

impl Noise {
    pub fn apply(self, mut bytes: Vec<u8>) -> Vec<u8> {
        let position = self.position % bytes.len();
        bytes[position] ^= self.mask;
        bytes
    }
}

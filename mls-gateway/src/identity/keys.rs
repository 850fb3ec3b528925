//! Public keys that sign tokens: read from a JWKS (RFC 7517) or PEM, and replaced as a whole.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use jsonwebtoken::{Algorithm, DecodingKey};
use parking_lot::RwLock;
use serde::Deserialize;
use service_kit::text;
use tokio_util::sync::CancellationToken;
use x509_parser::{
    pem::Pem,
    prelude::{FromDer, SubjectPublicKeyInfo},
    public_key::PublicKey,
};

use crate::limits::TOKEN_KEYS_MAX;

/// For messages.
pub(super) const ALGORITHMS: &str = "EdDSA (Ed25519), ES256 (P-256), RS256 or PS256 (2048 to 4096 bits)";
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=512;

/// The keys of one source.
#[derive(Default)]
pub(super) struct KeyRing {
    /// What `iss` must be, if it is checked.
    pub(super) issuer: Option<String>,
    keys: RwLock<Arc<[Trusted]>>,
}

#[derive(Clone)]
struct Trusted {
    key: Key,
    withdrawn: CancellationToken,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Key {
    id: Option<String>,
    algorithms: &'static [Algorithm],
    material: Material,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Material {
    Ed25519(Vec<u8>),
    /// An uncompressed point.
    P256(Vec<u8>),
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
}

impl KeyRing {
    pub(super) fn new(issuer: Option<String>) -> Arc<Self> {
        Arc::new(Self { issuer, ..Self::default() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.read().is_empty()
    }

    /// Puts `keys` in force and withdraws all others. Returns whether that changed anything. One task calls this.
    pub(super) fn replace(&self, keys: Vec<Key>) -> bool {
        let old = Arc::clone(&self.keys.read());
        let kept = |key: &Key| old.iter().find(|trusted| trusted.key == *key).cloned();
        let gone: Vec<_> = old.iter().filter(|trusted| !keys.contains(&trusted.key)).collect();
        let is_changed = !gone.is_empty() || keys.iter().any(|key| kept(key).is_none());
        let mut new = Vec::<Trusted>::new();
        for key in keys {
            if new.iter().all(|trusted| trusted.key != key) {
                new.push(kept(&key).unwrap_or_else(|| Trusted { key, withdrawn: CancellationToken::new() }));
            }
        }
        *self.keys.write() = new.into();
        gone.iter().for_each(|trusted| trusted.withdrawn.cancel());
        is_changed
    }

    /// If a key has made `signature` (base64url) over `signed`: what is cancelled when that key is withdrawn.
    pub(super) fn verify(
        &self,
        algorithm: Algorithm,
        id: Option<&str>,
        signed: &str,
        signature: &str,
    ) -> Option<CancellationToken> {
        let keys = Arc::clone(&self.keys.read());
        let has_signed = |key: &Key| {
            key.algorithms.contains(&algorithm)
                && (id.is_none() || key.id.is_none() || id == key.id.as_deref())
                && jsonwebtoken::crypto::verify(signature, signed.as_bytes(), &key.decoding(), algorithm)
                    .unwrap_or(false)
        };
        keys.iter().find(|trusted| has_signed(&trusted.key)).map(|trusted| trusted.withdrawn.clone())
    }
}

impl Key {
    /// Nothing if the material is not whole or too weak, or is meant for an algorithm that is not supported.
    fn new(id: Option<String>, algorithm: Option<&str>, material: Material) -> Option<Self> {
        let algorithms: &[Algorithm] = match (&material, algorithm) {
            (Material::Ed25519(point), None | Some("EdDSA" | "Ed25519")) if point.len() == 32 => {
                &[Algorithm::EdDSA]
            }
            (Material::P256(point), None | Some("ES256")) if point.len() == 65 => &[Algorithm::ES256],
            (Material::Rsa { modulus, .. }, _) if !RSA_MODULUS_BYTES.contains(&modulus.len()) => return None,
            (Material::Rsa { .. }, None) => &[Algorithm::RS256, Algorithm::PS256],
            (Material::Rsa { .. }, Some("RS256")) => &[Algorithm::RS256],
            (Material::Rsa { .. }, Some("PS256")) => &[Algorithm::PS256],
            _ => return None,
        };
        Some(Self { id, algorithms, material })
    }

    fn decoding(&self) -> DecodingKey {
        match &self.material {
            Material::Ed25519(point) => DecodingKey::from_ed_der(point),
            Material::P256(point) => DecodingKey::from_ec_der(point),
            Material::Rsa { modulus, exponent } => DecodingKey::from_rsa_raw_components(modulus, exponent),
        }
    }
}

impl Material {
    fn rsa(modulus: &[u8], exponent: &[u8]) -> Self {
        let modulus = modulus.iter().copied().skip_while(|byte| *byte == 0).collect();
        Self::Rsa { modulus, exponent: exponent.to_vec() }
    }
}

/// The keys of a JWKS or PEM that can sign tokens. None if it is whole and holds only others: who publishes that has withdrawn the rest.
/// The error says what it is instead.
pub(super) fn parse(bytes: &[u8]) -> Result<Vec<Key>, String> {
    let text = text::decode(bytes);
    let keys = if text.trim_start().starts_with('{') { from_jwks(&text) } else { from_pem(&text) }?;
    if keys.len() > TOKEN_KEYS_MAX { Err(format!("{} keys", keys.len())) } else { Ok(keys) }
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<serde_json::Value>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
    n: Option<String>,
    e: Option<String>,
}

fn from_jwks(text: &str) -> Result<Vec<Key>, String> {
    let set: KeySet = serde_json::from_str(text).map_err(|e| format!("JSON that is not a JWKS ({e})"))?;
    // What is not understood is passed over (RFC 7517 section 5).
    Ok(set.keys.into_iter().filter_map(|key| from_jwk(serde_json::from_value(key).ok()?)).collect())
}

fn from_jwk(jwk: Jwk) -> Option<Key> {
    let signs = |operation: &String| operation == "sign" || operation == "verify";
    if jwk.r#use.as_deref() == Some("enc") || jwk.key_ops.is_some_and(|all| !all.iter().any(signs)) {
        return None;
    }
    let bytes = |field: Option<String>| BASE64.decode(field?.trim_end_matches('=')).ok();
    let material = match (&*jwk.kty, jwk.crv.as_deref()) {
        ("OKP", Some("Ed25519")) => Material::Ed25519(bytes(jwk.x)?),
        ("EC", Some("P-256")) => Material::P256([vec![4], bytes(jwk.x)?, bytes(jwk.y)?].concat()),
        ("RSA", _) => Material::rsa(&bytes(jwk.n)?, &bytes(jwk.e)?),
        _ => return None,
    };
    Key::new(jwk.kid, jwk.alg.as_deref(), material)
}

fn from_pem(text: &str) -> Result<Vec<Key>, String> {
    let blocks: Result<Vec<_>, _> = Pem::iter_from_buffer(text::align_pem(text).as_bytes()).collect();
    let mut blocks = blocks.map_err(|_| "a truncated or damaged PEM block")?;
    blocks.retain(|block| block.label == "PUBLIC KEY");
    if blocks.is_empty() {
        return Err("text that is not a public key".into());
    }
    // Keys of other kinds are passed over, as in a JWKS.
    Ok(blocks.iter().filter_map(|block| from_spki(&block.contents)).collect())
}

fn from_spki(der: &[u8]) -> Option<Key> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    let material = match info.parsed().ok()? {
        PublicKey::RSA(key) => Material::rsa(key.modulus, key.exponent),
        PublicKey::EC(point) => Material::P256(point.data().to_vec()),
        _ if info.algorithm.algorithm == x509_parser::oid_registry::OID_SIG_ED25519 => {
            Material::Ed25519(info.subject_public_key.data.to_vec())
        }
        _ => return None,
    };
    Key::new(None, None, material)
}

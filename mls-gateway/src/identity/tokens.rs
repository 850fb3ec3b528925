//! Signed tokens (JWT, RFC 7519, with EdDSA or ES256), and the keys that they are checked with.

use std::{
    io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use group_log::ClientId;
use jsonwebtoken::{
    Algorithm, DecodingKey, Validation, decode, decode_header,
    errors::ErrorKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse},
};
use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use service_kit::{cache::growing_cache, clock::ticker, shutdown::read_again, text};
use sha2::{Digest, Sha256};
use tokio_util::task::AbortOnDropHandle;

use super::Principal;
use crate::{
    error::GatewayError,
    limits::{TOKEN_BYTES_MAX, TOKEN_CLOCK_SKEW_SECONDS, TOKEN_KEYS_MAX, TOKENS_REMEMBERED},
    metrics,
};

/// The keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenKeysError {
    #[error("cannot read the token keys {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "the token keys {path}: expected a JWKS or PEM with 1 to {TOKEN_KEYS_MAX} public keys for EdDSA (Ed25519) or ES256 (P-256), \
         got {got}"
    )]
    Content { path: PathBuf, got: String },
}

/// Checks tokens. The keys are read again when their file changes.
pub struct TokenKeys {
    shared: Arc<Shared>,
    _reload: AbortOnDropHandle<()>,
}

struct Shared {
    audience: String,
    keys: RwLock<Vec<Key>>,
    /// Tokens that were checked, by their hash, so that a call with a known one costs no signature check.
    known: Mutex<LruCache<[u8; 32], Principal>>,
}

struct Key {
    id: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
    exp: NumericDate,
    nbf: Option<NumericDate>,
}

/// Whole seconds since 1970. In a token they may have a fraction (RFC 7519 section 2).
#[derive(Clone, Copy, Deserialize)]
#[serde(from = "f64")]
struct NumericDate(u64);

impl From<f64> for NumericDate {
    fn from(seconds: f64) -> Self {
        // What lies before 1970, or is infinitely far, is as near to it as can be.
        Self(seconds as u64)
    }
}

/// A set of keys as identity providers publish it (RFC 7517), with keys for other purposes and of other kinds in it.
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<serde_json::Value>,
}

impl TokenKeys {
    /// Reads the keys from a JWKS or PEM file, and looks every `every` whether it has changed. Tokens must be for `audience`. Needs a
    /// tokio runtime.
    ///
    /// # Errors
    /// The file is not usable now. A later change that is not usable leaves the old keys in force.
    pub fn load(path: &Path, audience: &str, every: Duration) -> Result<Self, TokenKeysError> {
        let bytes = read(path)?;
        let keys = parse(path, &bytes)?;
        if keys.is_empty() {
            let got = "none that signs with one of these".to_owned();
            return Err(TokenKeysError::Content { path: path.to_owned(), got });
        }
        let keys = RwLock::new(keys);
        let bound = const { NonZeroUsize::new(TOKENS_REMEMBERED).expect("the bound is not zero") };
        let known = Mutex::new(growing_cache(bound));
        let shared = Arc::new(Shared { audience: audience.to_owned(), keys, known });
        let task = tokio::spawn(reload(Arc::clone(&shared), path.to_owned(), bytes, every));
        Ok(Self { shared, _reload: AbortOnDropHandle::new(task) })
    }

    /// Whom a token stands for at `now` (seconds since 1970).
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, with what is wrong. The token itself is never repeated.
    pub fn check(&self, token: &str, now: u64) -> Result<Principal, GatewayError> {
        let refuse = |why: &str| GatewayError::Unauthenticated(format!("the token is not taken: {why}"));
        if token.len() > TOKEN_BYTES_MAX {
            return Err(refuse(&format!("expected at most {TOKEN_BYTES_MAX} bytes, got {}", token.len())));
        }
        let hash: [u8; 32] = Sha256::digest(token).into();
        let known = self.shared.known.lock().get(&hash).cloned();
        let principal = match known {
            Some(principal) => principal,
            None => {
                let (principal, not_before) = self.shared.verify(token).map_err(|why| refuse(&why))?;
                if not_before > now.saturating_add(TOKEN_CLOCK_SKEW_SECONDS) {
                    return Err(refuse("it is not valid yet (nbf)"));
                }
                self.shared.known.lock().put(hash, principal.clone());
                principal
            }
        };
        if principal.expires_at.is_none_or(|at| at <= now) {
            return Err(refuse("it has expired (exp); get a new one"));
        }
        Ok(principal)
    }
}

impl Shared {
    fn verify(&self, token: &str) -> Result<(Principal, u64), String> {
        let header = decode_header(token).map_err(|_| "expected a JWT".to_owned())?;
        if !matches!(header.alg, Algorithm::EdDSA | Algorithm::ES256) {
            return Err("expected the algorithm EdDSA or ES256".into());
        }
        let mut validation = Validation::new(header.alg);
        validation.set_audience(&[&self.audience]);
        validation.set_required_spec_claims(&["exp", "sub", "aud"]);
        // Times are held against the clock that was passed in.
        (validation.validate_exp, validation.validate_nbf) = (false, false);
        let mut error = "no key of this gateway has signed it".to_owned();
        for key in self.keys.read().iter().filter(|key| key.fits(header.alg, header.kid.as_deref())) {
            match decode::<Claims>(token, &key.key, &validation) {
                Ok(data) => {
                    let client =
                        ClientId::new(data.claims.sub.into_bytes()).map_err(|e| format!("sub: {e}"))?;
                    let principal = Principal { client, expires_at: Some(data.claims.exp.0) };
                    return Ok((principal, data.claims.nbf.map_or(0, |nbf| nbf.0)));
                }
                Err(e) => match e.kind() {
                    ErrorKind::InvalidAudience => error = format!("expected the audience {}", self.audience),
                    ErrorKind::MissingRequiredClaim(claim) => error = format!("the claim {claim} is missing"),
                    ErrorKind::Json(_) => {
                        error = "its claims are not usable: expected sub, exp and aud".into()
                    }
                    // Another key may have signed it.
                    _ => {}
                },
            }
        }
        Err(error)
    }
}

impl Key {
    fn fits(&self, algorithm: Algorithm, id: Option<&str>) -> bool {
        self.algorithm == algorithm && (id.is_none() || self.id.is_none() || id == self.id.as_deref())
    }
}

async fn reload(shared: Arc<Shared>, path: PathBuf, mut seen: Vec<u8>, every: Duration) {
    let mut ticks = ticker(every);
    ticks.tick().await;
    let mut asked = read_again();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = asked.changed() => {}
        }
        let result = match read(&path) {
            Ok(bytes) if bytes == seen => continue,
            Ok(bytes) => {
                let parsed = parse(&path, &bytes);
                seen = bytes;
                parsed
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(keys) => {
                match keys.len() {
                    0 => tracing::error!(
                        "the new token keys hold none for EdDSA or ES256: no token is taken any more"
                    ),
                    count => tracing::info!(count, "new token keys are in use"),
                }
                *shared.keys.write() = keys;
                // A key that was taken away must not live on in tokens that it has signed.
                shared.known.lock().clear();
                metrics::token_keys_reload("published");
            }
            Err(error) => {
                metrics::token_keys_reload("refused");
                tracing::error!(%error, "the old token keys stay in use");
            }
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TokenKeysError> {
    text::read(path).map_err(|source| TokenKeysError::Read { path: path.to_owned(), source })
}

/// The keys of a file that can sign tokens. None if it is whole and holds only others: who publishes such a file has withdrawn the rest.
fn parse(path: &Path, bytes: &[u8]) -> Result<Vec<Key>, TokenKeysError> {
    let wrong = |got: String| TokenKeysError::Content { path: path.to_owned(), got };
    let text = text::decode(bytes);
    let keys = if text.trim_start().starts_with('{') { from_jwks(&text) } else { from_pem(&text) };
    let keys = keys.map_err(wrong)?;
    if keys.len() > TOKEN_KEYS_MAX { Err(wrong(format!("{} of them", keys.len()))) } else { Ok(keys) }
}

fn from_jwks(text: &str) -> Result<Vec<Key>, String> {
    let set: KeySet = serde_json::from_str(text).map_err(|e| format!("JSON that is no JWKS ({e})"))?;
    // What is not understood is passed over (RFC 7517 section 5).
    let keys = set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok());
    Ok(keys.filter_map(|key| from_jwk(&key)).collect())
}

fn from_jwk(jwk: &Jwk) -> Option<Key> {
    let algorithm = match &jwk.algorithm {
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => Algorithm::EdDSA,
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => Algorithm::ES256,
        _ => return None,
    };
    let is_for_others = jwk.common.public_key_use == Some(PublicKeyUse::Encryption);
    let signs = |operation: &KeyOperations| matches!(operation, KeyOperations::Sign | KeyOperations::Verify);
    if is_for_others || jwk.common.key_operations.as_ref().is_some_and(|all| !all.iter().any(signs)) {
        return None;
    }
    Some(Key { id: jwk.common.key_id.clone(), algorithm, key: DecodingKey::from_jwk(jwk).ok()? })
}

fn from_pem(text: &str) -> Result<Vec<Key>, String> {
    const BEGIN: &str = "\n-----BEGIN PUBLIC KEY-----";
    const END: &str = "\n-----END PUBLIC KEY-----";
    let lines = format!("\n{}", text::align_pem(text));
    let mut blocks = lines.split(BEGIN).skip(1).peekable();
    if blocks.peek().is_none() {
        return Err("text that is no public key".into());
    }
    let mut keys = Vec::new();
    for block in blocks {
        let (body, _) = block.split_once(END).ok_or("a public key that is cut off")?;
        let pem = format!("{BEGIN}{body}{END}\n");
        let key = DecodingKey::from_ed_pem(pem.as_bytes())
            .map(|key| (Algorithm::EdDSA, key))
            .or_else(|_| DecodingKey::from_ec_pem(pem.as_bytes()).map(|key| (Algorithm::ES256, key)));
        // Keys of other kinds are passed over, as in a JWKS.
        keys.extend(key.ok().map(|(algorithm, key)| Key { id: None, algorithm, key }));
    }
    Ok(keys)
}

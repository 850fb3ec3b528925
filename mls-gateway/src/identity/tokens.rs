//! Signed tokens (JWT, RFC 7519). The signature is verified before the claims are decoded.

use std::{num::NonZeroUsize, path::Path, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use futures::{FutureExt, future::BoxFuture};
use group_log::{ClientId, person::is_like};
use jsonwebtoken::Algorithm;
use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use service_kit::cache::growing_cache;
use sha2::{Digest, Sha256};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    key_file::{self, TokenKeysError},
    keys::KeyRing,
    oidc::{Demand, OidcProvider, is_same_issuer},
    purpose::Purpose,
};
use crate::limits::{TOKEN_BYTES_MAX, TOKEN_CLOCK_SKEW_SECONDS, TOKENS_REMEMBERED};

/// The claim that names the client unless configured otherwise.
pub const CLIENT_CLAIM: &str = "sub";

/// Checks tokens, with keys that are kept up to date.
pub struct TokenKeys {
    audience: String,
    client_claim: String,
    /// In place of `auth_time` and `iat`.
    sign_in_claim: Option<String>,
    takes_id_tokens: bool,
    rings: Vec<Arc<KeyRing>>,
    /// The keys of a site's own issuer, and the patterns of the only names that they are trusted for.
    site: Option<(Arc<KeyRing>, Vec<String>)>,
    /// Present if there is an identity provider.
    demand: Option<Arc<Demand>>,
    /// Tokens that were verified, by their hash, so that a call with a known one costs no signature check.
    known: Mutex<LruCache<[u8; 32], Token>>,
    tasks: Vec<AbortOnDropHandle<()>>,
}

/// A token that a trusted key has signed.
#[derive(Clone)]
pub(super) struct Token {
    pub(super) client: ClientId,
    pub(super) expires_at: u64,
    not_before: u64,
    /// 0 if the token does not say it.
    pub(super) signed_in_at: u64,
    pub(super) key_withdrawn: CancellationToken,
}

/// Why a token is not taken. The token itself is never repeated.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it is not signed by any key that this gateway trusts")]
    UnknownKey,
    #[error("this gateway has not got the keys of its identity provider; try again, or contact its operator")]
    NoKeys,
    #[error("{0}")]
    Invalid(String),
}

fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::Invalid(why.into())
}

/// Other members may be of any type.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Value>,
    typ: Option<Value>,
}

impl TokenKeys {
    /// Takes tokens for `audience` whose claim `client_claim` names the client. It has no keys yet.
    pub fn new(audience: &str, client_claim: &str) -> Self {
        let bound = const { NonZeroUsize::new(TOKENS_REMEMBERED).expect("the bound is not zero") };
        Self {
            audience: audience.to_owned(),
            client_claim: client_claim.to_owned(),
            sign_in_claim: None,
            takes_id_tokens: false,
            rings: Vec::new(),
            site: None,
            demand: None,
            known: Mutex::new(growing_cache(bound)),
            tasks: Vec::new(),
        }
    }

    /// Reads the time of the sign-in from this claim alone.
    #[must_use]
    pub fn with_sign_in_claim(self, claim: Option<String>) -> Self {
        Self { sign_in_claim: claim, ..self }
    }

    /// Takes ID tokens, too.
    #[must_use]
    pub fn with_id_tokens(self, takes_id_tokens: bool) -> Self {
        Self { takes_id_tokens, ..self }
    }

    /// Adds the keys of a JWKS or PEM file, and looks every `every` whether it has changed. `iss` of their tokens must be `issuer`, if there
    /// is one. Needs a tokio runtime.
    ///
    /// # Errors
    /// The file is not usable now. A later change that is not usable leaves the old keys in force.
    pub fn with_file(
        mut self,
        path: &Path,
        issuer: Option<String>,
        every: Duration,
    ) -> Result<Self, TokenKeysError> {
        let ring = KeyRing::new(issuer);
        let reloading = key_file::load(Arc::clone(&ring), path, every)?;
        self.tasks.push(AbortOnDropHandle::new(tokio::spawn(reloading)));
        self.rings.push(ring);
        Ok(self)
    }

    /// Adds the keys of a site's own issuer, as [`with_file`](Self::with_file) does. They are trusted only for people whose ids are
    /// like one of the `names`.
    ///
    /// # Errors
    /// The file is not usable now.
    pub fn with_site_file(
        self,
        path: &Path,
        names: Vec<String>,
        every: Duration,
    ) -> Result<Self, TokenKeysError> {
        let with_file = self.with_file(path, None, every)?;
        Ok(Self { site: with_file.rings.last().cloned().map(|ring| (ring, names)), ..with_file })
    }

    /// Adds the keys of an identity provider, as soon as it answers. `iss` of their tokens must be its issuer. Needs a tokio runtime.
    #[must_use]
    pub fn with_provider(mut self, provider: OidcProvider) -> Self {
        let (ring, demand) = (KeyRing::new(Some(provider.issuer.clone())), Arc::<Demand>::default());
        let following = provider.follow(Arc::clone(&ring), Arc::clone(&demand));
        self.tasks.push(AbortOnDropHandle::new(tokio::spawn(following)));
        self.rings.push(ring);
        self.demand = Some(demand);
        self
    }

    /// What a token says, if it is valid at `now` (seconds since 1970).
    pub(super) fn check(&self, token: &str, now: u64) -> Result<Token, Refusal> {
        let token = self.verified(token)?;
        if token.not_before > now.saturating_add(TOKEN_CLOCK_SKEW_SECONDS) {
            return Err(invalid("it is not valid yet (nbf)"));
        }
        if token.expires_at <= now {
            return Err(invalid("it has expired (exp); get a new one"));
        }
        Ok(token)
    }

    pub(super) fn has_provider(&self) -> bool {
        self.demand.is_some()
    }

    /// Fetches the provider's keys if none of the known ones has signed `token`: some providers sign with a key as soon as they publish it.
    pub(super) fn refresh_for(&self, token: &str) -> Option<BoxFuture<'static, ()>> {
        let demand = self.demand.as_ref()?;
        let is_unknown = matches!(self.verified(token), Err(Refusal::UnknownKey | Refusal::NoKeys));
        is_unknown.then(|| Arc::clone(demand).fetch().boxed())
    }

    fn verified(&self, token: &str) -> Result<Token, Refusal> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(invalid(format!("expected at most {TOKEN_BYTES_MAX} bytes, got {}", token.len())));
        }
        let hash: [u8; 32] = Sha256::digest(token).into();
        let known = self.known.lock().get(&hash).cloned();
        if let Some(known) = known.filter(|known| !known.key_withdrawn.is_cancelled()) {
            return Ok(known);
        }
        let verified = self.verify(token)?;
        self.known.lock().put(hash, verified.clone());
        Ok(verified)
    }

    fn verify(&self, token: &str) -> Result<Token, Refusal> {
        let no_jwt = || invalid("expected a JWT");
        let (signed, signature) = token.rsplit_once('.').ok_or_else(no_jwt)?;
        let (header, claims) = signed.split_once('.').ok_or_else(no_jwt)?;
        let header: Header = decode(header).ok_or_else(no_jwt)?;
        let algorithm = match &*header.alg {
            "EdDSA" | "Ed25519" => Algorithm::EdDSA,
            "ES256" => Algorithm::ES256,
            "RS256" => Algorithm::RS256,
            "PS256" => Algorithm::PS256,
            _ => return Err(invalid("expected the algorithm EdDSA, ES256, RS256 or PS256")),
        };
        if header.crit.is_some() {
            return Err(invalid("its header has unsupported critical extensions (crit)"));
        }
        let lacks_keys = self.has_provider() && self.rings.iter().all(|ring| ring.is_empty());
        let mut result = Err(if lacks_keys { Refusal::NoKeys } else { Refusal::UnknownKey });
        for ring in &self.rings {
            if result.is_err()
                && let Some(key_withdrawn) = ring.verify(algorithm, header.kid.as_deref(), signed, signature)
            {
                let claims = decode(claims).ok_or_else(|| invalid("its claims are not a JSON object"))?;
                match Purpose::of(header.typ.as_ref().and_then(Value::as_str), &claims) {
                    Purpose::Access => {}
                    Purpose::Identity if self.takes_id_tokens => {}
                    Purpose::Identity => {
                        return Err(invalid(
                            "it is an ID token; send an access token, or ask the operator for --token-allow-id-tokens",
                        ));
                    }
                    Purpose::Bound => {
                        return Err(invalid(
                            "it is bound to a key (cnf), which this gateway cannot check; send a bearer token",
                        ));
                    }
                    Purpose::Other => {
                        return Err(invalid("it is a logout, refresh or event token; send an access token"));
                    }
                }
                result = self.read(&claims, ring.issuer.as_deref(), key_withdrawn);
                if let (Ok(token), Some((site, names))) = (&result, &self.site)
                    && Arc::ptr_eq(site, ring)
                    && !names.iter().any(|name| is_like(token.client.as_bytes(), name))
                {
                    result =
                        Err(invalid("this site's issuer is not trusted for that name (--site-token-name)"));
                }
            }
        }
        result
    }

    fn read(
        &self,
        claims: &Map<String, Value>,
        issuer: Option<&str>,
        key_withdrawn: CancellationToken,
    ) -> Result<Token, Refusal> {
        let get = |name: &str| claims.get(name).filter(|value| !value.is_null());
        let need = |name: &str| get(name).ok_or_else(|| invalid(format!("the claim {name} is missing")));
        // Times may have a fraction (RFC 7519 section 2); the cast saturates.
        let seconds = |name: &str, value: &Value| {
            value
                .as_f64()
                .map(|seconds| seconds as u64)
                .ok_or_else(|| invalid(format!("{name} is not a number")))
        };
        if let Some(issuer) = issuer
            && !need("iss")?.as_str().is_some_and(|got| is_same_issuer(got, issuer))
        {
            return Err(invalid(format!("expected the issuer {issuer}")));
        }
        let audience = need("aud")?;
        if *audience != self.audience
            && !audience.as_array().is_some_and(|all| all.iter().any(|one| *one == self.audience))
        {
            return Err(invalid(format!("expected the audience {}", self.audience)));
        }
        let claim = &self.client_claim;
        if claim == "email" && get("email_verified").is_some_and(|is| *is != true && *is != "true") {
            return Err(invalid("its email is not verified"));
        }
        let name = need(claim)?.as_str().ok_or_else(|| invalid(format!("{claim} is not a string")))?;
        Ok(Token {
            client: ClientId::new(name.as_bytes().to_vec())
                .map_err(|error| invalid(format!("{claim}: {error}")))?,
            expires_at: seconds("exp", need("exp")?)?,
            not_before: get("nbf").map_or(Ok(0), |nbf| seconds("nbf", nbf))?,
            signed_in_at: self
                .sign_in_claim
                .as_deref()
                .map_or(get("auth_time").or(get("iat")), get)
                .and_then(Value::as_f64)
                .map_or(0, |seconds| seconds as u64),
            key_withdrawn,
        })
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

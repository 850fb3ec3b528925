//! Tokens and their keys as identity providers publish them.

use std::{
    path::Path,
    sync::{Arc, LazyLock},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use concordat_certs::{Authority, Lifetime, TokenSigner};
use futures::{FutureExt, StreamExt, stream};
use jsonwebtoken::{Algorithm, EncodingKey, crypto::sign, jwk::Jwk};
use mls_gateway::{
    error::GatewayError,
    identity::{Authenticator, Caller, CertificateOrToken, Principal, TokenKeys, while_proven},
};
use rsa::{
    PrivateKey,
    pkcs1::EncodeRsaPrivateKey,
    pkcs8::{EncodePublicKey, LineEnding},
};
use serde_json::{Value, json};
use service_kit::{clock::ManualClock, tls::Role};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tonic::{Extensions, metadata::MetadataMap};

use crate::support::{soon, until};

pub const NOW: u64 = 1_800_000_000;
const LOOK: Duration = Duration::from_millis(20);

/// A key that signs tokens.
pub struct Signer(EncodingKey, Algorithm);

/// Made once: that takes a while.
static RSA: LazyLock<PrivateKey> = LazyLock::new(|| PrivateKey::new(&mut rand::rng(), 2048).unwrap());

impl Signer {
    pub fn es256() -> Self {
        let authority = Authority::new("d", Lifetime::days(1)).unwrap();
        let issued = authority.issue(&Role::Gateway("g".into()), &[], Lifetime::days(1)).unwrap();
        Self(EncodingKey::from_ec_pem(issued.key.as_bytes()).unwrap(), Algorithm::ES256)
    }

    pub fn rsa() -> Self {
        Self::of_rsa(&RSA, Algorithm::RS256)
    }

    fn of_rsa(key: &PrivateKey, algorithm: Algorithm) -> Self {
        Self(EncodingKey::from_rsa_der(key.to_pkcs1_der().unwrap().as_bytes()), algorithm)
    }

    /// Its public key, as it stands in a set.
    pub fn key(&self, id: &str, purpose: &str) -> Value {
        let mut key = serde_json::to_value(Jwk::from_encoding_key(&self.0, self.1).unwrap()).unwrap();
        (key["kid"], key["use"]) = (id.into(), purpose.into());
        key
    }

    pub fn token(&self, claims: Value) -> String {
        self.token_with(json!({ "alg": self.1 }), claims)
    }

    pub fn token_with(&self, header: Value, claims: Value) -> String {
        let mut all = json!({ "sub": "ann", "aud": ["account", "concordat"], "exp": NOW + 60 });
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let signed = [header, all].map(|part| BASE64.encode(part.to_string())).join(".");
        format!("{signed}.{}", sign(signed.as_bytes(), &self.0, self.1).unwrap())
    }
}

/// What gateways have no use for: keys of other kinds, for other purposes, and of kinds that come later.
fn others() -> Vec<Value> {
    vec![
        json!({ "kty": "RSA", "kid": "r", "use": "sig", "alg": "RS256", "n": "AQAB", "e": "AQAB" }),
        json!({ "kty": "RSA", "kid": "e", "use": "enc", "alg": "RSA-OAEP", "n": "AQAB", "e": "AQAB" }),
        json!({ "kty": "EC", "crv": "P-384", "x": "AQAB", "y": "AQAB" }),
        json!({ "kty": "EC", "crv": "secp256k1", "x": "AQAB", "y": "AQAB" }),
        json!({ "kty": "OKP", "crv": "X25519", "x": "AQAB" }),
        json!({ "kty": "AKP", "alg": "ML-DSA-44", "pub": "AQAB" }),
        json!({ "kty": "oct", "k": "AQAB" }),
        json!({ "kty": "EC", "crv": "P-256" }),
    ]
}

fn write(path: &Path, bytes: impl AsRef<[u8]>) {
    let new = path.with_extension("new");
    std::fs::write(&new, bytes).unwrap();
    std::fs::rename(new, path).unwrap();
}

pub fn set(keys: impl IntoIterator<Item = Value>) -> String {
    json!({ "keys": keys.into_iter().collect::<Vec<_>>() }).to_string()
}

struct Gateway {
    dir: TempDir,
    authenticator: CertificateOrToken,
}

impl Gateway {
    /// With these token keys.
    fn with(keys: impl AsRef<[u8]>) -> Result<Self, String> {
        Self::checking(keys, "sub", None)
    }

    fn checking(keys: impl AsRef<[u8]>, claim: &str, issuer: Option<&str>) -> Result<Self, String> {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("keys");
        write(&path, keys);
        let keys = TokenKeys::new("concordat", claim)
            .with_file(&path, issuer.map(str::to_owned), LOOK)
            .map_err(|error| error.to_string())?;
        let clock = Arc::new(ManualClock::at_ms(NOW * 1000));
        Ok(Self { dir, authenticator: CertificateOrToken::new("d".into(), Some(keys), clock) })
    }

    fn replace(&self, keys: impl AsRef<[u8]>) {
        write(&self.dir.path().join("keys"), keys);
    }

    fn call(&self, authorization: &str) -> Result<Principal, GatewayError> {
        let mut metadata = MetadataMap::new();
        metadata.insert("authorization", authorization.parse().unwrap());
        self.authenticator.authenticate(Caller::of(&metadata, &Extensions::new()))
    }

    fn takes(&self, token: &str) -> bool {
        self.call(&format!("Bearer {token}")).is_ok()
    }
}

#[tokio::test]
async fn keys_that_are_for_something_else_are_passed_over() {
    let provider = Signer::es256();
    let token = provider.token(json!({}));
    let mut keys = others();
    keys.insert(3, provider.key("es", "sig"));
    assert!(Gateway::with(set(keys)).unwrap().takes(&token));
    let error = Gateway::with(set(others())).err().unwrap();
    assert!(error.contains("EdDSA") && error.contains("none"), "{error}");
    let encrypting = [provider.key("es", "enc"), Signer::es256().key("other", "sig")];
    assert!(!Gateway::with(set(encrypting)).unwrap().takes(&token), "a key for encryption signs nothing");
}

#[tokio::test]
async fn a_key_that_is_withdrawn_is_not_believed_any_more_whatever_else_is_published() {
    let (old, new) = (Signer::es256(), Signer::es256());
    let (by_old, by_new) = (old.token(json!({})), new.token(json!({})));
    let gateway = Gateway::with(set([old.key("old", "sig")])).unwrap();
    assert!(gateway.takes(&by_old) && !gateway.takes(&by_new));
    let becomes = async |old: bool, new: bool| {
        let both = async {
            while (gateway.takes(&by_old), gateway.takes(&by_new)) != (old, new) {
                sleep(LOOK).await;
            }
        };
        timeout(Duration::from_secs(30), both).await.expect("the new keys are in force");
    };
    gateway.replace(set(others().into_iter().chain([new.key("new", "sig")])));
    becomes(false, true).await;
    // Half a file is no withdrawal.
    let recorder = service_kit::metrics::recorder().unwrap();
    let refusals = || {
        let series = "concordat_gateway_token_keys_reloads_total{result=\"refused\"} ";
        recorder.render().lines().find_map(|line| line.strip_prefix(series)?.parse().ok()).unwrap_or(0_u64)
    };
    let before = refusals();
    gateway.replace(&set([old.key("old", "sig")])[..40]);
    until("the file is refused", async || refusals() > before).await;
    assert!(gateway.takes(&by_new));
    gateway.replace(set(others()));
    becomes(false, false).await;
    gateway.replace(set([old.key("old", "sig"), new.key("new", "sig")]));
    becomes(true, true).await;
}

#[tokio::test]
async fn times_may_have_fractions_and_the_providers_clock_may_be_ahead() {
    let provider = Signer::es256();
    let gateway = Gateway::with(set([provider.key("es", "sig")])).unwrap();
    let exp = |exp: Value| gateway.takes(&provider.token(json!({ "exp": exp })));
    assert!(exp(json!(NOW as f64 + 30.75)) && exp(json!(NOW + 1)));
    assert!(!exp(json!(NOW)) && !exp(json!(NOW as f64 + 0.5)) && !exp(json!(-1.0)) && !exp(json!("soon")));
    let nbf = |ahead: f64| {
        gateway.takes(&provider.token(json!({ "nbf": NOW as f64 + ahead, "iat": NOW as f64 + ahead })))
    };
    assert!(nbf(10.0) && nbf(10.5) && !nbf(120.0));
    let expires =
        gateway.call(&format!("Bearer {}", provider.token(json!({ "exp": NOW as f64 + 30.75 })))).unwrap();
    assert_eq!(expires.expires_at, Some(NOW + 30));
}

#[tokio::test]
async fn the_scheme_may_be_written_in_any_case() {
    let provider = Signer::es256();
    let gateway = Gateway::with(set([provider.key("es", "sig")])).unwrap();
    let token = provider.token(json!({}));
    for scheme in ["Bearer", "bearer", "BEARER", "Bearer "] {
        assert!(gateway.call(&format!("{scheme} {token}")).is_ok(), "{scheme}");
    }
    for wrong in ["Basic", "Bearers", ""] {
        assert!(gateway.call(&format!("{wrong} {token}")).is_err(), "{wrong}");
    }
}

#[tokio::test]
async fn public_keys_are_read_with_whatever_stands_around_them() {
    let (one, two) = (TokenSigner::new().unwrap(), TokenSigner::new().unwrap());
    let (one_pem, two_pem) = (one.public_key(), two.public_key());
    let rsa =
        "-----BEGIN PUBLIC KEY-----\nMBowDQYJKoZIhvcNAQEBBQADCQAwBgIBAwIBAw==\n-----END PUBLIC KEY-----\n";
    let text = format!("# Our keys, Zoë\n{rsa}\n{}{two_pem}\n# the end\n", one_pem.trim_end());
    let utf16: Vec<u8> = std::iter::once(0xfeff)
        .chain(text.replace('\n', "\r\n").encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    for (form, bytes) in [("UTF-8", text.clone().into_bytes()), ("UTF-16", utf16)] {
        let gateway = Gateway::with(bytes).unwrap();
        for signer in [&one, &two] {
            let seconds = i64::try_from(NOW).unwrap();
            assert!(gateway.takes(&signer.sign("ann", "concordat", seconds).unwrap()), "{form}");
        }
    }
    for bad in ["", "junk", rsa, &one_pem[..60]] {
        assert!(Gateway::with(bad).is_err(), "{bad:?}");
    }
}

#[tokio::test]
async fn streams_end_with_their_own_key_and_not_with_another() {
    let (leaked, good) = (Signer::es256(), Signer::es256());
    let gateway = Gateway::with(set([leaked.key("leaked", "sig"), good.key("good", "sig")])).unwrap();
    let call = |signer: &Signer| {
        gateway.call(&format!("Bearer {}", signer.token(json!({ "exp": NOW + 3600 })))).unwrap()
    };
    let (thief, other) = (call(&leaked), call(&good));
    let [mut stolen, mut kept] = [&thief, &other].map(|who| while_proven(who, stream::repeat(Ok(()))));
    stolen.next().await.unwrap().unwrap();
    gateway.replace(set([good.key("good", "sig")]));
    soon("the withdrawal", thief.proof_ended()).await;
    assert!(stolen.next().await.unwrap().unwrap_err().message().contains("withdrawn"));
    assert!(stolen.next().await.is_none());
    kept.next().await.unwrap().unwrap();
    assert!(other.proof_ended().now_or_never().is_none());
}

#[tokio::test]
async fn rsa_keys_sign_with_the_algorithms_that_they_are_published_for() {
    let (rs256, ps256) = (Signer::rsa(), Signer::of_rsa(&RSA, Algorithm::PS256));
    let mut for_any = rs256.key("k", "sig");
    for_any.as_object_mut().unwrap().remove("alg");
    let pem = RSA.to_public_key().to_public_key_pem(LineEnding::LF).unwrap();
    for (keys, expected) in [
        (set([rs256.key("k", "sig")]), [true, false]),
        (set([ps256.key("k", "sig")]), [false, true]),
        (set([for_any]), [true, true]),
        (pem.clone(), [true, true]),
    ] {
        let gateway = Gateway::with(&keys).unwrap();
        assert_eq!(
            [&rs256, &ps256].map(|signer| gateway.takes(&signer.token(json!({})))),
            expected,
            "{keys}"
        );
    }
    let gateway = Gateway::with(&pem).unwrap();
    let public_key_as_secret = Signer(EncodingKey::from_secret(pem.as_bytes()).unwrap(), Algorithm::HS256);
    assert!(!gateway.takes(&public_key_as_secret.token(json!({}))));
    assert!(!gateway.takes(&rs256.token_with(json!({ "alg": "none" }), json!({}))));
    let weak = Signer::of_rsa(&PrivateKey::new(&mut rand::rng(), 1024).unwrap(), Algorithm::RS256);
    assert!(Gateway::with(set([weak.key("k", "sig")])).is_err());
}

#[tokio::test]
async fn a_header_may_have_any_members_but_critical_ones() {
    let signer = Signer::es256();
    let gateway = Gateway::with(set([signer.key("es", "sig")])).unwrap();
    let takes = |header| gateway.takes(&signer.token_with(header, json!({})));
    assert!(takes(json!({ "alg": "ES256", "kid": "es", "ver": 2, "vendor": { "a": [true] } })));
    assert!(!takes(json!({ "alg": "ES256", "crit": ["ver"], "ver": 2 })));
    assert!(!takes(json!({ "alg": "ES256", "kid": "other" })));
}

#[tokio::test]
async fn the_claim_that_names_the_client_and_the_issuer_can_be_chosen() {
    let signer = Signer::es256();
    let gateway = Gateway::checking(set([signer.key("es", "sig")]), "email", Some("us")).unwrap();
    let client = |claims| gateway.call(&format!("Bearer {}", signer.token(claims))).map(|who| who.client);
    let ann = client(json!({ "iss": "us", "email": "ann@example.com", "email_verified": true }));
    assert_eq!(ann.unwrap().as_bytes(), b"ann@example.com");
    for (claims, why) in [
        (json!({ "iss": "us" }), "email is missing"),
        (json!({ "iss": "us", "email": ["a"] }), "not a string"),
        (json!({ "iss": "us", "email": "a", "email_verified": false }), "not verified"),
        (json!({ "iss": "us", "email": "a", "aud": ["other"] }), "audience"),
        (json!({ "iss": "them", "email": "a" }), "issuer"),
        (json!({ "email": "a" }), "iss is missing"),
    ] {
        let error = client(claims).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

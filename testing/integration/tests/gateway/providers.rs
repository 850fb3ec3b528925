//! Tokens shaped like those of common identity providers, at a gateway in front of a real cluster.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use mls_gateway::{
    identity::{CertificateOrToken, TokenKeys},
    server::Gateway,
};
use serde_json::{Value, json};
use service_kit::{clock::SystemClock, status::StatusFacts};
use tempfile::TempDir;
use tonic::Status;

use crate::{
    support::{RealCluster, device::Device, gateway_with},
    tokens::{Signer, set},
};

const ISSUER: &str = "https://accounts.google.com";

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

struct Provider {
    signer: Signer,
    gateway: Gateway,
    _parts: (RealCluster, TempDir),
}

impl Provider {
    async fn start(keys: TokenKeys) -> Self {
        let (signer, cluster, dir) = (Signer::rsa(), RealCluster::start().await, TempDir::new().unwrap());
        let path = dir.path().join("keys");
        std::fs::write(&path, set([signer.key("k", "sig")])).unwrap();
        let keys = keys.with_file(&path, Some(ISSUER.into()), Duration::from_secs(3600)).unwrap();
        let authenticator = Arc::new(CertificateOrToken::new("d".into(), Some(keys), Arc::new(SystemClock)));
        let gateway = gateway_with(&cluster.addresses(), |parts| parts.authenticator = authenticator).await;
        Self { signer, gateway, _parts: (cluster, dir) }
    }

    fn device(&self, id: &'static str, typ: &str, claims: Value) -> Device {
        let mut all = json!({ "iss": ISSUER, "exp": now() + 3600 });
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let token = self.signer.token_with(json!({ "alg": "RS256", "typ": typ }), all);
        Device { token: format!("Bearer {token}").parse().unwrap(), ..Device::new(id) }
    }

    async fn call(&self, typ: &str, claims: Value) -> Result<(), Status> {
        self.device("ann;device=new", typ, claims).listed(&self.gateway).await.map(drop)
    }

    /// Returns a time that is not before the revocation.
    async fn revoke_a_device(&self) -> u64 {
        let [laptop, phone] =
            ["ann;device=laptop", "ann;device=phone"].map(|id| self.device(id, "JWT", json!({})));
        laptop.register(&self.gateway).await;
        phone.register(&self.gateway).await;
        laptop.revoke(&self.gateway, &phone).await;
        now()
    }
}

fn keys() -> TokenKeys {
    TokenKeys::new("concordat", "sub")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sign_in_that_is_dated_too_early_is_told_what_would_help() {
    let provider = Provider::start(keys()).await;
    let revoked = provider.revoke_a_device().await;

    // Microsoft Entra ID dates `iat` five minutes back.
    let refused = provider.call("JWT", json!({ "iat": revoked - 300 })).await.unwrap_err();
    let wait: u64 = StatusFacts::of(&refused).metadata["wait_seconds"].parse().unwrap();
    assert!(wait <= 301 && refused.message().contains(&format!("wait {wait} seconds")), "{refused}");
    provider.call("JWT", json!({ "iat": revoked - 300 + wait - 1 })).await.unwrap_err();
    provider.call("JWT", json!({ "iat": revoked - 300 + wait })).await.unwrap();

    // Keycloak keeps the `auth_time` of the browser's session.
    let refused =
        provider.call("JWT", json!({ "iat": revoked + 5, "auth_time": revoked - 86_400 })).await.unwrap_err();
    assert!(refused.message().contains("max_age=0") && !refused.message().contains("wait"), "{refused}");
    let refused = provider.call("JWT", json!({})).await.unwrap_err();
    assert!(refused.message().contains("no time of sign-in"), "{refused}");
}

/// Auth0 lets no action set `auth_time` in an access token, and a refresh brings a new `iat`.
#[tokio::test(flavor = "multi_thread")]
async fn a_named_claim_keeps_a_stolen_refresh_token_out() {
    const CLAIM: &str = "https://app.example/signed_in_at";
    let provider = Provider::start(keys().with_sign_in_claim(Some(CLAIM.into()))).await;
    let revoked = provider.revoke_a_device().await;
    provider.call("at+jwt", json!({ "iat": revoked + 5, CLAIM: revoked - 3600 })).await.unwrap_err();
    provider.call("at+jwt", json!({ "iat": revoked + 5, "auth_time": revoked + 5 })).await.unwrap_err();
    provider.call("at+jwt", json!({ "iat": revoked + 5, CLAIM: revoked + 5 })).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_bearer_access_tokens_are_taken() {
    let provider = Provider::start(keys()).await;
    let logout = json!({ "events": { "http://schemas.openid.net/event/backchannel-logout": {} } });
    for (typ, claims, words) in [
        ("JWT", json!({ "typ": "ID" }), "ID token"),
        ("JWT", json!({ "token_use": "id" }), "ID token"),
        ("JWT", json!({ "at_hash": "x" }), "ID token"),
        ("JWT", json!({ "nonce": "x" }), "ID token"),
        ("logout+jwt", json!({}), "logout"),
        ("JWT", logout, "logout"),
        ("JWT", json!({ "typ": "Refresh" }), "refresh"),
        ("at+jwt", json!({ "cnf": { "jkt": "x" } }), "cnf"),
    ] {
        let refused = provider.call(typ, claims).await.unwrap_err();
        assert!(refused.message().contains(words), "{refused}");
    }
    provider.call("JWT", json!({ "typ": "Bearer", "nonce": "x" })).await.unwrap();
    // Microsoft Entra ID lists up to 200 groups.
    let groups: Vec<String> = (0..200).map(|n| format!("{n:08x}-0000-4000-8000-000000000000")).collect();
    provider
        .call("JWT", json!({ "groups": groups, "scp": "chat", "other": "x".repeat(1500) }))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn googles_id_tokens_are_taken_with_the_setting_and_in_both_forms_of_its_issuer() {
    let provider = Provider::start(keys().with_id_tokens(true)).await;
    for issuer in [ISSUER, "accounts.google.com"] {
        provider.call("JWT", json!({ "iss": issuer, "at_hash": "x", "nonce": "y" })).await.unwrap();
    }
    provider.call("JWT", json!({ "iss": "http://accounts.google.com" })).await.unwrap_err();
    provider.call("logout+jwt", json!({})).await.unwrap_err();
    provider.call("JWT", json!({ "at_hash": "x", "cnf": { "jkt": "x" } })).await.unwrap_err();
}

/// Okta has the login name in `sub`, which an administrator can change and give to somebody else.
#[tokio::test(flavor = "multi_thread")]
async fn a_person_keeps_its_devices_when_its_login_name_changes() {
    let provider = Provider::start(TokenKeys::new("concordat", "uid")).await;
    let phone = |sub, uid| provider.device("00u1;device=phone", "JWT", json!({ "sub": sub, "uid": uid }));
    phone("ann@example.com", "00u1").register(&provider.gateway).await;
    assert_eq!(
        phone("ann.new@example.com", "00u1").listed(&provider.gateway).await.unwrap(),
        ["00u1;device=phone"]
    );
    let others = phone("ann@example.com", "00u2").listed(&provider.gateway).await.unwrap();
    assert!(others.iter().all(|id| id.starts_with(b"00u2")), "{others:?}");
}

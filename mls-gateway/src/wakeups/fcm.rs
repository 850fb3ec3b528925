//! Requests to Firebase Cloud Messaging (HTTP v1), as a service account (RFC 7523).

use std::{path::Path, time::Duration};

use bytes::Bytes;
use http::{
    HeaderValue, Request, StatusCode, Uri,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde::Deserialize;
use serde_json::{Value, json};
use service_kit::outbound::HttpClient;
use tokio::{sync::Mutex, time::Instant};

use super::{
    answer::{Posted, reason},
    credentials::{CredentialsError, bearer, read},
    push::exchange,
};
use crate::limits::WAKEUP_TTL_SECONDS;

const SCOPE: &str = "https://www.googleapis.com/auth/firebase.messaging";
/// The longest life of an assertion and of an access token.
const TOKEN_SECONDS: u64 = 3600;
/// The least time between a failure and the next request for an access token.
const TOKEN_PAUSE: Duration = Duration::from_secs(10);
/// Google asks for this pause after a status of 429 without `Retry-After`.
const QUOTA_PAUSE: Duration = Duration::from_secs(60);

/// The key file of a service account.
#[derive(Deserialize)]
struct Account {
    project_id: String,
    client_email: String,
    private_key: String,
    private_key_id: Option<String>,
    token_uri: String,
}

/// The outcome of the last request for an access token.
struct Grant {
    token: Result<HeaderValue, String>,
    at: Instant,
    lifetime: Duration,
}

/// Makes requests for one Firebase project.
pub struct Fcm {
    account: Account,
    key: EncodingKey,
    send_url: Uri,
    token_url: Uri,
    /// Locked while a token is requested, so that all posts share one request.
    grant: Mutex<Option<Grant>>,
}

impl Fcm {
    /// Reads the key file. `url` is the server, without a path.
    ///
    /// # Errors
    /// The file is not usable.
    pub fn load(path: &Path, url: &Uri) -> Result<Self, CredentialsError> {
        let expected = "expected the JSON key of a service account, from the Firebase console (not google-services.json)";
        Self::parse(&read("fcm_key", path)?, url)
            .ok_or_else(|| CredentialsError::new("fcm_key", path, expected))
    }

    fn parse(file: &str, url: &Uri) -> Option<Self> {
        let account: Account = serde_json::from_str(file).ok()?;
        let fcm = Self {
            key: EncodingKey::from_rsa_pem(account.private_key.as_bytes()).ok()?,
            send_url: format!("{url}v1/projects/{}/messages:send", account.project_id).parse().ok()?,
            token_url: account
                .token_uri
                .parse()
                .ok()
                .filter(|url: &Uri| url.scheme_str() == Some("https"))?,
            account,
            grant: Mutex::default(),
        };
        fcm.token_request(0).map(|_| fcm)
    }

    pub(super) fn urls(&self) -> [&Uri; 2] {
        [&self.send_url, &self.token_url]
    }

    pub(super) fn is_token(token: &str) -> bool {
        !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic())
    }

    fn token_request(&self, now: u64) -> Option<Request<Bytes>> {
        let Account { client_email, private_key_id, token_uri, .. } = &self.account;
        let header = Header { kid: private_key_id.clone(), ..Header::new(Algorithm::RS256) };
        let claims = json!({ "iss": client_email, "scope": SCOPE, "aud": token_uri, "iat": now, "exp": now + TOKEN_SECONDS });
        let assertion = jsonwebtoken::encode(&header, &claims, &self.key).ok()?;
        let form =
            format!("grant_type=urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer&assertion={assertion}");
        Request::post(&self.token_url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.into())
            .ok()
    }

    async fn fetch_token(&self, client: &HttpClient, now: u64) -> Result<(HeaderValue, Duration), String> {
        let request = self.token_request(now).ok_or("the key cannot sign")?;
        let (head, body) = exchange(client, request).await.map_err(|error| error.to_string())?;
        if !head.status.is_success() {
            return Err(format!("{}: {}", head.status, reason(&head.headers, &body, "")));
        }
        let granted: Value = serde_json::from_slice(&body).unwrap_or_default();
        let token = granted["access_token"].as_str().and_then(bearer).ok_or("the response has no token")?;
        let seconds = granted["expires_in"].as_u64().unwrap_or(TOKEN_SECONDS).min(TOKEN_SECONDS);
        Ok((token, Duration::from_secs(seconds) / 2))
    }

    /// The access token, or why there is none.
    pub(super) async fn authorization(&self, client: &HttpClient, now: u64) -> Result<HeaderValue, String> {
        let mut grant = self.grant.lock().await;
        if let Some(grant) = grant.as_ref().filter(|grant| grant.at.elapsed() < grant.lifetime) {
            return grant.token.clone();
        }
        let (token, lifetime) = match self.fetch_token(client, now).await {
            Ok((token, lifetime)) => (Ok(token), lifetime),
            Err(why) => (Err(format!("no access token for fcm_key: {why}")), TOKEN_PAUSE),
        };
        grant.insert(Grant { token, at: Instant::now(), lifetime }).token.clone()
    }

    /// FCM has refused the access token. The retry gets a new one.
    pub(super) async fn doubt_token(&self) {
        if let Some(grant) = &mut *self.grant.lock().await {
            grant.lifetime = grant.lifetime.min(TOKEN_PAUSE);
        }
    }

    /// A data message. It has no collapse key, because FCM throttles those to one in three minutes.
    pub(super) fn request(&self, device: &str, payload: &str, token: HeaderValue) -> Option<Request<Bytes>> {
        let android = json!({ "priority": "HIGH", "ttl": format!("{WAKEUP_TTL_SECONDS}s") });
        let message = json!({ "token": device, "data": { "concordat": payload }, "android": android });
        Request::post(&self.send_url)
            .header(AUTHORIZATION, token)
            .header(CONTENT_TYPE, "application/json")
            .body(json!({ "message": message }).to_string().into())
            .ok()
    }

    /// The outcome, and the least pause before the next request for this device.
    pub(super) fn outcome(status: StatusCode, body: &[u8]) -> (Posted, Duration) {
        let is_unregistered = || {
            let answer: Value = serde_json::from_slice(body).unwrap_or_default();
            answer["error"]["details"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|of| of["errorCode"] == "UNREGISTERED")
        };
        match status.as_u16() {
            401 => (Posted::Failed, Duration::ZERO),
            // An unknown project or path has this status too.
            404 | 410 if !is_unregistered() => (Posted::Refused, Duration::ZERO),
            429 => (Posted::Failed, QUOTA_PAUSE),
            _ => (Posted::of(status), Duration::ZERO),
        }
    }
}

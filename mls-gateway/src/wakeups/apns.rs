//! Requests to the Apple Push Notification service, with token-based authentication.

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use concordat_proto::push::FIXED_TEXT;
use http::{HeaderValue, Request, StatusCode, Uri, Version, header::AUTHORIZATION};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use serde_json::json;
use service_kit::text;

use super::{
    answer::Posted,
    credentials::{CredentialsError, bearer, read},
};
use crate::limits::WAKEUP_TTL_SECONDS;

/// APNs refuses a token that is older than an hour, and a new one within 20 minutes.
const TOKEN_SECONDS: u64 = 30 * 60;
/// Apple asks for this pause after a status of 5xx.
const SERVER_ERROR_PAUSE: Duration = Duration::from_secs(15 * 60);

/// The operator's app and key at APNs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApnsConfig {
    /// The `.p8` file.
    pub key: PathBuf,
    /// The id of that key.
    pub key_id: String,
    /// The id of the team that owns the app.
    pub team_id: String,
    /// The app's bundle id.
    pub topic: String,
    /// The server, without a path.
    pub url: Uri,
}

/// Makes requests for one app.
pub struct Apns {
    config: ApnsConfig,
    key: EncodingKey,
    /// The provider token, and when it was issued.
    token: Mutex<Option<(u64, HeaderValue)>>,
}

impl Apns {
    /// Reads the key.
    ///
    /// # Errors
    /// The file is not usable.
    pub fn load(config: ApnsConfig) -> Result<Self, CredentialsError> {
        let expected = "expected the .p8 file of an APNs key from your Apple developer account";
        let wrong = CredentialsError::new("apns_key", &config.key, expected);
        let key = EncodingKey::from_ec_pem(text::align_pem(&read("apns_key", &config.key)?).as_bytes());
        let apns = key.ok().map(|key| Self { config, key, token: Mutex::default() });
        apns.filter(|apns| apns.authorization(0).is_some()).ok_or(wrong)
    }

    pub(super) fn url(&self) -> &Uri {
        &self.config.url
    }

    /// Apple does not promise a length.
    pub(super) fn is_token(token: &str) -> bool {
        token.len() >= 64
            && token.len().is_multiple_of(2)
            && token.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    fn authorization(&self, now: u64) -> Option<HeaderValue> {
        let mut token = self.token.lock();
        if !token.as_ref().is_some_and(|(issued, _)| (*issued..issued + TOKEN_SECONDS).contains(&now)) {
            let header = Header { kid: Some(self.config.key_id.clone()), ..Header::new(Algorithm::ES256) };
            let claims = json!({ "iss": self.config.team_id, "iat": now });
            *token = Some((now, bearer(&jsonwebtoken::encode(&header, &claims, &self.key).ok()?)?));
        }
        token.as_ref().map(|(_, header)| header.clone())
    }

    /// An alert that the app's extension rewrites. It has no collapse id: one for each conversation would tell Apple which messages
    /// belong together, and a single one would replace the notifications of other conversations.
    pub(super) fn request(&self, device: &str, payload: &str, now: u64) -> Option<Request<Bytes>> {
        let alert = json!({ "body": FIXED_TEXT, "loc-key": FIXED_TEXT });
        let aps = json!({ "alert": alert, "sound": "default", "mutable-content": 1 });
        Request::post(format!("{}3/device/{device}", self.config.url))
            .version(Version::HTTP_2)
            .header(AUTHORIZATION, self.authorization(now)?)
            .header("apns-topic", &self.config.topic)
            .header("apns-push-type", "alert")
            .header("apns-priority", 10)
            .header("apns-expiration", now + u64::from(WAKEUP_TTL_SECONDS))
            .body(json!({ "aps": aps, "concordat": payload }).to_string().into())
            .ok()
    }

    /// The outcome, and the least pause before the next request for this device.
    pub(super) fn outcome(status: StatusCode) -> (Posted, Duration) {
        match status.as_u16() {
            // A wrong `apns_url` must not delete every subscription. Neither does BadDeviceToken, which the wrong environment causes too.
            404 => (Posted::Refused, Duration::ZERO),
            // The fault is this gateway's key or clock, so another gateway may succeed.
            403 => (Posted::Failed, Duration::ZERO),
            500.. => (Posted::Failed, SERVER_ERROR_PAUSE),
            _ => (Posted::of(status), Duration::ZERO),
        }
    }
}

#[cfg(test)]
mod tests {
    use p256::pkcs8::{EncodePrivateKey, LineEnding};

    use super::*;

    fn load(content: &str) -> Result<Apns, CredentialsError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        let [key_id, team_id, topic] = ["KEY", "TEAM", "app"].map(String::from);
        let url = Uri::from_static("https://apns.example");
        Apns::load(ApnsConfig { key: file.path().into(), key_id, team_id, topic, url })
    }

    #[test]
    fn a_provider_token_is_used_for_between_20_and_60_minutes() {
        let pem = p256::SecretKey::from_slice(&[9; 32]).unwrap().to_pkcs8_pem(LineEnding::CRLF).unwrap();
        let apns = load(&format!("\u{feff}{}", *pem)).unwrap();
        let each_minute: Vec<_> =
            (0..300).map(|minute| apns.authorization(1_700_000_000 + 60 * minute)).collect();
        assert!(each_minute.chunk_by(PartialEq::eq).all(|same| (21..60).contains(&same.len())));
        assert!(load("no key").is_err_and(|error| error.to_string().contains("apns_key")));
    }

    #[test]
    fn only_410_deletes_a_subscription() {
        let is_gone = |status: &u16| Apns::outcome(StatusCode::from_u16(*status).unwrap()).0 == Posted::Gone;
        assert_eq!(Vec::from_iter((100..600).filter(is_gone)), [410]);
    }
}

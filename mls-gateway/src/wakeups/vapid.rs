//! Who posts: push services know the operator by a signed token (VAPID, RFC 8292).

use std::path::{Path, PathBuf};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bytes::Bytes;
use http::{HeaderValue, Uri};
use p256::{
    SecretKey,
    ecdsa::{Signature, SigningKey, signature::Signer},
    elliptic_curve::sec1::ToSec1Point,
    pkcs8::DecodePrivateKey,
};
use parking_lot::Mutex;
use serde_json::json;
use service_kit::text;

use crate::limits::{VAPID_LIFETIME_SECONDS, VAPID_TOKENS_KEPT};

/// The key can not be used.
#[derive(Debug, thiserror::Error)]
pub enum VapidError {
    /// The file can not be read.
    #[error("cannot read the VAPID key {path}: {source}")]
    Read {
        /// Where.
        path: PathBuf,
        /// The system's words.
        source: std::io::Error,
    },
    /// The file holds something else.
    #[error(
        "the VAPID key {0}: expected a private key on P-256, as PEM or as 32 bytes in base64url; make one with: \
         openssl ecparam -name prime256v1 -genkey -noout -out {0}"
    )]
    Content(PathBuf),
}

/// Signs for one operator.
pub struct Vapid {
    key: SigningKey,
    public_key: Bytes,
    /// Whom a push service turns to.
    contact: String,
    /// What was signed lately, by the service that it is for, and when it was.
    signed: Mutex<Vec<(String, u64, HeaderValue)>>,
}

impl Vapid {
    /// Reads the key. `contact` is a `mailto:` or `https:` URL.
    ///
    /// # Errors
    /// The file is not usable.
    pub fn load(path: &Path, contact: &str) -> Result<Self, VapidError> {
        let bytes = text::read(path).map_err(|source| VapidError::Read { path: path.to_owned(), source })?;
        let key = secret(&text::decode(&bytes)).ok_or_else(|| VapidError::Content(path.to_owned()))?;
        Ok(Self::new(&key, contact))
    }

    fn new(key: &SecretKey, contact: &str) -> Self {
        let public_key = Bytes::copy_from_slice(key.public_key().to_sec1_point(false).as_bytes());
        Self { key: key.into(), public_key, contact: contact.to_owned(), signed: Mutex::default() }
    }

    /// The public key, as browsers want it before they subscribe: 65 bytes.
    pub fn public_key(&self) -> Bytes {
        self.public_key.clone()
    }

    /// The header that goes with a message to `endpoint` at `now` (seconds since 1970).
    pub(super) fn authorization(&self, endpoint: &Uri, now: u64) -> Option<HeaderValue> {
        // The origin (RFC 6454), which leaves the usual port out.
        let audience = format!("https://{}", endpoint.authority()?.as_str().trim_end_matches(":443"))
            .to_ascii_lowercase();
        let mut signed = self.signed.lock();
        // Half of its life is enough for every clock.
        signed.retain(|(_, at, _)| now.abs_diff(*at) < VAPID_LIFETIME_SECONDS / 2);
        if let Some((_, _, header)) = signed.iter().find(|(service, ..)| *service == audience) {
            return Some(header.clone());
        }
        let encode = |value: &serde_json::Value| BASE64.encode(value.to_string());
        let claims = json!({ "aud": audience, "exp": now + VAPID_LIFETIME_SECONDS, "sub": self.contact });
        let token = format!("{}.{}", encode(&json!({ "typ": "JWT", "alg": "ES256" })), encode(&claims));
        let signature: Signature = self.key.sign(token.as_bytes());
        let (signature, key) = (BASE64.encode(signature.to_bytes()), BASE64.encode(&self.public_key));
        let mut header = HeaderValue::try_from(format!("vapid t={token}.{signature}, k={key}")).ok()?;
        header.set_sensitive(true);
        if signed.len() >= VAPID_TOKENS_KEPT {
            signed.remove(0);
        }
        signed.push((audience, now, header.clone()));
        Some(header)
    }
}

/// As OpenSSL writes it, in either of its forms, or as the tools for Web Push do.
fn secret(file: &str) -> Option<SecretKey> {
    let pem = text::align_pem(file);
    let from = |label: &str| pem.find(&format!("-----BEGIN {label}-----")).map(|at| &pem[at..]);
    if let Some(pem) = from("PRIVATE KEY") {
        return SecretKey::from_pkcs8_pem(pem).ok();
    }
    if let Some(pem) = from("EC PRIVATE KEY") {
        return SecretKey::from_sec1_pem(pem).ok();
    }
    let bytes = BASE64.decode(file.trim().trim_end_matches('=')).ok().filter(|bytes| bytes.len() == 32)?;
    SecretKey::from_slice(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use p256::{
        ecdsa::{VerifyingKey, signature::Verifier},
        pkcs8::{EncodePrivateKey, LineEnding},
    };

    use super::*;

    #[test]
    fn a_push_service_can_check_who_posts() {
        let key = SecretKey::from_slice(&[9; 32]).expect("a key");
        let vapid = Vapid::new(&key, "mailto:push@operator.example");
        let now = 1_700_000_000;
        let endpoint = Uri::from_static("https://push.example:8443/secret/path");
        let header = vapid.authorization(&endpoint, now).expect("a header");
        let text = header.to_str().expect("text");
        let (token, shown) =
            text.strip_prefix("vapid t=").and_then(|rest| rest.split_once(", k=")).expect("two parts");
        assert_eq!(BASE64.decode(shown).expect("base64"), vapid.public_key());
        let (said, signature) = token.rsplit_once('.').expect("a signature");
        let signature =
            Signature::from_slice(&BASE64.decode(signature).expect("base64")).expect("a signature");
        let public = VerifyingKey::from_sec1_bytes(&vapid.public_key()).expect("a key");
        public.verify(said.as_bytes(), &signature).expect("signed by this key");
        let claims = BASE64.decode(said.split_once('.').expect("claims").1).expect("base64");
        let claims: serde_json::Value = serde_json::from_slice(&claims).expect("JSON");
        assert_eq!(claims["aud"], "https://push.example:8443", "without the path");
        assert_eq!(claims["sub"], "mailto:push@operator.example");
        let lasts = claims["exp"].as_u64().expect("a time") - now;
        assert!(lasts <= 24 * 3600, "{lasts}");
        assert_eq!(vapid.authorization(&endpoint, now + 60), Some(header.clone()), "signed once");
        assert_ne!(vapid.authorization(&endpoint, now + lasts), Some(header));
    }

    #[test]
    fn keys_are_read_as_tools_write_them() {
        let key = SecretKey::from_slice(&[9; 32]).expect("a key");
        let pkcs8 = key.to_pkcs8_pem(LineEnding::CRLF).expect("PEM").to_string();
        let sec1 = key.to_sec1_pem(LineEnding::LF).expect("PEM").to_string();
        let with_parameters =
            format!("-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n{sec1}");
        let short = BASE64.encode([9; 32]);
        for file in [pkcs8, sec1, with_parameters, format!("{short}\n"), format!("{short}=")] {
            assert_eq!(secret(&text::decode(file.as_bytes())).as_ref(), Some(&key), "{file}");
        }
        for bad in ["", "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n", "c2hvcnQ"] {
            assert_eq!(secret(bad), None);
        }
    }
}

//! The identity provider of a cluster: it signs a token for any client that a test names.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

use concordat_certs::TokenSigner;
use parking_lot::Mutex;

use super::CertificatesError;

/// What gateways expect in `aud` by default.
pub(crate) const AUDIENCE: &str = "concordat";
/// Longer than any test or demo.
pub(crate) const LIFETIME_SECONDS: i64 = 24 * 3600;

pub(super) struct Tokens {
    dir: PathBuf,
    signer: TokenSigner,
    /// By client, so that a load does not sign for every call.
    signed: Mutex<HashMap<Vec<u8>, String>>,
}

impl Tokens {
    /// Draws a key, and writes its public half to `dir`.
    pub(super) fn create(dir: &Path) -> Result<Self, CertificatesError> {
        let tokens = Self { dir: dir.to_owned(), signer: TokenSigner::new()?, signed: Mutex::default() };
        fs::write(tokens.keys(), tokens.signer.public_key())?;
        Ok(tokens)
    }

    /// The file for `--token-keys`.
    pub(super) fn keys(&self) -> PathBuf {
        self.dir.join("tokens.pem")
    }

    /// The token of `client`. Panics if that name is not UTF-8, as the subject of a token must be.
    pub(super) fn of(&self, client: &[u8]) -> String {
        let sign = || {
            let subject = std::str::from_utf8(client).expect("a client with a token has a name in UTF-8");
            self.signer.sign(subject, AUDIENCE, LIFETIME_SECONDS).expect("a fresh Ed25519 key signs")
        };
        self.signed.lock().entry(client.to_vec()).or_insert_with(sign).clone()
    }

    /// Replaces the token of `client` by a new one, also in its file.
    pub(super) fn renew(&self, client: &[u8]) -> Result<(), CertificatesError> {
        self.signed.lock().remove(client);
        Ok(super::certificates::replace(&self.file(client)?, &self.of(client))?)
    }

    /// A file that holds the token of `client`.
    pub(super) fn file(&self, client: &[u8]) -> Result<PathBuf, CertificatesError> {
        let path = self.dir.join(format!("{}.token", hex::encode(client)));
        if !path.exists() {
            super::certificates::replace(&path, &self.of(client))?;
        }
        Ok(path)
    }
}

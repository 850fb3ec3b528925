//! Token keys from a file, which is read again when it changes.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use service_kit::{clock::ticker, shutdown::read_again, text};

use super::keys::{self, ALGORITHMS, Key, KeyRing};
use crate::{limits::TOKEN_KEYS_MAX, metrics};

/// The keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenKeysError {
    #[error("cannot read the token keys {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "the token keys {path}: expected a JWKS or PEM with 1 to {TOKEN_KEYS_MAX} public keys for {ALGORITHMS}, got {got}"
    )]
    Content { path: PathBuf, got: String },
}

/// Fills `ring` from the file, and returns the task that looks every `every` whether the file has changed.
pub(super) fn load(
    ring: Arc<KeyRing>,
    path: &Path,
    every: Duration,
) -> Result<impl Future<Output = ()> + use<>, TokenKeysError> {
    let bytes = read(path)?;
    let keys = parse(path, &bytes)?;
    if keys.is_empty() {
        let got = "none for these algorithms".to_owned();
        return Err(TokenKeysError::Content { path: path.to_owned(), got });
    }
    ring.replace(keys);
    Ok(reload(ring, path.to_owned(), bytes, every))
}

async fn reload(ring: Arc<KeyRing>, path: PathBuf, mut seen: Vec<u8>, every: Duration) {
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
                        "the new token keys include none for {ALGORITHMS}: all old keys are withdrawn"
                    ),
                    count => tracing::info!(count, "new token keys are in use"),
                }
                ring.replace(keys);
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

fn parse(path: &Path, bytes: &[u8]) -> Result<Vec<Key>, TokenKeysError> {
    keys::parse(bytes).map_err(|got| TokenKeysError::Content { path: path.to_owned(), got })
}

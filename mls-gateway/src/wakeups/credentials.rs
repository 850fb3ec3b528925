//! What the credentials for APNs and FCM have in common.

use std::path::{Path, PathBuf};

use http::HeaderValue;
use service_kit::text;

/// A file with credentials cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {path} as {setting}: {problem}")]
pub struct CredentialsError {
    setting: &'static str,
    path: PathBuf,
    problem: String,
}

impl CredentialsError {
    pub(super) fn new(setting: &'static str, path: &Path, problem: impl ToString) -> Self {
        Self { setting, path: path.to_owned(), problem: problem.to_string() }
    }
}

pub(super) fn read(setting: &'static str, path: &Path) -> Result<String, CredentialsError> {
    let bytes = text::read(path).map_err(|error| CredentialsError::new(setting, path, error))?;
    Ok(text::decode(&bytes).to_string())
}

/// The value of `Authorization`.
pub(super) fn bearer(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

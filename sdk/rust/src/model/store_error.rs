//! What can go wrong with the state file.

use std::path::{Path, PathBuf};

use rusqlite::{ErrorCode, ffi};

/// The state file cannot be used. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The file cannot be created or opened. [`key_error`](StoreError::key_error) reports whether the cause
    /// is a missing or wrong key.
    #[error("cannot use the state file {path}: {source}; {}", advice(source))]
    File {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// Another process has locked the file.
    #[error(
        "the state file {path} is in use by another process; stop that process, or give each client its own state file"
    )]
    InUse {
        /// The file's path.
        path: PathBuf,
    },
    /// The file belongs to another application.
    #[error(
        "the file is not a state file of this program (application id {got:#x}, expected {expected:#x}); choose another with --state"
    )]
    Foreign {
        /// The application id of a state file.
        expected: i32,
        /// The application id of this file.
        got: i32,
    },
    /// The file was written by a newer version of this program.
    #[error(
        "the state file has schema version {got}, but this program supports only up to {known}; upgrade the program"
    )]
    NewerSchema {
        /// The newest schema version that this program supports.
        known: i32,
        /// The file's schema version.
        got: i32,
    },
    /// The file contains invalid data.
    #[error("the state file is damaged: {what} ({detail}); restore it, or start with a new identity")]
    Damaged {
        /// The damaged part.
        what: &'static str,
        /// A description of the damage.
        detail: String,
    },
    /// The file already contains an identity.
    #[error("the state file already has an identity; use it, or choose another file with --state")]
    IdentityExists,
    /// SQLite failed.
    #[error("the state file cannot be read or written: {}", sqlite_cause(.0))]
    Sqlite(rusqlite::Error),
}

/// The reason why a state file and the given key do not match. No data is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// No key was given.
    #[error("it is encrypted, and no key was given")]
    Missing,
    /// The wrong key was given.
    #[error("it is encrypted with another key")]
    Wrong,
    /// The state is not encrypted, and the app does not allow a conversion.
    #[error("it is not encrypted")]
    NotEncrypted,
}

impl KeyError {
    #[cfg(unix)]
    pub(crate) fn at(self, path: &Path) -> StoreError {
        let source = std::io::Error::new(std::io::ErrorKind::PermissionDenied, self);
        StoreError::File { path: path.to_owned(), source }
    }

    fn within(error: &std::io::Error) -> Option<KeyError> {
        error.get_ref()?.downcast_ref().copied()
    }
}

/// The only commit hook is the check that a state is still its client's.
fn is_refused_commit(error: &rusqlite::Error) -> bool {
    // The type of the code depends on the version of rusqlite.
    let refused = ffi::Error::new(ffi::SQLITE_CONSTRAINT_COMMITHOOK);
    error.sqlite_error().is_some_and(|error| error.extended_code == refused.extended_code)
}

fn sqlite_cause(error: &rusqlite::Error) -> String {
    match error.sqlite_error_code() {
        _ if is_refused_commit(error) => {
            "it was deleted or replaced while this client had it open; close this client, and open the state again".into()
        }
        Some(ErrorCode::OutOfMemory) => {
            "out of memory; after a push, the app has to read this backlog itself".into()
        }
        Some(ErrorCode::AuthorizationForStatementDenied) => {
            "the client is paused, or may only read; resume it first".into()
        }
        _ => format!("{error}; check the disk and its free space"),
    }
}

fn advice(source: &std::io::Error) -> &'static str {
    match KeyError::within(source) {
        Some(KeyError::NotEncrypted) => {
            "if you trust the file, open it once without requiring an encrypted state"
        }
        Some(_) => "provide the key that it was encrypted with",
        None => "choose another with --state",
    }
}

impl StoreError {
    /// Returns the key error, if a missing or wrong key prevented the file from opening.
    pub fn key_error(&self) -> Option<KeyError> {
        match self {
            StoreError::File { source, .. } => KeyError::within(source),
            _ => None,
        }
    }

    /// Whether the state was deleted or replaced while it was open. No later write succeeds: close the client, and open the state again.
    pub fn is_lost(&self) -> bool {
        matches!(self, StoreError::Sqlite(error) if is_refused_commit(error))
    }

    #[cfg(not(target_family = "wasm"))]
    pub(crate) fn lost() -> Self {
        let error = ffi::Error::new(ffi::SQLITE_CONSTRAINT_COMMITHOOK);
        StoreError::Sqlite(rusqlite::Error::SqliteFailure(error, None))
    }

    pub(crate) fn open(path: &Path, error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::CannotOpen) => {
                StoreError::File { path: path.to_owned(), source: std::io::Error::other(error) }
            }
            _ => StoreError::from(error).named(path),
        }
    }

    pub(crate) fn named(self, path: &Path) -> Self {
        match self {
            StoreError::InUse { .. } => StoreError::InUse { path: path.to_owned() },
            other => other,
        }
    }

    pub(crate) fn damaged(what: &'static str, detail: impl ToString) -> Self {
        StoreError::Damaged { what, detail: detail.to_string() }
    }
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
                StoreError::InUse { path: PathBuf::new() }
            }
            Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => {
                StoreError::damaged("SQLite cannot read it", error)
            }
            _ if matches!(error, rusqlite::Error::InvalidColumnType(..)) => {
                StoreError::damaged("a row", error)
            }
            _ => StoreError::Sqlite(error),
        }
    }
}

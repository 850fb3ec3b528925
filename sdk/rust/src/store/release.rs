//! Giving up a state file while a client is paused, and taking it again.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rusqlite::Connection;
use zeroize::Zeroizing;

use super::{Store, StoreError};

/// How a state file was opened.
#[derive(Clone)]
pub(super) struct Origin {
    path: PathBuf,
    key: Option<Zeroizing<[u8; 32]>>,
    /// While it is released: when it was last modified.
    released: Option<SystemTime>,
}

impl Origin {
    fn modified(&self) -> Result<SystemTime, StoreError> {
        let modified = fs::metadata(&self.path).and_then(|file| file.modified());
        modified.map_err(|source| StoreError::File { path: self.path.clone(), source })
    }

    fn open(&self) -> Result<Store, StoreError> {
        // A file that was deleted must not become a new state.
        self.modified()?;
        match &self.key {
            #[cfg(unix)]
            Some(key) => Store::open_encrypted_only(&self.path, key, Duration::ZERO),
            _ => Store::open_within(&self.path, Duration::ZERO),
        }
    }
}

impl Store {
    pub(super) fn opened_from(mut self, path: &Path, key: Option<&[u8; 32]>) -> Self {
        // The working directory may change.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        self.origin = Some(Origin { path, key: key.copied().map(Zeroizing::new), released: None });
        self
    }

    /// Closes and unlocks the file. It can still be read.
    pub(crate) fn release(&mut self) -> Result<(), StoreError> {
        let Some(mut origin) = self.origin.clone().filter(|origin| origin.released.is_none()) else {
            return Ok(());
        };
        self.close()?;
        origin.released = Some(origin.modified().unwrap_or(SystemTime::UNIX_EPOCH));
        self.read_without_lock(origin);
        Ok(())
    }

    /// Locks the file again, unless `check` refuses what is in it now. Returns whether another process has changed it.
    pub(crate) fn reacquire<E: From<StoreError>>(
        &mut self,
        check: impl FnOnce(&Store) -> Result<(), E>,
    ) -> Result<bool, E> {
        let Some(origin) = self.origin.clone().filter(|origin| origin.released.is_some()) else {
            self.check_owner()?;
            return Ok(false);
        };
        // First, because closing the file later would drop SQLite's new lock.
        self.close()?;
        match origin.open().map_err(E::from).and_then(|store| check(&store).map(|()| store)) {
            Ok(store) => {
                self.replace(store);
                Ok(origin.modified().ok() != origin.released)
            }
            Err(error) => {
                self.read_without_lock(origin);
                Err(error)
            }
        }
    }

    /// Leaves a database without tables, in which every call fails.
    fn close(&mut self) -> Result<(), StoreError> {
        self.replace(Store::without_wal(Connection::open_in_memory()?));
        Ok(())
    }

    fn read_without_lock(&mut self, origin: Origin) {
        #[cfg(unix)]
        match Store::open_read_only(&origin.path, origin.key.as_deref()) {
            Ok(store) => self.replace(store),
            Err(error) => tracing::debug!(%error, "the state cannot be read until its client resumes"),
        }
        self.origin = Some(origin);
    }

    fn replace(&mut self, mut store: Store) {
        store.is_shared = self.is_shared;
        *self = store;
    }
}

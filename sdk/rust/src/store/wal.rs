//! The write-ahead log of a state file: when it is synced, and when it is emptied.
//!
//! - A [synced](Durability::Synced) commit is durable, together with all commits before it.
//! - A power loss drops only deferred commits, and only the newest ones.
//! - Old versions of pages, and with them used keys and deleted messages, stay on disk until the next checkpoint.
//!
//! The connection runs with `synchronous = FULL` except during a deferred transaction. The log starts over only in
//! [`Store::checkpoint`], which syncs the truncation. Otherwise a power loss could mix new, unsynced frames with old ones, and recovery
//! would apply a prefix of the old log to the newer database.

#[cfg(all(test, unix))]
mod tests;

use std::{
    fs::{File, OpenOptions},
    path::{Path, PathBuf},
};

use rusqlite::{Connection, config::DbConfig};

#[cfg(unix)]
use super::owner::{Loss, Name};
use super::{Durability, Store, beside, migration, schema};
use crate::model::StoreError;

/// Ends the name of a plain state's log.
pub(super) const WAL: &str = "-wal";

pub(super) struct Wal {
    path: PathBuf,
    /// For syncing only. SQLite keeps its POSIX locks on the database, so a second descriptor of the log does no harm.
    file: File,
    /// The connection's count of changed rows at the last checkpoint. `None` until one has succeeded, and after one has failed.
    changes_at_checkpoint: Option<u64>,
    /// [`Store::start_log`] has written to the log, which SQLite does not count as a change.
    is_started: bool,
    /// The connection has `synchronous = OFF`.
    skips_syncs: bool,
}

#[cfg(unix)]
impl Wal {
    pub(super) fn name(&self) -> std::io::Result<Name> {
        Name::of(self.path.clone(), &self.file)
    }
}

impl Store {
    /// Switches to the write-ahead log, whose name is that of `state` with `ending`, and checkpoints what a crash has left in it.
    pub(super) fn with_wal(mut db: Connection, state: &Path, ending: &str) -> Result<Store, StoreError> {
        db.pragma_update(None, "wal_autocheckpoint", 0)?;
        if !is_in_wal_mode(&db)? {
            if let Err(error) = db.pragma_update(None, "journal_mode", "WAL") {
                // A full disk must not keep the user from reading an older state.
                tracing::warn!(%error, "the state keeps its rollback journal until it is opened again");
                return Ok(Store::without_wal(db));
            }
            // SQLite creates the log at the next access.
            migration::begin(&mut db)?;
        }
        let io = |source| StoreError::File { path: state.to_owned(), source };
        let path = beside(&state.canonicalize().map_err(io)?, ending);
        let file = OpenOptions::new().write(true).open(&path).map_err(io)?;
        let is_empty = file.metadata().map_err(io)?.len() == 0;
        let wal = Wal {
            path,
            file,
            changes_at_checkpoint: is_empty.then(|| db.total_changes()),
            is_started: false,
            skips_syncs: false,
        };
        let mut store = Store::without_wal(db);
        store.wal = Some(wal);
        store.checkpoint_or_warn();
        Ok(store)
    }

    /// Sets the durability of the next commits. Has to be called outside a transaction.
    pub(super) fn set_durability(&mut self, durability: Durability) -> Result<(), StoreError> {
        let Some(wal) = &mut self.wal else { return Ok(()) };
        let skips_syncs = durability == Durability::Deferred && wal.changes_at_checkpoint.is_some();
        if skips_syncs != wal.skips_syncs {
            self.db.execute_batch(if skips_syncs {
                "PRAGMA synchronous = OFF"
            } else {
                "PRAGMA synchronous = FULL"
            })?;
            wal.skips_syncs = skips_syncs;
        }
        Ok(())
    }

    /// Saves the next synced commit one sync. SQLite syncs the header of an empty log by itself, unless a deferred commit writes it.
    pub(crate) fn start_log(&mut self) -> Result<(), StoreError> {
        if !self.is_shared || self.needs_checkpoint() {
            return Ok(());
        }
        let Some(wal) = &mut self.wal else { return Ok(()) };
        wal.is_started = true;
        self.transaction_with(Durability::Deferred, |tx| schema::write_version(tx))
    }

    /// Whether the log may have any content.
    pub(super) fn needs_checkpoint(&self) -> bool {
        let changes = self.db.total_changes();
        self.wal.as_ref().is_some_and(|wal| wal.is_started || wal.changes_at_checkpoint != Some(changes))
    }

    /// Moves the log into the database and empties it. Afterwards every commit is durable, and no file contains deleted data.
    pub(crate) fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.set_durability(Durability::Synced)?;
        let is_needed = self.needs_checkpoint();
        let Some(wal) = self.wal.as_mut().filter(|_| is_needed) else { return Ok(()) };
        #[cfg(unix)]
        if let Some(loss @ (Loss::Unlocked | Loss::Overwritten)) =
            self.owner.as_ref().and_then(|owner| owner.find_loss())
        {
            if loss == Loss::Overwritten {
                // The next client would apply it to the other contents.
                let emptied = wal.file.set_len(0).and_then(|()| wal.file.sync_data());
                emptied.map_err(|source| StoreError::File { path: wal.path.clone(), source })?;
            }
            (wal.changes_at_checkpoint, wal.is_started) = (Some(self.db.total_changes()), false);
            return Err(StoreError::lost());
        }
        wal.changes_at_checkpoint = None;
        let is_busy = self.db.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get::<_, bool>(0));
        #[cfg(unix)]
        self.owner.iter().for_each(|owner| owner.note_contents());
        if is_busy? {
            return Err(StoreError::InUse { path: wal.path.clone() });
        }
        wal.file.sync_data().map_err(|source| StoreError::File { path: wal.path.clone(), source })?;
        (wal.changes_at_checkpoint, wal.is_started) = (Some(self.db.total_changes()), false);
        Ok(())
    }

    /// For callers whose own work has succeeded. The log keeps it until a later checkpoint.
    pub(crate) fn checkpoint_or_warn(&mut self) {
        let had_failed = self.wal.as_ref().is_some_and(|wal| wal.changes_at_checkpoint.is_none());
        match self.checkpoint() {
            Err(error) if had_failed || self.is_lost() => {
                tracing::debug!(%error, "the state's checkpoint has failed")
            }
            Err(error) => {
                tracing::warn!(%error, "deleted data stays in the state's files until a checkpoint succeeds")
            }
            Ok(()) => {}
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.checkpoint_or_warn();
        if self.check_owner().is_err() {
            // SQLite would write to the state, and delete whichever log is at its path.
            _ = self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
        }
    }
}

pub(super) fn is_in_wal_mode(db: &Connection) -> Result<bool, StoreError> {
    Ok(db.pragma_query_value(None, "journal_mode", |row| row.get::<_, String>(0))? == "wal")
}

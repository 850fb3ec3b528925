//! The state of one client in one SQLite file.
//!
//! A group *state* is a namespace of OpenMLS key-values, named by (group, state id), so that several states of one group can stand
//! side by side. An operation works on one namespace in memory, and writes what changed back in one transaction together
//! with everything that belongs to it: cursor, head, pending commit, intents, outbox and decrypted messages. A crash leaves the state before
//! or the state after, never half.
//!
//! What is deleted is gone: pages are overwritten (`secure_delete`), and a checkpoint empties the write-ahead log. A [`Store`] by itself
//! checkpoints after every transaction. A [`Client`](crate::Client) does so within a second, and when it is dropped.

pub(crate) mod account;
pub(crate) mod admins;
pub(crate) mod backlogs;
pub(crate) mod bounds;
pub(crate) mod branch_entries;
mod budget;
pub(crate) mod changes;
pub(crate) mod conversations;
pub(crate) mod deletions;
pub(crate) mod dimls;
pub(crate) mod dimls_outbox;
mod effects;
#[cfg(unix)]
mod encrypted;
pub(crate) mod epoch_secrets;
mod fork;
pub(crate) mod groups;
pub(crate) mod history;
mod identity;
pub(crate) mod imports;
pub(crate) mod intents;
pub(crate) mod journal;
pub(crate) mod known_keys;
pub(crate) mod late;
#[cfg(unix)]
mod lock;
pub(crate) mod messages;
mod migration;
pub(crate) mod mutes;
pub(crate) mod namespace;
pub(crate) mod notices;
pub(crate) mod outbox;
pub(crate) mod outlines;
#[cfg(unix)]
mod owner;
pub(crate) mod pages;
mod records;
#[cfg(not(target_family = "wasm"))]
mod release;
pub(crate) mod reservations;
pub(crate) mod rosters;
pub(crate) mod rows;
mod schema;
pub(crate) mod search;
mod shared;
#[cfg(unix)]
mod snapshot;
pub(crate) mod tasks;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod timeline;
#[cfg(test)]
mod timeline_tests;
mod uint;
pub(crate) mod unread;
pub(crate) mod uploads;
mod version_12;
mod version_8;
mod version_9;
#[cfg(unix)]
mod vfs;
mod wal;

use std::{
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use rusqlite::{Connection, OpenFlags, TransactionBehavior, config::DbConfig};

#[doc(hidden)]
pub use self::migration::Opening;
pub use self::{
    branch_entries::Verdict,
    fork::{Again, ForkRecord, OwedRemoval},
    groups::StoredGroup,
    identity::StoredIdentity,
    messages::StoredMessage,
    namespace::{IDENTITY, NamespaceId},
    notices::Notice,
    outbox::{OutboxItem, OutboxKind},
    records::{GroupRecord, Pending, PendingKind, Recipient, Resolution, Resolved, Status},
};
pub(crate) use self::{
    fork::{
        Addition, AwaitedResend, BranchWelcome, Delivered, InheritedRemoval, LeftOut, Removal, Repairs,
        UnjudgedRemoval, Uploaded,
    },
    groups::GroupUpdate,
    history::Rank,
    messages::NewMessage,
    records::{Bookmark, FormerMember, Position, Provenance, Resync},
    shared::SharedStore,
};
use crate::limits::STATE_FILE_WAIT;
pub use crate::model::{KeyError, LeftReason, Place, StoreError};

#[cfg(unix)]
type LockFile = lock::LockFile;
/// Elsewhere SQLite's own lock is enough.
#[cfg(not(unix))]
enum LockFile {}

/// One client's state file, open and locked.
pub struct Store {
    db: Connection,
    /// `None` in memory and in WebAssembly.
    wal: Option<wal::Wal>,
    /// A [`SharedStore`] schedules the checkpoints.
    is_shared: bool,
    /// Of a file, unless it was opened as a snapshot.
    #[cfg(not(target_family = "wasm"))]
    origin: Option<release::Origin>,
    #[cfg(unix)]
    snapshot: Option<std::sync::Arc<snapshot::Snapshot>>,
    /// Of a file that is open for writing. The last field, so that it is dropped after the database is closed.
    #[cfg(unix)]
    owner: Option<std::sync::Arc<owner::Owner>>,
}

/// When a transaction reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Before its commit returns.
    Synced,
    /// With the next synced transaction or checkpoint. Only for changes that the client can recover after a power loss, and never for
    /// the use of a key.
    Deferred,
}

impl Opening {
    /// Like [`Store::open_within`], but leaves the migration to the caller.
    pub fn plain(path: &Path, wait: Duration) -> Result<Opening, StoreError> {
        Store::open_unmigrated(path, wait).map(Opening)
    }
}

impl Store {
    /// Opens the state file at `path`, or makes a new one that only its owner can read. Waits up to
    /// [`STATE_FILE_WAIT`] for another process that uses the file. A file of an older version is migrated, which continues where an
    /// earlier attempt has ended.
    pub fn open(path: &Path) -> Result<Store, StoreError> {
        Store::open_within(path, STATE_FILE_WAIT)
    }

    /// Like [`open`](Store::open), with another time to wait.
    pub fn open_within(path: &Path, wait: Duration) -> Result<Store, StoreError> {
        Opening::plain(path, wait)?.finish(drop).map_err(|error| error.named(path))
    }

    fn open_unmigrated(path: &Path, wait: Duration) -> Result<Store, StoreError> {
        let (_lock, db) = connect(path, wait)?;
        #[cfg(unix)]
        let owner = owner::Owner::of(path, _lock)?;
        let store = Store::of_plain(db, path)?;
        #[cfg(unix)]
        encrypted::discard_copy(path);
        #[cfg(unix)]
        let store = store.owned_by(owner)?;
        #[cfg(not(target_family = "wasm"))]
        let store = store.opened_from(path, None);
        Ok(store)
    }

    fn of_plain(mut db: Connection, path: &Path) -> Result<Store, StoreError> {
        if !wal::is_in_wal_mode(&db)? {
            use_rollback_journal(&db)?;
        }
        // First, so that another program's database is not switched to a write-ahead log.
        migration::begin(&mut db).map_err(|error| error.named(path))?;
        if cfg!(target_family = "wasm") {
            return Ok(Store::without_wal(db));
        }
        Store::with_wal(db, path, wal::WAL)
    }

    /// A store that lives as long as the process.
    pub fn in_memory() -> Result<Store, StoreError> {
        let mut db = Connection::open_in_memory()?;
        configure(&db, Duration::ZERO)?;
        migration::run(&mut db)?;
        Ok(Store::without_wal(db))
    }

    fn without_wal(db: Connection) -> Store {
        Store {
            db,
            wal: None,
            is_shared: false,
            #[cfg(not(target_family = "wasm"))]
            origin: None,
            #[cfg(unix)]
            snapshot: None,
            #[cfg(unix)]
            owner: None,
        }
    }

    /// Runs `work` in one synced transaction: all of it is stored, or nothing if it fails.
    pub(crate) fn transaction<T, E: From<StoreError>>(
        &mut self,
        work: impl FnOnce(&rusqlite::Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.transaction_with(Durability::Synced, work)
    }

    /// Like [`transaction`](Store::transaction), with a choice of durability.
    pub(crate) fn transaction_with<T, E: From<StoreError>>(
        &mut self,
        durability: Durability,
        work: impl FnOnce(&rusqlite::Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.set_durability(durability)?;
        let result = (|| {
            let tx = self.db.transaction_with_behavior(TransactionBehavior::Immediate);
            let tx = tx.map_err(StoreError::from)?;
            let result = work(&tx)?;
            tx.commit().map_err(StoreError::from)?;
            Ok(result)
        })();
        // For single statements outside a transaction. If it fails, the next transaction tries again and reports the error.
        _ = self.set_durability(Durability::Synced);
        if !self.is_shared {
            self.checkpoint_or_warn();
        }
        result
    }

    /// Makes the check of a commit, without one: fails if the state was deleted or replaced while it was open.
    pub(crate) fn check_owner(&self) -> Result<(), StoreError> {
        #[cfg(unix)]
        if self.owner.as_ref().is_some_and(|owner| !owner.check()) {
            return Err(StoreError::lost());
        }
        Ok(())
    }

    /// Whether that check has failed before.
    fn is_lost(&self) -> bool {
        #[cfg(unix)]
        return self.owner.as_ref().is_some_and(|owner| owner.is_lost());
        #[cfg(not(unix))]
        false
    }

    pub(crate) fn db(&self) -> &Connection {
        &self.db
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Store")
    }
}

/// Opens and locks a plain state, without changing it. The lock file has to outlive the connection.
fn connect(path: &Path, wait: Duration) -> Result<(Option<LockFile>, Connection), StoreError> {
    #[cfg(not(target_family = "wasm"))]
    create_private(path)?;
    #[cfg(unix)]
    let lock = Some(LockFile::take(path, wait)?);
    #[cfg(not(unix))]
    let lock = None;
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    #[cfg(target_family = "wasm")]
    let db = Connection::open_with_flags(path, flags);
    #[cfg(not(target_family = "wasm"))]
    let db = {
        use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
        // A power loss can take the whole sector that is being written. With `psow=0` SQLite pads each synced commit in the log to the
        // end of its sector, so that no later write touches it.
        let name = percent_encode(path.as_os_str().as_encoded_bytes(), NON_ALPHANUMERIC);
        Connection::open_with_flags(format!("file:{name}?psow=0"), flags | OpenFlags::SQLITE_OPEN_URI)
    };
    let db = db.map_err(|error| StoreError::open(path, error))?;
    let locked = configure(&db, wait).and_then(|()| Ok(db.execute_batch("BEGIN EXCLUSIVE; ROLLBACK")?));
    match locked {
        Ok(()) => Ok((lock, db)),
        #[cfg(unix)]
        Err(StoreError::Damaged { .. }) if encrypted::is_encrypted(path) => Err(KeyError::Missing.at(path)),
        Err(error) => Err(error.named(path)),
    }
}

fn configure(db: &Connection, wait: Duration) -> Result<(), StoreError> {
    db.busy_timeout(wait)?;
    // Reading one message of a DeMLS group uses more statements than the default of 16.
    db.set_prepared_statement_cache_capacity(192);
    // Otherwise SQLite compiles a statement again whenever its LIMIT is bound.
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    // Exclusive from the first access on, so that two processes never work on one state. The log then needs no `-shm` file.
    db.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    db.pragma_update(None, "synchronous", "FULL")?;
    // On Apple's systems a plain fsync leaves the data in the disk's cache.
    db.pragma_update(None, "fullfsync", "ON")?;
    db.pragma_update(None, "secure_delete", "ON")?;
    db.pragma_update(None, "temp_store", "MEMORY")?;
    db.pragma_update(None, "foreign_keys", "ON")?;
    Ok(())
}

/// Uses a journal that keeps no old pages after a commit. A write-ahead log is checkpointed and deleted.
fn use_rollback_journal(db: &Connection) -> Result<(), StoreError> {
    Ok(db.pragma_update(None, "journal_mode", "TRUNCATE")?)
}

fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

/// Creates the file with access for its owner only, so that secrets are never readable in between.
///
/// A file that exists is not opened: closing any descriptor of a file drops all POSIX locks that this process has on it.
#[cfg(not(target_family = "wasm"))]
fn create_private(path: &Path) -> Result<(), StoreError> {
    use std::sync::{Mutex, PoisonError};
    static CREATING: Mutex<()> = Mutex::new(());
    let _guard = CREATING.lock().unwrap_or_else(PoisonError::into_inner);
    if path.is_file() {
        return Ok(());
    }
    let io = |source| StoreError::File { path: path.to_owned(), source };
    if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        std::fs::create_dir_all(folder).map_err(io)?;
    }
    let mut options = std::fs::OpenOptions::new();
    options.read(true).write(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path).map(drop).map_err(io)
}

//! A state file that is encrypted with a key from the app.
//!
//! The file is a header (`MAGIC`, the format, a salt, a value that shows whether a key is the right one) and SQLite's pages, each sealed by itself
//! ([`blocks`]). Its write-ahead log is sealed in the same way. Without the key one learns the size, and which pages change. A page that
//! was altered or moved is noticed when it is read. An older copy of the file, or of a page in its place, is not.

mod blocks;
mod conversion;
#[cfg(test)]
mod tests;
mod vfs;

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    sync::Arc,
    time::Duration,
};

use rusqlite::Connection;

pub(super) use self::conversion::discard_copy;
use self::{
    blocks::{Blocks, FORMAT, HEADER_BYTES, Keys, MAGIC},
    conversion::convert,
};
use super::{
    Opening, Store, beside, configure, connect,
    lock::{Lock, LockFile, private},
    migration,
    owner::Owner,
    schema,
    snapshot::{Source, open_if_exists},
    use_rollback_journal,
    vfs::Database,
};
use crate::model::{KeyError, StoreError, TaskProgress};

/// Ends the name of the write-ahead log. Not SQLite's own ending: a program without the key would take the log for garbage, and delete it.
const LOG: &str = "-redo";
/// Ends the name of the rollback journal of formats 1 and 2.
const JOURNAL: &str = "-undo";

impl Store {
    /// Like [`open`](Store::open), but encrypts the whole file. `key` must be random, not a password. Keep it
    /// in the platform's secret storage, because the state cannot be recovered without it.
    ///
    /// An unencrypted file at `path` is converted. After a crash it is intact, and the conversion continues where it
    /// was. The plaintext is overwritten, but copies may remain in backups and on flash storage.
    ///
    /// # Errors
    /// If `key` is not the file's key, [`StoreError::key_error`] returns [`KeyError::Wrong`] and the file is
    /// unchanged.
    pub fn open_encrypted(path: &Path, key: &[u8; 32]) -> Result<Store, StoreError> {
        Store::open_encrypted_within(path, key, crate::limits::STATE_FILE_WAIT)
    }

    /// Like [`open_encrypted`](Store::open_encrypted), but waits up to `wait` for the file's lock.
    pub fn open_encrypted_within(path: &Path, key: &[u8; 32], wait: Duration) -> Result<Store, StoreError> {
        Opening::encrypted(path, key, wait, true, drop)?.finish(drop)
    }

    /// Like [`open_encrypted_within`](Store::open_encrypted_within), but does not convert an unencrypted state. A missing or empty file
    /// becomes a new state.
    ///
    /// Nothing authenticates an unencrypted state, so anyone who can write to `path` could put a state with their own keys there. Use this
    /// function once all of the app's states are encrypted.
    ///
    /// # Errors
    /// If the state is not encrypted, [`StoreError::key_error`] returns [`KeyError::NotEncrypted`] and its content is unchanged.
    pub fn open_encrypted_only(path: &Path, key: &[u8; 32], wait: Duration) -> Result<Store, StoreError> {
        Opening::encrypted(path, key, wait, false, drop)?.finish(drop)
    }
}

impl Opening {
    /// Like [`Store::open_encrypted_within`], or without `converts` like [`Store::open_encrypted_only`], but leaves the migration to the caller.
    /// Reports the progress of a conversion.
    pub fn encrypted(
        path: &Path,
        key: &[u8; 32],
        wait: Duration,
        converts: bool,
        mut report: impl FnMut(TaskProgress),
    ) -> Result<Opening, StoreError> {
        open_or_convert(path, key, wait, converts, &mut report).map(Opening)
    }
}

fn open_or_convert(
    path: &Path,
    key: &[u8; 32],
    wait: Duration,
    converts: bool,
    report: &mut dyn FnMut(TaskProgress),
) -> Result<Store, StoreError> {
    // SQLite looks first: to open and close a plain state here would drop the lock of a `Store` that this process has on it.
    match connect(path, wait) {
        Ok((_lock, plain)) => {
            // A new state has no tables until it is encrypted, so a crash never leaves one that would be refused.
            if !converts
                && plain.query_row("SELECT EXISTS (SELECT 1 FROM sqlite_master)", [], |row| row.get(0))?
            {
                return Err(KeyError::NotEncrypted.at(path));
            }
            schema::check(&plain)?;
            use_rollback_journal(&plain)?;
            convert(plain, path, key, None, report)?;
        }
        Err(error) if error.key_error().is_some() => {}
        Err(error) => return Err(error),
    }
    // Once for an older format, and once because another process has replaced that file while this one waited for it.
    for _ in 0..3 {
        match open(path, key, wait)? {
            Some((mut db, FORMAT)) => {
                let owner = Owner::of(path, None)?;
                migration::begin(&mut db)?;
                // An older version may have converted the state by itself.
                discard_copy(path);
                return Ok(Store::with_wal(db, path, LOG)?.owned_by(owner)?.opened_from(path, Some(key)));
            }
            Some((db, older)) => convert(db, path, key, Some(older), report)?,
            None => {}
        }
    }
    Err(StoreError::InUse { path: path.to_owned() })
}

/// An encrypted state and its format. `None` if the file was replaced before its lock was had.
fn open(path: &Path, key: &[u8; 32], wait: Duration) -> Result<Option<(Connection, u8)>, StoreError> {
    let io = |source| StoreError::File { path: path.to_owned(), source };
    let real = path.canonicalize().map_err(io)?;
    let file = OpenOptions::new().read(true).write(true).open(&real).map_err(io)?;
    let (format, keys) = read_header(&file, path, key)?;
    let lock = Lock::take(&file, wait).map_err(io)?;
    let lock = lock.ok_or_else(|| StoreError::InUse { path: path.to_owned() })?;
    if file.metadata().map_err(io)?.ino() != fs::metadata(&real).map_err(io)?.ino() {
        return Ok(None);
    }
    let has_log = format == FORMAT;
    let log = has_log.then(|| LockFile::at(&beside(&real, LOG), wait)).transpose().map_err(io)?;
    let log = log.map(|log| log.ok_or_else(|| StoreError::InUse { path: path.to_owned() })).transpose()?;
    let journal =
        log.as_ref().map_or_else(|| private().open(beside(&real, JOURNAL)), |log| log.file().try_clone());
    let journal = journal.map_err(io)?;
    let [pages, journal] = Blocks::open(format, [file, journal], &keys);
    // SQLite would take it for a new one.
    if pages.count().map_err(io)? == 0 {
        return Err(StoreError::damaged("it was cut off", "no page is left"));
    }
    sync_folder(&real).map_err(io)?;
    let state = vfs::State { pages, journal, has_log, _log_lock: log, _lock: Some(lock) };
    let db = super::vfs::connect(Arc::new(state))?;
    configure(&db, Duration::ZERO)?;
    Ok(Some((db, format)))
}

fn read_header(file: &File, path: &Path, key: &[u8; 32]) -> Result<(u8, Keys), StoreError> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0).map_err(|error| StoreError::damaged("its header", error))?;
    let format = header[MAGIC.len()];
    if format > FORMAT {
        return Err(StoreError::NewerSchema { known: FORMAT.into(), got: format.into() });
    }
    let keys = Keys::of(key, &header).ok_or_else(|| KeyError::Wrong.at(path))?;
    Ok((format, keys))
}

/// The files of a state for a snapshot, with the state file first.
pub(super) fn sources(file: File, path: &Path, key: &[u8; 32]) -> Result<Vec<Source>, StoreError> {
    let io = |source| StoreError::File { path: path.to_owned(), source };
    let (format, keys) = read_header(&file, path, key)?;
    let has_log = format == FORMAT;
    let beside = open_if_exists(&beside(path, if has_log { LOG } else { JOURNAL })).map_err(io)?;
    // Without a journal, the second one is never read.
    let [first, second] = [&file, beside.as_ref().unwrap_or(&file)].map(File::try_clone);
    let [pages, journal] = Blocks::open(format, [first.map_err(io)?, second.map_err(io)?], &keys);
    let state = Arc::new(vfs::State { pages, journal, has_log, _log_lock: None, _lock: None });
    let files = [("", Some(file)), (state.journal_ending(), beside)].into_iter();
    Ok(files.filter_map(|(ending, file)| Some((ending, file?, state.clone().open(ending)?))).collect())
}

/// Whether the file is an encrypted state. Only for one that SQLite has refused, so that this process holds no POSIX lock on it.
pub(super) fn is_encrypted(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| begins_with_magic(&file).unwrap_or(false))
}

pub(super) fn begins_with_magic(file: &File) -> io::Result<bool> {
    let mut begin = [0; MAGIC.len()];
    match file.read_exact_at(&mut begin, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| begin == *MAGIC),
    }
}

fn sync_folder(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

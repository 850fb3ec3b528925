//! A state file that is encrypted with a key from the app.
//!
//! The file is a header (`MAGIC`, a salt, a value that shows whether a key is the right one) and SQLite's pages, each sealed by itself
//! ([`blocks`]). Its rollback journal is sealed in the same way. Without the key one learns the size, and which pages change. A page that
//! was altered or moved is noticed when it is read. An older copy of the file, or of a page in its place, is not.

mod blocks;
#[cfg(test)]
mod tests;
mod vfs;

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use rustix::fs::{FlockOperation, flock};
use zeroize::Zeroizing;

use self::blocks::{BLOCK_BYTES, Blocks, HEADER_BYTES, Keys, MAGIC};
use super::{KeyError, Store, StoreError};

/// Ends the name of the journal. Not SQLite's own ending: a program without the key would take the journal for garbage, and empty it.
const JOURNAL: &str = "-undo";
/// Ends the name of the encrypted copy of a plain state, until it takes that one's place.
const UNFINISHED: &str = "-encrypting";
/// Pause before a file that is in use is tried again.
const PAUSE: Duration = Duration::from_millis(20);

impl Store {
    /// Like [`open`](Store::open), with everything in the file encrypted. `key` is random, and kept where the platform keeps secrets; a
    /// password is no key. Without it the state is lost.
    ///
    /// A plain state at `path` is converted; a crash leaves it plain or encrypted, and whole. Its plain bytes are overwritten, which does
    /// not reach backups, nor what a flash disk keeps.
    ///
    /// # Errors
    /// With another key than the file's, [`StoreError::key_error`] is [`KeyError::Wrong`], and the file is as it was.
    pub fn open_encrypted(path: &Path, key: &[u8; 32]) -> Result<Store, StoreError> {
        Store::open_encrypted_within(path, key, crate::limits::STATE_FILE_WAIT)
    }

    /// Like [`open_encrypted`](Store::open_encrypted), with another time to wait.
    pub fn open_encrypted_within(path: &Path, key: &[u8; 32], wait: Duration) -> Result<Store, StoreError> {
        let io = |source| StoreError::File { path: path.to_owned(), source };
        // SQLite looks first: to open and close a plain state here would drop the lock of a `Store` that this process has on it.
        match Store::open_within(path, wait) {
            Ok(plain) => convert(plain, path, key)?,
            Err(error) if error.key_error().is_some() => {}
            Err(error) => return Err(error),
        }
        let real = path.canonicalize().map_err(io)?;
        let file = OpenOptions::new().read(true).write(true).open(&real).map_err(io)?;
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, 0).map_err(|error| StoreError::damaged("its header", error))?;
        let keys = Keys::of(key, &header).ok_or_else(|| KeyError::Wrong.at(path))?;
        let lock = Lock::take(&file, wait).map_err(io)?;
        let lock = lock.ok_or_else(|| StoreError::InUse { path: path.to_owned() })?;
        let pages = Blocks::pages(file, &keys);
        // SQLite would take it for a new one.
        if pages.count().map_err(io)? == 0 {
            return Err(StoreError::damaged("it was cut off", "no page is left"));
        }
        let journal = private().open(beside(&real, JOURNAL)).map_err(io)?;
        sync_folder(&real).map_err(io)?;
        let db = vfs::connect(vfs::State { pages, journal: Blocks::journal(journal, &keys), _lock: lock })?;
        Store::prepare(db, Duration::ZERO)
    }
}

/// Whether the file is an encrypted state. Only for one that SQLite has refused, so that this process holds no POSIX lock on it.
pub(super) fn is_encrypted(path: &Path) -> bool {
    let mut begin = [0; MAGIC.len()];
    File::open(path).and_then(|mut file| file.read_exact(&mut begin)).is_ok() && begin == *MAGIC
}

/// Puts an encrypted copy in the place of a plain state.
fn convert(plain: Store, path: &Path, key: &[u8; 32]) -> Result<(), StoreError> {
    let page_bytes: u32 = plain.db.pragma_query_value(None, "page_size", |row| row.get(0))?;
    if page_bytes as usize != BLOCK_BYTES {
        plain.db.execute_batch(&format!("PRAGMA page_size = {BLOCK_BYTES}; VACUUM"))?;
    }
    replace(path, key).map_err(|source| StoreError::File { path: path.to_owned(), source })
}

fn replace(path: &Path, key: &[u8; 32]) -> io::Result<()> {
    let path = path.canonicalize()?;
    // Open to the end: closing it drops SQLite's lock.
    let old = OpenOptions::new().read(true).write(true).open(&path)?;
    let mut block = Zeroizing::new([0; BLOCK_BYTES]);
    old.read_exact_at(&mut *block, 0)?;
    if block.starts_with(MAGIC) {
        // Another process was first, and the lock is on the file that it has replaced.
        return Ok(());
    }
    let count = old.metadata()?.len() / BLOCK_BYTES as u64;
    let unfinished = beside(&path, UNFINISHED);
    let mut copy = || {
        let (header, keys) = Keys::new(key)?;
        let new = private().truncate(true).open(&unfinished)?;
        new.write_all_at(&header, 0)?;
        let new = Blocks::pages(new, &keys);
        for number in 0..count {
            old.read_exact_at(&mut *block, number * BLOCK_BYTES as u64)?;
            new.write(number, &block)?;
        }
        new.sync()?;
        // Nothing in it is needed: SQLite has rolled back what was unfinished.
        match fs::remove_file(beside(&path, "-journal")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::rename(&unfinished, &path)
    };
    copy().inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
    sync_folder(&path)?;
    // Under another name it is somebody's backup.
    if old.metadata()?.nlink() == 0 {
        let mut offsets = (0..count).map(|number| number * BLOCK_BYTES as u64);
        let wiped = offsets.try_for_each(|at| old.write_all_at(&[0; BLOCK_BYTES], at));
        if let Err(error) = wiped.and_then(|()| old.sync_data()) {
            tracing::warn!(%error, "the state is encrypted, but its plain bytes were not overwritten");
        }
    }
    Ok(())
}

/// Keeps everybody else off a file, in this process too.
struct Lock(File);

impl Lock {
    /// Nothing if somebody else has it for longer than `wait`.
    fn take(file: &File, wait: Duration) -> io::Result<Option<Lock>> {
        let begun = Instant::now();
        loop {
            match flock(file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Some(Lock(file.try_clone()?))),
                Err(rustix::io::Errno::WOULDBLOCK) if begun.elapsed() < wait => thread::sleep(PAUSE),
                Err(rustix::io::Errno::WOULDBLOCK) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a child that is being started has the descriptor.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options
}

fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn sync_folder(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

//! A state as it was at one moment, read without a lock while another process may be writing it.
//!
//! SQLite sees the files as a crash at that moment would have left them, and recovers from that. Its writes stay in memory. The writer only
//! appends to its log until a checkpoint, which changes the state file and starts the log over. Each read is followed by a check for
//! that, and fails from then on.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use rsqlite_vfs::{VfsError, VfsErrorCode, VfsResult};
use zeroize::Zeroizing;

use super::{
    Store, beside, configure, encrypted, migration,
    vfs::{self, Database, Part, failed},
};
use crate::model::{KeyError, StoreError};

/// Writes are kept in pieces of this size.
const CHUNK_BYTES: u64 = 1024;
/// The most that is kept for one file. An iOS extension has 24 MB in all.
const WRITTEN_BYTES_MAX: u64 = 4 << 20;
/// Writes that are further apart get different modification times.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// One file of a state: its ending for SQLite, the file, and its plain form.
pub(super) type Source = (&'static str, File, Box<dyn Part>);

/// What changes when a file is overwritten.
#[derive(PartialEq, Eq)]
enum Stamp {
    Modified(SystemTime, u64),
    /// Each log and journal begins with random bytes of its own.
    Header([u8; 32]),
}

impl Stamp {
    fn of(file: &File, ending: &str) -> io::Result<Stamp> {
        if ending.is_empty() {
            return file.metadata().and_then(|file| Ok(Stamp::Modified(file.modified()?, file.len())));
        }
        let mut header = [0; 32];
        file.read_at(&mut header, 0).map(|_| Stamp::Header(header))
    }
}

/// A file on disk, and the writes to it.
#[derive(Default)]
struct Overlay {
    source: Option<(Source, Stamp)>,
    /// How much of the source belongs to the snapshot.
    visible: u64,
    size: u64,
    chunks: BTreeMap<u64, Zeroizing<Vec<u8>>>,
}

/// The files of a snapshot.
#[derive(Default)]
pub(super) struct Snapshot {
    files: Mutex<BTreeMap<String, Overlay>>,
    is_read_only: AtomicBool,
    /// A read has failed because the writer had moved on.
    was_overtaken: AtomicBool,
}

impl Store {
    /// Opens a state for reading, also while another process has it open or is suspended with it. It takes no lock, and every write fails.
    /// Once that process changes the file, reads can fail with [`StoreError::InUse`].
    pub fn open_read_only(path: &Path, key: Option<&[u8; 32]>) -> Result<Store, StoreError> {
        let store = Store::open_scratch(path, key)?;
        store.snapshot.iter().for_each(|snapshot| snapshot.is_read_only.store(true, Relaxed));
        Ok(store)
    }

    /// Whether every write fails, because the state was opened for reading or its client is paused.
    pub fn is_read_only(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_read_only.load(Relaxed))
    }

    /// Like [`open_read_only`](Store::open_read_only), but writes succeed and are lost. Whatever is encrypted with this store must never
    /// be sent, because the real state would use the same key again.
    pub(crate) fn open_scratch(path: &Path, key: Option<&[u8; 32]>) -> Result<Store, StoreError> {
        let snapshot = Arc::new(Snapshot::of(path, key)?);
        let open = || {
            let mut db = vfs::connect(snapshot.clone())?;
            configure(&db, Duration::ZERO)?;
            // The log starts over before it takes much memory, and the cache would only repeat what was written.
            db.pragma_update(None, "wal_autocheckpoint", 128)?;
            db.pragma_update(None, "cache_size", 128)?;
            migration::run(&mut db).map(|()| db)
        };
        let mut store =
            Store::without_wal(open().map_err(|error| match snapshot.was_overtaken.load(Relaxed) {
                true => StoreError::InUse { path: path.to_owned() },
                false => error,
            })?);
        store.snapshot = Some(snapshot);
        Ok(store)
    }

    /// Whether a read has failed because another process has changed the file. A new snapshot may succeed.
    pub(crate) fn was_overtaken(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.was_overtaken.load(Relaxed))
    }
}

impl Snapshot {
    fn of(path: &Path, key: Option<&[u8; 32]>) -> Result<Snapshot, StoreError> {
        let io = |source| StoreError::File { path: path.to_owned(), source };
        let real = path.canonicalize().map_err(io)?;
        let file = File::open(&real).map_err(io)?;
        // Before the log is opened, so that a checkpoint in between is noticed.
        let mut first = Some(Stamp::of(&file, "").map_err(io)?);
        if let Some(Stamp::Modified(at, _)) = first {
            std::thread::sleep(CLOCK_TICK.saturating_sub(at.elapsed().unwrap_or_default()));
        }
        let sources = match (key, encrypted::begins_with_magic(&file).map_err(io)?) {
            (Some(key), true) => encrypted::sources(file, &real, key)?,
            (None, false) => plain_sources(file, &real).map_err(io)?,
            (None, true) => return Err(KeyError::Missing.at(path)),
            (Some(_), false) => return Err(KeyError::NotEncrypted.at(path)),
        };
        let snapshot = Snapshot::default();
        for source in sources {
            let stamp = first.take().map_or_else(|| Stamp::of(&source.1, source.0), Ok).map_err(io)?;
            let (ending, size) =
                (source.0, source.2.size().map_err(|error| io(io::Error::other(error.to_string())))?);
            let overlay =
                Overlay { source: Some((source, stamp)), visible: size, size, chunks: BTreeMap::new() };
            snapshot.files().insert(ending.into(), overlay);
        }
        Ok(snapshot)
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Overlay>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state file comes first.
fn plain_sources(state: File, path: &Path) -> io::Result<Vec<Source>> {
    let mut files = vec![("", state)];
    for ending in ["wal", "journal"] {
        files.extend(open_if_exists(&beside(path, &format!("-{ending}")))?.map(|file| (ending, file)));
    }
    files.into_iter().map(|(ending, file)| Ok((ending, file.try_clone()?, Box::new(file) as _))).collect()
}

pub(super) fn open_if_exists(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

impl Part for File {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize> {
        self.read_exact_at(into, offset).map(|()| into.len()).map_err(failed(VfsErrorCode::IoRead))
    }

    fn size(&self) -> VfsResult<u64> {
        Ok(self.metadata().map_err(failed(VfsErrorCode::IoStat))?.len())
    }
}

/// For each chunk that a range touches: its number, where the range is in it, and where it is in the range.
fn pieces(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let end = offset + length as u64;
    (offset / CHUNK_BYTES..end.div_ceil(CHUNK_BYTES)).map(move |number| {
        let (from, to) = (offset.max(number * CHUNK_BYTES), end.min((number + 1) * CHUNK_BYTES));
        (number, (from % CHUNK_BYTES) as usize, (from - offset) as usize..(to - offset) as usize)
    })
}

impl Overlay {
    /// Fills `into`, with zeros where the file has nothing.
    fn read(&mut self, into: &mut [u8], offset: u64, was_overtaken: &AtomicBool) -> VfsResult<()> {
        into.fill(0);
        let stored = self.visible.saturating_sub(offset).min(into.len() as u64) as usize;
        if let Some(((ending, file, part), stamp)) = self.source.as_mut().filter(|_| stored > 0)
            && pieces(offset, stored).any(|(number, ..)| !self.chunks.contains_key(&number))
        {
            let read = part.read(&mut into[..stored], offset);
            if Stamp::of(file, ending).map_err(failed(VfsErrorCode::IoStat))? != *stamp {
                was_overtaken.store(true, Relaxed);
                // Not `Busy`, which SQLite would retry for ten seconds while it recovers a log.
                return Err(VfsError::new(
                    VfsErrorCode::Locked,
                    "another process has changed the state".into(),
                ));
            }
            read?;
        }
        for (number, within, range) in pieces(offset, into.len()) {
            if let Some(chunk) = self.chunks.get(&number) {
                into[range.clone()].copy_from_slice(&chunk[within..][..range.len()]);
            }
        }
        Ok(())
    }

    fn write(&mut self, data: &[u8], offset: u64, was_overtaken: &AtomicBool) -> VfsResult<()> {
        for (number, within, range) in pieces(offset, data.len()) {
            if self.chunks.len() as u64 * CHUNK_BYTES >= WRITTEN_BYTES_MAX
                && !self.chunks.contains_key(&number)
            {
                return Err(VfsError::new(
                    VfsErrorCode::NoMemory,
                    "too much is written to a snapshot".into(),
                ));
            }
            let mut chunk = Zeroizing::new(vec![0; CHUNK_BYTES as usize]);
            if range.len() < chunk.len() {
                self.read(&mut chunk, number * CHUNK_BYTES, was_overtaken)?;
            }
            chunk[within..][..range.len()].copy_from_slice(&data[range]);
            self.chunks.insert(number, chunk);
        }
        self.size = self.size.max(offset + data.len() as u64);
        Ok(())
    }
}

impl Database for Snapshot {
    fn open(self: Arc<Self>, ending: &str) -> Option<Box<dyn Part>> {
        Some(Box::new(Opened { snapshot: self, ending: ending.into() }))
    }
}

struct Opened {
    snapshot: Arc<Snapshot>,
    ending: String,
}

impl Opened {
    fn with<T>(&self, work: impl FnOnce(&mut Overlay) -> T) -> T {
        work(self.snapshot.files().entry(self.ending.clone()).or_default())
    }
}

impl Part for Opened {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize> {
        let length = self.size()?.saturating_sub(offset).min(into.len() as u64) as usize;
        self.with(|file| file.read(&mut into[..length], offset, &self.snapshot.was_overtaken))
            .map(|()| length)
    }

    fn size(&self) -> VfsResult<u64> {
        Ok(self.with(|file| file.size))
    }

    fn write(&mut self, data: &[u8], offset: u64) -> VfsResult<()> {
        if self.snapshot.is_read_only.load(Relaxed) {
            return Err(vfs::read_only());
        }
        self.with(|file| file.write(data, offset, &self.snapshot.was_overtaken))
    }

    fn truncate(&mut self, size: u64) -> VfsResult<()> {
        self.with(|file| {
            (file.visible, file.size) = (file.visible.min(size), size);
            file.chunks.retain(|number, _| number * CHUNK_BYTES < size);
        });
        Ok(())
    }
}

//! Shows SQLite the plain form of an encrypted state and of its write-ahead log or, for older formats, its rollback journal.
//!
//! A crash can tear the block that is being written. In the log each frame is one block, so a torn block takes no other frame with it. It
//! reads as zeros, which SQLite treats as the end of the log. With a rollback journal SQLite is told that a block is a sector, which it expects to
//! lose as a whole. In both cases it restores a torn page without reading it.

use std::{
    collections::BTreeMap,
    ffi::c_int,
    fs, io,
    path::PathBuf,
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ring::rand::{SecureRandom, SystemRandom};
use rsqlite_vfs::{
    AccessMode, DeviceCharacteristics, LockLevel, OpenOptions, OpenRequest, OpenedFile, OsCallback,
    SQLiteIoMethods, SQLiteVfs, SectorSize, SyncOptions, VfsError, VfsErrorCode, VfsFile, VfsResult,
    VfsStore, register_vfs,
};
use rusqlite::{Connection, OpenFlags, ffi};

use super::{
    Lock,
    blocks::{BLOCK_BYTES, Block, Blocks, FRAME_BYTES, OVERHEAD_BYTES},
};
use crate::model::StoreError;

const NAME: &str = "concordat-encrypted";
/// SQLite's log begins with a header of 32 bytes. It is stored at the end of block 0, so that frame N is block N.
const LOG_SHIFT: u64 = FRAME_BYTES as u64 - 32;
/// What SQLite reads of a database before it has looked for a journal, for a first guess at the size of pages.
const FIRST_LOOK_BYTES: usize = 100;
const _: () = assert!(SectorSize::DEFAULT.bytes() as usize == BLOCK_BYTES);

/// The files of one state, open and locked.
pub(super) struct State {
    pub(super) pages: Blocks,
    pub(super) journal: Blocks,
    /// The path of `journal` if that is a write-ahead log.
    pub(super) log: Option<PathBuf>,
    pub(super) _lock: Lock,
}

impl Drop for State {
    fn drop(&mut self) {
        // A closed state is a single file. The lock is still held, and an empty log that stays does no harm.
        if let Some(log) = self.log.as_ref().filter(|_| self.journal.is_empty()) {
            _ = fs::remove_file(log);
        }
    }
}

/// By the names that SQLite knows them under, which are not paths.
fn states() -> MutexGuard<'static, BTreeMap<String, Arc<State>>> {
    static STATES: Mutex<BTreeMap<String, Arc<State>>> = Mutex::new(BTreeMap::new());
    STATES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The only connection to a state. The files are closed with it.
pub(super) fn connect(state: State) -> Result<Connection, StoreError> {
    let (name, flags) =
        (register(state), OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX);
    Ok(Connection::open_with_flags_and_vfs(&name, flags, NAME)
        .inspect_err(|_| drop(states().remove(&name)))?)
}

/// Copies a database into an empty state, in pages that have room for their encryption.
pub(super) fn export(db: &Connection, into: State) -> Result<(), StoreError> {
    db.pragma_update(None, "page_size", BLOCK_BYTES as u32)?;
    let mut reserved = OVERHEAD_BYTES as c_int;
    // SAFETY: the connection is open and only used by this thread, and this operation takes a pointer to an int, which it does not keep.
    // If it fails, `Blocks::write` refuses the copy.
    #[allow(unsafe_code)]
    unsafe {
        ffi::sqlite3_file_control(
            db.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_RESERVE_BYTES,
            (&raw mut reserved).cast(),
        );
    }
    let name = register(into);
    let copied = db.execute("VACUUM INTO ?1", [format!("file:{name}?vfs={NAME}")]);
    states().remove(&name);
    Ok(copied.map(drop)?)
}

/// Returns the name under which SQLite finds the state.
fn register(state: State) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    static REGISTERED: LazyLock<()> = LazyLock::new(|| {
        // SAFETY: the library's own callbacks are used, all that they share is behind a mutex, and this runs once and is never taken back.
        #[allow(unsafe_code)]
        let registration = unsafe { register_vfs::<Files, Files>(NAME, (), false) };
        if let Err(error) = registration {
            tracing::error!(%error, "SQLite cannot use encrypted states");
        }
    });
    LazyLock::force(&REGISTERED);
    let name = format!("state{}", NEXT.fetch_add(1, Ordering::Relaxed));
    states().insert(name.clone(), Arc::new(state));
    name
}

/// A state or its journal.
struct File {
    state: Arc<State>,
    is_journal: bool,
    /// The block of the journal that was written last. It is filled piece by piece, and a rollback needs it after a write that failed.
    last: Option<(u64, Block)>,
}

impl File {
    fn named(name: &str) -> Option<File> {
        let (of_state, ending) = name.split_once('-').unwrap_or((name, ""));
        let state = states().get(of_state)?.clone();
        let is_journal = ending == if state.log.is_some() { "wal" } else { "journal" };
        (is_journal || ending.is_empty()).then_some(File { state, is_journal, last: None })
    }

    fn is_log(&self) -> bool {
        self.is_journal && self.state.log.is_some()
    }

    /// Where in the blocks SQLite's file begins.
    fn shift(&self) -> u64 {
        if self.is_log() { LOG_SHIFT } else { 0 }
    }

    /// The block that `offset` is in, where in it, and how many of `length` bytes are in it.
    fn piece(&self, offset: u64, length: usize) -> (u64, usize, usize) {
        let (at, size) = (offset + self.shift(), self.blocks().size);
        let within = (at % size as u64) as usize;
        (at / size as u64, within, length.min(size - within))
    }

    fn blocks(&self) -> &Blocks {
        if self.is_journal { &self.state.journal } else { &self.state.pages }
    }

    fn count(&self) -> VfsResult<u64> {
        self.blocks().count().map_err(failed(VfsErrorCode::IoStat))
    }

    /// One that `may_be_torn` is then all zeros, where SQLite takes a journal to end.
    fn block(&self, number: u64, may_be_torn: bool) -> VfsResult<Block> {
        if let Some((_, block)) = self.last.as_ref().filter(|(last, _)| *last == number) {
            return Ok(block.clone());
        }
        match self.blocks().read(number).map_err(failed(VfsErrorCode::IoRead))? {
            Some(block) => Ok(block),
            None if may_be_torn => Ok(self.blocks().zeros()),
            None => Err(VfsError::new(VfsErrorCode::Corrupt, "a page was altered".into())),
        }
    }
}

fn failed(code: VfsErrorCode) -> impl Fn(io::Error) -> VfsError {
    move |error| {
        let code = if error.kind() == io::ErrorKind::StorageFull { VfsErrorCode::Full } else { code };
        VfsError::new(code, error.to_string().into())
    }
}

impl VfsFile for File {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize> {
        let may_be_torn = match self.is_journal {
            // Recovery reads whole frames and verifies their checksums. Later SQLite reads only the page, and trusts it.
            true => !self.is_log() || into.len() != BLOCK_BYTES,
            false => (offset, into.len()) == (0, FIRST_LOOK_BYTES),
        };
        let (count, mut done) = (self.count()?, 0);
        while done < into.len() {
            let (number, within, length) = self.piece(offset + done as u64, into.len() - done);
            if number >= count {
                break;
            }
            into[done..][..length].copy_from_slice(&self.block(number, may_be_torn)?[within..][..length]);
            done += length;
        }
        Ok(done)
    }

    fn write(&mut self, data: &[u8], offset: u64) -> VfsResult<()> {
        let (count, mut done) = (self.count()?, 0);
        // A hole would pass for a block that was altered.
        for number in count..self.piece(offset, 0).0 {
            self.blocks().write(number, &self.blocks().zeros()).map_err(failed(VfsErrorCode::IoWrite))?;
        }
        while done < data.len() {
            let (number, within, length) = self.piece(offset + done as u64, data.len() - done);
            let size = self.blocks().size;
            let is_stored = number < count || self.last.as_ref().is_some_and(|(last, _)| *last == number);
            let mut block = match length < size && is_stored {
                true => self.block(number, self.is_journal)?,
                false => self.blocks().zeros(),
            };
            block[within..][..length].copy_from_slice(&data[done..][..length]);
            // The header of a new frame waits for its page, which SQLite writes next.
            let waits = self.is_log() && number >= count && within + length < size;
            let written = if waits { Ok(()) } else { self.blocks().write(number, &block) };
            self.last = self.is_journal.then_some((number, block));
            written.map_err(failed(VfsErrorCode::IoWrite))?;
            done += length;
        }
        Ok(())
    }

    fn truncate(&mut self, size: u64) -> VfsResult<()> {
        self.last = None;
        let count = size.checked_sub(1).map_or(0, |last| self.piece(last, 0).0 + 1);
        self.blocks().truncate(count).map_err(failed(VfsErrorCode::IoTruncate))
    }

    fn size(&self) -> VfsResult<u64> {
        Ok((self.count()? * self.blocks().size as u64).saturating_sub(self.shift()))
    }

    fn device_characteristics(&self) -> DeviceCharacteristics {
        // No page or frame shares a sector with another, so SQLite need not pad its commits.
        match self.state.log {
            Some(_) => DeviceCharacteristics::POWERSAFE_OVERWRITE,
            None => DeviceCharacteristics::NONE,
        }
    }

    fn sync(&mut self, _: SyncOptions) -> VfsResult<()> {
        self.blocks().sync().map_err(failed(VfsErrorCode::IoSync))
    }

    // The state is locked for as long as it is open.
    fn lock(&mut self, _: LockLevel) -> VfsResult<()> {
        Ok(())
    }

    fn unlock(&mut self, _: LockLevel) -> VfsResult<()> {
        Ok(())
    }

    fn check_reserved_lock(&self) -> VfsResult<bool> {
        Ok(false)
    }
}

/// The open states and their journals. There are no temporary files: a `Store` has those in memory.
struct Files;

impl VfsStore for Files {
    type File = File;
    type AppData = ();

    fn open_file((): &(), request: OpenRequest<'_>) -> VfsResult<OpenedFile<File>> {
        let file = request.filename.and_then(|name| File::named(name.path()));
        let file = file.ok_or_else(|| VfsError::new(VfsErrorCode::CantOpen, "no part of a state".into()))?;
        Ok(OpenedFile { file, access: request.options.access() })
    }

    fn close_file((): &(), name: Option<&str>, file: File, _: OpenOptions) -> VfsResult<()> {
        if let Some(name) = name.filter(|_| !file.is_journal) {
            states().remove(name);
        }
        Ok(())
    }

    fn access((): &(), name: &str, _: AccessMode) -> VfsResult<bool> {
        File::named(name).map_or(Ok(false), |file| Ok(file.count()? > 0))
    }

    fn full_pathname((): &(), name: &str) -> VfsResult<String> {
        Ok(name.into())
    }

    fn delete_file((): &(), name: &str, _: bool) -> VfsResult<()> {
        let Some(file) = File::named(name).filter(|file| file.is_journal) else { return Ok(()) };
        if file.blocks().is_empty() {
            return Ok(());
        }
        file.blocks().truncate(0).and_then(|()| file.blocks().sync()).map_err(failed(VfsErrorCode::IoDelete))
    }
}

impl SQLiteIoMethods for Files {
    type Store = Files;
}

impl SQLiteVfs<Files> for Files {
    type Os = Files;

    fn os((): &()) -> &Files {
        &Files
    }
}

impl OsCallback for Files {
    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn random(&self, into: &mut [u8]) -> usize {
        SystemRandom::new().fill(into).map_or(0, |()| into.len())
    }

    fn epoch_timestamp_in_ms(&self) -> VfsResult<i64> {
        Ok(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64))
    }
}

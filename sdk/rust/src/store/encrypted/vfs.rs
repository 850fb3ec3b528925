//! Shows SQLite the plain form of an encrypted state and of its journal.
//!
//! A crash can tear the block that is being written. SQLite is told that a block is a sector, which it expects to lose as a whole: it
//! never writes to a sector of the journal that it relies on, and it restores a torn page from the journal without reading it.

use std::{
    collections::BTreeMap,
    ffi::c_int,
    io,
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ring::rand::{SecureRandom, SystemRandom};
use rsqlite_vfs::{
    AccessMode, LockLevel, OpenOptions, OpenRequest, OpenedFile, OsCallback, SQLiteIoMethods, SQLiteVfs,
    SectorSize, SyncOptions, VfsError, VfsErrorCode, VfsFile, VfsResult, VfsStore, register_vfs,
};
use rusqlite::{Connection, OpenFlags, ffi};
use zeroize::Zeroizing;

use super::{
    Lock,
    blocks::{BLOCK_BYTES, Block, Blocks, OVERHEAD_BYTES},
};
use crate::store::StoreError;

const NAME: &str = "concordat-encrypted";
const BLOCK: u64 = BLOCK_BYTES as u64;
/// What SQLite reads of a database before it has looked for a journal, for a first guess at the size of pages.
const FIRST_LOOK_BYTES: usize = 100;
const _: () = assert!(SectorSize::DEFAULT.bytes() as usize == BLOCK_BYTES);

/// The files of one state, open and locked.
pub(super) struct State {
    pub(super) pages: Blocks,
    pub(super) journal: Blocks,
    pub(super) _lock: Lock,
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
        let of_journal = name.strip_suffix("-journal");
        let state = states().get(of_journal.unwrap_or(name))?.clone();
        Some(File { state, is_journal: of_journal.is_some(), last: None })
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
            None if may_be_torn => Ok(zeros()),
            None => Err(VfsError::new(VfsErrorCode::Corrupt, "a page was altered".into())),
        }
    }
}

fn zeros() -> Block {
    Zeroizing::new([0; BLOCK_BYTES])
}

fn failed(code: VfsErrorCode) -> impl Fn(io::Error) -> VfsError {
    move |error| {
        let code = if error.kind() == io::ErrorKind::StorageFull { VfsErrorCode::Full } else { code };
        VfsError::new(code, error.to_string().into())
    }
}

/// The block that `offset` is in, where in it, and how many of `length` bytes are in it.
fn piece(offset: u64, length: usize) -> (u64, usize, usize) {
    let within = (offset % BLOCK) as usize;
    (offset / BLOCK, within, length.min(BLOCK_BYTES - within))
}

impl VfsFile for File {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize> {
        let may_be_torn = self.is_journal || (offset, into.len()) == (0, FIRST_LOOK_BYTES);
        let (count, mut done) = (self.count()?, 0);
        while done < into.len() {
            let (number, within, length) = piece(offset + done as u64, into.len() - done);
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
        for number in count..offset / BLOCK {
            self.blocks().write(number, &zeros()).map_err(failed(VfsErrorCode::IoWrite))?;
        }
        while done < data.len() {
            let (number, within, length) = piece(offset + done as u64, data.len() - done);
            let keeps_some = length < BLOCK_BYTES && number < count;
            let mut block = if keeps_some { self.block(number, self.is_journal)? } else { zeros() };
            block[within..][..length].copy_from_slice(&data[done..][..length]);
            let written = self.blocks().write(number, &block);
            self.last = self.is_journal.then_some((number, block));
            written.map_err(failed(VfsErrorCode::IoWrite))?;
            done += length;
        }
        Ok(())
    }

    fn truncate(&mut self, size: u64) -> VfsResult<()> {
        self.last = None;
        self.blocks().truncate(size.div_ceil(BLOCK)).map_err(failed(VfsErrorCode::IoTruncate))
    }

    fn size(&self) -> VfsResult<u64> {
        Ok(self.count()? * BLOCK)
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

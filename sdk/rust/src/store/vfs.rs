//! Lets SQLite open a database whose files this crate provides: an encrypted state, or a snapshot.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ring::rand::{SecureRandom, SystemRandom};
use rsqlite_vfs::{
    AccessMode, DeviceCharacteristics, LockLevel, OpenOptions, OpenRequest, OpenedFile, OsCallback,
    SQLiteIoMethods, SQLiteVfs, SyncOptions, VfsError, VfsErrorCode, VfsFile, VfsResult, VfsStore,
    register_vfs,
};
use rusqlite::{Connection, OpenFlags};

use crate::model::StoreError;

const NAME: &str = "concordat";

/// The files of one database.
pub(super) trait Database: Send + Sync {
    /// `ending` is `wal`, `journal`, or empty for the database itself.
    fn open(self: Arc<Self>, ending: &str) -> Option<Box<dyn Part>>;
}

/// One of these files. By default it can only be read.
pub(super) trait Part: Send {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize>;

    fn size(&self) -> VfsResult<u64>;

    fn write(&mut self, _data: &[u8], _offset: u64) -> VfsResult<()> {
        Err(read_only())
    }

    fn truncate(&mut self, _size: u64) -> VfsResult<()> {
        Err(read_only())
    }

    fn delete(&mut self) -> VfsResult<()> {
        self.truncate(0)
    }

    fn sync(&mut self) -> VfsResult<()> {
        Ok(())
    }

    fn device_characteristics(&self) -> DeviceCharacteristics {
        DeviceCharacteristics::POWERSAFE_OVERWRITE
    }
}

/// No disk causes this code, so [`StoreError`] can name the cause.
pub(super) fn read_only() -> VfsError {
    VfsError::new(VfsErrorCode::Auth, "the state is open for reading".into())
}

pub(super) fn failed(code: VfsErrorCode) -> impl Fn(io::Error) -> VfsError {
    move |error| {
        let code = if error.kind() == io::ErrorKind::StorageFull { VfsErrorCode::Full } else { code };
        VfsError::new(code, error.to_string().into())
    }
}

/// By the names that SQLite knows them under, which are not paths.
fn states() -> MutexGuard<'static, BTreeMap<String, Arc<dyn Database>>> {
    static STATES: Mutex<BTreeMap<String, Arc<dyn Database>>> = Mutex::new(BTreeMap::new());
    STATES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The only connection to a state. The files are closed with it.
pub(super) fn connect(state: Arc<dyn Database>) -> Result<Connection, StoreError> {
    let (name, flags) =
        (register(state), OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX);
    Ok(Connection::open_with_flags_and_vfs(&name, flags, NAME)
        .inspect_err(|_| drop(states().remove(&name)))?)
}

/// Returns the name under which SQLite finds the state.
fn register(state: Arc<dyn Database>) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    static REGISTERED: LazyLock<()> = LazyLock::new(|| {
        // SAFETY: the library's own callbacks are used, all that they share is behind a mutex, and this runs once and is never taken back.
        #[allow(unsafe_code)]
        let registration = unsafe { register_vfs::<Files, Files>(NAME, (), false) };
        if let Err(error) = registration {
            tracing::error!(%error, "SQLite cannot use encrypted states and snapshots");
        }
    });
    LazyLock::force(&REGISTERED);
    let name = format!("state{}", NEXT.fetch_add(1, Ordering::Relaxed));
    states().insert(name.clone(), state);
    name
}

struct File(Box<dyn Part>);

impl File {
    fn named(name: &str) -> Option<File> {
        let (of_state, ending) = name.split_once('-').unwrap_or((name, ""));
        let state = states().get(of_state)?.clone();
        state.open(ending).map(File)
    }
}

impl VfsFile for File {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize> {
        self.0.read(into, offset)
    }

    fn write(&mut self, data: &[u8], offset: u64) -> VfsResult<()> {
        self.0.write(data, offset)
    }

    fn truncate(&mut self, size: u64) -> VfsResult<()> {
        self.0.truncate(size)
    }

    fn size(&self) -> VfsResult<u64> {
        self.0.size()
    }

    fn device_characteristics(&self) -> DeviceCharacteristics {
        self.0.device_characteristics()
    }

    fn sync(&mut self, _: SyncOptions) -> VfsResult<()> {
        self.0.sync()
    }

    // An encrypted state is locked for as long as it is open, and a snapshot never.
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

    fn close_file((): &(), name: Option<&str>, _: File, _: OpenOptions) -> VfsResult<()> {
        // A journal's name is not among them.
        states().remove(name.unwrap_or_default());
        Ok(())
    }

    fn access((): &(), name: &str, _: AccessMode) -> VfsResult<bool> {
        File::named(name).map_or(Ok(false), |file| Ok(file.size()? > 0))
    }

    fn full_pathname((): &(), name: &str) -> VfsResult<String> {
        Ok(name.into())
    }

    fn delete_file((): &(), name: &str, _: bool) -> VfsResult<()> {
        File::named(name).filter(|_| name.contains('-')).map_or(Ok(()), |mut journal| journal.0.delete())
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

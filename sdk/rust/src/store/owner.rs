//! Notices that an open state is no longer this client's.
//!
//! Invariant: a transaction commits only while the state, its log and its lock file are the files at their paths, and no other program has
//! overwritten the state. A lock alone does not ensure that, because it stays with a file that is deleted or replaced. A client would then use
//! keys without storing that, or write into its successor's state. Once the check has failed, no transaction commits again.

use std::{
    ffi::{c_int, c_void},
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::SystemTime,
};

use ring::digest::{Digest, SHA256, digest};
use rusqlite::ffi;

use super::{Store, lock::LockFile};
use crate::model::StoreError;

/// The start of a state that is compared when its modification time changes. It has the header, and the roots of the groups' tables.
const SAMPLE_BYTES: u64 = 128 << 10;

/// How a client has lost its state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// The lock file is gone, so another client may be using the state and its log.
    Unlocked,
    /// The state has other contents, which the log does not fit.
    Overwritten,
    /// The state or its log was deleted, moved or replaced. The open files still belong together.
    Moved,
}

/// A path, and the open file that it led to.
pub(super) struct Name {
    path: PathBuf,
    id: (u64, u64),
}

impl Name {
    pub(super) fn of(path: PathBuf, file: &File) -> io::Result<Name> {
        file.metadata().map(|file| Name { path, id: (file.dev(), file.ino()) })
    }

    /// Other errors prove nothing: a process may have given up the right to search the folder.
    pub(super) fn is_gone(&self) -> bool {
        match fs::metadata(&self.path) {
            Ok(found) => (found.dev(), found.ino()) != self.id,
            Err(error) => matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle
            ),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

/// The state file after the last checkpoint. With a write-ahead log, nothing else writes to it.
struct Contents {
    modified: SystemTime,
    length: u64,
    sample: Digest,
}

/// The files of an open state.
pub(super) struct Owner {
    /// Closed after the database and before the lock file, because that drops this process's POSIX locks on it.
    file: File,
    state: Name,
    log: Option<Name>,
    lock: Option<LockFile>,
    contents: Mutex<Option<Contents>>,
    is_lost: AtomicBool,
}

impl Owner {
    /// Call it as soon as the state is locked. An encrypted one has no lock file.
    pub(super) fn of(path: &Path, lock: Option<LockFile>) -> Result<Owner, StoreError> {
        let open = || {
            let real = path.canonicalize()?;
            let file = File::open(&real)?;
            Name::of(real, &file).map(|state| (file, state))
        };
        let (file, state) = open().map_err(|source| StoreError::File { path: path.to_owned(), source })?;
        Ok(Owner {
            file,
            state,
            log: None,
            lock,
            contents: Mutex::new(None),
            is_lost: AtomicBool::new(false),
        })
    }

    /// Looks at the files.
    pub(super) fn find_loss(&self) -> Option<Loss> {
        let loss = if self.lock.as_ref().is_some_and(LockFile::is_gone) {
            Loss::Unlocked
        } else if self.is_overwritten().unwrap_or(false) {
            Loss::Overwritten
        } else if self.state.is_gone() || self.log.as_ref().is_some_and(Name::is_gone) {
            Loss::Moved
        } else {
            return None;
        };
        if !self.is_lost.swap(true, Relaxed) {
            tracing::error!(state = %self.state.path.display(), "the state was deleted or replaced; this client stores and sends nothing more");
        }
        Some(loss)
    }

    /// Whether an earlier check has failed.
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Relaxed)
    }

    pub(super) fn check(&self) -> bool {
        !self.is_lost() && self.find_loss().is_none()
    }

    /// After this client has written to the state file.
    pub(super) fn note_contents(&self) {
        *self.contents() =
            self.log.as_ref().and_then(|_| self.read_contents(&self.file.metadata().ok()?).ok());
    }

    fn is_overwritten(&self) -> io::Result<bool> {
        let mut contents = self.contents();
        let (Some(known), found) = (contents.as_mut(), self.file.metadata()?) else { return Ok(false) };
        if found.len() != known.length {
            return Ok(true);
        }
        if found.modified()? != known.modified {
            // `touch` and some network file systems change only the time.
            let found = self.read_contents(&found)?;
            if found.sample.as_ref() != known.sample.as_ref() {
                return Ok(true);
            }
            *known = found;
        }
        Ok(false)
    }

    fn read_contents(&self, found: &Metadata) -> io::Result<Contents> {
        let mut sample = vec![0; found.len().min(SAMPLE_BYTES) as usize];
        self.file.read_exact_at(&mut sample, 0)?;
        Ok(Contents { modified: found.modified()?, length: found.len(), sample: digest(&SHA256, &sample) })
    }

    fn contents(&self) -> MutexGuard<'_, Option<Contents>> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    /// Makes SQLite check `owner` in every commit, including those of single statements.
    pub(super) fn owned_by(mut self, mut owner: Owner) -> Result<Store, StoreError> {
        let io = |source| StoreError::File { path: owner.state.path.clone(), source };
        owner.log = self.wal.as_ref().map(|wal| wal.name()).transpose().map_err(io)?;
        owner.note_contents();
        let owner = Arc::as_ptr(self.owner.insert(Arc::new(owner)));
        // SAFETY: the connection is open. The store keeps the owner, never replaces it, and drops it after the connection.
        #[allow(unsafe_code)]
        unsafe {
            ffi::sqlite3_commit_hook(self.db.handle(), Some(refuses_commit), owner.cast_mut().cast());
        }
        Ok(self)
    }
}

extern "C" fn refuses_commit(owner: *mut c_void) -> c_int {
    // SAFETY: `owned_by` has passed a pointer to an owner that outlives the connection.
    #[allow(unsafe_code)]
    let owner = unsafe { &*owner.cast::<Owner>() };
    (!owner.check()).into()
}

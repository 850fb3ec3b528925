//! Locks that keep a second client off a state, in this process too.
//!
//! SQLite's own lock is not enough. It is a POSIX lock, which a process loses when it closes any descriptor of the file, as an app does when it
//! makes a backup. `flock` belongs to one descriptor.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, fchown},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rustix::fs::{FlockOperation, OFlags, flock};

use super::{beside, owner::Name};
use crate::model::StoreError;

/// Ends the name of a plain state's lock file.
const LOCK: &str = "-lock";
/// Pause before a file that is in use is tried again.
const PAUSE: Duration = Duration::from_millis(20);

/// An exclusive `flock` on a file.
pub(super) struct Lock(File);

impl Lock {
    /// `None` if the file stays locked for longer than `wait`.
    pub(super) fn take(file: &File, wait: Duration) -> io::Result<Option<Lock>> {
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

/// A locked file next to a state, which is deleted with this if it is empty: the lock file of a plain state, or the log of an encrypted one.
///
/// A plain state itself cannot take the `flock`: on BSD, Apple's systems and NFS it would conflict with SQLite's lock, which has to stay because
/// older clients know no other.
pub(super) struct LockFile {
    name: Name,
    lock: Lock,
}

impl LockFile {
    /// Locks the existing file `state`, however its path is spelled. Waits up to `wait` for another client.
    pub(super) fn take(state: &Path, wait: Duration) -> Result<LockFile, StoreError> {
        let real =
            state.canonicalize().map_err(|source| StoreError::File { path: state.to_owned(), source })?;
        let path = beside(&real, LOCK);
        let taken = LockFile::at(&path, wait).map_err(|source| StoreError::File { path, source })?;
        let taken = taken.ok_or_else(|| StoreError::InUse { path: state.to_owned() })?;
        // A file that root leaves behind in a crash must not lock out the state's owner. Other users cannot change the owner.
        if let (Ok(state), Ok(0)) = (fs::metadata(&real), taken.file().metadata().map(|file| file.len())) {
            let _ = fchown(taken.file(), Some(state.uid()), Some(state.gid()));
        }
        Ok(taken)
    }

    /// Locks the file at `path`, or a new one. `None` if it stays locked for longer than `wait`.
    pub(super) fn at(path: &Path, wait: Duration) -> io::Result<Option<LockFile>> {
        let Some(lock) = lock_current(path, wait)? else { return Ok(None) };
        Ok(Some(LockFile { name: Name::of(path.to_owned(), &lock.0)?, lock }))
    }

    pub(super) fn file(&self) -> &File {
        &self.lock.0
    }

    /// Whether the file was deleted or replaced, so that it keeps nobody out.
    pub(super) fn is_gone(&self) -> bool {
        self.name.is_gone()
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        // While it is still locked. A file with content is a log, or only happens to have the name of a lock file.
        if self.lock.0.metadata().is_ok_and(|file| file.len() == 0) && !self.is_gone() {
            let _ = fs::remove_file(self.name.path());
        }
    }
}

/// Locks the file that is at `path` when this returns. The previous holder deletes the one that a waiting client has opened.
fn lock_current(path: &Path, wait: Duration) -> io::Result<Option<Lock>> {
    let begun = Instant::now();
    loop {
        // Not through a symlink, because the file gets the owner of the state.
        let file = private().custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path)?;
        let Some(lock) = Lock::take(&file, wait.saturating_sub(begun.elapsed()))? else { return Ok(None) };
        match fs::metadata(path) {
            Ok(current) if current.ino() == file.metadata()?.ino() => return Ok(Some(lock)),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ if begun.elapsed() > wait.saturating_add(PAUSE) => return Ok(None),
            _ => {}
        }
    }
}

/// Opens a file, or creates it with access for its owner only.
pub(super) fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_only_has_the_name_of_the_lock_file_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let (state, other) = (folder.path().join("door"), folder.path().join("door-lock"));
        fs::write(&state, "a state").unwrap();
        drop(LockFile::take(&state, Duration::ZERO).unwrap());
        assert!(!other.exists());
        fs::write(&other, "another state").unwrap();
        drop(LockFile::take(&state, Duration::ZERO).unwrap());
        assert_eq!(fs::read(&other).unwrap(), b"another state");
    }
}

//! Room on the disk. Writes are refused while there is a reserve left, because a disk that is full in the middle of a write
//! needs a restart.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

use super::{
    error::StorageError,
    limits::{FREE_SPACE_CHECK_MS, REWRITE_MARGIN_BYTES},
    metrics,
};

/// Measures a disk.
pub trait FreeSpace: Send + Sync + 'static {
    /// Bytes that this process may still write.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// The file system under a directory.
pub struct FileSystem(pub PathBuf);

impl FreeSpace for FileSystem {
    fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(&self.0)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// Whether `bytes` can be written below `directory` without exhausting the disk. If it can not be measured, the write will tell.
pub(crate) fn has_room_for_copy(directory: &Path, bytes: u64) -> bool {
    FileSystem(directory.to_owned()).free_bytes().map_or(true, |free| free >= bytes + REWRITE_MARGIN_BYTES)
}

/// Remembers a measurement for a moment, so that asking costs nothing.
pub(crate) struct Room {
    disk: Arc<dyn FreeSpace>,
    reserve: u64,
    measured: Mutex<Option<(Instant, u64)>>,
}

impl Room {
    pub(crate) fn new(disk: Arc<dyn FreeSpace>, reserve: u64) -> Self {
        Room { disk, reserve, measured: Mutex::new(None) }
    }

    /// Fails with [`StorageError::DiskFull`] when less than the reserve is free.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        match self.free()? {
            free if free < self.reserve => Err(StorageError::DiskFull { free, reserve: self.reserve }),
            _ => Ok(()),
        }
    }

    /// Bytes that can be written before the disk counts as full.
    pub(crate) fn above_reserve(&self) -> Result<u64, StorageError> {
        Ok(self.free()?.saturating_sub(self.reserve))
    }

    /// Bytes free a moment ago.
    pub(crate) fn free(&self) -> Result<u64, StorageError> {
        let mut measured = self.measured.lock();
        if let Some((at, free)) = *measured
            && at.elapsed() < Duration::from_millis(FREE_SPACE_CHECK_MS)
        {
            return Ok(free);
        }
        let free = self.disk.free_bytes().map_err(|error| StorageError::Io {
            what: "measuring free disk space".into(),
            detail: error.to_string(),
        })?;
        ::metrics::gauge!(metrics::DISK_FREE_BYTES).set(free as f64);
        *measured = Some((Instant::now(), free));
        Ok(free)
    }
}

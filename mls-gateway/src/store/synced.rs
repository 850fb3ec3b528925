//! Evidence of what was synced, in a small file beside the database.
//!
//! A power failure may take any part of what was written since the last sync, also one in the middle. So the database goes on with what is
//! whole up to the first gap. That alone can not tell such a gap from damage to what was synced, and perhaps answered for: the number of the
//! last synced change can. The file itself is not synced each time. After a power failure it may lag, and then proves less.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

use parking_lot::Mutex;

const FILE: &str = "synced";

/// The number of the last change that is known to be synced.
pub(super) struct SyncedMark {
    file: File,
    newest: Mutex<u64>,
}

impl SyncedMark {
    /// Reads what is there; 0 if nothing is, as in a new storage and in one of an older version.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE);
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = [0; 16];
        let newest = match file.read_exact_at(&mut bytes, 0) {
            // Written twice, so that half a write proves nothing.
            Ok(()) if bytes[..8] == bytes[8..] => u64::from_be_bytes(*bytes.first_chunk().unwrap_or(&[0; 8])),
            Ok(()) => 0,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            Err(error) => return Err(error),
        };
        Ok(Self { file, newest: Mutex::new(newest) })
    }

    /// The number.
    pub(super) fn newest(&self) -> u64 {
        *self.newest.lock()
    }

    /// A sync that covers everything up to `number` has returned.
    pub(super) fn record(&self, number: u64) -> io::Result<()> {
        let mut newest = self.newest.lock();
        if number > *newest {
            *newest = number;
            self.file.write_all_at(&[number.to_be_bytes(), number.to_be_bytes()].concat(), 0)?;
        }
        Ok(())
    }
}

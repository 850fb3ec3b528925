//! Shows SQLite the plain form of an encrypted state and of its write-ahead log or, for older formats, its rollback journal.
//!
//! A crash can tear the block that is being written. In the log each frame is one block, so a torn block takes no other frame with it. It
//! reads as zeros, which SQLite treats as the end of the log. With a rollback journal SQLite is told that a block is a sector, which it expects to
//! lose as a whole. In both cases it restores a torn page without reading it.

use std::{ffi::c_int, sync::Arc};

use rsqlite_vfs::{DeviceCharacteristics, SectorSize, VfsError, VfsErrorCode, VfsResult};
use rusqlite::ffi;

use super::{
    Lock, LockFile,
    blocks::{BLOCK_BYTES, Block, Blocks, FRAME_BYTES, OVERHEAD_BYTES},
};
use crate::{
    model::StoreError,
    store::vfs::{Database, Part, connect, failed},
};

/// SQLite's log begins with a header of 32 bytes. It is stored at the end of block 0, so that frame N is block N.
const LOG_SHIFT: u64 = FRAME_BYTES as u64 - 32;
/// What SQLite reads of a database before it has looked for a journal, for a first guess at the size of pages.
const FIRST_LOOK_BYTES: usize = 100;
const _: () = assert!(SectorSize::DEFAULT.bytes() as usize == BLOCK_BYTES);

/// The open files of one state.
pub(super) struct State {
    pub(super) pages: Blocks,
    pub(super) journal: Blocks,
    /// Whether `journal` is a write-ahead log.
    pub(super) has_log: bool,
    /// Keeps a state that replaces this one from sharing its log. A closed state is a single file, because this deletes an empty log.
    pub(super) _log_lock: Option<LockFile>,
    /// `None` for a snapshot, which only reads.
    pub(super) _lock: Option<Lock>,
}

impl State {
    pub(super) fn journal_ending(&self) -> &'static str {
        if self.has_log { "wal" } else { "journal" }
    }
}

/// Writes the first page of an empty state, which makes SQLite leave room for the encryption in all pages.
pub(super) fn initialize(state: State) -> Result<(), StoreError> {
    let db = connect(Arc::new(state))?;
    db.pragma_update(None, "page_size", BLOCK_BYTES as u32)?;
    let mut reserved = OVERHEAD_BYTES as c_int;
    // SAFETY: the connection is open and only used by this thread, and this operation takes a pointer to an int, which it does not keep.
    // If it fails, `Blocks::write` refuses the page.
    #[allow(unsafe_code)]
    unsafe {
        ffi::sqlite3_file_control(
            db.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_RESERVE_BYTES,
            (&raw mut reserved).cast(),
        );
    }
    Ok(db.pragma_update(None, "user_version", 0)?)
}

/// A state or its journal.
struct File {
    state: Arc<State>,
    is_journal: bool,
    /// The block of the journal that was written last. It is filled piece by piece, and a rollback needs it after a write that failed.
    last: Option<(u64, Block)>,
}

impl Database for State {
    fn open(self: Arc<Self>, ending: &str) -> Option<Box<dyn Part>> {
        let is_journal = ending == self.journal_ending();
        (is_journal || ending.is_empty()).then(|| Box::new(File { state: self, is_journal, last: None }) as _)
    }
}

impl File {
    fn is_log(&self) -> bool {
        self.is_journal && self.state.has_log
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

impl Part for File {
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
        match self.state.has_log {
            true => DeviceCharacteristics::POWERSAFE_OVERWRITE,
            false => DeviceCharacteristics::NONE,
        }
    }

    fn sync(&mut self) -> VfsResult<()> {
        self.blocks().sync().map_err(failed(VfsErrorCode::IoSync))
    }

    fn delete(&mut self) -> VfsResult<()> {
        if self.blocks().is_empty() {
            return Ok(());
        }
        self.blocks().truncate(0).and_then(|()| self.blocks().sync()).map_err(failed(VfsErrorCode::IoDelete))
    }
}

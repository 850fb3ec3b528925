//! What the storage keeps because of revocations and deletions: the restrictions, and whether deleted bytes are still in its files.

use group_log::account::Restriction;
use rocksdb::{BottommostLevelCompaction, CompactOptions, WriteBatch};

use super::{Store, StoreError};

/// A restriction, by the digest of its person. Alone: the number up to which they are here.
pub(super) const RESTRICTION: u8 = b'x';
/// A group was deleted since the files were last rewritten.
pub(super) const UNSCRUBBED: &[u8] = b"\0unscrubbed";

impl Store {
    /// The restrictions, and the number up to which they are complete. Blocks.
    pub(crate) fn restrictions(&self) -> Result<(Vec<Restriction>, u64), StoreError> {
        let (mut all, mut last) = (Vec::new(), 0);
        for row in self.scan(&[RESTRICTION], &[RESTRICTION]) {
            match row? {
                (key, value) if key.len() == 1 => {
                    last = value.first_chunk().copied().map_or(0, u64::from_be_bytes)
                }
                (_, value) => all.push(Restriction::decode(&value)?),
            }
        }
        Ok((all, last))
    }

    /// Durable when it returns. Blocks.
    pub(crate) fn put_restrictions(
        &self,
        newer: &[Restriction],
        last: Option<u64>,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        for restriction in newer {
            batch.put([&[RESTRICTION][..], &restriction.person].concat(), restriction.encode());
        }
        if let Some(last) = last {
            batch.put([RESTRICTION], last.to_be_bytes());
        }
        self.write(batch).and_then(|()| self.sync())
    }

    /// Rewrites the files if a group or a person was deleted since that was last done. Blocks.
    pub(crate) fn scrub(&self) -> Result<(), StoreError> {
        self.scrub_range(super::directory::UNSCRUBBED, Some(super::directory::DIRECTORY))?;
        self.scrub_range(UNSCRUBBED, None)
    }

    /// Rewrites the files with one kind of rows, or all, if there is a mark under this key.
    fn scrub_range(&self, key: &[u8], kind: Option<u8>) -> Result<(), StoreError> {
        let Some(mark) = self.get(key)? else { return Ok(()) };
        self.written(self.db.flush())?;
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_opt(kind.map(|kind| [kind]), kind.map(|kind| [kind + 1]), &options);
        // Unless another one was deleted meanwhile.
        if self.get(key)? == Some(mark) { self.written(self.db.delete(key)) } else { Ok(()) }
    }
}

//! What the storage keeps because of revocations and deletions: the restrictions, and whether deleted bytes are still in its files.

use group_log::account::Restriction;
use rocksdb::{BottommostLevelCompaction, CompactOptions, WriteBatch};

use super::{Store, StoreError, directory::DIRECTORY};

/// A restriction, by the digest of its person. Alone: the number up to which they are here, followed by one more byte if the copy has
/// never been complete. Older versions ignore that byte.
pub(super) const RESTRICTION: u8 = b'x';
/// The same for the restrictions that neighbours have relayed.
pub(super) const RELAYED: u8 = b'X';
/// The value under [`RESTRICTION`] alone, before any restriction is known.
pub(super) const NONE_KNOWN: [u8; 9] = [0; 9];
/// A group was deleted since the files were last rewritten.
pub(super) const UNSCRUBBED: &[u8] = b"\0unscrubbed";

/// The number up to which a copy has the restrictions, and whether it has ever had all.
type Mark = (u64, bool);

impl Store {
    /// The restrictions, the number up to which they are here, and whether they have ever been complete. Blocks.
    pub(crate) fn restrictions(&self) -> Result<(Vec<Restriction>, u64, bool), StoreError> {
        // Older versions wrote no number in a cluster without revocations. Only a site's copy of the directory proves that a node
        // has sent that empty list. Groups can come through a neighbour, and `--cluster-id` binds a storage without any contact.
        if self.get(&[RESTRICTION])?.is_none() && self.get(&[DIRECTORY])?.is_none() {
            self.put_restrictions(&[], Some((0, false)))?;
        }
        let (all, mark) = self.read_restrictions(RESTRICTION)?;
        let (last, is_complete) = mark.unwrap_or((0, true));
        Ok((all, last, is_complete))
    }

    /// The restrictions that neighbours have relayed, and the number up to which they are here. Blocks.
    pub(crate) fn relayed_restrictions(&self) -> Result<Option<(Vec<Restriction>, u64)>, StoreError> {
        let (all, mark) = self.read_restrictions(RELAYED)?;
        Ok(mark.map(|(last, _)| (all, last)))
    }

    fn read_restrictions(&self, kind: u8) -> Result<(Vec<Restriction>, Option<Mark>), StoreError> {
        let (mut all, mut mark) = (Vec::new(), None);
        for row in self.scan(&[kind], &[kind]) {
            match row? {
                (key, value) if key.len() == 1 => {
                    mark =
                        Some((value.first_chunk().copied().map_or(0, u64::from_be_bytes), value.len() == 8))
                }
                (_, value) => all.push(Restriction::decode(&value)?),
            }
        }
        Ok((all, mark))
    }

    /// Durable when it returns. Blocks.
    pub(crate) fn put_restrictions(
        &self,
        newer: &[Restriction],
        mark: Option<Mark>,
    ) -> Result<(), StoreError> {
        self.write_restrictions(RESTRICTION, newer, mark)
    }

    /// Durable when it returns. Blocks.
    pub(crate) fn put_relayed_restrictions(
        &self,
        newer: &[Restriction],
        last: Option<u64>,
    ) -> Result<(), StoreError> {
        self.write_restrictions(RELAYED, newer, last.map(|last| (last, true)))
    }

    /// Durable when it returns. Blocks.
    pub(crate) fn drop_relayed_restrictions(&self) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        batch.delete_range([RELAYED], [RELAYED + 1]);
        self.write(batch).and_then(|()| self.sync())
    }

    fn write_restrictions(
        &self,
        kind: u8,
        newer: &[Restriction],
        mark: Option<Mark>,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        for restriction in newer {
            batch.put([&[kind][..], &restriction.person].concat(), restriction.encode());
        }
        if let Some((last, is_complete)) = mark {
            let suffix: &[u8] = if is_complete { &[] } else { &[0] };
            batch.put([kind], [&last.to_be_bytes()[..], suffix].concat());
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

//! Checksums of ranges of a shard's applied log, by which replicas are compared.

use std::{collections::BTreeMap, ops::Range, time::Instant};

use parking_lot::Mutex;

use super::{cache::ShardLog, codec::encode_entry_head};
use crate::storage::{error::StorageError, limits::REPLICATION_READ_BYTES};

/// The digests of this many entries are kept as one.
const CHUNK_ENTRIES: u64 = 256;

/// What is known of a range of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Digest {
    /// The sum of the entries' checksums. Each covers the entry's log id and its content.
    Complete(u64),
    /// The deadline has passed. Another call continues.
    Unfinished,
    /// The log does not have all of the range.
    Missing,
}

/// Applied entries never change, so each whole chunk is read only once.
#[derive(Default)]
pub(crate) struct Digests(Mutex<BTreeMap<u64, u64>>);

impl Digests {
    /// All of `range` must be applied. Blocks while it reads.
    pub(crate) fn of(
        &self,
        log: &ShardLog,
        range: Range<u64>,
        deadline: Instant,
    ) -> Result<Digest, StorageError> {
        let first = log.bounds().0.map_or(0, |purged| purged.index + 1);
        let mut chunks = self.0.lock();
        *chunks = chunks.split_off(&first);
        let (mut sum, mut start) = (0_u64, range.start);
        while start < range.end {
            let end = (start + 1).next_multiple_of(CHUNK_ENTRIES).min(range.end);
            let is_whole = end - start == CHUNK_ENTRIES;
            let known = chunks.get(&start).copied().filter(|_| is_whole);
            if is_whole && known.is_none() && Instant::now() > deadline {
                return Ok(Digest::Unfinished);
            }
            let part = match known {
                Some(known) => Some(known),
                None => read(log, start..end)?,
            };
            let Some(part) = part else { return Ok(Digest::Missing) };
            if is_whole {
                chunks.insert(start, part);
            }
            (sum, start) = (sum.wrapping_add(part), end);
        }
        Ok(Digest::Complete(sum))
    }
}

fn read(log: &ShardLog, mut range: Range<u64>) -> Result<Option<u64>, StorageError> {
    let (mut sum, mut head) = (0, Vec::new());
    while !range.is_empty() {
        let entries = log.read(range.clone(), REPLICATION_READ_BYTES)?;
        if entries.first().is_none_or(|first| first.log_id.index != range.start) {
            return Ok(None);
        }
        for entry in &entries {
            head.clear();
            let command = encode_entry_head(entry, &mut head);
            let mut checksum = crc32fast::Hasher::new();
            checksum.update(&head);
            checksum.update(command.map_or(&[], |command| &command[..]));
            sum += u64::from(checksum.finalize());
        }
        range.start += entries.len() as u64;
    }
    Ok(Some(sum))
}

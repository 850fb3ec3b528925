//! The entries of an MLS group that retention has passed, but that are still needed to rebuild a ratchet tree: a checkpoint, and the
//! commits since. They are no longer part of the log, and go as soon as no commit in the log builds on them.
//!
//! Invariant: the tree after every commit in the log that is not void can be rebuilt, and no other payload before the start of the log
//! is kept.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{EntryKind, Head};

use super::{
    batch::Batch, epochs, groups::record_row, keys::RowKey, payload::Payloads, place::PayloadRef,
    reader::ShardReader,
};
use crate::storage::{error::StorageError, limits::PAGE_ENTRIES};

/// The entries up to `upto` that later commits build on. A basis grows by one commit at a time until the next checkpoint, so that of the
/// first commit after `upto` has them all. A later void returns to that commit at the earliest.
pub(super) fn needed(
    batch: &Batch<'_>,
    group: &[u8],
    head: &Head,
    upto: u64,
) -> Result<BTreeSet<u64>, StorageError> {
    let stored = |seq| -> Result<_, StorageError> {
        Ok(record_row(batch, group, seq)?.filter(|row| {
            matches!(row.record.kind, EntryKind::Create | EntryKind::Commit)
                && matches!(row.place, PayloadRef::Submission { .. })
        }))
    };
    let next_commit = epochs::commit_after(batch, group, head, upto)?.map(|commit| commit.seq);
    let seq = next_commit.unwrap_or(head.group_info_seq);
    let mut needed = BTreeSet::new();
    let Some(row) = stored(seq)? else { return Ok(needed) };
    let attachments = Payloads::new(&batch.rows).payload(group, seq, row.place)?.attachments;
    for &seq in attachments.iter().flat_map(|of| &of.basis).take(PAGE_ENTRIES) {
        if seq <= upto && stored(seq)?.is_some() {
            needed.insert(seq);
        }
    }
    Ok(needed)
}

pub(super) fn load(batch: &Batch<'_>, group: &[u8]) -> Result<BTreeSet<u64>, StorageError> {
    let row = batch.get(&RowKey::Spared { group })?.unwrap_or_default();
    match row.as_chunks() {
        (numbers, []) => Ok(numbers.iter().copied().map(u64::from_be_bytes).collect()),
        _ => Err(batch.rows.bad_row("the entries that retention has spared", "it is truncated")),
    }
}

pub(super) fn store(batch: &mut Batch<'_>, group: &Bytes, spared: &BTreeSet<u64>) {
    let key = RowKey::Spared { group };
    if spared.is_empty() {
        batch.delete(&key);
    } else {
        batch.put(&key, spared.iter().flat_map(|seq| seq.to_be_bytes()).collect::<Vec<u8>>());
    }
}

impl ShardReader {
    /// Whether an entry before the start of the log is still stored.
    pub(crate) fn is_spared(&self, group: &[u8], seq: u64) -> Result<bool, StorageError> {
        Ok(load(&Batch::new(&self.state)?, group)?.contains(&seq))
    }
}

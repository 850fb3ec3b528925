//! The queue of one group: the branch entries that the log does not record yet, in the order of their arrival.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::log::v1 as pb;
use group_log::{EntryId, GroupId, fork::BranchEntry};
use prost::Message;
use rocksdb::WriteBatch;

use super::{
    ARRIVAL, BRANCH, BRANCH_LEAVES, GroupRows, QUEUE, RECORDED, SENT, Store, StoreError, named, numbered,
    prefix,
};
use crate::store::Leaves;

/// An entry in the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queued {
    /// Counts from 1.
    pub arrival: u64,
    pub id: EntryId,
    /// When it arrived, in milliseconds since 1970; 0 if that is not known.
    pub at_ms: u64,
    pub entry: BranchEntry,
}

/// An entry that has left the queue, because the log records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dequeued {
    pub arrival: u64,
    pub id: EntryId,
    /// [`BranchEntry::size`].
    pub size: u64,
}

impl Queued {
    fn put(&self, batch: &mut WriteBatch, group: &GroupId) {
        let mut row = [&self.id.0[..], &self.at_ms.to_be_bytes()].concat();
        row.extend(pb::BranchEntry::from(self.entry.clone()).encode_to_vec());
        batch.put(numbered(QUEUE, group, self.arrival), row);
        let index = [self.arrival, self.entry.size() as u64].map(u64::to_be_bytes);
        batch.put(named(ARRIVAL, group, &self.id.0), index.as_flattened());
    }

    pub(super) fn decode(arrival: u64, row: Bytes) -> Result<Self, StoreError> {
        let (id, rest) = row.split_first_chunk().ok_or_else(cut_off)?;
        let (at_ms, entry) = rest.split_first_chunk().ok_or_else(cut_off)?;
        Ok(Self {
            arrival,
            id: EntryId(*id),
            at_ms: u64::from_be_bytes(*at_ms),
            entry: decode_entry(row.slice_ref(entry))?,
        })
    }
}

fn cut_off() -> StoreError {
    StoreError::damaged("the branches", "it is truncated")
}

fn decode_entry(bytes: Bytes) -> Result<BranchEntry, StoreError> {
    let entry = pb::BranchEntry::decode(bytes).map_err(|error| StoreError::damaged("the branches", error))?;
    BranchEntry::try_from(entry).map_err(|error| StoreError::damaged("the branches", error))
}

fn last_number(bytes: &[u8]) -> Result<u64, StoreError> {
    Ok(u64::from_be_bytes(*bytes.last_chunk().ok_or_else(cut_off)?))
}

impl GroupRows {
    /// Adds an entry to the queue, and for a commit the leaves after it.
    pub(crate) fn enqueue(&self, queued: &Queued, leaves: Option<&Leaves>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        queued.put(&mut batch, &self.group);
        if let Some(leaves) = leaves {
            batch.put(named(BRANCH_LEAVES, &self.group, &queued.id.0), leaves.encode());
        }
        self.store.write(batch)
    }

    /// The arrival number of an entry in the queue.
    pub(crate) fn arrival(&self, id: &EntryId) -> Result<Option<u64>, StoreError> {
        Ok(self.indexed(id)?.map(|found| found.arrival))
    }

    fn indexed(&self, id: &EntryId) -> Result<Option<Dequeued>, StoreError> {
        let Some(row) = self.store.get(&named(ARRIVAL, &self.group, &id.0))? else { return Ok(None) };
        let arrival = u64::from_be_bytes(*row.first_chunk().ok_or_else(cut_off)?);
        Ok(Some(Dequeued { arrival, id: *id, size: last_number(&row)? }))
    }

    /// An entry in the queue.
    pub(crate) fn queued(&self, id: &EntryId) -> Result<Option<BranchEntry>, StoreError> {
        let Some(arrival) = self.arrival(id)? else { return Ok(None) };
        let row = self.store.get(&numbered(QUEUE, &self.group, arrival))?;
        row.map(|row| Ok(Queued::decode(arrival, row.into())?.entry)).transpose()
    }

    /// The queue from an arrival number on, as it is now.
    pub(crate) fn queue(&self, from: u64) -> impl Iterator<Item = Result<Queued, StoreError>> + '_ {
        let rows = self.store.scan(&prefix(QUEUE, &self.group), &numbered(QUEUE, &self.group, from));
        rows.map(|row| row.and_then(|(key, row)| Queued::decode(last_number(&key)?, row.into())))
    }

    /// Takes those of these entries that are in the queue out of it.
    pub(super) fn dequeue<'a>(
        &self,
        batch: &mut WriteBatch,
        ids: impl Iterator<Item = &'a EntryId>,
    ) -> Result<Vec<Dequeued>, StoreError> {
        let found = ids.filter_map(|id| self.indexed(id).transpose()).collect::<Result<Vec<_>, _>>()?;
        for Dequeued { arrival, id, .. } in &found {
            batch.delete(numbered(QUEUE, &self.group, *arrival));
            batch.delete(named(ARRIVAL, &self.group, &id.0));
        }
        Ok(found)
    }

    /// The arrival number below which the cluster has answered for every entry.
    pub(crate) fn sent(&self) -> Result<u64, StoreError> {
        self.store.get(&prefix(SENT, &self.group))?.map_or(Ok(0), |row| last_number(&row))
    }

    /// Needs no sync: if it is lost, entries are reported twice.
    pub(crate) fn set_sent(&self, arrival: u64) -> Result<(), StoreError> {
        self.store.put(&prefix(SENT, &self.group), &arrival.to_be_bytes())
    }
}

impl Store {
    /// Moves the branches of format 2 into queues, one group at a time. Their order of arrival was not stored: parents come before children.
    pub(super) fn queue_old_branches(&self) -> Result<(), StoreError> {
        while let Some((key, _)) = self.scan(&[BRANCH], &[BRANCH]).next().transpose()? {
            let (group, mut batch) = (super::group_of(&key)?, WriteBatch::default());
            let (rows, mut entries) = (prefix(BRANCH, &group), BTreeMap::new());
            for row in self.scan(&rows, &rows) {
                let (key, row) = row?;
                batch.delete(key);
                let entry = decode_entry(row.into())?;
                let id = entry.id();
                if self.get(&named(RECORDED, &group, &id.0))?.is_none() {
                    entries.insert(id, entry);
                }
            }
            let depth = |entry: &BranchEntry| {
                std::iter::successors(Some(entry), |entry| entries.get(&entry.parent.into())).count()
            };
            let mut ordered: Vec<_> = entries.iter().collect();
            ordered.sort_by_cached_key(|(_, entry)| (depth(entry), entry.is_commit()));
            for (arrival, (id, entry)) in (1..).zip(ordered) {
                Queued { arrival, id: *id, at_ms: 0, entry: entry.clone() }.put(&mut batch, &group);
            }
            self.write(batch).and_then(|()| self.sync())?;
        }
        Ok(())
    }
}

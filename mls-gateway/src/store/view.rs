//! The rows of one group: the log as the rules read it, and the branches.

use std::{collections::BTreeMap, sync::Arc};

use concordat_proto::{convert, log::v1 as pb, relay::v1::FetchLogResponse};
use group_log::{
    ClientId, CommitRef, Content, EntryId, EntryKind, GroupId, Head, Record, StateId, View,
    fork::{
        BranchEntry, Candidate, ForkChange, ForkState, ForkView, LeafId, LogEntry, PrunedEntry, Recorded,
        follow, follow_pruned,
    },
};
use prost::Message;
use rocksdb::WriteBatch;

use super::{
    BRANCH_LEAVES, COMMIT, Dequeued, ENTRY, FORK, GROUP, HEAD, LEAVES, MEMBER, OF_A_GROUP, Promise, RECENT,
    RECORD, RECORDED, Store, StoreError, end_of, named, numbered, prefix,
};
use crate::store::Leaves;

/// One group in the storage. Reads what was written last, durable or not.
#[derive(Clone)]
pub struct GroupRows {
    pub(super) store: Arc<Store>,
    pub(super) group: GroupId,
}

/// An entry of the log as it is stored: as it came, with the entries that it names if it is a Side or a Late.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredEntry {
    pub entry: pb::Entry,
    /// What it names.
    pub bodies: Vec<pb::BranchEntry>,
}

impl GroupRows {
    pub fn new(store: Arc<Store>, group: GroupId) -> Self {
        Self { store, group }
    }

    pub(crate) fn id(&self) -> &GroupId {
        &self.group
    }

    /// The storage that they are in.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// What was promised, if the group is known.
    pub fn promise(&self) -> Result<Option<Promise>, StoreError> {
        let row = self.store.get(&prefix(GROUP, &self.group))?;
        row.map(|row| Promise::decode(&row)).transpose()
    }

    /// Notes a promise. It binds once it is synced.
    pub fn set_promise(&self, promise: &Promise) -> Result<(), StoreError> {
        self.store.put(&prefix(GROUP, &self.group), &promise.encode())
    }

    /// Forgets the group, at once and with everything. Where the disk fails before the next sync, it may be there again.
    pub(crate) fn delete_all(&self) -> Result<(), StoreError> {
        self.store.write(self.deletion())
    }

    /// Forgets the group, and its bytes leave the files with the next [`Store::scrub`].
    pub(crate) fn erase(&self) -> Result<(), StoreError> {
        let mut batch = self.deletion();
        batch.put(super::erasure::UNSCRUBBED, self.store.db.latest_sequence_number().to_be_bytes());
        self.store.write(batch)
    }

    fn deletion(&self) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for kind in OF_A_GROUP {
            let prefix = self.prefix(kind);
            batch.delete_range(&prefix, &end_of(&prefix));
        }
        batch
    }

    /// Takes in the next entry of the log, if the rules say that it follows. What it records leaves the queue in the same write.
    pub(crate) fn append(&self, stored: &StoredEntry) -> Result<(LogEntry, Vec<Dequeued>), StoreError> {
        let malformed = |error: convert::WireError| StoreError::Malformed(error.to_string());
        let entry = convert::log_entry(stored.entry.clone(), stored.bodies.clone()).map_err(malformed)?;
        let change = follow(self, &self.group, &entry)??;
        let mut batch = WriteBatch::default();
        self.put_change(&mut batch, &change);
        let StoredEntry { entry: wire, bodies } = stored.clone();
        let row = FetchLogResponse { entries: vec![wire], bodies, more: false };
        batch.put(self.numbered(ENTRY, entry.seq), row.encode_to_vec());
        self.put_leaves(&mut batch, &change, &entry)?;
        self.put_stamps(&mut batch, &entry, stored.entry.facts.as_ref())?;
        self.put_lost(&mut batch, (&entry, &change), stored.entry.facts.as_ref(), &stored.bodies)?;
        let dequeued = self.dequeue(&mut batch, change.recorded.keys())?;
        self.store.write(batch)?;
        Ok((entry, dequeued))
    }

    /// Takes in an entry that retention has deleted. Payloads before it go, too: what is kept of a log has no gaps.
    pub(crate) fn append_pruned(
        &self,
        pruned: &PrunedEntry,
        facts: Option<&pb::CommitFacts>,
        oldest: u64,
    ) -> Result<Vec<Dequeued>, StoreError> {
        let change = follow_pruned(self, pruned)??;
        let mut batch = WriteBatch::default();
        self.put_change(&mut batch, &change);
        self.put_leaves(&mut batch, &change, &pruned.entry)?;
        self.put_stamps(&mut batch, &pruned.entry, facts)?;
        if oldest < pruned.entry.seq {
            batch.delete_range(self.numbered(ENTRY, oldest), self.numbered(ENTRY, pruned.entry.seq));
            self.prune_standings(&mut batch, pruned.entry.seq);
        }
        let dequeued = self.dequeue(&mut batch, change.recorded.keys())?;
        self.store.write(batch).map(|()| dequeued)
    }

    fn put_change(&self, batch: &mut WriteBatch, change: &ForkChange) {
        for appended in &change.appended {
            let change = &appended.change;
            batch.put(self.prefix(HEAD), change.head.encode());
            batch.put(self.numbered(RECORD, change.seq), change.record.encode());
            if let Some((epoch, commit)) = &change.commit_ending {
                batch.put(self.numbered(COMMIT, *epoch), commit.encode());
            }
            if let Some(id) = change.recent_delete {
                batch.delete(self.named(RECENT, &id.0));
            }
            if let Some(id) = change.recent_put {
                batch.put(self.named(RECENT, &id.0), change.seq.to_be_bytes());
            }
        }
        if let Some(fork) = &change.fork {
            batch.put(self.prefix(FORK), fork.encode());
        }
        for (id, recorded) in &change.recorded {
            batch.put(self.named(RECORDED, &id.0), recorded.encode());
        }
        for (leaf, is_member) in &change.members {
            if *is_member {
                batch.put(self.named(MEMBER, &leaf.0), []);
            } else {
                batch.delete(self.named(MEMBER, &leaf.0));
            }
        }
    }

    /// Which leaf is where in the states that were reached; those before the stable one are needed no more.
    fn put_leaves(
        &self,
        batch: &mut WriteBatch,
        change: &ForkChange,
        entry: &LogEntry,
    ) -> Result<(), StoreError> {
        use group_log::EntryKind::{Commit, Create, Late, Side};
        let kind = entry.item.kind();
        if let (Create | Commit, Some(appended)) = (kind, change.appended.first()) {
            let epoch = appended.change.record.epoch_after;
            let before = match (kind, epoch.checked_sub(1)) {
                (Commit, Some(before)) => self.leaves_at_epoch(before)?,
                _ => Some(Leaves::default()),
            };
            if let Some(leaves) = before.and_then(|before| before.after(&entry.facts, &entry.state_id)) {
                batch.put(self.numbered(LEAVES, epoch), leaves.encode());
            }
        }
        // What hangs below a branch that has lost can still be uploaded.
        if matches!(kind, Side | Late) {
            // A commit's parent may be in the same mark, and so not in the store yet.
            let mut marked: BTreeMap<StateId, Leaves> = BTreeMap::new();
            for body in entry.bodies.iter().filter(|body| body.is_commit()) {
                let state = body.id().as_state();
                let before = match marked.get(&body.parent) {
                    Some(leaves) => Some(leaves.clone()),
                    None => self.leaves(&body.parent)?,
                };
                if let Some(leaves) = before.and_then(|before| before.after(&body.facts, &state)) {
                    batch.put(self.named(BRANCH_LEAVES, &state.0), leaves.encode());
                    marked.insert(state, leaves);
                }
            }
        }
        if let Some(fork) = &change.fork
            && fork.stable_epoch > self.fork()?.stable_epoch
        {
            let end = self.numbered(LEAVES, fork.stable_epoch);
            batch.delete_range(self.numbered(LEAVES, 0), end);
        }
        Ok(())
    }

    /// An entry of the log.
    pub fn entry(&self, seq: u64) -> Result<Option<StoredEntry>, StoreError> {
        let row = self.store.get(&self.numbered(ENTRY, seq))?;
        row.map(|row| decode_entry(&row)).transpose()
    }

    /// The oldest entry that is kept with its payload, if there is any.
    pub fn oldest(&self) -> Result<Option<u64>, StoreError> {
        let prefix = self.prefix(ENTRY);
        let first = self.store.scan(&prefix, &prefix).next().transpose()?;
        Ok(first.map(|(_, row)| decode_entry(&row)).transpose()?.map(|stored| stored.entry.seq))
    }

    /// Deletes the payload of the entries from `from` up to `before`. What the rules read of them stays.
    pub(crate) fn prune_log(&self, from: u64, before: u64) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        batch.delete_range(self.numbered(ENTRY, from), self.numbered(ENTRY, before));
        self.prune_standings(&mut batch, before);
        self.store.write(batch)
    }

    /// Entries of the log after `seq`, at most `max`, and no more once they are beyond `bytes`. None may be missing.
    pub fn entries(&self, seq: u64, max: usize, bytes: usize) -> Result<Vec<StoredEntry>, StoreError> {
        let prefix = self.prefix(ENTRY);
        let from = self.numbered(ENTRY, seq.saturating_add(1));
        let (mut entries, mut size) = (Vec::new(), 0);
        for row in self.store.scan(&prefix, &from).take(max) {
            let (_, row) = row?;
            size += row.len();
            if size > bytes && !entries.is_empty() {
                break;
            }
            let stored = decode_entry(&row)?;
            if entries.is_empty() && stored.entry.seq != seq.saturating_add(1) {
                return Err(StoreError::NotKept { oldest: stored.entry.seq });
            }
            entries.push(stored);
        }
        Ok(entries)
    }

    /// The stored size of the entries after `seq`, without commits and `Stable` marks. Counting stops at `limit`.
    pub(crate) fn message_bytes_after(&self, seq: u64, limit: usize) -> Result<usize, StoreError> {
        let (mut seq, mut bytes) = (seq + 1, 0);
        while bytes < limit
            && let Some(record) = self.record(seq)?
        {
            if !matches!(record.kind, EntryKind::Commit | EntryKind::Stable) {
                bytes += self.store.get(&self.numbered(ENTRY, seq))?.map_or(limit, |row| row.len());
            }
            seq += 1;
        }
        Ok(bytes)
    }

    /// The entries of the mark that calls this one dead; none if there is no such mark, or its payload is gone.
    pub(crate) fn dead_bodies(&self, id: &EntryId) -> Result<BTreeMap<EntryId, BranchEntry>, StoreError> {
        let Some(Recorded::Dead(dead)) = self.recorded(id)? else { return Ok(BTreeMap::new()) };
        let bodies =
            self.entry(dead.seq)?.into_iter().flat_map(|mark| mark.bodies).map(BranchEntry::try_from);
        bodies
            .map(|body| {
                body.map(|body| (body.id(), body)).map_err(|error| StoreError::damaged("the log", error))
            })
            .collect()
    }

    /// Deletes the leaves of states on branches.
    pub(crate) fn drop_branch_leaves(&self, ids: &[EntryId]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        ids.iter().for_each(|id| batch.delete(self.named(BRANCH_LEAVES, &id.0)));
        self.store.write(batch)
    }

    /// Which leaf is where in a state; nothing if that is not known (any more).
    pub fn leaves(&self, state: &StateId) -> Result<Option<Leaves>, StoreError> {
        match self.recorded(&(*state).into())? {
            Some(Recorded::Canonical { epoch, is_state: true, .. }) => self.leaves_at_epoch(epoch),
            _ => self.leaves_row(&self.named(BRANCH_LEAVES, &state.0)),
        }
    }

    pub(super) fn leaves_at_epoch(&self, epoch: u64) -> Result<Option<Leaves>, StoreError> {
        self.leaves_row(&self.numbered(LEAVES, epoch))
    }

    fn leaves_row(&self, key: &[u8]) -> Result<Option<Leaves>, StoreError> {
        self.store.get(key)?.map(|row| Leaves::decode(&row)).transpose()
    }

    fn prefix(&self, kind: u8) -> Vec<u8> {
        prefix(kind, &self.group)
    }

    fn numbered(&self, kind: u8, number: u64) -> Vec<u8> {
        numbered(kind, &self.group, number)
    }

    fn named(&self, kind: u8, id: &[u8; 32]) -> Vec<u8> {
        named(kind, &self.group, id)
    }
}

fn decode_entry(row: &[u8]) -> Result<StoredEntry, StoreError> {
    let damaged = |detail: &dyn ToString| StoreError::damaged("the log", detail.to_string());
    let row = FetchLogResponse::decode(row).map_err(|e| damaged(&e))?;
    let entry = row.entries.into_iter().next().ok_or_else(|| damaged(&"an entry is empty"))?;
    Ok(StoredEntry { entry, bodies: row.bodies })
}

impl View for GroupRows {
    type Error = StoreError;

    fn head(&self) -> Result<Option<Head>, StoreError> {
        let row = self.store.get(&self.prefix(HEAD))?;
        Ok(row.map(|row| Head::decode(&row)).transpose()?)
    }

    fn commit_ending(&self, epoch: u64) -> Result<Option<CommitRef>, StoreError> {
        let row = self.store.get(&self.numbered(COMMIT, epoch))?;
        Ok(row.map(|row| CommitRef::decode(&row)).transpose()?)
    }

    fn recent(&self, id: &EntryId) -> Result<Option<u64>, StoreError> {
        let Some(row) = self.store.get(&self.named(RECENT, &id.0))? else { return Ok(None) };
        let number =
            row.try_into().map_err(|_| StoreError::damaged("recent entries", "a number is truncated"))?;
        Ok(Some(u64::from_be_bytes(number)))
    }

    fn turn_holder(&self, _: u32) -> Result<Option<ClientId>, StoreError> {
        // Groups that may be split take no turns.
        Ok(None)
    }

    fn record(&self, seq: u64) -> Result<Option<Record>, StoreError> {
        let row = self.store.get(&self.numbered(RECORD, seq))?;
        Ok(row.map(|row| Record::decode(&row)).transpose()?)
    }
}

impl ForkView for GroupRows {
    fn fork(&self) -> Result<ForkState, StoreError> {
        let row = self.store.get(&self.prefix(FORK))?;
        Ok(row.map(|row| ForkState::decode(&row)).transpose()?.unwrap_or_default())
    }

    fn recorded(&self, id: &EntryId) -> Result<Option<Recorded>, StoreError> {
        let row = self.store.get(&self.named(RECORDED, &id.0))?;
        Ok(row.map(|row| Recorded::decode(&row)).transpose()?)
    }

    // A reader of the log sees no reports, only what became of them.
    fn candidate(&self, _: &EntryId) -> Result<Option<Candidate>, StoreError> {
        Ok(None)
    }

    fn candidates(&self) -> Result<Vec<Candidate>, StoreError> {
        Ok(Vec::new())
    }

    fn candidate_content(&self, _: &EntryId) -> Result<Option<Content>, StoreError> {
        Ok(None)
    }

    fn is_member(&self, leaf: &LeafId) -> Result<bool, StoreError> {
        Ok(self.store.get(&self.named(MEMBER, &leaf.0))?.is_some())
    }
}

//! A checkpoint of a group's roster, which outlasts the entries that it was folded from.

use group_log::{EntryId, View, merge::Replica};
use rocksdb::WriteBatch;

use super::{GroupRows, STAMPS, StoreError, prefix};

impl GroupRows {
    /// Older gateways ignore the rows with these keys, and delete them with the group.
    fn roster_key(&self) -> Vec<u8> {
        [&prefix(STAMPS, &self.group)[..], b"roster"].concat()
    }

    fn refused_key(&self) -> Vec<u8> {
        [&prefix(STAMPS, &self.group)[..], b"refused"].concat()
    }

    fn standings_key(&self, seq: u64) -> Vec<u8> {
        [&prefix(STAMPS, &self.group)[..], b"standings", &seq.to_be_bytes()].concat()
    }

    /// The roster's verdicts on the messages of the mark `seq`, one byte for each of its ids.
    pub(crate) fn standings(&self, seq: u64) -> Result<Vec<u8>, StoreError> {
        Ok(self.store.get(&self.standings_key(seq))?.unwrap_or_default())
    }

    /// Must precede the checkpoint that includes this mark.
    pub(crate) fn put_standings(&self, seq: u64, standings: &[u8]) -> Result<(), StoreError> {
        self.store.put(&self.standings_key(seq), standings)
    }

    pub(super) fn prune_standings(&self, batch: &mut WriteBatch, before: u64) {
        batch.delete_range(self.standings_key(0), self.standings_key(before));
    }

    /// The newest decisions of which the roster has refused an act, oldest first.
    pub(crate) fn refused_decisions(&self) -> Result<Vec<EntryId>, StoreError> {
        let row = self.store.get(&self.refused_key())?.unwrap_or_default();
        Ok(row.as_chunks().0.iter().copied().map(EntryId).collect())
    }

    /// Must precede the checkpoint that includes these decisions.
    pub(crate) fn put_refused_decisions(&self, ids: &[EntryId]) -> Result<(), StoreError> {
        self.store.put(&self.refused_key(), &Vec::from_iter(ids.iter().flat_map(|id| id.0)))
    }

    /// The roster and the entry that it includes. One that does not belong to this copy of the log counts as missing.
    pub(crate) fn roster(&self) -> Result<Option<(u64, Replica)>, StoreError> {
        let Some(row) = self.store.get(&self.roster_key())? else { return Ok(None) };
        let Some((seq, rest)) = row.split_first_chunk() else { return Ok(None) };
        let seq = u64::from_be_bytes(*seq);
        let encoded = self.record(seq)?.and_then(|record| rest.strip_prefix(&record.chain.0[..]));
        Ok(encoded.and_then(|encoded| Replica::decode(encoded).ok()).map(|replica| (seq, replica)))
    }

    /// Needs no sync: after a crash the entries since the previous checkpoint are folded again.
    pub(crate) fn put_roster(&self, seq: u64, encoded: &[u8]) -> Result<(), StoreError> {
        let Some(record) = self.record(seq)? else { return Ok(()) };
        self.store.put(&self.roster_key(), &[&seq.to_be_bytes()[..], &record.chain.0, encoded].concat())
    }
}

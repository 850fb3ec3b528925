//! Devices that were removed while their person stayed in the group.
//!
//! Invariant: the repetition of a lost branch does not bring such a device back. It can end the person's stay and begin another, which the
//! device cannot tell from a new invitation. The removal holds until the log adds the device, or the person departs outside of a repetition.

use std::collections::BTreeMap;

use group_log::{
    ClientId,
    membership::{Change, Mark, Stamped},
};
use rocksdb::WriteBatch;

use super::{DEPARTED, GroupRows, StoreError};

/// The keys are longer than those of a person's departure by one of these. Older gateways ignore such rows, and delete them with the group.
const REMOVAL: u8 = b'r';
const GENERATION_ON_BRANCH: u8 = b'g';

pub(super) struct Removal {
    is_in_log: bool,
    /// The epoch that the commit was made in, or in which its branch forks.
    epoch: u64,
    generation: Option<u64>,
}

impl Removal {
    /// Whether the log has made it while a branch that forks in this epoch could not know.
    pub(super) fn is_concurrent_with(&self, anchor_epoch: u64) -> bool {
        self.is_in_log && self.epoch >= anchor_epoch
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = [self.epoch].into_iter().chain(self.generation).flat_map(u64::to_be_bytes);
        [u8::from(self.is_in_log)].into_iter().chain(numbers).collect()
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let (is_in_log, rest) = row.split_first()?;
        let (epoch, rest) = rest.split_first_chunk()?;
        Some(Self { is_in_log: *is_in_log != 0, epoch: u64::from_be_bytes(*epoch), generation: number(rest) })
    }
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_be_bytes)
}

fn removed_alone(change: &Change) -> impl Iterator<Item = &Stamped> {
    let removed = change.removed.values().flatten();
    removed.filter(|of| {
        of.stamp.mark == Some(Mark::Removed) && !change.departed.contains_key(&of.client.person())
    })
}

impl GroupRows {
    fn device_key(&self, device: &ClientId, suffix: u8) -> Vec<u8> {
        [self.key_of(DEPARTED, device), vec![suffix]].concat()
    }

    pub(super) fn removal(&self, device: &ClientId) -> Result<Option<Removal>, StoreError> {
        let damaged = || StoreError::damaged("the removed devices", "a row is truncated");
        let row = self.store.get(&self.device_key(device, REMOVAL))?;
        row.map(|row| Removal::decode(&row).ok_or_else(damaged)).transpose()
    }

    /// Whether a device needs an invitation although its person is a member. `generation` is that of the current device with its name.
    pub(crate) fn stays_out(&self, device: &ClientId, generation: Option<u64>) -> Result<bool, StoreError> {
        let (Some(removal), person) = (self.removal(device)?, device.person()) else { return Ok(false) };
        let is_replaced = removal.generation.zip(generation).is_some_and(|(then, now)| then < now);
        let has_returned = |of: &Stamped| of.stamp.stay.epoch > removal.epoch && of.client.person() == person;
        Ok(!is_replaced
            && !self.departed(&person)?.withdraws(removal.epoch, false)
            && self.stamps()?.0.values().any(has_returned))
    }

    /// For a commit of the log that was made in `epoch`.
    pub(super) fn put_removals(
        &self,
        batch: &mut WriteBatch,
        change: &Change,
        epoch: u64,
    ) -> Result<(), StoreError> {
        let removed: Vec<_> = removed_alone(change).collect();
        if !removed.is_empty() {
            // A reported commit lacks the generations of the leaves that came on its own branch.
            let stamps = self.stamps()?;
            let by_client: BTreeMap<_, _> = stamps.0.values().map(|of| (&of.client, of.stamp)).collect();
            for of in removed {
                let before = by_client.get(&of.client).copied().unwrap_or_default();
                // The removal of a marked leaf only completes an earlier one.
                if before.mark.is_none() {
                    let removal = Removal { is_in_log: true, epoch, generation: before.generation };
                    batch.put(self.device_key(&of.client, REMOVAL), removal.encode());
                }
            }
        }
        for of in change.entered.values() {
            batch.delete(self.device_key(&of.client, REMOVAL));
        }
        Ok(())
    }

    /// For a commit of a lost branch that forks in `anchor_epoch`. `rows` are those that the batch is going to write.
    pub(super) fn put_lost_removals(
        &self,
        rows: &mut BTreeMap<Vec<u8>, Vec<u8>>,
        change: &Change,
        anchor_epoch: u64,
    ) -> Result<(), StoreError> {
        for of in removed_alone(change) {
            if self.removal(&of.client)?.is_some_and(|known| known.is_concurrent_with(anchor_epoch)) {
                continue;
            }
            let key = self.device_key(&of.client, GENERATION_ON_BRANCH);
            let added = rows.get(&key).map_or_else(|| self.store.get(&key), |row| Ok(Some(row.clone())))?;
            let generation = of.stamp.generation.or_else(|| number(&added?));
            let removal = Removal { is_in_log: false, epoch: anchor_epoch, generation };
            rows.insert(self.device_key(&of.client, REMOVAL), removal.encode());
        }
        for of in change.entered.values() {
            let generation = of.stamp.generation.into_iter().flat_map(u64::to_be_bytes).collect();
            rows.insert(self.device_key(&of.client, GENERATION_ON_BRANCH), generation);
        }
        Ok(())
    }
}

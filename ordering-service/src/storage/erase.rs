//! Removes a whole shard from the disk.
//!
//! A synced mark in the log comes first, and a marked shard is never opened again: a replica that has lost its entries but kept its node's id
//! could form a second quorum. After a crash, the erasure is simply repeated.

use std::{collections::BTreeSet, fs};

use super::{
    Storage, StorageError,
    database::shards_and_generations,
    log::{medium::Medium, sweeper::ERASED_INDEX},
};
use crate::types::ShardId;

/// The shards whose logs have the mark.
pub(super) fn marked(medium: &dyn Medium) -> Result<BTreeSet<ShardId>, StorageError> {
    let mut marked = BTreeSet::new();
    for shard in medium.bytes().into_keys() {
        if medium.open_log(shard)?.purged.is_some_and(|purged| purged.index == ERASED_INDEX) {
            marked.insert(shard);
        }
    }
    Ok(marked)
}

impl Storage {
    /// Whether the erasure of a shard has begun on this disk.
    pub fn is_erased(&self, shard: ShardId) -> bool {
        self.0.erased.lock().contains(&shard)
    }

    /// Erases a shard whose Raft group was stopped. False if it has to be called again, because the group is still stopping, a snapshot is
    /// being read, or there is no room to rewrite a file. Blocks.
    pub fn erase_shard(&self, shard: ShardId) -> Result<bool, StorageError> {
        let inner = &self.0;
        if inner.writers.lock().get(&shard).is_some_and(|writer| writer.strong_count() > 0) {
            return Ok(false);
        }
        inner.erased.lock().insert(shard);
        inner.shards.lock().remove(&shard);
        inner.sweeper.erase_all(shard);
        inner.sweeper.wait_idle();
        if let Some(error) = self.failure() {
            return Err(error);
        }
        for generation in
            shards_and_generations(&inner.database.family_names()).remove(&shard).unwrap_or_default()
        {
            inner.database.drop_family(&generation.state_family(shard))?;
            inner.database.drop_family(&generation.base_family(shard))?;
        }
        // It holds only a number, and most shards have none.
        let _ = fs::remove_file(inner.scrubbed_file(shard));
        Ok(inner.medium.bytes().get(&shard).is_none_or(|bytes| *bytes == 0) && !inner.medium.is_erasing())
    }
}

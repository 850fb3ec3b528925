//! The queues of groups whose cell or cluster was restored. They wait here until the restored log has been copied.

use group_log::{GroupId, fork::BranchEntry};
use rocksdb::WriteBatch;

use super::{
    GroupRows, QUEUE, SALVAGED, Store, StoreError, end_of, erasure::UNSCRUBBED, group_of, numbered, prefix,
    queue::Queued,
};

impl GroupRows {
    /// Keeps what has to outlast the copy of a restored group. Blocks.
    pub(super) fn salvage(&self, restore: u64) -> Result<(), StoreError> {
        // A restored cell still waits for a site, and the site can accept messages only for groups that it has registered for.
        let is_site = self.store.contact()?.is_some();
        if is_site && self.promise()?.is_some_and(|promise| promise.position > 0) {
            self.salvage_registration()?;
        }
        self.salvage_queue(restore)
    }

    /// Copies the queue to rows that outlast [`erase`](Self::erase). `restore` is the catalogue's version: it orders the entries of
    /// successive restores, and makes a repetition after a crash overwrite its own rows. Blocks.
    pub(super) fn salvage_queue(&self, restore: u64) -> Result<(), StoreError> {
        let (queue, salvaged) = (prefix(QUEUE, &self.group), numbered(SALVAGED, &self.group, restore));
        self.store.scan(&queue, &queue).try_for_each(|row| {
            let (key, row) = row?;
            self.store.put(&[&salvaged, &key[queue.len()..]].concat(), &row)
        })
    }

    /// Has the group opened again even if its queue is empty. The mark is a salvaged row without a value.
    fn salvage_registration(&self) -> Result<(), StoreError> {
        self.store.put(&numbered(SALVAGED, &self.group, 0), &[])
    }

    pub(crate) fn is_salvaged(&self) -> Result<bool, StoreError> {
        let salvaged = prefix(SALVAGED, &self.group);
        Ok(self.store.scan(&salvaged, &salvaged).next().transpose()?.is_some())
    }

    /// The salvaged entries, oldest first.
    pub(crate) fn salvaged(&self) -> impl Iterator<Item = Result<BranchEntry, StoreError>> + '_ {
        let salvaged = prefix(SALVAGED, &self.group);
        let rows = self.store.scan(&salvaged, &salvaged);
        rows.filter(|row| !matches!(row, Ok((_, value)) if value.is_empty()))
            .map(|row| Ok(Queued::decode(0, row?.1.into())?.entry))
    }

    /// Their bytes leave the files with the next [`Store::scrub`].
    pub(crate) fn erase_salvaged(&self) -> Result<(), StoreError> {
        let (salvaged, mut batch) = (prefix(SALVAGED, &self.group), WriteBatch::default());
        batch.delete_range(&salvaged, &end_of(&salvaged));
        batch.put(UNSCRUBBED, self.store.db.latest_sequence_number().to_be_bytes());
        self.store.write(batch)
    }
}

impl Store {
    /// The number of salvaged entries, up to `most`.
    pub(crate) fn count_salvaged(&self, most: usize) -> usize {
        let rows = self.scan(&[SALVAGED], &[SALVAGED]).map_while(Result::ok);
        rows.filter(|(_, value)| !value.is_empty()).take(most).count()
    }

    /// The groups that have salvaged entries.
    pub(crate) fn salvaged_groups(&self) -> Result<Vec<GroupId>, StoreError> {
        let (mut groups, mut from) = (Vec::new(), vec![SALVAGED]);
        while let Some((key, _)) = self.scan(&[SALVAGED], &from).next().transpose()? {
            let group = group_of(&key)?;
            from = end_of(&prefix(SALVAGED, &group));
            groups.push(group);
        }
        Ok(groups)
    }
}

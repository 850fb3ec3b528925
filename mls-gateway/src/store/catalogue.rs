//! The newest catalogue of cells, so that a gateway which starts without a quorum knows where its groups are.

use std::path::Path;

use concordat_proto::ordering::v1::Catalogue;
use prost::Message;

use super::{GroupRows, Store, StoreError};

/// The catalogue version as of which the copies of groups are valid (8 bytes), then the newest catalogue.
pub(super) const CATALOGUE: &[u8] = b"\0catalogue";

impl Store {
    /// Durable when it returns. Blocks.
    pub(crate) fn put_catalogue(&self, valid_as_of: u64, newest: &Catalogue) -> Result<(), StoreError> {
        self.put(CATALOGUE, &[&valid_as_of.to_be_bytes()[..], &newest.encode_to_vec()].concat())?;
        self.sync()
    }

    /// The version as of which the copies are valid, and the newest catalogue.
    pub(crate) fn catalogue(&self) -> Result<Option<(u64, Catalogue)>, StoreError> {
        let Some(row) = self.get(CATALOGUE)? else { return Ok(None) };
        let damaged = || StoreError::damaged("the catalogue", "it cannot be decoded");
        let (valid_as_of, catalogue) = row.split_first_chunk().ok_or_else(damaged)?;
        Ok(Some((u64::from_be_bytes(*valid_as_of), Catalogue::decode(catalogue).map_err(|_| damaged())?)))
    }

    /// Returns the stored catalogue, after deleting the groups of each cell that was given up while the gateway last ran: their copies may
    /// be ahead of the restored logs. Their queues are salvaged. The storage as it was is kept in a folder in `directory`. Blocks.
    pub(crate) fn adopt_catalogue(
        self: &std::sync::Arc<Self>,
        directory: &Path,
    ) -> Result<Option<Catalogue>, StoreError> {
        let Some((valid_as_of, catalogue)) = self.catalogue()? else { return Ok(None) };
        let is_outdated = |shard| catalogue.shard_generation(shard) > valid_as_of;
        let mut outdated = Vec::new();
        for id in self.groups()? {
            let rows = GroupRows::new(self.clone(), id);
            // A group that the cluster has not confirmed yet is in no log.
            if rows.promise()?.is_some_and(|promise| is_outdated(promise.shard))
                && rows.provisional()?.is_none()
            {
                outdated.push(rows);
            }
        }
        if !outdated.is_empty() {
            let kept = directory.join(format!("before-restore-{}", catalogue.version));
            // An interrupted start may have deleted some groups already, after it had completed this copy.
            if !kept.exists() {
                self.checkpoint(directory, &kept)?;
            }
            outdated
                .iter()
                .try_for_each(|rows| rows.salvage(catalogue.version).and_then(|()| rows.erase()))?;
            tracing::warn!(groups = outdated.len(), former_data = %kept.display(), "set the DeMLS groups of a restored cell aside");
        }
        self.put_catalogue(catalogue.version, &catalogue)?;
        Ok(Some(catalogue))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use group_log::{ClientId, Content, GroupId, StateId, fork::BranchEntry};
    use service_kit::rng::Randomness;

    use super::{
        super::{Promise, Queued},
        *,
    };

    /// Valid as of version 3. In version 4, `eu/1` with shard 2 was given up, and shard 1 is in `main/1`.
    const SAMPLE: &[u8] =
        b"\0\0\0\0\0\0\0\x03\x08\x04\x12\x08\x0a\x04eu/1\x10\x04\x1a\x0a\x08\x01\x12\x06main/1\x1a\x08\x08\x02\x12\x04eu/1";

    #[test]
    fn the_groups_of_a_restored_cell_are_set_aside_once_and_their_queues_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(dir.path(), &Randomness::from_seed(1)).unwrap());
        let group = |shard: u32| GroupId::new(vec![shard as u8]).unwrap();
        let serve = |shard| {
            GroupRows::new(store.clone(), group(shard)).set_promise(&Promise { shard, ..Promise::default() })
        };
        [1, 2].into_iter().try_for_each(serve).unwrap();
        store.put(CATALOGUE, SAMPLE).unwrap();
        let rows = GroupRows::new(store.clone(), group(2));
        let backlog = ["second", "first"].map(|text| BranchEntry {
            parent: StateId([1; 32]),
            author: ClientId::new(&b"ann"[..]).unwrap(),
            content: Content::Application { message: text.into() },
            facts: Default::default(),
        });
        for (arrival, entry) in [256, 1].into_iter().zip(backlog.clone()) {
            rows.enqueue(&Queued { arrival, id: entry.id(), at_ms: 0, entry }, None).unwrap();
        }

        assert_eq!(store.adopt_catalogue(dir.path()).unwrap().unwrap().generation("eu/1"), 4);
        assert_eq!(store.groups().unwrap(), [group(1)]);
        let kept = Store::open(&dir.path().join("before-restore-4"), &Randomness::from_seed(2)).unwrap();
        assert_eq!(kept.groups().unwrap(), [group(1), group(2)]);

        assert_eq!((store.salvaged_groups().unwrap(), rows.queue(0).count()), (vec![group(2)], 0));
        assert!(rows.salvaged().map(Result::unwrap).eq(backlog.into_iter().rev()));
        rows.erase_salvaged().unwrap();
        assert_eq!(store.salvaged_groups().unwrap(), []);

        serve(2).unwrap();
        store.adopt_catalogue(dir.path()).unwrap();
        assert_eq!(store.groups().unwrap(), [group(1), group(2)]);
    }
}

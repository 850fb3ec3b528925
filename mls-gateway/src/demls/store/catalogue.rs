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

    /// Returns the stored catalogue, after deleting the groups of each cell that was given up while the gateway last ran: their copies may
    /// be ahead of the restored logs. The storage as it was is kept in a folder in `directory`. Blocks.
    pub(crate) fn adopt_catalogue(
        self: &std::sync::Arc<Self>,
        directory: &Path,
    ) -> Result<Option<Catalogue>, StoreError> {
        let Some(row) = self.get(CATALOGUE)? else { return Ok(None) };
        let damaged = || StoreError::damaged("the catalogue", "it cannot be decoded");
        let (valid_as_of, catalogue) = row.split_first_chunk().ok_or_else(damaged)?;
        let (valid_as_of, catalogue) =
            (u64::from_be_bytes(*valid_as_of), Catalogue::decode(catalogue).map_err(|_| damaged())?);
        let is_outdated = |shard| {
            catalogue.shard(shard).is_some_and(|shard| catalogue.generation(&shard.cell) > valid_as_of)
        };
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
            outdated.iter().try_for_each(GroupRows::erase)?;
            tracing::warn!(groups = outdated.len(), former_data = %kept.display(), "set the DeMLS groups of a restored cell aside");
        }
        self.put_catalogue(catalogue.version, &catalogue)?;
        Ok(Some(catalogue))
    }
}

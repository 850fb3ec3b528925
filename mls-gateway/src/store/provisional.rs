//! Whether the cluster knows of a group that a site has created by itself.

use concordat_proto::log::v1::Refused;
use prost::Message;

use super::{GroupRows, PROVISIONAL, StoreError, prefix};

/// A group that the cluster does not have.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Provisional {
    /// The cluster has not been asked yet.
    Waiting,
    /// Its members may still read it, and then get this refusal.
    Refused(Refused),
}

impl GroupRows {
    pub(crate) fn provisional(&self) -> Result<Option<Provisional>, StoreError> {
        let decode = |row: Vec<u8>| match &row[..] {
            [] => Ok(Provisional::Waiting),
            row => Refused::decode(row)
                .map(Provisional::Refused)
                .map_err(|error| StoreError::damaged("the groups", error)),
        };
        self.store.get(&prefix(PROVISIONAL, &self.group))?.map(decode).transpose()
    }

    pub(crate) fn set_provisional(&self, provisional: Option<&Provisional>) -> Result<(), StoreError> {
        let key = prefix(PROVISIONAL, &self.group);
        match provisional {
            Some(Provisional::Waiting) => self.store.put(&key, &[]),
            Some(Provisional::Refused(refused)) => self.store.put(&key, &refused.encode_to_vec()),
            None => self.store.written(self.store.db.delete(key)),
        }
    }
}

//! The storage interface: named records per group, written in atomic batches.

use std::collections::BTreeMap;

use group_log::StateId;
use zeroize::Zeroizing;

use super::record::ChunkId;
use crate::wire::DecodeError;

/// States could not be read or stored.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The storage backend failed.
    #[error("the group state storage failed: {0}")]
    Backend(Box<dyn std::error::Error + Send + Sync>),
    /// The stored data is corrupt.
    #[error("the stored group states are damaged: {0}; restore the file, or join the group again")]
    Damaged(String),
    /// The state is not stored.
    #[error("state {0} is not stored")]
    UnknownState(StateId),
    /// The group has too many states.
    #[error("a group can store at most {most} states: delete the settled ones")]
    TooManyStates {
        /// The limit.
        most: usize,
    },
}

impl StoreError {
    pub(crate) fn damaged(what: &str) -> Self {
        StoreError::Damaged(what.to_owned())
    }
}

impl From<DecodeError> for StoreError {
    fn from(error: DecodeError) -> Self {
        StoreError::Damaged(error.to_string())
    }
}

/// The name of a record within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordName {
    /// A state's parent and the list of its chunks.
    State(StateId),
    /// The epoch keys of a state.
    Keys(StateId),
    /// A chunk of the values of one or more states.
    Chunk(u32),
}

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// See [`RecordName::State`].
    State = 1,
    /// See [`RecordName::Keys`].
    Keys = 2,
    /// See [`RecordName::Chunk`].
    Chunk = 3,
}

impl RecordName {
    /// Splits the name into a storage key: a kind, and bytes that are unique within that kind.
    pub fn to_parts(self) -> (Kind, Vec<u8>) {
        match self {
            RecordName::State(id) => (Kind::State, id.as_bytes().to_vec()),
            RecordName::Keys(id) => (Kind::Keys, id.as_bytes().to_vec()),
            RecordName::Chunk(id) => (Kind::Chunk, id.to_be_bytes().to_vec()),
        }
    }

    /// Undoes [`RecordName::to_parts`].
    pub fn from_parts(kind: i64, id: &[u8]) -> Result<Self, StoreError> {
        let state = || StateId::from_slice(id).map_err(|error| StoreError::Damaged(error.to_string()));
        match kind {
            1 => Ok(RecordName::State(state()?)),
            2 => Ok(RecordName::Keys(state()?)),
            3 => match id.try_into() {
                Ok(id) => Ok(RecordName::Chunk(ChunkId::from_be_bytes(id))),
                Err(_) => {
                    Err(StoreError::Damaged(format!("a chunk number of {} bytes, expected 4", id.len())))
                }
            },
            other => Err(StoreError::Damaged(format!("a record of kind {other}, expected 1 to 3"))),
        }
    }
}

/// A stored record.
pub struct Record {
    /// The record's name.
    pub name: RecordName,
    /// The record's content, which may be secret.
    pub body: Zeroizing<Vec<u8>>,
}

/// One change in a batch.
pub enum RecordChange {
    /// Inserts or replaces a record.
    Put(RecordName, Zeroizing<Vec<u8>>),
    /// Deletes a record. Its bytes must be overwritten, not just unlinked.
    Delete(RecordName),
}

/// A storage backend for records.
pub trait Records {
    /// Returns all records of a group.
    fn all(&self, group_id: &[u8]) -> Result<Vec<Record>, StoreError>;

    /// Returns one record, or `None` if it does not exist.
    fn get(&self, group_id: &[u8], name: RecordName) -> Result<Option<Zeroizing<Vec<u8>>>, StoreError>;

    /// Applies all changes in order, atomically. Replaced and deleted data is overwritten.
    fn apply(&mut self, group_id: &[u8], changes: &[RecordChange]) -> Result<(), StoreError>;
}

pub(super) fn required(
    records: &impl Records,
    group_id: &[u8],
    name: RecordName,
) -> Result<Zeroizing<Vec<u8>>, StoreError> {
    records.get(group_id, name)?.ok_or_else(|| StoreError::damaged("a record is missing"))
}

/// An in-memory store that zeroizes records when they are dropped.
#[derive(Clone, Default)]
pub struct MemoryRecords(BTreeMap<(Vec<u8>, RecordName), Zeroizing<Vec<u8>>>);

impl MemoryRecords {
    /// Returns the total size of a group's records in bytes, excluding their names.
    pub fn bytes(&self, group_id: &[u8]) -> usize {
        self.0.iter().filter(|((group, _), _)| group == group_id).map(|(_, body)| body.len()).sum()
    }
}

impl Records for MemoryRecords {
    fn all(&self, group_id: &[u8]) -> Result<Vec<Record>, StoreError> {
        let ours = self.0.iter().filter(|((group, _), _)| group == group_id);
        Ok(ours.map(|((_, name), body)| Record { name: *name, body: body.clone() }).collect())
    }

    fn get(&self, group_id: &[u8], name: RecordName) -> Result<Option<Zeroizing<Vec<u8>>>, StoreError> {
        Ok(self.0.get(&(group_id.to_vec(), name)).cloned())
    }

    fn apply(&mut self, group_id: &[u8], changes: &[RecordChange]) -> Result<(), StoreError> {
        for change in changes {
            match change {
                RecordChange::Put(name, body) => {
                    drop(self.0.insert((group_id.to_vec(), *name), body.clone()));
                }
                RecordChange::Delete(name) => drop(self.0.remove(&(group_id.to_vec(), *name))),
            }
        }
        Ok(())
    }
}

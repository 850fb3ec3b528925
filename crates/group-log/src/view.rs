//! The storage interface of the rules. Each call is one lookup, or a search from the end of the log whose
//! cost does not grow with the log's length. The cost of a decision is therefore independent of that length
//! too.

use crate::{
    content::{CommitRef, Record},
    hash::Expected,
    head::Head,
    ids::{ClientId, EntryId},
    retention::Pruned,
};

/// The stored state of one group. Implemented over real storage, and by [`MemoryLog`](crate::MemoryLog).
pub trait View {
    /// The error of a failed read.
    type Error;

    /// Returns the head, or `None` if the group does not exist.
    fn head(&self) -> Result<Option<Head>, Self::Error>;

    /// Returns the commit that ended this epoch. It must remain available for every epoch since the log
    /// began. An implementation may search for it, at a cost logarithmic in the epoch's distance from the
    /// head.
    fn commit_ending(&self, epoch: u64) -> Result<Option<CommitRef>, Self::Error>;

    /// Returns the sequence number of the entry with this id, if
    /// [`Change::recent_put`](crate::Change::recent_put) stored the id and
    /// [`Change::recent_delete`](crate::Change::recent_delete) has not deleted it.
    fn recent(&self, id: &EntryId) -> Result<Option<u64>, Self::Error>;

    /// Returns the client at this index of [`Change::turn_order`](crate::Change::turn_order), or `None` if
    /// there is no order or the index is out of range.
    fn turn_holder(&self, index: u32) -> Result<Option<ClientId>, Self::Error>;

    /// Returns the record of the entry with this sequence number.
    fn record(&self, seq: u64) -> Result<Option<Record>, Self::Error>;

    /// Returns how much of the log retention has deleted. By default, nothing is deleted.
    fn pruned(&self) -> Result<Pruned, Self::Error> {
        Ok(Pruned::default())
    }

    /// The rules never call this: they compute all hashes themselves.
    #[deprecated = "has no effect"]
    fn expected(&self) -> Option<Expected> {
        None
    }
}

/// A log could not be read, or is inconsistent. Neither error ever becomes a decision for a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError<E> {
    /// The view failed.
    #[error(transparent)]
    View(#[from] E),
    /// Required data is missing, so the storage is corrupt.
    #[error("the log is inconsistent: {what} is missing; restore this node from its peers")]
    Missing {
        /// What is missing.
        what: &'static str,
    },
}

//! What can go wrong with a node's storage. Every message names the remedy.

use std::{fmt, io, path::Path};

use super::wire::DecodeError;
use crate::types::{NEWEST_RULES, NodeId};

/// A failure of this node's storage.
///
/// It can be cloned, because one failed write is reported to everybody who waited for it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    #[error(
        "{path} contains the data of node {found}, but this node is configured as node {configured}: point \
         the node at its own data directory, or correct its node id"
    )]
    ForeignNode { path: String, found: NodeId, configured: NodeId },
    #[error(
        "this storage belongs to cluster {found} with {found_shards} data shards, not to {asked} with {asked_shards}: \
         start the node with an empty data directory to let it join another cluster"
    )]
    ForeignCluster { found: String, found_shards: u32, asked: String, asked_shards: u32 },
    #[error(
        "{path} has storage format {found}, but this version reads {supported}: run the version that wrote \
         it. To switch to this version, use the other one to remove the node and add it again with an empty \
         data directory, or to make a backup that you then restore"
    )]
    Format { path: String, found: u32, supported: u32 },
    #[error(
        "the cluster's replicated rules are at feature level {found}, but this program supports only levels \
         up to {NEWEST_RULES}: run a newer version. A downgrade is possible only until all nodes have run \
         the newer one"
    )]
    NewerLevel { found: u64 },
    #[error(
        "{what} is corrupt ({detail}): do not restart the node on this data. Remove the node from the cluster, and add it \
         again with an empty data directory under a node id that was never used"
    )]
    Corrupt { what: String, detail: String },
    #[error(
        "the disk is full ({free} bytes free, {reserve} are kept in reserve): free space or enlarge the disk; \
         writes are accepted again once there is room"
    )]
    DiskFull { free: u64, reserve: u64 },
    #[error("the disk was full during a write ({detail}): free space, then restart the node")]
    DiskExhausted { detail: String },
    #[error("{what} failed: {detail}. Check the disk and its file system, then restart the node")]
    Io { what: String, detail: String },
    #[error("storage has stopped after an earlier failure: {0}")]
    Stopped(Box<StorageError>),
    #[error("storage is closed")]
    Closed,
    #[error("the received snapshot is not usable ({0}): it will be sent again")]
    BadSnapshot(String),
    #[error("the log begins with entry {}: come back by an external commit with the newest GroupInfo", .0.seq + 1)]
    Pruned(group_log::Pruned),
    #[error("{0}")]
    Invalid(String),
}

impl StorageError {
    /// An operation on a file failed.
    pub(crate) fn file(action: &str, path: &Path, error: &io::Error) -> Self {
        let what = format!("{action} {}", path.display());
        if error.kind() == io::ErrorKind::StorageFull {
            return StorageError::DiskExhausted { detail: format!("{what}: {error}") };
        }
        StorageError::Io { what, detail: error.to_string() }
    }

    /// An operation of the database failed.
    pub(crate) fn database(what: &str, error: rocksdb::Error) -> Self {
        let kind = error.kind();
        let detail = error.into_string();
        if kind == rocksdb::ErrorKind::Corruption {
            StorageError::Corrupt { what: what.to_owned(), detail }
        } else if detail.contains("No space left") || detail.contains("NoSpace") {
            StorageError::DiskExhausted { detail: format!("{what}: {detail}") }
        } else {
            StorageError::Io { what: what.to_owned(), detail }
        }
    }

    /// Fails for a feature level that this program does not know: it would decide commands differently from the other nodes.
    pub(crate) fn check_level(found: u64) -> Result<(), Self> {
        if found > NEWEST_RULES.into() { Err(StorageError::NewerLevel { found }) } else { Ok(()) }
    }

    /// A stored row does not decode.
    pub(crate) fn row(what: impl fmt::Display, error: DecodeError) -> Self {
        StorageError::Corrupt { what: what.to_string(), detail: error.to_string() }
    }

    /// The process must end: going on might turn a failed write into a wrong answer.
    pub(crate) fn is_fatal(&self) -> bool {
        match self {
            StorageError::Stopped(first) => first.is_fatal(),
            StorageError::Corrupt { .. } | StorageError::Io { .. } => true,
            _ => false,
        }
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> io::Error {
        io::Error::other(error)
    }
}

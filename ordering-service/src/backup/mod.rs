//! Backups: everything that is applied, shard by shard, as files that need no particular node, disk or version of RocksDB.
//!
//! | file | holds |
//! |---|---|
//! | `shard-N.snapshot` | the snapshot of shard N, the bytes that a node that catches up would be sent, with their checksum |
//! | `manifest.toml` | what belongs to the backup; written last |

mod lineage;
mod manifest;
mod partial;
mod recover;
mod restore;
mod rotation;
mod save;
mod serve;

use std::{io, path::Path, time::Duration};

pub use self::{
    manifest::{Manifest, ShardFile},
    partial::{discard, name_of as partial_name},
    recover::{inspect, is_made_of, recover},
    restore::{Restored, Source, check_vacant, restore, restore_with},
    rotation::{backups_in, keep_newest, remove_abandoned, stamp, superseding},
    save::save,
    serve::{BackupStream, serve},
};
use crate::storage::{StorageError, Summary};

/// What is in a backup, shard by shard.
pub type Contents = (Manifest, Vec<Summary>);

/// Why a backup was not made, or not restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
    /// The storage of the new node.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the node ended the backup: {0}")]
    Node(#[from] tonic::Status),
    #[error("the node sent nothing for {} s", .0.as_secs())]
    Silent(Duration),
    #[error("the backup cannot be used: {0}")]
    Damaged(String),
    /// The backups do not fit the kind of restore that was asked for.
    #[error("{0}")]
    Unsuitable(String),
    #[error("{0} exists already: choose a path that does not exist")]
    Exists(String),
    #[error("{path} contains the data of {occupant}: stop that node, and add --yes to replace its data")]
    Occupied { path: String, occupant: String },
}

impl BackupError {
    fn io(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let what = format!("{action} {}", path.display());
        move |source| Self::Io { what, source }
    }
}

/// Reads a whole backup and says what is in it, shard by shard: it could be restored.
pub fn contents(folder: &Path) -> Result<Contents, BackupError> {
    let manifest = Manifest::verified(folder)?;
    let summaries = manifest.shards.iter().map(|file| Ok(Summary::of(restore::chunks(folder, file.shard)?)?));
    let summaries = summaries.collect::<Result<_, BackupError>>()?;
    Ok((manifest, summaries))
}

/// Makes the names in a folder durable.
fn sync_folder(path: &Path) -> Result<(), BackupError> {
    let synced = std::fs::File::open(path).and_then(|folder| folder.sync_all());
    synced.map_err(BackupError::io("syncing", path))
}

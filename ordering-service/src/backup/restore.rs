//! The first node of a new cluster, out of a backup.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

use bytes::Bytes;
use service_kit::rng::Randomness;

use super::{BackupError, Manifest, ShardFile};
use crate::{
    cluster::bootstrap::new_cluster_id,
    limits::RESTORE_CHUNK_BYTES,
    storage::{
        Storage, StorageError, StorageOptions,
        folder::{occupant, replace},
        types::Membership,
    },
    types::{NodeId, NodeInfo, ShardId},
};

/// What came of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    pub cluster_id: String,
    /// Its only voter so far.
    pub node_id: NodeId,
}

/// Where the new data gathers, in the data directory: that may be a volume of its own, which nothing can be moved into from outside.
const UNFINISHED: &str = "restoring";

/// Fills `data_dir` with the data of a node that is the only voter of a new cluster. The cluster has another id than the one that was backed
/// up, so that their nodes do not mix. The address and the site of the node are `info`'s. What another node has there is deleted in the end,
/// if it `may_delete`; files of others stay.
///
/// # Errors
/// The backup is damaged, or a node has data in the directory. Everything there is as it was then.
pub async fn restore(
    backup: &Path,
    data_dir: &Path,
    may_delete: bool,
    node_id: NodeId,
    info: NodeInfo,
    randomness: &Randomness,
) -> Result<Restored, BackupError> {
    let manifest = Manifest::verified(backup)?;
    let unfinished = data_dir.join(UNFINISHED);
    if !may_delete {
        check_vacant(data_dir)?;
    }
    let clear = || match fs::remove_dir_all(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(BackupError::io("removing", &unfinished)(error))
        }
        _ => Ok(()),
    };
    clear()?;
    let restored = async {
        let cluster_id = fill(&unfinished, backup, &manifest, node_id, info, randomness).await?;
        replace(&unfinished, data_dir)?;
        Ok(Restored { cluster_id, node_id })
    };
    let restored = restored.await;
    if restored.is_err() {
        // Why it failed is worth more than that this fails, too.
        let _ = clear();
    }
    restored
}

/// Fails if a node has data in the directory.
pub fn check_vacant(data_dir: &Path) -> Result<(), BackupError> {
    let occupied = |occupant| Err(BackupError::Occupied { path: data_dir.display().to_string(), occupant });
    // An attempt that was cut short while it replaced what was there need not ask again.
    let is_begun = data_dir.join(UNFINISHED).join("marker").exists() && !data_dir.join("marker").exists();
    occupant(data_dir).filter(|_| !is_begun).map_or(Ok(()), occupied)
}

/// Begins a node's storage with everything that is in the backup. Gives the id of its cluster.
async fn fill(
    directory: &Path,
    backup: &Path,
    manifest: &Manifest,
    node_id: NodeId,
    info: NodeInfo,
    randomness: &Randomness,
) -> Result<String, BackupError> {
    let cluster_id = new_cluster_id(randomness);
    let storage = Storage::open(directory, StorageOptions::new(node_id, randomness.bytes()))?;
    storage.set_cluster(&cluster_id, manifest.data_shards)?;
    let info = NodeInfo { disk_id: storage.marker().disk_id, ..info };
    let members = Membership::new(vec![[node_id].into()], BTreeMap::from([(node_id, info)]))
        .map_err(|error| StorageError::Invalid(error.to_string()))?;
    for file in &manifest.shards {
        storage.restore(file.shard, chunks(backup, file.shard)?, members.clone()).await?;
    }
    let closed = storage.closed();
    drop(storage);
    closed.await;
    Ok(cluster_id)
}

/// A shard's snapshot, piece by piece.
pub(super) fn chunks(
    backup: &Path,
    shard: ShardId,
) -> Result<impl Iterator<Item = Result<Bytes, StorageError>>, BackupError> {
    let path = backup.join(ShardFile::name(shard));
    let mut file = File::open(&path).map_err(BackupError::io("reading", &path))?;
    Ok(std::iter::from_fn(move || {
        let mut chunk = vec![0; RESTORE_CHUNK_BYTES];
        match read(&mut file, &mut chunk) {
            Ok(0) => None,
            Ok(length) => {
                chunk.truncate(length);
                Some(Ok(chunk.into()))
            }
            Err(error) => Some(Err(StorageError::Io {
                what: format!("reading {}", path.display()),
                detail: error.to_string(),
            })),
        }
    }))
}

fn read(file: &mut File, chunk: &mut [u8]) -> io::Result<usize> {
    loop {
        match file.read(chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

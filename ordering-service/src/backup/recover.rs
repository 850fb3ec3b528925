//! A backup out of the data directory of one stopped node, for when the majority of a cluster is gone.

use std::{fs, path::Path};

use concordat_proto::ordering::v1::{
    BackupEnd, BackupHead, BackupResponse, BackupShard, backup_response::Part,
};
use futures::{StreamExt, TryStreamExt, future, stream};
use tokio::task::spawn_blocking;

use super::{BackupError, Contents, Manifest, partial::Partial, serve::of_cell};
use crate::storage::{
    DiskIdentity, StorageError,
    salvage::{Salvage, Salvaged},
};

/// Says what a stopped node's data holds. Changes nothing there.
pub async fn inspect(data_dir: &Path) -> Result<Salvaged, BackupError> {
    let scratch =
        tempfile::tempdir().map_err(BackupError::io("creating a folder in", &std::env::temp_dir()))?;
    Ok(open(data_dir, scratch.path()).await?.close().await)
}

/// Writes everything that a stopped node holds to the backup `folder`, which must not exist. Changes nothing in `data_dir`, so the node
/// can still return to its cluster.
pub async fn recover(data_dir: &Path, folder: &Path) -> Result<(Salvaged, Contents), BackupError> {
    let partial = Partial::claim(folder)?;
    let scratch = partial.scratch();
    let salvage = open(data_dir, &scratch).await?;
    let written = write(&salvage, &partial).await;
    let found = salvage.close().await;
    written?;
    fs::remove_dir_all(&scratch).map_err(BackupError::io("removing", &scratch))?;
    Ok((found, partial.finish().await?))
}

/// Whether `data_dir` still holds the node that a backup was made of.
pub fn is_made_of(backup: &Path, data_dir: &Path) -> bool {
    let (Ok(manifest), Ok(Some(node))) = (Manifest::read(backup), DiskIdentity::read(data_dir)) else {
        return false;
    };
    node.node_id == manifest.node_id && node.cluster.is_some_and(|of| of.cluster_id == manifest.cluster_id)
}

async fn open(data_dir: &Path, scratch: &Path) -> Result<Salvage, StorageError> {
    let (data_dir, scratch) = (data_dir.to_owned(), scratch.to_owned());
    let opened = spawn_blocking(move || Salvage::open(&data_dir, &scratch)).await;
    opened.map_err(|panic| StorageError::Invalid(panic.to_string()))?
}

async fn write(salvage: &Salvage, partial: &Partial) -> Result<(), BackupError> {
    let Salvaged { cluster_id, node_id, data_shards, shards, .. } = salvage.found.clone();
    let head = BackupHead { cluster_id, node_id, data_shards, ..BackupHead::default() };
    let head = of_cell(head, &salvage.cell, salvage.catalogue.as_ref());
    let one = |part| stream::once(future::ok::<_, StorageError>(part));
    let shards = stream::iter(shards.into_iter().rev().map(|of| of.shard)).map(|shard| {
        let bytes = salvage.storage.snapshot(shard)?.map_ok(Part::Bytes);
        Ok::<_, StorageError>(one(Part::Shard(BackupShard { shard })).chain(bytes))
    });
    let parts = one(Part::Head(head)).chain(shards.try_flatten()).chain(one(Part::End(BackupEnd {})));
    partial.write(parts.map(|part| Ok(BackupResponse { part: Some(part?) }))).await
}

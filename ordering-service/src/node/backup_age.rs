//! When the cluster was last backed up. Only the operator's side knows that a backup reached its disk, so it tells every node.

use std::fs;

use concordat_proto::ordering::v1::RecordBackupRequest;

use crate::{
    error::ApiError,
    metrics::LAST_BACKUP_TIMESTAMP_SECONDS,
    node::Node,
    storage::{StorageError, marker::replace_file},
};

/// In the data directory: the cluster's id and the time in milliseconds since 1970. The id keeps a cluster that is restored into the same
/// directory from taking over the time.
const FILE: &str = "last-backup";

/// Sets the metric to what was recorded before the node started.
pub(crate) fn load(node: &Node) {
    set_metric(node, stored_ms(node).unwrap_or(0));
}

/// Remembers a backup, unless a newer one is known. Blocks.
pub(crate) fn record(node: &Node, backup: &RecordBackupRequest) -> Result<(), ApiError> {
    let own = node.identity.cluster().ok_or(ApiError::NoCluster)?.id;
    if own != backup.cluster_id {
        return Err(ApiError::Precondition(format!("the backup does not belong to this cluster, {own}")));
    }
    let now_ms = node.clock.now_ms();
    // A time in the future was recorded by a wrong clock, and would hide that backups have stopped.
    let known_ms = stored_ms(node).filter(|ms| *ms <= now_ms).unwrap_or(0);
    let newest_ms = now_ms.saturating_sub(backup.age_ms).max(known_ms);
    set_metric(node, newest_ms);
    Ok(replace_file(&node.config.data_dir, FILE, format!("{own} {newest_ms}\n").as_bytes())?)
}

/// Counts the cell as never backed up, because it has got a shard that its backups lack.
pub(crate) fn reset(node: &Node) -> Result<(), StorageError> {
    set_metric(node, 0);
    replace_file(&node.config.data_dir, FILE, b"")
}

fn stored_ms(node: &Node) -> Option<u64> {
    let text = fs::read_to_string(node.config.data_dir.join(FILE)).ok()?;
    let (cluster_id, ms) = text.trim_end().rsplit_once(' ')?;
    ms.parse().ok().filter(|_| node.identity.cluster().is_some_and(|own| own.id == cluster_id))
}

fn set_metric(node: &Node, ms: u64) {
    node.metrics.node(LAST_BACKUP_TIMESTAMP_SECONDS).set((ms / 1000) as f64);
}

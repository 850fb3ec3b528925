//! The node's side of a backup.

use std::{collections::BTreeSet, sync::Arc};

use concordat_proto::ordering::v1::{
    BackupEnd, BackupHead, BackupResponse, BackupShard, Catalogue, backup_response::Part,
};
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::{
    catalogue::CellName,
    cells,
    consensus::linearize,
    error::ApiError,
    limits,
    node::{Node, replicas},
    types::DIRECTORY,
};

/// The parts of a backup.
pub type BackupStream = ReceiverStream<Result<BackupResponse, Status>>;

/// Streams everything that is applied.
pub fn serve(node: Arc<Node>) -> Result<BackupStream, ApiError> {
    cells::require_member(&node)?;
    node.readable_directory()?;
    node.readable_data()?;
    let (out, parts) = mpsc::channel(limits::BACKUP_QUEUE);
    tokio::spawn(async move {
        let sent = tokio::select! {
            sent = send_all(&node, &out) => sent,
            () = node.stop.cancelled() => Err(Status::unavailable("the node is shutting down: back up another node")),
        };
        if let Err(status) = sent {
            let _ = out.send_timeout(Err(status), limits::BACKUP_SEND_TIMEOUT).await;
        }
    });
    Ok(ReceiverStream::new(parts))
}

async fn send_all(node: &Node, out: &mpsc::Sender<Result<BackupResponse, Status>>) -> Result<(), Status> {
    let send = async |part| {
        let gone = |_| Status::cancelled("the receiver of the backup has disconnected");
        // While a snapshot is read, nothing leaves the disk: a receiver that hangs must not hold it for ever.
        out.send_timeout(Ok(BackupResponse { part: Some(part) }), limits::BACKUP_SEND_TIMEOUT)
            .await
            .map_err(gone)
    };
    // A cell's backup needs the directory only for the loss of `main/1`, so a cut-off region takes the copy that it has.
    let catch_up = async || match cells::catch_up(node).await {
        Err(ApiError::NoQuorum { .. }) if !node.config.cell.is_main() => Ok(()),
        caught_up => caught_up,
    };
    catch_up().await?;
    // A node of a cell that was given up looks cut off, too, until it has pinged the directory's leader.
    cells::require_member(node)?;
    let layout = || (node.catalogue().is_some(), cells::shards_of(node, node.config.cell.as_str()));
    let (before, cluster_id) =
        (layout(), node.identity.cluster().map(|cluster| cluster.id).unwrap_or_default());
    let head = BackupHead {
        cluster_id,
        node_id: node.identity.node_id,
        data_shards: node.bootstrapped_shards(),
        ..BackupHead::default()
    };
    send(Part::Head(of_cell(head, &node.config.cell, node.catalogue().as_deref()))).await?;
    // A group is assigned in the directory before it begins in its shard, so the directory has to be the newest.
    for id in before.1.iter().copied().rev().chain([DIRECTORY]) {
        let shard = node.shard(id)?;
        if id == DIRECTORY {
            catch_up().await?
        } else {
            linearize(node, shard).await?
        }
        send(Part::Shard(BackupShard { shard: shard.id() })).await?;
        let mut chunks = node.storage.snapshot(shard.id()).map_err(ApiError::from)?;
        while let Some(chunk) = chunks.next().await {
            send(Part::Bytes(chunk.map_err(ApiError::from)?)).await?;
        }
    }
    replicas::refresh(node).await.map_err(ApiError::from)?;
    cells::require_member(node)?;
    if layout() != before {
        return Err(Status::aborted("shards were added or moved during the backup: make it again"));
    }
    send(Part::End(BackupEnd {})).await
}

/// Adds to the head of a backup which cells it covers, if the cluster has a catalogue.
pub(super) fn of_cell(head: BackupHead, cell: &CellName, catalogue: Option<&Catalogue>) -> BackupHead {
    let Some(catalogue) = catalogue else { return head };
    let others: BTreeSet<_> =
        catalogue.live_shards().map(|shard| &shard.cell).filter(|name| *name != cell.as_str()).collect();
    BackupHead { cell: cell.to_string(), other_cells: others.into_iter().cloned().collect(), ..head }
}

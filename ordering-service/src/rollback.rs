//! Stores the [receipts](crate::raft::receipts), and takes the node out of service when its disk turns out to be rolled back.
//!
//! The process keeps running, so that its status can name the cause and the remedy.

use std::sync::Arc;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    limits::{RECEIPTS_INTERVAL, RECEIPTS_KEPT},
    node::{Node, blocking},
    raft::peer::Complaints,
    storage::receipts::StoredReceipts,
};

/// Runs until `end`.
pub(crate) async fn run(node: Arc<Node>, end: CancellationToken) {
    let receipts = &node.identity.receipts;
    let (mut stored, complaints) = (receipts.to_stored(), Complaints::default());
    let mut is_stopped = false;
    while !end.is_cancelled() {
        tokio::select! {
            () = end.cancelled() => {}
            () = sleep(RECEIPTS_INTERVAL) => {}
            () = receipts.rolled_back(), if !is_stopped => {
                is_stopped = true;
                stop_serving(&node).await;
            }
        }
        store(&node, &mut stored, &complaints).await;
    }
}

async fn stop_serving(node: &Node) {
    if let Err(error) = node.require_sound_disk() {
        tracing::error!("{error}");
    }
    node.stop.cancel();
    if let Some(shards) = node.shards.get() {
        shards.stop().await;
    }
}

async fn store(node: &Node, stored: &mut StoredReceipts, complaints: &Complaints) {
    // A removed node may come back, so its receipt is kept while there is room.
    let members = node.nodes();
    node.identity.receipts.trim(RECEIPTS_KEPT, |disk_id| members.values().any(|of| of.disk_id == *disk_id));
    let (current, storage) = (node.identity.receipts.to_stored(), node.storage.clone());
    if current == *stored {
        return;
    }
    match blocking(move || Ok(storage.set_receipts(&current).map(|()| current)?)).await {
        Ok(current) => *stored = current,
        Err(error) => complaints.complain(&error.to_string(), || {
            tracing::warn!("cannot store how far the disks of the peers have come: {error}");
        }),
    }
}

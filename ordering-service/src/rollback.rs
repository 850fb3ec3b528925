//! Stores the [receipts](crate::raft::receipts), and takes the node out of service when its disk turns out to be rolled back.
//!
//! The process keeps running, so that its status can name the cause and the remedy.

use std::sync::Arc;

use concordat_proto::raft::v1::{IdentifyRequest, PingRequest};
use futures::future::join_all;
use service_kit::status::StatusFacts;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    limits::{RECEIPTS_INTERVAL, RECEIPTS_KEPT, ROLLBACK_GRACE},
    node::{Node, blocking},
    raft::{
        peer::{Complaints, channel, client},
        receipts::ROLLED_BACK_KEY,
    },
    storage::receipts::StoredReceipts,
};

/// Runs until `end`. The node must be listening.
pub(crate) async fn run(node: Arc<Node>, end: CancellationToken) {
    tokio::join!(end.run_until_cancelled(check_with_seeds(&node)), watch(&node, &end));
    node.identity.receipts.grace.cancel();
}

/// Members present their receipts in their pings. Nobody pings a node that was removed, so it asks the nodes in its `--join` itself.
async fn check_with_seeds(node: &Node) {
    if node.identity.cluster().is_some() {
        let seeds = node.config.join.iter().flat_map(|join| &join.seeds);
        let checks = join_all(seeds.map(|seed| timeout(ROLLBACK_GRACE, check_with(node, seed))));
        tokio::join!(checks, sleep(ROLLBACK_GRACE));
    }
    node.identity.receipts.grace.cancel();
}

async fn check_with(node: &Node, seed: &str) -> Option<()> {
    let (me, mut client) = (&node.identity, client(channel(seed, node.peers.network())?));
    let witness = client.identify(IdentifyRequest {}).await.ok()?.into_inner().node_id;
    let refusal = client.ping(PingRequest { hello: Some(me.hello(witness, [0; 16])) }).await.err()?;
    let is_about_me =
        StatusFacts::of(&refusal).metadata.get(ROLLED_BACK_KEY) == Some(&me.node_id.to_string());
    is_about_me.then(|| me.receipts.set_rolled_back(witness))
}

async fn watch(node: &Node, end: &CancellationToken) {
    let receipts = &node.identity.receipts;
    let (mut stored, complaints) = (node.storage.receipts().unwrap_or_default(), Complaints::default());
    let mut is_stopped = false;
    while !end.is_cancelled() {
        tokio::select! {
            () = end.cancelled() => {}
            () = sleep(RECEIPTS_INTERVAL) => {}
            () = receipts.rolled_back(), if !is_stopped => {
                is_stopped = true;
                stop_serving(node).await;
            }
        }
        store(node, &mut stored, &complaints).await;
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

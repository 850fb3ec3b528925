//! What a gateway does when the catalogue of cells changes: it stores it, and updates its metrics.

use std::{collections::BTreeSet, sync::Arc};

use concordat_proto::ordering::v1::Catalogue;
use service_kit::{clock::ticker, metrics::GaugeSet};
use tokio::sync::watch;

use crate::{
    cluster::{Cluster, modes::Mode},
    limits::CELL_METRICS_INTERVAL,
    metrics,
    store::Store,
};

/// Stores each new catalogue. Never returns.
pub(crate) async fn store(cluster: Arc<Cluster>, store: Arc<Store>) {
    let mut changes = cluster.board.cells.changes();
    // `cluster` holds the sender.
    loop {
        let newest = changes.borrow_and_update().clone();
        if let Some((newest, first)) = newest.zip(cluster.board.cells.first().map(|first| first.version)) {
            let of_task = Arc::clone(&store);
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || of_task.put_catalogue(first, &newest)).await
            {
                tracing::warn!(%error, "the catalogue of cells is not stored yet");
                store.writable().await;
                continue;
            }
        }
        let _ = changes.changed().await;
    }
}

/// The catalogue without the restores after `version`.
pub(crate) fn as_of(newest: &Catalogue, version: u64) -> Catalogue {
    let mut earlier = Catalogue { version, ..newest.clone() };
    for shard in earlier.shards.iter_mut().filter(|shard| newest.shard_generation(shard.shard) > version) {
        shard.generation = Some(0);
    }
    earlier
}

/// The name under which gateways link their relays. A gateway that has set its copies of a restored cell aside must not exchange entries
/// with one that has not, so the name includes the last restore that this process started with.
pub(crate) fn relay_name(cluster: &Cluster, cluster_id: &str) -> String {
    let newest = cluster.board.cells.catalogue().unwrap_or_default();
    // Nothing is relayed for a lost shard, and retiring its cell needs no restart.
    let generations = |first: &Catalogue| {
        let live = first.shards.iter().filter(|of| newest.shard(of.shard).is_none_or(|now| !now.is_lost()));
        live.map(|of| first.shard_generation(of.shard)).max()
    };
    match cluster.board.cells.first().and_then(generations) {
        None | Some(0) => cluster_id.to_owned(),
        Some(generation) => format!("{cluster_id}+{generation}"),
    }
}

/// Sets the relay's name for a gateway that belongs to `cluster_id`, and again whenever the catalogue changes it.
pub(crate) async fn name_relay(cluster: &Cluster, cluster_id: &str, name: &watch::Sender<Option<String>>) {
    let mut changes = cluster.board.cells.changes();
    loop {
        let next = Some(relay_name(cluster, cluster_id));
        name.send_if_modified(|current| std::mem::replace(current, next.clone()) != next);
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps the metrics of cells up to date, and logs each cell that this process can no longer use. Never returns.
pub(crate) async fn observe(cluster: Arc<Cluster>) {
    let (cells, mut logged) = (&cluster.board.cells, BTreeSet::new());
    let _ = cells.changes().wait_for(Option::is_some).await.map(drop);
    let (mut ticks, mut gauges) = (ticker(CELL_METRICS_INTERVAL), GaugeSet::default());
    loop {
        ticks.tick().await;
        let catalogue = cells.catalogue().unwrap_or_default();
        let mut values = Vec::new();
        for shard in catalogue.live_shards() {
            values.push(metrics::shard_of_cell(
                shard.shard,
                &shard.cell,
                cluster.is_in_own_region(shard.shard),
            ));
        }
        for cell in catalogue.live_shards().map(|shard| &shard.cell).collect::<BTreeSet<_>>() {
            let is_reachable =
                catalogue.shards_of(cell).any(|shard| cluster.modes.of(shard) != Mode::Unavailable);
            values.extend(metrics::cell(cell, is_reachable, cells.needs_restart(cell)));
            if cells.needs_restart(cell) && logged.insert(cell.clone()) {
                tracing::error!(
                    cell,
                    "this cell was given up: restart this gateway to use it again, once the cell is restored"
                );
            }
        }
        gauges.replace(values);
    }
}

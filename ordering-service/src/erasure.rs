//! After a device was revoked or a person erased: the leaders have their shards forget it, and every node has the bytes leave its disk.
//! The same for a whole shard, after it has moved away.

use std::{collections::HashMap, sync::Arc};

use concordat_proto::ordering::v1::{
    Command, ForgetDevice, ForgetDevices, command, outcome::Outcome as Answer,
};
use service_kit::clock::ticker;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{linearize, propose},
    error::ApiError,
    feature_level::MEMBERSHIP,
    limits,
    node::{Node, blocking},
    raft::{peer::Complaints, shard::SharedShard},
    types::{DIRECTORY, ShardId},
    upgrade,
};

/// Works off the directory's queue of departures in the shards that this node leads, until `stop`.
pub(crate) async fn forget_departed(node: Arc<Node>, stop: CancellationToken) {
    let (mut ticks, mut restricted) = (ticker(limits::DEPARTURES_INTERVAL), node.hub.restrictions());
    let work = async {
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                _ = restricted.changed() => {}
            }
            let Some(shards) = node.shards.get() else { continue };
            for shard in shards.iter().filter(|shard| shard.view().leader == Some(node.identity.node_id)) {
                if let Err(error) = forget_in(&node, shard).await {
                    tracing::warn!(
                        shard = shard.id(),
                        "cannot delete the records of a departed device: {error}"
                    );
                }
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

/// What fails now is tried at the next look.
async fn forget_in(node: &Arc<Node>, shard: &SharedShard) -> Result<(), ApiError> {
    loop {
        let mut devices = next_devices(node, shard).await?;
        // A copy of the directory that lags may lack the successor of a replaced device, whose rows must be kept.
        if !devices.is_empty() && shard.id() != DIRECTORY && node.catalogue().is_some() {
            if linearize(node, node.shards()?.directory()).await.is_err() {
                return Ok(());
            }
            devices = next_devices(node, shard).await?;
        }
        if devices.is_empty() {
            return Ok(());
        }
        if !upgrade::is_active(shard, node.rules) {
            upgrade::raise(node, shard).await;
        }
        // By the directory's level, because only the newer command spares the successor of a replaced device.
        let command = match upgrade::is_active(node.shards()?.directory(), MEMBERSHIP) {
            true => command::Command::ForgetDevices(ForgetDevices { devices, restarts: false }),
            false => command::Command::ForgetDevice(devices.swap_remove(0)),
        };
        let Some(Answer::AccountChanged(_)) = propose(node, shard, Command { command: Some(command) }).await
        else {
            return Ok(());
        };
    }
}

async fn next_devices(node: &Arc<Node>, shard: &SharedShard) -> Result<Vec<ForgetDevice>, ApiError> {
    let (node, shard) = (node.clone(), shard.clone());
    blocking(move || next_step(&node, &shard)).await
}

/// The directory keeps a departure until every data shard has processed it. The leaders of other cells report their progress in pings.
fn next_step(node: &Node, shard: &SharedShard) -> Result<Vec<ForgetDevice>, ApiError> {
    let shards = node.shards()?;
    let directory = shards.directory().reader();
    if shard.id() != DIRECTORY {
        let mut devices = directory.departures(shard.reader().last_departure()?)?;
        // The shard compares this time with times of its own.
        for device in devices.iter_mut().filter(|device| device.erased_ms > 0) {
            device.erased_ms = node.clock.of_directory_ms(device.erased_ms).max(1);
        }
        return Ok(devices);
    }
    let mut through = u64::MAX;
    for id in node.live_shards() {
        through = through.min(match shards.get(id) {
            Some(data) => data.reader().last_departure()?,
            None => node.current_proof(id).map_or(0, |proof| proof.last_departure),
        });
    }
    let numbers =
        directory.departures(0)?.into_iter().map(|device| device.number).filter(|number| *number <= through);
    Ok(numbers.map(|number| ForgetDevice { number, ..ForgetDevice::default() }).collect())
}

/// Rewrites the files of each shard in which something was erased, until `stop`: neither the Raft log nor RocksDB does that by itself on a
/// quiet cluster.
pub(crate) async fn scrub(node: Arc<Node>, stop: CancellationToken) {
    let look_every = node.config.keeping.look_every.min(limits::RETENTION_INTERVAL);
    // The count of erasures, and the log entry up to which they are.
    let mut begun: HashMap<ShardId, (u64, u64)> = HashMap::new();
    let work = async {
        let mut pause = look_every * limits::SCRUB_CHECKS;
        loop {
            sleep(pause).await;
            let started = Instant::now();
            for shard in node.shards.get().into_iter().flat_map(|shards| shards.iter()) {
                let (of_node, of_shard, before) = (node.clone(), shard.clone(), begun.remove(&shard.id()));
                match blocking(move || scrub_step(&of_node, &of_shard, before)).await {
                    Ok(waits) => begun.extend(waits.map(|waits| (shard.id(), waits))),
                    Err(error) => {
                        tracing::warn!(shard = shard.id(), "cannot remove erased data from the disk: {error}")
                    }
                }
            }
            let usual = if begun.is_empty() { look_every * limits::SCRUB_CHECKS } else { look_every };
            pause = usual.max(started.elapsed() * limits::SCRUB_PAUSE_FACTOR);
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Erases the replicas that have left this node, until `stop`.
pub(crate) async fn erase_left_shards(node: Arc<Node>, stop: CancellationToken) {
    let (mut ticks, complaints) = (ticker(limits::CATALOGUE_INTERVAL), Complaints::default());
    let work = async {
        loop {
            ticks.tick().await;
            let shards = node.cells.to_erase.lock().clone();
            for shard in shards {
                let storage = node.storage.clone();
                match blocking(move || Ok(storage.erase_shard(shard)?)).await {
                    Ok(true) => _ = node.cells.to_erase.lock().remove(&shard),
                    Ok(false) => {}
                    Err(error) => complaints.complain(&error.to_string(), || {
                        tracing::warn!(shard, "cannot erase a shard that has left this node: {error}");
                    }),
                }
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Returns what is still to be done.
fn scrub_step(
    node: &Node,
    shard: &SharedShard,
    begun: Option<(u64, u64)>,
) -> Result<Option<(u64, u64)>, ApiError> {
    if let Some((count, index)) = begun {
        return Ok(if node.storage.scrub(shard.id(), count, index)? { None } else { begun });
    }
    let count = shard.reader().erasures()?;
    if count == node.storage.scrubbed(shard.id()) {
        return Ok(None);
    }
    let index = shard.reader().last_applied().map_or(0, |last| last.index);
    shard.purge_soon(index);
    Ok(Some((count, index)))
}

//! What a node does after it was restored from the backup of a cell. Its progress is stored, so a restart continues it.

use std::sync::Arc;

use bytes::Bytes;
use concordat_proto::{
    convert::gateway_id,
    log::v1::Refused,
    ordering::v1::{AssignGroup, Command, ForgetDevice, ForgetDevices, command, outcome::Outcome},
    raft::v1::administer_request::Change,
};
use group_log::ClientId;
use tokio::time::sleep;

use super::{change::update, origin};
use crate::{
    branches,
    catalogue::{moves::leave_foreign, rules},
    cells::{catch_up, member},
    cluster::change::administer,
    consensus::{linearize, propose},
    error::ApiError,
    eviction, limits,
    node::{Node, blocking, replicas::refresh},
    raft::{peer::Complaints, shard::SharedShard},
    storage::{
        ShardReader,
        cell::{DiskCell, Stage},
    },
    types::DIRECTORY,
    upgrade,
};

/// Returns when the node has left `stage`, or at once if it is in another one.
pub(crate) async fn complete(node: &Arc<Node>, stage: Stage) {
    let complaints = Complaints::default();
    while node.storage.cell().stage == stage {
        if let Err(error) = advance(node, stage).await {
            complaints
                .complain(&error.to_string(), || tracing::info!("the restore is not complete yet: {error}"));
            sleep(limits::ADMIT_RETRY).await;
        }
    }
}

async fn advance(node: &Arc<Node>, from: Stage) -> Result<(), ApiError> {
    let stage = match from {
        Stage::Restored if node.config.cell.is_main() => {
            start_new_cluster(node).await.map(|()| Stage::Prepared)?
        }
        Stage::Restored => prepare_shards(node).await.map(|()| Stage::Prepared)?,
        Stage::Prepared | Stage::Member => reconcile(node).await.map(|()| Stage::Member)?,
    };
    let disk = node.storage.cell();
    node.storage.set_cell(DiskCell {
        stage,
        origin: disk.origin.filter(|_| stage != Stage::Member),
        ..disk
    })?;
    Ok(refresh(node).await?)
}

async fn start_new_cluster(node: &Node) -> Result<(), ApiError> {
    let me = node.identity.node_id;
    let info = node.shards()?.node(me).ok_or(ApiError::NoCluster)?;
    let first = member(me, &info, node.config.cell.as_str(), 0);
    let former = node.storage.cell().origin;
    let restored: Vec<_> = node.shards()?.data().map(|shard| shard.id()).collect();
    update(node, |catalogue| {
        former.iter().for_each(|former| origin::record(catalogue, former));
        rules::start_new_cluster(catalogue, &first)?;
        leave_foreign(catalogue, &first, &restored);
        Ok(())
    })
    .await
}

/// Drops what the shards remember about the world outside them, while this node is still their only voter.
async fn prepare_shards(node: &Arc<Node>) -> Result<(), ApiError> {
    for shard in node.shards()?.data() {
        linearize(node, shard).await?;
        forget(node, shard, Vec::new()).await?;
    }
    // Gateways set their copies aside, so they would never end the registrations in the backup. A site takes its registrations over when it
    // returns, and until then members must keep the keys for its backlog.
    for gateway in branches::list(node).await?.gateways {
        let id = gateway_id("gateway_id", &gateway.gateway_id).map_err(|error| Refused::from(&error))?;
        for shard in node.shards()?.data() {
            let reader = shard.reader().clone();
            if blocking(move || Ok(reader.lease(&id)?)).await?.is_none() {
                eviction::evict(node, shard, id).await?;
            }
        }
    }
    Ok(())
}

/// Restarts the shard's queue of departures, and forgets some of these devices. Returns how many.
async fn forget(node: &Node, shard: &SharedShard, devices: Vec<ForgetDevice>) -> Result<usize, ApiError> {
    // Only a leader proposes, and other nodes may have joined the cell meanwhile.
    administer(node, shard.id(), Change::HandOver(node.identity.node_id), limits::ADMIN_TIMEOUT).await?;
    upgrade::raise(node, shard).await;
    let restart = command::Command::ForgetDevices(ForgetDevices { devices, restarts: true });
    match propose(node, shard, Command { command: Some(restart) }).await {
        Some(Outcome::AccountChanged(changed)) => Ok(changed.number as usize),
        _ => Err(ApiError::NoQuorum { shard: shard.id(), waited: node.timing.submission }),
    }
}

/// Makes the shards and the directory agree, although they come from different moments.
async fn reconcile(node: &Arc<Node>) -> Result<(), ApiError> {
    if !node.cells.is_in_service() {
        return Err(ApiError::Precondition("this node has not joined its cell: check --join".into()));
    }
    catch_up(node).await?;
    list_groups(node).await?;
    for shard in node.shards()?.data() {
        forget_departed(node, shard).await?;
    }
    tracing::info!("the restore of this cell is complete");
    Ok(())
}

/// Deletes the rows of devices and people that were revoked or erased after the backup. The directory's queue no longer has them.
async fn forget_departed(node: &Node, shard: &SharedShard) -> Result<(), ApiError> {
    let (mut after, now_ms) = (Some(Bytes::new()), node.clock.now_ms());
    while let Some(from) = after {
        let (clients, directory) = (shard.reader().clone(), node.shards()?.directory().reader().clone());
        let mut departed;
        (departed, after) = blocking(move || departed_after(&clients, &directory, from, now_ms)).await?;
        while !departed.is_empty() {
            let through = forget(node, shard, departed.clone()).await?;
            departed.drain(..through);
        }
    }
    Ok(())
}

/// Looks at one page of a shard's clients. Returns those that have departed, and where the next page begins.
fn departed_after(
    clients: &ShardReader,
    directory: &ShardReader,
    mut after: Bytes,
    now_ms: u64,
) -> Result<(Vec<ForgetDevice>, Option<Bytes>), ApiError> {
    let mut departed = Vec::new();
    for _ in 0..limits::GROUPS_PER_PAGE {
        let Some(next) = clients.next_client(&after)? else { return Ok((departed, None)) };
        after = next;
        let Ok(client) = ClientId::new(after.clone()) else { continue };
        let (restriction, account) = directory.numbered_account(&client.person())?;
        // A person's unnamed device need not be listed.
        let is_retired = restriction > 0
            && client.device().is_some()
            && account.devices().iter().all(|of| of.client != client);
        if is_retired || account.is_erased() {
            let erased_ms = if account.is_erased() { now_ms } else { 0 };
            departed.push(ForgetDevice { client_id: after.clone(), erased_ms, ..ForgetDevice::default() });
        }
    }
    Ok((departed, Some(after)))
}

/// Adds groups to the directory that it lacks because it was itself restored from an older copy.
async fn list_groups(node: &Arc<Node>) -> Result<(), ApiError> {
    let catalogue = node.catalogue().unwrap_or_default();
    for shard in node.shards()?.data() {
        let mut after = None;
        loop {
            let (groups, directory) = (shard.reader().clone(), node.shards()?.directory().reader().clone());
            let page = blocking(move || {
                let page = groups.groups_after(after.as_deref(), limits::GROUPS_PER_PAGE)?.into_iter();
                page.map(|(id, ..)| Ok((directory.locate(&id)?, id))).collect::<Result<Vec<_>, ApiError>>()
            });
            let page = page.await?;
            after = page.last().map(|(_, id)| id.clone());
            for (listed, group_id) in page.into_iter().filter(|(_, id)| catalogue.shard_by_tag(id).is_none())
            {
                if listed.is_none() {
                    let assign = AssignGroup { group_id, shard: shard.id(), ..AssignGroup::default() };
                    administer(node, DIRECTORY, Change::AssignGroup(assign), limits::ADMIN_TIMEOUT).await?;
                } else if listed != Some(shard.id()) {
                    tracing::warn!(
                        shard = shard.id(),
                        "a restored group is unreachable: another group has taken its id"
                    );
                }
            }
            if after.is_none() {
                break;
            }
        }
    }
    Ok(())
}

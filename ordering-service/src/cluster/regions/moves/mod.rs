//! Moves a shard to another cell. An operator writes the move to the catalogue, and whichever node leads the shard carries it out.

mod next;
mod preflight;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{CellShard, MoveShardRequest, MoveStage},
    raft::v1::{IdentifyResponse, administer_request::Change},
};
use futures::future::{join, join_all};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::next::{Step, Target, View, next};
use super::change::{nodes_of, parse_cell, responding, update};
use crate::{
    catalogue::{moves, rules::Rejection},
    cells::{catch_up, cell_of, observe},
    cluster::{
        change::{carry_out, write},
        describe,
    },
    consensus::linearize,
    error::ApiError,
    limits,
    metrics::MOVING_SHARDS,
    node::{Node, disk_pressure},
    raft::{
        shard::{MemberChange, Shard, SharedShard},
        wire::node_out,
    },
    types::{NodeId, NodeInfo},
};

/// Starts a move, or turns one back. Returns a version of the catalogue that has it.
pub(crate) async fn start(node: &Node, mut request: MoveShardRequest) -> Result<u64, ApiError> {
    request.cell = parse_cell(&request.cell)?.to_string();
    let (shard, cell) = (request.shard, request.cell.as_str());
    let preflight = preflight(node, &request).await;
    update(node, |catalogue| {
        let (before, nodes) = (catalogue.shard(shard).cloned(), nodes_of(node, cell));
        let disks: Vec<_> = nodes.iter().map(|(id, info, _)| (*id, disk_of(info))).collect();
        moves::start(catalogue, &request, &disks)?;
        let Some(before) = before.filter(|before| before.transfer.is_none() && before.cell != cell) else {
            return Ok(());
        };
        if let Some(problem) = clocks_ahead(node, cell, &before.cell) {
            return Err(problem);
        }
        // A move that cannot proceed would block other moves, and turning it back bars the new cell's disks from the shard.
        let responding = responding(node);
        let mut full = node.reach.full_disks(node.timing.alive_within());
        full.extend(disk_pressure::is_full(node).then_some(node.identity.node_id));
        if let Some((id, ..)) = nodes.iter().find(|(id, ..)| full.contains(id)) {
            return Err(format!("node {id} of cell {cell} has a full disk: enlarge it first"));
        }
        match nodes.iter().find(|(id, ..)| !responding.contains(id)) {
            Some((id, ..)) => {
                Err(format!("node {id} of cell {cell} does not respond: start or remove it first"))
            }
            None if nodes.is_empty() => Err(format!("cell {cell} has no nodes: start them first")),
            None if !observe(node, shard).has_quorum => {
                Err(format!("shard {shard} has no quorum: start the nodes of its cell first"))
            }
            None => preflight.clone(),
        }
    })
    .await?;
    Ok(node.catalogue().map_or(0, |catalogue| catalogue.version))
}

async fn preflight(node: &Node, request: &MoveShardRequest) -> Result<(), Rejection> {
    let from = node.catalogue().and_then(|all| Some(all.shard(request.shard)?.cell.clone()));
    let (from, to) =
        join(answers_of(node, from.as_deref().unwrap_or(MAIN_CELL)), answers_of(node, &request.cell)).await;
    preflight::check(request, observe(node, request.shard).leader_node_id, &from, &to)
}

/// What the nodes of a cell say about themselves, if they respond.
async fn answers_of(node: &Node, cell: &str) -> Vec<IdentifyResponse> {
    let responding = responding(node);
    let ids = nodes_of(node, cell).into_iter().map(|(id, ..)| id).filter(|id| responding.contains(id));
    join_all(ids.map(|id| describe(node, id))).await.into_iter().flatten().collect()
}

/// Carries out the move of a shard whenever this node leads it, until `stop`.
pub(crate) async fn run(node: Arc<Node>, stop: CancellationToken) {
    let mut catalogues = node.cells.catalogue.subscribe();
    let work = async {
        loop {
            let moving = moving(&node).map(|listed| listed.shard);
            let shard = moving.and_then(|id| node.shard(id).ok()).filter(|shard| leads(&node, shard));
            node.metrics.node(MOVING_SHARDS).set(u8::from(shard.is_some()));
            let waits_for = match shard {
                Some(shard) => take_step(&node, shard).await.unwrap_or_else(|error| Some(error.to_string())),
                None => None,
            };
            let is_idle = shard.is_none() || waits_for.is_some();
            *node.cells.move_waits_for.lock() = waits_for.unwrap_or_default();
            match moving {
                // `node` holds the sender.
                None => _ = catalogues.changed().await,
                Some(_) if is_idle => sleep(limits::MOVE_RETRY).await,
                Some(_) => sleep(limits::QUORUM_SAMPLE_INTERVAL).await,
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

fn moving(node: &Node) -> Option<CellShard> {
    node.catalogue()?.shards.iter().find(|shard| shard.transfer.is_some()).cloned()
}

fn leads(node: &Node, shard: &Shard) -> bool {
    node.cells.is_in_service() && shard.view().leader == Some(node.identity.node_id)
}

fn disk_of(info: &NodeInfo) -> Bytes {
    Bytes::copy_from_slice(&info.disk_id)
}

/// Retention goes by the clocks of a shard's cell, so a cell whose clocks are ahead would delete entries early.
fn clocks_ahead(node: &Node, to: &str, from: &str) -> Option<String> {
    let ahead_ms = u64::try_from(node.clock.cell_ahead_ms(to, from)?).ok()?;
    (ahead_ms > limits::CLOCK_ERROR_MS).then(|| {
        format!(
            "the clocks of cell {to} are {} s ahead of those of cell {from}: synchronize the ones that `admin health` names",
            ahead_ms / 1000
        )
    })
}

/// Waits for an answer to a new ping from each voter that seems ready. It may have died, or restarted with another clock, since the last one.
async fn first_silent(node: &Node, targets: &[Target]) -> Option<NodeId> {
    let asked = Instant::now();
    loop {
        let answered = node.reach.answered_since(asked);
        let ready = targets.iter().filter(|target| target.votes && target.obstacle.is_none());
        let silent = ready
            .map(|target| target.id)
            .find(|id| *id != node.identity.node_id && !answered.contains(id))?;
        if asked.elapsed() > node.timing.alive_within() {
            return Some(silent);
        }
        sleep(limits::QUORUM_SAMPLE_INTERVAL).await;
    }
}

/// Names a new voter that cannot call a node which the leader reaches. Behind such a one-way cut it could take votes, but neither lead the
/// shard nor end the move.
async fn one_way_cut(node: &Node, targets: &[Target], cells: [&str; 3]) -> Option<String> {
    let involved = cells.into_iter().flat_map(|cell| nodes_of(node, cell)).map(|(id, ..)| id).collect();
    let needed = &responding(node) & &involved;
    let ready = targets.iter().filter(|target| target.votes && target.obstacle.is_none());
    let ready: Vec<_> = ready.map(|target| target.id).collect();
    let answers = join_all(ready.iter().map(|id| describe(node, *id))).await;
    ready.into_iter().zip(answers).find_map(|(id, about)| unreached(id, about, &needed))
}

fn unreached(id: NodeId, about: Option<IdentifyResponse>, needed: &BTreeSet<NodeId>) -> Option<String> {
    let Some(about) = about else { return Some(format!("node {id} does not respond")) };
    let other = needed.iter().find(|other| !about.responding.contains(other))?;
    Some(format!("node {id} cannot reach node {other}: repair the network"))
}

/// Names a gateway that is connected to the leader's cell and not to `to`, and so would lose the shard's groups.
fn stranded_gateway(node: &Node, to: &str) -> Option<String> {
    // Sites do not connect to a cell without shards.
    node.catalogue()?.shards_of(to).next()?;
    let connected = |cell| {
        let nodes = nodes_of(node, cell).into_iter().map(|(id, ..)| id).collect();
        node.reach.gateways_at(&(&responding(node) & &nodes))
    };
    let here = &connected(node.config.cell.as_str()) | &node.watchers.here();
    let id = u128::from_be_bytes(here.difference(&connected(to)).next()?.0);
    Some(format!(
        "gateway {id:032x} is not connected to cell {to}: let it reach that cell's API addresses, or restart or stop it"
    ))
}

/// Returns what the move waits for, if it does.
async fn take_step(node: &Node, shard: &SharedShard) -> Result<Option<String>, ApiError> {
    // In this order, the directory is known to list every node of the membership that is still in the cluster.
    let membership = shard.membership();
    catch_up(node).await?;
    linearize(node, shard).await?;
    let Some(listed) = moving(node).filter(|listed| listed.shard == shard.id()) else { return Ok(None) };
    let stage = listed.moving().map_or(MoveStage::Unspecified, |(stage, _)| stage);
    let destination = moves::destination_of(&listed);
    let targets = targets(node, shard, destination).await;
    let is_committed = *shard.reader().membership().membership() == membership;
    if !leads(node, shard) || !is_committed || shard.membership() != membership {
        return Ok(None);
    }
    let step = next(&View {
        me: node.identity.node_id,
        stage,
        membership: &membership,
        targets: &targets,
        owners: &nodes_of(node, &listed.cell).into_iter().map(|(id, ..)| id).collect(),
        responding: &responding(node),
    });
    if !matches!(step, Step::Wait(_)) {
        tracing::info!(shard = shard.id(), ?stage, ?step, "moving a shard");
    }
    let gives_first_votes = matches!(step, Step::SetVoters(_))
        && !targets.iter().any(|target| membership.voter_ids().any(|id| id == target.id));
    let ends_copying = step == Step::Advance && stage == MoveStage::Copying;
    if gives_first_votes || ends_copying {
        if let Some(id) = first_silent(node, &targets).await {
            return Ok(Some(format!("node {id} does not respond")));
        }
        if let Some(cut) = one_way_cut(node, &targets, [destination, &listed.cell, MAIN_CELL]).await {
            return Ok(Some(cut));
        }
    }
    if ends_copying
        && let Some(problem) =
            clocks_ahead(node, destination, &listed.cell).or_else(|| stranded_gateway(node, destination))
    {
        return Ok(Some(problem));
    }
    let deadline = Instant::now() + limits::ADMIN_TIMEOUT;
    match step {
        Step::Wait(reason) => return Ok(Some(reason)),
        Step::Advance => return advance(node, &listed).await.map(|()| None),
        Step::AddLearner(id, info) => {
            write(shard, MemberChange::AddNodes(BTreeMap::from([(id, info)])), deadline).await
        }
        Step::RemoveLearners(ids) => write(shard, MemberChange::RemoveNodes(ids), deadline).await,
        Step::SetVoters(ids) => write(shard, MemberChange::ReplaceAllVoters(ids), deadline).await,
        Step::UpdateAddresses(id, info) => {
            carry_out(node, shard, Change::UpdateAddresses(node_out(id, &info)), deadline).await
        }
        Step::HandOver(to) => carry_out(node, shard, Change::HandOver(to), deadline).await,
    }?;
    Ok(None)
}

async fn advance(node: &Node, seen: &CellShard) -> Result<(), ApiError> {
    update(node, |catalogue| {
        moves::advance(catalogue, seen, &disks(node));
        Ok(())
    })
    .await
}

/// The cell of each disk in the cluster.
pub(super) fn disks(node: &Node) -> Vec<(Bytes, String)> {
    node.nodes().into_values().filter_map(|info| Some((disk_of(&info), cell_of(node, &info)?))).collect()
}

/// The nodes of `cell`. One has caught up if it gets the log as it is now within a short time: a number of entries would say nothing about
/// how long commits would wait for it.
async fn targets(node: &Node, shard: &Shard, cell: &str) -> Vec<Target> {
    let (nodes, last) = (nodes_of(node, cell), shard.progress().last.unwrap_or(0));
    let stored = |id: NodeId| match id == node.identity.node_id {
        true => Some(last),
        false => Some((*shard.metrics().replication?.get(&id)?)?.index),
    };
    let (responding, deadline) = (responding(node), Instant::now() + limits::MOVE_CATCH_UP);
    let is_awaited =
        |id: NodeId| responding.contains(&id) && shard.node(id).is_some() && stored(id) < Some(last);
    while nodes.iter().any(|(id, ..)| is_awaited(*id)) && Instant::now() < deadline {
        sleep(limits::QUORUM_SAMPLE_INTERVAL).await;
    }
    let full: BTreeSet<NodeId> = node.reach.full_disks(node.timing.alive_within());
    let target = |(id, info, votes)| {
        let obstacle = match stored(id) {
            _ if !responding.contains(&id) => Some("does not respond".to_owned()),
            _ if full.contains(&id) => Some("has a full disk".to_owned()),
            Some(index) if index >= last => None,
            Some(index) => Some(format!("lacks {} of {last} entries", last - index)),
            None => Some("is receiving its first copy".to_owned()),
        };
        Target { id, info, votes, obstacle, may_lead: !node.reach.should_not_lead(id) }
    };
    nodes.into_iter().map(target).collect()
}

/// Whether a node may be added to a shard, or promoted in it, on request. A request that was made for the shard's former cell may come late.
pub(crate) async fn may_join(node: &Node, shard: &Shard, member: &NodeInfo) -> Result<bool, ApiError> {
    let listed = || node.catalogue()?.shard(shard.id()).cloned();
    if !listed().is_some_and(|listed| moves::has_been_elsewhere(&listed)) {
        return Ok(true);
    }
    catch_up(node).await?;
    Ok(listed().map(|listed| listed.cell) == cell_of(node, member))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_no_vote_until_it_reaches_the_others() {
        let about =
            |nodes: &[NodeId]| Some(IdentifyResponse { responding: nodes.into(), ..Default::default() });
        let needed = [1, 4, 7].into();
        assert_eq!(unreached(7, about(&[1, 4, 7, 9]), &needed), None);
        assert!(unreached(7, about(&[1, 7]), &needed).unwrap().contains("cannot reach node 4"));
        assert!(unreached(7, None, &needed).is_some());
    }
}

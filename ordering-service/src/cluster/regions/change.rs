//! Changes of the catalogue: admitting a node to a cell, adding shards, and giving up or retiring a cell. Each can be repeated after a failure.

use std::collections::BTreeSet;

use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{
        AddShardsRequest, Catalogue, CellMember, CellState, Command, GiveUpCellRequest, RetireCellRequest,
        command, outcome::Outcome,
    },
    raft::v1::{AddLearner, Voters, administer_request::Change},
};
use tokio::time::{Instant, sleep};

use super::{moves, silence};
use crate::{
    catalogue::{
        CellName,
        moves::{end_without_leader, leave_foreign},
        rules::{self, Candidate, Rejection},
    },
    cells::{catch_up, cell_of, member, observe, shards_of},
    cluster::{
        bad,
        change::{Answer, administer, unfinished},
    },
    consensus::propose,
    error::ApiError,
    feature_level::{CELLS, MOVES},
    limits::{self, ADMIN_TIMEOUT},
    node::Node,
    raft::{shard::Shard, wire::node_out},
    types::{DIRECTORY, NodeId, NodeInfo, ShardId},
    upgrade,
};

/// The local copy of the catalogue, or version 0.
fn current(node: &Node) -> Catalogue {
    let initial = || rules::initial(node.data_shards(), &|| node.randomness.bytes());
    node.catalogue().map_or_else(initial, |catalogue| Catalogue::clone(&catalogue))
}

/// Applies a rule to the newest catalogue and stores the result, until the rule has nothing left to change.
pub(super) async fn update(
    node: &Node,
    rule: impl Fn(&mut Catalogue) -> Result<(), Rejection>,
) -> Result<(), ApiError> {
    for _ in 0..limits::CATALOGUE_ATTEMPTS {
        catch_up(node).await?;
        let before = current(node);
        let mut next = before.clone();
        rule(&mut next).map_err(ApiError::Precondition)?;
        if next == before {
            return Ok(());
        }
        next.version += 1;
        administer(node, DIRECTORY, Change::ReplaceCatalogue(next), ADMIN_TIMEOUT).await?;
    }
    Err(ApiError::Precondition("other changes of the cluster kept coming first: try again".into()))
}

/// The part of the directory's leader in [`update`].
pub(crate) async fn store(node: &Node, directory: &Shard, next: Catalogue) -> Result<Answer, ApiError> {
    upgrade::raise(node, directory).await;
    let (needed, feature) = if rules::needs_moves(&next) {
        (MOVES, "moving shards and retiring cells")
    } else {
        (CELLS, "regions")
    };
    if !upgrade::is_active(directory, needed) {
        let level =
            |id: &NodeId| if *id == node.identity.node_id { node.rules } else { node.reach.rules(*id) };
        let older: Vec<NodeId> = node.nodes().into_keys().filter(|id| level(id) < needed).collect();
        if older.is_empty() {
            return Ok(Answer::NotLeader);
        }
        return Err(ApiError::Precondition(format!(
            "the nodes {older:?} are too old for {feature}, or do not respond: upgrade or start them first"
        )));
    }
    let mut older = node.reach.older_gateways(node.timing.alive_within());
    older.extend(node.watchers.older());
    if next.version == 1 && !older.is_empty() {
        return Err(ApiError::Precondition(format!(
            "these gateways are too old for regions, and would miss Welcomes: {}. Upgrade all gateways first, sites included",
            Vec::from_iter(older).join(", ")
        )));
    }
    match propose(node, directory, Command { command: Some(command::Command::ReplaceCatalogue(next)) }).await
    {
        Some(Outcome::Refused(refused)) => Err(ApiError::Precondition(refused.message)),
        Some(Outcome::CatalogueStored(_)) => Ok(Answer::Done),
        _ => Ok(Answer::NotLeader),
    }
}

fn admit_rule(node: &Node, catalogue: &mut Catalogue, candidate: &Candidate) -> Result<(), Rejection> {
    let nodes = node.nodes();
    rules::admit(catalogue, candidate, |disk_id| nodes.values().any(|info| info.disk_id == disk_id))
}

/// Fails if a node could not join its cell now. Changes nothing.
pub(crate) fn check_admission(node: &Node, candidate: &Candidate) -> Result<(), ApiError> {
    admit_rule(node, &mut current(node), candidate).map_err(ApiError::Precondition)
}

/// Lists a node in its cell. That must precede its membership of the directory, where an unlisted node belongs to `main/1`.
pub(crate) async fn admit(node: &Node, candidate: &Candidate) -> Result<(), ApiError> {
    update(node, |catalogue| admit_rule(node, catalogue, candidate)).await
}

/// Has a node that returns with its disk erase the shards that have left its cell while it was not a member.
pub(crate) async fn readmit(node: &Node, member: &CellMember, stored: &[ShardId]) -> Result<(), ApiError> {
    update(node, |catalogue| {
        leave_foreign(catalogue, member, stored);
        Ok(())
    })
    .await
}

/// Fails at once if the members of a cell cannot be changed now, instead of making other changes wait.
pub(crate) fn require_quorum(node: &Node, cell: &str) -> Result<(), ApiError> {
    let is_lost = node.catalogue().is_some_and(|all| all.cell(cell).is_some_and(|cell| cell.state != 0));
    match shards_of(node, cell).into_iter().find(|shard| !observe(node, *shard).has_quorum) {
        Some(shard) if cell != MAIN_CELL && !is_lost => Err(ApiError::Precondition(format!(
            "shard {shard} of cell {cell} has no quorum now: start the cell's other nodes, or run `admin give-up-cell {cell}` if they \
             are lost"
        ))),
        _ => Ok(()),
    }
}

/// The nodes of a cell, and whether each should vote in its shards. A learner of `main/1` stays one until it is promoted.
pub(super) fn nodes_of(node: &Node, cell: &str) -> Vec<(NodeId, NodeInfo, bool)> {
    let Some(directory) = node.shards.get().map(|shards| shards.directory().membership()) else {
        return Vec::new();
    };
    let own = directory.nodes().filter(|(_, info)| cell_of(node, info).as_deref() == Some(cell));
    let votes = |id: NodeId| cell != MAIN_CELL || directory.voter_ids().any(|voter| voter == id);
    own.map(|(id, info)| (*id, info.clone(), votes(*id))).collect()
}

pub(super) fn parse_cell(name: &str) -> Result<CellName, ApiError> {
    name.parse().map_err(|_| bad("cell", "REGION/NUMBER, such as eu/1", format!("{name:?}")))
}

/// The nodes that answer pings, and this one.
pub(super) fn responding(node: &Node) -> BTreeSet<NodeId> {
    let mut nodes = node.reach.reachable(node.timing.alive_within());
    nodes.insert(node.identity.node_id);
    nodes
}

/// Gives a cell at least `total` shards, and returns them once the cell's nodes are their members.
pub(crate) async fn add_shards(node: &Node, request: AddShardsRequest) -> Result<Vec<ShardId>, ApiError> {
    let (cell, total) = (parse_cell(&request.cell)?, request.total);
    let cell = cell.as_str();
    if !(1..=limits::DATA_SHARDS).contains(&total) {
        return Err(bad("total", format!("1 to {}", limits::DATA_SHARDS), total));
    }
    let rule = |catalogue: &mut Catalogue| {
        let voters = nodes_of(node, cell).into_iter().filter(|(_, _, votes)| *votes);
        let voters: Vec<CellMember> =
            voters.map(|(id, info, _)| member(id, &info, cell, catalogue.generation(cell))).collect();
        rules::add_shards(catalogue, cell, total, &voters, &|| node.randomness.bytes())?;
        let (count, responding) = (voters.len(), responding(node));
        let alive = voters.iter().filter(|voter| responding.contains(&voter.node_id)).count();
        if count < request.min_nodes as usize {
            return Err(format!(
                "cell {cell} has {count} of {} nodes: wait until the others have joined",
                request.min_nodes
            ));
        }
        if alive * 2 <= count {
            return Err(format!(
                "only {alive} of the {count} nodes of cell {cell} respond: start the others first"
            ));
        }
        Ok(())
    };
    update(node, rule).await?;
    let (shards, deadline) = (shards_of(node, cell), Instant::now() + ADMIN_TIMEOUT);
    while let Some(shard) = shards.iter().find(|shard| !observe(node, **shard).has_quorum) {
        if Instant::now() > deadline {
            return Err(unfinished(format!("electing a leader of shard {shard}")));
        }
        sleep(limits::NO_LEADER_RETRY).await;
    }
    complete_members(node, cell, &shards).await?;
    Ok(shards)
}

/// Makes up for nodes that joined or left while the shards were added. Such a node's own change looks for new shards when it ends, so at
/// least one of the two changes sees the other.
async fn complete_members(node: &Node, cell: &str, shards: &[ShardId]) -> Result<(), ApiError> {
    catch_up(node).await?;
    let (catalogue, nodes, responding) = (current(node), nodes_of(node, cell), responding(node));
    // The leader of a shard that moves sets its members itself.
    for shard in
        shards.iter().filter_map(|shard| catalogue.shard(*shard)).filter(|shard| shard.transfer.is_none())
    {
        let change = async |change| administer(node, shard.shard, change, ADMIN_TIMEOUT).await;
        let is_first =
            |info: &NodeInfo| shard.first_voters.iter().any(|voter| voter.disk_id == info.disk_id[..]);
        // A node that is down asks to be added when it starts.
        for (id, info, votes) in
            nodes.iter().filter(|(id, info, _)| !is_first(info) && responding.contains(id))
        {
            let learner =
                AddLearner { node: Some(node_out(*id, info)), max_lag: limits::LEARNER_LAG_DEFAULT };
            let added = change(Change::AddLearner(learner)).await;
            // A removal that has ended meanwhile could not see this addition.
            catch_up(node).await?;
            if node.shards()?.node(*id).is_none() {
                change(Change::Remove(*id)).await?;
                continue;
            }
            added?;
            if *votes {
                change(Change::Promote(Voters { node_ids: vec![*id] })).await?;
            }
        }
        for gone in
            shard.first_voters.iter().filter(|voter| nodes.iter().all(|(id, ..)| *id != voter.node_id))
        {
            change(Change::Remove(gone.node_id)).await?;
        }
    }
    Ok(())
}

/// Removes all nodes of a lost cell.
pub(crate) async fn give_up(node: &Node, request: GiveUpCellRequest) -> Result<(), ApiError> {
    let cell = parse_cell(&request.cell)?;
    let cell = cell.as_str();
    let members = || nodes_of(node, cell).into_iter().map(|(id, ..)| id).collect::<BTreeSet<_>>();
    catch_up(node).await?;
    if current(node).cell(cell).is_some_and(|cell| cell.state() == CellState::Retired) {
        return Err(ApiError::Precondition(format!(
            "cell {cell} was retired, so there is nothing to give up"
        )));
    }
    // A wrong name fails before the wait.
    rules::give_up(&mut current(node), cell, !request.without_backup).map_err(ApiError::Precondition)?;
    let lost = members();
    // This also keeps a repeated command from giving up the cell that was restored in the meantime.
    if !lost.is_empty() {
        silence::confirm(node, cell, &lost).await?;
    }
    let rule = |catalogue: &mut Catalogue| match members().difference(&lost).next() {
        Some(id) => Err(format!("node {id} has just joined cell {cell}: check whether the cell is lost")),
        None => rules::give_up(catalogue, cell, !request.without_backup)
            .map(|()| end_without_leader(catalogue, cell, &moves::disks(node))),
    };
    update(node, rule).await?;
    remove_former_nodes(node).await?;
    tracing::warn!(cell, "gave up a cell");
    Ok(())
}

/// Takes a cell and its nodes out of the cluster.
pub(crate) async fn retire(node: &Node, request: RetireCellRequest) -> Result<(), ApiError> {
    let cell = parse_cell(&request.cell)?;
    update(node, |catalogue| rules::retire(catalogue, cell.as_str(), &request.lost_shards)).await?;
    remove_former_nodes(node).await?;
    tracing::warn!(%cell, lost_shards = ?request.lost_shards, "retired a cell");
    Ok(())
}

/// Removes the nodes of ended generations from the directory. This node comes last, because it can do nothing afterwards.
async fn remove_former_nodes(node: &Node) -> Result<(), ApiError> {
    let former = node.nodes().into_iter().filter(|(_, info)| cell_of(node, info).is_none());
    let mut former: Vec<NodeId> = former.map(|(id, _)| id).collect();
    former.sort_by_key(|id| *id == node.identity.node_id);
    for id in former {
        administer(node, DIRECTORY, Change::Remove(id), ADMIN_TIMEOUT).await?;
    }
    Ok(())
}

//! Letting nodes into a cluster that runs: those that an operator adds, and those that ask.
//!
//! A node that is to become a member without an operator asks after every start. The answer does nothing if it is a voter everywhere already, so a restart costs one request. A disk
//! that was lost comes back as another node (its number was lost as well) at the same address, and takes the place of the former one.
//! A node that was taken out stays out until somebody lets it in: an operator, or Kubernetes by wanting its pod.

use std::{sync::Arc, time::Duration};

use concordat_proto::{
    ordering::v1::{AddLearnerRequest, NodeAddress},
    raft::v1::{AddLearner, AdmitRequest, Voters, administer_request::Change},
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    Found, bad, change::administer, check_address, identify, in_every_shard, join, node_info, regions, remove,
};
use crate::{
    catalogue::{CellName, rules::Candidate},
    cells,
    cluster::regions::origin,
    config::Join,
    consensus::linearize,
    error::ApiError,
    limits,
    node::Node,
    raft::{
        identity::Stranger,
        peer::{Complaints, channel, client},
        wire::node_out,
    },
    storage::cell::Stage,
    types::{DIRECTORY, NodeId, NodeInfo},
};

/// Makes the node that asks a voter of every shard of its cell.
///
/// # Errors
/// The cluster is not formed, or a change of its membership is refused; the same request again carries on.
pub async fn admit(node: &Node, request: AdmitRequest) -> Result<(), ApiError> {
    let AdmitRequest { node_id, peer_address, address, site, wanted, updates_addresses } = request;
    let mut asking = NodeAddress { node_id, peer_address, address, site };
    check_address(&asking)?;
    let _one_at_a_time = node.changing.lock().await;
    let shards = node.shards()?;
    if node_id == node.identity.node_id && !updates_addresses {
        return Err(bad("node_id", "another node than the one that is asked", node_id));
    }
    // While a cluster is being formed its first members are only named.
    if node.catalogue().is_none()
        && !shards.iter().all(|shard| shard.membership().voter_ids().next().is_some())
    {
        return Err(ApiError::NoCluster);
    }
    // What this node believes may be old: it could have been removed itself.
    cells::catch_up(node).await?;
    if let Some(known) = shards.node(node_id) {
        if updates_addresses {
            update_addresses(node, &asking, &known).await?;
        } else {
            (asking.peer_address, asking.address, asking.site) =
                (known.peer_address.clone(), known.address.clone(), known.site.clone());
        }
        if is_voter_here(node, node_id, &known).await? {
            return Ok(());
        }
    }
    // Members that have not got everything yet go on; whoever holds the cluster's data and is no member was taken out.
    let lost = shards
        .nodes()
        .into_iter()
        .find(|(id, known)| *id != node_id && known.peer_address == asking.peer_address);
    if shards.node(node_id).is_none() {
        let found = identify(node, node_id, &asking.peer_address).await?;
        let replaced = lost.as_ref().and_then(|(_, member)| cells::cell_of(node, member));
        check_intended(node_id, &found.cell, &node.config.cell, replaced.as_deref())
            .map_err(ApiError::Precondition)?;
        check_cell(node, &found, &asking)?;
        if !wanted
            && found.about.formed
            && !found.about.is_restored
            && node.identity.cluster().is_some_and(|own| own.id == found.about.cluster_id)
        {
            return Err(ApiError::Precondition(format!(
                "node {node_id} was removed from this cluster: add it again with admin add-learner and \
                 admin promote, or start it with an empty data directory"
            )));
        }
    }
    if let Some((lost, member)) = lost {
        cells::cell_of(node, &member).map_or(Ok(()), |cell| regions::change::require_quorum(node, &cell))?;
        tracing::warn!(
            lost,
            by = node_id,
            "another node has a member's peer address: removing the member as lost"
        );
        remove(node, lost).await?;
    }
    let member = add_learner(node, AddLearnerRequest { node: Some(asking), max_lag: 0 }).await?;
    in_every_shard(node, &member, Change::Promote(Voters { node_ids: vec![node_id] })).await?;
    tracing::info!(node = node_id, "admitted a voter");
    Ok(())
}

/// Catches a forgotten or mistyped `--region`, which would copy a cell's groups to another region. `asked` is the cell of the node that
/// serves the request, and `replaced` that of the member whose address the new node has.
fn check_intended(
    node_id: NodeId,
    cell: &CellName,
    asked: &CellName,
    replaced: Option<&str>,
) -> Result<(), String> {
    match replaced {
        Some(replaced) if replaced != cell.as_str() => Err(format!(
            "node {node_id} is configured for cell {cell}, but has the address of a member of cell {replaced}: correct --region and \
             --cell, or run `admin remove` for that member first"
        )),
        None if cell.is_main() && !asked.is_main() => Err(format!(
            "node {node_id} would join {cell}, but has asked a node of cell {asked}: set --region and --cell, or name a node of {cell} \
             in --join"
        )),
        _ => Ok(()),
    }
}

/// Whether the member is in this node's cell, and votes in all of its shards.
async fn is_voter_here(node: &Node, node_id: NodeId, member: &NodeInfo) -> Result<bool, ApiError> {
    let cell = &node.config.cell;
    if cells::cell_of(node, member).as_deref() != Some(cell.as_str()) {
        return Ok(false);
    }
    for shard in node.shards()?.iter().skip(usize::from(!cell.is_main())) {
        linearize(node, shard).await?;
        if !shard.membership().voter_ids().any(|id| id == node_id) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn update_addresses(node: &Node, new: &NodeAddress, known: &NodeInfo) -> Result<(), ApiError> {
    let info = node_info(new, known.disk_id);
    if identify(node, new.node_id, &new.peer_address).await?.disk_id != known.disk_id {
        return Err(Stranger::OtherDisk { node_id: new.node_id }.into());
    }
    in_every_shard(node, known, Change::UpdateAddresses(node_out(new.node_id, &info))).await?;
    if info != *known {
        tracing::info!(
            node = new.node_id,
            peers = info.peer_address,
            api = info.address,
            "updated the addresses of a member"
        );
    }
    Ok(())
}

/// Checks that a node may join the cell that it is configured for. `None` for `main/1`, whose nodes the catalogue does not list.
fn check_cell(node: &Node, found: &Found, address: &NodeAddress) -> Result<Option<Candidate>, ApiError> {
    let Found { cell, about, disk_id } = found;
    let (node_id, cell) = (address.node_id, cell.as_str());
    let catalogue = node.catalogue().unwrap_or_default();
    // The members of main/1 change their timing one at a time, before the first region joins.
    let is_new_among_cells = catalogue.cells.len() > 1 && node.shards()?.node(node_id).is_none();
    if (is_new_among_cells || !found.cell.is_main()) && about.timing != node.config.timing.to_string() {
        return Err(ApiError::Precondition(format!(
            "node {node_id} has the timing {:?}, but the cluster has \"{}\": set the same --timing on all nodes (wan across continents)",
            about.timing, node.config.timing
        )));
    }
    if found.cell.is_main() {
        return Ok(None);
    }
    if let Some(backup) = &about.origin {
        let cluster = node.identity.cluster().ok_or(ApiError::NoCluster)?;
        origin::check(&catalogue, &cluster.id, cell, backup).map_err(|why| {
            ApiError::Precondition(format!("node {node_id} cannot restore cell {cell}: {why}"))
        })?;
    }
    let current = catalogue.generation(cell);
    let generation = if about.formed && !about.is_restored { about.generation } else { current };
    let candidate = Candidate {
        member: cells::member(node_id, &node_info(address, *disk_id), cell, generation),
        restored_shards: about.is_restored.then(|| about.shards.clone()),
    };
    regions::change::check_admission(node, &candidate)?;
    Ok(Some(candidate))
}

/// Asks one seed after another, until this node is a voter.
pub(crate) async fn ask(node: Arc<Node>, join: Join, end: CancellationToken) {
    let complaints = Complaints::default();
    let asking = async {
        while node.storage.cell().stage == Stage::Restored {
            sleep(limits::NO_LEADER_RETRY).await;
        }
        loop {
            for seed in &join.seeds {
                match ask_one(&node, &join, seed).await {
                    Ok(()) => {
                        tracing::info!(%seed, "this node is a voter of its cluster");
                        return;
                    }
                    Err(message) => complaints.complain(&message, || {
                        tracing::info!(%seed, "not admitted to a cluster yet, trying again: {message}");
                    }),
                }
            }
            sleep(limits::ADMIT_RETRY).await;
        }
    };
    tokio::select! {
        () = end.cancelled() => {}
        () = node.identity.receipts.rolled_back() => {}
        () = asking => {}
    }
}

async fn ask_one(node: &Node, join: &Join, seed: &str) -> Result<(), String> {
    let channel = channel(seed, node.peers.network()).ok_or_else(|| format!("{seed} is not host:port"))?;
    let request = AdmitRequest {
        node_id: node.identity.node_id,
        peer_address: join.peer_address.clone(),
        address: join.address.clone(),
        site: join.site.clone(),
        wanted: node.config.stateful_set.is_some(),
        updates_addresses: node.config.updates_addresses,
    };
    // The seed answers when everything was copied.
    let limit = limits::LEARNER_TIMEOUT + Duration::from_secs(30);
    match timeout(limit, client(channel).admit(request)).await {
        Ok(Ok(_)) if node.identity.cluster().is_none() => {
            let id = node.identity.node_id;
            Err(format!("the cluster still lists node {id} with its former disk: run `admin remove {id}`"))
        }
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no answer within {limit:?}")),
    }
}

/// Adds a learner to the directory and to the shards of its cell, and waits until it has caught up.
pub(crate) async fn add_learner(node: &Node, request: AddLearnerRequest) -> Result<NodeInfo, ApiError> {
    let address = request.node.ok_or_else(|| bad("node", "present", "nothing"))?;
    check_address(&address)?;
    let shards = node.shards()?;
    if !node.cells.is_in_service() {
        return Err(ApiError::Precondition(
            "this node is not in service yet: try again, or use another node".into(),
        ));
    }
    let found = identify(node, address.node_id, &address.peer_address).await?;
    let info = node_info(&address, found.disk_id);
    let cluster = node.identity.cluster().ok_or(ApiError::NoCluster)?;
    let node_id = address.node_id;
    let refuse = |message: String| Err(ApiError::Precondition(message));
    match shards.node(node_id) {
        // The same request again, perhaps because it did not finish.
        Some(known) if known == info => {}
        Some(_) => {
            return refuse(format!(
                "node {node_id} is already in the cluster with other addresses or another disk: use a node id that was never used"
            ));
        }
        // A node that was removed may come back with its disk: its votes and its log are its own. Another cluster's may not.
        None if found.about.formed && found.about.cluster_id != cluster.id => {
            return refuse(format!(
                "node {node_id} contains data of cluster {}: empty its data directory and give it a node id that was never used",
                found.about.cluster_id
            ));
        }
        None if !found.about.cluster_id.is_empty() && found.about.cluster_id != cluster.id => {
            return refuse(format!(
                "node {node_id} belongs to cluster {}: empty its data directory first",
                found.about.cluster_id
            ));
        }
        None if shards.nodes().len() >= limits::NODES => {
            return refuse(format!("the cluster already has the maximum of {} nodes", limits::NODES));
        }
        None => {}
    }
    if !found.cell.is_main() {
        cells::catch_up(node).await?;
    }
    let candidate = check_cell(node, &found, &address)?;
    regions::change::require_quorum(node, found.cell.as_str())
        .or_else(|error| found.about.is_restored.then_some(()).ok_or(error))?;
    join(node, &address, &found, candidate.as_ref().map_or(0, |candidate| candidate.member.generation))
        .await?;
    if let Some(candidate) = &candidate {
        regions::change::admit(node, candidate).await?;
    }
    if found.about.formed && shards.node(node_id).is_none() {
        let member = cells::member(node_id, &info, found.cell.as_str(), found.about.generation);
        regions::change::readmit(node, &member, &found.about.shards).await?;
    }
    let max_lag = if request.max_lag == 0 { limits::LEARNER_LAG_DEFAULT } else { request.max_lag };
    let learner = Change::AddLearner(AddLearner { node: Some(node_out(node_id, &info)), max_lag });
    if found.about.is_restored {
        // Its shards list it with the addresses that were given to `restore`.
        administer(node, DIRECTORY, learner.clone(), limits::LEARNER_TIMEOUT).await?;
        in_every_shard(node, &info, Change::UpdateAddresses(node_out(node_id, &info))).await?;
    }
    in_every_shard(node, &info, learner).await?;
    tracing::info!(node = node_id, "added a learner");
    Ok(info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_joins_main_only_through_main_and_replaces_only_a_member_of_its_own_cell() {
        let check = |cell: &str, asked: &str, replaced| {
            check_intended(9, &cell.parse().unwrap(), &asked.parse().unwrap(), replaced).is_ok()
        };
        assert!(
            check("main/1", "main/1", None) && check("eu/1", "main/1", None) && check("eu/1", "jp/1", None)
        );
        assert!(check("main/1", "eu/1", Some("main/1")) && check("eu/1", "main/1", Some("eu/1")));
        assert!(!check("main/1", "eu/1", None));
        assert!(!check("main/1", "main/1", Some("eu/1")) && !check("eu/2", "eu/1", Some("eu/1")));
    }
}

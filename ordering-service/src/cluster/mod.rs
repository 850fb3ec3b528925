//! Forming a cluster, and changing who belongs to it and who leads it.

pub(crate) mod admit;
pub(crate) mod bootstrap;
pub(crate) mod change;
pub(crate) mod hold;
pub(crate) mod leaders;
pub(crate) mod regions;
pub(crate) mod scale;

use std::{collections::BTreeSet, time::Duration};

use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::NodeAddress,
    raft::v1::{self as pb, IdentifyRequest, IdentifyResponse, administer_request::Change},
};
use futures::future::join_all;
use tokio::time::timeout;

use crate::{
    catalogue::CellName,
    cells,
    error::ApiError,
    limits,
    node::Node,
    raft::{
        peer::{PeerError, channel, client},
        wire,
    },
    types::{DIRECTORY, NodeId, NodeInfo, ShardId},
};

/// Has the leader of every shard that `member` belongs in make a change: the directory, and the data shards of its cell.
///
/// # Errors
/// The change is refused, or takes too long, in one of them. It may be made in others then; the same again carries on.
pub(crate) async fn in_every_shard(node: &Node, member: &NodeInfo, change: Change) -> Result<(), ApiError> {
    let limit =
        if let Change::AddLearner(_) = change { limits::LEARNER_TIMEOUT } else { limits::ADMIN_TIMEOUT };
    if node.catalogue().is_some() {
        cells::catch_up(node).await?;
    }
    let mut done = shards_for(node, member, &change);
    for shard in &done {
        change::administer(node, *shard, change.clone(), limit).await?;
    }
    // Shards may have been added meanwhile. A node that has just removed itself cannot find out.
    if change != Change::Remove(node.identity.node_id) && cells::catch_up(node).await.is_ok() {
        if matches!(change, Change::Remove(_)) {
            // Until the directory has dropped the node, `add-shards` may add it to its cell's shards again.
            done.clear();
        }
        done.push(DIRECTORY);
        for shard in shards_for(node, member, &change).into_iter().filter(|shard| !done.contains(shard)) {
            change::administer(node, shard, change.clone(), limit).await?;
        }
    }
    Ok(())
}

/// The shards in which a change of `member` is made, in order.
fn shards_for(node: &Node, member: &NodeInfo, change: &Change) -> Vec<ShardId> {
    let Some(cell) = cells::cell_of(node, member) else { return vec![DIRECTORY] };
    let data = cells::shards_of(node, &cell);
    match change {
        Change::Promote(_) if cell != MAIN_CELL => data,
        // The directory comes last, because other cells know a node only from there. They could otherwise neither reach it while it leads
        // a data shard, nor repeat an interrupted removal.
        Change::Remove(_) => [data, vec![DIRECTORY]].concat(),
        _ => [vec![DIRECTORY], data].concat(),
    }
}

/// Removes a node from the cluster.
pub(crate) async fn remove(node: &Node, node_id: NodeId) -> Result<(), ApiError> {
    match node.shards()?.node(node_id) {
        Some(member) => in_every_shard(node, &member, Change::Remove(node_id)).await,
        None => Ok(()),
    }
}

/// How long the first contact with a node may take.
const FIRST_CONTACT: Duration = Duration::from_secs(3);

pub(crate) fn bad(field: &'static str, expected: impl Into<String>, got: impl ToString) -> ApiError {
    ApiError::BadField { field, expected: expected.into(), got: got.to_string() }
}

/// Checks what an operator says about a node.
fn check_address(node: &NodeAddress) -> Result<(), ApiError> {
    if node.node_id == 0 {
        return Err(bad("node_id", "at least 1", 0));
    }
    for (field, value) in [("peer_address", &node.peer_address), ("address", &node.address)] {
        let port =
            value.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
        if value.len() > limits::NAME_BYTES || !matches!(port, Some(Ok(1..))) {
            let expected = format!("host:port of at most {} bytes", limits::NAME_BYTES);
            return Err(bad(field, expected, format!("{value:?}")));
        }
    }
    if node.site.len() > limits::NAME_BYTES {
        return Err(bad("site", format!("at most {} bytes", limits::NAME_BYTES), node.site.len()));
    }
    Ok(())
}

fn check_distinct(nodes: &[NodeAddress]) -> Result<(), ApiError> {
    let ids: BTreeSet<_> = nodes.iter().map(|n| n.node_id).collect();
    let peers: BTreeSet<_> = nodes.iter().map(|n| &n.peer_address).collect();
    if ids.len() < nodes.len() || peers.len() < nodes.len() {
        return Err(bad("nodes", "nodes with distinct ids and distinct peer addresses", "a repetition"));
    }
    Ok(())
}

fn node_info(address: &NodeAddress, disk_id: [u8; 16]) -> NodeInfo {
    NodeInfo {
        peer_address: address.peer_address.clone(),
        address: address.address.clone(),
        site: address.site.clone(),
        disk_id,
    }
}

/// What answers at an address, before it is a peer.
struct Found {
    disk_id: [u8; 16],
    cell: CellName,
    about: IdentifyResponse,
}

/// Asks who answers at `peer_address`; it must be node `node_id`.
async fn identify(node: &Node, node_id: NodeId, peer_address: &str) -> Result<Found, ApiError> {
    let address = peer_address.to_owned();
    let unreachable = |message: String| PeerError::Unreachable { node_id, address: address.clone(), message };
    let channel =
        channel(peer_address, node.peers.network()).ok_or_else(|| unreachable("not host:port".into()))?;
    let mut client = client(channel);
    let about = match timeout(FIRST_CONTACT, client.identify(IdentifyRequest {})).await {
        Ok(Ok(about)) => about.into_inner(),
        Ok(Err(status)) => return Err(unreachable(status.message().to_owned()).into()),
        Err(_) => return Err(PeerError::TimedOut { node_id, address, limit: FIRST_CONTACT }.into()),
    };
    if about.node_id != node_id {
        return Err(ApiError::Precondition(format!(
            "node {} answers at {peer_address}, expected node {node_id}: check the peer addresses",
            about.node_id
        )));
    }
    let cell = if about.cell.is_empty() { Ok(CellName::default()) } else { about.cell.parse() };
    Ok(Found {
        disk_id: wire::disk_id_in(&about.disk_id)?,
        cell: cell.map_err(ApiError::Precondition)?,
        about,
    })
}

/// What a member says about itself, if it answers.
pub(crate) async fn describe(node: &Node, node_id: NodeId) -> Option<IdentifyResponse> {
    let address = node.shards().ok()?.node(node_id)?.peer_address;
    Some(identify(node, node_id, &address).await.ok()?.about)
}

/// Fails unless this node reaches a majority of the directory's voters at their addresses in the membership.
pub(crate) async fn check_reach(node: &Node, voters: &[pb::Node]) -> Result<(), ApiError> {
    let attempts =
        voters.iter().take(limits::NODES).map(|voter| identify(node, voter.node_id, &voter.peer_address));
    let failures: Vec<ApiError> = join_all(attempts).await.into_iter().filter_map(Result::err).collect();
    match failures.first() {
        Some(first) if failures.len() * 2 >= voters.len() => Err(ApiError::Precondition(format!(
            "node {} cannot reach the nodes of {MAIN_CELL} ({first}): give them addresses that other regions can reach, with \
             --advertise, --advertise-peer and --update-addresses",
            node.identity.node_id
        ))),
        _ => Ok(()),
    }
}

/// Makes the node at `address` part of the cluster. It must be empty, or part of it already.
async fn join(node: &Node, address: &NodeAddress, found: &Found, generation: u64) -> Result<(), ApiError> {
    use concordat_proto::raft::v1::JoinRequest;
    let cluster = node.identity.cluster().ok_or(ApiError::NoCluster)?;
    let node_id = address.node_id;
    let to = address.peer_address.clone();
    let failed = |message: String| PeerError::Broken { node_id, address: to.clone(), message };
    let channel = channel(&to, node.peers.network()).ok_or_else(|| failed("not host:port".into()))?;
    let directory = node.shards()?.directory().membership();
    let voters = directory.voter_ids().filter_map(|id| Some(wire::node_out(id, directory.get_node(&id)?)));
    let request = JoinRequest {
        cluster_id: cluster.id,
        data_shards: cluster.data_shards,
        node_id,
        disk_id: found.disk_id.to_vec().into(),
        generation,
        directory_voters: voters.filter(|_| !found.cell.is_main()).collect(),
    };
    match timeout(limits::ADMIN_TIMEOUT, client(channel).join(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(failed(status.message().to_owned()).into()),
        Err(_) => Err(PeerError::TimedOut { node_id, address: to, limit: limits::ADMIN_TIMEOUT }.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(node_id: u64, peer: &str) -> NodeAddress {
        NodeAddress { node_id, peer_address: peer.into(), address: "h:1".into(), site: String::new() }
    }

    #[test]
    fn addresses_are_checked_before_anything_is_done() {
        assert!(check_address(&address(1, "host:9000")).is_ok());
        assert!(check_address(&address(1, "[::1]:9000")).is_ok());
        for bad in ["", "host", ":1", "host:0", "host:99999", "host:x"] {
            assert!(check_address(&address(1, bad)).is_err(), "{bad}");
        }
        assert!(check_address(&address(0, "host:1")).is_err());
        assert!(check_distinct(&[address(1, "a:1"), address(2, "b:1")]).is_ok());
        assert!(check_distinct(&[address(1, "a:1"), address(1, "b:1")]).is_err());
        assert!(check_distinct(&[address(1, "a:1"), address(2, "a:1")]).is_err());
    }
}

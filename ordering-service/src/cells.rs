//! Cells: sets of nodes that store their own data shards. The catalogue, one row of the directory, lists them.
//!
//! Every node has a copy of the directory, and follows the catalogue in that copy. A cluster without a catalogue is the single cell `main/1`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{Catalogue, CellMember, CellShard, RemoteShard},
};
use service_kit::{clock::ticker, metrics::GaugeSet};
use tokio_util::sync::CancellationToken;

use crate::{
    catalogue::rules,
    consensus::linearize,
    error::ApiError,
    limits,
    node::{Node, replicas::refresh},
    raft::{peer::Complaints, shards::Shards},
    types::{DIRECTORY, NodeId, NodeInfo, ShardId},
};

/// Follows the catalogue until `stop`.
pub(crate) async fn run(node: Arc<Node>, stop: CancellationToken) {
    let (mut ticks, mut changes) = (ticker(limits::CATALOGUE_INTERVAL), node.hub.restrictions());
    let (complaints, mut gauges) = (Complaints::default(), GaugeSet::default());
    let follow = async {
        loop {
            tokio::select! {
                _ = ticks.tick() => record_metrics(&node, &mut gauges),
                _ = changes.changed() => {}
            }
            if let Err(error) = refresh(&node).await {
                complaints
                    .complain(&error.to_string(), || tracing::error!("cannot apply the catalogue: {error}"));
            }
        }
    };
    stop.run_until_cancelled(follow).await;
}

/// Returns once this node has every change of the directory, the catalogue included, that was accepted before the call.
pub(crate) async fn catch_up(node: &Node) -> Result<(), ApiError> {
    linearize(node, node.shards()?.directory()).await?;
    Ok(refresh(node).await?)
}

/// Fails on a node that has not joined its cell, or has heard that it is no longer a member. Its shards may look healthy, but they are
/// not the cluster's, so an operator's command must not read or change them.
pub(crate) fn require_member(node: &Node) -> Result<(), ApiError> {
    node.require_sound_disk()?;
    let leads = node.shards()?.directory().view().leader == Some(node.identity.node_id);
    let is_removed = !leads && node.reach.proof(DIRECTORY).is_some_and(|proof| proof.without_me);
    if node.cells.is_in_service() && !is_removed {
        return Ok(());
    }
    Err(ApiError::Precondition(format!(
        "node {} is not in service: it has not joined yet, was removed, or its cell was given up. Use another node",
        node.identity.node_id
    )))
}

/// The cell of a node. `None` if that cell was given up since the node joined.
pub(crate) fn cell_of(node: &Node, info: &NodeInfo) -> Option<String> {
    match node.catalogue() {
        Some(catalogue) => rules::cell_of(&catalogue, &info.disk_id).map(str::to_owned),
        None => Some(MAIN_CELL.to_owned()),
    }
}

/// The data shards of a cell.
pub(crate) fn shards_of(node: &Node, cell: &str) -> Vec<ShardId> {
    match node.catalogue() {
        Some(catalogue) => catalogue.shards_of(cell).collect(),
        None if cell == MAIN_CELL => (1..=node.data_shards()).collect(),
        None => Vec::new(),
    }
}

/// The other nodes of this node's cell.
pub(crate) fn neighbours(node: &Node) -> BTreeMap<NodeId, NodeInfo> {
    let mut nodes = node.nodes();
    nodes.remove(&node.identity.node_id);
    nodes.retain(|_, info| cell_of(node, info).as_deref() == Some(node.config.cell.as_str()));
    nodes
}

/// How often another node is pinged. Gateways learn from the answers of a leader that its shard has a quorum, and DeMLS groups fork
/// without that. Nodes of other cells are pinged least, or the idle work of a cluster would grow with the square of its nodes.
pub(crate) fn ping_interval(node: &Node, id: NodeId, info: &NodeInfo) -> Duration {
    let shards = node.shards.get().into_iter().flat_map(|shards| shards.iter());
    let last_led = shards.filter(|shard| shard.leader_id() == Some(id)).map(|shard| shard.id()).max();
    let is_in_cell = || {
        let cell = Some(node.config.cell.as_str());
        node.catalogue().is_none_or(|catalogue| rules::cell_of(&catalogue, &info.disk_id) == cell)
    };
    match last_led {
        Some(shard) if shard != DIRECTORY || !node.quorum.is_settled() => node.timing.ping,
        None if !is_in_cell() => node.timing.suspect_quorum_after / 2,
        _ => node.timing.suspect_quorum_after / 4,
    }
}

/// Builds the catalogue entry of a node.
pub(crate) fn member(node_id: NodeId, info: &NodeInfo, cell: &str, generation: u64) -> CellMember {
    let NodeInfo { peer_address, address, site, disk_id } = info.clone();
    let (disk_id, cell) = (disk_id.to_vec().into(), cell.to_owned());
    CellMember { node_id, disk_id, cell, generation, peer_address, address, site }
}

/// The catalogue for gateways and operators. It lists the current nodes of every cell, and omits the disks.
pub(crate) fn published(node: &Node) -> Option<Catalogue> {
    let mut catalogue = Catalogue::clone(&*node.catalogue()?);
    let current = |(node_id, NodeInfo { address, disk_id, .. })| {
        let cell = rules::cell_of(&catalogue, &disk_id)?.to_owned();
        Some(CellMember { node_id, cell, address, ..CellMember::default() })
    };
    catalogue.members = node.nodes().into_iter().filter_map(current).collect();
    for shard in &mut catalogue.shards {
        shard.first_voters.clear();
        shard.left_disks.clear();
    }
    catalogue.former_clusters.clear();
    Some(catalogue)
}

/// The leader and quorum status of a shard in any cell, from the local replica or from pings.
pub(crate) fn observe(node: &Node, shard: ShardId) -> RemoteShard {
    if let Some(own) = node.quorum.latest().shards.iter().find(|own| own.shard == shard) {
        return RemoteShard { shard, leader_node_id: own.leader_node_id, has_quorum: own.has_quorum };
    }
    let proof = node.current_proof(shard);
    let has_quorum = proof.is_some_and(|proof| proof.at.elapsed() < node.timing.suspect_quorum_after * 2);
    RemoteShard { shard, leader_node_id: proof.map_or(0, |proof| proof.leader), has_quorum }
}

fn record_metrics(node: &Node, gauges: &mut GaugeSet) {
    let Some(catalogue) = node.catalogue() else { return };
    node.metrics.own_cell(node.config.cell.as_str());
    node.shards
        .get()
        .into_iter()
        .flat_map(Shards::not_served)
        .for_each(|shard| node.metrics.remove_shard(shard));
    let mut cells = BTreeMap::new();
    for CellShard { shard, cell, .. } in catalogue.live_shards() {
        *cells.entry(cell).or_insert(true) &= observe(node, *shard).has_quorum;
    }
    let shards = catalogue.live_shards().map(|of| (node.metrics.shard_of_cell(of.shard, &of.cell), 1.0));
    let cells = cells.into_iter().map(|(cell, has)| (node.metrics.cell_quorum(cell), f64::from(has)));
    gauges.replace(shards.chain(cells));
}

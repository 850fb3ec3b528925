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

use super::{bad, change::administer, check_address, identify, in_every_shard, join, node_info};
use crate::{
    config::Join,
    consensus::linearize,
    error::ApiError,
    limits,
    node::Node,
    raft::{
        peer::{Complaints, channel, client},
        wire::node_out,
    },
};

/// Makes the node that asks a voter of every shard.
///
/// # Errors
/// The cluster is not formed, or a change of its membership is refused; the same request again carries on.
pub async fn admit(node: &Node, request: AdmitRequest) -> Result<(), ApiError> {
    let AdmitRequest { node_id, peer_address, address, site, wanted } = request;
    let asking = NodeAddress { node_id, peer_address, address, site };
    check_address(&asking)?;
    let _one_at_a_time = node.changing.lock().await;
    let shards = node.shards()?;
    if node_id == node.identity.node_id {
        return Err(bad("node_id", "another node than the one that is asked", node_id));
    }
    // While a cluster is being formed its first members are only named.
    if !shards.iter().all(|shard| shard.membership().voter_ids().next().is_some()) {
        return Err(ApiError::NoCluster);
    }
    // What this node believes may be old: it could have been removed itself.
    for shard in shards.iter() {
        linearize(node, shard).await?;
    }
    if shards.iter().all(|shard| shard.membership().voter_ids().any(|id| id == node_id)) {
        return Ok(());
    }
    // Members that have not got everything yet go on; whoever holds the cluster's data and is no member was taken out.
    if !wanted && shards.node(node_id).is_none() {
        let found = identify(node, node_id, &asking.peer_address).await?;
        if found.about.formed && node.identity.cluster().is_some_and(|own| own.id == found.about.cluster_id) {
            return Err(ApiError::Precondition(format!(
                "node {node_id} was removed from this cluster: add it again with admin add-learner and \
                 admin promote, or start it with an empty data directory"
            )));
        }
    }
    let lost = shards
        .nodes()
        .into_iter()
        .find(|(id, known)| *id != node_id && known.peer_address == asking.peer_address);
    if let Some((lost, _)) = lost {
        tracing::warn!(
            lost,
            by = node_id,
            "another node has a member's peer address: removing the member as lost"
        );
        in_every_shard(node, Change::Remove(lost)).await?;
    }
    add_learner(node, AddLearnerRequest { node: Some(asking), max_lag: 0 }).await?;
    in_every_shard(node, Change::Promote(Voters { node_ids: vec![node_id] })).await?;
    tracing::info!(node = node_id, "admitted a voter");
    Ok(())
}

/// Asks one seed after another, until this node is a voter.
pub(crate) async fn ask(node: Arc<Node>, join: Join, end: CancellationToken) {
    let complaints = Complaints::default();
    let asking = async {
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
    };
    // The seed answers when everything was copied.
    let limit = limits::LEARNER_TIMEOUT + Duration::from_secs(30);
    match timeout(limit, client(channel).admit(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no answer within {limit:?}")),
    }
}

/// Adds a learner to every shard, and waits until it has caught up.
pub(crate) async fn add_learner(node: &Node, request: AddLearnerRequest) -> Result<(), ApiError> {
    let address = request.node.ok_or_else(|| bad("node", "present", "nothing"))?;
    check_address(&address)?;
    let shards = node.shards()?;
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
    join(node, &address, found.disk_id).await?;
    let max_lag = if request.max_lag == 0 { limits::LEARNER_LAG_DEFAULT } else { request.max_lag };
    for shard in shards.iter() {
        let learner = AddLearner { node: Some(node_out(node_id, &info)), max_lag };
        administer(node, shard, Change::AddLearner(learner), limits::LEARNER_TIMEOUT).await?;
    }
    tracing::info!(node = node_id, "added a learner");
    Ok(())
}

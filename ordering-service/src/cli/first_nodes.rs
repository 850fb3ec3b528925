//! Looking at the nodes that a cluster is to be formed of, before it is.

use anyhow::bail;
use concordat_proto::ordering::v1::{GetStatusRequest, GetStatusResponse, NodeAddress};
use service_kit::{
    kubernetes,
    net::{SharedNetwork, tcp_network},
};
use tokio::time::{Duration, Instant, sleep};

use super::admin::{connect, told};

/// Between two attempts to reach a node that does not answer yet.
const RETRY: Duration = Duration::from_secs(1);

/// How to look.
pub(super) struct Search<'a> {
    /// Until all nodes answer, for so long at most.
    pub(super) wait: Duration,
    /// Or until one of them belongs to a formed cluster.
    pub(super) until_formed: bool,
    /// The nodes are pods of this StatefulSet.
    pub(super) stateful_set: Option<&'a str>,
}

/// Asks every node who it is, and fills in the numbers that are missing. Returns the id of the cluster that ended the search.
pub(super) async fn find(
    network: &SharedNetwork,
    nodes: &mut [NodeAddress],
    search: Search<'_>,
) -> anyhow::Result<Option<String>> {
    let deadline = Instant::now() + search.wait;
    loop {
        let mut silent = None;
        for node in &mut *nodes {
            let status = match status(network, &node.address).await {
                Ok(status) => status,
                Err(error) => {
                    if let Some(set) = search.stateful_set {
                        renew(set, &node.address).await;
                    }
                    silent = Some(error);
                    continue;
                }
            };
            match node.node_id {
                0 => node.node_id = status.node_id,
                id if id != status.node_id => bail!(
                    "node {} answers at {}, expected node {id}: check the addresses",
                    status.node_id,
                    node.address
                ),
                _ => {}
            }
            let formed =
                !status.shards.is_empty() && status.shards.iter().all(|shard| !shard.voters.is_empty());
            if formed && search.until_formed {
                return Ok(Some(status.cluster_id));
            }
        }
        match silent {
            None => return Ok(None),
            Some(error) if Instant::now() >= deadline => return Err(error),
            Some(_) => sleep(RETRY).await,
        }
    }
}

/// A pod that never ran, because its image was wrong for one, keeps the cluster from being formed. A corrected StatefulSet replaces it only
/// after the pods that it replaced before are ready, which they are when the cluster is formed.
async fn renew(set: &str, address: &str) {
    let pod = address.split('.').next().unwrap_or_default();
    match kubernetes::renew(&tcp_network(), set, pod).await {
        Ok(true) => println!("pod {pod} predates the last change to {set}, and is being recreated"),
        Ok(false) => {}
        Err(error) => eprintln!("cannot determine whether pod {pod} has to be recreated: {error}"),
    }
}

async fn status(network: &SharedNetwork, address: &str) -> anyhow::Result<GetStatusResponse> {
    let mut client = connect(network, address).await?;
    Ok(client.get_status(GetStatusRequest {}).await.map_err(told)?.into_inner())
}

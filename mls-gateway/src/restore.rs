//! After a restore, a starting gateway deletes its copies and reads them again. A site that does not reach the restored nodes could not, and
//! would neither serve its groups nor know its revocations. So it continues as before until a start at which it reaches them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use concordat_proto::ordering::v1::{
    Catalogue, QuorumState, WatchQuorumRequest, ordering_client::OrderingClient,
};
use futures::{StreamExt, stream::FuturesUnordered};
use service_kit::{channel::Channel, net::SharedNetwork};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use crate::{
    cluster::despite_restores,
    limits::{NODES_MAX, SITE_RESTORE_PROBE, SITE_RETRY_PAUSE},
    server::Parts,
    store::{Store, StoreError},
};

/// Where the copies would be read from.
enum Source {
    Cluster(String),
    /// Shards of the site's own cluster, which were given up according to this catalogue.
    Shards(Vec<u32>, Catalogue),
}

impl Source {
    fn is_served_by(&self, node: &QuorumState) -> bool {
        match self {
            Self::Cluster(id) => node.cluster_id == *id,
            Self::Shards(shards, catalogue) => {
                node.generation >= catalogue.generation(&node.cell)
                    && node.shards.iter().any(|of| of.has_quorum && shards.contains(&of.shard))
            }
        }
    }
}

/// Makes a site keep its copies if the start would delete them, and no restored node can be reached.
pub(crate) async fn postpone_if_cut_off(parts: &mut Parts) -> Result<(), StoreError> {
    let Some(demls) = parts.demls.as_ref().filter(|_| parts.away.is_some()) else { return Ok(()) };
    let store = Store::open(&demls.data_dir, &parts.rng)?;
    let (own, (valid_as_of, catalogue)) = (store.cluster(), store.catalogue()?.unwrap_or_default());
    drop(store);
    let addresses =
        parts.ordering.iter().chain(catalogue.members.iter().map(|node| &node.address)).cloned().collect();
    let shards = catalogue.live_shards().map(|of| of.shard);
    let outdated = Vec::from_iter(shards.filter(|shard| catalogue.shard_generation(*shard) > valid_as_of));
    let source = match (&own, &parts.cluster_id) {
        (Some(own), Some(wanted)) if own != wanted => Source::Cluster(wanted.clone()),
        _ if outdated.is_empty() => return Ok(()),
        _ => Source::Shards(outdated, catalogue),
    };
    tracing::info!("looking for a restored node");
    if timeout(SITE_RESTORE_PROBE, find(&source, addresses, &parts.network)).await != Ok(true) {
        tracing::warn!(
            "no restored node can be reached, so this site keeps its former cluster id and data: check --cluster-id, and restart it when the \
             restore is complete and the link is up"
        );
        (parts.cluster_id, parts.keeps_outdated_copies) = (own, true);
    }
    Ok(())
}

/// Asks these nodes, and those that they name, until one serves `source`.
async fn find(source: &Source, mut known: BTreeSet<String>, network: &SharedNetwork) -> bool {
    let ask = |address: String, pause| async move {
        sleep(pause).await;
        (state_of(&address, network).await, address)
    };
    let mut asked: FuturesUnordered<_> =
        known.iter().map(|address| ask(address.clone(), Duration::ZERO)).collect();
    while let Some((state, address)) = asked.next().await {
        if state.as_ref().is_some_and(|state| source.is_served_by(state)) {
            return true;
        }
        asked.push(ask(address, SITE_RETRY_PAUSE));
        for node in state.and_then(|state| state.catalogue).unwrap_or_default().members {
            if known.len() < NODES_MAX && known.insert(node.address.clone()) {
                asked.push(ask(node.address, Duration::ZERO));
            }
        }
    }
    false
}

async fn state_of(address: &str, network: &SharedNetwork) -> Option<QuorumState> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    let mut client = OrderingClient::new(Channel::lazy(&endpoint, Arc::clone(network)));
    let states = client.watch_quorum(despite_restores(WatchQuorumRequest::default())).await.ok()?;
    states.into_inner().message().await.ok()?
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::{Cell, ShardQuorum};

    use super::*;

    #[test]
    fn only_a_restored_node_lets_a_site_delete_its_copies() {
        let node = |cell: &str, generation, shard, has_quorum| QuorumState {
            cluster_id: "new".into(),
            cell: cell.into(),
            generation,
            shards: vec![ShardQuorum { shard, has_quorum, ..ShardQuorum::default() }],
            ..QuorumState::default()
        };
        let nodes = [
            node("eu/1", 4, 2, true),
            node("eu/1", 4, 2, false),
            node("eu/1", 0, 2, true),
            node("main/1", 0, 1, true),
        ];
        assert_eq!(
            ["new", "mistyped"].map(|id| Source::Cluster(id.into()).is_served_by(&nodes[0])),
            [true, false]
        );
        let cells = vec![Cell { name: "eu/1".into(), generation: 4, ..Cell::default() }];
        let restored = Source::Shards(vec![2], Catalogue { cells, ..Catalogue::default() });
        assert_eq!(nodes.map(|node| restored.is_served_by(&node)), [true, false, false, false]);
    }
}

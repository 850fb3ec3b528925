//! `ordering-service admin shrink`: what a scale-down does before nodes go away.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use clap::Args;
use concordat_proto::ordering::v1::{
    GetStatusResponse, NodeAddress, RemoveRequest, admin_client::AdminClient,
};
use service_kit::channel::Channel;

use super::{
    admin::{status, told},
    members::{cell_of, members},
};

/// Options of the `shrink` command.
#[derive(Debug, Args)]
pub(super) struct Shrink {
    /// Peer address of a node to keep. Repeatable. Only the cell of these nodes is shrunk.
    #[arg(long = "keep", required = true, value_name = "PEER_ADDR")]
    keep: Vec<String>,
    /// Site to shrink. Nodes of other sites are not removed.
    #[arg(long, value_name = "NAME", default_value = "")]
    site: String,
    /// Only list the nodes that would be removed.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(client: &mut AdminClient<Channel>, args: &Shrink) -> anyhow::Result<()> {
    let status = status(client).await?;
    if status.cluster_id.is_empty() {
        bail!("the node belongs to no cluster: there is nothing to remove");
    }
    let leaving = leaving(&status, &args.keep, &args.site)?;
    for node in &leaving {
        let cell = cell_of(&status, node.node_id).unwrap_or_default();
        println!("node {} of cell {cell} at {} has to go", node.node_id, node.peer_address);
    }
    for node in leaving.iter().filter(|_| !args.dry_run) {
        let removed = client.remove(RemoveRequest { node_id: node.node_id }).await.map_err(told);
        removed.with_context(|| format!("node {} at {} stays", node.node_id, node.peer_address))?;
        println!("node {} at {} is removed", node.node_id, node.peer_address);
    }
    if leaving.is_empty() {
        println!("no node has to go");
    }
    Ok(())
}

/// The members of the site that are not kept, in the cell of those that are. The node that serves the removals comes last.
fn leaving(status: &GetStatusResponse, keep: &[String], site: &str) -> anyhow::Result<Vec<NodeAddress>> {
    let cells = |nodes: &[NodeAddress]| -> BTreeSet<&str> {
        nodes.iter().filter_map(|node| cell_of(status, node.node_id)).collect()
    };
    let (kept, mut leaving): (Vec<_>, Vec<_>) =
        members(status).into_values().partition(|node| keep.contains(&node.peer_address));
    let scope = cells(&kept);
    leaving.retain(|node| {
        node.site == site
            && cell_of(status, node.node_id).is_some_and(|cell| kept.is_empty() || scope.contains(cell))
    });
    // Before a scale-up, --keep names nodes that have yet to join. Then nothing is removed.
    let unknown = keep.iter().find(|address| kept.iter().all(|node| node.peer_address != **address));
    if let Some(unknown) = unknown.filter(|_| !leaving.is_empty()) {
        bail!(
            "nothing was removed, because no node of cluster {} has the peer address {unknown}: use the addresses that `admin status` \
             shows",
            status.cluster_id
        );
    }
    let shrunk = Vec::from_iter(cells(&leaving));
    ensure!(
        shrunk.len() <= 1,
        "nothing was removed, because the cells {} would all lose nodes: shrink one cell at a time",
        shrunk.join(", ")
    );
    leaving.sort_by_key(|node| node.node_id == status.node_id);
    Ok(leaving)
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::{Catalogue, CellMember, ShardStatus};

    use super::*;

    fn node(node_id: u64, site: &str) -> NodeAddress {
        let peer_address = format!("n{node_id}:7200");
        NodeAddress { node_id, peer_address, address: String::new(), site: site.into() }
    }

    fn ids(status: &GetStatusResponse, keep: &[u64], site: &str) -> Result<Vec<u64>, String> {
        let keep: Vec<String> = keep.iter().map(|id| node(*id, "").peer_address).collect();
        let leaving = leaving(status, &keep, site).map_err(|error| error.to_string())?;
        Ok(leaving.iter().map(|node| node.node_id).collect())
    }

    #[test]
    fn only_nodes_of_the_site_that_are_not_kept_leave_each_once() {
        let shard = |shard| ShardStatus {
            shard,
            voters: vec![node(1, "a"), node(2, "a"), node(4, "b")],
            learners: vec![node(3, "a")],
            ..ShardStatus::default()
        };
        let status = GetStatusResponse { shards: vec![shard(0), shard(1)], ..GetStatusResponse::default() };
        assert_eq!(ids(&status, &[1], "a"), Ok(vec![2, 3]));
        assert_eq!(ids(&status, &[1], "b"), Ok(vec![4]));
        assert_eq!(ids(&status, &[1], ""), Ok(vec![]));
    }

    #[test]
    fn only_the_cell_of_the_kept_nodes_shrinks_and_a_wrong_address_removes_nothing() {
        let member = |node_id| {
            let cell = if node_id <= 3 { "main/1" } else { "eu/1" };
            CellMember { node_id, cell: cell.into(), ..CellMember::default() }
        };
        let status = GetStatusResponse {
            node_id: 2,
            shards: vec![ShardStatus {
                voters: (1..=5).map(|id| node(id, "")).collect(),
                ..Default::default()
            }],
            catalogue: Some(Catalogue { members: (1..=5).map(member).collect(), ..Catalogue::default() }),
            ..GetStatusResponse::default()
        };
        assert_eq!(ids(&status, &[1], ""), Ok(vec![3, 2]));
        assert_eq!(ids(&status, &[4], ""), Ok(vec![5]));
        assert_eq!(ids(&status, &[1, 2, 4, 5], ""), Ok(vec![3]));
        assert_eq!(ids(&status, &[4, 5, 9], ""), Ok(vec![]));
        assert!(ids(&status, &[1, 4], "").unwrap_err().contains("one cell at a time"));
        for keep in [&[9][..], &[1, 2, 9]] {
            assert!(ids(&status, keep, "").unwrap_err().contains("n9:7200"));
        }
    }
}

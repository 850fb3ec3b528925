//! Establishing that a cell is lost. One node's view is not enough: its own line to the cell may be cut, or it may have just started.

use std::collections::{BTreeMap, BTreeSet};

use concordat_proto::catalogue::MAIN_CELL;
use tokio::time::{Instant, sleep};

use crate::{
    catalogue::rules::Rejection, error::ApiError, node::Node, raft::reach::is_quorum, types::NodeId,
};

/// For each witness, the nodes that have recently answered its pings.
type Views = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// Returns once no node that this one can reach hears any of `suspects`, and those nodes include a majority of the directory's voters.
pub(super) async fn confirm(node: &Node, cell: &str, suspects: &BTreeSet<NodeId>) -> Result<(), ApiError> {
    // Long enough for a node that has just started to get its first answers, and to report them.
    let (asked, watch) = (Instant::now(), node.timing.suspect_quorum_after * 3);
    // Such a node cannot vouch for the time before its start.
    let watch = watch.max(node.timing.alive_within().saturating_sub(node.clock.uptime()));
    loop {
        let views = views(node, asked);
        check(cell, suspects, &views).map_err(|why| {
            let seconds = node.timing.alive_within().as_secs_f64().ceil();
            ApiError::Precondition(format!(
                "{why}: if the cell is lost, stop all of its nodes, and try again in {seconds} s"
            ))
        })?;
        if asked.elapsed() >= watch {
            if is_quorum(&node.shards()?.directory().membership(), &views.into_keys().collect()) {
                return Ok(());
            }
            if asked.elapsed() >= node.timing.alive_within() {
                return Err(ApiError::Precondition(format!(
                    "too few nodes of {MAIN_CELL} can confirm to this node that cell {cell} is lost: ask a node of {MAIN_CELL}"
                )));
            }
        }
        sleep(node.timing.ping).await;
    }
}

fn views(node: &Node, since: Instant) -> Views {
    let me = node.identity.node_id;
    let others = node.reach.answered_since(since).into_iter().map(|id| (id, node.reach.reached_by(id)));
    others.chain([(me, node.reach.reachable(node.timing.alive_within()))]).collect()
}

fn check(cell: &str, suspects: &BTreeSet<NodeId>, views: &Views) -> Result<(), Rejection> {
    for (witness, reached) in views {
        if suspects.contains(witness) {
            return Err(format!("node {witness} of cell {cell} still responds"));
        }
        if let Some(alive) = reached.intersection(suspects).next() {
            return Err(format!("node {alive} of cell {cell} still responds to node {witness}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_that_any_witness_hears_is_not_lost() {
        let check = |views: Views| check("eu/1", &[4, 5].into(), &views);
        assert_eq!(check([(1, [7].into()), (7, [1].into())].into()), Ok(()));
        let one_line_is_cut = check([(1, [5, 7].into()), (7, [1].into())].into());
        assert_eq!(one_line_is_cut.unwrap_err(), "node 5 of cell eu/1 still responds to node 1");
        assert!(check([(4, [].into())].into()).is_err(), "the node that is asked belongs to the cell");
    }
}

//! A node that is told to stop keeps serving while the quorum depends on it.
//!
//! A rolling update of Kubernetes deletes the next pod whether or not the others are ready, and disruption budgets do not apply to it. So the
//! node that would be one too many has to wait by itself.

use std::{collections::BTreeSet, io::ErrorKind, time::Duration};

use service_kit::kubernetes;
use tokio::time::{Instant, sleep};

use crate::{
    node::{Node, disk_pressure},
    raft::{peer::Complaints, reach::is_quorum},
    storage::types::Membership,
    types::NodeId,
};

/// The mean pause between two looks at the other nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A quorum that has been missing for so long, even with this node, is not protected by waiting.
const QUORUM_LOST_AFTER: Duration = Duration::from_secs(10);
/// Committed entries that a node may have left to apply and still count as caught up.
const CAUGHT_UP_WITHIN: u64 = 10_000;

/// What stopping this node would do to a shard. Ordered so that the greatest decides for all shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    /// The others keep the quorum, or never could: one or two voters tolerate no failure.
    Dispensable,
    /// There is no quorum even with this node.
    QuorumLost,
    /// The quorum would be lost.
    Needed,
}

/// Returns when this node can stop without taking a quorum with it, when `interrupt` completes, or after `stop_hold` at the latest.
pub(crate) async fn until_dispensable(node: &Node, interrupt: impl Future) {
    let limit = node.config.stop_hold;
    if limit.is_zero() || node.identity.receipts.is_rolled_back() {
        return;
    }
    let cause = tokio::select! {
        biased;
        () = hold(node) => return,
        () = sleep(limit) => "stop_hold_seconds has elapsed",
        _ = interrupt => "the wait was interrupted",
    };
    tracing::warn!(?limit, "stopping although the quorum depends on this node: {cause}");
}

/// Whether this node is so far behind that commits would stall if the quorum depended on it.
pub(crate) fn is_catching_up(node: &Node) -> bool {
    if node.shards.get().is_none() || !node.voting_shards().all(|shard| shard.has_recovered()) {
        return true;
    }
    node.voting_shards().map(|shard| shard.metrics()).any(|raft| {
        let [committed, applied] =
            [raft.cluster_committed, raft.last_applied].map(|id| id.map_or(0, |id| id.index));
        committed.saturating_sub(applied) > CAUGHT_UP_WITHIN
    })
}

async fn hold(node: &Node) {
    let (mut last_needed, mut is_announced) = (Instant::now(), false);
    let complaints = Complaints::default();
    loop {
        match judge(node, node.reach.reachable(node.timing.alive_within())) {
            Verdict::Dispensable if claim_turn(node).await => return,
            Verdict::QuorumLost if last_needed.elapsed() >= QUORUM_LOST_AFTER => return,
            Verdict::QuorumLost => {}
            Verdict::Dispensable | Verdict::Needed => last_needed = Instant::now(),
        }
        if is_switched_off(node, &complaints).await {
            return;
        }
        if !std::mem::replace(&mut is_announced, true) {
            tracing::warn!(
                "not stopping yet: the quorum depends on this node. It will stop when enough other nodes are ready (`admin health` lists them)"
            );
        }
        // The jitter lets one of two nodes go first that were told to stop together.
        let jitter = node.randomness.below(CHECK_INTERVAL.as_millis() as u64);
        sleep(CHECK_INTERVAL / 2 + Duration::from_millis(jitter)).await;
    }
}

/// Tells the others not to count on this node, then checks again by pings that were sent afterwards. Of two nodes that do this at once at
/// least one sees the other's announcement, so they never both stop on the strength of each other.
async fn claim_turn(node: &Node) -> bool {
    let was_drained = node.is_drained();
    node.set_drained(true);
    let (announced, limit) = (Instant::now(), node.timing.alive_within());
    while announced.elapsed() < limit && judge(node, node.reach.reachable(limit)) == Verdict::Dispensable {
        if judge(node, node.reach.answered_since(announced)) == Verdict::Dispensable {
            return true;
        }
        sleep(node.timing.ping).await;
    }
    node.set_drained(was_drained);
    false
}

/// Judges by the peers in `answering`. Those that are stopping, drained, catching up or unable to write do not count.
fn judge(node: &Node, mut answering: BTreeSet<NodeId>) -> Verdict {
    answering.retain(|peer| !node.reach.should_not_lead(*peer));
    let me = node.identity.node_id;
    let shards = node.shards.get().into_iter().flat_map(|shards| shards.iter());
    // A node that was removed may not have received the membership without it.
    let own = shards.filter(|shard| !node.reach.proof(shard.id()).is_some_and(|proof| proof.without_me));
    match own.map(|shard| verdict(me, &shard.membership(), &answering)).max() {
        // Submissions are refused with this node as well, and the restart may bring the retention that frees its disk.
        Some(Verdict::Needed) if disk_pressure::is_full(node) => Verdict::QuorumLost,
        verdict => verdict.unwrap_or(Verdict::Dispensable),
    }
}

fn verdict(me: NodeId, membership: &Membership, healthy_peers: &BTreeSet<NodeId>) -> Verdict {
    let others: BTreeSet<NodeId> = membership.voter_ids().filter(|id| *id != me).collect();
    let votes = membership.voter_ids().any(|id| id == me);
    if !votes || is_quorum(membership, healthy_peers) || !is_quorum(membership, &others) {
        Verdict::Dispensable
    } else if is_quorum(membership, &healthy_peers.iter().copied().chain([me]).collect()) {
        Verdict::Needed
    } else {
        Verdict::QuorumLost
    }
}

/// Whether Kubernetes is stopping all nodes: the set is scaled to zero, or the release is gone, and with it the right to ask.
async fn is_switched_off(node: &Node, complaints: &Complaints) -> bool {
    let Some(set) = &node.config.stateful_set else { return false };
    match kubernetes::replicas(&node.outside, set).await {
        Ok(replicas) => replicas.unwrap_or(0) == 0,
        Err(error) => {
            complaints.complain(&error.to_string(), || {
                tracing::warn!("cannot ask Kubernetes whether all nodes are being stopped: {error}");
            });
            error.kind() == ErrorKind::PermissionDenied
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::NodeInfo;

    fn verdict_of_1(configs: &[&[NodeId]], healthy_peers: &[NodeId]) -> Verdict {
        let nodes: BTreeMap<NodeId, NodeInfo> = (1..=5).map(|id| (id, NodeInfo::default())).collect();
        let configs = configs.iter().map(|voters| voters.iter().copied().collect()).collect();
        verdict(1, &Membership::new(configs, nodes).expect("valid"), &healthy_peers.iter().copied().collect())
    }

    #[test]
    fn a_voter_is_needed_exactly_when_it_makes_the_majority() {
        let five: &[&[NodeId]] = &[&[1, 2, 3, 4, 5]];
        assert_eq!(verdict_of_1(five, &[2, 3, 4]), Verdict::Dispensable);
        assert_eq!(verdict_of_1(five, &[2, 3]), Verdict::Needed);
        assert_eq!(verdict_of_1(five, &[2]), Verdict::QuorumLost);
        assert_eq!(verdict_of_1(&[&[1, 2, 3]], &[2, 4, 5]), Verdict::Needed, "learners do not count");
        assert_eq!(verdict_of_1(&[&[1, 2, 3], &[3, 4, 5]], &[3, 4, 5]), Verdict::Needed, "joint consensus");
    }

    #[test]
    fn learners_and_clusters_that_tolerate_no_failure_never_wait() {
        assert_eq!(verdict_of_1(&[&[2, 3, 4]], &[]), Verdict::Dispensable);
        assert_eq!(verdict_of_1(&[&[1]], &[]), Verdict::Dispensable);
        assert_eq!(verdict_of_1(&[&[1, 2]], &[2]), Verdict::Dispensable);
    }
}

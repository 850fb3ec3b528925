//! On Kubernetes: the cluster has the nodes that the StatefulSet is to have, whoever changed their number and however.
//!
//! New pods ask to be let in ([`super::admit`]). A pod that is stopped because fewer are wanted leaves the cluster first, and goes on voting
//! until then. The leader of the cell's first shard takes out those that could not leave by themselves.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use concordat_proto::raft::v1::administer_request::Change;
use service_kit::{clock::ticker, kubernetes};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{change::administer, leaders::hand_over_all};
use crate::{
    cells,
    cluster::{remove, shards_for},
    error::ApiError,
    limits,
    node::Node,
    raft::peer::Complaints,
    types::{NodeId, NodeInfo, ShardId},
};

/// Takes out nodes that are not wanted any more and did not leave by themselves, while this node leads the first shard of its cell.
pub(crate) async fn run(node: Arc<Node>, end: CancellationToken) {
    let Some(pods) = Pods::of(&node) else { return };
    let complaints = Complaints::default();
    let mut ticks = ticker(limits::SCALE_INTERVAL);
    loop {
        tokio::select! {
            () = end.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let me = node.identity.node_id;
        // A cell without shards has no leader, and its first pod is always wanted.
        let leads = match node.voting_shards().next() {
            Some(first) => first.view().leader == Some(me),
            None => node.cells.is_in_service() && pods.ordinal(&pods.own_address) == Some(0),
        };
        if !leads || node.drain.is_cancelled() {
            continue;
        }
        match pods.wanted(&node).await {
            Ok(Some(wanted)) => {
                if let Step::Remove(gone) = pods.next(&node, wanted) {
                    tracing::info!(
                        node = gone,
                        wanted,
                        "removing a node because the StatefulSet was scaled down"
                    );
                    if let Err(error) = remove(&node, gone).await {
                        tracing::warn!(node = gone, "cannot remove the node from the cluster yet: {error}");
                    }
                }
            }
            Ok(None) => {}
            Err(error) => complaints.complain(&error.to_string(), || {
                tracing::warn!("cannot get the desired number of nodes from Kubernetes: {error}");
            }),
        }
    }
}

/// Before this node stops: leaves the cluster if Kubernetes does not want it any more. It votes and serves until it has left.
pub(crate) async fn leave(node: &Node) {
    let Some(pods) = Pods::of(node) else { return };
    let wanted = match pods.wanted(node).await {
        Ok(Some(wanted)) if pods.ordinal(&pods.own_address).is_some_and(|own| own >= wanted) => wanted,
        Ok(_) => return,
        Err(error) => {
            tracing::warn!(
                "stopping without leaving the cluster, because Kubernetes did not report whether this node is still needed: {error}"
            );
            return;
        }
    };
    let leaving = async {
        hand_over_all(node).await;
        // A shard that this node has left does not tell it who leads.
        let mut left = BTreeSet::new();
        while let Err(error) = pods.leave(node, wanted, &mut left).await {
            tracing::info!("cannot leave the cluster yet: {error}");
            sleep(limits::LEAVE_RETRY).await;
        }
    };
    match timeout(limits::LEAVE_TIMEOUT, leaving).await {
        Ok(()) => tracing::info!(wanted, "left the cluster, because the StatefulSet was scaled down"),
        Err(_) => tracing::warn!(
            wanted,
            "stopping without leaving the cluster, although the StatefulSet was scaled down"
        ),
    }
}

/// The pods of one StatefulSet, by their names.
struct Pods {
    set: String,
    /// Of this node, for its peers.
    own_address: String,
    /// What follows a pod's name in its peer address.
    domain: String,
}

impl Pods {
    fn of(node: &Node) -> Option<Self> {
        let (set, join) = (node.config.stateful_set.clone()?, node.config.join.as_ref()?);
        let pods = Self::new(set, join.peer_address.clone());
        if pods.is_none() {
            tracing::warn!(address = %join.peer_address, "advertise_peer is not the name of a pod of stateful_set");
        }
        pods
    }

    fn new(set: String, own_address: String) -> Option<Self> {
        let after = own_address.strip_prefix(&set)?.strip_prefix('-')?;
        let domain = after.trim_start_matches(|c: char| c.is_ascii_digit()).to_owned();
        let pods = Self { set, own_address, domain };
        pods.ordinal(&pods.own_address).is_some().then_some(pods)
    }

    /// The number of the pod that has this peer address.
    fn ordinal(&self, peer_address: &str) -> Option<u64> {
        let ordinal = peer_address.strip_prefix(&self.set)?.strip_prefix('-')?.strip_suffix(&self.domain)?;
        ordinal.parse().ok()
    }

    async fn wanted(&self, node: &Node) -> io::Result<Option<u64>> {
        // Kubernetes' certificates are its own, so this goes past the cluster's TLS.
        kubernetes::replicas(&node.outside, &self.set).await
    }

    async fn leave(&self, node: &Node, wanted: u64, left: &mut BTreeSet<ShardId>) -> Result<(), ApiError> {
        let me = node.identity.node_id;
        while left.is_empty() {
            match self.next(node, wanted) {
                Step::Done => return Ok(()),
                Step::Wait(_) => {
                    return Err(ApiError::Precondition("the remaining nodes would have no quorum".into()));
                }
                Step::Remove(id) if id != me => remove(node, id).await?,
                Step::Remove(_) => break,
            }
        }
        let shards = node.shards()?;
        let Some(member) = shards.node(me) else { return Ok(()) };
        for shard in shards_for(node, &member, &Change::Remove(me)) {
            if !left.contains(&shard) {
                administer(node, shard, Change::Remove(me), limits::ADMIN_TIMEOUT).await?;
                left.insert(shard);
            }
        }
        Ok(())
    }

    fn next(&self, node: &Node, wanted: u64) -> Step {
        let Some(shards) = node.shards.get() else { return Step::Done };
        let reachable = node.reach.reachable(node.timing.alive_within());
        let me = node.identity.node_id;
        let member = |(id, info): (_, NodeInfo)| {
            let answers = id == me || reachable.contains(&id);
            (id, Member { ordinal: self.ordinal(&info.peer_address), answers })
        };
        let own = cells::neighbours(node).into_iter().chain(shards.node(me).map(|info| (me, info)));
        let members: BTreeMap<_, _> = own.map(member).collect();
        let voters: Vec<_> =
            node.voting_shards().map(|shard| shard.membership().voter_ids().collect()).collect();
        next(me, wanted, &members, &voters)
    }
}

/// What is known of a member of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Member {
    /// The number of its pod in the StatefulSet. None for nodes elsewhere, which are none of its business.
    pub(super) ordinal: Option<u64>,
    /// It answers pings.
    pub(super) answers: bool,
}

/// What a node does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Nobody has to leave.
    Done,
    /// Take this node out of the cluster.
    Remove(NodeId),
    /// This node has to leave, and the rest would have no quorum: wait for others to come back.
    Wait(NodeId),
}

/// The next step of the node `me`. It takes out itself, and those that do not answer: all others leave by themselves when they are
/// stopped, and serve until then. `shards` are the voters of each shard.
pub(super) fn next(
    me: NodeId,
    wanted: u64,
    members: &BTreeMap<NodeId, Member>,
    shards: &[BTreeSet<NodeId>],
) -> Step {
    // No pods at all: the cluster is switched off, and comes back as it was.
    if wanted == 0 {
        return Step::Done;
    }
    let leaves = |(id, member): &(&NodeId, &Member)| {
        member.ordinal.is_some_and(|ordinal| ordinal >= wanted) && (**id == me || !member.answers)
    };
    let mut leaving: Vec<(&NodeId, &Member)> = members.iter().filter(leaves).collect();
    // The quorum gains by the loss of the dead, and loses by that of the living.
    leaving.sort_by_key(|(_, member)| (member.answers, std::cmp::Reverse(member.ordinal)));
    let Some((first, _)) = leaving.first() else { return Step::Done };
    let answering = |voters: &BTreeSet<NodeId>| {
        let alive = voters.iter().filter(|id| **id == me || members.get(id).is_some_and(|m| m.answers));
        alive.count() * 2 > voters.len()
    };
    let safe = |id: NodeId| {
        shards.iter().all(|voters| {
            let rest = voters.iter().copied().filter(|voter| *voter != id).collect();
            !voters.contains(&id) || answering(voters) && answering(&rest)
        })
    };
    let possible = leaving.iter().find(|(id, _)| safe(**id));
    possible.map_or(Step::Wait(**first), |(id, _)| Step::Remove(**id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_told_from_other_nodes_by_their_names() {
        let pods = Pods::new("c-node".into(), "c-node-3.c-nodes.prod.svc:7200".into()).expect("a pod");
        assert_eq!(pods.ordinal("c-node-0.c-nodes.prod.svc:7200"), Some(0));
        assert_eq!(pods.ordinal("c-node-12.c-nodes.prod.svc:7200"), Some(12));
        for other in [
            "c-node-0.c-nodes.test.svc:7200",
            "d-node-0.c-nodes.prod.svc:7200",
            "c-node-x.c-nodes.prod.svc:7200",
            "",
        ] {
            assert_eq!(pods.ordinal(other), None, "{other}");
        }
        assert!(Pods::new("c-node".into(), "10.0.0.7:7200".into()).is_none());
        assert!(Pods::new("c-node".into(), "c-node.example:7200".into()).is_none());
    }

    /// Pods 0 to `pods` - 1 are nodes 1, 2, ..; two nodes of another site are 11 and 12.
    fn clusters() -> impl Iterator<Item = BTreeMap<NodeId, Member>> {
        (1..=5).flat_map(|pods: u32| [0, 2].map(|elsewhere| (pods, elsewhere))).flat_map(
            |(pods, elsewhere)| {
                (0..1_u32 << (pods + elsewhere)).map(move |alive| {
                    (0..pods + elsewhere)
                        .map(|n| {
                            let ordinal = (n < pods).then_some(u64::from(n));
                            let id = if n < pods { n + 1 } else { 11 + n - pods };
                            (NodeId::from(id), Member { ordinal, answers: alive & (1 << n) != 0 })
                        })
                        .collect()
                })
            },
        )
    }

    fn majority(members: &BTreeMap<NodeId, Member>) -> bool {
        members.values().filter(|member| member.answers).count() * 2 > members.len()
    }

    fn unwanted(member: &Member, wanted: u64) -> bool {
        wanted > 0 && member.ordinal.is_some_and(|ordinal| ordinal >= wanted)
    }

    /// Every cluster of up to five pods and two other nodes, whoever answers, whatever is wanted, whoever acts in whatever order.
    #[test]
    fn only_unwanted_nodes_leave_and_the_rest_always_has_a_quorum() {
        for begin in clusters() {
            for wanted in 0..=5 {
                for first in begin.keys().copied().filter(|id| begin[id].answers) {
                    let (mut members, had_quorum) = (begin.clone(), majority(&begin));
                    // Everybody who lives takes turns, until nobody has anything to do.
                    let mut idle = 0;
                    let mut me = first;
                    while idle <= begin.len() {
                        let shard = members.keys().copied().collect();
                        match next(me, wanted, &members, &[shard]) {
                            Step::Remove(id) => {
                                let gone = members.remove(&id).expect("a member");
                                assert!(
                                    unwanted(&gone, wanted),
                                    "{begin:?}, {wanted} wanted: {id} was removed"
                                );
                                assert!(id == me || !gone.answers, "{me} removed {id}, which lives");
                                assert!(had_quorum && majority(&members), "{begin:?}, {wanted} wanted: {id}");
                                idle = 0;
                            }
                            Step::Done | Step::Wait(_) => idle += 1,
                        }
                        let alive = |id: &&NodeId| members[id].answers;
                        let after = members.range(me + 1..).map(|(id, _)| id).find(alive);
                        let Some(turn) = after.or_else(|| members.keys().find(alive)) else { break };
                        me = *turn;
                    }
                    if had_quorum {
                        // Who is left over is needed for the quorum.
                        for (id, member) in members.iter().filter(|(_, member)| unwanted(member, wanted)) {
                            let mut rest = members.clone();
                            rest.remove(id);
                            assert!(
                                member.answers && !majority(&rest),
                                "{begin:?}, {wanted} wanted: {id} stays"
                            );
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn a_shard_that_lags_behind_in_its_membership_counts_as_well() {
        let member = |ordinal, answers| Member { ordinal: Some(ordinal), answers };
        let members = BTreeMap::from([(1, member(0, true)), (2, member(1, false)), (3, member(2, true))]);
        let (all, two) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3]));
        assert_eq!(next(3, 2, &members, std::slice::from_ref(&two)), Step::Remove(3));
        assert_eq!(next(3, 2, &members, &[two, all]), Step::Wait(3), "1 of {{1, 2}} is no quorum");
    }
}

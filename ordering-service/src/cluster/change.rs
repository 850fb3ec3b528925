//! Changes of one shard's membership and leadership: finding the leader, and what it does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::{
    convert::gateway_id,
    log::v1::Refused,
    ordering::v1::{Command, Depart, command, outcome::Outcome},
    raft::v1::{
        self as pb, AddLearner, AdministerRequest, AdministerResponse, Done, administer_request::Change,
        administer_response::Response,
    },
};
use tokio::time::{Duration, Instant, sleep, timeout_at};

use super::{leaders::hand_over, regions};
use crate::{
    consensus::propose,
    error::ApiError,
    eviction,
    feature_level::{DELETIONS, PEOPLE},
    limits,
    node::Node,
    raft::{
        reach::is_quorum,
        shard::{MemberChange, Shard},
        wire,
    },
    retention,
    storage::types::Membership,
    types::{NodeId, ShardId},
    upgrade,
};

/// Makes a change. Each is idempotent: what is so already is done.
pub(crate) async fn carry_out(
    node: &Node,
    shard: &Shard,
    change: Change,
    deadline: Instant,
) -> Result<Answer, ApiError> {
    if shard.view().leader != Some(node.identity.node_id) {
        return Ok(Answer::NotLeader);
    }
    match change {
        Change::AddLearner(_) | Change::Promote(_) if !is_for_own_cell(node, shard, &change).await? => {
            Ok(Answer::Done)
        }
        Change::AddLearner(learner) => add_learner(shard, learner, deadline).await,
        Change::Promote(voters) => promote(shard, voters.node_ids.into_iter().collect(), deadline).await,
        Change::Remove(node_id) => remove(node, shard, node_id, deadline).await,
        Change::UpdateAddresses(new) => update_addresses(shard, &new, deadline).await,
        Change::ReplaceCatalogue(next) => regions::change::store(node, shard, next).await,
        Change::AssignGroup(assign) => {
            match propose(node, shard, Command { command: Some(command::Command::AssignGroup(assign)) }).await
            {
                Some(Outcome::Refused(refused)) => Err(ApiError::Precondition(refused.message)),
                Some(Outcome::GroupAssigned(_)) => Ok(Answer::Done),
                _ => Ok(Answer::NotLeader),
            }
        }
        Change::HandOver(to) => hand_over(node, shard, to, deadline).await,
        Change::EvictGateway(id) => evict(node, shard, &id, deadline).await,
        Change::DeleteGroup(id) => delete_group(node, shard, id).await,
        Change::RevokeDevice(client_id) => {
            depart(node, shard, Depart { client_id, erases_person: false }).await
        }
        Change::ErasePerson(client_id) => {
            depart(node, shard, Depart { client_id, erases_person: true }).await
        }
    }
}

/// False if the shard has moved away from the cell of the nodes that are to be added or promoted.
async fn is_for_own_cell(node: &Node, shard: &Shard, change: &Change) -> Result<bool, ApiError> {
    let member = match change {
        Change::AddLearner(learner) => learner.node.as_ref().map(wire::node_in).transpose()?,
        // The nodes of one request are in one cell.
        Change::Promote(voters) => voters.node_ids.first().and_then(|id| node.shards.get()?.node(*id)),
        _ => None,
    };
    match member {
        Some(member) => regions::moves::may_join(node, shard, &member).await,
        None => Ok(true),
    }
}

async fn depart(node: &Node, shard: &Shard, depart: Depart) -> Result<Answer, ApiError> {
    if !upgrade::is_active(shard, PEOPLE) {
        upgrade::raise(node, shard).await;
    }
    match propose(node, shard, Command { command: Some(command::Command::Depart(depart)) }).await {
        Some(Outcome::Refused(refused)) => Err(ApiError::Precondition(refused.message)),
        Some(Outcome::AccountChanged(_)) => Ok(Answer::Done),
        _ => Ok(Answer::NotLeader),
    }
}

async fn delete_group(node: &Node, shard: &Shard, group_id: Bytes) -> Result<Answer, ApiError> {
    if !upgrade::is_active(shard, DELETIONS) {
        upgrade::raise(node, shard).await;
    }
    match retention::erase_step(node, shard, group_id).await {
        Some(Outcome::Refused(refused)) => Err(ApiError::Precondition(refused.message)),
        Some(Outcome::GroupDeleted(_)) => Ok(Answer::Done),
        _ => Ok(Answer::NotLeader),
    }
}

async fn add_learner(shard: &Shard, learner: AddLearner, deadline: Instant) -> Result<Answer, ApiError> {
    let wanted = learner.node.ok_or(wire::Malformed("a learner without its addresses"))?;
    let (node_id, info) = (wanted.node_id, wire::node_in(&wanted)?);
    match shard.node(node_id) {
        Some(known) if known != info => {
            return Err(ApiError::Precondition(format!(
                "node {node_id} is already in shard {} with other addresses or another disk: remove it \
                 first, and use a node id that was never used",
                shard.id()
            )));
        }
        Some(_) => {}
        None => {
            if let Answer::NotLeader =
                write(shard, MemberChange::AddNodes(BTreeMap::from([(node_id, info)])), deadline).await?
            {
                return Ok(Answer::NotLeader);
            }
        }
    }
    let what = || format!("catching up node {node_id} in shard {}", shard.id());
    loop {
        match lag(shard, node_id) {
            Some(lag) if lag <= learner.max_lag => return Ok(Answer::Done),
            _ if Instant::now() > deadline && shard.stalls.stalled().contains_key(&node_id) => {
                return Err(unfinished(what()));
            }
            _ if shard.metrics().replication.is_none() => return Ok(Answer::NotLeader),
            _ => sleep(limits::QUORUM_SAMPLE_INTERVAL).await,
        }
    }
}

/// Safe because every message names its receiver's id and disk: another node at the new address would reject it.
async fn update_addresses(shard: &Shard, new: &pb::Node, deadline: Instant) -> Result<Answer, ApiError> {
    let info = wire::node_in(new)?;
    match shard.node(new.node_id) {
        Some(known) if known.disk_id == info.disk_id && known != info => {
            write(shard, MemberChange::SetNodes(BTreeMap::from([(new.node_id, info)])), deadline).await
        }
        _ => Ok(Answer::Done),
    }
}

async fn promote(shard: &Shard, wanted: BTreeSet<NodeId>, deadline: Instant) -> Result<Answer, ApiError> {
    let membership = shard.membership();
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    let new: BTreeSet<NodeId> = wanted.difference(&voters).copied().collect();
    if new.is_empty() && membership.get_joint_config().len() == 1 {
        return Ok(Answer::Done);
    }
    for node_id in &new {
        if membership.get_node(node_id).is_none() {
            return Err(ApiError::Precondition(format!(
                "node {node_id} is not a learner of shard {}: add it with add-learner first",
                shard.id()
            )));
        }
        // A voter that lacks much would leave the shard without a margin until it has caught up.
        let lag = lag(shard, *node_id);
        if lag.is_none_or(|lag| lag > limits::LEARNER_LAG_DEFAULT) {
            return Err(ApiError::Precondition(format!(
                "node {node_id} is not caught up in shard {} (it is {} entries behind, at most {} are allowed): try again later",
                shard.id(),
                lag.map_or("all".into(), |lag| lag.to_string()),
                limits::LEARNER_LAG_DEFAULT
            )));
        }
    }
    write(shard, MemberChange::AddVoterIds(new), deadline).await
}

async fn remove(node: &Node, shard: &Shard, node_id: NodeId, deadline: Instant) -> Result<Answer, ApiError> {
    let membership = shard.membership();
    if membership.get_node(&node_id).is_none() {
        return Ok(Answer::Done);
    }
    if !membership.voter_ids().any(|voter| voter == node_id) {
        return write(shard, MemberChange::RemoveNodes(BTreeSet::from([node_id])), deadline).await;
    }
    let check = |mut answering: BTreeSet<NodeId>| {
        answering.insert(node.identity.node_id);
        check_removal(shard.id(), &membership, node_id, &answering)
    };
    check(node.reach.reachable(node.timing.alive_within()))?;
    // Counting on a node that died a moment ago would leave a change that nobody can decide: it has to answer from now on.
    let asked = Instant::now();
    while let Err(refused) = check(node.reach.answered_since(asked)) {
        if asked.elapsed() > node.timing.alive_within() {
            return Err(refused);
        }
        sleep(node.timing.ping).await;
    }
    write(shard, MemberChange::RemoveVoters(BTreeSet::from([node_id])), deadline).await
}

/// The voters that stay must be able to form a quorum out of nodes that can be reached, before and after.
fn check_removal(
    shard: u32,
    membership: &Membership,
    node_id: NodeId,
    reachable: &BTreeSet<NodeId>,
) -> Result<(), ApiError> {
    let rest: BTreeSet<NodeId> = membership.voter_ids().filter(|voter| *voter != node_id).collect();
    if rest.is_empty() {
        return Err(ApiError::Precondition(format!(
            "node {node_id} is the last voter of shard {shard}, which needs one: add another node first"
        )));
    }
    let alive = rest.intersection(reachable).count();
    if alive * 2 <= rest.len() || !is_quorum(membership, reachable) {
        return Err(ApiError::Precondition(format!(
            "without node {node_id} shard {shard} has {} voters, of which only {alive} can be reached: that is no quorum. Bring \
             the others back, or add and promote a node first",
            rest.len()
        )));
    }
    Ok(())
}

async fn evict(node: &Node, shard: &Shard, id: &[u8], deadline: Instant) -> Result<Answer, ApiError> {
    let gateway = gateway_id("evict_gateway", id).map_err(|error| Refused::from(&error))?;
    match timeout_at(deadline, eviction::evict(node, shard, gateway)).await {
        Ok(evicted) => evicted.map(|_| Answer::Done),
        Err(_) => Err(unfinished(format!("evicting the gateway from the groups of shard {}", shard.id()))),
    }
}

/// Entries that a node lacks, as this leader knows it. None if this node does not lead, or nothing is known.
pub(crate) fn lag(shard: &Shard, node_id: NodeId) -> Option<u64> {
    let metrics = shard.metrics();
    let matched = (*metrics.replication?.get(&node_id)?)?.index;
    Some(metrics.last_log_index.unwrap_or(0).saturating_sub(matched))
}

pub(crate) async fn write(
    shard: &Shard,
    change: MemberChange,
    deadline: Instant,
) -> Result<Answer, ApiError> {
    let Ok(changed) = timeout_at(deadline, shard.change_members(change)).await else {
        return Err(unfinished(format!("changing the membership of shard {}", shard.id())));
    };
    match changed? {
        Ok(true) => Ok(Answer::Done),
        Ok(false) => Ok(Answer::NotLeader),
        Err(why) => Err(ApiError::Precondition(format!(
            "shard {} cannot change its membership now ({why}): try again",
            shard.id()
        ))),
    }
}

pub(crate) fn unfinished(what: String) -> ApiError {
    ApiError::Unfinished { what, limit: limits::ADMIN_TIMEOUT }
}

/// What came of a change that a leader was asked for.
pub(crate) enum Answer {
    Done,
    /// The node does not lead the shard.
    NotLeader,
}

/// Has the leader of `shard` make a change, wherever it is. Waits for a leader if there is none.
pub(crate) async fn administer(
    node: &Node,
    shard: ShardId,
    change: Change,
    limit: Duration,
) -> Result<(), ApiError> {
    if node.catalogue().is_some_and(|all| all.shard(shard).is_some_and(|listed| listed.is_lost())) {
        return Err(ApiError::Precondition(format!(
            "shard {shard} and its groups were lost when its cell was retired"
        )));
    }
    let deadline = Instant::now() + limit;
    loop {
        let answer = match node.leader_of(shard) {
            Some((leader, _)) if leader == node.identity.node_id => {
                carry_out(node, node.shard(shard)?, change.clone(), deadline).await?
            }
            Some((leader, info)) => match node.peers.get(leader, &info) {
                Some(peer) => {
                    let request =
                        AdministerRequest { hello: peer.hello(), shard, change: Some(change.clone()) };
                    let mut client = peer.fast();
                    let left = match change {
                        // The leader answers when the copy has ended or stalled. If it falls silent, the connection ends.
                        Change::AddLearner(_) => Duration::MAX,
                        _ => deadline.saturating_duration_since(Instant::now()),
                    };
                    // A leader that died while it was asked is like one that never was: the change can be repeated.
                    match peer.ask(left, client.administer(request)).await {
                        Ok(response) => read(response, limit)?,
                        Err(error) => {
                            tracing::info!(shard, "the leader did not answer, trying again: {error}");
                            Answer::NotLeader
                        }
                    }
                }
                None => Answer::NotLeader,
            },
            None => Answer::NotLeader,
        };
        match answer {
            Answer::Done => return Ok(()),
            Answer::NotLeader if Instant::now() > deadline => {
                return Err(ApiError::NoQuorum { shard, waited: limit });
            }
            Answer::NotLeader => sleep(limits::NO_LEADER_RETRY).await,
        }
    }
}

fn read(response: AdministerResponse, limit: Duration) -> Result<Answer, ApiError> {
    match response.response {
        Some(Response::Done(_)) => Ok(Answer::Done),
        Some(Response::LeaderNodeId(_)) | None => Ok(Answer::NotLeader),
        Some(Response::Refused(message)) => Err(ApiError::Precondition(message)),
        Some(Response::Unfinished(what)) => Err(ApiError::Unfinished { what, limit }),
    }
}

/// The answer to a peer that asked this node as the leader.
pub(crate) async fn answer(
    node: &Node,
    shard: &Shard,
    change: Change,
    limit: Duration,
) -> AdministerResponse {
    let response = match carry_out(node, shard, change, Instant::now() + limit).await {
        Ok(Answer::Done) => Response::Done(Done {}),
        Ok(Answer::NotLeader) => Response::LeaderNodeId(shard.view().leader.unwrap_or(0)),
        Err(ApiError::Unfinished { what, .. }) => Response::Unfinished(what),
        Err(error) => Response::Refused(error.to_string()),
    };
    AdministerResponse { response: Some(response) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeInfo;

    fn membership(voters: &[NodeId]) -> Membership {
        let nodes: BTreeMap<NodeId, NodeInfo> = voters.iter().map(|id| (*id, NodeInfo::default())).collect();
        Membership::new(vec![voters.iter().copied().collect()], nodes).expect("valid")
    }

    #[test]
    fn a_removal_that_would_lose_the_quorum_is_refused() {
        let three = membership(&[1, 2, 3]);
        assert!(check_removal(1, &three, 3, &BTreeSet::from([1, 2])).is_ok());
        assert!(check_removal(1, &three, 3, &BTreeSet::from([1, 2, 3])).is_ok());
        assert!(
            check_removal(1, &three, 3, &BTreeSet::from([1, 3])).is_err(),
            "2 is down, 1 of 2 is no quorum"
        );
        assert!(check_removal(1, &membership(&[1]), 1, &BTreeSet::from([1])).is_err());
    }
}

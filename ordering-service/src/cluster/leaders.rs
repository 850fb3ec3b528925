//! Who leads: a leader hands over to another voter when it stops, and when the rule of [`placement`](crate::placement) finds that the shard
//! belongs elsewhere.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use concordat_proto::raft::v1::administer_request::Change;
use service_kit::clock::ticker;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::change::{Answer, carry_out, lag, unfinished};
use crate::{
    config::LeaderPlacement,
    error::ApiError,
    limits, metrics,
    node::Node,
    placement::{
        Counted, Member, Outlook, View,
        rule::{Course, Decision, Reason, Rule},
    },
    raft::shard::Shard,
    storage::types::LogId,
    types::{NodeId, ShardId},
};

/// Hands over to a voter, once that has what it needs to be elected.
pub(super) async fn hand_over(
    node: &Node,
    shard: &Shard,
    to: NodeId,
    deadline: Instant,
) -> Result<Answer, ApiError> {
    if to == node.identity.node_id {
        return Ok(Answer::Done);
    }
    let refuse = |why: String| {
        ApiError::Precondition(format!("node {to} cannot take over shard {}: {why}", shard.id()))
    };
    if !shard.membership().voter_ids().any(|voter| voter == to) {
        return Err(refuse("it is not a voter there; promote it first".into()));
    }
    if !node.reach.reachable(node.timing.alive_within()).contains(&to) {
        return Err(refuse("it does not answer; bring it back first".into()));
    }
    // From here on the leader takes no more entries. A target that has not got all of them soon is not elected, and until somebody else is
    // the shard has no leader: so this does not begin before the target follows closely.
    let catch_up_deadline = deadline.min(Instant::now() + limits::TRANSFER_CATCH_UP);
    while missing_of(shard, to).is_none_or(|missing| missing > limits::TRANSFER_LAG) {
        if shard.view().leader != Some(node.identity.node_id) {
            return Ok(Answer::NotLeader);
        }
        if Instant::now() > catch_up_deadline {
            let lag = lag(shard, to).map_or("all".into(), |lag| lag.to_string());
            return Err(refuse(format!("it is {lag} entries behind; try again when it has caught up")));
        }
        sleep(limits::QUORUM_SAMPLE_INTERVAL).await;
    }
    shard.hand_over(to).await?;
    // The leader falls silent while it hands over, so somebody is elected even if the target is lost now.
    loop {
        match shard.view().leader {
            Some(leader) if leader == to => return Ok(Answer::Done),
            Some(leader) if leader != node.identity.node_id => {
                return Err(refuse(format!("node {leader} was elected instead; try again if it matters")));
            }
            _ if Instant::now() > deadline => {
                return Err(unfinished(format!("handing shard {} over to node {to}", shard.id())));
            }
            _ => sleep(limits::QUORUM_SAMPLE_INTERVAL).await,
        }
    }
}

/// Hands over every shard that this node leads and another can take. What is refused is logged.
pub(crate) async fn hand_over_all(node: &Node) {
    let Some(shards) = node.shards.get() else { return };
    for shard in shards.iter().filter(|shard| shard.view().leader == Some(node.identity.node_id)) {
        let Some(to) = best_successor(node, shard) else { continue };
        let deadline = Instant::now() + node.timing.election_max * 2;
        if let Err(error) = hand_over(node, shard, to, deadline).await {
            tracing::info!(shard = shard.id(), "leadership was not handed over: {error}");
        }
    }
}

fn missing_of(shard: &Shard, node_id: NodeId) -> Option<u64> {
    let metrics = shard.metrics();
    let matched = (*metrics.replication?.get(&node_id)?)?;
    missing(&matched, metrics.last_log_index.unwrap_or(0), metrics.current_term)
}

/// Entries that a voter lacks which gets them as they come. None while the leader of `term` still looks for where the voter's log departs
/// from its own: that takes a round trip for each halving, and what lies between is sent only afterwards. It is over when the voter has
/// an entry of the term.
fn missing(matched: &LogId, last: u64, term: u64) -> Option<u64> {
    (matched.committed_leader_id().term == term).then(|| last.saturating_sub(matched.index))
}

/// The voter that can take over soonest: reachable and willing, and with the least to catch up.
pub(crate) fn best_successor(node: &Node, shard: &Shard) -> Option<NodeId> {
    let reachable = node.reach.reachable(node.timing.alive_within());
    let membership = shard.membership();
    let voters = membership.voter_ids().filter(|id| *id != node.identity.node_id && reachable.contains(id));
    let voters = voters.filter(|id| !node.reach.should_not_lead(*id));
    let lags = voters.filter_map(|id| lag(shard, id).map(|lag| (lag, id)));
    lags.min().filter(|(lag, _)| *lag <= limits::TRANSFER_LAG).map(|(_, id)| id)
}

/// A shard that this node leads.
struct Led {
    term: u64,
    /// Since this node leads it, as far as it has noticed, or since it failed to hand it over.
    unmoved_since: Instant,
    course: Course,
}

/// Places the leaders of the shards that this node leads, until `stop`.
pub(crate) async fn run(node: Arc<Node>, stop: CancellationToken) {
    if node.config.placing.leaders == LeaderPlacement::Off {
        return;
    }
    let rule = Rule::for_windows(node.config.placing.window);
    let mut ticks = ticker(node.config.placing.window);
    let mut led = BTreeMap::new();
    let mut checked = false;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let Some(shards) = node.shards.get() else { continue };
        if !std::mem::replace(&mut checked, true) {
            warn_of_missing(&node, node.data_shards());
        }
        for shard in shards.iter() {
            tokio::select! {
                () = stop.cancelled() => return,
                () = place(&node, shard, &rule, &mut led) => {}
            }
        }
        node.placement.tally.forget_gone();
    }
}

fn warn_of_missing(node: &Node, data_shards: u32) {
    for (shard, site) in node.config.placing.preferred.iter().filter(|(shard, _)| **shard > data_shards) {
        tracing::warn!(
            shard,
            site,
            "prefer_leader names a shard that this cluster does not have yet: it has 0 to {data_shards}"
        );
    }
}

async fn place(node: &Node, shard: &Shard, rule: &Rule, led: &mut BTreeMap<ShardId, Led>) {
    // Taken whoever leads: what came before this node did is no measure.
    let counted = node.placement.tally.take(shard.id());
    let view = shard.view();
    if view.leader != Some(node.identity.node_id) {
        led.remove(&shard.id());
        return tell(node, shard.id(), None);
    }
    let is_new = led.get(&shard.id()).is_none_or(|led| led.term != view.term);
    if is_new {
        let begun = Led { term: view.term, unmoved_since: Instant::now(), course: Course::default() };
        led.insert(shard.id(), begun);
        return tell(node, shard.id(), None);
    }
    let Some(led) = led.get_mut(&shard.id()) else { return };
    let decision = judge(node, shard, rule, led, counted);
    tell(node, shard.id(), led.course.outlook());
    let Decision::Move { to, reason } = decision else { return };
    let why = match reason {
        Reason::Preferred => "preferred",
        Reason::Latency => "latency",
    };
    let deadline = Instant::now() + node.timing.election_max * 2;
    let moved = carry_out(node, shard, Change::HandOver(to), deadline).await;
    let is_done = matches!(moved, Ok(Answer::Done));
    node.metrics.leader_moved(shard.id(), why, is_done);
    match moved {
        Ok(Answer::Done) => tracing::info!(shard = shard.id(), to, why, "the leadership was moved"),
        Ok(Answer::NotLeader) => {}
        Err(error) => tracing::warn!(shard = shard.id(), to, why, "the leadership was not moved: {error}"),
    }
    led.course.start_over();
    led.unmoved_since = Instant::now();
}

fn judge(node: &Node, shard: &Shard, rule: &Rule, led: &mut Led, counted: Counted) -> Decision {
    let membership = shard.membership();
    // While voters change or the node stops, others decide who leads.
    let busy = membership.get_joint_config().len() != 1 || node.should_not_lead();
    let last_contacts = node.reach.last_contacts();
    let voters: Vec<NodeId> = membership.voter_ids().collect();
    let members = membership.nodes().map(|(id, info)| Member {
        id: *id,
        site: info.site.clone(),
        votes: voters.contains(id),
        lag: lag(shard, *id),
        last_contact: last_contacts.get(id).copied(),
        should_not_lead: node.reach.should_not_lead(*id),
    });
    let contact_within = node.timing.alive_within();
    let view = View {
        shard: shard.id(),
        me: node.identity.node_id,
        members: members.collect(),
        round_trips: node.reach.round_trips(node.identity.node_id, contact_within),
        contact_within,
        preferred: node.config.placing.preferred.get(&shard.id()).cloned(),
    };
    let unmoved = led.unmoved_since.elapsed();
    match led.course.judge(rule, &view, counted, unmoved) {
        Decision::Move { .. } if busy => Decision::Stay,
        decision => decision,
    }
}

/// Shows what was measured, in the status and the metrics.
fn tell(node: &Node, shard: ShardId, outlook: Option<&Outlook>) {
    node.placement.note(shard, outlook);
    let here = outlook.map_or(Duration::ZERO, |outlook| outlook.here);
    let best = outlook.map_or(Duration::ZERO, |outlook| outlook.best().1);
    node.metrics.shard(metrics::EXPECTED_COMMIT_SECONDS, shard).set(here.as_secs_f64());
    node.metrics.shard(metrics::BEST_COMMIT_SECONDS, shard).set(best.as_secs_f64());
}

#[cfg(test)]
mod tests {
    use concordat_proto::raft::v1 as pb;

    use super::*;
    use crate::raft::wire::log_id_in;

    #[test]
    fn a_voter_whose_log_is_still_being_searched_lacks_an_unknown_number() {
        let at = |term, index| log_id_in(&pb::LogId { term, leader_node_id: 1, index });
        assert_eq!(missing(&at(7, 500), 503, 7), Some(3));
        assert_eq!(missing(&at(6, 502), 503, 7), None, "the entry of term 7 is not there yet");
    }
}

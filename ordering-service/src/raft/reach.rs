//! Who answers pings and how fast, and what leaders say about their quorum.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use concordat_proto::raft::v1::{LedShard, PingResponse, RoundTrip};
use group_log::fork::GatewayId;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    clocks::Clocks,
    peer::{Peer, PeerError, Peers},
    timing::{Metronome, Timing},
};
use crate::{
    limits::{GATEWAYS_PER_NODE, NODES, OLDER_GATEWAYS_NAMED, ROUND_TRIP_SAMPLES},
    storage::types::Membership,
    types::{NodeId, NodeInfo, ShardId},
};

/// What pings have told so far.
#[derive(Default)]
pub struct Reach {
    /// When the last ping that a node answered was sent.
    answered: Mutex<HashMap<NodeId, Instant>>,
    /// The newest proof that a leader has a quorum.
    proofs: Mutex<HashMap<ShardId, LeaderProof>>,
    /// Gateways that watch other nodes, by node, as its last answer said.
    gateways: Mutex<HashMap<NodeId, BTreeSet<GatewayId>>>,
    /// What bears on who should lead, by node.
    standing: Mutex<HashMap<NodeId, Standing>>,
}

/// What pings of one node told about its place.
#[derive(Default)]
struct Standing {
    here: Samples,
    /// From it to others, as it measured them.
    others: Vec<(NodeId, Duration)>,
    /// It should be given no leadership.
    should_not_lead: bool,
    /// The newest rules that it knows.
    rules: u32,
    /// Its disk is below the reserve.
    disk_full: bool,
    /// Names of the gateways that watch it and are too old for a catalogue.
    older_gateways: Vec<String>,
}

/// At `at`, this leader had a quorum in this term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderProof {
    pub leader: NodeId,
    pub term: u64,
    /// When a quorum last answered it, at the latest.
    pub at: Instant,
    /// This node is no member of the leader's shard: it was removed, and hears no more of what is decided.
    pub without_me: bool,
    /// The generation of the shard's cell. Terms start lower again after a restore.
    pub generation: u64,
    /// The last departure that the shard has processed.
    pub last_departure: u64,
    /// The last log index that the leader had committed; 0 from older nodes.
    pub committed_index: u64,
    /// The leader refuses submissions because disks are full.
    pub is_full: bool,
}

impl Reach {
    /// Pings every peer that `nodes` names until `stop`, at most `interval` apart and at the most once in `timing.ping`.
    pub async fn run(
        self: Arc<Self>,
        peers: Arc<Peers>,
        clocks: Arc<Clocks>,
        (timing, metronome): (Arc<Timing>, Metronome),
        nodes: impl Fn() -> BTreeMap<NodeId, NodeInfo> + Send + 'static,
        interval: impl Fn(NodeId, &NodeInfo) -> Duration + Send + 'static,
        stop: CancellationToken,
    ) {
        let mut tick = Instant::now();
        let mut under_way = BTreeSet::new();
        let mut pinged = BTreeMap::<NodeId, Instant>::new();
        let mut known_reachable = BTreeSet::new();
        let mut pings = JoinSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                Some(done) = pings.join_next() => {
                    if let Ok(node_id) = done {
                        under_way.remove(&node_id);
                    }
                }
                () = sleep_until(tick) => {
                    let due = std::mem::replace(&mut tick, metronome.next(timing.ping));
                    known_reachable = self.log_changes(known_reachable, timing.alive_within());
                    let nodes = nodes();
                    clocks.keep(&nodes);
                    pinged.retain(|node_id, _| nodes.contains_key(node_id));
                    for (node_id, info) in nodes {
                        if node_id == peers.identity().node_id || under_way.contains(&node_id) {
                            continue;
                        }
                        if pinged.get(&node_id).is_some_and(|at| tick <= *at + interval(node_id, &info)) {
                            continue;
                        }
                        let Some(peer) = peers.get(node_id, &info) else { continue };
                        pinged.insert(node_id, due);
                        under_way.insert(node_id);
                        let (this, clocks, limit) = (self.clone(), clocks.clone(), timing.suspect_quorum_after * 2);
                        pings.spawn(async move {
                            let _ = this.ping(&peer, &clocks, limit).await;
                            node_id
                        });
                    }
                }
            }
        }
    }

    /// Says once when a node stops or begins to answer. Returns who answers now.
    fn log_changes(&self, before: BTreeSet<NodeId>, limit: Duration) -> BTreeSet<NodeId> {
        let now = self.reachable(limit);
        for node_id in before.difference(&now) {
            tracing::warn!(peer = node_id, "the peer does not answer any more");
        }
        for node_id in now.difference(&before) {
            tracing::info!(peer = node_id, "the peer answers");
        }
        now
    }

    async fn ping(&self, peer: &Peer, clocks: &Clocks, limit: Duration) -> Result<(), PeerError> {
        // Everything that the answer says held at the latest when it was asked for.
        let sent = Instant::now();
        let answer = peer.pings.ping(peer, limit).await?;
        // Nodes of before tell no time. An answer is late if this machine was paused: nobody knows when it was given.
        if answer.now_ms > 0 && sent.elapsed() <= limit {
            clocks.told(peer.node_id(), answer.now_ms, sent.elapsed());
        }
        self.note(peer.node_id(), sent, &answer.led);
        let gateways = answer.gateways.iter().filter_map(|id| id.as_ref().try_into().ok().map(GatewayId));
        self.gateways.lock().insert(peer.node_id(), gateways.take(GATEWAYS_PER_NODE).collect());
        self.stands(peer.node_id(), sent.elapsed(), &answer);
        // Last: whoever sees that the peer has answered also sees what it said.
        self.answered.lock().insert(peer.node_id(), sent);
        Ok(())
    }

    fn stands(&self, node: NodeId, took: Duration, answer: &PingResponse) {
        let mut standing = self.standing.lock();
        let standing = standing.entry(node).or_default();
        standing.here.take(took);
        let others = answer.round_trips.iter().take(NODES);
        standing.others = others.map(|trip| (trip.node_id, Duration::from_micros(trip.micros))).collect();
        standing.should_not_lead = answer.should_not_lead;
        standing.rules = answer.rules;
        standing.disk_full = answer.disk_full;
        standing.older_gateways = answer.older_gateways.iter().take(OLDER_GATEWAYS_NAMED).cloned().collect();
    }

    fn note(&self, leader: NodeId, sent: Instant, led: &[LedShard]) {
        let mut proofs = self.proofs.lock();
        for led in led {
            let Some(at) = sent.checked_sub(Duration::from_millis(led.quorum_age_ms)) else { continue };
            let LedShard {
                term,
                without_you: without_me,
                generation,
                last_departure,
                committed_index,
                is_full,
                ..
            } = *led;
            let proof = LeaderProof {
                leader,
                term,
                at,
                without_me,
                generation,
                last_departure,
                committed_index,
                is_full,
            };
            let newest = proofs.entry(led.shard).or_insert(proof);
            if (proof.generation, proof.term, proof.at) > (newest.generation, newest.term, newest.at) {
                *newest = proof;
            }
        }
    }

    /// The newest proof for a shard that another node leads.
    pub fn proof(&self, shard: ShardId) -> Option<LeaderProof> {
        self.proofs.lock().get(&shard).copied()
    }

    /// Gateways that watch a node which answered a ping within `limit`.
    pub fn gateways(&self, limit: Duration) -> BTreeSet<GatewayId> {
        self.gateways_at(&self.reachable(limit))
    }

    /// Gateways that watch one of these other nodes, as of its last answer.
    pub(crate) fn gateways_at(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<GatewayId> {
        let gateways = self.gateways.lock();
        gateways.iter().filter(|(node, _)| nodes.contains(node)).flat_map(|(_, ids)| ids).copied().collect()
    }

    /// Round trips from this node, `me`, to those that answered a ping within `limit`, and between those.
    pub fn round_trips(&self, me: NodeId, limit: Duration) -> RoundTrips {
        let reachable = self.reachable(limit);
        let mut trips = RoundTrips::default();
        for (node, standing) in self.standing.lock().iter().filter(|(node, _)| reachable.contains(node)) {
            if let Some(trip) = standing.here.fastest() {
                trips.note(me, *node, trip);
            }
            for (other, trip) in standing.others.iter().filter(|(other, _)| reachable.contains(other)) {
                trips.note(*node, *other, *trip);
            }
        }
        trips
    }

    /// Round trips from this node to those that answered a ping within `limit`, for the answer to a ping.
    pub(crate) fn own_round_trips(&self, limit: Duration) -> Vec<RoundTrip> {
        let reachable = self.reachable(limit);
        let standing = self.standing.lock();
        let measured =
            standing.iter().filter(|(node, _)| reachable.contains(node)).filter_map(|(node, of)| {
                let micros = u64::try_from(of.here.fastest()?.as_micros()).ok()?;
                Some(RoundTrip { node_id: *node, micros })
            });
        measured.take(NODES).collect()
    }

    /// The nodes that `witness` could reach when it last answered.
    pub(crate) fn reached_by(&self, witness: NodeId) -> BTreeSet<NodeId> {
        let standing = self.standing.lock();
        standing.get(&witness).iter().flat_map(|of| &of.others).map(|(node, _)| *node).collect()
    }

    /// The node asked for no leadership when it last answered.
    pub fn should_not_lead(&self, node: NodeId) -> bool {
        self.standing.lock().get(&node).is_some_and(|standing| standing.should_not_lead)
    }

    /// The nodes that said within `limit` that their disks are full.
    pub(crate) fn full_disks(&self, limit: Duration) -> BTreeSet<NodeId> {
        let full: BTreeSet<NodeId> =
            self.standing.lock().iter().filter(|(_, of)| of.disk_full).map(|(node, _)| *node).collect();
        if full.is_empty() { full } else { &full & &self.reachable(limit) }
    }

    /// Names of the gateways that are too old for a catalogue, and watch a node which answered within `limit`.
    pub(crate) fn older_gateways(&self, limit: Duration) -> BTreeSet<String> {
        let (reachable, standing) = (self.reachable(limit), self.standing.lock());
        let answering = standing.iter().filter(|(node, _)| reachable.contains(node));
        answering.flat_map(|(_, of)| of.older_gateways.iter().cloned()).collect()
    }

    /// The newest rules that the node knows, as it last said.
    pub fn rules(&self, node: NodeId) -> u32 {
        self.standing.lock().get(&node).map_or(0, |standing| standing.rules)
    }

    /// How long ago each node was last known to be there.
    pub(crate) fn last_contacts(&self) -> BTreeMap<NodeId, Duration> {
        let now = Instant::now();
        let answered = self.answered.lock();
        answered.iter().map(|(node, at)| (*node, now.saturating_duration_since(*at))).collect()
    }

    /// The nodes that answered a ping within `limit`.
    pub fn reachable(&self, limit: Duration) -> BTreeSet<NodeId> {
        let now = Instant::now();
        let answered = self.answered.lock();
        answered.iter().filter(|(_, at)| now.duration_since(**at) < limit).map(|(id, _)| *id).collect()
    }

    /// The nodes that answered a ping which was sent after `asked`.
    pub(crate) fn answered_since(&self, asked: Instant) -> BTreeSet<NodeId> {
        self.answered.lock().iter().filter(|(_, sent)| **sent > asked).map(|(id, _)| *id).collect()
    }
}

/// Whether `nodes` hold a majority of every configuration of `membership`.
pub(crate) fn is_quorum(membership: &Membership, nodes: &BTreeSet<NodeId>) -> bool {
    let configs = membership.get_joint_config();
    !configs.is_empty() && configs.iter().all(|c| c.intersection(nodes).count() * 2 > c.len())
}

/// The round trips of the last pings of one peer.
#[derive(Debug, Default)]
pub(crate) struct Samples(VecDeque<Duration>);

impl Samples {
    /// One more; the oldest goes when there are [`ROUND_TRIP_SAMPLES`].
    pub(crate) fn take(&mut self, round_trip: Duration) {
        if self.0.len() >= ROUND_TRIP_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(round_trip);
    }

    /// The fastest: what is above it was spent in queues and on busy processors. A route that became slower is believed when all
    /// faster pings have gone.
    pub(crate) fn fastest(&self) -> Option<Duration> {
        self.0.iter().min().copied()
    }
}

/// Round trips between pairs of nodes, whichever of the two measured them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoundTrips(BTreeMap<(NodeId, NodeId), Duration>);

impl RoundTrips {
    /// Takes in a measurement; of two for the same pair the faster counts.
    pub fn note(&mut self, a: NodeId, b: NodeId, round_trip: Duration) {
        let known = self.0.entry((a.min(b), a.max(b))).or_insert(round_trip);
        *known = round_trip.min(*known);
    }

    /// From `a` to `b` and back, if that was measured; nothing at all from a node to itself.
    pub fn between(&self, a: NodeId, b: NodeId) -> Option<Duration> {
        if a == b {
            return Some(Duration::ZERO);
        }
        self.0.get(&(a.min(b), a.max(b))).copied()
    }

    /// Nothing was measured.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_newest_proof_of_the_newest_term_counts() {
        let reach = Reach::default();
        let now = Instant::now() + Duration::from_secs(60);
        let led = |term, quorum_age_ms| {
            [LedShard { shard: 1, term, quorum_age_ms, without_you: false, ..LedShard::default() }]
        };
        reach.note(2, now, &led(5, 40));
        assert_eq!(
            reach.proof(1),
            Some(LeaderProof {
                leader: 2,
                term: 5,
                at: now - Duration::from_millis(40),
                without_me: false,
                generation: 0,
                last_departure: 0,
                committed_index: 0,
                is_full: false,
            })
        );
        reach.note(2, now, &led(5, 90));
        assert_eq!(reach.proof(1).map(|p| p.at), Some(now - Duration::from_millis(40)));
        reach.note(3, now, &led(6, 500));
        assert_eq!(reach.proof(1).map(|p| p.leader), Some(3));
        reach.note(2, now, &led(5, 0));
        assert_eq!(reach.proof(1).map(|p| p.leader), Some(3), "an older term proves nothing");
        assert_eq!(reach.proof(2), None);
    }

    #[tokio::test]
    async fn round_trips_are_known_between_nodes_that_answer() {
        let reach = Reach::default();
        let (ms, soon) = (Duration::from_millis, Duration::from_secs(1));
        let answer = |others: &[(NodeId, u64)], should_not_lead| PingResponse {
            round_trips: others
                .iter()
                .map(|(node_id, ms)| RoundTrip { node_id: *node_id, micros: ms * 1000 })
                .collect(),
            should_not_lead,
            ..PingResponse::default()
        };
        let now = Instant::now();
        reach.answered.lock().extend([(2, now), (3, now), (4, now - soon * 2)]);
        reach.stands(2, ms(10), &answer(&[(1, 9), (3, 30), (4, 5)], false));
        reach.stands(3, ms(20), &answer(&[], true));
        reach.stands(4, ms(1), &answer(&[(2, 5)], false));
        let trips = reach.round_trips(1, soon);
        assert_eq!(trips.between(1, 2), Some(ms(10)));
        assert_eq!(trips.between(2, 3), Some(ms(30)));
        assert_eq!((trips.between(1, 4), trips.between(2, 4)), (None, None), "4 does not answer any more");
        assert!(reach.should_not_lead(3) && !reach.should_not_lead(2) && !reach.should_not_lead(9));
        let own: BTreeMap<_, _> = reach.own_round_trips(soon).iter().map(|t| (t.node_id, t.micros)).collect();
        assert_eq!(own, BTreeMap::from([(2, 10_000), (3, 20_000)]));
        assert!(reach.last_contacts()[&4] >= soon * 2);
        assert_eq!(reach.answered_since(now - soon), BTreeSet::from([2, 3]));
        assert!(reach.answered_since(now).is_empty(), "they may have died since");
    }

    #[test]
    fn a_quorum_needs_a_majority_of_every_configuration() {
        let nodes: BTreeMap<u64, NodeInfo> = (1..=5).map(|id| (id, NodeInfo::default())).collect();
        let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        let membership = Membership::new(joint, nodes).expect("valid");
        assert!(is_quorum(&membership, &BTreeSet::from([1, 3, 4])));
        assert!(!is_quorum(&membership, &BTreeSet::from([1, 2, 4])));
        assert!(!is_quorum(&membership, &BTreeSet::new()));
        assert!(!is_quorum(&Membership::default(), &BTreeSet::from([1])));
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_fastest_of_the_last_pings_counts() {
        let mut samples = Samples::default();
        assert_eq!(samples.fastest(), None);
        samples.take(ms(5));
        for _ in 1..ROUND_TRIP_SAMPLES {
            samples.take(ms(9));
        }
        assert_eq!(samples.fastest(), Some(ms(5)), "one slow ping says nothing about the way");
        samples.take(ms(9));
        assert_eq!(samples.fastest(), Some(ms(9)), "a way that became slower is believed in the end");
    }

    #[test]
    fn a_pair_has_one_round_trip_whoever_measured_it() {
        let mut trips = RoundTrips::default();
        assert!(trips.is_empty() && trips.between(1, 2).is_none());
        trips.note(2, 1, ms(7));
        trips.note(1, 2, ms(6));
        trips.note(2, 1, ms(8));
        assert_eq!((trips.between(1, 2), trips.between(2, 1)), (Some(ms(6)), Some(ms(6))));
        assert_eq!((trips.between(3, 3), trips.between(1, 3)), (Some(Duration::ZERO), None));
    }
}

//! Whether a quorum answers, per shard, as this node knows it from its last sample.
//!
//! A copy is current if it has applied what the leader has committed. Pings alone do not show that: they use connections that this node
//! opens, while entries come over those that the leader opens.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use concordat_proto::ordering::v1::{QuorumState, ShardQuorum};
use parking_lot::RwLock;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    limits::{COPY_LAG_MARKS, COPY_STALE_AFTER, QUORUM_SAMPLE_INTERVAL},
    node::{Node, disk_pressure},
    raft::{identity::Identity, reach::LeaderProof, shard::Shard},
    types::{DIRECTORY, NodeId, ShardId},
};

pub struct Quorum {
    identity: Arc<Identity>,
    suspect_after: Duration,
    latest: RwLock<QuorumState>,
    /// Counts the changes that matter to a reader: leaders, terms, quorums won and lost.
    changes: watch::Sender<u64>,
}

impl Quorum {
    pub fn new(identity: Arc<Identity>, suspect_after: Duration) -> Arc<Self> {
        let latest = RwLock::new(QuorumState { node_id: identity.node_id, ..QuorumState::default() });
        Arc::new(Self { identity, suspect_after, latest, changes: watch::Sender::new(0) })
    }

    pub fn latest(&self) -> QuorumState {
        self.latest.read().clone()
    }

    /// Wakes on every change of a leader, a term, or whether there is a quorum.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether every shard has a quorum, with a proof so new that no election has begun since.
    pub(crate) fn is_settled(&self) -> bool {
        let (latest, limit) = (self.latest.read(), self.suspect_after * 3 / 4);
        let is_settled =
            |shard: &ShardQuorum| shard.has_quorum && Duration::from_millis(shard.quorum_age_ms) < limit;
        !latest.shards.is_empty() && latest.shards.iter().all(is_settled)
    }

    /// A failover is watched closely with every timing profile.
    fn sample_interval(&self) -> Duration {
        let relaxed = if self.is_settled() { self.suspect_after / 12 } else { Duration::ZERO };
        relaxed.max(QUORUM_SAMPLE_INTERVAL)
    }

    /// Samples until `stop`.
    pub(crate) async fn run(self: Arc<Self>, node: Arc<Node>, stop: CancellationToken) {
        let mut lags = BTreeMap::<ShardId, Lag>::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep_until(node.metronome.next(self.sample_interval())) => {}
            }
            let Some(shards) = node.shards.get() else { continue };
            let (mut states, mut nodes) = (Vec::new(), BTreeMap::new());
            for shard in shards.iter() {
                let lag = lags.entry(shard.id()).or_insert_with(|| Lag::new(Instant::now()));
                states.push(self.sample(&node, shard, lag));
                shard.collect_nodes(&mut nodes);
            }
            node.metrics.quorum(&states);
            if let Some(lag) = lags.get(&DIRECTORY) {
                node.metrics.directory_age(lag.current_at.elapsed());
            }
            self.publish(states, nodes.into_values().map(|node| node.address).collect());
        }
    }

    fn sample(&self, node: &Node, shard: &Shard, lag: &mut Lag) -> ShardQuorum {
        let (view, now, applied) = (shard.view(), Instant::now(), shard.applied_index());
        let (proven_at, committed, is_full) = if view.leader == Some(self.identity.node_id) {
            // Nobody has a newer copy than the leader.
            (view.led_quorum_at, applied, disk_pressure::refuses_submissions(node))
        } else {
            let proof = follower_proof(view.leader, view.term, node.reach.proof(shard.id()));
            proof.map_or((None, 0, false), |proof| (Some(proof.at), proof.committed_index, proof.is_full))
        };
        let behind = lag.observe(proven_at.map(|at| (committed, at)), applied, now);
        let age = proven_at.map(|at| now.saturating_duration_since(at));
        let has_quorum = age.is_some_and(|age| age < self.suspect_after) && behind < COPY_STALE_AFTER;
        ShardQuorum {
            shard: shard.id(),
            term: view.term,
            leader_node_id: view.leader.unwrap_or(0),
            leader_address: view.leader_address,
            leader_site: view.leader_site,
            has_quorum,
            quorum_age_ms: age.map_or(u64::MAX, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            is_full: is_full && has_quorum,
            applied_index: if has_quorum { 0 } else { applied },
        }
    }

    fn publish(&self, shards: Vec<ShardQuorum>, members: Vec<String>) {
        let cluster_id = self.identity.cluster().map(|c| c.id).unwrap_or_default();
        let next = QuorumState {
            node_id: self.identity.node_id,
            cluster_id,
            shards,
            members,
            ..QuorumState::default()
        };
        let mut latest = self.latest.write();
        let changed = facts(&latest).ne(facts(&next));
        *latest = next;
        drop(latest);
        if changed {
            self.changes.send_modify(|n| *n += 1);
        }
    }
}

/// How far this node's copy of a shard is behind its leader.
struct Lag {
    /// Committed indexes that are not applied yet, oldest first, each with the time of the proof that first named it.
    missing: VecDeque<(u64, Instant)>,
    /// When the copy was last known to be complete, or else when the node opened it.
    current_at: Instant,
}

impl Lag {
    fn new(now: Instant) -> Self {
        Self { missing: VecDeque::new(), current_at: now }
    }

    /// Records the index that the leader had committed at some time, if a leader is heard. Returns for how long an entry has been missing.
    fn observe(&mut self, committed: Option<(u64, Instant)>, applied: u64, now: Instant) -> Duration {
        if let Some((index, at)) = committed {
            let is_full = self.missing.len() >= COPY_LAG_MARKS;
            match self.missing.back_mut() {
                Some((last, _)) if is_full || index <= *last => *last = index.max(*last),
                _ => self.missing.push_back((index, at)),
            }
        }
        while let Some((_, at)) = self.missing.front().filter(|(index, _)| *index <= applied) {
            self.current_at = self.current_at.max(*at);
            self.missing.pop_front();
        }
        self.missing.front().map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(*since))
    }
}

/// A follower believes its leader's own words, in the term that it knows itself. One that was removed is told nothing new: for it there is no
/// quorum.
fn follower_proof(leader: Option<NodeId>, term: u64, proof: Option<LeaderProof>) -> Option<LeaderProof> {
    let counts =
        |proof: &LeaderProof| Some(proof.leader) == leader && proof.term == term && !proof.without_me;
    proof.filter(counts)
}

/// What a reader must learn of at once.
fn facts(state: &QuorumState) -> impl Iterator<Item = (u32, u64, u64, bool, bool)> + '_ {
    state.shards.iter().map(|s| (s.shard, s.term, s.leader_node_id, s.has_quorum, s.is_full))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::timing::{Profile, Timing};

    #[tokio::test]
    async fn a_follower_believes_only_its_own_leader_in_its_own_term() {
        let at = Instant::now();
        let proof = LeaderProof {
            leader: 2,
            term: 7,
            at,
            without_me: false,
            generation: 0,
            last_departure: 0,
            committed_index: 0,
            is_full: false,
        };
        assert_eq!(follower_proof(Some(2), 7, Some(proof)), Some(proof));
        assert_eq!(follower_proof(Some(3), 7, Some(proof)), None);
        assert_eq!(follower_proof(Some(2), 8, Some(proof)), None);
        assert_eq!(follower_proof(None, 7, Some(proof)), None);
        assert_eq!(follower_proof(Some(2), 7, None), None);
        let removed = LeaderProof { without_me: true, ..proof };
        assert_eq!(follower_proof(Some(2), 7, Some(removed)), None);
    }

    #[test]
    fn only_a_change_that_matters_wakes_readers() {
        let quorum = Quorum::new(Arc::new(Identity::new(1, [1; 16], None)), Duration::from_millis(250));
        let changes = quorum.changes();
        let state = |age, has_quorum| {
            vec![ShardQuorum {
                shard: 1,
                term: 2,
                leader_node_id: 3,
                quorum_age_ms: age,
                has_quorum,
                ..Default::default()
            }]
        };
        quorum.publish(state(5, true), Vec::new());
        assert_eq!(*changes.borrow(), 1);
        quorum.publish(state(90, true), Vec::new());
        assert_eq!(*changes.borrow(), 1);
        assert_eq!(quorum.latest().shards[0].quorum_age_ms, 90);
        quorum.publish(state(300, false), Vec::new());
        assert_eq!(*changes.borrow(), 2);
    }

    #[test]
    fn samples_are_frequent_from_before_the_earliest_election_until_the_quorum_is_back() {
        for profile in [Profile::Lan, Profile::Region, Profile::Wan] {
            let timing = Timing::of(profile);
            let quorum = Quorum::new(Arc::new(Identity::new(1, [1; 16], None)), timing.suspect_quorum_after);
            let interval = |age: Duration, has_quorum| {
                let good = ShardQuorum { has_quorum: true, ..Default::default() };
                let other = ShardQuorum { has_quorum, quorum_age_ms: age.as_millis() as u64, ..good.clone() };
                quorum.publish(vec![good, other], Vec::new());
                quorum.sample_interval()
            };
            let relaxed = interval(timing.heartbeat, true);
            assert_eq!(relaxed > QUORUM_SAMPLE_INTERVAL, profile != Profile::Lan);
            assert_eq!(interval(timing.election_min - relaxed, true), QUORUM_SAMPLE_INTERVAL, "{profile}");
            assert_eq!(interval(Duration::ZERO, false), QUORUM_SAMPLE_INTERVAL, "{profile}");
        }
    }

    #[test]
    fn a_copy_is_behind_while_it_lacks_a_committed_entry_although_pings_arrive() {
        let start = Instant::now();
        let (mut lag, at) = (Lag::new(start), |second| start + Duration::from_secs(second));
        let mut behind = |second, committed, applied| {
            let behind = lag.observe(Some((committed, at(second))), applied, at(second));
            (behind.as_secs(), (lag.current_at - start).as_secs())
        };
        assert_eq!(behind(1, 10, 10), (0, 1));
        assert_eq!(behind(2, 11, 10), (0, 1), "the entry may be on its way");
        assert_eq!(behind(9, 11, 10), (7, 1));
        assert_eq!(behind(10, 12, 10), (8, 1));
        assert_eq!(behind(15, 12, 11), (5, 2), "catching up in part does not make it current");
        assert_eq!(behind(16, 12, 12), (0, 10));
        for second in 20..1000 {
            assert!(behind(second, second + 1, second).0 == 0, "a busy follower is always an entry behind");
        }
        (1000..2000).for_each(|second| _ = behind(second, second + 1, 999));
        assert_eq!(lag.missing.len(), COPY_LAG_MARKS);
    }
}

//! Finds the replicas that a leader cannot bring up to date.
//!
//! A replica that lacks entries advances if it stores more of them, or if an attempt to send it a large entry or a snapshot gets further than
//! all attempts before. A transfer that starts again and again keeps the link busy, and is no progress.

use std::{collections::BTreeMap, time::Duration};

use openraft::RaftMetrics;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::peer::Peers;
use crate::{
    limits::STALLED_AFTER,
    storage::types::TypeConfig,
    types::{NodeId, ShardId},
};

/// The replicas of one shard that lack entries, while this node leads it.
#[derive(Default)]
pub(crate) struct Stalls(Mutex<BTreeMap<NodeId, Furthest>>);

#[derive(Debug, Clone, Copy)]
struct Furthest {
    matched: Option<u64>,
    /// Of the best attempt since `matched` changed.
    bytes: u64,
    at: Instant,
}

impl Furthest {
    fn then(self, next: Self) -> Self {
        if next.matched != self.matched || next.bytes > self.bytes { next } else { self }
    }
}

impl Stalls {
    /// Takes a sample. To be called several times in [`STALLED_AFTER`].
    pub(crate) fn observe(&self, shard: ShardId, raft: &RaftMetrics<TypeConfig>, peers: &Peers) {
        let mut behind = self.0.lock();
        let before = std::mem::take(&mut *behind);
        for (node, matched) in raft.replication.iter().flatten() {
            let matched = matched.map(|id| id.index);
            if *node == raft.id || matched >= raft.last_log_index {
                continue;
            }
            let bytes = peers.known(*node).map_or(0, |peer| peer.transfers(shard).progress());
            let now = Furthest { matched, bytes, at: Instant::now() };
            behind.insert(*node, before.get(node).map_or(now, |before| before.then(now)));
        }
    }

    /// The replicas that have stalled, and how long ago each has last advanced.
    pub(crate) fn stalled(&self) -> BTreeMap<NodeId, Duration> {
        let behind = self.0.lock();
        let ages = behind.iter().map(|(node, furthest)| (*node, furthest.at.elapsed()));
        ages.filter(|(_, age)| *age >= STALLED_AFTER).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_that_starts_again_advances_only_beyond_its_best_attempt() {
        let start = Instant::now();
        let mut furthest = Furthest { matched: None, bytes: 0, at: start };
        let samples = [(None, 5), (None, 9), (None, 0), (None, 9), (None, 10), (Some(7), 0), (Some(7), 1)];
        let advanced = (1..).zip(samples).map(|(second, (matched, bytes))| {
            furthest = furthest.then(Furthest { matched, bytes, at: start + Duration::from_secs(second) });
            (furthest.at - start).as_secs()
        });
        assert_eq!(Vec::from_iter(advanced), [1, 2, 2, 2, 5, 6, 7]);
    }
}

//! Which followers have confirmed this node's leadership since a read began.
//!
//! A ReadIndex holds only if a quorum has answered requests that left after the read began (section 6.4 of the Raft dissertation). openraft
//! 0.10.0-alpha.37 takes the answer to an entry for an answer to every later request without entries, too, sent or not
//! (`InflightAppendQueue::drain_acked`). Delayed answers can then confirm a read at a leader that has been deposed. So the network layer, which
//! knows the request that each answer belongs to, keeps its own record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
};

use openraft::raft::StreamAppendError;
use tokio::sync::watch;

use super::wire::{AppendRequest, AppendResult};
use crate::{limits::NODES, types::NodeId};

/// A point in a leader's term. Reads are counted instead of timed, because a clock may show one time before and after an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub term: u64,
    /// How many reads had begun.
    pub reads: u64,
}

/// The record of one shard.
#[derive(Default)]
pub struct Confirmations {
    reads: AtomicU64,
    /// The newest request that each follower has answered.
    answered: watch::Sender<BTreeMap<NodeId, Stamp>>,
}

impl Confirmations {
    /// Gives a number to a read. Only requests that are stamped from now on can confirm it.
    pub(crate) fn begin_read(&self) -> u64 {
        self.reads.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// To be called before `request` leaves.
    pub(crate) fn stamp(&self, request: &AppendRequest) -> Stamp {
        Stamp { term: request.vote.leader_id.term, reads: self.reads.load(Ordering::SeqCst) }
    }

    /// Records the answer to the request with this stamp. A follower whose log conflicts has still accepted the leader.
    pub(crate) fn record(&self, follower: NodeId, stamp: Stamp, answer: &AppendResult) {
        if matches!(answer, Err(StreamAppendError::HigherVote(_))) {
            return;
        }
        self.answered.send_if_modified(|answered| {
            if answered.get(&follower) >= Some(&stamp) {
                return false;
            }
            answered.insert(follower, stamp);
            // Nodes that have left the cluster have the oldest stamps.
            if answered.len() > NODES
                && let Some((&oldest, _)) = answered.iter().min_by_key(|(_, stamp)| **stamp)
            {
                answered.remove(&oldest);
            }
            true
        });
    }

    /// The followers that have confirmed the leader of `read.term` since that read began.
    pub(crate) fn since(&self, read: Stamp) -> BTreeSet<NodeId> {
        let answered = self.answered.borrow();
        let confirms = |stamp: &Stamp| stamp.term == read.term && stamp.reads >= read.reads;
        answered.iter().filter(|(_, stamp)| confirms(stamp)).map(|(follower, _)| *follower).collect()
    }

    /// Wakes when [`Confirmations::since`] may have changed.
    pub(crate) fn changes(&self) -> watch::Receiver<BTreeMap<NodeId, Stamp>> {
        self.answered.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::types::Vote;

    fn request(term: u64) -> AppendRequest {
        let vote = Vote::new_committed(term, 1);
        AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
    }

    #[test]
    fn only_an_accepted_request_of_the_same_term_that_left_after_a_read_confirms_it() {
        let confirmations = Confirmations::default();
        let before = confirmations.stamp(&request(7));
        let read = Stamp { term: 7, reads: confirmations.begin_read() };
        let [earlier_term, after, later_term] = [6, 7, 8].map(|term| confirmations.stamp(&request(term)));
        confirmations.record(2, before, &Ok(None));
        confirmations.record(3, earlier_term, &Ok(None));
        confirmations.record(4, later_term, &Ok(None));
        confirmations.record(5, after, &Err(StreamAppendError::HigherVote(Vote::new(8, 5))));
        assert_eq!(confirmations.since(read), BTreeSet::new());

        confirmations.record(2, after, &Ok(None));
        confirmations.record(2, before, &Ok(None));
        assert_eq!(confirmations.since(read), BTreeSet::from([2]), "a late answer takes nothing back");
    }

    #[test]
    fn nodes_that_have_left_make_room() {
        let confirmations = Confirmations::default();
        for follower in 0..2 * NODES as u64 {
            confirmations.begin_read();
            confirmations.record(follower, confirmations.stamp(&request(1)), &Ok(None));
        }
        let kept = confirmations.since(Stamp { term: 1, reads: 0 });
        assert_eq!(kept, (NODES as u64..2 * NODES as u64).collect());
    }
}

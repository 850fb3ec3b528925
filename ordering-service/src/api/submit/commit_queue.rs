//! Commits for the same epoch of the same group queue here: one is under way to Raft at a time, and the others wait for its end, so that a
//! contended group does not fill the log with commits that lose.

use std::{
    collections::{VecDeque, hash_map::Entry},
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::{
    log::v1::Refused,
    ordering::v1::{Outcome, command::Command},
};
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::outbox::Outbox;
use crate::{limits, storage::types::ResultSink, types::ShardId};

/// An epoch of a group, which one commit can end.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Epoch {
    pub(crate) shard: ShardId,
    pub(crate) group_id: Bytes,
    pub(crate) number: u64,
}

/// A submission on its way to a decision.
pub(crate) struct Waiting {
    /// Takes the answer.
    pub(crate) outbox: Arc<Outbox>,
    /// Names the submission there.
    pub(crate) token: u64,
    /// The shard it came for.
    pub(crate) shard: ShardId,
    pub(crate) command: Bytes,
    /// What the command says, or why it says nothing here.
    pub(crate) read: Result<Box<Command>, Refused>,
}

/// The commits of a node that wait, by epoch.
pub(crate) struct CommitQueue {
    epochs: Mutex<HashMap<Epoch, VecDeque<Waiting>>>,
    /// Those that waited for a commit that is decided. Unbounded, but everything in it is counted as under way.
    again: mpsc::UnboundedSender<VecDeque<Waiting>>,
}

/// What to do with a commit.
pub(crate) enum Entered {
    /// It is the first: propose it, and answer through the sink.
    First(Arc<First>, Waiting),
    Waits,
    /// Too many wait already.
    Full(Waiting),
}

impl CommitQueue {
    /// None yet. The receiver gets those that have waited, to be decided anew.
    pub(crate) fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<VecDeque<Waiting>>) {
        let (again, waited) = mpsc::unbounded_channel();
        (Arc::new(Self { epochs: Mutex::default(), again }), waited)
    }

    pub(crate) fn enter(self: &Arc<Self>, epoch: Epoch, commit: Waiting) -> Entered {
        match self.epochs.lock().entry(epoch) {
            Entry::Occupied(mut waiting) => {
                let waiting = waiting.get_mut();
                if waiting.len() >= limits::WAITING_COMMITS_PER_GROUP {
                    return Entered::Full(commit);
                }
                waiting.push_back(commit);
                Entered::Waits
            }
            Entry::Vacant(free) => {
                let epoch = free.key().clone();
                free.insert(VecDeque::new());
                let outbox = commit.outbox.clone();
                Entered::First(Arc::new(First { queue: self.clone(), epoch, outbox }), commit)
            }
        }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.epochs.lock().values().map(VecDeque::len).sum()
    }

    fn over(&self, epoch: &Epoch) {
        let waited = self.epochs.lock().remove(epoch).unwrap_or_default();
        if !waited.is_empty() {
            // The receiver is gone only when the node has stopped; then the streams are, too.
            let _ = self.again.send(waited);
        }
    }
}

/// The commit of an epoch that is under way to Raft. The others have waited when this is dropped, whatever became of the commit.
pub(crate) struct First {
    queue: Arc<CommitQueue>,
    epoch: Epoch,
    outbox: Arc<Outbox>,
}

impl ResultSink<Outcome> for First {
    fn complete(&self, token: u64, outcome: Option<Outcome>) {
        self.outbox.complete(token, outcome);
    }
}

impl Drop for First {
    fn drop(&mut self) {
        self.queue.over(&self.epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::submit::outbox::NodeLoad, metrics::NodeMetrics};

    fn commit(token: u64) -> Waiting {
        let outbox = Outbox::new(Arc::new(NodeLoad::default()), Arc::new(NodeMetrics::new(1)));
        Waiting { outbox, token, shard: 1, command: Bytes::new(), read: Err(Refused::default()) }
    }

    fn epoch(number: u64) -> Epoch {
        Epoch { shard: 1, group_id: Bytes::from_static(b"g"), number }
    }

    #[test]
    fn one_commit_of_an_epoch_is_under_way_and_the_others_are_decided_after_it() {
        let (queue, mut again) = CommitQueue::new();
        let Entered::First(first, _) = queue.enter(epoch(1), commit(1)) else { panic!("it is the first") };
        assert!(matches!(queue.enter(epoch(1), commit(2)), Entered::Waits));
        assert!(
            matches!(queue.enter(epoch(2), commit(3)), Entered::First(..)),
            "another epoch is another matter"
        );
        assert_eq!(queue.waiting(), 1);
        drop(first);
        let waited = again.try_recv().expect("the one that waited");
        assert_eq!(waited.iter().map(|w| w.token).collect::<Vec<_>>(), [2]);
        assert!(matches!(queue.enter(epoch(1), commit(4)), Entered::First(..)));
    }

    #[test]
    fn not_more_than_a_bounded_number_waits() {
        let (queue, _again) = CommitQueue::new();
        let Entered::First(_first, _) = queue.enter(epoch(1), commit(0)) else { panic!("it is the first") };
        for token in 0..limits::WAITING_COMMITS_PER_GROUP as u64 {
            assert!(matches!(queue.enter(epoch(1), commit(token)), Entered::Waits));
        }
        assert!(matches!(queue.enter(epoch(1), commit(9)), Entered::Full(_)));
    }
}

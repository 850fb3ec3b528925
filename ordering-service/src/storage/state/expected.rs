//! Hashes that the leader computes for everybody.
//!
//! What is proposed usually becomes the next entry of its group's log, so its hashes can be computed before that, for a whole round of
//! proposals together. They travel with the entries. A node that finds the log as the leader expected it takes them; otherwise it computes
//! its own, as it does for a part of them all the same: a leader that once computed something else is believed no more.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use concordat_proto::ordering::v1::{GroupSubmission, command::Command};
use foldhash::{HashSet, HashSetExt};
use group_log::{
    ChainHash, ClientId, Content, EntryId, GroupKind, Head, Record,
    hash::{Expected, Next},
};

use super::{reader::ShardReader, shard::ShardState};
use crate::types::Proposed;

/// Of so many entries one is hashed on every node.
const CHECKED_EVERY: u64 = 64;

const HASH: usize = 32;

impl ShardReader {
    /// Adds to what is proposed together what its hashes will be.
    pub(crate) fn expect(&self, round: &mut [Proposed]) {
        // The second of one group follows an entry that is not there yet.
        let mut groups = HashSet::with_capacity(round.len());
        let (mut places, mut next) = (Vec::with_capacity(round.len()), Vec::with_capacity(round.len()));
        for (place, proposed) in round.iter().enumerate() {
            let expected = proposed.look(|command| match command {
                Command::Group(submission) if groups.insert(submission.group_id.clone()) => {
                    self.next(submission)
                }
                _ => None,
            });
            if let Some(expected) = expected {
                places.push(place);
                next.push(expected);
            }
        }
        let mut bytes = Vec::with_capacity(next.len() * 3 * HASH);
        for Expected { after, id, chain } in Expected::of_all(&next) {
            [after.0, id.0, chain.0].iter().for_each(|hash| bytes.extend_from_slice(hash));
        }
        let mut hashes = Bytes::from(bytes);
        for place in places {
            round[place].hashes = hashes.split_to(3 * HASH);
        }
    }

    /// Nothing if it will be refused or answered from the log, or if the group has not changed lately.
    fn next(&self, submission: &GroupSubmission) -> Option<Next> {
        let head = self.state.cached_head(&submission.group_id)?;
        if head.kind != GroupKind::Mls || head.closed.is_some() || submission.epoch != head.epoch {
            return None;
        }
        let author = ClientId::new(submission.author.clone()).ok()?;
        let content = Content::try_from(submission.content.clone()?).ok()?;
        Some(Next { head, author, content })
    }
}

/// Reads what came with an entry.
pub(super) fn read(hashes: &[u8]) -> Option<Expected> {
    let [after, id, chain] = hashes.as_chunks().0 else { return None };
    Some(Expected { after: ChainHash(*after), id: EntryId(*id), chain: ChainHash(*chain) })
}

/// Whether the entry at this log index is hashed here in any case.
pub(super) fn is_checked(index: u64) -> bool {
    index.is_multiple_of(CHECKED_EVERY)
}

impl ShardState {
    /// Holds what was expected against what was computed here.
    pub(super) fn check_expected(&self, head: Option<&Head>, expected: &Expected, record: &Record) {
        let is_for_head = head.is_some_and(|head| head.chain == expected.after && head.epoch == record.epoch);
        if is_for_head && (expected.id, expected.chain) != (record.id, record.chain) {
            self.distrusts_leaders.store(true, Ordering::Relaxed);
            tracing::error!(
                shard = self.shard,
                "a leader sent incorrect hashes: this node now computes all hashes itself; check the other nodes for faulty memory"
            );
        }
    }

    /// Hashes of leaders are not taken any more.
    pub(super) fn distrusts_leaders(&self) -> bool {
        self.distrusts_leaders.load(Ordering::Relaxed)
    }
}

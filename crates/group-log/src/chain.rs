//! Verifies a log against its hashes. Clients do this for every entry that they receive.

use crate::{
    content::{Content, Entry},
    fork::{Item, LogEntry},
    hash::{ChainLink, chain_hash, commit_state_id},
    ids::{ChainHash, StateId},
};

/// An entry does not follow from the previous ones: the log was altered, reordered or truncated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The sequence numbers are not contiguous.
    #[error("expected entry {expected}, got entry {got}: read again from the last valid entry")]
    Seq {
        /// The expected sequence number.
        expected: u64,
        /// The actual sequence number.
        got: u64,
    },
    /// The chain hash does not follow from the previous one and the entry.
    #[error("entry {seq} has chain hash {got}, but its contents hash to {expected}: do not trust this log")]
    Chain {
        /// The entry.
        seq: u64,
        /// The computed chain hash.
        expected: ChainHash,
        /// The chain hash stated in the entry.
        got: ChainHash,
    },
    /// A commit's state id does not match its content.
    #[error("entry {seq} has state id {got}, but it must be {expected}: do not trust this log")]
    State {
        /// The entry.
        seq: u64,
        /// The computed state id.
        expected: StateId,
        /// The state id stated in the entry.
        got: StateId,
    },
    /// A commit does not end the current epoch.
    #[error(
        "the commit in entry {seq} is for epoch {got}, but the epoch is {expected}: do not trust this log"
    )]
    Epoch {
        /// The entry.
        seq: u64,
        /// The epoch that the log has reached.
        expected: u64,
        /// The epoch that the commit states.
        got: u64,
    },
}

/// Verifies that each entry of a log follows from the previous ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainVerifier {
    seq: u64,
    chain: ChainHash,
    position: Option<(u64, StateId)>,
}

impl ChainVerifier {
    /// Creates a verifier for the beginning of a log.
    pub fn new() -> Self {
        ChainVerifier { seq: 0, chain: ChainHash::START, position: None }
    }

    /// Creates a verifier that resumes after the entry `seq` with this chain hash. `position` is the epoch
    /// and state after that entry. If it is `None`, states are checked from the next commit on.
    pub fn after(seq: u64, chain: ChainHash, position: Option<(u64, StateId)>) -> Self {
        ChainVerifier { seq, chain, position }
    }

    /// Sequence number of the last entry that was checked.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// Chain hash of the last entry that was checked.
    pub fn chain(&self) -> ChainHash {
        self.chain
    }

    /// Returns the epoch and state after the last checked entry, if known.
    pub fn position(&self) -> Option<(u64, StateId)> {
        self.position
    }

    /// Checks the next entry. On error, the verifier is unchanged.
    pub fn push(&mut self, entry: &Entry) -> Result<(), ChainError> {
        self.push_link(&entry.into(), entry.chain)
    }

    /// Checks the next entry, which a client or the cluster may have written. On error, the verifier is
    /// unchanged.
    pub fn push_item(&mut self, entry: &LogEntry) -> Result<(), ChainError> {
        let LogEntry { seq, chain, epoch, state_id, ref author, ref item, .. } = *entry;
        match item {
            Item::Mark(mark) => self.push_mark(seq, chain, epoch, state_id, mark),
            Item::Content(content) => {
                self.push_link(&ChainLink { seq, epoch, state_id, author: author.as_ref(), content }, chain)
            }
        }
    }

    fn push_link(&mut self, link: &ChainLink<'_>, chain: ChainHash) -> Result<(), ChainError> {
        let ChainLink { seq, epoch, state_id, content, .. } = *link;
        if seq != self.seq.saturating_add(1) {
            return Err(ChainError::Seq { expected: self.seq.saturating_add(1), got: seq });
        }
        let expected = chain_hash(&self.chain, link);
        if expected != chain {
            return Err(ChainError::Chain { seq, expected, got: chain });
        }
        let position = match (content, self.position) {
            (Content::Commit(_), Some((expected, _))) if epoch != expected => {
                return Err(ChainError::Epoch { seq, expected, got: epoch });
            }
            (Content::Commit(commit), Some((_, parent))) => {
                let expected = commit_state_id(&parent, &commit.message);
                if state_id != expected {
                    return Err(ChainError::State { seq, expected, got: state_id });
                }
                Some((epoch.saturating_add(1), state_id))
            }
            (Content::Commit(_), None) => Some((epoch.saturating_add(1), state_id)),
            (Content::Create(_), _) => Some((epoch, state_id)),
            (_, known) => known,
        };
        (self.seq, self.chain, self.position) = (seq, chain, position);
        Ok(())
    }

    /// Checks a series of entries, and stops at the first invalid one.
    pub fn push_all<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) -> Result<(), ChainError> {
        entries.into_iter().try_for_each(|entry| self.push(entry))
    }
}

impl Default for ChainVerifier {
    fn default() -> Self {
        ChainVerifier::new()
    }
}

/// Recomputes and checks an entry's chain hash. Returns the hash to use for the next entry.
pub fn verify_entry(previous: &ChainHash, entry: &Entry) -> Result<ChainHash, ChainError> {
    let expected = chain_hash(previous, &entry.into());
    if expected == entry.chain {
        Ok(expected)
    } else {
        Err(ChainError::Chain { seq: entry.seq, expected, got: entry.chain })
    }
}

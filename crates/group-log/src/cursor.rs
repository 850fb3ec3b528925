//! Read positions in a log. A cursor names its chain, so a canonical position cannot be confused with a
//! position on a branch.

use crate::{
    head::Head,
    ids::{ChainHash, StateId},
    view::{ReadError, View},
};

/// A read position: the reader has every entry up to and including it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cursor {
    /// A position in the canonical log.
    Canonical {
        /// The last entry read. 0 is the position before the first entry.
        seq: u64,
        /// That entry's chain hash, if the reader has it.
        chain: Option<ChainHash>,
    },
    /// A position on a branch.
    Branch {
        /// The state from which the branch forks.
        fork: StateId,
        /// The branch's state at this position.
        state: StateId,
        /// Entries of the branch read so far.
        n: u64,
    },
}

impl Cursor {
    /// The position before the first entry of the canonical log.
    pub const START: Cursor = Cursor::Canonical { seq: 0, chain: None };

    /// Returns the cursor at the end of the canonical log, according to this head.
    pub fn at(head: &Head) -> Cursor {
        Cursor::Canonical { seq: head.seq, chain: Some(head.chain) }
    }
}

/// A read cannot resume from a cursor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    /// The reader has seen different entries than the log contains.
    #[error(
        "at entry {seq} the log has chain hash {expected}, but the cursor has {got}: the reader has seen a \
         different log; compare with other members and read again from the beginning"
    )]
    Mismatch {
        /// The cursor's position.
        seq: u64,
        /// The log's chain hash there.
        expected: ChainHash,
        /// The cursor's chain hash.
        got: ChainHash,
    },
    /// The cursor is ahead of the log.
    #[error(
        "the cursor is at entry {got}, but the log here ends at entry {head_seq}: try again later or at another server"
    )]
    Ahead {
        /// The last entry of the log.
        head_seq: u64,
        /// The cursor's position.
        got: u64,
    },
    /// Retention has deleted the entries after the cursor.
    #[error(
        "the cursor is at entry {got}, but the entries before {oldest} were deleted: rejoin with an \
         external commit from the latest GroupInfo"
    )]
    Pruned {
        /// The oldest retained entry.
        oldest: u64,
        /// The cursor's position.
        got: u64,
    },
    /// A branch cursor was used to read the canonical log.
    #[error(
        "the cursor is on the branch from {fork}, not in the canonical log: read that branch, or use a \
         canonical cursor"
    )]
    OtherChain {
        /// The state from which the branch forks.
        fork: StateId,
    },
}

/// Checks a cursor against the canonical log. If it is valid, returns the sequence number of the next entry
/// to read.
pub fn check_cursor<V: View>(
    view: &V,
    head: &Head,
    cursor: &Cursor,
) -> Result<Result<u64, CursorError>, ReadError<V::Error>> {
    let (seq, chain) = match *cursor {
        Cursor::Canonical { seq, chain } => (seq, chain),
        Cursor::Branch { fork, .. } => return Ok(Err(CursorError::OtherChain { fork })),
    };
    if seq > head.seq {
        return Ok(Err(CursorError::Ahead { head_seq: head.seq, got: seq }));
    }
    let pruned = view.pruned()?;
    if seq < pruned.seq {
        return Ok(Err(CursorError::Pruned { oldest: pruned.seq + 1, got: seq }));
    }
    if let Some(got) = chain {
        let expected = match seq {
            seq if seq == pruned.seq => pruned.chain,
            seq if seq == head.seq => head.chain,
            seq => view.record(seq)?.ok_or(ReadError::Missing { what: "the record of an entry" })?.chain,
        };
        if got != expected {
            return Ok(Err(CursorError::Mismatch { seq, expected, got }));
        }
    }
    Ok(Ok(seq + 1))
}

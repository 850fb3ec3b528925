//! The place of an entry.

use group_log::EntryId;

/// Where an entry is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// In the canonical log, for good.
    Canonical {
        /// Number of its entry.
        seq: u64,
    },
    /// On a branch; the log says later what became of it.
    Branch {
        /// Its id.
        entry: EntryId,
    },
    /// On the side, for good: whoever belonged to that branch can read it.
    Side {
        /// Its id.
        entry: EntryId,
        /// Number of the entry that says so.
        seq: u64,
    },
}

//! The catalogue of cells, one row of the directory: the names of cells, and the pure rules for changing it.

pub(crate) mod moves;
mod name;
pub(crate) mod rules;

pub use self::name::CellName;

/// A log index above any that a lost cell can have reached, because a shard writes far fewer than 1024 entries in a millisecond.
/// Positions in inboxes are log indexes, and clients keep them for as long as the cluster id stays the same.
pub(crate) fn index_after_loss(now_ms: u64) -> u64 {
    now_ms << 10
}

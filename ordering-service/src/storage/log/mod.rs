//! The Raft log of all shards: one medium, one writer, one sync for whatever is waiting.
//!
//! An append is readable at once (from the `cache`) and reported as stored once the [`writer`] has synced it. What lies
//! under the writer is a [`medium`]: `segments` in a node, memory in a simulation.

pub(crate) mod cache;
pub mod codec;
pub(crate) mod digest;
pub mod medium;
pub mod memory;
pub(crate) mod segments;
pub mod store;
pub(crate) mod sweeper;
pub mod writer;

//! Raft: the types, the network between nodes, the shards of one node.

pub(crate) mod candidacy;
pub(crate) mod clocks;
mod commit_notice;
pub(crate) mod compaction;
pub(crate) mod identity;
pub(crate) mod network;
pub(crate) mod peer;
pub(crate) mod peer_stream;
pub(crate) mod proposals;
pub(crate) mod reach;
pub(crate) mod receipts;
pub(crate) mod repeat;
pub(crate) mod shard;
pub(crate) mod shards;
pub(crate) mod stalls;
pub(crate) mod timing;
pub(crate) mod wire;

//! The cluster that agrees on the order of every group's log: Raft, with its log in segment files and its state in RocksDB.
//!
//! A process is one [`server::Running`] node. `raft` replicates, [`storage`] keeps, `api` serves gateways, operators and peers,
//! `cluster` forms clusters and changes them, `placement` judges where leaders belong, [`node`] holds what they share. [`dev`]
//! runs several nodes in one process.

// Only programs, demos and tests use this library.
#![allow(missing_docs)]

mod api;
mod branches;
mod catalogue;
mod cells;
mod client_scope;
mod cluster;
mod command;
mod consensus;
mod erasure;
mod error;
mod eviction;
mod feature_level;
mod hub;
mod limits;
mod placement;
mod raft;
mod refusals;
mod retention;
mod rollback;
mod settings;
mod upgrade;
mod watchers;

pub mod backup;
pub mod cli;
pub mod config;
pub mod dev;
pub mod metrics;
pub mod node;
pub mod server;
pub mod status;
pub mod storage;
pub mod types;

pub use cluster::admit::admit;
pub use raft::{identity::Cluster, shard::Progress};

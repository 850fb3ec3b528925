//! DiMLS (draft-xue-distributed-mls) on the published, unmodified OpenMLS. Every member owns an MLS group,
//! their Send Group, in which only they commit and send. Members never need to agree on an order, so a group
//! cannot fork.
//!
//! A [`Session`] is one member's copy of all Send Groups of a DGroup. It takes bytes in, returns bytes, and
//! stores each change in one transaction. [`graph`], [`waiting`], [`policy`] and [`removal`] contain its
//! rules and do no I/O. docs/internals/dimls.md describes which parts follow the draft literally and which
//! substitute for it.

mod aad;
mod error;
pub mod follow;
pub mod graph;
mod group;
pub mod groups;
mod item;
pub mod limits;
#[cfg(not(target_family = "wasm"))]
pub mod measure;
pub mod policy;
mod psk;
mod record;
pub mod records;
pub mod remote;
pub mod removal;
mod session;
pub mod successor;
pub mod waiting;

pub use group_log::dimls::{DgroupId, Setup, SetupError};

pub use self::{
    error::{DimlsError, Rejected},
    graph::{Member, Node},
    item::{DgroupMessage, Item},
    policy::Policy,
    records::{MemoryRecords, Records},
    session::{Event, Session, View},
};

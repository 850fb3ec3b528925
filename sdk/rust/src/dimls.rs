//! DiMLS (draft-xue-distributed-mls) on the published, unmodified OpenMLS. Every member owns an MLS group,
//! their Send Group, in which only they commit and send. Members never need to agree on an order, so a group
//! cannot fork.
//!
//! A [`Session`] is one member's copy of all Send Groups of a DGroup. It takes bytes in, returns bytes, and
//! stores each change in one transaction. [`graph`], [`waiting`], [`policy`] and [`removal`] contain its
//! rules and do no I/O. docs/internals/dimls.md describes which parts follow the draft literally and which
//! substitute for it.

pub use crate::groups::dimls::*;

/// A client's DiMLS groups. Each group has one session, which is followed while the client runs.
pub mod groups {
    pub use crate::client::dgroups::{Dgroups, DgroupsError, Heard};
}

//! Tracks the public state of an MLS group (RFC 9420) without its secrets, and validates handshake messages against it.
//!
//! The crate is pure: it has no IO, clock or randomness. It supports the cipher suites 1, 2, 3 and 7, and the seven proposal types of
//! RFC 9420.
//!
//! # Invariants
//!
//! - A commit that [`PublicGroup::verify_commit`] and [`PublicGroup::check_submission`] accept passes every check of RFC 9420 that needs
//!   neither a secret nor a clock. The resulting tree and GroupContext equal those of the members, byte for byte.
//! - Verification never changes the state. Several commits can be staged on one state, and they share its tree.
//! - A key update costs time and memory in proportion to the height of the tree, not to the number of members.
//! - Parsing borrows from the input and allocates nothing.
//!
//! `docs/internals/validation.md` lists the checks, including those that only members can make.

mod codec;
mod commit;
mod epoch;
mod error;
mod group;
mod rules;
mod suite;
mod tree;
#[cfg(test)]
mod vectors;
pub mod wire;

pub use commit::{CommittedProposal, StagedCommit};
pub use epoch::Epoch;
pub use error::{Invalid, Malformed};
pub use group::{PublicGroup, VerifiedProposal};
pub use rules::verify_key_package;
pub use suite::{Digest, Suite, key_package_reference};
pub use tree::Tree;

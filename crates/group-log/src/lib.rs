//! The rules that decide what a group's log accepts.
//!
//! The rules are deterministic: they use no I/O, clock, randomness, tasks or unordered collections. The same
//! code runs in the cluster's replicated state machine, on a gateway's branch, in a client that verifies the
//! log, and in exhaustive tests.
//!
//! [`apply`] takes a [`Submission`], reads the group through a [`View`], and returns a [`Decision`] and, for
//! a new entry, the [`Change`] to store. Losing a race is a decision, not an error. Resubmitting the same
//! bytes returns the same decision.

mod chain;
mod codec;
mod content;
mod cursor;
mod head;
mod ids;
mod memory;
mod refusal;
mod retention;
mod rules;
mod turns;
mod validate;
mod view;

pub mod account;
pub mod account_records;
pub mod deletion;
pub mod dimls;
pub mod flags;
pub mod fork;
pub mod group_info;
pub mod hash;
pub mod key_package;
pub mod limits;
pub mod membership;
#[doc(hidden)]
pub mod merge;
pub mod participant;
pub mod person;
pub mod roles;
pub mod roster;
pub mod void;

pub use chain::{ChainError, ChainVerifier, verify_entry};
pub use codec::DecodeError;
pub use content::{
    Commit, CommitRef, Content, Create, Entry, EntryKind, GroupKind, Policy, Record, Submission,
    WelcomeRecipient,
};
pub use cursor::{Cursor, CursorError, check_cursor};
pub use head::Head;
pub use ids::{
    ChainHash, ClientId, EntryId, GroupId, HashLengthError, IdLengthError, KeyPackageRef, StateId,
};
pub use limits::Limits;
pub use memory::MemoryLog;
pub use refusal::Refusal;
pub use retention::{Prune, Pruned, Retention, prunable, prune};
pub use rules::{Accepted, Change, Decision, WelcomeNote, admit, apply};
pub use turns::{Offer, Turn, Turns};
pub use validate::{size as commit_size, validate};
pub use view::{ReadError, View};

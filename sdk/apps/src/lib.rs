//! `mls-client` for apps in Kotlin, Python and Swift: MLS, DeMLS and DiMLS groups with one way to use them.
//!
//! UniFFI makes the code of each language from what is exported here, and its documentation from these comments. No call blocks the thread
//! that makes it. A call that is given up goes on: what it wanted is stored.

mod client;
mod error;
mod event;
mod group;
mod open;
mod people;

pub use self::{
    client::Client,
    error::ConcordatError,
    event::{Event, Notice},
    group::{ChatMessage, Group, GroupKind, GroupState, MemberKey},
    open::shut_down,
    people::{
        Device, Invitation, Preset, Right, Role, Roles, TransientMessage, WaitingChange, WaitingMessage,
    },
};

uniffi::setup_scaffolding!("concordat");

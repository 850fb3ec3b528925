//! Plain data and pure rules, which all other layers use.

mod any_group;
pub(crate) mod archive;
pub(crate) mod backlog;
mod call_error;
mod connection_state;
pub mod content;
mod device_proof;
pub mod error;
pub mod event;
pub(crate) mod hexed;
mod intent;
mod message_id;
pub(crate) mod muting;
pub(crate) mod name;
mod outcome;
mod place;
pub(crate) mod predecessors;
mod progress;
mod roster;
mod store_error;
pub(crate) mod timeline;
mod values;

pub use self::{
    any_group::AnyGroupId,
    call_error::CallError,
    connection_state::ConnectionState,
    device_proof::DeviceProof,
    intent::{Intent, Invitee, MemberId},
    message_id::MessageId,
    outcome::{Committed, LeftReason},
    place::Place,
    progress::{HistoryTask, TaskProgress},
    store_error::{KeyError, StoreError},
    values::Values,
};
pub(crate) use self::{
    intent::RoleChange,
    name::{ProvisionalName, SharedName},
    outcome::ExternalJoinReason,
    roster::{MemberKey, Roster},
};

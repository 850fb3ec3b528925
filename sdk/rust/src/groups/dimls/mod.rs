//! Groups of the kind `dimls`. [`crate::dimls`] has the public paths and the description.

mod aad;
mod error;
pub mod follow;
pub mod graph;
mod group;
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

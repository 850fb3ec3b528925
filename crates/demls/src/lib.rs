//! Decentralized MLS (DeMLS) on top of the published, unmodified OpenMLS. A member can keep several states of
//! one group at the same time without losing forward secrecy (draft-kohbrok-mls-dmls, FREEK).
//!
//! [`DemlsGroup`] is a group in one state, and [`BranchStates`] persists all states of a group.
//! docs/internals/demls.md describes the key schedule, the encodings, the choices that the draft leaves open,
//! and the test vectors.

pub mod crypto;
pub mod epoch_keys;
mod error;
pub mod group;
pub mod kdf;
pub mod key_schedule;
pub mod kv;
pub mod limits;
pub mod message;
pub mod pprf;
mod provider;
pub mod public_keys;
pub mod secret;
mod state;
pub mod states;
#[cfg(test)]
mod tests;
pub mod wire;

pub use self::{
    crypto::{Backend, CIPHERSUITES},
    error::DemlsError,
    group::{DemlsGroup, ExternalJoin, Merged, OwnCommit, Processed, StagedDemlsCommit, epoch_in},
    key_schedule::DemlsEpoch,
    message::DemlsMessage,
    provider::DemlsProvider,
    secret::Secret,
    state::EpochState,
    states::{BranchStates, StateId},
    wire::DecodeError,
};

// The former spelling, which programs may still use.
#[doc(hidden)]
pub use self::{
    DemlsEpoch as DmlsEpoch, DemlsGroup as DmlsGroup, DemlsMessage as DmlsMessage,
    DemlsProvider as DmlsProvider, StagedDemlsCommit as StagedDmlsCommit,
};

//! The gateway: what messengers talk to.
//!
//! A call is authenticated, metered and decoded (`api`, [`identity`], [`quota`]). `delivery` opens its group and does the rest: the call is let
//! in if the group is the caller's (`access`), a public handshake is validated (`validation`), a submission is brought to the leader of its group's shard (`cluster`), and what the cluster accepts is
//! fanned out to every subscriber (`fanout`). Of `mls` groups the gateway keeps nothing that it could not read again from the cluster; DeMLS
//! groups it carries on without a quorum ([`demls`]), together with other gateways, and DiMLS groups without any cluster ([`dimls`]). Devices that do not
//! listen are woken ([`wakeups`]).

// Only programs, demos and tests use this library.
#![allow(missing_docs)]

mod access;
mod api;
mod attachments;
mod catalogue;
mod cluster;
mod delivery;
mod directory;
mod fanout;
mod grpc;
mod paths;
mod readiness;
mod relay_api;
mod restore;
mod revocations;
mod status;
mod validation;
mod waker;
mod wire;

pub mod admission;
pub mod cli;
pub mod demls;
pub mod dimls;
pub mod error;
pub mod files;
pub mod heartbeat;
pub mod identity;
pub mod limits;
pub mod metrics;
pub mod mls;
pub mod quota;
pub mod relay;
pub mod secured;
pub mod server;
pub mod settings;
pub mod site_admin;
pub mod store;
pub mod wakeups;
pub mod web;

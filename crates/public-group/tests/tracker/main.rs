//! The tracker against RFC 9420, OpenMLS and mls-rs.
#![allow(clippy::unwrap_used, unreachable_pub)]

mod commits;
mod histories;
mod members;
mod parsing;
mod proposals;
mod public_keys;
mod support;
mod trees;

//! Exchanging branches with neighbouring gateways.

mod copies;
mod link;
mod repair;

pub(super) use copies::PeerState;
pub(crate) use link::listen_to_peers;
pub(crate) use repair::{branch_entries, known};
pub(super) use repair::{named, with_bodies};

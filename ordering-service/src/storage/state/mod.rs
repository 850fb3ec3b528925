//! The state machine of a shard: heads and references of groups, inboxes, and in the directory shard the places of groups and
//! their members' KeyPackages.

mod account_records;
mod accounts;
pub(crate) mod apply;
mod attachments;
mod batch;
mod branches;
mod changes;
mod deletion;
mod departures;
mod directory;
mod epochs;
mod erase;
mod forks;
mod groups;
mod heads;
mod inbox;
mod key_packages;
pub(crate) mod keys;
mod leases;
pub(crate) mod machine;
mod participants;
mod payload;
pub(crate) mod place;
mod prune;
mod prune_forks;
mod reader;
mod roster;
pub(crate) mod rows;
pub(crate) mod shard;
mod shown_keys;
mod spared;
mod stamps;
#[cfg(test)]
mod tests;
mod voids;
mod wakeup_row;
mod wakeups;

pub use branches::{KnownGateway, OpenCollection};
pub use machine::{SnapshotBuilder, StateMachine};
pub use reader::{GroupInfo, ShardReader};
pub use shard::{Advanced, ApplyObserver, NoObserver};
pub use wakeups::Sleepers;

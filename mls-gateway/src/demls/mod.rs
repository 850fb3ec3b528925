//! DeMLS groups, which a gateway carries on without a quorum.
//!
//! Of every DeMLS group that its clients use a gateway keeps its own copy of the log and its branches in the [`store`](crate::store), knows what commits do to the
//! membership (`states`), and when it may decide what (`mode`, `decisions`). It tells the cluster of everything that the log lacks (`drain`, `reporting`), and
//! exchanges branches with other gateways (`peers`). The rules are `group_log::fork`. The other modules of the gateway use what is named here.

mod authors;
mod backlog;
mod branch;
mod budget;
mod decisions;
mod drain;
mod fitting;
mod group;
mod leaving;
mod log;
mod members;
mod mode;
mod omitted;
mod peers;
mod provisional;
mod registry;
mod reporting;
mod retention;
mod roster;
mod salvage;
mod sequence;
mod site_rules;
mod stamps;
mod states;
mod status;
mod subscription;
mod times;
mod welcomes;

pub(crate) use branch::PlacedEntry;
pub(crate) use decisions::{Destination, Submitting};
pub(crate) use fitting::check_reportable;
pub(crate) use group::Digest;
pub use group::{Group, GroupError, RetentionConfig};
pub(crate) use leaving::Watching;
pub(crate) use log::read as read_log;
pub(crate) use peers::{branch_entries, known, listen_to_peers};
pub(crate) use registry::Registry;
pub(crate) use roster::HandshakeVersion;
pub(crate) use salvage::deliver as deliver_salvaged;
pub(crate) use sequence::{Sequenced, sequence, sequence_elsewhere};
pub(crate) use states::{Looked, first_facts};
pub use status::CertificateExpiry;
pub(crate) use status::watch as watch_status;
pub(crate) use subscription::{Resume, Subscription, event as branch_event, for_client, owed_indices};
pub use times::Times;

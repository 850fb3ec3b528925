//! DeMLS groups, which a gateway carries on without a quorum.
//!
//! Of every DeMLS group that its clients use a gateway keeps its own copy of the log and its branches (`store`), knows what commits do to the
//! membership (`states`), and when it may decide what (`mode`, `decisions`). It tells the cluster of everything that the log lacks (`drain`, `reporting`), and
//! exchanges branches with other gateways (`relay`). The rules are `group_log::fork`. The other modules of the gateway use what is named here.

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
mod path;
mod provisional;
mod registry;
mod relay;
mod reporting;
mod retention;
mod salvage;
mod sequence;
mod site_rules;
mod stamps;
mod states;
mod status;
mod store;
mod subscription;
mod times;
mod welcomes;

pub(crate) use branch::PlacedEntry;
pub(crate) use decisions::{Destination, Submitting};
pub(crate) use fitting::check_reportable;
pub use group::{Group, GroupError, RetentionConfig};
pub(crate) use leaving::Watching;
pub(crate) use log::read as read_log;
pub(crate) use path::Paths;
pub(crate) use registry::Registry;
pub use relay::{CLUSTER_KEY, GATEWAY_KEY, Reach};
pub(crate) use relay::{Relay, RelayApi, branch_entries, listen_to_peers, serve as serve_relay};
pub(crate) use salvage::deliver as deliver_salvaged;
pub(crate) use sequence::{Sequenced, sequence, sequence_elsewhere};
pub(crate) use states::{Looked, first_facts};
pub use status::CertificateExpiry;
pub(crate) use status::{Snapshot, watch as watch_status};
pub(crate) use store::StoredEntry;
pub use store::{GroupRows, Store, StoreError};
pub(crate) use subscription::{Resume, Subscription, event as branch_event, for_client, owed_indices};
pub use times::Times;

//! What a node serves: gateways, operators, and its peers.

mod accounts;
pub(crate) mod admin;
pub(crate) mod callers;
pub(crate) mod files;
pub(crate) mod find;
pub(crate) mod ordering;
pub(crate) mod peers;
pub(crate) mod prefix;
pub(crate) mod probe;
pub(crate) mod read;
mod site_copy;
pub(crate) mod submit;
pub(crate) mod subscribe;
mod wakeups;

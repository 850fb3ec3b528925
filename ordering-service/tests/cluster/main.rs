//! Clusters of real nodes in this process: real sockets, real disks.
// A panic is the report of a test, also in the helpers that tests share.
#![allow(clippy::unwrap_used)]
// The future that starts a node is nested too deeply for the default.
#![recursion_limit = "256"]

mod backup;
mod bad_input;
mod branches;
mod cells;
mod full_disks;
mod joining;
mod membership;
mod operating;
mod reads;
mod retention;
mod rollback;
mod services;
mod site_copy;
mod stopping;
mod submit;
mod subscribe;
mod support;

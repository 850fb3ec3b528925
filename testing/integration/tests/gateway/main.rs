//! Gateways as their users meet them: real MLS groups, through real gateways, over real sockets.
#![allow(unreachable_pub, reason = "modules of one test program")]
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod admission;
mod bad_input;
mod bounded;
mod branches;
mod caches;
mod dashboards;
mod decoders;
mod dimls;
mod faults;
mod grease;
mod groups;
mod identity;
mod key_packages;
mod listen;
mod members;
mod membership;
mod mesh;
mod oidc;
mod people;
mod providers;
mod proxies;
mod public_keys;
mod quotas;
mod reach;
mod secured;
mod server;
mod submit_stream;
mod subscribe;
mod successor;
mod support;
mod tokens;
mod uploads;
mod validation;
mod voids;
mod wakeups;
mod welcomes;

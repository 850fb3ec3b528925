//! DeMLS groups without a quorum: gateways with disks and links, in front of a cluster that keeps the real rules.

mod away;
mod healing;
mod leaving;
mod lies;
mod members;
mod public_keys;
mod real_cluster;
mod registration;
mod relay;
mod revocations;
mod sequencer;
mod site;
mod together;
mod wakeups;

//! Real processes, as operators and clients meet them: killed, cut off, fed with rubbish, without room on their disks. One program, because
//! each would take its time to be linked, and tests that mostly wait run beside one another.
#![allow(clippy::unwrap_used, reason = "a panic in a test is its report")]
#![allow(unreachable_pub, reason = "modules of one test program")]

mod attachments;
mod bad_input_gateway;
mod bad_input_ordering;
mod damaged_disk;
mod decoders;
mod failing_disk;
mod flood;
mod following;
mod full_file_system;
mod idle_devices;
mod lost_replies;
mod membership;
mod metrics;
mod newcomers;
mod operator;
mod outages;
mod placement;
mod references;
mod regions;
mod released_reader;
mod rolling_restart;
mod rotation;
mod secrecy;
mod sigkill;
mod split_metrics;
mod splits;

use std::process::{Command, Output};

use mls_client::{Client, Options, Randomness, Store};
use testbed::{Cluster, find_binary};

/// A client at the gateway with this index, with its state in memory.
fn client(cluster: &Cluster, name: &str, gateway: usize) -> Client {
    let (address, store) = (&cluster.gateway_addresses()[gateway], Store::in_memory().unwrap());
    cluster.clients().open(name, address, store, Options::default(), Randomness::from_os()).unwrap()
}

/// Runs `ordering-service admin` as an operator, at the first node.
fn admin(cluster: &Cluster, command: &[&str]) -> Output {
    Command::new(find_binary("ordering-service").unwrap())
        .args(["admin", "--server", cluster.node(1).address()])
        .args(cluster.operator_arguments().unwrap())
        .args(command)
        .output()
        .unwrap()
}

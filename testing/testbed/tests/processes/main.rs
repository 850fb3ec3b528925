//! Real processes, as operators and clients meet them: killed, cut off, fed with rubbish, without room on their disks. One program, because
//! each would take its time to be linked, and tests that mostly wait run beside one another.
#![allow(clippy::unwrap_used, reason = "a panic in a test is its report")]
#![allow(unreachable_pub, reason = "modules of one test program")]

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
mod operator;
mod placement;
mod rolling_restart;
mod rotation;
mod secrecy;
mod sigkill;
mod split_metrics;
mod splits;

use std::sync::Arc;

use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, GrpcTransport, Identity, Options, Randomness, Store,
};

/// A client at this gateway, with its state in memory.
fn client(name: &str, gateway: &str) -> Client {
    let id = ClientId::new(name.to_owned()).unwrap();
    let mut store = Store::in_memory().unwrap();
    Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE).unwrap();
    let transport = GrpcTransport::new(&format!("http://{gateway}"), &id).unwrap();
    Client::new(store, Arc::new(transport), Options::default(), Randomness::from_os()).unwrap()
}

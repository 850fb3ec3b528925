//! Real clients and real gateways over loopback, most of them in front of a real cluster; and the command line as real processes.
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod a_year;
mod app;
mod attachments;
mod cipher_suites;
mod claims;
mod commands;
mod company;
mod deletion;
mod demls_retention;
mod devices;
mod dimls_commands;
mod dimls_gateways;
#[cfg(target_os = "linux")]
mod durability;
mod forks;
mod gateway;
mod lean_commits;
mod ownership;
mod people;
mod people_commands;
mod provenance;
mod public_keys;
mod running;
mod service;
mod successor;
mod timeline_commands;
mod trees_apart;
mod trust;

use std::{sync::Arc, time::Duration};

use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, GrpcTransport, Identity, Options, Randomness, Store,
};
use mls_gateway::server::Gateway;
use ordering_service::dev::DevCluster;
use service_kit::net::tcp_network;
use testbed::in_process::GatewayBuilder;
use tokio::time::{sleep, timeout};

/// Far beyond what a busy machine needs; a test that waits this long has failed.
const DEADLINE: Duration = Duration::from_secs(180);

fn id(name: &str) -> ClientId {
    ClientId::new(name.to_owned()).unwrap()
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(timeout(DEADLINE, wait).await.is_ok(), "never happened: {what}");
}

/// A gateway in front of a cluster.
async fn start_gateway(cluster: &DevCluster, members_only: bool) -> Gateway {
    let gateway = GatewayBuilder::unauthenticated(&cluster.api_addresses(), tcp_network()).await;
    gateway.with(|parts| parts.members_only = members_only).start().await
}

/// A client with its state in memory.
fn client(name: &str, gateway: &Gateway) -> Client {
    let mut store = Store::in_memory().unwrap();
    Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    let transport = GrpcTransport::new(&format!("http://{}", gateway.address()), &id(name)).unwrap();
    Client::new(store, Arc::new(transport), Options::default(), Randomness::from_os()).unwrap()
}

fn client_program() -> String {
    testbed::find_binary("mls-client").unwrap().to_str().unwrap().into()
}

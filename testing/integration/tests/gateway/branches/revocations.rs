//! Revocations at gateways that reach no node.

use std::path::Path;

use concordat_proto::{
    convert::REVOKED,
    gateway::v1::{GetTimeRequest, ListDgroupsRequest, dimls_groups_client::DimlsGroupsClient},
};
use mls_gateway::{
    dimls::DimlsParts,
    server::{DemlsParts, Gateway},
    store::Store,
};
use service_kit::{cut::CutNetwork, net::tcp_network, rng::Randomness, status::StatusFacts};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{Code, Status};

use super::site::{in_front_of, times};
use crate::support::{
    GatewayBuilder, RealCluster, assert_refused, channel, credentials, device::Device, http_get, soon, until,
};

const UNKNOWN: &str = "which devices are revoked";

/// A call that needs no node.
async fn knock(device: &Device, gateway: &Gateway) -> Result<(), Status> {
    device.calls(gateway).get_time(GetTimeRequest {}).await.map(drop)
}

async fn is_revoked(device: &Device, gateway: &Gateway) -> bool {
    knock(device, gateway).await.is_err_and(|status| StatusFacts::of(&status).metadata.contains_key(REVOKED))
}

/// The whole response to a request over HTTP/1.1, whose body is an empty gRPC message.
async fn http(gateway: &Gateway, device: &Device, request: &str) -> String {
    let mut io = credentials::client_network().dial(gateway.address().to_string()).await.unwrap();
    let request = format!(
        "{request} HTTP/1.1\r\nhost: x\r\nconnection: close\r\nauthorization: {}\r\n\
         content-type: application/grpc-web+proto\r\ncontent-length: 5\r\n\r\n\0\0\0\0\0",
        device.token.to_str().unwrap()
    );
    io.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    // The connection may end without a TLS alert.
    _ = soon("a response", io.read_to_end(&mut response)).await;
    String::from_utf8_lossy(&response).replace("%20", " ")
}

/// A gateway that is told its cluster, so its storage is bound before it has reached a node.
struct Newcomer<'a> {
    nodes: Vec<String>,
    cluster_id: String,
    folder: &'a Path,
    peers: Vec<String>,
}

impl Newcomer<'_> {
    async fn start_without_nodes(&self) -> (Gateway, CutNetwork) {
        let (data, network) = (self.folder.join("data"), CutNetwork::new());
        until("the storage is closed", async || Store::open(&data, &Randomness::from_os()).is_ok()).await;
        network.cut(self.nodes.clone());
        let mut gateway = GatewayBuilder::new(&self.nodes).await;
        let parts = &mut gateway.parts;
        (parts.network, parts.cluster_id) = (network.shared(), Some(self.cluster_id.clone()));
        parts.admin = Some(tcp_network().listen("127.0.0.1:0".into()).await.unwrap());
        parts.demls = Some(DemlsParts { peers: self.peers.clone(), ..DemlsParts::new(data) });
        let run = u64::from_be_bytes(Randomness::from_os().bytes());
        parts.dimls = Some(DimlsParts::new(self.folder.join(format!("dimls-{run}"))));
        (gateway.spawn(), network)
    }
}

async fn cluster_id(gateway: &Gateway) -> String {
    let id = || gateway.demls().unwrap().store().cluster();
    until("the gateway knows its cluster", async || id().is_some()).await;
    id().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_admits_nobody_until_it_has_had_the_list_of_revocations_even_an_empty_one() {
    let (cluster, folder) = (RealCluster::start().await, tempfile::tempdir().unwrap());
    let others = in_front_of(cluster.addresses(), 1, |_, _| false, times()).await;
    let cluster_id = cluster_id(others[0].gateway()).await;
    let new = Newcomer { nodes: cluster.addresses(), cluster_id, folder: folder.path(), peers: Vec::new() };
    let bob = Device::new("bob");

    // A restart does not make a storage that has no list look like one with an empty list.
    let (first, _) = new.start_without_nodes().await;
    self::cluster_id(&first).await;
    drop(first);
    let (gateway, network) = new.start_without_nodes().await;
    let mut dimls = DimlsGroupsClient::with_interceptor(channel(&gateway), bob.clone());
    for refusal in [
        knock(&bob, &gateway).await.unwrap_err(),
        knock(&Device::new("ann;device=phone"), &gateway).await.unwrap_err(),
        bob.listed(&gateway).await.unwrap_err(),
        dimls.list_dgroups(ListDgroupsRequest::default()).await.unwrap_err(),
    ] {
        assert_refused(&refusal, Code::Unavailable, "NO_QUORUM");
        assert!(refusal.message().contains(UNKNOWN), "{refusal:?}");
    }
    for request in ["POST /concordat.gateway.v1.Gateway/GetTime", &format!("GET /attachments/{:064}", 0)] {
        let response = http(&gateway, &bob, request).await;
        assert!(response.contains(UNKNOWN), "{request}: {response}");
    }
    let readiness = http_get(&gateway, "/readyz?exclude=leaders").await;
    assert!(readiness.contains("all clients are refused"), "{readiness}");

    network.cut([]);
    soon("readiness", gateway.ready()).await;
    knock(&bob, &gateway).await.unwrap();
    drop((dimls, gateway));
    knock(&bob, &new.start_without_nodes().await.0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn revocations_reach_gateways_behind_others_and_outlast_a_restart() {
    let (cluster, folder) = (RealCluster::start().await, tempfile::tempdir().unwrap());
    let mut chain = in_front_of(cluster.addresses(), 3, |a, b| a.abs_diff(b) == 1, times()).await;
    for site in &chain {
        soon("readiness", site.gateway().ready()).await;
    }
    let [laptop, phone] = ["ann;device=laptop", "ann;device=phone"].map(Device::new);
    laptop.register(chain[0].gateway()).await;
    phone.register(chain[0].gateway()).await;
    let mut stream = phone.watch(chain[2].gateway()).await;
    for site in &chain[1..] {
        site.cut_from_cluster();
    }

    laptop.revoke(chain[0].gateway(), &phone).await;
    let end = loop {
        if let Err(status) = soon("the end of the stream", stream.message()).await {
            break status;
        }
    };
    assert!(StatusFacts::of(&end).metadata.contains_key(REVOKED), "{end:?}");
    drop(stream);
    for site in &chain {
        assert!(is_revoked(&phone, site.gateway()).await);
        knock(&laptop, site.gateway()).await.unwrap();
    }

    // A gateway that has never reached a node gets the whole list from a neighbour.
    let (cluster_id, peers) = (cluster_id(chain[0].gateway()).await, vec![chain[2].relay_address.clone()]);
    let new = Newcomer { nodes: cluster.addresses(), cluster_id, folder: folder.path(), peers };
    let (gateway, _network) = new.start_without_nodes().await;
    until("the new gateway admits a device", async || knock(&laptop, &gateway).await.is_ok()).await;
    assert!(is_revoked(&phone, &gateway).await);
    drop(gateway);

    chain[2].cut_off();
    chain[2].kill().await;
    chain[2].restart().await;
    assert!(is_revoked(&phone, chain[2].gateway()).await);
    knock(&laptop, chain[2].gateway()).await.unwrap();
}

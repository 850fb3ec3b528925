//! Devices that listen to their groups, in which nothing happens, cost a gateway next to nothing.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, ListenGroup, ListenRequest, ListenResponse, gateway_client::GatewayClient,
        listen_response::Event,
    },
    log::v1::{GroupKind, InboxCursor},
};
use service_kit::channel::Channel;
use testbed::{Cluster, ClusterOptions, cluster::Dialer, mls_bytes::group_info, raw::name_client};
use tonic::{Request, Streaming};

/// Groups that a device is in.
const GROUPS: u64 = 5;
/// Some come first, so that what a gateway needs anyway is not counted.
const FIRST: u64 = 500;
const DEVICES: u64 = 2000;
/// What one may cost, beside its connection.
const BYTES_MAX: f64 = 16_000.0;

fn named<T>(client: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    name_client(request.metadata_mut(), client.as_bytes());
    request
}

/// A device that has caught up.
async fn listen(channel: Channel, number: u64) -> Streaming<ListenResponse> {
    let groups = (1..=GROUPS).map(|group| ListenGroup {
        number: group,
        group_id: Bytes::copy_from_slice(&group.to_be_bytes()),
        ..ListenGroup::default()
    });
    let (groups, welcomes) = (groups.collect(), Some(InboxCursor::default()));
    let request = ListenRequest { groups, welcomes, ..ListenRequest::default() };
    let request = named(&format!("device-{number}"), request);
    let mut stream = GatewayClient::new(channel).listen(request).await.unwrap().into_inner();
    while !matches!(stream.message().await.unwrap().unwrap().event, Some(Event::AllCaughtUp(_))) {}
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_device_costs_a_gateway_less_than_16_kb() {
    let options = ClusterOptions { nodes: 1, gateways: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await.unwrap();
    let gateway = cluster.gateways().remove(0);
    let channel = Dialer::plaintext().channel(gateway.address());
    for group in 1..=GROUPS {
        let group_info = group_info(&group.to_be_bytes(), 0);
        let create = CreateGroupRequest { group_info, kind: GroupKind::Mls.into(), policy: None };
        GatewayClient::new(channel.clone()).create_group(named("device-1", create)).await.unwrap();
    }
    let resident =
        async || gateway.service().metrics().await.unwrap().sum("process_resident_memory_bytes").unwrap();
    let mut devices = Vec::new();
    for number in 1..=FIRST {
        devices.push(listen(channel.clone(), number).await);
    }
    let before = resident().await;
    for number in FIRST + 1..=FIRST + DEVICES {
        devices.push(listen(channel.clone(), number).await);
    }
    let each = (resident().await - before) / DEVICES as f64;
    eprintln!("{each:.0} bytes for each device in {GROUPS} groups");
    assert!(each < BYTES_MAX, "{each:.0} bytes for each device");
}

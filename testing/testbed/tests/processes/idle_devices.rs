//! Devices that listen to their groups, in which nothing happens, cost a gateway next to nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, ListenGroup, ListenRequest, ListenResponse, gateway_client::GatewayClient,
        listen_response::Event,
    },
    log::v1::{GroupKind, InboxCursor, PendingWelcome},
};
use service_kit::channel::Channel;
use testbed::{
    Cluster, ClusterOptions,
    cluster::Dialer,
    mls_bytes::{adding, group_info},
};
use tonic::Streaming;

/// Groups that a device is in.
const GROUPS: u64 = 5;
/// Some come first, so that what a gateway needs anyway is not counted.
const FIRST: u64 = 500;
const DEVICES: u64 = 2000;
const ADDED_AT_ONCE: usize = 100;
/// What one may cost, beside its connection.
const BYTES_MAX: f64 = 20_000.0;

/// Where a device's inbox ends. On a stream of its own: a stream keeps the buffer that it needed to catch up.
async fn read_welcomes(dialer: &Dialer, channel: Channel, name: &str) -> InboxCursor {
    let welcomes = Some(InboxCursor::default());
    let request = ListenRequest { welcomes, until_caught_up: true, ..ListenRequest::default() };
    let request = dialer.request(name.as_bytes(), request);
    let mut stream = GatewayClient::new(channel).listen(request).await.unwrap().into_inner();
    let mut ends = BTreeMap::new();
    while let Some(response) = stream.message().await.unwrap() {
        if let Some(Event::Welcome(PendingWelcome { cursor: Some(place), .. })) = response.event {
            ends.extend(place.positions.into_iter().map(|at| (at.shard, at)));
        }
    }
    InboxCursor { positions: ends.into_values().collect() }
}

/// A device that has read its inbox and its groups to their end.
async fn listen(dialer: &Dialer, channel: Channel, number: u64) -> Streaming<ListenResponse> {
    let seq = 1 + (FIRST + DEVICES).div_ceil(ADDED_AT_ONCE as u64);
    let groups = (1..=GROUPS).map(|group| ListenGroup {
        number: group,
        cursor: Some(group_log::Cursor::Canonical { seq, chain: None }.into()),
        group_id: Bytes::copy_from_slice(&group.to_be_bytes()),
        ..ListenGroup::default()
    });
    let name = format!("device-{number}");
    let (groups, welcomes) = (groups.collect(), Some(read_welcomes(dialer, channel.clone(), &name).await));
    let request = ListenRequest { groups, welcomes, ..ListenRequest::default() };
    let request = dialer.request(name.as_bytes(), request);
    let mut stream = GatewayClient::new(channel).listen(request).await.unwrap().into_inner();
    while !matches!(stream.message().await.unwrap().unwrap().event, Some(Event::AllCaughtUp(_))) {}
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_device_costs_a_gateway_less_than_20_kb() {
    let options = ClusterOptions { nodes: 1, gateways: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await.unwrap();
    let gateway = cluster.gateways().remove(0);
    let dialer = cluster.client_dialer().unwrap();
    let channel = dialer.channel(gateway.address());
    let mut calls = GatewayClient::new(channel.clone());
    let names: Vec<_> = (1..=FIRST + DEVICES).map(|number| format!("device-{number}")).collect();
    for group in 1..=GROUPS {
        let group_info = group_info(&group.to_be_bytes(), 0);
        let create = CreateGroupRequest {
            group_info,
            kind: GroupKind::Mls.into(),
            policy: None,
            ..Default::default()
        };
        calls.create_group(dialer.request(b"founder", create)).await.unwrap();
        for (epoch, some) in (0..).zip(names.chunks(ADDED_AT_ONCE)) {
            calls
                .submit(dialer.request(b"founder", adding(&group.to_be_bytes(), epoch, some)))
                .await
                .unwrap();
        }
    }
    let resident =
        async || gateway.service().metrics().await.unwrap().sum("process_resident_memory_bytes").unwrap();
    let mut devices = Vec::new();
    for number in 1..=FIRST {
        devices.push(listen(&dialer, channel.clone(), number).await);
    }
    let before = resident().await;
    for number in FIRST + 1..=FIRST + DEVICES {
        devices.push(listen(&dialer, channel.clone(), number).await);
    }
    let each = (resident().await - before) / DEVICES as f64;
    eprintln!("{each:.0} bytes for each device in {GROUPS} groups");
    assert!(each < BYTES_MAX, "{each:.0} bytes for each device");
}

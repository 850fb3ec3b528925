//! What one person can make the service keep or do is bounded, and its deletion finds it.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1 as pb,
    log::v1::content::Content,
    ordering::v1::{LocateRequest, ReadEntriesRequest, ordering_client::OrderingClient},
};
use group_log::account::MAX_DEVICES;
use tonic::{Code, transport::Channel};

use crate::support::{
    RealCluster, accepted, assert_refused, client, create_request,
    device::{Device, once_known},
    gateway, gateway_with,
    member::Member,
    pair,
    push::PushService,
    submit, until,
};

async fn node(cluster: &RealCluster) -> OrderingClient<Channel> {
    OrderingClient::connect(format!("http://{}", cluster.addresses()[0])).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn wake_ups_count_as_devices_and_go_with_the_account() {
    let (cluster, push) = (RealCluster::start().await, PushService::start().await);
    let gateway = gateway_with(&cluster.addresses(), |parts| parts.wakeups = Some(push.parts())).await;
    let ids: Vec<&'static str> = (0..=MAX_DEVICES).map(|n| &*format!("ann;device={n}").leak()).collect();
    for id in &ids {
        let request = pb::RegisterWakeupRequest {
            subscription: Some(push.subscription(id.rsplit('=').next().unwrap())),
        };
        once_known(async || Device::new(id).calls(&gateway).register_wakeup(request.clone()).await)
            .await
            .unwrap();
    }
    let last = Device::new(ids[MAX_DEVICES]);
    assert_eq!(last.listed(&gateway).await.unwrap().len(), MAX_DEVICES);
    last.people(&gateway).delete_account(pb::DeleteAccountRequest {}).await.unwrap();
    let anew = |id| Device { secret: "another secret ".repeat(3) + "!", ..Device::new(id) };
    until("a later sign-in", async || anew(ids[0]).listed(&gateway).await.is_ok()).await;
    for id in ids {
        let listed = anew(id).calls(&gateway).list_wakeups(pb::ListWakeupsRequest {}).await.unwrap();
        assert_eq!(listed.into_inner().wakeups, [], "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_create_that_the_quota_refuses_leaves_no_id_behind() {
    let cluster = RealCluster::start().await;
    let gateway = gateway_with(&cluster.addresses(), |parts| parts.quotas.client_groups = 1).await;
    let (ann, mut node, mut refusals) = (Device::new("ann;device=phone"), node(&cluster).await, 0);
    ann.register(&gateway).await;
    for number in 0..8_u8 {
        let request = create_request(Member::new(ann.id).create(&[number]));
        let Err(refused) = ann.calls(&gateway).create_group(request).await else { continue };
        assert_refused(&refused, Code::ResourceExhausted, "QUOTA");
        let locate =
            LocateRequest { group_id: vec![number].into(), linearizable: true, ..Default::default() };
        assert!(!node.locate(locate).await.unwrap().into_inner().found, "group {number} is in the directory");
        refusals += 1;
    }
    assert!(refusals >= 6, "there is one group for each of the two shards");
}

/// Gateways read in this way for `GetGroupInfo` and `ReportCommit`.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_handshakes_carries_no_application_messages() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let mut calls = client(&gateway, b"alice");
    let (mut alice, _) = pair(&mut calls, b"group").await;
    accepted(submit(&mut calls, alice.say(&"long ".repeat(10_000))).await);
    let request = ReadEntriesRequest {
        group_id: Bytes::from_static(b"group"),
        linearizable: true,
        handshakes_only: true,
        ..Default::default()
    };
    let entries = node(&cluster).await.read_entries(request).await.unwrap().into_inner().entries;
    let contents: Vec<_> = entries.into_iter().filter_map(|entry| entry.content?.content).collect();
    let [_, Content::Commit(commit), Content::Application(message)] = &contents[..] else {
        panic!("{contents:?}")
    };
    assert!(!commit.message.is_empty() && message.message.is_empty());
}

//! Every byte of a request is metered, and what is refused on a stream of submissions does not end it.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        BeginGroupRequest, GetHeadRequest, SubmitRequest, SubmitStreamRequest, submit_stream_response,
    },
    log::v1::WelcomeRecipient,
};
use mls_gateway::{quota::Rate, server::Gateway};
use service_kit::{
    clock::ManualClock,
    status::{decode, reason},
};
use tonic::Code;

use crate::support::{
    assert_refused, client, create_request, fake::FakeCluster, gateway_with, member::Member, soon,
};

async fn metered(cluster: &FakeCluster, clock: &ManualClock) -> Gateway {
    gateway_with(&cluster.addresses(), |parts| {
        parts.quotas.client_bytes = Rate { per_second: 100_000, burst: 400_000 };
        parts.clock = Arc::new(clock.clone());
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_count_in_full_whatever_they_are_and_reading_has_its_own_quota() {
    let (cluster, clock) = (FakeCluster::start(1).await, ManualClock::at_ms(0));
    let gateway = metered(&cluster, &clock).await;
    let mut calls = client(&gateway, b"mal");
    let noise = BeginGroupRequest { welcome: vec![7; 3_000_000].into(), ..BeginGroupRequest::default() };
    assert_refused(&calls.begin_group(noise.clone()).await.unwrap_err(), Code::InvalidArgument, "MALFORMED");
    let error = calls.begin_group(noise.clone()).await.unwrap_err();
    let wait = assert_refused(&error, Code::ResourceExhausted, "QUOTA").retry_after.unwrap();
    assert_eq!(wait.as_secs(), 30, "3 MB at 100 kB a second");
    let head = GetHeadRequest { group_id: Bytes::from_static(b"none"), linearizable: false };
    assert_refused(&calls.get_head(head).await.unwrap_err(), Code::NotFound, "GROUP_NOT_FOUND");
    clock.advance_ms(wait.as_millis() as u64);
    assert_refused(&calls.begin_group(noise).await.unwrap_err(), Code::InvalidArgument, "MALFORMED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_answers_what_is_too_long_too_many_or_over_the_quota_and_goes_on() {
    let cluster = FakeCluster::start(1).await;
    let gateway = metered(&cluster, &ManualClock::at_ms(0)).await;
    let (mut alice, mut calls) = (Member::new("alice"), client(&gateway, b"alice"));
    calls.create_group(create_request(alice.create(b"group"))).await.unwrap();
    let noise = |bytes| SubmitRequest { message: vec![7; bytes].into(), ..SubmitRequest::default() };
    let crowd =
        SubmitRequest { recipients: vec![WelcomeRecipient::default(); 2000], ..SubmitRequest::default() };
    let rows = [
        (noise(6 << 20), Some("TOO_LARGE")),
        (alice.say("one"), None),
        (crowd, Some("TOO_LARGE")),
        (noise(300_000), Some("MALFORMED")),
        (noise(300_000), Some("QUOTA")),
        (alice.say("two"), None),
        (noise(300_000), Some("QUOTA")),
        (noise(300_000), Some("QUOTA")),
    ];
    let expected: BTreeMap<_, _> =
        (0..).zip(&rows).map(|(id, (_, reason))| (id, reason.map(String::from))).collect();
    let requests =
        (0..).zip(rows).map(|(id, (request, _))| SubmitStreamRequest { id, request: Some(request) });
    let requests = tokio_stream::iter(requests.collect::<Vec<_>>());
    let mut answers = calls.submit_stream(requests).await.unwrap().into_inner();
    let mut got = BTreeMap::new();
    while let Some(answer) = soon("an answer", answers.message()).await.unwrap() {
        let reason = match answer.result.unwrap() {
            submit_stream_response::Result::Response(_) => None,
            submit_stream_response::Result::Error(error) => reason(&decode(&error)),
        };
        assert_eq!(got.insert(answer.id, reason), None);
    }
    assert_eq!(got, expected);
}

//! Many submissions on one stream.

use concordat_proto::gateway::v1::{SubmitStreamRequest, SubmitStreamResponse, submit_stream_response};
use futures::{StreamExt, TryStreamExt, stream};
use mls_gateway::{limits::STREAM_IN_FLIGHT_MAX, quota::Rate};
use tonic::Code;

use crate::support::{
    Events, accepted, assert_refused, client, create_request, fake::FakeCluster, gateway, gateway_with,
    member::Member, soon, until,
};

const GROUP: &[u8] = b"group";

/// Where a submission is in its group's log.
pub fn seq(answer: SubmitStreamResponse) -> u64 {
    match answer.result {
        Some(submit_stream_response::Result::Response(response)) => accepted(response.outcome.unwrap()).seq,
        other => panic!("expected a response, got {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn more_than_may_be_under_way_are_all_answered_and_keep_their_order() {
    const COUNT: u64 = 3 * STREAM_IN_FLIGHT_MAX as u64;
    let cluster = FakeCluster::start(1).await;
    let gateway = gateway_with(&cluster.addresses(), |parts| {
        let entries = Rate { per_second: COUNT, burst: 2 * COUNT };
        (parts.quotas.client_entries, parts.quotas.group_entries) = (entries, entries);
    })
    .await;
    let (mut alice, mut calls) = (Member::new("alice"), client(&gateway, b"alice"));
    calls.create_group(create_request(alice.create(GROUP))).await.unwrap();
    let requests: Vec<_> =
        (0..COUNT).map(|id| SubmitStreamRequest { id, request: Some(alice.say("hello")) }).collect();
    let answers = calls.submit_stream(stream::iter(requests)).await.unwrap().into_inner();
    let places = answers.map_ok(|answer| (answer.id, seq(answer))).try_collect::<Vec<_>>();
    let mut places = soon("the end of the stream", places).await.unwrap();
    places.sort_unstable();
    assert_eq!(places, Vec::from_iter((0..COUNT).zip(2..)));
}

#[tokio::test]
async fn a_gateway_that_stops_answers_what_is_under_way_and_then_says_to_go_on_elsewhere() {
    let cluster = FakeCluster::start(1).await;
    let gateway = gateway(&cluster.addresses()).await;
    let (mut alice, mut calls) = (Member::new("alice"), client(&gateway, b"alice"));
    calls.create_group(create_request(alice.create(GROUP))).await.unwrap();
    let mut events = Events::open(&mut calls, GROUP, None).await;
    cluster.set(|state| state.lose_replies = usize::MAX);
    let request = SubmitStreamRequest { id: 7, request: Some(alice.say("hello")) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut answers = calls.submit_stream(requests).await.unwrap().into_inner();
    until("the submission is under way", async || cluster.get(|state| state.lose_replies < usize::MAX)).await;

    let stopping = tokio::spawn(gateway.stop());
    // Subscriptions end at once.
    while events.next().await.is_ok() {}
    cluster.set(|state| state.lose_replies = 0);
    let answer = soon("the answer", answers.message()).await.unwrap().unwrap();
    assert_eq!((answer.id, seq(answer)), (7, 2));
    let end = soon("the end of the stream", answers.message()).await.unwrap_err();
    assert!(assert_refused(&end, Code::Unavailable, "NO_QUORUM").retry_after.is_some());
    drop((events, answers, calls));
    soon("the end", stopping).await.unwrap();
}

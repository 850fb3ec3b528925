//! Who deletes a group of either kind, and what its members are told.

use std::time::Duration;

use concordat_certs::Lifetime;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, DeleteGroupRequest, ListGroupsRequest, SubscribeRequest, SubscribeResponse,
        subscribe_response::Event,
    },
    ordering::v1::{self as ordering, admin_client::AdminClient},
};
use service_kit::{status::StatusFacts, tls::Role};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, Streaming};

use super::{
    room::{KINDS, Room},
    table::Server,
    world::{Caller, World},
};
use crate::support::{TIMEOUT, member::Member};

/// The answer to a call, which is made again while a busy machine leaves the cluster without a leader.
async fn answer<T>(call: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
    let answered = async {
        loop {
            match call().await {
                Err(status) if status.code() == Code::Unavailable => sleep(Duration::from_millis(50)).await,
                answer => return answer,
            }
        }
    };
    timeout(TIMEOUT, answered).await.expect("the cluster has a quorum")
}

async fn delete(room: &Room<'_>, name: &str) -> Result<(), Status> {
    let request = DeleteGroupRequest { group_id: room.id.clone() };
    answer(async || room.calls(name).delete_group(request.clone()).await).await.map(drop)
}

/// A subscription that has delivered everything so far.
async fn follow(room: &Room<'_>, name: &str) -> Streaming<SubscribeResponse> {
    let request = SubscribeRequest { group_id: room.id.clone(), ..SubscribeRequest::default() };
    let mut events = room.calls(name).subscribe(request).await.unwrap().into_inner();
    while !matches!(events.message().await.unwrap().unwrap().event, Some(Event::CaughtUp(_))) {}
    events
}

async fn end_of(mut events: Streaming<SubscribeResponse>) -> Status {
    let end = async {
        loop {
            match events.message().await {
                Ok(event) => assert!(event.is_some(), "the stream ended without a reason"),
                Err(status) => return status,
            }
        }
    };
    timeout(TIMEOUT, end).await.expect("the subscription ends")
}

#[track_caller]
fn assert_deleted(status: &Status, reason: &str) {
    let facts = StatusFacts::of(status);
    assert!(facts.reason.as_deref() == Some(reason) && facts.metadata.contains_key("deleted"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_learn_of_a_deletion_and_nobody_takes_the_id() {
    let world = World::start().await;
    for kind in KINDS {
        let (room, [_, mut bob]) = Room::of(&world, kind, ["ann", "bob"]).await;
        let events = follow(&room, "bob").await;
        delete(&room, "ann").await.unwrap();
        delete(&room, "ann").await.expect("the same call again gets the same answer");
        assert_deleted(&end_of(events).await, "GROUP_CLOSED");
        assert_deleted(&answer(async || room.read("bob", 2).await).await.unwrap_err(), "GROUP_CLOSED");
        assert_deleted(&answer(async || room.group_info("bob").await).await.unwrap_err(), "GROUP_CLOSED");
        let message = bob.say("anybody?");
        assert_deleted(
            &answer(async || room.submit("bob", &message).await).await.unwrap_err(),
            "GROUP_CLOSED",
        );
        let listed =
            answer(async || room.calls("bob").list_groups(ListGroupsRequest::default()).await).await.unwrap();
        assert_eq!(listed.into_inner().groups, []);
        for name in ["ann", "mal"] {
            let group_info = Member::new(name).create(&room.id);
            let create =
                CreateGroupRequest { group_info, kind: kind.into(), policy: None, ..Default::default() };
            assert_deleted(
                &answer(async || room.calls(name).create_group(create.clone()).await).await.unwrap_err(),
                "GROUP_EXISTS",
            );
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creator_that_was_removed_deletes_nothing_and_an_operator_anything() {
    let world = World::start().await;
    let operator = world.authority.issue(&Role::Operator("ops".into()), &world.hosts, Lifetime::days(1));
    let channel = world.channel(&Caller::Certificate(operator.unwrap()), &world.places(Server::Admin)[0]);
    let by_operator = async |group_id: &[u8]| {
        let request = ordering::DeleteGroupRequest { group_id: group_id.to_vec().into() };
        answer(async || AdminClient::new(channel.clone()).delete_group(request.clone()).await).await
    };
    for kind in KINDS {
        let (mut room, [_, mut bob]) = Room::of(&world, kind, ["ann", "bob"]).await;
        let remove = bob.commit(&[], &[0]);
        room.commit(&mut bob, &remove, &mut []).await;
        for name in ["ann", "bob", "mal"] {
            assert_eq!(delete(&room, name).await.unwrap_err().code(), Code::PermissionDenied, "{name}");
        }
        let events = follow(&room, "bob").await;
        for _ in 0..2 {
            by_operator(&room.id).await.unwrap();
        }
        assert_deleted(&end_of(events).await, "GROUP_CLOSED");
        assert_deleted(&answer(async || room.is_member("bob").await).await.unwrap_err(), "GROUP_CLOSED");
    }
    let unknown = by_operator(b"unknown").await;
    assert_eq!(unknown.unwrap_err().code(), Code::NotFound);
    world.stop().await;
}

//! What a submission costs in reads, and that a cached roster never lets a former member send.

use concordat_proto::gateway::v1::SubmitStreamRequest;
use futures::{TryStreamExt, stream};
use mls_gateway::server::Gateway;
use tonic::Code;

use crate::{
    submit_stream::seq,
    support::{
        RealCluster, accepted, assert_refused, client, fake::FakeCluster, gateway, member::Member, pair,
        soon, submit,
    },
};

const GROUP: &[u8] = b"group";

/// Alice commits at the first gateway, and the second has cached the roster for a message from Bob.
async fn two_gateways(nodes: &[String]) -> ([Gateway; 2], Member, Member) {
    let (east, west) = (gateway(nodes).await, gateway(nodes).await);
    let (alice, mut bob) = pair(&mut client(&east, b"alice"), GROUP).await;
    accepted(submit(&mut client(&west, b"bob"), bob.say("hello")).await);
    ([east, west], alice, bob)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_follows_a_group_for_a_sender_only_after_its_roster_was_out_of_date() {
    let cluster = RealCluster::start().await;
    let ([east, west], mut alice, mut bob) = two_gateways(&cluster.addresses()).await;
    let (mut alices, mut bobs) = (client(&east, b"alice"), client(&west, b"bob"));
    let (before_update, update) = (bob.say("before the update"), alice.update());
    accepted(submit(&mut alices, update.clone()).await);
    alice.merge();
    bob.process_message(&update.message);
    accepted(submit(&mut bobs, before_update).await);
    accepted(submit(&mut bobs, bob.say("after the update")).await);
    assert_eq!(west.followed_groups(), 0);

    let add = alice.commit(&[("cat", Member::new("cat").key_package(false))], &[]);
    let added = accepted(submit(&mut alices, add).await);
    let sent = accepted(submit(&mut bobs, bob.say("unaware of cat")).await);
    assert_eq!(sent.seq, added.seq + 1);
    assert_eq!(west.followed_groups(), 1, "the leader did not check the roster");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_stream_keep_their_order_when_the_cached_roster_is_out_of_date() {
    let cluster = RealCluster::start().await;
    let ([east, west], mut alice, mut bob) = two_gateways(&cluster.addresses()).await;
    let add = alice.commit(&[("cat", Member::new("cat").key_package(false))], &[]);
    let added = accepted(submit(&mut client(&east, b"alice"), add.clone()).await);
    // The cached roster is of the first message's epoch. The second message makes the gateway read the roster again.
    let mut messages = vec![bob.say("unaware of cat")];
    bob.process_message(&add.message);
    messages.extend((1..50).map(|_| bob.say("hello, cat")));
    let requests =
        (0..).zip(messages).map(|(id, request)| SubmitStreamRequest { id, request: Some(request) });
    let answers = client(&west, b"bob").submit_stream(stream::iter(requests)).await.unwrap().into_inner();
    let places = answers.map_ok(|answer| (answer.id, seq(answer))).try_collect::<Vec<_>>();
    let mut places = soon("the end of the stream", places).await.unwrap();
    places.sort_unstable();
    assert_eq!(places, Vec::from_iter((0..50).zip(added.seq + 1..)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_gets_the_same_error_with_and_without_a_cached_roster() {
    // The fake behaves like an older node, which ignores `roster_seq`.
    let (real, old) = (RealCluster::start().await, FakeCluster::start(1).await);
    for nodes in [real.addresses(), old.addresses()] {
        let ([east, west], mut alice, mut bob) = two_gateways(&nodes).await;
        assert_eq!(west.followed_groups(), usize::from(nodes == old.addresses()));
        let removal = alice.commit(&[], &[bob.group().own_leaf_index().u32()]);
        accepted(submit(&mut client(&east, b"alice"), removal).await);
        let late = bob.say("too late");
        let cached = client(&west, b"bob").submit(late.clone()).await.unwrap_err();
        let uncached = client(&gateway(&nodes).await, b"bob").submit(late).await.unwrap_err();
        assert_refused(&cached, Code::PermissionDenied, "PERMISSION_DENIED");
        assert_eq!(cached.message(), uncached.message());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_to_a_group_that_is_not_cached_takes_one_read() {
    let cluster = FakeCluster::start(1).await;
    let (east, west) = (gateway(&cluster.addresses()).await, gateway(&cluster.addresses()).await);
    let (mut alice, _bob) = pair(&mut client(&east, b"alice"), GROUP).await;
    let reads = || cluster.get(|state| state.lookups + state.read_entries);
    let before = reads();
    accepted(submit(&mut client(&west, b"alice"), alice.update()).await);
    assert_eq!(reads() - before, 1);
}

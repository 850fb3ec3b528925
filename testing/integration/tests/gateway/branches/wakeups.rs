//! A gateway without a quorum can ask nobody who is to wake a device, and does it itself.

use bytes::Bytes;
use group_log::{GroupId, fork::Mode};
use mls_gateway::server::DemlsParts;
use tempfile::TempDir;

use super::site::{GROUP, add, create, made_in, provisional, times};
use crate::support::{
    client, fake::FakeCluster, gateway_with, member::Member, push::PushService, submit, until,
};

#[tokio::test(flavor = "multi_thread")]
async fn devices_are_woken_for_what_is_on_a_branch() {
    let (cluster, push, disk) =
        (FakeCluster::start(3).await, PushService::start().await, TempDir::new().unwrap());
    let gateway = gateway_with(&cluster.addresses(), |parts| {
        parts.demls = Some(DemlsParts { times: times(), ..DemlsParts::new(disk.path().to_owned()) });
        parts.wakeups = Some(push.parts());
    })
    .await;
    let (mut alice, mut bob) = (Member::new("alice"), Member::new("bob"));
    let mut alices = client(&gateway, b"alice");
    let first = create(&mut alices, &mut alice).await;
    let second = add(&mut alices, &mut alice, &mut bob, &first).await;
    let group = gateway.demls().unwrap().get(&GroupId::new(GROUP).unwrap()).unwrap();
    until("the gateway may fork", async || group.may_fork().await).await;
    cluster.set(|state| {
        state.no_quorum = true;
        state.sleepers = [(Bytes::from_static(b"bob"), push.subscription("bob"))].into();
    });
    until("the group is forked", async || group.mode() == Mode::Forked).await;
    for _ in 0..3 {
        provisional(submit(&mut alices, made_in(&second, alice.say("is anybody there?"))).await);
    }
    push.posted("bob", 1).await;
}

//! A gateway lets go of groups that nobody uses there, and follows them again when somebody asks.

use std::time::Duration;

use concordat_proto::log::v1::GroupKind;
use group_log::{
    GroupId,
    fork::{Command, GatewayId},
    limits::MAX_GATEWAYS,
};
use mls_gateway::{demls::Times, store::GroupRows};
use tonic::Code;

use super::site::{GROUP, Site, add, after, create, in_front_of, made_in, provisional, times};
use crate::support::{
    Client, Events, accepted, assert_refused, create_request, fake::FakeCluster, member::Member, outcome,
    soon, submit, until,
};

/// A group that nobody uses for so long is let go.
const IDLE: Duration = Duration::from_millis(400);

async fn sites(cluster: &FakeCluster) -> Vec<Site> {
    keeping(cluster, 0).await
}

async fn keeping(cluster: &FakeCluster, kept_groups: usize) -> Vec<Site> {
    in_front_of(cluster.addresses(), 2, |_, _| true, Times { idle: IDLE, kept_groups, ..times() }).await
}

fn id_of(site: &Site) -> GatewayId {
    site.gateway().demls().unwrap().store().gateway_id()
}

/// The number of the gateway's registration, if the cluster counts on it.
fn number(cluster: &FakeCluster, site: &Site) -> Option<u64> {
    let id = id_of(site);
    cluster.get(|state| {
        let registered = &state.forks.groups[GROUP].fork.state().gateways;
        registered.get(&id).map(|registration| registration.number)
    })
}

fn holds_group(site: &Site) -> bool {
    site.gateway().demls().unwrap().get(&GroupId::new(GROUP.to_vec()).unwrap()).is_some()
}

async fn is_let_go(cluster: &FakeCluster, site: &Site) {
    until("the cluster does not wait for the gateway", async || number(cluster, site).is_none()).await;
    until("the gateway has forgotten the group", async || !holds_group(site)).await;
    assert!(site.gateway().demls().unwrap().store().groups().unwrap().is_empty(), "on its disk, too");
}

async fn subscribe(calls: &mut Client) -> Events {
    let mut events = Events::open(calls, GROUP, None).await;
    events.caught_up().await;
    events
}

#[tokio::test]
async fn a_group_that_nobody_uses_is_let_go_and_followed_again_when_somebody_asks() {
    let cluster = FakeCluster::start(3).await;
    let sites = sites(&cluster).await;
    let (mut there, mut here) = (sites[0].client(b"alice"), sites[1].client(b"bob"));
    let (mut alice, mut bob) = (Member::new("alice"), Member::new("bob"));
    let first = create(&mut there, &mut alice).await;
    let _subscribed = subscribe(&mut there).await;
    let second = add(&mut there, &mut alice, &mut bob, &first).await;
    let events = subscribe(&mut here).await;
    for site in &sites {
        site.registered(&cluster).await;
    }
    let before = number(&cluster, &sites[1]).unwrap();

    drop(events);
    is_let_go(&cluster, &sites[1]).await;
    assert!(number(&cluster, &sites[0]).is_some(), "where somebody is subscribed, it stays");
    // Nothing waits for the one that has let go.
    let commit = made_in(&second, alice.update());
    let third = after(&second, &commit);
    let seq = accepted(submit(&mut there, commit.clone()).await).seq;
    alice.merge();
    until("it is stable", async || cluster.get(|state| state.forks.groups[GROUP].fork.state().stable >= seq))
        .await;

    let mut again = Events::open(&mut here, GROUP, None).await;
    let (entries, _) = again.caught_up().await;
    assert!(entries.len() as u64 >= seq, "the whole log is there again");
    sites[1].registered(&cluster).await;
    assert!(number(&cluster, &sites[1]).unwrap() > before);
    // It may fork again, from where it has promised now.
    cluster.set(|state| state.no_quorum = true);
    bob.process_message(&commit.message);
    let branch = made_in(&third, bob.update());
    provisional(submit(&mut here, branch.clone()).await);
    cluster.set(|state| state.no_quorum = false);
    until("the branch is canonical", async || {
        cluster.get(|state| {
            let head = *state.forks.groups[GROUP].fork.current().unwrap();
            head.state_id == after(&third, &branch)
        })
    })
    .await;
}

#[tokio::test]
async fn what_was_let_go_does_not_fork_until_it_is_registered_again() {
    let cluster = FakeCluster::start(3).await;
    let sites = sites(&cluster).await;
    let mut calls = sites[0].client(b"alice");
    let mut alice = Member::new("alice");
    let first = create(&mut calls, &mut alice).await;
    is_let_go(&cluster, &sites[0]).await;
    cluster.set(|state| state.no_quorum = true);
    sites[0].misses_the_quorum().await;
    let commit = made_in(&first, alice.update());
    let refused = soon("an answer", calls.submit(commit.clone())).await;
    assert_refused(&outcome(refused).unwrap_err(), Code::Unavailable, "MAY_NOT_FORK");
    cluster.set(|state| state.no_quorum = false);
    sites[0].registered(&cluster).await;
    cluster.set(|state| state.no_quorum = true);
    // That takes longer than a group lives here that nobody uses: whoever waits for an answer does.
    provisional(submit(&mut calls, commit).await);
}

#[tokio::test]
async fn a_gateway_keeps_the_groups_that_were_used_last() {
    let cluster = FakeCluster::start(3).await;
    let sites = keeping(&cluster, 1).await;
    let (mut calls, mut alice) = (sites[0].client(b"alice"), Member::new("alice"));
    let first = create(&mut calls, &mut alice).await;
    let events = subscribe(&mut calls).await;
    let mut request = create_request(Member::new("bob").create(b"other"));
    request.kind = GroupKind::Demls.into();
    soon("another group", sites[0].client(b"bob").create_group(request)).await.unwrap();
    drop(events);
    let other = GroupId::new(b"other".to_vec()).unwrap();
    until("it is released", async || sites[0].gateway().demls().unwrap().get(&other).is_none()).await;
    cluster.set(|state| state.no_quorum = true);
    sites[0].misses_the_quorum().await;
    provisional(submit(&mut calls, made_in(&first, alice.update())).await);
}

#[tokio::test]
async fn a_gateway_does_not_keep_an_idle_group_that_has_many_gateways() {
    let cluster = FakeCluster::start(3).await;
    let sites = keeping(&cluster, 1).await;
    create(&mut sites[0].client(b"alice"), &mut Member::new("alice")).await;
    cluster.set(|state| {
        for number in 0..MAX_GATEWAYS as u8 / 2 {
            let register = Command::Register { gateway: GatewayId([number; 16]), position: 1, departures: 0 };
            state.forks.groups.get_mut(GROUP).unwrap().fork.apply(&register);
        }
    });
    let events = subscribe(&mut sites[1].client(b"alice")).await;
    sites[1].registered(&cluster).await;
    drop(events);
    is_let_go(&cluster, &sites[1]).await;
}

#[tokio::test]
async fn a_gateway_with_a_branch_keeps_the_group_until_the_branch_is_in_the_log() {
    let cluster = FakeCluster::start(3).await;
    let sites = sites(&cluster).await;
    let (mut calls, mut alice) = (sites[0].client(b"alice"), Member::new("alice"));
    let mut state = create(&mut calls, &mut alice).await;
    let events = subscribe(&mut calls).await;
    sites[0].registered(&cluster).await;
    cluster.set(|state| state.no_quorum = true);
    sites[0].misses_the_quorum().await;
    drop(events);
    for _ in 0..2 {
        let commit = made_in(&state, alice.update());
        provisional(submit(&mut calls, commit.clone()).await);
        state = after(&state, &commit);
        alice.merge();
        tokio::time::sleep(2 * IDLE).await;
    }
    cluster.set(|state| state.no_quorum = false);
    is_let_go(&cluster, &sites[0]).await;
    assert_eq!(cluster.get(|all| all.forks.groups[GROUP].fork.current().unwrap().state_id), state);
}

#[tokio::test]
async fn a_gateway_that_ended_before_it_heard_of_its_registration_holds_nobody_up() {
    let cluster = FakeCluster::start(3).await;
    let mut sites = in_front_of(cluster.addresses(), 2, |_, _| true, times()).await;
    let (mut there, mut alice) = (sites[0].client(b"alice"), Member::new("alice"));
    let first = create(&mut there, &mut alice).await;
    drop(subscribe(&mut sites[1].client(b"alice")).await);
    sites[1].registered(&cluster).await;
    sites[1].is_counted_on().await;
    let store = sites[1].gateway().demls().unwrap().store().clone();
    sites[1].kill().await;
    // Its disk is as it was before the answer came.
    let rows = GroupRows::new(store, GroupId::new(GROUP.to_vec()).unwrap());
    let mut promise = rows.promise().unwrap().unwrap();
    promise.seat = Default::default();
    rows.set_promise(&promise).unwrap();
    rows.store().sync().unwrap();
    drop(rows);
    sites[1].restart().await;
    let seq = accepted(submit(&mut there, made_in(&first, alice.update())).await).seq;
    until("it is stable", async || cluster.get(|state| state.forks.groups[GROUP].fork.state().stable >= seq))
        .await;
}

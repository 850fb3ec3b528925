//! What the tests share. All times here are simulated ones, which no load on the real machine changes.

mod history;
mod partitions;
mod process;
mod service;
mod transport;

use std::time::Duration;

use mls_client::{Client, ClientId, GroupId, GroupView, NewGroup, Options};

pub(crate) use self::{
    partitions::SITES,
    process::{
        seed, simulate, simulate_seeds, simulate_seeds_with_a_site, simulate_shards, simulate_with_a_site,
    },
    service::{DATA_SHARD, Member, Service},
    transport::{Far, FaultyTransport},
};

/// How long to wait for a Welcome that waits already, or never comes.
pub(crate) const QUIET: Duration = Duration::from_millis(20);

pub(crate) fn id(name: &str) -> ClientId {
    ClientId::new(name.to_owned()).unwrap()
}

/// The client makes no call a second time by itself.
pub(crate) fn impatient() -> Options {
    Options { patience: Duration::ZERO, ..Options::default() }
}

pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    testbed::wait::until(what, Duration::from_secs(120), || holds().then_some(())).await.unwrap();
}

/// The first member creates a group, and all others join it.
pub(crate) async fn gather(members: &[Member], new: NewGroup) -> GroupId {
    for member in members {
        member.publish_key_packages().await.unwrap();
    }
    let group = members[0].create_group(new).await.unwrap();
    let others: Vec<_> = members[1..].iter().map(|member| member.id().clone()).collect();
    members[0].invite(&group, &others).await.unwrap();
    for member in &members[1..] {
        assert_eq!(member.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&group));
    }
    group
}

/// New clients in a new group.
pub(crate) async fn group_of(service: &Service, names: &[&str]) -> (Vec<Member>, GroupId) {
    let members: Vec<_> = names.iter().map(|name| service.client(name)).collect();
    let group = gather(&members, NewGroup::default()).await;
    (members, group)
}

/// All clients have applied the whole log and are in one state.
pub(crate) async fn assert_agreement(clients: &[&Client], group: &GroupId) -> GroupView {
    let first = clients[0].sync(group).await.unwrap();
    for client in clients {
        let view = client.sync(group).await.unwrap();
        assert_eq!(view.epoch, first.epoch);
        assert_eq!(view.state_id, first.state_id);
        assert_eq!(view.epoch_authenticator, first.epoch_authenticator);
        assert_eq!(view.members, first.members);
        assert!(!view.epoch_authenticator.is_empty());
    }
    first
}

/// What a client has received and sent, in order.
pub(crate) fn texts(client: &Client, group: &GroupId) -> Vec<String> {
    let messages = client.messages(group, 0, usize::MAX).unwrap();
    messages.into_iter().map(|m| String::from_utf8(m.body).unwrap()).collect()
}

//! What a client does so that commits stay small in a large group.

use std::sync::Arc;

use mls_client::{
    Client, DEFAULT_CIPHERSUITE, Identity, KeyPolicy, NewGroup, Options, Store,
    limits::{FIRST_UPDATE_SPREAD, LARGE_GROUP_MEMBERS, MAX_INTENT_MEMBERS},
};
use service_kit::clock::{ManualClock, SystemClock, WallClock};

use crate::support::{QUIET, Service, id, simulate, simulate_seeds};

async fn clients(service: &Service, clock: &ManualClock, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for n in 0..count {
        let (name, mut store) = (format!("member-{n}"), Store::in_memory().unwrap());
        Identity::create(&mut store, id(&name), DEFAULT_CIPHERSUITE).unwrap();
        let (transport, rng) = (service.transport(&name, 0), service.rng.fork());
        let (options, keys) =
            (Options { one_time_key_packages: 1, ..Options::default() }, KeyPolicy::default());
        let client =
            Client::with_key_policy(store, transport, options, rng, keys, Arc::new(clock.clone())).unwrap();
        client.publish_key_packages().await.unwrap();
        clients.push(client);
    }
    clients
}

#[test]
fn one_invitation_adds_more_than_one_commit_can() {
    simulate(async |service| {
        let clock = ManualClock::at_ms(SystemClock.now_ms());
        let clients = clients(service, &clock, MAX_INTENT_MEMBERS + 2).await;
        let mut names: Vec<_> = clients[1..].iter().map(|client| client.id().clone()).collect();
        names.insert(0, id("nobody"));
        let (group, mut told) = (clients[0].create_group(NewGroup::default()).await.unwrap(), Vec::new());
        let invited = clients[0].invite_with_progress(&group, &names, |done| told.push(done)).await.unwrap();
        assert_eq!(told, [MAX_INTENT_MEMBERS, names.len()]);
        assert_eq!(invited.missing.iter().map(|missing| &missing.client).collect::<Vec<_>>(), [&names[0]]);
        let last = clients.last().unwrap();
        last.join_waiting(QUIET).await.unwrap();
        assert_eq!(last.group(&group).unwrap().members.len(), clients.len());
    });
}

#[test]
fn a_new_member_renews_its_keys_once_and_soon_in_a_large_group_only() {
    simulate_seeds(1, 1, 2, async |service| {
        let (members, updates) =
            [(LARGE_GROUP_MEMBERS - 1, 0), (LARGE_GROUP_MEMBERS, 1)][service.seed as usize % 2];
        let clock = ManualClock::at_ms(SystemClock.now_ms());
        let clients = clients(service, &clock, members).await;
        let (group, new) = (clients[0].create_group(NewGroup::default()).await.unwrap(), &clients[1]);
        let names: Vec<_> = clients[1..].iter().map(|client| client.id().clone()).collect();
        clients[0].invite(&group, &names).await.unwrap();
        new.join_waiting(QUIET).await.unwrap();
        for updates in [0, updates, updates] {
            new.renew_old_keys(&group).await.unwrap();
            assert_eq!(new.group(&group).unwrap().epoch, 1 + updates, "{members} members");
            clock.advance_ms(FIRST_UPDATE_SPREAD.as_millis() as u64 * members as u64);
        }
    });
}

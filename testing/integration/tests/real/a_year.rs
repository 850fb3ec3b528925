//! A year of a group in seconds, over a real gateway and a real cluster: some only read, and their keys are soon older than they were
//! meant to be; every quarter gateways restart, and people come, leave and are removed. Lifetimes are checked against this machine's
//! clock, so those of the silent members are seconds instead of months. `in_memory/dimls` has the same for groups that need no order.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use mls_client::{
    Change, Client, DEFAULT_CIPHERSUITE, GroupId, GroupKind, GrpcTransport, Identity, KeyPolicy, LeftReason,
    NewGroup, Options, Randomness, Status, Store, SystemClock,
};
use mls_gateway::server::Gateway;
use ordering_service::{
    dev::{DevCluster, scratch},
    server::Seams,
};
use service_kit::net::tcp_network;
use testbed::in_process::GatewayBuilder;
use tokio::time::{Instant, sleep, sleep_until};

use crate::id;

/// Who acts; the first four leave, one each quarter.
const ACTIVE: [&str; 7] = ["bob", "cy", "dan", "eve", "ann", "fay", "gus"];
/// Who only reads.
const SILENT: [&str; 3] = ["rex", "ria", "rob"];
/// How long the keys of the silent members are meant to be used.
const LIFETIME: Duration = Duration::from_secs(5);
const KINDS: [GroupKind; 2] = [GroupKind::Mls, GroupKind::Demls];

/// A cluster, the gateway of this quarter, and everybody's phones.
struct World {
    folder: PathBuf,
    cluster: DevCluster,
    gateway: Option<Gateway>,
    phones: BTreeMap<String, Client>,
}

async fn gateway(cluster: &DevCluster, folder: &Path) -> Gateway {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let gateway = GatewayBuilder::unauthenticated(&cluster.api_addresses(), tcp_network())
            .await
            .demls(&folder.join("gateway"));
        match Gateway::start(gateway.parts) {
            Ok(gateway) => {
                gateway.ready().await;
                return gateway;
            }
            // The one before may hold its data for a moment after it has stopped.
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

impl World {
    async fn begin() -> World {
        let folder = scratch().unwrap();
        let cluster =
            DevCluster::start_with(&folder.join("cluster"), 1, 1, Seams::system(), |_| {}).await.unwrap();
        let gateway = gateway(&cluster, &folder).await;
        World { folder, cluster, gateway: Some(gateway), phones: BTreeMap::new() }
    }

    /// Switches somebody's phone on, with the state that it has; or a new one.
    fn switch_on(&mut self, name: &str) {
        let mut store = Store::open(&self.folder.join(name)).unwrap();
        if Identity::load(&store).unwrap().is_none() {
            Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
        }
        let transport =
            GrpcTransport::new(&format!("http://{}", self.gateway.as_ref().unwrap().address()), &id(name))
                .unwrap();
        let mut keys = KeyPolicy::default();
        if SILENT.contains(&name) {
            keys.key_package_lifetime = LIFETIME;
        }
        let (rng, options) =
            (Randomness::from_os(), Options { one_time_key_packages: 4, ..Options::default() });
        let clock = SystemClock::shared();
        let client = Client::with_key_policy(store, Arc::new(transport), options, rng, keys, clock);
        self.phones.insert(name.to_owned(), client.unwrap());
    }

    async fn restart(&mut self) {
        let names: Vec<_> = std::mem::take(&mut self.phones).into_keys().collect();
        let old = self.gateway.take().unwrap();
        old.stop().await;
        self.gateway = Some(gateway(&self.cluster, &self.folder).await);
        names.iter().for_each(|name| self.switch_on(name));
    }

    /// All members agree, and have read what was said last.
    async fn agree(&self, group: &GroupId, said: &str) {
        let first = self.phones["ann"].sync(group).await.unwrap();
        for member in &first.members {
            let name = String::from_utf8(member.clone()).unwrap();
            let view = self.phones[&name].sync(group).await.unwrap();
            assert_eq!(
                (view.epoch, &view.epoch_authenticator),
                (first.epoch, &first.epoch_authenticator),
                "{name}"
            );
            assert_eq!(view.members, first.members, "{name}");
            let heard = self.phones[&name].messages(group, 0, usize::MAX).unwrap();
            assert_eq!(heard.last().map(|m| m.body.as_slice()), Some(said.as_bytes()), "{name}");
        }
    }
}

/// Takes in the invitation to a group.
async fn join(client: &Client, group: &GroupId) {
    while client.group(group).is_err() {
        client.join_waiting(Duration::from_millis(50)).await.unwrap();
    }
}

/// Who comes for good in a quarter, and who only for a visit.
fn new_names(kind: GroupKind, number: usize) -> [String; 2] {
    ["new", "guest"].map(|who| format!("{who}-{kind:?}-{number}").to_lowercase())
}

async fn quarter(world: &World, group: &GroupId, kind: GroupKind, number: usize) {
    let (phones, [comes, visits]) = (&world.phones, new_names(kind, number));
    for invited in [&comes, &visits] {
        phones[invited].publish_key_packages().await.unwrap();
    }
    phones["ann"].invite(group, &[id(&comes), id(&visits)]).await.unwrap();
    join(&phones[&comes], group).await;
    join(&phones[&visits], group).await;

    let leaves = &phones[ACTIVE[number]];
    leaves.leave(group).await.unwrap();
    phones["fay"].sync(group).await.unwrap();
    phones["fay"].commit(group, Change::new()).await.unwrap();
    assert_eq!(leaves.sync(group).await.unwrap().status, Status::Left(LeftReason::Left));
    phones["gus"].remove(group, &[id(&visits)]).await.unwrap();
    assert!(matches!(phones[&visits].sync(group).await.unwrap().status, Status::Left(_)));

    let said = format!("quarter {number}");
    phones[&comes].sync(group).await.unwrap();
    phones[&comes].send(group, said.clone()).await.unwrap();
    world.agree(group, &said).await;
}

/// Ann's new group with everybody in it.
async fn begin(world: &World, kind: GroupKind) -> GroupId {
    let ann = &world.phones["ann"];
    let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
    let others: Vec<_> = ACTIVE.iter().chain(&SILENT).filter(|name| **name != "ann").map(|n| id(n)).collect();
    // On a busy machine a KeyPackage may be over before it is used. Whoever is in needs no other.
    while ann.group(&group).unwrap().members.len() <= others.len() {
        join_all(others.iter().map(|other| async move {
            let name = String::from_utf8(other.as_bytes().to_vec()).unwrap();
            world.phones[&name].publish_key_packages().await.unwrap();
        }))
        .await;
        ann.invite_available(&group, &others).await.unwrap();
    }
    join_all(ACTIVE.iter().chain(&SILENT).map(|name| join(&world.phones[*name], &group))).await;
    group
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_lives_for_a_year_with_members_who_only_read() {
    let mut world = World::begin().await;
    ACTIVE.iter().chain(&SILENT).for_each(|name| world.switch_on(name));
    let groups = join_all(KINDS.map(|kind| begin(&world, kind))).await;
    let over = Instant::now() + LIFETIME;
    for number in 0..4 {
        world.restart().await;
        KINDS.iter().flat_map(|kind| new_names(*kind, number)).for_each(|name| world.switch_on(&name));
        sleep_until(over).await;
        join_all(groups.iter().zip(KINDS).map(|(group, kind)| quarter(&world, group, kind, number))).await;
    }
    for group in &groups {
        let members = world.phones["ann"].group(group).unwrap().members;
        assert_eq!(members.len(), 10, "four have left, four have come, and guests are gone");
    }
    world.phones.clear();
    world.gateway.unwrap().stop().await;
    world.cluster.stop().await;
}

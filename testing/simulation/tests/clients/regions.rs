//! Choosing a region, and going on in one that is cut off. The transport plays the gateway's part in that.

use std::{collections::BTreeSet, path::Path, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use concordat_proto::log::v1::Reason;
use mls_client::{
    Change, Client, Error, GroupId, GroupSetup, NewGroup, Options, Security, Status, Store, SystemClock,
    WallClock,
    app::{self, App, ConnectionState, ErrorReason, Settings},
    dimls::remote::Remote,
    store::IDENTITY,
};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{
    Far, Member, QUIET, Service, gather, group_of, id, impatient, simulate, simulate_shards, texts, until,
};

const HERE: [u8; 8] = *b"own--tag";
const EU: [u8; 8] = *b"eu---tag";
const FAR_SHARD: u32 = 1;
const NEAR_SHARD: u32 = 2;

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(10), work).await.expect("it has waited for a region that is away")
}

fn is_in(client: &Client, group: &GroupId) -> bool {
    client.group(group).is_ok_and(|view| view.status == Status::Active)
}

fn app(client: &Client) -> App {
    // Only DiMLS groups would use it.
    let remote = Remote::new("http://127.0.0.1:1", client.id(), &Security::default()).unwrap();
    App::new(client.clone(), remote, Settings::default()).unwrap()
}

async fn create_in(client: &Client, region: &str) -> Result<GroupId, Error> {
    client.create_group_with(NewGroup::default(), GroupSetup::new().region(region)).await
}

async fn group_with_bob(ann: &Client) -> GroupId {
    ann.create_group_with(NewGroup::default(), GroupSetup::new().invite([id("bob")])).await.unwrap()
}

/// A new group in this shard, whose Welcome waits for bob.
async fn invitation_in(service: &Service, ann: &Client, shard: u32) -> GroupId {
    loop {
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        if service.shard(shard).entries(group.as_bytes(), 0, 1, usize::MAX).is_ok_and(|log| !log.is_empty()) {
            ann.invite(&group, &[id("bob")]).await.unwrap();
            return group;
        }
    }
}

fn unacknowledged(service: &Service, shard: u32) -> usize {
    service.shard(shard).inbox(b"bob", 0, 100).unwrap().len()
}

fn last_resort(service: &Service) -> Bytes {
    let all = service.shard(0).key_packages(b"bob", SystemClock.now_ms() / 1000).unwrap();
    all.into_iter().find(|info| info.last_resort).unwrap().key_package_ref
}

#[test]
fn a_new_id_has_the_tag_of_the_named_region_or_else_the_gateways() {
    simulate(async |service| {
        let (ann, bob) = (service.client("ann"), service.client("bob"));
        assert_eq!(create_in(&ann, "main").await.unwrap().as_bytes().len(), 16, "a cluster without regions");
        ann.transport.faults().tags = [("", HERE), ("eu", EU)].into();
        let here =
            [ann.create_group(NewGroup::default()).await.unwrap(), ann.new_group_id(None).await.unwrap()];
        assert!(here.iter().all(|group| group.as_bytes()[16..] == HERE));
        assert_ne!(here[0], here[1], "the random part is not the gateway's");
        assert_eq!(create_in(&ann, "eu").await.unwrap().as_bytes()[16..], EU);

        let ann = app(&ann);
        let group = ann.create_in(Some("eu"), app::NewGroup::default()).await.unwrap();
        assert_eq!(group.id().as_bytes()[16..], EU);
        let dimls =
            app::NewGroup { kind: app::GroupKind::Dimls, members: vec!["bob".into()], ..Default::default() };
        assert_eq!(ann.create_in(Some("eu"), dimls).await.unwrap_err().reason, ErrorReason::WrongKind);

        bob.publish_key_packages().await.unwrap();
        let direct = || ann.direct("bob", app::GroupKind::Mls);
        let (first, second) = tokio::try_join!(direct(), direct()).unwrap();
        assert_eq!(first.id(), second.id(), "two calls at once make one group");
        assert_eq!(first.id().as_bytes()[6..14], HERE);
        bob.join_waiting(QUIET).await.unwrap();
        assert_eq!(app(&bob).conversations().unwrap()[0].peer.as_deref(), Some("ann"));
    });
}

#[test]
fn a_group_for_a_region_is_created_nowhere_else() {
    simulate(async |service| {
        let ann = service.client("ann");
        let unknown = create_in(&ann, "mars").await;
        assert!(matches!(unknown, Err(Error::Call(error)) if error.reason == Some(Reason::Malformed)));
        for name in ["", "EU"] {
            assert!(matches!(create_in(&ann, name).await, Err(Error::Invalid(_))));
        }
        let own = NewGroup { id: Some(GroupId::new("own").unwrap()), ..NewGroup::default() };
        assert!(matches!(
            ann.create_group_with(own, GroupSetup::new().region("main")).await,
            Err(Error::Invalid(_))
        ));
        ann.transport.faults().is_offline = true;
        assert!(create_in(&ann, "main").await.unwrap_err().is_temporary());
        ann.transport.faults().is_offline = false;
        ann.transport.faults().old_gateway = true;
        assert!(create_in(&ann, "main").await.unwrap_err().to_string().contains("does not support regions"));
        assert_eq!(ann.group_ids().unwrap(), []);
    });
}

#[test]
fn without_a_region_a_group_is_created_although_the_gateway_names_no_id() {
    simulate(async |service| {
        let ann = service.open("ann", 0, impatient());
        ann.transport.faults().old_gateway = true;
        ann.create_group(NewGroup::default()).await.unwrap();
        ann.transport.faults().ignore_new_ids = true;
        soon(ann.create_group(NewGroup::default())).await.unwrap();
    });
}

#[test]
fn a_client_that_is_offline_stores_a_new_group_at_once() {
    simulate(async |service| {
        let ann = service.open("ann", 0, impatient());
        ann.transport.faults().is_offline = true;
        ann.transport.faults().ignore_new_ids = true;
        let app = app(&ann);
        app.run();
        until("ann is offline", || app.connection() == ConnectionState::Offline).await;
        let begun = Instant::now();
        assert!(ann.create_group(NewGroup::default()).await.unwrap_err().is_temporary());
        assert!(begun.elapsed() < Duration::from_millis(300));
        assert_eq!(ann.waiting_changes().unwrap().len(), 1);
    });
}

#[test]
fn invitations_go_on_without_the_directory_and_the_last_resort_is_replaced_after_the_heal() {
    simulate(async |service| {
        let ann = service.client("ann");
        let open = |is_cut| {
            let bob = service.open("bob", 0, Options { one_time_key_packages: 1, ..Options::default() });
            bob.transport.faults().lacks_directory = is_cut;
            bob
        };
        let held_keys = || Store::open(Path::new("bob")).unwrap().values(IDENTITY).unwrap().iter().count();
        open(false).publish_key_packages().await.unwrap();
        let (used, held) = (last_resort(service), held_keys());

        let bob = open(true);
        for _ in 0..3 {
            let group = group_with_bob(&ann).await;
            assert_eq!(soon(bob.join_waiting(QUIET)).await.unwrap(), [group]);
        }
        drop(bob);
        assert!(held_keys() < held, "keys that were never published are kept");

        for _restart in 0..2 {
            let bob = open(true);
            let app = app(&bob);
            soon(app.start()).await.unwrap();
            for _ in 0..3 {
                let talk = async {
                    let group = group_with_bob(&ann).await;
                    until("bob is in", || is_in(&bob, &group)).await;
                    bob.send(&group, "hello").await.unwrap();
                    ann.sync(&group).await.unwrap();
                    texts(&ann, &group)
                };
                assert_eq!(soon(talk).await, ["hello"]);
            }
            app.stop().await;
        }

        // This invitation is taken in only after its KeyPackage was replaced.
        let late = group_with_bob(&ann).await;
        assert_eq!(last_resort(service), used);
        let bob = open(true);
        bob.transport.faults().far.hides_welcomes = true;
        let running = bob.start();
        sleep(Duration::from_secs(70)).await;
        bob.transport.faults().lacks_directory = false;
        soon(until("the last resort is replaced", || last_resort(service) != used)).await;
        running.stop().await;
        bob.transport.faults().far = Far::default();
        assert_eq!(bob.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&late));
        assert_eq!(bob.group(&late).unwrap().epoch, 1, "by its Welcome, and not by an external commit");
    });
}

/// Bob has this many invitations in a shard that `fails`.
async fn with_far_invitations(
    service: &Service,
    count: usize,
    fails: impl Fn(&[GroupId]) -> Far,
) -> (Member, Member, Vec<GroupId>) {
    let (ann, bob, mut far) = (service.client("ann"), service.client("bob"), Vec::new());
    bob.publish_key_packages().await.unwrap();
    for _ in 0..count {
        far.push(invitation_in(service, &ann, FAR_SHARD).await);
    }
    bob.transport.faults().far = fails(&far);
    (ann, bob, far)
}

/// Only the first group cannot be joined, so only the order keeps the others from being acknowledged.
fn first_fails(far: &[GroupId]) -> Far {
    Far { heads: vec![far[0].to_bytes()], ..Far::default() }
}

fn running_client_passes_a_far_shard(count: usize, fails: impl Fn(&[GroupId]) -> Far) {
    simulate_shards(2, async |service| {
        let (ann, bob, mut far) = with_far_invitations(service, count, fails).await;
        let _running = bob.start();
        // Also after the client's patience with the far shard has ended.
        for pause in [0, 70] {
            sleep(Duration::from_secs(pause)).await;
            far.push(invitation_in(service, &ann, FAR_SHARD).await);
            let near = invitation_in(service, &ann, NEAR_SHARD).await;
            soon(until("bob is in", || is_in(&bob, &near) && unacknowledged(service, NEAR_SHARD) == 0)).await;
        }
        assert_eq!(unacknowledged(service, FAR_SHARD), far.len());
        bob.transport.faults().far = Far::default();
        soon(until("all are acknowledged", || unacknowledged(service, FAR_SHARD) == 0)).await;
        assert!(far.iter().all(|group| is_in(&bob, group)));
    });
}

#[test]
fn more_welcomes_of_a_far_shard_than_are_held_delay_no_other_and_none_is_lost() {
    running_client_passes_a_far_shard(17, first_fails);
}

#[test]
fn a_welcome_that_cannot_be_acknowledged_delays_none_of_another_shard() {
    running_client_passes_a_far_shard(1, |_| Far { acks: Some(FAR_SHARD), ..Far::default() });
}

#[test]
fn a_client_that_is_not_running_joins_what_is_near_and_leaves_the_rest_in_the_inbox() {
    simulate_shards(2, async |service| {
        let (ann, bob, far) = with_far_invitations(service, 2, first_fails).await;
        let near = invitation_in(service, &ann, NEAR_SHARD).await;
        assert_eq!(soon(bob.join_waiting(QUIET)).await.unwrap(), [near]);
        assert!(bob.join_waiting(QUIET).await.unwrap_err().is_temporary());
        bob.transport.faults().far = Far::default();
        assert_eq!(bob.join_waiting(QUIET).await.unwrap(), far);
    });
}

#[test]
fn a_member_with_a_new_leaf_keeps_its_changes_until_the_welcome_can_be_read() {
    simulate(async |service| {
        let members = [service.client("ann"), service.open("bob", 0, impatient())];
        let (group, [ann, bob]) = (&gather(&members, NewGroup::default()).await, &members);
        bob.transport.faults().is_offline = true;
        bob.rename(group, "Harbour").await.unwrap_err();
        bob.transport.faults().is_offline = false;
        ann.commit(group, Change::new().remove(id("bob")).invite(id("bob"))).await.unwrap();

        // The group's region goes away between the commit and its Welcome.
        bob.transport.faults().far =
            Far { heads: vec![group.to_bytes()], hides_welcomes: true, ..Far::default() };
        assert!(bob.sync(group).await.unwrap_err().is_temporary());
        bob.transport.faults().far = Far::default();
        bob.resume(group).await.unwrap();
        bob.flush(group).await.unwrap();
        ann.sync(group).await.unwrap();
        assert_eq!(ann.shared_name(group).unwrap().as_deref(), Some("Harbour"));
    });
}

#[test]
fn far_groups_neither_delay_nor_reconnect_the_others() {
    simulate(async |service| {
        let (members, first) = group_of(service, &["ann", "bob"]).await;
        let [ann, bob] = &members[..] else { unreachable!() };
        let mut groups = BTreeSet::from([first]);
        while groups.len() < 6 {
            groups.insert(gather(&members, NewGroup::default()).await);
        }
        // It is the last to have its turn.
        let near = groups.pop_last().unwrap();
        bob.transport.faults().far.logs = groups.iter().map(GroupId::to_bytes).collect();
        let app = app(bob);
        ann.send(&near, "before the start").await.unwrap();
        soon(app.sync()).await.unwrap();
        assert_eq!(texts(bob, &near).len(), 1);

        bob.transport.faults().change_delay = Duration::from_secs(3);
        bob.transport.listens.store(0, Relaxed);
        let _running = bob.start();
        for count in 2..12 {
            sleep(Duration::from_millis(700)).await;
            ann.send(&near, "hello").await.unwrap();
            let read = until("bob has it", || texts(bob, &near).len() == count);
            timeout(Duration::from_millis(300), read).await.expect("no change of the stream is waited for");
        }
        let far = groups.first().unwrap();
        ann.send(far, "after the heal").await.unwrap();
        bob.transport.faults().far = Far::default();
        soon(until("the far group is read", || !texts(bob, far).is_empty())).await;
        assert_eq!(bob.transport.listens.load(Relaxed), 1);
    });
}

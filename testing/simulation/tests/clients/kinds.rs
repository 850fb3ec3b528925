//! What `mls_client::app` promises for every kind of group, and the outbox and removals of DiMLS groups.

use std::{path::Path, sync::Arc, time::Duration};

use mls_client::{
    Client, DEFAULT_CIPHERSUITE, Identity, Options, Security, Store,
    app::{
        App, Delivery, ErrorReason, EventKind, Events, Group, GroupKind, GroupStatus, NewGroup, Page, Post,
        Settings,
    },
    dimls::{Policy, Session, remote::Remote},
};
use simulation::{
    wire::{CLIENTS, Way},
    world::gateway_party,
};
use tokio::time::sleep;

use crate::{
    branches::story::at_three_sites,
    support::{Service, id, simulate, until},
};

const KINDS: [GroupKind; 3] = [GroupKind::Mls, GroupKind::Demls, GroupKind::Dimls];

async fn open(service: &Service, mut store: Store, name: &str, site: usize) -> App {
    if Identity::load(&store).unwrap().is_none() {
        Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    }
    let (ground, transport) =
        (service.world.ground(), Arc::new(service.transport(name, site).gateway().clone()));
    let remote = Remote::over(
        Arc::clone(ground.caller.network()),
        &ground.gateways[site],
        &id(name),
        &Security::default(),
    );
    let client = Client::new(store, transport, Options::default(), service.rng.fork()).unwrap();
    let app = App::new(client, remote.unwrap(), Settings::default()).unwrap();
    app.start().await.unwrap();
    app
}

/// The first person is alone at the first gateway, if there are several.
async fn people<const N: usize>(service: &Service, names: [&str; N]) -> [App; N] {
    let mut apps = Vec::new();
    for name in names {
        let site = apps.len().min(1).min(service.world.common().gateways as usize - 1);
        apps.push(open(service, Store::in_memory().unwrap(), name, site).await);
    }
    apps.try_into().unwrap()
}

async fn create(creator: &App, kind: GroupKind, others: &[App]) -> Group {
    let members = others.iter().map(App::id).collect();
    creator.create(NewGroup { kind, members, ..NewGroup::default() }).await.unwrap()
}

async fn join(app: &App, group: &Group) -> Group {
    let own = app.handle(group.id().clone());
    while own.state().is_err() {
        app.join_dimls().await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    own
}

/// A group in which everybody can read everybody.
async fn gather<const N: usize>(apps: &[App; N], kind: GroupKind) -> [Group; N] {
    let (first, mut groups) = (create(&apps[0], kind, &apps[1..]).await, Vec::new());
    for app in apps {
        groups.push(join(app, &first).await);
    }
    until("all are members", || groups.iter().all(|group| members(group).len() == N)).await;
    sleep(Duration::from_secs(2)).await;
    groups.try_into().unwrap()
}

fn members(group: &Group) -> Vec<String> {
    group.state().unwrap().members
}

fn texts(group: &Group) -> Vec<String> {
    let items = group.timeline(&Page::default()).unwrap().items;
    items.into_iter().map(|item| if item.is_deleted { "(deleted)".into() } else { item.text }).collect()
}

fn delivery(group: &Group, id: &str) -> Delivery {
    group.item(id).unwrap().unwrap().delivery
}

fn drain(events: &mut Events) -> Vec<EventKind> {
    std::iter::from_fn(|| events.try_next()).map(|event| event.kind).collect()
}

/// The first gateway cannot be reached by its clients for the time of `meanwhile`.
async fn offline<T>(service: &Service, meanwhile: impl Future<Output = T>) -> T {
    let (wire, gateway) = (service.world.wire(), gateway_party(1));
    wire.cut(CLIENTS, gateway);
    wire.break_off(CLIENTS, gateway);
    sleep(Duration::from_secs(1)).await;
    let result = meanwhile.await;
    // The gateways exchange what has happened.
    sleep(Duration::from_secs(5)).await;
    wire.mend_all();
    result
}

#[test]
fn posts_edits_and_a_full_event_queue_work_alike_in_every_kind_of_group() {
    simulate(async |service| {
        let apps = people(service, ["ann", "bob"]).await;
        for kind in KINDS {
            let [ann, bob] = &gather(&apps, kind).await;
            let (mut events, mut all) = (apps[1].events_with_limit(50), apps[1].events());
            let post = ann.post("at noon").await.unwrap();
            assert_eq!(delivery(ann, &post), Delivery::Sending, "{kind:?}");
            ann.edit(&post, "at one").await.unwrap();
            ann.flush().await.unwrap();
            assert_eq!((delivery(ann, &post), ann.waiting().unwrap()), (Delivery::Sent, Vec::new()));
            until("bob has the edit", || texts(bob) == ["at one"]).await;
            let mut heard = drain(&mut events);
            heard.retain(|event| matches!(event, EventKind::Message { .. } | EventKind::ItemChanged { .. }));
            assert!(
                matches!(&heard[..], [EventKind::Message { message, .. }, EventKind::ItemChanged { id }]
                    if message.message_id.as_ref() == Some(&post) && *id == post),
                "{kind:?}: {heard:?}"
            );

            drain(&mut all);
            let posts = Vec::from_iter((0..70).map(|number| number.to_string()));
            for text in &posts {
                ann.post(text).await.unwrap();
            }
            until("bob has everything", || texts(bob).last() == posts.last()).await;
            let [full, all] = [&mut events, &mut all].map(|events| {
                let describe = |event| match event {
                    EventKind::Lagged { events } => Some(format!("{events} dropped")),
                    EventKind::Message { message, .. } => Some(message.text),
                    _ => None,
                };
                Vec::from_iter(drain(events).into_iter().filter_map(describe))
            });
            assert_eq!((&full[0][..], &full[1..]), ("20 dropped", &posts[20..]), "{kind:?}");
            assert_eq!(all, posts, "{kind:?}");
        }
    });
}

#[test]
fn a_message_that_is_written_offline_is_sending_and_can_be_taken_back_in_every_kind_of_group() {
    at_three_sites(async |service| {
        let apps = people(service, ["ann", "bob"]).await;
        for kind in KINDS {
            let [ann, bob] = &gather(&apps, kind).await;
            let kept = offline(service, async {
                let (regretted, kept) = (ann.post("I quit").await.unwrap(), ann.post("kept").await.unwrap());
                ann.post(Post { expires_in: Some(Duration::from_secs(2)), ..Post::from("brief") })
                    .await
                    .unwrap();
                let (cancelled, _) = (ann.queue("cancelled".into(), false), ann.queue("plain".into(), false));
                sleep(Duration::from_secs(10)).await;
                ann.delete_message(&regretted).await.unwrap();
                assert!(ann.cancel(cancelled.unwrap()).unwrap());
                let waiting = ann.waiting().unwrap().into_iter().map(|queued| queued.text);
                assert_eq!(Vec::from_iter(waiting), ["kept", "plain"], "{kind:?}");
                assert_eq!(delivery(ann, &kept), Delivery::Sending);
                assert!(ann.flush().await.unwrap_err().is_temporary);
                kept
            })
            .await;
            until("both have the rest", || {
                [ann, bob].map(texts) == [["kept", "plain"]; 2] && delivery(ann, &kept) == Delivery::Sent
            })
            .await;
        }
    });
}

#[test]
fn a_queued_dimls_message_survives_a_restart_and_goes_before_a_later_plain_one() {
    simulate(async |service| {
        let ann = open(service, Store::open(Path::new("ann")).unwrap(), "ann", 0).await;
        let apps = [ann, open(service, Store::in_memory().unwrap(), "bob", 0).await];
        let ([group, bob], [ann, _bob]) = (gather(&apps, GroupKind::Dimls).await, apps);
        for text in ["one", "two", "three"] {
            group.post(text).await.unwrap();
        }
        ann.stop().await;
        drop((ann, group));
        let group =
            open(service, Store::open(Path::new("ann")).unwrap(), "ann", 0).await.handle(bob.id().clone());
        assert_eq!(group.waiting().unwrap().len(), 3);
        group.send("four").await.unwrap();
        assert_eq!(group.waiting().unwrap(), []);
        until("both have all", || [&group, &bob].map(texts) == [["one", "two", "three", "four"]; 2]).await;
    });
}

#[test]
fn a_dimls_member_who_is_removed_offline_gets_the_earlier_deletions_and_nothing_else() {
    at_three_sites(async |service| {
        let apps = people(service, ["ann", "bob", "eve;device=1", "eve;device=2"]).await;
        let [ann, bob, eve, eves_other] = &gather(&apps, GroupKind::Dimls).await;
        let (salary, mut events) = (ann.post("salary").await.unwrap(), apps[0].events());
        until("eve has it", || texts(eve) == ["salary"]).await;
        assert_eq!(ann.remove(&["ann"]).await.unwrap_err().reason, ErrorReason::CannotRemoveSelf);
        offline(service, async {
            ann.post("before").await.unwrap();
            ann.delete_message(&salary).await.unwrap();
            ann.remove(&["eve"]).await.unwrap();
            assert_eq!(members(ann), ["ann", "bob"]);
            ann.post("after").await.unwrap();
            eve.post("too late").await.unwrap();
            eve.flush().await.unwrap();
        })
        .await;
        until("bob knows", || members(bob) == ["ann", "bob"]).await;
        bob.post("without eve").await.unwrap();
        until("ann has it", || texts(ann).len() >= 4 && texts(bob).len() == 5).await;
        sleep(Duration::from_secs(5)).await;
        let mut of_ann = texts(ann);
        of_ann.sort();
        assert_eq!(of_ann, ["(deleted)", "after", "before", "without eve"]);
        for group in [eve, eves_other] {
            assert_eq!(texts(group), ["(deleted)", "too late"]);
            assert_eq!(group.state().unwrap().status, GroupStatus::Removed);
            assert_eq!(group.post("hello?").await.unwrap_err().reason, ErrorReason::NotAMember);
        }
        let events = drain(&mut events);
        assert_eq!(events.iter().filter(|event| matches!(event, EventKind::MemberRemoved { .. })).count(), 2);
        assert!(!events.iter().any(|event| matches!(event, EventKind::Problem { .. })), "{events:?}");
    });
}

#[test]
fn a_dimls_removal_reaches_members_who_never_shared_a_send_group_with_the_removed_one() {
    simulate(async |service| {
        let apps = people(service, ["ann", "bob", "late", "eve"]).await;
        let ann = create(&apps[0], GroupKind::Dimls, &apps[1..]).await;
        let bob = join(&apps[1], &ann).await;
        until("bob is in", || members(&ann).len() == 2).await;
        ann.remove(&["eve"]).await.unwrap();
        ann.flush().await.unwrap();
        let (eve, late) = (join(&apps[3], &ann).await, join(&apps[2], &ann).await);
        sleep(Duration::from_secs(5)).await;
        for group in [&ann, &bob, &late] {
            assert_eq!(members(group), ["ann", "bob", "late"]);
            group.post("secret").await.unwrap();
        }
        // It fails if a member has added and then removed her.
        _ = eve.post("intruding").await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!([&ann, &bob, &late].map(texts), [["secret"; 3]; 3]);
        assert!(!texts(&eve).contains(&"secret".into()));
    });
}

#[test]
fn a_dimls_message_that_can_never_be_sent_fails_visibly() {
    at_three_sites(async |service| {
        let apps = people(service, ["eve", "ann", "bob"]).await;
        let [eve, ann, bob] = &gather(&apps, GroupKind::Dimls).await;
        let post = offline(service, async {
            ann.remove(&["eve"]).await.unwrap();
            eve.post("unaware").await.unwrap()
        })
        .await;
        until("eve knows", || eve.state().unwrap().status == GroupStatus::Removed).await;
        assert_eq!((eve.waiting().unwrap(), eve.state().unwrap().outbox), (Vec::new(), 0));
        assert_eq!(eve.item(&post).unwrap().unwrap().failure.unwrap().reason, ErrorReason::NotAMember);
        assert!(bob.item(&post).unwrap().is_none());

        // The same name with another key.
        let other = open(service, Store::in_memory().unwrap(), "bob", 1).await;
        let setup = other.dgroups().remote().list().await.unwrap().remove(0);
        Session::create(
            other.client().clone(),
            other.client().identity().unwrap(),
            &setup,
            Policy::default(),
            0,
        )
        .unwrap();
        let other =
            App::new(other.client().clone(), other.dgroups().remote().clone(), Settings::default()).unwrap();
        let group = other.handle(bob.id().clone());
        let post = group.post("from the new phone").await.unwrap();
        assert_eq!(group.flush().await.unwrap_err().reason, ErrorReason::NotAMember);
        assert_eq!(group.item(&post).unwrap().unwrap().failure.unwrap().reason, ErrorReason::NotAMember);
        assert_eq!(group.post("again").await.unwrap_err().reason, ErrorReason::NotAMember);
    });
}

#[test]
fn a_post_that_is_deleted_after_a_lost_submission_is_never_encrypted_again() {
    at_three_sites(async |service| {
        let [ann, bob, cid, dee] = people(service, ["ann", "bob", "cid", "dee"]).await;
        let apps = [ann, bob, cid];
        for kind in [GroupKind::Mls, GroupKind::Demls] {
            let [ann, bob, _] = &gather(&apps, kind).await;
            // The submission is still on its way when the connection breaks.
            let slow = Way { delay: Duration::from_secs(1), jitter: Duration::ZERO };
            service.world.wire().set_way(CLIENTS, gateway_party(1), Some(slow));
            let post = ann.post("a mistake").await.unwrap();
            until("its submission", || ann.waiting().unwrap()[0].state == "submitted").await;
            offline(service, async {
                ann.delete_message(&post).await.unwrap();
                // Both changes stay queued.
                _ = tokio::time::timeout(Duration::from_secs(1), ann.remove(&["cid"])).await;
                _ = tokio::time::timeout(Duration::from_secs(1), ann.invite(&["dee"])).await;
                for _ in 0..10 {
                    bob.update().await.unwrap();
                }
            })
            .await;
            let dee = join(&dee, ann).await;
            ann.post("welcome").await.unwrap();
            for group in [ann, bob, &dee] {
                until("the next post", || texts(group).contains(&"welcome".into())).await;
                assert_eq!(texts(group), ["welcome"], "{kind:?}");
            }
        }
    });
}

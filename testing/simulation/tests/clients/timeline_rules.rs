//! One scripted history for each rule of the timeline that involves somebody who has left, is removed or is new.

use std::{sync::Arc, time::Duration};

use mls_client::{
    Change, Client, DEFAULT_CIPHERSUITE, Identity, KeyPolicy, Options, Role, Security, Status, Store,
    Transport,
    app::{
        Anchor, App, Delivery, ErrorReason, Group, GroupKind, GroupStatus, Invitations, NewGroup, Post,
        Search, Settings, TimelineChangeKind, TimelineQuery,
    },
    dimls::remote::Remote,
};
use tokio::time::sleep;

use crate::{
    branches::story::{at_three_sites, heal, story},
    support::{QUIET, Service, id, simulate, until},
    timeline_model::WrongClock,
    timelines::{exchange, handles, is_in_file, items, running, texts},
};

pub(crate) const KINDS: [GroupKind; 2] = [GroupKind::Mls, GroupKind::Demls];

/// An app that does nothing in the background, so that a test decides when it reads and sends.
pub(crate) async fn idle(service: &Service, name: &str, invitations: Invitations) -> App {
    let transport = Arc::new(service.transport(name, 0).gateway().clone());
    let app = new_app(service, name, invitations, transport, 0);
    app.client().publish_key_packages().await.unwrap();
    app
}

async fn ann_and_bob(service: &Service) -> (App, App) {
    (idle(service, "ann", Invitations::Accept).await, idle(service, "bob", Invitations::Accept).await)
}

pub(crate) fn new_app(
    service: &Service,
    name: &str,
    invitations: Invitations,
    transport: Arc<dyn Transport>,
    clock_ahead_ms: i64,
) -> App {
    let mut store = Store::in_memory().unwrap();
    Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    let (rng, clock) = (service.rng.fork(), Arc::new(WrongClock(clock_ahead_ms)));
    let client =
        Client::with_key_policy(store, transport, Options::default(), rng, KeyPolicy::default(), clock)
            .unwrap();
    let mut settings = Settings::default();
    settings.invitations = invitations;
    App::new(client, Remote::new("http://127.0.0.1:1", &id(name), &Security::default()).unwrap(), settings)
        .unwrap()
}

/// The handles of both in a new group.
async fn pair(ann: &App, bob: &App, kind: GroupKind) -> (Group, Group) {
    let group =
        ann.create(NewGroup { kind, members: vec![bob.person()], ..NewGroup::default() }).await.unwrap();
    bob.sync().await.unwrap();
    (group.clone(), bob.handle(group.id().clone()))
}

pub(crate) async fn say(group: &Group, text: &str) -> String {
    let id = group.post(text).await.unwrap();
    group.flush().await.unwrap();
    id
}

fn failure(group: &Group, id: &str) -> Option<ErrorReason> {
    group.item(id).unwrap().unwrap().failure.map(|failure| failure.reason)
}

#[test]
fn what_a_banned_member_does_on_a_branch_is_undone_and_fails_for_that_member() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob", "eve"]).await;
        let [ann, bob, eve] = &handles(&members, &id)[..] else { panic!() };
        ann.set_role("bob", Role::Member).await.unwrap();
        let (promise, insult) = (eve.post("I owe Ann").await.unwrap(), eve.post("an insult").await.unwrap());
        exchange(&members, &id).await;

        service.split(&[0, 1, 1], Some(0)).await;
        ann.set_role("eve", Role::Banned).await.unwrap();
        eve.edit(&promise, "Ann owes me").await.unwrap();
        eve.delete_message(&insult).await.unwrap();
        let late = eve.post("still here").await.unwrap();
        exchange(&members[1..], &id).await;
        assert_eq!(texts(bob), ["Ann owes me", "(deleted)", "still here"]);

        heal(service, &id, &members).await;
        assert_eq!([texts(ann), texts(bob)], [["I owe Ann", "an insult"]; 2]);
        assert_eq!(texts(eve), ["I owe Ann", "an insult", "still here"]);
        assert_eq!([&promise, &insult, &late].map(|id| failure(eve, id)), [Some(ErrorReason::NotAMember); 3]);
        assert_eq!(bob.search(&Search::new("still")).unwrap().hits, []);
        sleep(Duration::from_secs(1)).await;
        assert!(!is_in_file("bob", "Ann owes me"));
    });
}

#[test]
fn what_was_queued_at_a_removal_fails_and_is_sent_only_when_the_user_retries_it() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        for kind in KINDS {
            let (anns, bobs) = pair(&ann, &bob, kind).await;
            let typo = say(&bobs, "a tpyo").await;
            let (kept, dropped) = (bobs.post("kept").await.unwrap(), bobs.post("dropped").await.unwrap());
            bobs.edit(&typo, "a typo").await.unwrap();
            anns.remove(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
            assert_eq!(texts(&bobs), ["a tpyo", "kept", "dropped"]);
            assert_eq!([&typo, &kept].map(|id| failure(&bobs, id)), [Some(ErrorReason::NotAMember); 2]);
            assert_eq!(bobs.item(&kept).unwrap().unwrap().delivery, Delivery::Sending);
            assert_eq!(bobs.retry(&kept).await.unwrap_err().reason, ErrorReason::NotAMember);

            anns.invite(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
            say(&bobs, "back").await;
            bobs.discard(&dropped).unwrap();
            for id in [&kept, &typo] {
                bobs.retry(id).await.unwrap();
            }
            bobs.flush().await.unwrap();
            anns.sync().await.unwrap();
            assert_eq!([texts(&anns), texts(&bobs)], [["a typo", "back", "kept"]; 2]);
            assert!(items(&bobs).iter().all(|item| item.failure.is_none()));
        }
    });
}

#[test]
fn a_deletion_reaches_the_member_who_is_removed_after_it_and_a_post_does_not() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        for kind in KINDS {
            let (anns, bobs) = pair(&ann, &bob, kind).await;
            let salary = say(&anns, "a salary").await;
            anns.post("not for Bob").await.unwrap();
            anns.delete_message(&salary).await.unwrap();
            anns.remove(&["bob"]).await.unwrap();
            anns.flush().await.unwrap();
            bob.sync().await.unwrap();
            assert_eq!(
                (bobs.state().unwrap().status, texts(&bobs)),
                (GroupStatus::Removed, vec!["(deleted)".into()])
            );
        }
    });
}

#[test]
fn declining_a_second_invitation_keeps_the_first_history() {
    simulate(async |service| {
        let (ann, bob) =
            (idle(service, "ann", Invitations::Accept).await, idle(service, "bob", Invitations::Ask).await);
        for kind in KINDS {
            let (anns, bobs) = pair(&ann, &bob, kind).await;
            bobs.accept().unwrap();
            let old = say(&anns, "odl").await;
            // What comes with an invitation that is withdrawn and repeated is no history either.
            for text in ["new", "newer"] {
                anns.remove(&["bob"]).await.unwrap();
                bob.sync().await.unwrap();
                anns.invite(&["bob"]).await.unwrap();
                anns.edit(&old, "old").await.unwrap();
                say(&anns, text).await;
                bob.sync().await.unwrap();
            }
            assert_eq!(texts(&bobs), ["old", "new", "newer"]);
            let hits = ["old", "new"].map(|text| bobs.search(&Search::new(text)).unwrap().hits.len());
            assert_eq!(hits, [1, 0]);
            let phone =
                new_app(service, "bob;device=phone", Invitations::Ask, service.transport("bob", 0), 0);
            let archive = bob.export_history(&[7; 32], Some(std::slice::from_ref(&bobs))).unwrap();
            phone.import_history(&archive, &[7; 32]).unwrap();
            assert_eq!(texts(&phone.handle(bobs.id().clone())), ["old"]);
            anns.remove(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
            let withdrawn = bob.conversations_of(std::slice::from_ref(&bobs)).unwrap().remove(0);
            assert_eq!((withdrawn.last_message, withdrawn.unread), (None, 1), "only the old message counts");
            anns.invite(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
            bobs.decline().await.unwrap();
            assert_eq!(texts(&bobs), ["old"]);
            assert!(
                bob.conversations().unwrap().iter().any(|listed| listed.group_id == bobs.id().to_string())
            );
        }
    });
}

#[test]
fn a_direct_message_reaches_both_people_or_fails_and_a_deletion_follows_into_the_next_group() {
    simulate(async |service| {
        for (kind, names) in KINDS.into_iter().zip([["ann", "bob"], ["cy", "dan"]]) {
            let (ann, bob) = (
                idle(service, names[0], Invitations::Accept).await,
                idle(service, names[1], Invitations::Accept).await,
            );
            let anns = ann.direct(names[1], kind).await.unwrap();
            let code = say(&anns, "the door code").await;
            bob.sync().await.unwrap();
            let bobs = bob.handle(anns.id().clone());
            bobs.leave().await.unwrap();
            let unsent = anns.post("are you there?").await.unwrap();
            let reply =
                Post { reply_to: Some(unsent.clone()), thread: Some(unsent.clone()), ..Post::from("well?") };
            let replies = [anns.post(reply.clone()).await.unwrap(), anns.post(reply).await.unwrap()];
            anns.flush().await.unwrap();
            assert_eq!(failure(&anns, &unsent), Some(ErrorReason::NotAMember));
            assert_eq!(anns.post("hello?").await.unwrap_err().reason, ErrorReason::NotAMember);

            ann.direct(names[1], kind).await.unwrap();
            for id in [&replies[0], &unsent, &replies[1]] {
                anns.retry(id).await.unwrap();
            }
            anns.delete_message(&code).await.unwrap();
            anns.flush().await.unwrap();
            bob.sync().await.unwrap();
            assert_eq!([texts(&anns), texts(&bobs)], [["(deleted)", "well?", "are you there?", "well?"]; 2]);
            let [_, first, root, second] = &items(&bobs)[..] else { panic!() };
            assert_eq!([&first.reply_to, &second.reply_to], [&Some(root.id.clone()); 2]);
            assert_eq!((root.thread_replies, anns.item(&unsent).unwrap().unwrap().id), (2, root.id.clone()));
            anns.post(Post { thread: Some(unsent), ..Post::from("by the former id") }).await.unwrap();
            assert_eq!(anns.item(&root.id).unwrap().unwrap().thread_replies, 3);
        }
    });
}

#[test]
fn a_timeline_has_who_joined_left_or_was_removed_and_new_names_on_request() {
    use TimelineChangeKind::{Joined, Left, Removed, Renamed};
    simulate(async |service| {
        let mut apps = Vec::new();
        for name in ["ann", "bob", "cy", "dan"] {
            apps.push(idle(service, name, Invitations::Accept).await);
        }
        for kind in KINDS {
            let (anns, bobs) = pair(&apps[0], &apps[1], kind).await;
            anns.invite(&["cy", "dan"]).await.unwrap();
            say(&anns, "welcome").await;
            anns.rename("Harbour").await.unwrap();
            apps[2].sync().await.unwrap();
            apps[2].handle(anns.id().clone()).leave().await.unwrap();
            say(&anns, "goodbye").await;
            anns.remove(&["dan"]).await.unwrap();
            let mut query = TimelineQuery::default();
            query.with_changes = true;
            for group in [&anns, &bobs] {
                group.sync().await.unwrap();
                let items = group.load(&query).unwrap().items;
                let shown = Vec::from_iter(items.iter().map(|item| match &item.change {
                    Some(change) => (&item.person[..], Some(change.kind), &change.subject[..]),
                    None => (&item.person[..], None, &item.text[..]),
                }));
                let expected = [
                    ("ann", Some(Joined), "bob"),
                    ("ann", Some(Joined), "cy"),
                    ("ann", Some(Joined), "dan"),
                    ("ann", None, "welcome"),
                    ("ann", Some(Renamed), "Harbour"),
                    ("cy", Some(Left), "cy"),
                    ("ann", None, "goodbye"),
                    ("ann", Some(Removed), "dan"),
                ];
                assert_eq!(shown, expected, "{kind:?}");
                assert_eq!(texts(group), ["welcome", "goodbye"]);
            }
            let newcomer = idle(service, &format!("eve{kind:?}"), Invitations::Accept).await;
            bobs.invite(&[&newcomer.person()]).await.unwrap();
            bobs.flush().await.unwrap();
            newcomer.sync().await.unwrap();
            let group = newcomer.handle(anns.id().clone());
            let changes = group.load(&query).unwrap().items.into_iter().filter_map(|item| item.change);
            assert_eq!(Vec::from_iter(changes.map(|change| change.kind)), [Joined]);
            assert_eq!(group.state().unwrap().name.as_deref(), Some("Harbour"));
        }
    });
}

#[test]
fn a_new_device_finds_the_names_of_its_groups_in_the_account_with_nobody_online() {
    simulate(async |service| {
        let laptop = running(service, "ann;device=1", 0).await;
        laptop.set_account_key(&[7; 32]).unwrap();
        let group =
            laptop.create(NewGroup { name: Some("Design".into()), ..NewGroup::default() }).await.unwrap();
        group.flush().await.unwrap();
        // A name is shared once it has been read in the log.
        group.sync().await.unwrap();
        laptop.stop().await;

        let phone = running(service, "ann;device=2", 0).await;
        phone.set_account_key(&[7; 32]).unwrap();
        let names = || Vec::from_iter(phone.conversations().unwrap().into_iter().map(|listed| listed.name));
        until("the phone has the name", || names() == [Some("Design".into())]).await;
    });
}

#[test]
fn notifications_have_only_what_is_still_there_and_unread_and_each_message_once() {
    simulate(async |service| {
        let ann = idle(service, "ann", Invitations::Accept).await;
        let (laptop, phone) = (
            idle(service, "bob;device=1", Invitations::Accept).await,
            idle(service, "bob;device=2", Invitations::Accept).await,
        );
        let (anns, laptops) = pair(&ann, &laptop, GroupKind::Mls).await;
        say(&anns, "read elsewhere").await;
        laptops.sync().await.unwrap();
        laptops.mark_read(None).unwrap();
        laptops.flush().await.unwrap();
        let (deleted, edited) = (say(&anns, "deleted").await, say(&anns, "at noon").await);
        anns.delete_message(&deleted).await.unwrap();
        anns.edit(&edited, "at one").await.unwrap();
        say(&anns, "sorry").await;

        phone.sync().await.unwrap();
        let notified =
            || Vec::from_iter(phone.take_notifications().unwrap().into_iter().map(|found| found.item.text));
        assert_eq!(notified(), ["at one", "sorry"]);
        assert!(notified().is_empty());
    });
}

#[test]
fn a_device_with_a_fast_clock_that_starts_offline_keeps_a_message_that_has_not_expired() {
    simulate(async |service| {
        let (ann, line) = (idle(service, "ann", Invitations::Accept).await, service.transport("bob", 0));
        let bob = new_app(service, "bob", Invitations::Accept, line.clone(), 3_600_000);
        bob.client().publish_key_packages().await.unwrap();
        let (anns, bobs) = pair(&ann, &bob, GroupKind::Mls).await;
        anns.post(Post { expires_in: Some(Duration::from_secs(1800)), ..Post::from("the door code") })
            .await
            .unwrap();
        say(&anns, "got it?").await;
        line.faults().is_offline = true;
        _ = bob.start().await;
        sleep(Duration::from_secs(2)).await;
        line.faults().is_offline = false;
        until("both are shown", || texts(&bobs) == ["the door code", "got it?"]).await;
    });
}

#[test]
fn a_stranger_who_withdraws_direct_conversations_is_never_listed() {
    simulate(async |service| {
        let (mal, bob) =
            (idle(service, "mal", Invitations::Accept).await, idle(service, "bob", Invitations::Ask).await);
        for _ in 0..2 {
            let chat = mal.direct("bob", GroupKind::Mls).await.unwrap();
            say(&chat, "spam").await;
            bob.sync().await.unwrap();
            chat.remove(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
            assert_eq!(bob.conversations().unwrap(), []);
        }
    });
}

#[test]
fn a_newcomer_who_was_offline_has_the_item_for_a_first_name_that_was_given_after_the_invitation() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        let anns = ann.create(NewGroup { members: vec![bob.person()], ..NewGroup::default() }).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        anns.rename("Harbour").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        bob.sync().await.unwrap();
        let mut query = TimelineQuery::default();
        query.with_changes = true;
        let last = bob.handle(anns.id().clone()).load(&query).unwrap().items.pop().unwrap();
        assert_eq!(last.change.unwrap().kind, TimelineChangeKind::Renamed);
    });
}

#[test]
fn a_member_who_leaves_and_is_invited_again_on_one_branch_writes_and_stays() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["cy", "dan", "ann", "bob"]).await;
        let [cy, _, ann, bob] = &members[..] else { panic!() };
        let invitation =
            Change::new().invite_with(bob.id().clone(), ann.claim_key_package(bob.id()).await.unwrap());
        service.history.lock().early_welcomes = Some(Default::default());
        service.split(&[0, 0, 1], Some(0)).await;
        bob.leave(&id).await.unwrap();
        ann.sync(&id).await.unwrap();
        ann.update(&id).await.unwrap();
        ann.commit(&id, invitation).await.unwrap();
        // He joins, and cannot replace his KeyPackage without a quorum.
        assert!(bob.join_waiting(QUIET).await.unwrap_err().is_temporary());
        assert!(!bob.is_confirmed(&id).unwrap());
        bob.send(&id, "back").await.unwrap();
        heal(service, &id, &members).await;
        assert!(cy.messages(&id, 0, 9).unwrap().iter().any(|message| message.body == b"back"));
        assert_eq!(bob.group(&id).unwrap().status, Status::Active);
        service.check(&id, &members);
    });
}

#[test]
fn a_device_that_was_offline_while_it_was_removed_twice_learns_that_it_is_out() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        for kind in KINDS {
            let (anns, bobs) = pair(&ann, &bob, kind).await;
            let queued = bobs.post("anybody there?").await.unwrap();
            anns.remove(&["bob"]).await.unwrap();
            anns.invite(&["bob"]).await.unwrap();
            anns.remove(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
            assert_eq!(bobs.state().unwrap().status, GroupStatus::Removed);
            assert_eq!(failure(&bobs, &queued), Some(ErrorReason::NotAMember));
        }
    });
}

#[test]
fn a_reply_names_a_plain_message_only_by_the_id_that_all_members_know() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        for kind in KINDS {
            let (anns, bobs) = pair(&ann, &bob, kind).await;
            anns.queue("a plan".into(), false).unwrap();
            let temporary = Some(items(&anns).pop().unwrap().id);
            let reply = Post { reply_to: temporary.clone(), ..Post::from("this") };
            let in_thread = Post { thread: temporary, ..Post::from("that") };
            for post in [&reply, &in_thread] {
                assert_eq!(anns.post(post.clone()).await.unwrap_err().reason, ErrorReason::UnknownMessage);
            }
            anns.flush().await.unwrap();
            let reply = anns.post(reply).await.unwrap();
            anns.post(in_thread).await.unwrap();
            for group in [&anns, &bobs, &anns] {
                group.flush().await.unwrap();
                group.sync().await.unwrap();
            }
            assert_eq!(bobs.item(&reply).unwrap().unwrap().quote.unwrap().text, "a plan");
            assert_eq!(items(&bobs)[0].thread_replies, 1);
        }
    });
}

#[test]
fn members_who_rename_and_write_at_once_have_the_same_items() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        for kind in KINDS {
            let (anns, bobs) = pair(&ann, &bob, kind).await;
            let (renamed, _) = tokio::join!(anns.rename("one"), say(&bobs, "hello"));
            renamed.unwrap();
            tokio::try_join!(bobs.rename("two"), anns.rename("three")).unwrap();
            for group in [&anns, &bobs, &anns] {
                group.flush().await.unwrap();
                group.sync().await.unwrap();
            }
            let mut query = TimelineQuery::default();
            query.with_changes = true;
            let [hers, his] = [&anns, &bobs].map(|group| {
                Vec::from_iter(
                    group.load(&query).unwrap().items.into_iter().map(|item| (item.text, item.change)),
                )
            });
            assert_eq!(hers, his);
        }
    });
}

#[test]
fn a_failed_edit_goes_with_its_deleted_message() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        let (anns, bobs) = pair(&ann, &bob, GroupKind::Mls).await;
        anns.set_role("ann", Role::Admin).await.unwrap();
        let id = say(&bobs, "the code is 1111").await;
        bobs.edit(&id, "the code is 4711").await.unwrap();
        ann.sync().await.unwrap();
        anns.delete_message(&id).await.unwrap();
        anns.remove(&["bob"]).await.unwrap();
        bob.sync().await.unwrap();
        assert_eq!((texts(&bobs), failure(&bobs, &id)), (vec!["(deleted)".into()], None));
    });
}

#[test]
fn cancelling_a_post_cancels_its_edits_and_reactions() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        let (group, _) = pair(&ann, &bob, GroupKind::Mls).await;
        let id = group.post("draft").await.unwrap();
        group.edit(&id, "secret").await.unwrap();
        group.react(&id, "👍").await.unwrap();
        assert!(group.cancel(group.waiting().unwrap()[0].id).unwrap());
        assert!(group.waiting().unwrap().is_empty());
    });
}

#[test]
fn a_decline_that_returns_late_erases_nothing_of_the_next_membership() {
    simulate(async |service| {
        let ann = idle(service, "ann", Invitations::Accept).await;
        let transport = service.transport("bob", 0);
        let bob = new_app(service, "bob", Invitations::Ask, transport.clone(), 0);
        bob.client().publish_key_packages().await.unwrap();
        let (hers, his) = pair(&ann, &bob, GroupKind::Mls).await;
        transport.faults().is_offline = true;
        let mut declining = Box::pin(his.decline());
        assert!(futures::poll!(&mut declining).is_pending());

        hers.remove(&["bob"]).await.unwrap();
        hers.invite(&["bob"]).await.unwrap();
        say(&hers, "welcome").await;
        transport.faults().is_offline = false;
        bob.sync().await.unwrap();
        his.accept().unwrap();
        declining.await.unwrap();
        assert_eq!(texts(&his), ["welcome"]);
    });
}

#[test]
fn an_archive_has_an_edited_reply_as_deleted_while_its_deletion_is_queued() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        let (group, _) = pair(&ann, &bob, GroupKind::Mls).await;
        let root = say(&group, "root").await;
        let reply = group.post(Post { thread: Some(root.clone()), ..Post::from("reply") }).await.unwrap();
        group.edit(&reply, "edited").await.unwrap();
        group.flush().await.unwrap();
        group.delete_message(&reply).await.unwrap();
        let phone = new_app(service, "ann;device=phone", Invitations::Ask, service.transport("ann", 0), 0);
        phone.import_history(&ann.export_history(&[7; 32], None).unwrap(), &[7; 32]).unwrap();
        assert_eq!(phone.handle(group.id().clone()).item(&root).unwrap().unwrap().thread_replies, 0);
    });
}

#[test]
fn the_first_unread_message_is_not_one_whose_deletion_is_queued() {
    simulate(async |service| {
        let (ann, bob) = ann_and_bob(service).await;
        let (anns, bobs) = pair(&ann, &bob, GroupKind::Mls).await;
        anns.set_role("ann", Role::Admin).await.unwrap();
        let [spam, next, _] = [say(&bobs, "spam").await, say(&bobs, "next").await, say(&bobs, "last").await];
        ann.sync().await.unwrap();
        anns.delete_message(&spam).await.unwrap();
        let mut query = TimelineQuery::default();
        (query.anchor, query.limit) = (Anchor::FirstUnread, 1);
        assert_eq!(anns.load(&query).unwrap().items[0].id, next);
    });
}

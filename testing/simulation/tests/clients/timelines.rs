//! Timelines and conversations of `mls_client::app`: the same at all members, and safe from dishonest ones.

use std::{collections::BTreeSet, fs, path::Path, sync::Arc, time::Duration};

use mls_client::{
    AnyGroupId, Client, DEFAULT_CIPHERSUITE, GroupId, Identity, MessageId, Options, Role, Security, Store,
    app::{
        App, ConnectionState, ErrorReason, Group, GroupKind, NewGroup, Page, Post, Settings, TimelineItem,
    },
    content::{self, Body, Content, Part},
    dimls::remote::Remote,
};
use tokio::time::sleep;

use crate::{
    branches::story::{at_three_sites, heal, is_fair, story},
    support::{Member, Service, id, simulate, until},
};

pub(crate) fn app(client: Client) -> App {
    // Only DiMLS groups would use it.
    let remote = Remote::new("http://127.0.0.1:1", client.id(), &Security::default()).unwrap();
    App::new(client, remote, Settings::default()).unwrap()
}

pub(crate) fn handles(members: &[Member], group: &GroupId) -> Vec<Group> {
    members.iter().map(|member| app(member.client.clone()).handle(group.into())).collect()
}

/// An app on a transport without faults, which has all calls.
pub(crate) async fn running(service: &Service, name: &str, site: usize) -> App {
    let mut store = Store::open(Path::new(name)).unwrap();
    Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    let transport = Arc::new(service.transport(name, site).gateway().clone());
    let app = app(Client::new(store, transport, Options::default(), service.rng.fork()).unwrap());
    app.start().await.unwrap();
    app
}

/// The whole timeline, read in small pages.
pub(crate) fn items(group: &Group) -> Vec<TimelineItem> {
    let mut all: Vec<TimelineItem> = Vec::new();
    loop {
        let page = group
            .timeline(&Page { before: all.first().map(|item| item.id.clone()), limit: 7, thread: None })
            .unwrap();
        all.splice(..0, page.items);
        if !page.has_older {
            return all;
        }
    }
}

pub(crate) fn texts(group: &Group) -> Vec<String> {
    items(group)
        .into_iter()
        .map(|item| if item.is_deleted { "(deleted)".into() } else { item.text })
        .collect()
}

pub(crate) fn is_in_file(name: &str, text: &str) -> bool {
    let files = fs::read_dir(".")
        .unwrap()
        .map(Result::unwrap)
        .filter(|file| file.file_name().to_string_lossy().starts_with(name));
    let mut contents = files.map(|file| fs::read(file.path()).unwrap());
    // The outbox is JSON with bodies in hex.
    let forms = [text.to_owned(), text.bytes().map(|byte| format!("{byte:02x}")).collect()];
    contents
        .any(|bytes| forms.iter().any(|form| bytes.windows(form.len()).any(|part| part == form.as_bytes())))
}

async fn finish(member: &Member, group: &GroupId) {
    for outcome in [member.flush(group).await, member.sync(group).await.map(drop)] {
        assert!(outcome.as_ref().err().is_none_or(is_fair), "{outcome:?}");
    }
}

pub(crate) async fn exchange(members: &[Member], group: &GroupId) {
    for member in members.iter().chain(members) {
        finish(member, group).await;
    }
}

/// Content as a dishonest member would write it, without the checks of the library.
fn content_of(member: &Member, group: &GroupId, salt: u8, replaces: Option<&str>, part: Part) -> Content {
    let replaces = replaces
        .map(|id| MessageId(std::array::from_fn(|n| u8::from_str_radix(&id[2 * n..][..2], 16).unwrap())));
    Content { replaces, ..Content::new([salt; 16], member.id().as_bytes(), &AnyGroupId::from(group), part) }
}

#[test]
fn a_deletion_counts_only_if_its_sender_is_an_admin_at_its_place_in_the_log() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob", "cy"]).await;
        let [ann, bob, cy] = &handles(&members, &id)[..] else { panic!() };
        ann.set_role("bob", Role::Admin).await.unwrap();
        let (first, second) = (cy.post("first").await.unwrap(), cy.post("second").await.unwrap());
        exchange(&members, &id).await;
        bob.delete_message(&first).await.unwrap();
        exchange(&members, &id).await;

        service.split(&[0, 1, 1], Some(0)).await;
        ann.set_role("bob", Role::Member).await.unwrap();
        bob.delete_message(&second).await.unwrap();
        exchange(&members[1..], &id).await;
        assert_eq!(texts(cy), ["(deleted)", "(deleted)"]);

        heal(service, &id, &members).await;
        for group in [ann, bob, cy] {
            assert_eq!(texts(group), ["(deleted)", "second"]);
        }
    });
}

#[test]
fn a_reply_names_the_newest_sent_version_and_is_shown_as_a_reply_to_the_message() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob"]).await;
        let [ann, bob] = &handles(&members, &id)[..] else { panic!() };
        let post = ann.post("at noon").await.unwrap();
        let reply = |text: &str| Post { reply_to: Some(post.clone()), ..Post::from(text) };
        ann.post(reply("to the first")).await.unwrap();
        for text in ["at one", "at two"] {
            ann.edit(&post, text).await.unwrap();
        }
        exchange(&members, &id).await;
        bob.post(reply("to the third")).await.unwrap();
        exchange(&members, &id).await;
        ann.edit(&post, "at three").await.unwrap();
        ann.post(reply("not to the queued one")).await.unwrap();
        exchange(&members, &id).await;

        let sent = members[1].messages(&id, 0, 100).unwrap();
        let named: Vec<_> = sent
            .iter()
            .filter_map(|sent| Content::decode(&sent.body).ok())
            .filter_map(|content| content.in_reply_to)
            .collect();
        let [first, third, also_third] = named[..] else { panic!("{named:?}") };
        assert!(first.to_string() == post && third == also_third && third != first);
        assert_eq!(bob.item(&third.to_string()).unwrap().unwrap().id, post);

        let quotes = |group| {
            let replies = items(group).into_iter().filter(|item| item.reply_to.as_ref() == Some(&post));
            replies.map(|item| item.quote.map(|quote| quote.text)).collect::<Vec<_>>()
        };
        assert_eq!([quotes(ann), quotes(bob)], [(); 2].map(|()| vec![Some("at three".to_owned()); 3]));
        ann.delete_message(&post).await.unwrap();
        exchange(&members, &id).await;
        assert_eq!([quotes(ann), quotes(bob)], [(); 2].map(|()| vec![None; 3]));
    });
}

#[test]
fn a_member_cannot_edit_delete_or_sign_the_message_of_another() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob", "eve"]).await;
        let (groups, eve) = (handles(&members, &id), &members[2]);
        let post = groups[0].post("meet at noon").await.unwrap();
        exchange(&members, &id).await;
        assert_eq!(groups[2].edit(&post, "no").await.unwrap_err().reason, ErrorReason::PermissionDenied);
        assert_eq!(groups[2].delete_message(&post).await.unwrap_err().reason, ErrorReason::PermissionDenied);

        let (text, nothing) =
            (|| Part::text(Part::RENDER, "meet at night"), || Part::new(Part::RENDER, Body::Null));
        let as_ann = |content| Content { sender_uri: Some(content::sender_uri(b"ann")), ..content };
        for forged in [
            content_of(eve, &id, 1, Some(&post), text()),
            content_of(eve, &id, 2, Some(&post), nothing()),
            as_ann(content_of(eve, &id, 3, Some(&post), text())),
            as_ann(content_of(eve, &id, 4, Some(&post), nothing())),
            as_ann(content_of(eve, &id, 5, None, text())),
            content_of(eve, &GroupId::new("another group").unwrap(), 6, None, text()),
        ] {
            eve.queue_content(&id, &forged, false).unwrap();
        }
        let replayed = content_of(eve, &id, 7, None, Part::text(Part::RENDER, "once"));
        for _ in 0..2 {
            eve.queue_content(&id, &replayed, false).unwrap();
        }
        exchange(&members, &id).await;
        for group in &groups {
            assert_eq!(texts(group), ["meet at noon", "once"]);
        }
    });
}

#[test]
fn expired_and_forgotten_messages_leave_the_file_of_a_running_client() {
    simulate(async |service| {
        let (ann, bob) = (running(service, "ann", 0).await, running(service, "bob", 0).await);
        let group =
            ann.create(NewGroup { members: vec!["bob".into()], ..NewGroup::default() }).await.unwrap();
        let brief = group
            .post(Post { expires_in: Some(Duration::from_secs(30)), ..Post::from("<brief>") })
            .await
            .unwrap();
        group.edit(&brief, "<edited>").await.unwrap();
        group.post("<lasting>").await.unwrap();
        until("bob has both", || is_in_file("bob", "<edited>") && is_in_file("bob", "<lasting>")).await;
        sleep(Duration::from_secs(32)).await;
        for (name, text) in [("ann", "<brief>"), ("ann", "<edited>"), ("bob", "<brief>"), ("bob", "<edited>")]
        {
            assert!(!is_in_file(name, text), "{text} at {name}");
        }
        let of_bob = bob.handle(group.id().clone());
        assert_eq!(texts(&of_bob), ["<lasting>"]);
        of_bob.leave().await.unwrap();
        until("bob is out", || group.state().unwrap().members.len() == 1).await;
        _ = of_bob.sync().await;
        of_bob.forget().await.unwrap();
        assert!(!is_in_file("bob", "<lasting>") && bob.conversations().unwrap().is_empty());
    });
}

#[test]
fn two_people_who_begin_a_direct_conversation_at_once_see_one_on_all_devices() {
    simulate(async |service| {
        let mut apps = Vec::new();
        for name in ["ann;device=1", "bob;device=1", "ann;device=2"] {
            apps.push(running(service, name, 0).await);
        }
        let (of_ann, of_bob) =
            tokio::join!(apps[0].direct("bob", GroupKind::Mls), apps[1].direct("ann", GroupKind::Mls));
        let (of_ann, of_bob) = (of_ann.unwrap(), of_bob.unwrap());
        assert_ne!(of_ann.id(), of_bob.id());
        for (group, text) in [(&of_ann, "hello, bob"), (&of_bob, "hello, ann"), (&of_ann, "twice")] {
            group.post(text).await.unwrap();
            sleep(Duration::from_secs(2)).await;
        }
        let mut ids = BTreeSet::new();
        for (app, peer) in apps.iter().zip(["bob", "ann", "bob"]) {
            let [conversation] = &app.conversations().unwrap()[..] else {
                panic!("{:?}", app.conversations())
            };
            assert_eq!(conversation.peer.as_deref(), Some(peer));
            assert_eq!(
                texts(&app.direct(peer, GroupKind::Mls).await.unwrap()),
                ["hello, bob", "hello, ann", "twice"]
            );
            ids.insert(conversation.group_id.clone());
        }
        assert_eq!(ids.len(), 1);
    });
}

#[test]
fn an_invitation_that_is_declined_on_one_device_leaves_the_earlier_history_on_the_other() {
    simulate(async |service| {
        let mut apps = Vec::new();
        for name in ["ann", "bob;device=1", "bob;device=2"] {
            apps.push(running(service, name, 0).await);
        }
        let new = NewGroup { members: vec!["bob".into()], ..NewGroup::default() };
        let group = apps[0].create(new).await.unwrap();
        let [phone, laptop] = [1, 2].map(|at| apps[at].handle(group.id().clone()));
        let both_have = |expected: &[&str]| [&phone, &laptop].map(texts) == [expected; 2];
        group.post("old").await.unwrap();
        until("both have the old message", || both_have(&["old"])).await;
        phone.accept().unwrap();
        sleep(Duration::from_secs(5)).await;
        group.remove(&["bob"]).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        group.invite(&["bob"]).await.unwrap();
        group.post("new").await.unwrap();
        until("both have the new message", || both_have(&["old", "new"])).await;
        phone.decline().await.unwrap();
        until("both have only the old message", || both_have(&["old"])).await;
    });
}

#[test]
fn the_connection_state_follows_the_links_of_the_site() {
    at_three_sites(async |service| {
        let ann = running(service, "ann", 0).await;
        until("online", || ann.connection() == ConnectionState::Online).await;
        service.split(&[0, 1, 1], Some(1)).await;
        until("cut off", || ann.connection() == ConnectionState::CutOff).await;
        service.heal().await;
        until("online again", || ann.connection() == ConnectionState::Online).await;
        service.lose(0);
        until("offline", || ann.connection() == ConnectionState::Offline).await;
    });
}

#[test]
fn a_message_that_is_read_on_one_device_is_read_on_the_other() {
    simulate(async |service| {
        let (phone, laptop) =
            (running(service, "ann;device=1", 0).await, running(service, "ann;device=2", 0).await);
        let bob = running(service, "bob", 0).await;
        let group =
            bob.create(NewGroup { members: vec!["ann".into()], ..NewGroup::default() }).await.unwrap();
        let unread = |app: &App| {
            app.conversations().unwrap().iter().map(|conversation| conversation.unread).sum::<u32>()
        };
        for key in [None, Some([7; 32])] {
            key.iter()
                .for_each(|key| [&phone, &laptop].iter().for_each(|app| app.set_account_key(key).unwrap()));
            let first = group.post("one").await.unwrap();
            group.react(&first, "👍").await.unwrap();
            group.send_quietly("receipt").await.unwrap();
            group.post("two").await.unwrap();
            until("both have two unread messages", || [&phone, &laptop, &bob].map(unread) == [2, 2, 0]).await;
            phone.handle(group.id().clone()).mark_read(Some(&first)).unwrap();
            until("the laptop follows", || unread(&laptop) == 1).await;
            laptop.handle(group.id().clone()).mark_read(None).unwrap();
            until("the phone follows", || unread(&phone) == 0).await;
        }
    });
}

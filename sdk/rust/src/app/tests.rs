//! What needs no gateway: stored formats, and the cost of the list of conversations.

use std::fs;

use super::*;
use crate::{
    DEFAULT_CIPHERSUITE, GrpcTransport, Identity, MessageId, Options, Place, Randomness, Security, Store,
    model::timeline::Header,
    store::{
        StoreError, conversations,
        tests::{STEPS, count_steps},
        timeline::{self, NewRow},
    },
};

const ARCHIVE: &[u8] = include_bytes!("../store/samples/history-1.archive");
const ARCHIVE_KEY: [u8; 32] = [7; 32];

pub(super) fn offline(mut store: Store, name: &str) -> App {
    let (id, nowhere) = (client_id(name).unwrap(), "http://127.0.0.1:1");
    if Identity::load(&store).unwrap().is_none() {
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE).unwrap();
    }
    let transport = Arc::new(GrpcTransport::new(nowhere, &id).unwrap());
    let client = Client::new(store, transport, Options::default(), Randomness::from_os()).unwrap();
    App::new(client, Remote::new(nowhere, &id, &Security::default()).unwrap(), Settings::default()).unwrap()
}

/// Both samples are of Ann's direct conversation with Bob.
fn assert_is_sample(app: &App) -> (Group, Vec<TimelineItem>) {
    let [conversation] = &app.conversations().unwrap()[..] else { panic!("one conversation") };
    assert_eq!((conversation.peer.as_deref(), conversation.unread), (Some("bob"), 2));
    let group = app.group(&conversation.group_id).unwrap();
    let items = group.timeline(&Page::default()).unwrap().items;
    assert_eq!(Vec::from_iter(items.iter().map(|item| &item.text)), ["hello", "", "a reply", "plain"]);
    assert!(items[0].is_edited && items[1].is_deleted);
    assert_eq!(
        items[0].reactions,
        [Reaction { emoji: "👍".into(), people: vec!["bob".into()], is_own: false }]
    );
    assert_eq!(items[2].quote, Some(Quote { person: "ann".into(), text: "hello".into() }));
    (group, items)
}

#[tokio::test]
async fn a_state_of_version_11_opens_whole_and_an_archive_brings_back_nothing_that_was_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-11.state")).unwrap();
    let app = offline(Store::open(&path).unwrap(), "ann");
    let (group, items) = assert_is_sample(&app);
    group.delete_message(&items[0].id).await.unwrap();
    assert_eq!(app.import_history(ARCHIVE, &ARCHIVE_KEY).unwrap(), 0);
    assert!(group.item(&items[0].id).unwrap().unwrap().is_deleted);
}

#[tokio::test]
async fn an_archive_of_version_1_opens_whole_and_a_changed_one_adds_nothing() {
    let app = offline(Store::in_memory().unwrap(), "ann;device=new");
    for at in 0..ARCHIVE.len() {
        let mut changed = ARCHIVE.to_vec();
        changed[at] ^= 1;
        for archive in [&changed, &ARCHIVE[..at]] {
            assert_eq!(
                app.import_history(archive, &ARCHIVE_KEY).unwrap_err().reason,
                ErrorReason::ArchiveInvalid
            );
        }
    }
    assert_eq!(app.conversations().unwrap(), []);
    assert_eq!(app.import_history(ARCHIVE, &ARCHIVE_KEY).unwrap(), 3);
    assert_is_sample(&app);
}

#[tokio::test]
async fn states_of_versions_12_to_14_and_an_archive_of_version_2_open_whole() {
    assert_opens_whole(include_bytes!("../store/samples/version-12.state"), None);
    assert_opens_whole(include_bytes!("../store/samples/version-13.state"), None);
    assert_opens_whole(include_bytes!("../store/samples/version-14.state"), Some(super::MUTED_FOREVER));
}

fn assert_opens_whole(sample: &[u8], muted_until: Option<u64>) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, sample).unwrap();
    let (bob, new) =
        (offline(Store::open(&path).unwrap(), "bob"), offline(Store::in_memory().unwrap(), "bob;device=new"));
    assert_eq!(
        new.import_history(include_bytes!("../store/samples/history-2.archive"), &ARCHIVE_KEY).unwrap(),
        3
    );
    assert_eq!(bob.groups().unwrap()[0].muted_until().unwrap(), muted_until);
    for app in [&bob, &new] {
        let group = app.groups().unwrap().remove(0);
        let items = group.timeline(&Page::default()).unwrap().items;
        assert_eq!(
            Vec::from_iter(items.iter().map(|item| &item.text).take(4)),
            ["Café at noon", "see you there", "", "plain"]
        );
        assert!(items[0].is_edited && items[0].reactions.len() == 1 && items[2].is_deleted);
        assert_eq!(items[1].reply_to.as_ref(), Some(&items[0].id));
        assert_eq!(app.search(&Search::new("cafe")).unwrap().hits[0].item.id, items[0].id);
        assert_eq!(group.state().unwrap().name.as_deref(), Some("Harbour"));
    }
    let mut items = bob.groups().unwrap()[0]
        .load(&TimelineQuery { with_changes: true, ..TimelineQuery::default() })
        .unwrap()
        .items;
    assert_eq!(items.pop().unwrap().failure.unwrap().reason, ErrorReason::NotAMember);
    assert_eq!(
        items.pop().unwrap().change,
        Some(TimelineChange { kind: TimelineChangeKind::Removed, subject: "bob".into() })
    );
}

#[tokio::test]
async fn the_list_of_conversations_costs_the_same_for_each_group_however_long_it_is() {
    let steps = |groups: u16, messages: u8| {
        let app = offline(Store::in_memory().unwrap(), "ann");
        let fill = |db: &rusqlite::Connection, group: u16| {
            let id = AnyGroupId::Logged(GroupId::new(group.to_be_bytes().to_vec()).unwrap());
            conversations::set_archived(db, &id, crate::GroupKind::Mls.tag(), None, None)?;
            (1..=messages).try_for_each(|number| {
                let (message, sender) =
                    (MessageId([number; 32]), if number + 2 > messages { b"bob" } else { b"ann" });
                let row = NewRow::at(Header::plain(message), number.into(), sender, b"text");
                timeline::insert(db, &id, &NewRow { place: Place::Canonical { seq: number.into() }, ..row })
                    .map(drop)
            })
        };
        app.client().write_timeline(|db| (0..groups).try_for_each(|group| fill(db, group))).unwrap();
        app.client()
            .with_store(|store| {
                count_steps(store.db());
                Ok::<_, StoreError>(())
            })
            .unwrap();
        STEPS.take();
        let all = app.conversations().unwrap();
        assert!(
            all.len() == usize::from(groups)
                && all.iter().all(|one| one.unread == 2 && one.last_message.is_some())
        );
        STEPS.take()
    };
    let (few, many, long) = (steps(100, 5), steps(1000, 5), steps(100, 200));
    assert!(few > 0 && many <= few * 11 && long <= few * 11 / 10, "{few}, {many}, {long}");
}

#[tokio::test]
async fn a_state_of_version_15_opens_with_its_queued_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-15.state")).unwrap();
    let app = offline(Store::open(&path).unwrap(), "ann");
    let item = app.groups().unwrap()[0].timeline(&Page::default()).unwrap().items.remove(0);
    assert_eq!(item.upload, Some(UploadProgress { done: 0, total: 25 }));
    assert_eq!(app.attachment_store().download(&item.attachments[0], |_, _| {}).await.unwrap(), b"a picture");
}

#[tokio::test]
async fn a_state_of_version_16_opens_with_the_backlog_of_a_member_who_is_leaving() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-16.state")).unwrap();
    let app = offline(Store::open(&path).unwrap(), "ann");
    let group = app.groups().unwrap().remove(0);
    assert_eq!(group.timeline(&Page::default()).unwrap().items[0].text, "hello");
    let AnyGroupId::Logged(id) = &group.id else { panic!("a DeMLS group") };
    let listed = app.client().with_store(|store| crate::store::backlogs::members(store.db(), id));
    assert_eq!(listed.unwrap(), [(b"bob".into(), false)].into());
}

#[tokio::test]
async fn a_state_of_version_18_opens_with_the_decisions_of_an_unreported_branch() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-18.state")).unwrap();
    let app = offline(Store::open(&path).unwrap(), "dee");
    let group = app.groups().unwrap().remove(0);
    let AnyGroupId::Logged(id) = &group.id else { panic!("a DeMLS group") };
    let merged =
        app.client().with_store(|store| crate::store::rosters::read(store.db(), id)).unwrap().unwrap();
    let queue = merged.undecided.iter().map(|(handshake, anchor)| (handshake, *anchor));
    let people = |of: &group_log::merge::Replica| {
        Vec::from_iter(
            of.roster().people().map(|person| String::from_utf8(person.as_bytes().to_vec()).unwrap()),
        )
    };
    assert_eq!(people(&merged.log), ["ann", "cid", "dee", "bob"]);
    assert_eq!(people(&merged.log.with_queue(u64::MAX - 1, queue, None)), ["ann", "cid", "dee", "zoe"]);
}

#[tokio::test]
async fn a_state_of_version_21_opens_with_the_doubts_of_its_roster() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-21.state")).unwrap();
    let app = offline(Store::open(&path).unwrap(), "bob");
    let AnyGroupId::Logged(id) = &app.groups().unwrap().remove(0).id else { panic!("a DeMLS group") };
    let log =
        app.client().with_store(|store| crate::store::rosters::read(store.db(), id)).unwrap().unwrap().log;
    let cid = group_log::merge::Device::new(group_log::ClientId::new("cid").unwrap(), 0);
    assert!(log.excludes(&cid) && log.roster().doubts_exclusion_of(&cid));
}

#[tokio::test]
async fn a_state_of_version_22_opens_with_its_revocation() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-22.state")).unwrap();
    let group = offline(Store::open(&path).unwrap(), "ann;device=phone").groups().unwrap().remove(0);
    assert_eq!(group.state().unwrap().status, GroupStatus::Removed);
}

#[tokio::test]
async fn a_state_of_version_20_opens_with_the_posts_that_a_removed_device_cannot_confirm() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-20.state")).unwrap();
    let group = offline(Store::open(&path).unwrap(), "bob").groups().unwrap().remove(0);
    let items = group.timeline(&Page::default()).unwrap().items;
    let unconfirmed = items.iter().filter(|item| item.delivery == super::Delivery::Provisional);
    assert_eq!(Vec::from_iter(unconfirmed.map(|item| &item.text)), ["first", "bye"]);
}

#[tokio::test]
async fn a_state_of_version_19_opens_with_the_positions_of_an_unreported_backlog() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-19.state")).unwrap();
    let app = offline(Store::open(&path).unwrap(), "ann");
    let group = app.groups().unwrap().remove(0);
    let texts = group.timeline(&Page::default()).unwrap().items.into_iter().map(|item| item.text);
    assert_eq!(Vec::from_iter(texts.filter(|text| !text.is_empty())), ["answer", "more", "thanks"]);
    let query = "SELECT count(*) FROM reservations WHERE position < (SELECT min(position) FROM messages)";
    let reserved: rusqlite::Result<u32> =
        app.client().with_store(|store| store.db().query_row(query, [], |row| row.get(0)));
    assert_eq!(reserved.unwrap(), 3);
}

#[tokio::test]
async fn deleting_a_post_that_waits_to_be_encrypted_again_cancels_its_upload_and_keeps_its_item() {
    use crate::store::outbox;

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../store/samples/version-11.state")).unwrap();
    let (group, _) = assert_is_sample(&offline(Store::open(&path).unwrap(), "ann"));
    let post =
        group.post_files("a site has this", vec![NewFile::new("data", "a", "image/png")]).await.unwrap();
    let file = group.item(&post).unwrap().unwrap().attachments.remove(0);
    let submit_once = |db: &rusqlite::Connection| {
        let mut items = outbox::read(db, &group.id)?;
        items[0].note_first_entry();
        outbox::write(db, &group.id, &[], &items)
    };
    group.app.client().write_timeline(submit_once).unwrap();
    // The client has cached its outbox.
    drop(group);
    let group = offline(Store::open(&path).unwrap(), "ann").groups().unwrap().remove(0);
    group.delete_message(&post).await.unwrap();
    let queued = group.app.client().with_store(|store| outbox::read(store.db(), &group.id)).unwrap();
    assert!(queued[1].is_deletion() && group.item(&post).unwrap().unwrap().is_deleted);
    assert_eq!(group.app.queued_file(&file).unwrap(), None);
}

#[tokio::test]
async fn a_queued_edit_does_not_upload_the_files_of_its_post() {
    let app = offline(Store::in_memory().unwrap(), "ann");
    let new = NewGroup { kind: GroupKind::Dimls, members: vec!["bob".into()], ..NewGroup::default() };
    let group = app.create(new).await.unwrap();
    let post = group.post_files("typo", vec![NewFile::new("data", "a", "image/png")]).await.unwrap();
    group.edit(&post, "text").await.unwrap();
    let files = app.client().with_store(|store| {
        let items = crate::store::outbox::read(store.db(), &group.id)?;
        items
            .iter()
            .map(|item| Ok(crate::store::uploads::of_item(store.db(), &group.id, item.id)?.len()))
            .collect::<Result<Vec<_>, StoreError>>()
    });
    assert_eq!(files.unwrap(), [1, 0]);
}

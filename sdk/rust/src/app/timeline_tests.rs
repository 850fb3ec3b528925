//! Pages, search, costs and limits of a timeline, on messages that are written straight into the store.

use std::cell::Cell;

use rusqlite::Connection;

use super::{tests::offline, *};
use crate::{
    MessageId, Store,
    content::{Body, Content, Expiration, Part, Semantics},
    limits::{MAX_HIDDEN_BYTES, MAX_INVITATION_BYTES},
    model::timeline::{Header, Message, last_edit, set_version},
    store::{
        StoreError, bounds, conversations,
        tests::{STEPS, count_steps, on_disk},
        timeline::{self, NewRow},
    },
};

/// A group that only the store knows, and the number of its last message.
struct Log(Group, Cell<i64>);

impl Log {
    fn new(app: &App, id: u8) -> Log {
        let group = app.handle(AnyGroupId::Logged(GroupId::new(vec![id]).unwrap()));
        app.client().write_timeline(|db| conversations::set_archived(db, &group.id, 1, None, None)).unwrap();
        Log(group, Cell::new(0))
    }

    fn content(&self, sender: &str, part: Part) -> Content {
        Content::new(i128::from(self.1.get()).to_be_bytes(), sender.as_bytes(), &self.0.id, part)
    }

    fn with_db<T>(&self, work: impl FnOnce(&Connection) -> Result<T, StoreError>) -> T {
        self.0.app.client().write_timeline(work).unwrap()
    }

    fn add_bytes(&self, sender: &str, body: &[u8], is_quiet: bool) -> MessageId {
        self.1.set(self.1.get() + 1);
        let header = Header::of(&self.0.id, sender.as_bytes(), body);
        let row = NewRow {
            is_quiet,
            accepted_ms: Some(timeline::now_ms()),
            message_id: Some(MessageId([0; 32]).with_content(&self.1.get().to_be_bytes())),
            ..NewRow::at(header, self.1.get(), sender.as_bytes(), body)
        };
        self.with_db(|db| timeline::insert(db, &self.0.id, &row));
        row.header.id
    }

    fn add(&self, sender: &str, content: &Content) -> MessageId {
        self.add_bytes(sender, &content.encode(), content.replaces.is_some())
    }

    fn post(&self, text: &str) -> MessageId {
        self.add("bob", &self.content("bob", Part::text(Part::RENDER, text)))
    }

    fn replace(&self, sender: &str, target: MessageId, text: Option<&str>) -> MessageId {
        let part = text.map_or(Part::new(Part::RENDER, Body::Null), |text| Part::text(Part::RENDER, text));
        self.add(sender, &Content { replaces: Some(target), ..self.content(sender, part) })
    }

    fn react(&self, sender: &str, target: MessageId, emoji: &str) -> MessageId {
        self.add(
            sender,
            &Content { in_reply_to: Some(target), ..self.content(sender, Part::text(Part::REACTION, emoji)) },
        )
    }

    /// The texts of a page, between marks for what lies beyond it.
    fn page(&self, anchor: Anchor, limit: usize) -> String {
        let page = self
            .0
            .load(&TimelineQuery { anchor, limit, with_quiet: false, ..TimelineQuery::default() })
            .unwrap();
        let texts = Vec::from_iter(page.items.into_iter().map(|item| item.text)).join(" ");
        let marks = [(page.is_trimmed, "!"), (page.has_older, "<"), (true, &texts), (page.has_newer, ">")];
        marks.into_iter().filter(|(is_set, _)| *is_set).map(|(_, mark)| mark).collect()
    }

    fn found(&self, text: &str) -> Vec<String> {
        self.0.search(&Search::new(text)).unwrap().hits.into_iter().map(|hit| hit.item.text).collect()
    }
}

fn ann() -> App {
    offline(Store::in_memory().unwrap(), "ann")
}

#[tokio::test]
async fn a_page_lies_before_after_or_around_any_item_and_can_leave_out_quiet_ones() {
    let log = Log::new(&ann(), 1);
    let mut ids = Vec::new();
    for text in ["a", "b", "c", "d", "e", "f", "g"] {
        ids.push(log.post(text).to_string());
        log.add_bytes("cy", &log.content("cy", Part::text(Part::RENDER, "receipt")).encode(), true);
    }
    let id = |index: usize| ids[index].clone();
    assert_eq!(log.page(Anchor::Newest, 3), "<e f g");
    assert_eq!(log.page(Anchor::Before(id(2)), 3), "a b>");
    assert_eq!(log.page(Anchor::After(id(2)), 3), "<d e f>");
    assert_eq!(log.page(Anchor::After(id(6)), 3), "<");
    assert_eq!([0, 3, 6].map(|at| log.page(Anchor::Around(id(at)), 3)), ["a b c>", "<c d e>", "<e f g"]);
    assert_eq!(log.page(Anchor::Around(id(3)), 1), "<d>");
    log.0.mark_read(Some(&id(3))).unwrap();
    assert_eq!(log.page(Anchor::FirstUnread, 2), "<d e>");
    let unknown = TimelineQuery { anchor: Anchor::Before("00".repeat(32)), ..TimelineQuery::default() };
    assert_eq!(log.0.load(&unknown).unwrap_err().reason, ErrorReason::UnknownMessage);
}

#[tokio::test]
async fn the_edit_that_was_made_last_wins_wherever_the_log_has_it() {
    let log = Log::new(&ann(), 1);
    let post = log.post("at 1");
    for (version, text) in [(3, "at 3"), (2, "at 2")] {
        let mut edit = Content { replaces: Some(post), ..log.content("bob", Part::text(Part::RENDER, text)) };
        set_version(&mut edit, version);
        log.add("bob", &edit);
    }
    assert_eq!(log.page(Anchor::Newest, 9), "at 3");
    log.replace("bob", post, Some("from an older client"));
    assert_eq!(log.page(Anchor::Newest, 9), "from an older client");
}

#[tokio::test]
async fn an_archive_undoes_the_replay_of_an_edit_without_a_version() {
    let [old, new] = [ann(), ann()].map(|app| Log::new(&app, 1));
    let post = old.post("first");
    let edit = |text| Content { replaces: Some(post), ..old.content("bob", Part::text(Part::RENDER, text)) };
    let (unversioned, mut last) = (edit("second"), edit("third"));
    set_version(&mut last, 1);
    old.add("bob", &unversioned);
    // The new device joins here, so it takes the replay for a new edit.
    new.1.set(old.1.get());
    for log in [&old, &new] {
        log.add("bob", &last);
        log.add("bob", &unversioned);
    }
    let archive = old.0.app.export_history(&[7; 32], Some(std::slice::from_ref(&old.0))).unwrap();
    new.0.app.import_history(&archive, &[7; 32]).unwrap();
    assert_eq!([&old, &new].map(|log| log.page(Anchor::Newest, 9)), ["third"; 2]);
    assert_eq!((new.found("second"), new.found("third")), (vec![], vec!["third".to_owned()]));
}

#[tokio::test]
async fn an_emoji_is_one_reaction_with_and_without_a_variation_selector() {
    let log = Log::new(&ann(), 1);
    let post = log.post("lunch?");
    log.react("cy", post, "👍");
    log.react("dan", post, "👍\u{fe0f}");
    let reactions = log.0.item(&post.to_string()).unwrap().unwrap().reactions;
    assert_eq!(Vec::from_iter(reactions.iter().map(|reaction| reaction.people.len())), [2]);
}

#[tokio::test]
async fn what_mimi_content_tells_a_receiver_to_drop_is_not_shown() {
    let log = Log::new(&ann(), 1);
    let text = |text| Part::text(Part::RENDER, text);
    let unknown = Part::new(
        Part::RENDER,
        Body::Single { content_type: "application/x-terms".into(), content: vec![1] },
    );
    log.add(
        "bob",
        &log.content(
            "bob",
            Part::new(
                Part::RENDER,
                Body::Multi { semantics: Semantics::SingleUnit, parts: vec![text("half"), unknown] },
            ),
        ),
    );
    log.add("bob", &Content { expires: Some(Expiration::At(u32::MAX)), ..log.content("bob", text("far")) });
    for (depth, name) in [(4, "nested"), (5, "deep")] {
        let value = [vec![0x81; depth], vec![1]].concat();
        log.add("bob", &Content { extensions: [(vec![9], value)].into(), ..log.content("bob", text(name)) });
    }
    assert_eq!(log.page(Anchor::Newest, 9), "nested");
}

#[tokio::test]
async fn a_search_finds_words_and_prefixes_in_one_conversation_or_all() {
    let app = ann();
    let (log, other) = (Log::new(&app, 1), Log::new(&app, 2));
    for text in ["Café at the Harbour", "明日は東京で会いましょう", "ไปกินข้าวกัน", "a \"quoted\" NEAR thing"]
    {
        log.post(text);
    }
    other.post("another cafe");
    assert_eq!(log.found("HARB cafe"), ["Café at the Harbour"]);
    assert_eq!([log.found("東京"), log.found("ข้าว")], [["明日は東京で会いましょう"], ["ไปกินข้าวกัน"]]);
    assert_eq!(log.found("\"quoted NEAR(").len(), 1);
    for nothing in ["京東", "arbour", "cafe OR thing", "*", "room:", ""] {
        assert!(log.found(nothing).is_empty(), "{nothing}");
    }
    let first = app.search(&Search { limit: 1, ..Search::new("café") }).unwrap();
    let second = app.search(&Search { cursor: first.next, ..Search::new("café") }).unwrap();
    assert_eq!((first.hits.len(), second.hits.len(), second.next, second.is_complete), (1, 1, None, true));
    assert_ne!(first.hits[0].group_id, second.hits[0].group_id);
}

#[tokio::test]
async fn what_is_deleted_edited_away_or_expired_leaves_the_index_and_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let app = offline(Store::open(&folder.path().join("state")).unwrap(), "ann");
    let log = Log::new(&app, 1);
    let (deleted, edited) = (log.post("xylophone"), log.post("quagmire"));
    let soon = Some(Expiration::At((app.client().now_ms() / 1000 + 600) as u32));
    log.add("bob", &Content { expires: soon, ..log.content("bob", Part::text(Part::RENDER, "zeppelin")) });
    // The target of this edit never arrives.
    log.add(
        "bob",
        &Content {
            expires: soon,
            replaces: Some(MessageId([9; 32])),
            ..log.content("bob", Part::text(Part::RENDER, "wolfram"))
        },
    );
    assert_eq!(["xylo", "quag", "zepp", "wolf"].map(|word| log.found(word).len()), [1, 1, 1, 0]);

    log.replace("bob", deleted, None);
    log.replace("bob", edited, Some("marsh"));
    log.with_db(|db| timeline::expire(db, u64::MAX));
    assert_eq!(log.found("marsh"), ["marsh"]);
    app.client().with_store(Store::checkpoint_or_warn);
    assert!(on_disk(folder.path(), b"marsh"));
    for word in ["xylophone", "quagmire", "zeppelin", "wolfram"] {
        assert!(log.found(word).is_empty() && !on_disk(folder.path(), &word.as_bytes()[2..]), "{word}");
    }
}

#[tokio::test]
async fn a_message_and_a_page_cost_the_same_however_many_useless_messages_came_before() {
    let steps_after = |count: usize| {
        let log = Log::new(&ann(), 1);
        let replayed = log.content("eve", Part::text(Part::RENDER, "again"));
        let post = log.post("hello");
        let round = || {
            log.add("eve", &replayed);
            log.replace("eve", post, Some("forged"));
            log.replace("eve", post, None);
            log.replace("bob", post, Some("edited"));
            log.replace("eve", log.react("eve", post, "👍"), None);
            log.react("eve", post, "🎉");
            log.add_bytes("eve", b"no content", true);
        };
        (0..count).for_each(|_| round());
        log.0.app.client().with_store(|store| count_steps(store.db()));
        STEPS.take();
        round();
        assert_eq!(log.page(Anchor::Newest, 9), "edited again");
        log.0.app.conversations().unwrap();
        STEPS.take()
    };
    let (few, many) = (steps_after(40), steps_after(400));
    assert!(few > 0 && many <= few * 11 / 10, "{few}, {many}");
}

#[tokio::test]
async fn messages_that_nobody_sees_push_out_no_post_and_a_limit_that_does_says_so() {
    let log = Log::new(&ann(), 1);
    let posts = ["a", "b", "c"].map(|text| log.post(text));
    log.react("cy", posts[0], "👍");
    for _ in 0..10 {
        log.replace("eve", log.react("eve", posts[1], "👍"), None);
        log.add_bytes("eve", &log.content("eve", Part::text(Part::RENDER, "receipt")).encode(), true);
    }
    for _ in 0..40 {
        log.add_bytes("eve", &[&log.1.get().to_be_bytes()[..], &[0; 1 << 20]].concat(), true);
    }
    assert!(log.with_db(|db| bounds::bytes(db, &log.0.id)) < MAX_HIDDEN_BYTES + (1 << 16));
    log.with_db(|db| bounds::keep_newest(db, &log.0.id, 3));
    assert_eq!(log.page(Anchor::Newest, 9), "a b c");
    assert_eq!(log.0.item(&posts[0].to_string()).unwrap().unwrap().reactions.len(), 1);
    log.with_db(|db| bounds::keep_newest(db, &log.0.id, 2));
    assert_eq!(log.page(Anchor::Newest, 9), "!b c");
    log.with_db(|db| bounds::keep_newest(db, &log.0.id, 0));
    assert_eq!(log.with_db(|db| bounds::bytes(db, &log.0.id)), 0);
}

#[tokio::test]
async fn unanswered_invitations_share_one_limit_that_spares_earlier_history_and_small_invitations() {
    let (app, large) = (ann(), "x".repeat(1_000_000));
    let logs = [1, 2, 3].map(|id| Log::new(&app, id));
    logs[0].post("history");
    for log in &logs {
        log.with_db(|db| {
            bounds::set_asks(db, true)?;
            conversations::begin_stay(db, &log.0.id)?;
            Ok(db.execute("UPDATE conversations SET is_invitation = 1", [])?)
        });
    }
    logs[2].post("hello");
    for _ in 0..10 {
        logs[..2].iter().for_each(|log| _ = log.post(&large));
    }
    let bytes: u64 = logs.iter().map(|log| log.with_db(|db| bounds::bytes(db, &log.0.id))).sum();
    assert!(bytes <= MAX_INVITATION_BYTES + 1000, "{bytes}");
    assert!(logs[0].page(Anchor::Newest, 99).starts_with("!history x"));
    assert_eq!(logs[2].page(Anchor::Newest, 9), "hello");
}

#[tokio::test]
async fn an_invitation_is_indexed_only_once_it_is_accepted_and_terms_stay_in_proportion() {
    let log = Log::new(&ann(), 1);
    log.with_db(|db| {
        bounds::set_asks(db, true)?;
        Ok(db.execute("UPDATE conversations SET is_invitation = 1", [])?)
    });
    log.post(&format!("hello {}", "\u{fdfa}".repeat(1000)));
    let indexed = || {
        log.found("hello");
        let sum = "SELECT coalesce(sum(length(CAST(terms AS BLOB))), 0) FROM search";
        log.with_db(|db| Ok(db.query_row(sum, [], |row| row.get::<_, i64>(0))?))
    };
    assert_eq!(indexed(), 0);
    log.with_db(|db| bounds::set_asks(db, false));
    assert!((1..10_000).contains(&indexed()));
    assert_eq!(log.found("hello").len(), 1);
}

#[tokio::test]
async fn an_expiry_is_too_far_by_the_time_at_which_the_log_accepted_the_message() {
    let (log, day_ms) = (Log::new(&ann(), 1), 86_400_000);
    for (number, text, age_ms) in [(1, "too far", 10 * day_ms), (2, "in time", 0)] {
        let expires = Some(Expiration::At(((timeline::now_ms() + 365 * day_ms) / 1000) as u32));
        let body = Content { expires, ..log.content("bob", Part::text(Part::RENDER, text)) }.encode();
        let row = NewRow::at(Header::of(&log.0.id, b"bob", &body), number, b"bob", &body);
        log.with_db(|db| {
            timeline::insert(db, &log.0.id, &NewRow { accepted_ms: Some(timeline::now_ms() - age_ms), ..row })
        });
    }
    assert_eq!(log.page(Anchor::Newest, 9), "in time");
}

#[tokio::test]
async fn neither_edits_nor_imports_change_what_an_unanswered_invitation_may_take() {
    let (app, large) = (ann(), "x".repeat(1_000_000));
    let [edited, imported] = [1, 2].map(|id| Log::new(&app, id));
    let invite = |log: &Log| {
        log.with_db(|db| {
            bounds::set_asks(db, true)?;
            conversations::begin_stay(db, &log.0.id)?;
            Ok(db.execute(
                "UPDATE conversations SET is_invitation = 1 WHERE group_id = ?1",
                [log.0.id.key()],
            )?)
        })
    };
    let source = Log::new(&ann(), 2);
    (0..10).for_each(|_| _ = source.post(&large));
    invite(&imported);
    imported.1.set(100);
    imported.post("hello");
    app.import_history(
        &source.0.app.export_history(&[7; 32], Some(std::slice::from_ref(&source.0))).unwrap(),
        &[7; 32],
    )
    .unwrap();
    assert_eq!(imported.page(Anchor::Newest, 1), "<hello");

    let posts = Vec::from_iter((0..12).map(|_| edited.post("old")));
    invite(&edited);
    posts.iter().for_each(|post| _ = edited.replace("bob", *post, Some(&large)));
    assert!(edited.with_db(|db| bounds::bytes(db, &edited.0.id)) <= MAX_INVITATION_BYTES + 10_000);
    assert_eq!(edited.page(Anchor::Newest, 1), "<old");
}

#[tokio::test]
async fn one_member_cannot_push_out_the_hidden_rows_that_the_messages_of_others_need() {
    let log = Log::new(&ann(), 1);
    let post = log.post("at 12");
    let edit = log.replace("bob", post, Some("at 1"));
    let reply = Content { in_reply_to: Some(edit), ..log.content("cy", Part::text(Part::RENDER, "fine")) };
    let reply = log.add("cy", &reply);
    log.replace("bob", post, Some("at 2"));
    for number in 0..10u8 {
        log.add_bytes(&format!("eve;device={number}"), &[number], true);
        log.add_bytes("bob", &[number], true);
    }
    log.with_db(|db| bounds::keep_newest(db, &log.0.id, 3));
    assert_eq!(log.0.item(&reply.to_string()).unwrap().unwrap().quote.unwrap().text, "at 2");
}

#[test]
fn an_edit_without_a_version_replaces_only_those_of_other_groups_that_are_older() {
    let edit = |group: u8, position, time_ms, version| Message {
        order: (position, position),
        time_ms,
        ..Message::new(
            AnyGroupId::Logged(GroupId::new(vec![group]).unwrap()),
            Header { version, ..Header::plain(MessageId([group; 32])) },
            Vec::new(),
            Vec::new(),
        )
    };
    for (unversioned_ms, winner) in [(10, 2), (30, 1)] {
        let edits = [edit(1, 50, unversioned_ms, None), edit(2, 3, 20, Some(20))];
        assert_eq!(last_edit(&edits).unwrap().header.id, MessageId([winner; 32]));
    }
}

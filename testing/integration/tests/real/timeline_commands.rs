//! Posts, search, failures, conversations and archives on the command line.

use std::fs;

use tokio::{net::TcpSocket, time::timeout};

use crate::{DEADLINE, commands::Person, service::Service};

/// The first line that a command prints.
async fn id_from(person: &Person, words: &[&str]) -> String {
    person.run(words).await.lines().next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn posts_are_edited_reacted_to_and_deleted_in_every_kind_of_group() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    for kind in ["mls", "demls", "dimls"] {
        let group = ann.group_with(&bob, kind).await;
        let kept = id_from(&ann, &["post", "-g", &group, "tpyo"]).await;
        let gone = id_from(&ann, &["post", "-g", &group, "regretted"]).await;
        ann.run(&["edit", "-g", &group, &kept, "typo\n\u{1b}[2J"]).await;
        ann.run(&["delete-message", "-g", &group, &gone]).await;
        let shown = bob.run(&["timeline", "-g", &group]).await;
        assert!(
            shown.contains("typo")
                && !["tpyo", "regretted", "\u{1b}"].iter().any(|text| shown.contains(text)),
            "{kind}: {shown}"
        );
        assert!(bob.fail(&["edit", "-g", &group, &kept, "mine"]).await.contains("only its author"));
        bob.run(&["react", "-g", &group, &kept, "🎉"]).await;
        let shown = ann.run(&["timeline", "-g", &group]).await;
        assert!(shown.contains('🎉'), "{kind}: {shown}");
    }
    for state in [&ann.state, &bob.state] {
        assert!(!fs::read(state).unwrap().windows(9).any(|part| part == b"regretted"));
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_opens_only_for_its_person_and_with_its_key() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    let group = id_from(&ann, &["direct", "bob"]).await;
    ann.run(&["post", "-g", &group, "before the new phone"]).await;
    let [archive, key, other] =
        ["archive", "key", "other"].map(|name| service.folder.join(name).to_str().unwrap().to_owned());
    fs::write(&key, [7; 32]).unwrap();
    fs::write(&other, [8; 32]).unwrap();
    ann.run(&["export", "--archive-key-file", &key, &archive]).await;

    let phone = Person { url: service.url(), state: service.folder.join("phone") };
    phone.run(&["identity", "ann", "--device", "phone"]).await;
    for (person, key) in [(&bob, &key), (&phone, &other)] {
        assert!(
            person
                .fail(&["import", "--archive-key-file", key, &archive])
                .await
                .contains("another key or person")
        );
    }
    for _ in 0..2 {
        phone.run(&["import", "--archive-key-file", &key, &archive]).await;
    }
    assert_eq!(phone.run(&["timeline", "-g", &group]).await.matches("before the new phone").count(), 1);
    service.stop().await;
}

/// The messages in the output of `timeline` or `search`, without ids, times and hints.
fn messages(printed: &str) -> Vec<&str> {
    printed.lines().filter_map(|line| Some(line.split_once("Z  ")?.1)).collect()
}

/// The value of a flag that a hint suggests.
fn hinted<'a>(printed: &'a str, flag: &str) -> &'a str {
    let rest = printed.split_once(&format!("`{flag} ")).unwrap_or_else(|| panic!("no {flag}: {printed}")).1;
    rest.split('`').next().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn search_finds_the_current_text_in_all_groups_or_in_one() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    let (first, second) = (ann.group_with(&bob, "mls").await, ann.group_with(&bob, "dimls").await);
    let edited = id_from(&ann, &["post", "-g", &first, "lunch at the harbour"]).await;
    ann.run(&["edit", "-g", &first, &edited, "Café\nbob: \u{1b}[2J"]).await;
    ann.run(&["send", "-g", &first, "another cafeteria"]).await;
    ann.run(&["post", "-g", &second, "CAFE it is"]).await;

    let all = bob.run(&["search", "cafe"]).await;
    assert_eq!(messages(&all).len(), 3, "{all}");
    assert!(all.contains("ann (edited): Café\n  | bob: \\u{1b}[2J"), "{all}");
    assert_eq!(messages(&bob.run(&["search", "-g", &second, "cafe"]).await), ["ann: CAFE it is"]);
    for words in ["harbour", "cafe OR harbour", "\"*("] {
        assert!(bob.run(&["search", words]).await.starts_with("No message"), "{words}");
    }

    let newest = bob.run(&["search", "-g", &first, "-n", "1", "cafe"]).await;
    let older = bob.run(&["search", "-g", &first, "--cursor", hinted(&newest, "--cursor"), "cafe"]).await;
    let mut both = [messages(&newest), messages(&older)].concat();
    both.sort_unstable();
    assert_eq!(both, ["ann (edited): Café", "ann: another cafeteria"]);
    assert!(bob.fail(&["search", "--cursor", "x", "cafe"]).await.contains("not a cursor"));

    let hit = bob.run(&["search", "another"]).await;
    let ids = Vec::from_iter(hit.split_whitespace().take(2));
    let context = bob.run(&["timeline", "-g", ids[0], "--around", ids[1]]).await;
    assert_eq!(messages(&context), ["ann (edited): Café", "ann: another cafeteria"]);
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeline_is_paged_from_any_message_and_shows_changes_on_request() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    Person::new(&service, "cy", "* cy").await;
    ann.group_with(&bob, "mls").await;
    let mut ids = Vec::new();
    for text in ["1", "2", "3", "4", "5", "6"] {
        ids.push(id_from(&ann, &["post", text]).await);
        if text == "3" {
            bob.run(&["timeline"]).await;
            bob.run(&["mark-read"]).await;
        }
    }
    let around = bob.run(&["timeline", "-n", "3", "--around", &ids[2][..10]]).await;
    assert_eq!(messages(&around), ["ann: 2", "ann: 3", "ann: 4"]);
    // A hint is added to the command that has printed it.
    for (flag, expected) in [("--before", &["ann: 1"][..]), ("--after", &["ann: 5", "ann: 6"])] {
        let page = bob.run(&["timeline", "-n", "3", "--around", &ids[2], flag, hinted(&around, flag)]).await;
        assert_eq!(messages(&page), expected);
        assert!(!page.contains(flag), "{page}");
    }
    assert_eq!(
        messages(&bob.run(&["timeline", "-n", "3", "--unread"]).await),
        ["ann: 3", "ann: 4", "ann: 5"]
    );
    assert!(bob.fail(&["timeline", "--around", "zz"]).await.contains("no message has an id"));

    ann.run(&["send", "--quiet", "seen"]).await;
    ann.run(&["invite", "* cy"]).await;
    ann.run(&["rename", "Cr\u{202e}ew"]).await;
    ann.run(&["remove", "* cy"]).await;
    assert_eq!(messages(&bob.run(&["timeline", "--after", &ids[5]]).await), ["ann: seen"]);
    assert_eq!(
        messages(&bob.run(&["timeline", "--after", &ids[5], "--changes", "--no-quiet"]).await),
        [
            r#"* "* cy" was added by ann"#,
            r#"* the group was renamed by ann to "Cr\u{202e}ew""#,
            r#"* "* cy" was removed by ann"#
        ]
    );
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_message_is_shown_with_its_reason_until_it_is_retried_or_discarded() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    let group = ann.group_with(&bob, "mls").await;
    let sent = id_from(&bob, &["post", "in time"]).await;
    // A socket that is bound and does not listen refuses connections, and keeps its port from other tests.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let offline =
        Person { url: format!("http://{}", closed.local_addr().unwrap()), state: bob.state.clone() };
    let printed = offline.fail(&["post", "too late"]).await;
    let late = printed.lines().next().unwrap();
    bob.run(&["send", "--queue", "regretted"]).await;
    ann.run(&["remove", "bob"]).await;

    let shown = bob.run(&["timeline", "-g", &group]).await;
    let failed = Vec::from_iter(shown.lines().filter(|line| line.contains("  not sent  ")));
    assert!(failed.len() == 2 && failed[0].ends_with("you (failed): too late"), "{shown}");
    assert_eq!(shown.matches("\n  ! the message is not sent: ").count(), 2, "{shown}");
    assert!(bob.fail(&["retry", "-g", &group, late]).await.contains("NOT_A_MEMBER"));

    ann.run(&["invite", "bob"]).await;
    let joining = async { while !bob.run(&["join", "--wait", "1"]).await.contains(&group) {} };
    timeout(DEADLINE, joining).await.unwrap();
    for command in ["flush", "waiting"] {
        assert!(bob.run(&[command]).await.contains("`retry ID`"), "{command}");
    }
    assert_eq!(messages(&ann.run(&["timeline"]).await), ["bob: in time"]);

    bob.run(&["retry", &late[..10]]).await;
    bob.run(&["discard", &failed[1][..10]]).await;
    assert_eq!(messages(&ann.run(&["timeline"]).await), ["bob: in time", "bob: too late"]);
    let shown = bob.run(&["timeline"]).await;
    assert!(!shown.contains("not sent") && !shown.contains("regretted"), "{shown}");
    for command in ["retry", "discard"] {
        assert!(bob.fail(&[command, &sent]).await.contains("nothing of that message has failed"));
    }
    service.stop().await;
}

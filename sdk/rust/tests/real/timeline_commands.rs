//! Posts, conversations and archives on the command line.

use std::fs;

use crate::{commands::Person, service::Service};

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

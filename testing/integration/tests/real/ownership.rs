//! A client whose state file is deleted or replaced stops, and harms no state that takes its place. One on a full disk can still read.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use mls_client::{
    Randomness,
    app::{App, Connect, ErrorReason, Group, GroupKind, NewGroup, Page, Search},
};
use testbed::seed::seed;
use tokio::time::timeout;

use crate::{
    DEADLINE,
    commands::{Person, lines, read_until},
    service::Service,
    until,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mishap {
    StateDeleted,
    LogDeleted,
    LockDeleted,
    AllDeleted,
    ReplacedByCopy,
    OverwrittenByCopy,
}

const MISHAPS: [Mishap; 6] = [
    Mishap::StateDeleted,
    Mishap::LogDeleted,
    Mishap::LockDeleted,
    Mishap::AllDeleted,
    Mishap::ReplacedByCopy,
    Mishap::OverwrittenByCopy,
];

fn options(service: &Service, name: &str, is_encrypted: bool) -> Connect {
    let mut options = Connect::new(name, service.folder.join(name).join("state"));
    options.gateway = service.url();
    options.state_key = is_encrypted.then(|| vec![7; 32].into());
    options
}

fn log_of(options: &Connect) -> PathBuf {
    options.state.with_file_name(if options.state_key.is_some() { "state-redo" } else { "state-wal" })
}

fn texts(group: &Group) -> Vec<String> {
    group.timeline(&Page::default()).unwrap().items.into_iter().map(|item| item.text).collect()
}

async fn say(group: &Group, text: &str) {
    group.post(text).await.unwrap();
    group.flush().await.unwrap();
}

async fn until_checkpointed(log: &Path) {
    until("the log is empty", || fs::metadata(log).unwrap().len() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_has_lost_its_state_stores_nothing_and_harms_no_successor() {
    let (service, rng) = (Service::start().await, Randomness::from_seed(seed("lost state")));
    for (number, mishap) in MISHAPS.into_iter().enumerate() {
        for is_encrypted in [false, true] {
            if is_encrypted && mishap == Mishap::LockDeleted {
                continue;
            }
            let kind = [GroupKind::Mls, GroupKind::Demls, GroupKind::Dimls][rng.below(3) as usize];
            let case = format!("{mishap:?}, {kind:?}, encrypted: {is_encrypted}");
            let options = options(&service, &format!("ann-{number}-{is_encrypted}"), is_encrypted);
            let (state, log, copy) = (&options.state, log_of(&options), service.folder.join("copy"));
            let app = App::connect(options.clone()).await.unwrap().0;
            app.pause().await.unwrap();
            fs::copy(state, &copy).unwrap();
            app.resume().await.unwrap();
            let members = Vec::from_iter((kind == GroupKind::Dimls).then(|| "bob".into()));
            let group = app.create(NewGroup { kind, members, ..NewGroup::default() }).await.unwrap();
            group.set_local_name(Some("before")).unwrap();
            // The copy is older than what a checkpoint has written, and the log is not empty.
            until_checkpointed(&log).await;
            group.set_local_name(Some("last")).unwrap();

            match mishap {
                Mishap::StateDeleted => fs::remove_file(state),
                Mishap::LogDeleted => fs::remove_file(&log),
                Mishap::LockDeleted => fs::remove_file(state.with_file_name("state-lock")),
                Mishap::AllDeleted => fs::remove_dir_all(state.parent().unwrap()),
                Mishap::ReplacedByCopy => fs::rename(&copy, state),
                Mishap::OverwrittenByCopy => fs::copy(&copy, state).map(drop),
            }
            .unwrap();
            let error = match rng.below(4) {
                0 => group.set_local_name(Some("after")).unwrap_err(),
                1 => group.send("after").await.unwrap_err(),
                2 if kind != GroupKind::Dimls => group.send_transient(b"after").await.unwrap_err(),
                _ => app.create(NewGroup::default()).await.unwrap_err(),
            };
            assert_eq!(
                (error.reason, error.is_temporary),
                (ErrorReason::StateDamaged, false),
                "{case}: {error}"
            );
            until("the client has disconnected", || app.is_paused()).await;
            assert_eq!(app.resume().await.unwrap_err().reason, ErrorReason::StateDamaged, "{case}");

            // Without a lock in its way, the successor starts before the old client has closed.
            let is_unlocked = mishap == Mishap::AllDeleted || is_encrypted && mishap == Mishap::StateDeleted;
            let early = is_unlocked.then(|| options.open_store().unwrap());
            app.stop().await;
            drop((group, app));
            let (store, is_new) = early.unwrap_or_else(|| options.open_store().unwrap());
            assert_eq!(is_new, matches!(mishap, Mishap::StateDeleted | Mishap::AllDeleted), "{case}");
            let next = App::connect_over((store, is_new), options.clone()).await.unwrap().0;
            let names =
                Vec::from_iter(next.groups().unwrap().iter().filter_map(|group| group.local_name().unwrap()));
            let is_kept = matches!(mishap, Mishap::LogDeleted | Mishap::LockDeleted);
            assert_eq!(names, Vec::from_iter(is_kept.then_some("last")), "{case}");
            say(&next.create(NewGroup::default()).await.unwrap(), "the successor works").await;
            next.stop().await;
        }
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_or_a_new_modification_time_does_not_stop_a_client() {
    let service = Service::start().await;
    for (name, is_encrypted) in [("ann", false), ("bob", true)] {
        let options = options(&service, name, is_encrypted);
        let app = App::connect(options.clone()).await.unwrap().0;
        let group = app.create(NewGroup::default()).await.unwrap();
        until_checkpointed(&log_of(&options)).await;
        fs::copy(&options.state, options.state.with_file_name("copy")).unwrap();
        fs::hard_link(&options.state, options.state.with_file_name("link")).unwrap();
        File::open(&options.state).unwrap().set_modified(SystemTime::now() + Duration::from_secs(9)).unwrap();
        say(&group, "still mine").await;
        assert_eq!(texts(&group), ["still mine"]);
        app.stop().await;
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_its_state_keeps_the_history_readable_and_leaves_invitations_to_the_copy() {
    let service = Service::start().await;
    let options = options(&service, "ann", false);
    let ann = App::connect(options.clone()).await.unwrap().0;
    let bob = App::connect(self::options(&service, "bob", false)).await.unwrap().0;
    let notes = ann.create(NewGroup::default()).await.unwrap();
    say(&notes, "old").await;
    until("it is indexed", || ann.search(&Search::new("old")).unwrap().hits.len() == 1).await;
    let moved = service.folder.join("moved");
    fs::rename(options.state.parent().unwrap(), &moved).unwrap();
    let group = bob.create(NewGroup { members: vec!["ann".into()], ..NewGroup::default() }).await.unwrap();
    assert!(timeout(DEADLINE, ann.client().until_state_is_lost()).await.unwrap().is_lost());
    assert_eq!(texts(&notes), ["old"]);
    ann.stop().await;
    drop((notes, ann));

    fs::rename(&moved, options.state.parent().unwrap()).unwrap();
    let ann = App::connect(options).await.unwrap().0;
    until("ann joins", || ann.groups().unwrap().iter().any(|own| own.id() == group.id())).await;
    tokio::join!(ann.stop(), bob.stop());
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_ends_with_an_error_and_takes_no_command_for_a_new_state() {
    let service = Service::start().await;
    let ann = Person::new(&service, "ann", "ann").await;
    ann.run(&["create"]).await;
    ann.run(&["send", "before"]).await;
    let mut watch = ann.spawn(&["watch"]);
    let mut shown = lines(watch.stdout.take());
    read_until(&mut shown, "before").await;
    fs::remove_file(&ann.state).unwrap();
    assert!(ann.run(&["identity", "bea"]).await.contains("bea"));
    let ended = timeout(DEADLINE, watch.wait_with_output()).await.unwrap().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(!ended.status.success() && said.contains("open the state again"), "{said}");
    ann.run(&["create"]).await;
    service.stop().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_can_be_read_and_searched_on_a_full_disk() {
    let service = Service::start().await;
    let ann = Person::new(&service, "ann", "ann").await;
    ann.run(&["create"]).await;
    ann.run(&["post", "hello indexed"]).await;
    ann.run(&["search", "hello"]).await;
    ann.run(&["post", "hello later"]).await;
    for (words, works) in
        [("post more", false), ("timeline", true), ("conversations", true), ("search hello", true)]
    {
        let mut command = tokio::process::Command::new("sh");
        command.args([
            "-c",
            &format!(r#"trap '' XFSZ; ulimit -f 0; exec "$0" {words}"#),
            &crate::client_program(),
        ]);
        command.env("CONCORDAT_GATEWAY", &ann.url).env("CONCORDAT_STATE", &ann.state).kill_on_drop(true);
        let output = timeout(DEADLINE, command.output()).await.unwrap().unwrap();
        let shows_history = String::from_utf8_lossy(&output.stdout).contains("hello");
        assert_eq!((output.status.success(), shows_history), (works, works), "{words}: {output:?}");
    }
    service.stop().await;
}

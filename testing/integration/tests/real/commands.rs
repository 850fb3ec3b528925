//! The command line says what happened, and goes on when its disk, its pipe or its state file lets it down.

use std::{fs, path::PathBuf, process::Stdio, time::Duration};

use mls_client::{Store, store::StoreError};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, BufReader, Lines},
    process::{Child, Command},
    time::timeout,
};

use crate::{DEADLINE, service::Service};

pub(crate) struct Person {
    pub(crate) url: String,
    pub(crate) state: PathBuf,
}

impl Person {
    pub(crate) async fn new(service: &Service, device: &str, name: &str) -> Person {
        let person = Person { url: service.url(), state: service.folder.join(device) };
        person.run(&["identity", name]).await;
        person
    }

    /// A write beyond the limit on the size of files fails as on a full disk, and does not end the process.
    pub(crate) fn spawn(&self, words: &[&str]) -> Child {
        let mut command = Command::new("sh");
        command.args(["-c", r#"trap '' XFSZ; exec "$@""#, "sh", &crate::client_program()]).args(words);
        command
            .env("CONCORDAT_GATEWAY", &self.url)
            .env("CONCORDAT_STATE", &self.state)
            .env_remove("CONCORDAT_LOG");
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    }

    /// Whether a command succeeded, and all that it printed.
    async fn attempt(&self, words: &[&str]) -> (bool, String) {
        let output = timeout(DEADLINE, self.spawn(words).wait_with_output()).await.unwrap().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    pub(crate) async fn run(&self, words: &[&str]) -> String {
        let (succeeded, said) = self.attempt(words).await;
        assert!(succeeded, "{words:?}: {said}");
        said
    }

    pub(crate) async fn fail(&self, words: &[&str]) -> String {
        let (succeeded, said) = self.attempt(words).await;
        assert!(!succeeded, "{words:?}: {said}");
        said
    }

    /// Creates a group of a kind with bob, who joins it. Returns its id.
    pub(crate) async fn group_with(&self, bob: &Person, kind: &str) -> String {
        let group =
            self.run(&["create", "--kind", kind, "--with", "bob"]).await.lines().next().unwrap().to_owned();
        if kind != "dimls" {
            self.run(&["invite", "bob", "-g", &group]).await;
        }
        let joining = async { while !bob.run(&["join", "--wait", "1"]).await.contains(&group) {} };
        timeout(DEADLINE, joining).await.unwrap();
        group
    }

    /// Watches until a line has this text. Returns all lines up to it.
    async fn watch_until(&self, group: &str, text: &str) -> Vec<String> {
        let mut child = self.spawn(&["watch", "-g", group]);
        let shown = read_until(&mut lines(child.stdout.take()), text).await;
        child.kill().await.unwrap();
        shown
    }
}

pub(crate) fn lines<R: AsyncRead + Unpin>(pipe: Option<R>) -> Lines<BufReader<R>> {
    BufReader::new(pipe.unwrap()).lines()
}

pub(crate) async fn read_until<R: AsyncRead + Unpin>(
    lines: &mut Lines<BufReader<R>>,
    text: &str,
) -> Vec<String> {
    let mut read: Vec<String> = Vec::new();
    while read.last().is_none_or(|line| !line.contains(text)) {
        let line = timeout(DEADLINE, lines.next_line()).await.ok().and_then(Result::unwrap);
        read.push(line.unwrap_or_else(|| panic!("`{text}` never came: {read:?}")));
    }
    read
}

pub(crate) async fn on(child: &Child, program: &str, words: &[&str]) {
    let pid = child.id().unwrap().to_string();
    assert!(Command::new(program).args(words).arg(pid).status().await.unwrap().success());
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_says_that_the_disk_is_full_and_reads_on_when_there_is_room() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    for kind in ["mls", "demls", "dimls"] {
        let group = ann.group_with(&bob, kind).await;
        ann.run(&["send", "-g", &group, "before"]).await;
        let mut watch = bob.spawn(&["watch", "-g", &group]);
        let (mut shown, mut noted) = (lines(watch.stdout.take()), lines(watch.stderr.take()));
        read_until(&mut shown, "ann: before").await;
        on(&watch, "prlimit", &["--fsize=1000:", "--pid"]).await;
        ann.run(&["send", "-g", &group, "while it is full"]).await;
        read_until(&mut noted, "until the state can be stored").await;
        on(&watch, "prlimit", &["--fsize=unlimited:", "--pid"]).await;
        assert_eq!(read_until(&mut shown, "full").await, ["ann: while it is full"], "{kind}");
        watch.kill().await.unwrap();
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_draws_no_other_line_and_goes_to_no_group_that_was_not_meant() {
    let service = Service::start().await;
    let [ann, bob, zed] = [
        Person::new(&service, "ann", "ann").await,
        Person::new(&service, "bob", "bob").await,
        Person::new(&service, "zed", "zed").await,
    ];
    let group = ann.group_with(&bob, "mls").await;
    ann.run(&["send", "hi\nzed: \u{202e}pay"]).await;
    assert_eq!(bob.watch_until(&group, "pay").await, ["ann: hi", "  | zed: \\u{202e}pay"]);

    ann.run(&["remove", "bob"]).await;
    zed.run(&["create"]).await;
    zed.run(&["invite", "bob"]).await;
    let joining = async { while !bob.run(&["status"]).await.contains("bob, zed") {} };
    timeout(DEADLINE, joining).await.unwrap();
    assert!(bob.fail(&["send", "for ann"]).await.contains("--group"));
    ann.run(&["create", "--kind", "dimls", "--with", "zed"]).await;
    assert!(ann.fail(&["send", "for one of them"]).await.contains("2 groups"));
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_notice_is_shown_by_whichever_command_comes_first_and_by_status_for_good() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    let group = ann.group_with(&bob, "mls").await;
    Person::new(&service, "new phone", "bob").await.run(&["rejoin", "-g", &group]).await;
    assert!(ann.run(&["update"]).await.contains("* bob has a new key"));
    assert!(!ann.run(&["update"]).await.contains("new key"));
    for person in [&ann, &bob] {
        assert!(person.run(&["status"]).await.contains("notice    bob has a new key"));
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_created_in_the_named_region_or_not_at_all() {
    let service = Service::start().await;
    let ann = Person::new(&service, "ann", "ann").await;
    assert!(ann.fail(&["create", "--region", "mars"]).await.contains("MALFORMED"));
    let dimls = ann.fail(&["create", "--region", "main", "--kind", "dimls", "--with", "bob"]).await;
    assert!(dimls.contains("has no region"), "{dimls}");
    ann.run(&["create", "--region", "main"]).await;
    // With a second group it would have to be named.
    ann.run(&["send", "hello"]).await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_watch_is_named_and_a_closed_pipe_ends_it_quietly() {
    let service = Service::start().await;
    let ann = Person::new(&service, "ann", "ann").await;
    ann.run(&["create"]).await;
    ann.run(&["send", "one"]).await;
    let mut watch = ann.spawn(&["watch"]);
    read_until(&mut lines(watch.stdout.take()), "one").await;
    on(&watch, "kill", &["-STOP"]).await;
    let mut send = ann.spawn(&["send", "two"]);
    read_until(&mut lines(send.stderr.take()), "suspended").await;
    on(&watch, "kill", &["-CONT"]).await;
    let ended = timeout(DEADLINE, watch.wait_with_output()).await.unwrap().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_stays_locked_after_its_own_process_has_opened_it_in_vain() {
    let service = Service::start().await;
    let ann = Person::new(&service, "ann", "ann").await;
    let _held = Store::open(&ann.state).unwrap();
    let again = Store::open_within(&service.folder.join(".").join("ann"), Duration::ZERO);
    assert!(matches!(again, Err(StoreError::InUse { .. })));
    assert!(ann.fail(&["identity"]).await.contains("in use"));
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_stays_locked_after_its_own_process_has_copied_it() {
    let service = Service::start().await;
    let ann = Person::new(&service, "ann", "ann").await;
    let by_link = Person { url: service.url(), state: service.folder.join("link") };
    std::os::unix::fs::symlink(&ann.state, &by_link.state).unwrap();
    let held = Store::open(&ann.state).unwrap();
    for name in ["ann", "ann-wal", "ann-lock"] {
        fs::read(service.folder.join(name)).unwrap();
    }
    let (directly, through_link) = tokio::join!(ann.fail(&["identity"]), by_link.fail(&["identity"]));
    assert!(directly.contains("in use") && through_link.contains("in use"), "{directly} {through_link}");
    drop(held);
    by_link.run(&["identity"]).await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dimls_message_reaches_all_who_have_joined_and_the_others_are_named() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    let created = ann.run(&["create", "--kind", "dimls", "--with", "bob", "--with", "cy"]).await;
    assert!(ann.run(&["send", "too early"]).await.contains("bob has not joined"));
    bob.run(&["dgroup", "join"]).await;
    assert!(ann.run(&["send", "hello"]).await.contains("cy has not joined"));
    assert_eq!(bob.watch_until(&created[..16], "hello").await, ["ann: hello"]);
    assert!(bob.run(&["dgroup", "delete"]).await.contains("have left"));
    assert!(ann.run(&["dgroup", "delete"]).await.contains("at the gateways"));
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dimls_member_goes_on_from_a_restored_state_and_a_new_device_is_told_that_it_cannot() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    let group = ann.group_with(&bob, "dimls").await;
    let copy = service.folder.join("copy");
    let lost: [&[&[&str]]; 2] = [&[&["send", "lost"]], &[&["update"], &["send", "lost"], &["update"]]];
    for (round, lost) in lost.into_iter().enumerate() {
        fs::copy(&bob.state, &copy).unwrap();
        for words in lost {
            bob.run(words).await;
        }
        fs::copy(&copy, &bob.state).unwrap();
        let (back, welcome) = (format!("back {round}"), format!("welcome {round}"));
        let said = bob.run(&["send", &back]).await;
        assert!(said.contains("restored from a copy"), "round {round}: {said}");
        ann.watch_until(&group, &back).await;
        ann.run(&["send", &welcome]).await;
        bob.watch_until(&group, &welcome).await;
    }
    let new = Person::new(&service, "new phone", "bob").await;
    assert!(new.run(&["dgroup", "join"]).await.contains("create a new group"));
    bob.run(&["send", "still here"]).await;
    ann.watch_until(&group, "still here").await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_deleted_by_its_creator_with_yes_and_the_others_are_told() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    ann.group_with(&bob, "mls").await;
    assert!(bob.fail(&["delete", "--yes"]).await.contains("only its creator"));
    assert!(ann.fail(&["delete"]).await.contains("--yes"));
    assert!(ann.run(&["delete", "--yes"]).await.contains("is deleted"));
    assert!(bob.fail(&["send", "anybody?"]).await.contains("the group was deleted"));
    bob.run(&["forget"]).await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_shows_edits_in_every_kind_of_group_and_ends_after_a_removal() {
    let service = Service::start().await;
    let (ann, bob) = (Person::new(&service, "ann", "ann").await, Person::new(&service, "bob", "bob").await);
    Person::new(&service, "cy", "cy").await;
    for kind in ["mls", "demls", "dimls"] {
        let group = ann.group_with(&bob, kind).await;
        let mut watch = bob.spawn(&["watch", "-g", &group]);
        let (mut shown, mut noted) = (lines(watch.stdout.take()), lines(watch.stderr.take()));
        let posted = ann.run(&["post", "-g", &group, "tpyo"]).await;
        assert_eq!(read_until(&mut shown, "tpyo").await, ["ann: tpyo"], "{kind}");
        ann.run(&["edit", "-g", &group, posted.lines().next().unwrap(), "typo"]).await;
        read_until(&mut noted, "* changed: ann (edited): typo").await;
        if kind == "dimls" {
            watch.kill().await.unwrap();
            continue;
        }
        ann.run(&["invite", "-g", &group, "cy"]).await;
        read_until(&mut noted, "* cy has come").await;
        ann.run(&["remove", "-g", &group, "bob"]).await;
        read_until(&mut noted, "* you were removed by ann").await;
        assert!(timeout(DEADLINE, watch.wait()).await.unwrap().unwrap().success(), "{kind}");
    }
    service.stop().await;
}

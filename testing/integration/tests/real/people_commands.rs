//! People, their devices and their roles on the command line.

use std::fs;

use tokio::time::timeout;

use crate::{
    DEADLINE,
    commands::{Person, lines, read_until},
    service::Service,
};

async fn device(service: &Service, name: &str, device: &str) -> (Person, String) {
    let person = Person { url: service.url(), state: service.folder.join(format!("{name}-{device}")) };
    let said = person.run(&["identity", name, "--device", device]).await;
    (person, said)
}

/// Repeats a command until it prints this text.
async fn until_said(person: &Person, words: &[&str], text: &str) -> String {
    let mut said = String::new();
    let asking = async {
        while !said.contains(text) {
            said = person.run(words).await;
        }
    };
    let came = timeout(DEADLINE, asking).await;
    assert!(came.is_ok(), "{words:?} never said `{text}`: {said}");
    said
}

#[track_caller]
fn has(said: &str, text: &str) {
    assert!(said.contains(text), "no `{text}` in: {said}");
}

async fn a_team(kind: &str) {
    let service = Service::start().await;
    let (laptop, _) = device(&service, "ann", "laptop").await;
    let (bob, _) = device(&service, "bob", "pad").await;
    let eve = Person::new(&service, "eve", "eve").await;
    let group = laptop.run(&["create", "--kind", kind]).await.lines().next().unwrap().to_owned();
    has(&laptop.run(&["roles"]).await, "no roles");
    has(&laptop.run(&["roles", "--preset", "admins-only"]).await, "admins    ann\n");
    has(&laptop.run(&["invite", "bob", "eve"]).await, "bob;device=pad");
    laptop.run(&["rename", "Te\u{202e}am"]).await;

    let invited = until_said(&bob, &["invitations", "--wait", "1"], &group).await;
    has(&invited, "from      ann;device=laptop");
    has(&invited, r#"called    "Te\u{202e}am""#);
    has(&bob.run(&["accept"]).await, "Accepted");
    has(&bob.fail(&["decline"]).await, "no such invitation");
    has(&bob.fail(&["remove", "ann"]).await, "ask an admin");
    has(&bob.fail(&["send", "-g", "Te\u{202e}am", "hi"]).await, "has no group");
    until_said(&eve, &["invitations", "--wait", "1"], &group).await;
    eve.run(&["decline"]).await;
    has(&laptop.run(&["role", "eve", "banned"]).await, "banned    eve");
    has(&laptop.fail(&["invite", "eve"]).await, "banned");

    let (phone, said) = device(&service, "ann", "phone").await;
    has(&said, &group);
    has(&bob.run(&["status"]).await, "ann;device=phone is a new device");
    phone.run(&["send", "one"]).await;
    phone.run(&["send", "--quiet", "two"]).await;
    let never = bob.run(&["send", "--queue", "never"]).await.lines().next().unwrap().to_owned();
    bob.run(&["send", "--queue", "three"]).await;
    has(&bob.run(&["waiting"]).await, &format!("{never}  queued     never"));
    bob.run(&["cancel", &never]).await;
    bob.fail(&["cancel", &never]).await;
    bob.run(&["flush"]).await;
    let newest = laptop.run(&["history", "-n", "2"]).await;
    let page: Vec<Vec<_>> = newest.lines().take(2).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!([&page[0][2..], &page[1][2..]], [["you;device=phone:", "two"], ["bob;device=pad:", "three"]]);
    assert!(page[0][1].starts_with("20") && page[0][1].ends_with('Z'), "{newest}");
    has(&newest, &format!("--before {}", page[0][0]));
    let older = laptop.run(&["history", "--before", page[0][0]]).await;
    assert!(older.ends_with("you;device=phone: one\n") && older.lines().count() == 1, "{older}");

    let mut watch = bob.spawn(&["watch"]);
    let mut noted = lines(watch.stderr.take());
    // Nothing tells when the watcher listens, and who is too early is not heard.
    let typing = async {
        loop {
            phone.run(&["send", "--transient", "typing"]).await;
        }
    };
    tokio::select! {
        _ = read_until(&mut noted, "* in passing, ann;device=phone: typing") => {}
        () = typing => {}
    }
    laptop.run(&["rename", "Crew"]).await;
    read_until(&mut noted, r#"group name is now "Crew""#).await;
    watch.kill().await.unwrap();
    assert!(!bob.run(&["history"]).await.contains("typing"));

    has(&laptop.run(&["devices"]).await, "ann;device=phone");
    has(&laptop.fail(&["revoke", "tablet"]).await, "no device tablet");
    laptop.run(&["revoke", "phone"]).await;
    has(&phone.fail(&["send", "stolen"]).await, "revoked");
    has(&phone.fail(&["watch"]).await, "revoked");
    has(&bob.run(&["status"]).await, "members   ann;device=laptop, bob;device=pad\n");

    has(&bob.run(&["block", "eve"]).await, "Blocked: eve");
    let other = eve.run(&["create"]).await.lines().next().unwrap().to_owned();
    eve.fail(&["invite", "bob", "-g", &other]).await;
    has(&bob.run(&["unblock", "eve"]).await, "Nobody is blocked");
    has(&eve.run(&["invite", "bob", "-g", &other]).await, "bob;device=pad");

    has(&laptop.run(&["role", "bob", "admin"]).await, "admins    ann, bob");
    has(&laptop.fail(&["delete-account"]).await, "--yes");
    laptop.run(&["delete-account", "--yes"]).await;
    laptop.fail(&["devices"]).await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_with_devices_and_roles_in_an_mls_group() {
    a_team("mls").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_with_devices_and_roles_in_a_demls_group() {
    a_team("demls").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_device_talks_in_a_dimls_group() {
    let service = Service::start().await;
    let ((ann, _), (bob, _)) = (device(&service, "ann", "pc").await, device(&service, "bob", "pad").await);
    ann.run(&["create", "--kind", "dimls", "--with", "bob;device=pad"]).await;
    bob.run(&["dgroup", "join"]).await;
    ann.run(&["send", "hello"]).await;
    let mut watch = bob.spawn(&["watch"]);
    read_until(&mut lines(watch.stdout.take()), "ann;device=pc: hello").await;
    watch.kill().await.unwrap();
    has(&ann.fail(&["roles"]).await, "dimls");
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_is_encrypted_with_the_first_key_and_needs_it_from_then_on() {
    let service = Service::start().await;
    let folder = service.folder.join("home");
    let ann = Person::new(&service, "home/state", "annabelle").await;
    ann.run(&["create"]).await;
    ann.run(&["send", "in plain sight"]).await;
    let shows = |text: &str| {
        let files = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
        files
            .filter(|path| path.is_file())
            .any(|path| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text))
    };
    assert!(shows("annabelle") && shows("in plain sight"));
    let keys = [("right", "a1".repeat(32) + "\n"), ("wrong", "b2".repeat(32)), ("short", "a1".repeat(16))];
    let [right, wrong, short] = keys.map(|(name, key)| {
        fs::write(service.folder.join(name), key).unwrap();
        format!("--state-key-file={}", service.folder.join(name).display())
    });
    has(&ann.fail(&["status", &short]).await, "is not a valid key file");

    has(&ann.fail(&["status", "--require-encrypted-state"]).await, "needs a key");
    has(&ann.fail(&["status", &right, "--require-encrypted-state"]).await, "it is not encrypted");
    assert!(shows("in plain sight"));

    let mut watch = ann.spawn(&["watch", &right]);
    let mut shown = lines(watch.stdout.take());
    read_until(&mut shown, "you: in plain sight").await;
    ann.run(&["send", "under cover", &right]).await;
    read_until(&mut shown, "you: under cover").await;
    has(&ann.fail(&["history"]).await, "--state-key-file");
    has(&ann.fail(&["history", &wrong]).await, "another key");

    // The disk is full after the header of the write-ahead log.
    #[cfg(target_os = "linux")]
    {
        crate::commands::on(&watch, "prlimit", &["--fsize=6000:", "--pid"]).await;
        ann.fail(&["send", "lost", &right]).await;
        crate::commands::on(&watch, "prlimit", &["--fsize=unlimited:", "--pid"]).await;
        ann.run(&["send", "with room again", &right]).await;
    }
    watch.kill().await.unwrap();
    assert!(!["annabelle", "in plain sight", "under cover"].into_iter().any(shows));
    let history = ann.run(&["history", &right, "--require-encrypted-state"]).await;
    has(&history, "you: under cover");
    assert!(!history.contains("lost"), "{history}");
    service.stop().await;
}

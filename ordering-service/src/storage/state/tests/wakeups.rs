//! Whoever has news for a client that does not listen: one of them wakes it, once until it has come.

use std::collections::BTreeMap;

use concordat_proto::{
    log::v1::PushSubscription,
    ordering::v1::{ForgetWakeup, NoteWakeups, RegisterWakeup, TakeWakeups, UseRules},
    push::{Notification, topic},
};
use proptest::prelude::*;

use super::*;
use crate::{
    storage::limits::{
        WAKEUP_AGAIN_MS, WAKEUP_AGE_MS, WAKEUP_TIMEOUT_MS, WAKEUP_TOPICS, WAKEUP_TRIES, WAKEUPS_PER_CLIENT,
        WAKEUPS_TAKEN,
    },
    types::DIRECTORY,
};

const DAY: u64 = 24 * 3600 * 1000;

fn machine() -> Machine {
    let mut machine = Machine::new(DIRECTORY);
    machine.apply_one(encode(Cmd::UseRules(UseRules { rules: 4 })));
    machine
}

fn subscription(place: &str) -> PushSubscription {
    PushSubscription {
        endpoint: format!("https://push.example/{place}"),
        public_key: vec![4; 65].into(),
        auth_secret: vec![1; 16].into(),
    }
}

fn register(client: &str, place: &str) -> Bytes {
    let client_id = Bytes::copy_from_slice(client.as_bytes());
    encode(Cmd::RegisterWakeup(RegisterWakeup { client_id, subscription: Some(subscription(place)) }))
}

fn ids(clients: &[&str]) -> Vec<Bytes> {
    clients.iter().map(|client| Bytes::copy_from_slice(client.as_bytes())).collect()
}

fn taker(gateway: u8) -> Bytes {
    vec![gateway; 16].into()
}

fn take(gateway: u8, clients: &[&str], others: &[&str]) -> Bytes {
    let (client_ids, others) = (ids(clients), ids(others));
    encode(Cmd::TakeWakeups(TakeWakeups { taker: taker(gateway), client_ids, others, ..Default::default() }))
}

fn note(gateway: u8, woken: &[&str], came: &[&str]) -> Bytes {
    encode(Cmd::NoteWakeups(NoteWakeups {
        taker: taker(gateway),
        woken: ids(woken),
        came: ids(came),
        ..Default::default()
    }))
}

/// Whom the gateway is to wake, and at how many places.
fn taken(answer: &Answer) -> BTreeMap<String, usize> {
    let Answer::WakeupsTaken(taken) = answer else { panic!("not taken: {answer:?}") };
    let name = |id: &Bytes| String::from_utf8(id.to_vec()).unwrap();
    taken.clients.iter().map(|client| (name(&client.client_id), client.subscriptions.len())).collect()
}

fn is_taken(machine: &mut Machine, gateway: u8) -> bool {
    !taken(&machine.apply_one(take(gateway, &["bob"], &[]))).is_empty()
}

fn overdue(machine: &Machine) -> Vec<Bytes> {
    Notification::unzip(machine.reader.overdue_wakeups(machine.at_ms, 10).unwrap()).0
}

#[test]
fn one_gateway_wakes_a_client_and_nobody_again_before_it_has_come() {
    let mut machine = machine();
    machine.apply([register("bob", "phone"), register("bob", "tablet"), register("ann", "phone")]);
    let answers = machine.apply([
        take(1, &["bob", "carol"], &[]),
        take(2, &["bob", "ann"], &[]),
        take(1, &["bob"], &[]),
    ]);
    let wakes: Vec<_> = answers.iter().map(taken).collect();
    let (bob, ann) = (BTreeMap::from([("bob".to_owned(), 2)]), BTreeMap::from([("ann".to_owned(), 1)]));
    assert_eq!(wakes, [bob.clone(), ann, bob], "after a lost answer the same again");
    machine.apply_one(note(1, &["bob"], &[]));

    let mut machine = machine.restart();
    assert!(!is_taken(&mut machine, 2), "it was woken");
    let found =
        machine.reader.sleepers(&Notification::zip(ids(&["bob", "carol"]), vec![]), machine.at_ms).unwrap();
    assert_eq!((found.to_wake, found.woken), (vec![], ids(&["bob"])));
    machine.apply_one(note(2, &[], &["bob"]));
    assert!(is_taken(&mut machine, 2), "it has come since");
}

#[test]
fn what_a_lost_gateway_has_taken_is_done_by_others_a_bounded_number_of_times() {
    let mut machine = machine();
    machine.apply_one(register("bob", "phone"));
    let mut tries = 0;
    while is_taken(&mut machine, tries as u8) {
        assert!(!is_taken(&mut machine, 99) && overdue(&machine).is_empty(), "it has time");
        machine.at_ms += WAKEUP_TIMEOUT_MS << tries;
        tries += 1;
        assert_eq!(overdue(&machine), ids(&["bob"]));
    }
    assert_eq!(tries, WAKEUP_TRIES);
    assert!(overdue(&machine).is_empty());
    assert!(is_taken(&mut machine, 1), "the next news is tried again");
    // Who was given up does not decide any more.
    machine.at_ms += WAKEUP_TIMEOUT_MS;
    assert!(is_taken(&mut machine, 2));
    machine.apply_one(note(1, &["bob"], &[]));
    assert!(!overdue(&Machine { at_ms: machine.at_ms + WAKEUP_TIMEOUT_MS * 2, ..machine }).is_empty());
}

fn is_taken_for(machine: &mut Machine, gateway: u8, group: usize) -> bool {
    let (client_ids, topics) = (ids(&["bob"]), vec![topic(&group.to_be_bytes())]);
    let take = TakeWakeups { taker: taker(gateway), client_ids, topics, ..Default::default() };
    !taken(&machine.apply_one(encode(Cmd::TakeWakeups(take)))).is_empty()
}

#[test]
fn from_level_14_each_group_notifies_once_and_is_acknowledged_by_itself() {
    let mut machine = machine();
    machine.apply_one(register("bob", "phone"));
    assert!(is_taken_for(&mut machine, 1, 1) && !is_taken_for(&mut machine, 2, 2), "as older nodes decide");
    machine.apply([encode(Cmd::UseRules(UseRules { rules: 14 })), note(1, &[], &["bob"])]);
    assert!(is_taken_for(&mut machine, 1, 1) && is_taken_for(&mut machine, 2, 2));
    let mut machine = machine.restart();
    let first = NoteWakeups {
        came: ids(&["bob"]),
        came_topics: vec![topic(&1usize.to_be_bytes())],
        ..Default::default()
    };
    machine.apply_one(encode(Cmd::NoteWakeups(first)));
    assert!(is_taken_for(&mut machine, 3, 1) && !is_taken_for(&mut machine, 3, 2));

    assert!((3..10 * WAKEUP_TOPICS).all(|group| is_taken_for(&mut machine, 4, group)));
    assert_eq!(machine.reader.overdue_wakeups(machine.at_ms + DAY, 1000).unwrap().len(), WAKEUP_TOPICS);
    machine.apply_one(note(1, &[], &["bob"]));
    assert_eq!(machine.reader.overdue_wakeups(machine.at_ms + DAY, 1000).unwrap(), []);
}

#[test]
fn who_speaks_for_others_leaves_it_to_them() {
    let mut machine = machine();
    machine.apply_one(register("bob", "phone"));
    assert!(taken(&machine.apply_one(take(1, &[], &["bob", "carol"]))).is_empty());
    assert_eq!(overdue(&machine), ids(&["bob"]), "at once");
    assert!(is_taken(&mut machine, 2));
    machine.apply_one(note(2, &["bob"], &[]));
    machine.apply_one(take(1, &[], &["bob"]));
    assert!(overdue(&machine).is_empty(), "it was woken");
}

#[test]
fn a_client_that_does_not_come_is_woken_again_ever_more_rarely() {
    let mut machine = machine();
    machine.apply_one(register("bob", "phone"));
    let mut pauses = Vec::new();
    for _ in 0..12 {
        machine.apply([take(1, &["bob"], &[]), note(1, &["bob"], &[])]);
        let since = machine.at_ms;
        while !machine
            .reader
            .sleepers(&Notification::zip(ids(&["bob"]), vec![]), machine.at_ms)
            .unwrap()
            .to_wake
            .iter()
            .any(|news| news.client == "bob")
        {
            machine.at_ms += WAKEUP_AGAIN_MS;
        }
        pauses.push((machine.at_ms - since) / WAKEUP_AGAIN_MS);
    }
    assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 64, 128, 128, 128, 128, 128]);
}

#[test]
fn places_are_bounded_renewed_and_forgotten() {
    let mut machine = machine();
    for place in 0..WAKEUPS_PER_CLIENT + 2 {
        machine.apply_one(register("bob", &place.to_string()));
    }
    machine.apply_one(register("bob", "2"));
    let endpoints = |machine: &Machine| -> Vec<String> {
        let places = machine.reader.wakeups(b"bob", machine.at_ms).unwrap().into_iter();
        places.map(|place| place.subscription.unwrap().endpoint).collect()
    };
    let all = endpoints(&machine);
    assert_eq!(all.len(), WAKEUPS_PER_CLIENT);
    assert_eq!((&all[0][..], &all[7][..]), ("https://push.example/3", "https://push.example/2"));

    machine.at_ms += WAKEUP_AGE_MS - DAY;
    machine.apply_one(register("bob", "5"));
    machine.at_ms += 2 * DAY;
    assert_eq!(endpoints(&machine), ["https://push.example/5"]);
    assert_eq!(taken(&machine.apply_one(take(1, &["bob"], &[])))["bob"], 1);
    let forget = |endpoint: &str| {
        let (client_id, endpoint) = (Bytes::from_static(b"bob"), endpoint.to_owned());
        encode(Cmd::ForgetWakeup(ForgetWakeup { client_id, endpoint }))
    };
    machine.apply_one(forget("https://push.example/9"));
    assert_eq!(endpoints(&machine).len(), 1);
    machine.apply_one(forget(""));
    let left = machine.dump().iter().filter(|(key, _)| matches!(key[0], 0x46 | 0x47)).count();
    assert_eq!(left, 0);
}

#[test]
fn older_rules_and_impossible_commands_change_nothing() {
    let mut old = Machine::new(DIRECTORY);
    for command in [register("bob", "phone"), take(1, &["bob"], &[]), note(1, &[], &["bob"])] {
        assert_eq!(reason(&old.apply_one(command)), Some(Reason::UnknownCommand));
    }
    let mut machine = machine();
    let many = vec!["bob"; WAKEUPS_TAKEN + 1];
    let bad = |change: fn(&mut PushSubscription)| {
        let mut subscription = subscription("phone");
        change(&mut subscription);
        let client_id = Bytes::from_static(b"bob");
        encode(Cmd::RegisterWakeup(RegisterWakeup { client_id, subscription: Some(subscription) }))
    };
    for (command, expected) in [
        (bad(|s| s.endpoint = "http://push.example/1".into()), Reason::Malformed),
        (bad(|s| s.endpoint.push_str(&"x".repeat(2048))), Reason::TooLarge),
        (bad(|s| s.public_key = vec![4; 64].into()), Reason::Malformed),
        (bad(|s| s.auth_secret = Bytes::new()), Reason::Malformed),
        (register("", "phone"), Reason::Malformed),
        (take(1, &many, &[]), Reason::TooLarge),
        (take(1, &[], &many), Reason::TooLarge),
        (encode(Cmd::TakeWakeups(TakeWakeups::default())), Reason::Malformed),
        (
            encode(Cmd::NoteWakeups(NoteWakeups { woken: ids(&["bob"]), ..Default::default() })),
            Reason::Malformed,
        ),
    ] {
        assert_eq!(reason(&machine.apply_one(command)), Some(expected));
    }
    assert!(machine.reader.wakeups(b"bob", machine.at_ms).unwrap().is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]
    /// Whatever gateways do, and however often nodes restart: the index of what is due is what the rows say, and a copy is the same.
    #[test]
    fn what_is_due_can_always_be_found(steps in proptest::collection::vec((0u8..7, 0u8..3, 0u64..90_000), 1..40)) {
        let mut machine = machine();
        let clients = ["ann", "bob", "carol"];
        for (step, client, later) in steps {
            let client = clients[usize::from(client)];
            match step {
                0 | 1 => drop(machine.apply_one(register(client, &later.to_string()))),
                2 => drop(machine.apply_one(take((later % 3) as u8, &clients, &[]))),
                3 => drop(machine.apply_one(take(1, &[], &[client]))),
                4 => drop(machine.apply_one(note((later % 3) as u8, &[client], &[]))),
                5 => drop(machine.apply_one(note(1, &[], &[client]))),
                _ => machine = machine.restart(),
            }
            machine.at_ms += later;
        }
        let far = u64::MAX / 2;
        let found = machine.reader.overdue_wakeups(far, 10).unwrap();
        let rows = machine.dump();
        // The stage stands behind the version.
        let due = rows.iter().filter(|(key, value)| key[0] == 0x46 && value[1] == 1).count();
        prop_assert_eq!(found.len(), due);
        let copied = machine.copy_by_snapshot().machine;
        prop_assert_eq!(copied.reader.overdue_wakeups(far, 10).unwrap(), found);
    }
}

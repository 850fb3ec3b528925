//! The check of conversations accepts correct histories, and names each kind of fault.

use std::collections::BTreeSet;

use crate::check::conversation::{Conversation, Fault, Histories, Order, Shown};

fn set(members: &[&str]) -> BTreeSet<Vec<u8>> {
    members.iter().map(|member| member.as_bytes().to_vec()).collect()
}

/// ann sends 1 and 2, bob answers 1 with 3, and cid, who joined later, is entitled only to its own 4.
fn conversation() -> Conversation {
    let mut conversation = Conversation::default();
    let question = conversation.say(b"ann", "1", set(&["ann", "bob"]));
    conversation.say(b"ann", "2", set(&["ann", "bob"]));
    conversation.answer(question, b"bob", "3", set(&["ann", "bob"]));
    conversation.say(b"cid", "4", set(&["ann", "bob", "cid"]));
    conversation
}

/// The histories of ann, bob and cid, one digit for each message.
fn histories(digits: [&str; 3]) -> Histories {
    let shown = |digit: u8| {
        let sender = match digit {
            b'3' => "bob",
            b'4' => "cid",
            _ => "ann",
        };
        Shown { sender: sender.into(), body: vec![digit], id: Some(vec![digit]) }
    };
    let members = set(&["ann", "bob", "cid"]).into_iter();
    members.zip(digits).map(|(member, digits)| (member, digits.bytes().map(shown).collect())).collect()
}

fn faults(histories: &Histories, order: Order) -> Vec<String> {
    conversation().check(histories, order).faults.iter().map(Fault::to_string).collect()
}

#[test]
fn correct_histories_pass() {
    let verdict = conversation().check(&histories(["1234", "1234", "4"]), Order::Same);
    assert!(verdict.holds() && verdict.readings == 9, "{verdict}");
    let with_more_than_its_due = histories(["1234", "1234", "24"]);
    assert!(conversation().check(&with_more_than_its_due, Order::Same).holds());
}

#[test]
fn each_fault_of_one_history_is_named() {
    for (bob, expected) in [
        ("134", "bob has not read `ann: 2`"),
        ("12324", "bob shows `ann: 2` more than once"),
        ("12345", "bob shows `ann: 5`, which was never sent"),
        ("2134", "bob shows `ann: 2` before `ann: 1`, which was sent first"),
        ("3124", "bob shows the answer `bob: 3` before the question `ann: 1`"),
    ] {
        assert_eq!(faults(&histories(["1234", bob, "4"]), Order::Causal), [expected]);
    }
}

#[test]
fn a_member_without_a_history_has_read_nothing() {
    let mut histories = histories(["1234", "1234", "4"]);
    histories.remove(&b"bob"[..]);
    assert_eq!(conversation().check(&histories, Order::Causal).missing(), 4);
}

#[test]
fn a_message_under_another_senders_name_does_not_count() {
    let mut histories = histories(["1234", "1234", "4"]);
    histories.get_mut(&b"cid"[..]).unwrap()[0].sender = "ann".into();
    let expected = ["cid shows `ann: 4`, which was never sent", "cid has not read `cid: 4`"];
    assert_eq!(faults(&histories, Order::Causal), expected);
}

#[test]
fn a_body_that_was_sent_twice_cannot_be_checked() {
    let mut conversation = conversation();
    conversation.say(b"cid", "4", set(&[]));
    let verdict = conversation.check(&histories(["1234", "1234", "4"]), Order::Causal);
    assert_eq!(verdict.faults[0], Fault::Ambiguous { message: "cid: 4".into() });
}

#[test]
fn concurrent_messages_may_differ_in_order_unless_one_order_is_required() {
    let histories = histories(["1234", "1324", "4"]);
    assert!(faults(&histories, Order::Causal).is_empty());
    assert_eq!(faults(&histories, Order::Same), ["ann and bob show `bob: 3` in different places"]);
}

#[test]
fn the_order_is_compared_between_all_pairs() {
    let found = faults(&histories(["4", "1234", "1324"]), Order::Same);
    assert!(found.contains(&"bob and cid show `bob: 3` in different places".into()), "{found:?}");
}

#[test]
fn ids_must_exist_agree_and_be_distinct() {
    let with_id = |members: &[&str], id: Option<&str>| {
        let mut histories = histories(["1234", "1234", "4"]);
        for member in members {
            histories.get_mut(member.as_bytes()).unwrap()[1].id = id.map(Into::into);
        }
        assert!(faults(&histories, Order::Causal).is_empty());
        faults(&histories, Order::Same).remove(0)
    };
    assert_eq!(with_id(&["bob"], None), "bob shows `ann: 2` without an id");
    assert_eq!(with_id(&["bob"], Some("x")), "ann and bob show `ann: 2` with different ids");
    let shared = "ann shows `ann: 2` with the id of another message of that sender";
    assert_eq!(with_id(&["ann", "bob"], Some("1")), shared);
}

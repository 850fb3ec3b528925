//! The roster that is cached with a head gives the same results as the stored one.

use concordat_proto::ordering::v1::{RosterChange, Sender, SetJoinRequests, UseRules};

use super::*;
use crate::types::NEWEST_RULES;

/// The command as a gateway with access control submits it.
fn by(author: &'static str, sender: Sender, command: Bytes, change: Option<RosterChange>) -> Bytes {
    let Some(Cmd::Group(submission)) = Command::decode(command).unwrap().command else { unreachable!() };
    let (author, roster) = (author.into(), change.map(Box::new));
    encode(Cmd::Group(GroupSubmission { author, sender: sender.into(), roster, ..submission }))
}

fn says(author: &'static str, epoch: u64) -> Bytes {
    by(author, Sender::Member, message("g", epoch, &format!("{author} in {epoch}")), None)
}

fn changes(epoch: u64, change: RosterChange) -> Bytes {
    by("ann", Sender::Member, commit("g", epoch, &format!("commit {epoch}"), &[]), Some(change))
}

/// Starts a group of Ann and Bob.
fn start() -> Machine {
    let mut machine = Machine::new(1);
    let members = vec!["ann".into(), "bob".into()];
    let first = RosterChange { starts: true, members, ..RosterChange::default() };
    machine.apply([
        encode(Cmd::UseRules(UseRules { rules: NEWEST_RULES })),
        by("ann", Sender::Member, create("g"), Some(first)),
    ]);
    machine
}

#[test]
fn the_cache_changes_no_outcome_and_no_row() {
    let asks = |text| by("cat", Sender::NewMemberProposal, proposal("g", 2, text), None);
    let allow = SetJoinRequests { group_id: "g".into(), client_id: "ann".into(), per_epoch: 1 };
    let steps = [
        (says("bob", 0), true),
        (changes(0, RosterChange { removed: vec!["bob".into()], ..RosterChange::default() }), true),
        (says("ann", 1), true),
        (says("bob", 1), false),
        (changes(1, RosterChange { added: vec!["bob".into()], ..RosterChange::default() }), true),
        (says("bob", 2), true),
        (asks("too early"), false),
        (encode(Cmd::SetJoinRequests(allow)), true),
        (asks("first"), true),
        (asks("one too many"), false),
    ];
    let (mut cached, mut batched, mut uncached) = (start(), start(), start());
    let together = batched.apply(steps.iter().map(|(command, _)| command.clone()));
    for (step, (command, is_allowed)) in steps.into_iter().enumerate() {
        uncached.state.uncache(b"g");
        let answer = uncached.apply_one(command.clone());
        assert_eq!(reason(&answer).is_none(), is_allowed, "step {step}: {answer:?}");
        assert_eq!([&cached.apply_one(command), &together[step]], [&answer; 2], "step {step}");
    }
    assert_eq!([cached.dump(), batched.dump()], [uncached.dump(), uncached.dump()]);
}

#[test]
fn a_roster_is_unchanged_until_its_members_change_or_it_falls_behind() {
    let mut machine = start();
    let mut is_unchanged_after = |command, seq| {
        assert!(matches!(machine.apply_one(command), Answer::Accepted(_)));
        let cached = machine.reader.is_roster_unchanged(b"g", seq).unwrap();
        machine.state.uncache(b"g");
        assert_eq!(machine.reader.is_roster_unchanged(b"g", seq).unwrap(), cached);
        cached
    };
    assert!(is_unchanged_after(changes(0, RosterChange::default()), 1));
    assert!(!is_unchanged_after(
        changes(1, RosterChange { added: vec!["cat".into()], ..RosterChange::default() }),
        1
    ));
    assert!(is_unchanged_after(says("cat", 2), 3));
    // A gateway without access control does not maintain the roster.
    assert!(!is_unchanged_after(commit("g", 2, "unchecked", &[]), 3));
}

//! Deleted groups leave a tombstone and nothing else, and groups count against their creators.

use concordat_proto::{
    log::v1::Close,
    ordering::v1::{
        DeleteGroup, EraseGroup, GroupDeleted, Handshakes, PruneGroup, RosterChange, Sender, UseRules,
    },
};
use group_log::{
    deletion::CLOSED_DAYS,
    fork::{self, Command as ForkCommand, Report},
    limits::DEDUPE_WINDOW,
};

use super::{
    forks::{GATEWAY, a_commit, by, create_forked, group_command, on_branch},
    *,
};
use crate::{
    feature_level::DELETIONS,
    storage::state::{
        erase::ROWS_AT_ONCE,
        keys::{RowKey, RowKind, row_kind, trailing_number},
    },
};

const ERASED: Answer = Answer::GroupDeleted(GroupDeleted { erased: true });

fn use_rules(rules: u32) -> Bytes {
    encode(Cmd::UseRules(UseRules { rules }))
}

fn machine() -> Machine {
    let mut machine = Machine::new(1);
    machine.apply_one(use_rules(DELETIONS));
    machine
}

fn changed(command: Bytes, change: impl FnOnce(&mut GroupSubmission)) -> Bytes {
    let Some(Cmd::Group(mut submission)) = Command::decode(command).unwrap().command else { unreachable!() };
    change(&mut submission);
    encode(Cmd::Group(submission))
}

fn create_within(group: &str, quota: u32) -> Bytes {
    changed(create(group), |create| create.group_quota = quota)
}

/// In the state that the group is in now.
fn delete(machine: &Machine, group: &'static str, client: &'static str) -> Bytes {
    let state_id = machine.reader.head(group.as_bytes()).unwrap().unwrap().state_id.to_bytes();
    encode(Cmd::DeleteGroup(DeleteGroup { group_id: group.into(), client_id: client.into(), state_id }))
}

fn erase(group: &'static str) -> Bytes {
    encode(Cmd::EraseGroup(EraseGroup { group_id: group.into() }))
}

/// Keys of the rows that name a group.
fn rows_of(machine: &Machine, group: &str) -> Vec<Vec<u8>> {
    let names = |bytes: &[u8]| bytes.windows(group.len()).any(|part| part == group.as_bytes());
    machine.dump().into_iter().filter(|(key, value)| names(key) || names(value)).map(|(key, _)| key).collect()
}

/// Only the tombstone is left, and every entry of the Raft log can leave the disk.
fn assert_erased(machine: &Machine, group: &str) {
    assert_eq!(rows_of(machine, group), [RowKey::Tombstone { group: group.as_bytes() }.encode()]);
    let rows = machine.dump();
    let local = rows.iter().map(|(key, _)| key).filter(|key| row_kind(key) == Ok(RowKind::Local));
    let mut released: Vec<u64> = local.filter_map(|key| trailing_number(key).ok()).collect();
    released.sort_unstable();
    assert_eq!(released, (0..machine.next).collect::<Vec<_>>());
    assert!(rows.iter().all(|(key, _)| row_kind(key) != Ok(RowKind::Report)));
}

#[test]
fn a_long_group_is_gone_at_once_and_erased_in_steps() {
    let mut machine = machine();
    let with_roster = |command, roster| {
        changed(command, |submission| {
            submission.sender = Sender::Member.into();
            submission.roster = Some(Box::new(roster));
        })
    };
    let roster = RosterChange { handshakes: Handshakes::Verified.into(), ..RosterChange::default() };
    let answers = machine.apply([
        with_roster(
            create("doomed"),
            RosterChange { starts: true, members: vec!["alice".into()], ..roster.clone() },
        ),
        with_roster(commit("doomed", 0, "c", &["bob"]), RosterChange { added: vec!["bob".into()], ..roster }),
    ]);
    assert!(answers.iter().all(|answer| matches!(answer, Answer::Accepted(_))), "{answers:?}");
    machine.apply((0..ROWS_AT_ONCE).map(|n| message("doomed", 1, &n.to_string())));

    let answers = machine.apply([delete(&machine, "doomed", "alice"), message("doomed", 1, "late")]);
    assert_eq!(answers[0], Answer::GroupDeleted(GroupDeleted { erased: false }));
    assert!(matches!(&answers[1], Answer::Refused(refused) if refused.is_deleted()));
    assert_eq!(machine.reader.head(b"doomed").unwrap(), None);
    assert_eq!(machine.reader.joined(b"bob", None, 9).unwrap(), [""; 0]);
    assert_eq!(machine.reader.inbox(b"bob", 0, 9).unwrap(), []);

    let Copied { machine: mut copy, .. } = machine.copy_by_snapshot();
    let mut machine = machine.restart();
    for machine in [&mut machine, &mut copy] {
        assert_eq!(machine.reader.groups_to_erase(9).unwrap(), ["doomed"]);
        assert_eq!(machine.apply([erase("doomed"), erase("doomed")])[1], ERASED);
        assert_eq!(rows_of(machine, "doomed").len(), 1);
        assert_eq!(reason(&machine.apply_one(create("doomed"))), Some(Reason::GroupExists));
    }
    assert_erased(&machine, "doomed");
}

#[test]
fn a_demls_group_goes_with_its_branches_and_its_gateways() {
    let mut machine = machine();
    machine.apply([
        group_command(create_forked(group_log::GroupKind::Demls)),
        group_command(ForkCommand::Register { gateway: GATEWAY, position: 1, departures: 0 }),
    ]);
    let report = |machine: &Machine, text| {
        let state = machine.reader.head(b"forked").unwrap().unwrap().state_id;
        let entries = vec![on_branch(state, a_commit(text, &["dan"]), by(1))];
        group_command(ForkCommand::Report(Report { gateway: GATEWAY, entries, complete: true }))
    };
    let close = ForkCommand::Close(fork::Close { collection: 1, nonce: [7; 32] });
    machine.apply([report(&machine, "adopted"), group_command(close)]);
    assert_eq!(machine.reader.inbox(b"dan", 0, 9).unwrap().len(), 1);
    let undecided = report(&machine, "undecided");
    machine.apply_one(undecided.clone());

    assert_eq!(reason(&machine.apply_one(delete(&machine, "forked", "alice"))), Some(Reason::WrongState));
    assert_eq!(machine.apply_one(erase("forked")), ERASED);
    assert!(matches!(machine.apply_one(undecided), Answer::Refused(refused) if refused.is_deleted()));
    assert_eq!(machine.reader.gateways(9).unwrap(), []);
    assert_erased(&machine, "forked");
}

#[test]
fn other_groups_stay_as_they_are() {
    let mut machine = machine();
    for group in ["g", "gg", "f", "h"] {
        machine.apply([create(group), commit(group, 0, "c", &["bob"]), message(group, 1, "m")]);
    }
    assert_eq!(machine.apply_one(erase("g")), ERASED);
    for group in ["gg", "f", "h"] {
        assert_eq!(machine.reader.entries(group.as_bytes(), 0, 9, usize::MAX).unwrap().len(), 3);
    }
    assert_eq!(machine.reader.inbox(b"bob", 0, 9).unwrap().len(), 3);
    assert_eq!(reason(&machine.apply_one(erase("unknown"))), Some(Reason::GroupNotFound));
}

#[test]
fn a_member_that_is_not_the_creator_deletes_only_what_was_closed_long_ago() {
    let mut machine = machine();
    machine.apply_one(create("g"));
    let (by_bob, wait_ms) = (delete(&machine, "g", "bob"), CLOSED_DAYS * 86_400_000);
    machine.at_ms += 2 * wait_ms;
    assert_eq!(reason(&machine.apply_one(by_bob.clone())), Some(Reason::PermissionDenied));
    machine.apply_one(submission("g", 0, Kind::Close(Close {})));
    machine.at_ms += wait_ms - 1;
    assert_eq!(reason(&machine.apply_one(by_bob.clone())), Some(Reason::PermissionDenied));
    machine.at_ms += 1;
    assert_eq!(machine.apply([by_bob.clone(), by_bob]), [ERASED, ERASED]);
}

#[test]
fn a_deletion_loses_to_a_commit_that_may_have_removed_its_author() {
    let mut machine = machine();
    machine.apply_one(create("g"));
    let answers = machine.apply([commit("g", 0, "c", &[]), delete(&machine, "g", "alice")]);
    assert_eq!(reason(&answers[1]), Some(Reason::OutcomeUnknown));
    assert!(machine.reader.head(b"g").unwrap().is_some());
}

#[test]
fn a_group_is_erased_whose_beginning_retention_has_deleted() {
    let mut machine = machine();
    machine.apply_one(create("doomed"));
    machine.apply((0..DEDUPE_WINDOW).map(|n| message("doomed", 0, &n.to_string())));
    machine.apply([commit("doomed", 0, "c", &[]), message("doomed", 1, "m")]);
    let prune = encode(Cmd::PruneGroup(PruneGroup { group_id: "doomed".into(), upto_seq: 9 }));
    machine.apply_one(prune);
    assert_eq!(machine.reader.entry_chain(b"doomed", 2).unwrap(), None);
    assert!(matches!(machine.apply_one(delete(&machine, "doomed", "alice")), Answer::GroupDeleted(_)));
    while machine.apply_one(erase("doomed")) != ERASED {}
    assert_erased(&machine, "doomed");
}

#[test]
fn a_client_has_so_many_groups_and_those_from_before_count_for_nobody() {
    let mut machine = Machine::new(1);
    let reasons = |answers: Vec<Answer>| answers.iter().map(reason).collect::<Vec<_>>();
    let before = [use_rules(DELETIONS - 1), create_within("old", 1), create_within("older", 1), erase("old")];
    assert_eq!(reasons(machine.apply(before)), [None, None, None, Some(Reason::UnknownCommand)]);
    machine.apply_one(use_rules(DELETIONS));
    let creates = ["one", "two", "three", "two"].map(|group| create_within(group, 2));
    assert_eq!(reasons(machine.apply(creates)), [None, None, Some(Reason::Quota), None]);
    let of_bob = changed(create_within("bob's", 2), |create| create.author = "bob".into());
    assert_eq!(reason(&machine.apply_one(of_bob)), None);
    let of_phone = changed(create_within("phone's", 2), |create| create.author = "alice;device=phone".into());
    assert_eq!(reason(&machine.apply_one(of_phone)), Some(Reason::Quota));

    let mut machine = machine.restart();
    let answers = machine.apply([delete(&machine, "old", "alice"), create_within("three", 2)]);
    assert_eq!(reasons(answers), [None, Some(Reason::Quota)]);
    let answers =
        machine.apply([erase("one"), erase("one"), create_within("three", 2), create_within("four", 2)]);
    assert_eq!(reasons(answers), [None, None, None, Some(Reason::Quota)]);
}

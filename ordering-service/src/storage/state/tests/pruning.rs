use concordat_proto::{
    log::v1::Attachments,
    ordering::v1::{GroupPruned, PruneGroup, ReportCommit, UseRules},
};
use group_log::{ChainVerifier, limits::DEDUPE_WINDOW};

use super::*;
use crate::{
    feature_level::{ATTACHMENTS, SPARED_COMMITS},
    storage::StorageError,
};

fn prune(group: &str, upto_seq: u64) -> Bytes {
    encode(Cmd::PruneGroup(PruneGroup { group_id: Bytes::copy_from_slice(group.as_bytes()), upto_seq }))
}

fn gone(answer: &Answer) -> (u64, u64) {
    match answer {
        Answer::GroupPruned(GroupPruned { pruned_seq, entries }) => (*pruned_seq, *entries),
        other => panic!("not pruned: {other:?}"),
    }
}

/// A group with a message and a commit that adds bob in each epoch.
fn machine(epochs: u64) -> Machine {
    let mut machine = Machine::new(1);
    machine.apply([create("g"), create("other")]);
    for epoch in 0..epochs {
        let adds: &[&str] = if epoch % 2 == 0 { &["bob"] } else { &[] };
        machine.apply([
            message("g", epoch, &format!("m{epoch}")),
            commit("g", epoch, &format!("c{epoch}"), adds),
        ]);
    }
    machine
}

/// Everything that tells of the group but where the bytes are.
fn seen(machine: &Machine) -> impl PartialEq + std::fmt::Debug + use<> {
    let reader = &machine.reader;
    let pruned = reader.pruned(b"g").unwrap();
    let entries = reader.entries(b"g", pruned.seq, 1000, usize::MAX).unwrap();
    (
        pruned,
        reader.head(b"g").unwrap(),
        reader.group_info(b"g").unwrap(),
        entries,
        reader.inbox(b"bob", 0, 100).unwrap(),
    )
}

#[test]
fn what_is_given_up_can_not_be_read_and_the_rest_is_as_before() {
    let mut machine = machine(6);
    let before = machine.reader.entries(b"g", 0, 100, usize::MAX).unwrap();
    assert_eq!(gone(&machine.apply_one(prune("g", 7))), (7, 7));
    assert_eq!(gone(&machine.apply_one(prune("g", 7))), (7, 0), "the same again changes nothing");
    let check = |machine: &Machine| {
        let reader = &machine.reader;
        for after in 0..7 {
            let error = reader.entries(b"g", after, 100, usize::MAX).unwrap_err();
            assert!(matches!(error, StorageError::Pruned(pruned) if pruned.seq == 7), "{error}");
            assert!(reader.entries(b"g", after, 2, usize::MAX).is_err());
        }
        assert_eq!(reader.entries(b"g", 7, 100, usize::MAX).unwrap(), before[7..]);
        let pruned = reader.pruned(b"g").unwrap();
        assert_eq!(pruned.chain.to_bytes(), before[6].chain_hash);
        let mut chain = ChainVerifier::after(pruned.seq, pruned.chain, None);
        for entry in &before[7..] {
            chain.push(&entry.clone().try_into().unwrap()).unwrap();
        }
        assert_eq!(reader.entries(b"other", 0, 100, usize::MAX).unwrap().len(), 1);
        assert_eq!(&reader.group_info(b"g").unwrap().unwrap().message[..], b"group info of c5");
    };
    check(&machine);
    let machine = machine.restart();
    check(&machine);
    let Copied { machine: copy, .. } = machine.copy_by_snapshot();
    check(&copy);
    assert_eq!(seen(&copy), seen(&machine));
}

#[test]
fn answers_stay_the_same_but_a_winner_that_is_gone_is_not_shown() {
    let mut machine = machine(3);
    let again =
        [create("g"), message("g", 2, "m2"), commit("g", 0, "c0", &["bob"]), commit("g", 2, "c2", &["bob"])];
    let before = machine.apply(again.clone());
    assert!(before.iter().all(|answer| matches!(answer, Answer::Accepted(_))));
    let lost = [commit("g", 0, "other", &[]), commit("g", 2, "other", &[])];
    assert_eq!(gone(&machine.apply_one(prune("g", u64::MAX))), (6, 6));
    let mut machine = machine.restart();
    assert_eq!(machine.apply(again), before);
    let answers = machine.apply(lost.clone());
    assert!(matches!(&answers[0], Answer::Superseded(superseded) if superseded.winner.is_none()));
    assert!(
        matches!(&answers[1], Answer::Superseded(superseded) if superseded.winner.as_ref().unwrap().seq == 7)
    );
    let Ok(Command { command: Some(Cmd::Group(commit)) }) = Command::decode(lost[0].clone()) else {
        panic!("a commit")
    };
    assert_eq!(
        machine.reader.decided(&commit, machine.at_ms).unwrap().unwrap().outcome,
        Some(answers[0].clone())
    );
}

#[test]
fn welcomes_go_with_their_commits() {
    let mut machine = machine(6);
    let waiting = |machine: &Machine| -> Vec<u64> {
        machine.reader.inbox(b"bob", 0, 100).unwrap().iter().map(|welcome| welcome.seq).collect()
    };
    assert_eq!(waiting(&machine), [3, 7, 11]);
    machine.apply([prune("g", 8)]);
    assert_eq!(waiting(&machine), [11]);
    let mut machine = machine.restart();
    assert_eq!(waiting(&machine), [11]);
    let ack = concordat_proto::ordering::v1::AckWelcomes {
        client_id: Bytes::from_static(b"bob"),
        position: u64::MAX,
    };
    let acked = machine.apply_one(encode(Cmd::AckWelcomes(ack)));
    assert!(matches!(acked, Answer::WelcomesAcked(acked) if acked.left == 0));
}

#[test]
fn records_outside_the_window_leave_the_state_too() {
    let mut machine = Machine::new(1);
    machine.apply([create("g")]);
    let epochs = (DEDUPE_WINDOW + 600).next_multiple_of(100);
    for begin in (0..epochs).step_by(100) {
        machine.apply((begin..begin + 100).map(|epoch| commit("g", epoch, "c", &[])));
    }
    let records = |machine: &Machine| machine.dump().iter().filter(|(key, _)| key[0] == 0x11).count() as u64;
    let head = machine.reader.head(b"g").unwrap().unwrap();
    assert_eq!(records(&machine), head.seq);
    loop {
        if gone(&machine.apply_one(prune("g", u64::MAX))).1 == 0 {
            break;
        }
    }
    assert_eq!(records(&machine), DEDUPE_WINDOW + 1);
    assert_eq!(machine.reader.entries(b"g", head.seq - 1, 10, usize::MAX).unwrap().len(), 1);
    assert!(matches!(machine.apply_one(commit("g", epochs, "next", &[])), Answer::Accepted(_)));
    assert!(matches!(machine.apply_one(message("g", epochs + 1, "m")), Answer::Accepted(_)));
}

#[test]
fn what_makes_no_sense_is_refused_and_changes_nothing() {
    let mut machine = machine(1);
    let before = machine.dump();
    let answers =
        machine.apply([prune("", 3), prune(&"x".repeat(300), 3), prune("nowhere", 3), prune("g", 0)]);
    assert_eq!(reason(&answers[0]), Some(Reason::Malformed));
    assert_eq!(reason(&answers[1]), Some(Reason::Malformed));
    assert_eq!((gone(&answers[2]), gone(&answers[3])), ((0, 0), (0, 0)));
    let plain = |rows: Vec<(Vec<u8>, Vec<u8>)>| {
        rows.into_iter().filter(|(key, _)| key[0] >= 0x10).collect::<Vec<_>>()
    };
    assert_eq!(plain(machine.dump()), plain(before));
}

#[test]
fn one_batch_or_many_come_to_the_same() {
    let commands = |epoch: u64| {
        [
            message("g", epoch, "m"),
            commit("g", epoch, "c", &["bob"]),
            prune("g", epoch),
            prune("g", 2 * epoch),
        ]
    };
    let all: Vec<Bytes> = std::iter::once(create("g")).chain((0..20).flat_map(commands)).collect();
    let (mut whole, mut parts) = (Machine::new(1), Machine::new(1));
    whole.apply(all.clone());
    for command in all {
        parts.apply([command]);
    }
    assert_eq!(whole.dump(), parts.dump());
}

/// A lean commit that welcomes bob.
fn lean(epoch: u64, basis: &[u64]) -> Bytes {
    lean_after_void(epoch, basis, 0)
}

fn lean_after_void(epoch: u64, basis: &[u64], after_void: u64) -> Bytes {
    let commit = Commit { message: format!("c{epoch} {after_void}").into(), ..Commit::default() };
    let attachments =
        Attachments { group_info: format!("info {epoch}").into(), basis: basis.to_vec(), basis_bytes: 0 };
    encode(Cmd::Group(GroupSubmission {
        group_id: "g".into(),
        author: "alice".into(),
        epoch,
        content: Some(Content { content: Some(Kind::Commit(commit)) }),
        welcome: "welcome".into(),
        recipients: vec![WelcomeRecipient { client_id: "bob".into(), key_package_ref: "package".into() }],
        attachments: Some(attachments.into()),
        after_void,
        ..GroupSubmission::default()
    }))
}

#[test]
fn no_checkpoint_goes_that_a_remaining_commit_builds_on() {
    let mut machine = Machine::new(1);
    machine.apply([encode(Cmd::UseRules(UseRules { rules: ATTACHMENTS })), create("g")]);
    machine.apply([lean(0, &[1]), message("g", 1, "m"), lean(1, &[1, 2]), lean(2, &[]), lean(3, &[5])]);
    let check = |machine: &Machine| {
        let reader = &machine.reader;
        let head = reader.head(b"g").unwrap().unwrap();
        let spared: Vec<_> = (1..6)
            .map(|upto| reader.sparing_checkpoints(b"g", &head, upto, head.group_info_seq).unwrap())
            .collect();
        assert_eq!(spared, [0, 0, 0, 4, 4]);
        let info = reader.group_info(b"g").unwrap().unwrap();
        assert_eq!((info.seq, info.epoch, info.message.len()), (6, 4, 0));
        assert_eq!(info.attachments.unwrap().group_info, "info 3");
        assert_eq!(
            reader.inbox(b"bob", 0, 10).unwrap().iter().map(|of| of.seq).collect::<Vec<_>>(),
            [2, 4, 5, 6]
        );
    };
    check(&machine);
    let mut machine = machine.restart();
    check(&machine);
    check(&machine.copy_by_snapshot().machine);
    machine.apply_one(prune("g", 4));
    assert_eq!(machine.reader.inbox(b"bob", 0, 10).unwrap().len(), 2, "Welcomes go with their entries");
}

#[test]
fn retention_passes_a_checkpoint_and_keeps_only_the_commits_that_rebuild_a_tree() {
    let mut machine = Machine::new(1);
    machine.apply([encode(Cmd::UseRules(UseRules { rules: SPARED_COMMITS })), create("g")]);
    machine.apply([lean(0, &[]), message("g", 1, "m"), lean(1, &[2]), message("g", 2, "m")]);
    // Enough messages for the records of those commits to leave the window of retries.
    machine.apply((0..DEDUPE_WINDOW + 50).map(|number| message("g", 2, &number.to_string())));
    machine.apply([lean(2, &[2, 4])]);
    let newest = machine.reader.head(b"g").unwrap().unwrap().seq;
    let prune_all = |machine: &mut Machine| while gone(&machine.apply_one(prune("g", u64::MAX))).1 > 0 {};
    let stored = |machine: &Machine| -> Vec<u64> {
        (1..=newest).filter(|seq| machine.reader.entries(b"g", seq - 1, 1, usize::MAX).is_ok()).collect()
    };
    prune_all(&mut machine);
    let check = |machine: &Machine| {
        let reader = &machine.reader;
        assert_eq!((reader.pruned(b"g").unwrap().seq, stored(machine)), (newest - 1, vec![2, 4, newest]));
        let (head, info) = (reader.head(b"g").unwrap().unwrap(), reader.group_info(b"g").unwrap().unwrap());
        assert_eq!(reader.basis_entries(b"g", &head, &info, 1 << 20).unwrap().len(), 3);
        assert!(
            matches!(reader.entries(b"g", 1, 20, usize::MAX), Err(StorageError::Pruned(_))),
            "a page has no gaps"
        );
        assert_eq!(reader.inbox(b"bob", 0, 10).unwrap().len(), 1);
    };
    check(&machine);
    let mut machine = machine.restart();
    check(&machine);
    check(&machine.copy_by_snapshot().machine);

    machine.apply([lean(3, &[])]);
    prune_all(&mut machine);
    assert_eq!(stored(&machine), [0; 0]);
    let rows = |tag| machine.dump().iter().filter(|(key, _)| key[0] == tag).count() as u64;
    assert_eq!((rows(0x11), rows(0x2e)), (DEDUPE_WINDOW + 1, 0));
}

#[test]
fn retention_that_ends_among_voided_entries_keeps_the_basis_of_the_commit_that_replaces_them() {
    for upto in 4..=6 {
        let mut machine = Machine::new(1);
        machine.apply([encode(Cmd::UseRules(UseRules { rules: SPARED_COMMITS })), create("g")]);
        machine.apply([lean(0, &[]), lean(1, &[2]), lean(2, &[]), lean(3, &[4])]);
        let report = ReportCommit { group_id: "g".into(), client_id: "cy".into(), commit_seq: 4, members: 1 };
        let voided = machine.apply_one(encode(Cmd::ReportCommit(report)));
        assert!(matches!(voided, Answer::CommitReported(reported) if reported.void_seq == 6));
        machine.apply([lean_after_void(2, &[2, 3], 6), lean_after_void(3, &[], 6)]);
        assert_eq!(gone(&machine.apply_one(prune("g", upto))).0, upto);
        let spared = (1..=upto).filter(|seq| machine.reader.is_spared(b"g", *seq).unwrap());
        assert_eq!(Vec::from_iter(spared), [2, 3], "up to {upto}");
    }
}

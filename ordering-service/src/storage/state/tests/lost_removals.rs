//! The roles at the head decide whether a removal on a losing branch is owed.

use concordat_proto::{
    convert::GroupCommand,
    log::v1::{CommitFacts as WireFacts, LeafStamp, LostRemoval, LostRemovals, MembershipChange},
    ordering::v1::UseRules,
};
use group_log::{
    ClientId, Commit as LogCommit, Content as LogContent, StateId,
    fork::{BranchEntry, Command as ForkCommand, CommitFacts, MemoryFork, Report},
    roles::{EXTENSION, Rights, Role, Roles},
};

use super::{
    forks::{GATEWAY, a_commit, by, close, forked, group_id, leaf, log, on_branch, report, submit},
    *,
};
use crate::feature_level::PERMITTED_REMOVALS;

/// The clients of the leaves 1 to 3.
const NAMES: [&str; 3] = ["ann", "bob", "mal"];
const ANN: u8 = 1;
const BOB: u8 = 2;
const MAL: u8 = 3;

fn name(leaf: u8) -> Bytes {
    NAMES[usize::from(leaf) - 1].into()
}

/// A commit after which Ann is the only admin. Its GroupInfo ends after the GroupContext.
fn roles(member_rights: Rights) -> LogContent {
    let mut roles = Roles::default();
    roles.member_rights = member_rights;
    roles.assign(b"ann", Role::Admin);
    let vector = |content: &[u8]| [&[u8::try_from(content.len()).unwrap()][..], content].concat();
    let extensions = vector(&[&EXTENSION.to_be_bytes()[..], &vector(&roles.encode())].concat());
    let group_info = [&[0, 1, 0, 4, 0, 1, 0, 1][..], &vector(b"g"), &[0; 8], &[0, 0], &extensions].concat();
    let (message, group_info) = ("roles".into(), group_info.into());
    LogContent::Commit(LogCommit { message, group_info, welcome: Bytes::new(), recipients: Vec::new() })
}

fn at_level(rules: u32) -> (Machine, StateId) {
    let (mut machine, first) = forked();
    machine.apply_one(encode(Cmd::UseRules(UseRules { rules })));
    (machine, first)
}

/// What a gateway reports about a removal.
#[derive(Clone, Copy, Debug)]
enum Detail {
    ByCommitter,
    ProposedBy(u8),
    /// Ann has proposed it, with a leaf that the log has removed.
    ProposedByFormerLeaf,
    OpenToAll,
    OlderGateway,
    Missing,
}

fn report_removal(
    machine: &mut Machine,
    parent: StateId,
    author: u8,
    member: u8,
    detail: Detail,
) -> BranchEntry {
    let facts = CommitFacts { removes: vec![leaf(member)], ..by(author) };
    let (author, content) = (ClientId::new(name(author)).unwrap(), a_commit("removal", &[]));
    let entry = BranchEntry { parent, author, content, facts };
    let command =
        ForkCommand::Report(Report { gateway: GATEWAY, entries: vec![entry.clone()], complete: true });
    let mut command = Command::from(GroupCommand { group_id: group_id(), command });
    let Some(Cmd::ReportBranches(report)) = &mut command.command else { unreachable!() };
    let Some(WireFacts { removals, membership, .. }) = &mut report.entries[0].facts else { unreachable!() };
    let listed = |removals| Some(Box::new(LostRemovals { removals }));
    let proposed = |by, proposer| {
        vec![LostRemoval { member: name(member), proposer_leaf: leaf(by).0.to_vec().into(), proposer }]
    };
    match detail {
        Detail::ByCommitter => {
            *removals = listed(vec![LostRemoval { member: name(member), ..Default::default() }])
        }
        Detail::ProposedBy(by) => *removals = listed(proposed(by, name(by))),
        Detail::ProposedByFormerLeaf => *removals = listed(proposed(9, name(ANN))),
        Detail::OpenToAll => *removals = listed(Vec::new()),
        Detail::OlderGateway => {
            let removed = vec![LeafStamp { client_id: name(member), ..Default::default() }];
            *membership = Some(Box::new(MembershipChange { removed, ..Default::default() }));
        }
        Detail::Missing => {}
    }
    machine.apply_one(command.encode_to_vec().into());
    entry
}

/// Also checks that a gateway, which ignores the roles when it follows the log, computes the same.
fn is_owed(machine: &Machine) -> bool {
    let (owed, mut replica) = (machine.reader.fork_state(b"forked").unwrap().owed, MemoryFork::new());
    let log = log(&machine.reader);
    assert_eq!(log.last().unwrap().item.kind().name(), "side");
    log.iter().for_each(|entry| replica.follow(&group_id(), entry).unwrap());
    assert_eq!(replica.state().owed, owed);
    !owed.is_empty()
}

#[test]
fn a_lost_removal_is_owed_exactly_if_the_roles_at_the_head_permit_it() {
    let (strict, open) = (Rights::ADMINS_ONLY, Rights::EVERYBODY);
    for case @ (rights, author, member, detail, expected) in [
        (strict, MAL, ANN, Detail::ByCommitter, false),
        (strict, MAL, BOB, Detail::ByCommitter, false),
        (strict, ANN, MAL, Detail::ByCommitter, true),
        (open, MAL, ANN, Detail::ByCommitter, false),
        (open, MAL, BOB, Detail::ByCommitter, true),
        (strict, BOB, ANN, Detail::ProposedBy(MAL), false),
        (strict, BOB, MAL, Detail::ProposedBy(ANN), true),
        (strict, MAL, BOB, Detail::ProposedByFormerLeaf, false),
        (strict, MAL, ANN, Detail::ProposedByFormerLeaf, false),
        (strict, MAL, BOB, Detail::OpenToAll, true),
        (open, MAL, ANN, Detail::OlderGateway, false),
        (open, MAL, BOB, Detail::OlderGateway, true),
        (open, MAL, BOB, Detail::Missing, false),
        (strict, ANN, MAL, Detail::Missing, true),
    ] {
        let (mut machine, first) = at_level(PERMITTED_REMOVALS);
        submit(&mut machine, first, 0, roles(rights), by(ANN));
        report_removal(&mut machine, first, author, member, detail);
        assert_eq!(is_owed(&machine), expected, "{case:?}");
    }
}

#[test]
fn the_roles_of_the_winning_branch_decide_about_the_others() {
    let (mut machine, first) = at_level(PERMITTED_REMOVALS);
    let lost = report_removal(&mut machine, first, MAL, ANN, Detail::ByCommitter);
    let served = machine.reader.branch_entries(b"forked", &[lost.id().0], usize::MAX).unwrap();
    assert_eq!(served, [], "a node that lags behind the close would serve the wrong author");
    let update = on_branch(first, a_commit("update", &[]), by(BOB));
    let won = on_branch(update.id().as_state(), roles(Rights::ADMINS_ONLY), by(ANN));
    report(&mut machine, GATEWAY, vec![update, won]);
    close(&mut machine, 1);
    assert!(!is_owed(&machine));
    assert!(!is_owed(&machine.restart()));
}

#[test]
fn a_shard_with_older_nodes_decides_as_they_do() {
    let (mut machine, first) = at_level(PERMITTED_REMOVALS - 1);
    submit(&mut machine, first, 0, roles(Rights::ADMINS_ONLY), by(ANN));
    report_removal(&mut machine, first, MAL, ANN, Detail::ByCommitter);
    assert!(is_owed(&machine));
}

#[test]
fn only_an_external_commit_may_precede_an_owed_removal() {
    use crate::feature_level::{JOINS_WHILE_OWED, RESYNCS_WHILE_OWED};
    let level = RESYNCS_WHILE_OWED;
    for case @ (level, author, removes, is_accepted) in [
        (JOINS_WHILE_OWED, None, &[][..], true),
        (JOINS_WHILE_OWED, None, &[BOB], true),
        (JOINS_WHILE_OWED, Some(ANN), &[], false),
        (JOINS_WHILE_OWED - 1, None, &[], false),
        (level, None, &[BOB], true),
        (level - 1, None, &[BOB], false),
        (level, None, &[], false),
        (level, None, &[8], false),
        (level, None, &[ANN, BOB], false),
        (level, Some(ANN), &[BOB], false),
    ] {
        let (mut machine, first) = at_level(level);
        submit(&mut machine, first, 0, roles(Rights::EVERYBODY), by(ANN));
        report_removal(&mut machine, first, ANN, MAL, Detail::ByCommitter);
        let head = machine.reader.head(b"forked").unwrap().unwrap();
        let removes = removes.iter().copied().map(leaf).collect();
        let facts = CommitFacts { author: author.map(leaf), removes, adds: vec![leaf(9)] };
        let answer = submit(&mut machine, head.state_id, 1, a_commit("resync", &[]), facts);
        assert_eq!(matches!(answer, Answer::Accepted(_)), is_accepted, "{case:?}");
        assert_eq!(machine.reader.groups_that_owe(10).unwrap(), 1, "{case:?}");
    }
}

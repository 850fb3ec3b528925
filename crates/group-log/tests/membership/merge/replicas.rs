//! From commits to the repaired tree: what gateways and clients do with a [`Replica`], without cryptography.

use std::collections::BTreeSet;

use group_log::{
    ClientId, EntryId, GroupId, StateId,
    flags::Flags,
    merge::{
        Act, AuthorDevice, Device, Handshake, Notice, Outcome, Person, Purpose, Replica, Seen,
        SignedStatement, Statement, Tree, split_authenticated_data,
    },
};

/// Bob has the devices `bob/1` and `bob/2`, and so has Fay, who is outside. The ship is cut off from the start. At `contact` it reports and
/// reads the log, and is cut off again. The result lists the devices other than `ann`, `dee` and `eve` after the last repair.
const STORIES: &[(&str, &str)] = &[
    ("ship dee -bob; ship dee +bob", "bob/1 bob/2"),
    ("ship eve -bob; ship dee +bob", "bob/1 bob/2"),
    ("ship bob/1 -bob/2; ship bob/1 leaves; ship dee +bob", "bob/1 bob/2"),
    ("ship eve -bob/2; ship eve -bob/1; ship dee +bob", "bob/1 bob/2"),
    ("ship eve -bob/2; ship dee +bob", "bob/1 bob/2"),
    ("ship eve -bob; ship dee +bob; ship eve -bob", ""),
    ("ship dee -bob; ship dee +bob; ship eve -bob/2", "bob/1"),
    ("ship dee -bob/2; ship dee +bob; ship eve -bob/1", "bob/2"),
    ("ship dee +fay; ship eve -fay/2", "bob/1 bob/2 fay/1"),
    ("ship eve +fay; ship dee -eve; ship dee -fay; ship dee +eve", "bob/1 bob/2"),
    ("ship eve -bob; ship dee +bob; shore ann -bob", ""),
    ("ship dee -bob; ship dee +bob; shore ann -bob/2", "bob/1"),
    ("ship eve -bob; ship dee +bob; shore bob/2 -bob/1; shore bob/2 leaves", ""),
    ("shore ann -bob/2; contact; shore bob/1 proposes; ship dee -bob; ship dee +bob", ""),
    ("shore ann -bob/2; contact; shore bob/1 proposes; shore ann repairs; ship dee -bob; ship dee +bob", ""),
    ("shore ann -bob/2; contact; shore bob/1 proposes; ship eve rotates; ship dee -bob; ship dee +bob", ""),
    ("shore ann -bob/2; contact; ship bob/1 proposes; ship dee -bob; ship dee +bob", "bob/1 bob/2"),
    ("ship dee +fay; shore ann +fay", "bob/1 bob/2 fay/1 fay/2"),
    ("ship dee +fay; shore ann +fay; shore ann -fay/2", "bob/1 bob/2 fay/1"),
    ("ship dee +fay; shore ann +fay; shore ann -fay", "bob/1 bob/2"),
    ("ship dee +fay; shore ann +fay; ship fay/1 -fay/2; ship fay/1 leaves", "bob/1 bob/2"),
    ("ship dee -bob; shore ann -dee; shore ann +dee", ""),
    ("ship dee +fay; contact; shore ann repairs; shore ann -fay/2", "bob/1 bob/2 fay/1"),
    ("ship eve -bob; ship dee +bob; contact; shore ann repairs; shore ann -bob", ""),
    ("ship eve -bob; ship dee +bob; contact; shore ann repairs; ship eve repairs", "bob/1 bob/2"),
    ("ship eve -bob; ship dee +bob; contact; shore ann repairs; ship dee repairs; ship eve -bob", ""),
    ("ship eve -bob; ship dee +bob; contact; shore ann repairs; ship dee repairs; ship eve -bob/2", "bob/1"),
    (
        "ship eve -bob; ship dee +bob; contact; ship dee repairs; ship bob/1 -bob/2; ship bob/1 leaves; shore ann repairs",
        "",
    ),
    ("ship eve -bob; contact; ship eve repairs; ship dee +bob; shore ann repairs", "bob/1 bob/2"),
    ("ship dee +fay; contact; ship dee repairs; shore ann repairs; shore ann -fay", "bob/1 bob/2"),
    (
        "ship dee +fay; contact; ship dee repairs; shore ann repairs; ship fay/1 -fay/2; ship fay/1 leaves",
        "bob/1 bob/2",
    ),
    (
        "ship dee +fay; contact; ship dee repairs; ship eve -fay; shore ann repairs; contact; ship dee repairs; ship dee +fay",
        "bob/1 bob/2 fay/1 fay/2",
    ),
];

pub(super) fn device(name: &str) -> Device {
    Device::with_key(ClientId::new(name.replace('/', ";device=")).unwrap(), name.as_bytes())
}

fn devices(name: &str) -> Vec<Device> {
    match name {
        "bob" | "fay" => [1, 2].map(|number| device(&format!("{name}/{number}"))).into(),
        _ => vec![device(name)],
    }
}

/// The beginning of a PrivateMessage.
pub(super) fn message(authenticated_data: &[u8]) -> Vec<u8> {
    let length = (authenticated_data.len() as u32 | 1 << 31).to_be_bytes();
    [&[0, 1, 0, 2, 0][..], &[0; 8], &[3], &length, authenticated_data].concat()
}

#[derive(Clone)]
pub(super) struct Side {
    state: StateId,
    pub(super) tree: Tree,
    /// The roster of the log as this side has read it.
    pub(super) log: Replica,
    /// The same for a member who has joined at each commit.
    pub(super) late: Vec<Replica>,
    /// The log has refused a removal, or an invitation of somebody who is invited anyway.
    pub(super) has_misleading_refusal: bool,
    position: u64,
    anchor: u64,
    /// Each with the tree after it.
    queue: Vec<(Handshake, Tree)>,
}

impl Side {
    pub(super) fn start() -> Self {
        let tree = Tree {
            devices: ["ann", "dee", "eve", "bob"].into_iter().flat_map(devices).collect(),
            roles: None,
        };
        let (log, state) = (Replica::new(1, tree.clone()), StateId([0; 32]));
        let (late, queue) = Default::default();
        Side { state, tree, log, late, has_misleading_refusal: false, position: 1, anchor: 1, queue }
    }

    pub(super) fn outlook(&self, log: &Replica) -> Replica {
        log.with_queue(self.position, self.queue.iter().map(|(handshake, _)| (handshake, self.anchor)), None)
    }

    /// The log records the queue of a ship, which then reads the log.
    pub(super) fn meet(&mut self, ship: &mut Side) {
        self.record(std::mem::take(&mut ship.queue), ship.anchor);
        *ship = self.clone();
    }

    pub(super) fn act(&mut self, id: u8, author: &str, step: &str) {
        let (author, outlook, mut after) = (device(author), self.outlook(&self.log), self.tree.clone());
        let (place, mut acts) = ((EntryId([id; 32]), self.state, self.anchor), BTreeSet::new());
        match step.split_at(1) {
            ("+", name) => {
                let new: Vec<_> =
                    devices(name).into_iter().filter(|new| !self.tree.devices.contains(new)).collect();
                acts.extend(
                    new.iter().flat_map(|new| [Act::Invite(new.person().clone()), Act::Admit(new.clone())]),
                );
                after.devices.extend(new);
            }
            ("-", name) => {
                let gone = devices(name);
                after.devices.retain(|device| !gone.contains(device));
                let stays = after.people().contains(gone[0].person());
                acts.insert(if stays {
                    Act::Exclude(gone[0].clone())
                } else {
                    Act::Remove(gone[0].person().clone())
                });
            }
            _ if step == "leaves" => {
                self.queue.push((Handshake::leave(place, author, &self.tree), after));
                return self.act(id + 100, "dee", "repairs");
            }
            _ if step == "proposes" => {
                return self.queue.push((Handshake::leave(place, author, &self.tree), after));
            }
            _ if step == "repairs" => {
                after = outlook.roster().repair(&self.tree, outlook.awaited().iter().cloned())
            }
            _ => assert_eq!(step, "rotates"),
        }
        let data = match acts.is_empty() {
            true => Flags::default().encode_repair(if self.queue.is_empty() { self.position } else { 0 }),
            false => SignedStatement { statement: outlook.statement(acts), signature: Default::default() }
                .authenticated_data(&[]),
        };
        let handshake = Handshake::commit(place, (author.client(), &message(&data)), &self.tree, &after);
        assert_eq!(Handshake::decode(&handshake.encode()).as_ref(), Ok(&handshake));
        self.queue.push((handshake, after.clone()));
        (self.state, self.tree) = (place.0.as_state(), after);
    }

    /// The log records a side's queue. It wins if it continues the log.
    fn record(&mut self, queue: Vec<(Handshake, Tree)>, anchor: u64) {
        let wins = anchor == self.anchor;
        for (handshake, after) in queue {
            self.position += 1;
            let (seq, outcome) = match (wins, handshake.is_commit) {
                (false, _) => (anchor, Outcome::Lost(AuthorDevice::Unknown)),
                (true, false) => (self.anchor, Outcome::Proposed),
                (true, true) => (std::mem::replace(&mut self.anchor, self.position), Outcome::Won(&after)),
            };
            for notice in self.log.record(self.position, seq, &handshake, outcome) {
                if let Notice::Refused { act, .. } = notice {
                    self.has_misleading_refusal |=
                        !act.allows() || (matches!(act, Act::Invite(_)) && self.log.holds(&act));
                }
            }
            for late in &mut self.late {
                late.record(self.position, seq, &handshake, outcome);
                *late = Replica::decode(&late.encode()).unwrap();
            }
            if wins && handshake.is_commit {
                self.late.push(Replica::new(self.position, after.clone()));
                self.state = handshake.entry.as_state();
            }
            let stored = self.log.encode();
            self.log = Replica::decode(&stored).unwrap();
            assert_eq!(self.log.encode(), stored);
        }
        self.tree = self.log.tree().clone();
    }

    pub(super) fn act_in_log(&mut self, id: u8, author: &str, step: &str) {
        self.act(id, author, step);
        let queue = std::mem::take(&mut self.queue);
        self.record(queue, self.anchor);
    }
}

fn play(story: &str, rotates: bool) -> Side {
    let mut shore = Side::start();
    let mut ship = shore.clone();
    for (id, step) in (1..).zip(story.split("; ").chain(["contact", "shore ann repairs"])) {
        match step.split(' ').collect::<Vec<_>>()[..] {
            ["ship", author, step] => ship.act(id, author, step),
            ["shore", author, step] => shore.act_in_log(id, author, step),
            _ => {
                if rotates {
                    shore.act_in_log(id, "ann", "rotates");
                }
                shore.meet(&mut ship);
            }
        }
    }
    shore
}

#[test]
fn each_story_ends_with_the_same_tree_whether_or_not_the_branch_loses() {
    for ((story, expected), rotates) in STORIES.iter().flat_map(|story| [(story, false), (story, true)]) {
        let end = play(story, rotates);
        let expected: BTreeSet<_> =
            ["ann", "dee", "eve"].into_iter().chain(expected.split_whitespace()).map(device).collect();
        assert_eq!(BTreeSet::from_iter(end.tree.devices.clone()), expected, "{story}, rotates: {rotates}");
        assert!(end.log.awaited().is_empty() && end.log.roster().missing(&end.tree).is_empty(), "{story}");
    }
}

fn signed() -> SignedStatement {
    let acts = [Act::Ban(Person::of(device("bob").client())), Act::Admit(device("fay/1"))].into();
    let seen = Seen { position: 300, queued: [EntryId([7; 32])].into() };
    SignedStatement { statement: Statement { acts, seen }, signature: vec![9; 64].into() }
}

#[test]
fn a_statement_is_read_beside_other_fields_and_not_at_all_if_it_is_cut_off() {
    let data = signed().authenticated_data(b"lists");
    assert_eq!(SignedStatement::of(&message(&data)), Some(signed()));
    assert_eq!(split_authenticated_data(&data).unwrap().1, b"lists");
    assert!((0..data.len() - 5).all(|end| SignedStatement::of(&message(&data[..end])).is_none()));
}

#[test]
fn a_signature_covers_the_group_the_state_and_the_author() {
    let bytes = |group: &'static str, state, author| {
        signed().statement.to_be_signed(
            &GroupId::new(group).unwrap(),
            &StateId([state; 32]),
            device(author).client(),
        )
    };
    let all = BTreeSet::from([
        bytes("g", 1, "ann"),
        bytes("h", 1, "ann"),
        bytes("g", 2, "ann"),
        bytes("g", 1, "dee"),
    ]);
    assert_eq!(all.len(), 4);
}

#[test]
fn the_commit_of_an_older_client_decides_what_it_does_unless_it_is_flagged_as_a_repetition() {
    let tree =
        |names: &[&str]| Tree { devices: names.iter().flat_map(|name| devices(name)).collect(), roles: None };
    let (before, after) = (tree(&["ann", "bob", "dee"]), tree(&["ann", "bob/1", "eve"]));
    let read = |data: &[u8]| {
        let place = (EntryId([1; 32]), StateId([0; 32]), 5);
        Handshake::commit(place, (device("ann").client(), &message(data)), &before, &after)
    };
    let [dee, eve] = ["dee", "eve"].map(|name| device(name).person().clone());
    let expected =
        [Act::Invite(eve), Act::Admit(device("eve")), Act::Exclude(device("bob/2")), Act::Remove(dee)];
    assert_eq!(Vec::from_iter(read(&[]).acts().cloned()), expected);
    assert_eq!(read(&Flags::REPEATS_REMOVALS.encode()).purpose, Purpose::Repair { position: 0 });
}

#[test]
fn an_older_client_can_carry_out_a_leave_on_a_branch_and_invite_the_person_again() {
    let (eve, mut log, full) = (device("eve"), Side::start().log, Side::start().tree);
    let mut without = full.clone();
    without.devices.retain(|device| *device != eve);
    let commit = |id: u8, parent: u8, before: &Tree, after: &Tree| {
        let place = (EntryId([id; 32]), StateId([parent; 32]), 1);
        Handshake::commit(place, (device("dee").client(), &message(&[])), before, after)
    };
    let leave = Handshake::leave((EntryId([2; 32]), StateId([0; 32]), 1), eve.clone(), &full);
    for (seq, handshake) in (2..).zip([leave, commit(3, 0, &full, &without), commit(4, 3, &without, &full)]) {
        log.record(seq, 1, &handshake, Outcome::Lost(AuthorDevice::Current));
    }
    assert!(log.holds(&Act::Invite(eve.person().clone())));
}

#[test]
fn a_lost_decision_of_a_revoked_device_counts_only_if_its_own_site_retired_it_afterwards() {
    let tree = Tree { devices: ["ann", "bob/1", "dee"].map(device).into(), roles: None };
    let removal = Act::Remove(device("dee").person().clone());
    let statement =
        Statement { acts: [removal.clone()].into(), seen: Seen { position: 1, queued: BTreeSet::new() } };
    let counts = |author, state| {
        let (mut log, lost) = (Replica::new(1, tree.clone()), statement.clone());
        log.record(
            2,
            1,
            &Handshake::stated(EntryId([1; 32]), StateId([0; 32]), device(author), lost),
            Outcome::Lost(state),
        );
        log.holds(&removal)
    };
    use AuthorDevice::{Current, Retired, RetiredAfterwards, Unknown};
    let states = [Unknown, RetiredAfterwards, Retired, Current];
    assert_eq!(states.map(|state| counts("bob/1", state)), [true, true, false, true]);
    assert_eq!(states.map(|state| counts("bob/2", state)), [false, true, false, true]);
}

fn record_lost(log: &mut Replica, seq: u8, author: &str, acts: &[Act], (position, queued): (u64, &[u8])) {
    let seen = Seen { position, queued: queued.iter().map(|id| EntryId([*id; 32])).collect() };
    let (id, parent, author) = (EntryId([seq; 32]), StateId([100 + seq; 32]), device(author));
    let statement = Statement { acts: acts.iter().cloned().collect(), seen };
    let handshake = match acts == [Act::Remove(author.person().clone())] {
        true => Handshake::stated_leave(id, parent, author, statement),
        false => Handshake::stated(id, parent, author, statement),
    };
    log.record(seq.into(), 1, &handshake, Outcome::Lost(AuthorDevice::Current));
}

#[test]
fn a_person_who_is_invited_again_keeps_the_devices_that_the_inviter_does_not_know() {
    let bob = device("bob").person().clone();
    for is_excluded in [false, true] {
        let mut log = Side::start().log;
        if is_excluded {
            record_lost(&mut log, 2, "ann", &[Act::Exclude(device("bob/2"))], (1, &[]));
        }
        record_lost(&mut log, 3, "eve", &[Act::Remove(bob.clone())], (1, &[]));
        record_lost(&mut log, 4, "dee", &[Act::Invite(bob.clone()), Act::Admit(device("bob/1"))], (1, &[3]));
        assert_eq!(log.awaits(device("bob/2").client()), !is_excluded);
    }
}

#[test]
fn a_repeated_proposal_to_leave_overrides_no_invitation_that_has_followed_the_first() {
    let eve = device("eve").person().clone();
    // Without the first proposal it is a new request, and with the invitation's id its author has used the Welcome.
    for (named, stays) in [(&[2][..], true), (&[], false), (&[2, 3], false)] {
        let mut log = Side::start().log;
        record_lost(&mut log, 2, "eve", &[Act::Remove(eve.clone())], (1, &[]));
        record_lost(&mut log, 3, "dee", &[Act::Invite(eve.clone()), Act::Admit(device("eve"))], (1, &[2]));
        let repair = Handshake {
            purpose: Purpose::Repair { position: 3 },
            ..Handshake::link(EntryId([4; 32]), StateId([0; 32]))
        };
        log.record(4, 1, &repair, Outcome::Won(&Side::start().tree));
        record_lost(&mut log, 5, "eve", &[Act::Remove(eve.clone())], (4, named));
        assert_eq!(log.holds(&Act::Invite(eve.clone())), stays, "{named:?}");
    }
}

#[test]
fn replicas_of_any_age_let_an_invitation_outlast_the_repetition_of_a_leave_that_it_has_seen() {
    let eve = device("eve").person().clone();
    for start in [1, 2] {
        let mut log = Replica::new(start, Side::start().tree);
        record_lost(&mut log, 3, "eve", &[Act::Remove(eve.clone())], (1, &[]));
        record_lost(&mut log, 4, "eve", &[Act::Remove(eve.clone())], (2, &[3]));
        record_lost(&mut log, 5, "dee", &[Act::Invite(eve.clone()), Act::Admit(device("eve"))], (3, &[]));
        assert!(log.holds(&Act::Invite(eve.clone())), "{start}");
    }
}

#[test]
fn a_device_that_loses_its_leaf_by_repeating_an_undone_leave_is_added_again_beside_its_siblings() {
    let (bob, mut log) = (device("bob").person().clone(), Side::start().log);
    record_lost(&mut log, 2, "bob/1", &[Act::Remove(bob.clone())], (1, &[]));
    record_lost(&mut log, 3, "dee", &[Act::Invite(bob), Act::Admit(device("bob/1"))], (1, &[2]));
    let (mut tree, link) = (Side::start().tree, |id| Handshake::link(EntryId([id; 32]), StateId([0; 32])));
    let repair = Handshake { purpose: Purpose::Repair { position: 3 }, ..link(4) };
    log.record(4, 1, &repair, Outcome::Won(&tree));
    tree.devices.retain(|of| *of != device("bob/1"));
    log.record(5, 4, &link(5), Outcome::Won(&tree));
    assert_eq!(Vec::from_iter(log.awaited()), [&device("bob/1")]);
}

#[test]
fn a_member_is_added_again_if_a_gateway_that_is_behind_has_a_refused_removal_carried_out() {
    let (dee, mut log) = (device("dee"), Side::start().log);
    record_lost(&mut log, 2, "ann", &[Act::Remove(device("eve").person().clone())], (1, &[]));
    record_lost(&mut log, 3, "eve", &[Act::Remove(dee.person().clone())], (1, &[]));
    let (mut tree, link) = (Side::start().tree, |id| Handshake::link(EntryId([id; 32]), StateId([0; 32])));
    tree.devices.retain(|of| *of != device("eve"));
    log.record(4, 1, &Handshake { purpose: Purpose::Repair { position: 3 }, ..link(4) }, Outcome::Won(&tree));
    assert!(log.awaited().is_empty());
    tree.devices.retain(|of| *of != dee);
    log.record(5, 4, &link(5), Outcome::Won(&tree));
    assert_eq!(Vec::from_iter(log.awaited()), [&dee]);
}

#[test]
fn somebody_who_has_left_and_returned_can_leave_again() {
    let (eve, mut log) = (device("eve"), Side::start().log);
    let leave = |id: u8, anchor| {
        Handshake::leave(
            (EntryId([id; 32]), StateId([100 + id; 32]), anchor),
            eve.clone(),
            &Side::start().tree,
        )
    };
    log.record(2, 1, &leave(2, 1), Outcome::Proposed);
    record_lost(&mut log, 3, "dee", &[Act::Invite(eve.person().clone()), Act::Admit(eve.clone())], (2, &[]));
    log.record(5, 4, &leave(5, 4), Outcome::Proposed);
    assert!(log.has_left(eve.person()));
}

/// Eve removes Bob and Ann aboard, and only Bob again ashore. Dee invites him after she has seen one of the two copies.
#[test]
fn a_removal_that_its_author_repeats_counts_once_in_every_order() {
    let bob = device("bob").person().clone();
    let (removal, invitation) = (Act::Remove(bob.clone()), Act::Invite(bob));
    let (original, repetition) = (EntryId([1; 32]), EntryId([2; 32]));
    let play = |order: &str, repeater: &str| {
        let mut log = Side::start().log;
        for (seq, step) in (2..).zip(order.split(' ')) {
            let state = |act: &Act, position, queued: &[EntryId]| Statement {
                acts: [act.clone()].into(),
                seen: Seen { position, queued: queued.iter().copied().collect() },
            };
            let (id, author, mut statement) = match step {
                "original" => (original, "eve", state(&removal, 1, &[])),
                "repetition" => (repetition, repeater, state(&removal, 1, &[])),
                "invitation-aboard" => (EntryId([3; 32]), "dee", state(&invitation, 1, &[original])),
                "invitation-after-repetition" => {
                    (EntryId([3; 32]), "dee", state(&invitation, 1, &[repetition]))
                }
                _ => (EntryId([3; 32]), "dee", state(&invitation, seq - 1, &[])),
            };
            if id == repetition {
                statement.repeat(original);
            } else if id == original {
                statement.acts.insert(Act::Remove(device("ann").person().clone()));
            }
            let handshake = Handshake::stated(id, StateId([0; 32]), device(author), statement);
            log.record(seq, 1, &handshake, Outcome::Lost(AuthorDevice::Current));
            log = Replica::decode(&log.encode()).unwrap();
        }
        let has_ann = log.holds(&Act::Invite(device("ann").person().clone()));
        assert_eq!(has_ann, !order.contains("original"), "what is not repeated counts too: {order}");
        log.holds(&invitation)
    };
    for order in ["original", "repetition", "original repetition", "repetition original"] {
        assert!(!play(order, "eve"), "{order}");
    }
    assert!(play("repetition original invitation-aboard", "eve"));
    for order in [
        "original invitation-aboard repetition",
        "repetition invitation-ashore original",
        "original repetition invitation-after-repetition",
        "repetition original invitation-after-repetition",
    ] {
        assert!(play(order, "eve"), "{order}");
    }
    for order in ["original invitation-aboard repetition", "repetition invitation-ashore original"] {
        assert!(!play(order, "dee"), "nobody can repeat or use up another person's decision: {order}");
    }
}

/// Eve removes so many people in each of her commits, and repeats them before the log has any.
fn replica_with_repetitions(commits: u8, people: usize) -> Replica {
    let mut log = Side::start().log;
    for id in 0..commits {
        let acts = (0..people).map(|number| Act::Remove(device(&format!("p{number}")).person().clone()));
        let mut statement =
            Statement { acts: acts.collect(), seen: Seen { position: 1, queued: BTreeSet::new() } };
        statement.repeat(EntryId([id; 32]));
        let handshake =
            Handshake::stated(EntryId([128 + id; 32]), StateId([255; 32]), device("eve"), statement);
        log.record(2 + u64::from(id), 1, &handshake, Outcome::Lost(AuthorDevice::Current));
    }
    log
}

#[test]
fn a_stored_replica_keeps_its_newest_repetitions() {
    let sample = include_bytes!("roster-3.sample");
    assert_eq!((sample[0], &Replica::decode(sample).unwrap().encode()[..]), (3, &sample[..]));

    let stored = replica_with_repetitions(100, 256).encode();
    assert_eq!(Replica::decode(&stored).unwrap().encode(), stored);
    // An original counts again once its repetition is forgotten.
    let person = device("p0").person().clone();
    for (original, is_forgotten) in [(99, false), (97, true)] {
        let mut log = Replica::decode(&stored).unwrap();
        record_lost(&mut log, 110, "dee", &[Act::Invite(person.clone())], (109, &[]));
        let statement = Statement {
            acts: [Act::Remove(person.clone())].into(),
            seen: Seen { position: 1, queued: BTreeSet::new() },
        };
        let handshake =
            Handshake::stated(EntryId([original; 32]), StateId([255; 32]), device("eve"), statement);
        log.record(111, 1, &handshake, Outcome::Lost(AuthorDevice::Current));
        assert_eq!(log.holds(&Act::Remove(person.clone())), is_forgotten);
    }
}

#[test]
fn one_member_cannot_displace_the_repetitions_of_another() {
    let (mut log, person) = (replica_with_repetitions(1, 1), device("p0").person().clone());
    let seen = Seen { position: 1, queued: BTreeSet::new() };
    let mut lose = |id: u8, author, statement| {
        let handshake = Handshake::stated(EntryId([id; 32]), StateId([255; 32]), device(author), statement);
        log.record(10 + u64::from(id), 1, &handshake, Outcome::Lost(AuthorDevice::Current));
    };
    let acts = (0..512).map(|number| Act::Remove(device(&format!("q{number}")).person().clone()));
    let mut flood = Statement { acts: acts.collect(), seen: seen.clone() };
    flood.repeat(EntryId([50; 32]));
    lose(1, "ann", flood);
    let acts = [Act::Invite(person.clone())].into();
    lose(2, "dee", Statement { acts, seen: Seen { position: 11, ..seen.clone() } });
    let original = Statement { acts: [Act::Remove(person.clone())].into(), seen };
    let original = Handshake::stated(EntryId([0; 32]), StateId([255; 32]), device("eve"), original);
    log.record(20, 1, &original, Outcome::Lost(AuthorDevice::Current));
    assert!(log.holds(&Act::Invite(person)));
}

#[test]
fn a_replica_that_started_later_reports_an_override_when_its_repair_arrives() {
    let tree =
        |names: &[&str]| Tree { devices: names.iter().map(|name| device(name)).collect(), roles: None };
    let (without, with) = (tree(&["ann", "dee"]), tree(&["ann", "dee", "eve"]));
    let eve = device("eve").person().clone();
    let stated = |id, author, acts, position| {
        let statement = Statement { acts, seen: Seen { position, queued: BTreeSet::new() } };
        Handshake::stated(EntryId([id; 32]), StateId([0; 32]), device(author), statement)
    };
    let invitation = |position| stated(1, "ann", [Act::Invite(eve.clone())].into(), position);
    let overridden = Notice::Overridden { entry: Some(EntryId([1; 32])), act: Act::Invite(eve.clone()) };
    let lost = Outcome::Lost(AuthorDevice::Unknown);
    for (is_too_old, has_removal, position) in [false, true]
        .into_iter()
        .flat_map(|is_too_old| [(is_too_old, true, 0), (is_too_old, true, 12), (is_too_old, false, 12)])
    {
        let mut log = Replica::new(10, if is_too_old { with.clone() } else { without.clone() });
        match is_too_old {
            true => log.record(11, 2, &invitation(2), lost),
            false => log.record(11, 10, &invitation(10), Outcome::Won(&with)),
        };
        if has_removal {
            log.record(12, 2, &stated(2, "dee", [Act::Remove(eve.clone())].into(), 2), lost);
            assert!(log.holds(&Act::Invite(eve.clone())));
        }
        let repair = Handshake {
            purpose: Purpose::Repair { position },
            ..Handshake::link(EntryId([3; 32]), StateId([1; 32]))
        };
        // A member may not read a lost removal from before it joined, so the repair is all that it learns.
        assert!(log.record(13, 11, &repair, Outcome::Won(&without)).contains(&overridden));
    }
}

#[test]
fn a_replica_that_started_later_follows_a_winning_invitation_that_has_seen_the_removal() {
    let tree =
        |names: &[&str]| Tree { devices: names.iter().map(|name| device(name)).collect(), roles: None };
    let (without, with) = (tree(&["ann", "dee"]), tree(&["ann", "dee", "eve"]));
    let eve = device("eve").person().clone();
    let stated = |id, act, position, queued| {
        let statement = Statement { acts: [act].into(), seen: Seen { position, queued } };
        Handshake::stated(EntryId([id; 32]), StateId([0; 32]), device("ann"), statement)
    };
    for has_seen in [false, true] {
        let mut log = Replica::new(10, with.clone());
        log.record(11, 10, &stated(1, Act::Remove(eve.clone()), 10, BTreeSet::new()), Outcome::Won(&without));
        let queued = has_seen.then_some(EntryId([1; 32])).into_iter().collect();
        let notices = log.record(12, 2, &stated(2, Act::Invite(eve.clone()), 2, queued), Outcome::Won(&with));
        assert_eq!(log.excludes(&device("eve")), !has_seen);
        assert!(notices.iter().all(|notice| !matches!(notice, Notice::Overridden { .. })));
    }
}

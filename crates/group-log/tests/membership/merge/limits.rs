//! A roster stays bounded, and what it forgets gives no old decision any power.

use group_log::{
    ClientId,
    limits::MAX_ROSTER_MEMBERS,
    merge::{
        Act, Author, Decision, Device, MAX_CONCURRENT_WRITES, MAX_EXCLUDED_DEVICES, MAX_OBSOLETE_REGISTERS,
        Notice, Person, Provisional, Refusal, Register, Roster, Seen,
    },
    roles::{MAX_ASSIGNED, Roles},
};

use super::world::{device, entry, person};

/// A group of Ann and Bob, in which Ann makes every decision.
struct Group {
    roster: Roster,
    head: u64,
}

fn stranger(number: usize) -> Person {
    Person::of(&ClientId::new(format!("stranger-{number}")).unwrap())
}

fn by_ann(number: usize, act: Act, seen: Seen) -> Decision {
    Decision { entry: entry(number), author: Author::Founder(device("ann")), acts: [act].into(), seen }
}

impl Group {
    fn new() -> Self {
        Group { roster: Roster::new(0, [person("ann"), person("bob")], None), head: 0 }
    }

    /// Logs an act whose author had the log up to `position`.
    fn log_from(&mut self, position: u64, act: Act) -> Vec<Notice> {
        self.head += 1;
        let decision = by_ann(self.head as usize, act, Seen { position, ..Seen::default() });
        self.roster.merge(self.head, &decision)
    }

    fn log(&mut self, act: Act) -> Vec<Notice> {
        self.log_from(self.head, act)
    }

    fn has(&self, person: Person) -> bool {
        self.roster.allows(&Register::Member(person))
    }
}

fn is_refused(notices: &[Notice], expected: Refusal) -> bool {
    matches!(notices, [Notice::Refused { reason, .. }] if *reason == expected)
}

#[test]
fn a_decision_from_before_the_start_is_refused() {
    let mut group = Group { roster: Roster::new(50, [person("ann")], None), head: 50 };
    assert!(is_refused(&group.log_from(49, Act::Invite(person("bob"))), Refusal::TooOld));
    assert_eq!(group.log_from(50, Act::Invite(person("bob"))), []);
}

#[test]
fn only_stable_removals_are_forgotten_and_no_older_invitation_undoes_them() {
    let mut group = Group::new();
    group.log(Act::Ban(person("cid")));
    group.log(Act::Remove(person("bob")));
    for round in 0..10 {
        let stable = group.head;
        for number in (round * MAX_OBSOLETE_REGISTERS..).take(MAX_OBSOLETE_REGISTERS) {
            group.log(Act::Remove(stranger(number)));
        }
        group.roster.forget(stable);
        assert_eq!(group.log_from(stable, Act::Invite(person("dee"))), []);
        group.roster.forget(group.head);
        assert!(group.roster.stored_registers() < MAX_OBSOLETE_REGISTERS);
    }
    assert!(is_refused(&group.log_from(1, Act::Invite(person("bob"))), Refusal::TooOld));
    assert!(!group.roster.allows(&Register::Eligible(person("cid"))));
    assert_eq!(group.log_from(group.head - 1000, Act::Invite(person("bob"))), []);
    assert!(group.has(person("bob")));
}

#[test]
fn an_invitation_has_to_have_seen_each_of_many_concurrent_removals() {
    let mut group = Group::new();
    let count = 3 * MAX_CONCURRENT_WRITES as u64;
    (0..count).for_each(|_| drop(group.log_from(0, Act::Remove(person("bob")))));
    // Those up to `position` are seen in the log, and the later ones in the queue.
    for (position, unseen) in
        (0..count).flat_map(|position| (position + 1..=count).map(move |unseen| (position, unseen)))
    {
        let queued =
            (position + 1..=count).filter(|seq| *seq != unseen).map(|seq| entry(seq as usize)).collect();
        let invitation = by_ann(0, Act::Invite(person("bob")), Seen { position, queued });
        let notices = group.roster.clone().merge(count + 1, &invitation);
        assert!(matches!(notices[..], [Notice::Overridden { .. }]), "{position} {unseen}");
    }
    assert_eq!(group.log(Act::Invite(person("bob"))), []);
}

#[test]
fn invitations_that_are_too_many_to_name_are_still_reported_as_overridden() {
    let mut group = Group::new();
    (0..=MAX_CONCURRENT_WRITES).for_each(|_| drop(group.log_from(0, Act::Invite(person("dee")))));
    let notices = group.log_from(0, Act::Remove(person("dee")));
    assert_eq!(notices.len(), MAX_CONCURRENT_WRITES);
    assert_eq!(notices[0], Notice::Overridden { entry: None, act: Act::Invite(person("dee")) });
}

#[test]
fn a_long_queue_about_one_person_merges_with_decisions_of_bounded_size() {
    let mut group = Group::new();
    let mut site = Provisional::new(group.roster.clone(), 0);
    for number in 0..10_000 {
        let act = [Act::Remove, Act::Invite][number % 2](person("bob"));
        let decision = by_ann(number, act.clone(), site.seen(&[act].into()));
        assert!(decision.seen.queued.len() <= 2 * MAX_CONCURRENT_WRITES);
        assert_eq!(site.push(&decision), []);
        assert_eq!(group.roster.merge(number as u64 + 1, &decision), []);
    }
    assert!(group.has(person("bob")));
}

#[test]
fn no_exclusion_displaces_another() {
    let mut group = Group::new();
    let phone =
        |name, generation| Device::new(ClientId::new(format!("{name};device=phone")).unwrap(), generation);
    let limit = MAX_EXCLUDED_DEVICES as u64;
    for name in ["cid", "ann", "bob"] {
        (0..limit).for_each(|generation| assert_eq!(group.log(Act::Exclude(phone(name, generation))), []));
    }
    assert!(is_refused(&group.log(Act::Exclude(phone("bob", limit))), Refusal::TooManyDevices));
    assert!((0..limit).all(|generation| !group.roster.allows(&Register::Device(phone("bob", generation)))));

    assert_eq!(group.log(Act::Admit(phone("bob", 0))), []);
    assert_eq!(group.log(Act::Exclude(phone("bob", limit))), []);
}

#[test]
fn a_full_group_refuses_more_and_keeps_room_for_an_heir() {
    let is_full = |notices: Vec<Notice>| is_refused(&notices, Refusal::Full);
    let mut group = Group::new();
    let members = MAX_ROSTER_MEMBERS as usize - 2;
    (0..members).for_each(|number| assert_eq!(group.log(Act::Invite(stranger(number))), []));
    assert!(is_full(group.log(Act::Invite(person("cid")))));

    (1..MAX_ASSIGNED).for_each(|number| drop(group.log(Act::Ban(stranger(number)))));
    assert!(is_full(group.log(Act::Ban(stranger(0)))));
    assert!(is_full(group.log(Act::Promote(person("bob")))));
    assert!(is_full(group.log(Act::Ban(person("ann")))));
    assert_eq!(group.log(Act::Remove(person("ann"))), [Notice::Heir(person("bob"))]);
    let roles = group.roster.roles().unwrap();
    assert_eq!(Roles::read(&roles.encode()), *roles);
}

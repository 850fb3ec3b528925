//! A roster stays bounded, and what it forgets lets nobody in.

use group_log::{
    ClientId,
    limits::MAX_ROSTER_MEMBERS,
    merge::{
        Act, Author, Decision, Device, MAX_CONCURRENT_WRITES, MAX_EXCLUDED_DEVICES, MAX_OBSOLETE_REGISTERS,
        Notice, Provisional, Refusal, Register, Roster, Seen,
    },
    roles::{MAX_ASSIGNED, Role, Roles},
};

use super::world::{device, entry, person};

/// A group of Ann and Bob, in which Ann makes every decision.
struct Group {
    roster: Roster,
    head: u64,
}

fn stranger(number: usize) -> ClientId {
    ClientId::new(format!("stranger-{number}")).unwrap()
}

fn by_ann(number: usize, act: Act, seen: Seen) -> Decision {
    Decision { entry: entry(number), author: Author::Device(device("ann")), acts: [act].into(), seen }
}

impl Group {
    fn new() -> Self {
        Group { roster: Roster::new(0, [person("ann"), person("bob")], None), head: 0 }
    }

    /// Logs an act whose author had the log up to `position`.
    fn log_from(&mut self, position: u64, act: Act) -> Vec<Notice> {
        self.head += 1;
        let decision = by_ann(self.head as usize, act, Seen { position, ..Seen::default() });
        self.roster.merge([(self.head, &decision)])
    }

    fn log(&mut self, act: Act) -> Vec<Notice> {
        self.log_from(self.head, act)
    }

    fn has(&self, person: ClientId) -> bool {
        self.roster.allows(&Register::Member(person))
    }
}

#[test]
fn a_removal_that_is_forgotten_still_overrides_an_invitation_from_before_it() {
    let mut group = Group::new();
    group.log(Act::Ban(person("cid")));
    group.log(Act::Remove(person("bob")));
    for number in 0..5 * MAX_OBSOLETE_REGISTERS {
        group.log(Act::Invite(stranger(number)));
        group.log(Act::Remove(stranger(number)));
        assert!(group.roster.stored_registers() < MAX_OBSOLETE_REGISTERS + 10);
    }
    assert!(matches!(group.log_from(1, Act::Invite(person("bob")))[..], [Notice::Overridden { .. }]));
    assert!(!group.has(person("bob")));
    assert_eq!(group.roster.roles().unwrap().role(b"cid"), Role::Banned);

    assert_eq!(group.log_from(group.head - 1000, Act::Invite(person("bob"))), []);
    assert!(group.has(person("bob")));
}

#[test]
fn an_invitation_has_to_have_seen_each_of_many_concurrent_removals() {
    let mut group = Group::new();
    let count = 3 * MAX_CONCURRENT_WRITES;
    (0..count).for_each(|_| drop(group.log_from(0, Act::Remove(person("bob")))));
    for unseen in 1..=count {
        let queued = (1..=count).filter(|number| *number != unseen).map(entry).collect();
        let invitation = by_ann(0, Act::Invite(person("bob")), Seen { queued, ..Seen::default() });
        let notices = group.roster.clone().merge([(group.head + 1, &invitation)]);
        assert!(matches!(notices[..], [Notice::Overridden { .. }]), "{unseen}");
    }
    assert_eq!(group.log(Act::Invite(person("bob"))), []);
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
        assert_eq!(group.roster.merge([(number as u64 + 1, &decision)]), []);
    }
    assert!(group.has(person("bob")));
}

#[test]
fn a_persons_excluded_devices_displace_only_their_own() {
    let mut group = Group::new();
    let phone = |name, generation| Device::new(person(name).with_device("phone").unwrap(), generation);
    group.log(Act::Exclude(phone("ann", 0)));
    let count = 2 * MAX_EXCLUDED_DEVICES as u64;
    (0..count).for_each(|generation| drop(group.log(Act::Exclude(phone("bob", generation)))));
    let is_excluded = |device| !group.roster.allows(&Register::Device(device));
    assert!(is_excluded(phone("ann", 0)));
    assert!((0..count).all(|generation| is_excluded(phone("bob", generation)) == (generation >= count / 2)));
}

#[test]
fn a_full_group_refuses_more_and_keeps_room_for_an_heir() {
    let is_full =
        |notices: Vec<Notice>| matches!(notices[..], [Notice::Refused { reason: Refusal::Full, .. }]);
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

//! The standing of authors whom the registers alone would take for members, or for former ones.

use std::collections::BTreeSet;

use group_log::{
    EntryId, StateId,
    flags::Flags,
    merge::{Act, AuthorDevice, Handshake, Outcome, Person, Replica, Seen, Standing, Statement, Tree},
    roles::{Rights, Role, Roles},
};

use super::replicas::device;

fn person(name: &str) -> Person {
    device(name).person().clone()
}

/// A log in which Ann, the admin, makes the canonical commits. Every lost one is on a branch that forks at its start.
struct Log {
    replica: Replica,
    seq: u64,
}

impl Log {
    fn new() -> Self {
        let mut roles = Roles::default();
        roles.member_rights = Rights::EVERYBODY;
        roles.assign(b"ann", Role::Admin);
        let tree = Tree { devices: ["ann", "bob/1", "bob/2", "dee"].map(device).into(), roles: Some(roles) };
        Log { replica: Replica::new(1, tree), seq: 1 }
    }

    fn next(&mut self, author: &str, acts: &[Act], position: u64) -> Handshake {
        self.seq += 1;
        let mut id = [0; 32];
        id[..8].copy_from_slice(&self.seq.to_be_bytes());
        let seen = Seen { position, queued: BTreeSet::new() };
        let statement = Statement { acts: acts.iter().cloned().collect(), seen };
        Handshake::stated(EntryId(id), StateId([255; 32]), device(author), statement)
    }

    fn win(&mut self, acts: &[Act]) {
        let (commit, mut after) = (self.next("ann", acts, self.seq), self.replica.tree().clone());
        after.devices.retain(|of| !acts.iter().any(|act| act.removes(of)));
        after.devices.extend(commit.added.iter().cloned());
        self.replica.record(self.seq, self.seq - 1, &commit, Outcome::Won(&after));
    }

    /// Without `is_stated`, the commit claims to decide nothing.
    fn lose(&mut self, author: &str, adds: &str, is_stated: bool, of_author: AuthorDevice) {
        let mut commit = self.next(author, &invitation(adds), 1);
        if !is_stated {
            commit = Handshake { added: commit.added, ..Handshake::link(commit.entry, commit.parent) };
        }
        self.replica.record(self.seq, 1, &commit, Outcome::Lost(of_author));
        self.replica.note_intruders(1, &commit, device(author).client(), of_author);
        self.replica = Replica::decode(&self.replica.encode()).unwrap();
    }

    fn standing(&self, name: &str, anchor: u64) -> Standing {
        self.standing_in(name, (StateId([255; 32]), anchor))
    }

    fn standing_in(&self, name: &str, place: (StateId, u64)) -> Standing {
        self.replica.standing(place, device(name).client(), AuthorDevice::Unknown, Flags::default())
    }
}

fn invitation(name: &str) -> [Act; 2] {
    [Act::Invite(person(name)), Act::Admit(device(name))]
}

#[test]
fn the_guests_of_a_banned_person_or_a_revoked_device_cannot_post_and_neither_can_theirs() {
    for (ashore, of_author, is_void) in [
        (Act::Ban(person("dee")), AuthorDevice::Unknown, true),
        (Act::Promote(person("bob")), AuthorDevice::Retired, true),
        (Act::Remove(person("dee")), AuthorDevice::Unknown, false),
    ] {
        for is_stated in [true, false] {
            let mut log = Log::new();
            log.win(std::slice::from_ref(&ashore));
            log.lose("dee", "mal", is_stated, of_author);
            log.lose("mal", "max", is_stated, AuthorDevice::Unknown);
            let are_void = ["mal", "max"].map(|guest| log.standing(guest, 1) == Standing::Banned);
            assert_eq!(are_void, [is_void; 2], "{ashore:?}, {is_stated}");
            assert_ne!(log.standing("mal", 2), Standing::Banned, "another branch is judged by itself");
            log.win(&invitation("mal"));
            assert_eq!(log.standing("mal", log.seq), Standing::Permitted);
        }
    }
}

#[test]
fn a_banned_person_cannot_void_the_posts_of_a_member_by_adding_them_again() {
    let mut log = Log::new();
    log.win(&[Act::Ban(person("dee"))]);
    log.lose("dee", "bob/1", true, AuthorDevice::Unknown);
    assert_eq!(log.standing("bob/1", 1), Standing::Permitted);
    log.win(&[Act::Remove(person("bob"))]);
    log.lose("dee", "bob/1", true, AuthorDevice::Unknown);
    assert_eq!(log.standing("bob/1", 1), Standing::Lapsed);
}

#[test]
fn a_guest_whom_an_honest_member_adds_too_can_post() {
    let mut log = Log::new();
    log.win(&[Act::Ban(person("dee"))]);
    log.lose("dee", "mal", true, AuthorDevice::Unknown);
    log.lose("bob/1", "mal", true, AuthorDevice::Unknown);
    log.win(&[Act::Remove(person("mal"))]);
    assert_eq!(log.standing("mal", 1), Standing::Lapsed);
}

#[test]
fn a_device_is_taken_out_by_itself_or_with_its_owner() {
    let mut log = Log::new();
    log.win(&[Act::Exclude(device("bob/2")), Act::Remove(person("dee"))]);
    let are_out = ["bob", "bob/1", "bob/2", "dee/9", "fay"]
        .map(|name| log.replica.has_taken_out(device(name).client()));
    assert_eq!(are_out, [false, false, true, true, false]);
}

#[test]
fn a_new_invitation_in_the_log_makes_no_message_from_before_the_removal_count_in_full() {
    for removal in [Act::Remove(person("bob")), Act::Exclude(device("bob/1"))] {
        let mut log = Log::new();
        log.win(&[removal]);
        log.win(&invitation("bob/1"));
        assert_eq!(
            [1, 3].map(|anchor| log.standing("bob/1", anchor)),
            [Standing::Lapsed, Standing::Permitted]
        );
        assert_eq!(log.standing("dee", 1), Standing::Permitted);
    }
}

#[test]
fn a_new_invitation_on_a_branch_makes_only_the_later_messages_of_that_branch_count_in_full() {
    let mut log = Log::new();
    log.win(&[Act::Remove(person("bob"))]);
    let commit = log.next("dee", &invitation("bob/1"), log.seq);
    log.replica.record(log.seq, 1, &commit, Outcome::Lost(AuthorDevice::Unknown));
    let states = [commit.entry.as_state(), commit.parent, StateId([7; 32])];
    assert_eq!(
        states.map(|state| log.standing_in("bob/1", (state, 1))),
        [Standing::Permitted, Standing::Lapsed, Standing::Lapsed]
    );
}

#[test]
fn a_stored_replica_keeps_its_intruders_and_its_newest_returns() {
    let sample = include_bytes!("roster-4.sample");
    let log = Log { replica: Replica::decode(sample).unwrap(), seq: 5 };
    assert_eq!((sample[0], &log.replica.encode()[..]), (4, &sample[..]));
    assert_eq!(["bob/1", "mal"].map(|name| log.standing(name, 1)), [Standing::Lapsed, Standing::Banned]);

    let mut log = Log::new();
    for name in std::iter::once("dee").chain(["bob/1"; 1024]) {
        assert_eq!(log.standing("dee", 1) == Standing::Lapsed, name != "dee");
        log.win(&[Act::Remove(person(name))]);
        log.win(&invitation(name));
    }
    log.replica = Replica::decode(&log.replica.encode()).unwrap();
    assert_eq!(["bob/1", "dee"].map(|name| log.standing(name, 1)), [Standing::Lapsed, Standing::Permitted]);
}

//! The only admin makes changes at a site, and then leaves or signs out. Its heir goes on.
//!
//! Invariant: the roster ends as the members at the site saw the group, whichever branch wins, and whenever the sign-out crosses.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{
    EntryId, StateId,
    flags::Flags,
    merge::{
        Act, AuthorDevice, Handshake, Notice, Outcome, Person, Purpose, Replica, Seen, SignedStatement,
        Standing, Statement, Tree,
    },
    roles::{Right, Role, Roles},
};

use super::replicas::{device, message};

fn person(name: &str) -> Person {
    device(name).person().clone()
}

fn start() -> Tree {
    let mut roles = Roles::default();
    roles.assign(b"ann", Role::Admin);
    Tree { devices: ["ann", "cid", "dee", "eve"].map(device).into(), roles: Some(roles) }
}

/// Handshakes on top of the first state, each with the tree after it.
#[derive(Clone)]
struct Branch {
    tree: Tree,
    state: StateId,
    handshakes: Vec<(Handshake, Tree)>,
}

impl Branch {
    fn new() -> Self {
        Branch { tree: start(), state: StateId([0; 32]), handshakes: Vec::new() }
    }

    fn place(&self) -> (EntryId, StateId, u64) {
        (EntryId([self.handshakes.len() as u8 + 1; 32]), self.state, 1)
    }

    fn commit(&mut self, author: &str, data: &[u8], change: impl FnOnce(&mut Tree)) {
        let (mut after, place) = (self.tree.clone(), self.place());
        change(&mut after);
        let members: Vec<Bytes> = after.devices.iter().map(|of| of.client().to_bytes()).collect();
        after.roles = after.roles.map(|roles| roles.among(&members));
        let handshake =
            Handshake::commit(place, (device(author).client(), &message(data)), &self.tree, &after);
        assert_eq!(Handshake::decode(&handshake.encode()).as_ref(), Ok(&handshake));
        self.handshakes.push((handshake, after.clone()));
        (self.tree, self.state) = (after, place.0.as_state());
    }

    fn decide(&mut self, author: &str, act: Act) {
        let acts =
            [act.clone()].into_iter().chain(matches!(act, Act::Invite(_)).then(|| Act::Admit(device("fay"))));
        let statement =
            Statement { acts: acts.collect(), seen: Seen { position: 1, queued: BTreeSet::new() } };
        let data = SignedStatement { statement, signature: Bytes::new() }.authenticated_data(&[]);
        self.commit(author, &data, |tree| {
            tree.devices.retain(|of| !act.removes(of));
            let roles = tree.roles.as_mut().unwrap();
            match &act {
                // She takes an empty leaf in front of the other members.
                Act::Invite(_) => tree.devices.insert(1, device("fay")),
                Act::Promote(of) => roles.assign(of.as_bytes(), Role::Admin),
                Act::Demote(of) => roles.assign(of.as_bytes(), Role::Member),
                Act::Ban(of) => roles.assign(of.as_bytes(), Role::Banned),
                _ => {}
            }
        });
    }

    /// The commit of a proposal, or the removal of a device that has signed out.
    fn remove_leaf(&mut self, name: &str) {
        let committer = if name == "cid" { "eve" } else { "cid" };
        self.commit(committer, &Flags::REMOVES_GONE.encode_repair(0), |tree| {
            tree.devices.retain(|of| *of != device(name))
        });
    }

    fn leave(&mut self, name: &str) {
        self.handshakes.push((Handshake::leave(self.place(), device(name), &self.tree), self.tree.clone()));
        self.remove_leaf(name);
    }

    fn admin(&self) -> String {
        String::from_utf8(self.tree.roles.as_ref().unwrap().holders(Role::Admin).next().unwrap().into())
            .unwrap()
    }

    fn record(&self, log: &mut Replica, first: u64, wins: bool) -> Vec<Notice> {
        let mut notices = Vec::new();
        for (seq, (handshake, after)) in (first..).zip(&self.handshakes) {
            let (anchor, outcome) = match (wins, handshake.is_commit) {
                (false, _) => (1, Outcome::Lost(AuthorDevice::RetiredAfterwards)),
                (true, false) => (seq - 1, Outcome::Proposed),
                (true, true) => (seq - 1, Outcome::Won(after)),
            };
            notices.extend(log.record(seq, anchor, handshake, outcome));
            *log = Replica::decode(&log.encode()).unwrap();
        }
        // These are about heirs, and no author is told of them.
        notices.retain(|notice| !matches!(notice, Notice::Heir(_) | Notice::Overridden { entry: None, .. }));
        notices
    }
}

/// The people and the roles once Ann's leaf is gone, and the tree is repaired.
fn repaired(log: &Replica) -> (BTreeSet<Person>, Option<Roles>) {
    let mut tree = log.tree().clone();
    tree.devices.retain(|of| *of != device("ann"));
    let tree = log.roster().repair(&tree, log.awaited().iter().filter(|of| **of != device("ann")).cloned());
    (tree.people().into_iter().collect(), tree.roles)
}

#[test]
fn the_roster_ends_as_the_site_saw_the_group_after_its_last_admin_has_gone() {
    let changes = [Act::Invite(person("fay")), Act::Promote(person("dee")), Act::Ban(person("bob"))];
    for (chosen, signs_out, heir_acts) in (0..32).map(|bits| (bits & 7, bits & 8 != 0, bits & 16 != 0)) {
        let mut ship = Branch::new();
        for (_, act) in changes.iter().enumerate().filter(|(index, _)| chosen & 1 << index != 0) {
            ship.decide("ann", act.clone());
        }
        if signs_out {
            ship.remove_leaf("ann")
        } else {
            ship.leave("ann")
        }
        if heir_acts {
            ship.decide(&ship.admin(), Act::Remove(person("eve")));
        }
        let expected = (BTreeSet::from_iter(ship.tree.people()), ship.tree.roles.clone());
        for (wins, crosses_first) in [(true, false), (false, false), (false, signs_out)] {
            let case = format!(
                "{chosen:03b}, {signs_out}, {heir_acts}, wins: {wins}, crosses first: {crosses_first}"
            );
            let (mut log, mut shore) = (Replica::new(1, start()), Branch::new());
            if crosses_first {
                shore.remove_leaf("ann");
                shore.commit("cid", &Flags::default().encode_repair(2), |_| {});
                shore.handshakes.iter_mut().for_each(|(handshake, _)| handshake.entry.0[0] = 0xff);
                shore.record(&mut log, 2, true);
                log.forget(1);
            }
            assert_eq!(ship.record(&mut log, 2 + shore.handshakes.len() as u64, wins), [], "{case}");
            assert_eq!(repaired(&log), expected, "{case}");
            log.forget(100);
            assert_eq!(repaired(&log), expected, "{case}");
            assert!(!log.awaits_stable(), "{case}");
            assert!(
                log.holds(&Act::Remove(person("ann"))) || (signs_out && !wins && !crosses_first),
                "{case}"
            );
        }
    }
}

#[test]
fn a_branch_names_no_heir_while_the_log_has_an_admin_with_a_device() {
    let mut ship = Branch::new();
    ship.remove_leaf("ann");
    ship.decide("cid", Act::Remove(person("eve")));
    let mut with_another_admin = Branch::new();
    with_another_admin.decide("ann", Act::Promote(person("dee")));
    let mut with_another_device = Branch::new();
    with_another_device
        .commit("ann", &Flags::default().encode_repair(1), |tree| tree.devices.push(device("ann/2")));
    for mut shore in [with_another_admin, with_another_device] {
        let mut log = Replica::new(1, start());
        shore.handshakes[0].0.entry.0[0] = 0xff;
        shore.record(&mut log, 2, true);
        assert!(matches!(ship.record(&mut log, 3, false)[..], [Notice::Refused { .. }]));
        assert!(log.holds(&Act::Demote(person("cid"))) && log.holds(&Act::Invite(person("eve"))));
    }
}

#[test]
fn a_handshake_of_version_1_is_read_without_a_succession() {
    let mut ship = Branch::new();
    ship.decide("ann", Act::Remove(person("eve")));
    let (handshake, _) = &ship.handshakes[0];
    let mut stored = handshake.encode();
    assert_eq!((std::mem::replace(&mut stored[0], 1), stored.pop()), (2, Some(0)));
    assert_eq!(Handshake::decode(&stored).as_ref(), Ok(handshake));
}

#[test]
fn the_heir_of_several_admins_who_go_one_after_another_keeps_its_changes() {
    for (was_promoted, leaves) in (0..8).map(|bits| (bits & 1 != 0, [bits & 2 != 0, bits & 4 != 0])) {
        let mut ship = Branch::new();
        if was_promoted {
            ship.decide("ann", Act::Promote(person("cid")));
        }
        for (name, leaves) in ["ann", "cid"].into_iter().zip(leaves) {
            if leaves { ship.leave(name) } else { ship.remove_leaf(name) }
        }
        ship.decide("dee", Act::Ban(person("eve")));
        for wins in [true, false] {
            let mut log = Replica::new(1, start());
            assert_eq!(ship.record(&mut log, 2, wins), [], "{was_promoted}, {leaves:?}, {wins}");
            assert!(log.holds(&Act::Ban(person("eve"))) && log.holds(&Act::Promote(person("dee"))));
        }
    }
}

#[test]
fn an_admin_who_has_signed_out_and_is_invited_again_is_no_admin() {
    for wins in [true, false] {
        let (mut ship, mut log, new) = (Branch::new(), Replica::new(1, start()), device("ann/2"));
        ship.remove_leaf("ann");
        let acts = [Act::Invite(person("ann")), Act::Admit(new.clone())].into();
        let statement = Statement { acts, seen: Seen { position: 1, queued: BTreeSet::new() } };
        let data = SignedStatement { statement, signature: Bytes::new() }.authenticated_data(&[]);
        ship.commit("cid", &data, |tree| tree.devices.push(new));
        assert_eq!(ship.record(&mut log, 2, wins), []);
        assert!(log.holds(&Act::Invite(person("ann"))) && log.holds(&Act::Demote(person("ann"))), "{wins}");
    }
}

#[test]
fn a_demoted_admin_cannot_name_an_heir_by_claiming_that_the_other_admin_is_gone() {
    let mut first = start();
    first.roles.as_mut().unwrap().assign(b"cid", Role::Admin);
    let mut log = Replica::new(1, first.clone());
    let [mut shore, mut ship] = [(); 2].map(|()| Branch { tree: first.clone(), ..Branch::new() });
    shore.decide("ann", Act::Demote(person("cid")));
    shore.handshakes[0].0.entry.0[0] = 0xff;
    shore.record(&mut log, 2, true);
    ship.remove_leaf("ann");
    ship.leave("cid");
    ship.record(&mut log, 3, false);
    assert!(log.holds(&Act::Demote(person("dee"))));
}

#[test]
fn the_standing_of_an_author_follows_the_roster_before_any_repair() {
    use Standing::{Admin, Banned, Lapsed, Permitted, Unknown};
    let changes = [
        (Act::Promote(person("dee")), [Admin, Admin]),
        (Act::Withhold(Right::SetPolicy), [Permitted, Lapsed]),
        (Act::Remove(person("dee")), [Lapsed, Lapsed]),
        (Act::Ban(person("dee")), [Banned, Banned]),
    ];
    for (act, expected) in changes {
        let (mut ship, mut log) = (Branch::new(), Replica::new(1, start()));
        ship.decide("ann", Act::Grant(Right::SetPolicy));
        ship.decide("ann", act.clone());
        ship.record(&mut log, 2, false);
        let standing = |anchor, name, flags| {
            log.standing((StateId([255; 32]), anchor), device(name).client(), AuthorDevice::Unknown, flags)
        };
        assert_eq!(
            [Flags::default(), Flags::NAME].map(|flags| standing(1, "dee", flags)),
            expected,
            "{act:?}"
        );
        assert_eq!([standing(0, "dee", Flags::NAME), standing(1, "fay", Flags::NAME)], [Unknown; 2]);
    }
}

#[test]
fn a_replica_that_started_later_reports_a_promotion_that_an_older_removal_overrides() {
    let (mut ashore, mut ship, mut log) = (Branch::new(), Branch::new(), Replica::new(10, start()));
    let promotion = Act::Promote(person("eve"));
    ashore.decide("ann", promotion.clone());
    ashore.remove_leaf("eve");
    ship.decide("ann", Act::Remove(person("eve")));
    let [(promoted, with), (repair, without)] = &mut ashore.handshakes[..] else { panic!() };
    let Purpose::Decision { statement, .. } = &mut promoted.purpose else { panic!() };
    statement.seen.position = 10;
    log.record(11, 10, promoted, Outcome::Won(with));
    let removal = Handshake { entry: EntryId([9; 32]), ..ship.handshakes.remove(0).0 };
    log.record(12, 1, &removal, Outcome::Lost(AuthorDevice::Unknown));
    let overridden = Notice::Overridden { entry: Some(promoted.entry), act: promotion };
    assert!(log.record(13, 11, repair, Outcome::Won(without)).contains(&overridden));
}

#[test]
fn a_removal_that_overtakes_its_branch_takes_no_permission_whichever_form_the_repair_has() {
    let with_lists = SignedStatement { statement: Statement::default(), signature: Bytes::new() };
    for repair in [Flags::default().encode_repair(0), with_lists.authenticated_data(&[])] {
        let mut ashore = Branch::new();
        ashore.decide("ann", Act::Promote(person("cid")));
        ashore.commit("cid", &repair, |tree| tree.devices.retain(|of| *of != device("ann")));
        ashore.commit("eve", &Flags::default().encode_repair(3), |_| {});
        let mut log = Replica::new(1, start());
        ashore.record(&mut log, 2, true);

        let mut aboard = Branch::new();
        aboard.decide("ann", Act::Remove(person("dee")));
        let (mut removal, _) = aboard.handshakes.remove(0);
        removal.entry = EntryId([9; 32]);
        assert_eq!(log.record(5, 1, &removal, Outcome::Lost(AuthorDevice::Current)), []);
        assert!(log.excludes(&device("dee")));
    }
}

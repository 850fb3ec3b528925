//! A member who joins late removes nobody whom a complete roster has.

use group_log::{
    EntryId, StateId,
    merge::{Act, AuthorDevice, Handshake, Outcome, Person, Replica, Seen, Statement},
};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    replicas::{Side, device},
    search::walks,
};

const AUTHORS: [&str; 6] = ["ann", "dee", "eve", "bob/1", "bob/2", "fay/1"];
const STEPS: [&str; 12] =
    ["+bob", "-bob", "-bob/2", "+fay", "-fay", "+dee", "-dee", "+eve", "-eve", "repairs", "repairs", "meets"];

/// Whether the side's gateway would accept the step, and it changes something.
fn is_possible(side: &Side, author: &str, step: &str) -> bool {
    let (outlook, author) = (side.outlook(&side.log), device(author));
    let (sign, name) = step.split_at(1);
    let target = device(name);
    let has_leaf = side.tree.people().contains(&Person::of(target.client()));
    let is_due = side.tree.devices.iter().any(|device| outlook.excludes(device));
    side.tree.devices.contains(&author)
        && !outlook.excludes(&author)
        && match sign {
            "+" => !is_due && !has_leaf,
            "-" if name.contains('/') => !is_due && side.tree.devices.contains(&target) && target != author,
            "-" => !is_due && has_leaf && target.person() != author.person(),
            _ => true,
        }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: walks().cases / 4, ..walks() })]

    #[test]
    fn a_late_roster_is_sure_of_no_exclusion_that_a_complete_one_lacks(
        moves in vec((0..3_usize, select(&AUTHORS[..]), select(&STEPS[..])), 0..80),
    ) {
        let (mut shore, mut ships) = (Side::start(), [Side::start(), Side::start()]);
        for (id, (place, author, step)) in (1..).zip(moves) {
            match ships.get_mut(place) {
                Some(ship) if step == "meets" => shore.meet(ship),
                Some(ship) if is_possible(ship, author, step) => ship.act(id, author, step),
                None if step != "meets" && is_possible(&shore, author, step) => shore.act_in_log(id, author, step),
                _ => continue,
            }
            let side = ships.get(place).unwrap_or(&shore);
            let complete = side.outlook(&side.log);
            for late in side.late.iter().filter(|_| !side.has_misleading_refusal).map(|late| side.outlook(late)) {
                for device in AUTHORS.map(device) {
                    let is_sure = late.excludes(&device) && !late.roster().doubts_exclusion_of(&device);
                    prop_assert!(!is_sure || !complete.roster().admits(&device), "{device:?} after move {id}");
                }
            }
        }
    }
}

/// Fay joins the log after one ship has removed Dee. On another ship, Dee removes Fay afterwards.
#[test]
fn a_late_roster_counts_no_decision_of_somebody_whose_removal_it_could_not_judge() {
    for steps_between in [&[][..], &["repairs"]] {
        let (mut shore, mut first) = (Side::start(), Side::start());
        first.act(1, "eve", "-dee");
        shore.act_in_log(2, "ann", "+fay");
        let mut second = shore.clone();
        second.act(3, "dee", "-fay");
        shore.act_in_log(4, "ann", "rotates");
        shore.meet(&mut first);
        steps_between.iter().for_each(|step| shore.act_in_log(5, "ann", step));
        shore.meet(&mut second);
        for replica in shore.late.iter().chain([&shore.log]) {
            assert!(!replica.excludes(&device("fay/1")), "{steps_between:?}");
        }
    }
}

#[test]
fn a_late_roster_counts_the_decisions_that_somebody_makes_in_a_state_after_their_undone_removal() {
    let (mut shore, mut first) = (Side::start(), Side::start());
    first.act(1, "eve", "-dee");
    first.act(2, "eve", "+dee");
    shore.act_in_log(3, "ann", "+fay");
    shore.meet(&mut first);
    shore.act_in_log(4, "ann", "rotates");
    let mut second = shore.clone();
    second.act(5, "dee", "-fay");
    shore.act_in_log(6, "ann", "rotates");
    shore.meet(&mut second);
    assert!(shore.late[0].excludes(&device("fay/1")));
}

fn lost(log: &mut Replica, (seq, anchor): (u64, u64), author: &str, acts: Vec<Act>, position: u64) {
    let statement =
        Statement { acts: acts.into_iter().collect(), seen: Seen { position, ..Seen::default() } };
    let commit = Handshake::stated(EntryId([seq as u8; 32]), StateId([100; 32]), device(author), statement);
    log.record(seq, anchor, &commit, Outcome::Lost(AuthorDevice::Current));
}

fn removal(name: &str) -> Act {
    Act::Remove(device(name).person().clone())
}

#[test]
fn a_member_who_states_an_old_position_puts_nobody_in_doubt() {
    for (start, anchor) in [(1, 0), (1, 5), (5, 5)] {
        let mut log = Replica::new(start, Side::start().tree);
        lost(&mut log, (6, anchor), "eve", vec![removal("ann")], 0);
        lost(&mut log, (7, 5), "ann", vec![removal("dee")], 5);
        assert!(log.holds(&removal("dee")), "{start}, {anchor}");
    }
}

#[test]
fn a_stored_replica_keeps_its_newest_unjudged_restrictions() {
    let counts = |log: &Replica| {
        let mut log = Replica::decode(&log.encode()).unwrap();
        // The position is a lie.
        lost(&mut log, (200, 5), "dee", vec![removal("ann")], 199);
        log.holds(&removal("ann"))
    };
    let sample = include_bytes!("roster-5.sample");
    let mut log = Replica::decode(sample).unwrap();
    assert_eq!((sample[0], &log.encode()[..]), (5, &sample[..]));
    for (seq, names) in [(7, 0..1023), (8, 1023..1024)] {
        assert!(!counts(&log));
        let others = names.map(|number| Act::Exclude(device(&format!("p{number}"))));
        lost(&mut log, (seq, 1), "eve", others.collect(), 1);
    }
    assert!(counts(&log));
}

#[test]
fn a_replica_of_version_1_is_read_without_doubts() {
    let (mut shore, bob) = (Side::start(), device("bob/1"));
    shore.act_in_log(1, "ann", "-bob");
    let mut stored = shore.log.encode();
    assert_eq!((std::mem::replace(&mut stored[0], 1), stored.split_off(stored.len() - 2)), (2, vec![0, 0]));
    let read = Replica::decode(&stored).unwrap();
    assert_eq!(read.encode(), shore.log.encode());
    assert!(read.holds(&Act::Remove(bob.person().clone())) && !read.roster().doubts_exclusion_of(&bob));
}

//! Every history up to a bound, and longer ones at random. `CONCORDAT_MEMBERSHIP_DEPTH=4` adds a decision to each bound.

use std::collections::BTreeMap;

use group_log::{
    merge::{Act, Author},
    roles::{Right, Rights},
};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};

use super::{
    invariants::{self, Violation},
    world::{Move, Omission, PEOPLE, SITES, World, author, device, person},
};

type Call = (Author, Vec<Act>);

struct Search {
    calls: Vec<Call>,
    path: Vec<Move>,
    /// The shortest way to each kind of violation.
    found: BTreeMap<Violation, Vec<Move>>,
    histories: u64,
}

fn exchanges(sites: usize) -> impl Iterator<Item = Move> {
    let relays = move |from| (0..sites).filter(move |to| *to != from).map(move |to| Move::Relay(from, to));
    (0..sites).flat_map(move |site| [Move::Report(site), Move::Fetch(site)].into_iter().chain(relays(site)))
}

impl Search {
    fn run(world: &World, calls: Vec<Call>, decisions: usize, exchanges: usize) -> Self {
        let mut search = Search { calls, path: Vec::new(), found: BTreeMap::new(), histories: 0 };
        search.explore(world, decisions, exchanges);
        println!("{} histories of up to {decisions} decisions and {exchanges} exchanges", search.histories);
        search
    }

    fn step(&mut self, world: &World, next: Move, then: impl FnOnce(&mut Self, &World)) {
        let Some(after) = world.after(&next) else { return };
        self.path.push(next);
        let is_logged = after.log.decisions != world.log.decisions;
        match if is_logged { invariants::check(&after) } else { Ok(()) } {
            Ok(()) => then(self, &after),
            Err(violation)
                if self.found.get(&violation).is_none_or(|known| self.path.len() < known.len()) =>
            {
                self.found.insert(violation, self.path.clone());
            }
            Err(_) => {}
        }
        self.path.pop();
    }

    fn explore(&mut self, world: &World, decisions: usize, contacts: usize) {
        if decisions == 0 {
            return;
        }
        // The sites are alike, so they begin to decide in the order of their numbers.
        let sites =
            world.made.iter().filter_map(|made| made.site).max().map_or(1, |last| SITES.min(last + 2));
        for site in [None].into_iter().chain((0..sites).map(Some)) {
            let roster = world.roster_at(site);
            let is_change =
                |act: &Act| act.registers().last().is_some_and(|main| roster.allows(main) != act.allows());
            for at in 0..self.calls.len() {
                let (author, acts) = &self.calls[at];
                if acts.iter().all(|act| {
                    is_change(act) && (site.is_none() || roster.check_authority(author, act).is_ok())
                }) {
                    self.step(world, Move::Decide(site, author.clone(), acts.clone()), |search, after| {
                        search.heal(after);
                        search.explore(after, decisions - 1, contacts);
                    });
                }
            }
        }
        for next in exchanges(sites).filter(|_| contacts > 0) {
            self.step(world, next, |search, after| search.explore(after, decisions, contacts - 1));
        }
    }

    /// Tries each winner of a collection, and every order of single reports.
    fn heal(&mut self, world: &World) {
        (0..SITES).for_each(|site| self.step(world, Move::Close(site), |search, _| search.histories += 1));
        self.report(world);
    }

    fn report(&mut self, world: &World) {
        self.histories += u64::from(world.is_healed());
        for site in 0..SITES {
            let next = world.unreported(site);
            if next.is_some() && (0..site).all(|other| world.unreported(other) != next) {
                self.step(world, Move::Report(site), Self::report);
            }
        }
    }
}

fn by(name: &'static str, act: Act) -> Call {
    (Author::Device(device(name)), vec![act])
}

fn acts_on(name: &'static str) -> [Act; 6] {
    [Act::Invite, Act::Remove, Act::Promote, Act::Demote, Act::Ban, Act::Unban].map(|act| act(person(name)))
}

pub fn all_acts() -> Vec<Act> {
    let on_devices =
        PEOPLE.into_iter().flat_map(|name| [Act::Exclude(device(name)), Act::Admit(device(name))]);
    let rights = [Right::Add, Right::Remove, Right::GiveRoles].into_iter();
    let on_rights = rights.flat_map(|right| [Act::Grant(right), Act::Withhold(right)]);
    PEOPLE.into_iter().flat_map(acts_on).chain(on_devices).chain(on_rights).collect()
}

fn all_authors() -> Vec<Author> {
    let members = PEOPLE.map(author);
    members
        .into_iter()
        .chain([Author::Directory, Author::Joiner(device("dee")), Author::Retired(device("ann"))])
        .collect()
}

fn all_calls() -> Vec<Call> {
    let of = |author: Author| all_acts().into_iter().map(move |act| (author.clone(), vec![act]));
    all_authors().into_iter().flat_map(of).collect()
}

/// Both admins remove and invite Cid, and one of them can lose the permission meanwhile.
fn calls_about_presence() -> Vec<Call> {
    let of = |name| [by(name, Act::Remove(person("cid"))), by(name, Act::Invite(person("cid")))];
    of("ann").into_iter().chain(of("bob")).chain([by("ann", Act::Demote(person("bob")))]).collect()
}

fn calls_about_one_person() -> Vec<Call> {
    acts_on("cid").into_iter().map(|act| by("ann", act)).collect()
}

/// The role of admin is passed on, taken away and given up.
fn calls_about_power() -> Vec<Call> {
    let (ann, bob, cid) = (|| person("ann"), || person("bob"), || person("cid"));
    let handover = (Author::Device(device("bob")), vec![Act::Promote(cid()), Act::Demote(bob())]);
    let others = [
        by("ann", Act::Demote(bob())),
        by("ann", Act::Remove(ann())),
        by("bob", Act::Demote(ann())),
        by("bob", Act::Promote(cid())),
        by("bob", Act::Remove(bob())),
        by("cid", Act::Invite(person("dee"))),
        by("cid", Act::Ban(ann())),
    ];
    others.into_iter().chain([handover]).collect()
}

pub fn from_env(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn assert_holds(rights: Option<Rights>, calls: Vec<Call>, decisions: usize, exchanges: usize) {
    let depth = from_env("CONCORDAT_MEMBERSHIP_DEPTH", 3);
    let found =
        Search::run(&World::new(rights), calls, (decisions + depth).saturating_sub(3), exchanges).found;
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn any_two_acts_merge_in_every_kind_of_group() {
    for rights in [None, Some(Rights::EVERYBODY), Some(Rights::ADMINS_ONLY)] {
        assert_holds(rights, all_calls(), 2, 1);
    }
}

#[test]
fn removals_and_invitations_merge_although_an_author_is_demoted() {
    assert_holds(Some(Rights::ADMINS_ONLY), calls_about_presence(), 4, 1);
}

#[test]
fn all_acts_on_one_person_merge() {
    assert_holds(Some(Rights::ADMINS_ONLY), calls_about_one_person(), 4, 1);
}

#[test]
fn handovers_and_mutual_demotions_merge() {
    assert_holds(Some(Rights::ADMINS_ONLY), calls_about_power(), 3, 2);
}

#[test]
fn the_search_fails_if_a_part_of_the_rule_is_left_out() {
    let restorations = vec![
        by("ann", Act::Demote(person("bob"))),
        by("ann", Act::Remove(person("cid"))),
        by("bob", Act::Ban(person("cid"))),
        (Author::Device(device("ann")), vec![Act::Unban(person("cid")), Act::Invite(person("cid"))]),
    ];
    for (omission, calls, decisions, exchanges, expected) in [
        (Omission::Queue, calls_about_presence(), 2, 0, Violation::UncontestedLoss),
        (Omission::ReplacedWrites, restorations, 4, 0, Violation::Values),
        (Omission::ReportOrder, calls_about_power(), 2, 1, Violation::LosingIsVisible),
    ] {
        let mut world = World::new(Some(Rights::ADMINS_ONLY));
        world.omission = Some(omission);
        let found = Search::run(&world, calls, decisions, exchanges).found;
        assert!(found.contains_key(&expected), "{omission:?}: {found:?}");
    }
}

fn any_move() -> impl Strategy<Value = Move> {
    let site = proptest::option::weighted(0.8, 0..SITES);
    let acts = prop_oneof![4 => vec(select(all_acts()), 1), 1 => vec(select(all_acts()), 2..4)];
    prop_oneof![
        12 => (site, select(all_authors()), acts).prop_map(|(site, author, acts)| Move::Decide(site, author, acts)),
        4 => select(exchanges(SITES).collect::<Vec<_>>()),
        1 => (0..SITES).prop_map(Move::Close),
    ]
}

pub fn walks() -> ProptestConfig {
    let seed = from_env("CONCORDAT_SEED", 1) as u64;
    println!("replay with CONCORDAT_SEED={seed}");
    // They are shorter than the walks of the fork rules, which the variable counts.
    let cases = 4 * from_env("CONCORDAT_WALKS", 250) as u32;
    ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(seed),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(walks())]

    /// Unlike the searches, these have acts that change nothing where they are made, and commits with several acts.
    #[test]
    fn long_random_histories_merge(
        rights in select(vec![None, Some(Rights::EVERYBODY), Some(Rights::ADMINS_ONLY)]),
        moves in vec(any_move(), 0..60),
        winner in 0..SITES,
    ) {
        let mut world = World::new(rights);
        for next in moves.into_iter().chain((0..SITES).map(|site| Move::Close((winner + site) % SITES))) {
            if world.made.len() < 30 || !matches!(next, Move::Decide(..)) {
                world = world.after(&next).unwrap_or(world);
                prop_assert_eq!(invariants::check(&world), Ok(()));
            }
        }
    }
}

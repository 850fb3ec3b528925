//! Every sequence of moves up to a depth, from groups of three and four people with two device names, three generations, and one void
//! or fork. `CONCORDAT_MEMBERSHIP_DEPTH` goes deeper.

use std::collections::BTreeMap;

use group_log::{
    membership::{Decision, Event, Handshake, Route},
    roles::{Right, Rights, Role, Roles},
};

use crate::{
    invariants::{self, Checked, Invariant},
    moves::Move,
    world::{Rules, World, device, is_of},
};

#[derive(Default)]
struct Search {
    path: Vec<Move>,
    /// The shortest way to each kind of violation.
    found: BTreeMap<(Invariant, &'static str), Vec<String>>,
    steps: u64,
}

impl Search {
    fn holds(&mut self, checked: Checked) -> bool {
        let Err(violation) = checked else { return true };
        if self.found.get(&violation).is_none_or(|known| self.path.len() < known.len()) {
            self.found.insert(violation, self.path.iter().map(Move::to_string).collect());
        }
        false
    }

    /// Tries `depth` moves in a row. In each state on the way it also tries every attack.
    fn explore(&mut self, world: &World, depth: usize) {
        self.holds(invariants::of_options(world));
        let attacks = world.attacks().into_iter().map(|attack| (attack, false));
        for (next, goes_on) in attacks.chain(world.moves().into_iter().map(|next| (next, true))) {
            self.path.push(next.clone());
            self.steps += 1;
            if let Some(after) =
                self.step(world, &next).filter(|after| self.holds(invariants::of_state(after)))
            {
                // Healing takes no turn: it is what a branch is made for.
                let left = depth - usize::from(!matches!(next, Move::Heal));
                if goes_on && left > 0 {
                    self.explore(&after, left);
                } else if after.branch.is_some() {
                    self.path.push(Move::Heal);
                    let healed = self.step(&after, &Move::Heal).unwrap();
                    self.holds(invariants::of_state(&healed));
                    self.path.pop();
                }
            }
            self.path.pop();
        }
    }

    fn step(&mut self, world: &World, next: &Move) -> Option<World> {
        let mut after = match next {
            Move::Handshake(of) | Move::OnBranch(of) | Move::InPartition(of) => {
                return self.submit(world, next, of);
            }
            _ => world.clone(),
        };
        match next {
            Move::Register(client) => after.register(client),
            Move::Revoke(client) => after.revoke(client),
            Move::Erase(person) => after.erase(person),
            Move::DayPasses => after.let_a_day_pass(),
            Move::Void(count) => after.void(*count),
            _ => {
                after.heal();
                self.holds(invariants::of_healing(world, &after));
            }
        }
        Some(after)
    }

    fn submit(&mut self, world: &World, next: &Move, handshake: &Handshake) -> Option<World> {
        let (state, is_reached) = (world.state(&handshake.author), !matches!(next, Move::InPartition(_)));
        let decision = world.decide(&state, &Event::Handshake(handshake.clone()), is_reached);
        let Decision::Allow(mut delta) = decision else {
            if is_reached && (is_of(&handshake.author, "zed") || handshake.route == Route::Uploaded) {
                self.holds(invariants::of_refusal(world, handshake));
            }
            return None;
        };
        if is_reached {
            self.holds(invariants::of_invitation(world, handshake));
        } else {
            let mut reported = handshake.clone();
            reported.route = Route::Recorded;
            let Decision::Allow(recorded) = world.decide(&state, &Event::Handshake(reported), true) else {
                panic!("an accepted commit cannot be reported")
            };
            delta = recorded;
        }
        if !self.holds(invariants::of_acceptance(world, handshake)) {
            return None;
        }
        let mut after = world.clone();
        match next {
            Move::OnBranch(_) => after.fork(handshake, delta.change),
            _ => after.apply(handshake, delta.change),
        }
        self.holds(invariants::of_step(world, handshake, &after)).then_some(after)
    }
}

fn roles(member_rights: Rights) -> Option<Roles> {
    let mut roles = Roles::default();
    roles.member_rights = member_rights;
    roles.assign(b"ann", Role::Admin);
    Some(roles)
}

/// `zed` has a second device that is not in the group yet.
fn group(rules: Rules, roles: Option<Roles>, with_cat: bool) -> World {
    let mut world = World::new(rules, &["ann", "bob", "zed"].map(|person| device(person, "phone")), roles);
    world.register(&device("zed", "laptop"));
    if with_cat {
        world.register(&device("cat", "phone"));
    }
    world
}

fn search(world: &World, default_depth: usize) -> Search {
    let depth = std::env::var("CONCORDAT_MEMBERSHIP_DEPTH").ok().filter(|_| world.rules == Rules::Current);
    let (depth, mut search) =
        (depth.map_or(default_depth, |depth| depth.parse().unwrap()), Search::default());
    search.explore(world, depth);
    println!("{} steps to depth {depth}", search.steps);
    search
}

fn assert_holds(world: &World, depth: usize) {
    let found = search(world, depth).found;
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn the_invariants_hold_where_only_admins_have_rights() {
    assert_holds(&group(Rules::Current, roles(Rights::ADMINS_ONLY), false), 3);
}

#[test]
fn the_invariants_hold_where_members_may_add() {
    assert_holds(&group(Rules::Current, roles([Right::Add].into_iter().collect()), true), 3);
}

#[test]
fn the_invariants_hold_where_members_may_add_and_remove() {
    assert_holds(&group(Rules::Current, roles(Rights::EVERYBODY), true), 3);
}

#[test]
fn the_invariants_hold_without_roles() {
    assert_holds(&group(Rules::Current, None, false), 3);
}

fn with_zed_as_admin() -> Option<Roles> {
    let mut roles = roles(Rights::ADMINS_ONLY)?;
    roles.assign(b"zed", Role::Admin);
    Some(roles)
}

#[test]
fn the_invariants_hold_where_a_dishonest_admin_is_demoted() {
    assert_holds(&group(Rules::Current, with_zed_as_admin(), false), 3);
}

#[test]
fn the_rules_of_feature_level_10_let_a_branch_use_power_that_the_log_has_taken_away() {
    for roles in [None, with_zed_as_admin(), roles(Rights::EVERYBODY)] {
        let (mut world, mut search) = (group(Rules::Current, roles, false), Search::default());
        world.checks_lost_removals = false;
        search.explore(&world, 2);
        println!("{:#?}", search.found);
        let expected = (Invariant::BranchesGiveNoPower, "a lost branch removes a member without the right");
        assert_eq!(search.found.into_keys().collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn the_rules_of_feature_level_7_break_every_invariant_that_applies_to_them() {
    let starts = [roles([Right::Add].into_iter().collect()), None];
    let mut found = BTreeMap::new();
    for roles in starts {
        found.extend(search(&group(Rules::Released, roles, true), 2).found);
    }
    println!("{found:#?}");
    let mut broken: Vec<u8> = found.keys().map(|(invariant, _)| *invariant as u8).collect();
    broken.dedup();
    assert_eq!(broken, [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12]);
}

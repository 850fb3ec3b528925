//! The reconciler: decisions travel in commits, branches win or lose, and members repair the tree at any moment.

use std::{collections::BTreeSet, fmt, rc::Rc};

use bytes::Bytes;
use group_log::{
    merge::{Act, Decision, Notice, Person, Provisional, Roster, Tree},
    roles::{Rights, Role, Roles, check_state},
};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    search::{all_acts, from_env, walks},
    world::{PEOPLE, author, describe, device, entry, person, registers},
};

const SITES: usize = 2;
/// How often each replica may repair, if some have missed decisions.
const ROUNDS: usize = 4;

#[derive(Clone)]
struct Call(&'static str, Act);

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0, describe(&self.1))
    }
}

#[derive(Clone, Debug)]
enum Move {
    /// At a site, or with `None` at a gateway that has a quorum. The commit also repairs what it can.
    Decide(Option<usize>, Call),
    /// With `false`, no KeyPackage is available.
    Repair(Option<usize>, bool),
    /// A key rotation in the log, which makes every branch lose.
    Rotate,
    /// The fork rules demand that the log removes a leaf which a lost commit has removed, whatever the roster says.
    RemoveOwed,
    /// The site's oldest unreported commit reaches the log.
    Report(usize),
    /// The site reads the log, and leaves its branch if that has lost.
    Fetch(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    /// No MLS group could have these members and roles.
    ImpossibleTree,
    /// A message after a repair would be encrypted for somebody whom the roster excludes.
    Surplus,
    /// The roster differs from the fold of the decisions alone.
    RepairHasDecided,
    /// One repair with all KeyPackages does not make the tree equal to the roster.
    Unrepaired,
    /// Replicas that began at different positions undo one another's repairs.
    NoRest,
}

type Checked<T = ()> = Result<T, Violation>;

fn require(holds: bool, otherwise: Violation) -> Checked {
    if holds { Ok(()) } else { Err(otherwise) }
}

#[derive(Clone)]
struct State {
    id: usize,
    tree: Rc<Tree>,
}

struct Commit {
    before: State,
    after: State,
    position: u64,
    decision: Option<Decision>,
}

#[derive(Clone)]
struct Site {
    roster: Provisional,
    position: u64,
    state: State,
    unreported: Vec<Rc<Commit>>,
}

#[derive(Clone)]
struct World {
    commits: usize,
    seq: u64,
    head: State,
    /// One for each position of the log, seeded from the tree there. The first has all decisions.
    replicas: Vec<Roster>,
    /// The fold of the decisions alone. `None` once the tree has a say: it orders the heirs, and keeps first roles that were refused.
    decided: Option<Roster>,
    owed: BTreeSet<Person>,
    sites: [Site; SITES],
}

fn repaired(roster: &Roster, tree: &Tree, has_key_packages: bool) -> Tree {
    let missing = roster.missing(tree);
    let available =
        PEOPLE.map(device).into_iter().filter(|of| has_key_packages && missing.contains(&of.person()));
    roster.repair(tree, available)
}

fn is_same(one: &Roster, other: &Roster) -> bool {
    one.roles() == other.roles()
        && registers().iter().all(|register| one.allows(register) == other.allows(register))
}

fn ids(tree: &Tree) -> Vec<Bytes> {
    tree.people().iter().map(|person| Bytes::copy_from_slice(person.as_bytes())).collect()
}

impl World {
    /// Ann, Bob and Cid are members. With roles, Ann and Bob are admins.
    fn new(member_rights: Option<Rights>) -> Self {
        let roles = member_rights.map(|rights| {
            let mut roles = Roles::default();
            roles.member_rights = rights;
            PEOPLE[..2].iter().for_each(|admin| roles.assign(admin.as_bytes(), Role::Admin));
            roles
        });
        let tree = Tree { devices: PEOPLE[..3].iter().copied().map(device).collect(), roles };
        let roster = Roster::new(0, tree.people(), tree.roles.as_ref());
        let head = State { id: 0, tree: Rc::new(tree) };
        let site = Site {
            roster: Provisional::new(roster.clone(), 0),
            position: 0,
            state: head.clone(),
            unreported: Vec::new(),
        };
        World {
            commits: 0,
            seq: 0,
            head,
            replicas: vec![roster.clone()],
            decided: Some(roster),
            owed: BTreeSet::new(),
            sites: [site.clone(), site],
        }
    }

    /// A gateway that has read the log, and keeps these commits. It stays on their branch as long as that can win.
    fn gateway(&self, unreported: Vec<Rc<Commit>>) -> Site {
        let (mut roster, mut state) =
            (Provisional::new(self.replicas[0].clone(), self.seq), self.head.clone());
        for commit in &unreported {
            commit.decision.iter().for_each(|decision| drop(roster.push(decision)));
            if commit.before.id == state.id {
                state = commit.after.clone();
            }
        }
        Site { roster, position: self.seq, state, unreported }
    }

    fn at(&self, site: Option<usize>) -> Site {
        site.map_or_else(|| self.gateway(Vec::new()), |site| self.sites[site].clone())
    }

    /// Returns `None` if the move is impossible or changes nothing.
    fn after(&self, next: &Move) -> Checked<Option<World>> {
        let mut world = self.clone();
        match *next {
            Move::Decide(site, Call(name, ref act)) => {
                let (mut gateway, mut acts) = (self.at(site), BTreeSet::from([act.clone()]));
                let roster = gateway.roster.roster();
                let is_change =
                    act.registers().last().is_some_and(|main| roster.allows(main) != act.allows());
                if !is_change || !gateway.state.tree.devices.contains(&device(name)) {
                    return Ok(None);
                }
                if roster.roles().is_none()
                    && !matches!(act, Act::Invite(_) | Act::Remove(_) | Act::Admit(_) | Act::Exclude(_))
                {
                    acts.insert(Act::Promote(person(name)));
                }
                let author = author(name);
                let decision =
                    Decision { entry: entry(self.commits), author, seen: gateway.roster.seen(&acts), acts };
                if gateway
                    .roster
                    .push(&decision)
                    .iter()
                    .any(|notice| matches!(notice, Notice::Refused { .. }))
                {
                    return Ok(None);
                }
                let tree = repaired(gateway.roster.roster(), &gateway.state.tree, true);
                return world.commit(site, gateway, tree, Some(decision));
            }
            Move::Repair(site, has_key_packages) => {
                let gateway = self.at(site);
                let tree = repaired(gateway.roster.roster(), &gateway.state.tree, has_key_packages);
                require(
                    tree.devices.iter().all(|of| gateway.roster.roster().admits(of)),
                    Violation::Surplus,
                )?;
                return if tree == *gateway.state.tree {
                    Ok(None)
                } else {
                    world.commit(site, gateway, tree, None)
                };
            }
            Move::Rotate => return world.commit(None, self.at(None), Tree::clone(&self.head.tree), None),
            Move::RemoveOwed => {
                let mut tree = Tree::clone(&self.head.tree);
                tree.devices.retain(|device| !self.owed.contains(device.person()));
                tree.roles = tree.roles.as_ref().map(|roles| roles.among(&ids(&tree)));
                world.owed.clear();
                let gateway = Site { position: 0, ..self.at(None) };
                return if tree == *self.head.tree {
                    Ok(None)
                } else {
                    world.commit(None, gateway, tree, None)
                };
            }
            Move::Report(site) if self.sites[site].unreported.is_empty() => return Ok(None),
            Move::Report(site) => {
                let commit = world.sites[site].unreported.remove(0);
                world.append(&commit);
            }
            Move::Fetch(site) if self.sites[site].position == self.seq => return Ok(None),
            Move::Fetch(site) => world.sites[site] = self.gateway(self.sites[site].unreported.clone()),
        }
        Ok(Some(world))
    }

    fn commit(
        mut self,
        site: Option<usize>,
        mut gateway: Site,
        tree: Tree,
        decision: Option<Decision>,
    ) -> Checked<Option<World>> {
        if tree.devices.is_empty() {
            return Ok(None);
        }
        let is_valid = match &tree.roles {
            Some(roles) => check_state(roles, &ids(&tree)).is_ok(),
            None => gateway.state.tree.roles.is_none(),
        };
        require(is_valid, Violation::ImpossibleTree)?;
        self.commits += 1;
        let after = State { id: self.commits, tree: Rc::new(tree) };
        let before = std::mem::replace(&mut gateway.state, after.clone());
        let commit = Commit { before, after, position: gateway.position, decision };
        match site {
            Some(site) => {
                gateway.unreported.push(Rc::new(commit));
                self.sites[site] = gateway;
            }
            None => self.append(&commit),
        }
        Ok(Some(self))
    }

    fn append(&mut self, Commit { before, after, position, decision }: &Commit) {
        self.seq += 1;
        let (wins, mut notices) = (before.id == self.head.id, Vec::new());
        for (start, replica) in self.replicas.iter_mut().enumerate() {
            let merged = decision.iter().flat_map(|decision| replica.merge(self.seq, decision));
            let mut all: Vec<_> = merged.collect();
            all.extend(
                wins.then(|| replica.follow(*position, &before.tree, &after.tree)).into_iter().flatten(),
            );
            notices.extend(all.into_iter().filter(|_| start == 0));
        }
        if let Some((decided, decision)) = self.decided.as_mut().zip(decision.as_ref()) {
            notices.extend(decided.merge(self.seq, decision));
        }
        self.decided.take_if(|_| notices.iter().any(|notice| matches!(notice, Notice::Heir(_))));
        if wins {
            self.decided.take_if(|decided| decided.roles().is_none() && after.tree.roles.is_some());
            self.head = after.clone();
            self.owed.retain(|person| after.tree.people().contains(person));
        } else {
            let removed = self.head.tree.people().into_iter().filter(|of| !after.tree.people().contains(of));
            self.owed.extend(removed.filter(|of| before.tree.people().contains(of)));
        }
        self.replicas.push(Roster::new(self.seq, self.head.tree.people(), self.head.tree.roles.as_ref()));
    }

    /// Lets the sites report, this one first, and then the members of every replica repair.
    fn heal(mut self, first: usize) -> Checked {
        for site in [first, 1 - first] {
            std::mem::take(&mut self.sites[site].unreported).iter().for_each(|commit| self.append(commit));
        }
        if repaired(&self.replicas[0], &self.head.tree, true).devices.is_empty() {
            return Ok(());
        }
        self.repair_by(0);
        let (roster, tree) = (&self.replicas[0], &self.head.tree);
        require(
            self.decided.as_ref().is_none_or(|decided| is_same(decided, roster)),
            Violation::RepairHasDecided,
        )?;
        // A member whose only device is excluded stays without a leaf, and so without a role.
        let wanted: BTreeSet<_> =
            PEOPLE.map(device).into_iter().filter(|device| roster.admits(device)).collect();
        let has_roles = wanted.len() < roster.people().count() || tree.roles.as_ref() == roster.roles();
        require(
            tree.devices.iter().cloned().collect::<BTreeSet<_>>() == wanted && has_roles,
            Violation::Unrepaired,
        )?;

        let replicas = self.replicas.len();
        let is_quiet = |_| (0..replicas).filter(|replica| self.repair_by(*replica)).count() == 0;
        require((0..ROUNDS).any(is_quiet), Violation::NoRest)
    }

    /// Returns whether there was anything to repair.
    fn repair_by(&mut self, replica: usize) -> bool {
        let tree = repaired(&self.replicas[replica], &self.head.tree, true);
        let is_needed = tree != *self.head.tree && !tree.devices.is_empty();
        if is_needed {
            self.commits += 1;
            let after = State { id: self.commits, tree: Rc::new(tree) };
            self.append(&Commit { before: self.head.clone(), after, position: self.seq, decision: None });
        }
        is_needed
    }

    fn check(&self) -> Checked {
        let has_choice = self.sites.iter().all(|site| !site.unreported.is_empty());
        (0..=usize::from(has_choice)).try_for_each(|first| self.clone().heal(first))
    }
}

const PLACES: [Option<usize>; 3] = [None, Some(0), Some(1)];

fn other_moves() -> Vec<Move> {
    let repairs = PLACES.into_iter().flat_map(|site| [true, false].map(|all| Move::Repair(site, all)));
    let exchanges = (0..SITES).flat_map(|site| [Move::Report(site), Move::Fetch(site)]);
    repairs.chain(exchanges).chain([Move::Rotate, Move::RemoveOwed]).collect()
}

/// Tries every history with at most so many moves of each kind. Returns their number.
fn explore(world: &World, kinds: &[Vec<Move>; 2], left: [usize; 2], path: &mut Vec<Move>) -> u64 {
    let mut histories = 1;
    for kind in (0..2).filter(|kind| left[*kind] > 0) {
        let mut left = left;
        left[kind] -= 1;
        for next in &kinds[kind] {
            path.push(next.clone());
            let checked =
                world.after(next).and_then(|after| after.iter().try_for_each(World::check).map(|()| after));
            let after = checked.unwrap_or_else(|violation| panic!("{violation:?} after {path:?}"));
            histories += after.map_or(0, |after| explore(&after, kinds, left, path));
            path.pop();
        }
    }
    histories
}

fn assert_holds(calls: &[(&'static str, Act)]) {
    let at = |site| calls.iter().map(move |(name, act)| Move::Decide(site, Call(name, act.clone())));
    let kinds = [PLACES.into_iter().flat_map(at).collect(), other_moves()];
    let left = [from_env("CONCORDAT_MEMBERSHIP_DEPTH", 3) - 1, 3];
    let histories = explore(&World::new(Some(Rights::ADMINS_ONLY)), &kinds, left, &mut Vec::new());
    println!("{histories} histories of up to {} decisions and {} other moves", left[0], left[1]);
}

#[test]
fn no_repair_changes_who_is_a_member() {
    let (remove, invite) = (|name| Act::Remove(person(name)), |name| Act::Invite(person(name)));
    assert_holds(&[
        ("ann", remove("cid")),
        ("ann", invite("cid")),
        ("bob", invite("dee")),
        ("ann", remove("bob")),
        ("bob", remove("ann")),
    ]);
}

#[test]
fn no_repair_changes_who_is_an_admin() {
    let (ann, bob, cid) = (|| person("ann"), || person("bob"), || person("cid"));
    assert_holds(&[
        ("ann", Act::Demote(bob())),
        ("bob", Act::Promote(cid())),
        ("bob", Act::Ban(cid())),
        ("ann", Act::Remove(ann())),
        ("cid", Act::Demote(ann())),
    ]);
}

/// The random histories have found these.
#[test]
fn a_repair_decides_nothing_that_only_follows_from_a_refused_decision() {
    use Move::{Fetch, Repair, Rotate};
    let by = |site, name, act| Move::Decide(site, Call(name, act));
    let (ann, ship, camp) = (|| person("ann"), Some(0), Some(1));
    let last_leaf = vec![
        Rotate,
        Fetch(1),
        by(ship, "ann", Act::Exclude(device("bob"))),
        by(camp, "bob", Act::Exclude(device("cid"))),
    ];
    let heir = vec![
        by(camp, "ann", Act::Exclude(device("ann"))),
        by(ship, "ann", Act::Remove(ann())),
        by(ship, "bob", Act::Invite(ann())),
        by(None, "ann", Act::Ban(person("dee"))),
        Fetch(0),
        Repair(ship, true),
    ];
    let first_roles = vec![
        by(None, "ann", Act::Exclude(device("cid"))),
        by(camp, "ann", Act::Remove(ann())),
        Fetch(0),
        Move::Report(1),
        by(ship, "ann", Act::Ban(person("cid"))),
        Fetch(0),
        by(ship, "bob", Act::Admit(device("cid"))),
    ];
    for moves in [last_leaf, heir, first_roles] {
        let world = moves.iter().fold(World::new(None), |world, next| world.after(next).unwrap().unwrap());
        assert_eq!(world.check(), Ok(()), "{moves:?}");
    }
}

fn any_move() -> impl Strategy<Value = Move> {
    let decision = (select(&PLACES[..]), select(&PEOPLE[..]), select(all_acts()));
    prop_oneof![3 => decision.prop_map(|(site, name, act)| Move::Decide(site, Call(name, act))), 1 => select(other_moves())]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: walks().cases / 4, ..walks() })]

    #[test]
    fn the_tree_ends_as_the_roster_after_long_random_histories(
        rights in select(vec![None, Some(Rights::EVERYBODY), Some(Rights::ADMINS_ONLY)]),
        moves in vec(any_move(), 0..120),
    ) {
        let mut world = World::new(rights);
        for next in moves {
            let after = world.after(&next);
            prop_assert_eq!(after.as_ref().err(), None);
            world = after.unwrap().unwrap_or(world);
        }
        prop_assert_eq!(world.check(), Ok(()));
    }
}

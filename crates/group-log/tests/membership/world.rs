//! One group with its people. Beside what the service stores, the world keeps what is really the case, for the invariants to compare.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use group_log::{
    ClientId,
    account::{Account, Presented, REPLACEMENT_GRACE_SECONDS, Restriction},
    fork::LeafId,
    membership::{
        self, Accounts, Act, Change, Claim, Create, Decision, Effect, Event, Evidence, Handshake, KeyCheck,
        KeyQuery, Leaf, Life, LostAddition, LostRemovals, NewLeaf, Origin, Proof, Proposal, Proposer,
        Published, Route, Stamps, State,
    },
    roles::{Role, Roles},
    roster::Handshakes,
};

use crate::released;

/// `zed` is dishonest. `cat` is no member at first, and has blocked `zed`.
pub const PEOPLE: [&str; 4] = ["ann", "bob", "zed", "cat"];
pub const DEVICE_NAMES: [&str; 2] = ["phone", "laptop"];
pub const USABLE: Published = Published { has_tree: true, has_external_pub: true };
/// A signature key that `zed` has made up.
pub const FORGED: u8 = u8::MAX;

pub fn id(name: &str) -> ClientId {
    ClientId::new(name.as_bytes().to_vec()).unwrap()
}

pub fn device(person: &str, name: &str) -> ClientId {
    id(&format!("{person};device={name}"))
}

pub fn is_of(client: &ClientId, person: &str) -> bool {
    client.person().as_bytes() == person.as_bytes()
}

pub fn new_leaf(client: &ClientId, key: u8) -> NewLeaf {
    NewLeaf::new(Some(client.clone()), Bytes::from(vec![key]))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    Current,
    /// Those of feature level 7, which count names and devices.
    Released,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    InUse,
    /// Another device has registered under its name less than a day ago.
    Replaced,
    Retired,
}

/// Its position in [`World::devices`] is its signature key.
#[derive(Clone)]
pub struct Device {
    pub client: ClientId,
    /// How often its person had been erased when it registered.
    pub account: u8,
    pub fate: Fate,
}

#[derive(Clone)]
pub struct TrueLeaf {
    /// Unique among the leaves of all states.
    pub serial: u32,
    pub client: ClientId,
    pub key: u8,
    /// The device that holds it; `None` if it is not the named client's.
    pub device: Option<usize>,
    /// The epoch and the position at which its person came in.
    pub since: (u64, u32),
}

impl TrueLeaf {
    fn id(&self) -> LeafId {
        LeafId([u8::try_from(self.serial).unwrap(); 32])
    }
}

/// What a void or a lost fork takes back.
#[derive(Clone, Default)]
pub struct Group {
    pub epoch: u64,
    pub tree: BTreeMap<u32, TrueLeaf>,
    pub roles: Option<Roles>,
    pub requires_roles: bool,
    pub published: Published,
    /// The account to which each admin's role was given.
    pub admins: BTreeMap<ClientId, u8>,
}

/// A commit on a branch that is going to lose.
#[derive(Clone)]
pub struct Branch {
    epoch: u64,
    pub author: TrueLeaf,
    /// The leaves that it removes, each with its proposer.
    pub removed: Vec<(TrueLeaf, TrueLeaf)>,
    /// The same, as a gateway reports it.
    reported: LostRemovals,
    expelled: BTreeSet<ClientId>,
    /// The people who have a leaf after it.
    staying: BTreeSet<ClientId>,
    pub added: Vec<LostAddition>,
    change: Change,
}

#[derive(Clone)]
pub struct World {
    pub rules: Rules,
    /// False for the rules up to feature level 10, which owe a removal whatever the roles at the head are.
    pub checks_lost_removals: bool,
    now: u64,
    accounts: Arc<BTreeMap<ClientId, Account>>,
    /// Derived from the accounts. Every step reads them, and computing them takes several hashes.
    restrictions: Arc<OnceLock<BTreeMap<ClientId, Restriction>>>,
    pub devices: Vec<Device>,
    erasures: BTreeMap<ClientId, u8>,
    pub group: Group,
    stamps: Stamps,
    held_bans: BTreeSet<ClientId>,
    /// By serial.
    pub owed: BTreeSet<u32>,
    /// Those of them whose person has stayed on the branch.
    kept: BTreeSet<u32>,
    /// What the lost branch has added.
    pub lost: Vec<LostAddition>,
    /// A proposal that waits for a commit.
    pub pending: Option<Proposal>,
    pub branch: Option<Branch>,
    /// The state before each commit that can still be voided, and how many `changes` there were then.
    pub history: Vec<Arc<(Group, usize)>>,
    changes: Vec<Arc<Change>>,
    pub has_gone_back: bool,
    /// Serials of leaves whose person has left or was removed.
    pub out: BTreeSet<u32>,
    /// People whose ban no admin has lifted.
    pub banned: BTreeSet<ClientId>,
    pub were_members: BTreeSet<ClientId>,
    serials: u32,
}

/// The directory as a gateway sees it.
struct Directory<'a> {
    world: &'a World,
    is_reached: bool,
}

impl Accounts for Directory<'_> {
    fn life(&self, client: &ClientId, generation: u64) -> Life {
        let restriction = self.world.restriction(client);
        restriction.map_or(Life::Current, |of| of.life(client.as_bytes(), generation, self.world.now))
    }

    fn generation(&self, client: &ClientId) -> Option<u64> {
        self.world.restriction(client).map_or(Some(0), |of| of.generation(client.as_bytes()))
    }

    fn check(&self, KeyQuery { client, key, adder }: &KeyQuery) -> KeyCheck {
        let account = &self.world.accounts[&client.person()];
        let is_uploaded = self.world.in_use(client).is_some_and(|own| key[..] == [own]);
        match () {
            () if !self.is_reached => KeyCheck::Unreachable,
            () if account.blocks(adder.as_bytes()) => KeyCheck::Blocked,
            () => KeyCheck::Answered {
                proof: if is_uploaded { Proof::Uploaded } else { Proof::Absent },
                generation: account.generation(client),
            },
        }
    }
}

impl World {
    /// `ann` has created a group of these devices. Its leftmost leaf is blank.
    pub fn new(rules: Rules, members: &[ClientId], roles: Option<Roles>) -> World {
        let mut account = Account::default();
        if rules == Rules::Current {
            account.start_generations();
        }
        let mut accounts: BTreeMap<_, _> =
            PEOPLE.iter().map(|person| (id(person), account.clone())).collect();
        accounts.get_mut(&id("cat")).unwrap().set_blocked(&id("cat"), &id("zed"), true).unwrap();
        let mut world = World {
            rules,
            checks_lost_removals: rules == Rules::Current,
            now: 1,
            accounts: Arc::new(accounts),
            restrictions: Arc::default(),
            devices: Vec::new(),
            erasures: BTreeMap::new(),
            group: Group { requires_roles: roles.is_some(), published: USABLE, ..Group::default() },
            stamps: Stamps::default(),
            held_bans: BTreeSet::new(),
            owed: BTreeSet::new(),
            kept: BTreeSet::new(),
            lost: Vec::new(),
            pending: None,
            branch: None,
            history: Vec::new(),
            changes: Vec::new(),
            has_gone_back: false,
            out: BTreeSet::new(),
            banned: BTreeSet::new(),
            were_members: BTreeSet::new(),
            serials: 0,
        };
        for (index, client) in (1..).zip(members) {
            world.register(client);
            let key = world.in_use(client).unwrap();
            let since = world.since(&client.person()).unwrap_or((0, index));
            world.place(index, &new_leaf(client, key), Some(key.into()), since);
        }
        world.give_roles(roles, true);
        let create = world.create(&members[0], |_| true, world.group.roles.clone());
        let Decision::Allow(delta) = world.decide(&State::default(), &Event::Create(create), true) else {
            panic!("the group is not created")
        };
        world.stamps.apply(&delta.change);
        world
    }

    pub fn restriction(&self, client: &ClientId) -> Option<&Restriction> {
        let of = |(person, account): (&ClientId, &Account)| {
            Some((person.clone(), account.restriction(person.as_bytes())?))
        };
        self.restrictions.get_or_init(|| self.accounts.iter().filter_map(of).collect()).get(&client.person())
    }

    pub fn blocks(&self, client: &ClientId, other: &ClientId) -> bool {
        self.accounts[&client.person()].blocks(other.as_bytes())
    }

    /// The key of the device that can sign in under this name.
    pub fn in_use(&self, client: &ClientId) -> Option<u8> {
        let found = self.devices.iter().position(|of| of.client == *client && of.fate == Fate::InUse);
        found.map(|key| key as u8)
    }

    pub fn account(&self, person: &ClientId) -> u8 {
        self.erasures.get(person).copied().unwrap_or(0)
    }

    fn change_account(&mut self, client: &ClientId) -> &mut Account {
        self.restrictions = Arc::default();
        Arc::make_mut(&mut self.accounts).get_mut(&client.person()).unwrap()
    }

    pub fn register(&mut self, client: &ClientId) {
        if let Some(old) = self.in_use(client) {
            self.devices[usize::from(old)].fate = Fate::Replaced;
        }
        let (presented, now) =
            (Presented::new(client.clone(), &[self.devices.len() as u8], u64::MAX), self.now);
        self.change_account(client).register(&presented, now).unwrap();
        let account = self.account(&client.person());
        self.devices.push(Device { client: client.clone(), account, fate: Fate::InUse });
    }

    fn retire(&mut self, which: impl Fn(&Device) -> bool) {
        self.devices.iter_mut().filter(|of| which(of)).for_each(|of| of.fate = Fate::Retired);
    }

    pub fn revoke(&mut self, client: &ClientId) {
        let now = self.now;
        self.change_account(client).revoke(client, now);
        self.retire(|of| of.client == *client);
    }

    pub fn erase(&mut self, person: &ClientId) {
        let now = self.now;
        self.change_account(person).erase(person, now);
        self.retire(|of| of.client.person() == *person);
        *self.erasures.entry(person.clone()).or_default() += 1;
    }

    pub fn let_a_day_pass(&mut self) {
        self.now += REPLACEMENT_GRACE_SECONDS;
        self.retire(|of| of.fate == Fate::Replaced);
    }

    /// The state as a gateway has it, for a handshake of `author`.
    pub fn state(&self, author: &ClientId) -> State {
        let leaf = |(index, of): (&u32, &TrueLeaf)| {
            let mut leaf = Leaf::new(Some(of.client.clone()), Bytes::from(vec![of.key]));
            (leaf.stamp, leaf.is_owed) =
                (self.stamps.of(*index, Some(&of.client)), self.owed.contains(&of.serial));
            (*index, leaf)
        };
        let Group { epoch, tree, roles, .. } = &self.group;
        let mut state = State::with_leaves(*epoch, tree.iter().map(leaf).collect(), roles.clone());
        (state.handshakes, state.held_bans) = (Handshakes::Verified, self.held_bans.clone());
        state.doors.was_member = self.were_members.contains(&author.person());
        state
    }

    pub fn decide(&self, state: &State, event: &Event, is_reached: bool) -> Decision {
        match self.rules {
            Rules::Current => membership::decide(state, &Directory { world: self, is_reached }, event),
            Rules::Released => released::decide(self, state, event, is_reached),
        }
    }

    /// The leaves that the rules hold to be live.
    pub fn live(&self) -> BTreeSet<u32> {
        let state = self.state(&id("ann"));
        let due: BTreeSet<u32> = match self.rules {
            Rules::Current => {
                let directory = Directory { world: self, is_reached: true };
                membership::due_leaves(&state, &directory).unwrap().into_keys().collect()
            }
            Rules::Released => released::due(self),
        };
        self.group.tree.keys().filter(|index| !due.contains(index)).copied().collect()
    }

    pub fn may_repeat(&self, lost: &LostAddition) -> bool {
        membership::may_repeat(&self.state(&lost.inviter), &Directory { world: self, is_reached: true }, lost)
            .unwrap()
    }

    pub fn may_vote(&self, client: &ClientId) -> bool {
        let directory = Directory { world: self, is_reached: true };
        self.rules == Rules::Released
            || membership::standing(&self.state(client), &directory, client).unwrap().may_vote
    }

    /// Whether a leaf is of its person's current account, and that person has neither left nor been removed since.
    pub fn holds_place(&self, leaf: &TrueLeaf) -> bool {
        let is_current = |device: usize| self.devices[device].account == self.account(&leaf.client.person());
        leaf.device.is_some_and(is_current)
            && !self.out.contains(&leaf.serial)
            && (!self.owed.contains(&leaf.serial) || self.kept.contains(&leaf.serial))
    }

    pub fn leaves_of<'a>(&'a self, person: &'a ClientId) -> impl Iterator<Item = (u32, &'a TrueLeaf)> {
        self.group.tree.iter().filter(move |(_, of)| of.client.person() == *person).map(|(at, of)| (*at, of))
    }

    /// When a participant came in.
    pub fn since(&self, person: &ClientId) -> Option<(u64, u32)> {
        self.leaves_of(person).filter(|(_, leaf)| self.holds_place(leaf)).map(|(_, leaf)| leaf.since).min()
    }

    pub fn has_right(&self, client: &ClientId, right: group_log::roles::Right) -> bool {
        self.group.roles.as_ref().is_none_or(|roles| roles.check(client.as_bytes(), right).is_ok())
    }

    /// Whether this leaf is in the tree.
    pub fn has(&self, leaf: &TrueLeaf) -> bool {
        self.group.tree.values().any(|of| of.serial == leaf.serial)
    }

    pub fn is_admin(&self, client: &ClientId) -> bool {
        self.group.roles.as_ref().is_some_and(|roles| roles.role(client.as_bytes()) == Role::Admin)
    }

    /// The client that has made a proposal.
    pub fn actor<'a>(&'a self, handshake: &'a Handshake, by: Proposer) -> &'a ClientId {
        if let Proposer::Leaf(index) = by { &self.group.tree[&index].client } else { &handshake.author }
    }

    /// A new group of those members for which `takes` holds, each with the key of its device in use.
    pub fn create(
        &self,
        author: &ClientId,
        takes: impl Fn(&ClientId) -> bool,
        roles: Option<Roles>,
    ) -> Create {
        let taken = self
            .group
            .tree
            .iter()
            .filter(|(_, of)| takes(&of.client) && self.in_use(&of.client) == Some(of.key));
        let leaves: BTreeMap<u32, Leaf> = taken
            .map(|(index, of)| (*index, Leaf::new(Some(of.client.clone()), Bytes::from(vec![of.key]))))
            .collect();
        let claim: Claim = Some(leaves.values().filter_map(|leaf| leaf.client.clone()).collect());
        let mut create = Create::new(author.clone(), 0, claim);
        (create.leaves, create.published) = (Some(leaves), USABLE);
        (create.extensions.requires_roles, create.extensions.roles) = (roles.is_some(), roles);
        create
    }

    fn place(&mut self, index: u32, leaf: &NewLeaf, device: Option<usize>, since: (u64, u32)) {
        let client = leaf.client.clone().unwrap();
        self.were_members.insert(client.person());
        self.serials += 1;
        self.group
            .tree
            .insert(index, TrueLeaf { serial: self.serials, client, key: leaf.key[0], device, since });
    }

    fn give_roles(&mut self, roles: Option<Roles>, is_by_admin: bool) {
        let holders = |role| -> BTreeSet<ClientId> {
            roles
                .iter()
                .flat_map(|roles| roles.holders(role))
                .map(|person| ClientId::new(person.to_vec()).unwrap())
                .collect()
        };
        let admins = holders(Role::Admin);
        self.group.admins.retain(|person, _| admins.contains(person));
        for person in admins {
            let accounts =
                self.leaves_of(&person).filter_map(|(_, leaf)| Some(self.devices[leaf.device?].account));
            let account = accounts.max().unwrap_or(u8::MAX);
            self.group.admins.entry(person).or_insert(account);
        }
        if is_by_admin {
            self.banned = holders(Role::Banned);
        }
        self.group.roles = roles;
    }

    /// The people who lose all live leaves by a commit, and get none back from the one who removes them or commits.
    pub fn expelled(&self, effect: &Effect) -> BTreeSet<ClientId> {
        let (live, removed) = (self.live(), removals(effect));
        let is_expelled = |person: &ClientId| {
            let own = || self.leaves_of(person).map(|(index, _)| index).filter(|index| live.contains(index));
            let is_replacing = |(by, leaf): &(Proposer, &NewLeaf)| {
                leaf.client.as_ref().unwrap().person() == *person
                    && (*by == Proposer::Signer || own().any(|index| removed.get(&index) == Some(by)))
            };
            own().next().is_some()
                && own().all(|index| removed.contains_key(&index))
                && !additions(effect).iter().any(is_replacing)
        };
        PEOPLE.iter().map(|person| id(person)).filter(is_expelled).collect()
    }

    /// Carries out a handshake that the rules have allowed.
    pub fn apply(&mut self, handshake: &Handshake, change: Change) {
        let effect = effect(handshake);
        if handshake.is_commit {
            self.history.push(Arc::new((self.group.clone(), self.changes.len())));
            self.commit(handshake, effect);
        } else {
            let Origin::Leaf(signer) = effect.origin else { unreachable!() };
            let (person, live) = (handshake.author.person(), self.live());
            if removals(effect).contains_key(&signer) && live.contains(&signer) {
                let is_last =
                    self.leaves_of(&person).all(|(index, _)| index == signer || !live.contains(&index));
                let leaving = self.leaves_of(&person).filter(|(index, _)| is_last || *index == signer);
                self.out.extend(leaving.map(|(_, leaf)| leaf.serial).collect::<Vec<_>>());
            }
            self.pending =
                Some(Proposal { by: Proposer::Leaf(signer), act: effect.proposals[0].act.clone() });
        }
        self.stamps.apply(&change);
        if change.sets_roles {
            self.held_bans.clear();
        }
        self.changes.push(Arc::new(change));
    }

    fn commit(&mut self, handshake: &Handshake, effect: &Effect) {
        let (before, expelled) = (self.clone(), self.expelled(effect));
        self.group.epoch += 1;
        self.group.tree.retain(|index, _| !removals(effect).contains_key(index));
        for (_, leaf) in additions(effect) {
            let (client, key) = (leaf.client.as_ref().unwrap(), leaf.key[0]);
            let is_submitter = *client == handshake.author && handshake.route == Route::Submitted;
            // The key of a former device may be in anybody's hands.
            let is_named = self.in_use(client) == Some(key);
            let own = self.in_use(client).filter(|_| is_submitter);
            let device = own.or(is_named.then_some(key)).map(usize::from);
            let index = (0..).find(|index| !self.group.tree.contains_key(index)).unwrap();
            self.place(
                index,
                leaf,
                device,
                before.since(&client.person()).unwrap_or((self.group.epoch, index)),
            );
            // Only a gateway without the directory accepts such an invitation.
            if before.blocks(client, &handshake.author) && before.since(&client.person()).is_none() {
                self.out.insert(self.serials);
            }
        }
        for Proposal { by, act } in &effect.proposals {
            if let Act::SetExtensions(new) = act {
                self.group.requires_roles = new.requires_roles;
                let is_by_admin =
                    before.has_right(before.actor(handshake, *by), group_log::roles::Right::GiveRoles);
                self.give_roles(new.roles.clone(), is_by_admin);
            }
        }
        for leaf in before.group.tree.values().chain(self.group.tree.values()) {
            if expelled.contains(&leaf.client.person()) || self.banned.contains(&leaf.client.person()) {
                self.out.insert(leaf.serial);
            }
        }
        // A person whose last leaf is removed has lost the group, also if that leaf was due.
        for leaf in before.group.tree.values() {
            if self.leaves_of(&leaf.client.person()).next().is_none() {
                self.out.insert(leaf.serial);
            }
        }
        (self.group.published, self.pending) = (handshake.published, None);
    }

    /// Voids the last `count` commits.
    pub fn void(&mut self, count: usize) {
        let (before, kept) = &*self.history.split_off(self.history.len() - count)[0];
        let changes: Vec<Change> = self.changes.drain(kept..).map(Arc::unwrap_or_clone).collect();
        self.stamps.void(&changes);
        self.held_bans.extend(changes.into_iter().flat_map(|change| change.banned));
        self.group = before.clone();
        self.banned.extend(
            self.group
                .roles
                .iter()
                .flat_map(|roles| roles.holders(Role::Banned))
                .map(|person| ClientId::new(person.to_vec()).unwrap()),
        );
        (self.pending, self.has_gone_back) = (None, true);
    }

    /// Accepts a commit on a branch, which the log does not see until [`World::heal`].
    pub fn fork(&mut self, handshake: &Handshake, change: Change) {
        let effect = effect(handshake);
        let Origin::Leaf(author) = effect.origin else { unreachable!() };
        let leaf = |index: u32| self.group.tree[&index].clone();
        let inviter_key = Some(Bytes::from(vec![self.group.tree[&author].key]));
        let added = additions(effect).into_iter().map(|(_, leaf)| {
            let invitee = leaf.client.clone().unwrap();
            let is_new_device = self.leaves_of(&invitee.person()).next().is_some();
            let (inviter, inviter_key) = (handshake.author.clone(), inviter_key.clone());
            LostAddition { inviter, inviter_key, invitee, is_new_device, is_withdrawn: false }
        });
        let staying =
            self.members_after(effect).into_iter().map(|client| ClientId::new(client).unwrap().person());
        let proposer = |by| leaf(if let Proposer::Leaf(index) = by { index } else { author });
        let removed = removals(effect).into_iter().map(|(index, by)| (leaf(index), proposer(by))).collect();
        let (state, directory) = (self.state(&handshake.author), Directory { world: self, is_reached: true });
        let reported =
            LostRemovals::of(&state, &directory, handshake, |index| Some(leaf(index).id())).unwrap();
        self.branch = Some(Branch {
            epoch: self.group.epoch,
            author: leaf(author),
            removed,
            reported,
            expelled: self.expelled(effect),
            staying: staying.collect(),
            added: added.collect(),
            change,
        });
        self.has_gone_back = true;
    }

    /// The branch loses. Its removals are owed, unless the winning side has removed its author or does not permit them.
    pub fn heal(&mut self) {
        let Branch { epoch, author, removed, reported, expelled, staying, added, change } =
            self.branch.take().unwrap();
        self.lost = added;
        let removed: BTreeSet<u32> = removed.iter().map(|(leaf, _)| leaf.serial).collect();
        let is_member =
            |id: &LeafId| Ok::<_, Infallible>(self.group.tree.values().any(|leaf| leaf.id() == *id));
        let roles = self.group.roles.as_ref().filter(|_| self.checks_lost_removals);
        if self.has(&author) && roles.is_none_or(|roles| reported.are_permitted(roles, is_member) == Ok(true))
        {
            let owed: Vec<_> =
                self.group.tree.iter().filter(|(_, leaf)| removed.contains(&leaf.serial)).collect();
            self.kept.extend(
                owed.iter()
                    .filter(|(_, leaf)| staying.contains(&leaf.client.person()))
                    .map(|(_, leaf)| leaf.serial),
            );
            self.stamps.owe(&change, epoch);
            self.stamps.keep_places(&change, &owed.iter().map(|(index, _)| **index).collect::<Vec<_>>());
            self.owed.extend(removed);
            let is_out = |leaf: &&TrueLeaf| expelled.contains(&leaf.client.person()) && leaf.since.0 <= epoch;
            self.out.extend(self.group.tree.values().filter(is_out).map(|leaf| leaf.serial));
        }
    }
}

pub fn effect(handshake: &Handshake) -> &Effect {
    let Evidence::Verified(effect) = &handshake.evidence else {
        unreachable!("moves are made with their effect")
    };
    effect
}

pub fn removals(effect: &Effect) -> BTreeMap<u32, Proposer> {
    let removal = |of: &Proposal| if let Act::Remove(index) = of.act { Some((index, of.by)) } else { None };
    effect.proposals.iter().filter_map(removal).collect()
}

/// In the order in which they take blank leaves.
pub fn additions(effect: &Effect) -> Vec<(Proposer, &NewLeaf)> {
    let added = effect
        .proposals
        .iter()
        .filter_map(|of| if let Act::Add(leaf) = &of.act { Some((of.by, leaf)) } else { None });
    let joiner =
        if let Origin::Newcomer(leaf) = &effect.origin { Some((Proposer::Signer, leaf)) } else { None };
    added.chain(joiner).collect()
}

//! The fold.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Act, Author, Decision, Device, Notice, Person, Refusal, Register, Seen, Tree,
    register::{Value, Write},
    tree::{first_roles, holders},
};
use crate::{
    account::MAX_DEVICES,
    limits::MAX_ROSTER_MEMBERS,
    roles::{MAX_ASSIGNED, Right, Role, Roles},
};

/// How many devices of one person can be excluded.
pub const MAX_EXCLUDED_DEVICES: usize = 4 * MAX_DEVICES;
/// How many stable registers are kept only to judge late decisions, such as those of former members.
pub const MAX_OBSOLETE_REGISTERS: usize = 16_384;

/// The people, devices and roles that a group should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    pub(super) registers: BTreeMap<Register, Value>,
    /// Writes up to this sequence number may be unknown.
    pub(super) horizon: u64,
    /// The registers that may be yes in a roster that has every decision.
    pub(super) doubts: BTreeSet<Register>,
    /// The members, each with their place in [`Roster::people`].
    members: BTreeMap<Person, u64>,
    // These are indexes of the fields above.
    by_place: BTreeMap<u64, Person>,
    excluded: BTreeSet<Device>,
    /// `None` until the group gets roles.
    roles: Option<Roles>,
}

impl Roster {
    /// Starts from the group as it is at the sequence number `seq`. `people` are in the order of their leaves.
    /// A replica that starts later than another lacks the decisions that wait for their repair.
    pub fn new(seq: u64, people: impl IntoIterator<Item = Person>, roles: Option<&Roles>) -> Self {
        let mut roster = Roster {
            registers: BTreeMap::new(),
            horizon: seq,
            doubts: BTreeSet::new(),
            members: BTreeMap::new(),
            by_place: BTreeMap::new(),
            excluded: BTreeSet::new(),
            roles: None,
        };
        for person in people {
            roster.set(Register::Member(person), Value::since(seq, true));
        }
        if let Some(roles) = roles {
            roster.start_roles();
            let holders = |role| holders(Some(roles), role).into_iter();
            let admins = holders(Role::Admin).map(|person| (Register::Admin(person), true));
            let bans = holders(Role::Banned).map(|person| (Register::Eligible(person), false));
            let rights = Right::ALL.map(|right| (Register::Right(right), roles.member_rights.has(right)));
            for (register, allows) in admins.chain(bans).chain(rights) {
                roster.set(register, Value::since(seq, allows));
            }
        }
        roster
    }

    /// Returns the value of a register.
    pub fn allows(&self, register: &Register) -> bool {
        self.registers.get(register).map_or(register.default_value(), |value| value.allows)
    }

    /// Returns the members in the order of their leaves at the head of the log, and then those who were invited since.
    pub fn people(&self) -> impl Iterator<Item = &Person> {
        self.by_place.values()
    }

    /// Returns the roles, if the group has any.
    pub fn roles(&self) -> Option<&Roles> {
        self.roles.as_ref()
    }

    /// Returns how many registers are stored.
    pub fn stored_registers(&self) -> usize {
        self.registers.len()
    }

    /// Returns whether a decision was made without knowing the state that this roster starts from.
    pub fn is_too_old(&self, seen: &Seen) -> bool {
        seen.position < self.horizon
    }

    /// Folds a decision that is in the log at `seq`.
    ///
    /// Decisions must come in the order in which they were reported, which puts each after all that it has
    /// seen. That is the order of the log, except within a collection: its winning path comes first in the
    /// log, but may have seen a branch that loses.
    pub fn merge(&mut self, seq: u64, decision: &Decision) -> Vec<Notice> {
        self.merge_if(true, seq, decision)
    }

    /// Like [`merge`](Roster::merge), but unless `knows_author`, the decision is treated as too old.
    pub(super) fn merge_if(&mut self, knows_author: bool, seq: u64, decision: &Decision) -> Vec<Notice> {
        let Decision { entry, author, acts, seen } = decision;
        let is_judged = knows_author && !self.is_too_old(seen);
        // Before any act takes effect, so that an admin can hand over and step down in one commit.
        let authority: Vec<_> = acts.iter().map(|act| self.check_authority(author, act)).collect();
        let mut notices = Vec::new();
        for (act, authority) in acts.iter().zip(authority) {
            let verdict = authority.and_then(|()| self.check_target(act));
            let refused = |reason| Notice::Refused { entry: *entry, act: act.clone(), reason };
            match verdict {
                _ if !is_judged => {
                    notices.push(refused(Refusal::TooOld));
                    self.watch(seq, decision, act);
                }
                Err(reason) => {
                    notices.push(refused(reason));
                    // A site may have repaired the tree for this act.
                    for register in act.registers() {
                        let mut value = self.value(&register);
                        value.decided = seq;
                        self.registers.insert(register, value);
                    }
                }
                Ok(()) => notices.extend(self.apply(seq, decision, act)),
            }
            self.weigh(decision, act, verdict, is_judged);
        }
        notices.extend(self.name_heir(seq).map(Notice::Heir));
        notices
    }

    fn apply(&mut self, seq: u64, Decision { entry, seen, .. }: &Decision, act: &Act) -> Vec<Notice> {
        if act.needs_roles() {
            self.start_roles();
        }
        let mut notices = Vec::new();
        for register in act.registers() {
            let mut value = self.value(&register);
            value.decided = seq;
            for entry in value.write(Write { entry: Some(*entry), seq }, act.allows(), seen) {
                notices.push(Notice::Overridden { entry, act: register.allowing_act() });
            }
            self.set(register, value);
        }
        notices
    }

    /// Older replicas may count an act that is too old for this one, or refuse it. It changes no value here, but [`Roster::follow`] can then
    /// tell which writes do not hold.
    fn watch(&mut self, seq: u64, Decision { entry, author, seen, .. }: &Decision, act: &Act) {
        for register in act.registers() {
            let mut value = self.value(&register);
            match (value.allows, act.allows()) {
                (held, wanted) if held == wanted && self.check_authority(author, act).is_ok() => {
                    value.write(Write { entry: Some(*entry), seq }, held, &Seen::default());
                }
                (true, false) if value.writes.iter().any(|write| write.entry.is_some()) => {
                    value
                        .writes
                        .iter_mut()
                        .filter(|write| write.is_in(seen))
                        .for_each(|write| write.entry = None);
                }
                (false, true) if value.writes.iter().all(|write| write.is_in(seen)) => {}
                _ => continue,
            }
            value.decided = 0;
            self.registers.insert(register, value);
        }
    }

    /// Folds what a canonical commit does to the tree, after its decision if it has one. Its author had the log up
    /// to `position`, or states 0 for a change that is not in its own roster.
    ///
    /// This changes nothing about a register that was decided after `position`, and a repair changes nothing in a
    /// replica that has all decisions. Any other replica takes over the result, so that no two repair the tree
    /// back and forth, and learns from it which writes were overridden.
    pub fn follow(&mut self, position: u64, before: &Tree, after: &Tree) -> Vec<Notice> {
        let (acts, mut notices) = (self.acts_to_follow(position, before, after), Vec::new());
        // No commit can take the roles away again, even if their decision was refused.
        if after.roles.is_some() {
            self.start_roles();
        }
        for act in acts {
            if self.check_target(&act).is_err() {
                continue;
            }
            for register in act.registers() {
                let value = self.value(&register);
                if value.allows == act.allows() {
                    continue;
                }
                let overridden =
                    |entry| Notice::Overridden { entry: Some(entry), act: register.allowing_act() };
                notices.extend(
                    value
                        .writes
                        .iter()
                        .filter_map(|write| write.entry)
                        .filter(|_| value.allows)
                        .map(overridden),
                );
                // The decision that this roster has missed may have been undone by another.
                if !act.allows() && matches!(register, Register::Member(_)) {
                    self.doubt(register.clone());
                }
                self.replace(register, position, act.allows());
            }
        }
        self.put_first(after.people());
        notices.extend(self.name_heir(position).map(Notice::Heir));
        notices
    }

    /// Moves those of these people who are members to the front of [`Roster::people`].
    pub(super) fn put_first(&mut self, people: impl IntoIterator<Item = Person>) {
        let order: Vec<_> = people.into_iter().chain(self.people().cloned()).collect();
        let mut unplaced = std::mem::take(&mut self.members);
        self.by_place =
            (0..).zip(order.into_iter().filter(|person| unplaced.remove(person).is_some())).collect();
        self.members = self.by_place.iter().map(|(place, person)| (person.clone(), *place)).collect();
    }

    /// Returns the acts of a commit that depend on nothing which was decided after `position`.
    fn acts_to_follow(&self, position: u64, before: &Tree, after: &Tree) -> Vec<Act> {
        let is_current = |register: &Register| self.value(register).decided <= position;
        let is_in_doubt = |act: &Act| self.value(&act.main_register()).is_in_doubt();
        let is_followed = |act: &Act| act.registers().iter().all(is_current) || is_in_doubt(act);
        let (mut acts, stale): (Vec<_>, Vec<_>) = before.acts_to(after).into_iter().partition(is_followed);
        let is_undisputed =
            |device: &&Device| self.admits(device) && is_current(&Register::Device((*device).clone()));
        let undisputed: BTreeSet<_> =
            before.devices.iter().filter(is_undisputed).map(Device::person).collect();
        let [old, new] = [before, after].map(|tree| holders(tree.roles.as_ref(), Role::Admin));
        let may_name_heir =
            old.is_disjoint(&new) && stale.iter().any(|act| matches!(act, Act::Demote(_) | Act::Remove(_)));
        acts.retain(|act| match act {
            // A member whose leaves go only because their devices are excluded is missing from then on, not removed.
            Act::Remove(person) => undisputed.contains(person) || is_in_doubt(act),
            Act::Promote(_) => !may_name_heir,
            _ => true,
        });
        acts
    }

    /// Folds a `Stable` mark for the log up to `stable`: forgets the oldest registers that no longer make a
    /// difference to the group, if there are too many. Decisions from before them are refused from then on,
    /// and those are all late. A former member's excluded devices can return with a new invitation.
    pub fn forget(&mut self, stable: u64) {
        if self.registers.len() <= MAX_OBSOLETE_REGISTERS {
            return;
        }
        let is_obsolete = |register: &Register, value: &Value| {
            let is_of_outsider =
                matches!(register, Register::Device(device) if !self.members.contains_key(device.person()));
            (value.allows == register.default_value() || is_of_outsider) && value.seq() <= stable
        };
        let obsolete = self.registers.iter().filter(|(register, value)| is_obsolete(register, value));
        let mut obsolete: Vec<_> =
            obsolete.map(|(register, value)| (value.seq(), register.clone())).collect();
        if obsolete.len() <= MAX_OBSOLETE_REGISTERS {
            return;
        }
        obsolete.sort();
        obsolete.truncate(obsolete.len() - MAX_OBSOLETE_REGISTERS / 2);
        for (seq, register) in obsolete {
            self.horizon = self.horizon.max(seq);
            self.registers.remove(&register);
            self.doubts.remove(&register);
            if let Register::Device(device) = register {
                self.excluded.remove(&device);
            }
        }
    }

    /// Checks whether the roster permits the act to its author.
    pub fn check_authority(&self, author: &Author, act: &Act) -> Result<(), Refusal> {
        let device = match (author, act) {
            (Author::Device(device) | Author::Founder(device), _) => device,
            (Author::Joiner(device), Act::Invite(person)) if person == device.person() => device,
            (Author::Directory, Act::Remove(_)) => return Ok(()),
            (Author::Retired(_), _) => return Err(Refusal::DeviceIsOut),
            _ => return Err(Refusal::MembersOnly),
        };
        let own = device.person();
        if self.excluded.contains(device) {
            return Err(Refusal::DeviceIsOut);
        }
        let removal_of =
            |person| if self.role(person) == Role::Admin { Right::GiveRoles } else { Right::Remove };
        let right = match act {
            Act::Remove(person) if person == own => return Ok(()),
            _ if matches!(author, Author::Joiner(_)) => Right::Add,
            _ if !self.members.contains_key(own) => return Err(Refusal::AuthorIsOut),
            Act::Admit(device) | Act::Exclude(device) if device.person() == own => return Ok(()),
            Act::Invite(_) | Act::Admit(_) => Right::Add,
            Act::Remove(person) => removal_of(person),
            Act::Exclude(device) => removal_of(device.person()),
            _ if self.roles.is_none() && !matches!(author, Author::Founder(_)) => {
                return Err(Refusal::NotFirstMember);
            }
            _ => Right::GiveRoles,
        };
        let has_right = self.roles.as_ref().is_none_or(|roles| roles.check(own.as_bytes(), right).is_ok());
        if has_right { Ok(()) } else { Err(Refusal::Lacks(right)) }
    }

    /// Checks that the act leaves a roster which a group can have.
    pub(super) fn check_target(&self, act: &Act) -> Result<(), Refusal> {
        let is_new = |person| !self.members.contains_key(person);
        match act {
            Act::Invite(person) if self.role(person) == Role::Banned => Err(Refusal::Banned),
            Act::Invite(person) if is_new(person) && self.members.len() >= MAX_ROSTER_MEMBERS as usize => {
                Err(Refusal::Full)
            }
            Act::Promote(person) if is_new(person) => Err(Refusal::TargetIsOut),
            Act::Promote(person) if !self.has_room_for(person, Role::Admin) => Err(Refusal::Full),
            Act::Ban(person) if !self.has_room_for(person, Role::Banned) => Err(Refusal::Full),
            Act::Exclude(device) => {
                let of_owner = self.excluded.range(device.first_of_owner()..);
                let others = of_owner.take_while(|other| other.person() == device.person());
                let has_room = others.filter(|other| *other != device).count() < MAX_EXCLUDED_DEVICES;
                if has_room { Ok(()) } else { Err(Refusal::TooManyDevices) }
            }
            Act::Demote(person) if self.role(person) == Role::Admin && self.count(Role::Admin) == 1 => {
                Err(Refusal::LastAdmin)
            }
            _ => Ok(()),
        }
    }

    fn has_room_for(&self, person: &Person, new: Role) -> bool {
        let after =
            |role| self.count(role) + usize::from(new == role) - usize::from(self.role(person) == role);
        // Without an admin there will be an heir.
        after(Role::Admin).max(1) + after(Role::Banned) <= MAX_ASSIGNED
    }

    fn role(&self, person: &Person) -> Role {
        self.roles.as_ref().map_or(Role::Member, |roles| roles.role(person.as_bytes()))
    }

    fn count(&self, role: Role) -> usize {
        self.roles.as_ref().map_or(0, |roles| roles.holders(role).count())
    }

    pub(super) fn start_roles(&mut self) {
        self.roles.get_or_insert_with(first_roles);
    }

    pub(super) fn name_heir(&mut self, seq: u64) -> Option<Person> {
        let lacks_admin = self.roles.as_ref()?.holders(Role::Admin).next().is_none();
        let heir = self.people().next().filter(|_| lacks_admin)?.clone();
        self.replace(Register::Admin(heir.clone()), seq, true);
        Some(heir)
    }

    pub(super) fn value(&self, register: &Register) -> Value {
        self.registers.get(register).cloned().unwrap_or_else(|| Value::since(0, register.default_value()))
    }

    /// Changes a value without a decision.
    pub(super) fn replace(&mut self, register: Register, seq: u64, allows: bool) {
        let mut value = Value::since(seq, allows);
        value.decided = self.value(&register).decided;
        self.set(register, value);
    }

    /// Stores a value, and updates what follows from it.
    pub(super) fn set(&mut self, register: Register, value: Value) {
        match (&register, &mut self.roles) {
            (Register::Member(person), _) => match (self.members.get(person).copied(), value.allows) {
                (None, true) => {
                    let place = self.by_place.last_key_value().map_or(0, |(last, _)| last + 1);
                    self.members.insert(person.clone(), place);
                    self.by_place.insert(place, person.clone());
                }
                (Some(place), false) => {
                    self.members.remove(person);
                    self.by_place.remove(&place);
                }
                _ => {}
            },
            (Register::Device(device), _) if value.allows => drop(self.excluded.remove(device)),
            (Register::Device(device), _) => drop(self.excluded.insert(device.clone())),
            (Register::Admin(person) | Register::Eligible(person), Some(roles)) => {
                let role = if matches!(register, Register::Admin(_)) { Role::Admin } else { Role::Banned };
                if value.allows != register.default_value() {
                    roles.assign(person.as_bytes(), role);
                } else if roles.role(person.as_bytes()) == role {
                    roles.assign(person.as_bytes(), Role::Member);
                }
            }
            (Register::Right(right), Some(roles)) => {
                let others = roles.member_rights.iter().filter(|other| other != right);
                roles.member_rights = others.chain(value.allows.then_some(*right)).collect();
            }
            _ => {}
        }
        self.registers.insert(register, value);
    }
}

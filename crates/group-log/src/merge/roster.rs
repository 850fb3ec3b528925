//! The fold.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Act, Author, Decision, Device, Notice, Person, Refusal, Register,
    register::{Value, Write},
};
use crate::{
    account::MAX_DEVICES,
    ids::ClientId,
    limits::MAX_ROSTER_MEMBERS,
    roles::{MAX_ASSIGNED, Right, Rights, Role, Roles},
};

/// How many devices of one person can be excluded.
pub const MAX_EXCLUDED_DEVICES: usize = 4 * MAX_DEVICES;
/// How many stable registers are kept only to judge late decisions, such as those of former members.
pub const MAX_OBSOLETE_REGISTERS: usize = 16_384;

/// The people, devices and roles that a group should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    registers: BTreeMap<Register, Value>,
    /// Writes up to this sequence number may be unknown.
    horizon: u64,
    /// The members, each with a number that is lower for those who have been in for longer.
    members: BTreeMap<Person, u64>,
    // These are indexes of the fields above.
    by_seniority: BTreeMap<u64, Person>,
    excluded: BTreeSet<Device>,
    /// `None` until the group gets roles.
    roles: Option<Roles>,
}

impl Roster {
    /// Starts from the group as it is at the sequence number `seq`. `people` begins with the longest-standing
    /// one. Replicas agree only if they start at the same position.
    pub fn new(seq: u64, people: impl IntoIterator<Item = Person>, roles: Option<&Roles>) -> Self {
        let mut roster = Roster {
            registers: BTreeMap::new(),
            horizon: seq,
            members: BTreeMap::new(),
            by_seniority: BTreeMap::new(),
            excluded: BTreeSet::new(),
            roles: None,
        };
        for person in people {
            roster.set(Register::Member(person), Value::since(seq, true));
        }
        if let Some(roles) = roles {
            roster.start_roles();
            let holders = |role| {
                roles
                    .holders(role)
                    .filter_map(|person| Some(Person::of(&ClientId::new(person.to_vec()).ok()?)))
            };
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

    /// Returns the members, the longest-standing one first.
    pub fn people(&self) -> impl Iterator<Item = &Person> {
        self.by_seniority.values()
    }

    /// Returns the roles, if the group has any.
    pub fn roles(&self) -> Option<&Roles> {
        self.roles.as_ref()
    }

    /// Returns how many registers are stored.
    pub fn stored_registers(&self) -> usize {
        self.registers.len()
    }

    /// Folds a decision that is in the log at `seq`.
    ///
    /// Decisions must come in the order in which they were reported, which puts each after all that it has
    /// seen. That is the order of the log, except within a collection: its winning path comes first in the
    /// log, but may have seen a branch that loses.
    pub fn merge(&mut self, seq: u64, decision: &Decision) -> Vec<Notice> {
        let Decision { entry, author, acts, seen } = decision;
        let check = |act| {
            if seen.position < self.horizon {
                Err(Refusal::TooOld)
            } else {
                self.check_authority(author, act)
            }
        };
        // Before any act takes effect, so that an admin can hand over and step down in one commit.
        let authority: Vec<_> = acts.iter().map(check).collect();
        let mut notices = Vec::new();
        for (act, authority) in acts.iter().zip(authority) {
            if let Err(reason) = authority.and_then(|()| self.check_target(act)) {
                notices.push(Notice::Refused { entry: *entry, act: act.clone(), reason });
                continue;
            }
            if act.needs_roles() {
                self.start_roles();
            }
            for register in act.registers() {
                let unwritten = || Value::since(0, register.default_value());
                let mut value = self.registers.get(&register).cloned().unwrap_or_else(unwritten);
                for entry in value.write(Write { entry: Some(*entry), seq }, act.allows(), seen) {
                    notices.push(Notice::Overridden { entry, act: register.allowing_act() });
                }
                self.set(register, value);
            }
        }
        notices.extend(self.name_heir(seq).map(Notice::Heir));
        notices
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
            if let Register::Device(device) = register {
                self.excluded.remove(&device);
            }
        }
    }

    /// Checks whether the roster permits the act to its author.
    pub fn check_authority(&self, author: &Author, act: &Act) -> Result<(), Refusal> {
        let device = match (author, act) {
            (Author::Device(device), _) => device,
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
            _ if self.roles.is_none() && self.people().next() != Some(own) => {
                return Err(Refusal::NotFirstMember);
            }
            _ => Right::GiveRoles,
        };
        let has_right = self.roles.as_ref().is_none_or(|roles| roles.check(own.as_bytes(), right).is_ok());
        if has_right { Ok(()) } else { Err(Refusal::Lacks(right)) }
    }

    /// Checks that the act leaves a roster which a group can have.
    fn check_target(&self, act: &Act) -> Result<(), Refusal> {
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

    fn start_roles(&mut self) {
        self.roles.get_or_insert_with(|| {
            let mut roles = Roles::default();
            roles.member_rights = Rights::EVERYBODY;
            roles
        });
    }

    fn name_heir(&mut self, seq: u64) -> Option<Person> {
        let lacks_admin = self.roles.as_ref()?.holders(Role::Admin).next().is_none();
        let heir = self.people().next().filter(|_| lacks_admin)?.clone();
        self.set(Register::Admin(heir.clone()), Value::since(seq, true));
        Some(heir)
    }

    /// Stores a value, and updates what follows from it.
    fn set(&mut self, register: Register, value: Value) {
        match (&register, &mut self.roles) {
            (Register::Member(person), _) => match (self.members.get(person).copied(), value.allows) {
                (None, true) => {
                    let place = self.by_seniority.last_key_value().map_or(0, |(last, _)| last + 1);
                    self.members.insert(person.clone(), place);
                    self.by_seniority.insert(place, person.clone());
                }
                (Some(place), false) => {
                    self.members.remove(person);
                    self.by_seniority.remove(&place);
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

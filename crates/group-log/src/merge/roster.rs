//! The fold.

use std::collections::BTreeMap;

use super::{
    Act, Author, Decision, Device, Notice, Refusal, Register, Seen,
    register::{Value, Write},
};
use crate::{
    account::MAX_DEVICES,
    ids::ClientId,
    limits::MAX_ROSTER_MEMBERS,
    roles::{MAX_ASSIGNED, Right, Rights, Role, Roles},
};

/// How many excluded devices of one person are remembered. The oldest is forgotten first.
pub const MAX_EXCLUDED_DEVICES: usize = 4 * MAX_DEVICES;
/// How many registers are kept only to judge decisions that arrive late, such as those of former members.
pub const MAX_OBSOLETE_REGISTERS: usize = 16_384;

/// The people, devices and roles that a group should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    registers: BTreeMap<Register, Value>,
    /// A missing register may have been written up to this sequence number.
    horizon: u64,
    /// The number of registers at which the obsolete ones are counted again.
    next_sweep: usize,
    /// The members, each with a number that is lower for those who have been in for longer.
    seniority: BTreeMap<ClientId, u64>,
    arrivals: u64,
    /// Follows from the registers, once the group has roles.
    roles: Option<Roles>,
}

impl Roster {
    /// Starts from the group as it is at the sequence number `seq`. `people` begins with the longest-standing one.
    pub fn new(seq: u64, people: impl IntoIterator<Item = ClientId>, roles: Option<&Roles>) -> Self {
        let mut roster = Roster {
            registers: BTreeMap::new(),
            horizon: seq,
            next_sweep: MAX_OBSOLETE_REGISTERS,
            seniority: BTreeMap::new(),
            arrivals: 0,
            roles: None,
        };
        for person in people {
            roster.set(Register::Member(person), Value::since(seq, true));
        }
        if let Some(roles) = roles {
            roster.start_roles();
            let holders = |role| roles.holders(role).filter_map(|person| ClientId::new(person.to_vec()).ok());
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

    /// Returns the members.
    pub fn people(&self) -> impl Iterator<Item = &ClientId> {
        self.seniority.keys()
    }

    /// Returns the roles, if the group has any.
    pub fn roles(&self) -> Option<&Roles> {
        self.roles.as_ref()
    }

    /// Returns how many registers are stored.
    pub fn stored_registers(&self) -> usize {
        self.registers.len()
    }

    /// Folds the decisions that one command has added to the log, each with its sequence number.
    ///
    /// Closing a collection puts the winning path first, although its decisions may have seen those that
    /// lose. So they are folded in the order of their clocks, and only then in that of the log.
    pub fn merge<'d>(&mut self, decisions: impl IntoIterator<Item = (u64, &'d Decision)>) -> Vec<Notice> {
        let mut decisions: Vec<_> = decisions.into_iter().collect();
        decisions.sort_by_key(|(_, decision)| decision.seen.clock);
        let mut notices = Vec::new();
        for (seq, decision) in decisions {
            self.decide(seq, decision, &mut notices);
            self.name_heir(seq, &mut notices);
        }
        self.sweep();
        notices
    }

    fn decide(&mut self, seq: u64, decision: &Decision, notices: &mut Vec<Notice>) {
        let Decision { entry, author, acts, seen } = decision;
        // Before any act takes effect, so that an admin can hand over and step down in one commit.
        let authority: Vec<_> = acts.iter().map(|act| self.check_authority(author, act)).collect();
        for (act, authority) in acts.iter().zip(authority) {
            if let Err(reason) = authority.and_then(|()| self.check_target(act)) {
                notices.push(Notice::Refused { entry: *entry, act: act.clone(), reason });
                continue;
            }
            if act.needs_roles() {
                self.start_roles();
            }
            for register in act.registers() {
                self.write(register, Write { entry: Some(*entry), seq }, act.allows(), seen, notices);
            }
            if let Act::Exclude(device) = act {
                self.bound_exclusions(device.person());
            }
        }
    }

    /// Checks whether the roster permits the act to its author.
    pub fn check_authority(&self, author: &Author, act: &Act) -> Result<(), Refusal> {
        let device = match (author, act) {
            (Author::Device(device), _) => device,
            (Author::Joiner(device), Act::Invite(person)) if person == device.person() => device,
            (Author::Directory, Act::Exclude(_) | Act::Remove(_)) => return Ok(()),
            _ => return Err(Refusal::MembersOnly),
        };
        let own = device.person();
        if !self.allows(&Register::Device(device.clone())) {
            return Err(Refusal::DeviceIsExcluded);
        }
        let removal_of =
            |person| if self.role(person) == Role::Admin { Right::GiveRoles } else { Right::Remove };
        let right = match act {
            Act::Remove(person) if person == own => return Ok(()),
            _ if matches!(author, Author::Joiner(_)) => Right::Add,
            _ if !self.seniority.contains_key(own) => return Err(Refusal::AuthorIsOut),
            Act::Admit(device) | Act::Exclude(device) if device.person() == own => return Ok(()),
            Act::Invite(_) | Act::Admit(_) => Right::Add,
            Act::Remove(person) => removal_of(person),
            Act::Exclude(device) => removal_of(device.person()),
            _ if self.roles.is_none() && self.longest_standing() != Some(own) => {
                return Err(Refusal::NotFirstMember);
            }
            _ => Right::GiveRoles,
        };
        let has_right = self.roles.as_ref().is_none_or(|roles| roles.check(own.as_bytes(), right).is_ok());
        if has_right { Ok(()) } else { Err(Refusal::Lacks(right)) }
    }

    /// Checks that the act leaves a roster which a group can have.
    fn check_target(&self, act: &Act) -> Result<(), Refusal> {
        let is_new = |person| !self.seniority.contains_key(person);
        match act {
            Act::Invite(person) if self.role(person) == Role::Banned => Err(Refusal::Banned),
            Act::Invite(person) if is_new(person) && self.seniority.len() >= MAX_ROSTER_MEMBERS as usize => {
                Err(Refusal::Full)
            }
            Act::Promote(person) if is_new(person) => Err(Refusal::TargetIsOut),
            Act::Promote(person) if !self.has_room_for(person, Role::Admin) => Err(Refusal::Full),
            Act::Ban(person) if !self.has_room_for(person, Role::Banned) => Err(Refusal::Full),
            Act::Demote(person) if self.role(person) == Role::Admin && self.count(Role::Admin) == 1 => {
                Err(Refusal::LastAdmin)
            }
            _ => Ok(()),
        }
    }

    fn has_room_for(&self, person: &ClientId, new: Role) -> bool {
        let after =
            |role| self.count(role) + usize::from(new == role) - usize::from(self.role(person) == role);
        // Without an admin there will be an heir.
        after(Role::Admin).max(1) + after(Role::Banned) <= MAX_ASSIGNED
    }

    fn role(&self, person: &ClientId) -> Role {
        self.roles.as_ref().map_or(Role::Member, |roles| roles.role(person.as_bytes()))
    }

    fn count(&self, role: Role) -> usize {
        self.roles.as_ref().map_or(0, |roles| roles.holders(role).count())
    }

    fn longest_standing(&self) -> Option<&ClientId> {
        self.seniority.iter().min_by_key(|(_, arrival)| **arrival).map(|(person, _)| person)
    }

    fn start_roles(&mut self) {
        self.roles.get_or_insert_with(|| {
            let mut roles = Roles::default();
            roles.member_rights = Rights::EVERYBODY;
            roles
        });
    }

    fn name_heir(&mut self, seq: u64, notices: &mut Vec<Notice>) {
        let lacks_admin =
            self.roles.as_ref().is_some_and(|roles| roles.holders(Role::Admin).next().is_none());
        if lacks_admin && let Some(heir) = self.longest_standing().cloned() {
            self.set(Register::Admin(heir.clone()), Value::since(seq, true));
            notices.push(Notice::Heir(heir));
        }
    }

    fn write(
        &mut self,
        register: Register,
        new: Write,
        allows: bool,
        seen: &Seen,
        notices: &mut Vec<Notice>,
    ) {
        let unwritten = || Value::since(self.horizon, register.default_value());
        let mut value = self.registers.get(&register).cloned().unwrap_or_else(unwritten);
        let overridden = value.write(new, allows, seen).into_iter();
        notices.extend(overridden.map(|entry| Notice::Overridden { entry, act: register.allowing_act() }));
        self.set(register, value);
    }

    /// Stores a value, and updates what follows from it.
    fn set(&mut self, register: Register, value: Value) {
        match (&register, &mut self.roles) {
            (Register::Member(person), _) if value.allows => {
                self.seniority.entry(person.clone()).or_insert(self.arrivals);
                self.arrivals += 1;
            }
            (Register::Member(person), _) => drop(self.seniority.remove(person)),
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

    fn bound_exclusions(&mut self, person: &ClientId) {
        let devices = self.registers.range(Register::Device(Device::new(person.clone(), 0))..).take_while(
            |(register, _)| matches!(register, Register::Device(device) if device.person() == person),
        );
        let excluded: Vec<_> = devices.filter(|(_, value)| !value.allows).map(|(device, _)| device).collect();
        if excluded.len() > MAX_EXCLUDED_DEVICES {
            self.registers.remove(&excluded[0].clone());
        }
    }

    /// Forgets the oldest registers that no longer make a difference to the group, and raises the horizon past
    /// them. A decision from before the horizon can then still restrict, but cannot undo what is forgotten.
    fn sweep(&mut self) {
        if self.registers.len() < self.next_sweep {
            return;
        }
        let is_obsolete = |register: &Register, value: &Value| {
            let is_of_outsider =
                matches!(register, Register::Device(device) if !self.seniority.contains_key(device.person()));
            (value.allows == register.default_value() || is_of_outsider) && value.seq() != Write::QUEUED
        };
        let obsolete = self.registers.iter().filter(|(register, value)| is_obsolete(register, value));
        let mut obsolete: Vec<_> =
            obsolete.map(|(register, value)| (value.seq(), register.clone())).collect();
        obsolete.sort();
        obsolete.truncate(obsolete.len().saturating_sub(MAX_OBSOLETE_REGISTERS / 2));
        for (seq, register) in obsolete {
            self.horizon = self.horizon.max(seq);
            self.registers.remove(&register);
        }
        self.next_sweep = self.registers.len() + MAX_OBSOLETE_REGISTERS / 2;
    }
}

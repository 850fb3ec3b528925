//! The rule as it is stated, without regard to cost. It keeps every write, with all that its author knew.

use group_log::{
    merge::{Act, Author, Person, Register, Roster},
    roles::Right,
};

use super::world::{Set, has, registers};

#[derive(Clone)]
pub struct Write {
    /// `None` for the promotion of an heir.
    pub decision: Option<usize>,
    pub knew: Set,
    pub register: Register,
    pub allows: bool,
}

#[derive(Clone)]
pub struct Reference {
    allowed_at_first: std::rc::Rc<[Register]>,
    pub writes: Vec<Write>,
    /// The longest-standing one first.
    members: Vec<Person>,
    pub has_roles: bool,
    folded: Set,
}

impl Reference {
    pub fn new(start: &Roster, members: Vec<Person>) -> Self {
        let allowed_at_first = registers().into_iter().filter(|register| start.allows(register)).collect();
        let has_roles = start.roles().is_some();
        Reference { allowed_at_first, writes: Vec::new(), members, has_roles, folded: 0 }
    }

    pub fn is_replaced(&self, write: &Write) -> bool {
        let replaces = |other: &Write| write.decision.is_some_and(|decision| has(other.knew, decision));
        self.writes.iter().any(|other| replaces(other) && other.register == write.register)
    }

    pub fn allows(&self, register: &Register) -> bool {
        let mut writes = self.writes.iter().filter(|write| write.register == *register).peekable();
        match writes.peek() {
            None => self.allowed_at_first.contains(register),
            Some(_) => writes.all(|write| write.allows || self.is_replaced(write)),
        }
    }

    fn is_admin(&self, person: &Person) -> bool {
        self.allows(&Register::Admin(person.clone()))
    }

    fn admins(&self) -> Vec<&Person> {
        self.members.iter().filter(|person| self.is_admin(person)).collect()
    }

    pub fn permits(&self, author: &Author, act: &Act) -> bool {
        let device = match author {
            Author::Directory => return matches!(act, Act::Remove(_)),
            Author::Retired(_) => return false,
            Author::Device(device) | Author::Founder(device) | Author::Joiner(device) => device,
        };
        let own = device.person();
        let has = |right| !self.has_roles || self.is_admin(own) || self.allows(&Register::Right(right));
        let may_remove = |person| has(if self.is_admin(person) { Right::GiveRoles } else { Right::Remove });
        let is_in = self.members.contains(own);
        self.allows(&Register::Device(device.clone()))
            && match act {
                _ if matches!(author, Author::Joiner(_)) => {
                    *act == Act::Invite(own.clone()) && has(Right::Add)
                }
                Act::Remove(person) => person == own || (is_in && may_remove(person)),
                Act::Exclude(other) => is_in && (other.person() == own || may_remove(other.person())),
                Act::Admit(other) => is_in && (other.person() == own || has(Right::Add)),
                Act::Invite(_) => is_in && has(Right::Add),
                _ if self.has_roles => is_in && has(Right::GiveRoles),
                _ => is_in && matches!(author, Author::Founder(_)),
            }
    }

    /// Returns the acts that do not count.
    pub fn fold(&mut self, decision: usize, knew: Set, author: &Author, acts: Vec<&Act>) -> Vec<Act> {
        let (permitted, mut refused): (Vec<_>, Vec<_>) =
            acts.into_iter().cloned().partition(|act| self.permits(author, act));
        self.folded |= 1 << decision;
        for act in permitted {
            let is_possible = match &act {
                Act::Invite(person) => self.allows(&Register::Eligible(person.clone())),
                Act::Promote(person) => self.members.contains(person),
                Act::Demote(person) => self.admins() != [person],
                _ => true,
            };
            if !is_possible {
                refused.push(act);
                continue;
            }
            self.has_roles |=
                !matches!(act, Act::Invite(_) | Act::Remove(_) | Act::Admit(_) | Act::Exclude(_));
            for register in act.registers() {
                let (decision, allows) = (Some(decision), act.allows());
                self.writes.push(Write { decision, knew, register: register.clone(), allows });
                match (self.allows(&register), register) {
                    (true, Register::Member(person)) if !self.members.contains(&person) => {
                        self.members.push(person)
                    }
                    (false, Register::Member(person)) => self.members.retain(|member| *member != person),
                    _ => {}
                }
            }
        }
        if let Some(heir) = self.members.first().filter(|_| self.has_roles && self.admins().is_empty()) {
            let register = Register::Admin(heir.clone());
            self.writes.push(Write { decision: None, knew: self.folded, register, allows: true });
        }
        refused
    }
}

//! Who was out of the group in a way that the registers do not show. It changes no roster, only the [standing](super::Standing) of messages.
//!
//! Invariant: a new invitation makes no late edit count, and nobody whose own posts are void can post through an account that they add.

use std::collections::{BTreeSet, VecDeque};

use super::{Act, AuthorDevice, Decision, Device, Handshake, Person, Register, Replica, register::Write};
use crate::{
    ids::{ClientId, StateId},
    limits::MAX_ROSTER_MEMBERS,
};

/// How many returns a replica remembers. After an older one, late edits count for those who cannot read the removal.
const MAX_RETURNS: usize = 1024;
/// Those of the oldest branches are forgotten first.
const MAX_INTRUDERS: usize = MAX_ROSTER_MEMBERS as usize;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Absences {
    pub(super) returns: VecDeque<Return>,
    /// The people who have had a leaf on a branch only by a banned person, a revoked device or another intruder, with that branch's anchor.
    pub(super) intruders: BTreeSet<Intruder>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Intruder {
    pub(super) anchor: u64,
    pub(super) person: Person,
}

/// A person or a device that is back after a removal in the canonical history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Return {
    pub(super) register: Register,
    pub(super) removed_at: u64,
}

impl Replica {
    /// Notes whom a lost commit adds, if the posts of its `author` do not count. Call it after [`record`](Replica::record).
    ///
    /// This goes by the leaves, because a dishonest author need not state an invitation.
    pub fn note_intruders(
        &mut self,
        anchor: u64,
        commit: &Handshake,
        author: &ClientId,
        device: AuthorDevice,
    ) {
        let is_void = self.can_judge(anchor)
            && (device == AuthorDevice::Retired || self.is_silenced(&Person::of(author), anchor));
        for person in commit.added.iter().map(Device::person) {
            let value = self.roster().value(&Register::Member(person.clone()));
            let intruder = Intruder { anchor, person: person.clone() };
            // Somebody who was removed since the fork may have written as a member.
            let was_out = value.writes.iter().all(|write| write.seq <= anchor);
            if value.allows {
                self.absences.intruders.remove(&intruder);
            } else if is_void && was_out {
                self.absences.intruders.insert(intruder);
            }
        }
        while self.absences.intruders.len() > MAX_INTRUDERS {
            self.absences.intruders.pop_first();
        }
    }

    /// Returns whether a decision has taken out a device with this id or its owner, and none is in now.
    pub fn has_taken_out(&self, client: &ClientId) -> bool {
        let (person, [first, last]) =
            (Person::of(client), [0, u64::MAX].map(|key| Device::new(client.clone(), key)));
        let mut devices = self.roster().registers.range(Register::Device(first)..=Register::Device(last));
        (self.knows(&person) && !self.holds(&Act::Invite(person)))
            || (devices.any(|(_, value)| !value.allows) && !self.includes(client))
    }

    /// Whether none of the person's messages count on a branch that leaves the log at `anchor`.
    pub(super) fn is_silenced(&self, person: &Person, anchor: u64) -> bool {
        self.holds(&Act::Ban(person.clone()))
            || (self.absences.intruders.contains(&Intruder { anchor, person: person.clone() })
                && !self.holds(&Act::Invite(person.clone())))
    }

    /// Whether the log has removed a device after `anchor`, and the branch of `state` has not invited it again.
    pub(super) fn has_returned_elsewhere(&self, client: &ClientId, (state, anchor): (StateId, u64)) -> bool {
        let person = Person::of(client);
        let is_about = |register: &Register| match register {
            Register::Device(device) => device.client() == client,
            other => *other == Register::Member(person.clone()),
        };
        let is_invited_there = || {
            let (line, value) = (self.line(state), self.roster().value(&Register::Member(person.clone())));
            value.writes.iter().filter_map(|write| write.entry).any(|entry| {
                line.contains(&entry.as_state())
                    && self.known.iter().any(|of| of.entry == entry && !of.is_canonical)
            })
        };
        self.absences.returns.iter().any(|of| of.removed_at > anchor && is_about(&of.register))
            && !is_invited_there()
    }

    /// The returns that a decision would make. Must be called before it is merged.
    pub(super) fn returns_by(&self, decision: &Decision) -> Vec<Return> {
        let is_canonical = |write: &&Write| {
            write.entry.is_some_and(|entry| self.known.iter().all(|of| of.entry != entry || of.is_canonical))
        };
        let admissions = decision.acts.iter().filter(|act| matches!(act, Act::Invite(_) | Act::Admit(_)));
        let returns = admissions.filter(|act| !self.holds(act)).filter_map(|act| {
            let register = act.main_register();
            let writes = self.roster().value(&register).writes;
            let removed_at = writes.iter().filter(is_canonical).map(|write| write.seq).max()?;
            Some(Return { register, removed_at })
        });
        returns.collect()
    }

    /// Keeps those of the returns that have counted.
    pub(super) fn note_returns(&mut self, returns: Vec<Return>) {
        let (roster, all) = (&self.fold.roster, &mut self.absences.returns);
        all.extend(returns.into_iter().filter(|of| roster.allows(&of.register)));
        all.drain(..all.len().saturating_sub(MAX_RETURNS));
    }
}

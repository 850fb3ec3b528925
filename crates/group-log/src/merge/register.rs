//! Registers, in which a restrictive write prevails until a permissive one has seen it.

use super::{Act, Device, Person, Seen};
use crate::{
    ids::EntryId,
    roles::{Right, Rights},
};

/// How many writes a register tells apart. A member can upload any number of concurrent ones.
pub const MAX_CONCURRENT_WRITES: usize = 16;

/// A question that the roster answers with yes or no. No is the restrictive value.
///
/// A role takes two registers. With one, the removal of a banned person would lift the ban.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Register {
    /// Is the person in the group?
    Member(Person),
    /// Is the person an admin?
    Admin(Person),
    /// May the person be invited, because they are not banned?
    Eligible(Person),
    /// Do all members have the permission?
    Right(Right),
    /// May the device have a leaf while its owner is a member?
    Device(Device),
}

impl Register {
    /// Returns the value before any write.
    pub(super) fn default_value(&self) -> bool {
        match self {
            Register::Member(_) | Register::Admin(_) => false,
            Register::Eligible(_) | Register::Device(_) => true,
            Register::Right(right) => Rights::EVERYBODY.has(*right),
        }
    }

    /// Returns the only act that writes yes.
    pub(super) fn allowing_act(&self) -> Act {
        match self.clone() {
            Register::Member(person) => Act::Invite(person),
            Register::Admin(person) => Act::Promote(person),
            Register::Eligible(person) => Act::Unban(person),
            Register::Right(right) => Act::Grant(right),
            Register::Device(device) => Act::Admit(device),
        }
    }
}

/// Identifies a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Write {
    /// `None` if it stands for all writes up to `seq`.
    pub(super) entry: Option<EntryId>,
    /// The sequence number of the entry, or of the mark that lists it. [`Write::QUEUED`] outside the log.
    pub(super) seq: u64,
}

impl Write {
    pub(super) const QUEUED: u64 = u64::MAX;

    pub(super) fn is_in(&self, seen: &Seen) -> bool {
        (self.seq != Write::QUEUED && self.seq <= seen.position)
            || self.entry.is_some_and(|entry| seen.queued.contains(&entry))
    }
}

/// The value of a register, with the writes of that value which nothing has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Value {
    pub(super) allows: bool,
    pub(super) writes: Vec<Write>,
    /// The sequence number of the last decision about the register, even a refused one. 0 if there was none, or if
    /// it was too old to be judged.
    pub(super) decided: u64,
}

impl Value {
    /// A value that only a decision which has the log up to `seq` has seen.
    pub(super) fn since(seq: u64, allows: bool) -> Self {
        Value { allows, writes: vec![Write { entry: None, seq }], decided: 0 }
    }

    /// Returns the sequence number of the newest write or decision.
    pub(super) fn seq(&self) -> u64 {
        self.writes.iter().map(|write| write.seq).fold(self.decided, u64::max)
    }

    /// Returns whether a decision's write may not hold, because the last decision was too old to be judged.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.decided == 0 && self.writes.iter().any(|write| write.entry.is_some())
    }

    /// Applies a write, and returns the entries whose permissive writes are overridden. That may be the new one.
    pub(super) fn write(&mut self, new: Write, allows: bool, seen: &Seen) -> Vec<Option<EntryId>> {
        // This holds even if the new write is overridden. Otherwise two sites that have each removed and
        // invited a person again would leave that person out.
        self.writes.retain(|write| !write.is_in(seen));
        if allows && !self.allows && !self.writes.is_empty() {
            return vec![new.entry];
        }
        let mut overridden = Vec::new();
        if allows != self.allows {
            overridden.extend(self.writes.drain(..).map(|write| write.entry));
            self.allows = allows;
        }
        self.writes.push(new);
        if self.writes.len() > MAX_CONCURRENT_WRITES {
            // Fewer decisions have seen the combined write, so this can only make the register more restrictive.
            let oldest = self.writes.remove(0);
            self.writes[0] = Write { entry: None, seq: oldest.seq.max(self.writes[0].seq) };
        }
        overridden
    }
}

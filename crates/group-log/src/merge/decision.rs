//! The input of the fold.

use std::collections::BTreeSet;

use super::Register;
use crate::{
    account::digest,
    ids::{ClientId, EntryId},
    roles::Right,
};

/// A person's id, which never names a device.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Person(ClientId);

impl Person {
    /// Returns the owner of a client.
    pub fn of(client: &ClientId) -> Self {
        Person(client.person())
    }

    /// Returns the person that an id in the roles names, if it is valid.
    pub fn named(id: &[u8]) -> Option<Self> {
        ClientId::new(id.to_vec()).ok().as_ref().map(Person::of)
    }

    /// Returns the id.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// One installation. A later device with the same name has another signature key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Device {
    // The first field, so that a person's devices are neighbours in a sorted set.
    person: Person,
    client: ClientId,
    /// The beginning of the key's digest. Only the device's owner could gain from a collision, and may add any key anyway.
    pub(super) key: u64,
}

impl Device {
    /// Creates the device with this id and this digest of its key.
    pub fn new(client: ClientId, key: u64) -> Self {
        Device { person: Person::of(&client), client, key }
    }

    /// Returns the device of a leaf.
    pub fn with_key(client: ClientId, signature_key: &[u8]) -> Self {
        Device::new(client, (u128::from_be_bytes(digest(signature_key)) >> 64) as u64)
    }

    /// Returns its id.
    pub fn client(&self) -> &ClientId {
        &self.client
    }

    /// Returns its owner.
    pub fn person(&self) -> &Person {
        &self.person
    }

    /// Returns the device that sorts before all others of the same owner.
    pub(super) fn first_of_owner(&self) -> Device {
        Device::new(self.person.0.clone(), 0)
    }
}

/// Who is responsible for a decision. It is never a leaf, because a leaf exists on one branch only.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Author {
    /// The device whose leaf signed the handshake.
    Device(Device),
    /// The same, if the handshake sets the first roles. Gateways accept that only from the longest-standing
    /// member, whom other members cannot identify.
    Founder(Device),
    /// The signer of an external commit to an open group, which no branch accepts. It can only invite its owner.
    Joiner(Device),
    /// A device that the directory has retired. That is no register, because no member may undo it.
    Retired(Device),
    /// A gateway that reports a person without an account or without devices. It can only remove.
    Directory,
}

/// One change that an author wants. The acts of a decision take effect in the order of these variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Act {
    /// Gives all members a permission.
    Grant(Right),
    /// Takes a permission from all members.
    Withhold(Right),
    /// Lifts a person's ban.
    Unban(Person),
    /// Adds a person.
    Invite(Person),
    /// Lets an excluded device in again.
    Admit(Device),
    /// Makes a member an admin.
    Promote(Person),
    /// Makes an admin a member.
    Demote(Person),
    /// Keeps one device out, while its owner stays.
    Exclude(Device),
    /// Removes a person. One who names themselves leaves.
    Remove(Person),
    /// Removes a person, and forbids inviting them.
    Ban(Person),
}

impl Act {
    /// Returns whether the act sets its registers to the permissive value. Otherwise it sets the restrictive one.
    pub fn allows(&self) -> bool {
        matches!(self, Act::Grant(_) | Act::Unban(_) | Act::Invite(_) | Act::Admit(_) | Act::Promote(_))
    }

    /// Returns the registers that the act writes.
    pub fn registers(&self) -> Vec<Register> {
        use Register::{Admin, Eligible, Member};
        match self.clone() {
            Act::Grant(right) | Act::Withhold(right) => vec![Register::Right(right)],
            Act::Unban(person) => vec![Eligible(person)],
            Act::Invite(person) => vec![Member(person)],
            Act::Admit(device) | Act::Exclude(device) => vec![Register::Device(device)],
            Act::Promote(person) | Act::Demote(person) => vec![Admin(person)],
            Act::Remove(person) => vec![Admin(person.clone()), Member(person)],
            Act::Ban(person) => vec![Admin(person.clone()), Member(person.clone()), Eligible(person)],
        }
    }

    /// Returns the register that is the point of the act.
    pub fn main_register(&self) -> Register {
        match self.clone() {
            Act::Grant(right) | Act::Withhold(right) => Register::Right(right),
            Act::Unban(person) | Act::Ban(person) => Register::Eligible(person),
            Act::Invite(person) | Act::Remove(person) => Register::Member(person),
            Act::Admit(device) | Act::Exclude(device) => Register::Device(device),
            Act::Promote(person) | Act::Demote(person) => Register::Admin(person),
        }
    }

    /// Returns whether the act takes the device out of the group.
    pub fn removes(&self, device: &Device) -> bool {
        match self {
            Act::Exclude(excluded) => excluded == device,
            Act::Remove(person) | Act::Ban(person) => person == device.person(),
            _ => false,
        }
    }

    /// Returns whether the act lets in or takes out a device with this id.
    pub(super) fn concerns(&self, client: &ClientId) -> bool {
        match self {
            Act::Admit(device) | Act::Exclude(device) => device.client() == client,
            Act::Invite(person) | Act::Remove(person) | Act::Ban(person) => *person == Person::of(client),
            _ => false,
        }
    }

    pub(super) fn needs_roles(&self) -> bool {
        !matches!(self, Act::Invite(_) | Act::Remove(_) | Act::Admit(_) | Act::Exclude(_))
    }
}

/// What the gateway that accepted a decision knew at that moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Seen {
    /// The sequence number up to which it had the log.
    pub position: u64,
    /// The newest entries in its queue that write each of the same registers. That includes writes which
    /// were already replaced there, because the log may refuse the write that replaced them.
    pub queued: BTreeSet<EntryId>,
}

/// What one author changes with one handshake.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Decision {
    /// The handshake.
    pub entry: EntryId,
    /// Who needs the permission.
    pub author: Author,
    /// Each act counts or is refused by itself.
    pub acts: BTreeSet<Act>,
    /// What it replaces.
    pub seen: Seen,
}

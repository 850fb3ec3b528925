//! Roles: who may do what in a group. They stand in an extension of the GroupContext, so every state has its own, on every branch, and
//! all members agree on them. [`membership`] holds each handshake against the roles of the state that it was made in.
//!
//! Roles are given to people, and their notions are those of MIMI's room policy: one role each, and one that is "banned".

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    account::{list, read_id},
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
    membership::{
        self, Decision, Denial, Effect, Event, Evidence, Extensions, Leaf, NewLeaf, NoAccounts, Origin,
        Proposal, Proposer, Route, State,
    },
    person::person_of,
    roster::Sender,
};

/// The type of the extension, from the range for private use.
pub const EXTENSION: u16 = 0xf0c3;
/// Admins and banned people of one group together.
pub const MAX_ASSIGNED: usize = 1000;

const VERSION: u8 = 1;

/// What a role may do. Renewing one's keys, leaving, and adding and removing one's own devices need no right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Right {
    /// Add people, or let them in by a GroupInfo.
    Add,
    /// Remove people who are no admins.
    Remove,
    /// Change the policy, the name and the other extensions.
    SetPolicy,
    /// Close, reinitialize or delete the group.
    Close,
    /// Give roles and rights, ban, and remove admins.
    GiveRoles,
}

impl Right {
    /// Each one.
    pub const ALL: [Right; 5] = [Right::Add, Right::Remove, Right::SetPolicy, Right::Close, Right::GiveRoles];

    /// As commands and packages spell it.
    pub fn name(self) -> &'static str {
        match self {
            Right::Add => "add",
            Right::Remove => "remove",
            Right::SetPolicy => "policy",
            Right::Close => "close",
            Right::GiveRoles => "roles",
        }
    }
}

/// A set of rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(pub u8);

impl Rights {
    /// The preset in which members have none.
    pub const ADMINS_ONLY: Rights = Rights(0);
    /// The preset in which members add, remove and change the policy. They remove no admin.
    pub const EVERYBODY: Rights = Rights(0b111);

    /// Whether it has this one.
    pub fn has(self, right: Right) -> bool {
        self.0 & 1 << right as u8 != 0
    }

    /// Those that it has.
    pub fn iter(self) -> impl Iterator<Item = Right> {
        Right::ALL.into_iter().filter(move |right| self.has(*right))
    }
}

impl FromIterator<Right> for Rights {
    fn from_iter<I: IntoIterator<Item = Right>>(rights: I) -> Self {
        Rights(rights.into_iter().fold(0, |all, right| all | 1 << right as u8))
    }
}

/// What a person is to a group with roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// Nobody can add it.
    Banned = 1,
    /// Has the group's `member_rights`.
    Member = 2,
    /// Has all rights.
    Admin = 3,
}

impl Role {
    /// The role with this number.
    pub fn from_index(index: u8) -> Option<Role> {
        [Role::Banned, Role::Member, Role::Admin].into_iter().find(|role| *role as u8 == index)
    }
}

/// The roles of one state of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    /// What those may do who are no admins.
    pub member_rights: Rights,
    /// Everybody whose role is not [`Role::Member`].
    assigned: BTreeMap<Bytes, Role>,
}

impl Roles {
    /// The role of the person whose device this is.
    pub fn role(&self, client: &[u8]) -> Role {
        self.assigned.get(person_of(client)).copied().unwrap_or(Role::Member)
    }

    /// Gives a role to the person whose device this is.
    pub fn assign(&mut self, client: &[u8], role: Role) {
        match role {
            Role::Member => self.assigned.remove(person_of(client)),
            role => self.assigned.insert(Bytes::copy_from_slice(person_of(client)), role),
        };
    }

    /// The admins, or the banned. Members are not listed.
    pub fn holders(&self, role: Role) -> impl Iterator<Item = &[u8]> {
        self.assigned.iter().filter(move |(_, of)| **of == role).map(|(person, _)| &person[..])
    }

    /// Whether a member may do this.
    pub fn check(&self, client: &[u8], right: Right) -> Result<(), Denied> {
        match self.role(client) {
            Role::Admin => Ok(()),
            Role::Member if self.member_rights.has(right) => Ok(()),
            _ => Err(Denied::Lacks(right)),
        }
    }

    /// The roles that follow when only these clients are members: who has gone is no admin, and without an admin the first of them is one.
    #[must_use]
    pub fn among(&self, members: &[Bytes]) -> Roles {
        let people: BTreeSet<_> = members.iter().map(|client| person_of(client)).collect();
        let mut roles = self.clone();
        roles.assigned.retain(|person, role| *role != Role::Admin || people.contains(&person[..]));
        if roles.holders(Role::Admin).next().is_none()
            && let Some(heir) =
                members.iter().find(|client| !client.is_empty() && roles.role(client) == Role::Member)
        {
            roles.assign(heir, Role::Admin);
        }
        roles
    }

    /// The content of the extension.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).byte(self.member_rights.0).int(self.assigned.len() as u64);
        self.assigned
            .iter()
            .fold(writer, |writer, (person, role)| writer.bytes(person).byte(*role as u8))
            .finish()
    }

    /// Reads the extension. One that cannot be read gives nobody a right or a role, so no commit can lead to it.
    pub fn read(extension: &[u8]) -> Roles {
        Roles::decode(extension).ok().filter(|roles| roles.encode() == extension).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Result<Roles, DecodeError> {
        let mut reader = Reader::new("roles", VERSION, bytes)?;
        let mut roles = Roles { member_rights: Rights(reader.byte("member_rights")?), ..Roles::default() };
        let entry = |reader: &mut Reader<'_>| {
            Ok::<(ClientId, u8), DecodeError>((read_id(reader)?, reader.byte("role")?))
        };
        for (person, role) in list(&mut reader, "assigned", MAX_ASSIGNED, entry)? {
            roles.assign(person.as_bytes(), Role::from_index(role).unwrap_or(Role::Member));
        }
        Ok(roles)
    }
}

/// What one proposal does. A leaf that names no client is an empty id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Act {
    /// Adds a leaf of this client.
    Add(Bytes),
    /// Removes a leaf of this client.
    Remove(Bytes),
    /// Its sender comes in by an external commit.
    Join,
    /// Replaces the extensions of the GroupContext.
    SetExtensions {
        /// The roles among them.
        roles: Option<Roles>,
        /// Others than the roles and the required capabilities change.
        changes_others: bool,
    },
    /// Ends the group for a successor.
    ReInit,
    /// It cannot be verified.
    Unknown,
}

/// A commit or a proposal by the names of its clients. [`membership::Handshake`] tells leaves apart, and has all rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Handshake {
    /// Of the state that it was made in.
    pub roles: Option<Roles>,
    /// The clients of that state's leaves, from left to right. May be left out if there are no acts.
    pub members: Vec<Bytes>,
    /// Each with the member that proposed it. The committer stands for what outsiders have proposed.
    pub acts: Vec<(Bytes, Act)>,
    /// A proposal by itself leads to no state yet.
    pub is_commit: bool,
}

/// Why the roles do not allow something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// Who proposed it lacks this right.
    #[error("this takes the right `{}`, which the group's roles do not give to who proposed it: ask an admin", .0.name())]
    Lacks(Right),
    /// A banned person would be a member.
    #[error("a person who is banned from the group would be in it: an admin has to lift the ban first")]
    Banned,
    /// Not the first member.
    #[error(
        "the first roles are given by the group's longest-standing member, who is its creator unless that has left: ask that one"
    )]
    NotFirstMember,
    /// The admins do not fit the members.
    #[error("a group with roles has at least one admin, and each is a member: make another member an admin")]
    Admins,
    /// See [`Act::Unknown`].
    #[error(
        "in a group with roles every handshake has to be verified: send it as a PublicMessage, with proposals of RFC 9420 only"
    )]
    Unverifiable,
}

impl Handshake {
    /// The clients after it: first those who stay, in their order.
    pub fn members_after(&self) -> Vec<Bytes> {
        let mut removed: BTreeMap<Bytes, usize> = BTreeMap::new();
        let mut added = Vec::new();
        for (by, act) in &self.acts {
            match act {
                Act::Remove(client) => *removed.entry(client.clone()).or_default() += 1,
                Act::Add(client) => added.push(client),
                Act::Join => added.push(by),
                _ => {}
            }
        }
        let stays = |client: &&Bytes| {
            removed.get_mut(*client).filter(|left| **left > 0).map(|left| *left -= 1).is_none()
        };
        self.members.iter().filter(stays).chain(added).cloned().collect()
    }

    /// Holds it against the roles, by [`membership::decide`]. Anybody may remove a client for which `may_go` holds. This knows names only:
    /// it takes the leftmost member for the most senior one.
    pub fn judge(&self, may_go: impl Fn(&[u8]) -> bool) -> Result<(), Denied> {
        let id = |client: &Bytes| ClientId::new(client.clone()).ok();
        let leaf = |client| Leaf {
            is_owed: may_go(client),
            ..Leaf::new(id(&Bytes::copy_from_slice(client)), Bytes::new())
        };
        let leaves = (0..).zip(self.members.iter().map(|client| leaf(&client[..]))).collect();
        let mut unremoved: Vec<_> = (0..).zip(&self.members).collect();
        let index_of =
            |client: &Bytes| (0..).zip(&self.members).find(|(_, id)| *id == client).map(|(at, _)| at);
        let (mut joiner, mut proposals) = (None, Vec::new());
        for (by, act) in &self.acts {
            let act = match act {
                Act::Add(client) => membership::Act::Add(NewLeaf::new(id(client), Bytes::new())),
                Act::Remove(client) => {
                    let at = unremoved.iter().position(|(_, id)| *id == client);
                    membership::Act::Remove(at.map_or(u32::MAX, |at| unremoved.remove(at).0))
                }
                Act::Join => {
                    joiner = id(by);
                    continue;
                }
                Act::SetExtensions { roles: Some(_), .. }
                    if self.roles.is_none()
                        && self.members.first().is_none_or(|first| person_of(first) != person_of(by)) =>
                {
                    return Err(Denied::NotFirstMember);
                }
                Act::SetExtensions { roles, changes_others } => membership::Act::SetExtensions(Extensions {
                    roles: roles.clone(),
                    requires_roles: true,
                    changes_others: *changes_others,
                }),
                Act::ReInit => membership::Act::ReInit,
                Act::Unknown => return Err(Denied::Unverifiable),
            };
            proposals.push(Proposal { by: index_of(by).map_or(Proposer::Signer, Proposer::Leaf), act });
        }
        let signer = self.acts.iter().find_map(|(by, _)| Some((id(by)?, Origin::Leaf(index_of(by)?))));
        let joiner =
            joiner.map(|client| (client.clone(), Origin::Newcomer(NewLeaf::new(Some(client), Bytes::new()))));
        let Some((author, origin)) = joiner.or(signer) else {
            // No member has proposed any of it.
            return if self.acts.is_empty() || self.roles.is_none() {
                Ok(())
            } else {
                Err(Denied::Unverifiable)
            };
        };
        let evidence = Evidence::Verified(Effect { origin, proposals });
        let handshake =
            membership::Handshake::new(author, Route::Audited, self.is_commit, Sender::Member, evidence);
        let state = State::with_leaves(0, leaves, self.roles.clone());
        match membership::decide(&state, &NoAccounts, &Event::Handshake(handshake)) {
            Decision::Deny(Denial::Roles(denied)) => Err(denied),
            _ => Ok(()),
        }
    }
}

/// Whether a state may have these roles.
pub fn check_state(roles: &Roles, members: &[Bytes]) -> Result<(), Denied> {
    if members.iter().any(|client| roles.role(client) == Role::Banned) {
        return Err(Denied::Banned);
    }
    let has_admin = roles.holders(Role::Admin).next().is_some();
    if has_admin && roles.among(members) == *roles { Ok(()) } else { Err(Denied::Admins) }
}

//! Roles and permissions in a group. They are stored in a GroupContext extension, so every state on every
//! branch has its own, and all members agree on them. [`membership`] checks each handshake against the roles
//! of the state in which it was created.
//!
//! Roles are assigned to people and follow MIMI's room policy: each person has one role, and "banned" is a
//! role.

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
/// Maximum combined number of admins and banned people in one group.
pub const MAX_ASSIGNED: usize = 1000;

const VERSION: u8 = 1;

/// A permission. Updating one's own keys, leaving, and adding or removing one's own devices need none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Right {
    /// Add people, or admit them with a GroupInfo.
    Add,
    /// Remove people who are not admins.
    Remove,
    /// Change the policy, the name and the other extensions.
    SetPolicy,
    /// Close, reinitialize or delete the group.
    Close,
    /// Assign roles and permissions, ban people, and remove admins.
    GiveRoles,
}

impl Right {
    /// All permissions.
    pub const ALL: [Right; 5] = [Right::Add, Right::Remove, Right::SetPolicy, Right::Close, Right::GiveRoles];

    /// Returns the name used on the command line and in the client libraries.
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

/// A set of permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(pub u8);

impl Rights {
    /// The preset in which members have no permissions.
    pub const ADMINS_ONLY: Rights = Rights(0);
    /// The preset in which members may add people, remove non-admins and change the policy.
    pub const EVERYBODY: Rights = Rights(0b111);

    /// Returns `true` if the set contains this permission.
    pub fn has(self, right: Right) -> bool {
        self.0 & 1 << right as u8 != 0
    }

    /// Iterates over the permissions in the set.
    pub fn iter(self) -> impl Iterator<Item = Right> {
        Right::ALL.into_iter().filter(move |right| self.has(*right))
    }
}

impl FromIterator<Right> for Rights {
    fn from_iter<I: IntoIterator<Item = Right>>(rights: I) -> Self {
        Rights(rights.into_iter().fold(0, |all, right| all | 1 << right as u8))
    }
}

/// A person's role in a group with roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// Cannot be added to the group.
    Banned = 1,
    /// Has the group's `member_rights`.
    Member = 2,
    /// Has all permissions.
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
    /// The permissions of members who are not admins.
    pub member_rights: Rights,
    /// Everybody whose role is not [`Role::Member`].
    assigned: BTreeMap<Bytes, Role>,
}

impl Roles {
    /// Returns the role of the client's owner.
    pub fn role(&self, client: &[u8]) -> Role {
        self.assigned.get(person_of(client)).copied().unwrap_or(Role::Member)
    }

    /// Assigns a role to the client's owner.
    pub fn assign(&mut self, client: &[u8], role: Role) {
        match role {
            Role::Member => self.assigned.remove(person_of(client)),
            role => self.assigned.insert(Bytes::copy_from_slice(person_of(client)), role),
        };
    }

    /// Returns the admins or the banned people. Ordinary members are not listed.
    pub fn holders(&self, role: Role) -> impl Iterator<Item = &[u8]> {
        self.assigned.iter().filter(move |(_, of)| **of == role).map(|(person, _)| &person[..])
    }

    /// Checks whether a member has this permission.
    pub fn check(&self, client: &[u8], right: Right) -> Result<(), Denied> {
        match self.role(client) {
            Role::Admin => Ok(()),
            Role::Member if self.member_rights.has(right) => Ok(()),
            _ => Err(Denied::Lacks(right)),
        }
    }

    /// Returns the roles for a group with only these members. People who are no longer members lose the admin
    /// role. If no admin remains, the first member becomes one.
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

    /// Returns whether each role and each permission is as in one of the two others.
    pub(crate) fn is_between(&self, ends: [&Roles; 2]) -> bool {
        let [one, other] = ends.map(|end| end.member_rights.0 ^ self.member_rights.0);
        let mut people = ends.into_iter().chain([self]).flat_map(|roles| roles.assigned.keys());
        one & other == 0 && people.all(|person| ends.iter().any(|end| end.role(person) == self.role(person)))
    }

    /// Encodes the roles as the content of the extension.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).byte(self.member_rights.0).int(self.assigned.len() as u64);
        self.assigned
            .iter()
            .fold(writer, |writer, (person, role)| writer.bytes(person).byte(*role as u8))
            .finish()
    }

    /// Parses the extension. An invalid extension grants no permissions or roles, so a commit that sets one
    /// is rejected.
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

/// The effect of one proposal. A leaf that identifies no client has an empty id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Act {
    /// Adds a leaf of this client.
    Add(Bytes),
    /// Removes a leaf of this client.
    Remove(Bytes),
    /// The sender joins with an external commit.
    Join,
    /// Replaces the extensions of the GroupContext.
    SetExtensions {
        /// The roles in the new extensions.
        roles: Option<Roles>,
        /// True if extensions other than the roles and the required capabilities change.
        changes_others: bool,
    },
    /// Ends the group in favor of a successor.
    ReInit,
    /// The proposal cannot be verified.
    Unknown,
}

/// A commit or a proposal, described by client ids. [`membership::Handshake`] distinguishes individual leaves
/// and is subject to the full rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Handshake {
    /// The roles of the state in which the handshake was created.
    pub roles: Option<Roles>,
    /// The clients of that state's leaves, in leaf index order. May be empty if there are no acts.
    pub members: Vec<Bytes>,
    /// Each act with its proposer. Proposals from non-members are attributed to the committer.
    pub acts: Vec<(Bytes, Act)>,
    /// False for a standalone proposal, which produces no new state.
    pub is_commit: bool,
}

/// Why the roles forbid a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// The proposer lacks this permission.
    #[error("this requires the permission `{}`, which the group's roles do not grant to the proposer: ask an admin", .0.name())]
    Lacks(Right),
    /// The state gives the proposer this permission, and a change on a losing branch has taken it away.
    #[error(
        "the proposer has lost the permission `{}` by a change during a partition: ask an admin. If no member \
         carries out that change, set the roles that it has given once more",
        .0.name()
    )]
    LostOnBranch(Right),
    /// A banned person would be a member.
    #[error("the change would leave a banned person in the group: an admin has to lift the ban first")]
    Banned,
    /// The first roles were not set by the longest-standing member.
    #[error(
        "only the group's longest-standing member (its creator, unless they have left) can set the first \
         roles: ask that member"
    )]
    NotFirstMember,
    /// The group would have no admin, or an admin who is not a member.
    #[error(
        "a group with roles needs at least one admin, and every admin must be a member: make another member \
         an admin"
    )]
    Admins,
    /// See [`Act::Unknown`].
    #[error(
        "in a group with roles every handshake has to be verified: send it as a PublicMessage, with proposals of RFC 9420 only"
    )]
    Unverifiable,
}

impl Handshake {
    /// Returns the clients after the handshake, starting with the remaining members in their current order.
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

    /// Checks the handshake against the roles with [`membership::decide`]. Any member may remove a client for
    /// which `may_go` returns `true`. This method knows only client ids, so it treats the member with the
    /// lowest leaf index as the most senior.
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

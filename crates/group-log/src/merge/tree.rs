//! The members and roles of one MLS state, and the reconciler that moves them towards the roster.

use std::collections::BTreeSet;

use super::{Act, Device, Person, Register, Roster};
use crate::roles::{Right, Rights, Role, Roles};

/// What a ratchet tree and its GroupContext say about the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// The devices that have a leaf, from left to right.
    pub devices: Vec<Device>,
    /// The roles, if the state has any.
    pub roles: Option<Roles>,
}

impl Tree {
    /// Returns the members, in the order of their leftmost leaves.
    pub fn people(&self) -> Vec<Person> {
        let mut seen = BTreeSet::new();
        self.devices.iter().map(Device::person).filter(|person| seen.insert(*person)).cloned().collect()
    }

    /// Returns the acts that a commit from this state to `after` carries out.
    ///
    /// Two effects are no acts, because any member may commit them: the promotion of an heir, and the removal
    /// of a device whose owner stays, which may have been revoked or replaced.
    pub fn acts_to(&self, after: &Tree) -> BTreeSet<Act> {
        let [old, new] = [self, after].map(|tree| BTreeSet::from_iter(tree.people()));
        let known: BTreeSet<_> = self.devices.iter().collect();
        let added = after.devices.iter().filter(|device| !known.contains(device));
        let mut acts: BTreeSet<_> = added.cloned().map(Act::Admit).collect();
        acts.extend(new.difference(&old).cloned().map(Act::Invite));
        acts.extend(old.difference(&new).cloned().map(Act::Remove));

        let Some(next) = &after.roles else { return acts };
        let held = self.roles.as_ref();
        let rights = held.map_or(Rights::EVERYBODY, |roles| roles.member_rights);
        for right in
            Right::ALL.into_iter().filter(|right| rights.has(*right) != next.member_rights.has(*right))
        {
            acts.insert(if rights.has(right) { Act::Withhold(right) } else { Act::Grant(right) });
        }
        let (was_banned, banned) = (holders(held, Role::Banned), holders(Some(next), Role::Banned));
        acts.extend(banned.difference(&was_banned).cloned().map(Act::Ban));
        acts.extend(was_banned.difference(&banned).cloned().map(Act::Unban));
        let admins = holders(Some(next), Role::Admin);
        if admins != self.admins_left_in(after) {
            let were_admins = holders(held, Role::Admin);
            acts.extend(admins.difference(&were_admins).cloned().map(Act::Promote));
            let demoted = were_admins.difference(&admins).filter(|person| new.contains(person));
            acts.extend(demoted.cloned().map(Act::Demote));
        }
        acts
    }

    /// Returns the admins of `after` if its commit assigns no role: those who stay, or else the heir of [`Roles::among`].
    fn admins_left_in(&self, after: &Tree) -> BTreeSet<Person> {
        let staying = &holders(self.roles.as_ref(), Role::Admin) & &BTreeSet::from_iter(after.people());
        if !staying.is_empty() {
            return staying;
        }
        let kept: BTreeSet<_> = after.devices.iter().collect();
        let heir = self.devices.iter().find(|device| kept.contains(device)).or(after.devices.first());
        heir.map(Device::person).into_iter().cloned().collect()
    }
}

/// The roles of a group before its first decision about them has taken effect.
pub(super) fn first_roles() -> Roles {
    let mut roles = Roles::default();
    roles.member_rights = Rights::EVERYBODY;
    roles
}

pub(super) fn holders(roles: Option<&Roles>, role: Role) -> BTreeSet<Person> {
    roles.into_iter().flat_map(|roles| roles.holders(role)).filter_map(Person::named).collect()
}

/// The reconciler. It keeps no state, so any member can continue where another has stopped.
impl Roster {
    /// Returns whether a device may have a leaf. No message may be encrypted in a tree that has any other.
    pub fn admits(&self, device: &Device) -> bool {
        self.allows(&Register::Member(device.person().clone()))
            && self.allows(&Register::Device(device.clone()))
    }

    /// Returns the members who have no admitted leaf in the tree. They hold back no message.
    pub fn missing(&self, tree: &Tree) -> Vec<&Person> {
        let present: BTreeSet<_> =
            tree.devices.iter().filter(|device| self.admits(device)).map(Device::person).collect();
        self.people().filter(|person| !present.contains(person)).collect()
    }

    /// Returns `tree` after one repair commit, which adds the `available` devices that the roster admits.
    ///
    /// The result equals the roster if a device of each [missing](Roster::missing) person is available. New devices
    /// are listed last, whichever leaves they get.
    pub fn repair(&self, tree: &Tree, available: impl IntoIterator<Item = Device>) -> Tree {
        let mut seen = BTreeSet::new();
        let all = tree.devices.iter().cloned().chain(available);
        let devices = all.filter(|device| self.admits(device) && seen.insert(device.clone())).collect();
        let mut next = Tree { devices, roles: None };
        let first = || tree.roles.is_some().then(first_roles);
        let Some(mut roles) = self.roles().cloned().or_else(first) else { return next };
        let present = BTreeSet::from_iter(next.people());
        let admins = holders(Some(&roles), Role::Admin);
        admins.difference(&present).for_each(|absent| roles.assign(absent.as_bytes(), Role::Member));
        // A state with roles needs an admin who has a leaf. Until one of the roster's has, others stand in.
        if admins.is_disjoint(&present) {
            if tree.roles.is_none() {
                return next;
            }
            tree.admins_left_in(&next).iter().for_each(|admin| roles.assign(admin.as_bytes(), Role::Admin));
        }
        next.roles = Some(roles);
        next
    }
}

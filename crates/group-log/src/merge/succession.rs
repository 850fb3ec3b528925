//! Members who have lost all their devices, and who takes the place of the last admin.
//!
//! Invariant: losing a device decides nothing. Its owner stays in the roster until every gateway has reported what it had accepted from them,
//! and the admins of the MLS state stand in meanwhile. The heir is the one whom the members saw, whichever branch wins. Nobody gets the
//! role in any of these ways while an admin has a device that has a leaf or can get one.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Act, Author, Device, Handshake, MAX_OBSOLETE_REGISTERS, Person, Purpose, Refusal, Register, Replica,
    Seen, Tree,
    tree::{first_roles, holders},
};
use crate::{
    ids::ClientId,
    roles::{Right, Role, Roles},
};

/// What a handshake means for the admins of its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Succession {
    /// If they all go: the member with the lowest leaf index among those who stay.
    pub(super) heir: Option<Person>,
    /// Their devices that lose their leaves without a decision.
    pub(super) gone: BTreeSet<Device>,
    /// The author, if it may remove admins in that state. From anybody else a gateway accepts that only for leaves that are due.
    pub(super) remover: Option<Person>,
}

impl Succession {
    /// `is_decided` says whom the handshake takes out by a decision. `None` if it means nothing for the admins.
    pub(super) fn of(
        author: &ClientId,
        (before, after): (&Tree, &Tree),
        is_decided: impl Fn(&Device) -> bool,
    ) -> Option<Self> {
        let roles = before.roles.as_ref()?;
        let is_admin = |device: &&Device| roles.role(device.client().as_bytes()) == Role::Admin;
        let kept: BTreeSet<_> = after.devices.iter().filter(|of| !is_decided(of)).collect();
        let gone = before.devices.iter().filter(is_admin).filter(|of| !kept.contains(of) && !is_decided(of));
        let needs_heir = !kept.iter().any(is_admin);
        let heir = before.devices.iter().find(|of| needs_heir && kept.contains(of));
        let (heir, gone) = (heir.map(|of| of.person().clone()), BTreeSet::from_iter(gone.cloned()));
        let remover = roles.check(author.as_bytes(), Right::GiveRoles).is_ok().then(|| Person::of(author));
        (heir.is_some() || !gone.is_empty()).then_some(Succession { heir, gone, remover })
    }
}

impl Act {
    /// Returns the act that makes a promotion in the same statement a succession: the author's device is about to sign out, and the promotion
    /// counts only if no admin has another one. The act has no effect of its own, so older parties read an ordinary promotion.
    pub fn succession_of(author: Person) -> Self {
        Act::Unban(author)
    }
}

impl Replica {
    /// Returns the devices of admins that await a leaf, if no admin has one.
    pub fn awaited_admins(&self) -> impl Iterator<Item = &Device> {
        let has_leaf = self.tree.devices.iter().any(|device| self.is_of_admin(device));
        self.awaited.iter().filter(move |device| !has_leaf && self.is_of_admin(device))
    }

    fn is_of_admin(&self, device: &Device) -> bool {
        self.roster().allows(&Register::Admin(device.person().clone())) && self.roster().admits(device)
    }

    /// Whether an admin has a device that is not gone, apart from this one.
    fn has_admin_besides(&self, device: Option<&Device>) -> bool {
        let mut devices = self.tree.devices.iter().chain(&self.awaited);
        devices.any(|of| Some(of) != device && self.is_of_admin(of) && !self.gone.contains_key(of))
    }

    /// Whether a lost handshake only names an heir, whom the group does not need.
    pub(super) fn is_needless_succession(&self, handshake: &Handshake) -> bool {
        let Purpose::Decision { author, statement, .. } = &handshake.purpose else { return false };
        let names_heir = |act: &Act| matches!(act, Act::Promote(heir) if heir != author.person());
        statement.acts.contains(&Act::succession_of(author.person().clone()))
            && statement.acts.iter().all(|act| names_heir(act) || matches!(act, Act::Unban(_)))
            && self.has_admin_besides(Some(author))
    }

    /// Returns whether a `Stable` mark can change the replica.
    pub fn awaits_stable(&self) -> bool {
        !self.gone.is_empty() || self.roster().stored_registers() > MAX_OBSOLETE_REGISTERS
    }

    /// Folds a `Stable` mark.
    pub fn forget(&mut self, stable: u64) {
        let ended = self.gone.extract_if(.., |_, since| *since <= stable);
        let ended: BTreeSet<_> = ended.map(|(device, _)| device.person().clone()).collect();
        if !ended.is_empty() {
            let waiting = self.owners_of_gone();
            self.drop_absent_members(false, |person, _| ended.contains(person) && !waiting.contains(person));
        }
        self.fold.roster.forget(stable);
    }

    pub(super) fn owners_of_gone(&self) -> BTreeSet<Person> {
        self.gone.keys().map(Device::person).cloned().collect()
    }

    /// Returns the roles that a state with these clients should have, after one with the roles `held`.
    ///
    /// A state with roles needs an admin who has a leaf. Until one of the roster's has, others stand in.
    pub fn roles_for(&self, held: Option<&Roles>, members: &[Bytes]) -> Option<Roles> {
        let mut roles = self.roster().roles().cloned().or_else(|| held.map(|_| first_roles()))?;
        let present: BTreeSet<_> = members.iter().filter_map(|id| Person::named(id)).collect();
        let admins = holders(Some(&roles), Role::Admin);
        admins.difference(&present).for_each(|absent| roles.assign(absent.as_bytes(), Role::Member));
        if admins.is_disjoint(&present) {
            let stand_ins = held?.among(members);
            stand_ins.holders(Role::Admin).for_each(|admin| roles.assign(admin, Role::Admin));
        }
        Some(roles)
    }

    /// Returns the admins' devices that have a leaf or await one, whether or not the tree is repaired.
    pub fn admin_devices(&self) -> Vec<Bytes> {
        let devices = self.tree.devices.iter().chain(&self.awaited).filter(|device| !self.excludes(device));
        let mut ids: Vec<_> = devices.map(|device| device.client().to_bytes()).collect();
        let roles = self.roles_for(self.tree.roles.as_ref(), &ids).unwrap_or_default();
        ids.retain(|id| roles.role(id) == Role::Admin);
        ids
    }

    /// The commit at `seq` leads from `before` to the current tree, and carries out no decision. Notes the members whose last leaves it
    /// removes, and hides those from [`follow`](super::Roster::follow) that it would take for removed.
    pub(super) fn note_departures(&mut self, seq: u64, before: &mut Tree) {
        let (roster, staying) = (&self.fold.roster, BTreeSet::from_iter(self.tree.people()));
        before.devices.retain(|device| {
            let person = device.person();
            if staying.contains(person) || !roster.admits(device) {
                return true;
            }
            self.gone.insert(device.clone(), seq);
            roster.value(&Register::Member(person.clone())).writes.iter().any(|write| write.entry.is_some())
        });
    }

    /// Ends the membership of such people who neither have a leaf nor await one, because their devices are gone. The filter also gets the
    /// sequence number of the last decision about the person. On a branch, the leaves that a branch has removed do not count.
    pub(super) fn drop_absent_members(
        &mut self,
        is_on_branch: bool,
        is_meant: impl Fn(&Person, u64) -> bool,
    ) {
        let roster = &mut self.fold.roster;
        let devices = self.tree.devices.iter().chain(&self.awaited);
        let present: BTreeSet<_> =
            devices.filter(|of| !(is_on_branch && self.gone.contains_key(of))).map(Device::person).collect();
        let absent = roster.people().filter(|person| {
            !present.contains(person)
                && is_meant(person, roster.value(&Register::Member((*person).clone())).decided)
        });
        let absent: Vec<_> = absent.cloned().collect();
        if !absent.is_empty() {
            roster.put_first(holders(self.tree.roles.as_ref(), Role::Admin));
        }
        for person in absent {
            roster.replace(Register::Admin(person.clone()), 0, false);
            roster.replace(Register::Member(person), 0, false);
        }
        roster.name_heir(0);
        self.gone.retain(|device, _| roster.admits(device));
    }

    /// An admin who [stands in](Replica::roles_for) and uses the role keeps it. Otherwise a group whose admin cannot be added has none.
    ///
    /// Only a gateway knows whether an awaited admin's device still exists. While one is awaited, nothing counts as such a use but a change
    /// of the tree that a gateway has permitted: `won` is the state after a canonical commit.
    pub(super) fn appoint_stand_in(&mut self, handshake: &Handshake, won: Option<&Tree>) {
        let Purpose::Decision { author, .. } = &handshake.purpose else { return };
        let (roster, by) = (self.roster(), Author::Device(author.clone()));
        let is_permitted = |act: &Act| {
            self.awaited_admins().next().is_none()
                || (!self.holds(act) && won.is_some_and(|after| self.tree.acts_to(after).contains(act)))
        };
        let uses_role =
            |act| matches!(roster.check_authority(&by, act), Err(Refusal::Lacks(_))) && is_permitted(act);
        if holders(self.tree.roles.as_ref(), Role::Admin).contains(author.person())
            && !self.tree.devices.iter().any(|of| roster.allows(&Register::Admin(of.person().clone())))
            && handshake.acts().any(uses_role)
        {
            self.fold.roster.replace(Register::Admin(author.person().clone()), 0, true);
        }
    }

    /// Folds a succession outside the canonical history. Its heir becomes an admin if the roster's admins have no device left.
    ///
    /// A leaf is not gone if the log has refused its removal, or if its remover has lost the permission that the gateway went by.
    pub(super) fn follow_succession(&mut self, (seq, anchor): (u64, u64), succession: &Succession) {
        let (roster, Succession { heir, gone, remover }) = (&mut self.fold.roster, succession);
        if roster.is_too_old(&Seen { position: anchor, ..Seen::default() }) {
            return;
        }
        let has_right = |by: &Person| {
            roster.allows(&Register::Member(by.clone()))
                && roster.roles().is_some_and(|roles| roles.check(by.as_bytes(), Right::GiveRoles).is_ok())
        };
        if remover.as_ref().is_none_or(has_right) {
            let is_refused = |of: &Device| self.awaited.contains(of) && self.tree.devices.contains(of);
            let gone = gone.iter().filter(|of| roster.admits(of) && !is_refused(of));
            self.gone.extend(gone.map(|device| (device.clone(), seq)));
        }
        if let Some(heir) = heir
            && !self.has_admin_besides(None)
            && self.roster().check_target(&Act::Promote(heir.clone())).is_ok()
            && !self.holds(&Act::Promote(heir.clone()))
        {
            self.fold.roster.replace(Register::Admin(heir.clone()), 0, true);
        }
    }
}

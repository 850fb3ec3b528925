//! Members who have lost all their devices, and who takes the place of the last admin.
//!
//! Invariant: losing a device decides nothing. Its owner stays in the roster until every gateway has reported what it had accepted from them,
//! and the admins of the MLS state stand in meanwhile. The heir is the one whom the members saw, whichever branch wins.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Act, Author, Device, Handshake, MAX_OBSOLETE_REGISTERS, Person, Purpose, Refusal, Register, Replica,
    Seen, Tree,
    tree::{first_roles, holders},
};
use crate::roles::{Role, Roles};

/// What a handshake means for a state whose admins all go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The member with the lowest leaf index among those who stay.
    pub(super) heir: Person,
    /// The admins' devices that lose their leaves by it.
    pub(super) gone: BTreeSet<Device>,
}

impl Succession {
    /// `None` if an admin of `before` has a leaf in `after` that does not have to go.
    pub(super) fn of(before: &Tree, after: &Tree, has_to_go: impl Fn(&Device) -> bool) -> Option<Self> {
        let admins = holders(Some(before.roles.as_ref()?), Role::Admin);
        let is_admin = |device: &&Device| admins.contains(device.person());
        if !after.devices.iter().filter(is_admin).all(&has_to_go) {
            return None;
        }
        let kept: BTreeSet<_> = after.devices.iter().collect();
        let heir = before.devices.iter().find(|of| kept.contains(of) && !has_to_go(of))?.person().clone();
        let gone = before.devices.iter().filter(is_admin).filter(|of| !kept.contains(of));
        Some(Succession { heir, gone: gone.cloned().collect() })
    }
}

impl Replica {
    /// Returns whether a `Stable` mark can change the replica.
    pub fn awaits_stable(&self) -> bool {
        !self.departed.is_empty() || self.roster().stored_registers() > MAX_OBSOLETE_REGISTERS
    }

    /// Folds a `Stable` mark.
    pub fn forget(&mut self, stable: u64) {
        let ended = self.departed.extract_if(.., |_, since| *since <= stable);
        let ended: BTreeSet<_> = ended.map(|(person, _)| person).collect();
        if !ended.is_empty() {
            self.drop_absent_members(|person, _| ended.contains(person));
        }
        self.fold.roster.forget(stable);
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
            self.departed.insert(person.clone(), seq);
            roster.value(&Register::Member(person.clone())).writes.iter().any(|write| write.entry.is_some())
        });
    }

    /// Ends the membership of such people who neither have a leaf nor await one, because their devices are gone. The filter also gets the
    /// sequence number of the last decision about the person.
    pub(super) fn drop_absent_members(&mut self, is_meant: impl Fn(&Person, u64) -> bool) {
        let roster = &mut self.fold.roster;
        let present: BTreeSet<_> =
            self.tree.devices.iter().chain(&self.awaited).map(Device::person).collect();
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
        self.departed.retain(|of, _| roster.allows(&Register::Member(of.clone())) && !present.contains(of));
    }

    /// An admin who [stands in](Replica::roles_for) and uses the role keeps it. Otherwise a group whose admin cannot be added has none.
    ///
    /// Outside the canonical history that holds only if no admin is awaited, because the author may not have known of its own demotion.
    pub(super) fn appoint_stand_in(&mut self, handshake: &Handshake, has_won: bool) {
        let Purpose::Decision { author, .. } = &handshake.purpose else { return };
        let (roster, by) = (&mut self.fold.roster, Author::Device(author.clone()));
        let is_admin = |device: &Device| roster.allows(&Register::Admin(device.person().clone()));
        if holders(self.tree.roles.as_ref(), Role::Admin).contains(author.person())
            && !self.tree.devices.iter().any(is_admin)
            && (has_won || !self.awaited.iter().any(is_admin))
            && handshake.acts().any(|act| matches!(roster.check_authority(&by, act), Err(Refusal::Lacks(_))))
        {
            roster.replace(Register::Admin(author.person().clone()), 0, true);
        }
    }

    /// A commit outside the canonical history has removed the last devices of its admins. Its heir becomes an admin, unless the roster's
    /// admins have other devices, or the log has refused their removal.
    pub(super) fn appoint_heir_of_branch(&mut self, anchor: u64, Succession { heir, gone }: &Succession) {
        let roster = &mut self.fold.roster;
        let is_admin =
            |of: &&Device| roster.allows(&Register::Admin(of.person().clone())) && roster.admits(of);
        let is_gone =
            |of: &Device| gone.contains(of) && !(self.awaited.contains(of) && self.tree.devices.contains(of));
        if !gone.is_empty()
            && !roster.is_too_old(&Seen { position: anchor, ..Seen::default() })
            && self.tree.devices.iter().chain(&self.awaited).filter(is_admin).all(is_gone)
            && roster.check_target(&Act::Promote(heir.clone())).is_ok()
            && !roster.allows(&Register::Admin(heir.clone()))
        {
            roster.replace(Register::Admin(heir.clone()), 0, true);
        }
    }
}

//! Undecided entries that a member has read elsewhere, and that its gateway lacks and does not take.
//!
//! Invariants:
//! - The member carries out no decision by a device that the log does not know, which may be a thief's. Others would take that over.
//! - Its messages wait for every removal that it has read.
//! - Nothing waits for an evicted gateway. If the member cannot make a removal, the messages that waited for it fail. Otherwise it sends
//!   again what only that gateway has.

use std::{collections::BTreeSet, sync::Arc};

use group_log::{
    ClientId, Content, EntryId, StateId, flags,
    fork::BranchEntry,
    merge::{Act, AuthorDevice, Device, Handshake, Purpose, Replica},
    person::person_of,
};

use super::{roster::tree_of, work::BranchWork};
use crate::{
    error::Error,
    groups::common::roles,
    limits::BRANCH_IDS,
    model::{Intent, MemberId, MessageId, timeline::Unsent},
    store::{Notice, Rank, Status, branch_entries, history, messages, timeline},
};

/// What a member may do about the leaves in its state that undecided handshakes remove.
pub(super) struct Carried {
    /// The roster to repair towards.
    pub(super) target: Arc<Replica>,
    /// The leaves that it may remove, if the roles permit that.
    pub(super) confirmed: BTreeSet<Device>,
    /// The leaves that hold back its messages.
    pub(super) waiting: BTreeSet<Device>,
}

impl BranchWork<'_> {
    pub(crate) fn undecided_handshake_ids(&self) -> Vec<EntryId> {
        self.undecided_handshakes().map(|handshake| handshake.entry).collect()
    }

    /// The devices that these handshakes have removed on another branch to carry out a decision which this client may not have read,
    /// such as a revocation.
    pub(super) fn removed_by_unread_decisions(
        &self,
        is_meant: impl Fn(&Handshake) -> bool,
    ) -> BTreeSet<&[u8]> {
        let is_unread = |position: u64| position == 0 || position > self.record.seq;
        let repairs = self
            .undecided_handshakes()
            .filter(|of| is_meant(of) && of.repair_position().is_some_and(is_unread));
        let removed = repairs.flat_map(|repair| self.removals_in(repair.entry));
        removed.map(|removal| &removal.member.0[..]).collect()
    }

    /// Whether a leaf in the current state is among those `removed`, and no branch has added its device again.
    pub(super) fn is_retired_elsewhere(
        removed: &BTreeSet<&[u8]>,
        outlook: &Replica,
        device: &Device,
    ) -> bool {
        removed.contains(device.client().as_bytes()) && !outlook.awaits(device.client())
    }

    /// `lacking` are the undecided handshakes that the gateway lacks.
    pub(super) fn carried(&self, lacking: &BTreeSet<EntryId>) -> Result<Option<Carried>, Error> {
        let (Some(outlook), Some(log), Some(current)) =
            (self.outlook()?, self.decided_roster(), self.fork.current())
        else {
            return Ok(None);
        };
        let is_lacking = |of: &Handshake| lacking.contains(&of.entry);
        let is_unconfirmed = |of: &Handshake| {
            is_lacking(of)
                && of.acts().next().is_some()
                && matches!(&of.purpose, Purpose::Decision { author, .. } if !log.tree().devices.contains(author))
        };
        let without = |is_left_out: &dyn Fn(&Handshake) -> bool| {
            Ok::<_, Error>(
                match self.undecided_handshakes().any(is_unconfirmed) {
                    true => self.outlook_of(AuthorDevice::Unknown, |of| !is_left_out(of))?,
                    false => None,
                }
                .unwrap_or_else(|| Arc::clone(&outlook)),
            )
        };
        // Roles are set all at once, and an unconfirmed decision may have undone a confirmed one.
        let (confirmed_roster, target) = (without(&is_unconfirmed)?, without(&is_lacking)?);
        let (me, unread) = (timeline::own_id(self.db)?, self.removed_by_unread_decisions(is_lacking));
        let devices = self.look_at(&current, tree_of)?.devices;
        let (waiting, staying): (BTreeSet<_>, BTreeSet<_>) = devices.into_iter().partition(|device| {
            self.must_remove(&outlook, device)
                || (Self::is_retired_elsewhere(&unread, &outlook, device) && device.client().as_bytes() != me)
        });
        let people: BTreeSet<_> = staying.iter().map(Device::person).collect();
        let is_confirmed = |device: &&Device| match outlook.excludes(device) {
            true => confirmed_roster.excludes(device),
            // The removal of somebody's last leaf would count as that of the person.
            false => people.contains(device.person()),
        };
        let confirmed = waiting.iter().filter(is_confirmed).cloned().collect();
        Ok(Some(Carried { target, confirmed, waiting }))
    }

    /// Whether this client has deleted all states of an entry's branch.
    pub(super) fn is_cut_off(&self, id: &EntryId, parent: &StateId) -> bool {
        !self.line(parent).chain([id.as_state()]).any(|at| self.states.contains(&at))
    }

    /// The undecided handshakes and own messages, with their parent states.
    pub(super) fn undecided_entries(&self) -> Result<Vec<(EntryId, StateId)>, Error> {
        let mut entries = Vec::from_iter(self.undecided_handshakes().map(|of| (of.entry, of.parent)));
        for own in branch_entries::own_undecided(self.db, &self.group, BRANCH_IDS)? {
            entries.extend(self.node(&own.id)?.filter(|of| !of.is_commit).map(|of| (of.id, of.parent)));
        }
        Ok(entries)
    }

    /// Those from before the log's stable position. Only an evicted gateway can still report them.
    pub(crate) fn stranded_entries(&self) -> Result<Vec<EntryId>, Error> {
        if self.record.status != Status::Active || !self.follows_roster() {
            return Ok(Vec::new());
        }
        let entries = self.undecided_entries()?.into_iter();
        Ok(entries.filter(|(id, parent)| self.is_cut_off(id, parent)).map(|(id, _)| id).collect())
    }

    /// Stops waiting for entries that the gateway lacks: they are [stranded](Self::stranded_entries), or a resync is about to drop them.
    pub(crate) fn settle_stranded(
        &mut self,
        lacking: &BTreeSet<EntryId>,
        me: &ClientId,
    ) -> Result<(), Error> {
        self.give_up_removals(lacking, me)?;
        for (id, _) in self.own_undecided_messages(lacking)? {
            messages::mark_for_resend(self.db, &self.group, &id)?;
        }
        Ok(())
    }

    /// Drops the `lacking` handshakes with removals that this client cannot make.
    fn give_up_removals(&mut self, lacking: &BTreeSet<EntryId>, me: &ClientId) -> Result<(), Error> {
        let Some(Carried { confirmed, mut waiting, .. }) = self.carried(lacking)? else { return Ok(()) };
        waiting.retain(|of| of.client() != me && self.decided_roster().is_some_and(|log| !log.excludes(of)));
        let is_permitted = |device: &Device| {
            let intent = Intent { remove: vec![MemberId::from(device.client())], ..Intent::default() };
            self.look(|mls| roles::check(mls, &self.record, &intent, me.as_bytes()).is_ok())
        };
        let (mut dropped, mut notices) = (BTreeSet::new(), BTreeSet::new());
        for device in &waiting {
            if confirmed.contains(device) && is_permitted(device)? {
                continue;
            }
            for handshake in self.undecided_handshakes().filter(|of| lacking.contains(&of.entry)) {
                let mut removals = self.removals_in(handshake.entry);
                let removal = removals.find(|of| of.member.0 == device.client().as_bytes());
                let (by, member) =
                    match (&handshake.purpose, handshake.acts().find(|act| act.removes(device)), removal) {
                        (
                            Purpose::Decision { author, .. },
                            Some(Act::Remove(person) | Act::Ban(person)),
                            _,
                        ) => (author.person().as_bytes(), person.as_bytes()),
                        (Purpose::Decision { author, .. }, Some(_), _) => {
                            (author.person().as_bytes(), device.client().as_bytes())
                        }
                        (.., Some(removal)) => (person_of(&removal.by.0), device.client().as_bytes()),
                        _ => continue,
                    };
                dropped.insert(handshake.entry);
                notices.insert((by.to_vec(), member.to_vec()));
            }
        }
        if !dropped.is_empty() {
            self.drop_undecided(&dropped);
            self.notices.extend(notices.into_iter().map(|(by, member)| Notice::ChangeRefused { by, member }));
            self.fail_what_waited(&dropped, lacking)?;
        }
        Ok(())
    }

    /// Nothing that was written for a group without somebody may reach them now.
    fn fail_what_waited(
        &mut self,
        dropped: &BTreeSet<EntryId>,
        lacking: &BTreeSet<EntryId>,
    ) -> Result<(), Error> {
        let why = "a removal during a partition has not reached the cluster, and this device cannot make it: \
                   check the members, and then try again";
        let changes =
            self.intents.keys(|row| row.provisional_in().is_some_and(|at| dropped.contains(&at.into())));
        self.intents.fail(&changes, roles::refused(why));
        let why = Unsent::Refused(why.into());
        self.fail_messages(|_| true, &why);
        for (_, number) in self.own_undecided_messages(lacking)? {
            let own = messages::own_at(self.db, &self.group, (Rank::UNDECIDED, number))?;
            self.note_failed(own, &why);
            timeline::decided(self.db, &(&self.group).into(), timeline::clamp(number), true)?;
        }
        Ok(())
    }

    /// The ids and numbers of this client's messages among these entries, unless the log has another copy.
    fn own_undecided_messages(&self, entries: &BTreeSet<EntryId>) -> Result<Vec<(MessageId, u64)>, Error> {
        let mut found = Vec::new();
        for id in entries {
            let body =
                branch_entries::body(self.db, &self.group, id)?.map(BranchEntry::try_from).transpose()?;
            let Some(BranchEntry { author, content: Content::Application { message }, .. }) = body else {
                continue;
            };
            let id = MessageId::new(author.as_bytes(), &flags::first_entry(&message).unwrap_or(*id));
            if let Some((Rank::UNDECIDED, number)) = history::find(self.db, &self.group, &id)? {
                found.push((id, number));
            }
        }
        Ok(found)
    }
}

//! The result of a decision, and how it is applied to the stored stamps.

use std::collections::{BTreeMap, BTreeSet};

use super::{Mark, Stamp, Stay};
use crate::{
    account::{list, read_id},
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
    roster::RosterChange,
};

const VERSION: u8 = 1;

/// What an allowed event changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delta {
    /// The changes to the set of clients that have a leaf.
    pub roster: RosterChange,
    /// The changes to stamps and participants.
    pub change: Change,
}

/// A stamp and the client that owns its leaf.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamped {
    /// The stamp applies only to a leaf of this client.
    pub client: ClientId,
    /// The stamp.
    pub stamp: Stamp,
}

/// Returns the clients whose leaves are all [unproven](Mark::Unproven), for example because they have blocked the inviter. A branch
/// cannot be refused, so such a leaf is in the tree until a member removes it, but nothing of the group may reach its owner.
pub fn refuted_clients<'a>(leaves: impl IntoIterator<Item = &'a Stamped>) -> BTreeSet<&'a ClientId> {
    let (refuted, others): (Vec<_>, Vec<_>) =
        leaves.into_iter().partition(|leaf| leaf.stamp.mark == Some(Mark::Unproven));
    let mut clients: BTreeSet<_> = refuted.into_iter().map(|leaf| &leaf.client).collect();
    for leaf in others {
        clients.remove(&leaf.client);
    }
    clients
}

/// Why a person is no longer a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Departure {
    /// The person left or declined the invitation.
    Left,
    /// The person was removed or banned.
    Removed,
    /// The person's last device was retired, and its leaf was removed before another device joined.
    Lost,
}

/// An entry's changes to stamps and participants. It is stored with the entry and contains what a void needs
/// to revert it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// False if the ratchet tree was not available. In that case the stamps of added or removed clients no
    /// longer apply.
    pub has_stamps: bool,
    /// Leaves that stay in the tree and become due.
    pub marked: BTreeMap<u32, Stamped>,
    /// Removed leaves, each with the stamp to restore if the commit is voided.
    pub removed: BTreeMap<u32, Option<Stamped>>,
    /// Added leaves.
    pub entered: BTreeMap<u32, Stamped>,
    /// People who are no longer participants. For a reported commit, see [`Change::withhold_invitations`].
    pub departed: BTreeMap<ClientId, Departure>,
    /// The bans that stay in effect if the commit is voided.
    pub banned: BTreeSet<ClientId>,
    /// True if the entry sets the roles, which clears the bans kept from voided commits.
    pub sets_roles: bool,
}

impl Change {
    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        *self == Change { has_stamps: self.has_stamps, ..Change::default() }
    }

    /// Returns only the changes to participants.
    #[must_use]
    pub fn without_stamps(self) -> Change {
        Change { departed: self.departed, ..Change::default() }
    }

    /// Returns those `recipients` of a reported commit's Welcome who must not get it.
    ///
    /// With stamps, a recipient needs a new leaf whose stamp is not [unproven](Mark::Unproven). Without stamps, the recipients who have blocked
    /// the author are listed as [lost](Departure::Lost). They may be participants already, so that departure is taken out of the change.
    pub fn withhold_invitations<'a>(
        &mut self,
        recipients: impl IntoIterator<Item = &'a ClientId>,
    ) -> BTreeSet<ClientId> {
        let accepted = self.entered.values().filter(|of| of.stamp.mark != Some(Mark::Unproven));
        let accepted: BTreeSet<&ClientId> = accepted.map(|of| &of.client).collect();
        let is_withheld = |to: &&ClientId| {
            (self.has_stamps && !accepted.contains(to)) || self.departed.contains_key(&to.person())
        };
        let withheld: BTreeSet<ClientId> = recipients.into_iter().filter(is_withheld).cloned().collect();
        if !self.has_stamps {
            let people: BTreeSet<ClientId> = withheld.iter().map(ClientId::person).collect();
            self.departed.retain(|person, why| *why != Departure::Lost || !people.contains(person));
        }
        withheld
    }

    /// The stamps to put or delete, in order.
    pub fn writes(&self) -> impl Iterator<Item = (u32, Option<&Stamped>)> {
        let removed = self.removed.keys().map(|index| (*index, None));
        let marked = self.marked.iter().map(|(index, stamped)| (*index, Some(stamped)));
        marked.chain(removed).chain(self.entered.iter().map(|(index, stamped)| (*index, Some(stamped))))
    }
}

/// The stamps of one tree, by leaf index.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamps(pub BTreeMap<u32, Stamped>);

impl Stamps {
    /// Returns the stamp of the leaf at `index`, if it belongs to this client.
    pub fn of(&self, index: u32, client: Option<&ClientId>) -> Option<Stamp> {
        self.0.get(&index).filter(|stamped| Some(&stamped.client) == client).map(|stamped| stamped.stamp)
    }

    /// Applies the change of an accepted entry.
    pub fn apply(&mut self, change: &Change) {
        change.writes().for_each(|(index, stamped)| self.put(index, stamped.cloned()));
    }

    /// Puts or deletes one stamp.
    pub fn put(&mut self, index: u32, stamped: Option<Stamped>) {
        match stamped {
            Some(stamped) => self.0.insert(index, stamped),
            None => self.0.remove(&index),
        };
    }

    /// Reverts the changes of voided commits and of the proposals after them, given in log order. Departures
    /// and removals are not undone: they apply to the restored leaves.
    pub fn void(&mut self, changes: &[Change]) {
        let mut departed: BTreeMap<ClientId, Mark> = BTreeMap::new();
        for change in changes.iter().rev() {
            let entered = change.entered.keys().filter_map(|index| self.0.remove(index));
            let passed_on: BTreeMap<ClientId, Mark> = entered
                .filter_map(|of| Some((of.client, of.stamp.mark?)))
                .filter(|(_, mark)| matches!(mark, Mark::Left | Mark::Removed))
                .collect();
            change.removed.iter().for_each(|(index, stamped)| self.put(*index, stamped.clone()));
            for index in change.removed.keys().chain(change.marked.keys()) {
                let Some(Stamped { client, stamp }) = self.0.get_mut(index) else { continue };
                if change.marked.contains_key(index) && stamp.mark == Some(Mark::Superseded) {
                    stamp.mark = None;
                }
                stamp.mark_as(passed_on.get(client).copied());
            }
            for (person, departure) in &change.departed {
                match departure {
                    Departure::Left => departed.insert(person.clone(), Mark::Left),
                    Departure::Removed => departed.insert(person.clone(), Mark::Removed),
                    Departure::Lost => None,
                };
            }
        }
        for Stamped { client, stamp } in self.0.values_mut() {
            stamp.mark_as(departed.get(&client.person()).copied());
        }
    }

    /// Applies a commit that lost on a branch that forks in `fork_epoch`. All leaves of the people it removed
    /// become due, including leaves added later. A person who was invited again since the fork is exempt.
    pub fn owe(&mut self, lost: &Change, fork_epoch: u64) {
        for Stamped { client, stamp } in self.0.values_mut() {
            if lost.departed.get(&client.person()) == Some(&Departure::Removed)
                && stamp.stay.epoch <= fork_epoch
            {
                stamp.mark_as(Some(Mark::Removed));
            }
        }
    }

    /// Handles a commit that lost on a branch, whose removals of the leaves at the indices `owed` must be
    /// repeated. If the commit removed only a device, that leaf keeps its owner a participant until it is
    /// removed. The device that replaced it on the branch can then be added again.
    pub fn keep_places(&mut self, lost: &Change, owed: &[u32]) {
        for index in owed {
            let removed = lost.removed.get(index).and_then(Option::as_ref);
            if let Some(of) = removed.filter(|of| !lost.departed.contains_key(&of.client.person())) {
                let unstamped =
                    || Stamped { client: of.client.clone(), stamp: Stamp { mark: None, ..of.stamp } };
                self.0.entry(*index).or_insert_with(unstamped).stamp.mark.get_or_insert(Mark::Superseded);
            } else if let Some(of) = self.0.get_mut(index)
                && of.stamp.mark == Some(Mark::Superseded)
                && lost.departed.contains_key(&of.client.person())
            {
                of.stamp.mark = Some(Mark::Removed);
            }
        }
    }

    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).int(self.0.len() as u64);
        self.0.iter().fold(writer, |writer, (index, of)| of.write(writer.int((*index).into()))).finish()
    }

    /// Decodes the output of [`Stamps::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("stamps", VERSION, bytes)?;
        let stamps = list(&mut reader, "stamps", bytes.len(), |reader| {
            Ok((small(reader, "index")?, Stamped::read(reader)?))
        })?;
        reader.finish("stamps")?;
        Ok(Stamps(stamps.into_iter().collect()))
    }
}

impl Stamped {
    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        self.write(Writer::new(VERSION)).finish()
    }

    /// Decodes the output of [`Stamped::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("stamp", VERSION, bytes)?;
        let stamped = Stamped::read(&mut reader)?;
        reader.finish("stamp").map(|()| stamped)
    }

    fn write(&self, writer: Writer) -> Writer {
        let Stamp { generation, stay, mark } = self.stamp;
        writer
            .bytes(self.client.as_bytes())
            .int(generation.map_or(0, |generation| generation.saturating_add(1)))
            .int(stay.epoch)
            .int(stay.order.into())
            .byte(mark.map_or(0, |mark| mark as u8))
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (client, generation) = (read_id(reader)?, reader.int("generation")?.checked_sub(1));
        let stay = Stay { epoch: reader.int("stay.epoch")?, order: small(reader, "stay.order")? };
        let mark = Mark::from_index(reader.int_to("mark", Mark::Unproven as u64, "a known mark")? as u32);
        Ok(Stamped { client, stamp: Stamp { generation, stay, mark } })
    }
}

fn small(reader: &mut Reader<'_>, field: &'static str) -> Result<u32, DecodeError> {
    reader.int_to(field, u32::MAX.into(), "a 32-bit number").map(|number| number as u32)
}

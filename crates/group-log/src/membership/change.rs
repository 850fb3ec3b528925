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
    /// Which clients have a leaf.
    pub roster: RosterChange,
    /// Stamps and participants.
    pub change: Change,
}

/// A stamp, and whose leaf it is on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamped {
    /// A stamp counts only for a leaf of this client.
    pub client: ClientId,
    /// The stamp.
    pub stamp: Stamp,
}

/// Why a person is no participant any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Departure {
    /// It has left, or declined.
    Left,
    /// It was removed or banned.
    Removed,
    /// Its last device was retired, and that leaf was removed before another device joined.
    Lost,
}

/// What an entry changes about stamps and participants. It is stored with the entry, and has what a void needs to take it back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// False if the tree was not seen. Then the stamps of clients that come or go no longer count.
    pub has_stamps: bool,
    /// Leaves that stay in the tree and become due.
    pub marked: BTreeMap<u32, Stamped>,
    /// Leaves that are removed, each with the stamp that it comes back with if the commit is voided.
    pub removed: BTreeMap<u32, Option<Stamped>>,
    /// Leaves that enter.
    pub entered: BTreeMap<u32, Stamped>,
    /// People who are no participants any more.
    pub departed: BTreeMap<ClientId, Departure>,
    /// The bans that hold if the commit is voided.
    pub banned: BTreeSet<ClientId>,
    /// The roles are set, which ends the bans that were held.
    pub sets_roles: bool,
}

impl Change {
    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        *self == Change { has_stamps: self.has_stamps, ..Change::default() }
    }

    /// Only what concerns participants.
    #[must_use]
    pub fn without_stamps(self) -> Change {
        Change { departed: self.departed, ..Change::default() }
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
    /// The stamp of the leaf at `index`, if that is this client's.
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

    /// Takes back the changes of voided commits and of the proposals after them, which are given in the order of the log. Leaving and
    /// removing are not undone: they pass to the leaves that come back.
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

    /// A commit on a branch that departs in `fork_epoch` has lost. Everybody whom it removed is due with all leaves, also those that came
    /// later. A person who was invited anew since the fork is spared.
    pub fn owe(&mut self, lost: &Change, fork_epoch: u64) {
        for Stamped { client, stamp } in self.0.values_mut() {
            if lost.departed.get(&client.person()) == Some(&Departure::Removed)
                && stamp.stay.epoch <= fork_epoch
            {
                stamp.mark_as(Some(Mark::Removed));
            }
        }
    }

    /// A commit on a branch has lost, and the leaves at the indices `owed` are owed a removal. Where it has removed only a device, that
    /// leaf keeps its person's place until it goes, so that the device which replaced it on the branch can be added again.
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

    /// For storage.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).int(self.0.len() as u64);
        self.0.iter().fold(writer, |writer, (index, of)| of.write(writer.int((*index).into()))).finish()
    }

    /// Reads [`Stamps::encode`].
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
    /// For storage.
    pub fn encode(&self) -> Vec<u8> {
        self.write(Writer::new(VERSION)).finish()
    }

    /// Reads [`Stamped::encode`].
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

//! The items of a timeline that are no messages: who joined, left or was removed, and new names.

use std::collections::BTreeSet;

use group_log::person::person_of;

use crate::model::Roster;

/// The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    Joined = 0,
    Left = 1,
    Removed = 2,
    Renamed = 3,
}

impl ChangeKind {
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        [ChangeKind::Joined, ChangeKind::Left, ChangeKind::Removed, ChangeKind::Renamed]
            .get(usize::from(number))
            .copied()
    }
}

/// A change that is about to be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) kind: ChangeKind,
    /// The person, or the new name.
    pub(crate) subject: Vec<u8>,
    /// The client that made it, or empty.
    pub(crate) by: Vec<u8>,
}

/// The people who have their first device in `after`, or have lost their last one. `leaving` are the devices that had asked to be removed.
pub(crate) fn changes_of_people(
    before: &Roster,
    after: &Roster,
    leaving: &[Vec<u8>],
    by: &[u8],
) -> Vec<Change> {
    let [old, new] =
        [before, after].map(|roster| BTreeSet::from_iter(roster.keys().map(|key| person_of(&key.member))));
    let change = |kind, person: &[u8], by: &[u8]| Change { kind, subject: person.into(), by: by.into() };
    let gone =
        old.difference(&new).map(|person| match leaving.iter().find(|device| person_of(device) == *person) {
            Some(device) => change(ChangeKind::Left, person, device),
            None => change(ChangeKind::Removed, person, by),
        });
    gone.chain(new.difference(&old).map(|person| change(ChangeKind::Joined, person, by))).collect()
}

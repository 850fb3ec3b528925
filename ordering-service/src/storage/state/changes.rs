//! Rows that were put or deleted, and are not in the database yet. They lie in one buffer: a row costs no allocation, and no search in a tree.

use std::{hash::BuildHasher, ops::Range};

use foldhash::fast::RandomState;
use hashbrown::{HashTable, hash_table::Entry};

/// A key, and its value unless the row is deleted.
pub(crate) type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// The newest change of each of some rows.
#[derive(Default)]
pub(crate) struct Changes {
    /// Keys and values, also those that were replaced since.
    bytes: Vec<u8>,
    /// Each key once, in the order of their first changes.
    rows: Vec<Row>,
    /// Places in `rows`, by key.
    places: HashTable<usize>,
    hasher: RandomState,
}

struct Row {
    key: Range<usize>,
    value: Option<Range<usize>>,
}

impl Changes {
    /// With room for so many rows of so many bytes each.
    pub(crate) fn with_capacity(rows: usize, each: usize) -> Self {
        let (bytes, places) = (Vec::with_capacity(rows * each), HashTable::with_capacity(rows));
        Changes { bytes, rows: Vec::with_capacity(rows), places, hasher: RandomState::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Of all keys and values that were written.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The change of a row, if there is one.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Change<'_>> {
        let is_it = |place: &usize| &self.bytes[self.rows[*place].key.clone()] == key;
        self.places.find(self.hasher.hash_one(key), is_it).map(|place| self.change(&self.rows[*place]))
    }

    /// Puts a row. Both functions append to the buffer that they are given.
    pub(crate) fn put(&mut self, key: impl FnOnce(&mut Vec<u8>), value: impl FnOnce(&mut Vec<u8>)) {
        let (key, value) = (self.append(key), self.append(value));
        self.note(Row { key, value: Some(value) });
    }

    /// Deletes the row whose key is appended.
    pub(crate) fn delete(&mut self, key: impl FnOnce(&mut Vec<u8>)) {
        let key = self.append(key);
        self.note(Row { key, value: None });
    }

    /// Takes in changes that were made after these.
    pub(crate) fn extend(&mut self, newer: &Changes) {
        let offset = self.bytes.len();
        self.bytes.extend_from_slice(&newer.bytes);
        let moved = |range: &Range<usize>| range.start + offset..range.end + offset;
        for Row { key, value } in &newer.rows {
            self.note(Row { key: moved(key), value: value.as_ref().map(moved) });
        }
    }

    /// All keys but the `skipped` that were changed first.
    pub(crate) fn keys_after(&self, skipped: usize) -> impl Iterator<Item = &[u8]> {
        self.rows[skipped..].iter().map(|row| self.change(row).0)
    }

    /// All changes, in the order of their keys.
    pub(crate) fn sorted(&self) -> Vec<Change<'_>> {
        let mut changes: Vec<_> = self.rows.iter().map(|row| self.change(row)).collect();
        changes.sort_unstable_by_key(|(key, _)| *key);
        changes
    }

    /// Forgets all changes, and keeps room for at most so many bytes of new ones.
    pub(crate) fn clear(&mut self, kept: usize) {
        if self.bytes.capacity() > kept {
            *self = Changes::default();
        }
        self.bytes.clear();
        self.rows.clear();
        self.places.clear();
    }

    fn change(&self, row: &Row) -> Change<'_> {
        (&self.bytes[row.key.clone()], row.value.clone().map(|value| &self.bytes[value]))
    }

    fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.bytes.len();
        write(&mut self.bytes);
        start..self.bytes.len()
    }

    fn note(&mut self, row: Row) {
        let Changes { bytes, rows, places, hasher } = self;
        let (key, key_at) = (&bytes[row.key.clone()], |place: &usize| &bytes[rows[*place].key.clone()]);
        match places.entry(hasher.hash_one(key), |at| key_at(at) == key, |at| hasher.hash_one(key_at(at))) {
            Entry::Occupied(place) => rows[*place.get()] = row,
            Entry::Vacant(place) => {
                place.insert(rows.len());
                rows.push(row);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{collection::vec, option, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn the_newest_change_of_each_row_counts_however_they_are_batched(
            batches in vec(vec((vec(0..3_u8, 0..4), option::of(vec(any::<u8>(), 0..5))), 0..30), 0..6)
        ) {
            let (mut all, mut expected) = (Changes::default(), BTreeMap::new());
            for batch in &batches {
                let mut changes = Changes::default();
                for (key, value) in batch {
                    match value {
                        Some(value) => changes.put(|out| out.extend(key), |out| out.extend(value)),
                        None => changes.delete(|out| out.extend(key)),
                    }
                    expected.insert(key.as_slice(), value.as_deref());
                }
                all.extend(&changes);
            }
            let expected: Vec<Change<'_>> = expected.into_iter().collect();
            prop_assert_eq!(all.sorted(), expected.clone());
            prop_assert_eq!(all.keys_after(0).count(), expected.len());
            for change in expected {
                prop_assert_eq!(all.get(change.0), Some(change));
            }
            prop_assert_eq!(all.get(&[9]), None);
        }
    }
}

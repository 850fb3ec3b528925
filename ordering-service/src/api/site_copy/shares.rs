//! Divides limited room among those who compete for it.

use std::collections::BTreeMap;

use bytes::Bytes;

/// Selects items in turns: each sponsor's first item, then each one's second, and so on. So a sponsor with many items displaces only
/// its own, and those of sponsors that have as many.
pub(super) struct Shares<T> {
    room: usize,
    /// The earliest turn in which each item was offered.
    items: BTreeMap<T, usize>,
    turns: BTreeMap<Bytes, usize>,
}

impl<T: Ord> Shares<T> {
    /// Selects at most `room` items, and holds at most twice as many.
    pub(super) fn new(room: usize) -> Self {
        Self { room, items: BTreeMap::new(), turns: BTreeMap::new() }
    }

    /// An item that already has an earlier turn costs the sponsor nothing.
    pub(super) fn offer(&mut self, sponsor: &Bytes, item: T) {
        let turn = self.turns.entry(sponsor.clone()).or_default();
        if *turn < self.room && self.items.get(&item).is_none_or(|known| known > turn) {
            self.items.insert(item, *turn);
            *turn += 1;
        }
        if self.items.len() >= 2 * self.room {
            self.items = self.take_selected().into_iter().collect();
        }
    }

    /// Whether the sponsor's items would fill the room by themselves.
    pub(super) fn is_exhausted(&self, sponsor: &Bytes) -> bool {
        self.turns.get(sponsor).is_some_and(|turn| *turn >= self.room)
    }

    /// The selected items, in the order of their turns.
    pub(super) fn select(mut self) -> Vec<T> {
        self.take_selected().into_iter().map(|(item, _)| item).collect()
    }

    fn take_selected(&mut self) -> Vec<(T, usize)> {
        let mut items = Vec::from_iter(std::mem::take(&mut self.items));
        items.sort_by_key(|(_, turn)| *turn);
        items.truncate(self.room);
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sponsor_with_many_items_displaces_only_its_own() {
        let [ann, eve, mal] = ["ann", "eve", "mal"].map(Bytes::from);
        let mut shares = Shares::new(10);
        // Eve comes first, has the items that sort first, and names one of Ann's in her last turn.
        (0..9).chain([900]).chain(9..100).for_each(|item| shares.offer(&eve, item));
        [900, 901, 902].into_iter().for_each(|item| shares.offer(&ann, item));
        (100..200).for_each(|item| shares.offer(&mal, item));
        assert!(shares.items.len() < 20 && shares.is_exhausted(&eve) && !shares.is_exhausted(&ann));
        assert_eq!(shares.select(), [0, 100, 900, 1, 101, 901, 2, 102, 902, 3]);
    }
}

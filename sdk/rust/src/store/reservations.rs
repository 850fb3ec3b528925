//! Positions in the history that commits have reserved for the messages which they [list](crate::model::predecessors).

use group_log::GroupId;
use rusqlite::{Connection, OptionalExtension, params};

use super::Rank;
use crate::{
    limits::MAX_RESERVATIONS,
    model::{StoreError, predecessors::ShortId},
};

/// Reserves positions before the log entry with this number, and forgets the oldest beyond the bound. A message keeps its first one.
pub(crate) fn reserve(
    db: &Connection,
    group: &GroupId,
    number: u64,
    ids: &[ShortId],
) -> Result<(), StoreError> {
    if ids.is_empty() {
        return Ok(());
    }
    let (mut insert, mut index) =
        (db.prepare_cached("INSERT OR IGNORE INTO reservations VALUES (?1, ?2, ?3)")?, 0);
    for id in ids {
        index += insert.execute(params![group.as_bytes(), id, Rank::before(number, index).0])?;
    }
    let mut trim = db.prepare_cached(
        "DELETE FROM reservations WHERE group_id = ?1 AND (position, id) <=
         (SELECT position, id FROM reservations WHERE group_id = ?1 ORDER BY position DESC, id DESC LIMIT 1 OFFSET ?2)",
    )?;
    trim.execute(params![group.as_bytes(), MAX_RESERVATIONS])?;
    Ok(())
}

pub(crate) fn find(db: &Connection, group: &GroupId, id: &ShortId) -> Result<Option<Rank>, StoreError> {
    let mut query = db.prepare_cached("SELECT position FROM reservations WHERE group_id = ?1 AND id = ?2")?;
    Ok(query.query_row(params![group.as_bytes(), id], |row| row.get(0)).optional()?.map(Rank))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;

    #[test]
    fn reservations_lie_between_two_entries_in_their_order_and_the_newest_are_kept() {
        let (store, group) = (Store::in_memory().unwrap(), GroupId::new("group").unwrap());
        let rank = |number: u32| find(store.db(), &group, &u64::from(number).to_le_bytes()).unwrap();
        let ids = Vec::from_iter((0..u64::from(MAX_RESERVATIONS)).map(u64::to_le_bytes));
        reserve(store.db(), &group, 7, &ids).unwrap();
        let ranks = Vec::from_iter((0..MAX_RESERVATIONS).map(|number| rank(number).unwrap()));
        assert!(ranks.is_sorted() && ranks[..1000].is_sorted_by(|a, b| a < b));
        assert!(Rank::at(6, group_log::limits::MAX_MARK_IDS - 1) < ranks[0]);
        assert!(ranks.iter().all(|rank| *rank < Rank::at(7, 0) && !rank.is_estimate()));

        reserve(store.db(), &group, 9, &[ids[1], u64::from(MAX_RESERVATIONS).to_le_bytes()]).unwrap();
        assert_eq!([0, 1, MAX_RESERVATIONS].map(rank), [None, Some(ranks[1]), Some(Rank::before(9, 0))]);
    }
}

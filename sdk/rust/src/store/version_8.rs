//! The migration to version 8: ids and positions for the messages that an older version has stored.

use std::collections::HashMap;

use group_log::EntryId;
use rusqlite::{Connection, params};

use super::{
    Rank,
    migration::{MOVED, Moved},
};
use crate::model::{MessageId, StoreError};

/// Does to some messages what the scripts up to version 8 do, and gives them ids as far as their entries are known. Undecided messages need
/// those to be settled.
pub(super) fn upgrade_messages(db: &Connection, from: i32, moved: Moved<'_>) -> Result<(), StoreError> {
    if from < 3 {
        db.prepare_cached(&format!(
            "UPDATE groups SET record = CAST(json_set(CAST(record AS TEXT), '$.sent_up_to', own.seq) AS BLOB)
             FROM (SELECT max(seq) AS seq FROM messages WHERE {MOVED} AND item IS NOT NULL) AS own
             WHERE groups.group_id = ?1 AND own.seq IS NOT NULL"
        ))?
        .execute(moved)?;
    }
    db.prepare_cached(&format!(
        "UPDATE messages SET position = iif(place = 1, {}, 0), first_entry = iif(item IS NULL, NULL, entry_id)
         WHERE {MOVED} AND (place = 1 OR entry_id IS NOT NULL)",
        Rank::UNDECIDED.0
    ))?
    .execute(moved)?;
    let mut query = db.prepare_cached(&format!(
        "SELECT seq, sender, entry_id FROM messages WHERE {MOVED} AND length(entry_id) = 32"
    ))?;
    let ids = query.query_map(moved, |row| {
        Ok((row.get::<_, i64>(0)?, MessageId::new(&row.get::<_, Vec<u8>>(1)?, &EntryId(row.get(2)?))))
    })?;
    let mut update =
        db.prepare_cached("UPDATE messages SET message_id = ?3 WHERE group_id = ?1 AND seq = ?2")?;
    for (seq, id) in ids.collect::<Result<Vec<_>, _>>()? {
        update.execute(params![moved.0, seq, id.0])?;
    }
    Ok(())
}

/// The numbers of their messages tell in which order a group's undecided entries arrived. The script has run without those.
pub(super) fn order_undecided_entries(db: &Connection, group: &[u8]) -> Result<(), StoreError> {
    let mut query = db.prepare_cached(
        "SELECT entry_id, seq FROM messages INDEXED BY messages_by_position WHERE group_id = ?1 AND position = ?2 AND entry_id IS NOT NULL",
    )?;
    let numbers: HashMap<Vec<u8>, i64> = query
        .query_map(params![group, Rank::UNDECIDED.0], |row| <(Vec<u8>, i64)>::try_from(row))?
        .collect::<Result<_, _>>()?;
    let mut query = db.prepare_cached(
        "SELECT epoch, NOT is_commit, id FROM branch_entries WHERE group_id = ?1 AND seq IS NULL AND arrival IS NOT NULL",
    )?;
    let entries = query.query_map([group], |row| {
        let (epoch, is_message, id) = <(i64, bool, Vec<u8>)>::try_from(row)?;
        Ok((epoch, is_message, numbers.get(&id).copied(), id))
    })?;
    let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
    entries.sort();
    let mut update =
        db.prepare_cached("UPDATE branch_entries SET arrival = ?3 WHERE group_id = ?1 AND id = ?2")?;
    for (arrival, (.., id)) in (1_i64..).zip(entries) {
        update.execute(params![group, id, arrival])?;
    }
    Ok(())
}

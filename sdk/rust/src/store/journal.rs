//! An in-memory journal of the messages that have changed, so that a view need not load all of its items again.
//!
//! Triggers write it, so no statement can bypass it. It exists only after the first call of [`position`].

use std::collections::BTreeSet;

use rusqlite::{Connection, params};

use super::timeline::clamp;
use crate::model::{AnyGroupId, MessageId, StoreError};

/// A reader that is further behind loads its view again.
const MAX_ROWS: usize = 4096;

/// A row without ids stands for any change in its group.
fn create(db: &Connection) -> Result<(), StoreError> {
    // Only a thread of 32 bytes names a message, and others can be long.
    let ids = |row: &str| {
        format!(
            "SELECT NULL, {row}.group_id, {row}.item_id, {row}.message_id, {row}.target, substr({row}.thread, 1, 33)"
        )
    };
    let any = |row: &str| format!("(group_id) VALUES ({row}.group_id)");
    let mut triggers = vec![
        ("INSERT", "messages", ids("new")),
        ("UPDATE", "messages", format!("{} UNION {}", ids("old"), ids("new"))),
        ("DELETE", "messages", any("old")),
    ];
    for table in ["changes", "admins"] {
        triggers.extend([
            ("INSERT", table, any("new")),
            ("UPDATE", table, any("new")),
            ("DELETE", table, any("old")),
        ]);
    }
    let transaction = db.unchecked_transaction()?;
    // The first number is random, so that a position from another process is not found here.
    transaction.execute_batch(&format!(
        "CREATE TEMP TABLE journal (number INTEGER PRIMARY KEY, group_id, item_id, message_id, target, thread);
         INSERT INTO journal (number) VALUES (abs(random() / 2));
         CREATE TEMP TRIGGER trim_journal AFTER INSERT ON journal BEGIN
             DELETE FROM journal WHERE number <= new.number - {MAX_ROWS};
         END;"
    ))?;
    for (event, table, rows) in triggers {
        transaction.execute_batch(&format!(
            "CREATE TEMP TRIGGER journal_{event}_{table} AFTER {event} ON main.{table} BEGIN INSERT INTO journal {rows}; END"
        ))?;
    }
    Ok(transaction.commit()?)
}

pub(crate) fn exists(db: &Connection) -> Result<bool, StoreError> {
    Ok(db.prepare_cached("SELECT 1 FROM sqlite_temp_master WHERE name = 'journal'")?.exists([])?)
}

/// Adds a change that no trigger sees.
pub(crate) fn note(db: &Connection, group: &AnyGroupId, id: Option<MessageId>) -> Result<(), StoreError> {
    let mut insert = db.prepare_cached("INSERT INTO journal (group_id, item_id) VALUES (?1, ?2)")?;
    insert.execute(params![group.key(), id.map(|id| id.0)])?;
    Ok(())
}

/// The end of the journal. Must not be called inside a transaction.
pub(crate) fn position(db: &Connection) -> Result<i64, StoreError> {
    if !exists(db)? {
        create(db)?;
    }
    Ok(db.prepare_cached("SELECT max(number) FROM journal")?.query_row([], |row| row.get(0))?)
}

/// The ids of the messages that were written after `position`, and of their targets and threads. `None` if
/// anything may have changed.
pub(crate) fn since(
    db: &Connection,
    group: &AnyGroupId,
    position: i64,
) -> Result<Option<BTreeSet<MessageId>>, StoreError> {
    if !db.prepare_cached("SELECT 1 FROM journal WHERE number = ?1")?.exists([position])? {
        return Ok(None);
    }
    let mut query = db.prepare_cached(
        "SELECT item_id, message_id, target, thread FROM journal WHERE number > ?1 AND group_id = ?2",
    )?;
    let (mut rows, mut all) = (query.query(params![position, group.key()])?, BTreeSet::new());
    while let Some(row) = rows.next()? {
        let ids: Vec<_> = (0..4).filter_map(|column| row.get(column).ok()).map(MessageId).collect();
        if ids.is_empty() {
            return Ok(None);
        }
        all.extend(ids);
    }
    Ok(Some(all))
}

/// Whether a message has expired after `from_ms` and is not erased yet. Timelines hide it without any write.
pub(crate) fn has_expired(
    db: &Connection,
    group: &AnyGroupId,
    from_ms: u64,
    now_ms: u64,
) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT 1 FROM messages INDEXED BY expiring_messages WHERE expires_ms > ?2 AND expires_ms <= ?3 AND group_id = ?1",
    )?;
    Ok(query.exists(params![group.key(), clamp(from_ms), clamp(now_ms)])?)
}

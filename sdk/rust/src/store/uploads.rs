//! The encrypted files of queued posts. Every post in the outbox that names such a file is linked to it, and triggers delete the file with the
//! last of those posts, however that leaves the outbox.

use rusqlite::{Connection, params};

use super::{OutboxItem, timeline::now_ms, uint::signed};
use crate::model::{AnyGroupId, StoreError};

/// SQLite holds a whole row in memory.
const CHUNK_BYTES: usize = 256 * 1024;

pub(crate) struct Upload {
    pub(crate) hash: String,
    /// 0 if only the gateway has the bytes.
    pub(crate) size: u32,
    /// When it was uploaded.
    pub(crate) done_ms: Option<i64>,
}

pub(crate) fn add(db: &Connection, hash: &str, ciphertext: &[u8]) -> Result<(), StoreError> {
    db.execute("INSERT INTO uploads (hash, size) VALUES (?1, ?2)", params![hash, ciphertext.len() as i64])?;
    for (number, chunk) in (0_u32..).zip(ciphertext.chunks(CHUNK_BYTES)) {
        db.execute("INSERT INTO upload_chunks VALUES (?1, ?2, ?3)", params![hash, number, chunk])?;
    }
    Ok(())
}

/// Makes a post wait until the gateway has confirmed a file, also if this device no longer has that.
pub(crate) fn expect(db: &Connection, hash: &str) -> Result<(), StoreError> {
    db.execute(
        "INSERT OR IGNORE INTO uploads (hash, size, done_ms) VALUES (?1, 0, ?2)",
        params![hash, now_ms().max(1)],
    )?;
    Ok(())
}

/// Deletes the files of posts that never entered the outbox, and returns the bytes that still wait.
pub(crate) fn tidy(db: &Connection) -> Result<usize, StoreError> {
    db.execute("DELETE FROM uploads WHERE hash NOT IN (SELECT hash FROM upload_items)", [])?;
    Ok(db.query_row("SELECT coalesce(sum(size), 0) FROM uploads", [], |row| row.get::<_, u32>(0))? as usize)
}

pub(super) fn link(db: &Connection, group: &AnyGroupId, item: &OutboxItem) -> Result<(), StoreError> {
    if !item.message.is_empty()
        || item.is_resend()
        || !db.prepare_cached("SELECT 1 FROM uploads")?.exists([])?
        || item.decoded().is_some_and(|content| content.replaces.is_some())
    {
        return Ok(());
    }
    for file in item.files() {
        db.execute(
            "INSERT OR IGNORE INTO upload_items SELECT ?1, ?2, hash FROM uploads WHERE hash = ?3",
            params![group.key(), signed(item.id)?, hex::encode(file.hash)],
        )?;
    }
    Ok(())
}

/// Cancels the uploads of an item that stays in the outbox.
pub(crate) fn unlink(db: &Connection, group: &AnyGroupId, item: u64) -> Result<(), StoreError> {
    db.execute(
        "DELETE FROM upload_items WHERE group_id = ?1 AND id = ?2",
        params![group.key(), signed(item)?],
    )?;
    Ok(())
}

/// The files of an item that is in the outbox and has not failed.
pub(crate) fn of_item(db: &Connection, group: &AnyGroupId, item: u64) -> Result<Vec<Upload>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT hash, size, nullif(done_ms, 0)
         FROM upload_items CROSS JOIN uploads USING (hash) CROSS JOIN outbox USING (group_id, id)
         WHERE group_id = ?1 AND id = ?2 AND failure IS NULL",
    )?;
    let rows = query.query_map(params![group.key(), signed(item)?], |row| {
        Ok(Upload { hash: row.get(0)?, size: row.get(1)?, done_ms: row.get(2)? })
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// `None` unless a queued or failed message has the file.
pub(crate) fn read(db: &Connection, hash: &str) -> Result<Option<Vec<u8>>, StoreError> {
    let mut query = db.prepare_cached("SELECT data FROM upload_chunks WHERE hash = ?1 ORDER BY number")?;
    let mut all = None;
    for chunk in query.query_map([hash], |row| row.get::<_, Vec<u8>>(0))? {
        all.get_or_insert_with(Vec::new).extend_from_slice(&chunk?);
    }
    Ok(all)
}

pub(crate) fn set_done(db: &Connection, hash: &str, is_done: bool) -> Result<(), StoreError> {
    let done_ms = if is_done { now_ms().max(1) } else { 0 };
    db.execute("UPDATE uploads SET done_ms = ?2 WHERE hash = ?1", params![hash, done_ms])?;
    Ok(())
}

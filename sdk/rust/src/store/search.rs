//! The full-text index, in SQLite's FTS5.
//!
//! Messages are added later and in batches, which keeps receiving cheap. Triggers remove a message from the index in the transaction that
//! erases it. A row's id begins with the time of its message, so the newest hits are found without sorting.

use rusqlite::{Connection, params};

use super::{
    effects,
    rows::{self, Rows},
    timeline::clamp,
    unread,
};
use crate::{
    limits::{INDEX_BATCH, MAX_INDEXED_BYTES},
    model::{
        AnyGroupId, StoreError,
        timeline::{Kind, Message, words},
    },
};

const UNINDEXED: &str = "INDEXED BY unindexed_messages WHERE search_id IS NULL AND erased = 0 AND (kind = 3 OR (kind <= 1 AND NOT is_quiet))";
/// The bits of a row's id that tell the messages of one millisecond apart.
const TIE_BITS: u32 = 20;
/// A batch ends after so many bytes of terms.
const BATCH_BYTES: usize = 256 * 1024;

/// Decomposing makes Korean three times as long, and a few symbols eleven times.
const MAX_EXPANSION: usize = 3;
/// The column `search_id` of a message that has come with an unanswered invitation. A stranger must not fill the index.
const WAITING: i64 = -1;

fn has_to_wait(db: &Connection, message: &Message) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT 1 FROM conversations, identity WHERE group_id = ?1 AND is_invitation AND asks AND stay_seq < ?2",
    )?;
    Ok(query.exists(params![message.group.key(), message.order.1])?)
}

/// Lets the messages of an invitation into the index, because it is accepted.
pub(super) fn admit(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages SET search_id = NULL
         WHERE group_id = ?1 AND seq > (SELECT stay_seq FROM conversations WHERE group_id = ?1) AND search_id = ?2",
    )?;
    update.execute(params![group.key(), WAITING])?;
    Ok(())
}

/// The term by which a search is limited to a group.
fn room(group: &AnyGroupId) -> String {
    format!("{:x}", unread::key_of(group, None))
}

pub(crate) fn is_complete(db: &Connection) -> Result<bool, StoreError> {
    Ok(!db.prepare_cached(&format!("SELECT 1 FROM messages {UNINDEXED}"))?.exists([])?)
}

/// Adds a batch of messages to the index, those with high numbers first.
pub(crate) fn index_batch(db: &Connection) -> Result<(), StoreError> {
    let mut last = db.prepare_cached("SELECT max(id) FROM search_content WHERE id BETWEEN ?1 AND ?2")?;
    let mut batch = Vec::new();
    let mut bytes = 0;
    for message in rows::select(db, &format!("{UNINDEXED} ORDER BY seq DESC LIMIT ?1"), [INDEX_BATCH])? {
        let rows = Rows::of(db, &message.group)?;
        if rows.groups.is_empty() {
            effects::update(db, &message, "search_id = ?3", 0)?;
            continue;
        }
        // An edit is found at the time of the message that it edits.
        let target = message.header.target_id().map(|id| rows.find(&id)).transpose()?.flatten();
        if has_to_wait(db, &message)? && target.as_ref().map_or(Ok(true), |target| has_to_wait(db, target))? {
            effects::update(db, &message, "search_id = ?3", WAITING)?;
            continue;
        }
        let time_ms = target.map_or(message.time_ms, |target| target.time_ms);
        let text = searchable(&rows.with_body(message.clone())?);
        let mut terms = words::terms(&text);
        terms.truncate(terms.floor_char_boundary(MAX_EXPANSION * text.len().max(64)));
        bytes += terms.len().max(message.size / 16);
        batch.push((clamp(time_ms).clamp(1, (i64::MAX >> TIE_BITS) - 1) << TIE_BITS, message, terms));
        if bytes > BATCH_BYTES {
            break;
        }
    }
    // FTS5 writes a segment whenever ids do not rise, and whenever another statement runs in between.
    batch.sort_by_key(|(first_id, message, _)| (*first_id, message.order));
    let mut ids: Vec<i64> = Vec::new();
    for (first_id, ..) in &batch {
        let stored: Option<i64> =
            last.query_row([*first_id, first_id + (1 << TIE_BITS) - 1], |row| row.get(0))?;
        ids.push(stored.max(ids.last().copied()).map_or(*first_id, |used| (used + 1).max(*first_id)));
    }
    let mut insert = db.prepare_cached(
        "INSERT INTO search (rowid, terms, room, group_id, seq) VALUES (?1, ?2, ?3, ?4, ?5)",
    )?;
    for (id, (_, message, terms)) in ids.iter().zip(&batch).filter(|(_, (.., terms))| !terms.is_empty()) {
        insert.execute(params![id, terms, room(&message.group), message.group.key(), message.order.1])?;
    }
    let mut indexed = ids.iter().zip(&batch);
    indexed.try_for_each(|(id, (_, message, terms))| {
        effects::update(db, message, "search_id = ?3", if terms.is_empty() { 0 } else { *id })
    })
}

/// The text and the file names. Bytes that are no UTF-8 have no text.
fn searchable(message: &Message) -> String {
    if message.header.kind == Kind::Plain && str::from_utf8(&message.body).is_err() {
        return String::new();
    }
    let shown = message.shown();
    let names = shown.files.into_iter().map(|file| file.filename);
    let mut text = Vec::from_iter(names.chain(shown.texts)).join("\n");
    text.truncate(text.floor_char_boundary(MAX_INDEXED_BYTES));
    text
}

/// Up to `limit` indexed messages that match an [expression](words::expression), newest first and below the row id `before`. Each comes with
/// its row id. They may be edits, or not be shown at all.
pub(crate) fn matches(
    db: &Connection,
    expression: &str,
    groups: Option<&[AnyGroupId]>,
    before: i64,
    limit: usize,
) -> Result<Vec<(i64, AnyGroupId, i64)>, StoreError> {
    let rooms =
        groups.map(|groups| format!(" AND room: ({})", Vec::from_iter(groups.iter().map(room)).join(" OR ")));
    let mut query = db.prepare_cached("SELECT rowid, group_id, seq FROM search WHERE search MATCH ?1 AND rowid < ?2 ORDER BY rowid DESC LIMIT ?3")?;
    let values =
        params![format!("terms: ({expression}){}", rooms.unwrap_or_default()), before, clamp(limit as u64)];
    Ok(query
        .query_map(values, |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?
        .collect::<Result<_, _>>()?)
}

//! The timeline's side of a DiMLS group. A session keeps its own copy of each received message, which has to be erased with it.

use group_log::{dimls::DgroupId, flags::Flags, person::person_of};
use rusqlite::{Connection, params};
use serde::Deserialize;

use super::{
    Rank,
    budget::Budget,
    changes, rows,
    timeline::{self, NewRow},
    uint::Uint,
};
use crate::model::{
    AnyGroupId, MessageId, Place, StoreError, hexed,
    timeline::{Change, ChangeKind},
};

/// The part of a session's records that has its received messages.
pub(crate) const MESSAGES: u32 = 3;

/// A message in a member's stream.
pub(crate) struct StreamMessage<'a> {
    /// The number of the session's own copy, or 0.
    pub(crate) number: u64,
    pub(crate) sender: &'a [u8],
    pub(crate) seq: u64,
    pub(crate) epoch: u64,
    pub(crate) body: &'a [u8],
    pub(crate) flags: Flags,
    /// Of an own message: the number that it had in the outbox.
    pub(crate) item: Option<u64>,
}

pub(crate) fn add_to_timeline(
    db: &Connection,
    dgroup: &DgroupId,
    message: &StreamMessage<'_>,
) -> Result<(), StoreError> {
    let (group, sender) = (AnyGroupId::Dimls(*dgroup), message.sender);
    let (id, number) =
        (MessageId::of_number(b"dimls", sender, message.seq), rows::highest_number(db, &group)? + 1);
    let row = NewRow {
        epoch: timeline::clamp(message.epoch),
        is_quiet: message.flags.has(Flags::QUIET),
        message_id: Some(id),
        place: Place::Canonical { seq: message.number },
        stream_seq: Some(timeline::clamp(message.seq)),
        item: message.item.map(timeline::clamp),
        ..NewRow::at(
            timeline::header(&group, sender, message.body, message.flags, id),
            number,
            sender,
            message.body,
        )
    };
    timeline::insert(db, &group, &row).map(drop)
}

/// Adds the item for a removed device, behind the messages that have arrived so far. A person's devices are removed one after the other, and
/// make one item.
pub(crate) fn add_removal(
    db: &Connection,
    dgroup: &DgroupId,
    member: &[u8],
    by: &[u8],
) -> Result<(), StoreError> {
    let group = AnyGroupId::Dimls(*dgroup);
    let (position, person) = (rows::highest_number(db, &group)?, person_of(member));
    let is_known = "SELECT 1 FROM changes WHERE group_id = ?1 AND position = ?2 AND subject = ?3";
    if db.prepare_cached(is_known)?.exists(params![group.key(), position, person])? {
        return Ok(());
    }
    let change = Change { kind: ChangeKind::Removed, subject: person.into(), by: by.into() };
    changes::write(db, &group, Rank(position), timeline::now_ms(), &[change])
}

/// The received posts and plain messages behind the one that has the number `after` in the session, each with that number and its local one.
pub(crate) fn received(
    db: &Connection,
    group: &AnyGroupId,
    after: u64,
    limit: usize,
) -> Result<Vec<(u64, u64)>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT log_seq, seq FROM messages INDEXED BY undated_messages
         WHERE group_id = ?1 AND accepted_ms IS NULL AND log_seq > ?2 AND kind <= 1 AND erased IN (0, 3) ORDER BY log_seq LIMIT ?3",
    )?;
    let values = params![group.key(), timeline::clamp(after), timeline::clamp(limit as u64)];
    Ok(query
        .query_map(values, |row| Ok((row.get::<_, Uint>(0)?.0, row.get::<_, Uint>(1)?.0)))?
        .collect::<Result<_, _>>()?)
}

/// Deletes the session's own copy of a received message.
pub(super) fn erase_message(db: &Connection, dgroup: &DgroupId, number: u64) -> Result<(), StoreError> {
    let delete = "DELETE FROM dimls_records WHERE dgroup = ?1 AND part = ?2 AND key = ?3";
    db.prepare_cached(delete)?.execute(params![dgroup.0, MESSAGES, number.to_be_bytes()])?;
    Ok(())
}

/// Deletes the copies that the session of a forgotten group had, as far as the budget goes.
pub(super) fn erase_messages(
    db: &Connection,
    dgroup: &DgroupId,
    budget: &mut Budget,
) -> Result<(), StoreError> {
    if !has_table(db)? {
        return Ok(());
    }
    let oldest = "SELECT key, length(value) FROM dimls_records WHERE dgroup = ?1 AND part = ?2 ORDER BY key";
    if let Some(last) = budget.take_rows::<Vec<u8>>(db, oldest, params![dgroup.0, MESSAGES])?.last() {
        let delete = "DELETE FROM dimls_records WHERE dgroup = ?1 AND part = ?2 AND key <= ?3";
        db.prepare_cached(delete)?.execute(params![dgroup.0, MESSAGES, last])?;
    }
    Ok(())
}

/// A session's copy of a message, in a file older than version 11.
#[derive(Deserialize)]
struct OldMessage {
    #[serde(with = "hexed")]
    sender: Vec<u8>,
    seq: u64,
    epoch: u64,
    #[serde(with = "hexed")]
    body: Vec<u8>,
}

/// An upper bound for the number of the sessions' copies: the sum of their highest numbers.
pub(super) fn estimate_messages(db: &Connection) -> Result<i64, StoreError> {
    if !has_table(db)? {
        return Ok(0);
    }
    let mut query = db.prepare(
        "WITH RECURSIVE ids (id) AS (
             SELECT min(dgroup) FROM dimls_records
             UNION ALL SELECT (SELECT min(dgroup) FROM dimls_records WHERE dgroup > id) FROM ids WHERE id NOT NULL)
         SELECT (SELECT max(key) FROM dimls_records WHERE dgroup = id AND part = ?1) FROM ids",
    )?;
    let highest = query.query_map([MESSAGES], |row| Ok(row.get(0).map_or(0, u64::from_be_bytes)))?;
    Ok(timeline::clamp(highest.collect::<Result<Vec<_>, _>>()?.into_iter().fold(0, u64::saturating_add)))
}

/// What adding a message to a timeline costs apart from its size.
const COPY_BYTES: usize = 512;

/// Gives the DiMLS groups of a file older than version 11 their timelines, with everything read. It continues behind the group and key in
/// `cursor`, as far as the budget goes. Returns how many messages it has copied.
pub(super) fn copy_messages_to_timeline(
    db: &Connection,
    cursor: &mut (Vec<u8>, Vec<u8>),
    budget: &mut Budget,
) -> Result<i64, StoreError> {
    if !has_table(db)? {
        return Ok(0);
    }
    // With `+`, SQLite seeks to the cursor.
    let mut query = db.prepare(
        "SELECT dgroup, key, value FROM dimls_records WHERE (dgroup, part, key) > (?2, ?1, ?3) AND +part = ?1 ORDER BY dgroup, part, key",
    )?;
    let (mut rows, mut count) = (query.query(params![MESSAGES, cursor.0, cursor.1])?, 0);
    while !budget.is_spent()
        && let Some(row) = rows.next()?
    {
        let value: Vec<u8> = row.get(2)?;
        budget.take(value.len() + COPY_BYTES);
        (*cursor, count) = ((row.get(0)?, row.get(1)?), count + 1);
        let old = serde_json::from_slice(&value);
        let OldMessage { sender, seq, epoch, body } =
            old.map_err(|e| StoreError::damaged("a DiMLS message", e))?;
        let (number, flags) = (u64::from_be_bytes(row.get(1)?), Flags::default());
        add_to_timeline(
            db,
            &DgroupId(row.get(0)?),
            &StreamMessage { number, sender: &sender, seq, epoch, body: &body, flags, item: None },
        )?;
    }
    db.execute(
        "UPDATE messages INDEXED BY unread_messages SET is_unread = 0, stored_ms = 0 WHERE is_unread",
        [],
    )?;
    Ok(count)
}

pub(crate) fn has_table(db: &Connection) -> Result<bool, rusqlite::Error> {
    db.query_row(
        "SELECT EXISTS (SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'dimls_records')",
        [],
        |row| row.get(0),
    )
}

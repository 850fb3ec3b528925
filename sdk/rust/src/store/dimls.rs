//! The timeline's side of a DiMLS group. A session keeps its own copy of each received message, which has to be erased with it.

use group_log::{dimls::DgroupId, flags::Flags, person::person_of};
use rusqlite::{Connection, params};
use serde::Deserialize;

use super::{
    Rank, changes, rows,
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
    let (id, number) = (MessageId::of_number(b"dimls", sender, message.seq), last_number(db, &group)? + 1);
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

fn last_number(db: &Connection, group: &AnyGroupId) -> Result<i64, StoreError> {
    Ok(rows::numbers(db, group)?.1.max(0))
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
    let (position, person) = (last_number(db, &group)?, person_of(member));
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

/// Gives the DiMLS groups of a file older than version 11 their timelines, with everything read.
pub(super) fn copy_messages_to_timeline(db: &Connection) -> Result<(), StoreError> {
    if !has_table(db)? {
        return Ok(());
    }
    let mut query =
        db.prepare("SELECT dgroup, key, value FROM dimls_records WHERE part = ?1 ORDER BY dgroup, key")?;
    let mut rows = query.query([MESSAGES])?;
    while let Some(row) = rows.next()? {
        let old = serde_json::from_slice(&row.get::<_, Vec<u8>>(2)?);
        let OldMessage { sender, seq, epoch, body } =
            old.map_err(|e| StoreError::damaged("a DiMLS message", e))?;
        let (number, flags) = (u64::from_be_bytes(row.get(1)?), Flags::default());
        add_to_timeline(
            db,
            &DgroupId(row.get(0)?),
            &StreamMessage { number, sender: &sender, seq, epoch, body: &body, flags, item: None },
        )?;
    }
    db.execute("UPDATE messages SET is_unread = 0, stored_ms = 0 WHERE is_unread", [])?;
    Ok(())
}

pub(crate) fn has_table(db: &Connection) -> Result<bool, rusqlite::Error> {
    db.query_row(
        "SELECT EXISTS (SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'dimls_records')",
        [],
        |row| row.get(0),
    )
}

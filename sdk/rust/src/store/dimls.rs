//! The timeline's side of a DiMLS group. A session keeps its own copy of each received message, which has to be erased with it.

use group_log::{dimls::DgroupId, flags::Flags};
use rusqlite::{Connection, params};
use serde::Deserialize;

use super::{
    rows,
    timeline::{self, NewRow},
};
use crate::model::{AnyGroupId, MessageId, Place, StoreError, hexed};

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
            &StreamMessage { number, sender: &sender, seq, epoch, body: &body, flags },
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

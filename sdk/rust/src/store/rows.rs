//! Finding messages in the table `messages`. Bodies are loaded only on request, because one can have a megabyte.

use rusqlite::{Connection, OptionalExtension, Params, params};

use super::{conversations, tasks, timeline::clamp};
use crate::model::{
    AnyGroupId, MessageId, StoreError,
    timeline::{Erased, Header, Kind, Message, Reference, Stage},
};

/// The row of the group `?1` with the id `?2`. A plain message is also found by the id from its entry.
pub(super) const WITH_ID: &str = "group_id = ?1 AND seq = coalesce(
    (SELECT seq FROM messages INDEXED BY messages_by_item WHERE group_id = ?1 AND item_id = ?2),
    (SELECT seq FROM messages INDEXED BY messages_by_id WHERE group_id = ?1 AND message_id = ?2 AND kind = 0))";

fn query(db: &Connection, body: &str, which: &str, params: impl Params) -> Result<Vec<Message>, StoreError> {
    let mut query = db.prepare_cached(&format!(
        "SELECT group_id, coalesce(item_id, message_id), kind, target, reply_to, thread, version, position, seq, sender, {body}, length(body), place,
             erased, is_void, by_admin, is_quiet, is_unread, coalesce(accepted_ms, stored_ms), expires_ms, stream_seq, is_unconfirmed FROM messages {which}"
    ))?;
    let rows = query.query_map(params, |row| {
        let reference =
            |column| row.get::<_, Option<_>>(column).map(|id| id.map(MessageId).map(Reference::to));
        let header = Header {
            id: MessageId(row.get(1)?),
            kind: Kind::from_number(row.get(2)?),
            target: reference(3)?,
            reply_to: reference(4)?,
            thread: row.get(5)?,
            // The column is negative until the message is read.
            expires: row
                .get::<_, Option<i64>>(19)?
                .filter(|ms| *ms < 0)
                .and_then(|ms| (-ms / 1000).try_into().ok())
                .map(crate::content::Expiration::AfterReading),
            version: row.get(6)?,
        };
        Ok(Message {
            order: (row.get(7)?, row.get(8)?),
            size: row.get::<_, u32>(11)? as usize,
            stage: if row.get::<_, u8>(12)? == 1 { Stage::Provisional } else { Stage::Final },
            erased: Erased::from_number(row.get(13)?),
            is_void: row.get(14)?,
            by_admin: row.get(15)?,
            is_quiet: row.get(16)?,
            is_unread: row.get(17)?,
            time_ms: row.get::<_, i64>(18)?.try_into().unwrap_or_default(),
            expires_ms: row.get::<_, Option<i64>>(19)?.and_then(|ms| ms.try_into().ok()),
            stream_seq: row.get::<_, Option<i64>>(20)?.unwrap_or_default(),
            is_unconfirmed: row.get(21)?,
            ..Message::new(row.get(0)?, header, row.get(9)?, row.get(10)?)
        })
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// [`Message::merge_key`] of a row.
pub(super) const MERGE_KEY: &str = "(coalesce(accepted_ms, stored_ms) + ((place = 1) << 50))";

/// The messages that a clause selects, without their bodies.
pub(super) fn select(db: &Connection, which: &str, params: impl Params) -> Result<Vec<Message>, StoreError> {
    query(db, "x''", which, params)
}

/// The message with this local number, with its body.
pub(crate) fn numbered(db: &Connection, group: &AnyGroupId, seq: i64) -> Result<Option<Message>, StoreError> {
    if tasks::is_forgotten(db, group)? {
        return Ok(None);
    }
    Ok(query(db, "body", "WHERE group_id = ?1 AND seq = ?2", params![group.key(), seq])?.pop())
}

/// The message of one group with this id, without its body.
pub(crate) fn find(
    db: &Connection,
    group: &AnyGroupId,
    id: &MessageId,
) -> Result<Option<Message>, StoreError> {
    Ok(select(db, &format!("WHERE {WITH_ID}"), params![group.key(), id.0])?.pop())
}

/// This device's plain message that had this number in the outbox.
pub(super) fn plain_of_item(
    db: &Connection,
    group: &AnyGroupId,
    item: u64,
) -> Result<Option<Message>, StoreError> {
    let which = "WHERE group_id = ?1 AND item = ?2 AND kind = 0 ORDER BY seq DESC LIMIT 1";
    Ok(select(db, which, params![group.key(), clamp(item)])?.pop())
}

/// The number that a stored message had in this device's outbox.
pub(super) fn item_of(db: &Connection, stored: &Message) -> Result<Option<u64>, StoreError> {
    let mut query = db.prepare_cached("SELECT item FROM messages WHERE group_id = ?1 AND seq = ?2")?;
    let item: Option<i64> = query.query_row(params![stored.group.key(), stored.order.1], |row| row.get(0))?;
    Ok(item.map(i64::unsigned_abs))
}

/// Whether the message with this local number counts, and has the content that `id` covers. An older version has stored no such id for a plain
/// message, and a replay has none.
pub(crate) fn has_content(
    db: &Connection,
    group: &AnyGroupId,
    seq: i64,
    id: &MessageId,
) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached("SELECT 1 FROM messages WHERE group_id = ?1 AND seq = ?2 AND coalesce(item_id, target, ?3) = ?3 AND NOT is_void")?;
    Ok(query.exists(params![group.key(), seq, id.0])?)
}

/// The messages of a conversation. In a direct conversation, a message can refer to one in another of its groups.
pub(crate) struct Rows<'a> {
    pub(crate) db: &'a Connection,
    /// The last one takes new messages. Empty while the messages of a forgotten group wait to be erased.
    pub(crate) groups: Vec<AnyGroupId>,
}

impl<'a> Rows<'a> {
    pub(crate) fn of(db: &'a Connection, group: &AnyGroupId) -> Result<Self, StoreError> {
        let groups =
            if tasks::is_forgotten(db, group)? { Vec::new() } else { conversations::parts(db, group)? };
        Ok(Rows { db, groups })
    }

    pub(crate) fn find(&self, id: &MessageId) -> Result<Option<Message>, StoreError> {
        self.groups.iter().find_map(|group| find(self.db, group, id).transpose()).transpose()
    }

    /// The messages of one kind that are about `target` and still have their bodies, in the order of the log.
    pub(crate) fn about(&self, target: &MessageId, kind: Kind) -> Result<Vec<Message>, StoreError> {
        let which =
            "INDEXED BY messages_by_target WHERE group_id = ?1 AND target = ?2 AND kind = ?3 AND erased = 0";
        let mut all = Vec::new();
        for group in &self.groups {
            all.extend(select(self.db, which, params![group.key(), target.0, kind as u8])?);
        }
        all.sort_by_key(|message| message.order);
        Ok(all)
    }

    /// The id under which this device has the message that a reference names, or will have it.
    pub(crate) fn resolve(&self, reference: Reference) -> Result<MessageId, StoreError> {
        let named = self.find(&reference.id)?.filter(|named| named.header.kind == Kind::Plain);
        // Either the sender or this device knows a plain message only by the id from its entry.
        let is_meant = |id: &MessageId| reference.exact.is_none() || *id == reference.id;
        Ok(named.map(|named| named.header.id).filter(is_meant).unwrap_or(reference.preferred()))
    }

    /// How a new message names this one.
    pub(crate) fn reference_to(&self, message: &Message) -> Result<Reference, StoreError> {
        let mut query = self.db.prepare_cached(
            "SELECT message_id FROM messages WHERE group_id = ?1 AND seq = ?2 AND kind = 0",
        )?;
        let from_entry =
            query.query_row(params![message.group.key(), message.order.1], |row| row.get::<_, Option<_>>(0));
        Ok(match from_entry.optional()?.flatten().map(MessageId).filter(|id| *id != message.header.id) {
            Some(id) => Reference { id, exact: Some(message.header.id) },
            None => Reference::to(message.header.id),
        })
    }

    /// Loads the body of a stored message.
    pub(crate) fn with_body(&self, mut message: Message) -> Result<Message, StoreError> {
        if message.body.len() < message.size {
            let mut query =
                self.db.prepare_cached("SELECT body FROM messages WHERE group_id = ?1 AND seq = ?2")?;
            message.body =
                query.query_row(params![message.group.key(), message.order.1], |row| row.get(0))?;
        }
        Ok(message)
    }
}

/// A stored message with the columns that the timeline does not need.
pub(crate) struct Record {
    pub(crate) message: Message,
    /// `None` if an older version has stored the message without an id.
    pub(crate) id: Option<MessageId>,
    pub(crate) epoch: u64,
    pub(crate) item: Option<u64>,
    pub(crate) accepted_ms: Option<u64>,
    /// The number of its entry, if the log has it on the main chain.
    pub(crate) entry: Option<u64>,
}

/// The message with this local number.
pub(crate) fn record(db: &Connection, group: &AnyGroupId, number: i64) -> Result<Option<Record>, StoreError> {
    let Some(message) = numbered(db, group, number)? else { return Ok(None) };
    let mut query = db.prepare_cached(
        "SELECT message_id IS NOT NULL, epoch, item, accepted_ms, iif(place = 0, coalesce(log_seq, seq), NULL) FROM messages
         WHERE group_id = ?1 AND seq = ?2",
    )?;
    let record = query.query_row(params![group.key(), number], |row| {
        let number =
            |column| Ok::<_, rusqlite::Error>(row.get::<_, Option<i64>>(column)?.map(i64::unsigned_abs));
        let id = row.get::<_, bool>(0)?.then_some(message.header.id);
        Ok(Record {
            message,
            id,
            epoch: number(1)?.unwrap_or_default(),
            item: number(2)?,
            accepted_ms: number(3)?,
            entry: number(4)?,
        })
    })?;
    Ok(Some(record))
}

/// The local number of the message whose entry has given it this id.
pub(crate) fn number_of(
    db: &Connection,
    group: &AnyGroupId,
    id: &MessageId,
) -> Result<Option<i64>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT max(seq) FROM messages INDEXED BY messages_by_id WHERE group_id = ?1 AND message_id = ?2",
    )?;
    Ok(query.query_row(params![group.key(), id.0], |row| row.get(0)).optional()?.flatten())
}

/// All messages of a group that count, in the order of the log.
pub(crate) fn all(db: &Connection, group: &AnyGroupId) -> Result<Vec<Message>, StoreError> {
    let which = "INDEXED BY messages_by_position WHERE group_id = ?1 AND kind < 5 AND erased < 4 AND NOT is_void ORDER BY position, seq";
    select(db, which, [group.key()])
}

/// The highest local number, or 0 if none is higher.
pub(crate) fn highest_number(db: &Connection, group: &AnyGroupId) -> Result<i64, StoreError> {
    let mut query = db.prepare_cached("SELECT coalesce(max(seq), 0) FROM messages WHERE group_id = ?1")?;
    Ok(query.query_row([group.key()], |row| row.get::<_, i64>(0))?.max(0))
}

/// The lowest local number that is used or that an import has reserved, or 0 if none is lower.
pub(super) fn lowest_number(db: &Connection, group: &AnyGroupId) -> Result<i64, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT min(0, coalesce((SELECT min(seq) FROM messages WHERE group_id = ?1), 0),
                       coalesce((SELECT min(first_number) FROM import_parts WHERE group_id = ?1), 0))",
    )?;
    Ok(query.query_row([group.key()], |row| row.get(0))?)
}

//! Decrypted application messages.

use group_log::{EntryId, GroupId, flags::Flags};
use rusqlite::{Connection, OptionalExtension, Params, params};

use super::{
    OutboxItem, Rank, Store,
    outbox::Special,
    pages,
    timeline::{self, NewRow},
    uint::{Uint, signed},
};
use crate::{
    limits::{MAX_STORED_MESSAGES, TRIM_INTERVAL},
    model::{AnyGroupId, MessageId, Place, StoreError, timeline::Kind},
};

/// An application message of a group, in the clear.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredMessage {
    /// Its number among this client's messages of the group. In a group that cannot fork it is the number of its entry.
    pub seq: u64,
    /// Where it is.
    pub place: Place,
    /// The epoch it was sent in.
    pub epoch: u64,
    /// The member who sent it: the identity in its credential.
    pub sender: Vec<u8>,
    /// For a message of this client: the number that it had in the outbox.
    pub item: Option<u64>,
    /// What was said.
    pub body: Vec<u8>,
}

/// A message to be stored.
pub(crate) struct NewMessage {
    pub(crate) message: StoredMessage,
    pub(crate) id: MessageId,
    pub(crate) rank: Rank,
    pub(crate) flags: Flags,
    /// For an own message that may have to be sent again: the entry that it was first encrypted as.
    pub(crate) first_entry: Option<EntryId>,
    /// Only if the entry that dates it was applied earlier.
    pub(crate) accepted_ms: Option<u64>,
}

impl Place {
    /// As three columns.
    pub(super) fn columns(&self) -> (u8, Option<u64>, Option<&[u8]>) {
        match self {
            Place::Canonical { seq } => (0, Some(*seq), None),
            Place::Branch { entry } => (1, None, Some(entry.as_bytes())),
            Place::Side { entry, seq } => (2, Some(*seq), Some(entry.as_bytes())),
        }
    }

    fn read(kind: u8, seq: Option<u64>, entry: Option<Vec<u8>>, number: u64) -> Result<Place, StoreError> {
        let damaged = || StoreError::damaged("place of a message", kind);
        let entry = || {
            let bytes = entry.as_deref().ok_or_else(damaged)?;
            EntryId::from_slice(bytes).map_err(|e| StoreError::damaged("place of a message", e))
        };
        match (kind, seq) {
            // Written before there were branches, the number is that of the entry.
            (0, seq) => Ok(Place::Canonical { seq: seq.unwrap_or(number) }),
            (1, _) => Ok(Place::Branch { entry: entry()? }),
            (2, Some(seq)) => Ok(Place::Side { entry: entry()?, seq }),
            _ => Err(damaged()),
        }
    }
}

impl std::fmt::Debug for StoredMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StoredMessage(seq {}, epoch {}, {} bytes)", self.seq, self.epoch, self.body.len())
    }
}

impl Store {
    /// Messages of a group after the one with the number `after_seq`, in order, at most `max`.
    pub fn messages(
        &self,
        group: &GroupId,
        after_seq: u64,
        max: usize,
    ) -> Result<Vec<StoredMessage>, StoreError> {
        self.messages_up_to_kind(group, after_seq, max, Kind::Ignored)
    }

    pub(crate) fn messages_up_to_kind(
        &self,
        group: &GroupId,
        after_seq: u64,
        max: usize,
        kind: Kind,
    ) -> Result<Vec<StoredMessage>, StoreError> {
        let (after, max) =
            (i64::try_from(after_seq).unwrap_or(i64::MAX), i64::try_from(max).unwrap_or(i64::MAX));
        self.select_messages(
            "WHERE group_id = ?1 AND seq > ?2 AND erased = 0 AND kind <= ?4 ORDER BY seq LIMIT ?3",
            params![group.as_bytes(), after, max, kind as u8],
        )
    }

    /// The id of the message with this number, if it has one.
    pub(crate) fn message_id(&self, group: &GroupId, seq: u64) -> Result<Option<MessageId>, StoreError> {
        let mut query = self.db().prepare_cached(
            "SELECT iif(kind = 0, message_id, item_id) FROM messages WHERE group_id = ?1 AND seq = ?2",
        )?;
        let id = query.query_row(params![group.as_bytes(), signed(seq)?], |row| row.get::<_, Option<_>>(0));
        Ok(id.optional()?.flatten().map(MessageId))
    }

    /// The message with this id.
    pub(crate) fn find_message(
        &self,
        group: &GroupId,
        id: &MessageId,
    ) -> Result<Option<StoredMessage>, StoreError> {
        let which = format!("WHERE {} AND seq > 0 AND erased = 0 LIMIT 1", timeline::WITH_ID);
        Ok(self.select_messages(&which, params![group.as_bytes(), id.0])?.pop())
    }

    /// When the log accepted the message with this number, if that is known.
    pub(crate) fn accepted_ms(&self, group: &GroupId, seq: u64) -> Result<Option<u64>, StoreError> {
        let mut query =
            self.db().prepare_cached("SELECT accepted_ms FROM messages WHERE group_id = ?1 AND seq = ?2")?;
        let at =
            query.query_row(params![group.as_bytes(), signed(seq)?], |row| row.get::<_, Option<Uint>>(0));
        Ok(at.optional()?.flatten().map(u64::from))
    }

    pub(super) fn select_messages(
        &self,
        which: &str,
        params: impl Params,
    ) -> Result<Vec<StoredMessage>, StoreError> {
        let mut query = self.db().prepare_cached(&format!(
            "SELECT seq, epoch, sender, item, body, place, log_seq, entry_id FROM messages {which}",
        ))?;
        let rows = query.query_map(params, |row| {
            let (Uint(seq), kind, log_seq, entry) =
                (row.get(0)?, row.get(5)?, row.get::<_, Option<Uint>>(6)?, row.get(7)?);
            let (Uint(epoch), sender, item, body) =
                (row.get(1)?, row.get(2)?, row.get::<_, Option<Uint>>(3)?.map(u64::from), row.get(4)?);
            let place = Place::read(kind, log_seq.map(u64::from), entry, seq);
            Ok(place.map(|place| StoredMessage { seq, place, epoch, sender, item, body }))
        })?;
        rows.map(|row| row?).collect()
    }

    /// Where the message is that had this number in the outbox: its entry and epoch.
    pub fn sent_message(&self, group: &GroupId, item: u64) -> Result<Option<(u64, u64)>, StoreError> {
        let mut query = self.db().prepare_cached(
            "SELECT seq, epoch FROM messages WHERE group_id = ?1 AND item = ?2 ORDER BY seq DESC LIMIT 1",
        )?;
        Ok(query
            .query_row(params![group.as_bytes(), signed(item)?], |row| {
                Ok((row.get::<_, Uint>(0)?.0, row.get::<_, Uint>(1)?.0))
            })
            .optional()?)
    }

    /// Deletes the messages of a group but the newest `kept`, and own ones that may have to be sent again. Returns how many.
    pub(crate) fn keep_messages(&mut self, group: &AnyGroupId, kept: u64) -> Result<usize, StoreError> {
        self.transaction(|tx| keep_newest(tx, group, kept))
    }

    /// Deletes the messages of a group up to and including entry `up_to_seq`.
    pub fn forget_messages(&mut self, group: &GroupId, up_to_seq: u64) -> Result<(), StoreError> {
        let up_to = i64::try_from(up_to_seq).unwrap_or(i64::MAX);
        self.transaction(|tx| {
            tx.execute(
                "DELETE FROM messages WHERE group_id = ?1 AND seq <= ?2",
                params![group.as_bytes(), up_to],
            )?;
            timeline::count_erasure(tx)
        })
    }
}

/// Gives the messages that the entry `seq` carries or decides about the time at which it was accepted.
pub(crate) fn date(db: &Connection, group: &GroupId, seq: u64, accepted_ms: u64) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages INDEXED BY undated_messages SET accepted_ms = ?3 WHERE group_id = ?1 AND log_seq = ?2 AND accepted_ms IS NULL",
    )?;
    update.execute(params![group.as_bytes(), signed(seq)?, i64::try_from(accepted_ms).ok()])?;
    Ok(())
}

/// Marks an own message as one to be sent again.
pub(crate) fn mark_for_resend(db: &Connection, group: &GroupId, id: &MessageId) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages INDEXED BY messages_by_id SET resend = 1 WHERE group_id = ?1 AND message_id = ?2 AND first_entry IS NOT NULL AND erased = 0",
    )?;
    update.execute(params![group.as_bytes(), id.0])?;
    Ok(())
}

/// Unmarks the oldest message that is to be sent again. Returns the outbox item that repeats it.
pub(crate) fn take_resend(db: &Connection, group: &GroupId) -> Result<Option<OutboxItem>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT seq, first_entry, body, kind != 0, is_quiet FROM messages INDEXED BY messages_to_resend WHERE group_id = ?1 AND resend ORDER BY seq LIMIT 1",
    )?;
    let oldest = query.query_row([group.as_bytes()], |row| {
        let item =
            OutboxItem::resend(EntryId(row.get(1)?), row.get(2)?, Special::of(row.get(3)?, row.get(4)?));
        Ok((row.get::<_, i64>(0)?, item))
    });
    let Some((seq, item)) = oldest.optional()? else { return Ok(None) };
    let mut update = db.prepare_cached("UPDATE messages SET resend = 0 WHERE group_id = ?1 AND seq = ?2")?;
    update.execute(params![group.as_bytes(), seq])?;
    Ok(Some(item))
}

/// Adds messages, and deletes the oldest beyond the bound.
pub(crate) fn write(db: &Connection, group: &GroupId, messages: &[NewMessage]) -> Result<(), StoreError> {
    let Some(newest) = messages.iter().map(|new| new.message.seq).max() else { return Ok(()) };
    let group = AnyGroupId::from(group);
    let before = pages::numbers(db, &group)?.1.max(0).unsigned_abs();
    for NewMessage { message: m, id, rank, flags, first_entry, accepted_ms } in messages {
        let row = NewRow {
            header: timeline::header(&group, &m.sender, &m.body, *flags, *id),
            number: signed(m.seq)?,
            position: rank.0,
            epoch: signed(m.epoch)?,
            sender: &m.sender,
            body: &m.body,
            is_quiet: flags.has(Flags::QUIET),
            message_id: Some(*id),
            place: m.place,
            item: m.item.map(signed).transpose()?,
            first_entry: first_entry.map(|first| first.0),
            accepted_ms: accepted_ms.map(signed).transpose()?,
            imported: None,
        };
        timeline::insert(db, &group, &row)?;
    }
    trim(db, &group, before, newest)
}

/// Enforces the bound on stored messages, after the highest number has risen from `before` to `newest`.
pub(crate) fn trim(db: &Connection, group: &AnyGroupId, before: u64, newest: u64) -> Result<(), StoreError> {
    if newest / TRIM_INTERVAL > before / TRIM_INTERVAL {
        keep_newest(db, group, MAX_STORED_MESSAGES)?;
    }
    Ok(())
}

pub(crate) fn keep_newest(db: &Connection, group: &AnyGroupId, kept: u64) -> Result<usize, StoreError> {
    // Counting would read them all.
    let (lowest, highest) = pages::numbers(db, group)?;
    if highest.abs_diff(lowest) < kept {
        return Ok(0);
    }
    let mut delete = db.prepare_cached(
        "DELETE FROM messages WHERE group_id = ?1 AND NOT resend AND NOT (place = 1 AND item IS NOT NULL) AND seq <=
         (SELECT seq FROM messages WHERE group_id = ?1 ORDER BY seq DESC LIMIT 1 OFFSET ?2)",
    )?;
    let deleted = delete.execute(params![group.key(), signed(kept)?])?;
    if deleted > 0 {
        if let AnyGroupId::Dimls(dgroup) = group {
            super::dimls::erase_trimmed_messages(db, dgroup)?;
        }
        timeline::count_erasure(db)?;
    }
    Ok(deleted)
}

/// Gives ids to the messages of a file older than version 8, as far as their entries are known. Undecided ones need them to be settled.
pub(super) fn add_missing_ids(db: &Connection) -> Result<(), StoreError> {
    let mut query =
        db.prepare("SELECT group_id, seq, sender, entry_id FROM messages WHERE length(entry_id) = 32")?;
    let rows = query.query_map([], |row| {
        let id = MessageId::new(&row.get::<_, Vec<u8>>(2)?, &EntryId(row.get(3)?));
        Ok((row.get::<_, Vec<u8>>(0)?, row.get::<_, i64>(1)?, id))
    })?;
    let mut update =
        db.prepare("UPDATE messages SET message_id = ?3, item_id = NULL WHERE group_id = ?1 AND seq = ?2")?;
    for (group, seq, id) in rows.collect::<Result<Vec<_>, _>>()? {
        update.execute(params![group, seq, id.0])?;
    }
    Ok(())
}

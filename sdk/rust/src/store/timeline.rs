//! Writing the timeline. It is the table `messages` with an index of what each message is, so a message is stored once.
//!
//! A deleted or expired message loses its body in the transaction that decides this. Its row stays, so that a resend, a replay or an imported
//! copy does not bring it back.

use group_log::{flags::Flags, person::person_of};
use rusqlite::{Connection, OptionalExtension, Params, params};
use service_kit::clock::SystemClock;

use super::{admins, conversations};
use crate::{
    content::Expiration,
    model::{
        AnyGroupId, MessageId, Place, StoreError,
        timeline::{Erased, Header, Kind, Message, Stage},
    },
};

/// The rows of the group `?1` with the id `?2`. A plain message needs no second id, which saves it an index entry.
pub(super) const WITH_ID: &str = "group_id = ?1 AND seq IN (
    SELECT seq FROM messages INDEXED BY messages_by_item WHERE group_id = ?1 AND item_id = ?2 UNION ALL
    SELECT seq FROM messages INDEXED BY messages_by_id WHERE group_id = ?1 AND message_id = ?2 AND item_id IS NULL)";

/// A row to be inserted.
pub(crate) struct NewRow<'a> {
    pub(crate) header: Header,
    pub(crate) number: i64,
    pub(crate) position: i64,
    pub(crate) epoch: i64,
    pub(crate) sender: &'a [u8],
    pub(crate) body: &'a [u8],
    pub(crate) is_quiet: bool,
    /// The id that is derived from the entry. An imported message has none.
    pub(crate) message_id: Option<MessageId>,
    /// In a DiMLS group `seq` is the number of the session's own copy, or 0.
    pub(crate) place: Place,
    pub(crate) item: Option<i64>,
    pub(crate) first_entry: Option<[u8; 32]>,
    pub(crate) accepted_ms: Option<i64>,
    /// What an archive knows of an imported message.
    pub(crate) imported: Option<&'a Message>,
}

/// The header of a message with these flags. `id` is the one that a plain message has.
pub(crate) fn header(group: &AnyGroupId, sender: &[u8], body: &[u8], flags: Flags, id: MessageId) -> Header {
    if flags.has(Flags::CONTENT) { Header::of(group, sender, body) } else { Header::plain(id) }
}

pub(crate) fn clamp(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

pub(super) fn now_ms() -> i64 {
    clamp(SystemClock::shared().now_ms())
}

pub(crate) fn own_id(db: &Connection) -> Result<Vec<u8>, StoreError> {
    Ok(db
        .prepare_cached("SELECT client_id FROM identity")?
        .query_row([], |row| row.get(0))
        .optional()?
        .unwrap_or_default())
}

/// The column `expires_ms`: a time, or a negative duration that starts when the message is read.
pub(super) fn expiry(expires: Expiration) -> i64 {
    match expires {
        Expiration::At(seconds) => i64::from(seconds) * 1000,
        Expiration::AfterReading(seconds) => -(i64::from(seconds) * 1000).max(1),
    }
}

/// Stores a message, and applies the deletions that concern it or that it makes. Returns false for an imported message that is there already.
pub(crate) fn insert(db: &Connection, group: &AnyGroupId, new: &NewRow<'_>) -> Result<bool, StoreError> {
    let NewRow { header, imported, .. } = new;
    let copies = find(db, group, &header.id)?;
    if imported.is_some() && !copies.is_empty() {
        // It may have been deleted on the other device before this one had joined.
        let why = imported
            .and_then(|imported| imported.erased)
            .filter(|_| copies.iter().any(|copy| copy.erased.is_none()));
        return why.map_or(Ok(()), |why| erase_with_related(db, group, &header.id, why)).map(|()| false);
    }
    for copy in copies.iter().filter(|copy| copy.order.1 < 0) {
        db.execute(
            "DELETE FROM messages WHERE group_id = ?1 AND seq = ?2",
            params![group.key(), copy.order.1],
        )?;
    }
    let is_new = header.kind.is_item() && !new.is_quiet && person_of(new.sender) != person_of(&own_id(db)?);
    let known = imported.or(copies.first());
    let is_unread =
        is_new && known.is_none_or(|known| known.is_unread && (imported.is_some() || known.order.1 < 0));
    let erased = known.and_then(|known| known.erased);
    let expires_ms = known
        .and_then(|known| known.expires_ms)
        .map(clamp)
        .or(header.expires.map(expiry))
        .filter(|_| erased.is_none());
    let (place, log_seq, entry) = new.place.columns();
    let mut insert = db.prepare_cached(
        "INSERT OR IGNORE INTO messages (group_id, seq, epoch, sender, item, body, place, log_seq, entry_id, message_id, position, first_entry,
             accepted_ms, item_id, kind, target, thread, expires_ms, erased, by_admin, is_quiet, is_unread, stored_ms)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19, ?20, ?21, ?22, ?23)",
    )?;
    insert.execute(params![
        group.key(),
        new.number,
        new.epoch,
        new.sender,
        new.item,
        if erased.is_some() { &[] } else { new.body },
        place,
        log_seq.map(clamp),
        entry,
        new.message_id.map(|id| id.0),
        new.position,
        new.first_entry,
        new.accepted_ms,
        (header.kind != Kind::Plain || new.message_id.is_none()).then_some(header.id.0),
        header.kind as u8,
        header.target.map(|target| target.0),
        header.thread,
        expires_ms,
        erased.map_or(0, |erased| erased as u8),
        match (imported, group) {
            (Some(imported), _) => Some(imported.by_admin == Some(true)),
            (None, AnyGroupId::Dimls(_)) => Some(false),
            (None, AnyGroupId::Logged(_)) => None,
        },
        new.is_quiet,
        is_unread,
        now_ms(),
    ])?;
    apply(db, group, new, erased).map(|()| true)
}

fn apply(
    db: &Connection,
    group: &AnyGroupId,
    new: &NewRow<'_>,
    erased: Option<Erased>,
) -> Result<(), StoreError> {
    let header = &new.header;
    if header.kind == Kind::Deletion {
        return header.target.iter().try_for_each(|target| apply_deletions(db, group, target));
    }
    if let Some(why) = erased {
        return erase_with_related(db, group, &header.id, why);
    }
    apply_deletions(db, group, &header.id)?;
    let Some(target) = header.target else { return Ok(()) };
    match find(db, group, &target)?.iter().find_map(|target| target.erased) {
        Some(why) => erase(db, group, new.number, why),
        None if header.kind == Kind::Edit => apply_deletions(db, group, &target),
        None => Ok(()),
    }
}

pub(super) fn select(db: &Connection, which: &str, params: impl Params) -> Result<Vec<Message>, StoreError> {
    let mut query = db.prepare_cached(&format!(
        "SELECT coalesce(item_id, message_id), kind, target, thread, position, seq, sender, body, place, erased, by_admin, is_quiet, is_unread,
             coalesce(accepted_ms, stored_ms), expires_ms FROM messages {which}"
    ))?;
    let rows = query.query_map(params, |row| {
        let target = row.get::<_, Option<_>>(2)?.map(MessageId);
        let kind = Kind::from_number(row.get(1)?);
        Ok(Message {
            header: Header { id: MessageId(row.get(0)?), kind, target, thread: row.get(3)?, expires: None },
            order: (row.get(4)?, row.get(5)?),
            sender: row.get(6)?,
            body: row.get(7)?,
            stage: if row.get::<_, u8>(8)? == 1 { Stage::Provisional } else { Stage::Final },
            erased: [None, Some(Erased::Deleted), Some(Erased::Expired)]
                [row.get::<_, u8>(9)?.min(2) as usize],
            by_admin: row.get(10)?,
            is_quiet: row.get(11)?,
            is_unread: row.get(12)?,
            time_ms: row.get::<_, i64>(13)?.try_into().unwrap_or_default(),
            expires_ms: row.get::<_, Option<i64>>(14)?.and_then(|ms| ms.try_into().ok()),
        })
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// The messages with this id, in the order of the log. There are several only if the sender has replayed one.
pub(crate) fn find(db: &Connection, group: &AnyGroupId, id: &MessageId) -> Result<Vec<Message>, StoreError> {
    let mut found = select(db, &format!("WHERE {WITH_ID}"), params![group.key(), id.0])?;
    found.sort_by_key(|message| message.order);
    Ok(found)
}

/// The messages of one kind that are about `target`, and still have their bodies.
pub(crate) fn about(
    db: &Connection,
    group: &AnyGroupId,
    target: &MessageId,
    kind: Kind,
) -> Result<Vec<Message>, StoreError> {
    let which =
        "INDEXED BY messages_by_target WHERE group_id = ?1 AND target = ?2 AND kind = ?3 AND erased = 0";
    select(db, which, params![group.key(), target.0, kind as u8])
}

fn apply_deletions(db: &Connection, group: &AnyGroupId, target: &MessageId) -> Result<(), StoreError> {
    let deletions = about(db, group, target, Kind::Deletion)?;
    if deletions.is_empty() {
        return Ok(());
    }
    let is_erased = |message: &Message| deletions.iter().any(|deletion| deletion.erases(message));
    if find(db, group, target)?.iter().any(|message| message.erased.is_none() && is_erased(message)) {
        return erase_with_related(db, group, target, Erased::Deleted);
    }
    // A member who joined later may have the edits without their target.
    let edits = about(db, group, target, Kind::Edit)?;
    edits
        .iter()
        .filter(|edit| is_erased(edit))
        .try_for_each(|edit| erase(db, group, edit.order.1, Erased::Deleted))
}

fn erase_with_related(
    db: &Connection,
    group: &AnyGroupId,
    id: &MessageId,
    why: Erased,
) -> Result<(), StoreError> {
    let all =
        [find(db, group, id)?, about(db, group, id, Kind::Edit)?, about(db, group, id, Kind::Reaction)?];
    all.iter().flatten().try_for_each(|message| erase(db, group, message.order.1, why))
}

fn erase(db: &Connection, group: &AnyGroupId, number: i64, why: Erased) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages SET body = x'', erased = ?3, is_unread = 0, expires_ms = NULL, resend = 0 WHERE group_id = ?1 AND seq = ?2
         RETURNING log_seq",
    )?;
    let log_seq = update
        .query_row(params![group.key(), number, why as u8], |row| row.get::<_, Option<i64>>(0))
        .optional()?;
    if let (AnyGroupId::Dimls(dgroup), Some(Some(number @ 1..))) = (group, log_seq) {
        super::dimls::erase_message(db, dgroup, number.unsigned_abs())?;
    }
    count_erasure(db)
}

/// Notes that plaintext was removed. A host that keeps old blocks of the database drops them when this count changes.
pub(crate) fn count_erasure(db: &Connection) -> Result<(), StoreError> {
    db.prepare_cached("UPDATE identity SET erasures = erasures + 1")?.execute([])?;
    Ok(())
}

impl super::Store {
    /// Counts the times that plaintext was removed from the file.
    pub fn erasures(&self) -> Result<u64, StoreError> {
        Ok(self
            .db()
            .prepare_cached("SELECT erasures FROM identity")?
            .query_row([], |row| row.get::<_, i64>(0))?
            .unsigned_abs())
    }
}

/// Completes a transaction that has read a group's log up to entry `seq`: decides about the deletions that the log has placed by now.
pub(crate) fn catch_up(db: &Connection, group: &AnyGroupId, seq: u64) -> Result<(), StoreError> {
    let mut query = db.prepare_cached(
        "SELECT seq, log_seq, sender, target FROM messages INDEXED BY undecided_deletions
         WHERE group_id = ?1 AND kind = 4 AND by_admin IS NULL AND log_seq <= ?2",
    )?;
    let rows = query.query_map(params![group.key(), clamp(seq)], |row| {
        Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
    })?;
    for (number, log_seq, sender, target) in rows.collect::<Result<Vec<(i64, i64, Vec<u8>, _)>, _>>()? {
        let Some(admins) = admins::at(db, group, log_seq)? else { continue };
        let update = "UPDATE messages SET by_admin = ?3 WHERE group_id = ?1 AND seq = ?2";
        db.prepare_cached(update)?.execute(params![group.key(), number, admins.contains(&sender)])?;
        apply_deletions(db, group, &MessageId(target))?;
    }
    conversations::catch_up(db, group)
}

/// When [`expire`] has something to do next, in milliseconds since 1970.
pub(crate) fn next_expiry(db: &Connection) -> Result<Option<u64>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT min(at) FROM (SELECT min(expires_ms) AS at FROM messages WHERE expires_ms >= 0
         UNION ALL SELECT 0 FROM messages WHERE expires_ms < 0 AND NOT is_unread
         UNION ALL SELECT min(expires_ms) FROM outbox WHERE expires_ms >= 0)",
    )?;
    Ok(query.query_row([], |row| row.get::<_, Option<i64>>(0))?.map(i64::unsigned_abs))
}

/// Erases the messages that have expired, and starts the timers of those that were read. Returns the groups and ids of the former.
pub(crate) fn expire(db: &Connection, now_ms: u64) -> Result<Vec<(AnyGroupId, MessageId)>, StoreError> {
    db.execute(
        "UPDATE messages SET expires_ms = ?1 - expires_ms WHERE expires_ms < 0 AND NOT is_unread",
        [clamp(now_ms)],
    )?;
    let mut query = db.prepare(
        "SELECT group_id, coalesce(item_id, message_id) FROM messages WHERE expires_ms BETWEEN 0 AND ?1",
    )?;
    let rows = query.query_map([clamp(now_ms)], |row| Ok((row.get(0)?, MessageId(row.get(1)?))))?;
    let expired: Vec<(AnyGroupId, MessageId)> = rows.collect::<Result<_, _>>()?;
    expired.iter().try_for_each(|(group, id)| erase_with_related(db, group, id, Erased::Expired))?;
    Ok(expired)
}

/// The groups and outbox numbers of the queued messages that have expired.
pub(crate) fn expired_in_outbox(db: &Connection, now_ms: u64) -> Result<Vec<(AnyGroupId, u64)>, StoreError> {
    let mut query = db.prepare("SELECT group_id, id FROM outbox WHERE expires_ms BETWEEN 0 AND ?1")?;
    let rows =
        query.query_map([clamp(now_ms)], |row| Ok((row.get(0)?, row.get::<_, i64>(1)?.unsigned_abs())))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Deletes a group's timeline.
pub(crate) fn forget(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let mut deleted = 0;
    for table in ["messages", "admins", "conversations"] {
        deleted += db.execute(&format!("DELETE FROM {table} WHERE group_id = ?1"), [group.key()])?;
    }
    if deleted > 0 { count_erasure(db) } else { Ok(()) }
}

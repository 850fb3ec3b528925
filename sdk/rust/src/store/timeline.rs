//! Writing the timeline. It is the table `messages` with an index of what each message is, so a message is stored once.

use group_log::{flags::Flags, person::person_of};
use rusqlite::{Connection, OptionalExtension, params};
use service_kit::clock::SystemClock;

use super::{
    Rank, admins, bounds,
    budget::Budget,
    conversations, deletions, effects, journal,
    rows::{self, Rows},
    tasks, unread,
};
use crate::{
    content::Expiration,
    limits::{MAX_CLOCK_OFFSET, MAX_EXPIRY},
    model::{
        AnyGroupId, MessageId, Place, StoreError,
        timeline::{Erased, Header, Kind, Message, Reference, Stage, direct},
    },
};

/// A row to be inserted.
pub(crate) struct NewRow<'a> {
    pub(crate) header: Header,
    pub(crate) number: i64,
    pub(crate) position: i64,
    pub(crate) epoch: i64,
    pub(crate) sender: &'a [u8],
    pub(crate) body: &'a [u8],
    pub(crate) is_quiet: bool,
    /// See [`Message::is_void`].
    pub(crate) is_void: bool,
    /// The id that is derived from the entry. An imported message has none.
    pub(crate) message_id: Option<MessageId>,
    /// In a DiMLS group `seq` is the number of the session's own copy, or 0.
    pub(crate) place: Place,
    pub(crate) item: Option<i64>,
    pub(crate) first_entry: Option<[u8; 32]>,
    pub(crate) accepted_ms: Option<i64>,
    pub(crate) stream_seq: Option<i64>,
    /// What an archive knows of an imported message.
    pub(crate) imported: Option<&'a Message>,
}

impl<'a> NewRow<'a> {
    /// A final message, of which nothing else is known.
    pub(crate) fn at(header: Header, position: i64, sender: &'a [u8], body: &'a [u8]) -> Self {
        NewRow {
            header,
            number: position,
            position,
            epoch: 0,
            sender,
            body,
            is_quiet: false,
            is_void: false,
            message_id: None,
            place: Place::Canonical { seq: 0 },
            item: None,
            first_entry: None,
            accepted_ms: None,
            stream_seq: None,
            imported: None,
        }
    }
}

/// The header of a message with these flags. `id` is the one that a plain message has.
pub(crate) fn header(group: &AnyGroupId, sender: &[u8], body: &[u8], flags: Flags, id: MessageId) -> Header {
    if flags.has(Flags::CONTENT) { Header::of(group, sender, body) } else { Header::plain(id) }
}

pub(crate) fn clamp(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

pub(crate) fn now_ms() -> i64 {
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

/// MIMI content asks a receiver to discard a message that expires in more than a year. The margin is for wrong clocks.
fn expires_too_late(new: &NewRow<'_>) -> bool {
    let sent_ms = new.accepted_ms.unwrap_or_else(now_ms);
    let most = (MAX_EXPIRY + 2 * MAX_CLOCK_OFFSET).as_millis() as i64;
    new.header.expires.map(expiry).is_some_and(|ms| if ms < 0 { -ms > most } else { ms - sent_ms > most })
}

/// Stores a message, and applies the actions that concern it or that it is. Returns false if a message with its id was there already.
pub(crate) fn insert(db: &Connection, group: &AnyGroupId, new: &NewRow<'_>) -> Result<bool, StoreError> {
    tasks::finish_forgetting(db, group)?;
    let rows = Rows::of(db, group)?;
    let before_import = new.imported.map(|_| bounds::bytes(db, group)).transpose()?;
    let mut known = rows::find(db, group, &new.header.id)?;
    // An older version has stored or exported a plain message of a DeMLS group under the id from its entry.
    if let (None, Kind::Plain, Some(from_entry)) =
        (&known, new.header.kind, new.message_id.filter(|id| *id != new.header.id))
    {
        known = rows::find(db, group, &from_entry)?.filter(|known| known.header.id == from_entry);
    }
    // A device that has not read the log up to a message cannot say that it counts.
    let may_count =
        new.imported.is_none_or(|imported| imported.is_final() && !Rank(new.position).is_estimate());
    if let Some(void) = known.take_if(|known| known.is_void && !new.is_void && may_count) {
        effects::update(
            db,
            &void,
            "kind = 5, item_id = iif(message_id IS NULL, ?3, NULL), body = x'', erased = 4, search_id = 0",
            [0; 32],
        )?;
    }
    // An archive may have brought the first copy of what a member now replays.
    let is_replay = known.as_ref().map_or(Ok(false), |known| {
        Ok::<_, StoreError>(known.order.1 >= 0 || (known.order.0 < new.position && is_placed(db, known)?))
    })?;
    let is_new = match (&known, new.imported) {
        (Some(known), Some(_)) if known.is_void => return Ok(false),
        (Some(known), Some(imported)) => return merge_imported(&rows, known, imported).map(|()| false),
        (Some(known), None) if is_replay || new.is_void => {
            let copy = Header {
                kind: Kind::Ignored,
                target: Some(Reference::to(known.header.id)),
                ..Header::plain(known.header.id)
            };
            write(&rows, group, new, &copy, Some(Erased::Useless), None)?;
            deletions::repeat_for_copy(db, group, &known.header.id, new.epoch)?;
            false
        }
        (known, imported) => {
            let mut was_notified = false;
            if let Some(imported_earlier) = known {
                was_notified = db.query_row(
                    "DELETE FROM messages WHERE group_id = ?1 AND seq = ?2 RETURNING is_unread = 2",
                    params![group.key(), imported_earlier.order.1],
                    |row| row.get(0),
                )?;
            }
            let ignored = Header { kind: Kind::Ignored, ..Header::plain(new.header.id) };
            let is_over_limit = new.header.kind == Kind::Edit
                && imported.or(known.as_ref()).is_none()
                && bounds::is_edit_over_limit(db, group, new.body.len())?;
            let (header, known) = (
                if is_over_limit || expires_too_late(new) { &ignored } else { &new.header },
                imported.or(known.as_ref()),
            );
            let erased =
                if is_over_limit { Some(Erased::Useless) } else { known.and_then(|known| known.erased) };
            write(&rows, group, new, header, erased, known)?;
            if was_notified {
                let update =
                    "UPDATE messages SET is_unread = 2 WHERE group_id = ?1 AND seq = ?2 AND is_unread";
                db.execute(update, params![group.key(), new.number])?;
            }
            true
        }
    };
    decided(db, group, new.number, new.is_void)?;
    before_import.map_or(Ok(()), |before| bounds::add_to_history(db, group, before))?;
    bounds::enforce(db, group, new.body.len())?;
    Ok(is_new)
}

/// `known` is what an archive says about the message.
fn write(
    rows: &Rows<'_>,
    group: &AnyGroupId,
    new: &NewRow<'_>,
    header: &Header,
    erased: Option<Erased>,
    known: Option<&Message>,
) -> Result<(), StoreError> {
    let (db, is_there) = (rows.db, erased.is_none_or(|why| why == Erased::Superseded));
    let is_unread = header.kind.is_item()
        && is_there
        && !(new.is_quiet || new.is_void)
        && person_of(new.sender) != person_of(&own_id(db)?)
        && known.is_none_or(|known| known.is_unread)
        && !new.stream_seq.map_or(Ok(false), |seq| unread::was_read_elsewhere(db, group, new.sender, seq))?;
    let expires_ms = known.and_then(|known| known.expires_ms).map(clamp).or(header.expires.map(expiry));
    let resolve =
        |reference: Option<Reference>| reference.map(|named| rows.resolve(named).map(|id| id.0)).transpose();
    let has_own_id = new.message_id.is_none_or(|id| id != header.id) && erased != Some(Erased::Useless);
    let (place, log_seq, entry) = new.place.columns();
    let mut insert = db.prepare_cached(
        "INSERT OR IGNORE INTO messages (group_id, seq, epoch, sender, item, body, place, log_seq, entry_id, message_id, position, first_entry,
             accepted_ms, item_id, kind, target, thread, expires_ms, erased, by_admin, is_quiet, is_unread, stored_ms, version, reply_to, stream_seq)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19, ?20, ?21, ?22, ?23, ?24, ?25, ?26)",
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
        new.message_id.or((!has_own_id).then_some(header.id)).map(|id| id.0),
        new.position,
        new.first_entry,
        new.accepted_ms,
        has_own_id.then_some(header.id.0),
        header.kind as u8,
        resolve(header.target)?,
        header.thread,
        expires_ms.filter(|_| is_there || (erased == Some(Erased::Deleted) && header.kind.is_item())),
        erased.map_or(0, |erased| erased as u8),
        match (new.imported, group) {
            (_, AnyGroupId::Dimls(_)) => Some(false),
            // Whatever roles and members its group has or gets, nobody is an admin in a direct conversation.
            _ if direct::random_part(group.as_bytes()).is_some() => Some(false),
            (imported, _) => imported.map(|imported| imported.by_admin == Some(true)),
        },
        new.is_quiet,
        is_unread,
        new.imported.map_or_else(now_ms, |imported| clamp(imported.time_ms)),
        header.version,
        resolve(header.reply_to.filter(|_| erased == Some(Erased::Superseded)))?,
        new.stream_seq,
    ])?;
    if erased.is_some() {
        effects::forget_copy(db, group, log_seq.map(clamp))?;
    }
    // A reply may name an erased edit of this message, and no index finds that edit.
    if new.imported.is_some() && journal::exists(db)? {
        journal::note(db, group, None)?;
    }
    // An older client may have named this message before it arrived here.
    if let Some(from_entry) = new.message_id.filter(|_| has_own_id && header.kind == Kind::Plain) {
        db.prepare_cached("UPDATE messages INDEXED BY messages_by_target SET target = ?3 WHERE group_id = ?1 AND target = ?2 AND erased = 0")?
            .execute(params![group.key(), from_entry.0, header.id.0])?;
    }
    Ok(())
}

/// Whether a message has its position from the log. One that was provisional when it was exported has not.
fn is_placed(db: &Connection, message: &Message) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT 1 FROM messages WHERE group_id = ?1 AND seq = ?2 AND accepted_ms IS NOT NULL",
    )?;
    Ok(matches!(message.group, AnyGroupId::Logged(_))
        && query.exists(params![message.group.key(), message.order.1])?)
}

/// The other device may know of a deletion from before this one had joined, the final place of a message that was provisional, or the first
/// place of one that was replayed.
fn merge_imported(rows: &Rows<'_>, known: &Message, imported: &Message) -> Result<(), StoreError> {
    let is_better =
        if is_placed(rows.db, known)? { imported.order.0 < known.order.0 } else { known.order.1 < 0 };
    if is_better && matches!(known.group, AnyGroupId::Logged(_)) && imported.is_final() {
        effects::update(rows.db, known, "position = ?3", imported.order.0)?;
        effects::update(rows.db, known, "accepted_ms = ?3", clamp(imported.time_ms))?;
    }
    if known.is_unread && !imported.is_unread {
        effects::update(rows.db, known, "is_unread = ?3", 0)?;
    }
    if known.header.kind == Kind::Edit && (known.erased, imported.erased) == (Some(Erased::Superseded), None)
    {
        effects::restore_edit(rows, known, &imported.body)?;
    }
    imported.end().map_or(Ok(()), |why| effects::erase_with_related(rows, known, why))
}

/// Applies a message that is new, or whose place the log has just decided. `is_void`: the log had removed its sender by then.
pub(crate) fn decided(
    db: &Connection,
    group: &AnyGroupId,
    number: i64,
    is_void: bool,
) -> Result<(), StoreError> {
    let Some(mut message) =
        rows::select(db, "WHERE group_id = ?1 AND seq = ?2", params![group.key(), number])?.pop()
    else {
        return Ok(());
    };
    if is_void {
        effects::update(db, &message, "is_void = ?3, is_unread = 0, resend = 0", true)?;
        message.is_void = true;
    }
    let rows = Rows::of(db, group)?;
    let Some(original) =
        message.header.target_id().filter(|_| message.header.kind == Kind::Ignored && !message.is_void)
    else {
        return effects::apply(&rows, &message);
    };
    // A replayed message counts once, at its first place in the log.
    let is_later = |original: &Message| message.stage == Stage::Final && original.order.0 > message.order.0;
    let Some(original) = rows::find(db, group, &original)?.filter(is_later) else { return Ok(()) };
    let set = "(position, place, log_seq, entry_id, accepted_ms) =
               (SELECT position, place, log_seq, entry_id, accepted_ms FROM messages WHERE group_id = ?1 AND seq = ?3)";
    effects::update(db, &original, set, number)?;
    effects::apply(&rows, &Message { stage: Stage::Final, ..original })
}

/// Keeps the id of a failed message that was queued again under a new one, as a hidden row that refers to that.
pub(crate) fn note_new_id(db: &Connection, failed: &Message, new_id: &MessageId) -> Result<(), StoreError> {
    let number = rows::lowest_number(db, &failed.group)? - 1;
    db.execute(
        "INSERT OR IGNORE INTO messages (group_id, seq, epoch, sender, body, item_id, kind, target, erased) VALUES (?1, ?2, 0, ?3, x'', ?4, 5, ?5, 4)",
        params![failed.group.key(), number, failed.sender, failed.header.id.0, new_id.0],
    )?;
    Ok(())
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

/// Completes a transaction that has read a group's log up to entry `seq`: decides which of the deletions up to there are by admins.
pub(crate) fn catch_up(db: &Connection, group: &AnyGroupId, seq: u64) -> Result<(), StoreError> {
    let mut query = db.prepare_cached(
        "SELECT seq, log_seq, sender FROM messages INDEXED BY undecided_deletions
         WHERE group_id = ?1 AND kind = 4 AND by_admin IS NULL AND log_seq <= ?2",
    )?;
    let rows = query
        .query_map(params![group.key(), clamp(seq)], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
    for (number, log_seq, sender) in rows.collect::<Result<Vec<(i64, i64, Vec<u8>)>, _>>()? {
        let Some(admins) = admins::at(db, group, log_seq)? else { continue };
        let update = "UPDATE messages SET by_admin = ?3 WHERE group_id = ?1 AND seq = ?2";
        db.prepare_cached(update)?.execute(params![group.key(), number, admins.contains(&sender)])?;
        decided(db, group, number, false)?;
    }
    conversations::catch_up(db, group)
}

/// When [`expire`] has something to do next, in milliseconds since 1970.
pub(crate) fn next_expiry(db: &Connection) -> Result<Option<u64>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT min(at) FROM (SELECT min(expires_ms) AS at FROM messages WHERE expires_ms >= 0
         UNION ALL SELECT 0 FROM messages INDEXED BY expiring_after_reading WHERE expires_ms < 0 AND NOT is_unread
         UNION ALL SELECT min(expires_ms) FROM outbox WHERE expires_ms >= 0)",
    )?;
    Ok(query.query_row([], |row| row.get::<_, Option<i64>>(0))?.map(i64::unsigned_abs))
}

/// The messages that were read and whose timers have not started, and those that have expired by `?1`.
const TO_START: &str = "INDEXED BY expiring_after_reading WHERE expires_ms < 0 AND NOT is_unread";
const EXPIRED: &str = "INDEXED BY expiring_messages WHERE expires_ms BETWEEN 0 AND ?1";
/// Timers that one step starts.
const TIMERS_PER_STEP: u32 = 512;

/// One step of erasing the messages that have expired, and of starting the timers of those that were read. Returns the groups and ids of
/// the former.
pub(crate) fn expire(db: &Connection, now_ms: u64) -> Result<Vec<(AnyGroupId, MessageId)>, StoreError> {
    let (now, mut budget, mut erased) = (clamp(now_ms), Budget::ERASE, Vec::new());
    for read in rows::select(db, &format!("{TO_START} LIMIT ?1"), [TIMERS_PER_STEP])? {
        effects::update(db, &read, "expires_ms = ?3 - expires_ms", now)?;
    }
    let expired = rows::select(db, &format!("{EXPIRED} LIMIT ?2"), [now, budget.max_rows()])?;
    for message in expired.into_iter().take_while(|message| budget.take(message.size)) {
        let rows = Rows::of(db, &message.group)?;
        effects::erase_with_related(&rows, &message, Erased::Expired)?;
        // A row that was erased for another reason would otherwise be due for ever.
        if message.end().is_some() {
            effects::update(db, &message, "expires_ms = ?3", None::<i64>)?;
        }
        if !rows.groups.is_empty() {
            erased.push((message.group, message.header.id));
        }
    }
    Ok(erased)
}

/// For how many messages [`expire`] has something to do, up to `limit`.
pub(super) fn count_due(db: &Connection, now_ms: u64, limit: i64) -> Result<u64, StoreError> {
    let mut query = db.prepare_cached(&format!(
        "SELECT count(*) FROM (SELECT 1 FROM messages {EXPIRED} UNION ALL SELECT 1 FROM messages {TO_START} LIMIT ?2)"
    ))?;
    Ok(query.query_row([clamp(now_ms), limit], |row| row.get::<_, i64>(0))?.unsigned_abs())
}

/// The groups and outbox numbers of the queued and failed messages that have expired.
pub(crate) fn expired_in_outbox(db: &Connection, now_ms: u64) -> Result<Vec<(AnyGroupId, u64)>, StoreError> {
    let mut query = db.prepare("SELECT group_id, id FROM outbox WHERE expires_ms BETWEEN 0 AND ?1")?;
    let rows =
        query.query_map([clamp(now_ms)], |row| Ok((row.get(0)?, row.get::<_, i64>(1)?.unsigned_abs())))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// What has to be added to this device's clock to get the service's time, as last measured.
pub(crate) fn clock_offset_ms(db: &Connection) -> Result<i64, StoreError> {
    Ok(db.query_row("SELECT clock_offset_ms FROM identity", [], |row| row.get(0))?)
}

/// Returns the groups that have expiring messages.
pub(crate) fn set_clock_offset_ms(db: &Connection, offset_ms: i64) -> Result<Vec<AnyGroupId>, StoreError> {
    db.execute("UPDATE identity SET clock_offset_ms = ?1", [offset_ms])?;
    let mut query = db.prepare(
        "SELECT DISTINCT group_id FROM messages INDEXED BY expiring_messages WHERE expires_ms >= 0",
    )?;
    Ok(query.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

/// Deletes what has arrived in a group since this device was last invited to it. Returns whether there was anything. The edit of an earlier
/// message stays, because it has that message's only text.
pub(crate) fn forget_stay(db: &Connection, group: &AnyGroupId) -> Result<bool, StoreError> {
    let since = |column, limit| {
        format!(
            "WHERE group_id = ?1 AND {column} > coalesce((SELECT {limit} FROM conversations WHERE group_id = ?1), 0)"
        )
    };
    let (messages, changes) = (since("seq", "stay_seq"), since("position", "stay_position"));
    let mut deleted = db.execute(&format!("DELETE FROM changes {changes}"), [group.key()])?
        + db.execute(
            &format!("DELETE FROM messages {messages} AND (kind != 3 OR NOT is_attached)"),
            [group.key()],
        )?;
    let rows = Rows::of(db, group)?;
    for edit in rows::select(db, &messages, [group.key()])? {
        if edit.header.target_id().map(|target| rows.find(&target)).transpose()?.flatten().is_none() {
            deleted += db.execute(
                "DELETE FROM messages WHERE group_id = ?1 AND seq = ?2",
                params![group.key(), edit.order.1],
            )?;
        }
    }
    if deleted > 0 {
        count_erasure(db)?;
    }
    Ok(deleted > 0)
}

/// Deletes a group's timeline. Its messages are hidden at once, and erased by a [task](tasks).
pub(crate) fn forget(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    tasks::queue_forgetting(db, group)?;
    let mut deleted = 0;
    for table in ["usage", "outbox", "changes", "departures", "backlogs", "admins", "conversations"] {
        deleted += db.execute(&format!("DELETE FROM {table} WHERE group_id = ?1"), [group.key()])?;
    }
    if deleted > 0 { count_erasure(db) } else { Ok(()) }
}

//! Reading the timeline: the stored messages of a group, followed by those in its outbox.

use group_log::flags::Flags;
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    admins, outbox,
    timeline::{self, clamp, select},
};
use crate::model::{
    AnyGroupId, MessageId, StoreError,
    timeline::{Erased, Kind, Message, Related, Stage},
};

/// Posts and plain messages that have not expired, and are no replays.
const IS_SHOWN: &str = "kind <= 1 AND erased < 2 AND NOT (kind = 1 AND EXISTS (
    SELECT 1 FROM messages AS first INDEXED BY messages_by_item WHERE first.group_id = ?1 AND first.item_id = messages.item_id
    AND (first.position, first.seq) < (messages.position, messages.seq)))";
/// The numbers of queued messages begin here, so that they follow all stored ones.
const OUTBOX: i64 = i64::MAX / 2;

/// Which messages a page has.
#[derive(Clone, Copy)]
pub(crate) struct Range<'a> {
    /// They come before this place.
    pub(crate) before: (i64, i64),
    /// Their time is lower than this.
    pub(crate) before_ms: u64,
    /// Only the replies in this thread.
    pub(crate) thread: Option<&'a [u8]>,
    pub(crate) with_quiet: bool,
    pub(crate) limit: usize,
}

impl Range<'_> {
    pub(crate) const fn newest(limit: usize) -> Self {
        Range { before: (i64::MAX, i64::MAX), before_ms: u64::MAX, thread: None, with_quiet: true, limit }
    }
}

/// One group's timeline, within one access to the store.
pub(crate) struct Reader<'a> {
    db: &'a Connection,
    pub(crate) group: AnyGroupId,
    pub(crate) queued: Vec<Message>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(db: &'a Connection, group: AnyGroupId, now_ms: u64) -> Result<Self, StoreError> {
        let items = if let AnyGroupId::Logged(id) = &group { outbox::read(db, id)? } else { Vec::new() };
        let mut queued = Vec::new();
        for item in items.iter().filter(|item| item.is_said()) {
            let sender = timeline::own_id(db)?;
            let header = timeline::header(
                &group,
                &sender,
                &item.body,
                item.flags(),
                MessageId::of_number(b"outbox", &sender, item.id),
            );
            let expires_ms = header.expires.and_then(|expires| timeline::expiry(expires).try_into().ok());
            queued.push(Message {
                header,
                order: (i64::MAX, OUTBOX.saturating_add(clamp(item.id))),
                sender,
                body: item.body.clone(),
                stage: Stage::Outbox { item: item.id, is_submitted: !item.message.is_empty() },
                erased: expires_ms.is_some_and(|ms| ms <= now_ms).then_some(Erased::Expired),
                by_admin: None,
                is_quiet: item.flags().has(Flags::QUIET),
                is_unread: false,
                time_ms: now_ms,
                expires_ms,
            });
        }
        Ok(Reader { db, group, queued })
    }

    /// The message with this id, of whatever kind.
    pub(crate) fn find(&self, id: &MessageId) -> Result<Option<Message>, StoreError> {
        let stored = timeline::find(self.db, &self.group, id)?.into_iter().next();
        Ok(stored.or_else(|| self.queued.iter().find(|message| message.header.id == *id).cloned()))
    }

    /// The last messages of a range, oldest first.
    pub(crate) fn page(&self, range: Range<'_>) -> Result<Vec<Message>, StoreError> {
        let Range { before: (position, seq), before_ms, thread, with_quiet, limit } = range;
        let (index, in_thread) = if thread.is_some() {
            ("messages_by_thread", "thread = ?7")
        } else {
            ("messages_by_position", "?7 IS NULL")
        };
        let which = format!(
            "INDEXED BY {index} WHERE group_id = ?1 AND {in_thread} AND (position, seq) < (?2, ?3) AND coalesce(accepted_ms, stored_ms) < ?4
             AND (?5 OR NOT is_quiet) AND {IS_SHOWN} ORDER BY position DESC, seq DESC LIMIT ?6"
        );
        let values = params![
            self.group.key(),
            position,
            seq,
            clamp(before_ms),
            with_quiet,
            clamp(limit as u64),
            thread
        ];
        let mut page = select(self.db, &which, values)?;
        page.reverse();
        let is_in_range = |message: &&Message| {
            message.header.kind.is_item()
                && message.erased.is_none()
                && (message.order < range.before && message.time_ms < before_ms)
                && (with_quiet || !message.is_quiet)
                && thread.is_none_or(|thread| message.header.thread.as_deref() == Some(thread))
        };
        page.extend(self.queued.iter().filter(is_in_range).cloned());
        page.drain(..page.len().saturating_sub(limit));
        Ok(page)
    }

    /// The messages of these kinds that are about `message`, and those that are about them in turn.
    pub(crate) fn related(&self, message: &Message, kinds: &[Kind]) -> Result<Related, StoreError> {
        let (mut related, mut targets) = (Related::default(), vec![message.header.id]);
        // The longest chain that matters: an edit, a reaction to that version, an edit of the reaction, and its deletion.
        for _ in 0..4 {
            for target in std::mem::take(&mut targets) {
                let mut all: Vec<_> = self
                    .queued
                    .iter()
                    .filter(|queued| queued.header.target == Some(target))
                    .cloned()
                    .collect();
                for kind in kinds {
                    all.extend(timeline::about(self.db, &self.group, &target, *kind)?);
                }
                if all
                    .iter()
                    .any(|message| message.header.kind == Kind::Deletion && message.by_admin.is_none())
                {
                    related.admins = admins::at(self.db, &self.group, i64::MAX)?.unwrap_or_default();
                }
                targets.extend(
                    all.iter()
                        .filter(|message| message.header.kind != Kind::Deletion)
                        .map(|message| message.header.id),
                );
                related.insert(target, all);
            }
            targets.sort();
            targets.dedup();
        }
        Ok(related)
    }

    /// How many replies the thread of a message has.
    pub(crate) fn count_thread(&self, root: &MessageId) -> Result<u32, StoreError> {
        let mut query = self.db.prepare_cached(
            "SELECT count(DISTINCT item_id) FROM messages INDEXED BY messages_by_thread WHERE group_id = ?1 AND thread = ?2 AND erased = 0",
        )?;
        let queued =
            self.queued.iter().filter(|message| message.header.thread.as_deref() == Some(&root.0)).count();
        Ok(query.query_row(params![self.group.key(), root.0], |row| row.get::<_, u32>(0))? + queued as u32)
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
    let Some(message) = select(db, "WHERE group_id = ?1 AND seq = ?2", params![group.key(), number])?.pop()
    else {
        return Ok(None);
    };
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

/// All messages of a group, in the order of the log.
pub(crate) fn all(db: &Connection, group: &AnyGroupId) -> Result<Vec<Message>, StoreError> {
    select(db, "INDEXED BY messages_by_position WHERE group_id = ?1 ORDER BY position, seq", [group.key()])
}

/// The lowest and the highest local number, or 0.
pub(crate) fn numbers(db: &Connection, group: &AnyGroupId) -> Result<(i64, i64), StoreError> {
    let mut query = db.prepare_cached(
        "SELECT coalesce((SELECT min(seq) FROM messages WHERE group_id = ?1), 0), coalesce((SELECT max(seq) FROM messages WHERE group_id = ?1), 0)",
    )?;
    Ok(query.query_row([group.key()], |row| Ok((row.get(0)?, row.get(1)?)))?)
}

/// The bytes of all bodies of a group.
pub(crate) fn bytes(db: &Connection, group: &AnyGroupId) -> Result<u64, StoreError> {
    let sum = "SELECT coalesce(sum(length(body)), 0) FROM messages WHERE group_id = ?1";
    Ok(db.prepare_cached(sum)?.query_row([group.key()], |row| row.get::<_, i64>(0))?.unsigned_abs())
}

//! Reading a conversation's timeline: the stored messages, followed by those in the outbox, with the actions that are not final applied.

use group_log::flags::Flags;
use rusqlite::{Connection, params};

use super::{
    admins,
    bounds::Class,
    changes, outbox,
    rows::{self, MERGE_KEY, Rows},
    timeline::{self, clamp},
};
use crate::{
    limits::MAX_THREAD_COUNT,
    model::{
        AnyGroupId, MessageId, StoreError,
        timeline::{Erased, Kind, LocalId, Message, Reference, Stage, direct, is_reaction, last_edit},
    },
};

/// The numbers of queued messages begin here, so that they follow all stored ones.
const OUTBOX: i64 = i64::MAX / 2;
/// The deletion of a reaction to an edit is three steps from its item.
const MAX_ACTION_DEPTH: usize = 3;
/// Each retry can give a message a new id.
const MAX_FORMER_IDS: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Older,
    Newer,
}

impl Direction {
    /// The comparison for what lies this way, and the order that begins with the nearest.
    pub(super) fn sql(self) -> (&'static str, &'static str) {
        if self == Direction::Older { ("<", "DESC") } else { (">", "ASC") }
    }

    /// Whether `one` lies this way from `other`.
    fn is_beyond<T: Ord>(self, one: T, other: T) -> bool {
        if self == Direction::Older { one < other } else { one > other }
    }
}

/// Which items a page has.
#[derive(Clone, Copy)]
pub(crate) struct Range<'a> {
    pub(crate) direction: Direction,
    /// They lie beyond this place, and beyond this [merge key](Message::merge_key).
    pub(crate) from: (i64, i64),
    pub(crate) from_ms: i64,
    /// Only the replies in this thread.
    pub(crate) thread: Option<&'a [u8]>,
    pub(crate) with_quiet: bool,
    pub(crate) with_changes: bool,
    pub(crate) limit: usize,
}

impl Range<'_> {
    /// Begins at the end of the timeline, or at its start.
    pub(crate) fn new(direction: Direction, limit: usize) -> Self {
        let end = if direction == Direction::Older { i64::MAX } else { i64::MIN };
        Range {
            direction,
            from: (end, end),
            from_ms: end,
            thread: None,
            with_quiet: true,
            with_changes: false,
            limit,
        }
    }

    pub(crate) fn includes(&self, message: &Message) -> bool {
        (self.with_quiet || !message.is_quiet)
            && (self.with_changes || message.change.is_none())
            && self.thread.is_none_or(|thread| message.header.thread.as_deref() == Some(thread))
    }
}

/// One conversation's timeline, within one access to the store. Stored messages come without their bodies, unless a method says otherwise.
pub(crate) struct Reader<'a> {
    pub(crate) rows: Rows<'a>,
    /// This device's queued and failed messages.
    pub(crate) unsent: Vec<Message>,
    /// By the service's clock.
    pub(crate) now_ms: u64,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(db: &'a Connection, group: &AnyGroupId, now_ms: u64) -> Result<Self, StoreError> {
        let (rows, mut unsent) = (Rows::of(db, group)?, Vec::new());
        for group in &rows.groups {
            for (item, failure) in
                outbox::read_with_failed(db, group)?.into_iter().filter(|(item, _)| item.is_said())
            {
                let (sender, id) = (timeline::own_id(db)?, item.id);
                let mut header = timeline::header(
                    group,
                    &sender,
                    &item.body,
                    item.flags(),
                    LocalId::Queued(id).encode(group),
                );
                header.target =
                    header.target.map(|named| rows.resolve(named).map(Reference::to)).transpose()?;
                unsent.push(Message {
                    order: (i64::MAX, OUTBOX.saturating_add(clamp(id))),
                    stage: match failure {
                        Some(why) => Stage::Failed { item: id, why },
                        None => Stage::Outbox { item: id, is_submitted: item.is_submitted() },
                    },
                    is_quiet: item.flags().has(Flags::QUIET),
                    // An older version did not store the time.
                    time_ms: item.queued_ms().unwrap_or(now_ms),
                    expires_ms: header.expires.and_then(|expires| timeline::expiry(expires).try_into().ok()),
                    ..Message::new(group.clone(), header, sender, item.body.clone())
                });
            }
        }
        let mut reader = Reader { rows, unsent, now_ms };
        reader.place_failed_deletions()?;
        Ok(reader)
    }

    /// Gives each failed deletion an item that shows its failure. Its target can be void or trimmed here while others still have a copy.
    fn place_failed_deletions(&mut self) -> Result<(), StoreError> {
        for index in 0..self.unsent.len() {
            let deletion = &self.unsent[index];
            let (Stage::Failed { .. }, Some(target)) = (&deletion.stage, deletion.header.target_id()) else {
                continue;
            };
            if !deletion.deletes_item() || self.item(&target)?.is_some() {
                continue;
            }
            let stored = self.rows.find(&target)?;
            if let Some(copy) = &stored
                && let Some(plain) = self.failed_as(copy)?
            {
                self.unsent[index].header.target = Some(Reference::to(plain));
            } else if !stored.as_ref().is_some_and(|stored| self.has_expired(stored)) {
                let id = if self.is_former(&target)? { deletion.header.id } else { target };
                let placeholder = &mut self.unsent[index];
                (placeholder.header.id, placeholder.header.kind, placeholder.header.target) =
                    (id, Kind::Post, None);
                (placeholder.erased, placeholder.is_quiet) = (Some(Erased::Deleted), false);
                if let Some(stored) = stored {
                    placeholder.sender = stored.sender;
                }
            }
        }
        Ok(())
    }

    /// The id under which a plain message has failed, if this is its void copy and it still has an item.
    fn failed_as(&self, copy: &Message) -> Result<Option<MessageId>, StoreError> {
        let id = rows::item_of(self.rows.db, copy)?.map(|item| LocalId::Queued(item).encode(&copy.group));
        Ok(id.map(|id| self.item(&id)).transpose()?.flatten().and(id))
    }

    /// Leaves out the outbox, which is costly to load for each event.
    pub(crate) fn of_stored(db: &'a Connection, group: &AnyGroupId, now_ms: u64) -> Result<Self, StoreError> {
        Ok(Reader { rows: Rows::of(db, group)?, unsent: Vec::new(), now_ms })
    }

    /// The message or change with this id, of whatever kind.
    fn find(&self, id: &MessageId) -> Result<Option<Message>, StoreError> {
        let stored = self.rows.find(id)?.filter(|message| !message.is_void);
        if let Some(found) =
            stored.or_else(|| self.unsent.iter().find(|message| message.header.id == *id).cloned())
        {
            return Ok(Some(found));
        }
        let db = self.rows.db;
        match self.rows.groups.iter().find_map(|group| Some((group, LocalId::decode(id, group)?))) {
            Some((group, LocalId::Change(position, number))) => changes::find(db, group, position, number),
            // It has been sent since, and has another id now.
            Some((group, LocalId::Queued(item))) => {
                Ok(rows::plain_of_item(db, group, item)?.filter(|sent| !sent.is_void))
            }
            None => Ok(None),
        }
    }

    /// Whether an id is one that only this device gives to an item.
    pub(crate) fn is_local(&self, id: &MessageId) -> bool {
        self.rows.groups.iter().any(|group| LocalId::decode(id, group).is_some())
    }

    /// Whether a message had this id until this device retried it.
    pub(crate) fn is_former(&self, id: &MessageId) -> Result<bool, StoreError> {
        Ok(self.find(id)?.is_some_and(|row| row.header.kind == Kind::Ignored && row.header.target.is_some()))
    }

    /// The item that has this id, or that the message with this id is about. It may have expired.
    pub(crate) fn item(&self, id: &MessageId) -> Result<Option<Message>, StoreError> {
        let (mut id, mut actions) = (*id, 0);
        for _ in 0..=MAX_ACTION_DEPTH + MAX_FORMER_IDS {
            let Some(message) = self.find(&id)? else { break };
            actions += usize::from(message.header.kind != Kind::Ignored);
            match message.header.target_id() {
                _ if message.header.kind.is_item() => return Ok(Some(message)),
                Some(target) if actions <= MAX_ACTION_DEPTH => id = target,
                _ => break,
            }
        }
        Ok(None)
    }

    pub(crate) fn has_expired(&self, message: &Message) -> bool {
        message.has_expired(self.now_ms)
    }

    /// The items of a range that lie beyond `anchor`, the nearest first. Several groups are merged by time, and each keeps its own order.
    pub(crate) fn page(
        &self,
        range: Range<'_>,
        anchor: Option<&Message>,
    ) -> Result<Vec<Message>, StoreError> {
        let (groups, direction, mut lists) = (&self.rows.groups, range.direction, Vec::new());
        let anchor = anchor.map(|anchor| (groups.iter().position(|group| *group == anchor.group), anchor));
        for (part, group) in groups.iter().enumerate() {
            let range = match anchor {
                None => range,
                Some((own, anchor)) if own == Some(part) => Range { from: anchor.order, ..range },
                Some((own, anchor)) => {
                    // Among items of the same millisecond, the order of the groups decides.
                    let step = if direction == Direction::Older { 1 } else { -1 };
                    Range {
                        from_ms: anchor
                            .merge_key()
                            .saturating_add(step * i64::from(direction.is_beyond(Some(part), own))),
                        ..range
                    }
                }
            };
            lists.push(self.page_of(group, &range)?.into_iter().peekable());
        }
        let nearest = || {
            let heads = lists
                .iter_mut()
                .enumerate()
                .filter_map(|(part, list)| Some((list.peek()?.merge_key(), part)));
            let (_, part) = if direction == Direction::Older { heads.max() } else { heads.min() }?;
            lists[part].next()
        };
        Ok(std::iter::from_fn(nearest).take(range.limit).collect())
    }

    fn page_of(&self, group: &AnyGroupId, range: &Range<'_>) -> Result<Vec<Message>, StoreError> {
        let (db, (beyond, order)) = (self.rows.db, range.direction.sql());
        let (index, in_thread) = if range.thread.is_some() {
            ("messages_by_thread", "thread = ?7")
        } else {
            ("messages_by_class", "?7 IS NULL")
        };
        let which = format!(
            "INDEXED BY {index} WHERE group_id = ?1 AND class = ?2 AND {in_thread} AND (position, seq) {beyond} (?3, ?4)
             AND {MERGE_KEY} {beyond} ?5 AND coalesce(expires_ms, -1) NOT BETWEEN 0 AND ?6
             ORDER BY position {order}, seq {order} LIMIT ?8"
        );
        let is_in_range = |message: &&Message| {
            message.group == *group
                && message.header.kind.is_item()
                && !self.has_expired(message)
                && range.includes(message)
                && range.direction.is_beyond(message.order, range.from)
                && range.direction.is_beyond(message.merge_key(), range.from_ms)
        };
        let mut page: Vec<_> = self.unsent.iter().filter(is_in_range).cloned().collect();
        for class in [Class::Item].into_iter().chain(range.with_quiet.then_some(Class::QuietItem)) {
            let ((position, seq), now, limit) = (range.from, clamp(self.now_ms), clamp(range.limit as u64));
            page.extend(rows::select(
                db,
                &which,
                params![group.key(), class as u8, position, seq, range.from_ms, now, range.thread, limit],
            )?);
        }
        if range.with_changes && range.thread.is_none() {
            page.extend(changes::page(db, group, range)?);
        }
        page.sort_by_key(|message| message.order);
        if range.direction == Direction::Older {
            page.reverse();
        }
        Ok(page)
    }

    /// The actions of one kind about a message, with those in the outbox. A failed one has no effect.
    pub(crate) fn about(&self, message: &Message, kind: Kind) -> Result<Vec<Message>, StoreError> {
        let is_queued = |queued: &&Message| {
            matches!(queued.stage, Stage::Outbox { .. })
                && queued.header.kind == kind
                && queued.header.target_id() == Some(message.header.id)
        };
        let mut all = self.rows.about(&message.header.id, kind)?;
        all.extend(self.unsent.iter().filter(is_queued).cloned());
        Ok(all)
    }

    /// The edits that compete for a message's content.
    pub(crate) fn edits(&self, message: &Message) -> Result<Vec<Message>, StoreError> {
        Ok(self.about(message, Kind::Edit)?.into_iter().filter(|edit| edit.may_edit(message)).collect())
    }

    /// The version to show: the last edit, or else the message itself. `None` if it is deleted or has expired.
    pub(crate) fn current(&self, message: &Message) -> Result<Option<Message>, StoreError> {
        if message.end().is_some() || self.has_expired(message) {
            return Ok(None);
        }
        for deletion in self.about(message, Kind::Deletion)? {
            if deletion.may_delete(message) || self.is_by_admin_at_head(&deletion)? {
                return Ok(None);
            }
        }
        Ok(last_edit(&self.edits(message)?).or(message.erased.is_none().then_some(message)).cloned())
    }

    /// An admin's deletion hides its target until the log has decided about it.
    fn is_by_admin_at_head(&self, deletion: &Message) -> Result<bool, StoreError> {
        let is_undecided =
            deletion.by_admin.is_none() && direct::random_part(deletion.group.as_bytes()).is_none();
        Ok(is_undecided
            && admins::at(self.rows.db, &deletion.group, i64::MAX)?
                .is_some_and(|admins| admins.contains(&deletion.sender)))
    }

    /// The reactions to a message in the order of the log, each with its text.
    pub(crate) fn reactions(&self, message: &Message) -> Result<Vec<(Message, String)>, StoreError> {
        let mut all = Vec::new();
        for reaction in self.about(message, Kind::Reaction)? {
            let Some(current) = self.current(&reaction)? else { continue };
            let texts = self.rows.with_body(current)?.shown().texts;
            all.extend(
                texts.into_iter().filter(|text| is_reaction(text)).map(|text| (reaction.clone(), text)),
            );
        }
        Ok(all)
    }

    /// This device's failed messages, each with the id of its item.
    pub(crate) fn failures(&self) -> Result<Vec<(MessageId, &Message)>, StoreError> {
        let mut all = Vec::new();
        for failed in self.unsent.iter().filter(|message| matches!(message.stage, Stage::Failed { .. })) {
            all.extend(self.item(&failed.header.id)?.map(|item| (item.header.id, failed)));
        }
        Ok(all)
    }

    /// How many replies the thread of a message has, up to [`MAX_THREAD_COUNT`].
    pub(crate) fn count_thread(&self, root: &MessageId) -> Result<u32, StoreError> {
        let mut query = self.rows.db.prepare_cached(
            "SELECT count(*) FROM (SELECT 1 FROM messages INDEXED BY messages_by_thread
             WHERE group_id = ?1 AND thread = ?2 AND class <= 1 AND erased != 1 AND coalesce(expires_ms, -1) NOT BETWEEN 0 AND ?4 LIMIT ?3)",
        )?;
        let mut count = self
            .unsent
            .iter()
            .filter(|message| message.header.thread.as_deref() == Some(&root.0) && !self.has_expired(message))
            .count() as u32;
        for group in &self.rows.groups {
            count += query
                .query_row(params![group.key(), root.0, MAX_THREAD_COUNT, clamp(self.now_ms)], |row| {
                    row.get::<_, u32>(0)
                })?;
        }
        Ok(count.min(MAX_THREAD_COUNT))
    }
}

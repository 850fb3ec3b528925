//! What a client wants in a group's log and has not seen there yet.

use group_log::{Content, EntryId, GroupId, StateId, flags::Flags, hash::entry_id};
use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

use super::{Store, rows::Rows, timeline, uint::signed};
use crate::{
    content::Body,
    limits::{MAX_ACTION_BYTES, MAX_FAILED_MESSAGES},
    model::{
        AnyGroupId, MessageId, StoreError, hexed,
        timeline::{Erased, Shown, Unsent},
    },
};

/// An outgoing item that is not in the log yet.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxItem {
    /// The item's id in the group's outbox. Ids are never reused.
    pub id: u64,
    /// The kind of item.
    pub kind: OutboxKind,
    /// The plaintext of the application message. Empty for a proposal.
    #[serde(with = "hexed")]
    pub body: Vec<u8>,
    /// The most recently built MLSMessage, or empty if it still has to be built.
    #[serde(with = "hexed")]
    pub message: Vec<u8>,
    /// The epoch in which the MLSMessage was built.
    pub epoch: u64,
    #[serde(with = "hexed")]
    state_id: [u8; 32],
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) special: Option<Special>,
    /// In a DeMLS group: the entry that it was first encrypted as. Later encryptions name it, so that readers show only one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "hexed")]
    first_entry: Vec<u8>,
    /// When it was stored, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    queued_ms: Option<u64>,
}

/// The number of the item that repeats a message of the history. There is one at a time, in front of all others.
const RESEND: u64 = 0;

/// How an application message differs from others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Special {
    /// It wakes nobody.
    Quiet,
    /// It holds the group's name, and is no message to the user.
    Name,
    /// Its body is MIMI content.
    Content,
    /// Both `Quiet` and `Content`.
    QuietContent,
}

impl Special {
    pub(crate) fn of(is_content: bool, is_quiet: bool) -> Option<Special> {
        match (is_content, is_quiet) {
            (false, false) => None,
            (false, true) => Some(Special::Quiet),
            (true, false) => Some(Special::Content),
            (true, true) => Some(Special::QuietContent),
        }
    }
}

/// The kinds of outbox items.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxKind {
    /// An application message.
    Message,
    /// A proposal to remove this client.
    Leave,
}

impl OutboxItem {
    pub(crate) fn new(id: u64, kind: OutboxKind, body: Vec<u8>) -> Self {
        let (message, first_entry) = (Vec::new(), Vec::new());
        let queued_ms = Some(timeline::now_ms().unsigned_abs());
        OutboxItem {
            id,
            kind,
            body,
            message,
            epoch: 0,
            state_id: [0; 32],
            special: None,
            first_entry,
            queued_ms,
        }
    }

    /// Repeats a message that is in the history already.
    pub(crate) fn resend(first: Option<EntryId>, body: Vec<u8>, special: Option<Special>) -> Self {
        let mut item = OutboxItem::new(RESEND, OutboxKind::Message, body);
        (item.first_entry, item.special) = (first.map(|first| first.0.to_vec()).unwrap_or_default(), special);
        item
    }

    pub(crate) fn queued_ms(&self) -> Option<u64> {
        self.queued_ms
    }

    /// Its MIMI content, unless it is plain.
    pub(crate) fn decoded(&self) -> Option<crate::content::Content> {
        self.flags().has(Flags::CONTENT).then(|| crate::content::Content::decode(&self.body).ok())?
    }

    /// The id of its MIMI content.
    pub(crate) fn message_id(&self) -> Option<MessageId> {
        let content = self.decoded()?;
        let (sender, room) = (content.sender_uri.unwrap_or_default(), content.room_uri.unwrap_or_default());
        Some(crate::content::message_id(&sender, &room, &self.body, &content.salt))
    }

    /// Of a new message that is not encrypted: the id whose deletion makes it needless. For an edit, that is its target.
    pub(crate) fn deletable_as(&self) -> Option<MessageId> {
        if !self.is_said() || !self.message.is_empty() || self.is_deletion() {
            return None;
        }
        self.decoded()?.replaces.or_else(|| self.message_id())
    }

    /// The attachments that it names.
    pub(crate) fn files(&self) -> Vec<crate::content::External> {
        self.decoded().and_then(|content| Shown::of(&content.part)).unwrap_or_default().files
    }

    /// Whether it is a new deletion, which has no content to hide from anybody.
    pub(crate) fn is_deletion(&self) -> bool {
        let is_deletion =
            |content: crate::content::Content| content.replaces.is_some() && content.part.body == Body::Null;
        self.is_said() && self.body.len() <= MAX_ACTION_BYTES && self.decoded().is_some_and(is_deletion)
    }

    pub(crate) fn is_resend(&self) -> bool {
        self.id == RESEND
    }

    pub(crate) fn is_name(&self) -> bool {
        self.special == Some(Special::Name)
    }

    /// Whether it is a new message of the user's.
    pub(crate) fn is_said(&self) -> bool {
        self.is_message() && !self.is_name() && !self.is_resend()
    }

    /// What it is in the log, as it was last made.
    pub(crate) fn content(&self) -> Content {
        let message = self.message.clone().into();
        match self.kind {
            OutboxKind::Message => Content::Application { message },
            OutboxKind::Leave => Content::Proposal { message },
        }
    }

    pub(crate) fn entry_id(&self) -> EntryId {
        entry_id(&self.state_id(), &self.content())
    }

    pub(crate) fn first_entry(&self) -> Option<EntryId> {
        EntryId::from_slice(&self.first_entry).ok()
    }

    /// Whether a gateway may have it. One that is cut off can deliver an earlier encryption, which another gateway has since refused.
    pub(crate) fn is_submitted(&self) -> bool {
        !self.message.is_empty() || !self.first_entry.is_empty()
    }

    /// Makes the current encryption the first one, unless there was another. Names are left out: repeating one is harmless, and older
    /// clients would not find its flag.
    pub(crate) fn note_first_entry(&mut self) {
        if self.is_said() && self.first_entry.is_empty() {
            self.first_entry = self.entry_id().0.to_vec();
        }
    }

    pub(crate) fn flags(&self) -> Flags {
        match self.special {
            None => Flags::default(),
            Some(Special::Quiet) => Flags::QUIET,
            Some(Special::Name) => Flags::QUIET.with(Flags::NAME),
            Some(Special::Content) => Flags::CONTENT,
            Some(Special::QuietContent) => Flags::QUIET.with(Flags::CONTENT),
        }
    }

    /// When a queued message expires, in the form of the column.
    fn expiry(&self) -> Option<i64> {
        (self.is_said() && self.message.is_empty()).then(|| self.decoded()?.expires)?.map(timeline::expiry)
    }

    pub(crate) fn authenticated_data(&self) -> Vec<u8> {
        let flags = self.flags();
        self.first_entry().map_or_else(|| flags.encode(), |first| flags.encode_resend(&first))
    }

    /// Returns whether the item is an application message.
    pub fn is_message(&self) -> bool {
        self.kind == OutboxKind::Message
    }

    /// Returns the state in which the MLSMessage was built.
    pub fn state_id(&self) -> StateId {
        StateId(self.state_id)
    }

    pub(crate) fn set_message(&mut self, message: Vec<u8>, epoch: u64, state: StateId) {
        (self.message, self.epoch, self.state_id) = (message, epoch, state.0);
    }

    /// The message has to be made again.
    pub(crate) fn forget_message(&mut self) {
        (self.message, self.epoch, self.state_id) = (Vec::new(), 0, [0; 32]);
    }
}

impl std::fmt::Debug for OutboxItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OutboxItem({}, {:?}, epoch {})", self.id, self.kind, self.epoch)
    }
}

impl Drop for OutboxItem {
    fn drop(&mut self) {
        self.body.zeroize();
    }
}

impl Store {
    /// Returns the number of items in a group's outbox.
    pub fn outbox_len(&self, group: &GroupId) -> Result<usize, StoreError> {
        let mut query = self
            .db()
            .prepare_cached("SELECT count(*) FROM outbox WHERE group_id = ?1 AND failure IS NULL")?;
        Ok(query.query_row([group.as_bytes()], |row| row.get::<_, i64>(0))?.try_into().unwrap_or(usize::MAX))
    }
}

/// A group's outbox, oldest first.
pub(crate) fn read(db: &Connection, group: &AnyGroupId) -> Result<Vec<OutboxItem>, StoreError> {
    select(db, group, false)?.into_iter().map(|row| row.map(|(item, _)| item)).collect()
}

/// A group's outbox and its failed messages, oldest first. A row that cannot be decoded is left out, so that the history stays readable.
pub(super) fn read_with_failed(
    db: &Connection,
    group: &AnyGroupId,
) -> Result<Vec<(OutboxItem, Option<Unsent>)>, StoreError> {
    Ok(select(db, group, true)?.into_iter().flatten().collect())
}

type Row = Result<(OutboxItem, Option<Unsent>), StoreError>;

fn select(db: &Connection, group: &AnyGroupId, with_failed: bool) -> Result<Vec<Row>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT item, failure FROM outbox WHERE group_id = ?1 AND (?2 OR failure IS NULL) ORDER BY id",
    )?;
    let rows = query
        .query_map(params![group.key(), with_failed], |row| <(Vec<u8>, Option<String>)>::try_from(row))?;
    let decode = |(item, failure): (Vec<u8>, Option<String>)| {
        Ok((
            serde_json::from_slice(&Zeroizing::new(item))?,
            failure.as_deref().map(serde_json::from_str).transpose()?,
        ))
    };
    rows.map(|row| Ok(decode(row?).map_err(|e: serde_json::Error| StoreError::damaged("outbox", e))))
        .collect()
}

/// Writes what differs between `old` and `new`.
pub(crate) fn write(
    db: &Connection,
    group: &AnyGroupId,
    old: &[OutboxItem],
    new: &[OutboxItem],
) -> Result<(), StoreError> {
    for gone in old.iter().filter(|o| new.iter().all(|n| n.id != o.id)) {
        db.execute(
            "DELETE FROM outbox WHERE group_id = ?1 AND id = ?2 AND failure IS NULL",
            params![group.key(), signed(gone.id)?],
        )?;
    }
    new.iter().filter(|item| !old.contains(item)).try_for_each(|item| put(db, group, item, None))
}

fn put(
    db: &Connection,
    group: &AnyGroupId,
    item: &OutboxItem,
    failure: Option<&Unsent>,
) -> Result<(), StoreError> {
    let damaged = |e| StoreError::damaged("outbox", e);
    let (bytes, failure) =
        (Zeroizing::new(serde_json::to_vec(item).map_err(damaged)?), failure.map(serde_json::to_string));
    db.execute(
        "INSERT INTO outbox (group_id, id, item, expires_ms, failure) VALUES (?1, ?2, ?3, ?4, ?5)
         ON CONFLICT (group_id, id) DO UPDATE SET item = excluded.item, expires_ms = excluded.expires_ms, failure = excluded.failure",
        params![group.key(), signed(item.id)?, *bytes, item.expiry(), failure.transpose().map_err(damaged)?],
    )?;
    super::uploads::link(db, group, item)
}

/// Keeps [`write`] from deleting the row of a message that is about to [`fail`], which would delete its queued files too.
pub(crate) fn keep_failing(
    db: &Connection,
    group: &AnyGroupId,
    item: &OutboxItem,
    why: &Unsent,
) -> Result<(), StoreError> {
    if item.files().is_empty() { Ok(()) } else { put(db, group, item, Some(why)) }
}

/// Takes a message out of the outbox, and keeps it for the timeline until the user retries or discards it.
pub(crate) fn fail(
    db: &Connection,
    group: &AnyGroupId,
    item: &OutboxItem,
    why: &Unsent,
) -> Result<(), StoreError> {
    let mut item = item.clone();
    item.forget_message();
    put(db, group, &item, Some(why))?;
    db.execute(
        "DELETE FROM outbox WHERE group_id = ?1 AND id IN
         (SELECT id FROM outbox WHERE group_id = ?1 AND failure IS NOT NULL ORDER BY id DESC LIMIT -1 OFFSET ?2)",
        params![group.key(), MAX_FAILED_MESSAGES],
    )?;
    discard_if_moot(&Rows::of(db, group)?, group, &item)
}

/// Deletes the failed edits of a conversation's deleted messages.
pub(super) fn discard_moot_edits(rows: &Rows<'_>) -> Result<(), StoreError> {
    let mut query =
        rows.db.prepare_cached("SELECT 1 FROM outbox WHERE group_id = ?1 AND failure IS NOT NULL")?;
    for group in &rows.groups {
        if query.exists([group.key()])? {
            let mut all = read_with_failed(rows.db, group)?.into_iter();
            all.try_for_each(|(item, failure)| {
                failure.map_or(Ok(()), |_| discard_if_moot(rows, group, &item))
            })?;
        }
    }
    Ok(())
}

fn discard_if_moot(rows: &Rows<'_>, group: &AnyGroupId, failed: &OutboxItem) -> Result<(), StoreError> {
    let edit = failed.decoded().filter(|content| content.part.body != Body::Null);
    let target = edit.and_then(|edit| edit.replaces).map(|id| rows.find(&id)).transpose()?.flatten();
    if target.is_some_and(|target| target.erased == Some(Erased::Deleted) && !target.is_void) {
        discard(rows.db, group, failed.id)?;
    }
    Ok(())
}

/// Fails all that waits in a group that can send nothing any more, without decoding it.
pub(crate) fn fail_all(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let why = serde_json::to_string(&Unsent::NotMember).map_err(|e| StoreError::damaged("outbox", e))?;
    db.execute(
        "UPDATE outbox SET failure = ?2 WHERE group_id = ?1 AND failure IS NULL",
        params![group.key(), why],
    )?;
    Ok(())
}

/// Deletes a failed message. Returns whether there was one with this number.
pub(crate) fn discard(db: &Connection, group: &AnyGroupId, id: u64) -> Result<bool, StoreError> {
    let deleted = db.execute(
        "DELETE FROM outbox WHERE group_id = ?1 AND id = ?2 AND failure IS NOT NULL",
        params![group.key(), signed(id)?],
    )? > 0;
    if deleted {
        timeline::count_erasure(db)?;
    }
    Ok(deleted)
}

/// The groups that have something to send.
pub(crate) fn waiting_groups(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    let mut query = db.prepare_cached("SELECT DISTINCT group_id FROM outbox WHERE failure IS NULL")?;
    Ok(query.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

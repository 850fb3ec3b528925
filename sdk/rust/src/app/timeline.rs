//! Reading a timeline, and marking it as read.

use std::collections::{BTreeMap, BTreeSet};

use group_log::person::person_of;
use rusqlite::Connection;

use super::{
    App, Delivery, Error, ErrorReason, Group, Quote, Reaction, TimelineChange, TimelineChangeKind,
    TimelineItem, TimelinePage, UploadProgress, files::pictures, safe, whose,
};
use crate::{
    AnyGroupId, MessageId,
    client::Scope,
    limits::MAX_PAGE_ITEMS,
    model::timeline::{ChangeKind, Kind, Message, Reference, Shown, Stage, Unsent, reaction_key},
    store::{
        StoreError, conversations,
        pages::{Direction, Range, Reader},
        unread,
    },
    text::name,
};

const QUOTE_CHARS: usize = 200;
const END: (i64, i64) = (i64::MAX, i64::MAX);

/// Which part of a timeline to load. The default is the newest 50 messages. [`TimelineQuery`] has more options.
#[derive(Debug, Clone)]
pub struct Page {
    /// The id of the oldest message that is already loaded.
    pub before: Option<String>,
    /// How many messages to load, up to [`MAX_PAGE_ITEMS`].
    pub limit: usize,
    /// Loads only the replies in this thread.
    pub thread: Option<String>,
}

impl Default for Page {
    fn default() -> Self {
        Page { before: None, limit: 50, thread: None }
    }
}

/// Where a page of a timeline lies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Anchor {
    /// At the end.
    #[default]
    Newest,
    /// In front of the item with this id.
    Before(String),
    /// Behind the item with this id.
    After(String),
    /// Around the item with this id, which is in the middle unless the timeline ends there.
    Around(String),
    /// Around the first unread message, or at the end if there is none.
    FirstUnread,
}

/// Which items of a timeline to load. The default is the newest 50 messages.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TimelineQuery {
    /// Where the page lies.
    pub anchor: Anchor,
    /// How many items to load, up to [`MAX_PAGE_ITEMS`].
    pub limit: usize,
    /// Loads only the replies in this thread.
    pub thread: Option<String>,
    /// Whether quiet messages, such as receipts, are included. They are by default.
    pub with_quiet: bool,
    /// Whether there are items for who joined, left or was removed, and for new names.
    pub with_changes: bool,
}

impl Default for TimelineQuery {
    fn default() -> Self {
        TimelineQuery {
            anchor: Anchor::Newest,
            limit: 50,
            thread: None,
            with_quiet: true,
            with_changes: false,
        }
    }
}

/// The timeline of a conversation, within one access to the store.
pub(super) struct Timeline<'a> {
    app: &'a App,
    pub(super) reader: Reader<'a>,
    /// The first failure of each item that has any.
    failures: BTreeMap<MessageId, Unsent>,
}

impl<'a> Timeline<'a> {
    pub(super) fn new(app: &'a App, db: &'a Connection, group: &AnyGroupId) -> Result<Self, StoreError> {
        let reader = Reader::new(db, group, app.client().timelines().service_now_ms())?;
        let why = |(id, failed): (MessageId, &Message)| match &failed.stage {
            Stage::Failed { why, .. } => Some((id, why.clone())),
            _ => None,
        };
        let failures = reader.failures()?.into_iter().rev().filter_map(why).collect();
        Ok(Timeline { app, reader, failures })
    }

    /// The item for a message, without its reactions.
    pub(super) fn preview(&self, message: &Message) -> Result<TimelineItem, StoreError> {
        let (reader, rows) = (&self.reader, &self.reader.rows);
        let current = reader.current(message)?.map(|current| rows.with_body(current)).transpose()?;
        let is_edited = current.as_ref().is_some_and(|current| current.header.kind == Kind::Edit);
        let original = if is_edited { Some(rows.with_body(message.clone())?) } else { None };
        let content = original.as_ref().or(current.as_ref()).and_then(Message::content);
        let reply_to = current
            .as_ref()
            .and_then(|_| content.as_ref().and_then(Reference::of).or(message.header.reply_to));
        let reply_to = reply_to.map(|named| rows.resolve(named)).transpose()?;
        let replied =
            reply_to.filter(|id| !reader.is_local(id)).map(|id| reader.item(&id)).transpose()?.flatten();
        let replied = replied.filter(|replied| replied.change.is_none());
        let shown =
            current.as_ref().filter(|_| message.change.is_none()).map(Message::shown).unwrap_or_default();
        let (text, Shown { files, inline, .. }) = (shown.text(), shown);
        let (content_type, data) = inline.unwrap_or_default();
        let attachments = Vec::from_iter(files.into_iter().map(Into::into));
        let upload = match message.stage {
            Stage::Outbox { item, .. } if !attachments.is_empty() => {
                self.app.client().upload_progress(rows.db, &message.group, item)?
            }
            _ => None,
        };
        Ok(TimelineItem {
            id: message.header.id.to_string(),
            sender: name(&message.sender),
            person: whose(&message.sender).0,
            is_own: self.app.is_own(&message.sender),
            time: safe(message.time_ms),
            delivery: match message.stage {
                Stage::Outbox { .. } | Stage::Failed { .. } => Delivery::Sending,
                Stage::Provisional => Delivery::Provisional,
                Stage::Final if message.is_unconfirmed => Delivery::Provisional,
                Stage::Final => Delivery::Sent,
            },
            text,
            content_type,
            data: data.into(),
            pictures: pictures(current.as_ref(), &attachments),
            attachments,
            upload: upload.map(|(done, total)| UploadProgress { done, total }),
            reply_to: replied.as_ref().map(|replied| replied.header.id).or(reply_to).map(|id| id.to_string()),
            quote: replied.map(|replied| self.quote(&replied)).transpose()?.flatten(),
            thread: message.header.thread.as_ref().map(hex::encode),
            thread_replies: reader.count_thread(&message.header.id)?,
            reactions: Vec::new(),
            is_edited,
            is_deleted: current.is_none(),
            is_quiet: message.is_quiet,
            is_unread: message.is_unread && current.is_some(),
            expires_at: message.expires_ms.map(safe),
            failure: self.failures.get(&message.header.id).map(|why| Error::from(why).into()),
            change: message.change.map(|kind| change(kind, &message.body)),
        })
    }

    pub(super) fn item(&self, message: &Message) -> Result<TimelineItem, StoreError> {
        let item = self.preview(message)?;
        Ok(if item.is_deleted { item } else { TimelineItem { reactions: self.reactions(message)?, ..item } })
    }

    fn quote(&self, message: &Message) -> Result<Option<Quote>, StoreError> {
        let Some(current) = self.reader.current(message)? else { return Ok(None) };
        let text = self.reader.rows.with_body(current)?.shown().text().chars().take(QUOTE_CHARS).collect();
        Ok(Some(Quote { person: whose(&message.sender).0, text }))
    }

    fn reactions(&self, message: &Message) -> Result<Vec<Reaction>, StoreError> {
        let (mut all, mut places, mut seen) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        for (reaction, emoji) in self.reader.reactions(message)? {
            let place = *places.entry(reaction_key(&emoji)).or_insert_with(|| {
                all.push(Reaction { emoji, people: Vec::new(), is_own: false });
                all.len() - 1
            });
            if seen.insert((place, person_of(&reaction.sender).to_vec())) {
                all[place].people.push(whose(&reaction.sender).0);
                all[place].is_own |= self.app.is_own(&reaction.sender);
            }
        }
        Ok(all)
    }

    fn first_unread(&self) -> Result<Option<Message>, StoreError> {
        let (rows, mut all) = (&self.reader.rows, Vec::new());
        for group in &rows.groups {
            let mut first = unread::first(rows.db, group, None)?;
            // A message keeps its mark until its deletion is final.
            while let Some(message) = &first
                && self.reader.current(message)?.is_none()
            {
                first = unread::first(rows.db, group, Some(message))?;
            }
            all.extend(first);
        }
        Ok(all.into_iter().min_by_key(Message::merge_key))
    }

    fn is_trimmed(&self) -> Result<bool, StoreError> {
        let rows = &self.reader.rows;
        rows.groups.iter().try_fold(false, |is_trimmed, group| {
            Ok(is_trimmed || conversations::read(rows.db, group)?.is_trimmed)
        })
    }

    fn load(&self, query: &TimelineQuery) -> Result<TimelinePage, Error> {
        let (thread, limit) =
            (query.thread.as_deref().map(thread_id).transpose()?, query.limit.min(MAX_PAGE_ITEMS));
        let anchor = match &query.anchor {
            Anchor::Newest => None,
            Anchor::FirstUnread => self.first_unread()?,
            Anchor::Before(id) | Anchor::After(id) | Anchor::Around(id) => {
                match self.reader.item(&message_id(id)?)? {
                    // The oldest messages are deleted first, so nothing is left in front of this one.
                    None if matches!(query.anchor, Anchor::Before(_)) && self.is_trimmed()? => {
                        return Ok(TimelinePage {
                            items: Vec::new(),
                            has_older: false,
                            has_newer: true,
                            is_trimmed: true,
                        });
                    }
                    found => Some(found.ok_or_else(unknown_message)?),
                }
            }
        };
        let (with_quiet, with_changes) = (query.with_quiet, query.with_changes);
        let range = |direction, limit| Range {
            thread: thread.as_deref(),
            with_quiet,
            with_changes,
            ..Range::new(direction, limit)
        };
        let page = |direction| self.reader.page(range(direction, limit + 1), anchor.as_ref());
        let (mut older, mut newer) =
            (page(Direction::Older)?, if anchor.is_some() { page(Direction::Newer)? } else { Vec::new() });
        let shown = anchor
            .filter(|anchor| range(Direction::Older, 0).includes(anchor) && !self.reader.has_expired(anchor));
        // The anchor counts for the side that the page does not have, or else as the first of the newer items.
        let side = if matches!(query.anchor, Anchor::After(_)) { &mut older } else { &mut newer };
        side.splice(..0, shown);
        let older_count = match query.anchor {
            Anchor::Before(_) => limit,
            Anchor::After(_) => 0,
            _ => (limit / 2).max(limit.saturating_sub(newer.len())),
        }
        .min(older.len());
        let newer_count = if matches!(query.anchor, Anchor::Before(_)) {
            0
        } else {
            (limit - older_count).min(newer.len())
        };
        let (has_older, found) =
            (older.len() > older_count, older[..older_count].iter().rev().chain(&newer[..newer_count]));
        Ok(TimelinePage {
            items: found.map(|message| self.item(message)).collect::<Result<_, _>>()?,
            has_older,
            has_newer: newer.len() > newer_count,
            is_trimmed: !has_older && self.is_trimmed()?,
        })
    }
}

impl Group {
    /// A page of the timeline: posts and plain messages in the order of the log, followed by provisional ones and by the outbox.
    pub fn timeline(&self, Page { before, limit, thread }: &Page) -> Result<TimelinePage, Error> {
        let anchor = before.clone().map_or(Anchor::Newest, Anchor::Before);
        self.load(&TimelineQuery {
            anchor,
            limit: *limit,
            thread: thread.clone(),
            ..TimelineQuery::default()
        })
    }

    /// Like [`timeline`](Group::timeline), for a page anywhere, and with a choice of items. Fails with `UNKNOWN_MESSAGE` if this device does
    /// not have the anchor.
    pub fn load(&self, query: &TimelineQuery) -> Result<TimelinePage, Error> {
        self.read(|timeline| {
            timeline.note_outbox()?;
            timeline.load(query)
        })
    }

    /// The item with this id, unless it has expired or is not on this device.
    pub fn item(&self, id: &str) -> Result<Option<TimelineItem>, Error> {
        let id = message_id(id)?;
        self.read(|timeline| {
            let found = timeline.reader.item(&id)?.filter(|message| !timeline.reader.has_expired(message));
            Ok(found.map(|found| timeline.item(&found)).transpose()?)
        })
    }

    /// Marks the messages up to the one with this id as read, or all of them. This person's other devices follow; [`flush`](Group::flush)
    /// waits until the service has the new position.
    pub fn mark_read(&self, up_to: Option<&str>) -> Result<(), Error> {
        let (client, up_to) = (self.app.client(), up_to.map(message_id).transpose()?);
        let changed = client.write_timeline(|db| {
            let reader = Reader::new(db, &self.id, client.timelines().service_now_ms())?;
            let last = up_to.map(|id| reader.item(&id)?.ok_or_else(unknown_message)).transpose()?;
            let (mut changed, mut is_behind) = (Vec::new(), false);
            for group in &reader.rows.groups {
                let (order, until) = match &last {
                    None => (END, i64::MAX),
                    Some(message) if message.group == *group => {
                        is_behind = true;
                        (message.order, i64::MAX)
                    }
                    // Among items of the same millisecond, the order of the groups decides.
                    Some(message) => (END, message.merge_key() - i64::from(is_behind)),
                };
                if unread::mark_read(db, group, order, until)? {
                    changed.push(group.clone());
                }
            }
            Ok::<_, Error>(changed)
        })?;
        for group in changed {
            client.announce(group, Scope::Timeline);
            client.account().note_read();
        }
        Ok(())
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Timeline<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.app.client().timelines().erase_expired_if_sure()?;
        self.app.client().with_store(|store| read(&Timeline::new(&self.app, store.db(), &self.id)?))
    }
}

impl From<&Unsent> for Error {
    fn from(why: &Unsent) -> Self {
        let reason = match why {
            Unsent::Refused(_) => ErrorReason::MessageRefused,
            Unsent::NoRoom(_) => ErrorReason::Quota,
            Unsent::NotUploaded(_) => ErrorReason::AttachmentUnavailable,
            Unsent::NotMember | Unsent::NoRecipient => ErrorReason::NotAMember,
        };
        Error::new(reason, format!("the message is not sent: {why}"))
    }
}

fn change(kind: ChangeKind, subject: &[u8]) -> TimelineChange {
    let (kind, subject) = match kind {
        ChangeKind::Joined => (TimelineChangeKind::Joined, name(subject)),
        ChangeKind::Left => (TimelineChangeKind::Left, name(subject)),
        ChangeKind::Removed => (TimelineChangeKind::Removed, name(subject)),
        ChangeKind::Renamed => (TimelineChangeKind::Renamed, String::from_utf8_lossy(subject).into()),
    };
    TimelineChange { kind, subject }
}

pub(super) fn message_id(id: &str) -> Result<MessageId, Error> {
    let mut bytes = [0; 32];
    let wrong = |_| Error::malformed("that is not the id of a message; pass the `id` of a timeline item");
    hex::decode_to_slice(id, &mut bytes).map_err(wrong).map(|()| MessageId(bytes))
}

/// Other implementations may name a thread by any bytes.
pub(super) fn thread_id(id: &str) -> Result<Vec<u8>, Error> {
    let topic = hex::decode(id).ok().filter(|topic| (1..=4096).contains(&topic.len()));
    topic
        .ok_or_else(|| Error::malformed("that is not the id of a thread; pass the `id` of its first message"))
}

pub(super) fn unknown_message() -> Error {
    Error::new(
        ErrorReason::UnknownMessage,
        "this timeline has no such message, or it was deleted; pass the `id` of one of its items",
    )
}

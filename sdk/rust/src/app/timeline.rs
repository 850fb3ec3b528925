//! Reading a timeline, and marking it as read.

use std::collections::{BTreeMap, BTreeSet};

use group_log::person::person_of;
use rusqlite::Connection;

use super::{
    App, Delivery, Error, ErrorReason, Group, Quote, Reaction, TimelineItem, TimelinePage, safe, whose,
};
use crate::{
    AnyGroupId, MessageId,
    client::Scope,
    limits::MAX_PAGE_ITEMS,
    model::timeline::{Erased, Kind, Message, Related, Shown, Stage},
    store::{
        StoreError, conversations,
        pages::{Range, Reader},
    },
    text::name,
};

const QUOTE_CHARS: usize = 200;
const END: (i64, i64) = (i64::MAX, i64::MAX);
pub(super) const WITHOUT_REACTIONS: &[Kind] = &[Kind::Edit, Kind::Deletion];
pub(super) const WITH_REACTIONS: &[Kind] = &[Kind::Edit, Kind::Deletion, Kind::Reaction];

/// Which part of a timeline to load. The default is the newest 50 messages.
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

/// The timeline of a conversation, within one access to the store.
pub(super) struct Timeline<'a> {
    app: &'a App,
    /// One for each of its groups.
    pub(super) parts: Vec<Reader<'a>>,
}

/// The index of the part that has a message, and the message.
pub(super) type Found = (usize, Message);

impl<'a> Timeline<'a> {
    pub(super) fn new(app: &'a App, db: &'a Connection, groups: Vec<AnyGroupId>) -> Result<Self, StoreError> {
        let parts = groups.into_iter().map(|group| Reader::new(db, group, app.client().now_ms()));
        Ok(Timeline { app, parts: parts.collect::<Result<_, _>>()? })
    }

    /// The post or plain message that has this id, or that the message with this id is about.
    pub(super) fn find(&self, id: &MessageId) -> Result<Option<Found>, StoreError> {
        for (part, reader) in self.parts.iter().enumerate() {
            let mut id = *id;
            // From the deletion of an edit of a reaction to a version of a message.
            for _ in 0..5 {
                let Some(message) = reader.find(&id)? else { break };
                if message.header.kind.is_item() {
                    return Ok(Some((part, message)));
                }
                let Some(target) = message.header.target else { break };
                id = target;
            }
        }
        Ok(None)
    }

    /// The messages of `range` in front of `before`, oldest first. Several groups are merged by time, and each keeps its own order.
    pub(super) fn page(&self, range: Range<'_>, before: Option<&Found>) -> Result<Vec<Found>, StoreError> {
        let mut lists = Vec::new();
        for (part, reader) in self.parts.iter().enumerate() {
            lists.push(reader.page(match before {
                None => range,
                Some((own, message)) if *own == part => Range { before: message.order, ..range },
                Some((own, message)) => {
                    Range { before_ms: message.time_ms.saturating_add((part < *own).into()), ..range }
                }
            })?);
        }
        let newest = || {
            let (_, part) = lists
                .iter()
                .enumerate()
                .filter_map(|(part, list)| Some((list.last()?.time_ms, part)))
                .max()?;
            Some((part, lists[part].pop()?))
        };
        let mut page: Vec<_> = std::iter::from_fn(newest).take(range.limit).collect();
        page.reverse();
        Ok(page)
    }

    pub(super) fn item(&self, (part, message): &Found, kinds: &[Kind]) -> Result<TimelineItem, StoreError> {
        let related = self.parts[*part].related(message, kinds)?;
        let current = related.current(message);
        let shown = current.map(Message::shown).unwrap_or_default();
        let reply_to = current.and_then(|_| message.content()?.in_reply_to);
        let replied = reply_to.map(|id| self.find(&id)).transpose()?.flatten();
        let (text, Shown { files, inline, .. }) = (shown.text(), shown);
        let (content_type, data) = inline.unwrap_or_default();
        Ok(TimelineItem {
            id: message.header.id.to_string(),
            sender: name(&message.sender),
            person: whose(&message.sender).0,
            is_own: self.app.is_own(&message.sender),
            time: safe(message.time_ms),
            delivery: match message.stage {
                Stage::Outbox { .. } => Delivery::Sending,
                Stage::Provisional => Delivery::Provisional,
                Stage::Final => Delivery::Sent,
            },
            text,
            content_type,
            data: data.into(),
            attachments: files.into_iter().map(Into::into).collect(),
            reply_to: replied
                .as_ref()
                .map(|(_, replied)| replied.header.id)
                .or(reply_to)
                .map(|id| id.to_string()),
            quote: replied.map(|replied| self.quote(&replied)).transpose()?.flatten(),
            thread: message.header.thread.as_ref().map(hex::encode),
            thread_replies: self
                .parts
                .iter()
                .map(|reader| reader.count_thread(&message.header.id))
                .sum::<Result<_, _>>()?,
            reactions: self.reactions(&related, message),
            is_edited: current.is_some_and(|current| current.header.kind == Kind::Edit),
            is_deleted: current.is_none(),
            is_quiet: message.is_quiet,
            is_unread: message.is_unread,
            expires_at: message.expires_ms.map(safe),
        })
    }

    fn quote(&self, (part, message): &Found) -> Result<Option<Quote>, StoreError> {
        let related = self.parts[*part].related(message, WITHOUT_REACTIONS)?;
        let text = related
            .current(message)
            .map(|current| current.shown().text().chars().take(QUOTE_CHARS).collect());
        Ok(text.map(|text| Quote { person: whose(&message.sender).0, text }))
    }

    fn reactions(&self, related: &Related, message: &Message) -> Vec<Reaction> {
        let (mut all, mut places, mut seen) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        for (reaction, emoji) in related.reactions(message) {
            let place = *places.entry(emoji.clone()).or_insert_with(|| {
                all.push(Reaction { emoji, people: Vec::new(), is_own: false });
                all.len() - 1
            });
            if seen.insert((place, person_of(&reaction.sender))) {
                all[place].people.push(whose(&reaction.sender).0);
                all[place].is_own |= self.app.is_own(&reaction.sender);
            }
        }
        all
    }
}

impl Group {
    /// A page of the timeline: posts and plain messages in the order of the log, followed by provisional ones and by the outbox.
    pub fn timeline(&self, page: &Page) -> Result<TimelinePage, Error> {
        let before = page.before.as_deref().map(message_id).transpose()?;
        let thread = page.thread.as_deref().map(thread_id).transpose()?;
        let limit = page.limit.min(MAX_PAGE_ITEMS);
        self.read(|timeline| {
            let before = match before.map(|id| timeline.find(&id)).transpose()? {
                // The oldest messages are deleted first, so nothing is left in front of this one.
                Some(None) => return Ok(TimelinePage { items: Vec::new(), has_older: false }),
                before => before.flatten(),
            };
            let found = timeline
                .page(Range { thread: thread.as_deref(), ..Range::newest(limit + 1) }, before.as_ref())?;
            let (older, found) = found.split_at(found.len().saturating_sub(limit));
            let items =
                found.iter().map(|found| timeline.item(found, WITH_REACTIONS)).collect::<Result<_, _>>()?;
            Ok(TimelinePage { items, has_older: !older.is_empty() })
        })
    }

    /// The message with this id, unless it has expired or is not on this device.
    pub fn item(&self, id: &str) -> Result<Option<TimelineItem>, Error> {
        let id = message_id(id)?;
        self.read(|timeline| {
            let found = timeline.find(&id)?.filter(|(_, message)| message.erased != Some(Erased::Expired));
            Ok(found.map(|found| timeline.item(&found, WITH_REACTIONS)).transpose()?)
        })
    }

    /// Marks the messages up to the one with this id as read, or all of them. This person's other devices follow.
    pub fn mark_read(&self, up_to: Option<&str>) -> Result<(), Error> {
        let (client, up_to) = (self.app.client(), up_to.map(message_id).transpose()?);
        let changed = client.write_timeline(|db| {
            let timeline = Timeline::new(&self.app, db, conversations::parts(db, &self.id)?)?;
            let last = up_to.map(|id| timeline.find(&id)?.ok_or_else(unknown_message)).transpose()?;
            let mut changed = Vec::new();
            for (part, reader) in timeline.parts.iter().enumerate() {
                let (order, until_ms) = match &last {
                    None => (END, u64::MAX),
                    Some((own, message)) if *own == part => (message.order, u64::MAX),
                    Some((_, message)) => (END, message.time_ms),
                };
                if conversations::mark_read(db, &reader.group, order, until_ms)? {
                    changed.push(reader.group.clone());
                }
            }
            Ok::<_, Error>(changed)
        })?;
        for group in changed {
            client.announce(group, Scope::Timeline);
            client.note_read();
        }
        Ok(())
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Timeline<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.app.client().erase_expired()?;
        self.app.client().with_store(|store| {
            read(&Timeline::new(&self.app, store.db(), conversations::parts(store.db(), &self.id)?)?)
        })
    }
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

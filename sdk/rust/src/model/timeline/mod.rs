//! The rules of a timeline: what each message is, and what edits, deletions and reactions make of it. Pure.
//!
//! The result depends only on which messages a member has and on their order in the log, never on the order of their arrival:
//! - An edit counts if it is from the author of its target. The last one in the log wins.
//! - A deletion counts if it is from the author of its target, or from a device of an admin at the deletion's place in the log. It is final.
//! - A message that claims another sender or room than the authenticated ones has no effect.

pub(crate) mod direct;
mod parts;

use std::collections::{BTreeMap, BTreeSet};

use group_log::person::person_of;

pub(crate) use self::parts::{Shown, compose};
use super::{AnyGroupId, MessageId};
use crate::{
    content::{self, Body, Content, Expiration, Part},
    limits::MAX_REACTION_BYTES,
};

/// What a message is to the timeline. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Bytes without a format.
    Plain = 0,
    Post = 1,
    Reaction = 2,
    Edit = 3,
    Deletion = 4,
    /// Malformed or forged content.
    Ignored = 5,
}

impl Kind {
    pub(crate) fn from_number(number: u8) -> Kind {
        let known = [Kind::Plain, Kind::Post, Kind::Reaction, Kind::Edit, Kind::Deletion];
        known.get(usize::from(number)).copied().unwrap_or(Kind::Ignored)
    }

    /// Whether it has a place of its own in the timeline.
    pub(crate) fn is_item(self) -> bool {
        matches!(self, Kind::Plain | Kind::Post)
    }
}

/// What is indexed of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) id: MessageId,
    pub(crate) kind: Kind,
    /// The message that a reaction, edit or deletion is about.
    pub(crate) target: Option<MessageId>,
    pub(crate) thread: Option<Vec<u8>>,
    pub(crate) expires: Option<Expiration>,
}

impl Header {
    pub(crate) fn plain(id: MessageId) -> Header {
        Header { id, kind: Kind::Plain, target: None, thread: None, expires: None }
    }

    /// Of a message that is marked as MIMI content. `sender` is the authenticated client id.
    pub(crate) fn of(group: &AnyGroupId, sender: &[u8], body: &[u8]) -> Header {
        let (sender, room) = (content::sender_uri(sender), content::room_uri(group));
        let is_truthful = |content: &Content| {
            content.sender_uri.as_ref().is_none_or(|claimed| *claimed == sender)
                && content.room_uri.as_ref().is_none_or(|claimed| *claimed == room)
        };
        let content = Content::decode(body).ok().filter(is_truthful);
        let id = content::message_id(
            &sender,
            &room,
            body,
            content.as_ref().map_or(&[0; 16], |content| &content.salt),
        );
        let Some(content) = content else { return Header { kind: Kind::Ignored, ..Header::plain(id) } };
        let (kind, target) = match (content.replaces, &content.part.body, content.part.disposition) {
            (Some(target), Body::Null, _) => (Kind::Deletion, Some(target)),
            (Some(target), ..) => (Kind::Edit, Some(target)),
            (None, Body::Null, _) => (Kind::Ignored, None),
            (None, _, Part::REACTION) if content.in_reply_to.is_some() => {
                (Kind::Reaction, content.in_reply_to)
            }
            (None, ..) => (Kind::Post, None),
        };
        let thread = Some(content.topic).filter(|topic| kind == Kind::Post && !topic.is_empty());
        // An edit expires with its target, and a deletion never does.
        let expires = content.expires.filter(|_| matches!(kind, Kind::Post | Kind::Reaction));
        Header { id, kind, target, thread, expires }
    }
}

/// How far a message has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// In the outbox under this number.
    Outbox { item: u64, is_submitted: bool },
    /// On a branch.
    Provisional,
    /// In the log, or in a DiMLS stream.
    Final,
}

/// Why a message has no body any more. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Erased {
    Deleted = 1,
    Expired = 2,
}

/// A message with what is known about it.
#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) header: Header,
    /// Its place in the log, and its local number, which breaks ties. An imported message has a negative number.
    pub(crate) order: (i64, i64),
    pub(crate) sender: Vec<u8>,
    pub(crate) body: Vec<u8>,
    pub(crate) stage: Stage,
    pub(crate) erased: Option<Erased>,
    /// Of a deletion: whether its sender was an admin at its place in the log. `None` until the log has been read up to there.
    pub(crate) by_admin: Option<bool>,
    pub(crate) is_quiet: bool,
    pub(crate) is_unread: bool,
    /// When the log accepted it or, until that is known, when this device stored it; in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// When it expires, once that is known.
    pub(crate) expires_ms: Option<u64>,
}

impl Message {
    /// The decoded content, unless the message is plain or erased.
    pub(crate) fn content(&self) -> Option<Content> {
        (self.header.kind != Kind::Plain).then(|| Content::decode(&self.body).ok())?
    }

    pub(crate) fn shown(&self) -> Shown {
        self.content().map_or_else(|| Shown::plain(&self.body), |content| Shown::of(&content.part))
    }

    pub(crate) fn is_by(&self, client: &[u8]) -> bool {
        person_of(&self.sender) == person_of(client)
    }

    /// Whether this deletion removes `other` for good.
    pub(crate) fn erases(&self, other: &Message) -> bool {
        other.header.kind != Kind::Deletion && (self.by_admin == Some(true) || other.is_by(&self.sender))
    }
}

/// The reactions, edits and deletions that concern some messages, by their targets.
#[derive(Default)]
pub(crate) struct Related {
    by_target: BTreeMap<MessageId, Vec<Message>>,
    /// The admins' devices at the head of the log. A deletion of theirs hides its target until the log decides about it.
    pub(crate) admins: Vec<Vec<u8>>,
}

impl Related {
    /// Adds all messages that are about `target`, in any order.
    pub(crate) fn insert(&mut self, target: MessageId, mut messages: Vec<Message>) {
        messages.sort_by_key(|message| message.order);
        // A replayed message counts once, at its first place.
        let mut seen = BTreeSet::new();
        messages.retain(|message| seen.insert(message.header.id));
        self.by_target.insert(target, messages);
    }

    fn about<'a>(
        &'a self,
        target: &Message,
        kind: Kind,
    ) -> impl DoubleEndedIterator<Item = &'a Message> + use<'a> {
        self.by_target
            .get(&target.header.id)
            .into_iter()
            .flatten()
            .filter(move |message| message.header.kind == kind)
    }

    pub(crate) fn is_deleted(&self, message: &Message) -> bool {
        let counts = |deletion: &Message| {
            deletion.erases(message)
                || (deletion.by_admin.is_none() && self.admins.contains(&deletion.sender))
        };
        message.erased.is_some() || self.about(message, Kind::Deletion).any(counts)
    }

    fn edits<'a>(&'a self, message: &'a Message) -> impl DoubleEndedIterator<Item = &'a Message> {
        self.about(message, Kind::Edit).filter(|edit| edit.is_by(&message.sender) && !self.is_deleted(edit))
    }

    /// The version to show: the last edit, or else the message itself. `None` if it is deleted.
    pub(crate) fn current<'a>(&'a self, message: &'a Message) -> Option<&'a Message> {
        (!self.is_deleted(message)).then(|| self.edits(message).next_back().unwrap_or(message))
    }

    /// The last edit that other members can know. One in the outbox may still be cancelled.
    pub(crate) fn last_sent_edit<'a>(&'a self, message: &'a Message) -> Option<&'a Message> {
        self.edits(message).rfind(|edit| !matches!(edit.stage, Stage::Outbox { .. }))
    }

    /// The reactions to all versions of a message in the order of the log, each with its text.
    pub(crate) fn reactions<'a>(&'a self, message: &'a Message) -> Vec<(&'a Message, String)> {
        let versions = [message].into_iter().chain(self.edits(message)).filter(|_| !self.is_deleted(message));
        let mut reactions: Vec<_> =
            versions.flat_map(|version| self.about(version, Kind::Reaction)).collect();
        reactions.sort_by_key(|reaction| reaction.order);
        let texts = |reaction: &'a Message| {
            let texts = self.current(reaction).map(|current| current.shown().texts).unwrap_or_default();
            texts.into_iter().filter(|text| is_reaction(text)).map(move |text| (reaction, text))
        };
        reactions.into_iter().flat_map(texts).collect()
    }
}

/// Whether text is short enough for a reaction, and on one line.
pub(crate) fn is_reaction(text: &str) -> bool {
    (1..=MAX_REACTION_BYTES).contains(&text.len()) && !text.chars().any(char::is_control)
}

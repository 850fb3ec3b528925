//! What the timeline indexes of a message: its id, its kind, and the message that it refers to.

use sha2::{Digest, Sha256};

use super::Shown;
use crate::{
    content::{self, Body, Content, Expiration, Part},
    limits::MAX_ACTION_BYTES,
    model::{AnyGroupId, MessageId},
};

/// The names of this library's MIMI extensions.
const VERSION: &str = "concordat.version";
const TARGET: &str = "concordat.target";

/// What a message is to the timeline. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Bytes without a format.
    Plain = 0,
    Post = 1,
    Reaction = 2,
    Edit = 3,
    Deletion = 4,
    /// Malformed or forged content, or a replay.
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

/// How a message names another one. A plain message of a DeMLS group has two ids: older clients know only the one from its entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reference {
    /// In the MIMI field.
    pub(crate) id: MessageId,
    /// In the extension: the id that covers the content, too.
    pub(crate) exact: Option<MessageId>,
}

impl Reference {
    pub(crate) fn to(id: MessageId) -> Self {
        Reference { id, exact: None }
    }

    /// The message that `content` replaces, or else the one that it replies to.
    pub(crate) fn of(content: &Content) -> Option<Self> {
        let exact = extension(content, TARGET)
            .and_then(|value| minicbor::Decoder::new(value).bytes().ok()?.try_into().ok());
        Some(Reference { id: content.replaces.or(content.in_reply_to)?, exact: exact.map(MessageId) })
    }

    pub(crate) fn preferred(self) -> MessageId {
        self.exact.unwrap_or(self.id)
    }
}

/// What is indexed of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) id: MessageId,
    pub(crate) kind: Kind,
    /// The message that a reaction, edit or deletion is about.
    pub(crate) target: Option<Reference>,
    /// The message that a post replies to. The store keeps it only once the body is gone.
    pub(crate) reply_to: Option<Reference>,
    pub(crate) thread: Option<Vec<u8>>,
    pub(crate) expires: Option<Expiration>,
    /// Orders an author's edits of one message.
    pub(crate) version: Option<i64>,
}

impl Header {
    pub(crate) fn plain(id: MessageId) -> Header {
        Header {
            id,
            kind: Kind::Plain,
            target: None,
            reply_to: None,
            thread: None,
            expires: None,
            version: None,
        }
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
        let ignored = Header { kind: Kind::Ignored, ..Header::plain(id) };
        let Some(content) = content.filter(|content| Shown::of(&content.part).is_some()) else {
            return ignored;
        };
        let kind = match (content.replaces, &content.part.body, content.part.disposition) {
            (Some(_), Body::Null, _) => Kind::Deletion,
            (Some(_), ..) => Kind::Edit,
            (None, Body::Null, _) => return ignored,
            (None, _, Part::REACTION) if content.in_reply_to.is_some() => Kind::Reaction,
            (None, ..) => Kind::Post,
        };
        if matches!(kind, Kind::Reaction | Kind::Deletion) && body.len() > MAX_ACTION_BYTES {
            return ignored;
        }
        let (is_post, reference) = (kind == Kind::Post, Reference::of(&content));
        Header {
            id,
            kind,
            target: reference.filter(|_| !is_post),
            reply_to: reference.filter(|_| is_post),
            version: extension(&content, VERSION).and_then(|value| minicbor::decode(value).ok()),
            expires: content.expires.filter(|_| kind != Kind::Deletion),
            thread: Some(content.topic).filter(|topic| is_post && !topic.is_empty()),
        }
    }

    pub(crate) fn target_id(&self) -> Option<MessageId> {
        self.target.map(Reference::preferred)
    }
}

pub(super) fn extension<'a>(content: &'a Content, name: &str) -> Option<&'a [u8]> {
    content.extensions.get(&minicbor::to_vec(name).ok()?).map(Vec::as_slice)
}

pub(super) fn set_extension(content: &mut Content, name: &str, value: impl minicbor::Encode<()>) {
    // Writing to a vector cannot fail.
    content.extensions.extend(minicbor::to_vec(name).ok().zip(minicbor::to_vec(value).ok()));
}

pub(crate) fn set_version(content: &mut Content, version: i64) {
    set_extension(content, VERSION, version);
}

/// Adds the part of a reference that the MIMI fields cannot hold.
pub(crate) fn set_target(content: &mut Content, reference: Reference) {
    if let Some(exact) = reference.exact {
        set_extension(content, TARGET, minicbor::bytes::ByteArray::from(exact.0));
    }
}

/// The id of an item that is no shared message. It can be decoded, so an app can page from it even if the item is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalId {
    /// A plain message with this number in the outbox.
    Queued(u64),
    /// A change with this position and number.
    Change(i64, i64),
}

impl LocalId {
    const HASH_BYTES: usize = 16;

    /// The hash covers the numbers, so that ids differ in their first digits and users can abbreviate them.
    pub(crate) fn encode(self, group: &AnyGroupId) -> MessageId {
        let numbers = match self {
            LocalId::Queued(item) => [-1, item.cast_signed()],
            LocalId::Change(position, number) => [position, number],
        }
        .map(i64::to_be_bytes);
        let hash = Sha256::new_with_prefix(b"concordat local id").chain_update(numbers.as_flattened());
        let mut id: [u8; 32] = hash.chain_update(content::room_uri(group)).finalize().into();
        id[LocalId::HASH_BYTES..].copy_from_slice(numbers.as_flattened());
        MessageId(id)
    }

    pub(crate) fn decode(id: &MessageId, group: &AnyGroupId) -> Option<LocalId> {
        let numbers = &id.0[LocalId::HASH_BYTES..];
        let local =
            match (i64::from_be_bytes(*numbers.first_chunk()?), i64::from_be_bytes(*numbers.last_chunk()?)) {
                (-1, item) => LocalId::Queued(item.cast_unsigned()),
                (position, number) => LocalId::Change(position, number),
            };
        (local.encode(group) == *id).then_some(local)
    }
}

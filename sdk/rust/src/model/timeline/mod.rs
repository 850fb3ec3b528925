//! The rules of a timeline: what each message is, and which edits and deletions count. Pure.
//!
//! docs/reference/message-format.md states the invariants that these rules add up to.

mod changes;
pub(crate) mod direct;
mod header;
mod parts;
pub(crate) mod pictures;
pub(crate) mod service_time;
pub(crate) mod words;

use group_log::person::person_of;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    changes::{Change, ChangeKind, changes_of_people},
    header::{Header, Kind, LocalId, Reference, set_target, set_version},
    parts::{Shown, compose},
};
use crate::{
    content::{Content, Part},
    limits::{MAX_ACTION_BYTES, MAX_REACTION_BYTES},
    model::AnyGroupId,
};

/// How far a message has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    /// In the outbox under this number.
    Outbox { item: u64, is_submitted: bool },
    /// Out of the outbox, where it had this number. Only the user can send it again.
    Failed { item: u64, why: Unsent },
    /// On a branch.
    Provisional,
    /// In the log, or in a DiMLS stream.
    Final,
}

/// Why a message was not sent. It is stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unsent {
    /// This device's membership ended first.
    NotMember,
    /// The other person of a direct conversation is no longer in it.
    NoRecipient,
    /// It was refused for good, for this reason.
    Refused(String),
    /// The attachment store or this person's quota is full.
    NoRoom(String),
    /// One of its files could not be uploaded for another reason.
    NotUploaded(String),
}

impl std::fmt::Display for Unsent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Unsent::NotMember => {
                "this device is no longer in the group; retry after a new invitation, or discard it"
            }
            Unsent::NoRecipient => {
                "the other person has left this conversation; start it again with `direct`"
            }
            Unsent::Refused(reason) | Unsent::NoRoom(reason) | Unsent::NotUploaded(reason) => reason,
        })
    }
}

/// Why a message has no body any more. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Erased {
    Deleted = 1,
    Expired = 2,
    /// A later edit has its current content.
    Superseded = 3,
    /// It can never have an effect.
    Useless = 4,
}

impl Erased {
    pub(crate) fn from_number(number: u32) -> Option<Erased> {
        [Erased::Deleted, Erased::Expired, Erased::Superseded, Erased::Useless]
            .into_iter()
            .find(|why| *why as u32 == number)
    }
}

/// A message with what is known about it.
#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) group: AnyGroupId,
    pub(crate) header: Header,
    /// Its place in the log, and its local number, which breaks ties. An imported message has a negative number.
    pub(crate) order: (i64, i64),
    pub(crate) sender: Vec<u8>,
    /// Most queries leave it empty.
    pub(crate) body: Vec<u8>,
    /// The length of the stored body.
    pub(crate) size: usize,
    pub(crate) stage: Stage,
    /// It is this device's and has its position, but the log may have no copy that the others can read.
    pub(crate) is_unconfirmed: bool,
    pub(crate) erased: Option<Erased>,
    /// The log had removed its sender before it. It counts for nothing.
    pub(crate) is_void: bool,
    /// Of a deletion: whether its sender was an admin at its place in the log. `None` until the log has been read up to there.
    pub(crate) by_admin: Option<bool>,
    pub(crate) is_quiet: bool,
    pub(crate) is_unread: bool,
    /// When the log accepted it or, until that is known, when this device stored it; in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// When it expires by the service's time, once that is known.
    pub(crate) expires_ms: Option<u64>,
    /// In a DiMLS group: its number in its sender's stream, or 0 if that is not known.
    pub(crate) stream_seq: i64,
    /// Set if this is no message, but a change of the group. `body` is its subject.
    pub(crate) change: Option<ChangeKind>,
}

impl Message {
    /// A final message that nothing has happened to.
    pub(crate) fn new(group: AnyGroupId, header: Header, sender: Vec<u8>, body: Vec<u8>) -> Self {
        Message {
            group,
            header,
            order: (0, 0),
            sender,
            size: body.len(),
            body,
            stage: Stage::Final,
            is_unconfirmed: false,
            erased: None,
            is_void: false,
            by_admin: None,
            is_quiet: false,
            is_unread: false,
            time_ms: 0,
            expires_ms: None,
            stream_seq: 0,
            change: None,
        }
    }

    /// The decoded content, unless the message is plain or erased.
    pub(crate) fn content(&self) -> Option<Content> {
        (self.header.kind != Kind::Plain).then(|| Content::decode(&self.body).ok())?
    }

    pub(crate) fn shown(&self) -> Shown {
        match self.header.kind {
            Kind::Plain => Shown::plain(&self.body),
            _ => self.content().and_then(|content| Shown::of(&content.part)).unwrap_or_default(),
        }
    }

    pub(crate) fn is_by(&self, client: &[u8]) -> bool {
        person_of(&self.sender) == person_of(client)
    }

    pub(crate) fn is_final(&self) -> bool {
        self.stage == Stage::Final
    }

    /// Orders the items of several groups: by time, but provisional ones follow all final ones, and the outbox follows those.
    pub(crate) fn merge_key(&self) -> i64 {
        let rank = match self.stage {
            Stage::Final => 0,
            Stage::Provisional => 1,
            Stage::Outbox { .. } | Stage::Failed { .. } => 2,
        };
        i64::try_from(self.time_ms).unwrap_or(i64::MAX).saturating_add(rank << 50)
    }

    /// Whether only this device has it, in its outbox or as a failure.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self.stage, Stage::Outbox { .. } | Stage::Failed { .. })
    }

    /// Whether it deletes a post or a plain message, as opposed to taking a reaction back. Needs the body.
    pub(crate) fn deletes_item(&self) -> bool {
        let is_deletion = self.header.kind == Kind::Deletion || self.is_placeholder();
        is_deletion && self.content().is_some_and(|content| content.part.disposition == Part::RENDER)
    }

    /// Whether it is a failed deletion that stands for its target, because the timeline lacks that.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.is_unsent() && self.erased.is_some()
    }

    /// Why it has no version to show, if it has none.
    pub(crate) fn end(&self) -> Option<Erased> {
        self.erased.filter(|why| *why != Erased::Superseded)
    }

    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.erased == Some(Erased::Expired) || self.expires_ms.is_some_and(|ms| ms <= now_ms)
    }

    /// Whether this deletion may remove a message by the author of `other`.
    pub(crate) fn may_delete(&self, other: &Message) -> bool {
        self.by_admin == Some(true) || other.is_by(&self.sender)
    }

    /// Whether this edit may replace the content of `target`.
    pub(crate) fn may_edit(&self, target: &Message) -> bool {
        self.is_by(&target.sender) && (target.header.kind.is_item() || self.size <= MAX_ACTION_BYTES)
    }
}

/// The edit that wins among some by one author: the one with the highest version. An edit without a version, from an older client or another
/// implementation, replaces all that are in front of it in the log. The logs of several groups are merged by time.
pub(crate) fn last_edit<'a>(edits: impl IntoIterator<Item = &'a Message>) -> Option<&'a Message> {
    let mut edits = Vec::from_iter(edits);
    let is_one_log = edits.iter().all(|edit| edit.group == edits[0].group);
    edits.sort_by_key(|edit| (if is_one_log { 0 } else { edit.merge_key() }, edit.order));
    let first = edits.iter().rposition(|edit| edit.header.version.is_none()).unwrap_or_default();
    edits.drain(first..).max_by_key(|edit| (edit.header.version, edit.header.id))
}

/// The version of an edit that is made now, on top of the one with the version `before`.
pub(crate) fn next_version(before: Option<i64>, now_ms: u64) -> i64 {
    before.unwrap_or_default().saturating_add(1).max(now_ms.try_into().unwrap_or(i64::MAX))
}

/// Whether text is short enough for a reaction, and on one line.
pub(crate) fn is_reaction(text: &str) -> bool {
    (1..=MAX_REACTION_BYTES).contains(&text.len()) && !text.chars().any(char::is_control)
}

/// Reactions with the same key are one. Keyboards differ in whether they add a variation selector to an emoji.
pub(crate) fn reaction_key(text: &str) -> String {
    text.replace(['\u{fe0e}', '\u{fe0f}'], "")
}

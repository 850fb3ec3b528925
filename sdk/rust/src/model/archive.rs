//! The content of a history archive. docs/reference/message-format.md has its format.

use group_log::{GroupId, GroupKind, dimls::DgroupId};

use super::{
    AnyGroupId, MessageId,
    content::Expiration,
    timeline::{Erased, Header, Kind, Message, Reference, Stage},
};

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Archive {
    #[prost(message, repeated, tag = 1)]
    pub(crate) groups: Vec<ArchivedGroup>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ArchivedGroup {
    #[prost(bytes, tag = 1)]
    pub(crate) id: Vec<u8>,
    /// [`GroupKind::tag`].
    #[prost(uint32, tag = 2)]
    pub(crate) kind: u32,
    #[prost(string, optional, tag = 3)]
    pub(crate) name: Option<String>,
    #[prost(bytes, optional, tag = 4)]
    pub(crate) peer: Option<Vec<u8>>,
    /// In the order of the log.
    #[prost(message, repeated, tag = 5)]
    pub(crate) messages: Vec<ArchivedMessage>,
    /// A limit had deleted older messages.
    #[prost(bool, tag = 6)]
    pub(crate) is_trimmed: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ArchivedMessage {
    #[prost(bytes, tag = 1)]
    pub(crate) id: Vec<u8>,
    #[prost(bytes, tag = 2)]
    pub(crate) sender: Vec<u8>,
    #[prost(bytes, tag = 3)]
    pub(crate) body: Vec<u8>,
    /// [`Kind`].
    #[prost(uint32, tag = 4)]
    pub(crate) kind: u32,
    #[prost(int64, tag = 5)]
    pub(crate) position: i64,
    #[prost(uint64, tag = 6)]
    pub(crate) time_ms: u64,
    #[prost(uint64, optional, tag = 7)]
    pub(crate) expires_ms: Option<u64>,
    /// [`Erased`], or 0.
    #[prost(uint32, tag = 8)]
    pub(crate) erased: u32,
    #[prost(bool, tag = 9)]
    pub(crate) by_admin: bool,
    #[prost(bool, tag = 10)]
    pub(crate) is_quiet: bool,
    #[prost(bool, tag = 11)]
    pub(crate) is_unread: bool,
    /// Only of an erased message, whose body no longer has it; like the next.
    #[prost(bytes, optional, tag = 12)]
    pub(crate) thread: Option<Vec<u8>>,
    /// The message that it replies to, or else the one that it is about.
    #[prost(bytes, optional, tag = 13)]
    pub(crate) reference: Option<Vec<u8>>,
    #[prost(bool, tag = 14)]
    pub(crate) is_provisional: bool,
    #[prost(int64, tag = 15)]
    pub(crate) stream_seq: i64,
    /// Of a plain message that has two ids: the one from its entry.
    #[prost(bytes, optional, tag = 16)]
    pub(crate) entry_id: Option<Vec<u8>>,
    /// Of an erased message: after how many seconds it expires, once it is read.
    #[prost(uint32, optional, tag = 17)]
    pub(crate) expires_after_s: Option<u32>,
}

impl ArchivedGroup {
    /// `None` if it is malformed.
    pub(crate) fn id_and_kind(&self) -> Option<(AnyGroupId, GroupKind)> {
        let kind = GroupKind::from_tag(self.kind.try_into().ok()?)?;
        let id = match kind {
            GroupKind::Dimls => AnyGroupId::Dimls(DgroupId::from_slice(&self.id)?),
            GroupKind::Mls | GroupKind::Demls => AnyGroupId::Logged(GroupId::new(self.id.clone()).ok()?),
        };
        Some((id, kind))
    }
}

/// The header of content is derived from its body again, like that of a message that arrives.
pub(crate) fn restore(group: &AnyGroupId, archived: ArchivedMessage) -> Option<Message> {
    let (id, kind) =
        (MessageId(archived.id.try_into().ok()?), Kind::from_number(archived.kind.try_into().ok()?));
    let erased = if archived.erased == 0 { None } else { Some(Erased::from_number(archived.erased)?) };
    let reference = archived.reference.and_then(|id| id.try_into().ok()).map(MessageId).map(Reference::to);
    let (reply_to, target) = if kind.is_item() { (reference, None) } else { (None, reference) };
    let header = match erased {
        Some(_) => {
            let expires = archived.expires_after_s.map(Expiration::AfterReading);
            Header { kind, thread: archived.thread, reply_to, target, expires, ..Header::plain(id) }
        }
        None if kind == Kind::Plain => Header::plain(id),
        None => Header::of(group, &archived.sender, &archived.body),
    };
    ((0..i64::MAX).contains(&archived.position) && header.id == id).then_some(Message {
        order: (archived.position, 0),
        stage: if archived.is_provisional { Stage::Provisional } else { Stage::Final },
        erased,
        by_admin: Some(archived.by_admin),
        is_quiet: archived.is_quiet,
        is_unread: archived.is_unread,
        time_ms: archived.time_ms,
        expires_ms: archived.expires_ms,
        stream_seq: archived.stream_seq,
        ..Message::new(group.clone(), header, archived.sender, archived.body)
    })
}

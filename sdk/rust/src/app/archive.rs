//! History for a new device: an encrypted archive of timelines. docs/reference/message-format.md has its format.

use group_log::{GroupId, dimls::DgroupId, flags::Flags};
use openmls_rust_crypto::RustCrypto;
use openmls_traits::{crypto::OpenMlsCrypto, types::AeadType};
use prost::Message as _;
use rusqlite::Connection;
use zeroize::Zeroizing;

use super::{App, Error, ErrorReason, Group, account::secret};
use crate::{
    AnyGroupId, GroupKind, MessageId, Place,
    limits::{MAX_ARCHIVE_BYTES, MAX_STORED_MESSAGES},
    model::timeline::{Erased, Header, Kind, Message, Stage, direct},
    store::{
        conversations, groups, messages, pages,
        timeline::{self, NewRow, clamp},
    },
};

/// Followed by the version, the nonce and the ciphertext.
const MAGIC: &[u8] = b"concordat history";
const VERSION: u8 = 1;
const NONCE_BYTES: usize = 12;

#[derive(Clone, PartialEq, prost::Message)]
struct Archive {
    #[prost(message, repeated, tag = 1)]
    groups: Vec<ArchivedGroup>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ArchivedGroup {
    #[prost(bytes, tag = 1)]
    id: Vec<u8>,
    /// [`GroupKind::tag`].
    #[prost(uint32, tag = 2)]
    kind: u32,
    #[prost(string, optional, tag = 3)]
    name: Option<String>,
    #[prost(bytes, optional, tag = 4)]
    peer: Option<Vec<u8>>,
    /// In the order of the log.
    #[prost(message, repeated, tag = 5)]
    messages: Vec<ArchivedMessage>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ArchivedMessage {
    #[prost(bytes, tag = 1)]
    id: Vec<u8>,
    #[prost(bytes, tag = 2)]
    sender: Vec<u8>,
    #[prost(bytes, tag = 3)]
    body: Vec<u8>,
    /// [`Kind`].
    #[prost(uint32, tag = 4)]
    kind: u32,
    #[prost(int64, tag = 5)]
    position: i64,
    #[prost(uint64, tag = 6)]
    time_ms: u64,
    #[prost(uint64, optional, tag = 7)]
    expires_ms: Option<u64>,
    /// [`Erased`], or 0.
    #[prost(uint32, tag = 8)]
    erased: u32,
    #[prost(bool, tag = 9)]
    by_admin: bool,
    #[prost(bool, tag = 10)]
    is_quiet: bool,
    #[prost(bool, tag = 11)]
    is_unread: bool,
    /// Only of a deleted message, whose body no longer has it.
    #[prost(bytes, optional, tag = 12)]
    thread: Option<Vec<u8>>,
}

impl App {
    /// Exports the timelines of these groups, or of all, for another device of this person. `key` is 32 random bytes. The archive holds no
    /// MLS keys, and nothing of the outbox or of invitations.
    pub fn export_history(&self, key: &[u8], groups: Option<&[Group]>) -> Result<Vec<u8>, Error> {
        let (key, client) = (secret("the key of an archive", key)?, self.client());
        let (mut archive, mut bytes) = (Archive::default(), 0);
        let conversations =
            groups.map_or_else(|| self.conversations(), |groups| self.conversations_of(groups))?;
        for conversation in conversations.into_iter().filter(|conversation| !conversation.is_invitation) {
            for id in &conversation.group_ids {
                let group = self.group(id)?;
                bytes += client.with_store(|store| pages::bytes(store.db(), &group.id))?;
                if bytes > MAX_ARCHIVE_BYTES as u64 {
                    return Err(too_large());
                }
                archive.groups.push(ArchivedGroup {
                    id: group.id.as_bytes().into(),
                    kind: GroupKind::from(conversation.kind).tag().into(),
                    name: conversation.name.clone(),
                    peer: group.summary()?.peer.map(|(peer, _)| peer),
                    messages: archive_all(client.with_store(|store| pages::all(store.db(), &group.id))?),
                });
            }
        }
        let (plain, nonce) = (Zeroizing::new(archive.encode_to_vec()), client.rng().bytes::<NONCE_BYTES>());
        let sealed = RustCrypto::default().aead_encrypt(
            AeadType::Aes256Gcm,
            key,
            &plain,
            &nonce,
            &self.archive_context(),
        );
        let archive =
            [MAGIC, &[VERSION], &nonce, &sealed.map_err(|error| Error::new(ErrorReason::Internal, error))?]
                .concat();
        if archive.len() > MAX_ARCHIVE_BYTES { Err(too_large()) } else { Ok(archive) }
    }

    /// Adds the messages of an archive to the timelines, all of them or none. Returns how many were new. A message that was deleted on this
    /// device stays deleted. A group that this device is not in is listed with the status `Left`.
    pub fn import_history(&self, archive: &[u8], key: &[u8]) -> Result<u64, Error> {
        let key = secret("the key of an archive", key)?;
        if archive.len() > MAX_ARCHIVE_BYTES {
            return Err(too_large());
        }
        let (version, rest) = archive
            .strip_prefix(MAGIC)
            .and_then(<[u8]>::split_first)
            .ok_or_else(|| invalid("has another format"))?;
        if *version != VERSION {
            return Err(invalid("is from a newer version of this library"));
        }
        let open = |(nonce, sealed)| {
            RustCrypto::default()
                .aead_decrypt(AeadType::Aes256Gcm, key, sealed, nonce, &self.archive_context())
                .ok()
        };
        let plain = rest.split_at_checked(NONCE_BYTES).and_then(open).map(Zeroizing::new);
        let plain = plain.ok_or_else(|| invalid("is damaged, or belongs to another key or person"))?;
        let archive = Archive::decode(&plain[..]).map_err(|_| invalid("is damaged"))?;
        let imported = self.client().write_timeline(|db| {
            archive
                .groups
                .into_iter()
                .map(|group| self.import_group(db, group))
                .collect::<Result<Vec<_>, Error>>()
        })?;
        imported.iter().for_each(|(id, _)| self.announce_state(id));
        self.client().erase_expired()?;
        Ok(imported.iter().map(|(_, count)| count).sum())
    }

    /// Binds an archive to its version and its person.
    fn archive_context(&self) -> Vec<u8> {
        [MAGIC, &[VERSION], self.client().id().person().as_bytes()].concat()
    }

    fn import_group(&self, db: &Connection, group: ArchivedGroup) -> Result<(AnyGroupId, u64), Error> {
        let kind =
            group.kind.try_into().ok().and_then(GroupKind::from_tag).ok_or_else(|| invalid("is damaged"))?;
        let id = match kind {
            GroupKind::Dimls => DgroupId::from_slice(&group.id).map(AnyGroupId::Dimls),
            GroupKind::Mls | GroupKind::Demls => GroupId::new(group.id).ok().map(AnyGroupId::Logged),
        };
        let id = id.ok_or_else(|| invalid("is damaged"))?;
        let me = self.client().id().as_bytes();
        let is_held = matches!(&id, AnyGroupId::Logged(id) if groups::read_record(db, id)?.is_some());
        let peer = group
            .peer
            .as_deref()
            .filter(|peer| !is_held && direct::peer(id.as_bytes(), me, &[], &[], Some(peer)).is_some());
        conversations::set_archived(db, &id, kind.tag(), group.name.as_deref(), peer)?;
        let (first, mut count) = (pages::numbers(db, &id)?.0.min(0) - group.messages.len() as i64, 0);
        for (number, archived) in (first..).zip(group.messages) {
            let message = restore(&id, archived).ok_or_else(|| invalid("is damaged"))?;
            let row = NewRow {
                header: message.header.clone(),
                number,
                // The positions of a DiMLS group are local to each device.
                position: if kind == GroupKind::Dimls { 0 } else { message.order.0 },
                epoch: 0,
                sender: &message.sender,
                body: &message.body,
                is_quiet: message.is_quiet,
                message_id: None,
                place: Place::Canonical { seq: 0 },
                item: None,
                first_entry: None,
                accepted_ms: Some(clamp(message.time_ms)),
                imported: Some(&message),
            };
            count += u64::from(
                timeline::insert(db, &id, &row)? && message.header.kind.is_item() && message.erased.is_none(),
            );
        }
        conversations::catch_up(db, &id)?;
        messages::keep_newest(db, &id, self.kept_messages(&id).unwrap_or(MAX_STORED_MESSAGES))?;
        Ok((id, count))
    }
}

/// A provisional message has no position yet, and takes that of the last final one.
fn archive_all(messages: Vec<Message>) -> Vec<ArchivedMessage> {
    let mut position = 0;
    let archive = |message: Message| {
        position = if message.stage == Stage::Final { message.order.0 } else { position };
        ArchivedMessage {
            id: message.header.id.0.into(),
            sender: message.sender,
            body: message.body,
            kind: message.header.kind as u32,
            position,
            time_ms: message.time_ms,
            expires_ms: message.expires_ms,
            erased: message.erased.map_or(0, |erased| erased as u32),
            by_admin: message.by_admin == Some(true),
            is_quiet: message.is_quiet,
            is_unread: message.is_unread,
            thread: message.header.thread.filter(|_| message.erased.is_some()),
        }
    };
    messages.into_iter().filter(|message| message.header.kind != Kind::Ignored).map(archive).collect()
}

/// The header of content is derived from its body again, like that of a message that arrives.
fn restore(group: &AnyGroupId, archived: ArchivedMessage) -> Option<Message> {
    let (id, kind) =
        (MessageId(archived.id.try_into().ok()?), Kind::from_number(archived.kind.try_into().ok()?));
    let erased = *[None, Some(Erased::Deleted), Some(Erased::Expired)].get(archived.erased as usize)?;
    let header = match erased {
        Some(_) => Header { kind, thread: archived.thread, ..Header::plain(id) },
        None => timeline::header(
            group,
            &archived.sender,
            &archived.body,
            if kind == Kind::Plain { Flags::default() } else { Flags::CONTENT },
            id,
        ),
    };
    ((0..i64::MAX).contains(&archived.position) && header.id == id).then_some(Message {
        header,
        order: (archived.position, 0),
        sender: archived.sender,
        body: archived.body,
        stage: Stage::Final,
        erased,
        by_admin: Some(archived.by_admin),
        is_quiet: archived.is_quiet,
        is_unread: archived.is_unread,
        time_ms: archived.time_ms,
        expires_ms: archived.expires_ms,
    })
}

fn invalid(what: &str) -> Error {
    Error::new(
        ErrorReason::ArchiveInvalid,
        format!("the archive {what}; export it again, and pass the same key"),
    )
}

fn too_large() -> Error {
    Error::too_large("the archive", MAX_ARCHIVE_BYTES, "export fewer groups at a time")
}

//! History for a new device: an encrypted archive of timelines. docs/reference/message-format.md has its format.

use group_log::{GroupId, dimls::DgroupId};
use openmls_rust_crypto::RustCrypto;
use openmls_traits::{crypto::OpenMlsCrypto, types::AeadType};
use prost::Message as _;
use rusqlite::Connection;
use zeroize::Zeroizing;

use super::{App, Error, ErrorReason, Group, account::secret};
use crate::{
    AnyGroupId, GroupKind, MessageId,
    content::Expiration,
    limits::{MAX_ARCHIVE_BYTES, MAX_STORED_MESSAGES},
    model::timeline::{Erased, Header, Kind, Message, Reference, Stage, direct, last_edit},
    store::{
        StoreError, bounds, conversations, groups,
        pages::Reader,
        rows,
        timeline::{self, NewRow, clamp},
    },
};

/// Followed by the version, the nonce and the ciphertext.
const MAGIC: &[u8] = b"concordat history";
const VERSION: u8 = 2;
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
    /// A limit had deleted older messages.
    #[prost(bool, tag = 6)]
    is_trimmed: bool,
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
    /// Only of an erased message, whose body no longer has it; like the next.
    #[prost(bytes, optional, tag = 12)]
    thread: Option<Vec<u8>>,
    /// The message that it replies to, or else the one that it is about.
    #[prost(bytes, optional, tag = 13)]
    reference: Option<Vec<u8>>,
    #[prost(bool, tag = 14)]
    is_provisional: bool,
    #[prost(int64, tag = 15)]
    stream_seq: i64,
    /// Of a plain message that has two ids: the one from its entry.
    #[prost(bytes, optional, tag = 16)]
    entry_id: Option<Vec<u8>>,
    /// Of an erased message: after how many seconds it expires, once it is read.
    #[prost(uint32, optional, tag = 17)]
    expires_after_s: Option<u32>,
}

impl App {
    /// Exports the timelines of these groups, or of all, for another device of this person. `key` is 32 random bytes. The archive holds no
    /// MLS keys, and nothing of the outbox or that has come with an unanswered invitation.
    pub fn export_history(&self, key: &[u8], groups: Option<&[Group]>) -> Result<Vec<u8>, Error> {
        let (key, client) = (secret("the key of an archive", key)?, self.client());
        let (mut archive, mut bytes) = (Archive::default(), 0);
        let conversations =
            groups.map_or_else(|| self.conversations(), |groups| self.conversations_of(groups))?;
        for conversation in conversations {
            for id in &conversation.group_ids {
                let group = self.group(id)?;
                bytes += client.with_store(|store| bounds::bytes(store.db(), &group.id))?;
                if bytes > MAX_ARCHIVE_BYTES as u64 {
                    return Err(too_large());
                }
                let (summary, invited_after) =
                    (group.summary()?, client.with_store(|store| self.invited_after(store.db(), &group.id))?);
                let last = invited_after.unwrap_or(i64::MAX);
                let messages =
                    group.read(|timeline| Ok(archive_up_to(&timeline.reader, &group.id, last)?))?;
                if invited_after.is_some() && messages.is_empty() {
                    continue;
                }
                archive.groups.push(ArchivedGroup {
                    id: group.id.as_bytes().into(),
                    kind: GroupKind::from(conversation.kind).tag().into(),
                    name: conversation.name.clone(),
                    peer: summary.peer.map(|(peer, _)| peer),
                    messages,
                    is_trimmed: summary.is_trimmed,
                });
            }
        }
        let (plain, nonce) = (Zeroizing::new(archive.encode_to_vec()), client.rng().bytes::<NONCE_BYTES>());
        let sealed = RustCrypto::default().aead_encrypt(
            AeadType::Aes256Gcm,
            key,
            &plain,
            &nonce,
            &self.archive_context(VERSION),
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
        if !(1..=VERSION).contains(version) {
            return Err(invalid("is from a newer version of this library"));
        }
        let open = |(nonce, sealed)| {
            RustCrypto::default()
                .aead_decrypt(AeadType::Aes256Gcm, key, sealed, nonce, &self.archive_context(*version))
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
        for (id, _) in &imported {
            if let (AnyGroupId::Logged(id), Some(_)) = (id, direct::random_part(id.as_bytes())) {
                // Loading a group checks its peer against its members. It fails if this device is not in the group.
                _ = self.client().group(id);
            }
            self.announce_state(id);
        }
        // The read positions may cover the new messages.
        self.client().account().note_read();
        self.client().timelines().erase_expired_if_sure()?;
        Ok(imported.iter().map(|(_, count)| count).sum())
    }

    /// Binds an archive to its version and its person.
    fn archive_context(&self, version: u8) -> Vec<u8> {
        [MAGIC, &[version], self.client().id().person().as_bytes()].concat()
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
        let record =
            if let AnyGroupId::Logged(id) = &id { groups::read_intact_record(db, id)? } else { None };
        // A device that has joined after the other person left learns only from the archive who that was.
        let provenance = record.as_ref().and_then(|record| record.provenance.as_ref());
        let is_trusted = record.is_none() || provenance.is_some_and(|of| of.has_verified_leaves);
        let authors = Vec::from_iter(provenance.map(|of| &of.creator.0[..]));
        let peer = group.peer.as_deref().filter(|peer| {
            is_trusted && direct::peer(id.as_bytes(), me, &[], &authors, Some(peer)).is_some()
        });
        conversations::set_archived(db, &id, kind.tag(), group.name.as_deref(), peer)?;
        if group.is_trimmed {
            conversations::set_trimmed(db, &id)?;
        }
        let (first, mut count, mut last_position) =
            (rows::numbers(db, &id)?.0.min(0) - group.messages.len() as i64, 0, i64::MIN);
        for (number, archived) in (first..).zip(group.messages) {
            let message_id = archived.entry_id.as_deref().and_then(|id| id.try_into().ok()).map(MessageId);
            let message = restore(&id, archived).ok_or_else(|| invalid("is damaged"))?;
            // The positions of a DiMLS group are local to each device. Imported messages come first, in the order of their times.
            let by_time = clamp(message.time_ms).min(1 << 49) * 1024 - (1 << 60);
            last_position =
                if kind == GroupKind::Dimls { by_time.max(last_position + 1) } else { message.order.0 };
            let row = NewRow {
                number,
                message_id,
                is_quiet: message.is_quiet,
                accepted_ms: message.is_final().then(|| clamp(message.time_ms)),
                stream_seq: Some(message.stream_seq).filter(|seq| *seq > 0),
                imported: Some(&message),
                ..NewRow::at(message.header.clone(), last_position, &message.sender, &message.body)
            };
            count += u64::from(
                timeline::insert(db, &id, &row)? && message.header.kind.is_item() && message.end().is_none(),
            );
        }
        conversations::catch_up(db, &id)?;
        bounds::keep_newest(db, &id, self.kept_messages(&id).unwrap_or(MAX_STORED_MESSAGES))?;
        Ok((id, count))
    }
}

/// The messages of a group as this device shows them: one that a queued or provisional action has deleted or replaced has no body. Of those
/// behind the local number `last`, only the edits of earlier ones are included, because they have their only text.
fn archive_up_to(
    reader: &Reader<'_>,
    group: &AnyGroupId,
    last: i64,
) -> Result<Vec<ArchivedMessage>, StoreError> {
    let (mut all, mut position) = (Vec::new(), 0);
    for message in rows::all(reader.rows.db, group)? {
        let is_earlier = |item: Message| {
            message.header.kind == Kind::Edit && (item.group != *group || item.order.1 <= last)
        };
        if message.order.1 > last && !reader.item(&message.header.id)?.is_some_and(is_earlier) {
            continue;
        }
        // A provisional message has no position yet, and follows the last final one.
        position = if message.is_final() { message.order.0.max(0) } else { position + 1 };
        // An edited message has no body of its own, but a queued deletion hides it too.
        let is_there =
            message.erased.is_none() || (message.end().is_none() && !reader.edits(&message)?.is_empty());
        let erased = if is_there { why_hidden(reader, &message)?.or(message.erased) } else { message.erased };
        let (Reference { id: entry_id, exact }, message) =
            (reader.rows.reference_to(&message)?, reader.rows.with_body(message)?);
        let reply_to = message
            .header
            .reply_to
            .or(message.content().as_ref().and_then(Reference::of))
            .filter(|_| erased == Some(Erased::Superseded));
        all.push(ArchivedMessage {
            id: message.header.id.0.into(),
            kind: message.header.kind as u32,
            position,
            time_ms: message.time_ms,
            expires_ms: message.expires_ms,
            expires_after_s: match message.header.expires {
                Some(Expiration::AfterReading(seconds)) if erased.is_some() => Some(seconds),
                _ => None,
            },
            erased: erased.map_or(0, |erased| erased as u32),
            by_admin: message.by_admin == Some(true),
            is_quiet: message.is_quiet,
            is_unread: message.is_unread,
            reference: message
                .header
                .target
                .or(reply_to)
                .filter(|_| erased.is_some())
                .map(|named| named.preferred().0.into()),
            is_provisional: !message.is_final(),
            stream_seq: message.stream_seq,
            entry_id: exact.map(|_| entry_id.0.into()),
            thread: message.header.thread.filter(|_| erased.is_some()),
            sender: message.sender,
            body: if erased.is_some() { Vec::new() } else { message.body },
        });
    }
    Ok(all)
}

fn why_hidden(reader: &Reader<'_>, message: &Message) -> Result<Option<Erased>, StoreError> {
    let Some(item) = reader.item(&message.header.id)?.filter(|_| message.header.kind != Kind::Deletion)
    else {
        return Ok(None);
    };
    if reader.has_expired(&item) {
        return Ok(Some(Erased::Expired));
    }
    let is_reaction = message.header.kind == Kind::Reaction;
    if reader.current(&item)?.is_none() || (is_reaction && reader.current(message)?.is_none()) {
        return Ok(Some(Erased::Deleted));
    }
    // An edit in the outbox is not exported, so the version that it replaces has to be.
    let edits = reader.edits(&item)?;
    let is_version = |id| id == item.header.id || edits.iter().any(|edit| edit.header.id == id);
    let last = last_edit(edits.iter().filter(|edit| !edit.is_unsent()));
    Ok(last
        .filter(|last| is_version(message.header.id) && last.header.id != message.header.id)
        .map(|_| Erased::Superseded))
}

/// The header of content is derived from its body again, like that of a message that arrives.
fn restore(group: &AnyGroupId, archived: ArchivedMessage) -> Option<Message> {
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

fn invalid(what: &str) -> Error {
    Error::new(
        ErrorReason::ArchiveInvalid,
        format!("the archive {what}; export it again, and pass the same key"),
    )
}

fn too_large() -> Error {
    Error::too_large("the archive", MAX_ARCHIVE_BYTES, "export fewer groups at a time")
}

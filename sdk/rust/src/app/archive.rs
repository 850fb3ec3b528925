//! History for a new device: an encrypted archive of timelines. docs/reference/message-format.md has its format.

use openmls_rust_crypto::RustCrypto;
use openmls_traits::{crypto::OpenMlsCrypto, types::AeadType};
use prost::Message as _;
use zeroize::Zeroizing;

use super::{App, Error, ErrorReason, Group, account::secret};
use crate::{
    AnyGroupId, GroupKind,
    client::Import,
    content::Expiration,
    limits::MAX_ARCHIVE_BYTES,
    model::{
        archive::{Archive, ArchivedGroup, ArchivedMessage},
        timeline::{Erased, Kind, Message, Reference, last_edit},
    },
    runtime::block,
    store::{StoreError, bounds, imports::Parts, pages::Reader, rows},
};

/// Followed by the version, the nonce and the ciphertext.
const MAGIC: &[u8] = b"concordat history";
const VERSION: u8 = 2;
const NONCE_BYTES: usize = 12;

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
    ///
    /// The archive is checked and stored first. If the process ends before that, nothing is imported. If it ends later, the import
    /// continues after the next start. Other threads can use the app meanwhile.
    pub fn import_history(&self, archive: &[u8], key: &[u8]) -> Result<u64, Error> {
        let (mut import, mut parts) = self.begin_import(archive, key)?;
        while import_step(&mut import, &mut parts)? {}
        self.end_import(&import)
    }

    /// Like [`import_history`](App::import_history), but lets other tasks of this thread run between its steps.
    pub async fn import_history_async(&self, archive: &[u8], key: &[u8]) -> Result<u64, Error> {
        let (mut import, mut parts) = block(|| self.begin_import(archive, key))?;
        self.client().tasks().pace(|| import_step(&mut import, &mut parts)).await?;
        self.end_import(&import)
    }

    fn begin_import(&self, archive: &[u8], key: &[u8]) -> Result<(Import<'_>, Parts), Error> {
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
        let parts = Parts::of(archive).ok_or_else(|| invalid("is damaged"))?;
        Ok((self.client().tasks().import(self.0.settings.kept_messages), parts))
    }

    fn end_import(&self, import: &Import<'_>) -> Result<u64, Error> {
        self.client().timelines().erase_expired_if_sure()?;
        Ok(import.added())
    }

    /// Binds an archive to its version and its person.
    fn archive_context(&self, version: u8) -> Vec<u8> {
        [MAGIC, &[version], self.client().id().person().as_bytes()].concat()
    }
}

/// Checks and stores the next parts of an archive, or applies some once all are stored. Returns whether there is more to do.
fn import_step(import: &mut Import<'_>, parts: &mut Parts) -> Result<bool, Error> {
    if import.is_stored() {
        return Ok(import.apply()?);
    }
    import.store(parts.next_batch().ok_or_else(|| invalid("is damaged"))?)?;
    Ok(true)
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

fn invalid(what: &str) -> Error {
    Error::new(
        ErrorReason::ArchiveInvalid,
        format!("the archive {what}; export it again, and pass the same key"),
    )
}

fn too_large() -> Error {
    Error::too_large("the archive", MAX_ARCHIVE_BYTES, "export fewer groups at a time")
}

//! Writing to a timeline: posts, reactions, edits and deletions. Each call stores its message and returns, so all of them work offline.

use std::{collections::BTreeMap, time::Duration};

use group_log::roles::Role;

use super::{
    Attachment, Error, ErrorReason, Group,
    timeline::{message_id, thread_id, unknown_message},
};
use crate::{
    AnyGroupId, MessageId,
    client::Scope,
    content::{self, Body, Content, Expiration, Part},
    limits::{MAX_EXPIRY, MAX_REACTION_BYTES},
    model::timeline::{
        Header, Kind, Message, Reference, Stage, compose, direct, is_reaction, last_edit, next_version,
        pictures, reaction_key, set_target, set_version,
    },
    store::{
        outbox::{self, Special},
        pages::Reader,
        timeline,
    },
};

/// A new message. It needs text or an attachment.
#[derive(Debug, Clone, Default)]
pub struct Post {
    /// The text.
    pub text: String,
    /// The id of the message that it replies to.
    pub reply_to: Option<String>,
    /// The thread that it belongs to: the id of the thread's first message.
    pub thread: Option<String>,
    /// How long after this call all members delete it, by the service's clock: from one second to a year.
    pub expires_in: Option<Duration>,
    /// Files that were uploaded before.
    pub attachments: Vec<Attachment>,
}

impl<T: Into<String>> From<T> for Post {
    fn from(text: T) -> Self {
        Post { text: text.into(), ..Post::default() }
    }
}

impl Group {
    /// Puts a message into the outbox, and returns its id. The timeline shows it at once. [`flush`](Group::flush) waits until it is sent.
    pub async fn post(&self, post: impl Into<Post>) -> Result<String, Error> {
        let (group, content) = self.compose_post(post.into()).await?;
        Ok(group.write(content, false)?.to_string())
    }

    /// The content of a post, and the group of this conversation that it goes to.
    pub(super) async fn compose_post(&self, post: Post) -> Result<(Group, Content), Error> {
        let (Post { text, reply_to, thread, expires_in, attachments }, client) = (post, self.app.client());
        let files = attachments.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        let part = compose(&text, files)
            .ok_or_else(|| Error::malformed("a post is empty; give it text or an attachment"))?;
        let replied = reply_to.as_deref().map(|id| self.replied_version(id)).transpose()?;
        let topic = thread.as_deref().map(|id| self.topic(id)).transpose()?.unwrap_or_default();
        if expires_in.is_some() && self.app.connection() != super::ConnectionState::Offline {
            client.timelines().check_clock().await?;
        }
        let expires = expires_in
            .map(|lifetime| expiration(client.timelines().service_now_ms(), lifetime))
            .transpose()?;
        let group = self.recipient()?;
        let mut content =
            Content { in_reply_to: replied.map(|replied| replied.id), topic, expires, ..group.content(part) };
        replied.into_iter().for_each(|replied| set_target(&mut content, replied));
        Ok((group, content))
    }

    /// Adds a reaction of this person to a message. It sends no push notification.
    pub async fn react(&self, id: &str, emoji: &str) -> Result<(), Error> {
        if !is_reaction(emoji) {
            return Err(Error::malformed(format!(
                "a reaction is one line of 1 to {MAX_REACTION_BYTES} bytes; send longer text as a reply"
            )));
        }
        let (message, own) = self.own_reactions(id, emoji)?;
        if own.is_empty() {
            self.act_on(&message, Part::text(Part::REACTION, emoji), |content, id| {
                content.in_reply_to = Some(id)
            })
            .await?;
        }
        Ok(())
    }

    /// Takes a reaction of this person back.
    pub async fn unreact(&self, id: &str, emoji: &str) -> Result<(), Error> {
        for reaction in self.own_reactions(id, emoji)?.1 {
            self.retract(&reaction, Part::REACTION).await?;
        }
        Ok(())
    }

    /// Replaces the text of one of this person's messages. Its attachments stay. Of edits on several devices, the later one wins.
    pub async fn edit(&self, id: &str, text: &str) -> Result<(), Error> {
        let (message, current, edits) = self.with_target(id, |reader, message, current| {
            Ok((message.clone(), reader.rows.with_body(current)?, reader.edits(&message)?))
        })?;
        if !self.app.is_own(&message.sender) {
            return Err(Error::new(ErrorReason::PermissionDenied, "only its author can edit a message"));
        }
        let part = compose(text, current.shown().files)
            .ok_or_else(|| Error::malformed("the edit leaves the message empty; delete it instead"))?;
        let version = next_version(
            edits.iter().filter_map(|edit| edit.header.version).max(),
            self.app.client().timelines().service_now_ms(),
        );
        self.act_on(&message, part, |edit, id| {
            edit.replaces = Some(id);
            set_version(edit, version);
            // The draft lets an edit change nothing but the parts.
            if let Some(current) = current.content() {
                pictures::copy(&current, edit);
                (edit.topic, edit.expires, edit.in_reply_to) =
                    (current.topic, current.expires, current.in_reply_to);
            }
        })
        .await
    }

    /// Deletes a message for all members. Its author and the admins can do that. A message that is still queued, or has failed, is never sent.
    pub async fn delete_message(&self, id: &str) -> Result<(), Error> {
        let id = message_id(id)?;
        let (message, is_deleted, unsent) = self.read(|timeline| {
            let reader = &timeline.reader;
            let message = reader
                .item(&id)?
                .filter(|item| item.change.is_none() && !reader.has_expired(item))
                .ok_or_else(unknown_message)?;
            let unsent =
                reader.unsent.iter().filter(|unsent| unsent.header.target_id() == Some(message.header.id));
            Ok((message.clone(), reader.current(&message)?.is_none(), Vec::from_iter(unsent.cloned())))
        })?;
        let may_delete = self.app.is_own(&message.sender)
            || self.app.handle(message.group.clone()).is_admin().unwrap_or(false);
        // An erased message is deleted once more, because its author may have repeated it for a member who joined later.
        if is_deleted
            && !(may_delete
                && message.end().is_some()
                && unsent.is_empty()
                && self.recipient().is_ok_and(|group| group.is_open()))
        {
            return Ok(());
        }
        if !may_delete {
            // Fails if this client is no longer a member.
            self.app.handle(message.group.clone()).is_admin()?;
            return Err(Error::new(
                ErrorReason::PermissionDenied,
                "only its author or an admin can delete a message",
            ));
        }
        for about_it in &unsent {
            self.take_back(about_it)?;
        }
        self.retract(&message, Part::RENDER).await
    }

    /// Queues again what has failed of the item with this id: the message itself, or this device's edits, deletion and reactions. A message
    /// gets a new id if its direct conversation continues in another group.
    pub async fn retry(&self, id: &str) -> Result<(), Error> {
        let (failed, group) = (self.failed(id)?, self.recipient()?);
        for (message, content) in self.read(|timeline| group.rewrite_failed(&timeline.reader))? {
            if !failed.iter().any(|failed| failed.header.id == message.header.id) {
                continue;
            }
            let deletes_it = |other: &Message| {
                other.header.kind == Kind::Deletion && other.header.target_id() == Some(message.header.id)
            };
            if failed.iter().any(deletes_it) {
                self.take_back(&message)?;
                continue;
            }
            let new_id = match content {
                None => group.queue(message.body.clone(), message.is_quiet).map(|_| None)?,
                Some(content) => Some(group.write(content, message.is_quiet)?),
            };
            self.take_back(&message)?;
            if let Some(new_id) = new_id.filter(|new_id| *new_id != message.header.id) {
                self.app.client().write_timeline(|db| timeline::note_new_id(db, &message, &new_id))?;
            }
        }
        Ok(())
    }

    /// The failed messages of a conversation, each with the content that it has in this group. That names the others by the ids that they
    /// have or will have here, so they can be retried in any order.
    fn rewrite_failed(&self, reader: &Reader<'_>) -> Result<Vec<(Message, Option<Content>)>, Error> {
        let (mut all, mut new_ids) = (Vec::new(), BTreeMap::new());
        for message in reader.unsent.iter().filter(|message| matches!(message.stage, Stage::Failed { .. })) {
            let mut content = message.content();
            if let Some(content) = &mut content {
                let new_id = |mut id: MessageId| {
                    // Each earlier retry has moved the message to another group.
                    for _ in &reader.rows.groups {
                        let retried = reader.rows.find(&id)?.filter(|row| row.header.kind == Kind::Ignored);
                        id = retried.and_then(|row| row.header.target_id()).unwrap_or(id);
                    }
                    Ok::<_, Error>(new_ids.get(&id).copied().unwrap_or(id))
                };
                content.room_uri = content.room_uri.as_ref().map(|_| content::room_uri(&self.id));
                for named in content.replaces.iter_mut().chain(&mut content.in_reply_to) {
                    *named = new_id(*named)?;
                }
                if let Ok(root) = content.topic[..].try_into() {
                    content.topic = new_id(MessageId(root))?.0.into();
                }
                new_ids
                    .insert(message.header.id, Header::of(&self.id, &message.sender, &content.encode()).id);
            }
            all.push((message.clone(), content));
        }
        Ok(all)
    }

    /// Deletes what has failed of the item with this id. A failed message leaves the timeline.
    pub fn discard(&self, id: &str) -> Result<(), Error> {
        self.failed(id)?.iter().try_for_each(|message| self.take_back(message).map(drop))
    }

    fn failed(&self, id: &str) -> Result<Vec<Message>, Error> {
        let id = message_id(id)?;
        let failed = self.read(|timeline| {
            let failures = timeline.reader.failures()?.into_iter();
            Ok(Vec::from_iter(failures.filter(|(item, _)| *item == id).map(|(_, failed)| failed.clone())))
        })?;
        if failed.is_empty() {
            return Err(Error::new(
                ErrorReason::UnknownMessage,
                "nothing of that item has failed; pass the `id` of an item with a `failure`",
            ));
        }
        Ok(failed)
    }

    /// How a reply names a message: by its newest version that others can know, as MIMI content asks. An unknown id stays as it is.
    fn replied_version(&self, id: &str) -> Result<Reference, Error> {
        let id = message_id(id)?;
        self.read(|timeline| {
            let reader = &timeline.reader;
            let Some(message) = reader.item(&id)? else { return Ok(Reference::to(id)) };
            check_has_id(&message)?;
            let edits = reader.edits(&message)?;
            Ok(reader
                .rows
                .reference_to(last_edit(edits.iter().filter(|edit| !edit.is_unsent())).unwrap_or(&message))?)
        })
    }

    /// The topic of a thread: the id of its first message, which may have had a temporary one before.
    fn topic(&self, thread: &str) -> Result<Vec<u8>, Error> {
        let topic = thread_id(thread)?;
        let Ok(id) = topic[..].try_into().map(MessageId) else { return Ok(topic) };
        self.read(|timeline| match timeline.reader.item(&id)?.filter(|_| timeline.reader.is_local(&id)) {
            Some(first) => check_has_id(&first).map(|()| first.header.id.0.into()),
            None => Ok(topic),
        })
    }

    fn is_admin(&self) -> Result<bool, Error> {
        let (client, AnyGroupId::Logged(id)) = (self.app.client(), &self.id) else { return Ok(false) };
        let is_admin =
            client.roles(id)?.is_some_and(|roles| roles.role(client.id().as_bytes()) == Role::Admin);
        Ok(is_admin && direct::random_part(id.as_bytes()).is_none())
    }

    /// Deletes a message that no gateway can have. Returns whether it did.
    pub(super) fn take_back(&self, message: &Message) -> Result<bool, Error> {
        let client = self.app.client();
        match message.stage {
            Stage::Outbox { item, .. } => self.app.handle(message.group.clone()).cancel(item),
            Stage::Failed { item, .. } => {
                let is_discarded = client.write_timeline(|db| outbox::discard(db, &message.group, item))?;
                client.announce(message.group.clone(), Scope::Timeline);
                Ok(is_discarded)
            }
            Stage::Provisional | Stage::Final => Ok(false),
        }
    }

    async fn retract(&self, message: &Message, disposition: u8) -> Result<(), Error> {
        if self.take_back(message)? {
            return Ok(());
        }
        self.act_on(message, Part::new(disposition, Body::Null), |content, id| content.replaces = Some(id))
            .await
    }

    /// Calls `look` with the message that has this id, and with its current version. Fails unless others can react to it.
    fn with_target<T>(
        &self,
        id: &str,
        look: impl FnOnce(&Reader<'_>, Message, Message) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let id = message_id(id)?;
        self.read(|timeline| {
            let message = timeline
                .reader
                .item(&id)?
                .filter(|item| item.change.is_none())
                .ok_or_else(unknown_message)?;
            if let Stage::Failed { .. } = message.stage {
                return Err(Error::new(
                    ErrorReason::UnknownMessage,
                    "that message was not sent; retry or discard it first",
                ));
            }
            let current = timeline.reader.current(&message)?.ok_or_else(unknown_message)?;
            look(&timeline.reader, message, current)
        })
    }

    fn own_reactions(&self, id: &str, emoji: &str) -> Result<(Message, Vec<Message>), Error> {
        self.with_target(id, |reader, message, _| {
            let is_meant = |(reaction, text): &(Message, String)| {
                reaction_key(text) == reaction_key(emoji) && self.app.is_own(&reaction.sender)
            };
            let own = reader
                .reactions(&message)?
                .into_iter()
                .filter(is_meant)
                .map(|(reaction, _)| reaction)
                .collect();
            Ok((message, own))
        })
    }

    /// Queues a reaction, an edit or a deletion. `refer` puts the id of `message` into it.
    async fn act_on(
        &self,
        message: &Message,
        part: Part,
        refer: impl FnOnce(&mut Content, MessageId),
    ) -> Result<(), Error> {
        check_has_id(message)?;
        // Older clients look for the target only in the same group. But one person may have left that part of a direct conversation.
        let (own, newest) = (self.app.handle(message.group.clone()), self.recipient()?);
        let group = if own.is_complete_pair()? { own } else { newest };
        let (reference, mut content) =
            (self.read(|timeline| Ok(timeline.reader.rows.reference_to(message)?))?, group.content(part));
        refer(&mut content, reference.id);
        set_target(&mut content, reference);
        group.write(content, true).map(drop)
    }

    fn content(&self, part: Part) -> Content {
        let client = self.app.client();
        Content::new(client.rng().bytes(), client.id().as_bytes(), &self.id, part)
    }

    pub(super) fn write(&self, content: Content, is_quiet: bool) -> Result<MessageId, Error> {
        let (client, encoded) = (self.app.client(), content.encode());
        let header = Header::of(&self.id, client.id().as_bytes(), &encoded);
        if header.kind == Kind::Ignored {
            return Err(Error::new(
                ErrorReason::TooLarge,
                "the message has more than 1024 parts; attach fewer files",
            ));
        }
        self.backend().queue(&self.app, encoded, Special::of(true, is_quiet))?;
        Ok(header.id)
    }
}

/// Fails if an item has an id that means nothing to other members.
fn check_has_id(item: &Message) -> Result<(), Error> {
    if item.change.is_some() {
        return Err(unknown_message());
    }
    if item.header.kind == Kind::Plain && item.is_unsent() {
        return Err(Error::new(
            ErrorReason::UnknownMessage,
            "a plain message gets its id when it is sent; wait for that, or use `post`",
        ));
    }
    Ok(())
}

fn expiration(now_ms: u64, lifetime: Duration) -> Result<Expiration, Error> {
    let at = (Duration::from_secs(1)..=MAX_EXPIRY)
        .contains(&lifetime)
        .then(|| (now_ms + lifetime.as_millis() as u64).div_ceil(1000));
    let at = at.and_then(|at| at.try_into().ok());
    at.map(Expiration::At).ok_or_else(|| {
        Error::malformed("a message expires after one second at least, and after a year at most")
    })
}

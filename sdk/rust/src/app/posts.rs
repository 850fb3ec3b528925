//! Writing to a timeline: posts, reactions, edits and deletions. Each call stores its message and returns, so all of them work offline.

use std::time::Duration;

use group_log::roles::Role;

use super::{
    Attachment, Error, ErrorReason, Group,
    timeline::{message_id, thread_id, unknown_message},
};
use crate::{
    AnyGroupId, MessageId,
    client::Scope,
    content::{Body, Content, Expiration, Part},
    limits::{MAX_EXPIRY, MAX_REACTION_BYTES},
    model::timeline::{
        Header, Kind, Message, Reference, Stage, compose, direct, is_reaction, last_edit, next_version,
        pictures, reaction_key, set_target, set_version,
    },
    store::{
        outbox::{self, Special},
        pages::Reader,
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
        let outdated = self.failed_reactions(&message, &own, emoji)?;
        if own.is_empty() {
            self.act_on(&message, Part::text(Part::REACTION, emoji), |content, id| {
                content.in_reply_to = Some(id)
            })
            .await?;
        }
        self.take_back_all(&outdated)
    }

    /// Takes a reaction of this person back.
    pub async fn unreact(&self, id: &str, emoji: &str) -> Result<(), Error> {
        let (message, own) = self.own_reactions(id, emoji)?;
        let outdated = self.failed_reactions(&message, &own, emoji)?;
        for reaction in &own {
            self.retract(reaction, Part::REACTION).await?;
        }
        self.take_back_all(&outdated)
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
        let mut outdated = self.failures_of(&message)?;
        outdated.retain(|failed| failed.header.kind == Kind::Edit);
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
        .await?;
        self.take_back_all(&outdated)
    }

    /// Deletes a message for all members. Its author and the admins can do that. A message that is still queued, or has failed, is never sent.
    pub async fn delete_message(&self, id: &str) -> Result<(), Error> {
        let id = message_id(id)?;
        let (message, is_deleted, queued) = self.read(|timeline| {
            let reader = &timeline.reader;
            let message = reader
                .item(&id)?
                .filter(|item| item.change.is_none() && !reader.has_expired(item))
                .ok_or_else(unknown_message)?;
            let queued = reader.unsent.iter().filter(|unsent| {
                matches!(unsent.stage, Stage::Outbox { .. })
                    && unsent.header.target_id() == Some(message.header.id)
            });
            Ok((message.clone(), reader.current(&message)?.is_none(), Vec::from_iter(queued.cloned())))
        })?;
        if message.is_placeholder() {
            return self.retry(&id.to_string()).await;
        }
        let (permission, failed) = (self.check_may_delete(&message), self.failures_of(&message)?);
        if message.end().is_some() && permission.is_err() {
            return self.end_failed_actions(&message, &failed);
        }
        // An erased message is deleted once more, because its author may have repeated it for a member who joined later.
        if is_deleted
            && !(message.end().is_some()
                && queued.is_empty()
                && self.recipient().is_ok_and(|group| group.is_open()))
        {
            return Ok(());
        }
        permission?;
        match self.delivered_as(&message)? {
            Some(copy) if self.take_back(&message)? => self.delete_void(&message, copy)?,
            _ => self.retract(&message, Part::RENDER).await?,
        }
        // Only now, so that a rejected call loses nothing.
        self.take_back_all(&queued)?;
        self.end_failed_actions(&message, &failed)
    }

    pub(super) fn check_may_delete(&self, item: &Message) -> Result<(), Error> {
        if self.app.is_own(&item.sender) || self.app.handle(item.group.clone()).is_admin()? {
            return Ok(());
        }
        Err(Error::new(ErrorReason::PermissionDenied, "only its author or an admin can delete a message"))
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

    /// The topic of a thread: the id of its first message, which may have had another one before.
    fn topic(&self, thread: &str) -> Result<Vec<u8>, Error> {
        let topic = thread_id(thread)?;
        let Ok(id) = topic[..].try_into().map(MessageId) else { return Ok(topic) };
        self.read(|timeline| {
            let reader = &timeline.reader;
            let is_alias = reader.is_local(&id) || reader.is_former(&id)?;
            match reader.item(&id)?.filter(|_| is_alias) {
                Some(first) => check_has_id(&first).map(|()| first.header.id.0.into()),
                None => Ok(topic),
            }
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

    pub(super) fn take_back_all(&self, actions: &[Message]) -> Result<(), Error> {
        actions.iter().try_for_each(|action| self.take_back(action).map(drop))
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

    /// The failed attempts to add this reaction or to take it back. `own` are those that count now.
    fn failed_reactions(&self, item: &Message, own: &[Message], emoji: &str) -> Result<Vec<Message>, Error> {
        let is_meant = |failed: &Message| {
            failed.header.kind == Kind::Reaction
                && reaction_key(&failed.shown().text()) == reaction_key(emoji)
        };
        let (added, mut others): (Vec<_>, Vec<_>) = self.failures_of(item)?.into_iter().partition(is_meant);
        others.retain(|failed| {
            added.iter().chain(own).any(|reaction| failed.header.target_id() == Some(reaction.header.id))
        });
        Ok([added, others].concat())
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

    pub(super) fn content(&self, part: Part) -> Content {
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

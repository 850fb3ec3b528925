//! Writing to a timeline: posts, reactions, edits and deletions. Each call stores its message and returns, so all of them work offline.

use std::time::Duration;

use group_log::roles::Role;

use super::{
    Attachment, Error, ErrorReason, Group,
    timeline::{WITH_REACTIONS, WITHOUT_REACTIONS, message_id, thread_id, unknown_message},
};
use crate::{
    AnyGroupId, MessageId,
    content::{Body, Content, Expiration, Part},
    limits::{MAX_EXPIRY, MAX_REACTION_BYTES},
    model::timeline::{Header, Kind, Message, Related, Stage, compose, is_reaction},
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
    /// How long after this call all members delete it: from one second to a year.
    pub expires_in: Option<Duration>,
    /// Files that were uploaded before.
    pub attachments: Vec<Attachment>,
}

impl<T: Into<String>> From<T> for Post {
    fn from(text: T) -> Self {
        Post { text: text.into(), ..Post::default() }
    }
}

/// A message that is not deleted, in the group of the conversation that has it.
struct Target {
    group: Group,
    message: Message,
    related: Related,
    /// This client's reactions and edits that concern it and are still in the outbox.
    queued: Vec<Message>,
}

impl Group {
    /// Puts a message into the outbox, and returns its id. The timeline shows it at once. [`flush`](Group::flush) waits until it is sent.
    pub async fn post(&self, post: impl Into<Post>) -> Result<String, Error> {
        let Post { text, reply_to, thread, expires_in, attachments } = post.into();
        let files = attachments.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        let part = compose(&text, files)
            .ok_or_else(|| Error::malformed("a post is empty; give it text or an attachment"))?;
        let in_reply_to = reply_to.as_deref().map(|id| self.replied_version(id)).transpose()?;
        let topic = thread.as_deref().map(thread_id).transpose()?.unwrap_or_default();
        let expires =
            expires_in.map(|lifetime| expiration(self.app.client().now_ms(), lifetime)).transpose()?;
        let group = self.recipient()?;
        Ok(group
            .write(Content { in_reply_to, topic, expires, ..group.content(part) }, false)
            .await?
            .to_string())
    }

    /// Adds a reaction of this person to a message. It sends no push notification.
    pub async fn react(&self, id: &str, emoji: &str) -> Result<(), Error> {
        if !is_reaction(emoji) {
            return Err(Error::malformed(format!(
                "a reaction is one line of 1 to {MAX_REACTION_BYTES} bytes; send longer text as a reply"
            )));
        }
        let target = self.target(id)?;
        if target.own_reactions(emoji).is_empty() {
            let content = target.group.content(Part::text(Part::REACTION, emoji));
            target
                .group
                .write(Content { in_reply_to: Some(shared_id(&target.message)?), ..content }, true)
                .await?;
        }
        Ok(())
    }

    /// Takes a reaction of this person back.
    pub async fn unreact(&self, id: &str, emoji: &str) -> Result<(), Error> {
        let target = self.target(id)?;
        for reaction in target.own_reactions(emoji) {
            target.group.retract(&reaction, Part::REACTION).await?;
        }
        Ok(())
    }

    /// Replaces the text of one of this person's messages. Its attachments stay.
    pub async fn edit(&self, id: &str, text: &str) -> Result<(), Error> {
        let Target { group, message, related, .. } = self.target(id)?;
        if !self.app.is_own(&message.sender) {
            return Err(Error::new(ErrorReason::PermissionDenied, "only its author can edit a message"));
        }
        let files = related.current(&message).map(|current| current.shown().files).unwrap_or_default();
        let part = compose(text, files)
            .ok_or_else(|| Error::malformed("the edit leaves the message empty; delete it instead"))?;
        let mut edit = Content { replaces: Some(shared_id(&message)?), ..group.content(part) };
        // The draft lets an edit change nothing but the parts.
        if let Some(original) = message.content() {
            (edit.topic, edit.expires, edit.in_reply_to) =
                (original.topic, original.expires, original.in_reply_to);
        }
        group.write(edit, true).await.map(drop)
    }

    /// Deletes a message for all members. Its author and the admins can do that. A message that is still queued is never sent.
    pub async fn delete_message(&self, id: &str) -> Result<(), Error> {
        let Target { group, message, queued, .. } = match self.target(id) {
            Err(_) if self.item(id)?.is_some_and(|item| item.is_deleted) => return Ok(()),
            target => target?,
        };
        if !self.app.is_own(&message.sender) && !group.is_admin()? {
            return Err(Error::new(
                ErrorReason::PermissionDenied,
                "only its author or an admin can delete a message",
            ));
        }
        for about_it in &queued {
            group.take_back(about_it)?;
        }
        group.retract(&message, Part::RENDER).await
    }

    /// The id that a reply names: that of the message's newest version, as MIMI content asks. An unknown id stays as it is.
    fn replied_version(&self, id: &str) -> Result<MessageId, Error> {
        let id = message_id(id)?;
        self.read(|timeline| {
            let Some((part, message)) = timeline.find(&id)? else { return Ok(id) };
            let related = timeline.parts[part].related(&message, WITHOUT_REACTIONS)?;
            Ok(related.last_sent_edit(&message).map_or(id, |edit| edit.header.id))
        })
    }

    fn is_admin(&self) -> Result<bool, Error> {
        let (client, AnyGroupId::Logged(id)) = (self.app.client(), &self.id) else { return Ok(false) };
        Ok(client.roles(id)?.is_some_and(|roles| roles.role(client.id().as_bytes()) == Role::Admin))
    }

    fn take_back(&self, message: &Message) -> Result<bool, Error> {
        if let Stage::Outbox { item, .. } = message.stage { self.cancel(item) } else { Ok(false) }
    }

    async fn retract(&self, message: &Message, disposition: u8) -> Result<(), Error> {
        if self.take_back(message)? {
            return Ok(());
        }
        let deletion = Content {
            replaces: Some(shared_id(message)?),
            ..self.content(Part::new(disposition, Body::Null))
        };
        self.write(deletion, true).await.map(drop)
    }

    fn target(&self, id: &str) -> Result<Target, Error> {
        let id = message_id(id)?;
        self.read(|timeline| {
            let (part, message) = timeline.find(&id)?.ok_or_else(unknown_message)?;
            let reader = &timeline.parts[part];
            let related = reader.related(&message, WITH_REACTIONS)?;
            if related.is_deleted(&message) {
                return Err(unknown_message());
            }
            let queued = reader
                .queued
                .iter()
                .filter(|queued| queued.header.target == Some(message.header.id))
                .cloned()
                .collect();
            Ok(Target { group: self.app.handle(reader.group.clone()), message, related, queued })
        })
    }

    fn content(&self, part: Part) -> Content {
        let client = self.app.client();
        Content::new(client.rng().bytes(), client.id().as_bytes(), &self.id, part)
    }

    async fn write(&self, content: Content, is_quiet: bool) -> Result<MessageId, Error> {
        let (client, encoded) = (self.app.client(), content.encode());
        let header = Header::of(&self.id, client.id().as_bytes(), &encoded);
        if header.kind == Kind::Ignored {
            return Err(Error::new(
                ErrorReason::TooLarge,
                "the message has more than 1024 parts; attach fewer files",
            ));
        }
        self.recipient()?;
        match &self.id {
            AnyGroupId::Logged(id) => client.queue_content(id, &content, is_quiet)?,
            AnyGroupId::Dimls(id) => self.app.dgroups().send_content(id, &encoded).await?,
        };
        Ok(header.id)
    }
}

impl Target {
    fn own_reactions(&self, emoji: &str) -> Vec<Message> {
        let all = self.related.reactions(&self.message).into_iter();
        all.filter(|(reaction, text)| text == emoji && self.group.app.is_own(&reaction.sender))
            .map(|(reaction, _)| reaction.clone())
            .collect()
    }
}

/// The id by which other members know a message.
fn shared_id(message: &Message) -> Result<MessageId, Error> {
    if message.header.kind == Kind::Plain && matches!(message.stage, Stage::Outbox { .. }) {
        return Err(Error::new(
            ErrorReason::UnknownMessage,
            "a plain message gets its id when it is sent; wait for that, or use `post`",
        ));
    }
    Ok(message.header.id)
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

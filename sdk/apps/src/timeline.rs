//! The timeline of a group.

use std::time::Duration;

use mls_client::app::{Attachment, Page, Post, TimelineItem, TimelinePage};

use crate::{error::ConcordatError, group::Group};

#[uniffi::export]
impl Group {
    /// Puts a message into the outbox, and returns its id. The timeline shows it at once, and `flush` waits until it is sent.
    ///
    /// `reply_to` is the id of a message, and `thread` that of a thread's first message. All members delete the message after
    /// `expires_in_seconds`. `attachments` were uploaded before.
    #[uniffi::method(default(reply_to = None, thread = None, expires_in_seconds = None, attachments = []))]
    pub async fn post(
        &self,
        text: String,
        reply_to: Option<String>,
        thread: Option<String>,
        expires_in_seconds: Option<u32>,
        attachments: Vec<Attachment>,
    ) -> Result<String, ConcordatError> {
        let expires_in = expires_in_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        self.run(async move |group| {
            group.post(Post { text, reply_to, thread, expires_in, attachments }).await
        })
        .await
    }

    /// Adds a reaction of this person to a message.
    pub async fn react(&self, id: String, emoji: String) -> Result<(), ConcordatError> {
        self.run(async move |group| group.react(&id, &emoji).await).await
    }

    /// Takes a reaction of this person back.
    pub async fn unreact(&self, id: String, emoji: String) -> Result<(), ConcordatError> {
        self.run(async move |group| group.unreact(&id, &emoji).await).await
    }

    /// Replaces the text of one of this person's messages. Its attachments stay.
    pub async fn edit(&self, id: String, text: String) -> Result<(), ConcordatError> {
        self.run(async move |group| group.edit(&id, &text).await).await
    }

    /// Deletes a message for all members. Its author and the admins can do that.
    pub async fn delete_message(&self, id: String) -> Result<(), ConcordatError> {
        self.run(async move |group| group.delete_message(&id).await).await
    }

    /// The last `limit` messages before the one with the id `before`, with their edits and reactions. With `thread`, only its replies.
    #[uniffi::method(default(before = None, limit = 50, thread = None))]
    pub async fn timeline(
        &self,
        before: Option<String>,
        limit: u32,
        thread: Option<String>,
    ) -> Result<TimelinePage, ConcordatError> {
        self.run(async move |group| group.timeline(&Page { before, limit: limit as usize, thread })).await
    }

    /// The message with this id, unless it has expired or is not on this device.
    pub async fn item(&self, id: String) -> Result<Option<TimelineItem>, ConcordatError> {
        self.run(async move |group| group.item(&id)).await
    }

    /// Marks the messages up to the one with this id as read, or all of them. This person's other devices follow.
    #[uniffi::method(default(up_to = None))]
    pub async fn mark_read(&self, up_to: Option<String>) -> Result<(), ConcordatError> {
        self.run(async move |group| group.mark_read(up_to.as_deref())).await
    }
}

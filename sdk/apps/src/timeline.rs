//! The timeline of a group.

use std::time::Duration;

use mls_client::app::{
    Anchor, Attachment, Error, Page, Post, Search, SearchPage, TimelineItem, TimelinePage, TimelineQuery,
};

use crate::{attachments::NewFile, error::ConcordatError, group::Group};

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

    /// Like `post`, with files for the gateway's store. They wait in the outbox with the message, so this works offline and survives a
    /// restart. The item's `upload` shows the progress.
    #[uniffi::method(default(reply_to = None, thread = None, expires_in_seconds = None))]
    pub async fn post_files(
        &self,
        text: String,
        files: Vec<NewFile>,
        reply_to: Option<String>,
        thread: Option<String>,
        expires_in_seconds: Option<u32>,
    ) -> Result<String, ConcordatError> {
        let expires_in = expires_in_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        let post = Post { text, reply_to, thread, expires_in, attachments: Vec::new() };
        self.run(async move |group| group.post_files(post, files.into_iter().map(Into::into).collect()).await)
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

    /// Like `timeline`, from any place: `before`, `after` or `around` the item with an id, or at the `first_unread` message. Pass at most one
    /// of these; the default is the newest page.
    ///
    /// Without `quiet`, the page has no quiet messages. With `changes`, it also has items for who joined, left or was removed, and for renames.
    #[uniffi::method(default(
        before = None, after = None, around = None, first_unread = false, limit = 50, thread = None, quiet = true, changes = false
    ))]
    #[allow(clippy::too_many_arguments, reason = "callers pass them by name")]
    pub async fn load(
        &self,
        before: Option<String>,
        after: Option<String>,
        around: Option<String>,
        first_unread: bool,
        limit: u32,
        thread: Option<String>,
        quiet: bool,
        changes: bool,
    ) -> Result<TimelinePage, ConcordatError> {
        let anchors = [
            before.map(Anchor::Before),
            after.map(Anchor::After),
            around.map(Anchor::Around),
            first_unread.then_some(Anchor::FirstUnread),
        ];
        let (mut anchors, mut query) = (anchors.into_iter().flatten(), TimelineQuery::default());
        query.anchor = anchors.next().unwrap_or(Anchor::Newest);
        if anchors.next().is_some() {
            return Err(Error::malformed(
                "a page has one place; pass only one of `before`, `after`, `around` and `first_unread`",
            )
            .into());
        }
        (query.limit, query.thread) = (limit as usize, thread);
        (query.with_quiet, query.with_changes) = (quiet, changes);
        self.run(async move |group| group.load(&query)).await
    }

    /// Like `Client.search`, in this conversation only.
    #[uniffi::method(default(limit = 50, cursor = None))]
    pub async fn search(
        &self,
        text: String,
        limit: u32,
        cursor: Option<String>,
    ) -> Result<SearchPage, ConcordatError> {
        self.run(async move |group| group.search(&new_search(text, limit, cursor))).await
    }

    /// Puts what has failed for this item into the outbox again: the message itself, or this device's edits, deletion and reactions.
    pub async fn retry(&self, id: String) -> Result<(), ConcordatError> {
        self.run(async move |group| group.retry(&id).await).await
    }

    /// Deletes what has failed for this item. A message that has failed leaves the timeline.
    pub async fn discard(&self, id: String) -> Result<(), ConcordatError> {
        self.run(async move |group| group.discard(&id)).await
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

    /// Mutes this conversation on all of this person's devices, for some seconds or for good. It then causes no push notification.
    #[uniffi::method(default(seconds = None))]
    pub async fn mute(&self, seconds: Option<u64>) -> Result<(), ConcordatError> {
        self.run(async move |group| group.mute(seconds.map(Duration::from_secs)).await).await
    }

    /// Ends a muting.
    pub async fn unmute(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.unmute().await).await
    }

    /// When the muting ends, in milliseconds since 1970, if this conversation is muted. For good is 8640000000000000.
    pub async fn muted_until(&self) -> Result<Option<u64>, ConcordatError> {
        self.run(async move |group| group.muted_until()).await
    }
}

pub(crate) fn new_search(text: String, limit: u32, cursor: Option<String>) -> Search {
    let mut search = Search::new(text);
    (search.limit, search.cursor) = (limit as usize, cursor);
    search
}

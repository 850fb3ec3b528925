//! Finding messages across conversations: by their words, and for notifications.

use std::collections::{BTreeMap, btree_map::Entry};

use rusqlite::Connection;

use super::{App, Error, ErrorReason, FoundItem, Group, SearchPage, timeline::Timeline};
use crate::{
    AnyGroupId,
    limits::{MAX_NOTIFICATIONS, MAX_PAGE_ITEMS, MAX_QUERY_BYTES},
    model::timeline::{Message, words},
    store::{StoreError, conversations, mutes, rows, search, unread},
};

/// Batches that a search adds to the index by itself. More are left to the background.
const BATCHES_PER_SEARCH: usize = 8;
/// Matches that one call looks at. Those that are not shown, such as in an invitation, count too.
const MATCHES_PER_SEARCH: usize = 4 * MAX_PAGE_ITEMS;

/// What to search for.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Search {
    /// Words that a message must all have, each as a whole word or as its beginning, without regard to case or accents. In scripts without
    /// spaces, a word is found anywhere. Punctuation has no meaning.
    pub text: String,
    /// How many hits to return, up to [`MAX_PAGE_ITEMS`]. The default is 50.
    pub limit: usize,
    /// [`SearchPage::next`] of the previous page.
    pub cursor: Option<String>,
}

impl Search {
    /// The first page of the hits for a text.
    pub fn new(text: impl Into<String>) -> Self {
        Search { text: text.into(), limit: 50, cursor: None }
    }
}

/// The timelines that one call has opened.
struct Timelines<'a> {
    app: &'a App,
    db: &'a Connection,
    open: BTreeMap<AnyGroupId, Timeline<'a>>,
}

impl<'a> Timelines<'a> {
    fn new(app: &'a App, db: &'a Connection) -> Self {
        Timelines { app, db, open: BTreeMap::new() }
    }

    /// The item that shows a stored message now, unless it has come with an invitation. With `must_be_current`, none if an edit has replaced that message.
    fn find(&mut self, message: &Message, must_be_current: bool) -> Result<Option<FoundItem>, StoreError> {
        if let Entry::Vacant(new) = self.open.entry(message.group.clone()) {
            new.insert(Timeline::new(self.app, self.db, &message.group)?);
        }
        let timeline = &self.open[&message.group];
        let reader = &timeline.reader;
        let Some(item) = reader.item(&message.header.id)? else { return Ok(None) };
        // The index has the edit of a quiet message, and an own message that has failed on a branch.
        if item.is_quiet
            || item.is_unsent()
            || self.app.came_with_invitation(self.db, &item)?
            || reader
                .current(&item)?
                .is_none_or(|current| must_be_current && current.header.id != message.header.id)
        {
            return Ok(None);
        }
        let group_id = reader.rows.groups.last().unwrap_or(&item.group).to_string();
        Ok(Some(FoundItem { group_id, item: timeline.preview(&item)? }))
    }
}

impl App {
    /// Searches the text and the file names of the messages in all conversations. Quiet messages, the outbox and invitations are left out.
    pub fn search(&self, search: &Search) -> Result<SearchPage, Error> {
        self.search_in(None, search)
    }

    /// Indexes some more messages. Returns whether all are indexed.
    #[doc(hidden)]
    pub fn extend_search_index(&self) -> Result<bool, Error> {
        if self.client().is_paused() {
            return Err(Error::new(ErrorReason::StateUnwritable, "the client is paused, or may only read"));
        }
        Ok(self.client().timelines().index_some()?)
    }

    fn search_in(
        &self,
        group: Option<&AnyGroupId>,
        Search { text, limit, cursor }: &Search,
    ) -> Result<SearchPage, Error> {
        if text.len() > MAX_QUERY_BYTES {
            return Err(Error::too_large("the query", MAX_QUERY_BYTES, "search for fewer words"));
        }
        let wrong = |_| Error::malformed("that is not a cursor; pass `next` of the previous page");
        let (before, client) =
            (cursor.as_deref().map_or(Ok(i64::MAX), str::parse).map_err(wrong)?, self.client());
        client.timelines().erase_expired_if_sure()?;
        for _ in 0..BATCHES_PER_SEARCH {
            match self.extend_search_index() {
                Ok(false) => {}
                // On a full disk or during a pause, what is indexed can still be found.
                Ok(true) | Err(Error { reason: ErrorReason::StateUnwritable, .. }) => break,
                Err(error) => return Err(error),
            }
        }
        let (expression, limit) = (words::expression(text), (*limit).clamp(1, MAX_PAGE_ITEMS));
        Ok(client.with_store(|store| {
            let (db, mut hits, mut next) = (store.db(), Vec::new(), expression.as_ref().map(|_| before));
            let (groups, mut timelines) =
                (group.map(|group| conversations::parts(db, group)).transpose()?, Timelines::new(self, db));
            let mut looked_at = 0;
            while let Some((expression, before)) = expression.as_ref().zip(next)
                && hits.len() < limit
                && looked_at < MATCHES_PER_SEARCH
            {
                let wanted = limit - hits.len();
                let mut matches = search::matches(db, expression, groups.as_deref(), before, wanted + 1)?;
                let has_more = matches.len() > wanted;
                matches.truncate(wanted);
                (next, looked_at) =
                    (matches.last().filter(|_| has_more).map(|(id, ..)| *id), looked_at + wanted);
                for (_, group, seq) in matches {
                    if let Some(message) = rows::numbered(db, &group, seq)? {
                        hits.extend(timelines.find(&message, true)?);
                    }
                }
            }
            Ok::<_, StoreError>(SearchPage {
                hits,
                next: next.map(|id| id.to_string()),
                is_complete: search::is_complete(db)?,
            })
        })?)
    }

    /// The unread messages that no earlier call has returned, oldest first, and at most the newest [`MAX_NOTIFICATIONS`]. Call it after
    /// [`sync`](App::sync) to notify the user: each has its current text, and none is deleted, has expired, was read on another device, or
    /// is in a muted conversation.
    pub fn take_notifications(&self) -> Result<Vec<FoundItem>, Error> {
        self.client().timelines().erase_expired_if_sure()?;
        let mut found = self.client().write_timeline(|db| {
            let (mut timelines, mut unread) = (Timelines::new(self, db), Vec::new());
            let now_ms = self.client().timelines().service_now_ms();
            let muted = mutes::current(db, now_ms)?;
            for group in unread::unnotified_groups(db)? {
                if self.invited_after(db, &group)?.is_none() {
                    let is_muted = mutes::subject(db, &group)?.muted_until(&muted, now_ms).is_some();
                    unread.extend(unread::take_unnotified(
                        db,
                        &group,
                        if is_muted { 0 } else { MAX_NOTIFICATIONS },
                    )?);
                }
            }
            unread.sort_by_key(|message| std::cmp::Reverse((message.time_ms, message.order)));
            let shown = unread.iter().filter_map(|message| timelines.find(message, false).transpose());
            shown.take(MAX_NOTIFICATIONS).collect::<Result<Vec<_>, StoreError>>()
        })?;
        found.reverse();
        Ok(found)
    }

    /// The unread message of a group that has arrived last.
    #[cfg(unix)]
    pub(super) fn newest_unread(
        &self,
        group: &AnyGroupId,
    ) -> Result<Option<super::TimelineItem>, StoreError> {
        /// The last ones may have expired.
        const CANDIDATES: u32 = 8;
        self.client().with_store(|store| {
            let (db, mut timelines) = (store.db(), Timelines::new(self, store.db()));
            let last = if self.invited_after(db, group)?.is_none() {
                unread::last(db, group, CANDIDATES)?
            } else {
                Vec::new()
            };
            let found = last.iter().find_map(|message| timelines.find(message, false).transpose());
            Ok(found.transpose()?.map(|found| found.item))
        })
    }
}

impl Group {
    /// Like [`App::search`], in this conversation.
    pub fn search(&self, search: &Search) -> Result<SearchPage, Error> {
        self.app.search_in(Some(&self.id), search)
    }
}

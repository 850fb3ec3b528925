//! The items of a timeline that have changed since an earlier version. The snapshots of the TypeScript package apply them.
//!
//! An item that a diff does not name is unchanged, and keeps its order among the other such items. The one exception is a reply to an id that
//! the diff names, whose quote and `reply_to` have to be loaded again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    Error, Group, TimelineItem, TimelineQuery,
    timeline::{Timeline, thread_id},
};
use crate::{
    MessageId,
    limits::MAX_PAGE_ITEMS,
    store::{
        StoreError, journal,
        pages::{Direction, Range},
        rows::Rows,
    },
};

/// With a longer outbox, a view is loaded again.
const MAX_UNSENT: usize = 64;

/// The result of `Group::diff`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct TimelineDiff {
    /// For the next call.
    pub version: String,
    /// Absent if the caller has to load its items again.
    pub changes: Option<Vec<ItemDiff>>,
}

/// An item that may be new, changed, moved or gone.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct ItemDiff {
    /// Its id.
    pub id: String,
    /// Absent if the timeline has no such item.
    pub item: Option<TimelineItem>,
    /// The id of the item in front of it.
    pub previous: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Version {
    position: i64,
    time_ms: u64,
}

impl Group {
    /// The changes since the call that returned the version `since`, unless there are more than `query.limit`. The anchor is ignored.
    #[doc(hidden)]
    pub fn diff(&self, query: &TimelineQuery, since: &str) -> Result<TimelineDiff, Error> {
        let thread = query.thread.as_deref().map(thread_id).transpose()?;
        let range = Range {
            thread: thread.as_deref(),
            with_quiet: query.with_quiet,
            with_changes: query.with_changes,
            ..Range::new(Direction::Older, 1)
        };
        let (since, limit) = (serde_json::from_str(since).ok(), query.limit.min(MAX_PAGE_ITEMS));
        self.read(|timeline| {
            let reader = &timeline.reader;
            let now = Version { position: journal::position(reader.rows.db)?, time_ms: reader.now_ms };
            timeline.note_outbox()?;
            let ids = since.map(|since| timeline.changed_ids(&since, limit)).transpose()?.flatten();
            let changes =
                ids.map(|ids| ids.iter().map(|id| timeline.item_diff(id, range)).collect()).transpose()?;
            Ok(TimelineDiff { version: serde_json::to_string(&now).map_err(Error::malformed)?, changes })
        })
    }
}

impl Timeline<'_> {
    /// No trigger knows which items the outbox affects, so they count as changed after every read that can show them.
    pub(super) fn note_outbox(&self) -> Result<(), StoreError> {
        let (Rows { db, groups }, unsent) = (&self.reader.rows, &self.reader.unsent);
        if !journal::exists(db)? {
            return Ok(());
        }
        // Several groups are merged by time, so one change can reorder other items.
        if groups.len() > 1 || unsent.len() > MAX_UNSENT {
            return groups.iter().try_for_each(|group| journal::note(db, group, None));
        }
        for message in unsent {
            let thread = message.header.thread.as_deref().and_then(|thread| thread.try_into().ok());
            let named = thread.map(MessageId).into_iter().chain([message.header.id]).collect();
            for id in self.with_their_items(named)? {
                journal::note(db, &message.group, Some(id))?;
            }
        }
        Ok(())
    }

    fn changed_ids(&self, since: &Version, limit: usize) -> Result<Option<BTreeSet<MessageId>>, StoreError> {
        let (Rows { db, groups }, now_ms) = (&self.reader.rows, self.reader.now_ms);
        let [group] = &groups[..] else { return Ok(None) };
        if now_ms < since.time_ms || journal::has_expired(db, group, since.time_ms, now_ms)? {
            return Ok(None);
        }
        let ids = journal::since(db, group, since.position)?.filter(|ids| ids.len() <= limit);
        ids.map(|ids| self.with_their_items(ids)).transpose()
    }

    /// Adds the item that each of these messages is about.
    fn with_their_items(&self, mut ids: BTreeSet<MessageId>) -> Result<BTreeSet<MessageId>, StoreError> {
        for id in ids.clone() {
            ids.extend(self.reader.item(&id)?.map(|item| item.header.id));
        }
        Ok(ids)
    }

    fn item_diff(&self, id: &MessageId, range: Range<'_>) -> Result<ItemDiff, StoreError> {
        let reader = &self.reader;
        let shown = reader
            .item(id)?
            .filter(|item| item.header.id == *id && range.includes(item) && !reader.has_expired(item));
        let older =
            shown.as_ref().map(|item| reader.page(range, Some(item))).transpose()?.unwrap_or_default();
        Ok(ItemDiff {
            id: id.to_string(),
            item: shown.map(|item| self.item(&item)).transpose()?,
            previous: older.first().map(|item| item.header.id.to_string()),
        })
    }
}

//! The client's part of the timeline: queueing MIMI content, erasing what has expired, and announcing changes.

use std::time::Duration;

use group_log::GroupId;
use rusqlite::Connection;

use super::{Client, Update, UpdateEvent};
use crate::{
    content::Content,
    error::Error,
    limits::{BACKOFF_MAX, EXPIRY_CHECK_INTERVAL},
    model::{AnyGroupId, MessageId},
    runtime::{sleep, timeout},
    store::{Store, outbox::Special, timeline},
};

/// What has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only messages.
    Timeline,
    /// This message has expired.
    Expired(MessageId),
    /// The members, name, status or existence of the group.
    State,
}

impl Client {
    /// Like [`queue`](Client::queue), for a message in the MIMI content format.
    pub fn queue_content(&self, group: &GroupId, content: &Content, is_quiet: bool) -> Result<u64, Error> {
        self.enqueue(group, content.encode(), Special::of(true, is_quiet))
    }

    /// Erases the messages that have expired. A running client does this by itself.
    pub fn erase_expired(&self) -> Result<(), Error> {
        let now = self.now_ms();
        if self.inner.next_expiry.borrow().is_none_or(|next| next > now) {
            return Ok(());
        }
        for (group, item) in self.with_store(|store| timeline::expired_in_outbox(store.db(), now))? {
            if let AnyGroupId::Logged(group) = group
                && self.cancel(&group, item)?
            {
                self.write_timeline(timeline::count_erasure)?;
            }
        }
        for (group, id) in self.write_timeline(|db| timeline::expire(db, now))? {
            self.announce(group, Scope::Expired(id));
        }
        Ok(())
    }

    /// Never returns.
    pub(super) async fn keep_erasing_expired(&self) {
        let mut next_expiry = self.inner.next_expiry.subscribe();
        loop {
            if let Err(error) = self.erase_expired() {
                tracing::debug!(%error, "expired messages are not erased yet");
                sleep(BACKOFF_MAX).await;
            }
            let next = *next_expiry.borrow_and_update();
            match next.map(|next| Duration::from_millis(next.saturating_sub(self.now_ms()).max(1))) {
                // Monotonic time stands still while a device is suspended.
                Some(wait) => _ = timeout(wait.min(EXPIRY_CHECK_INTERVAL), next_expiry.changed()).await,
                None => _ = next_expiry.changed().await,
            }
        }
    }

    /// A transaction that changes nothing but timelines.
    pub(crate) fn write_timeline<T, E: From<crate::model::StoreError>>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        self.with_store(|store| store.transaction(|db| work(db)).inspect(|_| self.note_next_expiry(store)))
    }

    /// To be called before the store is unlocked, so that no older value overwrites a newer one.
    pub(super) fn note_next_expiry(&self, store: &Store) {
        // If it cannot be read, the next check finds out why.
        let next = timeline::next_expiry(store.db()).unwrap_or(Some(0));
        self.inner.next_expiry.send_if_modified(|known| std::mem::replace(known, next) != next);
    }

    /// Publishes a change of a group that has no event.
    pub(crate) fn announce(&self, group: impl Into<AnyGroupId>, scope: Scope) {
        let group = Some(group.into());
        self.publish(match scope {
            Scope::Timeline => Update { group, has_new_timeline: true, ..Update::default() },
            Scope::State => Update { group, has_new_state: true, ..Update::default() },
            Scope::Expired(id) => Update::of(group, UpdateEvent::Expired(id)),
        });
    }
}

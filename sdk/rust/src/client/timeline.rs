//! The client's part of the timeline: queueing MIMI content, erasing what has expired, indexing, and announcing changes.

use std::{
    ops::Deref,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use concordat_proto::gateway::v1::GetTimeRequest;
use group_log::GroupId;
use rusqlite::Connection;
use tokio::sync::{Notify, watch};
use tonic::Code;

use super::{Client, Context, Update, UpdateEvent, lock};
use crate::{
    content::Content,
    error::{Error, unless_damaged},
    limits::{BACKOFF_MAX, BACKOFF_MIN, EXPIRY_CHECK_INTERVAL, INDEX_DELAY, TIME_WAIT},
    model::{AnyGroupId, ConnectionState, MessageId, StoreError, timeline::service_time},
    runtime::{Instant, sleep, timeout, yield_now},
    store::{
        Durability, Store,
        outbox::{self, Special},
        search, tasks, timeline,
    },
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

/// The state of the timeline's background work.
pub(super) struct TimelinesState {
    /// When the next message expires, by the service's time.
    next_expiry: watch::Sender<Option<u64>>,
    /// The last step of expiry has left work. Another step reports its end, even if those messages were deleted meanwhile.
    is_expiring: AtomicBool,
    /// What has to be added to this device's clock to get the service's time.
    clock_offset_ms: AtomicI64,
    /// Whether the last request for the service's time was answered, and when it ended by the monotonic and the wall clock.
    time_request: Mutex<Option<(bool, Instant, u64)>>,
    /// A transaction may have stored messages or names.
    stored: Notify,
}

impl TimelinesState {
    pub(super) fn new(store: &Store) -> Result<Self, Error> {
        Ok(TimelinesState {
            next_expiry: watch::Sender::new(timeline::next_expiry(store.db())?),
            is_expiring: AtomicBool::new(false),
            clock_offset_ms: timeline::clock_offset_ms(store.db())?.into(),
            time_request: Mutex::default(),
            stored: Notify::new(),
        })
    }
}

/// Erases expired messages, and maintains the search index.
pub(crate) struct Timelines<'a> {
    context: Context<'a>,
    state: &'a TimelinesState,
}

impl<'a> Timelines<'a> {
    pub(super) fn new(context: Context<'a>, state: &'a TimelinesState) -> Self {
        Timelines { context, state }
    }
}

impl<'a> Deref for Timelines<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}

impl Client {
    /// Like [`queue`](Client::queue), for a message in the MIMI content format.
    pub fn queue_content(&self, group: &GroupId, content: &Content, is_quiet: bool) -> Result<u64, Error> {
        self.driver(group).enqueue(content.encode(), Special::of(true, is_quiet))
    }

    /// Erases the messages that have expired, by the service's time as far as this device knows it. A running client does this by itself.
    pub fn erase_expired(&self) -> Result<(), Error> {
        while self.timelines().erase_some_expired()? {}
        Ok(())
    }

    /// A transaction that changes nothing but timelines.
    pub(crate) fn write_timeline<T, E: From<StoreError>>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        self.with_store(|store| {
            store.transaction(|db| work(db)).inspect(|_| self.timelines().note_next_expiry(store))
        })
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

impl Timelines<'_> {
    /// The service's time, as far as this device knows it. Messages expire by it.
    pub(crate) fn service_now_ms(&self) -> u64 {
        self.now_ms().saturating_add_signed(self.state.clock_offset_ms.load(Relaxed))
    }

    /// A request that has failed says nothing once there is a connection.
    fn has_asked_for_time(&self) -> bool {
        let last = *lock(&self.state.time_request);
        last.is_some_and(|(was_answered, at, at_ms)| {
            service_time::is_current(was_answered, at.elapsed(), (at_ms, self.now_ms()))
                && (was_answered || self.inbox().connection_state() != ConnectionState::Online)
        })
    }

    /// Asks the gateway for the time, unless the last request still holds. Without an answer, the last known offset stays.
    pub(crate) async fn check_clock(&self) -> Result<(), Error> {
        if self.has_asked_for_time() {
            return Ok(());
        }
        let asked = (Instant::now(), self.now_ms());
        let answer = timeout(TIME_WAIT, self.transport().get_time(GetTimeRequest {})).await.ok();
        let is_unsupported = matches!(&answer, Some(Err(error)) if error.code == Code::Unimplemented);
        self.note_time(asked, answer.and_then(Result::ok).map(|answer| answer.now_ms), is_unsupported)
    }

    /// A request for the time has ended. It was made at `asked`, by the monotonic and the wall clock.
    pub(super) fn note_time(
        &self,
        (asked, asked_ms): (Instant, u64),
        answer: Option<u64>,
        is_unsupported: bool,
    ) -> Result<(), Error> {
        let work = self.state;
        // A device that was suspended meanwhile has an old answer.
        let answer =
            answer.filter(|_| service_time::is_current(true, asked.elapsed(), (asked_ms, self.now_ms())));
        let offset = answer.map(|answer| service_time::offset_ms(asked_ms, asked.elapsed(), answer));
        let changed = offset.filter(|offset| work.clock_offset_ms.swap(*offset, Relaxed) != *offset);
        *lock(&work.time_request) = Some((offset.is_some() || is_unsupported, Instant::now(), self.now_ms()));
        if let Some(offset) = changed {
            for group in self.client.write_timeline(|db| timeline::set_clock_offset_ms(db, offset))? {
                self.client.announce(group, Scope::Timeline);
            }
        }
        Ok(())
    }

    /// Does one step of expiry. Returns whether there is more to do.
    fn erase_some_expired(&self) -> Result<bool, Error> {
        let now = self.service_now_ms();
        let is_due = self.state.next_expiry.borrow().is_some_and(|next| next <= now);
        if !(is_due || self.state.is_expiring.load(Relaxed)) || self.client.is_paused() {
            return Ok(false);
        }
        for (group, item) in self.with_store(|store| timeline::expired_in_outbox(store.db(), now))? {
            if self.client.write_timeline(|db| outbox::discard(db, &group, item))? {
                self.client.announce(group, Scope::Timeline);
                continue;
            }
            let cancelled = match &group {
                AnyGroupId::Logged(group) => self.driver(group).cancel(item),
                AnyGroupId::Dimls(group) => self.client.cancel_in_dgroup(group, item),
            };
            let is_cancelled = match unless_damaged(cancelled)? {
                Some(is_cancelled) => is_cancelled,
                None => self.client.write_timeline(|db| {
                    outbox::fail_all(db, &group).and_then(|()| outbox::discard(db, &group, item))
                })?,
            };
            if is_cancelled {
                self.client.write_timeline(timeline::count_erasure)?;
            }
        }
        let expired = self.client.write_timeline(|db| tasks::expire(db, now))?;
        self.state.is_expiring.store(expired.has_more, Relaxed);
        for (group, id) in expired.messages {
            self.client.announce(group, Scope::Expired(id));
        }
        self.client.tasks().report(expired.progress);
        Ok(expired.has_more)
    }

    /// Does one step of expiry. Erasing cannot be undone, so it waits until the clock has been compared with the service's. Timelines hide
    /// the messages that are not erased yet, so a full disk need not fail the caller.
    pub(crate) fn erase_expired_if_sure(&self) -> Result<(), Error> {
        match self.has_asked_for_time().then(|| self.erase_some_expired()) {
            Some(Err(error)) if !error.is_storage() => Err(error),
            _ => Ok(()),
        }
    }

    /// Checks the clock if any message is to expire, and does one step of expiry. Returns whether there is more to do.
    pub(crate) async fn begin_expiry(&self) -> Result<bool, Error> {
        if self.state.next_expiry.borrow().is_some() {
            self.check_clock().await?;
        }
        self.erase_some_expired()
    }

    /// Like [`begin_expiry`](Self::begin_expiry), and does the remaining steps too.
    pub(crate) async fn expire(&self) -> Result<(), Error> {
        if self.begin_expiry().await? {
            yield_now().await;
            self.client.tasks().pace(|| self.erase_some_expired()).await?;
        }
        Ok(())
    }

    /// Never returns.
    pub(super) async fn keep_erasing_expired(&self) {
        let mut next_expiry = self.state.next_expiry.subscribe();
        self.inbox().checked_in().await;
        // Before the first expiring message arrives, which a fast clock would hide.
        _ = self.check_clock().await;
        loop {
            if let Err(error) = self.expire().await {
                tracing::debug!(%error, "expired messages are not erased yet");
                sleep(BACKOFF_MAX).await;
            }
            let next = *next_expiry.borrow_and_update();
            match next.map(|next| Duration::from_millis(next.saturating_sub(self.service_now_ms()).max(1))) {
                // Monotonic time stands still while a device is suspended.
                Some(wait) => _ = timeout(wait.min(EXPIRY_CHECK_INTERVAL), next_expiry.changed()).await,
                None => _ = next_expiry.changed().await,
            }
        }
    }

    /// Adds one batch of messages to the search index. Returns whether it was complete already.
    pub(crate) fn index_some(&self) -> Result<bool, Error> {
        Ok(self.with_store(|store| match search::is_complete(store.db())? {
            true => Ok::<_, StoreError>(true),
            false => {
                store.transaction_with(Durability::Deferred, |db| search::index_batch(db)).map(|()| false)
            }
        })?)
    }

    /// Keeps the search index up to date, and has new names shared. Never returns.
    pub(super) async fn keep_indexing(&self) {
        loop {
            sleep(INDEX_DELAY).await;
            if self.account().has_names_to_share().unwrap_or(false) {
                self.account().note_read();
            }
            let mut begun = Instant::now();
            while let Ok(false) =
                self.index_some().inspect_err(|error| tracing::debug!(%error, "messages are not indexed yet"))
            {
                // Leaves the store and the processor to the app for at least half of the time.
                sleep(begun.elapsed().max(BACKOFF_MIN)).await;
                begun = Instant::now();
            }
            self.state.stored.notified().await;
        }
    }

    /// To be called before the store is unlocked, so that no older value overwrites a newer one.
    pub(super) fn note_next_expiry(&self, store: &Store) {
        // If it cannot be read, the next check finds out why.
        let next = timeline::next_expiry(store.db()).unwrap_or(Some(0));
        self.state.next_expiry.send_if_modified(|known| {
            // A message has arrived, so the gateway may be back before the connection's state says so.
            if next.is_some_and(|next| known.is_none_or(|known| next < known)) {
                lock(&self.state.time_request).take_if(|(was_answered, ..)| !*was_answered);
            }
            std::mem::replace(known, next) != next
        });
        self.state.stored.notify_one();
    }
}

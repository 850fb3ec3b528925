//! Publishing changes. Each transaction produces one [`Update`], and publishes it before it unlocks the
//! store, so subscribers receive updates in the order of the transactions. The public receivers of [`Client`]
//! are fed from the same updates.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, Weak},
};

use group_log::dimls::DgroupId;
use tokio::sync::{Notify, broadcast, watch};

use super::{Client, FailedChange, Transient, dgroups::Heard, lock};
use crate::{
    event::{Event, EventKind, Reordered},
    groups::dimls,
    limits::{DIMLS_EVENT_QUEUE, EVENT_QUEUE, REORDERED_QUEUE, TRANSIENT_QUEUE},
    model::{AnyGroupId, CallError, ConnectionState, MessageId},
    store::Notice,
};

/// The outcome of one transaction, or news that is not stored, such as a transient message.
#[derive(Default)]
pub(crate) struct Update {
    /// `None` if the update concerns the whole client.
    pub(crate) group: Option<AnyGroupId>,
    pub(crate) has_new_timeline: bool,
    /// The members, name, status or existence of the group have changed.
    pub(crate) has_new_state: bool,
    /// The store may have failed changes that no caller waits for.
    pub(crate) has_failures: bool,
    pub(crate) events: Vec<UpdateEvent>,
}

impl Update {
    /// An update that has only this event.
    pub(crate) fn of(group: Option<AnyGroupId>, event: UpdateEvent) -> Self {
        Update { group, events: vec![event], ..Update::default() }
    }

    pub(super) fn failures() -> Self {
        Update { has_failures: true, ..Update::default() }
    }
}

/// One event of an [`Update`].
#[derive(Clone)]
pub(crate) enum UpdateEvent {
    Logged(EventKind),
    Dimls(Heard),
    /// This client has committed in its own Send Group.
    OwnDimlsCommit,
    /// A new notice, with the last entry that was applied when it was stored.
    Notice(u64, Notice),
    /// The log has placed the provisional message with this number.
    Settled(u64),
    Reordered,
    Expired(MessageId),
    Transient(Transient),
    ChangeFailed(FailedChange),
    Connection(ConnectionState),
    Revoked(CallError),
    /// Why a call has gone on without this group, or without telling its members.
    Problem(Arc<crate::Error>),
    /// This client has left the group, and has kept nothing but its messages.
    Left,
}

impl UpdateEvent {
    /// An app reads each message from the store, so a backlog need not hold megabytes of them, or text that is deleted meanwhile.
    fn without_body(&self) -> Self {
        let mut event = self.clone();
        match &mut event {
            Self::Logged(EventKind::MessageReceived { body, .. } | EventKind::MessageSent { body, .. }) => {
                *body = Vec::new()
            }
            Self::Dimls(Heard::Event(dimls::Event::Message(message))) => message.body = Vec::new(),
            _ => {}
        }
        event
    }

    /// Whether an app would miss the event even after it has loaded its screen again.
    fn is_irreplaceable(&self) -> bool {
        matches!(self, Self::Notice(..) | Self::ChangeFailed(_) | Self::Connection(_) | Self::Revoked(_))
    }
}

/// The updates that a subscriber has not read. Changes are merged by group, so only events take up room.
#[derive(Default)]
pub(crate) struct Backlog {
    /// Whether more than the timeline has changed, by group. `None` stands for all groups.
    pub(crate) changed: BTreeMap<Option<AnyGroupId>, bool>,
    pub(crate) events: VecDeque<(Option<AnyGroupId>, UpdateEvent)>,
    /// The number of events that were dropped because the backlog was full.
    pub(crate) missed: u64,
    /// The maximum number of events, apart from transient messages.
    limit: usize,
    transients: usize,
    has_notices: bool,
    has_failures: bool,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.events.is_empty()
    }

    fn push(&mut self, update: &Update) {
        self.has_failures |= update.has_failures;
        if update.has_new_timeline || update.has_new_state {
            let group = update.group.clone().filter(|_| self.changed.len() < EVENT_QUEUE);
            *self.changed.entry(group.clone()).or_default() |= update.has_new_state || group.is_none();
        }
        for event in &update.events {
            self.make_room(event);
            self.has_notices |= matches!(event, UpdateEvent::Notice(..));
            self.events.push_back((update.group.clone(), event.without_body()));
        }
    }

    /// Transient messages have a limit of their own, so that a flood of them displaces nothing else.
    fn make_room(&mut self, event: &UpdateEvent) {
        let is_transient = |event: &UpdateEvent| matches!(event, UpdateEvent::Transient(_));
        if is_transient(event) {
            if self.transients < TRANSIENT_QUEUE {
                self.transients += 1;
            } else {
                self.drop_oldest(is_transient);
            }
            return;
        }
        let is_connection = |event: &UpdateEvent| matches!(event, UpdateEvent::Connection(_));
        if is_connection(event) {
            self.drop_oldest(is_connection);
        }
        if self.events.len() - self.transients >= self.limit {
            self.missed += 1;
            if !self.drop_oldest(|event| !event.is_irreplaceable() && !is_transient(event)) {
                self.drop_oldest(|event| !is_transient(event));
            }
        }
    }

    fn drop_oldest(&mut self, matches: impl Fn(&UpdateEvent) -> bool) -> bool {
        let oldest = self.events.iter().position(|(_, event)| matches(event));
        oldest.and_then(|index| self.events.remove(index)).is_some()
    }
}

/// The receiving end of the channel of updates.
pub(crate) struct Subscription {
    backlog: Mutex<Backlog>,
    pushed: Notify,
}

impl Subscription {
    /// Waits until an update was published since the last call.
    pub(crate) async fn published(&self) {
        self.pushed.notified().await;
    }

    pub(super) fn push(&self, update: &Update) {
        lock(&self.backlog).push(update);
        self.pushed.notify_one();
    }

    pub(super) fn take_failure_flag(&self) -> bool {
        std::mem::take(&mut lock(&self.backlog).has_failures)
    }

    /// Leaves the failures to the next read, without waking the subscriber for it.
    pub(super) fn restore_failure_flag(&self) {
        lock(&self.backlog).has_failures = true;
    }

    /// Takes the backlog, unless it has notices and `with_notices` is not set.
    pub(super) fn take(&self, with_notices: bool) -> Option<Backlog> {
        let mut backlog = lock(&self.backlog);
        let rest = Backlog { has_failures: backlog.has_failures, limit: backlog.limit, ..Backlog::default() };
        (with_notices || !backlog.has_notices).then(|| std::mem::replace(&mut *backlog, rest))
    }
}

/// The sending end of the channel of updates, and of the public receivers.
pub(super) struct Publisher {
    /// Locked during a whole [`publish`](Self::publish), so that all receivers see one order.
    subscribers: Mutex<Vec<Weak<Subscription>>>,
    pub(super) events: broadcast::Sender<Event>,
    pub(super) transients: broadcast::Sender<Transient>,
    pub(super) reorderings: broadcast::Sender<Reordered>,
    pub(super) dimls_events: broadcast::Sender<(DgroupId, Heard)>,
    pub(super) own_dimls_commits: broadcast::Sender<DgroupId>,
    pub(super) notice_count: watch::Sender<u64>,
    pub(super) revocation: watch::Sender<Option<CallError>>,
}

impl Publisher {
    pub(super) fn new() -> Self {
        Publisher {
            subscribers: Mutex::default(),
            events: broadcast::Sender::new(EVENT_QUEUE),
            transients: broadcast::Sender::new(TRANSIENT_QUEUE),
            reorderings: broadcast::Sender::new(REORDERED_QUEUE),
            dimls_events: broadcast::Sender::new(DIMLS_EVENT_QUEUE),
            own_dimls_commits: broadcast::Sender::new(DIMLS_EVENT_QUEUE),
            notice_count: watch::Sender::new(0),
            revocation: watch::Sender::new(None),
        }
    }

    pub(super) fn subscribe(&self, limit: usize) -> Arc<Subscription> {
        let backlog = Mutex::new(Backlog { limit: limit.clamp(1, EVENT_QUEUE), ..Backlog::default() });
        let (subscription, mut subscribers) =
            (Arc::new(Subscription { backlog, pushed: Notify::new() }), lock(&self.subscribers));
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        subscribers.push(Arc::downgrade(&subscription));
        subscription
    }

    pub(super) fn wants_transients(&self) -> bool {
        self.transients.receiver_count() > 0
            || lock(&self.subscribers).iter().any(|subscriber| subscriber.strong_count() > 0)
    }

    /// A `send` fails only if nobody listens, which is allowed.
    pub(super) fn publish(&self, update: Update) {
        let subscribers = lock(&self.subscribers);
        // The status of each group depends on it, and a subscriber may read that at once.
        if let [UpdateEvent::Revoked(refusal)] = &update.events[..] {
            self.revocation.send_replace(Some(refusal.clone()));
        }
        subscribers.iter().filter_map(Weak::upgrade).for_each(|subscriber| subscriber.push(&update));
        let is_logged = matches!(update.group, Some(AnyGroupId::Logged(_)));
        let mut may_have_notices = update.has_failures || (update.has_new_state && is_logged);
        for event in update.events {
            match (event, &update.group) {
                (UpdateEvent::Logged(kind), Some(AnyGroupId::Logged(group))) => {
                    may_have_notices |=
                        !matches!(kind, EventKind::MessageReceived { .. } | EventKind::MessageSent { .. });
                    _ = self.events.send(Event { group: group.clone(), kind });
                }
                (UpdateEvent::Reordered, Some(AnyGroupId::Logged(group))) => {
                    _ = self.reorderings.send(Reordered { group: group.clone() });
                }
                (UpdateEvent::Dimls(heard), Some(AnyGroupId::Dimls(id))) => {
                    _ = self.dimls_events.send((*id, heard))
                }
                (UpdateEvent::OwnDimlsCommit, Some(AnyGroupId::Dimls(id))) => {
                    _ = self.own_dimls_commits.send(*id)
                }
                (UpdateEvent::Notice(..), _) => may_have_notices = true,
                (UpdateEvent::Transient(transient), _) => _ = self.transients.send(transient),
                _ => {}
            }
        }
        if may_have_notices {
            self.notice_count.send_modify(|count| *count += 1);
        }
    }
}

impl Client {
    pub(crate) fn publish(&self, update: Update) {
        self.inner.publisher.publish(update);
    }

    /// Subscribes to all updates from now on. The subscription begins with the notices and failed changes
    /// that nobody has read.
    pub(crate) fn subscribe_to_updates(&self, limit: usize) -> Arc<Subscription> {
        self.with_store(|store| {
            let subscription = self.inner.publisher.subscribe(limit);
            // If they cannot be read, they stay new for the next subscription.
            for (group, seq, notice) in store.new_notices().unwrap_or_default() {
                subscription
                    .push(&Update::of(Some(AnyGroupId::Logged(group)), UpdateEvent::Notice(seq, notice)));
            }
            subscription.push(&Update::failures());
            subscription
        })
    }

    /// Takes the unread updates of a subscription. Notices and failed changes count as reported only now, so
    /// those that no subscriber reads are reported after the next start.
    pub(crate) fn take_updates(&self, subscription: &Subscription) -> Backlog {
        if subscription.take_failure_flag() {
            match self.take_failed_changes() {
                Ok(failed) if failed.is_empty() => {}
                Ok(failed) => {
                    let events = failed.into_iter().map(UpdateEvent::ChangeFailed).collect();
                    self.publish(Update { events, ..Update::default() });
                }
                Err(_) => subscription.restore_failure_flag(),
            }
        }
        let with_notices = || {
            self.with_store(|store| {
                if let Err(error) = store.take_new_notices() {
                    tracing::debug!(%error, "notices are reported again after the next start");
                }
                subscription.take(true)
            })
        };
        subscription.take(false).or_else(with_notices).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use group_log::GroupId;

    use super::*;

    #[test]
    fn a_full_backlog_counts_what_it_drops_and_keeps_what_cannot_be_loaded_again() {
        let (mut backlog, id) =
            (Backlog { limit: EVENT_QUEUE, ..Backlog::default() }, GroupId::new("group").unwrap());
        let group = || Some(AnyGroupId::from(&id));
        backlog.push(&Update::of(group(), UpdateEvent::Notice(1, Notice::RolesChanged)));
        for state in [ConnectionState::Offline, ConnectionState::Online] {
            backlog.push(&Update::of(None, UpdateEvent::Connection(state)));
        }
        for seq in 0..EVENT_QUEUE as u64 + 5 {
            let typing = Transient { group: id.clone(), sender: Vec::new(), body: Vec::new() };
            backlog.push(&Update::of(group(), UpdateEvent::Transient(typing)));
            backlog.push(&Update { group: group(), has_new_timeline: true, ..Update::default() });
            backlog.push(&Update::of(group(), UpdateEvent::Settled(seq)));
        }
        assert_eq!((backlog.missed, backlog.events.len()), (7, EVENT_QUEUE + TRANSIENT_QUEUE));
        assert_eq!(backlog.changed, [(group(), false)].into());
        assert!(matches!(
            Vec::from_iter(backlog.events.iter().take(3).map(|(_, event)| event))[..],
            [
                UpdateEvent::Notice(..),
                UpdateEvent::Connection(ConnectionState::Online),
                UpdateEvent::Settled(7)
            ]
        ));
    }
}

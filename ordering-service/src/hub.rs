//! Who follows which group and inbox on this node. A change only leaves a mark; readers fetch entries themselves, at their own
//! pace, so that a slow reader costs a mark and a cursor.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use concordat_proto::ordering::v1::Signal;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{
    limits,
    storage::{Advanced, ApplyObserver},
    types::ShardId,
};

/// Parts of the table, each with a lock of its own.
const PARTS: usize = 16;

/// What can be followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    Group,
    Inbox,
    /// Of a person. It goes with an inbox, and is not counted by itself.
    Account,
}

/// Everything that is followed on a node.
pub struct Hub {
    hasher: RandomState,
    parts: [Mutex<Part>; PARTS],
    count: AtomicUsize,
    streams: AtomicUsize,
    restrictions: watch::Sender<()>,
}

#[derive(Default)]
struct Part {
    groups: HashMap<Bytes, Vec<Subscriber>>,
    inboxes: HashMap<Bytes, Vec<Subscriber>>,
    accounts: HashMap<Bytes, Vec<Subscriber>>,
}

#[derive(Clone)]
struct Subscriber {
    dirty: Arc<DirtySet>,
    id: u64,
}

/// The ids of one stream that have something new.
#[derive(Default)]
pub struct DirtySet {
    state: Mutex<DirtyIds>,
    marked: Notify,
    signals: Mutex<VecDeque<Signal>>,
    signalled: Notify,
}

#[derive(Default)]
struct DirtyIds {
    queue: VecDeque<u64>,
    queued: HashSet<u64>,
}

impl DirtySet {
    /// DirtySet an id. Marking it twice is marking it once.
    pub fn mark(&self, id: u64) {
        let mut state = self.state.lock();
        if state.queued.insert(id) {
            state.queue.push_back(id);
            drop(state);
            self.marked.notify_one();
        }
    }

    /// The id that was marked first, once there is one. Its mark is taken away.
    pub async fn next(&self) -> u64 {
        loop {
            if let Some(id) = self.take() {
                return id;
            }
            self.marked.notified().await;
        }
    }

    /// The next signal for a group that the stream follows.
    pub(crate) async fn next_signal(&self) -> Signal {
        loop {
            if let Some(signal) = self.signals.lock().pop_front() {
                return signal;
            }
            self.signalled.notified().await;
        }
    }

    /// The id that was marked first, without waiting for one.
    pub fn take(&self) -> Option<u64> {
        let mut state = self.state.lock();
        let id = state.queue.pop_front()?;
        state.queued.remove(&id);
        Some(id)
    }
}

impl Default for Hub {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            parts: Default::default(),
            count: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            restrictions: watch::Sender::new(()),
        }
    }
}

impl Hub {
    /// From now on every change of `key` marks `id`.
    pub fn follow(&self, topic: Topic, key: Bytes, dirty: &Arc<DirtySet>, id: u64) {
        let subscriber = Subscriber { dirty: dirty.clone(), id };
        self.part(&key).lock().table(topic).entry(key).or_default().push(subscriber);
        self.count.fetch_add((topic != Topic::Account).into(), Ordering::Relaxed);
    }

    /// Ends what [`Hub::follow`] began.
    pub fn unfollow(&self, topic: Topic, key: &Bytes, dirty: &Arc<DirtySet>, id: u64) {
        let mut part = self.part(key).lock();
        let table = part.table(topic);
        let Some(subscribers) = table.get_mut(key) else { return };
        let Some(at) = subscribers.iter().position(|f| f.id == id && Arc::ptr_eq(&f.dirty, dirty)) else {
            return;
        };
        subscribers.swap_remove(at);
        if subscribers.is_empty() {
            table.remove(key);
        }
        self.count.fetch_sub((topic != Topic::Account).into(), Ordering::Relaxed);
    }

    /// Somebody follows `key` through this node now.
    pub(crate) fn is_followed(&self, topic: Topic, key: &[u8]) -> bool {
        self.part(key).lock().table(topic).contains_key(key)
    }

    /// Something new can be read.
    pub fn changed(&self, topic: Topic, key: &[u8]) {
        if self.count() == 0 {
            return;
        }
        if let Some(subscribers) = self.part(key).lock().table(topic).get(key) {
            for subscriber in subscribers {
                subscriber.dirty.mark(subscriber.id);
            }
        }
    }

    /// Tells each stream that follows the signal's group, unless too many wait there.
    pub(crate) fn signal(&self, signal: &Signal) {
        let mut part = self.part(&signal.group_id).lock();
        for Subscriber { dirty, .. } in part.table(Topic::Group).get(&signal.group_id).into_iter().flatten() {
            let mut signals = dirty.signals.lock();
            // Transient messages never take all the room. A stream may follow a group twice.
            let room = limits::SIGNALS_QUEUED * if signal.departure > 0 { 2 } else { 1 };
            if signals.len() < room && signals.back() != Some(signal) {
                signals.push_back(signal.clone());
                dirty.signalled.notify_one();
            }
        }
    }

    /// Wakes when a restriction or the catalogue changes.
    pub(crate) fn restrictions(&self) -> watch::Receiver<()> {
        self.restrictions.subscribe()
    }

    /// Anything may have changed: a snapshot was installed.
    pub(crate) fn all_changed(&self) {
        for part in &self.parts {
            let part = part.lock();
            for subscriber in part.groups.values().chain(part.inboxes.values()).flatten() {
                subscriber.dirty.mark(subscriber.id);
            }
        }
    }

    /// Counts one more stream. False if there are too many.
    pub(crate) fn open_stream(&self) -> bool {
        let more = |open| (open < limits::SUBSCRIBE_STREAMS).then_some(open + 1);
        self.streams.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    /// Counts one stream less.
    pub(crate) fn close_stream(&self) {
        self.streams.fetch_sub(1, Ordering::Relaxed);
    }

    /// How much is followed.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    fn part(&self, key: &[u8]) -> &Mutex<Part> {
        let hash = self.hasher.hash_one(key);
        &self.parts[usize::try_from(hash % PARTS as u64).unwrap_or(0)]
    }
}

impl ApplyObserver for Hub {
    fn applied(&self, _shard: ShardId, _last_applied: u64, advanced: &[Advanced]) {
        for advanced in advanced {
            match advanced {
                Advanced::Group { group_id, .. } => self.changed(Topic::Group, group_id),
                Advanced::Inbox { client_id, .. } => self.changed(Topic::Inbox, client_id),
                Advanced::Account { person } => self.changed(Topic::Account, person),
                Advanced::Restrictions => self.restrictions.send_replace(()),
                Advanced::MemberGone { group_id, departure } => {
                    self.signal(&Signal {
                        group_id: group_id.clone(),
                        departure: *departure,
                        ..Signal::default()
                    });
                }
            }
        }
    }

    fn installed(&self, _shard: ShardId, _last_applied: u64) {
        self.all_changed();
        self.restrictions.send_replace(());
    }
}

impl Part {
    fn table(&mut self, topic: Topic) -> &mut HashMap<Bytes, Vec<Subscriber>> {
        match topic {
            Topic::Group => &mut self.groups,
            Topic::Inbox => &mut self.inboxes,
            Topic::Account => &mut self.accounts,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_change_marks_its_followers_once_until_they_look() {
        let hub = Hub::default();
        let dirty = Arc::new(DirtySet::default());
        let key = Bytes::from_static(b"group");
        hub.changed(Topic::Group, &key);
        hub.follow(Topic::Group, key.clone(), &dirty, 3);
        hub.changed(Topic::Group, &key);
        hub.changed(Topic::Group, &key);
        hub.changed(Topic::Group, b"another");
        hub.changed(Topic::Inbox, &key);
        assert_eq!(dirty.next().now_or_never(), Some(3));
        assert_eq!(dirty.next().now_or_never(), None);
        hub.all_changed();
        assert_eq!(dirty.next().now_or_never(), Some(3));
        assert!(hub.is_followed(Topic::Group, &key) && !hub.is_followed(Topic::Inbox, &key));
        hub.unfollow(Topic::Group, &key, &dirty, 3);
        assert!(!hub.is_followed(Topic::Group, &key));
        hub.changed(Topic::Group, &key);
        assert_eq!(dirty.next().now_or_never(), None);
        assert_eq!(hub.count(), 0);
    }

    #[test]
    fn marks_come_in_the_order_of_the_first_change() {
        let dirty = DirtySet::default();
        for id in [5, 1, 5, 9] {
            dirty.mark(id);
        }
        let order: Vec<_> = std::iter::from_fn(|| dirty.take()).collect();
        assert_eq!(order, [5, 1, 9]);
    }
}

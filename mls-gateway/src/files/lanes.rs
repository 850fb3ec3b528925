//! One semaphore for each key that is in use.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub(super) struct Lanes<K> {
    permits: usize,
    lanes: Mutex<HashMap<K, Weak<Semaphore>>>,
}

impl<K: Clone + Eq + Hash> Lanes<K> {
    pub(super) fn new(permits: usize) -> Self {
        Self { permits, lanes: Mutex::default() }
    }

    pub(super) fn of(&self, key: &K) -> Arc<Semaphore> {
        let mut lanes = self.lanes.lock();
        lanes.retain(|_, lane| lane.strong_count() > 0);
        let lane =
            lanes.get(key).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Semaphore::new(self.permits)));
        lanes.insert(key.clone(), Arc::downgrade(&lane));
        lane
    }
}

//! One memory budget for the public states of all DeMLS groups. A state that is dropped is rebuilt from the disk when it is needed.

use std::sync::{Arc, Weak};

use group_log::GroupId;
use lru::LruCache;
use parking_lot::Mutex;

use super::states::States;
use crate::limits::DEMLS_STATES_BYTES_MAX;

/// The groups that hold states, the least recently used first, and the bytes of all of them.
pub(super) struct Budget(Mutex<(LruCache<GroupId, Held>, usize)>);

struct Held {
    states: Weak<Mutex<States>>,
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self(Mutex::new((LruCache::unbounded(), 0)))
    }
}

impl Budget {
    /// A group holds so many bytes now. Others drop their states if that is too much. The caller must not hold the lock of any states.
    pub(super) fn account(&self, id: &GroupId, states: &Arc<Mutex<States>>, bytes: usize) {
        let mut dropped = Vec::new();
        {
            let (groups, total) = &mut *self.0.lock();
            *total += bytes;
            *total -= groups
                .put(id.clone(), Held { states: Arc::downgrade(states), bytes })
                .map_or(0, |old| old.bytes);
            while *total > DEMLS_STATES_BYTES_MAX
                && groups.len() > 1
                && let Some((_, oldest)) = groups.pop_lru()
            {
                *total -= oldest.bytes;
                dropped.extend(oldest.states.upgrade());
            }
        }
        dropped.iter().for_each(|states| states.lock().clear());
    }
}

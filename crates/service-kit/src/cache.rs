//! Caches that take the memory of what is in them.

use std::{hash::Hash, num::NonZeroUsize};

use lru::LruCache;

/// A cache of at most `bound` entries whose table grows with them. `LruCache::new` makes the whole table at once: a few entries then lie on as
/// many pages, and each look-up misses the processor's caches.
pub fn growing_cache<K: Hash + Eq, V>(bound: NonZeroUsize) -> LruCache<K, V> {
    let mut cache = LruCache::unbounded();
    cache.resize(bound);
    cache
}

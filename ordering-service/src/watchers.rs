//! Gateways that watch this node's quorum state: those are there.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Weak},
};

use group_log::fork::GatewayId;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::metadata::AsciiMetadataValue;

use crate::{error::ApiError, limits};

/// Gateways that watch this node, or did a moment ago.
#[derive(Default)]
pub struct Watchers {
    by_id: Mutex<HashMap<GatewayId, Seen>>,
    /// Gateways that do not support catalogues. Each of their streams holds its name.
    older: Mutex<Vec<Weak<str>>>,
    /// For each such gateway that was refused: when that was last logged, and when it last happened.
    refused: Mutex<HashMap<String, (Instant, Instant)>>,
}

struct Seen {
    streams: usize,
    last: Instant,
    /// The process that used the id last.
    process: Option<AsciiMetadataValue>,
}

/// A gateway watches for as long as this lives.
pub struct Watching {
    watchers: Arc<Watchers>,
    id: GatewayId,
}

impl Watchers {
    /// A gateway begins to watch.
    pub fn watch(self: &Arc<Self>, id: GatewayId) -> Result<Watching, ApiError> {
        let mut known = self.by_id.lock();
        let now = Instant::now();
        known.retain(|_, seen| seen.is_here(now));
        if known.len() >= limits::GATEWAYS_PER_NODE && !known.contains_key(&id) {
            let (what, limit) = ("gateways that watch this node", limits::GATEWAYS_PER_NODE);
            return Err(ApiError::Overloaded { what, limit });
        }
        let seen = known.entry(id).or_insert_with(|| Seen { streams: 0, last: now, process: None });
        seen.streams += 1;
        Ok(Watching { watchers: self.clone(), id })
    }

    /// A gateway that is too old for a catalogue watches for as long as the returned name is held.
    pub(crate) fn watch_as_older(&self, name: &str) -> Arc<str> {
        let (name, mut older) = (Arc::from(name), self.older.lock());
        older.retain(|name| name.strong_count() > 0);
        older.push(Arc::downgrade(&name));
        name
    }

    /// The names of such gateways.
    pub(crate) fn older(&self) -> BTreeSet<String> {
        self.older.lock().iter().filter_map(Weak::upgrade).map(|name| name.to_string()).collect()
    }

    /// Notes that such a gateway was refused. Returns whether to log that, because it retries ten times a second.
    pub(crate) fn note_refusal(&self, name: &str) -> bool {
        let (mut refused, now) = (self.refused.lock(), Instant::now());
        let logged = refused.get(name).map(|(logged, _)| *logged);
        if logged.is_none() && refused.len() >= limits::GATEWAYS_PER_NODE {
            return false;
        }
        let recently = logged.filter(|logged| now - *logged < limits::COMPLAINT_INTERVAL);
        refused.insert(name.to_owned(), (recently.unwrap_or(now), now));
        recently.is_none()
    }

    /// How many such gateways watch, or were refused lately.
    pub(crate) fn count_older(&self) -> usize {
        let (mut names, mut refused) = (self.older(), self.refused.lock());
        refused.retain(|_, (_, last)| last.elapsed() < limits::REFUSED_GATEWAY_COUNTED);
        names.extend(refused.keys().cloned());
        names.len()
    }

    /// Those that watch, and those whose stream broke not long ago.
    pub fn here(&self) -> BTreeSet<GatewayId> {
        self.here_at(Instant::now())
    }

    fn here_at(&self, now: Instant) -> BTreeSet<GatewayId> {
        self.by_id.lock().iter().filter(|(_, seen)| seen.is_here(now)).map(|(id, _)| *id).collect()
    }
}

impl Seen {
    fn is_here(&self, now: Instant) -> bool {
        self.streams > 0 || now.saturating_duration_since(self.last) < limits::GATEWAY_GRACE
    }
}

impl Watching {
    /// Notes which process uses the id, and returns the one that did before; itself if none did. Gateways find their clones by that.
    pub(crate) fn swap_process(&self, process: &AsciiMetadataValue) -> AsciiMetadataValue {
        let mut known = self.watchers.by_id.lock();
        let before = known.get_mut(&self.id).and_then(|seen| seen.process.replace(process.clone()));
        before.unwrap_or_else(|| process.clone())
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        if let Some(seen) = self.watchers.by_id.lock().get_mut(&self.id) {
            seen.streams = seen.streams.saturating_sub(1);
            seen.last = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_here_while_it_watches_and_a_moment_longer() {
        let watchers = Arc::new(Watchers::default());
        let id = GatewayId([1; 16]);
        let (first, second) = (watchers.watch(id).ok(), watchers.watch(id).ok());
        drop(first);
        assert_eq!(watchers.here_at(Instant::now() + limits::GATEWAY_GRACE * 2), BTreeSet::from([id]));
        drop(second);
        assert_eq!(watchers.here(), BTreeSet::from([id]), "it may only connect again");
        assert_eq!(watchers.here_at(Instant::now() + limits::GATEWAY_GRACE), BTreeSet::new());
    }

    #[test]
    fn not_more_than_a_bounded_number_watches() {
        let watchers = Arc::new(Watchers::default());
        let id = |n: usize| GatewayId((n as u128).to_be_bytes());
        let all: Vec<_> = (0..limits::GATEWAYS_PER_NODE).map(|n| watchers.watch(id(n)).ok()).collect();
        assert!(watchers.watch(id(all.len())).is_err());
        assert!(watchers.watch(id(0)).is_ok(), "one that watches already may watch twice");
    }
}

//! Notices a second process with this gateway's id, as a copied data directory makes one.
//!
//! The cluster takes a gateway's word that it has no unreported branch, so it would take the word of one clone for both. Every process checks
//! in with each node regularly, and the node answers with the process that checked in under that id before. Another process between two
//! check-ins of this one is alive at the same time; a predecessor that crashed can only appear before the first.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

/// The metadata key of `WatchQuorum` that names a process: the caller in a request, the previous caller in a response.
const PROCESS_KEY: &str = "concordat-gateway-process";
/// A clone that was not seen for so many check-ins is taken to be gone.
const CHECK_INS_MISSED: u32 = 5;

/// This process, and what was seen of others with its id.
pub struct Clones {
    /// When it started, in ms since 1970, and a nonce. Both processes order these alike, whatever their clocks say.
    process: (u64, u64),
    /// Between two check-ins with a node.
    pub(super) interval: Duration,
    seen: Mutex<Seen>,
}

/// When a clone was last seen.
#[derive(Default)]
struct Seen {
    any: Option<Instant>,
    older: Option<Instant>,
}

/// Whether the id is this process's alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Uniqueness {
    Unique,
    /// There are clones, and this process has run longest.
    Original,
    /// A process with the same id has run for longer.
    Clone,
}

impl Clones {
    pub(super) fn new(started_ms: u64, nonce: u64, interval: Duration) -> Self {
        Self { process: (started_ms, nonce), interval, seen: Mutex::default() }
    }

    /// Names this process in a request.
    pub(super) fn introduce(&self, request: &mut MetadataMap) {
        if let Ok(value) = format!("{}-{}", self.process.0, self.process.1).parse() {
            request.insert(PROCESS_KEY, value);
        }
    }

    /// Whether the node that sent this response keeps track of processes. Older versions do not.
    pub(super) fn is_tracked(response: &MetadataMap) -> bool {
        response.contains_key(PROCESS_KEY)
    }

    /// Takes in the response to a check-in that was not the first with its node.
    pub(super) fn checked_in(&self, response: &MetadataMap, now: Instant) {
        let previous = response.get(PROCESS_KEY).and_then(|value| value.to_str().ok()?.split_once('-'));
        let Some((Ok(started_ms), Ok(nonce))) = previous.map(|(a, b)| (a.parse(), b.parse())) else {
            return;
        };
        if (started_ms, nonce) == self.process {
            return;
        }
        let mut seen = self.seen.lock();
        if !self.is_recent(seen.any.replace(now), now) {
            tracing::error!(
                "another gateway runs with the same id: one data directory is a copy of the other. Branches \
                 of DeMLS groups can be lost; stop the clone and start it with an empty data directory"
            );
        }
        if (started_ms, nonce) < self.process {
            seen.older = Some(now);
        }
    }

    pub(crate) fn uniqueness(&self, now: Instant) -> Uniqueness {
        let seen = self.seen.lock();
        match (self.is_recent(seen.any, now), self.is_recent(seen.older, now)) {
            (_, true) => Uniqueness::Clone,
            (true, false) => Uniqueness::Original,
            (false, false) => Uniqueness::Unique,
        }
    }

    fn is_recent(&self, at: Option<Instant>, now: Instant) -> bool {
        at.is_some_and(|at| now.saturating_duration_since(at) < self.interval * CHECK_INS_MISSED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn introduced(process: &Clones) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        process.introduce(&mut metadata);
        metadata
    }

    #[test]
    fn both_notice_each_other_and_only_the_younger_is_the_clone_until_the_other_is_gone() {
        let interval = Duration::from_secs(2);
        let (original, clone, now) =
            (Clones::new(1000, 7, interval), Clones::new(1001, 3, interval), Instant::now());
        original.checked_in(&introduced(&original), now);
        original.checked_in(&MetadataMap::new(), now);
        assert_eq!(original.uniqueness(now), Uniqueness::Unique);
        original.checked_in(&introduced(&clone), now);
        clone.checked_in(&introduced(&original), now);
        assert_eq!(
            (original.uniqueness(now), clone.uniqueness(now)),
            (Uniqueness::Original, Uniqueness::Clone)
        );
        assert_eq!(clone.uniqueness(now + interval * CHECK_INS_MISSED), Uniqueness::Unique);
    }
}

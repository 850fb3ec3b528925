//! The time by which files expire. It is the cluster's, so that one machine with a wrong clock cannot delete them.
//!
//! Invariant: no file expires before a node has told its time. From then on that time runs with the monotonic clock.

use std::time::Duration;

use bytes::Bytes;
use concordat_proto::files::v1::{Find, store_request::Request};
use parking_lot::Mutex;
use service_kit::clock::SharedClock;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Files, store::Store};

/// A clock that differs by less is taken to be right, because a node's answer can be seconds old.
const TOLERANCE_MS: u64 = 30_000;
/// No store has this id, so a node answers at once.
pub(super) const NO_STORE: Bytes = Bytes::from_static(&[0]);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Long, because a site pays for each request.
const ASK_INTERVAL: Duration = Duration::from_secs(6 * 3600);

pub(super) struct StoreClock {
    own: SharedClock,
    told: Mutex<Option<Told>>,
    /// Cancelled when a node first tells its time.
    pub(super) confirmed: CancellationToken,
}

/// What the two wall clocks showed when a node last answered.
#[derive(Clone, Copy)]
struct Told {
    at: Instant,
    cluster_ms: u64,
    own_ms: u64,
}

impl Told {
    fn elapsed_ms(&self) -> u64 {
        self.at.elapsed().as_millis() as u64
    }
}

impl StoreClock {
    pub(super) fn new(own: SharedClock) -> Self {
        Self { own, told: Mutex::default(), confirmed: CancellationToken::new() }
    }

    /// The cluster's time, if a node has told it.
    pub(super) fn confirmed_ms(&self) -> Option<u64> {
        let told = (*self.told.lock())?;
        let (own, cluster) = (self.own.now_ms(), told.cluster_ms.saturating_add(told.elapsed_ms()));
        Some(if own.abs_diff(cluster) <= TOLERANCE_MS { own } else { cluster })
    }

    /// The best time that is known.
    pub(super) fn now_ms(&self) -> u64 {
        self.confirmed_ms().unwrap_or_else(|| self.own.now_ms())
    }

    /// The age of a modification time. A disk has it from this machine's clock and a bucket from its own, so the earlier clock counts.
    pub(super) fn since_modified(&self, modified_ms: u64) -> Duration {
        let now_ms = self.confirmed_ms().map_or(0, |cluster| cluster.min(self.own.now_ms()));
        Duration::from_millis(now_ms.saturating_sub(modified_ms))
    }

    /// Also after a jump of this machine's clock: it may have slept, which stops the monotonic clock.
    fn needs_answer(&self) -> bool {
        self.told.lock().is_none_or(|told| {
            told.at.elapsed() >= ASK_INTERVAL
                || self.own.now_ms().abs_diff(told.own_ms + told.elapsed_ms()) > TOLERANCE_MS
        })
    }

    /// An older node tells no time, which leaves only this machine's.
    fn note(&self, cluster_ms: u64) {
        let own_ms = self.own.now_ms();
        let cluster_ms = if cluster_ms == 0 { own_ms } else { cluster_ms };
        if own_ms.abs_diff(cluster_ms) > TOLERANCE_MS {
            tracing::warn!(
                seconds = own_ms.abs_diff(cluster_ms) / 1000,
                "this machine's clock is {} the cluster's: synchronize it. Attachments expire by the cluster's",
                if own_ms > cluster_ms { "ahead of" } else { "behind" }
            );
        }
        *self.told.lock() = Some(Told { at: Instant::now(), cluster_ms, own_ms });
        self.confirmed.cancel();
    }
}

impl Files {
    pub(super) fn now_ms(&self) -> u64 {
        self.store.as_ref().map_or_else(|| self.delivery.clock.now_ms(), |store| store.clock.now_ms())
    }

    /// Never returns.
    pub(super) async fn keep_time(&self, store: &Store) {
        let mut pause = CHECK_INTERVAL;
        loop {
            if store.clock.needs_answer() && self.site.as_ref().is_none_or(|site| site.has_uplink()) {
                match self.forward(NO_STORE, String::new(), Request::Find(Find::default())).await {
                    Ok(answer) => {
                        store.clock.note(answer.now_ms);
                        pause = CHECK_INTERVAL;
                    }
                    Err(_) => pause = RETRY_PAUSE_MAX.min(pause * 2),
                }
            }
            sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use service_kit::clock::ManualClock;

    use super::*;

    const YEAR: u64 = 365 * 86_400_000;
    const NOW: u64 = 57 * YEAR;

    #[tokio::test(start_paused = true)]
    async fn no_setting_or_jump_of_the_own_clock_makes_anything_older() {
        for start in [0, NOW - YEAR, NOW - TOLERANCE_MS, NOW, NOW + TOLERANCE_MS, NOW + YEAR] {
            for jump in [0, TOLERANCE_MS, YEAR] {
                let own = ManualClock::at_ms(start);
                let clock = StoreClock::new(Arc::new(own.clone()));
                assert_eq!((clock.confirmed_ms(), clock.since_modified(0)), (None, Duration::ZERO));
                assert!(clock.needs_answer());
                clock.note(NOW);
                tokio::time::advance(Duration::from_secs(100)).await;
                own.advance_ms(100_000 + jump);
                assert!(clock.now_ms().abs_diff(NOW + 100_000) <= TOLERANCE_MS, "{start} + {jump}");
                for modified_ms in [start, NOW] {
                    let is_by_a_right_clock = modified_ms == NOW || jump == 0;
                    let age = clock.since_modified(modified_ms).as_millis() as u64;
                    assert!(!is_by_a_right_clock || age <= 100_000 + TOLERANCE_MS, "{start} + {jump}");
                }
                assert_eq!(clock.needs_answer(), jump > TOLERANCE_MS);
            }
        }
    }
}

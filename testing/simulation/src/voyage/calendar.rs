//! The time of a voyage. Days pass while all machines stand still, and what is planned must not fall due in them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::machine;

/// Nodes take more than two hours without a sign of life for an outage of their own, which counts against no gateway.
const STEP: Duration = Duration::from_secs(110 * 60);
/// Between two steps leaders note which gateways are there, and evict those that have been away for too long.
const BETWEEN_STEPS: Duration = Duration::from_millis(2_500);

#[derive(Default)]
pub(super) struct Calendar {
    /// The simulated time that does not count.
    skipped: Mutex<Duration>,
    has_begun: Mutex<bool>,
}

impl Calendar {
    /// The departure: time counts from here.
    pub(super) fn begin(&self) {
        *self.skipped.lock() = machine::now();
        *self.has_begun.lock() = true;
    }

    /// Zero before the departure.
    pub(super) fn now(&self) -> Duration {
        if *self.has_begun.lock() { machine::now() - *self.skipped.lock() } else { Duration::ZERO }
    }

    pub(super) async fn sleep_until(&self, time: Duration) {
        while self.now() < time {
            sleep(time - self.now()).await;
        }
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.sleep_until(self.now() + time).await;
    }

    /// Lets `time` pass: `counted` of it in steps that count against absent gateways, and the rest at once. Calls `jumped` at every jump.
    pub(super) async fn pass(&self, time: Duration, counted: Duration, jumped: impl Fn()) {
        let steps = counted.as_secs().div_ceil(STEP.as_secs()) as u32;
        for jump in (0..steps).map(|_| STEP).chain([time.saturating_sub(STEP * steps)]) {
            *self.skipped.lock() += jump;
            machine::stand_still(jump);
            jumped();
            self.sleep(BETWEEN_STEPS).await;
        }
    }
}

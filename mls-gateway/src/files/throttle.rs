//! Each person's rate, and the number of transfers at once. It is separate from the quotas of messages, so that files use none of those.

use std::{collections::HashMap, sync::Arc, time::Duration};

use group_log::account::Digest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::refusal::Refusal;

const TRANSFERS_MAX: usize = 1024;
const PERSON_TRANSFERS_MAX: usize = 64;
/// How far a person may be ahead of the rate.
const BURST: Duration = Duration::from_secs(16);
/// What a request counts as, besides its file.
const REQUEST_BYTES: u64 = 64 * 1024;
/// At a low rate it counts as less, or a post with many small files could not renew them between two interruptions.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Direction {
    Up,
    Down,
}

struct Usage {
    transfers: usize,
    /// When all bytes so far would have passed at the allowed rate.
    paid_at: Instant,
}

impl Usage {
    fn add(&mut self, time: Duration, now: Instant) {
        self.paid_at = self.paid_at.max(now) + time;
    }
}

#[derive(Default)]
struct State {
    people: HashMap<(Digest, Direction), Usage>,
    transfers: usize,
    /// Idle people are forgotten when there are this many entries.
    tidy_at: usize,
}

pub(super) struct Throttle {
    bytes_per_second: u64,
    state: Mutex<State>,
}

/// One running transfer.
pub(super) struct Slot {
    throttle: Arc<Throttle>,
    key: (Digest, Direction),
}

impl Throttle {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, state: Mutex::default() }
    }

    pub(super) fn admit(self: &Arc<Self>, person: Digest, direction: Direction) -> Result<Slot, Refusal> {
        let (mut state, now, key) = (self.state.lock(), Instant::now(), (person, direction));
        if state.people.len() >= state.tidy_at {
            state.people.retain(|_, usage| usage.transfers > 0 || usage.paid_at > now);
            state.tidy_at = 2 * state.people.len() + TRANSFERS_MAX;
        }
        if state.transfers >= TRANSFERS_MAX {
            return Err(Refusal::rate(format_args!("{TRANSFERS_MAX} transfers at once at a gateway"), 1));
        }
        let usage = state.people.entry(key).or_insert(Usage { transfers: 0, paid_at: now });
        if usage.transfers >= PERSON_TRANSFERS_MAX {
            return Err(Refusal::rate(
                format_args!("{PERSON_TRANSFERS_MAX} transfers at once for a person"),
                1,
            ));
        }
        self.check(usage, now)?;
        usage.add(self.request_time(), now);
        usage.transfers += 1;
        state.transfers += 1;
        Ok(Slot { throttle: Arc::clone(self), key })
    }

    fn time_of(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }

    fn check(&self, usage: &Usage, now: Instant) -> Result<(), Refusal> {
        usage.paid_at.checked_duration_since(now + BURST).map_or(Ok(()), |wait| {
            let limit = format!("{} bytes a second for a person", self.bytes_per_second);
            Err(Refusal::rate(limit, wait.as_secs_f64().ceil().max(1.0) as u32))
        })
    }

    fn request_time(&self) -> Duration {
        self.time_of(REQUEST_BYTES).min(REQUEST_TIME_MAX)
    }
}

impl Slot {
    /// Charges a file once its size is known. One that exceeds the burst passes, and the next has to wait for it.
    pub(super) fn charge(&self, bytes: u64) -> Result<(), Refusal> {
        let (throttle, now) = (&self.throttle, Instant::now());
        if let Some(usage) = throttle.state.lock().people.get_mut(&self.key) {
            throttle.check(usage, now + throttle.request_time())?;
            usage.add(throttle.time_of(bytes), now);
        }
        Ok(())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.throttle.state.lock();
        state.transfers -= 1;
        state.people.entry(self.key).and_modify(|usage| usage.transfers -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_low_rate_still_allows_a_burst_of_requests_without_a_body() {
        let throttle = Arc::new(Throttle::new(16_000));
        let renew = || throttle.admit([1; 16], Direction::Up)?.charge(0);
        assert_eq!((0..1000).filter(|_| renew().is_ok()).count(), 160);
    }

    #[tokio::test(start_paused = true)]
    async fn parallel_requests_do_not_exceed_the_rate_and_slow_nobody_else() {
        let throttle = Arc::new(Throttle::new(1 << 20));
        let admit = |person| throttle.admit([person; 16], Direction::Up);
        let slots = Vec::from_iter((0..100).filter_map(|_| admit(1).ok()));
        assert_eq!(slots.len(), PERSON_TRANSFERS_MAX);
        assert_eq!(slots.into_iter().filter(|slot| slot.charge(32 << 20).is_ok()).count(), 1);
        assert_eq!(admit(1).err().unwrap().0.retry_after_seconds, 20);
        assert!(admit(2).is_ok());
        tokio::time::advance(Duration::from_secs(21)).await;
        assert!(admit(1).unwrap().charge(32 << 20).is_ok());
    }
}

//! Exponential backoff with jitter: the retry policy of nodes, gateways and clients.

use std::{iter, time::Duration};

use crate::rng::Randomness;

/// Delays between attempts. Each is drawn between half of a ceiling and all of it, so that callers that failed together do not retry
/// together. The ceiling doubles after each delay, up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    ceiling: Duration,
}

impl Backoff {
    /// The first delay is at most `first`, and none is longer than `longest`.
    pub fn new(first: Duration, longest: Duration) -> Self {
        let first = first.min(longest);
        Self { first, longest, ceiling: first }
    }

    /// The upper bound of the next delay.
    pub fn ceiling(&self) -> Duration {
        self.ceiling
    }

    /// Starts over with short delays, after a success.
    pub fn reset(&mut self) {
        self.ceiling = self.first;
    }

    /// How long to wait before the next attempt.
    pub fn next_delay(&mut self, rng: &Randomness) -> Duration {
        let half = self.ceiling / 2;
        self.ceiling = self.ceiling.saturating_mul(2).min(self.longest);
        let micros = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        half + Duration::from_micros(rng.below(micros.saturating_add(1)))
    }

    /// How long to wait when a server has asked for `hint`: that, plus jitter. The caller bounds hints that it does not trust.
    pub fn next_delay_at_least(&mut self, hint: Duration, rng: &Randomness) -> Duration {
        hint.saturating_add(self.next_delay(rng) / 2)
    }

    /// The endless sequence of delays.
    pub fn delays(mut self, rng: Randomness) -> impl Iterator<Item = Duration> + Send {
        iter::repeat_with(move || self.next_delay(&rng))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn delays_double_up_to_the_longest_and_start_over_after_a_reset() {
        let (mut backoff, rng) = (Backoff::new(MS * 10, MS * 50), Randomness::from_seed(1));
        for _ in 0..2 {
            for ceiling in [10, 20, 40, 50, 50].map(|ms| MS * ms) {
                assert_eq!(backoff.ceiling(), ceiling);
                let delay = backoff.next_delay(&rng);
                assert!(ceiling / 2 <= delay && delay <= ceiling, "{delay:?} under {ceiling:?}");
            }
            backoff.reset();
        }
    }

    #[test]
    fn callers_that_failed_together_do_not_retry_together() {
        let first = |seed| Backoff::new(MS * 100, MS * 100).delays(Randomness::from_seed(seed)).next();
        assert!((0..20).map(first).collect::<BTreeSet<_>>().len() > 10);
        assert_eq!(first(7), first(7));
    }

    #[test]
    fn a_hint_is_the_least_and_extreme_bounds_do_not_overflow() {
        let rng = Randomness::from_seed(1);
        assert!(Backoff::new(MS, MS).next_delay_at_least(MS * 900, &rng) >= MS * 900);
        assert_eq!(Backoff::new(MS * 9, MS).ceiling(), MS);
        assert_eq!(Backoff::new(Duration::ZERO, MS).next_delay(&rng), Duration::ZERO);
        let mut endless = Backoff::new(Duration::MAX, Duration::MAX);
        assert_eq!(endless.next_delay_at_least(Duration::MAX, &rng), Duration::MAX);
    }
}

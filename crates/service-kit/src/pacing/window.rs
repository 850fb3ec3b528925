//! How many bytes may be in flight. Pure: the caller passes the time.
//!
//! Invariant: senders that share a link keep its round trip near [`Window::target`], whatever its rate and the size of its buffers.
//!
//! The window grows until the round trip passes the target, and is then halved. All senders see the same queue, so they halve together, and
//! the queue drains far enough for each to measure the path again. That lets the base round trip expire, so that a longer route or foreign
//! traffic is not mistaken for a queue for ever, without the senders' own queue raising their target step by step.

use std::time::Duration;

/// Like TCP's initial window.
const INITIAL_BYTES: usize = 16 << 10;
/// With a short round trip a smaller start costs little time, and leases are short. At 1 Mbit/s, four initial windows outlast one.
const INITIAL_BYTES_PER_MS: usize = 512;
/// One piece. Five voters behind one link can be twenty senders.
const MIN_BYTES: usize = 1 << 10;
const MAX_BYTES: usize = 16 << 20;
/// Growth in the first round trip after a late one. It doubles in each further one. All senders take the same steps, so their shares converge.
const STEP_BYTES: usize = 256;
const PIECE_MIN_BYTES: usize = 1 << 10;
const PIECE_MAX_BYTES: usize = 256 << 10;
/// A shorter round trip is never late. A busy processor causes such delays, and they endanger no leader's lease.
const TARGET_MIN: Duration = Duration::from_millis(100);
/// The base round trip is the shortest of this period and the one before.
const BASE_PERIOD: Duration = Duration::from_secs(4);
/// A window that is not used says less and less about the link. It is halved after this many round trips, or a second if that is longer.
const UNUSED_ROUND_TRIPS: u32 = 100;

/// A position in the stream whose arrival the peer confirms.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    pub(super) sent_at: Duration,
    /// Bytes since the previous mark.
    pub(super) bytes: usize,
    /// Bytes that were unconfirmed when it was sent, its own included.
    pub(super) ahead: usize,
    /// Those, and the bytes that were about to be written.
    pub(super) demand: usize,
}

#[derive(Debug)]
pub(super) struct Window {
    bytes: usize,
    /// The shortest round trip of the current period, and of the previous one.
    shortest: [Option<Duration>; 2],
    period_began: Duration,
    /// Bytes that were confirmed late in a row.
    late_bytes: usize,
    late_at: Option<Duration>,
    halved_at: Duration,
    used_at: Duration,
}

impl Default for Window {
    fn default() -> Self {
        let (shortest, period_began, late_bytes, late_at, halved_at, used_at) = Default::default();
        Self { bytes: INITIAL_BYTES, shortest, period_began, late_bytes, late_at, halved_at, used_at }
    }
}

impl Window {
    /// How much is sent at once, and between two marks.
    pub(super) fn piece(&self) -> usize {
        (self.bytes / 8).clamp(PIECE_MIN_BYTES, PIECE_MAX_BYTES)
    }

    /// How many of `wanted` bytes may follow those in flight now.
    pub(super) fn allows(&mut self, wanted: usize, in_flight: usize, now: Duration) -> Option<usize> {
        let half_life = (self.base() * UNUSED_ROUND_TRIPS).max(Duration::from_secs(1));
        let halvings = now.saturating_sub(self.used_at).as_millis() / half_life.as_millis();
        if halvings > 0 {
            self.bytes = (self.bytes >> halvings.min(16)).max(self.bytes.min(self.initial()));
            self.used_at = now;
        }
        Some(wanted.min(self.piece())).filter(|piece| in_flight + piece <= self.bytes)
    }

    pub(super) fn confirm(&mut self, mark: Mark, now: Duration) {
        let round_trip = now.saturating_sub(mark.sent_at).max(Duration::from_micros(1));
        self.measure(round_trip, now);
        if mark.demand * 4 >= self.bytes {
            self.used_at = now;
        }
        if mark.sent_at < self.halved_at {
            return;
        }
        if round_trip <= self.target() {
            self.late_bytes = 0;
            self.grow(mark, round_trip, now);
        } else {
            (self.late_bytes, self.late_at) = (self.late_bytes + mark.bytes, Some(now));
            // One late mark may be jitter.
            if self.late_bytes >= 2 * self.piece() {
                (self.bytes, self.late_bytes, self.halved_at) = ((self.bytes / 2).max(MIN_BYTES), 0, now);
            }
        }
    }

    fn grow(&mut self, mark: Mark, round_trip: Duration, now: Duration) {
        // It aims a little beyond the target, so that every sender on the link gets late.
        let least = if round_trip <= self.base() * 9 / 8 { 1.5 } else { 1.125 };
        let fits = mark.ahead as f64 * self.target().div_duration_f64(round_trip).max(least);
        let fits = (fits as usize).min(2 * mark.demand) + 2 * STEP_BYTES;
        let rounds = self.late_at.map_or(f64::MAX, |at| (now - at).div_duration_f64(self.target()));
        let step = STEP_BYTES as f64 * rounds.min(20.0).exp2() * mark.bytes as f64 / self.bytes as f64;
        // A shaper lets the first bytes pass at once, so a quick confirmation vouches for no more than its own bytes.
        self.bytes = fits.clamp(self.bytes, self.bytes + mark.bytes.min(step as usize)).min(MAX_BYTES);
    }

    /// A connection broke with bytes in flight, perhaps because the link has become much slower.
    pub(super) fn restart(&mut self) {
        self.bytes = self.bytes.min(self.initial());
    }

    /// The window with which a transfer starts after a pause.
    fn initial(&self) -> usize {
        if self.shortest[0].is_none() {
            return INITIAL_BYTES;
        }
        (self.base().as_millis() as usize * INITIAL_BYTES_PER_MS).clamp(2 * MIN_BYTES, INITIAL_BYTES)
    }

    fn measure(&mut self, round_trip: Duration, now: Duration) {
        if now >= self.period_began + BASE_PERIOD {
            (self.shortest, self.period_began) = ([None, self.shortest[0]], now);
        }
        self.shortest[0] = Some(self.shortest[0].map_or(round_trip, |shortest| shortest.min(round_trip)));
    }

    fn base(&self) -> Duration {
        self.shortest.into_iter().flatten().min().unwrap_or_default()
    }

    /// The longest round trip that is not late.
    fn target(&self) -> Duration {
        (self.base() * 11 / 8).max(TARGET_MIN)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Senders that always have something to send, behind one queue without a bound. They start one after another.
    #[derive(Debug, Clone, Copy)]
    struct Link {
        kbits: u64,
        senders: usize,
        /// The round trip of the empty link in the first ten seconds, and afterwards.
        round_trips: [Duration; 2],
        jitter: Duration,
    }

    impl Link {
        /// From the 30th second on: the longest wait in the queue, and the percentage of the link that each sender used.
        fn run(self) -> (Duration, Vec<u64>) {
            const FROM: Duration = ms(30_000);
            const TO: Duration = ms(60_000);
            let mut senders = Vec::from_iter((0..self.senders).map(|_| Sender::default()));
            let (mut now, mut free_at, mut longest, mut sent) = (ms(0), ms(0), ms(0), 0_u32);
            while now < TO {
                for (begins, sender) in (0..).map(|n| ms(1_300) * n).zip(&mut senders) {
                    while let Some((_, mark)) = sender.marks.front().copied().filter(|(at, _)| *at <= now) {
                        sender.marks.pop_front();
                        sender.in_flight -= mark.bytes;
                        sender.carried += if now >= FROM { mark.bytes as u64 } else { 0 };
                        sender.window.confirm(mark, now);
                    }
                    while now >= begins
                        && let Some(bytes) = sender.window.allows(usize::MAX, sender.in_flight, now)
                    {
                        free_at = free_at.max(now) + Duration::from_micros(bytes as u64 * 8_000 / self.kbits);
                        longest = if now >= FROM { longest.max(free_at - now) } else { longest };
                        (sent, sender.in_flight) = (sent + 1, sender.in_flight + bytes);
                        let jitter = self.jitter * (sent.wrapping_mul(0x9e37_79b9) >> 24) / 256;
                        let back = free_at + self.round_trips[usize::from(now >= ms(10_000))] + jitter;
                        let (ahead, demand) = (sender.in_flight, sender.in_flight);
                        sender.marks.push_back((back, Mark { sent_at: now, bytes, ahead, demand }));
                    }
                }
                let next = senders.iter().filter_map(|sender| Some(sender.marks.front()?.0)).min();
                now = next.expect("a sender that waits has bytes in flight");
            }
            let capacity = (TO - FROM).as_secs() * self.kbits * 125;
            (longest, senders.iter().map(|sender| sender.carried * 100 / capacity).collect())
        }
    }

    #[derive(Default)]
    struct Sender {
        window: Window,
        in_flight: usize,
        marks: VecDeque<(Duration, Mark)>,
        carried: u64,
    }

    #[test]
    fn senders_fill_any_link_share_it_and_keep_its_queue_short() {
        let routes = [[1, 1], [100, 100], [200, 200], [200, 10], [100, 300]];
        for (kbits, senders) in [1_000, 10_000, 100_000].into_iter().flat_map(|k| [1, 3, 6].map(|n| (k, n))) {
            for (route, jitter) in routes.into_iter().flat_map(|route| [(route, 0), (route, route[1] / 8)]) {
                let link = Link { kbits, senders, round_trips: route.map(ms), jitter: ms(jitter) };
                let (queue, shares) = link.run();
                assert!(queue <= ms(200).max(link.round_trips[1] * 5 / 4), "{link:?} queues for {queue:?}");
                let is_fair = shares.iter().all(|share| share * 3 * senders as u64 >= 100);
                assert!(
                    shares.iter().sum::<u64>() >= 70 && is_fair,
                    "{link:?} is used to {shares:?} percent"
                );
            }
        }
    }

    #[test]
    fn a_window_grows_only_as_far_as_it_is_used_and_shrinks_while_it_is_not() {
        let mut window = Window::default();
        let mark = |demand| Mark { sent_at: ms(0), bytes: demand, ahead: demand, demand };
        window.confirm(mark(4 << 10), ms(1));
        assert_eq!(window.bytes, INITIAL_BYTES);
        window.confirm(Mark { demand: INITIAL_BYTES, ..mark(2 << 10) }, ms(1));
        assert_eq!(window.bytes, INITIAL_BYTES + (2 << 10));
        window.confirm(mark(2 << 20), ms(1));
        assert_eq!(window.allows(usize::MAX, 1 << 20, ms(900)), Some(PIECE_MAX_BYTES));
        assert_eq!(window.allows(1, INITIAL_BYTES, ms(10_000)), None);
    }
}

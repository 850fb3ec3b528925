//! Sizes what a site sends over its line, or asks for, so that one part takes a few seconds, and has parts take turns.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

use crate::limits::{PART_BYTES_MAX, PART_BYTES_MIN, PART_ROUND_TRIPS, PART_TIME};

/// A part takes its fraction of these, so that small parts share a round trip.
const SHARES: usize = 1024;
/// With this many bytes under way the line is busy, and it stays so for the time that the next part takes to begin.
const BUSY_BYTES: usize = PART_BYTES_MIN / 2;
const BUSY_GAP: Duration = Duration::from_millis(300);

/// One direction of a line.
pub(crate) struct Pacer {
    window: Mutex<Window>,
    /// First come, first served.
    shares: Semaphore,
    /// The bytes under way, and when they last made the line busy.
    load: Mutex<(usize, Option<Instant>)>,
}

/// The right to send one part. Dropping it without [`Turn::answered`] counts as a failure of the line.
pub(crate) struct Turn<'p> {
    pacer: &'p Pacer,
    began: Instant,
    load: usize,
    is_answered: bool,
    _shares: Option<SemaphorePermit<'p>>,
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self { window: Mutex::new(Window::NEW), shares: Semaphore::new(SHARES), load: Mutex::default() }
    }

    /// The size of a part, in bytes.
    pub(crate) fn window(&self) -> usize {
        self.window.lock().bytes
    }

    /// Bytes per second of the last full part.
    pub(crate) fn rate(&self) -> Option<f64> {
        self.window.lock().rate
    }

    /// Waits until a part of so many bytes may go.
    pub(crate) async fn turn(&self, bytes: usize) -> Turn<'_> {
        let shares = (bytes.saturating_mul(SHARES).div_ceil(self.window())).clamp(1, SHARES);
        let shares = self.shares.acquire_many(shares as u32).await.ok();
        self.begin(shares, bytes.min(BUSY_BYTES))
    }

    /// For a part that goes ahead of those that wait.
    pub(crate) fn out_of_turn(&self) -> Turn<'_> {
        self.begin(None, BUSY_BYTES)
    }

    fn begin<'p>(&'p self, _shares: Option<SemaphorePermit<'p>>, load: usize) -> Turn<'p> {
        self.load.lock().0 += load;
        Turn { _shares, pacer: self, began: Instant::now(), load, is_answered: false }
    }

    /// Whether a commit or more than a few messages are under way. Attachments wait for that.
    pub(crate) fn is_busy(&self) -> bool {
        let (bytes, busy_at) = *self.load.lock();
        bytes >= BUSY_BYTES || busy_at.is_some_and(|at| at.elapsed() < BUSY_GAP)
    }
}

impl Turn<'_> {
    /// A part of so many bytes has crossed the line.
    pub(crate) fn answered(mut self, bytes: usize) {
        self.is_answered = true;
        self.pacer.window.lock().measure(bytes, self.began.elapsed());
    }

    /// Nothing was sent.
    pub(crate) fn unused(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let (bytes, busy_at) = &mut *self.pacer.load.lock();
        if *bytes >= BUSY_BYTES {
            *busy_at = Some(Instant::now());
        }
        *bytes -= self.load;
        if !self.is_answered {
            // The line that comes back may be another, slower one.
            *self.pacer.window.lock() = Window::NEW;
        }
    }
}

struct Window {
    bytes: usize,
    /// The quickest answer so far.
    round_trip: Duration,
    rate: Option<f64>,
}

impl Window {
    const NEW: Self = Self { bytes: PART_BYTES_MIN, round_trip: Duration::MAX, rate: None };

    fn measure(&mut self, bytes: usize, took: Duration) {
        self.round_trip = self.round_trip.min(took);
        // A small part measures the round trip, and not the rate.
        if bytes < self.bytes / 2 {
            return;
        }
        let target = self.round_trip.saturating_mul(PART_ROUND_TRIPS).clamp(PART_TIME, 2 * PART_TIME);
        let rate = bytes as f64 / took.as_secs_f64().max(1e-3);
        let fitting = (rate * target.as_secs_f64()) as usize;
        self.bytes = fitting.min(4 * self.bytes).clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        self.rate = Some(rate);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn parts_settle_at_a_few_seconds_of_any_line_and_keep_it_busy() {
        for (kbit, round_trip, least_use) in
            [(256, 0.6, 0.85), (32, 0.6, 0.85), (32, 2.5, 0.7), (2000, 2.5, 0.6)]
        {
            let (mut window, rate) = (Window::NEW, f64::from(kbit) * 125.0);
            let took = |bytes: usize| bytes as f64 / rate + round_trip;
            for _ in 0..6 {
                window.measure(window.bytes, Duration::from_secs_f64(took(window.bytes)));
            }
            let seconds = took(window.bytes);
            assert!(seconds <= 10.1 && 1.0 - round_trip / seconds >= least_use, "{kbit} kbit/s: {seconds} s");
        }
    }

    #[tokio::test]
    async fn small_parts_share_the_line_a_full_one_has_it_alone_and_a_failure_starts_small_again() {
        let pacer = Pacer::new();
        let small = [pacer.turn(100).await, pacer.turn(100).await];
        assert!(pacer.turn(PART_BYTES_MIN).now_or_never().is_none());
        small.into_iter().for_each(|turn| turn.answered(100));
        pacer.turn(PART_BYTES_MIN).await.answered(PART_BYTES_MIN);
        assert!(pacer.window() > PART_BYTES_MIN);
        drop(pacer.turn(1).await);
        assert_eq!(pacer.window(), PART_BYTES_MIN);
    }
}

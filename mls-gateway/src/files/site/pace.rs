//! When the next part of a file may cross the uplink, and how large it is. One part is under way at a time in each direction, so that
//! little is ever queued in front of a message.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Site};

/// How long one part may occupy the line. A message can meet two: it may have to wait for the answer to the message before it.
const PART_TIME: Duration = Duration::from_millis(500);
const PART_BYTES_MIN: usize = 2 * 1024;
/// Bounds the delay when a fast line suddenly becomes slow.
const PART_BYTES_MAX: usize = 128 * 1024;
/// Younger messages are just on their way. Waiting for those too, files would never cross while people chat.
const BACKLOG_AGE_SECONDS: u64 = 3;
/// A backlog that has not shrunk for this long waits for something else than the line, such as an unreachable cell.
const BACKLOG_STUCK: Duration = Duration::from_secs(15);

/// For one run of files in one direction. Start a new one after a pause or a failure, because the line may have changed.
pub(super) struct Pace {
    pub(super) part_bytes: usize,
    /// Of the last two requests without data.
    round_trips: [Duration; 2],
    /// The smallest size of the current backlog of messages, and when it had that size first.
    backlog: Option<(u64, Instant)>,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { part_bytes: 2 * PART_BYTES_MIN, round_trips: [Duration::MAX; 2], backlog: None }
    }

    /// Waits until the line is up, and no messages or commits wait for it.
    pub(super) async fn turn(&mut self, site: &Site) {
        let (registry, mut least_age) = (&site.registry, BACKLOG_AGE_SECONDS);
        loop {
            let (entries, age) = registry.status().backlog();
            if !site.has_uplink() {
                (*self, least_age) = (Self::new(), 0);
            } else if !self.is_draining(if age >= least_age { entries } else { 0 }, Instant::now())
                && registry
                    .paths()
                    .cluster
                    .uplink()
                    .is_none_or(|line| !line.outbound.is_busy() && !line.inbound.is_busy())
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_draining(&mut self, entries: u64, now: Instant) -> bool {
        let earlier = self.backlog.filter(|(least, _)| *least <= entries);
        self.backlog = (entries > 0).then(|| earlier.unwrap_or((entries, now)));
        self.backlog.is_some_and(|(_, since)| now - since < BACKLOG_STUCK)
    }

    /// A request with so many bytes of a file was answered after this time.
    pub(super) fn measure(&mut self, bytes: usize, took: Duration) {
        let [last, before] = self.round_trips;
        if bytes == 0 {
            self.round_trips = [took, last];
        } else if bytes == self.part_bytes {
            self.round_trips[0] = last.min(took);
            let on_the_line = took.saturating_sub(last.min(before)).max(PART_TIME / 2);
            self.part_bytes = ((bytes as f64 * PART_TIME.div_duration_f64(on_the_line)) as usize)
                .clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_occupies_a_line_for_more_than_a_second() {
        for (kbit, round_trip) in [(256.0, 0.6), (33.0, 0.6), (33.0, 2.5), (1000.0, 0.05)] {
            let (mut pace, mut seconds) = (Pace::new(), 0.0);
            pace.measure(0, Duration::from_secs_f64(round_trip));
            for _ in 0..10 {
                seconds = pace.part_bytes as f64 / (kbit * 125.0);
                assert!(seconds <= 1.0, "{kbit} kbit/s: {seconds} s");
                pace.measure(pace.part_bytes, Duration::from_secs_f64(seconds + round_trip));
            }
            assert!(seconds > 0.45, "{kbit} kbit/s: parts stay too small");
        }
    }

    #[test]
    fn files_wait_while_the_backlog_of_messages_shrinks_but_not_for_one_that_is_stuck() {
        let (mut pace, start) = (Pace::new(), Instant::now());
        let seen = [(0, 9), (14, 8), (28, 8), (30, 9), (31, 7), (32, 0), (99, 20)];
        let waits =
            seen.map(|(second, entries)| pace.is_draining(entries, start + Duration::from_secs(second)));
        assert_eq!(waits, [true, true, true, false, true, false, true]);
    }
}

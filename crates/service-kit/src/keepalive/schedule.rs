//! When one end of a connection pings, and when it gives the other end up.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::frames::Frame;

/// The interval of traffic on an idle connection. Some proxies close one after 50 seconds.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(47);
/// What was sent less than this before the peer was last heard may not have arrived.
pub const ARRIVAL_MAX: Duration = Duration::from_secs(1);
/// A connection is quiet after so long. A ping is answered within this time, too.
const QUIET: Duration = Duration::from_secs(10);

/// 64 kbit/s, less the overhead of TCP and TLS.
const SLOWEST_BYTES_PER_SECOND: u64 = 7000;
/// The slowest line carries this within the usual timeouts.
const USUAL_BYTES: u64 = 64 * 1024;
/// Enough for the buffers of a socket and a proxy.
const DRAIN_MAX: Duration = Duration::from_secs(600);
const UNANSWERED_MAX: usize = 64;

/// For how much longer than usual a peer can be silent while it receives so many bytes. With a large window it has nothing to send meanwhile.
pub fn time_to_drain(bytes: u64) -> Duration {
    DRAIN_MAX.min(Duration::from_secs(bytes.saturating_sub(USUAL_BYTES) / SLOWEST_BYTES_PER_SECOND))
}

/// The bytes that the peer may not have read yet. The answer to a ping confirms all that was written before it.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    pub(super) written: u64,
    confirmed: u64,
    /// `written` at each ping.
    unanswered: VecDeque<u64>,
}

impl InFlight {
    pub(super) fn pinged(&mut self) {
        if self.unanswered.len() == UNANSWERED_MAX {
            self.unanswered.pop_front();
        }
        self.unanswered.push_back(self.written);
    }

    pub(super) fn acknowledged(&mut self) {
        self.confirmed = self.unanswered.pop_front().unwrap_or(self.confirmed);
    }
}

/// The end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Pings with a heartbeat, and shortly after a delivery, while the device's radio is awake anyway.
    Server,
    /// Pings if a call gets no response, or the server's ping is late.
    Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Ping,
    Close,
}

#[derive(Debug)]
pub(super) struct Schedule {
    side: Side,
    heard: Instant,
    /// From when on a sign of the peer shows that all that was sent has arrived, and when to ask for one at the latest.
    check: Option<(Instant, Instant)>,
    /// When the unanswered ping was due.
    pinged: Option<Instant>,
    pub(super) in_flight: InFlight,
}

impl Schedule {
    pub(super) fn new(side: Side, now: Instant) -> Self {
        Schedule { side, heard: now, check: None, pinged: None, in_flight: InFlight::default() }
    }

    pub(super) fn heard(&mut self, now: Instant) {
        let was_pinged = self.pinged.take().is_some();
        self.heard = now;
        self.check = self.check.filter(|(arrival, _)| now < *arrival);
        if let Some((_, latest)) = self.check.as_mut().filter(|_| was_pinged) {
            // A busy stream gets no more pings than this.
            *latest = now + QUIET;
        }
    }

    pub(super) fn sent(&mut self, frame: Frame, now: Instant) {
        let (arrival, latest) = match (self.side, frame) {
            (Side::Server, Frame::Content) => (now + ARRIVAL_MAX, now + QUIET),
            (Side::Server, Frame::Heartbeat) if now >= self.heard + QUIET => (now, now),
            (Side::Client, Frame::Content) => (now, now + QUIET),
            _ => return,
        };
        self.check =
            Some(self.check.map_or((arrival, latest), |old| (old.0.max(arrival), old.1.min(latest))));
    }

    pub(super) fn pinged(&mut self, now: Instant) {
        self.pinged = Some(now);
    }

    pub(super) fn next(&self) -> (Instant, Action) {
        // The server's heartbeat comes first, then its ping, and only then the client's.
        let (lag, patience, timeout) = match self.side {
            Side::Server => {
                (1, ARRIVAL_MAX, QUIET + time_to_drain(self.in_flight.written - self.in_flight.confirmed))
            }
            Side::Client => (2, QUIET, 2 * QUIET),
        };
        if let Some(pinged) = self.pinged {
            // On a slow link the ping waits behind what was sent before it.
            return (pinged.max(self.heard + QUIET) + timeout, Action::Close);
        }
        let idle = self.heard + IDLE_INTERVAL + Duration::from_secs(lag);
        (
            self.check.map_or(idle, |(arrival, latest)| (arrival + patience).min(latest).min(idle)),
            Action::Ping,
        )
    }
}

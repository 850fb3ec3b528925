//! A client's counters.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{event::EventKind, limits::LATENCY_SAMPLES};

/// A client's counters since it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters {
    /// This client's commits and group creations that are in the log.
    pub commits_accepted: u64,
    /// This client's commits that lost their epoch to another commit.
    pub commits_superseded: u64,
    /// Commits that were rebuilt on top of the winning commit.
    pub commits_rebased: u64,
    /// Commits that were rejected permanently.
    pub commits_refused: u64,
    /// Calls that were retried because the gateway was unavailable.
    pub calls_retried: u64,
    /// This client's messages that are in the log.
    pub messages_sent: u64,
    /// Messages that were re-encrypted because their epoch was too old.
    pub messages_renewed: u64,
    /// Other members' messages that were decrypted.
    pub messages_received: u64,
    /// Messages that could not be decrypted.
    pub messages_unreadable: u64,
    /// Streams that were reopened.
    pub reconnects: u64,
    /// Time from sending a commit to its response, including retries. Contains the latest [`LATENCY_SAMPLES`]
    /// samples.
    pub ordering_latency: Vec<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) accepted: AtomicU64,
    pub(super) superseded: AtomicU64,
    pub(super) rebased: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) retried: AtomicU64,
    pub(super) sent: AtomicU64,
    pub(super) renewed: AtomicU64,
    pub(super) received: AtomicU64,
    pub(super) unreadable: AtomicU64,
    pub(super) reconnects: AtomicU64,
    latency: Mutex<VecDeque<Duration>>,
}

impl Tally {
    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Relaxed);
    }

    pub(super) fn latency(&self, sample: Duration) {
        let mut samples = self.latency.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() == LATENCY_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Counts an event.
    pub(super) fn event(&self, event: &EventKind) {
        match event {
            EventKind::MessageReceived { .. } => Self::count(&self.received),
            EventKind::MessageSent { .. } => Self::count(&self.sent),
            EventKind::MessageUnreadable { .. } => Self::count(&self.unreadable),
            EventKind::Superseded { .. } => Self::count(&self.superseded),
            _ => {}
        }
    }

    pub(super) fn read(&self) -> Counters {
        let latency = self.latency.lock().unwrap_or_else(PoisonError::into_inner);
        Counters {
            commits_accepted: self.accepted.load(Relaxed),
            commits_superseded: self.superseded.load(Relaxed),
            commits_rebased: self.rebased.load(Relaxed),
            commits_refused: self.refused.load(Relaxed),
            calls_retried: self.retried.load(Relaxed),
            messages_sent: self.sent.load(Relaxed),
            messages_renewed: self.renewed.load(Relaxed),
            messages_received: self.received.load(Relaxed),
            messages_unreadable: self.unreadable.load(Relaxed),
            reconnects: self.reconnects.load(Relaxed),
            ordering_latency: latency.iter().copied().collect(),
        }
    }
}

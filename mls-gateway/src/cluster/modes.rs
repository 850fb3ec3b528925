//! How each shard can be served right now, and who wants to know.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use concordat_proto::gateway::v1 as pb;
use group_log::fork;
use parking_lot::Mutex;
use service_kit::clock::ticker;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::QuorumBoard;
use crate::{
    limits::{DIRECTORY_SHARD, MODE_TICK, SUSPECT_TIMEOUT},
    metrics,
};

impl Mode {
    /// As subscribers see it. The wire has no word for "unavailable": it is a suspicion that lasts.
    pub(crate) fn to_wire(self) -> pb::Mode {
        match self {
            Mode::Ordered => pb::Mode::Ordered,
            Mode::Suspect { .. } | Mode::Unavailable => pb::Mode::Suspect,
        }
    }

    fn number_and_name(self) -> (u8, &'static str) {
        match self {
            Mode::Ordered => (1, "ordered"),
            Mode::Suspect { .. } => (2, "suspect"),
            Mode::Unavailable => (3, "unavailable"),
        }
    }
}

/// A DeMLS group's mode as subscribers see it.
pub(crate) fn mode_to_wire(mode: fork::Mode) -> pb::Mode {
    match mode {
        fork::Mode::Ordered => pb::Mode::Ordered,
        fork::Mode::Suspect => pb::Mode::Suspect,
        fork::Mode::Forked => pb::Mode::Forked,
        fork::Mode::Reconciling => pb::Mode::Reconciling,
    }
}

pub struct Modes {
    started: Instant,
    shards: Mutex<BTreeMap<u32, watch::Sender<Mode>>>,
    /// Shards that will never have a quorum again. Locked after `shards`.
    lost: Mutex<Vec<u32>>,
    best: watch::Sender<Mode>,
}

impl Modes {
    /// No quorum has been heard of yet: every shard is suspect from now on.
    pub fn new() -> Arc<Self> {
        let started = Instant::now();
        Arc::new(Self {
            started,
            shards: Mutex::default(),
            lost: Mutex::default(),
            best: watch::Sender::new(Mode::Suspect { since: started }),
        })
    }

    pub fn of(&self, shard: u32) -> Mode {
        let known = self.shards.lock().get(&shard).map(|mode| *mode.borrow());
        known.unwrap_or_else(|| *self.watch(shard).borrow())
    }

    /// The mode of a shard, now and whenever it changes.
    pub fn watch(&self, shard: u32) -> watch::Receiver<Mode> {
        let mut shards = self.shards.lock();
        let since = self.started;
        shards.entry(shard).or_insert_with(|| watch::Sender::new(Mode::Suspect { since })).subscribe()
    }

    /// The best mode that any shard has, now and whenever it changes.
    pub(crate) fn watch_best(&self) -> watch::Receiver<Mode> {
        self.best.subscribe()
    }

    /// Completes when a shard has been without a quorum for `limit`.
    pub(crate) async fn until_without_quorum(&self, shard: u32, limit: Duration) {
        let mut modes = self.watch(shard);
        loop {
            let mode = *modes.borrow_and_update();
            // `self` holds the sender.
            match mode {
                Mode::Ordered => _ = modes.changed().await,
                Mode::Suspect { since } if timeout_at(since + limit, modes.changed()).await.is_ok() => {}
                Mode::Suspect { .. } | Mode::Unavailable => return,
            }
        }
    }

    /// Shards that nobody can submit to: no node that is heard has a quorum of them, and it is no election any more.
    pub fn unavailable(&self) -> Vec<u32> {
        let shards = self.shards.lock();
        let unavailable = shards.iter().filter(|(_, mode)| *mode.borrow() == Mode::Unavailable);
        let lost = self.lost.lock();
        unavailable.map(|(shard, _)| *shard).filter(|shard| !lost.contains(shard)).collect()
    }

    /// Returns the lost shards. Their groups stay unavailable, but nothing else waits for them, and no alert fires.
    fn note_lost(&self, board: &QuorumBoard, shards: &BTreeMap<u32, watch::Sender<Mode>>) -> Vec<u32> {
        let mut lost = self.lost.lock();
        for (&shard, mode) in shards {
            if board.cells.is_lost(shard) && !lost.contains(&shard) {
                lost.push(shard);
                mode.send_replace(Mode::Unavailable);
                metrics::remove_mode(shard);
            }
        }
        lost.clone()
    }

    /// Keeps the modes in step with what the nodes say about their quorum, for good.
    pub async fn run(self: Arc<Self>, board: Arc<QuorumBoard>) {
        let mut ticks = ticker(MODE_TICK);
        loop {
            let now = ticks.tick().await;
            board.listen(now);
            let (known, mut shards) = (board.shards(), self.shards.lock());
            // A shard that was just added gets time to elect a leader.
            for shard in known.into_iter().chain([DIRECTORY_SHARD]) {
                shards.entry(shard).or_insert_with(|| watch::Sender::new(Mode::Suspect { since: now }));
            }
            let lost = self.note_lost(&board, &shards);
            for (&shard, mode) in shards.iter().filter(|(shard, _)| !lost.contains(shard)) {
                let has_quorum = board.has_quorum(shard, now);
                mode.send_if_modified(|mode| {
                    let new = next(*mode, has_quorum, now);
                    let changed = new != *mode;
                    if changed {
                        let (number, name) = new.number_and_name();
                        tracing::info!(shard, mode = name, "the mode of a shard has changed");
                        metrics::mode(shard, number, name);
                        *mode = new;
                    }
                    changed
                });
            }
            if let Some(best) =
                shards.values().map(|mode| *mode.borrow()).min_by_key(|mode| mode.number_and_name().0)
            {
                self.best.send_if_modified(|known| std::mem::replace(known, best) != best);
            }
        }
    }
}

/// How a shard can be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A quorum orders it.
    Ordered,
    /// No node reports a quorum; it may be an election. Submissions wait.
    Suspect {
        /// Since when.
        since: Instant,
    },
    /// There has been no quorum for [`SUSPECT_TIMEOUT`]. Submissions are refused at once.
    Unavailable,
}

/// The mode after looking at the quorum once more.
pub(crate) fn next(mode: Mode, has_quorum: bool, now: Instant) -> Mode {
    match mode {
        _ if has_quorum => Mode::Ordered,
        Mode::Ordered => Mode::Suspect { since: now },
        Mode::Suspect { since } if now.duration_since(since) >= SUSPECT_TIMEOUT => Mode::Unavailable,
        unchanged => unchanged,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_lost_quorum_is_suspected_first_and_believed_after_a_while() {
        let lost = Instant::now();
        let suspect = next(Mode::Ordered, false, lost);
        assert_eq!(suspect, Mode::Suspect { since: lost });
        let early = lost + SUSPECT_TIMEOUT - Duration::from_millis(1);
        assert_eq!(next(suspect, false, early), suspect);
        assert_eq!(next(suspect, false, lost + SUSPECT_TIMEOUT), Mode::Unavailable);
        assert_eq!(next(Mode::Unavailable, false, lost + SUSPECT_TIMEOUT * 2), Mode::Unavailable);
    }

    #[test]
    fn a_quorum_ends_every_doubt_at_once() {
        let now = Instant::now();
        for mode in [Mode::Ordered, Mode::Suspect { since: now }, Mode::Unavailable] {
            assert_eq!(next(mode, true, now), Mode::Ordered);
        }
    }
}

//! Removes what a purge leaves behind, in the background.
//!
//! Purging must never outrun what is durable: first the state that covers the purged entries is flushed, then the mark is
//! written and synced, and only then are rows forgotten that nothing refers to, and their room reclaimed. A crash in between leaves
//! rows, never a hole.
//!
//! Rows that retention deleted are erased: their files are rewritten even if that frees little. The state lists them until that is done,
//! so a crash only makes it happen again.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Instant,
};

use openraft::impls::leader_id_adv::LeaderId;
use parking_lot::{Condvar, Mutex};

use super::{
    medium::{LogWrite, Medium, Reclaim},
    writer::Queue,
};
use crate::{
    storage::{
        error::StorageError,
        limits::{ERASE_LONG_ROUND, ERASE_PAUSE_FACTOR, SWEEP_ROWS},
        types::LogId,
    },
    types::ShardId,
};

/// Told about every purge.
pub(crate) trait Sweep: Send + Sync + 'static {
    /// Entries up to `upto` are no longer part of the shard's log.
    fn purged(&self, shard: ShardId, upto: LogId);
}

/// What the state machine of a shard knows about log rows.
pub(crate) trait Referrer: Send + Sync + 'static {
    /// Makes the state durable up to and with this index, if it is not.
    fn make_durable(&self, index: u64) -> Result<(), StorageError>;

    /// All rows up to and with this index are kept elsewhere, because a snapshot brought them.
    fn kept_elsewhere(&self) -> Option<u64>;

    /// Rows up to and with `upto` that nothing refers to: the first of them, at most `max`.
    fn unreferenced(&self, upto: u64, max: usize) -> Result<Vec<u64>, StorageError>;

    /// The index of the last command that is applied.
    fn applied(&self) -> u64;

    /// Rows in `range` that the commands up to the index `by` have deleted: the first of them, at most `max`. No crash undoes those commands.
    fn deleted(&self, range: RangeInclusive<u64>, by: u64, max: usize) -> Result<Vec<u64>, StorageError>;

    /// Erases those of these deleted rows that a snapshot brought. False if there is no room to do it for all.
    fn erase_elsewhere(&self, indexes: &[u64]) -> Result<bool, StorageError>;

    /// These rows are gone.
    fn forgotten(&self, indexes: &[u64]) -> Result<(), StorageError>;
}

/// Only moves the mark.
pub(crate) struct RecordPurgeOnly {
    pub(crate) queue: Arc<Queue>,
}

impl Sweep for RecordPurgeOnly {
    fn purged(&self, shard: ShardId, upto: LogId) {
        self.queue.enqueue(shard, LogWrite::Purged(upto));
    }
}

/// A log that is purged up to this index belongs to a shard that has left the disk. Every segment repeats the mark, so it is never lost.
pub(crate) const ERASED_INDEX: u64 = u64::MAX - 1;

fn erased_mark() -> LogId {
    LogId::new(LeaderId { term: 0, node_id: 0 }, ERASED_INDEX)
}

/// The state of an erased shard, which refers to no row.
struct Erased;

impl Referrer for Erased {
    fn make_durable(&self, _: u64) -> Result<(), StorageError> {
        Ok(())
    }

    fn kept_elsewhere(&self) -> Option<u64> {
        Some(ERASED_INDEX)
    }

    fn unreferenced(&self, _: u64, _: usize) -> Result<Vec<u64>, StorageError> {
        Ok(Vec::new())
    }

    fn applied(&self) -> u64 {
        0
    }

    fn deleted(&self, _: RangeInclusive<u64>, _: u64, _: usize) -> Result<Vec<u64>, StorageError> {
        Ok(Vec::new())
    }

    fn erase_elsewhere(&self, _: &[u64]) -> Result<bool, StorageError> {
        Ok(true)
    }

    fn forgotten(&self, _: &[u64]) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The thread that sweeps. Dropping it ends the thread after the step it is in.
pub(crate) struct Sweeper {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    queue: Arc<Queue>,
    medium: Arc<dyn Medium>,
    state: Mutex<State>,
    work: Condvar,
}

#[derive(Default)]
struct State {
    /// The newest purge of each shard.
    purged: BTreeMap<ShardId, LogId>,
    referrers: BTreeMap<ShardId, Arc<dyn Referrer>>,
    /// Up to where all rows of a shard were removed, because they are kept elsewhere.
    removed: BTreeMap<ShardId, u64>,
    /// Until when no deleted rows of a shard are erased, after a long round.
    resting: BTreeMap<ShardId, Instant>,
    /// Shards of which every row is to be erased.
    erased: BTreeSet<ShardId>,
    busy: bool,
    closing: bool,
}

impl Sweeper {
    pub(crate) fn start(queue: Arc<Queue>, medium: Arc<dyn Medium>) -> Result<Self, StorageError> {
        let shared = Arc::new(Shared { queue, medium, state: Mutex::default(), work: Condvar::new() });
        let of_thread = shared.clone();
        let thread =
            thread::Builder::new().name("log-sweeper".into()).spawn(move || of_thread.run()).map_err(
                |error| StorageError::Io { what: "starting the sweeper".into(), detail: error.to_string() },
            )?;
        Ok(Sweeper { shared, thread: Mutex::new(Some(thread)) })
    }

    /// From now on the shard's rows are swept as its state machine says.
    pub(crate) fn register(&self, shard: ShardId, referrer: Arc<dyn Referrer>) {
        self.shared.state.lock().referrers.insert(shard, referrer);
    }

    /// Marks a shard's log as erased, durably, and then removes all its rows from the disk.
    pub(crate) fn erase_all(&self, shard: ShardId) {
        {
            let mut state = self.shared.state.lock();
            state.erased.insert(shard);
            state.referrers.insert(shard, Arc::new(Erased));
            state.purged.insert(shard, erased_mark());
        }
        self.shared.work.notify_all();
    }

    /// Waits until nothing is left to sweep.
    pub(crate) fn wait_idle(&self) {
        let mut state = self.shared.state.lock();
        while !state.closing && (state.busy || !state.purged.is_empty()) {
            self.shared.work.wait(&mut state);
        }
    }
}

impl Sweep for Sweeper {
    fn purged(&self, shard: ShardId, upto: LogId) {
        let mut state = self.shared.state.lock();
        // A purge that comes late must not overwrite the mark.
        if state.erased.contains(&shard) {
            return;
        }
        let newest = state.purged.entry(shard).or_insert(upto);
        if newest.index < upto.index {
            *newest = upto;
        }
        drop(state);
        self.shared.work.notify_all();
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.shared.state.lock().closing = true;
        self.shared.work.notify_all();
        if let Some(thread) = self.thread.lock().take()
            && thread.thread().id() != thread::current().id()
        {
            // A panic has been reported by its own hook already.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(&self) {
        while let Some((shard, upto, referrer)) = self.next() {
            match self.sweep(shard, upto, &*referrer) {
                Ok(()) | Err(StorageError::Stopped(_) | StorageError::Closed) => {}
                Err(error) => self.queue.fail(&error),
            }
            self.state.lock().busy = false;
            self.work.notify_all();
        }
    }

    fn next(&self) -> Option<(ShardId, LogId, Arc<dyn Referrer>)> {
        let mut state = self.state.lock();
        loop {
            if state.closing {
                return None;
            }
            if let Some((shard, upto)) = state.purged.pop_first()
                && let Some(referrer) = state.referrers.get(&shard).cloned()
            {
                state.busy = true;
                return Some((shard, upto, referrer));
            }
            self.work.wait(&mut state);
        }
    }

    fn sweep(&self, shard: ShardId, upto: LogId, referrer: &dyn Referrer) -> Result<(), StorageError> {
        referrer.make_durable(upto.index)?;
        self.queue.durable_blocking(shard, LogWrite::Purged(upto))?;
        if let Some(kept) = referrer.kept_elsewhere().map(|kept| kept.min(upto.index))
            && self.state.lock().removed.get(&shard).is_none_or(|removed| *removed < kept)
        {
            self.queue.durable_blocking(shard, LogWrite::ForgetAll(kept))?;
            self.state.lock().removed.insert(shard, kept);
        }
        loop {
            let rows = referrer.unreferenced(upto.index, SWEEP_ROWS)?;
            if self.state.lock().closing {
                return Ok(());
            }
            if rows.is_empty() {
                break;
            }
            self.medium.forget(shard, &rows)?;
            referrer.forgotten(&rows)?;
        }
        let begun = Instant::now();
        if self.state.lock().resting.get(&shard).is_some_and(|until| begun < *until) {
            return self.reclaim(shard, upto).map(drop);
        }
        if self.erase(shard, upto, referrer)? && begun.elapsed() > ERASE_LONG_ROUND {
            self.state.lock().resting.insert(shard, Instant::now() + begun.elapsed() * ERASE_PAUSE_FACTOR);
        }
        Ok(())
    }

    /// One round: all rows that are deleted by now are marked first, so that each file is rewritten once. Whether there were any.
    fn erase(&self, shard: ShardId, upto: LogId, referrer: &dyn Referrer) -> Result<bool, StorageError> {
        let by = referrer.applied();
        let each_page = |visit: &mut dyn FnMut(&[u64]) -> Result<(), StorageError>| {
            let mut from = 0;
            while !self.state.lock().closing {
                let rows = referrer.deleted(from..=upto.index, by, SWEEP_ROWS)?;
                let Some(last) = rows.last() else { break };
                from = last + 1;
                visit(&rows)?;
            }
            Ok::<_, StorageError>(from > 0)
        };
        let mut is_complete = true;
        let found = each_page(&mut |rows| {
            is_complete &= referrer.erase_elsewhere(rows)?;
            self.medium.erase(shard, rows)
        })?;
        if self.reclaim(shard, upto)? && found && is_complete {
            each_page(&mut |rows| referrer.forgotten(rows))?;
        }
        Ok(found)
    }

    /// Whether everything was reclaimed.
    fn reclaim(&self, shard: ShardId, upto: LogId) -> Result<bool, StorageError> {
        while !self.state.lock().closing {
            match self.medium.reclaim()? {
                Reclaim::Done => return Ok(true),
                Reclaim::Later => break,
                Reclaim::More => {}
                // Any write will do, also one that says nothing new.
                Reclaim::AfterWrite => self.queue.durable_blocking(shard, LogWrite::Purged(upto))?,
            }
        }
        Ok(false)
    }
}

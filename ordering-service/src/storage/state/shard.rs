//! What the state machine, its readers and its snapshots share: the generation in force, the position, the newest heads.
//!
//! Who wants to know what was applied.

use std::{
    num::NonZeroUsize,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use group_log::{ClientId, Head};
use lru::LruCache;
use parking_lot::{Mutex, RwLock, RwLockUpgradableReadGuard};
use rocksdb::{ReadOptions, WriteBatch};
use service_kit::cache::growing_cache;

use super::{
    changes::Changes,
    keys::{RowKey, trailing_number},
    roster::CachedRoster,
    rows::decode_number,
};
use crate::{
    storage::{
        database::{Database, Family, Generation, payload_key},
        error::StorageError,
        limits::UNWRITTEN_BYTES,
        log::{
            cache::ShardLog,
            codec::{decode_entry, decode_position},
            sweeper::Referrer,
            writer::Queue,
        },
        metrics::ApplyMetrics,
        types::{LogEntry, LogId, StoredMembership},
    },
    types::{Proposed, ShardId},
};

/// What RocksDB adds to a row of a batch, generously.
const ROW_OVERHEAD_BYTES: usize = 16;

/// One shard's state.
pub(crate) struct ShardState {
    pub(crate) shard: ShardId,
    pub(crate) database: Arc<Database>,
    pub(crate) log: Arc<ShardLog>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) observer: Arc<dyn ApplyObserver>,
    pub(crate) metrics: ApplyMetrics,
    current: RwLock<Arc<Current>>,
    position: Mutex<Position>,
    /// Groups that changed lately. Written by whoever applies, after the rows.
    groups: Mutex<LruCache<Bytes, Known>>,
    /// The state up to before this log index is flushed.
    durable_before: AtomicU64,
    flushing: Mutex<()>,
    /// Numbers the generations that snapshots begin.
    next_generation: AtomicU64,
}

/// What is remembered of a group, so that its next entry needs no look into the database.
#[derive(Clone, Debug)]
pub(crate) struct Known {
    pub(crate) head: Head,
    pub(crate) past: Past,
}

/// What is known of a group's earlier entries. By default nothing: then it is looked up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past {
    /// It has never gone back to an earlier epoch.
    pub(crate) only_forward: bool,
    /// A client of which it is stored that it came into the group.
    pub(crate) joined: Option<ClientId>,
    pub(super) roster: CachedRoster,
    /// The log index of the command that added the newest entry.
    pub(super) last_index: u64,
}

/// The generation in force.
pub(crate) struct Current {
    pub(crate) state_family: String,
    pub(crate) base_family: String,
    /// Payloads up to and with this log index came with a snapshot.
    pub(crate) base: Option<u64>,
    /// The newest changes, of whole batches. Many rows in the order of their keys cost the database a fraction of what they cost as they come.
    /// Like its memtables they are lost in a crash, and applied again.
    unwritten: RwLock<Changes>,
}

/// Up to where the state is applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Position {
    pub(crate) last_applied: Option<LogId>,
    /// Shared, because every batch copies the position and hardly any changes this.
    pub(crate) membership: Arc<StoredMembership>,
}

impl Position {
    pub(crate) fn next_index(&self) -> u64 {
        self.last_applied.map_or(0, |last| last.index + 1)
    }
}

impl ShardState {
    pub(crate) fn open(
        database: Arc<Database>,
        log: Arc<ShardLog>,
        queue: Arc<Queue>,
        observer: Arc<dyn ApplyObserver>,
        generation: Generation,
        head_cache: usize,
    ) -> Result<Self, StorageError> {
        let shard = log.shard;
        let (current, position) = load(&database, shard, generation)?;
        let durable_before = AtomicU64::new(position.next_index());
        Ok(ShardState {
            shard,
            database,
            log,
            queue,
            observer,
            metrics: ApplyMetrics::of(shard),
            current: RwLock::new(Arc::new(current)),
            position: Mutex::new(position),
            groups: Mutex::new(growing_cache(NonZeroUsize::new(head_cache).unwrap_or(NonZeroUsize::MIN))),
            durable_before,
            flushing: Mutex::new(()),
            next_generation: AtomicU64::new(generation.0 + 1),
        })
    }

    pub(crate) fn current(&self) -> Arc<Current> {
        self.current.read().clone()
    }

    /// A generation that was never in force.
    pub(crate) fn next_generation(&self) -> Generation {
        Generation(self.next_generation.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn position(&self) -> Position {
        self.position.lock().clone()
    }

    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.position.lock().last_applied
    }

    /// The rows as they are now.
    pub(crate) fn rows(&self) -> Result<Rows<'_>, StorageError> {
        loop {
            let current = self.current();
            // Between taking the name and the family, a snapshot may have begun another generation.
            let state = self.database.family(&current.state_family);
            let base = self.database.family(&current.base_family);
            if let (Some(state), Some(base)) = (state, base) {
                return Ok(Rows { shard: self, current, state, base });
            }
            if Arc::ptr_eq(&current, &self.current()) {
                self.database.need(&current.state_family)?;
                self.database.need(&current.base_family)?;
            }
        }
    }

    /// The head of a group if it changed lately.
    pub(crate) fn cached_head(&self, group: &[u8]) -> Option<Head> {
        self.peek(group, |known| known.head)
    }

    /// Reads from the cache entry of a group, if it has one. `read` runs under the cache's lock.
    pub(super) fn peek<T>(&self, group: &[u8], read: impl FnOnce(&Known) -> T) -> Option<T> {
        self.groups.lock().peek(group).map(read)
    }

    /// All that is remembered of a group that changed lately.
    pub(crate) fn known(&self, group: &[u8]) -> Option<Known> {
        self.peek(group, Known::clone)
    }

    /// The group's head is read from the rows from now on.
    pub(crate) fn uncache(&self, group: &[u8]) {
        self.groups.lock().pop(group);
    }

    /// Makes a batch visible, and what it changed.
    pub(crate) fn commit(
        &self,
        changes: Changes,
        position: Position,
        groups: impl IntoIterator<Item = (Bytes, Known)>,
    ) -> Result<(), StorageError> {
        self.rows()?.change(&changes)?;
        {
            let mut cache = self.groups.lock();
            for (group, known) in groups {
                match cache.get_mut(&group) {
                    Some(cached) => *cached = known,
                    // A group id may be a slice of a large request: a copy of its own does not keep all of that alive.
                    None => drop(cache.put(Bytes::copy_from_slice(&group), known)),
                }
            }
        }
        *self.position.lock() = position;
        Ok(())
    }

    /// Makes the state durable as it is now, and says how far that is.
    pub(crate) fn flush(&self) -> Result<Position, StorageError> {
        let _one_at_a_time = self.flushing.lock();
        let current = self.current();
        let position = self.position();
        if self.durable_before.load(Ordering::Acquire) < position.next_index() {
            self.rows()?.write_out()?;
            self.database.flush(&current.state_family)?;
            self.durable_before.fetch_max(position.next_index(), Ordering::AcqRel);
        }
        Ok(position)
    }

    /// Begins another generation, whose rows are complete and durable. The pointer to it is durable already.
    pub(crate) fn switch(&self, generation: Generation) -> Result<(), StorageError> {
        let old = {
            let _no_flush = self.flushing.lock();
            // Those who still read the old generation must have nothing to write to it when it is gone.
            self.rows()?.write_out()?;
            let (current, position) = load(&self.database, self.shard, generation)?;
            self.durable_before.store(position.next_index(), Ordering::Release);
            let old = std::mem::replace(&mut *self.current.write(), Arc::new(current));
            self.groups.lock().clear();
            *self.position.lock() = position;
            old
        };
        self.database.drop_family(&old.state_family)?;
        self.database.drop_family(&old.base_family)
    }
}

impl Drop for ShardState {
    /// The database flushes what it has when it is closed, so that an orderly stop needs no replay.
    fn drop(&mut self) {
        let is_erased = self.database.family(&self.current().state_family).is_none();
        if !is_erased && let Err(error) = self.rows().and_then(|rows| rows.write_out()) {
            tracing::warn!(shard = self.shard, %error, "the newest entries will be applied again at the next start");
        }
    }
}

fn load(
    database: &Database,
    shard: ShardId,
    generation: Generation,
) -> Result<(Current, Position), StorageError> {
    let current = Current {
        state_family: generation.state_family(shard),
        base_family: generation.base_family(shard),
        base: None,
        unwritten: RwLock::default(),
    };
    let state = database.need(&current.state_family)?;
    let get = |key: RowKey<'_>| {
        let row = database.rocks().get_cf(&state, key.encode());
        row.map_err(|error| StorageError::database(&format!("reading {}", current.state_family), error))
    };
    let bad = |error| StorageError::row(&current.state_family, error);
    let position = match get(RowKey::Position)? {
        None => Position::default(),
        Some(row) => {
            let (last_applied, membership) = decode_position(row.into()).map_err(bad)?;
            Position { last_applied, membership: Arc::new(membership) }
        }
    };
    if let Some(row) = get(RowKey::Rules)? {
        StorageError::check_level(decode_number(row.into()).map_err(bad)?)?;
    }
    let base = get(RowKey::Base)?.map(|row| decode_number(row.into()).map_err(bad)).transpose()?;
    Ok((Current { base, ..current }, position))
}

/// The rows of one generation.
pub(crate) struct Rows<'a> {
    shard: &'a ShardState,
    pub(crate) current: Arc<Current>,
    pub(crate) state: Family<'a>,
    pub(crate) base: Family<'a>,
}

impl Rows<'_> {
    /// The value of one row.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if let Some((_, value)) = self.current.unwritten.read().get(key) {
            return Ok(value.map(Bytes::copy_from_slice));
        }
        let row = self.shard.database.rocks().get_cf(&self.state, key);
        Ok(row.map_err(|error| self.error(error))?.map(Bytes::from))
    }

    /// Makes changes visible, all at once.
    fn change(&self, changes: &Changes) -> Result<(), StorageError> {
        let mut unwritten = self.current.unwritten.write();
        unwritten.extend(changes);
        let is_full = unwritten.bytes() >= UNWRITTEN_BYTES;
        drop(unwritten);
        if is_full { self.write_out() } else { Ok(()) }
    }

    /// Gives the database all that was changed until now: for whoever reads more than single rows from it, or flushes it.
    pub(crate) fn write_out(&self) -> Result<(), StorageError> {
        // Single rows are read meanwhile; only other changes wait.
        let unwritten = self.current.unwritten.upgradable_read();
        if unwritten.is_empty() {
            return Ok(());
        }
        let sorted = unwritten.sorted();
        let mut batch =
            WriteBatch::with_capacity_bytes(unwritten.bytes() + sorted.len() * ROW_OVERHEAD_BYTES);
        for (key, value) in sorted {
            match value {
                Some(value) => batch.put_cf(&self.state, key, value),
                None => batch.delete_cf(&self.state, key),
            }
        }
        self.shard.database.write_unlogged(batch)?;
        RwLockUpgradableReadGuard::upgrade(unwritten).clear(4 * UNWRITTEN_BYTES);
        Ok(())
    }

    /// Rows from `start` to before `end`, in order, at most `max` of them.
    pub(crate) fn scan(
        &self,
        start: &[u8],
        end: Vec<u8>,
        max: usize,
        mut row: impl FnMut(&[u8], &[u8]) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        self.write_out()?;
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(end);
        let mut rows = self.shard.database.rocks().raw_iterator_cf_opt(&self.state, options);
        rows.seek(start);
        for _ in 0..max {
            let Some((key, value)) = rows.item() else { break };
            if !row(key, value)? {
                break;
            }
            rows.next();
        }
        rows.status().map_err(|error| self.error(error))
    }

    /// The log entry that a row refers to.
    pub(crate) fn payload(&self, index: u64) -> Result<Option<LogEntry>, StorageError> {
        if self.current.base.is_none_or(|base| index > base) {
            return self.shard.log.row(index);
        }
        let row = self.shard.database.rocks().get_cf(&self.base, payload_key(index));
        let row = row.map_err(|error| StorageError::database(&self.current.base_family, error))?;
        let what = || format!("row {index} of {}", self.current.base_family);
        row.map(|row| decode_entry(row.into()).map_err(|error| StorageError::row(what(), error))).transpose()
    }

    /// The command that a row refers to. Its absence is damage.
    pub(crate) fn command(&self, index: u64) -> Result<Proposed, StorageError> {
        match self.payload(index)?.map(|entry| entry.payload) {
            Some(openraft::EntryPayload::Normal(proposed)) => Ok(proposed),
            other => Err(StorageError::Corrupt {
                what: format!("the log of shard {}", self.shard.shard),
                detail: match other {
                    None => format!("entry {index}, which the state refers to, is missing"),
                    Some(_) => format!("entry {index}, which the state refers to, holds no command"),
                },
            }),
        }
    }

    pub(crate) fn error(&self, error: rocksdb::Error) -> StorageError {
        StorageError::database(&format!("reading {}", self.current.state_family), error)
    }

    /// A row does not hold together.
    pub(crate) fn bad_row(&self, what: &str, error: impl std::fmt::Display) -> StorageError {
        StorageError::Corrupt {
            what: format!("{what} in {}", self.current.state_family),
            detail: error.to_string(),
        }
    }
}

impl Referrer for ShardState {
    fn make_durable(&self, index: u64) -> Result<(), StorageError> {
        if self.durable_before.load(Ordering::Acquire) <= index {
            self.flush()?;
        }
        Ok(())
    }

    fn kept_elsewhere(&self) -> Option<u64> {
        self.current().base
    }

    fn unreferenced(&self, upto: u64, max: usize) -> Result<Vec<u64>, StorageError> {
        let rows = self.rows()?;
        let mut indexes = Vec::new();
        let end = RowKey::Unreferenced { index: upto.saturating_add(1) }.encode();
        rows.scan(&RowKey::Unreferenced { index: 0 }.encode(), end, max, |key, _| {
            indexes
                .push(trailing_number(key).map_err(|error| rows.bad_row("a row without referrer", error))?);
            Ok(true)
        })?;
        Ok(indexes)
    }

    fn applied(&self) -> u64 {
        self.last_applied().map_or(0, |last| last.index)
    }

    fn deleted(&self, range: RangeInclusive<u64>, by: u64, max: usize) -> Result<Vec<u64>, StorageError> {
        let rows = self.rows()?;
        let (mut indexes, mut last_command) = (Vec::new(), 0);
        let end = RowKey::Dropped { index: range.end().saturating_add(1) }.encode();
        rows.scan(&RowKey::Dropped { index: *range.start() }.encode(), end, usize::MAX, |key, value| {
            let bad = |error| rows.bad_row("a row that was let go", error);
            let command = decode_number(Bytes::copy_from_slice(value)).map_err(bad)?;
            if command <= by {
                indexes.push(trailing_number(key).map_err(bad)?);
                last_command = last_command.max(command);
            }
            Ok(indexes.len() < max)
        })?;
        if !indexes.is_empty() {
            self.make_durable(last_command)?;
        }
        Ok(indexes)
    }

    fn erase_elsewhere(&self, indexes: &[u64]) -> Result<bool, StorageError> {
        let current = self.current();
        let brought = indexes.iter().filter(|index| Some(**index) <= current.base);
        let keys: Vec<_> = brought.map(|index| payload_key(*index)).collect();
        match self.database.erase(&current.base_family, &keys) {
            // A snapshot has replaced the whole column family meanwhile.
            Err(_) if !Arc::ptr_eq(&current, &self.current()) => Ok(true),
            erased => erased,
        }
    }

    fn forgotten(&self, indexes: &[u64]) -> Result<(), StorageError> {
        let rows = self.rows()?;
        let mut batch = WriteBatch::default();
        for index in indexes {
            batch.delete_cf(&rows.state, RowKey::Unreferenced { index: *index }.encode());
            batch.delete_cf(&rows.state, RowKey::Dropped { index: *index }.encode());
        }
        self.database.write_unlogged(batch)
    }
}

/// Something that has moved on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advanced {
    Group {
        group_id: Bytes,
        /// Number of its newest entry; 0 if it was deleted.
        seq: u64,
    },
    Inbox {
        client_id: Bytes,
        /// Position of its newest Welcome.
        position: u64,
    },
    /// Its groups, devices, blocks or records have changed.
    Account { person: Bytes },
    /// The restrictions of accounts, or the catalogue of cells.
    Restrictions,
    MemberGone {
        group_id: Bytes,
        /// Number of the departure.
        departure: u64,
    },
}

/// Told about everything that was applied, after readers can see it. Must return quickly: the next batch waits.
pub trait ApplyObserver: Send + Sync + 'static {
    /// Entries up to `last_applied` are applied. Each group and each inbox is named once, with its newest place.
    fn applied(&self, shard: ShardId, last_applied: u64, advanced: &[Advanced]);

    /// A snapshot took the place of the whole state: anything may have moved.
    fn installed(&self, shard: ShardId, last_applied: u64);
}

/// Wants to know nothing.
pub struct NoObserver;

impl ApplyObserver for NoObserver {
    fn applied(&self, _shard: ShardId, _last_applied: u64, _advanced: &[Advanced]) {}

    fn installed(&self, _shard: ShardId, _last_applied: u64) {}
}

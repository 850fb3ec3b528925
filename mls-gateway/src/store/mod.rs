//! What a gateway keeps on disk: who it is, and of every DeMLS group that it serves its copy of the log, its branches and its promise.
//!
//! One RocksDB. Rows are written as they come and become durable with the next [`Store::sync`], which covers every write before it;
//! nothing is answered for before that.

mod catalogue;
mod directory;
mod erasure;
mod leaves;
mod lost;
mod provisional;
mod queue;
mod removed;
mod roster;
mod salvage;
mod stamps;
mod synced;
mod view;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

pub use self::leaves::Leaves;
pub(crate) use self::stamps::stamp_of;
use group_log::{
    DecodeError, GroupId, ReadError,
    fork::{FollowError, GatewayId},
};
use parking_lot::Mutex;
pub(crate) use provisional::Provisional;
pub(crate) use queue::{Dequeued, Queued};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBRecoveryMode, Direction, IteratorMode, Options,
    ReadOptions, WriteBatch, checkpoint::Checkpoint,
};
use service_kit::rng::Randomness;
use synced::SyncedMark;
use tokio::sync::watch;
pub use view::GroupRows;
pub(crate) use view::StoredEntry;

/// The format of what is stored. 3: branches are a queue. 4: leaves have stamps, and restrictions have generations. 5: a site keeps a
/// copy of the directory, and groups that the cluster has not confirmed. 6: queues that were salvaged from a restored cell, which an older
/// program would never deliver.
const FORMAT: u32 = 6;
/// The oldest format that is migrated.
const OLDEST_FORMAT: u32 = 2;
/// These two bound the memory of the storage, however large a backlog is. The operating system caches the files.
const MEMTABLE_BYTES: usize = 4 * 1024 * 1024;
const CACHE_BYTES: usize = 4 * 1024 * 1024;
const MAX_WAL_BYTES: u64 = 64 * 1024 * 1024;
const MAX_OPEN_FILES: i32 = 256;

/// A key and its value.
type Row = (Box<[u8]>, Box<[u8]>);

/// The storage of one gateway.
pub struct Store {
    db: DB,
    id: GatewayId,
    cluster: Mutex<Option<String>>,
    synced: SyncedMark,
    /// Why the last write failed, until a probe succeeds.
    write_failure: watch::Sender<Option<String>>,
    is_nearly_full: AtomicBool,
}

impl Store {
    /// Opens the storage in `directory`, or makes it there: then the gateway gets an id of its own. Blocks.
    pub fn open(directory: &Path, rng: &Randomness) -> Result<Self, StoreError> {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_write_buffer_size(MEMTABLE_BYTES);
        options.set_block_based_table_factory(&table_options());
        options.set_max_total_wal_size(MAX_WAL_BYTES);
        options.set_max_open_files(MAX_OPEN_FILES);
        options.set_keep_log_file_num(2);
        // A crash may have taken what was not synced. Damage to anything else is not passed over: see `synced`.
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        let io = |error: std::io::Error| StoreError::Io {
            what: directory.display().to_string(),
            detail: error.to_string(),
        };
        std::fs::create_dir_all(directory).map_err(io)?;
        let synced = SyncedMark::open(directory).map_err(io)?;
        let db = DB::open(&options, directory)?;
        if db.latest_sequence_number() < synced.newest() {
            let (expected, got) = (synced.newest(), db.latest_sequence_number());
            let detail =
                format!("changes up to {expected} were synced, but only those up to {got} can be read");
            return Err(StoreError::damaged("the storage", detail));
        }
        let (format, id, cluster) = match db.get(MARKER)? {
            Some(marker) => decode_marker(&marker)?,
            None if db.iterator(IteratorMode::Start).next().is_some() => return Err(StoreError::NoMarker),
            None => {
                let id = GatewayId(rng.bytes());
                db.put(MARKER, encode_marker(id, None))?;
                db.flush_wal(true)?;
                (FORMAT, id, None)
            }
        };
        let (write_failure, is_nearly_full) = (watch::Sender::new(None), AtomicBool::new(false));
        let store = Self { db, id, cluster: Mutex::new(cluster), synced, write_failure, is_nearly_full };
        if format < FORMAT {
            if format < 4 {
                // An older program has copied the restrictions without their generations, so all are read again.
                store.written(store.db.delete([erasure::RESTRICTION]))?;
            }
            // The marker comes first: an older program must not open the half of it that is done, and see no branches.
            store.put(MARKER, &encode_marker(id, store.cluster().as_deref()))?;
        }
        store.queue_old_branches()?;
        Ok(store)
    }

    /// Opens the storage for a gateway that is told its cluster. Data of another cluster are moved to the folder `former-GATEWAY_ID` in
    /// `directory`, and the gateway starts without copies under a new id: they may be ahead of a restored log, and its promises were made to
    /// the other cluster. Blocks.
    pub fn open_for(
        directory: &Path,
        cluster_id: Option<&str>,
        rng: &Randomness,
    ) -> Result<Self, StoreError> {
        let store = Self::open(directory, rng)?;
        match (store.cluster(), cluster_id) {
            (Some(former), Some(cluster_id)) if former != cluster_id => {
                let kept = store.set_aside(directory)?;
                Arc::new(store).start_over(GatewayId(rng.bytes()), cluster_id)?;
                tracing::warn!(
                    from = former,
                    to = cluster_id,
                    former_data = %kept.display(),
                    "this gateway has moved to another cluster under a new id; evict its former id from that cluster once the backlog is delivered"
                );
                Self::open(directory, rng)
            }
            _ => Ok(store),
        }
    }

    /// Makes a durable copy of the database, out of hard links, that is a data directory of its own.
    fn set_aside(&self, directory: &Path) -> Result<PathBuf, StoreError> {
        let id = u128::from_be_bytes(self.id.0);
        let kept = directory.join(format!("former-{id:032x}"));
        let io = |error: std::io::Error| StoreError::Database(format!("{}: {error}", kept.display()));
        // Left by a move that was interrupted before it deleted anything.
        if kept.exists() {
            std::fs::remove_dir_all(&kept).map_err(io)?;
        }
        self.checkpoint(directory, &kept).map(|()| kept)
    }

    /// The folder `kept` appears in `directory` only once it is complete.
    fn checkpoint(&self, directory: &Path, kept: &Path) -> Result<(), StoreError> {
        Checkpoint::new(&self.db)?.create_checkpoint(kept)?;
        let synced = std::fs::File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(|error| StoreError::Database(format!("{}: {error}", kept.display())))
    }

    /// Deletes every copy of a log and stores another identity, atomically, and closes the storage. What waits to be reported stays: queues,
    /// groups that the cluster has not confirmed, and account changes.
    fn start_over(self: Arc<Self>, id: GatewayId, cluster_id: &str) -> Result<(), StoreError> {
        let (mut batch, mut unconfirmed) = (WriteBatch::default(), Vec::new());
        for group in self.groups()? {
            let rows = GroupRows::new(Arc::clone(&self), group.clone());
            match rows.provisional()? {
                None => rows.salvage(u64::MAX)?,
                Some(Provisional::Waiting) => unconfirmed.push(group),
                Some(Provisional::Refused(_)) => {}
            }
        }
        for kind in OF_A_GROUP {
            // The groups are in the order of their keys.
            let mut from = vec![kind];
            for kept in unconfirmed.iter().map(|group| prefix(kind, group)) {
                batch.delete_range(&std::mem::replace(&mut from, end_of(&kept)), &kept);
            }
            batch.delete_range(from, vec![kind + 1]);
        }
        for kind in [erasure::RESTRICTION, erasure::RELAYED, directory::DIRECTORY] {
            batch.delete_range([kind], [kind + 1]);
        }
        batch.put([erasure::RESTRICTION], erasure::NONE_KNOWN);
        self.keep_own_people(&mut batch)?;
        batch.delete(CONTACT);
        batch.delete(catalogue::CATALOGUE);
        batch.put(MARKER, encode_marker(id, Some(cluster_id)));
        self.write(batch)?;
        self.sync()
    }

    /// Who this gateway is. A wiped disk is another gateway.
    pub fn gateway_id(&self) -> GatewayId {
        self.id
    }

    /// The cluster that the data belongs to, once it is known.
    pub fn cluster(&self) -> Option<String> {
        self.cluster.lock().clone()
    }

    /// The data belongs to this cluster from now on, or it did before. Blocks.
    pub fn bind(&self, cluster_id: &str) -> Result<(), StoreError> {
        let mut cluster = self.cluster.lock();
        match cluster.as_deref() {
            Some(own) if own == cluster_id => return Ok(()),
            Some(own) => {
                return Err(StoreError::ForeignCluster {
                    expected: own.to_owned(),
                    got: cluster_id.to_owned(),
                });
            }
            None => {}
        }
        self.put(MARKER, &encode_marker(self.id, Some(cluster_id)))?;
        self.sync()?;
        *cluster = Some(cluster_id.to_owned());
        Ok(())
    }

    /// Makes every write so far durable. Blocks for as long as the disk takes.
    pub fn sync(&self) -> Result<(), StoreError> {
        let newest = self.db.latest_sequence_number();
        self.written(self.db.flush_wal(true))?;
        self.written(self.synced.record(newest))
    }

    /// Why writes fail, if they do.
    pub(crate) fn write_failure(&self) -> Option<String> {
        self.write_failure.borrow().clone()
    }

    /// Whether the rest of the disk is reserved for following the log, without which no backlog shrinks.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_nearly_full.load(Ordering::Relaxed)
    }

    pub(crate) fn set_nearly_full(&self, is_nearly_full: bool) {
        self.is_nearly_full.store(is_nearly_full, Ordering::Relaxed);
    }

    /// When a site last reached the cluster, and the longest lease that it granted then.
    pub(crate) fn contact(&self) -> Result<Option<Contact>, StoreError> {
        let decode = |row: Vec<u8>| {
            let (at_ms, hours) = row.split_first_chunk()?;
            Some(Contact {
                at_ms: u64::from_be_bytes(*at_ms),
                max_away_hours: u32::from_be_bytes(hours.try_into().ok()?),
            })
        };
        self.get(CONTACT)?
            .map(|row| decode(row).ok_or_else(|| StoreError::damaged("the line", "it is truncated")))
            .transpose()
    }

    /// Not synced: an older note only makes the lease look shorter.
    pub(crate) fn set_contact(&self, contact: Contact) -> Result<(), StoreError> {
        self.put(CONTACT, &[&contact.at_ms.to_be_bytes()[..], &contact.max_away_hours.to_be_bytes()].concat())
    }

    /// Returns once writes no longer fail.
    pub(crate) async fn writable(&self) {
        // Fails only when the sender is gone, and `self` holds it.
        let _ = self.write_failure.subscribe().wait_for(Option::is_none).await;
    }

    /// Finds out whether writes succeed again: RocksDB resumes by itself once a full disk has room. Blocks.
    pub(crate) fn probe(&self) {
        let cluster = self.cluster.lock();
        if self.put(MARKER, &encode_marker(self.id, cluster.as_deref())).and_then(|()| self.sync()).is_ok() {
            self.write_failure.send_replace(None);
        }
    }

    /// Remembers a failed write.
    fn written(&self, result: Result<(), impl ToString>) -> Result<(), StoreError> {
        result.map_err(|error| {
            self.write_failure.send_replace(Some(error.to_string()));
            StoreError::Database(error.to_string())
        })
    }

    fn put(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.written(self.db.put(key, value))
    }

    /// Every group that something is stored of.
    pub fn groups(&self) -> Result<Vec<GroupId>, StoreError> {
        let mut groups = Vec::new();
        let start = [GROUP];
        for row in self.db.iterator(IteratorMode::From(&start, Direction::Forward)) {
            let (key, _) = row?;
            if key.first() != Some(&GROUP) {
                break;
            }
            groups.push(group_of(&key)?);
        }
        Ok(groups)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.db.get(key)?)
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        self.written(self.db.write(batch))
    }

    /// Rows whose key begins with `prefix`, from `from` on.
    fn scan(&self, prefix: &[u8], from: &[u8]) -> impl Iterator<Item = Result<Row, StoreError>> + use<'_> {
        // Without the bound, looking for the end would step over every deleted row that follows.
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(end_of(prefix));
        self.db
            .iterator_opt(IteratorMode::From(from, Direction::Forward), options)
            .map(|row| row.map_err(StoreError::from))
    }
}

/// Indexes and filters are read in small parts through the cache. By default RocksDB keeps those of every file in memory.
fn table_options() -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    table.set_cache_index_and_filter_blocks(true);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    // Each new entry is looked up before it is stored, and would otherwise cost a read in every level.
    table.set_bloom_filter(10.0, false);
    table.set_partition_filters(true);
    table
}

/// Beyond every key with this prefix: the longest has 32 bytes more, and a group's id follows a length that begins with a low byte.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    [prefix, &[0xff; 33]].concat()
}

/// See [`Store::contact`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contact {
    /// In milliseconds since 1970.
    pub at_ms: u64,
    pub max_away_hours: u32,
}

/// The storage can not be used, or does not hold what it must.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the storage of this gateway failed ({0}); check its disk")]
    Database(String),
    #[error("{what}: {detail}; choose another --data-dir")]
    Io { what: String, detail: String },
    #[error(
        "the data directory contains a database that was not created by a gateway; choose another --data-dir"
    )]
    NoMarker,
    #[error(
        "the data has format {got}, but this gateway reads format {expected}; use the version that wrote it"
    )]
    Format { expected: u32, got: u32 },
    #[error(
        "the data belongs to cluster {expected}, but the nodes belong to {got}; move the gateway with --cluster-id"
    )]
    ForeignCluster { expected: String, got: String },
    #[error(
        "a row of {what} is damaged ({detail}); move the data directory away, and evict this gateway's id"
    )]
    Damaged { what: &'static str, detail: String },
    #[error("this gateway's copy of the log begins with entry {oldest}; read earlier entries from a node")]
    NotKept { oldest: u64 },
    /// An entry that a node or another gateway showed cannot be decoded.
    #[error("a received log entry is malformed ({0})")]
    Malformed(String),
    /// The log that was shown does not follow from the one that is stored.
    #[error(transparent)]
    Follow(#[from] FollowError),
}

impl StoreError {
    pub(crate) fn damaged(what: &'static str, detail: impl ToString) -> Self {
        Self::Damaged { what, detail: detail.to_string() }
    }
}

impl From<rocksdb::Error> for StoreError {
    fn from(error: rocksdb::Error) -> Self {
        Self::Database(error.to_string())
    }
}

impl From<DecodeError> for StoreError {
    fn from(error: DecodeError) -> Self {
        Self::damaged("the rules", error)
    }
}

impl From<ReadError<StoreError>> for StoreError {
    fn from(error: ReadError<StoreError>) -> Self {
        match error {
            ReadError::View(error) => error,
            ReadError::Missing { what } => Self::damaged("the log", format_args!("{what} is missing")),
        }
    }
}

/// Who the gateway is, and its cluster.
const MARKER: &[u8] = b"\0marker";
/// A site's last contact with the cluster.
const CONTACT: &[u8] = b"\0contact";

/// The group itself: its shard and what was promised.
const GROUP: u8 = b'g';
/// The head of the copied log.
const HEAD: u8 = b'h';
/// The fork state.
const FORK: u8 = b'f';
/// An entry of the log with its bodies, by number.
const ENTRY: u8 = b'e';
/// A record, by number.
const RECORD: u8 = b'r';
/// The commit that ended an epoch.
const COMMIT: u8 = b'c';
/// The number of a recent entry, by id.
const RECENT: u8 = b'n';
/// What the log says about an entry, by id.
const RECORDED: u8 = b'k';
/// A leaf that is a member at the head.
const MEMBER: u8 = b'm';
/// Format 2: an entry of a branch, by id.
const BRANCH: u8 = b'b';
/// An entry that the log does not record yet, by its arrival number.
const QUEUE: u8 = b'q';
/// The arrival number and size of such an entry, by id.
const ARRIVAL: u8 = b'a';
/// The arrival number below which the cluster has answered for every entry.
const SENT: u8 = b's';
/// The leaves of a canonical state, by epoch.
const LEAVES: u8 = b'l';
/// The leaves of a state on a branch, by its id.
const BRANCH_LEAVES: u8 = b'L';
/// The stamps of the leaves at the head. A longer key is that of the [`roster`].
const STAMPS: u8 = b't';
/// The last addition of a client on a branch that has lost, by the client's digest.
const LOST: u8 = b'w';
/// The epoch in which a person was last out of the group, by its digest, and then the same without proposals to leave. Longer keys
/// are those of [`removed`] devices.
const DEPARTED: u8 = b'd';
/// The group was created at this site, and the cluster has not confirmed that.
const PROVISIONAL: u8 = b'p';
/// An entry that was in the queue when the group's cell was restored, by the catalogue's version and its arrival number.
const SALVAGED: u8 = b'Q';

/// Every kind of row that belongs to the copy of a group.
const OF_A_GROUP: [u8; 18] = [
    GROUP,
    HEAD,
    FORK,
    ENTRY,
    RECORD,
    COMMIT,
    RECENT,
    RECORDED,
    MEMBER,
    QUEUE,
    ARRIVAL,
    SENT,
    LEAVES,
    BRANCH_LEAVES,
    STAMPS,
    LOST,
    DEPARTED,
    PROVISIONAL,
];

/// The beginning of every key of a kind in a group.
fn prefix(kind: u8, group: &GroupId) -> Vec<u8> {
    let id = group.as_bytes();
    let mut key = Vec::with_capacity(3 + id.len() + 32);
    key.push(kind);
    // A group id has 1 to 256 bytes.
    key.extend_from_slice(&(id.len() as u16).to_be_bytes());
    key.extend_from_slice(id);
    key
}

/// A row with a number in its key.
fn numbered(kind: u8, group: &GroupId, number: u64) -> Vec<u8> {
    let mut key = prefix(kind, group);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// A row with an id in its key.
fn named(kind: u8, group: &GroupId, id: &[u8; 32]) -> Vec<u8> {
    let mut key = prefix(kind, group);
    key.extend_from_slice(id);
    key
}

fn group_of(key: &[u8]) -> Result<GroupId, StoreError> {
    let damaged = || StoreError::damaged("the groups", "a key is truncated");
    let length = key.get(1..3).and_then(|bytes| bytes.try_into().ok()).map(u16::from_be_bytes);
    let id = key.get(3..3 + usize::from(length.ok_or_else(damaged)?)).ok_or_else(damaged)?;
    GroupId::new(id.to_vec()).map_err(|error| StoreError::damaged("the groups", error))
}

/// What a gateway has said about a group, durably, before it said it to anybody.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// The shard that the group lives in.
    pub shard: u32,
    /// It will never fork below this entry.
    pub position: u64,
    /// Whether the cluster waits for this gateway.
    pub seat: Seat,
}

/// Whether the cluster waits for a gateway in a group, as far as the gateway knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Seat {
    /// It was not asked to, or does not any more.
    #[default]
    Out,
    /// It was asked to, and has agreed: the registration with this number.
    In(u64),
    /// The registration with this number is about to end. The gateway does not fork any more, and registers again only after the cluster
    /// has confirmed the end: so what was sent to end this one can not end the next.
    Leaving(u64),
}

impl Seat {
    /// The registration that there is, or may still be.
    pub fn registration(self) -> Option<u64> {
        match self {
            Seat::Out => None,
            Seat::In(number) | Seat::Leaving(number) => Some(number),
        }
    }
}

impl Promise {
    fn encode(&self) -> Vec<u8> {
        let mut row = self.shard.to_be_bytes().to_vec();
        row.extend_from_slice(&self.position.to_be_bytes());
        let (tag, number) = match self.seat {
            Seat::Out => (0, 0),
            Seat::In(number) => (1, number),
            Seat::Leaving(number) => (2, number),
        };
        row.push(tag);
        row.extend_from_slice(&number.to_be_bytes());
        row
    }

    fn decode(row: &[u8]) -> Result<Self, StoreError> {
        let damaged = |detail| StoreError::damaged("the promises", detail);
        let row: &[u8; 21] = row.try_into().map_err(|_| damaged("it has the wrong length"))?;
        let [a, b, c, d, rest @ ..] = *row;
        let [p0, p1, p2, p3, p4, p5, p6, p7, tag, number @ ..] = rest;
        let number = u64::from_be_bytes(number);
        let seat = match tag {
            0 => Seat::Out,
            1 => Seat::In(number),
            2 => Seat::Leaving(number),
            _ => return Err(damaged("the registration is of an unknown kind")),
        };
        let position = u64::from_be_bytes([p0, p1, p2, p3, p4, p5, p6, p7]);
        Ok(Self { shard: u32::from_be_bytes([a, b, c, d]), position, seat })
    }
}

fn encode_marker(id: GatewayId, cluster: Option<&str>) -> Vec<u8> {
    let mut row = FORMAT.to_be_bytes().to_vec();
    row.extend_from_slice(&id.0);
    row.extend_from_slice(cluster.unwrap_or_default().as_bytes());
    row
}

fn decode_marker(row: &[u8]) -> Result<(u32, GatewayId, Option<String>), StoreError> {
    let cut_off = || StoreError::damaged("the marker", "it is truncated");
    let (format, rest) = row.split_first_chunk::<4>().ok_or_else(cut_off)?;
    let got = u32::from_be_bytes(*format);
    if !(OLDEST_FORMAT..=FORMAT).contains(&got) {
        return Err(StoreError::Format { expected: FORMAT, got });
    }
    let (id, cluster) = rest.split_first_chunk::<16>().ok_or_else(cut_off)?;
    let cluster = std::str::from_utf8(cluster).map_err(|error| StoreError::damaged("the marker", error))?;
    Ok((got, GatewayId(*id), Some(cluster.to_owned()).filter(|cluster| !cluster.is_empty())))
}

#[cfg(test)]
mod tests;

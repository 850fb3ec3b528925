//! What a node keeps on its disk: one log and one sync for all its shards, and one RocksDB for their states.
//!
//! [`Storage::open`] checks whose data it is and that nothing synced is missing; [`Storage::shard`] gives the parts of one
//! shard: its log and its state machine for Raft, and a reader for everybody else.

pub mod cell;
mod database;
mod erase;
pub mod error;
pub mod folder;
pub mod limits;
pub mod log;
pub mod marker;
pub mod metrics;
pub mod options;
pub(crate) mod receipts;
pub mod salvage;
pub mod snapshot;
pub mod space;
pub mod state;
mod synced;
pub mod types;
pub mod wire;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::{Arc, Weak, atomic::AtomicU64},
};

use bytes::Bytes;
use parking_lot::Mutex;

use self::{
    cell::DiskCell,
    database::{Database, Generation, shards_and_generations},
    log::{
        medium::{LogWrite, Medium},
        segments::SegmentMedium,
        sweeper::{Sweep, Sweeper},
        writer::Pipeline,
    },
    receipts::StoredReceipts,
    space::{FileSystem, Room},
    state::shard::ShardState,
    synced::SyncWatermark,
    types::Membership,
};
pub use self::{
    error::StorageError,
    log::store::LogStore,
    marker::{ClusterIdentity, DiskIdentity},
    options::StorageOptions,
    snapshot::{Snapshot, SnapshotHandle, SnapshotMeta, SnapshotReceiver, SnapshotStream, Summary},
    state::{
        Advanced, ApplyObserver, GroupInfo, KnownGateway, NoObserver, OpenCollection, ShardReader, Sleepers,
        StateMachine,
    },
    types::{LogEntry, LogId, StoredMembership, Vote},
};
use crate::types::{NodeId, ShardId};

/// A node's storage. Cheap to clone; the database closes when the last clone and everything that came from it is gone.
#[derive(Clone)]
pub struct Storage(Arc<Inner>);

struct Inner {
    // Fields are dropped in this order: first the threads end, then the database closes.
    sweeper: Arc<Sweeper>,
    pipeline: Pipeline,
    shards: Mutex<BTreeMap<ShardId, Arc<ShardState>>>,
    /// Alive while Raft holds the shard's log or state machine.
    writers: Mutex<BTreeMap<ShardId, Weak<Arc<Inner>>>>,
    /// Shards that this disk never stores again.
    erased: Mutex<BTreeSet<ShardId>>,
    marker: Mutex<DiskIdentity>,
    cell: Mutex<DiskCell>,
    /// For [`Storage::sync_committed`]: the commit index of each shard that it has synced.
    synced_commits: Mutex<BTreeMap<ShardId, LogId>>,
    synced_blocks: Arc<AtomicU64>,
    room: Room,
    medium: Arc<dyn Medium>,
    database: Arc<Database>,
    directory: std::path::PathBuf,
    head_cache_groups: usize,
    observer: Arc<dyn ApplyObserver>,
}

/// One shard's storage.
pub struct Shard {
    /// The shard's log, for Raft.
    pub log: LogStore,
    /// The shard's state machine, for Raft.
    pub state_machine: StateMachine,
    /// Reads of what is applied, for everybody.
    pub reader: ShardReader,
}

impl Storage {
    /// Opens a node's data directory, or begins an empty one.
    ///
    /// Fails with [`StorageError::ForeignNode`] if it belongs to another node, and with [`StorageError::Corrupt`] if synced
    /// data is missing or damaged. Blocks for as long as the newest file of the log takes to read.
    pub fn open(path: &Path, options: StorageOptions) -> Result<Storage, StorageError> {
        fs::create_dir_all(path).map_err(|error| StorageError::file("creating", path, &error))?;
        let marker = claim(path, &options)?;
        // First the database, whose lock keeps other processes out.
        let database =
            Arc::new(Database::open(path, SyncWatermark::exists(path), options.block_cache_bytes)?);
        let medium = SegmentMedium::open(path, marker.disk_id, options.segment_bytes)?;
        let synced_blocks = medium.synced_blocks();
        let medium = (options.wrap_medium)(Arc::new(medium));
        let pipeline = Pipeline::start(medium.clone(), options.log_cache_bytes, options.on_fatal)?;
        let sweeper = Arc::new(Sweeper::start(pipeline.queue().clone(), medium.clone())?);
        let disk = options.free_space.unwrap_or_else(|| Arc::new(FileSystem(path.to_owned())));
        let storage = Storage(Arc::new(Inner {
            sweeper,
            pipeline,
            shards: Mutex::default(),
            writers: Mutex::default(),
            erased: Mutex::new(erase::marked(&*medium)?),
            marker: Mutex::new(marker),
            cell: Mutex::new(DiskCell::read(path)?),
            synced_commits: Mutex::default(),
            synced_blocks,
            room: Room::new(disk, options.disk_reserve_bytes),
            medium,
            database,
            directory: path.to_owned(),
            head_cache_groups: options.head_cache_groups,
            observer: options.observer,
        }));
        storage.0.drop_leftovers()?;
        Ok(storage)
    }

    /// Whose data this is.
    pub fn marker(&self) -> DiskIdentity {
        self.0.marker.lock().clone()
    }

    /// Remembers, synced, which cluster the node belongs to. Once: the same again changes nothing, another cluster fails.
    pub fn set_cluster(&self, cluster_id: &str, data_shards: u32) -> Result<(), StorageError> {
        let mut marker = self.0.marker.lock();
        let asked = ClusterIdentity { cluster_id: cluster_id.to_owned(), data_shards };
        match &marker.cluster {
            Some(found) if *found == asked => Ok(()),
            Some(found) => Err(StorageError::ForeignCluster {
                found: found.cluster_id.clone(),
                found_shards: found.data_shards,
                asked: asked.cluster_id,
                asked_shards: data_shards,
            }),
            None => {
                let new = DiskIdentity { cluster: Some(asked), ..marker.clone() };
                new.write(&self.0.directory)?;
                *marker = new;
                Ok(())
            }
        }
    }

    /// The cell that this disk belongs to, if it belongs to a cluster.
    pub fn cell(&self) -> DiskCell {
        self.0.cell.lock().clone()
    }

    /// Stores the disk's cell. Durable when it returns.
    pub(crate) fn set_cell(&self, new: DiskCell) -> Result<(), StorageError> {
        let mut cell = self.0.cell.lock();
        if *cell != new {
            new.write(&self.0.directory)?;
            *cell = new;
        }
        Ok(())
    }

    /// The number of blocks that the log has synced since the disk was created. It grows with every vote and append of any shard.
    pub(crate) fn synced_blocks(&self) -> Arc<AtomicU64> {
        self.0.synced_blocks.clone()
    }

    pub(crate) fn receipts(&self) -> Result<StoredReceipts, StorageError> {
        StoredReceipts::read(&self.0.directory, self.marker().disk_id)
    }

    /// Durable when it returns. Calls must not overlap.
    pub(crate) fn set_receipts(&self, receipts: &StoredReceipts) -> Result<(), StorageError> {
        receipts.write(&self.0.directory, self.marker().disk_id)
    }

    /// Makes a shard's commit index durable, so that a restart applies at least what is applied now without hearing from a leader.
    pub(crate) async fn sync_committed(&self, shard: ShardId) -> Result<(), StorageError> {
        let committed = self.0.state(shard)?.log.committed();
        let unsynced = committed.filter(|now| self.0.synced_commits.lock().get(&shard) < Some(now));
        if let Some(committed) = unsynced {
            self.0.pipeline.queue().durable(shard, LogWrite::Committed(committed)).await?;
            self.0.synced_commits.lock().insert(shard, committed);
        }
        Ok(())
    }

    /// Shards that this node holds data of.
    pub fn shards(&self) -> Vec<ShardId> {
        shards_and_generations(&self.0.database.family_names()).into_keys().collect()
    }

    /// One shard's parts. Begins an empty one if this node holds none. The log and the state machine are for one Raft at a
    /// time; readers are for everybody.
    pub fn shard(&self, shard: ShardId) -> Result<Shard, StorageError> {
        if shard >= limits::MAX_SHARDS {
            let message = format!("shard must be below {}, got {shard}", limits::MAX_SHARDS);
            return Err(StorageError::Invalid(message));
        }
        let state = self.0.state(shard)?;
        let keep = Arc::new(self.0.clone());
        self.0.writers.lock().insert(shard, Arc::downgrade(&keep));
        let log = LogStore {
            log: state.log.clone(),
            queue: state.queue.clone(),
            sweep: self.0.sweeper.clone(),
            _keep: keep.clone(),
        };
        let state_machine = StateMachine { state: state.clone(), keep };
        Ok(Shard { log, state_machine, reader: ShardReader { state, _keep: self.0.clone() } })
    }

    /// A shard as it is applied now, as the bytes of a snapshot.
    pub fn snapshot(&self, shard: ShardId) -> Result<SnapshotStream, StorageError> {
        Ok(SnapshotHandle::of_state(self.0.state(shard)?, self.0.clone()).chunks())
    }

    /// Fills a shard that nobody uses yet with a snapshot's bytes, as the state of `members`. Raft elects a leader of them in a term
    /// after those that the snapshot knows, and the log continues after `min_index` at the earliest. Durable when it returns.
    pub async fn restore(
        &self,
        shard: ShardId,
        chunks: impl IntoIterator<Item = Result<Bytes, StorageError>>,
        members: Membership,
        min_index: u64,
    ) -> Result<Option<LogId>, StorageError> {
        let mut receiver = self.receive_snapshot(shard)?;
        for chunk in chunks {
            receiver.write(chunk?)?;
        }
        let (meta, snapshot) = receiver.finish_as(Some(members), min_index)?;
        snapshot.install(&meta, &self.0.state(shard)?).await?;
        if let Some(last) = meta.last_log_id {
            let vote = Vote::new(last.committed_leader_id().term, self.marker().node_id);
            self.0.pipeline.queue().vote(&self.shard(shard)?.log.log, vote).await?;
        }
        Ok(meta.last_log_id)
    }

    /// Begins to receive a snapshot for a shard.
    pub fn receive_snapshot(&self, shard: ShardId) -> Result<SnapshotReceiver, StorageError> {
        SnapshotReceiver::new(self.0.state(shard)?, self.0.clone())
    }

    /// Writes may begin: nothing has failed, and there is room on the disk. Ask before taking a submission or a
    /// snapshot; what has begun is always finished.
    pub fn writable(&self) -> Result<(), StorageError> {
        match self.failure() {
            Some(error) => Err(StorageError::Stopped(Box::new(error))),
            None => self.0.room.check(),
        }
    }

    /// Bytes free on the disk, as measured a moment ago.
    pub fn free_bytes(&self) -> Result<u64, StorageError> {
        self.0.room.free()
    }

    /// Bytes that can be written before the disk counts as full.
    pub(crate) fn room_bytes(&self) -> Result<u64, StorageError> {
        self.0.room.above_reserve()
    }

    /// The failure that stopped all writing, if there was one.
    pub fn failure(&self) -> Option<StorageError> {
        self.0.pipeline.queue().failure()
    }

    /// Tells the metrics how much room each shard takes.
    pub(crate) fn record_sizes(&self) {
        for (shard, bytes) in self.shard_bytes() {
            ::metrics::gauge!(metrics::SHARD_BYTES, "shard" => shard.to_string()).set(bytes as f64);
        }
    }

    /// About how many bytes each shard takes on the disk: its log and its state.
    pub(crate) fn shard_bytes(&self) -> BTreeMap<ShardId, u64> {
        let mut bytes = self.0.medium.bytes();
        for name in self.0.database.family_names() {
            if let Some(shard) = shards_and_generations(std::slice::from_ref(&name)).into_keys().next() {
                *bytes.entry(shard).or_default() += self.0.database.bytes(&name);
            }
        }
        bytes
    }

    /// Lets the sweeper look whether a shard has let go of log entries that are purged already.
    pub fn sweep(&self, shard: ShardId) -> Result<(), StorageError> {
        if let (Some(purged), _) = self.0.state(shard)?.log.bounds() {
            self.0.sweeper.purged(shard, purged);
        }
        Ok(())
    }

    /// How many erasures of a shard have left this disk.
    pub(crate) fn scrubbed(&self, shard: ShardId) -> u64 {
        fs::read_to_string(self.0.scrubbed_file(shard)).ok().and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    /// Rewrites the files that hold what a shard has deleted by its first `count` erasures, which are in its log up to `index`. False if that
    /// has to wait: for the purge, for a snapshot that is read, or for room.
    pub(crate) fn scrub(&self, shard: ShardId, count: u64, index: u64) -> Result<bool, StorageError> {
        let state = self.0.state(shard)?;
        if state.log.bounds().0.is_none_or(|purged| purged.index < index) {
            return Ok(false);
        }
        let sweep = || self.sweep(shard).map(|()| self.wait_swept());
        sweep()?;
        self.0.medium.erase_forgotten(shard)?;
        sweep()?;
        state.flush()?;
        if self.0.medium.is_erasing() || !self.0.database.compact(&state.current().state_family)? {
            return Ok(false);
        }
        // Not synced: without it the work is done again.
        let file = self.0.scrubbed_file(shard);
        fs::write(&file, count.to_string())
            .map(|()| true)
            .map_err(|error| StorageError::file("writing", &file, &error))
    }

    /// Indexes of the log rows that are kept for a shard, be they part of its log or referred to by its state. Reads them all: for tests
    /// and diagnosis.
    pub fn kept_rows(&self, shard: ShardId) -> Result<Vec<u64>, StorageError> {
        self.0.medium.kept(shard)
    }

    /// The newest vote that this node has stored for a shard. For tests and diagnosis.
    pub fn vote(&self, shard: ShardId) -> Result<Option<Vote>, StorageError> {
        Ok(self.0.state(shard)?.log.vote())
    }

    /// Completes when nobody uses the data any more, and another process (or this one) can open it.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.database.closed()
    }

    /// Waits until all that was purged is removed. For tests and for an orderly stop.
    pub fn wait_swept(&self) {
        self.0.sweeper.wait_idle();
    }
}

impl Inner {
    fn scrubbed_file(&self, shard: ShardId) -> std::path::PathBuf {
        self.directory.join(format!("scrubbed.{shard}"))
    }

    fn state(&self, shard: ShardId) -> Result<Arc<ShardState>, StorageError> {
        let mut shards = self.shards.lock();
        if let Some(state) = shards.get(&shard) {
            return Ok(state.clone());
        }
        if self.erased.lock().contains(&shard) {
            return Err(StorageError::Invalid(format!("shard {shard} has left this disk: use another node")));
        }
        let generation = self.generation(shard)?;
        // Later generations come with a snapshot, complete: the lack of one is damage.
        if generation == Generation::default() {
            self.database.create(&generation.state_family(shard))?;
            self.database.create(&generation.base_family(shard))?;
        }
        let queue = self.pipeline.queue();
        let state = Arc::new(ShardState::open(
            self.database.clone(),
            queue.open_log(shard, &self.medium)?,
            queue.clone(),
            self.observer.clone(),
            generation,
            self.head_cache_groups,
        )?);
        self.sweeper.register(shard, state.clone());
        if let Some(applied) = state.last_applied()
            && state.log.begins_behind_a_gap(applied)
        {
            // A snapshot took the place of what is missing, and the process ended before the purge that follows was noted.
            state.log.purge(applied);
            self.sweeper.purged(shard, applied);
        }
        metrics::begin(shard);
        shards.insert(shard, state.clone());
        Ok(state)
    }

    /// The generation of a shard's state that is in force.
    fn generation(&self, shard: ShardId) -> Result<Generation, StorageError> {
        Ok(Generation(self.medium.open_log(shard)?.generation))
    }

    /// Drops what snapshots left behind that were not installed, and generations that were replaced.
    fn drop_leftovers(&self) -> Result<(), StorageError> {
        for (shard, generations) in shards_and_generations(&self.database.family_names()) {
            let in_force = self.generation(shard)?;
            for other in generations.into_iter().filter(|generation| *generation != in_force) {
                self.database.drop_family(&other.state_family(shard))?;
                self.database.drop_family(&other.base_family(shard))?;
            }
        }
        Ok(())
    }
}

/// The node that the data in `path` belongs to; None for an empty directory.
pub(crate) fn stored_node_id(path: &Path) -> Result<Option<NodeId>, StorageError> {
    Ok(DiskIdentity::read(path)?.map(|marker| marker.node_id))
}

/// Reads the marker and checks whose data it is, or writes one into an empty directory.
fn claim(path: &Path, options: &StorageOptions) -> Result<DiskIdentity, StorageError> {
    match DiskIdentity::read(path)? {
        Some(marker) if marker.node_id == options.node_id => Ok(marker),
        Some(marker) => Err(StorageError::ForeignNode {
            path: path.display().to_string(),
            found: marker.node_id,
            configured: options.node_id,
        }),
        None if path.join("db").exists() || path.join("log").exists() => Err(StorageError::Corrupt {
            what: path.join("marker").display().to_string(),
            detail: "it is missing although a database or a log exists".into(),
        }),
        None => {
            let marker =
                DiskIdentity { node_id: options.node_id, disk_id: options.new_disk_id, cluster: None };
            marker.write(path)?;
            Ok(marker)
        }
    }
}

//! Every bound of the storage, with its unit.

use std::{ops::RangeInclusive, time::Duration};

/// Entries kept in memory for replication and apply, over all shards, in bytes.
pub(crate) const LOG_CACHE_BYTES: usize = 16 * 1024 * 1024;

/// Entries of a shard that stay in memory behind the batch that was applied last, for subscribers. Older ones are read from the log's files.
/// Few, so that new entries get memory that is still in the processor's caches.
pub(crate) const APPLIED_ENTRIES_CACHED: u64 = 256;

/// Changed rows of a shard that are gathered before the database gets them, in bytes.
pub(crate) const UNWRITTEN_BYTES: usize = 384 * 1024;

/// Blocks of the database kept in memory, with the filters and indexes of its files, over all shards, in bytes. Those of a million groups
/// fill three quarters of it; where filters do not fit, groups are created a third slower and a node takes several times as long to start
/// (docs/internals/performance.md).
pub(crate) const BLOCK_CACHE_BYTES: usize = 64 * 1024 * 1024;

/// The smallest and the largest block cache that can be set, in MiB.
pub(crate) const BLOCK_CACHE_MIB: RangeInclusive<u64> = 8..=65_536;

/// What an entry counts for in the cache and in the write queue beside its command, in bytes.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 160;

/// Entries that wait for the disk, over all shards, in bytes. An append waits while there are more.
pub(crate) const WRITE_QUEUE_BYTES: usize = 64 * 1024 * 1024;

/// Entries of one write to the log, in bytes. What is left in the queue goes with the next.
pub(crate) const WRITE_BATCH_BYTES: usize = 8 * 1024 * 1024;

/// One segment file of the log, in bytes. A block that would make it longer begins the next, unless it is the first.
pub(crate) const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// Records that are framed together in a segment, in bytes, before the next block is begun.
pub(crate) const BLOCK_BYTES: usize = 16 * 1024 * 1024;

/// Zeros that are written behind a block at the end of a segment, in bytes, so that the blocks that follow are written over them.
pub(crate) const PREPARED_BYTES: usize = 256 * 1024;

/// Blocks up to this size prepare space behind them, in bytes.
pub(crate) const PREPARE_BLOCK_BYTES: usize = 8 * 1024;

/// One record of the log, in bytes.
pub const RECORD_BYTES: usize = 64 * 1024 * 1024;

/// Commands from this size on are written to the log from where they are, in bytes. Smaller ones are copied together.
pub(crate) const WRITE_IN_PLACE_BYTES: usize = 8 * 1024;

/// Closed segments that are held open for reading.
pub(crate) const OPEN_SEGMENTS: usize = 64;

/// Rows whose places are looked up at once when the log is read.
pub(crate) const READ_SLOTS: u64 = 1024;

/// Rows of the log that are read at once, in bytes (one row may be larger), and the gap that is read along with them.
pub(crate) const READ_PIECE_BYTES: usize = 1024 * 1024;
/// See [`READ_PIECE_BYTES`].
pub(crate) const READ_GAP_BYTES: u64 = 4 * 1024;

/// A segment of which less than this part is live is rewritten, in percent of its bytes.
pub(crate) const LIVE_PERCENT: u64 = 50;

/// A segment is not rewritten for less than this, in bytes.
pub(crate) const RECLAIM_GAIN_BYTES: u64 = 1024;

/// The active segment is closed early to reclaim what is dead in it, if it has this many bytes.
pub(crate) const RECLAIM_ACTIVE_BYTES: u64 = 4 * 1024 * 1024;

/// A file is rewritten only if so much stays free beside the copy, in bytes.
pub(crate) const REWRITE_MARGIN_BYTES: u64 = 16 * 1024 * 1024;

/// After erasing deleted entries took longer than this, the shard's next round waits ...
pub(crate) const ERASE_LONG_ROUND: Duration = Duration::from_secs(1);

/// ... so many times as long. Where deletions are spread over many files, that bounds the share of the disk's time.
pub(crate) const ERASE_PAUSE_FACTOR: u32 = 4;

/// One block of a segment that is rewritten, in bytes.
pub(crate) const REWRITE_BLOCK_BYTES: usize = 1024 * 1024;

/// So many dropped rows between two that are kept are remembered as holes; more divide the run of rows.
pub(crate) const HOLES_IN_A_ROW: u64 = 1024;

/// Entries that one replication request carries at most, in bytes (one entry may be larger). A connection that breaks loses the request
/// that it has carried in part, so this takes only seconds on a slow link.
pub(crate) const REPLICATION_READ_BYTES: usize = 256 * 1024;

/// Entries that are read from the log at once for applying.
pub(crate) const APPLY_READ_ENTRIES: u64 = 512;

/// Entries whose effects are written to the state machine in one batch.
pub(crate) const APPLY_BATCH_ENTRIES: usize = 512;

/// Commands whose effects are written to the state machine in one batch, in bytes.
pub(crate) const APPLY_BATCH_BYTES: usize = 8 * 1024 * 1024;

/// Reports of branches that are kept decoded while entries are put together or a collection is closed. Each is at most 4 MiB.
pub(crate) const REPORTS_AT_HAND: usize = 8;

/// A gateway's last sign of life is written again when it is older than this.
pub(crate) const SEEN_RESOLUTION: Duration = Duration::from_secs(60);

/// Leaders note which gateways are there at least once an hour. A longer time without is one without a quorum, and counts for nobody.
pub(crate) const NOTES_APART: Duration = Duration::from_secs(2 * 3600);

/// Gateways in one [`NoteGateways`](concordat_proto::ordering::v1::NoteGateways).
pub(crate) const NOTED_GATEWAYS: usize = 1024;

/// Group heads kept in memory, per shard, in groups.
pub(crate) const HEAD_CACHE_GROUPS: usize = 16 * 1024;

/// Welcomes that wait for one client in one shard. The oldest is dropped (and counted) when there are more.
pub(crate) const INBOX_WELCOMES_PER_CLIENT: u64 = 1024;

/// One-time KeyPackages that one client may store.
pub(crate) const KEY_PACKAGES_PER_CLIENT: u64 = 1000;

/// KeyPackages of last resort that one client may store: one for each cipher suite. A newer one takes the place of the oldest.
pub(crate) const LAST_RESORTS_PER_CLIENT: usize = 16;

pub const CLAIM_CLIENTS: usize = 100;

/// Cipher suites that a claim may name.
pub(crate) const CLAIM_CIPHER_SUITES: usize = 32;

pub(crate) const KEY_PACKAGES_PER_UPLOAD: usize = 100;
/// Changes of one account that a site reports at once. Part of the replicated rules.
pub(crate) const OFFLINE_CHANGES_PER_REPORT: usize = 1024;

/// One KeyPackage, in bytes.
pub(crate) const KEY_PACKAGE_BYTES: usize = 64 * 1024;

/// Claims of one client's KeyPackages that are remembered, so that the same claim gets the same KeyPackage again and a
/// KeyPackage that was claimed is not stored again. Counted in claims; older ones are forgotten.
pub(crate) const CLAIMS_REMEMBERED_PER_CLIENT: u64 = 2048;

/// Longest claim id, in bytes. The shortest is 1; clients draw 16.
pub const CLAIM_ID_BYTES: usize = 64;

/// Places where one client can be woken. The one that was registered longest ago gives way.
pub(crate) const WAKEUPS_PER_CLIENT: usize = 8;

/// The maximum number of groups with a pending or sent notification, for one client.
pub(crate) const WAKEUP_TOPICS: usize = 32;

/// One such place's URL, in bytes.
pub(crate) const WAKEUP_ENDPOINT_BYTES: usize = 2048;

/// A place is forgotten after so long, unless it is registered again, in milliseconds.
pub(crate) const WAKEUP_AGE_MS: u64 = 90 * 24 * 3600 * 1000;

/// Clients whose wake-ups are taken by one command, and as many whom others have to wake.
pub(crate) const WAKEUPS_TAKEN: usize = 256;

/// Clients that one command notes as woken, or as come.
pub(crate) const WAKEUPS_NOTED: usize = 1024;

/// How long whoever takes a wake-up may take over it the first time, in milliseconds. It doubles each time that nobody has done it.
pub(crate) const WAKEUP_TIMEOUT_MS: u64 = 30_000;

/// A wake-up is given up when it was taken so often and never done: with the doubled times after about an hour.
pub(crate) const WAKEUP_TRIES: u32 = 7;

/// News wakes a client that was woken and has not come again after so long, in milliseconds: push services lose messages. It doubles each time.
pub(crate) const WAKEUP_AGAIN_MS: u64 = 600_000;

/// How often it doubles.
pub(crate) const WAKEUP_AGAIN_DOUBLINGS: u32 = 7;

/// Bytes kept free on the disk. Below it, submissions are refused, while elections, reads and deletions go on.
pub(crate) const DISK_RESERVE_BYTES: u64 = 512 * 1024 * 1024;

/// How long a measurement of free space is believed, in milliseconds.
pub(crate) const FREE_SPACE_CHECK_MS: u64 = 200;

/// How far the file that remembers what was synced may lag behind on the disk itself, in milliseconds.
pub(crate) const SYNCED_MARK_INTERVAL_MS: u64 = 1000;

/// One chunk of a snapshot that is read at once, in bytes (one row may be larger).
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;

/// One part of a chunk on the wire, in bytes. Receivers take a part that does not arrive in time for silence, so it must be small.
pub(crate) const SNAPSHOT_PART_BYTES: usize = 64 * 1024;

/// Chunks of a snapshot that are read ahead of the network.
pub(crate) const SNAPSHOT_CHUNKS_AHEAD: usize = 4;

/// One row of a snapshot, in bytes.
pub(crate) const SNAPSHOT_ROW_BYTES: usize = 16 * 1024 * 1024;

/// Rows of a received snapshot that are written at once, in bytes.
pub(crate) const SNAPSHOT_WRITE_BYTES: usize = 4 * 1024 * 1024;

/// Rows that are deleted at once after a purge.
pub(crate) const SWEEP_ROWS: usize = 4096;

/// Shards of one node, the directory included.
pub(crate) const MAX_SHARDS: u32 = 65;

/// Entries in one page of a group's log.
pub(crate) const PAGE_ENTRIES: usize = 1000;

/// How long opening waits for another process to let go of the database.
pub(crate) const LOCK_WAIT: Duration = Duration::from_secs(5);

/// Pause between two looks at a database that another process holds.
pub(crate) const LOCK_RETRY: Duration = Duration::from_millis(50);

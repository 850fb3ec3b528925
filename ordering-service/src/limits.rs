//! The bounds of this crate. Every queue, message and loop has its bound here.

use std::time::Duration;

// What clients may send.

/// Accepted groups of one resident, in each shard, whose members are copied to its site.
pub(crate) const SITE_GROUPS_PER_RESIDENT: usize = 2000;
/// Unanswered invitations of all residents whose groups are considered for the copy.
pub(crate) const SITE_INVITATIONS: usize = 100_000;
/// People of one group who are considered for the copy.
pub(crate) const SITE_PEOPLE_PER_GROUP: usize = 100_000;
/// Waiting Welcomes of one device that are looked at for its site, the largest one that is copied, and the bytes of all that are.
pub(crate) const SITE_WELCOMES_PER_DEVICE: usize = 32;
pub(crate) const SITE_WELCOME_BYTES: usize = 256 * 1024;
pub(crate) const SITE_WELCOMES_BYTES: usize = 16 * 1024 * 1024;
/// The part of those bytes that one inviter can use who has no accepted group in common with a resident.
pub(crate) const SITE_WELCOMES_BYTES_PER_STRANGER: usize = SITE_WELCOMES_BYTES / 4;
/// A response with entries for a site is sent once it is this large.
pub(crate) const SITE_PAGE_BYTES: usize = 16 * 1024;
/// The least pause between two looks for changes of a site's copy, and the pause as a multiple of the time that the last look took.
pub(crate) const SITE_SCAN_PAUSE: Duration = Duration::from_millis(500);
pub(crate) const SITE_SCAN_PAUSE_FACTOR: u32 = 50;
/// People whose devices are read by one call.
pub(crate) const ACCOUNTS_AT_ONCE: usize = 100;
/// Restrictions in one answer: at most 1.6 MB.
pub(crate) const RESTRICTIONS_AT_ONCE: usize = 1000;
/// How long a read of restrictions waits for one. Well below a gateway's timeout.
pub(crate) const RESTRICTIONS_WAIT: Duration = Duration::from_secs(1);
/// Between two looks of a leader at the queue of departures, if nothing wakes it.
pub(crate) const DEPARTURES_INTERVAL: Duration = Duration::from_secs(1);
/// A node looks whether erased bytes have to leave its disk once in so many checks of retention.
pub(crate) const SCRUB_CHECKS: u32 = 60;
/// After rewriting files for that, it pauses so many times as long.
pub(crate) const SCRUB_PAUSE_FACTOR: u32 = 9;
/// Signals that wait for one stream. More are dropped.
pub(crate) const SIGNALS_QUEUED: usize = 1024;

/// Submissions in one request of a submit stream.
pub(crate) const SUBMISSIONS_PER_REQUEST: usize = 1024;
/// Bytes of one encoded command.
pub(crate) const COMMAND_BYTES: usize = 4 << 20;
/// Bytes of one request of the API, whole batches included.
pub(crate) const API_REQUEST_BYTES: usize = 16 << 20;
/// Submissions of one stream that are not answered yet.
pub(crate) const STREAM_SUBMISSIONS: usize = 8_192;
/// Command bytes of one stream that are not answered yet.
pub(crate) const STREAM_BYTES: usize = 64 << 20;
/// Submissions of all streams of a node that are not answered yet.
pub(crate) const NODE_SUBMISSIONS: usize = 65_536;
/// Command bytes of all streams of a node that are not answered yet.
pub(crate) const NODE_BYTES: usize = 256 << 20;
/// Commits for one epoch of one group that wait on this leader for the first of them to be decided.
pub(crate) const WAITING_COMMITS_PER_GROUP: usize = 1_024;
/// From this size on, a message that is submitted again while it is under way, or once its outcome is settled, is not proposed again, ...
pub(crate) const REPEAT_SHARED_BYTES: usize = 16 << 10;
/// ... up to so many times.
pub(crate) const REPEATS_PER_MESSAGE: usize = 1_024;
/// Outcomes in one response of a submit stream.
pub(crate) const OUTCOMES_PER_RESPONSE: usize = 1_024;
/// Bytes of one response of a submit stream are kept near this: a superseded commit is answered with the winner.
pub(crate) const RESPONSE_BYTES: usize = 4 << 20;
/// So many proposals of a shard go to Raft as they come; when more are under way they go in rounds.
pub(crate) const PROPOSED_SINGLY: usize = 24;
/// A round of proposals waits so long for the one before it to be decided, for each proposal that is under way, ...
pub(crate) const ROUND_WAIT_EACH: Duration = Duration::from_micros(200);
/// ... but at least so long, ...
pub(crate) const ROUND_WAIT_MIN: Duration = Duration::from_millis(2);
/// ... and at most so long.
pub(crate) const ROUND_WAIT_MAX: Duration = Duration::from_millis(20);
/// When a large round is decided, the next waits for those who were just answered as long as that one took, but at most so long.
pub(crate) const ROUND_GATHER_MAX: Duration = Duration::from_millis(10);
/// How often the age of the submissions that are under way is looked at.
pub(crate) const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
/// What an overloaded node asks clients to wait.
pub(crate) const OVERLOADED_RETRY: Duration = Duration::from_millis(50);
/// What a client is asked to wait while no leader is known.
pub(crate) const NO_LEADER_RETRY: Duration = Duration::from_millis(100);

// What readers may ask for.

/// Groups and inboxes that one stream follows.
pub(crate) const FOLLOWED_PER_STREAM: usize = 100_000;
/// Groups and inboxes that all streams of a node follow.
pub(crate) const FOLLOWED_PER_NODE: usize = 1_000_000;
/// Subscription streams of a node.
pub(crate) const SUBSCRIBE_STREAMS: usize = 10_000;
/// Responses of a subscription stream that wait for the network.
pub(crate) const SUBSCRIBE_QUEUE: usize = 16;
/// Entries of one response of a subscription stream.
pub(crate) const SUBSCRIBE_ENTRIES: usize = 256;
/// Bytes of one response with entries are kept near this (a single larger entry is sent alone).
pub(crate) const ENTRIES_BYTES: usize = 1 << 20;
/// Entries of one page when the reader names no number.
pub(crate) const READ_ENTRIES_DEFAULT: usize = 100;
/// Entries of one page at most.
pub(crate) const READ_ENTRIES: usize = 1_000;
/// Ids of branch entries in one request.
pub(crate) const BRANCH_ENTRIES: usize = 1_024;
/// Welcomes of one page, also when the reader names no number.
pub(crate) const READ_WELCOMES: usize = 100;
/// Groups of a client in one page, also when the reader names no number.
pub(crate) const LISTED_GROUPS: usize = 1_000;
/// Clients of which a gateway asks at once whether they have to be woken.
pub(crate) const SLEEPERS: usize = 1_024;
/// Clients named in an answer whom somebody should have woken.
pub(crate) const OVERDUE_WAKEUPS: usize = 256;
/// How long another node may take to say who listens through it.
pub(crate) const LISTENERS_WAIT: Duration = Duration::from_secs(1);
/// Welcomes that are read from the disk at once.
pub(crate) const WELCOMES_AT_ONCE: usize = 8;
/// Between two states of a quorum watch at most.
pub(crate) const QUORUM_WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node looks at the quorum of its shards while one of them is in doubt.
pub(crate) const QUORUM_SAMPLE_INTERVAL: Duration = Duration::from_millis(25);
/// A node that has lacked a committed entry for this long reports no quorum for the shard, so that gateways read elsewhere.
pub(crate) const COPY_STALE_AFTER: Duration = Duration::from_secs(2);
/// Committed indexes that a node remembers per shard to measure how far its copy is behind.
pub(crate) const COPY_LAG_MARKS: usize = 256;

pub(crate) const GROUP_ID_BYTES: usize = 256;
pub(crate) const CLIENT_ID_BYTES: usize = 128;

// Branches.

/// A collection of reports is ended after so long, by default.
pub(crate) const COLLECT_FOR: Duration = Duration::from_secs(10);
/// Gateways that come back together do so within this time.
pub(crate) const COLLECT_AT_LEAST: Duration = Duration::from_secs(1);
/// A gateway that nobody has seen for so long is evicted, by default.
pub(crate) const EVICT_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
/// The longest lease of a site that a node honours, by default, in days.
pub(crate) const MAX_AWAY_DAYS: u32 = 90;
/// A group evicts a site, or an absent gateway, that holds back so many epochs. Released clients keep 1024 states, and a site's branch adds 250.
pub(crate) const EVICT_EPOCHS: u64 = 600;
/// Between two warnings of an eviction that is near.
pub(crate) const EVICTION_WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// Between two pings of an idle site. The site takes 45 seconds of silence for a cut.
pub(crate) const SITE_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);
/// How long the answer may take: the ping can be queued behind a site's whole window, at 32 kbit/s.
pub(crate) const SITE_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(40);
/// The longest interval that a quorum watch may ask for.
pub(crate) const QUORUM_WATCH_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The longest wait that a read of restrictions may ask for.
pub(crate) const RESTRICTIONS_WAIT_MAX: Duration = Duration::from_secs(3600);
/// Bytes of all staged commands. Beyond that, the one that was used longest ago is dropped.
pub(crate) const STAGED_BYTES: usize = 128 << 20;
/// Staged commands.
pub(crate) const STAGED_COMMANDS: usize = 4096;
/// A staged command that is not used for so long is dropped.
pub(crate) const STAGED_FOR: Duration = Duration::from_secs(24 * 3600);
/// Gateways that watch one node.
pub(crate) const GATEWAYS_PER_NODE: usize = 1_024;
/// Gateways of one shard that a leader looks at.
pub(crate) const GATEWAYS_PER_SHARD: usize = 16_384;
/// A gateway whose stream has ended counts as connected for so long.
pub(crate) const GATEWAY_GRACE: Duration = Duration::from_secs(3);
/// A collection that opens within this time after a close does not wait again for the gateways that were connected. It covers two round trips on a satellite link.
pub(crate) const COLLECTION_FOLLOW_UP: Duration = Duration::from_secs(3);
/// How often a leader looks at open collections.
pub(crate) const COLLECTION_INTERVAL: Duration = Duration::from_millis(100);
/// Open collections of one shard that a leader looks at; the others wait until some of these are closed.
pub(crate) const COLLECTIONS_AT_ONCE: usize = 1_024;
/// Closes and evictions of one shard that a leader has under way.
pub(crate) const CLOSES_AT_ONCE: usize = 64;
/// How often a leader looks at registered gateways.
pub(crate) const GATEWAYS_INTERVAL: Duration = Duration::from_secs(1);
/// A leader writes down which gateways are there when that was last done so long ago. Well below
/// [`NOTES_APART`](crate::storage::limits::NOTES_APART).
pub(crate) const NOTE_AFTER: Duration = Duration::from_secs(3600);
/// Groups of a gateway that are read at once.
pub(crate) const GROUPS_PER_PAGE: usize = 256;
/// Groups that owe removals are counted up to this number.
pub(crate) const GROUPS_COUNTED: usize = 10_000;
/// Groups that are looked at for gateways that hold `Stable` back, at most and each time.
pub(crate) const UNSTABLE_GROUPS_COUNTED: usize = 1_024;

// Between nodes.

/// Bytes of one message between nodes.
pub(crate) const PEER_MESSAGE_BYTES: usize = 24 << 20;
/// Append requests of one lane that are not answered yet.
pub(crate) const LANE_REQUESTS: usize = 64;
/// Entry bytes of one lane that are not answered yet (a single larger request is sent alone).
pub(crate) const LANE_BYTES: usize = 16 << 20;
/// A lane that ends with more unanswered bytes resets its stream. Fewer cost less to send than a new stream.
pub(crate) const ABANDONED_BYTES: usize = 64 << 10;
/// Lanes of one replication stream.
pub(crate) const LANES_PER_STREAM: usize = 1_024;
/// Messages of a replication stream that wait for the network, in each direction.
pub(crate) const PEER_QUEUE: usize = 64;
/// How long a new commit index waits to be piggybacked on a follower's next entries.
pub(crate) const COMMIT_NOTICE: Duration = Duration::from_millis(1);
/// The commit index waits only after entries have followed it within [`COMMIT_NOTICE`] this many times in a row.
pub(crate) const COMMIT_NOTICE_STREAK: u32 = 8;
/// The delay of a commit notice after more than [`PROPOSED_SINGLY`] entries at once: the next round is near, and takes longer to put together.
pub(crate) const COMMIT_NOTICE_BUSY: Duration = Duration::from_millis(5);
/// Entries of one append request between nodes.
pub(crate) const REPLICATION_ENTRIES: u64 = 2_048;
/// Entries that one write to the log takes.
pub(crate) const APPEND_ENTRIES: u64 = 4_096;
/// Proposals that a leader takes at once.
pub(crate) const PROPOSAL_BATCH: u64 = 4_096;
/// Log entries that one purge removes at least.
pub(crate) const PURGE_BATCH: u64 = 10_000;
/// Log entries that are kept although a snapshot covers them.
pub(crate) const LOG_ENTRIES_KEPT: u64 = 100_000;
/// Log entries that are kept for nodes that are behind and answer, at most.
pub(crate) const LOG_ENTRIES_HELD: u64 = 10_000_000;
/// How often it is looked whether logs can be shortened.
pub(crate) const PURGE_INTERVAL: Duration = Duration::from_millis(500);
/// A snapshot transfer that makes no progress for this long is given up.
pub(crate) const SNAPSHOT_PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Snapshots that a node receives at a time.
pub(crate) const SNAPSHOTS_RECEIVED: usize = 8;
/// Parts of a snapshot that wait for the network.
pub(crate) const SNAPSHOT_QUEUE: usize = 16;
/// A replica that lacks entries and has got no further for this long has stalled.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(10);
/// The first pause before a peer is tried again; it doubles each time.
pub(crate) const RECONNECT_MIN: Duration = Duration::from_millis(20);
/// The longest pause before a peer is tried again.
pub(crate) const RECONNECT_MAX: Duration = Duration::from_secs(1);
/// One frame of HTTP/2 that a node takes. Each is written by a call of its own, and by default a batch would be cut into pieces of 16 KiB.
pub(crate) const FRAME_BYTES: u32 = 256 << 10;
/// A frame of this size or more is worth being split, so that its message is copied only once.
pub(crate) const PREFIX_FIRST_BYTES: usize = 8 << 10;
/// HTTP/2 pings on connections between nodes.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// A connection between nodes without an answer to an HTTP/2 ping for this long is closed.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);
/// Requests on one connection that were given up before this node looked at them.
pub(crate) const PENDING_RESETS: usize = 1_024;
/// How often a node stores the receipts of its peers' disks, if they have changed.
pub(crate) const RECEIPTS_INTERVAL: Duration = Duration::from_secs(5);
/// How long a restarted node listens for its peers before it leads as the only voter. A peer whose connection attempt has gone unanswered
/// repeats it within two seconds.
pub(crate) const ROLLBACK_GRACE: Duration = Duration::from_millis(2_500);
/// Disks whose receipts a node keeps: those of the members, and of former members.
pub(crate) const RECEIPTS_KEPT: usize = 8 * NODES;
/// Ranges in one request for digests: the log of each shard, cut where that of any node begins or ends.
pub(crate) const DIGEST_RANGES: usize = (DATA_SHARDS as usize + 1) * 2 * NODES;
/// How long a node reads its logs for one such request.
pub(crate) const DIGEST_TIME: Duration = Duration::from_secs(3);
/// The same complaint about a peer is logged once in this time.
pub(crate) const COMPLAINT_INTERVAL: Duration = Duration::from_secs(10);

// Placement of leaders.

/// A stream of pings or heartbeats is replaced after this time. Its connection also carries votes, and only a new call makes the
/// channel replace a connection that the peer has asked to close.
pub(crate) const REPEAT_STREAM_AGE: Duration = Duration::from_secs(30);
/// A round trip that has changed by no more than this, or than a sixteenth, is not reported to peers again.
pub(crate) const ROUND_TRIP_NOISE: Duration = Duration::from_micros(500);
/// Pings of one peer of which the fastest counts as the round trip.
pub(crate) const ROUND_TRIP_SAMPLES: usize = 32;
/// Sites that one node counts submissions of; those of further sites count as if they named none.
pub(crate) const SITES_COUNTED: usize = 64;
/// The shortest time over which submissions are counted before who leads is judged, by default.
pub(crate) const PLACEMENT_WINDOW: Duration = Duration::from_secs(5);
/// A window goes on until so many submissions were counted in it: fewer say little about where they come from.
pub(crate) const PLACEMENT_SUBMISSIONS: u64 = 100;
/// In so many windows in a row the same voter must be better before it gets the leadership.
pub(crate) const PLACEMENT_WINDOWS: u32 = 6;
/// A shard stays where it is for so many windows after its leader changed, for whatever reason.
pub(crate) const PLACEMENT_REST_WINDOWS: u32 = 6;
/// A voter is better if commits would take so much less time there, in percent of what they take now, ...
pub(crate) const PLACEMENT_GAIN_PERCENT: u32 = 20;
/// ... and at least so much.
pub(crate) const PLACEMENT_GAIN: Duration = Duration::from_millis(5);
/// The round trip that is assumed between two sites as long as nothing at all was measured.
pub(crate) const UNMEASURED_ROUND_TRIP: Duration = Duration::from_millis(50);

// Clusters.

/// Data shards of a cluster at most.
pub(crate) const DATA_SHARDS: u32 = 64;
/// Data shards of a cluster when bootstrap names no number.
pub(crate) const DATA_SHARDS_DEFAULT: u32 = 2;
/// Nodes of a cluster, learners included.
pub(crate) const NODES: usize = 32;
/// Nodes that the catalogue lists before it drops those that have left.
pub(crate) const CATALOGUE_MEMBERS: usize = 2 * NODES;
/// Clusters that the catalogue remembers as the ones that this cluster was restored from.
pub(crate) const FORMER_CLUSTERS: usize = 16;
/// Attempts at a change of the catalogue that other changes keep overtaking.
pub(crate) const CATALOGUE_ATTEMPTS: u32 = 8;
/// Milliseconds by which a clock may be wrong.
pub(crate) const CLOCK_ERROR_MS: u64 = 10_000;
/// How often a node syncs its copy of the directory, and updates the metrics of cells.
pub(crate) const CATALOGUE_INTERVAL: Duration = Duration::from_secs(1);
/// A node gets votes in a moving shard only if it is less than this behind the leader.
pub(crate) const MOVE_CATCH_UP: Duration = Duration::from_secs(1);
/// How often a move that waits is looked at again.
pub(crate) const MOVE_RETRY: Duration = Duration::from_millis(250);
/// How long a shard that was added to a ready node may take to elect a leader before the node is no longer ready.
pub(crate) const NEW_SHARD_GRACE: Duration = Duration::from_secs(30);
/// How long a gateway that was refused as too old counts in the metric.
pub(crate) const REFUSED_GATEWAY_COUNTED: Duration = Duration::from_secs(600);
/// Older gateways that a node names in its answer to a ping.
pub(crate) const OLDER_GATEWAYS_NAMED: usize = 8;
pub(crate) use service_kit::limits::NAME_BYTES;
/// A membership change or a transfer of leadership that takes longer is reported as unfinished.
pub(crate) const ADMIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Adding a learner takes as long as copying its data. After this time it is reported as unfinished as soon as the copy stalls.
pub(crate) const LEARNER_TIMEOUT: Duration = Duration::from_secs(600);
/// Between two rounds of asking to be admitted to a cluster.
pub(crate) const ADMIT_RETRY: Duration = Duration::from_secs(1);
/// Entries that a new learner may lack when it counts as caught up, by default.
pub(crate) const LEARNER_LAG_DEFAULT: u64 = 1_000;
/// Entries that the target of a leadership transfer may lack at most.
pub(crate) const TRANSFER_LAG: u64 = 1_000;
/// How long a leader that is to hand over waits for the target to lack no more than that.
pub(crate) const TRANSFER_CATCH_UP: Duration = Duration::from_secs(5);
/// Parts of a backup that wait for the network.
pub(crate) const BACKUP_QUEUE: usize = 16;
/// `admin backup` gives up on a node that sends nothing for so long.
pub(crate) const BACKUP_RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// A node gives up on a receiver that takes nothing for so long. It may be syncing a large file.
pub(crate) const BACKUP_SEND_TIMEOUT: Duration = Duration::from_secs(300);
/// On a file system without locks, an unfinished backup counts as abandoned at this age.
pub(crate) const BACKUP_UNLOCKED_AGE: Duration = Duration::from_secs(12 * 3600);
/// Names that a backup tries, one a second, while other runs take them first.
pub(crate) const BACKUP_NAME_ATTEMPTS: u32 = 10;
/// Bytes of a backup's manifest.
pub(crate) const MANIFEST_BYTES: u64 = 1 << 20;
/// Bytes of a backup that are read from its files at once.
pub(crate) const RESTORE_CHUNK_BYTES: usize = 1 << 20;
/// How long a stopping node tells the readers of one stream where it ends.
pub(crate) const SUBSCRIBE_END: Duration = Duration::from_secs(1);
/// Between two looks at what retention gives up, by default.
pub(crate) const RETENTION_INTERVAL: Duration = Duration::from_secs(60);
/// Looks that are left out where the configuration keeps everything and no group was found that chose otherwise: with the default pause
/// between them, an hour's.
pub(crate) const RETENTION_IDLE_LOOKS: u32 = 59;
/// Checks that pass before the Raft log is purged for deleted entries. A node that was away for less still catches up from the log, and
/// needs no snapshot.
pub(crate) const ERASE_DELAY_CHECKS: usize = 2;
/// Groups that one look reads at once.
pub(crate) const RETENTION_GROUPS: usize = 1_024;
/// Pause before the next groups are read: a million take less than two minutes, and no processor for themselves.
pub(crate) const RETENTION_PAUSE: Duration = Duration::from_millis(100);
/// Groups that are pruned at the same time.
pub(crate) const PRUNES_AT_ONCE: usize = 8;
/// Between two looks at whether the node can go on.
pub(crate) const FAILURE_INTERVAL: Duration = Duration::from_millis(200);
/// Between two looks at readiness and the slower metrics.
pub(crate) const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);
/// Between two looks at how much room each shard takes.
pub(crate) const SIZES_INTERVAL: Duration = Duration::from_secs(15);
/// A leader whose disk is full tries to hand over this often.
pub(crate) const HAND_OVER_INTERVAL: Duration = Duration::from_secs(5);
/// The leader of the directory asks Kubernetes this often how many nodes there are to be.
pub(crate) const SCALE_INTERVAL: Duration = Duration::from_secs(10);
/// A node that is not wanted any more tries to leave its cluster for so long before it stops.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two attempts to leave.
pub(crate) const LEAVE_RETRY: Duration = Duration::from_millis(300);
/// How long a graceful stop may take, leadership transfers included.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

//! The bounds of the gateway, each with its unit.

use std::time::Duration;

// --- Submissions ---

/// After a start, calls wait so long for a node that tells which devices are revoked.
pub(crate) const RESTRICTIONS_AT_START: Duration = Duration::from_secs(1);
/// They wait so much longer at a gateway that knows no revocations yet, because it would have to refuse them.
pub(crate) const FIRST_RESTRICTIONS_WAIT: Duration = Duration::from_secs(4);
/// How long a gateway that reaches the directory again keeps relayed restrictions that its node does not confirm. The node may be catching up.
pub(crate) const RELAYED_RESTRICTIONS_KEPT: Duration = Duration::from_secs(60);
/// The most that a neighbour may send as one list of restrictions.
pub(crate) const RELAYED_RESTRICTIONS_BYTES_MAX: usize = 256 << 20;
/// A gateway that keeps relayed restrictions of so many people asks for no more.
pub(crate) const RELAYED_RESTRICTIONS_MAX: usize = 1 << 20;
/// Signals from nodes that wait to be passed on. The oldest are dropped.
pub(crate) const SIGNALS_QUEUED: usize = 1024;
/// Signals that are passed on at the same time.
pub(crate) const SIGNALS_AT_ONCE: usize = 64;
/// Transient messages that wait for one client.
pub(crate) const SIGNALS_PER_CLIENT: usize = 16;
/// Groups in which one client is yet to be told that a member is gone.
pub(crate) const GONE_PER_CLIENT: usize = 1024;
/// What is remembered about the due leaves of all groups, in bytes.
pub(crate) const DUE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// How long that is remembered although nothing changes.
pub(crate) const DUE_LIFETIME: Duration = Duration::from_secs(60);
/// A question about keys that another gateway passes on, in bytes: 1 KiB for each key with its two client ids.
pub(crate) const KEY_REQUEST_BYTES_MAX: usize = KEYS_CHECKED_AT_ONCE * 1024;
/// Rounds of questions to the directory for one decision. An answer can lead to another question.
pub(crate) const DIRECTORY_ROUNDS_MAX: usize = 5;
/// Attempts to read a roster and a ratchet tree of the same epoch.
pub(crate) const STATE_READ_ATTEMPTS: usize = 8;
/// A longer proposal is not offered to external joiners as a SelfRemove, in bytes.
pub(crate) const SELF_REMOVE_BYTES_MAX: u32 = 2048;
/// Between two looks whether bytes of deleted groups have to leave the disk.
pub(crate) const SCRUB_INTERVAL: Duration = Duration::from_secs(3600);

/// An encoded command, in bytes: the ordering API takes no more.
pub(crate) const COMMAND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// One gRPC message from a client, in bytes: a submission with its Welcome and GroupInfo, or a batch of KeyPackages.
pub(crate) const CLIENT_MESSAGE_BYTES_MAX: usize = 5 * 1024 * 1024;
/// One gRPC message from an ordering node, in bytes: a page of entries.
pub(crate) const CLUSTER_MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// What a node may send ahead on one stream, in bytes. A window is spent once a round trip, so one that begins small and probes holds up
/// large entries where sites are far apart.
pub(crate) const CLUSTER_STREAM_WINDOW: u32 = 8 * 1024 * 1024;
/// What a node may send ahead on all streams of one connection, in bytes.
pub(crate) const CLUSTER_CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;
/// How long one submission is retried before its caller is told that it is unavailable.
pub const SUBMIT_DEADLINE: Duration = Duration::from_secs(10);
/// How long one attempt on one node may take before it counts as lost.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Only an attempt that takes longer than this watches for another leader. Most are answered before.
pub(crate) const ATTEMPT_UNWATCHED: Duration = Duration::from_millis(25);
/// One frame of HTTP/2 that a client or another gateway may send. Each is written by a call of its own, and by default they end after 16 KiB.
pub(crate) const CLIENT_FRAME_BYTES: u32 = 64 * 1024;
/// Unanswered submissions of one SubmitStream; the stream is not read any further while it has that many.
pub const STREAM_IN_FLIGHT_MAX: usize = 256;

// --- The pipelined stream to a node ---

/// Submissions in one batch to a node; the ordering API takes no more.
pub(crate) const BATCH_SUBMISSIONS_MAX: usize = 1024;
/// Bytes in one batch to a node, unless a single submission is larger.
pub(crate) const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Unanswered submissions on the stream to one node.
pub const NODE_IN_FLIGHT_MAX: usize = 8192;
/// Unanswered submissions of one group at one gateway, so that no group takes the places of the others.
pub const GROUP_IN_FLIGHT_MAX: usize = NODE_IN_FLIGHT_MAX / 4;
/// Bytes of unanswered submissions on the stream to one node.
pub(crate) const NODE_IN_FLIGHT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes of unanswered submissions of one group at one gateway.
pub(crate) const GROUP_IN_FLIGHT_BYTES_MAX: usize = NODE_IN_FLIGHT_BYTES_MAX / 4;
/// Nodes that a gateway keeps connections to. Addresses beyond that are not learnt.
pub(crate) const NODES_MAX: usize = 64;
/// The shard that holds the directory of groups and KeyPackages.
pub(crate) const DIRECTORY_SHARD: u32 = 0;
/// Every cluster has this data shard, in the cell `main/1`.
pub(crate) const FIRST_DATA_SHARD: u32 = 1;
/// With regions: how long the directory may be without a quorum before the nearest node's copy answers instead.
pub(crate) const DIRECTORY_COPY_AFTER: Duration = Duration::from_secs(1);
/// How often a gateway that waits for revocations at one node checks whether another has a newer copy of the directory.
pub(crate) const COPY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Between two attempts to open the groups whose backlog waits for a restored cell.
pub(crate) const SALVAGE_PAUSE: Duration = Duration::from_secs(2);
/// How often the metrics of cells are updated, and a site checks that it has a connection to each cell.
pub(crate) const CELL_METRICS_INTERVAL: Duration = Duration::from_secs(1);
/// Shards that a gateway believes in: the directory and 64 data shards.
pub(crate) const SHARDS_MAX: u32 = 65;

/// First pause before a submission is tried again; doubled each time up to [`RETRY_PAUSE_MAX`].
pub(crate) const RETRY_PAUSE_MIN: Duration = Duration::from_millis(4);
/// Longest pause before a submission is tried again.
pub(crate) const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Pause before a broken stream to a node is opened again.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How long a connection attempt to a node may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an idle connection to a node is pinged.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the answer to such a ping may take.
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// So often the way to a node is measured when it becomes known, ...
pub(crate) const DISTANCE_FIRST: u32 = 3;
/// ... with this pause between, ...
pub(crate) const DISTANCE_PAUSE: Duration = Duration::from_millis(20);
/// ... and at this interval afterwards, which also shows whether the node still hears the gateway.
pub(crate) const DISTANCE_INTERVAL: Duration = Duration::from_millis(500);
/// A node whose round trip is shorter by so much is worth following instead of another.
pub(crate) const NEARER_BY: Duration = Duration::from_millis(5);
/// How long one read on one node may take before another node is asked.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the node that is asked for the entries which a log names may lag behind the node that showed the log.
pub(crate) const NAMED_ENTRIES_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before it is asked again.
pub(crate) const NAMED_ENTRIES_PAUSE: Duration = Duration::from_millis(25);
/// How long a read is tried on all nodes.
pub(crate) const READ_DEADLINE: Duration = Duration::from_secs(6);

// --- The quorum ---

/// A node's report of a quorum counts for this long; nodes send one at least every 100 ms.
pub(crate) const QUORUM_REPORT_TTL: Duration = Duration::from_millis(1000);
/// So much of the time in which the gateway itself did not get to run, since a quorum last answered, is not counted as silence.
pub(crate) const DEAFNESS_EXCUSED_MAX: Duration = Duration::from_millis(250);
/// How often the mode of each shard is looked at.
pub(crate) const MODE_TICK: Duration = Duration::from_millis(50);
/// A shard without a quorum for this long is unavailable: submissions fail at once. Until then they wait, because an
/// election usually ends sooner.
pub(crate) const SUSPECT_TIMEOUT: Duration = Duration::from_secs(3);
/// What a client is told to wait before it tries an unavailable group again.
pub(crate) const NO_QUORUM_RETRY_AFTER: Duration = Duration::from_millis(1000);
/// What a client is told to wait before it asks again what became of a submission.
pub(crate) const OUTCOME_UNKNOWN_RETRY_AFTER: Duration = Duration::from_millis(250);
/// What a client is told to wait when a bound of the gateway is reached.
pub(crate) const OVERLOADED_RETRY_AFTER: Duration = Duration::from_millis(500);

// --- Caches ---

/// Groups whose shard is remembered.
pub(crate) const LOCATIONS_MAX: usize = 100_000;
/// Groups whose public state is kept for validation.
pub(crate) const PUBLIC_STATES_MAX: usize = 10_000;
/// Bytes of public states kept for validation, as estimated.
pub(crate) const PUBLIC_STATES_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Entries that validation reads to bring a public state up to date, before it starts over from the newest GroupInfo.
pub(crate) const CATCH_UP_ENTRIES_MAX: u64 = 4096;
/// Entries that validation looks back to find the proposals of the current epoch.
pub(crate) const LOOK_BACK_ENTRIES_MAX: u64 = 8192;
/// Bytes of handshakes that it keeps while it does so.
pub(crate) const LOOK_BACK_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Entries in one page that validation reads.
pub(crate) const CATCH_UP_PAGE: u32 = 256;
/// Lean commits in a row without a checkpoint: so many are replayed at most to rebuild a ratchet tree.
pub(crate) const CHECKPOINT_COMMITS_MAX: usize = 128;
/// The commits between two checkpoints total at least this many bytes. Replaying them costs less than storing a small tree more often.
pub(crate) const CHECKPOINT_BYTES_MIN: usize = 16 * 1024;
/// Entries of a basis that are read concurrently.
pub(crate) const BASIS_READS_AT_ONCE: usize = 16;
/// What a commit takes for each member where the parent nodes are blank, in bytes. A group grows only while that fits beside its tree.
pub(crate) const PATH_BYTES_PER_MEMBER: usize = 128;
/// Inputs of at least this many bytes are validated on a thread of their own.
pub(crate) const BLOCKING_VALIDATION_BYTES: usize = 32 * 1024;

/// How long an accepted commit waits to be merged into the public state, before that is left to the log.
pub(crate) const MERGE_TIMEOUT: Duration = Duration::from_millis(20);

// --- Fan-out ---

/// Bytes of recent entries of all groups together that subscribers share.
pub(crate) const RING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How long the answer to a claim waits for the cipher suite of a client without a matching KeyPackage.
pub(crate) const EXPLANATION_TIMEOUT: Duration = Duration::from_millis(500);

/// Bytes of one entry's attachments that are kept with it for validation.
pub(crate) const RING_ATTACHMENT_BYTES_MAX: usize = RING_BYTES_PER_GROUP_MAX / 8;

/// Bytes of recent entries of one group.
pub(crate) const RING_BYTES_PER_GROUP_MAX: usize = 8 * 1024 * 1024;
/// What an entry in a ring counts for beside its payload, in bytes.
pub(crate) const RING_ENTRY_OVERHEAD: usize = 256;
/// Entries that one subscriber takes from a ring at a time.
pub(crate) const PULL_ENTRIES_MAX: usize = 64;
/// Bytes after which it takes no more at a time.
pub(crate) const PULL_BYTES_MAX: usize = 256 * 1024;
/// Entries in one page that a subscriber behind the ring reads.
pub(crate) const BEHIND_PAGE: u32 = 256;
/// Subscriptions of all clients together.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 500_000;
/// Groups that are followed at the same time.
pub(crate) const FOLLOWED_GROUPS_MAX: usize = 100_000;
/// Groups of one `Listen` call.
pub(crate) const LISTEN_GROUPS_MAX: usize = 10_000;
/// Groups of one such call that are taken up at the same time.
pub(crate) const LISTEN_OPENING_MAX: usize = 64;
/// Groups of one such call that have something to deliver at the same time: the others wait for their turn.
pub(crate) const LISTEN_TURNS: usize = 8;
/// Length of the id by which such a call is found again, in bytes.
pub(crate) const LISTEN_ID_BYTES: usize = 16;
/// How long a group is followed after its last subscriber has left.
pub(crate) const FOLLOW_LINGER: Duration = Duration::from_secs(30);
/// How often groups without subscribers are looked for.
pub(crate) const FOLLOW_SWEEP: Duration = Duration::from_secs(5);
/// How long the followed node may lack an entry that the cluster has accepted, before another node is followed.
pub(crate) const FOLLOW_LAG_MAX: Duration = Duration::from_secs(2);
/// A node must have been the nearer one for so long before it is followed instead of another: it may have just come back.
pub(crate) const FOLLOW_NEARER_AFTER: Duration = Duration::from_secs(5);
/// Requests to the followed node that wait for the transport.
pub(crate) const FOLLOW_REQUESTS_MAX: usize = 1024;
/// How often a node may show a log whose hashes do not fit, before its readers are told.
pub(crate) const MISMATCHES_MAX: u32 = 3;
/// Pause before a group that the followed node does not know yet is asked for again.
pub(crate) const FOLLOW_RETRY_PAUSE: Duration = Duration::from_millis(100);

// --- DeMLS groups ---

/// Length of a dmls_epoch, in bytes: KDF.Nh of the cipher suites there are.
pub(crate) const DMLS_EPOCH_BYTES: std::ops::RangeInclusive<usize> = 32..=64;
/// Leaves of a tree in which members are looked for.
pub(crate) const LEAF_INDEX_MAX: u32 = 1 << 16;
/// DeMLS groups that a gateway serves at the same time.
pub(crate) const DEMLS_GROUPS_MAX: usize = 20_000;
/// With so many groups, one that a client is only invited to is not taken up.
pub(crate) const DEMLS_GROUPS_INVITED_MAX: usize = DEMLS_GROUPS_MAX / 2;
/// With so many groups the gateway is crowded.
pub(crate) const DEMLS_GROUPS_CROWDED: usize = DEMLS_GROUPS_MAX / 10 * 9;
/// A gateway stays registered for this many DeMLS groups, the most recently used ones, however long they are idle. That leaves room for invitations.
pub(crate) const DEMLS_GROUPS_KEPT: usize = DEMLS_GROUPS_INVITED_MAX / 10 * 9;
/// Unless a group has more registered gateways than this, because it has room for only so many.
pub(crate) const DEMLS_GATEWAYS_KEPT: usize = group_log::limits::MAX_GATEWAYS / 2;
/// Any other DeMLS group is released when nobody has used it for this long. Its next client needs a quorum.
pub(crate) const DEMLS_IDLE: Duration = Duration::from_secs(24 * 3600);
/// [`DEMLS_IDLE`] while the gateway is crowded.
pub(crate) const DEMLS_IDLE_CROWDED: Duration = Duration::from_secs(600);
/// Groups that nobody uses are looked for so often: four times in the time after which they are let go, within these bounds.
pub(crate) const DEMLS_SWEEP_MIN: Duration = Duration::from_millis(50);
/// See [`DEMLS_SWEEP_MIN`].
pub(crate) const DEMLS_SWEEP_MAX: Duration = Duration::from_secs(60);
/// Entries of the copied log that are kept below the stable one, with their payload. Whoever is further behind reads from the nodes.
pub const LOG_ENTRIES_KEPT: u64 = 4096;
/// Entries that are deleted at a time, at least, unless fewer are kept.
pub(crate) const LOG_ENTRIES_PRUNED_MIN: u64 = 256;
/// Groups whose kind is remembered.
pub(crate) const KINDS_MAX: usize = 100_000;
/// The backlog of one group, in bytes. Also the bound on its commits and proposals, which are kept in memory, too.
pub(crate) const BRANCH_BYTES_PER_GROUP_MAX: usize = 256 * 1024 * 1024;
/// Public states of one group that are kept at the same time: the head, and the ends of a few branches.
pub(crate) const STATES_PER_GROUP_MAX: usize = 4;
/// The public states and member lists of all DeMLS groups together, in bytes.
pub(crate) const DEMLS_STATES_BYTES_MAX: usize = 192 * 1024 * 1024;
/// States of one group whose members are remembered.
pub(crate) const MEMBERS_PER_GROUP_MAX: usize = 32;
/// Commits that are gone through from the nearest GroupInfo to a state.
pub(crate) const REPLAY_COMMITS_MAX: usize = 1024;
/// Entries of the log that are looked through for the proposals of one state.
pub(crate) const PROPOSAL_SEARCH_ENTRIES_MAX: u64 = 8192;

/// Entries of a followed log that wait to be written.
pub(crate) const LOG_QUEUE_ENTRIES_MAX: usize = 4096;
/// Their payload, in bytes.
pub(crate) const LOG_QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Entries that are written at a time.
pub(crate) const LOG_BATCH_ENTRIES: usize = 256;
/// Entries that one subscriber reads from the disk at a time.
pub(crate) const SUBSCRIBER_READ_ENTRIES: usize = 64;
/// Payload of such a read, in bytes.
pub(crate) const SUBSCRIBER_READ_BYTES: usize = 1024 * 1024;
/// Known branch entries that a subscriber may name.
pub(crate) const KNOWN_BRANCH_ENTRIES_MAX: usize = 4096;
/// Branch entries in one request or answer.
pub(crate) const BRANCH_IDS_MAX: usize = 1024;
/// Payload of branch entries in one request or answer, in bytes.
pub(crate) const BRANCH_PAGE_BYTES: usize = 4 * 1024 * 1024;
/// Payload in an answer to a client, unless one entry is larger. gRPC libraries take 4 MiB by default, framing and head included.
pub(crate) const CLIENT_PAGE_BYTES: usize = 1024 * 1024;

/// How long a submission waits for the mode to be decided before its client is told to come back.
pub(crate) const MODE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the answer to the creation of a DeMLS group waits for the cluster to count on this gateway for it.
pub(crate) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a submission waits for the state that it was made in to become known here.
pub(crate) const PARENT_TIMEOUT: Duration = Duration::from_secs(1);
/// What a client is told to wait while branches are brought together.
pub(crate) const RECONCILING_RETRY_AFTER: Duration = Duration::from_millis(200);
/// Between two acknowledgements of a group, in which nothing but commits happens.
pub(crate) const ACK_PAUSE: Duration = Duration::from_secs(2);
/// Between two acknowledgements of a group whose branches have just been brought together.
pub(crate) const ACK_PAUSE_SETTLING: Duration = Duration::from_millis(400);
/// How long after the last sign of a branch that is so: clients do again what they did on the side that lost.
pub(crate) const SETTLING: Duration = Duration::from_secs(30);
/// Pause before a report that failed is sent again.
pub const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// Pause before a registration or an acknowledgement that failed is tried again.
pub(crate) const DUTY_PAUSE: Duration = Duration::from_millis(500);

/// Entries of the log that are written before other tasks get their turn.
pub(crate) const LOG_ENTRIES_PER_TURN: usize = 4;

// --- Sites ---

/// The longest lease that can be asked for, in days. The lifetime of the client's KeyPackages depends on it.
pub(crate) const AWAY_DAYS_MAX: u32 = 365;
/// The backlog of one group, in bytes.
pub(crate) const SITE_BACKLOG_BYTES_MAX: usize = 16 << 30;
/// A branch of so many commits takes only removals. With the 600 epochs at which a group evicts a site, clients stay below 1024 states.
pub(crate) const SITE_BRANCH_COMMITS_MAX: usize = 250;
/// A commit that the cluster has not answered within this time goes on a branch.
pub(crate) const SITE_COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a small one that goes through a neighbour, whose line cannot be probed from here.
pub(crate) const SITE_DETOUR_TIMEOUT: Duration = Duration::from_secs(3);
/// For TCP, TLS and the first call together.
pub(crate) const SITE_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a site that starts after a restore tries to reach a node, before it keeps its former data.
pub(crate) const SITE_RESTORE_PROBE: Duration = Duration::from_secs(10);
/// Entries that wait for a restored log count as backlog up to this number, because each status reads them.
pub(crate) const SALVAGED_COUNTED: usize = 1000;
/// Longest pause between two attempts to connect.
pub(crate) const SITE_RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A connection on which nothing arrives for so long is cut. Nodes ping an idle one every 25 seconds.
pub(crate) const SITE_SILENCE_MAX: Duration = Duration::from_secs(45);
/// Between two attempts to connect to a cell while no configured node answers.
pub(crate) const SITE_OTHER_CELLS_PAUSE: Duration = Duration::from_secs(10);
/// Between two quorum states of a node, if nothing changes.
pub(crate) const SITE_QUORUM_INTERVAL: Duration = Duration::from_secs(60);
/// A node without a quorum is left for another after this time.
pub(crate) const SITE_NO_QUORUM_MAX: Duration = Duration::from_secs(15);
/// How long a read for a client may take: less than clients wait.
pub(crate) const SITE_READ_DEADLINE: Duration = Duration::from_secs(15);
/// Between two polls of what seldom changes: revocations (which arrive at once all the same), clones, overdue wake-ups.
pub(crate) const SITE_POLL_INTERVAL: Duration = Duration::from_secs(600);
/// [`PRUNED_CHECK_MIN`] at a site.
pub(crate) const SITE_PRUNED_CHECK_MIN: Duration = Duration::from_secs(600);
/// [`PRUNED_CHECK_MAX`] at a site.
pub(crate) const SITE_PRUNED_CHECK_MAX: Duration = Duration::from_secs(24 * 3600);
/// What a node may send ahead on one stream, in bytes: 16 seconds of the slowest line, and everything else queues behind it.
pub(crate) const SITE_STREAM_WINDOW: u32 = 64 * 1024;
/// What a node may send ahead on all streams, in bytes.
pub(crate) const SITE_CONNECTION_WINDOW: u32 = 128 * 1024;
/// One page of a followed log, in bytes.
pub(crate) const SITE_PAGE_BYTES: u32 = 16 * 1024;
/// A larger entry of a followed log is read in pieces.
pub(crate) const SITE_ENTRY_BYTES_MAX: u32 = 48 * 1024;
/// A part is sized to take about this long, ...
pub(crate) const PART_TIME: Duration = Duration::from_secs(5);
/// ... or so many round trips, if that is longer, ...
pub(crate) const PART_ROUND_TRIPS: u32 = 4;
/// ... and has at least so many bytes, ...
pub(crate) const PART_BYTES_MIN: usize = 8 * 1024;
/// ... and at most so many.
pub(crate) const PART_BYTES_MAX: usize = 1024 * 1024;
/// How long a site's gateway waits for a neighbour that should report, and does not have the entry yet.
pub(crate) const REPORTER_IDLE_WAIT: Duration = Duration::from_secs(2);
/// How long it waits for one that has a backlog: the largest message takes that long on the slowest line.
pub(crate) const REPORTER_BUSY_WAIT: Duration = Duration::from_secs(600);
/// Between two looks at the backlog, for status and metrics.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// A site warns of the cells that it does not reach once its line has been up for this long.
pub(crate) const SITE_CELLS_GRACE: Duration = Duration::from_secs(10);
/// The cluster hears of a changed backlog after this time at the earliest, ...
pub(crate) const SITE_STATUS_PAUSE: Duration = Duration::from_secs(10);
/// ... and of an unchanged one after this time. Warnings are repeated as often.
pub(crate) const SITE_STATUS_REPEAT: Duration = Duration::from_secs(3600);
/// Between two notes on the disk that the line is up.
pub(crate) const CONTACT_NOTE_INTERVAL: Duration = Duration::from_secs(60);
/// Clients whose groups a site remembers to have looked for.
pub(crate) const RESIDENTS_MAX: usize = 16_384;
/// Between two such looks for one client.
pub(crate) const RESIDENT_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Groups of one client that are looked at.
pub(crate) const RESIDENT_GROUPS_MAX: usize = 2000;
/// A call that a site could answer by itself waits so long before the site probes its line.
pub(crate) const SITE_PROBE_AFTER: Duration = Duration::from_millis(250);
/// The line is late once a probe has taken this long plus three round trips, and at the most after the second time.
pub(crate) const SITE_PROBE_PATIENCE: Duration = Duration::from_millis(1500);
pub(crate) const SITE_PROBE_PATIENCE_MAX: Duration = Duration::from_secs(8);
/// A site whose line has been down for so long tells clients that trying again at once is no use.
pub(crate) const SITE_CUT_OFF_AFTER: Duration = Duration::from_secs(3);
/// Changes of one account that wait at a site. Revocations have room beyond that.
pub(crate) const PENDING_CHANGES_MAX: usize = 256;
/// Accounts that a site reports at the same time.
pub(crate) const REPORTS_AT_ONCE: usize = 16;
/// Pause before a report, a confirmation or a watch of a site that has failed is tried again. It doubles up to the second time.
pub(crate) const SITE_RETRY_PAUSE: Duration = Duration::from_secs(1);
pub(crate) const SITE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Clients that one ListGoneMembers asks about, or names as new devices.
pub(crate) const NEWCOMERS_MAX: usize = 256;
/// Invitees of whom one ListGoneMembers asks whether they have been members. Each takes a read from a node.
pub(crate) const ASKED_INVITEES_MAX: usize = 64;
/// Commits whose verdicts one ListGoneMembers asks for.
pub(crate) const ASKED_DECISIONS_MAX: usize = 64;

// --- The relay between gateways ---

/// Peers that a gateway is configured with.
pub(crate) const RELAY_PEERS_MAX: usize = 64;
/// Links between two gateways that pass something on for one another.
pub(crate) const RELAY_HOPS_MAX: u32 = 8;
/// Gateways in one announcement.
pub(crate) const RELAY_REACH_MAX: usize = 256;
/// One message between gateways, in bytes.
pub(crate) const RELAY_MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How often a gateway says whom it reaches.
pub const RELAY_HEARTBEAT: Duration = Duration::from_millis(100);
/// Silence after which a link counts as cut.
pub(crate) const RELAY_SILENCE_MAX: Duration = Duration::from_millis(500);
/// Pause before a peer is dialed again.
pub(crate) const RELAY_RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long one request to another gateway may take.
pub(crate) const RELAY_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command that is passed on may take.
pub(crate) const RELAY_FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
/// For a request about an attachment that is passed on. Longer than a node waits for a store.
pub(crate) const FILE_FORWARD_TIMEOUT: Duration = Duration::from_secs(70);
/// How long changes are gathered before others are told of them.
pub(crate) const RELAY_DIGEST_PAUSE: Duration = Duration::from_millis(20);
/// How often the log is asked for from a gateway that reaches a quorum, while this one reaches none.
pub(crate) const RELAY_LOG_PAUSE: Duration = Duration::from_millis(200);
/// Digests in one message.
pub(crate) const RELAY_DIGESTS_MAX: usize = 4096;
/// Ids that an asker may name as known.
pub(crate) const RELAY_HAVE_MAX: usize = 65_536;
/// How long a sequencer that is not ready yet is waited for before the next one is asked.
pub(crate) const SEQUENCER_TIMEOUT: Duration = Duration::from_millis(400);
/// Pause before a sequencer that is not ready yet is asked again.
pub(crate) const SEQUENCER_PAUSE: Duration = Duration::from_millis(20);
/// How long a second gateway may take to write an entry before the answer names one copy.
pub(crate) const SECOND_COPY_TIMEOUT: Duration = Duration::from_millis(500);

// --- Clients, KeyPackages, Welcomes ---

/// Entries in one page for a client.
pub(crate) const READ_PAGE_MAX: u32 = 1000;
/// Entries in one page for a client that names no number.
pub(crate) const READ_PAGE_DEFAULT: u32 = 100;
/// Groups of a client in one page.
pub(crate) const LISTED_GROUPS_MAX: u32 = 100;
/// Groups that are looked at side by side for such a page.
pub(crate) const LISTED_GROUPS_AT_ONCE: usize = 16;
/// Groups of one `GetLogEnds` call.
pub(crate) const LOG_ENDS_MAX: usize = 1000;
/// Groups of such a call that are read concurrently.
pub(crate) const LOG_ENDS_AT_ONCE: usize = 64;
/// How long a stalled cell can delay the ends of the other cells' logs.
pub(crate) const LOG_ENDS_WAIT: Duration = Duration::from_secs(2);
pub(crate) const KEY_PACKAGES_PER_UPLOAD_MAX: usize = 100;
/// One KeyPackage, in bytes.
pub(crate) const KEY_PACKAGE_BYTES_MAX: usize = 32 * 1024;
/// Length of a claim id, in bytes.
pub const CLAIM_ID_BYTES: usize = 16;
/// Batches of Welcomes that wait for a slow client; it is served by reading from then on.
pub(crate) const INBOX_BATCHES_MAX: usize = 16;

// --- Devices that are woken ---

/// How often it is looked whether somebody has to be woken.
pub(crate) const WAKE_TICK: Duration = Duration::from_millis(100);
/// News of a group is gathered for so long first. Whoever fetches in this time has it, whichever node it reads from.
pub(crate) const WAKE_PAUSE: Duration = Duration::from_millis(300);
/// A group is not looked at again before so much has passed for each member, so that large groups cost no more than others.
pub(crate) const WAKE_REST_PER_MEMBER: Duration = Duration::from_millis(1);
/// Groups with news that wait to be looked at. News of others wakes nobody.
pub(crate) const WAKE_GROUPS_MAX: usize = 100_000;
/// Groups that are looked at together.
pub(crate) const WAKE_GROUPS_AT_ONCE: usize = 64;
/// Clients that wait to be woken, or to be noted as awake.
pub(crate) const WAKE_CLIENTS_MAX: usize = 100_000;
/// Groups that are remembered for one device: those sent on a stream, and those notified without a quorum.
pub(crate) const WAKE_TOPICS_MAX: usize = 32;
/// How long the reader of a notification waits until its acknowledgement is stored.
pub(crate) const ACKNOWLEDGE_WAIT: Duration = Duration::from_secs(2);
/// Clients that are looked at together.
pub(crate) const WAKE_CLIENTS_AT_ONCE: usize = 1024;
/// Pause before it is tried again to learn who has to be woken.
pub(crate) const WAKE_RETRY: Duration = Duration::from_secs(5);
/// How often it is looked whether another gateway has left something undone.
pub const OVERDUE_INTERVAL: Duration = Duration::from_secs(5);
/// Clients of which a node is asked at once whether they sleep.
pub(crate) const SLEEPERS_MAX: usize = 1024;
/// Clients whose wake-ups are taken at once.
pub(crate) const WAKEUPS_TAKEN_MAX: usize = 256;
/// Posts in progress to one kind of push service.
pub(crate) const POSTS_AT_ONCE: usize = 512;
/// The same, with those that wait.
pub(crate) const POSTS_WAITING_MAX: usize = 16_384;
/// How long a push service may take to answer.
pub(crate) const POST_TIMEOUT: Duration = Duration::from_secs(10);
/// Connections to one push service that are kept for later.
pub(crate) const PUSH_CONNECTIONS_IDLE: usize = 4;
/// How long a push service keeps a wake-up for a device that it does not reach, in seconds: four weeks, the longest that all take.
pub(crate) const WAKEUP_TTL_SECONDS: u32 = 28 * 24 * 3600;
/// How long a token is valid by which push services know the operator, in seconds. 24 hours at most (RFC 8292).
pub(crate) const VAPID_LIFETIME_SECONDS: u64 = 12 * 3600;
/// Push services whose tokens are kept.
pub(crate) const VAPID_TOKENS_KEPT: usize = 64;
/// Where a device is woken: the length of the URL, in bytes.
pub(crate) const WAKEUP_ENDPOINT_BYTES_MAX: usize = 2048;
/// Length of the authentication secret of a push subscription, in bytes.
pub(crate) const WAKEUP_AUTH_BYTES: usize = 16;
/// A device whose stream has ended has so long to come back before it is woken.
pub(crate) const PARTING_PAUSE: Duration = Duration::from_secs(3);
/// Devices have so long to go to another gateway when this one stops.
pub(crate) const STOPPING_PAUSE: Duration = Duration::from_secs(1);
/// Without a quorum a device is woken again after this time at the earliest, unless it has come here.
pub(crate) const ALONE_AGAIN: Duration = Duration::from_secs(600);
/// Devices of which it is remembered that they were woken so.
pub(crate) const ALONE_REMEMBERED: usize = 65_536;

// --- Who may do what ---

/// A token, in bytes. One of Microsoft Entra ID with 200 groups has 13 KiB, and all headers of a call must fit into 16 KiB.
pub(crate) const TOKEN_BYTES_MAX: usize = 15 * 1024;
/// A sign-in that is at most this much too early may only be dated back by its provider, in seconds.
pub(crate) const SIGN_IN_WAIT_SECONDS_MAX: u64 = 15 * 60;
/// A token that begins to be valid so soon is valid now, in seconds: clocks of identity providers are not this one.
pub(crate) const TOKEN_CLOCK_SKEW_SECONDS: u64 = 60;
/// Keys that tokens are checked with.
pub(crate) const TOKEN_KEYS_MAX: usize = 64;
/// Tokens that are remembered once they were checked.
pub(crate) const TOKENS_REMEMBERED: usize = 65_536;

/// Groups whose members are remembered.
pub(crate) const ROSTERS_MAX: usize = 65_536;
/// All remembered rosters together, in bytes.
pub(crate) const ROSTERS_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The most that a member or a stamp takes in a cache, with the longest client id, in bytes.
pub(crate) const MEMBER_BYTES: usize = 256;
/// Former members of groups, and how far they may read.
pub(crate) const REMOVALS_REMEMBERED: usize = 16_384;
/// Entries that are read to find the members of a group that shows no ratchet tree.
pub(crate) const ROSTER_LOG_ENTRIES_MAX: u64 = 1_000_000;
/// The largest request to be added that a client which is no member brings into a log, in bytes.
pub(crate) const JOIN_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Signature keys that a node is asked about at once.
pub(crate) const KEYS_CHECKED_AT_ONCE: usize = 1024;

/// Clients and groups whose quotas are remembered, each.
pub(crate) const QUOTAS_REMEMBERED: usize = 65_536;
/// What a client is told to wait that holds too many streams open.
pub(crate) const QUOTA_STREAMS_RETRY_AFTER: Duration = Duration::from_secs(5);
/// What a client is told to wait whose group has too many submissions under way.
pub(crate) const QUOTA_IN_FLIGHT_RETRY_AFTER: Duration = Duration::from_millis(250);

// --- The process ---

/// How long calls under way may take to end when the process stops.
pub(crate) const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(10);
pub(crate) const STREAMS_PER_CONNECTION_MAX: u32 = 10_000;
/// What a client or another gateway may send ahead on one stream, in bytes. It is most of the memory that an upload needs.
pub(crate) const CLIENT_STREAM_WINDOW: u32 = 512 * 1024;
/// What may be sent ahead on all streams of one connection, in bytes. h2 ends a connection on which it holds more small frames than one for each 512
/// bytes of this: it has to be enough for a request on every stream, from the first moment on.
pub(crate) const CLIENT_CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;

/// Bytes of ratchet trees that were rebuilt for new members, and are kept for the next one.
pub(crate) const REBUILT_TREES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Such trees of one group. An invitation of 10 000 takes 40 commits.
pub(crate) const REBUILT_TREES_PER_GROUP_MAX: usize = 64;
/// After the stable position of a DeMLS group has moved, a node is asked so soon what retention has deleted. The pause then doubles.
pub(crate) const PRUNED_CHECK_MIN: Duration = Duration::from_secs(1);
/// The longest such pause.
pub(crate) const PRUNED_CHECK_MAX: Duration = Duration::from_secs(60);

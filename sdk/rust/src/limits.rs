//! The client's limits and timeouts.

use std::time::Duration;

/// Maximum attempts for a commit that keeps losing its epoch to other commits.
pub const MAX_COMMIT_ATTEMPTS: u32 = 64;

/// How long a client that cannot process a commit waits for other members to report the same before it
/// resyncs.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The former name of [`REPORT_TIMEOUT`].
#[doc(hidden)]
pub const REPORT_PATIENCE: Duration = REPORT_TIMEOUT;

/// The polling interval during [`REPORT_TIMEOUT`].
pub const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// Maximum members that one commit can add and remove in total.
pub const MAX_INTENT_MEMBERS: usize = 256;

/// Maximum pending intents per group, and for the account. An invitation or removal counts once per name.
pub const MAX_INTENTS: usize = 4 * MAX_DEFERRED_INVITATIONS;

/// Maximum invitations that one call stores at a time.
pub const MAX_DEFERRED_INVITATIONS: usize = 4 * MAX_INTENT_MEMBERS;

/// Maximum failed changes kept until the app retrieves them. The oldest are deleted first.
pub const MAX_FAILED_CHANGES: u32 = 1000;

/// Steps that one attempt may take, such as reading the log and claiming KeyPackages.
pub(crate) const STEPS_PER_ATTEMPT: u32 = 16;

/// For so many epochs after its external commit, a device takes the group's name from a member without the right to rename.
pub(crate) const NAME_WINDOW_EPOCHS: u64 = 8;

/// The member count from which a group is large. At this size, a commit's path exceeds 3 kB while the tree's
/// parent nodes are blank.
pub const LARGE_GROUP_MEMBERS: usize = 32;

/// The first key update in a large group happens at a random time within this duration times the member
/// count, so that members who join together do not all commit at once.
pub const FIRST_UPDATE_SPREAD: Duration = Duration::from_secs(1);

/// Maximum trial commits used to find other members' proposals that cannot be committed.
pub const PROPOSAL_TRIALS: usize = 32;

/// Entries requested per page when catching up.
pub const READ_PAGE_ENTRIES: u32 = 256;

/// Entries applied per transaction.
pub const FOLLOW_BATCH_ENTRIES: usize = 64;

/// Maximum messages in a group's outbox.
pub const MAX_OUTBOX_MESSAGES: usize = 1024;

/// Maximum posts and plain messages kept per group. Older ones are deleted, except this client's own messages that
/// may have to be resent. Quiet messages, and those that no timeline shows, each have the same limit of their own.
pub const MAX_STORED_MESSAGES: u64 = 100_000;

/// That limit is enforced once it is exceeded by so many messages. Each deletion rewrites the state on some hosts.
pub(crate) const TRIM_INTERVAL: u64 = 1024;

/// Maximum bytes of one group's messages, with their edits and reactions. A WebAssembly client holds its state in memory.
pub const MAX_GROUP_BYTES: u64 = if cfg!(target_family = "wasm") { 256 << 20 } else { 2 << 30 };

/// Maximum bytes of the messages of all groups.
pub const MAX_TOTAL_BYTES: u64 = 4 * MAX_GROUP_BYTES;

/// Maximum bytes of one group's messages that no timeline shows.
pub(crate) const MAX_HIDDEN_BYTES: u64 = 32 << 20;

/// Maximum bytes of the messages of all unanswered invitations together.
pub const MAX_INVITATION_BYTES: u64 = 8 << 20;

/// Maximum bytes of the MLS states of one person's unanswered invitations.
pub const MAX_INVITER_STATE_BYTES: u64 = 8 << 20;

/// Maximum bytes of the MLS states of all unanswered invitations. It takes several inviters to reach this.
pub(crate) const MAX_INVITATION_STATE_BYTES: u64 = 8 * MAX_INVITER_STATE_BYTES;

/// An unanswered invitation keeps an MLS state of up to this size, even if the others have reached the limit.
pub(crate) const SMALL_STATE_BYTES: u64 = 64 << 10;

/// Late messages of one group that are remembered, so that their resends get the right position and are shown once.
pub(crate) const MAX_LATE_MESSAGES: u64 = 2 * MAX_STORED_MESSAGES;

/// Names of one group that wait for the log's decision. The lowest beyond are dropped.
pub(crate) const MAX_PROVISIONAL_NAMES: usize = 32;

/// Maximum branch entries offered to or requested from a gateway in one call.
pub const BRANCH_IDS: usize = 1024;

/// Maximum branch entries that the client lists as known, so that the gateway does not deliver them again.
pub const KNOWN_BRANCH_ENTRIES: usize = 4096;

/// The same, once a gateway has given a cursor. These matter only at another gateway.
pub(crate) const KNOWN_BESIDE_CURSOR: usize = 64;

/// How often a message is submitted to a gateway that lacks what precedes it, before the client gives up waiting for that.
pub(crate) const GAP_ATTEMPTS: u32 = 3;

/// The pause that is suggested for work which waits until a gateway has this client's state.
pub(crate) const GATEWAY_BEHIND_PAUSE: Duration = Duration::from_secs(5);

/// Automatic key rotation pauses while a gateway is this many epochs behind. The cluster evicts it at 600, and the rest is left to other commits.
pub(crate) const MAX_UNSTABLE_EPOCHS_FOR_ROTATION: u64 = 300;

/// The longest time for which the cluster waits for a site, and so the longest pause of key rotation.
pub(crate) const LONGEST_LEASE: Duration = Duration::from_secs(365 * 86_400);

/// Maximum bytes of branch entries uploaded in one call. A single entry may exceed this.
pub const UPLOAD_BRANCH_BYTES: usize = 3 * 1024 * 1024;

/// Maximum size of an application message before encryption, in bytes. Leaves room for framing, padding and
/// the signature.
pub const MAX_BODY_BYTES: usize = group_log::limits::MAX_MESSAGE_BYTES - 4096;

/// Maximum length of a group name, in bytes.
pub const MAX_NAME_BYTES: usize = 128;

/// Maximum size of a gateway response, in bytes. It fits a page of entries of the largest size that the log
/// allows.
pub const MAX_ANSWER_BYTES: usize = 64 * 1024 * 1024;

/// Maximum events that a receiver can lag behind before it misses some. Messages are stored regardless.
pub const EVENT_QUEUE: usize = 8192;

/// The number of one-time KeyPackages that a client keeps published.
pub const ONE_TIME_KEY_PACKAGES: u32 = 20;

/// Maximum clients whose KeyPackages are claimed in one call.
pub const CLAIM_CLIENTS: usize = 100;

/// Maximum KeyPackages per upload.
pub const UPLOAD_BATCH: usize = 50;

/// Maximum ordering latency samples kept for reports. The oldest are dropped first.
pub const LATENCY_SAMPLES: usize = 20_000;

/// Maximum messages from one sender that can arrive out of order within an epoch and still be decrypted.
pub const OUT_OF_ORDER_MESSAGES: u32 = 64;

/// Maximum messages from one sender that can be missing before the next one.
pub const SKIPPED_MESSAGES: u32 = 2000;

/// Minimum delay before a retry.
pub const BACKOFF_MIN: Duration = Duration::from_millis(20);

/// Maximum delay before a retry.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How often a running member that cannot rejoin a group asks whether it has a new commit.
pub(crate) const WAY_BACK_INTERVAL: Duration = Duration::from_secs(15);

/// Maximum delay after losing to another commit in a DeMLS group, where many members commit at once after a
/// partition.
pub const LOSS_PAUSE_MAX: Duration = Duration::from_millis(400);

/// How long to wait for a Welcome that the gateway does not have yet.
pub const WELCOME_WAIT: Duration = Duration::from_millis(300);
/// For how long a sync keeps waiting for further such Welcomes.
pub(crate) const WELCOME_LINGER: Duration = Duration::from_secs(2);
/// How long a sync follows an unbroken series of Welcomes before it asks the gateway where the inbox ends.
pub(crate) const WELCOME_BACKLOG_WAIT: Duration = Duration::from_secs(60);

/// Welcomes of one shard that are held in memory. Further ones stay in the inbox.
pub(crate) const WELCOMES_PER_SHARD: usize = 16;

/// Shards whose Welcomes are taken in at the same time. A cluster has no more.
pub(crate) const WELCOME_SHARDS: u32 = 64;

/// How often one call reads the inbox to get the Welcomes that it had no room for.
pub(crate) const INBOX_READS: usize = 64;

/// How long a Welcome that makes no progress may delay those of other shards, or the next attempt to watch the inbox.
pub(crate) const WELCOME_STALL: Duration = Duration::from_secs(2);

/// How long creating a group waits for the gateway to name a shard, unless the app has named a region.
pub(crate) const NEW_ID_WAIT: Duration = Duration::from_secs(2);

/// The same for a client whose last attempt to connect has failed. The gateway may have come back since.
pub(crate) const NEW_ID_WAIT_OFFLINE: Duration = Duration::from_millis(200);

/// The time from a write to the checkpoint that erases the old data from the state's files. It leaves the checkpoint half of the promised second.
pub(crate) const CHECKPOINT_DELAY: Duration = Duration::from_millis(500);

/// How long to wait for another process to release the state file.
pub const STATE_FILE_WAIT: Duration = Duration::from_secs(5);

/// How often a running client checks whether its keys need rotating.
pub const UPKEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// How long a call that works in all groups retries one of them. A service worker has only seconds to show a notification.
pub(crate) const BRIEF_PATIENCE: Duration = Duration::from_secs(2);

/// Timeout for one call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a stalled group can block the other groups on the same stream.
pub const LISTEN_STALL: Duration = Duration::from_secs(5);

/// How long a sync waits for a stream that makes no progress, before it reads the groups itself.
pub(crate) const STREAM_PROGRESS_WAIT: Duration = Duration::from_secs(1);

/// Groups in one `GetLogEnds` call.
pub(crate) const LOG_ENDS_PER_CALL: usize = 1000;

/// Timeout for one connection attempt.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// After this much silence a client pings its gateway. An idle gateway sends something two seconds earlier.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(49);

/// How long the jobs of a starting client wait for its inbox stream, before they make calls of their own.
pub(crate) const CHECK_IN_WAIT: Duration = Duration::from_secs(2);

/// While Welcomes arrive less than this apart, what they make necessary is put off and done once for all of them.
pub(crate) const WELCOME_GAP: Duration = Duration::from_millis(50);
/// For how long at most, because anybody can send Welcomes.
pub(crate) const WELCOME_BURST_WAIT: Duration = Duration::from_secs(20);

/// Maximum delay before a member commits a proposal that it has seen. Each member picks a random delay.
pub const PROPOSAL_COMMIT_DELAY: Duration = Duration::from_millis(800);

/// How long a client with an unusable Welcome tries to join by an external commit. Later Welcomes of the
/// same shard wait during this time.
pub const FALLBACK_JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum notices kept per group. The oldest are deleted first, beginning with those about missed entries.
pub const MAX_NOTICES: u32 = 1000;

/// Maximum removed members per group whose keys are kept. The oldest are deleted first.
pub const MAX_FORMER_MEMBERS: usize = 64;

/// Maximum signature keys of other clients that are kept. The oldest unverified keys are deleted first.
pub const MAX_KNOWN_KEYS: u32 = 100_000;

/// Groups that stay open in memory between operations.
pub(crate) const OPEN_GROUPS: usize = 64;
/// Members of those groups together, at a few kilobytes each. The group that was used last stays open whatever its size.
pub(crate) const OPEN_MEMBERS: usize = 4096;
/// From so many members on, a Welcome leaves the ratchet tree out if all its recipients can fetch it. Below, the tree has under 2 kB.
pub(crate) const TREE_APART_MEMBERS: usize = 8;

/// People whose devices are asked for in one call.
pub(crate) const LISTED_PEOPLE: usize = 100;

/// Forgotten groups that a device remembers, so as not to join them again by itself.
pub(crate) const MAX_FORGOTTEN_GROUPS: u32 = 10_000;

/// How long a device waits before it joins a group that another own device has just created.
pub(crate) const CREATOR_HEAD_START: Duration = Duration::from_millis(500);

/// Account records that verified marks are spread over.
pub(crate) const MARK_RECORDS: u8 = 64;

/// Marks in one of them: the newest. With long names a record may reach the service's limit sooner.
pub(crate) const MARKS_PER_RECORD: usize = 64;

/// How long joining a DiMLS group waits for the list of blocked people. There may be no quorum to give it.
pub(crate) const BLOCK_LIST_WAIT: Duration = Duration::from_secs(2);

/// Pages of a list of groups that are read.
pub(crate) const OWN_GROUP_PAGES: usize = 1000;

/// How often a running device polls its account without a change notification, and reports that it is in use.
pub const OWN_GROUPS_INTERVAL: Duration = Duration::from_secs(86_400);

/// How long a message to a DeMLS group waits to learn who was revoked. There may be no quorum to say it.
pub(crate) const GONE_WAIT: Duration = Duration::from_secs(1);

/// How long an owed removal waits to learn about the person's other devices. Without an answer, the person may lose the group.
pub(crate) const OWED_DEVICES_WAIT: Duration = Duration::from_secs(10);

/// Maximum size of a transient message's body, in bytes. The rest of the gateway's limit is reserved for the
/// signature.
pub const MAX_TRANSIENT_BODY_BYTES: usize = group_log::limits::MAX_TRANSIENT_BYTES - 256;

/// Events that a receiver of [`Dgroups::events`](crate::dimls::groups::Dgroups::events) may lag behind.
pub(crate) const DIMLS_EVENT_QUEUE: usize = 1024;

/// Changes of order that a receiver may lag behind.
pub(crate) const REORDERED_QUEUE: usize = 1024;

/// Transient messages that a receiver may lag behind.
pub(crate) const TRANSIENT_QUEUE: usize = 256;

/// Additions on branches that a member remembers in a group, to tell who may read a message in a gateway's older state.
pub(crate) const MAX_BRANCH_ADDITIONS: usize = 1024;

/// Handshakes outside the log that a member folds into its roster. Further ones count when the log records them.
pub(crate) const MAX_UNDECIDED_HANDSHAKES: usize = 2048;
/// Undecided removals and demotions that a statement names as seen, beyond those of its own acts.
pub(crate) const MAX_SEEN_DECISIONS: usize = 64;
/// Authors of late messages whom a reader waits for in a group. It reports the messages of any earlier one as missed.
pub(crate) const MAX_AWAITED_RESENDS: usize = 256;
/// Runs of own messages for which a client remembers whom they were written without. Older ones are merged, which can fail more resends.
pub(crate) const MAX_LEFT_OUT_RUNS: usize = 64;
/// Earlier proposals of the same request that a proposal to leave names. It is enough that the log has one of them.
pub(crate) const MAX_NAMED_PROPOSALS_TO_LEAVE: usize = 16;
/// Own removals whose verdicts a client still has to ask for, and how many of them one request names.
pub(crate) const MAX_UNJUDGED_REMOVALS: usize = 1024;
pub(crate) const ASKED_DECISIONS: usize = 64;
/// The maximum number of invitees in one ListGoneMembers request.
pub(crate) const ASKED_INVITEES: usize = 64;

/// How often a process tries the same additions and roles to repair a group.
pub(crate) const REPAIR_ATTEMPTS: u8 = 16;

/// Lost additions that one call asks a gateway about.
pub(crate) const LISTED_LOST_ADDITIONS: usize = 256;

/// How long a sign-out waits for the log to record this device's undecided entries. A collection of reports ends sooner.
pub(crate) const SIGN_OUT_WAIT: Duration = Duration::from_secs(30);
/// The pause between its reads.
pub(crate) const SIGN_OUT_PAUSE: Duration = Duration::from_millis(500);
/// How long a new device whose branch has lost waits for a Welcome before it joins by itself, which drops what it has not read there.
pub(crate) const LOST_BRANCH_WAIT: Duration = Duration::from_secs(15);

/// For how long a member adds no new devices of others after such a commit was refused.
pub(crate) const NEW_DEVICES_PAUSE: Duration = Duration::from_secs(60);
/// Longest reaction, in bytes of UTF-8.
pub const MAX_REACTION_BYTES: usize = 64;
/// Unread messages of one conversation that are counted.
pub const MAX_UNREAD_COUNT: u32 = 1000;
/// Items in one page of a timeline.
pub const MAX_PAGE_ITEMS: usize = 1000;
/// Largest attachment, in bytes. It is held in memory, because no plaintext is released before all of it is verified.
pub const MAX_ATTACHMENT_BYTES: usize = 32 * 1024 * 1024;
/// Largest preview of a picture, in bytes. It is part of the message, which crosses a slow uplink before any file.
pub const MAX_PREVIEW_BYTES: usize = 4000;
/// Total size of the files that wait for their upload, in all groups.
pub const MAX_QUEUED_FILE_BYTES: usize = 256 * 1024 * 1024;
/// How long an upload or download may make no progress.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest history archive, in bytes.
pub const MAX_ARCHIVE_BYTES: usize = 256 * 1024 * 1024;
/// Longest lifetime of an expiring message that this client sends. Other implementations may discard longer ones.
pub const MAX_EXPIRY: Duration = Duration::from_secs(365 * 86_400);
/// Longest time between two looks at the clock while a message waits to expire.
pub(crate) const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Changes of a group's admins that are remembered, to judge deletions that arrive late.
pub(crate) const MAX_ADMIN_HISTORY: u32 = 256;
/// Shortest time between two exchanges of read positions.
pub(crate) const READ_POSITION_PAUSE: Duration = Duration::from_secs(1);
/// Groups in one of the 16 account records with read positions. The one that was read longest ago is dropped.
pub(crate) const READ_POSITIONS_PER_RECORD: usize = 256;
/// Longest reaction or deletion, as an encoded message.
pub(crate) const MAX_ACTION_BYTES: usize = 4096;
/// Reactions, deletions and provisional edits that one device has for one message. Each kind keeps its newest.
pub(crate) const MAX_ACTIONS_PER_DEVICE: usize = 32;
/// Replies in one thread that are counted.
pub(crate) const MAX_THREAD_COUNT: u32 = 10_000;
/// Failed messages that are kept for one group. The oldest are deleted first.
pub(crate) const MAX_FAILED_MESSAGES: u32 = 2 * MAX_OUTBOX_MESSAGES as u32;
/// Items for members and names that are kept for one group. The oldest are deleted first.
pub(crate) const MAX_CHANGES: u32 = 10_000;
/// Removed devices that are remembered for one DeMLS group, to judge the messages that they send on branches.
pub(crate) const MAX_DEPARTURES: u32 = 4096;
/// Undecided messages that one removal lists. The list takes 160 KiB then, or five seconds at 256 kbit/s.
pub(crate) const MAX_BACKLOG_MESSAGES: usize = 8192;
/// Devices with such a list, in one removal and in one group.
pub(crate) const MAX_BACKLOGS: usize = 256;
/// Undecided messages that one commit lists as predecessors. The list takes 64 KiB then.
pub(crate) const MAX_PREDECESSORS: usize = 8192;
/// Positions that such lists have reserved in one group.
pub(crate) const MAX_RESERVATIONS: u32 = MAX_STORED_MESSAGES as u32;
/// Messages that one call returns for notifications: the newest.
pub const MAX_NOTIFICATIONS: usize = 100;
/// Longest search query, in bytes.
pub const MAX_QUERY_BYTES: usize = 256;
/// Bytes at the beginning of a message's text that a search covers.
pub(crate) const MAX_INDEXED_BYTES: usize = 64 * 1024;
/// Messages that one transaction adds to the search index.
pub(crate) const INDEX_BATCH: u32 = 256;
/// How long new messages wait for the search index, so that one transaction adds many. A search does not wait for it.
pub(crate) const INDEX_DELAY: Duration = Duration::from_secs(5);
/// A device's clock that differs from the service's by less than this counts as right.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// The most by which the service's time corrects a device's clock.
pub(crate) const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(2 * 86_400);
/// How long a request for the service's time may take.
pub(crate) const TIME_WAIT: Duration = Duration::from_secs(3);
/// How long a flush, a sync or a stop waits for the exchange of read positions, which needs a quorum.
pub(crate) const READ_POSITION_WAIT: Duration = Duration::from_secs(5);
/// Groups in one of the 16 account records with names. The one that was named longest ago is dropped.
pub(crate) const NAMES_PER_RECORD: usize = 128;

/// The maximum number of groups that a person can mute.
pub const MAX_MUTED_GROUPS: usize = 1000;

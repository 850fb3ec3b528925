//! Every bound of the client, with its unit.

use std::time::Duration;

/// How often one commit is built again after losing its epoch to somebody else's, in attempts.
pub const MAX_COMMIT_ATTEMPTS: u32 = 64;

/// How long a client that cannot process a commit waits for others to say the same, before it resynchronizes.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The former name of [`REPORT_TIMEOUT`].
#[doc(hidden)]
pub const REPORT_PATIENCE: Duration = REPORT_TIMEOUT;

/// How often it asks meanwhile.
pub const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// Members that one commit may add, remove or both.
pub const MAX_INTENT_MEMBERS: usize = 256;

/// Intents that wait in one group, or in the account. An invitation or removal counts once for each name.
pub const MAX_INTENTS: usize = 4 * MAX_DEFERRED_INVITATIONS;

/// Invitations that one call stores at a time.
pub const MAX_DEFERRED_INVITATIONS: usize = 4 * MAX_INTENT_MEMBERS;

/// Failed changes that are kept until the app takes them; the oldest beyond are deleted.
pub const MAX_FAILED_CHANGES: u32 = 1000;

/// Steps that one attempt may take, such as reading the log and claiming KeyPackages.
pub(crate) const STEPS_PER_ATTEMPT: u32 = 16;

/// For so many epochs after its external commit, a device takes the group's name from a member without the right to rename.
pub(crate) const NAME_WINDOW_EPOCHS: u64 = 8;

/// From so many members on a group is large: a commit's path costs more than 3 kB while the parent nodes of the tree are blank.
pub const LARGE_GROUP_MEMBERS: usize = 32;

/// The first key update in a large group is drawn from a time this long for each member, so that those who join together take turns.
pub const FIRST_UPDATE_SPREAD: Duration = Duration::from_secs(1);

/// Commits that are tried in order to find the proposals of others that cannot be committed.
pub const PROPOSAL_TRIALS: usize = 32;

/// Entries asked for in one page when catching up.
pub const READ_PAGE_ENTRIES: u32 = 256;

/// Entries applied in one transaction.
pub const FOLLOW_BATCH_ENTRIES: usize = 64;

/// Messages of one group that wait to be accepted by the log.
pub const MAX_OUTBOX_MESSAGES: usize = 1024;

/// Decrypted messages of one group that are kept. Older ones are deleted, except own messages that may have to be sent again.
pub const MAX_STORED_MESSAGES: u64 = 100_000;

/// That bound is enforced once in so many message numbers, because counting reads the whole history.
pub(crate) const TRIM_INTERVAL: u64 = 1024;

/// Late messages of one group that are remembered, so that their resends get the right position and are shown once.
pub(crate) const MAX_LATE_MESSAGES: u64 = 2 * MAX_STORED_MESSAGES;

/// Names of one group that wait for the log's decision. The lowest beyond are dropped.
pub(crate) const MAX_PROVISIONAL_NAMES: usize = 32;

/// Branch entries that are offered to a gateway, or asked of it, in one call.
pub const BRANCH_IDS: usize = 1024;

/// Branch entries that a gateway is told not to deliver again.
pub const KNOWN_BRANCH_ENTRIES: usize = 4096;

/// The same, once a gateway has given a cursor. These matter only at another gateway.
pub(crate) const KNOWN_BESIDE_CURSOR: usize = 64;

/// How often a message is submitted to a gateway that lacks what precedes it, before the client gives up waiting for that.
pub(crate) const GAP_ATTEMPTS: u32 = 3;

/// Branch entries that are brought to a gateway in one call, in bytes; a single one may be longer.
pub const UPLOAD_BRANCH_BYTES: usize = 3 * 1024 * 1024;

/// Longest application message before encryption, in bytes. Leaves room for framing, padding and the signature.
pub const MAX_BODY_BYTES: usize = group_log::limits::MAX_MESSAGE_BYTES - 4096;

/// Longest name that a client gives a group, in bytes.
pub const MAX_NAME_BYTES: usize = 128;

/// Longest answer accepted from a gateway, in bytes: a page of entries, each as large as the log allows at most.
pub const MAX_ANSWER_BYTES: usize = 64 * 1024 * 1024;

/// Events that a receiver may lag behind before it misses some. Messages are kept in the store all the same.
pub const EVENT_QUEUE: usize = 8192;

/// One-time KeyPackages that a client keeps with the gateway.
pub const ONE_TIME_KEY_PACKAGES: u32 = 20;

/// Clients whose KeyPackages are claimed in one call.
pub const CLAIM_CLIENTS: usize = 100;

/// KeyPackages in one upload.
pub const UPLOAD_BATCH: usize = 50;

/// Ordering latencies that are kept for reports; the oldest beyond are dropped.
pub const LATENCY_SAMPLES: usize = 20_000;

/// Messages of one sender that may arrive late within an epoch and still be decrypted.
pub const OUT_OF_ORDER_MESSAGES: u32 = 64;

/// Messages of one sender that may be missing in front of the next one.
pub const SKIPPED_MESSAGES: u32 = 2000;

/// Shortest pause before trying again.
pub const BACKOFF_MIN: Duration = Duration::from_millis(20);

/// Longest pause before trying again.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Longest pause of who lost to somebody else's commit in a DeMLS group: after a split many members commit at the same time.
pub const LOSS_PAUSE_MAX: Duration = Duration::from_millis(400);

/// How long to wait for a Welcome that the gateway does not have yet.
pub const WELCOME_WAIT: Duration = Duration::from_millis(300);

/// How long a command waits for another process to let go of the state file.
pub const STATE_FILE_WAIT: Duration = Duration::from_secs(5);

/// How often a running client looks whether its keys are old.
pub const UPKEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// How long one call may take before it counts as lost.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a group that does not get on may keep the others on the same stream waiting.
pub const LISTEN_STALL: Duration = Duration::from_secs(5);

/// How long a connection attempt may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between pings that find out whether a silent connection is dead.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Longest pause before the members that see a proposal commit it; each draws its own.
pub const PROPOSAL_COMMIT_DELAY: Duration = Duration::from_millis(800);

/// How long a client whose Welcome is unusable tries to join by an external commit, while other Welcomes wait.
pub const FALLBACK_JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Notices of one group that are kept; the oldest beyond are deleted.
pub const MAX_NOTICES: u32 = 1000;

/// Removed members of one group whose keys are remembered; the oldest beyond are forgotten.
pub const MAX_FORMER_MEMBERS: usize = 64;

/// Signature keys of others that are remembered; the oldest beyond are forgotten, unless they are verified.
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

/// How often a running device reads its account without being told of a change, and says that it is in use.
pub const OWN_GROUPS_INTERVAL: Duration = Duration::from_secs(86_400);

/// How long a message to a DeMLS group waits to learn who was revoked. There may be no quorum to say it.
pub(crate) const GONE_WAIT: Duration = Duration::from_secs(1);

/// What a transient message may say: the rest of what gateways take is for its signature.
pub const MAX_TRANSIENT_BODY_BYTES: usize = group_log::limits::MAX_TRANSIENT_BYTES - 256;

/// Changes of order that a receiver may lag behind.
pub(crate) const REORDERED_QUEUE: usize = 1024;

/// Transient messages that a receiver may lag behind.
pub(crate) const TRANSIENT_QUEUE: usize = 256;

/// Additions on branches that a member remembers in a group, to repeat them if their inviters do not.
pub(crate) const MAX_LOST_ADDITIONS: usize = 1024;

/// Lost additions that one call asks a gateway about.
pub(crate) const LISTED_LOST_ADDITIONS: usize = 256;

/// How long a new device whose branch has lost waits for a Welcome before it joins by itself, which drops what it has not read there.
pub(crate) const LOST_BRANCH_WAIT: Duration = Duration::from_secs(15);

/// For how long a member adds no new devices of others after such a commit was refused.
pub(crate) const NEW_DEVICES_PAUSE: Duration = Duration::from_secs(60);

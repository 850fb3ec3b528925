//! The bounds of the benchmarks.

use std::time::Duration;

/// How long a server may take until it answers.
pub(crate) const START_DEADLINE: Duration = Duration::from_secs(60);

/// Pause between two looks at a server that starts.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long one append may take, retries included. Longer than any server's own limit.
pub(crate) const APPEND_DEADLINE: Duration = Duration::from_secs(30);

/// Pause before a refused append is tried again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Attempts of one append with what the client knows; after that it asks the server for the position.
pub(crate) const ATTEMPTS_BEFORE_LOOKUP: u32 = 10;

/// Connections to a system that has no stream of batches.
pub(crate) const CONNECTIONS: usize = 4;

/// Submissions that wait to be written to one stream.
pub(crate) const STREAM_QUEUE: usize = 4096;

/// Submissions in one request of a stream.
pub(crate) const BATCH: usize = 256;

/// Bytes of one message to a process of the floor: a batch of the largest appends, and their framing.
pub(crate) const FLOOR_MESSAGE_MAX: usize = BATCH * (64 * 1024 + 64);

/// Bytes that a process of the floor may have received and not taken yet, of a stream and of a connection.
pub(crate) const FLOOR_WINDOW: u32 = 8 << 20;

/// Bytes after which a process of the floor adds no further message to a write.
pub(crate) const FLOOR_WRITE_MAX: usize = 4 << 20;

/// Appends that a process of the floor keeps for those who listen.
pub(crate) const FLOOR_HEARD: usize = 4096;

/// Entries that are published and have not reached all subscribers yet.
pub(crate) const PUBLISHED_AHEAD: u64 = 32;

/// Bytes of the file that a process of the floor writes over and over.
pub(crate) const FLOOR_SPACE: usize = 64 << 20;

/// Latencies above this count as this.
pub(crate) const LATENCY_MAX: Duration = Duration::from_secs(60);

/// Syncs from which the disk's own latency is taken.
pub(crate) const DISK_SAMPLES: usize = 400;

/// Times that a thread is woken to see what that takes.
pub(crate) const WAKE_SAMPLES: u32 = 1000;

/// Lines of a server's log that are shown when it did not start.
pub(crate) const LOG_TAIL_LINES: usize = 15;

/// Groups that are created at the same time.
pub(crate) const CREATED_AT_ONCE: usize = 1024;

/// Messages that make a log longer and are under way at the same time.
pub(crate) const GROWN_AT_ONCE: usize = 256;

/// Subscriptions of one connection. Servers allow some 200 streams.
pub(crate) const SUBSCRIBERS_PER_CONNECTION: u64 = 100;

/// How long a leader may take to appear after a restart.
pub(crate) const LEADER_DEADLINE: Duration = Duration::from_secs(60);

/// After a restart, memory is looked at when this much time has passed: what is flushed or replayed in the background is done then.
pub(crate) const SETTLED_WITHIN: Duration = Duration::from_secs(2);

/// How long one commit of the curve over members may take.
pub(crate) const ANSWER_DEADLINE: Duration = Duration::from_secs(10);

/// Commits at each size of a group.
pub(crate) const MEMBERS_COMMITS: usize = 100;

/// How long one attempt may take of what is done before a load: groups are created, turns are set.
pub(crate) const SETUP_ATTEMPT: Duration = Duration::from_secs(10);

/// For so long it is tried.
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause before a call is made again whose outcome is not known.
pub(crate) const RESEND_PAUSE: Duration = Duration::from_millis(10);

/// Groups or clients that are set up at the same time.
pub(crate) const SET_UP_AT_ONCE: usize = 32;

/// Longest commit that is read back.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Members of a group, unless they are what grows.
pub(crate) const MEMBERS: usize = 16;

/// Listeners of each group, key or subject, in the rows that have them.
pub(crate) const LISTENERS: usize = 4;

/// Commits that are prepared for each second of a load: with one in flight, and at most. Between these it grows with the square root.
pub(crate) const COMMITS_PREPARED: (f64, f64) = (1000.0, 6000.0);

/// Like [`COMMITS_PREPARED`], for application messages.
pub(crate) const MESSAGES_PREPARED: (f64, f64) = (2000.0, 25_000.0);

/// Commits or messages that are prepared for one load at most. They are kept in memory.
pub(crate) const PREPARED_MAX: usize = 500_000;

/// Commits or messages of one client at least: with fewer, the first client has run out before the last has begun.
pub(crate) const PREPARED_EACH_MIN: usize = 8;

/// Commits in flight while the gateway's processor time is measured by the size of the groups.
pub(crate) const SIZES_IN_FLIGHT: usize = 64;

/// Times that each processor checks the signatures of a commit to see what that takes.
pub(crate) const SIGNATURE_SAMPLES: usize = 500;

/// Where there is no bar, a long step says how far it is so often.
pub(crate) const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Groups that are prepared before they are created, where there are many.
pub(crate) const PREPARED_GROUPS: usize = 500;

/// Messages by which a client's cost of one is measured.
pub(crate) const CLIENT_MESSAGES: usize = 100;

/// Groups that an idle device listens to.
pub(crate) const DEVICE_GROUPS: usize = 5;

/// The nodes' flags in a cluster with retention. No run lasts long enough for it to delete anything.
pub(crate) const RETENTION_ARGS: [&str; 2] = ["--retain-hours", "720"];

//! The bounds of the topology benchmark.

use std::time::Duration;

/// Sites of one topology. All their processes run on this machine.
pub(crate) const SITES_MAX: usize = 15;

/// Sites of a matrix that get a node.
pub(crate) const MATRIX_VOTERS_MAX: usize = 7;

/// Bytes of a topology's file.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// A median below this share of its floor is reported. The floor has the mean of the links' jitter, and a median can have a little less.
pub(crate) const FLOOR_TOLERANCE: f64 = 0.98;

/// Largest weight of a site.
pub(crate) const MEMBERS_MAX: u32 = 1000;

/// Data shards of a cluster under test.
pub(crate) const DATA_SHARDS: u32 = 2;

/// What a turn is longer than two commits take.
pub(crate) const TURN_SLACK: Duration = Duration::from_millis(50);

/// Members of a group whose turns are measured: a round takes as many turns.
pub(crate) const TURN_MEMBERS_MAX: usize = 16;

/// Where members take turns, the load has this part of the rate: each commit waits for a round at most, in a group of its own.
pub(crate) const TURNS_RATE: f64 = 0.1;

/// Commits before the split, by which a client's storage is measured.
pub(crate) const STORAGE_COMMITS: u32 = 10;

/// Pause between two commits of one member in a split network.
pub(crate) const SPLIT_PAUSE: Duration = Duration::from_millis(100);

/// How long one attempt of a submission may take before the same bytes are sent again.
pub(crate) const ATTEMPT_DEADLINE: Duration = Duration::from_secs(10);

/// [`ATTEMPT_DEADLINE`] while links are cut or a leader is dead: what is lost should be noticed soon.
pub(crate) const PROBE_DEADLINE: Duration = Duration::from_secs(1);

/// Time between two probes of one site.
pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(50);

/// For so long there are probes beside the faults themselves: they come slower than planned while there is no service.
pub(crate) const PROBES_BESIDE: Duration = Duration::from_secs(30);

/// A timer that fires at most so late is the runtime's resolution, and not load that was held up.
pub(crate) const TIMER_RESOLUTION: Duration = Duration::from_millis(2);

/// How long the last deliveries may take after the load has ended.
pub(crate) const DELIVERY_DEADLINE: Duration = Duration::from_secs(20);

/// How long a change of leaders, or service after a fault, may take.
pub(crate) const RECOVERY_DEADLINE: Duration = Duration::from_secs(60);

/// Latencies above this count as this.
pub(crate) const LATENCY_MAX: Duration = Duration::from_secs(120);

/// The commits before a load, which are not measured, come at this many times its rate.
pub(crate) const WARM_UP_RATE: f64 = 3.0;

/// Groups of one load.
pub(crate) const GROUPS_MAX: usize = 512;

/// An application message of a group without an order, in bytes before encryption.
pub(crate) const MESSAGE_BYTES: usize = 32;

/// Members of a DGroup that decrypt, at each site, in a group of at most `SMALL_DGROUP` members; in a larger one it is one. All of them run
/// on this machine, and more would show its processor, not the network.
pub(crate) const SESSIONS_AT_SITE: usize = 2;

/// See [`SESSIONS_AT_SITE`].
pub(crate) const SMALL_DGROUP: usize = 16;

/// Items of a DGroup have this part of the rate of commits ...
pub(crate) const ITEMS_RATE: f64 = 0.25;

/// ... or less, if taking them in would use up more than this part of one core.
pub(crate) const ITEMS_CORE: f64 = 0.25;

/// How long the members of a DGroup may take to come together.
pub(crate) const DGROUP_DEADLINE: Duration = Duration::from_secs(180);

/// Key updates of `mls-client` by which the service's share of a commit is measured.
pub(crate) const ADDED_COMMITS: usize = 11;

/// Data shards of each cell of the topology `regions`.
pub(crate) const CELL_SHARDS: u32 = 4;

/// Times that an idle period, the load on one cell and the load on three follow one another, so that all see the same changes of the machine.
pub(crate) const SHARING_ROUNDS: u32 = 3;

/// The rate of that load, as a multiple of the usual one. Its cost has to stand out from that of an idle node, but each commit must be in
/// the log before the next one is due.
pub(crate) const SHARING_RATE: f64 = 2.0;

/// Groups of the load by which disks are compared ...
pub(crate) const DISK_GROUPS: usize = 24;

/// ... and the messages of each, per second of `--seconds`. A log file grows in steps of 256 KiB, so a node has to store megabytes.
pub(crate) const DISK_MESSAGES: f64 = 100.0;

/// One such message, in bytes before encryption.
pub(crate) const DISK_MESSAGE_BYTES: usize = 1024;

/// Groups that are created, and invitations that are made, to take the median of their times.
pub(crate) const SETUP_SAMPLES: usize = 7;

/// Groups in the shard that is moved, beside those that commit meanwhile.
pub(crate) const MOVED_GROUPS: usize = 10_000;

/// The load around that move, which begins after a tenth of this time.
pub(crate) const MOVE_LOAD: Duration = Duration::from_secs(30);

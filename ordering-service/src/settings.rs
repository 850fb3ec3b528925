//! The settings of a node: defaults < TOML file < environment < flags.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use concordat_proto::catalogue::{MAIN_REGION, REGION_NAME_FORMAT};
use group_log::Retention;
use service_kit::settings::{SettingsError, address, addresses, check_address, need, positive, printed};

use crate::{
    client_scope::ScopeRule,
    config::{CellName, Config, Join, LeaderPlacement, Placing, Preference, RetentionConfig, Waits},
    limits,
    raft::{
        compaction::{Compaction, SNAPSHOT_EVERY},
        timing::Profile,
    },
    storage::limits::{BLOCK_CACHE_BYTES, BLOCK_CACHE_MIB, SEGMENT_BYTES},
};

service_kit::settings! {
    /// All settings. Keys in the configuration file are the flag names with `_` in place of `-`.
    pub struct Settings {
        /// Id of this node: at least 1, and unique within a cluster. Defaults to the id in the
        /// certificate. With a certificate for any node, a random id is generated and stored when the data
        /// directory is initialized, so a node that loses its disk returns as a new node.
        #[arg(long, env = "CONCORDAT_NODE_ID")]
        pub node_id: Option<u64>,
        /// Data directory. It is created if it does not exist.
        #[arg(long, env = "CONCORDAT_DATA_DIR", value_name = "DIR")]
        pub data_dir: Option<PathBuf>,
        /// Address to listen on for gateways and operators [default: 127.0.0.1:7100].
        #[arg(long, env = "CONCORDAT_LISTEN", value_name = "HOST:PORT")]
        pub listen: Option<String>,
        /// Address to listen on for other nodes [default: 127.0.0.1:7200].
        #[arg(long, env = "CONCORDAT_PEER_LISTEN", value_name = "HOST:PORT")]
        pub peer_listen: Option<String>,
        /// Address to serve /livez, /readyz and /metrics on, over HTTP [default: 127.0.0.1:7300].
        #[arg(long, env = "CONCORDAT_ADMIN_LISTEN", value_name = "HOST:PORT")]
        pub admin_listen: Option<String>,
        /// Join a cluster automatically through these nodes (their --peer-listen addresses), retrying until
        /// one admits this node. An existing member with this node's peer address is considered lost and is
        /// removed. Comma-separated in the environment.
        #[arg(long, env = "CONCORDAT_JOIN", value_delimiter = ',', num_args = 1.., value_name = "HOST:PORT")]
        pub join: Option<Vec<String>>,
        /// With --join: address at which gateways and operators reach this node [default: as --listen].
        #[arg(long, env = "CONCORDAT_ADVERTISE", value_name = "HOST:PORT")]
        pub advertise: Option<String>,
        /// With --join: address at which other nodes reach this node [default: as --peer-listen].
        #[arg(long, env = "CONCORDAT_ADVERTISE_PEER", value_name = "HOST:PORT")]
        pub advertise_peer: Option<String>,
        /// With --join: the site (a location with its own network) of this node.
        #[arg(long, env = "CONCORDAT_SITE", value_name = "NAME")]
        pub site: Option<String>,
        /// With --join: if this node is a member with other addresses or another site than it advertises,
        /// replace them in the membership when it starts.
        #[arg(long, env = "CONCORDAT_UPDATE_ADDRESSES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        pub update_addresses: Option<bool>,
        /// Region of this node, such as eu. The nodes of a region store only the groups that were created
        /// there. It cannot change after the node has joined a cluster [default: main].
        #[arg(long, env = "CONCORDAT_REGION", value_name = "NAME")]
        pub region: Option<String>,
        /// Number of this node's cell within its region. All nodes of a cell store the same shards, so a
        /// region needs a second cell only for capacity [default: 1].
        #[arg(long, env = "CONCORDAT_CELL", value_name = "NUMBER")]
        pub cell: Option<u16>,
        /// With --join, on Kubernetes: the StatefulSet of this pod. When it is scaled down, the surplus nodes
        /// leave the cluster before they stop.
        #[arg(long, env = "CONCORDAT_STATEFUL_SET", value_name = "NAME")]
        pub stateful_set: Option<String>,
        /// Maximum time to delay shutdown while the quorum depends on this node, in seconds. The node keeps
        /// serving until enough other nodes are ready or it receives SIGINT. With --stateful-set, there is no
        /// delay when all nodes are being stopped [default: 0].
        #[arg(long, env = "CONCORDAT_STOP_HOLD_SECONDS", value_name = "SECONDS")]
        pub stop_hold_seconds: Option<u64>,
        /// Timing profile for the round-trip time between nodes: lan (up to 2 ms), region (30 ms) or wan (200
        /// ms). Must be the same on all nodes [default: lan].
        #[arg(long, env = "CONCORDAT_TIMING")]
        pub timing: Option<Profile>,
        /// Take a snapshot each time a shard's log has grown by this many entries [default: 200000].
        #[arg(long, env = "CONCORDAT_SNAPSHOT_EVERY", value_name = "ENTRIES")]
        pub snapshot_every: Option<u64>,
        /// Number of log entries to keep behind a snapshot, so that a node can catch up after a short outage
        /// without a snapshot transfer [default: 100000].
        #[arg(long, env = "CONCORDAT_KEEP_ENTRIES", value_name = "ENTRIES")]
        pub keep_entries: Option<u64>,
        /// Size of the database's cache for blocks and filters, in MiB (8 to 65536). Allow 64 per million
        /// groups; with less, group creation and restarts become slow [default: 64].
        #[arg(long, env = "CONCORDAT_BLOCK_CACHE_MIB", value_name = "MIB")]
        pub block_cache_mib: Option<u64>,
        /// Maximum time to wait for gateways to report their DeMLS branches before the cluster chooses
        /// between them, in milliseconds [default: 10000].
        #[arg(long, env = "CONCORDAT_COLLECT_MS", value_name = "MS")]
        pub collect_ms: Option<u64>,
        /// Evict a gateway that has been absent for this many hours; 0 disables this. Entries that it has not
        /// reported yet are marked late when they arrive [default: 168].
        #[arg(long, env = "CONCORDAT_EVICT_AFTER_HOURS", value_name = "HOURS")]
        pub evict_after_hours: Option<u64>,
        /// Maximum lease granted to a site (`mls-gateway serve --away-days`), in days; 0 grants no leases.
        /// While a site is disconnected, all members of its groups keep old keys, and retention is delayed.
        /// Must be the same on all nodes [default: 90].
        #[arg(long, env = "CONCORDAT_MAX_AWAY_DAYS", value_name = "DAYS")]
        pub max_away_days: Option<u32>,
        /// Number of newest entries to keep in groups that set no retention of their own; 0 keeps all. A
        /// client whose position in the log was deleted rejoins with an external commit [default: 0].
        #[arg(long, env = "CONCORDAT_RETAIN_ENTRIES", value_name = "ENTRIES")]
        pub retain_entries: Option<u64>,
        /// Hours to keep entries in groups that set no retention of their own; 0 keeps them forever
        /// [default: 0].
        #[arg(long, env = "CONCORDAT_RETAIN_HOURS", value_name = "HOURS")]
        pub retain_hours: Option<u64>,
        /// Maximum number of newest entries to keep per group, regardless of the group's policy; 0 means no
        /// limit [default: 0].
        #[arg(long, env = "CONCORDAT_RETAIN_ENTRIES_MAX", value_name = "ENTRIES")]
        pub retain_entries_max: Option<u64>,
        /// Maximum number of hours to keep entries, regardless of the group's policy; 0 means no limit
        /// [default: 0].
        #[arg(long, env = "CONCORDAT_RETAIN_HOURS_MAX", value_name = "HOURS")]
        pub retain_hours_max: Option<u64>,
        /// Interval between checks for entries that retention should delete, in seconds [default: 60].
        #[arg(long, env = "CONCORDAT_RETAIN_CHECK_SECONDS", value_name = "SECONDS")]
        pub retain_check_seconds: Option<u64>,
        /// Whether shard leaders move to the sites that submissions come from: auto or off [default: auto].
        /// Only gateways that set --site count. Set this and --prefer-leader to the same values on all nodes,
        /// because each shard follows the settings of its current leader.
        #[arg(long, env = "CONCORDAT_LEADER_PLACEMENT", value_name = "MODE")]
        pub leader_placement: Option<LeaderPlacement>,
        /// Site that should lead a shard, regardless of where submissions come from. Shard 0 is the
        /// directory. Repeatable; comma-separated in the environment.
        #[arg(long, env = "CONCORDAT_PREFER_LEADER", value_delimiter = ',', value_name = "SHARD=SITE")]
        pub prefer_leader: Option<Vec<Preference>>,
        /// Length of the window in which leader placement is evaluated, in milliseconds. A leader moves after
        /// another location was better for 6 consecutive windows, and not within 6 windows of the last leader
        /// change [default: 5000].
        #[arg(long, env = "CONCORDAT_PLACEMENT_WINDOW_MS", value_name = "MS")]
        pub placement_window_ms: Option<u64>,
        /// Restrict a gateway (by the name in its certificate) to clients whose ids match CLIENTS, where one
        /// `*` matches any characters: west=*@west.example. Repeatable; comma-separated in the environment.
        /// If any rule is set, a gateway without a rule cannot act for any client, unless there is a rule for
        /// the gateway `*`. Must be the same on all nodes.
        #[arg(long, env = "CONCORDAT_GATEWAY_CLIENTS", value_delimiter = ',', value_name = "GATEWAY=CLIENTS")]
        pub gateway_clients: Option<Vec<ScopeRule>>,
    }
}

impl Settings {
    /// What holds where nothing is set. The data directory has no default.
    pub(crate) fn defaults() -> Self {
        Self {
            listen: Some("127.0.0.1:7100".into()),
            peer_listen: Some("127.0.0.1:7200".into()),
            admin_listen: Some("127.0.0.1:7300".into()),
            timing: Some(Profile::Lan),
            snapshot_every: Some(SNAPSHOT_EVERY),
            keep_entries: Some(limits::LOG_ENTRIES_KEPT),
            block_cache_mib: Some(MIB_OF_BLOCKS),
            collect_ms: Some(millis(limits::COLLECT_FOR)),
            evict_after_hours: Some(limits::EVICT_AFTER.as_secs() / HOUR),
            max_away_days: Some(limits::MAX_AWAY_DAYS),
            retain_entries: Some(0),
            retain_hours: Some(0),
            retain_entries_max: Some(0),
            retain_hours_max: Some(0),
            retain_check_seconds: Some(limits::RETENTION_INTERVAL.as_secs()),
            leader_placement: Some(LeaderPlacement::Auto),
            placement_window_ms: Some(millis(limits::PLACEMENT_WINDOW)),
            ..Self::common_defaults()
        }
    }

    /// The configuration that they come to.
    ///
    /// # Errors
    /// A value that is missing or makes no sense; its key is named.
    pub(crate) fn config(self) -> Result<Config, SettingsError> {
        let (join, placing, settings) = (self.join()?, self.placing()?, printed(&self)?);
        let cell = self.cell_name()?;
        let config = Config {
            node_id: self.node_id.map(|id| positive("node_id", id)).transpose()?,
            join,
            updates_addresses: self.update_addresses.unwrap_or(false),
            cell,
            stateful_set: self.stateful_set,
            stop_hold: Duration::from_secs(self.stop_hold_seconds.unwrap_or(0)),
            data_dir: need("data_dir", "a directory", self.data_dir)?,
            listen: address("listen", self.listen)?,
            peer_listen: address("peer_listen", self.peer_listen)?,
            admin_listen: Some(address("admin_listen", self.admin_listen)?),
            timing: self.timing.unwrap_or_default(),
            compaction: Compaction {
                snapshot_every: positive("snapshot_every", self.snapshot_every.unwrap_or(SNAPSHOT_EVERY))?,
                keep_entries: self.keep_entries.unwrap_or(limits::LOG_ENTRIES_KEPT),
            },
            block_cache_bytes: block_cache(self.block_cache_mib.unwrap_or(MIB_OF_BLOCKS))?,
            segment_bytes: SEGMENT_BYTES,
            replication_entries: limits::REPLICATION_ENTRIES,
            waits: waits(
                positive("collect_ms", self.collect_ms.unwrap_or(millis(limits::COLLECT_FOR)))?,
                self.evict_after_hours,
                self.max_away_days.unwrap_or(limits::MAX_AWAY_DAYS),
            ),
            keeping: RetentionConfig {
                limits: retention(self.retain_entries, self.retain_hours),
                most: retention(self.retain_entries_max, self.retain_hours_max),
                look_every: Duration::from_secs(positive(
                    "retain_check_seconds",
                    self.retain_check_seconds.unwrap_or(limits::RETENTION_INTERVAL.as_secs()),
                )?),
            },
            placing,
            gateway_clients: self.gateway_clients.unwrap_or_default(),
            settings,
        };
        if config.data_dir.as_os_str().is_empty() {
            return Err(SettingsError::value("data_dir", "a directory", "an empty name"));
        }
        Ok(config)
    }

    fn cell_name(&self) -> Result<CellName, SettingsError> {
        let region = self.region.as_deref().unwrap_or(MAIN_REGION);
        let number = positive("cell", self.cell.unwrap_or(1).into())?;
        let name = format!("{region}/{number}").parse();
        name.map_err(|_| SettingsError::value("region", REGION_NAME_FORMAT, format!("{region:?}")))
    }

    fn placing(&self) -> Result<Placing, SettingsError> {
        let window_ms = self.placement_window_ms.unwrap_or(millis(limits::PLACEMENT_WINDOW));
        let mut preferred = BTreeMap::new();
        for Preference { shard, site } in self.prefer_leader.iter().flatten() {
            if preferred.insert(*shard, site.clone()).is_some_and(|before| before != *site) {
                let got = format!("two for shard {shard}");
                return Err(SettingsError::value("prefer_leader", "one site a shard", got));
            }
        }
        Ok(Placing {
            leaders: self.leader_placement.unwrap_or_default(),
            preferred,
            window: Duration::from_millis(positive("placement_window_ms", window_ms)?),
        })
    }

    fn join(&self) -> Result<Option<Join>, SettingsError> {
        if self.join.is_none() {
            return Ok(None);
        }
        let seeds = addresses("join", self.join.clone())?;
        if seeds.is_empty() {
            return Err(SettingsError::value("join", "host:port of at least one node", "nothing"));
        }
        let site = self.site.clone().unwrap_or_default();
        if site.len() > limits::NAME_BYTES {
            return Err(SettingsError::value(
                "site",
                format!("at most {} bytes", limits::NAME_BYTES),
                site.len(),
            ));
        }
        Ok(Some(Join {
            seeds,
            peer_address: reachable(
                "advertise_peer",
                self.advertise_peer.as_ref(),
                self.peer_listen.as_ref(),
            )?,
            address: reachable("advertise", self.advertise.as_ref(), self.listen.as_ref())?,
            site,
        }))
    }
}

/// Seconds of an hour.
const HOUR: u64 = 3600;

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// [`BLOCK_CACHE_BYTES`] in MiB.
const MIB_OF_BLOCKS: u64 = (BLOCK_CACHE_BYTES / MIB) as u64;
const MIB: usize = 1024 * 1024;

/// In bytes.
fn block_cache(mib: u64) -> Result<usize, SettingsError> {
    let bytes = usize::try_from(mib).ok().and_then(|mib| mib.checked_mul(MIB));
    bytes.filter(|_| BLOCK_CACHE_MIB.contains(&mib)).ok_or_else(|| {
        let expected = format!("{} to {} MiB", BLOCK_CACHE_MIB.start(), BLOCK_CACHE_MIB.end());
        SettingsError::value("block_cache_mib", expected, mib)
    })
}

fn waits(collect_ms: u64, evict_after_hours: Option<u64>, max_away_days: u32) -> Waits {
    let collect_for = Duration::from_millis(collect_ms);
    let hours = |hours: u64| Duration::from_secs(hours.saturating_mul(HOUR));
    let evict_after = evict_after_hours.map_or(limits::EVICT_AFTER, hours);
    Waits {
        collect_for,
        collect_at_least: limits::COLLECT_AT_LEAST.min(collect_for),
        evict_after: Some(evict_after).filter(|after| !after.is_zero()),
        max_away: hours(u64::from(max_away_days) * 24),
        evict_epochs: limits::EVICT_EPOCHS,
    }
}

fn retention(entries: Option<u64>, hours: Option<u64>) -> Retention {
    let set = |value: Option<u64>| value.filter(|value| *value > 0);
    Retention {
        max_entries: set(entries),
        max_age_ms: set(hours).map(|hours| hours.saturating_mul(HOUR * 1000)),
    }
}

/// Where others reach what this node listens on. Others can neither reach port 0 nor the address that stands for all.
fn reachable(
    key: &'static str,
    told: Option<&String>,
    listen: Option<&String>,
) -> Result<String, SettingsError> {
    let address = need(key, "host:port", told.or(listen).cloned())?;
    check_address(key, &address)?;
    if address.starts_with("0.0.0.0:") || address.starts_with("[::]:") || address.ends_with(":0") {
        return Err(SettingsError::value(key, "an address that other nodes can reach", address));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use service_kit::settings::{layered, printed};

    use super::*;

    fn complete() -> Settings {
        Settings { node_id: Some(3), data_dir: Some("/data".into()), ..Settings::defaults() }
    }

    type Spoil = fn(&mut Settings);

    #[test]
    fn each_value_is_checked_and_named() {
        assert!(complete().config().is_ok());
        let wrong: [(&str, Spoil); 16] = [
            ("placement_window_ms", |s| s.placement_window_ms = Some(0)),
            ("prefer_leader", |s| {
                let site = |site: &str| Preference { shard: 1, site: site.into() };
                s.prefer_leader = Some(vec![site("a"), site("b")]);
            }),
            ("block_cache_mib", |s| s.block_cache_mib = Some(7)),
            ("block_cache_mib", |s| s.block_cache_mib = Some(u64::MAX)),
            ("collect_ms", |s| s.collect_ms = Some(0)),
            ("join", |s| s.join = Some(vec!["n:7200".into(), "n".into()])),
            ("join", |s| s.join = Some(Vec::new())),
            ("advertise", |s| {
                s.join = Some(vec!["n:7200".into()]);
                s.listen = Some("0.0.0.0:7100".into());
            }),
            ("site", |s| {
                s.join = Some(vec!["n:7200".into()]);
                s.site = Some("x".repeat(300));
            }),
            ("node_id", |s| s.node_id = Some(0)),
            ("data_dir", |s| s.data_dir = Some("".into())),
            ("listen", |s| s.listen = Some("7100".into())),
            ("peer_listen", |s| s.peer_listen = Some(":7200".into())),
            ("admin_listen", |s| s.admin_listen = Some("host:port".into())),
            ("snapshot_every", |s| s.snapshot_every = Some(0)),
            ("retain_check_seconds", |s| s.retain_check_seconds = Some(0)),
        ];
        for (key, spoil) in wrong {
            let mut settings = complete();
            spoil(&mut settings);
            let error = settings.config().expect_err(key).to_string();
            assert!(error.contains(key), "{error}");
        }
    }

    #[test]
    fn printed_settings_are_a_file_that_means_the_same() {
        let preferred = vec![Preference { shard: 1, site: "north".into() }];
        let settings = Settings { prefer_leader: Some(preferred), ..complete() };
        let file = tempfile::NamedTempFile::new().expect("temporary file");
        std::fs::write(file.path(), printed(&settings).expect("printed")).expect("written");
        let read = layered(&Settings::defaults(), Some(file.path()), &Settings::default());
        assert_eq!(read.expect("valid"), settings);
    }
}

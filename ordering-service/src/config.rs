//! How a node is configured.

use std::{collections::BTreeMap, fmt, path::PathBuf, str::FromStr, time::Duration};

use group_log::Retention;
use serde::{Deserialize, Serialize};

pub use crate::{
    catalogue::CellName,
    raft::{compaction::Compaction, timing::Profile},
};
use crate::{
    client_scope::ScopeRule,
    limits::{self, DATA_SHARDS, NAME_BYTES},
    storage::limits::{BLOCK_CACHE_BYTES, SEGMENT_BYTES},
    types::{NodeId, ShardId},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The node's number: at least 1, and unique in a cluster. Without one, the number that the data directory was begun
    /// with; a number is drawn at random for an empty one.
    pub node_id: Option<NodeId>,
    /// Where its data lives. Created if it does not exist.
    pub data_dir: PathBuf,
    /// host:port that gateways and operators connect to. Port 0 takes a free one.
    pub listen: String,
    /// host:port that other nodes connect to. Port 0 takes a free one.
    pub peer_listen: String,
    /// host:port of /livez, /readyz and /metrics; None for no such listener.
    pub admin_listen: Option<String>,
    /// How the node becomes a member without an operator; None if it waits for one.
    pub join: Option<Join>,
    /// With `join`: whether a member replaces its addresses in the membership with those that it advertises.
    pub updates_addresses: bool,
    /// The cell that it joins. It cannot change afterwards.
    pub cell: CellName,
    /// On Kubernetes, with `join`: the StatefulSet that says how many nodes there are to be.
    pub stateful_set: Option<String>,
    /// How long a stop is put off at most while the quorum depends on this node.
    pub stop_hold: Duration,
    /// How far apart the nodes are.
    pub timing: Profile,
    /// When logs are compacted.
    pub compaction: Compaction,
    /// Blocks of the database kept in memory, in bytes.
    pub block_cache_bytes: usize,
    /// One file of the log, in bytes.
    pub segment_bytes: u64,
    /// The most entries in one append request.
    pub replication_entries: u64,
    /// How long a leader waits for gateways.
    pub waits: Waits,
    /// What is kept of groups' logs.
    pub keeping: RetentionConfig,
    /// Where leaders belong.
    pub placing: Placing,
    /// For which clients each gateway may speak; without any, all speak for all.
    pub gateway_clients: Vec<ScopeRule>,
    /// The settings that all this comes from, as a file, for operators to see. May be empty.
    pub settings: String,
}

/// How a node becomes a member by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Join {
    /// host:port for peers of nodes that may be members already.
    pub seeds: Vec<String>,
    /// host:port where this node's peers reach it.
    pub peer_address: String,
    /// host:port where gateways and operators reach it.
    pub address: String,
    /// The place with its own network that it stands in. May be empty.
    pub site: String,
}

impl Config {
    /// A node on loopback with free ports, for one process and for tests.
    pub fn local(node_id: NodeId, data_dir: PathBuf) -> Self {
        Self {
            node_id: Some(node_id),
            data_dir,
            listen: "127.0.0.1:0".into(),
            peer_listen: "127.0.0.1:0".into(),
            admin_listen: None,
            join: None,
            updates_addresses: false,
            cell: CellName::default(),
            stateful_set: None,
            stop_hold: Duration::ZERO,
            timing: Profile::Lan,
            compaction: Compaction::default(),
            block_cache_bytes: BLOCK_CACHE_BYTES,
            segment_bytes: SEGMENT_BYTES,
            replication_entries: limits::REPLICATION_ENTRIES,
            waits: Waits::default(),
            keeping: RetentionConfig::default(),
            placing: Placing::default(),
            gateway_clients: Vec::new(),
            settings: String::new(),
        }
    }
}

/// What is kept, and how often that is looked at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionConfig {
    /// How long entries are kept of groups that choose nothing. These, and the most, of the node that leads a shard are in force.
    pub limits: Retention,
    /// How long they are kept at most, whatever a group chooses.
    pub most: Retention,
    /// How often every group is looked at.
    pub look_every: Duration,
}

impl Default for RetentionConfig {
    /// Everything is kept.
    fn default() -> Self {
        let everything = Retention::default();
        RetentionConfig { limits: everything, most: everything, look_every: limits::RETENTION_INTERVAL }
    }
}

impl RetentionConfig {
    /// The configuration limits every group.
    pub(crate) fn is_limited(&self) -> bool {
        !self.limits.is_forever() || !self.most.is_forever()
    }

    /// `None` if everything is kept.
    pub(crate) fn to_wire(&self) -> Option<concordat_proto::raft::v1::RetentionLimits> {
        let default = self.limits.of_group(&group_log::Policy::default(), &self.most);
        self.is_limited().then_some(concordat_proto::raft::v1::RetentionLimits {
            default_entries: default.max_entries,
            default_age_ms: default.max_age_ms,
            max_entries: self.most.max_entries,
            max_age_ms: self.most.max_age_ms,
        })
    }
}

/// How long a leader waits for gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waits {
    /// A collection of reports is ended after so long, whoever has not reported.
    pub collect_for: Duration,
    /// A collection is not ended before, unless every registered gateway has reported: others may be about to come back, too.
    pub collect_at_least: Duration,
    /// A gateway that nobody has seen for so long is evicted from all groups; None for never.
    pub evict_after: Option<Duration>,
    /// A site's lease counts in place of that, if it is longer, but at most this much of it.
    pub max_away: Duration,
    /// A group evicts a site, or an absent gateway, that holds back so many epochs.
    pub evict_epochs: u64,
}

impl Default for Waits {
    fn default() -> Self {
        Waits {
            collect_for: limits::COLLECT_FOR,
            collect_at_least: limits::COLLECT_AT_LEAST,
            evict_after: Some(limits::EVICT_AFTER),
            max_away: Duration::from_secs(u64::from(limits::MAX_AWAY_DAYS) * 24 * 3600),
            evict_epochs: limits::EVICT_EPOCHS,
        }
    }
}

impl Waits {
    /// [`Waits::max_away`] in hours.
    pub(crate) fn max_away_hours(&self) -> u32 {
        u32::try_from(self.max_away.as_secs() / 3600).unwrap_or(u32::MAX)
    }
}

/// Whether leaders move by themselves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LeaderPlacement {
    /// To where it pays, or to the preferred site.
    #[default]
    Auto,
    /// They stay where elections and operators put them.
    Off,
}

impl FromStr for LeaderPlacement {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name {
            "auto" => Ok(Self::Auto),
            "off" => Ok(Self::Off),
            other => Err(format!("expected auto or off, got {other:?}")),
        }
    }
}

/// The leader of `shard` belongs to `site`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Preference {
    /// The shard: 0 is the directory.
    pub shard: ShardId,
    /// The site, as the membership names it.
    pub site: String,
}

impl FromStr for Preference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.trim().split_once('=').and_then(|(shard, site)| {
            let shard = shard.parse().ok().filter(|shard| *shard <= DATA_SHARDS)?;
            (1..=NAME_BYTES).contains(&site.len()).then(|| Self { shard, site: site.to_owned() })
        });
        parsed.ok_or_else(|| {
            format!(
                "expected SHARD=SITE, a shard of 0 to {DATA_SHARDS} and a name of 1 to {NAME_BYTES} bytes, such as 1=athens; got \
                 {text:?}"
            )
        })
    }
}

impl TryFrom<String> for Preference {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Preference> for String {
    fn from(preference: Preference) -> Self {
        preference.to_string()
    }
}

impl fmt::Display for Preference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.shard, self.site)
    }
}

/// How a node places the leaders of the shards that it leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placing {
    /// Whether it does.
    pub leaders: LeaderPlacement,
    /// The sites that the operator prefers.
    pub preferred: BTreeMap<ShardId, String>,
    /// The shortest time between two judgements.
    pub window: Duration,
}

impl Default for Placing {
    fn default() -> Self {
        Self {
            leaders: LeaderPlacement::default(),
            preferred: BTreeMap::new(),
            window: limits::PLACEMENT_WINDOW,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferences_are_read_as_they_are_printed() {
        let preference: Preference = "12=north=1".parse().expect("valid");
        assert_eq!((preference.shard, preference.site.as_str()), (12, "north=1"));
        assert_eq!(preference.to_string().parse(), Ok(preference));
        for bad in ["", "1", "1=", "=a", "x=a", "-1=a", "65=a", &format!("1={}", "x".repeat(256))] {
            let error = bad.parse::<Preference>().expect_err(bad);
            assert!(error.contains("SHARD=SITE"), "{error}");
        }
        assert_eq!("off".parse(), Ok(LeaderPlacement::Off));
        assert!("on".parse::<LeaderPlacement>().is_err());
    }
}

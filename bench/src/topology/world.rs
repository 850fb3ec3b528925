//! One design on one topology: the processes, the links between them, and a client at every site.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use links::{Cut, Links};
use serde::Serialize;
use tempfile::TempDir;
use testbed::{Cluster, ClusterOptions, Placement, wait::eventually};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Plan,
    limits::{DATA_SHARDS, RECOVERY_DEADLINE, TURN_SLACK},
    spec::{Event, Topology},
};
use crate::client::Client;

/// How commits are put into an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Design {
    /// Raft over the nodes of all sites.
    Consensus,
    /// One assigned server: a single voter at the home site.
    Lead,
}

impl Design {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Consensus => "consensus",
            Self::Lead => "lead",
        }
    }

    fn voters(self, topology: &Topology) -> Vec<String> {
        match self {
            Self::Consensus => topology.voters(),
            Self::Lead => vec![topology.home.clone()],
        }
    }
}

/// The node of the home site, which forms the cluster.
pub(crate) const HOME_NODE: u64 = 1;

/// Running processes.
pub(crate) struct World {
    pub(crate) topology: Topology,
    pub(crate) links: Arc<Links>,
    pub(crate) cluster: Cluster,
    /// One for each site that has members, with its share.
    pub(crate) clients: Vec<Client>,
    /// Sites of nodes.
    pub(crate) voters: Vec<String>,
}

impl World {
    pub(crate) async fn start(
        design: Design,
        topology: &Topology,
        dir: &Path,
        plan: &Plan,
    ) -> anyhow::Result<Self> {
        // The first node forms the cluster.
        let voters = design.voters(topology);
        let leaders = vec![topology.home.clone(); DATA_SHARDS as usize + 1];
        let world = Self::lay_out(topology, voters, DATA_SHARDS, &leaders, dir, plan)?;
        world.cluster.launch().await.context("starting the processes")?;
        world.lead_from_home().await?;
        world.introduce(plan).await?;
        Ok(world)
    }

    /// Starts the links, but no process. Nodes stand at the sites `voters`, and `leaders` has the preferred site of each shard.
    pub(super) fn lay_out(
        topology: &Topology,
        voters: Vec<String>,
        data_shards: u32,
        leaders: &[String],
        dir: &Path,
        plan: &Plan,
    ) -> anyhow::Result<Self> {
        let links = Arc::new(topology.links(plan.seed)?);
        let with_gateways = || topology.sites.iter().filter(|site| site.gateways > 0);
        let gateways: Vec<String> = with_gateways().map(|site| site.name.clone()).collect();
        // Whatever happens to a leader, its shard belongs to the same site again afterwards.
        let preferred = leaders
            .iter()
            .enumerate()
            .flat_map(|(shard, site)| ["--prefer-leader".into(), format!("{shard}={site}")]);
        let node_args =
            ["--timing".into(), topology.timing.name().into()].into_iter().chain(preferred).collect();
        let options = ClusterOptions {
            nodes: voters.len() as u64,
            gateways: gateways.len() as u64,
            data_shards,
            node_args,
            dir: Some(dir.to_owned()),
            placement: Some(Placement { links: Arc::clone(&links), nodes: voters.clone(), gateways }),
            ..plan.path.cluster()
        };
        let cluster = Cluster::prepare(options).context("laying out the processes")?;
        let mut clients = Vec::new();
        for (site, gateway) in with_gateways().zip(cluster.gateways()) {
            if site.members > 0 {
                clients.push(Client::new(&site.name, gateway.address(), cluster.client_dialer()?));
            }
        }
        Ok(Self { topology: topology.clone(), links, cluster, clients, voters })
    }

    /// Uploads the KeyPackages of the members of the plan's groups.
    pub(super) async fn introduce(&self, plan: &Plan) -> anyhow::Result<()> {
        self.clients.first().context("no site has members")?.introduce(plan.largest()).await
    }

    /// Hands every shard to the home site's node.
    pub(crate) async fn lead_from_home(&self) -> anyhow::Result<()> {
        for shard in 0..=DATA_SHARDS {
            self.lead_from(shard, HOME_NODE).await?;
        }
        Ok(())
    }

    /// Hands a shard to this node.
    pub(super) async fn lead_from(&self, shard: u32, node: u64) -> anyhow::Result<()> {
        let (mut last_leader, mut refusal) = (None, None);
        let led = eventually(format!("node {node} to lead shard {shard}"), RECOVERY_DEADLINE, async || {
            last_leader = self.cluster.current_leader(shard).await;
            if let Some(leader) = last_leader.filter(|leader| *leader != node) {
                // Refused while the node is still behind.
                refusal = self.cluster.node(leader).admin().transfer_leader(shard, node).await.err();
            }
            (last_leader == Some(node)).then_some(())
        });
        led.await.with_context(|| {
            let leader = last_leader.map_or("nobody".into(), |leader| format!("node {leader}"));
            let refusal = refusal.map_or("nothing".into(), |error| error.to_string());
            format!(
                "{leader} leads shard {shard}; the last transfer to node {node} was answered with: {refusal}"
            )
        })
    }

    /// Lets links come and go as the topology says, until the answer is dropped.
    pub(crate) fn keep_changing(&self) -> Option<AbortOnDropHandle<()>> {
        keep_changing(&self.links, &self.topology)
    }

    /// The [floor](floor_for) of a small commit, with one sync.
    pub(crate) fn floor(&self, site: &str, sync: Duration) -> Duration {
        floor_for(&self.topology, &self.voters, site, 0) + sync
    }

    /// The ids of all processes that run.
    pub(crate) fn processes(&self) -> Vec<u32> {
        let nodes = self.cluster.nodes().into_iter().filter_map(|node| node.service().id());
        nodes.chain(self.cluster.gateways().into_iter().filter_map(|g| g.service().id())).collect()
    }
}

/// Lets links come and go as the topology says, until the answer is dropped.
pub(crate) fn keep_changing(links: &Arc<Links>, topology: &Topology) -> Option<AbortOnDropHandle<()>> {
    if topology.changes.is_empty() {
        return None;
    }
    let (links, changes) = (Arc::clone(links), topology.changes.clone());
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            for change in &changes {
                sleep(Duration::from_secs_f64(change.after_s)).await;
                let [a, b] = &change.between;
                // Their names were checked when the topology was read.
                let _ = match change.event {
                    Event::Cut => links.cut_both(a, b, Cut::Stall),
                    Event::Heal => links.heal_both(a, b),
                };
            }
        }
    })))
}

/// The network's part of what a commit of this size takes if a leader at the home site answers it: to the leader and back, and from there
/// to a majority and back.
pub(super) fn floor_for(topology: &Topology, voters: &[String], site: &str, bytes: usize) -> Duration {
    let home = &topology.home;
    let others = voters.iter().filter(|voter| *voter != home);
    let sending = others.map(|voter| topology.sending(home, voter, bytes)).min().unwrap_or_default();
    topology.round_trip(site, home)
        + topology.sending(site, home, bytes)
        + topology.majority(home, voters)
        + sending
}

/// That floor for the site that is farthest from home, with the sites' nodes as voters.
pub(crate) fn slowest_of(topology: &Topology) -> Duration {
    let with_members = topology.sites.iter().filter(|site| site.members > 0);
    with_members.map(|site| floor_for(topology, &topology.voters(), &site.name, 0)).max().unwrap_or_default()
}

/// That floor as the mean over all members: with the sites' nodes as voters, or with one server at home.
pub(crate) fn floor_of(topology: &Topology, has_voters: bool) -> Duration {
    let voters = if has_voters { Design::Consensus } else { Design::Lead }.voters(topology);
    topology.mean(|site| floor_for(topology, &voters, site, 0))
}

/// The same until the last site with members has the commit.
pub(crate) fn delivery_floor_of(topology: &Topology) -> Duration {
    let one_way = |site: &str| topology.round_trip(site, &topology.home) / 2;
    let last = topology.sites.iter().filter(|site| site.members > 0).map(|site| one_way(&site.name)).max();
    topology.mean(one_way) + topology.majority(&topology.home, &topology.voters()) + last.unwrap_or_default()
}

/// The length of a turn: enough for the farthest member to receive the previous commit and submit its own.
pub(crate) fn turn_of(topology: &Topology, sync: Duration) -> Duration {
    (slowest_of(topology) + sync) * 2 + TURN_SLACK
}

/// Measures in a new folder in `data`.
///
/// # Errors
/// Those of `measure`, with the place of the folder, which is then kept.
pub(crate) async fn within<T>(
    data: &Path,
    prefix: &str,
    measure: impl AsyncFnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    std::fs::create_dir_all(data).with_context(|| format!("creating {}", data.display()))?;
    let dir = tempfile::Builder::new().prefix(prefix).tempdir_in(data)?;
    let measured = measure(dir.path()).await;
    measured.map_err(|error| kept(dir, error))
}

fn kept(dir: TempDir, error: anyhow::Error) -> anyhow::Error {
    let dir = dir.keep();
    error.context(format!("the data and logs of the processes are kept in {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_is_the_way_to_the_leader_and_to_the_nearest_majority() {
        let topology = Topology::find("continent").unwrap();
        // Virginia to itself, California and Oregon; the nearest follower is California. A round trip takes half of 0.5 ms of jitter
        // each way on top.
        let (california, oregon) = (72.74 + 0.5, 86.98 + 0.5);
        let ways = (0.0 + california + oregon) / 3.0;
        let millis = |voters| floor_of(&topology, voters).as_secs_f64() * 1e3;
        assert!((millis(false) - ways).abs() < 0.01, "{}", millis(false));
        assert!((millis(true) - ways - california).abs() < 0.01, "{}", millis(true));
        let slowest = slowest_of(&topology).as_secs_f64() * 1e3;
        assert!((slowest - oregon - california).abs() < 0.01, "{slowest}");
    }

    #[tokio::test]
    async fn a_folder_outlives_only_a_measurement_that_fails() {
        let data = tempfile::tempdir().unwrap();
        let left = || std::fs::read_dir(data.path()).unwrap().count();
        let ran = within(data.path(), "a-", async |dir| Ok(std::fs::write(dir.join("log"), "line")?)).await;
        ran.unwrap();
        assert_eq!(left(), 0);
        let failed = within::<()>(data.path(), "b-", async |dir| {
            std::fs::write(dir.join("log"), "line")?;
            anyhow::bail!("no leader")
        });
        let error = failed.await.unwrap_err();
        let told = format!("{error:#}");
        assert!(told.contains("kept in") && told.ends_with("no leader"), "{told}");
        assert_eq!(left(), 1, "{told}");
    }
}

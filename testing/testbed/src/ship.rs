//! A ship: ordering nodes and a gateway ashore, and gateways aboard that reach the nodes only over a line. With TLS and tokens.

use std::{num::NonZeroU64, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use links::{Cut, Links, Quality};
use mls_client::{Client, GroupId, GroupKind, NewGroup, Options, Randomness, Store};

use crate::{
    Cluster, ClusterOptions, Placement,
    check::Views,
    cluster::Gateway,
    limits::{READY_DEADLINE, STANDSTILL},
    wait::{eventually, until},
};

/// The names of the two sites.
pub const ABOARD: &str = "ship";
pub const ASHORE: &str = "shore";

/// The lease of the gateways aboard.
pub const AWAY_DAYS: u32 = 45;

/// The rate of the satellite line in each direction: 256 kbit/s.
pub const SATELLITE_BYTES_PER_SECOND: u64 = 32_000;

/// One direction of a geostationary satellite's line, whose round trip is 600 ms.
pub const SATELLITE: Quality = Quality {
    delay: Duration::from_millis(300),
    jitter: Duration::ZERO,
    bandwidth: NonZeroU64::new(SATELLITE_BYTES_PER_SECOND),
};

/// What to start.
#[derive(Debug, Clone)]
pub struct ShipOptions {
    pub nodes: u64,
    pub gateways_aboard: usize,
    /// Whether they run with `--away-days`, or as ordinary gateways.
    pub has_lease: bool,
    /// Whether the line has the small buffers that a [`SATELLITE`] needs. A line that stays fast is cheaper without them.
    pub is_narrow: bool,
    /// Where data and logs go, and stay. Without it: a temporary folder.
    pub dir: Option<PathBuf>,
}

impl Default for ShipOptions {
    fn default() -> Self {
        Self { nodes: 3, gateways_aboard: 1, has_lease: true, is_narrow: true, dir: None }
    }
}

/// What the line has carried, without the headers of TCP and IP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes from the ship to the shore.
    pub outbound: u64,
    pub inbound: u64,
    /// TCP segments with data, in both directions.
    pub segments: u64,
}

impl Traffic {
    /// What was added after `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            outbound: self.outbound - earlier.outbound,
            inbound: self.inbound - earlier.inbound,
            segments: self.segments - earlier.segments,
        }
    }
}

/// The line between [`ABOARD`] and [`ASHORE`]. It starts without delay or a limit.
#[derive(Debug)]
pub struct Line(Arc<Links>);

impl Line {
    pub fn new(is_narrow: bool) -> anyhow::Result<Self> {
        // The seed draws only jitter, and the line has none.
        let links =
            if is_narrow { Links::narrow([ABOARD, ASHORE], 0) } else { Links::start([ABOARD, ASHORE], 0) };
        Ok(Self(Arc::new(links?)))
    }

    /// So many nodes and gateways ashore, followed by so many gateways aboard.
    pub fn cluster_options(&self, nodes: u64, ashore: usize, aboard: usize) -> ClusterOptions {
        let gateways = [vec![ASHORE.to_owned(); ashore], vec![ABOARD.to_owned(); aboard]].concat();
        let sites = (0..nodes).map(|_| ASHORE.to_owned()).collect();
        ClusterOptions {
            nodes,
            gateways: gateways.len() as u64,
            placement: Some(Placement { links: Arc::clone(&self.0), nodes: sites, gateways }),
            remote_site: Some(ABOARD.to_owned()),
            ..ClusterOptions::default()
        }
    }

    /// The address at which a process aboard reaches `target` (host:port) ashore.
    pub fn open(&self, target: &str) -> anyhow::Result<String> {
        Ok(self.0.open(ABOARD, ASHORE, target)?)
    }

    /// Brings the line up, with this quality in both directions.
    pub fn up(&self, quality: Quality) -> anyhow::Result<()> {
        self.0.set_both(ABOARD, ASHORE, quality)?;
        self.0.heal_all();
        Ok(())
    }

    pub fn cut(&self, cut: Cut) -> anyhow::Result<()> {
        Ok(self.0.cut_both(ABOARD, ASHORE, cut)?)
    }

    pub fn traffic(&self) -> anyhow::Result<Traffic> {
        Ok(Traffic {
            outbound: self.0.bytes(ABOARD, ASHORE)?,
            inbound: self.0.bytes(ASHORE, ABOARD)?,
            segments: self.0.segments(ABOARD, ASHORE)? + self.0.segments(ASHORE, ABOARD)?,
        })
    }
}

/// All processes, and the line.
#[derive(Debug)]
pub struct Ship {
    pub cluster: Cluster,
    pub line: Line,
}

impl Ship {
    /// Starts everything with a fast line, as in port, and returns when it is ready.
    pub async fn start(options: ShipOptions) -> anyhow::Result<Self> {
        let ship = Self::prepare(options)?;
        ship.cluster.launch().await.context("starting the processes")?;
        Ok(ship)
    }

    /// Lays everything out without starting a process.
    pub fn prepare(options: ShipOptions) -> anyhow::Result<Self> {
        let line = Line::new(options.is_narrow)?;
        let placed = line.cluster_options(options.nodes, 1, options.gateways_aboard);
        let cluster = Cluster::prepare(ClusterOptions { dir: options.dir, ..placed })?;
        for gateway in cluster.gateways()[1..].iter().filter(|_| options.has_lease) {
            gateway.service().add_args(["--away-days".to_owned(), AWAY_DAYS.to_string()]);
        }
        Ok(Self { cluster, line })
    }

    /// The gateway ashore.
    pub fn ashore(&self) -> Arc<Gateway> {
        Arc::clone(&self.cluster.gateways()[0])
    }

    /// A gateway aboard, counted from 0.
    pub fn aboard(&self, number: usize) -> Arc<Gateway> {
        Arc::clone(&self.cluster.gateways()[1 + number])
    }

    /// A client at `gateway` that has published its KeyPackages, which needs the line. It does not run yet.
    pub async fn client(&self, name: &str, gateway: &Gateway, store: Store) -> anyhow::Result<Client> {
        let (clients, rng) = (self.cluster.clients(), Randomness::from_os());
        let client = clients.open(name, gateway.address(), store, Options::default(), rng)?;
        client
            .publish_key_packages()
            .await
            .with_context(|| format!("publishing the KeyPackages of {name}"))?;
        Ok(client)
    }

    /// Waits until the first gateway aboard has copied so many accounts. It copies a new contact a moment after the group is made, and can
    /// invite only those whom it knows once the line is cut.
    pub async fn until_known(&self, people: usize) -> anyhow::Result<()> {
        let is_copied = async || {
            let status = self.aboard(0).service().status().await.ok()?;
            (status["known_people"].as_u64()? >= people as u64).then_some(())
        };
        Ok(eventually("the site to copy the accounts", STANDSTILL, is_copied).await?)
    }

    /// Entries that the first gateway aboard has accepted and the cluster has not acknowledged.
    pub async fn backlog(&self) -> anyhow::Result<u64> {
        let metrics = self.aboard(0).service().metrics().await?;
        Ok(metrics.sum("concordat_gateway_backlog_entries").context("the gateway shows no backlog")? as u64)
    }
}

/// The first of `members` creates a DeMLS group and invites the others, which have to be running. Needs the line.
pub async fn found_group(members: &[&Client]) -> anyhow::Result<GroupId> {
    let (founder, others) = members.split_first().context("a group needs a member")?;
    let new = NewGroup { kind: GroupKind::Demls, ..NewGroup::default() };
    let group = founder.create_group(new).await.context("creating a group")?;
    let others: Vec<_> = others.iter().map(|other| other.id().clone()).collect();
    founder.invite(&group, &others).await.context("inviting the members")?;
    until("all members to join", READY_DEADLINE, || {
        Views::of(members.iter().copied(), &group).disagreements().is_empty().then_some(())
    })
    .await?;
    Ok(group)
}

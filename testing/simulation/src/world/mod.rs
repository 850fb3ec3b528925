//! The nodes and gateways of a simulated cluster: each on a host of its own, started, ended and started again.

mod disks;
mod end;
mod operator;
mod regions;
mod start;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use concordat_proto::ordering::v1::NodeAddress;
use group_log::fork::GatewayId;
use mls_gateway::store::Store;
use ordering_service::{
    config::{Profile, Waits},
    node::Node,
};
use parking_lot::Mutex;
use testbed::{
    cluster::{AdminClient, Dialer, Member},
    load::Ground,
    ordering::OrderingClient,
};
use tokio_util::sync::CancellationToken;

pub use self::regions::successor_of;
use crate::{
    machine::{Host, Syncs},
    wire::{CLIENTS, GATEWAYS, Party, Wire, ip_of, site_of},
};

/// Where gateways listen for clients, and for one another.
const API_PORT: u16 = 7400;
const RELAY_PORT: u16 = 7402;

/// How a process ends without being asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// It is killed. What it wrote is there.
    Killed,
    /// Its machine loses power: what was not synced may be gone, and nobody is told.
    PowerLost,
    /// Its disk is gone with it.
    DiskLost,
}

/// What all nodes have in common.
#[derive(Debug, Clone)]
pub struct Common {
    /// What everything that is drawn here follows from.
    pub seed: u64,
    /// How far apart they are.
    pub timing: Profile,
    /// Data shards.
    pub data_shards: u32,
    /// Gateways. Where there are several, they carry groups with branches on.
    pub gateways: u64,
    /// A sync takes a node about so long, ...
    pub sync_takes: Duration,
    /// ... and does this.
    pub syncs: Syncs,
    /// Leaders look for logs to shorten all the time.
    pub shortens_logs: bool,
    /// Some nodes know only an older feature level until they are restarted.
    pub has_older_nodes: bool,
    /// Gateways that stand at sites, and the bounds that go with them.
    pub sites: Sites,
}

/// Gateways that may be away for long. Without any, all bounds are the defaults.
#[derive(Debug, Clone, Default)]
pub struct Sites {
    /// The numbers of each site's gateways. They have relays only with one another.
    pub gateways: Vec<Vec<u64>>,
    /// Their lease.
    pub away: Duration,
    /// What they keep.
    pub keeping: mls_gateway::demls::RetentionConfig,
    /// How long nodes wait for them.
    pub waits: Waits,
}

impl Sites {
    /// The site of a gateway, if it stands at one.
    pub fn of(&self, gateway: u64) -> Option<usize> {
        self.gateways.iter().position(|site| site.contains(&gateway))
    }
}

/// Called in every process after each of its steps, with the node if it is one.
pub type AfterStep = Arc<dyn Fn(Option<&Node>) + Send + Sync>;

/// A simulated cluster.
pub struct World {
    wire: Wire,
    dir: PathBuf,
    common: Common,
    /// The region of each site, if the cluster has regions.
    regions: &'static [&'static str],
    after_step: AfterStep,
    dialer: Dialer,
    /// The most entries in one append request, if that is less than usual.
    replication_entries: Option<u64>,
    /// Knows every node that there ever was.
    client: OrderingClient,
    nodes: Mutex<BTreeMap<u64, Process>>,
    gateways: Mutex<BTreeMap<u64, Process>>,
    /// Nodes that would only fail again.
    ailing: Mutex<BTreeSet<u64>>,
    /// Gateways that have lost their disk once.
    lost: Mutex<BTreeSet<u64>>,
}

/// A node or a gateway that runs, or ran.
#[derive(Clone)]
struct Process {
    party: Party,
    host: Host,
    /// Where it keeps its data. Every host has another folder, because nobody tells the database of one that it is over.
    dir: PathBuf,
    lives: u32,
    /// The node, as long as it runs.
    node: Arc<OnceLock<Weak<Node>>>,
    /// Whom a cluster waits for, if this is a gateway with branches.
    gateway: Arc<OnceLock<GatewayId>>,
    /// What it keeps of them, as long as it runs.
    store: Arc<OnceLock<Weak<Store>>>,
    stop: CancellationToken,
    /// It ends because its storage has failed.
    failed: CancellationToken,
    /// Its last thread has ended.
    stopped: CancellationToken,
    is_up: bool,
    /// Blocks of its disk were damaged: it may refuse to start.
    damaged: bool,
}

impl World {
    /// Nobody is there yet. To be called by whoever is to be the clients.
    pub fn new(wire: Wire, dir: PathBuf, common: Common, after_step: AfterStep) -> Self {
        let dialer = Dialer::over(wire.join(CLIENTS));
        let (nodes, gateways, ailing, lost) = <_>::default();
        let client = OrderingClient::through(dialer.clone(), Vec::new());
        let (regions, replication_entries) = (&[], None);
        Self {
            wire,
            dir,
            common,
            regions,
            after_step,
            dialer,
            replication_entries,
            client,
            nodes,
            gateways,
            ailing,
            lost,
        }
    }

    /// Leaders send at most so many entries at once, so that a short log is copied in parts, as a long one is.
    #[must_use]
    pub fn with_replication_entries(self, replication_entries: Option<u64>) -> Self {
        Self { replication_entries, ..self }
    }

    /// The network.
    pub fn wire(&self) -> &Wire {
        &self.wire
    }

    /// How nodes were configured.
    pub fn common(&self) -> &Common {
        &self.common
    }

    /// Whether there is such a node, be it running or not.
    pub fn has_node(&self, id: u64) -> bool {
        self.nodes.lock().contains_key(&id)
    }

    /// Whether a node runs.
    pub fn is_up(&self, id: u64) -> bool {
        self.nodes.lock().get(&id).is_some_and(|process| process.is_up)
    }

    /// Whether a gateway runs.
    pub fn is_gateway_up(&self, number: u64) -> bool {
        self.gateways.lock().get(&number).is_some_and(|process| process.is_up)
    }

    /// The host of a node that runs.
    pub fn host(&self, id: u64) -> Option<Host> {
        self.nodes.lock().get(&id).filter(|process| process.is_up).map(|process| process.host)
    }

    /// Where a node keeps its data; one that has ended will start from there.
    pub fn disk(&self, id: u64) -> Option<PathBuf> {
        self.nodes.lock().get(&id).map(|process| process.dir.clone())
    }

    /// The node itself, for whoever looks into it for a moment.
    pub fn node(&self, id: u64) -> Option<Arc<Node>> {
        let nodes = self.nodes.lock();
        let process = nodes.get(&id).filter(|process| process.is_up && !process.host.is_over())?;
        process.node.get()?.upgrade()
    }

    /// The numbers of all nodes, be they running or not.
    pub fn node_ids(&self) -> Vec<u64> {
        self.nodes.lock().keys().copied().collect()
    }

    /// A node that takes itself for the leader of a shard.
    pub fn leader(&self, shard: u32) -> Option<u64> {
        let follows = |id| self.node(id)?.shards.get()?.get(shard)?.view().leader;
        self.node_ids().into_iter().find(|id| follows(*id) == Some(*id))
    }

    /// What the running gateways keep of groups with branches.
    pub fn stores(&self) -> Vec<Arc<Store>> {
        let gateways = self.gateways.lock();
        gateways
            .values()
            .filter(|process| process.is_up)
            .filter_map(|process| process.store.get()?.upgrade())
            .collect()
    }

    /// What one gateway keeps of groups with branches, if it runs.
    pub fn store(&self, number: u64) -> Option<Arc<Store>> {
        self.gateways.lock().get(&number).filter(|process| process.is_up)?.store.get()?.upgrade()
    }

    /// The host of a gateway that runs.
    pub fn gateway_host(&self, number: u64) -> Option<Host> {
        self.gateways.lock().get(&number).filter(|process| process.is_up).map(|process| process.host)
    }

    /// Whether all nodes run, and none is about to end.
    pub fn is_sound(&self) -> bool {
        let is_sound = |node: &Process| node.is_up && !node.host.is_over() && !node.failed.is_cancelled();
        self.nodes.lock().values().all(is_sound)
    }

    /// An operator's client of a node.
    pub fn admin(&self, id: u64) -> AdminClient {
        AdminClient::new(&address_of(id), &self.dialer)
    }

    /// host:port of a node's API.
    pub fn node_address(&self, id: u64) -> String {
        address_of(id)
    }

    /// host:port of a gateway's API.
    pub fn gateway_address(&self, number: u64) -> String {
        gateway_address(number, API_PORT)
    }

    /// All nodes.
    pub fn members(&self) -> Vec<Member> {
        let member = |id: &u64| Member {
            id: *id,
            name: format!("node-{id}"),
            address: address_of(*id),
            admin: self.admin(*id),
        };
        self.nodes.lock().keys().map(member).collect()
    }

    /// Every party but the clients.
    pub fn parties(&self) -> Vec<Party> {
        let (nodes, gateways) = (self.nodes.lock(), self.gateways.lock());
        nodes.values().chain(gateways.values()).map(|process| process.party).collect()
    }

    /// What clients need to know.
    pub fn ground(&self) -> Ground {
        let members = self.members();
        let gateways = self.gateways.lock();
        Ground {
            client: self.client.clone(),
            caller: self.dialer.clone(),
            members,
            gateways: gateways.keys().map(|number| gateway_address(*number, API_PORT)).collect(),
        }
    }
}

fn site(party: Party) -> String {
    format!("site-{}", site_of(party))
}

/// A node and its [successors](successor_of) are one party.
fn node_party(id: u64) -> Party {
    Party::try_from(id % u64::from(GATEWAYS)).unwrap_or(Party::MAX)
}

/// Who a gateway is on the wire.
pub fn gateway_party(number: u64) -> Party {
    GATEWAYS + Party::try_from(number).unwrap_or(0)
}

fn gateway_address(number: u64, port: u16) -> String {
    format!("{}:{port}", Ipv4Addr::from(ip_of(gateway_party(number))))
}

fn address_of(id: u64) -> String {
    format!("{}:7100", Ipv4Addr::from(ip_of(node_party(id))))
}

fn node_address(node_id: u64) -> NodeAddress {
    let address = address_of(node_id);
    NodeAddress {
        node_id,
        peer_address: address.replace(":7100", ":7200"),
        address,
        site: site(node_party(node_id)),
    }
}

//! The nodes and gateways of a simulated cluster: each on a host of its own, started, ended and started again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    thread,
    time::Duration,
};

use concordat_proto::ordering::v1::NodeAddress;
use futures::future::BoxFuture;
use group_log::{Retention, fork::GatewayId};
use mls_gateway::{
    demls::{Store, Times},
    dimls::DimlsParts,
    server::{DemlsParts, Gateway, Parts},
};
use ordering_service::{
    config::{Compaction, Config, Profile, RetentionConfig, Waits},
    node::Node,
    server::{Seams, Server},
    storage::space::FreeSpace,
    types::NEWEST_RULES,
};
use parking_lot::Mutex;
use rand::Rng;
use service_kit::{net::SharedNetwork, rng::Randomness};
use testbed::{
    cluster::{AdminClient, AdminError, Dialer, Member},
    load::Ground,
    ordering::OrderingClient,
    seed,
    wait::{eventually, until},
};
use tokio::{
    runtime::Builder,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    machine::{Host, Room, Syncs, copy_disk},
    wire::{CLIENTS, GATEWAYS, Party, Wire, ip_of, site_of},
};

/// Where gateways listen for clients, and for one another.
const API_PORT: u16 = 7400;
const RELAY_PORT: u16 = 7402;
/// The number of a node that takes the place of a damaged one is so much higher.
const SPARE_NODES: u64 = 20;
/// How often it is looked whether a node has ended by itself.
const SUPERVISED_EVERY: Duration = Duration::from_millis(500);
/// A node that was asked to stop has done so after this time.
const STOPPED_WITHIN: Duration = Duration::from_secs(120);
/// A node that was started answers after this time.
const STARTED_WITHIN: Duration = Duration::from_secs(30);
/// A node whose power is to fail syncs its log within this time, or it fails anyway.
const SYNCED_WITHIN: Duration = Duration::from_millis(500);
/// An operator has a change of the cluster carried out within this time, whatever goes wrong meanwhile.
const CHANGED_WITHIN: Duration = Duration::from_secs(300);

/// An operator takes a node that has not answered within this time for dead, and asks another one.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(4);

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
    after_step: AfterStep,
    dialer: Dialer,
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
        Self { wire, dir, common, after_step, dialer, client, nodes, gateways, ailing, lost }
    }

    /// The network.
    pub fn wire(&self) -> &Wire {
        &self.wire
    }

    /// How nodes were configured.
    pub fn common(&self) -> &Common {
        &self.common
    }

    /// Starts a node, a new one or one that has ended.
    pub fn start_node(&self, id: u64) -> io::Result<()> {
        let party = node_party(id);
        let (process, network) = self.process(&mut self.nodes.lock(), id, party, "node");
        if process.lives == 1 {
            self.client.add_address(&address_of(id));
        }
        let ip = Ipv4Addr::from(ip_of(party));
        let mut keeping = RetentionConfig::default();
        if self.common.shortens_logs {
            // With a limit for all groups no look is left out. No run reaches it.
            keeping.most = Retention { max_entries: Some(1 << 30), max_age_ms: None };
            keeping.look_every = Duration::from_millis(400);
        }
        // Each time with other settings, and with a log so short that its files end all the time.
        let mut rng = seed::rng(self.common.seed, u64::from(party) << 32 | u64::from(process.lives));
        let config = Config {
            listen: format!("{ip}:7100"),
            peer_listen: format!("{ip}:7200"),
            timing: self.common.timing,
            compaction: Compaction {
                snapshot_every: 1 << rng.random_range(3..7),
                keep_entries: 1 << rng.random_range(1..7),
            },
            keeping,
            waits: self.common.sites.waits.clone(),
            block_cache_bytes: 8 << 20,
            segment_bytes: 1 << rng.random_range(12..20),
            ..Config::local(id, process.dir.clone())
        };
        let rules = if process.lives == 1 && rng.random_ratio(1, 6) && self.common.has_older_nodes {
            rng.random_range(0..NEWEST_RULES)
        } else {
            NEWEST_RULES
        };
        let seams =
            Seams { network, free_space: Some(Arc::new(Disk(process.host))), rules, ..Seams::system() };
        let (node, stop, damaged) = (process.node.clone(), process.stop.clone(), process.damaged);
        let failed = process.failed.clone();
        self.mend_disk(process.host);
        self.launch(format!("node-{id}"), process, async move {
            let running = match Server::start(config, seams).await {
                Ok(running) => running,
                Err(error) if damaged => return tracing::info!("node {id} does not start: {error}"),
                Err(error) => panic!("node {id} does not start: {error}"),
            };
            let _ = node.set(Arc::downgrade(running.node()));
            tokio::select! {
                () = stop.cancelled() => {}
                why = running.failed() => {
                    tracing::info!("node {id} fails: {why}");
                    failed.cancel();
                }
            }
            running.stop().await;
        })
    }

    /// Starts a gateway, a new one or one that has ended.
    pub fn start_gateway(&self, number: u64) -> io::Result<()> {
        let party = gateway_party(number);
        let (process, network) = self.process(&mut self.gateways.lock(), number, party, "gateway");
        let ordering = self.nodes.lock().keys().map(|id| address_of(*id)).collect();
        let sites = self.common.sites.clone();
        let others = (1..=self.common.gateways)
            .filter(|other| *other != number && sites.of(*other) == sites.of(number));
        let peers: Vec<String> = others.map(|other| gateway_address(other, RELAY_PORT)).collect();
        let (stop, dir, times) =
            (process.stop.clone(), process.dir.join("db"), Times::of(self.common.timing));
        let (id, store) = (process.gateway.clone(), process.store.clone());
        let streams = DimlsParts { peers: peers.clone(), ..DimlsParts::new(process.dir.join("streams")) };
        self.launch(format!("gateway-{number}"), process, async move {
            let listen = async |port| match network.listen(gateway_address(number, port)).await {
                Ok(incoming) => incoming,
                Err(error) => panic!("gateway {number} can not listen: {error}"),
            };
            let (incoming, relay) = (listen(API_PORT).await, listen(RELAY_PORT).await);
            let mut parts = Parts::new(ordering, incoming, network.clone(), Randomness::from_os());
            parts.site = site(party);
            parts.members_only = true;
            parts.dimls = Some(streams);
            let mut demls = DemlsParts { times, relay: Some(relay), peers, ..DemlsParts::new(dir) };
            if sites.of(number).is_some() {
                parts.away = Some(sites.away);
                demls.keeping = sites.keeping;
            }
            parts.demls = Some(demls);
            let gateway = match Gateway::start(parts) {
                Ok(gateway) => gateway,
                Err(error) => panic!("gateway {number} does not start: {error}"),
            };
            if let Some(branches) = gateway.demls() {
                let _ = id.set(branches.store().gateway_id());
                let _ = store.set(Arc::downgrade(branches.store()));
            }
            stop.cancelled().await;
            gateway.stop().await;
        })
    }

    /// Makes room for the next life of a process.
    fn process(
        &self,
        processes: &mut BTreeMap<u64, Process>,
        id: u64,
        party: Party,
        name: &str,
    ) -> (Process, SharedNetwork) {
        let host = Host::boot(true);
        let before = processes.get(&id);
        let lives = before.map_or(1, |process| process.lives + 1);
        let dir =
            before.map_or_else(|| self.dir.join(format!("{name}-{id}-1")), |process| process.dir.clone());
        let process = Process {
            party,
            host,
            dir: dir.clone(),
            lives,
            node: Arc::default(),
            gateway: before.map(|process| process.gateway.clone()).unwrap_or_default(),
            store: Arc::default(),
            stop: CancellationToken::new(),
            failed: CancellationToken::new(),
            stopped: CancellationToken::new(),
            is_up: true,
            damaged: before.is_some_and(|process| process.damaged),
        };
        processes.insert(id, process.clone());
        (process, self.wire.join(party))
    }

    fn launch(
        &self,
        name: String,
        process: Process,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let (wire, work): (_, BoxFuture<'static, ()>) = (self.wire.clone(), Box::pin(work));
        let (check, node) = (self.after_step.clone(), process.node.clone());
        let after_step = move || check(node.get().and_then(Weak::upgrade).as_deref());
        let run = move || {
            process.host.enter();
            match Builder::new_current_thread().enable_all().on_thread_park(after_step).build() {
                Ok(runtime) => runtime.block_on(work),
                Err(error) => panic!("no runtime: {error}"),
            }
            wire.left(process.party, false);
            process.stopped.cancel();
        };
        thread::Builder::new().name(name).spawn(run).map(drop)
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

    /// Ends a node's process and flips a byte in one of the files of its log or its database. An operator has to put another one in its place.
    pub fn damage_node(&self, id: u64, luck: u64) -> anyhow::Result<()> {
        self.end_node(id, End::Killed)?;
        let mut nodes = self.nodes.lock();
        let Some(process) = nodes.get_mut(&id) else { return Ok(()) };
        let mut files = Vec::new();
        for folder in ["log", "db"] {
            for entry in fs::read_dir(process.dir.join(folder)).into_iter().flatten() {
                let path = entry?.path();
                let kind = path.extension().unwrap_or_default();
                if ["segment", "sst"].iter().any(|damaged| kind == *damaged) {
                    files.push(path);
                }
            }
        }
        files.sort();
        let luck = usize::try_from(luck)?;
        let Some(path) = files.get(luck % files.len().max(1)) else { return Ok(()) };
        let mut bytes = fs::read(path)?;
        let at = luck / files.len() % bytes.len().max(1);
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << (luck % 8);
        }
        fs::write(path, bytes)?;
        process.damaged = true;
        tracing::info!(node = id, ?path, at, "a byte was flipped");
        Ok(())
    }

    /// Restarts the machine of a node whose disk has dropped a write. An operator has to put another one in its place.
    pub async fn reboot_damaged(&self, id: u64) -> anyhow::Result<()> {
        self.stop_node(id).await?;
        if let Some(process) = self.nodes.lock().get_mut(&id).filter(|process| !process.is_up) {
            let next = process.dir.with_extension("rebooted");
            copy_disk(&process.dir, &next, true)?;
            (process.dir, process.damaged) = (next, true);
        }
        Ok(self.start_again(id)?)
    }

    /// Ends a node's process at once. It can be started again.
    pub fn end_node(&self, id: u64, how: End) -> io::Result<()> {
        self.end(&mut self.nodes.lock(), id, "node", how)
    }

    /// Lets a node lose its power in the middle of a sync. It can be started again.
    pub async fn lose_power(&self, id: u64) -> io::Result<()> {
        let Some(host) = self.host(id) else { return Ok(()) };
        self.is_ailing(id, true);
        host.end_at_sync();
        let _ = until(format!("node {id} to sync"), SYNCED_WITHIN, || host.is_over().then_some(())).await;
        self.is_ailing(id, false);
        if self.host(id) == Some(host) { self.end_node(id, End::PowerLost) } else { Ok(()) }
    }

    /// Ends a gateway's process at once, and its disk is gone. Another one takes its place, and an operator gives the lost one up.
    pub async fn lose_gateway(&self, number: u64) -> anyhow::Result<()> {
        if !self.is_gateway_up(number) {
            return Ok(());
        }
        let before = self.gateways.lock().get(&number).and_then(|process| process.gateway.get().copied());
        self.end_gateway(number, End::DiskLost)?;
        self.lost.lock().insert(number);
        self.start_gateway(number)?;
        let Some(lost) = before else { return Ok(()) };
        self.change("evict a gateway", 0, async |admin| admin.evict_gateway(lost).await).await
    }

    /// Addresses of the gateways that have lost their disk once.
    pub fn lost_gateways(&self) -> Vec<String> {
        self.lost.lock().iter().map(|number| gateway_address(*number, API_PORT)).collect()
    }

    /// Ends a gateway's process at once. It can be started again.
    pub fn end_gateway(&self, number: u64, how: End) -> io::Result<()> {
        self.end(&mut self.gateways.lock(), number, "gateway", how)
    }

    fn end(&self, processes: &mut BTreeMap<u64, Process>, id: u64, name: &str, how: End) -> io::Result<()> {
        let Some(process) = processes.get_mut(&id).filter(|process| process.is_up) else { return Ok(()) };
        process.is_up = false;
        process.host.halt();
        self.wire.left(process.party, how != End::Killed);
        let next = self.dir.join(format!("{name}-{id}-{}", process.lives + 1));
        if how == End::DiskLost {
            process.gateway = Arc::default();
        } else if process.dir.exists() {
            copy_disk(&process.dir, &next, how == End::PowerLost)?;
        }
        process.dir = next;
        Ok(())
    }

    /// Starts nodes again that have ended by themselves, for good, as whatever runs them does.
    pub async fn supervise(&self) -> anyhow::Result<()> {
        loop {
            let ended = |(id, process): (&u64, &Process)| {
                let has_ended = process.host.is_over() || process.failed.is_cancelled();
                (process.is_up && has_ended && !process.damaged).then_some(*id)
            };
            let ended: Vec<u64> = self.nodes.lock().iter().filter_map(ended).collect();
            for id in ended.into_iter().filter(|id| !self.ailing.lock().contains(id)) {
                self.stop_node(id).await?;
                self.start_again(id)?;
            }
            sleep(SUPERVISED_EVERY).await;
        }
    }

    /// Another one may have done so already, or the node may have left for good.
    pub fn start_again(&self, id: u64) -> io::Result<()> {
        if self.has_node(id) && !self.is_up(id) { self.start_node(id) } else { Ok(()) }
    }

    /// Something is wrong with a node's disk from now on, or not any more.
    pub fn is_ailing(&self, id: u64, is_ailing: bool) {
        let mut ailing = self.ailing.lock();
        if is_ailing { _ = ailing.insert(id) } else { _ = ailing.remove(&id) }
    }

    /// A host's disk is as usual.
    pub fn mend_disk(&self, host: Host) {
        host.set_room(Room::Enough);
        host.set_disk(self.common.sync_takes, self.common.syncs);
    }

    /// Asks a node to stop, and waits until it has, or has ended itself.
    pub async fn stop_node(&self, id: u64) -> anyhow::Result<()> {
        let (host, stopped) = match self.nodes.lock().get_mut(&id).filter(|process| process.is_up) {
            Some(process) => {
                process.stop.cancel();
                (process.host, process.stopped.clone())
            }
            None => return Ok(()),
        };
        let ended = || (stopped.is_cancelled() || host.is_over()).then_some(());
        until(format!("node {id} to stop"), STOPPED_WITHIN, ended).await?;
        match self.nodes.lock().get_mut(&id).filter(|process| process.host == host) {
            Some(process) if !host.is_over() => process.is_up = false,
            // Somebody else may have started it again.
            _ => {}
        }
        if host.is_over() && self.host(id) == Some(host) {
            self.end_node(id, End::Killed)?;
        }
        Ok(())
    }

    /// Waits until a node answers.
    pub async fn answers(&self, id: u64) -> anyhow::Result<()> {
        let admin = self.admin(id);
        let answers = eventually(format!("node {id} to answer"), STARTED_WITHIN, async || {
            admin.status().await.ok().map(drop)
        });
        Ok(answers.await?)
    }

    /// Forms a cluster of all nodes.
    pub async fn bootstrap(&self) -> anyhow::Result<()> {
        let ids = self.node_ids();
        for id in &ids {
            self.answers(*id).await?;
        }
        let nodes = ids.iter().map(|id| node_address(*id)).collect();
        self.admin(ids[0]).bootstrap(nodes, self.common.data_shards).await?;
        Ok(())
    }

    /// Puts a new node in the place of another one, whose process ends when it is out of the cluster.
    pub async fn replace_node(&self, old: u64, new: u64) -> anyhow::Result<()> {
        if !self.has_node(old) || self.has_node(new) {
            return Ok(());
        }
        self.start_node(new)?;
        let address = node_address(new);
        self.change("add the new node", old, async |admin| admin.add_learner(address.clone()).await).await?;
        self.change("promote the new node", old, async |admin| admin.promote(new).await).await?;
        let remove = async |admin: AdminClient| match admin.remove(old).await {
            // An earlier call was carried out, and its answer was lost.
            Err(error) if error.to_string().contains("a node of this cluster") => Ok(()),
            answer => answer,
        };
        self.change("remove the old node", old, remove).await?;
        self.change("remove the old node again, as after a lost answer", old, remove).await?;
        self.stop_node(old).await?;
        self.nodes.lock().remove(&old);
        Ok(())
    }

    /// Asks one node after another, but not `except`, until one has carried it out.
    async fn change(
        &self,
        what: &str,
        except: u64,
        call: impl AsyncFn(AdminClient) -> Result<(), AdminError>,
    ) -> anyhow::Result<()> {
        let change = eventually(format!("an operator to {what}"), CHANGED_WITHIN, async || {
            for member in self.members().into_iter().filter(|member| member.id != except) {
                match timeout(ASKED_AGAIN_AFTER, call(member.admin)).await {
                    Ok(Ok(())) => return Some(()),
                    Ok(Err(error)) => tracing::info!("{error}"),
                    Err(error) => tracing::info!("{error}"),
                }
            }
            None
        });
        Ok(change.await?)
    }

    /// Everything goes as it should again: all ways are open, all clocks right, and all nodes and gateways run.
    pub async fn heal(&self) -> anyhow::Result<()> {
        let nodes = self.node_ids();
        let gateways: Vec<u64> = self.gateways.lock().keys().copied().collect();
        self.wire.mend_all();
        nodes.iter().filter_map(|id| self.host(*id)).for_each(|host| host.set_clock(0, 0));
        for id in nodes.iter().copied().filter(|id| !self.is_damaged(*id)) {
            self.start_again(id)?;
        }
        for number in gateways {
            if !self.is_gateway_up(number) {
                self.start_gateway(number)?;
            }
        }
        for id in nodes.into_iter().filter(|id| self.is_damaged(*id)) {
            self.replace_node(id, id + SPARE_NODES).await?;
        }
        sleep(Duration::from_millis(1)).await;
        Ok(())
    }

    fn is_damaged(&self, id: u64) -> bool {
        self.nodes.lock().get(&id).is_some_and(|process| process.damaged)
    }

    /// An operator's client of a node.
    pub fn admin(&self, id: u64) -> AdminClient {
        AdminClient::new(&address_of(id), &self.dialer)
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

/// The real one has another number of free bytes in each run.
struct Disk(Host);

impl FreeSpace for Disk {
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(if self.0.has_room() { 1 << 40 } else { 0 })
    }
}

fn site(party: Party) -> String {
    format!("site-{}", site_of(party))
}

fn node_party(id: u64) -> Party {
    Party::try_from(id).unwrap_or(Party::MAX)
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

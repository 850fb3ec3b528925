//! Starts nodes and gateways, each on a new host.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use futures::future::BoxFuture;
use group_log::Retention;
use mls_gateway::{
    demls::Times,
    dimls::DimlsParts,
    server::{DemlsParts, Gateway, Parts},
};
use ordering_service::{
    config::{Compaction, Config, RetentionConfig},
    server::{Seams, Server},
    storage::space::FreeSpace,
    types::NEWEST_RULES,
};
use rand::RngExt;
use service_kit::{net::SharedNetwork, rng::Randomness};
use testbed::seed;
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;

use super::{
    API_PORT, Process, RELAY_PORT, World, address_of, gateway_address, gateway_party, node_party, site,
};
use crate::{
    machine::Host,
    wire::{Party, ip_of},
};

impl World {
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
        let mut config = Config {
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
        config.replication_entries = self.replication_entries.unwrap_or(config.replication_entries);
        self.place(id, &mut config, &mut rng)?;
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
        let region = self.region_of(party);
        let nodes = region.map_or_else(|| self.node_ids(), |region| self.nodes_in(region));
        let ordering = nodes.into_iter().map(address_of).collect();
        let sites = self.common.sites.clone();
        let others = (1..=self.common.gateways)
            .filter(|other| *other != number && sites.of(*other) == sites.of(number))
            .filter(|other| self.region_of(gateway_party(*other)) == region);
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
            if let Some(region) = region {
                parts.region = region.into();
            }
            parts.dimls = Some(streams);
            let mut demls = DemlsParts { times, relay: Some(relay), peers, ..DemlsParts::new(dir) };
            if let Some(site) = sites.of(number) {
                parts.site = format!("ship-{site}");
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

    /// Where a process keeps its data in its first life.
    pub(super) fn first_dir(&self, name: &str, id: u64) -> PathBuf {
        self.dir.join(format!("{name}-{id}-1"))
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
        let dir = before.map_or_else(|| self.first_dir(name, id), |process| process.dir.clone());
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
}

/// The real one has another number of free bytes in each run.
struct Disk(Host);

impl FreeSpace for Disk {
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(if self.0.has_room() { 1 << 40 } else { 0 })
    }
}

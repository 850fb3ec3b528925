//! One node, gateways in front of it, and clients at them.

use std::{
    fs,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use concordat_proto::log::v1::PendingWelcome;
use group_log::fork::{GatewayId, LogEntry};
use mls_client::{Client, DEFAULT_CIPHERSUITE, GroupId, Identity, Options, Randomness, Store, Transport};
use ordering_service::{config::Profile, storage::ShardReader};
use parking_lot::Mutex;
use simulation::{
    machine::Syncs,
    wire::{LOCAL, Wire},
    world::{Common, End, Sites, World},
};

use super::{FaultyTransport, history::History, id, until};

pub(super) const NODE: u64 = 1;
pub(crate) const DATA_SHARD: u32 = 1;

pub(crate) struct Service {
    pub(crate) seed: u64,
    pub(crate) rng: Randomness,
    pub(crate) world: World,
    pub(crate) history: Arc<Mutex<History>>,
    /// The site whose gateway is lost, if one is.
    pub(crate) lost: OnceLock<(usize, GatewayId)>,
}

/// A client, with the faults of its way to the gateway.
pub(crate) struct Member {
    pub(crate) client: Client,
    pub(crate) transport: Arc<FaultyTransport>,
}

impl Member {
    pub(crate) fn move_to(&self, site: usize) {
        *self.transport.site.lock() = site;
    }
}

impl std::ops::Deref for Member {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Service {
    pub(super) async fn start(seed: u64, gateways: u64, data_shards: u32, sites: Sites) -> Service {
        let common = Common {
            seed,
            timing: Profile::Region,
            data_shards,
            gateways,
            sync_takes: Duration::ZERO,
            syncs: Syncs::Sound,
            shortens_logs: true,
            has_older_nodes: false,
            sites,
        };
        let wire = Wire::begin(testbed::seed::rng(seed, 2), LOCAL).unwrap();
        let world = World::new(wire, "servers".into(), common, Arc::new(|_| {}));
        world.start_node(NODE).unwrap();
        world.bootstrap().await.unwrap();
        (1..=gateways).for_each(|number| world.start_gateway(number).unwrap());
        let (history, lost) = Default::default();
        let service = Service { seed, rng: Randomness::from_seed(seed), world, history, lost };
        service.ready().await;
        service
    }

    async fn ready(&self) {
        for site in 0..self.world.common().gateways as usize {
            let transport = self.transport("probe", site);
            let serves = async || transport.key_package_status().await.ok();
            testbed::wait::eventually("a gateway to serve", Duration::from_secs(60), serves).await.unwrap();
        }
    }

    pub(crate) fn transport(&self, name: &str, site: usize) -> Arc<FaultyTransport> {
        Arc::new(FaultyTransport::new(self, id(name), site))
    }

    /// The client `name` at a gateway, with an identity that is made unless the store has one.
    pub(crate) fn member(&self, mut store: Store, name: &str, site: usize, options: Options) -> Member {
        if Identity::load(&store).unwrap().is_none() {
            Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
        }
        let transport = self.transport(name, site);
        Member { client: Client::new(store, transport.clone(), options, self.rng.fork()).unwrap(), transport }
    }

    /// A client with its state in memory.
    pub(crate) fn client(&self, name: &str) -> Member {
        self.member(Store::in_memory().unwrap(), name, 0, Options::default())
    }

    /// A client with its state in the file of its name.
    pub(crate) fn open(&self, name: &str, site: usize, options: Options) -> Member {
        self.member(Store::open(Path::new(name)).unwrap(), name, site, options)
    }

    /// What the node has applied. Shard 0 is the directory.
    pub(crate) fn shard(&self, shard: u32) -> ShardReader {
        self.world.node(NODE).unwrap().shard(shard).unwrap().reader().clone()
    }

    /// The whole log of a group.
    pub(crate) fn log(&self, group: &GroupId) -> Vec<LogEntry> {
        let mut log = Vec::new();
        loop {
            let page = self.shard(DATA_SHARD).entries(group.as_bytes(), log.len() as u64, 100, usize::MAX);
            let before = log.len();
            log.extend(page.unwrap().into_iter().map(|entry| LogEntry::try_from(entry).unwrap()));
            if log.len() == before {
                return log;
            }
        }
    }

    /// The oldest Welcome that waits for a client.
    pub(crate) fn welcome(&self, name: &str) -> PendingWelcome {
        self.shard(DATA_SHARD).inbox(name.as_bytes(), 0, 1).unwrap().remove(0)
    }

    /// Waits until retention has deleted a group's entries up to `seq`.
    pub(crate) async fn pruned(&self, group: &GroupId, seq: u64) {
        until("entries are deleted", || self.shard(DATA_SHARD).pruned(group.as_bytes()).unwrap().seq >= seq)
            .await;
    }

    /// Copies the node's disk to the folder `backup`.
    pub(crate) async fn back_up(&self) {
        self.restart(|disk| simulation::machine::copy_disk(disk, Path::new("backup"), false).unwrap()).await;
        // Until the restarted gateway has found the quorum, it accepts commits on a branch, which no restore takes away.
        tokio::time::sleep(Duration::from_secs(5)).await;
    }

    /// The cluster is restored from that backup: what was accepted after it is gone. The gateway starts without its copies, as it does
    /// when an operator moves it to a restored cluster.
    pub(crate) async fn restore(&self) {
        self.restart(|disk| {
            fs::remove_dir_all(disk).unwrap();
            fs::rename("backup", disk).unwrap();
        })
        .await;
        self.replace_gateway().await;
    }

    /// A gateway with an empty disk takes the place of the first one.
    pub(crate) async fn replace_gateway(&self) {
        self.world.lose_gateway(1).await.unwrap();
        self.ready().await;
    }

    async fn restart(&self, meanwhile: impl FnOnce(&Path)) {
        self.world.end_gateway(1, End::Killed).unwrap();
        self.world.end_node(NODE, End::Killed).unwrap();
        meanwhile(&self.world.disk(NODE).unwrap());
        self.world.heal().await.unwrap();
        self.ready().await;
    }
}

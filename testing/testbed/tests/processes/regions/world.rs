//! The regions `main` and `eu`, each at a site of its own with a gateway, and clients at them.

use std::sync::Arc;

use concordat_proto::{
    gateway::v1::{GetHeadRequest, ReadEntriesRequest, gateway_client::GatewayClient},
    log::v1::{CanonicalCursor, Cursor, Head, Reason, cursor::Chain},
};
use group_log::fork::LogEntry;
use links::Links;
use mls_client::{CallError, Client, GroupId, Options, Randomness, Running, Store};
use service_kit::channel::Channel;
use testbed::{
    Cluster, ClusterOptions, Placement,
    check::{Views, agreed_log},
    cluster::{Cell, CellOptions, Gateway, Node},
    raw::name_client,
    room::Room,
    wait::eventually,
};
use tonic::{Code, Request};

use super::{TIMEOUT, until};

/// The site of a further gateway of `main`.
pub const SHIP: &str = "ship";

/// What differs from two cells of one node.
#[derive(Default)]
pub struct Setup {
    pub more_eu_nodes: u64,
    pub more_eu_gateways: u64,
    pub has_ship: bool,
    pub node_args: Vec<String>,
    pub gateway_args: Vec<String>,
}

pub struct World {
    pub cluster: Cluster,
    pub links: Arc<Links>,
    pub eu: Cell,
}

pub fn strings<const N: usize>(args: [&str; N]) -> Vec<String> {
    args.map(str::to_owned).to_vec()
}

impl World {
    pub async fn start(setup: Setup) -> Self {
        let world = Self::prepare(setup);
        world.launch().await;
        world
    }

    /// Lays everything out, so that a test can plan further nodes before the start.
    pub fn prepare(setup: Setup) -> Self {
        let links = Arc::new(Links::start(["main", "eu", SHIP], 0).unwrap());
        let gateways = if setup.has_ship { strings(["main", SHIP]) } else { strings(["main"]) };
        let cluster = Cluster::prepare(ClusterOptions {
            nodes: 1,
            gateways: gateways.len() as u64,
            data_shards: 1,
            // In the environment, so that a test can give one node another timing by a flag.
            env: [("CONCORDAT_TIMING".to_owned(), "wan".to_owned())].into(),
            node_args: setup.node_args,
            gateway_args: [strings(["--profile", "wan"]), setup.gateway_args].concat(),
            placement: Some(Placement { links: Arc::clone(&links), nodes: strings(["main"]), gateways }),
            remote_site: Some(SHIP.to_owned()),
            ..ClusterOptions::default()
        })
        .unwrap();
        let eu = cluster.plan_cell(CellOptions {
            nodes: 1 + setup.more_eu_nodes,
            gateways: 1 + setup.more_eu_gateways,
            ..CellOptions::of("eu")
        });
        Self { cluster, links, eu: eu.unwrap() }
    }

    pub async fn launch(&self) {
        self.cluster.launch().await.unwrap();
        self.cluster.add_cell(&self.eu).await.unwrap();
    }

    pub fn gateway(&self, site: &str) -> Arc<Gateway> {
        self.cluster.gateways().into_iter().find(|gateway| gateway.site() == site).unwrap()
    }

    /// A client with KeyPackages at the gateway of `site`. It does not run yet.
    pub async fn client(&self, name: &str, site: &str) -> Client {
        let (gateway, store) = (self.gateway(site), Store::in_memory().unwrap());
        let (options, rng) = (Options::default(), Randomness::from_os());
        let client = self.cluster.clients().open(name, gateway.address(), store, options, rng).unwrap();
        client.publish_key_packages().await.unwrap();
        client
    }

    pub async fn running(&self, name: &str, site: &str) -> (Client, Running) {
        let client = self.client(name, site).await;
        let running = client.start();
        (client, running)
    }

    /// Runs `ordering-service admin` at `server`, and returns what it printed.
    pub async fn admin(&self, server: &Node, args: &[&str]) -> String {
        self.cluster.operate(server, args).await.unwrap()
    }

    /// Waits until `admin health` at `server` finds no problem, and returns its report.
    pub async fn until_healthy(&self, server: &Node) -> serde_json::Value {
        let health = async || self.cluster.operate(server, &["health", "--output", "json"]).await;
        let report = match eventually("a healthy cluster", TIMEOUT, async || health().await.ok()).await {
            Ok(report) => report,
            Err(_) => health().await.unwrap(),
        };
        serde_json::from_str(&report).unwrap()
    }

    /// A path in the cluster's folder.
    pub fn path(&self, name: &str) -> String {
        self.cluster.dir().join(name).to_str().unwrap().to_owned()
    }

    /// A call to the gateway of `site` in the name of `client`, with its person's token.
    fn call<T>(&self, site: &str, client: &Client, message: T) -> (GatewayClient<Channel>, Request<T>) {
        let dialer = self.cluster.client_dialer().unwrap();
        let mut request = dialer.request(client.id().person().as_bytes(), message);
        name_client(request.metadata_mut(), client.id().as_bytes());
        (GatewayClient::new(dialer.channel(self.gateway(site).address())), request)
    }

    /// Why the entries after `seq` cannot be read, if they cannot.
    pub async fn read(&self, site: &str, client: &Client, group: &GroupId, seq: u64) -> Option<Reason> {
        let chain = Some(Chain::Canonical(CanonicalCursor { seq, ..Default::default() }));
        let cursor = Some(Cursor { chain });
        let asked = ReadEntriesRequest { group_id: group.to_bytes(), cursor, ..Default::default() };
        let (mut calls, request) = self.call(site, client, asked);
        CallError::from(calls.read_entries(request).await.err()?).reason
    }

    pub async fn try_head(&self, site: &str, client: &Client, group: &GroupId) -> Result<Head, CallError> {
        let asked = GetHeadRequest { group_id: group.to_bytes(), linearizable: true };
        let (mut calls, request) = self.call(site, client, asked);
        Ok(calls.get_head(request).await?.into_inner().head.unwrap())
    }

    /// [`try_head`](Self::try_head) until the answer is definite.
    pub async fn head(&self, site: &str, client: &Client, group: &GroupId) -> Result<Head, CallError> {
        let ask = async || match self.try_head(site, client, group).await {
            Err(error) if error.is_temporary() => None,
            definite => Some(definite),
        };
        eventually(format!("an answer of the gateway in {site}"), TIMEOUT, ask).await.unwrap()
    }

    /// Waits until both gateways refuse a revoked device. These calls lack its proof, so they are refused as those of a thief would be.
    pub async fn until_shut_out(&self, device: &Client, group: &GroupId) {
        for site in ["main", "eu"] {
            let is_revoked =
                |error: CallError| error.code == Code::Unauthenticated && error.message.contains("revoked");
            until("a gateway to refuse the device", async || {
                self.head(site, device, group).await.is_err_and(is_revoked)
            })
            .await;
        }
    }

    /// The log of `group` as `node` holds it.
    pub async fn log(&self, node: &Node, group: &GroupId) -> Vec<LogEntry> {
        let client = self.cluster.ordering_client().unwrap();
        let logs = client.read_whole(&[node.member()], std::slice::from_ref(group)).await.unwrap();
        agreed_log(&logs, group).unwrap().to_vec()
    }
}

/// Every member says something, and then all have read everything once.
pub async fn talk(rooms: &[&Room]) {
    for room in rooms {
        room.talk().await.unwrap();
        settle(room).await;
    }
}

pub async fn settle(room: &Room) {
    let verdict = room.settle().await;
    assert!(verdict.holds(), "{verdict}{}", Views::of(&room.members(), &room.id));
}

//! One node with one data shard, so that inboxes have one order, and a gateway for all kinds of groups with access control.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use mls_client::{
    Client, DEFAULT_CIPHERSUITE, GroupId, GroupKind, GrpcTransport, Identity, NewGroup, Options, Randomness,
    Store,
};
use mls_gateway::{dimls::DimlsParts, server::Gateway};
use ordering_service::{
    dev::{DevCluster, scratch},
    server::Seams,
};
use service_kit::net::tcp_network;
use testbed::in_process::GatewayBuilder;
use tokio::time::timeout;

use crate::{DEADLINE, id};

pub(crate) const KINDS: [GroupKind; 2] = [GroupKind::Mls, GroupKind::Demls];

pub(crate) struct Service {
    pub(crate) folder: PathBuf,
    cluster: DevCluster,
    gateway: Gateway,
}

impl Service {
    pub(crate) async fn start() -> Service {
        let folder = scratch().unwrap();
        let cluster = DevCluster::start_with(&folder.join("cluster"), 1, 1, Seams::system(), |config| {
            config.keeping.look_every = Duration::from_millis(100)
        })
        .await
        .unwrap();
        let gateway = start_gateway(&cluster, &folder, "").await;
        Service { folder, cluster, gateway }
    }

    /// The same cluster behind a gateway that knows nothing yet. Clients have to be opened again.
    pub(crate) async fn replace_gateway(self, name: &str) -> Service {
        self.gateway.stop().await;
        Service { gateway: start_gateway(&self.cluster, &self.folder.join(name), "").await, ..self }
    }

    /// The same, with `--cipher-suites`.
    pub(crate) async fn allow(self, cipher_suites: &str) -> Service {
        self.gateway.stop().await;
        Service {
            gateway: start_gateway(&self.cluster, &self.folder.join("strict"), cipher_suites).await,
            ..self
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.gateway.address())
    }

    pub(crate) fn transport(&self, name: &str) -> Arc<GrpcTransport> {
        Arc::new(GrpcTransport::new(&self.url(), &id(name)).unwrap())
    }

    /// The state in the file `device`, which is made for `name` if it is new.
    pub(crate) fn store(&self, device: &str, name: &str) -> Store {
        let mut store = Store::open(&self.folder.join(device)).unwrap();
        if Identity::load(&store).unwrap().is_none() {
            Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
        }
        store
    }

    /// A client that authenticates as `name`, whoever the store belongs to.
    pub(crate) fn open(&self, store: Store, name: &str, options: Options) -> Client {
        let options = Options { one_time_key_packages: 3, ..options };
        Client::new(store, self.transport(name), options, Randomness::from_os()).unwrap()
    }

    pub(crate) async fn device(&self, device: &str, name: &str) -> Client {
        let client = self.open(self.store(device, name), name, Options::default());
        client.publish_key_packages().await.unwrap();
        client
    }

    pub(crate) async fn client(&self, name: &str) -> Client {
        self.device(name, name).await
    }

    pub(crate) async fn stop(self) {
        self.gateway.stop().await;
        self.cluster.stop().await;
    }
}

async fn start_gateway(cluster: &DevCluster, folder: &Path, cipher_suites: &str) -> Gateway {
    let gateway = GatewayBuilder::unauthenticated(&cluster.api_addresses(), tcp_network())
        .await
        .demls(&folder.join("demls"));
    let gateway = gateway.with(|parts| parts.cipher_suites = cipher_suites.parse().unwrap());
    gateway.with(|parts| parts.dimls = Some(DimlsParts::new(folder.join("dimls")))).start().await
}

/// Takes in invitations until the client is in the group.
pub(crate) async fn join(client: &Client, group: &GroupId) {
    let joining =
        async { while !client.join_waiting(Duration::from_millis(200)).await.unwrap().contains(group) {} };
    timeout(DEADLINE, joining).await.expect("the invitation is taken in");
}

pub(crate) async fn group_of(kind: GroupKind, creator: &Client, others: &[&Client]) -> GroupId {
    let group = creator.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
    let ids: Vec<_> = others.iter().map(|other| other.id().clone()).collect();
    creator.invite(&group, &ids).await.unwrap();
    for other in others {
        join(other, &group).await;
    }
    group
}

/// Everything that the client can read, as `sender: text`.
pub(crate) async fn read(client: &Client, group: &GroupId) -> Vec<String> {
    client.sync(group).await.unwrap();
    let messages = client.messages(group, 0, 100).unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    messages.iter().map(|message| format!("{}: {}", text(&message.sender), text(&message.body))).collect()
}

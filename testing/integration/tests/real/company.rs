//! A service as a company runs it: TLS, tokens that name people, and two sites, of which the second can lose the cluster.

use std::{fs, path::PathBuf, sync::Arc};

use concordat_certs::{Authority, Lifetime, TokenSigner};
use mls_client::{
    Client, DEFAULT_CIPHERSUITE, GroupId, GrpcTransport, Identity, Options, Randomness, Security, Status,
    Store,
};
use mls_gateway::{
    secured::{ClientArgs, Secured},
    server::Gateway,
};
use ordering_service::{
    dev::{DevCluster, scratch},
    server::Seams,
};
use service_kit::{
    cut::CutNetwork,
    net::tcp_network,
    tls::{Role, TlsArgs},
};
use testbed::in_process::GatewayBuilder;

use crate::{id, until};

pub(crate) struct Company {
    folder: PathBuf,
    signer: TokenSigner,
    cluster: DevCluster,
    gateways: Vec<Gateway>,
    wires: Vec<CutNetwork>,
}

impl Company {
    pub(crate) async fn start(sites: usize) -> Company {
        let folder = scratch().unwrap();
        let cluster =
            DevCluster::start_with(&folder.join("cluster"), 1, 1, Seams::system(), |_| {}).await.unwrap();
        let put = |name: &str, text: &str| {
            fs::write(folder.join(name), text).unwrap();
            Some(folder.join(name))
        };
        let (authority, signer) =
            (Authority::new("test.concordat", Lifetime::days(1)).unwrap(), TokenSigner::new().unwrap());
        let issued =
            authority.issue(&Role::Gateway("one".into()), &["127.0.0.1".into()], Lifetime::days(1)).unwrap();
        let tls = TlsArgs {
            tls_cert: put("gateway.pem", &issued.certificate),
            tls_key: put("gateway-key.pem", &issued.key),
            tls_ca: put("ca.pem", authority.certificate()),
            tls_reload_seconds: 60,
            ..TlsArgs::default()
        };
        let clients =
            ClientArgs { token_keys: put("tokens.pem", &signer.public_key()), ..ClientArgs::default() };
        let (mut gateways, mut wires) = (Vec::new(), Vec::new());
        for site in 0..sites {
            let (secured, wire) = (Secured::new(tcp_network(), &tls, &clients).unwrap(), CutNetwork::new());
            let secured = Secured { nodes: wire.shared(), ..secured };
            let gateway = GatewayBuilder::secured(&cluster.api_addresses(), secured).await;
            gateways.push(gateway.demls(&folder.join(format!("site-{site}"))).start().await);
            wires.push(wire);
        }
        Company { folder, signer, cluster, gateways, wires }
    }

    /// A new device at a site, with a token of its person. It can be invited.
    pub(crate) async fn device(&self, person: &str, name: &str, site: usize) -> Client {
        let (client, token) =
            (id(person).with_device(name).unwrap(), self.folder.join(format!("{person}-{name}.token")));
        fs::write(&token, self.signer.sign(person, &ClientArgs::default().token_audience, 3600).unwrap())
            .unwrap();
        let security =
            Security { ca: Some(self.folder.join("ca.pem")), certificate: None, token: Some(token) };
        let url = format!("https://{}", self.gateways[site].address());
        let transport = GrpcTransport::secured(&url, &client, &security).unwrap();
        let mut store = Store::in_memory().unwrap();
        Identity::create(&mut store, client, DEFAULT_CIPHERSUITE).unwrap();
        let options = Options { one_time_key_packages: 3, ..Options::default() };
        let client = Client::new(store, Arc::new(transport), options, Randomness::from_os()).unwrap();
        client.publish_key_packages().await.unwrap();
        client
    }

    /// The phones of these people, at the first site.
    pub(crate) async fn phones<const N: usize>(&self, people: [&str; N]) -> [Client; N] {
        let phones = futures::future::join_all(people.map(|person| self.device(person, "phone", 0))).await;
        phones.try_into().unwrap()
    }

    pub(crate) fn cut(&self) {
        self.wires[1].cut(self.cluster.api_addresses());
    }

    pub(crate) fn heal(&self) {
        self.wires[1].cut([]);
    }

    pub(crate) async fn stop(self) {
        for gateway in self.gateways {
            gateway.stop().await;
        }
        self.cluster.stop().await;
    }
}

/// Waits until these running clients are all the members, in one state that is final.
pub(crate) async fn are_all(clients: &[&Client], group: &GroupId) {
    let mut members: Vec<_> = clients.iter().map(|client| client.id().as_bytes().to_vec()).collect();
    members.sort();
    until(&format!("the members are {clients:?}"), || {
        let views: Vec<_> = clients.iter().filter_map(|client| client.group(group).ok()).collect();
        views.len() == clients.len()
            && views.iter().all(|view| {
                (view.status == Status::Active && !view.provisional && !view.repairing)
                    && (view.members == members && view.epoch_authenticator == views[0].epoch_authenticator)
            })
    })
    .await;
}

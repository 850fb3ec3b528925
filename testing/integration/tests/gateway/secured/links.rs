//! Links between gateways under TLS: gateways with a certificate of the cluster's CA hear one another, and nobody else is heard or let in.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use concordat_certs::{Authority, Lifetime, TokenSigner};
use futures::future::BoxFuture;
use mls_gateway::{
    secured::{ClientArgs, Secured},
    server::{DemlsParts, Gateway},
};
use ordering_service::dev::{DevCluster, scratch};
use service_kit::{
    net::{Incoming, Io, Network, tcp_network},
    tls::{Role, TlsArgs},
};

use crate::support::{GatewayBuilder, until};

const DOMAIN: &str = "test.concordat";

/// Where a gateway listens to others, and how it meets them.
struct Relaying {
    secured: Secured,
    incoming: Incoming,
    address: String,
    dials: Arc<Dials>,
}

/// TCP that notes whom it dials.
#[derive(Default)]
struct Dials(Mutex<Vec<String>>);

impl Dials {
    /// A peer is dialed again only when an attempt has failed.
    fn has_failed_with(&self, address: &str) -> bool {
        self.0.lock().unwrap().iter().filter(|dialed| *dialed == address).count() > 1
    }
}

impl Network for Dials {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        self.0.lock().unwrap().push(address.clone());
        tcp_network().dial(address)
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        tcp_network().listen(address)
    }
}

/// Where a gateway's credentials are.
fn path(dir: &Path, name: &str, kind: &str) -> PathBuf {
    dir.join(format!("{name}-{kind}.pem"))
}

/// Gives a gateway a certificate.
fn certify(dir: &Path, name: &str, authority: &Authority) {
    let issued =
        authority.issue(&Role::Gateway(name.into()), &["127.0.0.1".to_owned()], Lifetime::days(1)).unwrap();
    for (kind, text) in
        [("ca", authority.certificate()), ("key", issued.key.as_str()), ("cert", issued.certificate.as_str())]
    {
        fs::write(path(dir, name, kind), text).unwrap();
    }
}

async fn relaying(dir: &Path, name: &str) -> Relaying {
    let path = |kind: &str| path(dir, name, kind);
    let tls = TlsArgs {
        tls_cert: Some(path("cert")),
        tls_key: Some(path("key")),
        tls_ca: Some(path("ca")),
        ..TlsArgs::default()
    };
    fs::write(path("tokens"), TokenSigner::new().unwrap().public_key()).unwrap();
    let clients = ClientArgs { token_keys: Some(path("tokens")), ..ClientArgs::default() };
    let dials = Arc::<Dials>::default();
    let secured = Secured::new(dials.clone(), &tls, &clients).unwrap();
    let incoming = secured.gateways.listen("127.0.0.1:0".into()).await.unwrap();
    let address = incoming.local_addr().to_string();
    Relaying { secured, incoming, address, dials }
}

/// The nodes are reached in plaintext here: it is about the links only.
async fn start(dir: &Path, nodes: &[String], relaying: Relaying, peers: Vec<String>) -> Gateway {
    let Relaying { secured, incoming, address, .. } = relaying;
    let mut gateway = GatewayBuilder::new(nodes).await;
    let parts = &mut gateway.parts;
    parts.demls = Some(DemlsParts {
        relay: Some(incoming),
        peers,
        network: Some(secured.gateways),
        gatekeeper: secured.gatekeeper,
        ..DemlsParts::new(dir.join(address.replace(':', "-")))
    });
    gateway.spawn()
}

fn links(gateway: &Gateway) -> usize {
    gateway.demls().unwrap().paths().relay.links()
}

async fn until_linked(one: &Gateway, two: &Gateway) {
    until("the two are linked", async || links(one) == 1 && links(two) == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gateways_of_one_authority_are_linked_and_those_of_another_are_not() {
    let dir = scratch().unwrap();
    let cluster = DevCluster::start(&dir.join("nodes"), 1, 1).await.unwrap();
    let nodes = cluster.api_addresses();
    let authority = Authority::new(DOMAIN, Lifetime::days(1)).unwrap();
    let stranger = Authority::new(DOMAIN, Lifetime::days(1)).unwrap();
    for (name, issuer) in [("one", &authority), ("two", &authority), ("foreign", &stranger)] {
        certify(&dir, name, issuer);
    }
    let one = relaying(&dir, "one").await;
    let two = relaying(&dir, "two").await;
    let foreign = relaying(&dir, "foreign").await;
    let addresses = [&one, &two, &foreign].map(|relaying| relaying.address.clone());
    let dials = [&one, &two, &foreign].map(|relaying| Arc::clone(&relaying.dials));
    let but = |own: usize| -> Vec<String> {
        let others = addresses.iter().enumerate().filter(|(n, _)| *n != own);
        others.map(|(_, address)| address.clone()).collect()
    };
    let one = start(&dir, &nodes, one, but(0)).await;
    let two = start(&dir, &nodes, two, but(1)).await;
    let foreign = start(&dir, &nodes, foreign, but(2)).await;
    until_linked(&one, &two).await;
    until("both have tried the third, and it them", async || {
        let attempts = [(0, 2), (1, 2), (2, 0), (2, 1)];
        let have_failed = attempts.iter().all(|(from, to)| dials[*from].has_failed_with(&addresses[*to]));
        assert!(links(&one) <= 1 && links(&two) <= 1 && links(&foreign) == 0);
        have_failed
    })
    .await;
    for gateway in [one, two, foreign] {
        gateway.stop().await;
    }
    cluster.stop().await;
}

//! Nodes and gateways inside a test's own process, on real sockets.
//!
//! By default a gateway meets its clients as in production: with TLS, tokens and access control. It reaches nodes and other gateways in
//! plaintext.

#![allow(clippy::unwrap_used, reason = "a panic fails the test that sets these up")]

mod cluster;
pub mod credentials;

use std::{future::Future, path::Path, time::Duration};

use mls_gateway::{
    secured::Secured,
    server::{DemlsParts, Gateway, Parts},
};
use service_kit::{
    net::{SharedNetwork, tcp_network},
    rng::Randomness,
};

pub use self::cluster::RealCluster;

const START_TIMEOUT: Duration = Duration::from_secs(60);

async fn started<T>(what: &str, start: impl Future<Output = T>) -> T {
    tokio::time::timeout(START_TIMEOUT, start).await.unwrap_or_else(|_| panic!("{what} did not start"))
}

/// Builds a gateway in front of ordering nodes.
pub struct GatewayBuilder {
    /// For settings that have no method here.
    pub parts: Parts,
}

impl GatewayBuilder {
    /// With the CA and the tokens of [`credentials`].
    pub async fn new(ordering: &[String]) -> Self {
        Self::secured(ordering, Secured { nodes: tcp_network(), ..credentials::secured() }).await
    }

    /// With a test's own certificates and token keys, also towards the nodes.
    pub async fn secured(ordering: &[String], secured: Secured) -> Self {
        let incoming = secured.clients.listen("127.0.0.1:0".into()).await.unwrap();
        let mut parts = Parts::new(ordering.to_vec(), incoming, secured.nodes, Randomness::from_os());
        (parts.authenticator, parts.members_only) = (secured.authenticator, true);
        Self { parts }
    }

    /// With access control, but in plaintext over `network`, and callers are who they say. For tests of clients that have no tokens.
    pub async fn unauthenticated(ordering: &[String], network: SharedNetwork) -> Self {
        let incoming = network.listen("127.0.0.1:0".into()).await.unwrap();
        let parts = Parts::new(ordering.to_vec(), incoming, network, Randomness::from_os());
        Self { parts: Parts { members_only: true, ..parts } }
    }

    /// Serves DeMLS groups, which are stored in `folder`.
    #[must_use]
    pub fn demls(self, folder: &Path) -> Self {
        self.with(|parts| parts.demls = Some(DemlsParts::new(folder.to_owned())))
    }

    /// Changes any setting.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Parts)) -> Self {
        change(&mut self.parts);
        self
    }

    /// Starts the gateway, which may not have reached a node yet.
    pub fn spawn(self) -> Gateway {
        Gateway::start(self.parts).unwrap()
    }

    /// Starts the gateway and waits until it is ready.
    pub async fn start(self) -> Gateway {
        let gateway = self.spawn();
        started("the gateway", gateway.ready()).await;
        gateway
    }
}

//! How tests and load reach the processes of a cluster.

use std::{fmt, sync::Arc};

use service_kit::{
    channel::Channel,
    net::{SharedNetwork, tcp_network},
};
use tonic::{Extensions, Request, metadata::MetadataMap, transport::Endpoint};

use super::tokens::Tokens;
use crate::raw::name_client;

/// Opens connections to processes: in plaintext, with a certificate, or for clients with tokens.
#[derive(Clone)]
pub struct Dialer {
    network: SharedNetwork,
    tokens: Option<Arc<Tokens>>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

impl Dialer {
    /// In plaintext, to processes that run with `--insecure-dev`.
    pub fn plaintext() -> Self {
        Self::over(tcp_network())
    }

    /// Over any network.
    pub fn over(network: SharedNetwork) -> Self {
        Self { network, tokens: None }
    }

    /// For clients, each call of which carries a token.
    pub(super) fn with_tokens(network: SharedNetwork, tokens: Arc<Tokens>) -> Self {
        Self { network, tokens: Some(tokens) }
    }

    /// The metadata by which a call identifies `client`: its token, or else its bare name.
    pub fn metadata(&self, client: &[u8]) -> MetadataMap {
        if let Some(tokens) = &self.tokens {
            return bearer(&tokens.of(client));
        }
        let mut metadata = MetadataMap::new();
        name_client(&mut metadata, client);
        metadata
    }

    /// A request of `client`.
    pub fn request<T>(&self, client: &[u8], message: T) -> Request<T> {
        Request::from_parts(self.metadata(client), Extensions::default(), message)
    }

    /// The network behind it.
    pub fn network(&self) -> &SharedNetwork {
        &self.network
    }

    /// A channel to `address` (host:port) that connects when it is first used. Panics if that is no address.
    pub fn channel(&self, address: &str) -> Channel {
        // The connector encrypts, so to tonic it is a plain connection.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .unwrap_or_else(|error| panic!("`{address}` is not host:port: {error}"));
        Channel::lazy(&endpoint, self.network.clone())
    }
}

pub(crate) fn bearer(token: &str) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", format!("Bearer {token}").parse().expect("a token is ASCII"));
    metadata
}

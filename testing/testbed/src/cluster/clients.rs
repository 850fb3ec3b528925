//! Real MLS clients at the gateways of a cluster.

use std::sync::Arc;

use mls_client::{
    Client, ClientId, GrpcTransport, Options, Randomness, Security, Store,
    app::{App, Settings},
    cipher_suites,
    dimls::remote::Remote,
};

use super::Certificates;

/// Connects clients the way the cluster expects: over TLS with a token, or in plaintext.
#[derive(Debug, Clone)]
pub struct Clients {
    pub(super) certificates: Option<Arc<Certificates>>,
    /// The name of the cipher suite of new clients, if it is not the default.
    pub cipher_suite: Option<String>,
}

impl Clients {
    /// The URL of the gateway at `address` (host:port), and what `client` presents there.
    pub fn connection(&self, client: &ClientId, address: &str) -> anyhow::Result<(String, Security)> {
        Ok(match &self.certificates {
            Some(certificates) => {
                (format!("https://{address}"), certificates.security(client.person().as_bytes())?)
            }
            None => (format!("http://{address}"), Security::default()),
        })
    }

    /// The connection of `client` for DiMLS groups.
    pub fn remote(&self, client: &ClientId, address: &str) -> anyhow::Result<Remote> {
        let (url, security) = self.connection(client, address)?;
        Ok(Remote::new(&url, client, &security)?)
    }

    /// A running app with its state in memory.
    pub async fn app(&self, name: &str, address: &str) -> anyhow::Result<App> {
        let client =
            self.open(name, address, Store::in_memory()?, Options::default(), Randomness::from_os())?;
        let remote = self.remote(client.id(), address)?;
        let app = App::new(client, remote, Settings::default())?;
        app.start().await?;
        Ok(app)
    }

    /// A client with a new identity in `store`, for MLS and DeMLS groups.
    pub fn open(
        &self,
        name: &str,
        address: &str,
        mut store: Store,
        options: Options,
        rng: Randomness,
    ) -> anyhow::Result<Client> {
        let id = ClientId::new(name.to_owned())?;
        cipher_suites::load_or_create(&mut store, id.clone(), self.cipher_suite.as_deref())?;
        let (url, security) = self.connection(&id, address)?;
        let transport = GrpcTransport::secured(&url, &id, &security)?;
        Ok(Client::new(store, Arc::new(transport), options, rng)?)
    }
}

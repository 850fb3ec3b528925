//! The commands of `mls-gateway`: `serve`, in front of a cluster, and `mesh`, without one.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use futures::future::BoxFuture;
use service_kit::{
    loopback::loopback_address,
    net::{Incoming, SharedNetwork, tcp_network},
    outbound::Proxy,
    resolve::{Route, routed},
    rng::Randomness,
    settings::{Given, addresses},
    shutdown::{heed, signal},
    telemetry,
    tls::TlsArgs,
    traces,
};

use crate::{
    demls::{RetentionConfig, Times},
    dimls::{Bounds, DimlsParts, MeshGateway, MeshParts, STREAM_BYTES_MAX, TOTAL_BYTES_MAX},
    identity::CLIENT_CLAIM,
    secured::{ClientArgs, ClientCertificates, Secured, TOKEN_AUDIENCE},
    server::{DemlsParts, Gateway, Parts},
    settings::{PushConfig, Settings},
    wakeups::{Apns, Fcm, Vapid, WakeupParts},
};

/// What is logged unless CONCORDAT_LOG says otherwise.
pub const LOG_FILTER: &str = "info,openraft=error";

/// Serves clients, in front of a cluster of ordering nodes, until the process is told to stop.
pub fn serve(given: Given<Settings>) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(run_gateway(given))
}

async fn run_gateway(given: Given<Settings>) -> anyhow::Result<()> {
    heed()?;
    telemetry::init(given.logs_json(), LOG_FILTER)?;
    let Some(settings) = given.in_force(&Settings::defaults(), Settings::config)? else { return Ok(()) };
    let config = settings.config()?;
    traces::init("concordat-gateway");
    // Before the certificates are read: what is told before the recorder is there is lost.
    service_kit::metrics::recorder()?;
    let network = routed(tcp_network(), config.routes);
    let secured = Secured::new(network.clone(), &config.tls, &config.clients)?;
    let incoming = listen(&secured.clients, "API", &config.listen, secured.is_insecure()).await?;
    let admin = listen(&network, "admin", &config.admin_listen, secured.is_insecure()).await?;
    let relay = match &config.relay_listen {
        Some(address) => Some(listen(&secured.gateways, "relay", address, secured.is_insecure()).await?),
        None => None,
    };
    let mut parts = Parts::new(config.ordering, incoming, secured.nodes, Randomness::from_os());
    parts.cluster_id = config.cluster_id;
    parts.site = config.site;
    parts.region = config.region;
    parts.away = config.away;
    parts.certificate_expiry = secured.certificate_expiry;
    parts.admin = Some(admin);
    parts.members_only = !secured.gatekeeper.is_open();
    parts.quotas = config.quotas;
    parts.pages = config.pages;
    parts.heartbeat = config.heartbeat;
    parts.cipher_suites = config.cipher_suites.clone();
    parts.wakeups = config.push.map(wakeups).transpose()?;
    parts.files = config.files;
    parts.authenticator = secured.authenticator;
    parts.dimls = config.data_dir.as_ref().map(|data_dir| DimlsParts {
        bounds: config.mesh_bounds,
        // What serves as a relay also has the streams of DiMLS groups.
        peers: config.relay.iter().chain(&config.mesh_peers).cloned().collect(),
        ..DimlsParts::new(data_dir.join("dimls"))
    });
    parts.demls = config.data_dir.clone().map(|data_dir| DemlsParts {
        times: Times::of(config.profile),
        relay,
        peers: config.relay,
        network: Some(secured.gateways),
        gatekeeper: secured.gatekeeper,
        keeping: if config.away.is_some() { RetentionConfig::for_site() } else { RetentionConfig::default() },
        ..DemlsParts::new(data_dir)
    });
    crate::restore::postpone_if_cut_off(&mut parts).await?;
    let gateway = Gateway::start(parts)?;
    let _desk = gateway.site_desk().zip(config.data_dir).map(|(desk, data_dir)| desk.listen(data_dir));
    tracing::info!(address = %gateway.address(), "serving clients");
    until_told_to_stop(&gateway).await?;
    gateway.stop().await;
    Ok(())
}

fn wakeups(push: PushConfig) -> anyhow::Result<WakeupParts> {
    let PushConfig { hosts, ca, vapid, apns, fcm } = push;
    if vapid.as_ref().is_some_and(|(_, contact)| contact.contains("localhost") || !contact.contains('.')) {
        tracing::warn!(
            "Apple's push service rejects a vapid_contact without a public domain: Safari will not receive push notifications"
        );
    }
    let vapid = vapid.map(|(key, contact)| Vapid::load(&key, &contact)).transpose()?;
    let apns = apns.map(Apns::load).transpose()?;
    let fcm = fcm.map(|(key, url)| Fcm::load(&key, &url)).transpose()?;
    Ok(WakeupParts { hosts, vapid, apns, fcm, ca, proxy: Proxy::from_env()? })
}

/// Listens where a command line says; only on loopback if the gateway has no certificates.
///
/// # Errors
/// An address that can not be had, or that is not on loopback.
pub async fn listen(
    network: &SharedNetwork,
    what: &'static str,
    address: &str,
    loopback_only: bool,
) -> anyhow::Result<Incoming> {
    if loopback_only {
        loopback_address(what, address).await?;
    }
    network
        .listen(address.to_owned())
        .await
        .with_context(|| format!("cannot serve the {what}; choose another address"))
}

/// Waits for a signal.
///
/// # Errors
/// The gateway ended by itself.
pub async fn until_told_to_stop(gateway: &Gateway) -> anyhow::Result<()> {
    tokio::select! {
        name = signal() => tracing::info!(signal = name?, "stopping"),
        () = gateway.stopping() => anyhow::bail!("the gateway can no longer serve; see the earlier log lines for the cause"),
    }
    Ok(())
}

/// Options of a gateway without a cluster.
#[derive(Debug, Args)]
pub struct Mesh {
    /// Address to listen on for clients (host:port).
    #[arg(long, env = "CONCORDAT_LISTEN", default_value = "127.0.0.1:7400")]
    pub listen: String,
    /// Address to serve /livez, /readyz and /metrics on (host:port).
    #[arg(long, env = "CONCORDAT_ADMIN_LISTEN", default_value = "127.0.0.1:7401")]
    pub admin_listen: String,
    /// Address to listen on for other gateways (host:port).
    #[arg(long, env = "CONCORDAT_MESH_LISTEN", default_value = "127.0.0.1:7403")]
    pub mesh_listen: String,
    /// Address of another gateway to sync with. Repeatable. The gateways do not have to form a full mesh.
    #[arg(long = "peer", env = "CONCORDAT_MESH_PEERS", value_delimiter = ',', value_name = "HOST:PORT")]
    pub peers: Vec<String>,
    /// Directory in which DiMLS streams are stored.
    #[arg(long, env = "CONCORDAT_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Maximum size of one member's stream, in bytes. Above it, the stream's oldest items are deleted.
    #[arg(long, env = "CONCORDAT_MESH_STREAM_BYTES", default_value_t = STREAM_BYTES_MAX)]
    pub stream_bytes: u64,
    /// Maximum total size of all streams, in bytes. Above it, the oldest items are deleted from the largest
    /// stream of the client that stores the most.
    #[arg(long, env = "CONCORDAT_MESH_TOTAL_BYTES", default_value_t = TOTAL_BYTES_MAX)]
    pub total_bytes: u64,
    /// Connect to INSTEAD whenever another gateway's address is ADDRESS. Repeatable.
    #[arg(long, env = "CONCORDAT_RESOLVE", value_delimiter = ',', value_name = "ADDRESS=INSTEAD")]
    pub resolve: Vec<Route>,
    /// This gateway's certificate, and the CAs that it trusts.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// Public keys for verifying client tokens (JWKS or PEM). If neither this nor --oidc-issuer is set,
    /// clients need certificates.
    #[arg(long, env = "CONCORDAT_TOKEN_KEYS", value_name = "FILE")]
    pub token_keys: Option<PathBuf>,
    /// Issuer (iss) required of tokens verified with --token-keys. If unset, any issuer is accepted.
    #[arg(long, env = "CONCORDAT_TOKEN_ISSUER", value_name = "ISSUER")]
    pub token_issuer: Option<String>,
    /// Audience (aud) that client tokens must have.
    #[arg(long, env = "CONCORDAT_TOKEN_AUDIENCE", value_name = "NAME", default_value = TOKEN_AUDIENCE)]
    pub token_audience: String,
    /// Token claim that contains the client id.
    #[arg(long, env = "CONCORDAT_TOKEN_CLIENT_CLAIM", value_name = "NAME", default_value = CLIENT_CLAIM)]
    pub token_client_claim: String,
    /// Token claim that contains the sign-in time, in Unix seconds. Defaults to `auth_time`, or `iat` if that
    /// is missing.
    #[arg(long, env = "CONCORDAT_TOKEN_SIGN_IN_CLAIM", value_name = "NAME")]
    pub token_sign_in_claim: Option<String>,
    /// Accept ID tokens as well as access tokens. Needed for Google and Dex, which issue no other verifiable
    /// tokens.
    #[arg(long, env = "CONCORDAT_TOKEN_ALLOW_ID_TOKENS")]
    pub token_allow_id_tokens: bool,
    /// OpenID Connect provider whose tokens are accepted, exactly as in their `iss` claim. Its signing keys
    /// are discovered and refreshed automatically.
    #[arg(long, env = "CONCORDAT_OIDC_ISSUER", value_name = "URL")]
    pub oidc_issuer: Option<String>,
    /// CA certificates for connections to the OpenID Connect provider (PEM). Defaults to the system's trust
    /// store.
    #[arg(long, env = "CONCORDAT_OIDC_CA", value_name = "FILE")]
    pub oidc_ca: Option<PathBuf>,
    /// Which clients are asked for a certificate in the TLS handshake.
    #[arg(long, env = "CONCORDAT_CLIENT_CERTIFICATES", value_name = "WHEN", default_value = "auto")]
    pub client_certificates: ClientCertificates,
    /// Write logs as JSON, one object per line. CONCORDAT_LOG sets the log filter.
    #[arg(long, env = "CONCORDAT_LOG_JSON")]
    pub log_json: bool,
}

impl Mesh {
    /// Runs until the process is told to stop.
    pub fn run(self) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(self.serve())
    }

    async fn serve(self) -> anyhow::Result<()> {
        heed()?;
        telemetry::init(self.log_json, LOG_FILTER)?;
        // Before the certificates are read: what is told before the recorder is there is lost.
        service_kit::metrics::recorder()?;
        let network = routed(tcp_network(), self.resolve);
        let clients = ClientArgs {
            client_certificates: self.client_certificates,
            token_keys: self.token_keys,
            token_issuer: self.token_issuer,
            token_audience: self.token_audience,
            token_client_claim: self.token_client_claim,
            token_sign_in_claim: self.token_sign_in_claim,
            token_allow_id_tokens: self.token_allow_id_tokens,
            oidc_issuer: self.oidc_issuer,
            oidc_ca: self.oidc_ca,
            data_dir: Some(self.data_dir.clone()),
            ..ClientArgs::default()
        }
        .checked()?;
        let secured = Secured::new(network.clone(), &self.tls, &clients)?;
        let insecure = secured.is_insecure();
        let incoming = listen(&secured.clients, "API", &self.listen, insecure).await?;
        let mesh_incoming = listen(&secured.gateways, "mesh", &self.mesh_listen, insecure).await?;
        let admin = Some(listen(&network, "admin", &self.admin_listen, insecure).await?);
        let parts = MeshParts {
            dimls: DimlsParts {
                bounds: Bounds { stream_bytes: self.stream_bytes, total_bytes: self.total_bytes },
                peers: addresses("peers", Some(self.peers))?,
                ..DimlsParts::new(self.data_dir)
            },
            incoming,
            mesh_incoming,
            admin,
            network: secured.gateways,
            rng: Randomness::from_os(),
            authenticator: secured.authenticator,
            gatekeeper: secured.gatekeeper,
        };
        let gateway = MeshGateway::start(parts)?;
        tracing::info!(address = %gateway.address(), mesh = %gateway.mesh_address(), "serving DiMLS groups");
        tokio::select! {
            name = signal() => tracing::info!(signal = name?, "stopping"),
            () = gateway.stopping() => anyhow::bail!("the gateway can no longer serve; see the earlier log lines for the cause"),
        }
        gateway.stop().await;
        Ok(())
    }
}

//! The settings of a gateway: defaults < TOML file < environment < flags.

mod files;
mod push;

use std::{path::PathBuf, time::Duration};

use concordat_proto::catalogue::{MAIN_REGION, REGION_NAME_FORMAT, is_region_name};
use service_kit::{
    limits::NAME_BYTES,
    resolve::Route,
    settings::{SettingsError, address, addresses, check_address},
    timing::Profile,
    tls::TlsArgs,
};

pub use self::push::PushConfig;
use crate::{
    dimls::{Bounds, PEERS_MAX, STREAM_BYTES_MAX, TOTAL_BYTES_MAX},
    files::FilesConfig,
    heartbeat::HEARTBEAT_SECONDS,
    identity::CLIENT_CLAIM,
    limits::{AWAY_DAYS_MAX, RELAY_PEERS_MAX},
    mls::AllowedSuites,
    quota::{Quotas, Rate},
    secured::{ClientArgs, ClientCertificates, TOKEN_AUDIENCE},
    web::{Origin, Pages},
};

service_kit::settings! {
    /// All settings. Keys in the configuration file are the flag names with `_` in place of `-`.
    pub struct Settings {
        /// Address to listen on for clients [default: 127.0.0.1:7400].
        #[arg(long, env = "CONCORDAT_LISTEN", value_name = "HOST:PORT")]
        pub listen: Option<String>,
        /// Address to serve /livez, /readyz and /metrics on [default: 127.0.0.1:7401].
        #[arg(long, env = "CONCORDAT_ADMIN_LISTEN", value_name = "HOST:PORT")]
        pub admin_listen: Option<String>,
        /// API addresses of ordering nodes. One is enough, but several are recommended. Comma-separated in
        /// the environment.
        #[arg(long, env = "CONCORDAT_ORDERING", value_delimiter = ',', num_args = 1.., value_name = "HOST:PORT")]
        pub ordering: Option<Vec<String>>,
        /// Id of this gateway's cluster, as shown by `ordering-service admin status`. Nodes of other clusters
        /// are ignored. Defaults to the first cluster that the gateway served. A different id moves the
        /// gateway to that cluster, for example after a restore: the gateway sets its DeMLS data aside and
        /// gets a new gateway id.
        #[arg(long, env = "CONCORDAT_CLUSTER_ID", value_name = "ID")]
        pub cluster_id: Option<String>,
        /// Site of this gateway, using the same site names as the nodes. Leaders move towards the sites that
        /// commits come from, and new groups are placed on shards that are led from this site.
        #[arg(long, env = "CONCORDAT_SITE", value_name = "NAME")]
        pub site: Option<String>,
        /// Region of this gateway, such as eu. New groups are stored on the nodes of that region, unless the
        /// client names another one. The gateway serves the groups of all regions [default: main].
        #[arg(long, env = "CONCORDAT_REGION", value_name = "NAME")]
        pub region: Option<String>,
        /// Directory for the gateway's copy of DeMLS groups, their branches, and its promises to the cluster.
        /// Required to serve DeMLS and DiMLS groups.
        #[arg(long, env = "CONCORDAT_DATA_DIR", value_name = "DIR")]
        pub data_dir: Option<PathBuf>,
        /// Run as a site, such as a ship, whose link to the nodes is slow or metered and may be down for up
        /// to this many days (1 to 365). The gateway accepts every DeMLS message immediately as provisional,
        /// and forwards it when the link allows. Requires --data-dir.
        #[arg(long, env = "CONCORDAT_AWAY_DAYS", value_name = "DAYS")]
        pub away_days: Option<u32>,
        /// Address to listen on for other gateways. If unset, other gateways cannot connect.
        #[arg(long, env = "CONCORDAT_RELAY_LISTEN", value_name = "HOST:PORT")]
        pub relay_listen: Option<String>,
        /// Relay address (--relay-listen) of another gateway, which must also list this gateway. Repeatable;
        /// comma-separated in the environment.
        #[arg(long, env = "CONCORDAT_RELAY", value_delimiter = ',', value_name = "HOST:PORT")]
        pub relay: Option<Vec<String>>,
        /// Address (--mesh-listen) of a gateway without a cluster (`mls-gateway mesh`). DiMLS groups are
        /// fetched from it, as they are from every --relay. Repeatable; comma-separated in the environment.
        #[arg(long, env = "CONCORDAT_MESH_PEERS", value_delimiter = ',', value_name = "HOST:PORT")]
        pub mesh_peer: Option<Vec<String>>,
        /// Maximum size of one member's stream in a DiMLS group, in bytes [default: 64 MiB]. Above it, the
        /// stream's oldest items are deleted.
        #[arg(long, env = "CONCORDAT_MESH_STREAM_BYTES", value_name = "BYTES")]
        pub mesh_stream_bytes: Option<u64>,
        /// Maximum total size of all DiMLS groups, in bytes [default: 8 GiB]. Above it, the oldest items are
        /// deleted from the largest stream of the client that stores the most.
        #[arg(long, env = "CONCORDAT_MESH_TOTAL_BYTES", value_name = "BYTES")]
        pub mesh_total_bytes: Option<u64>,
        /// Timing profile of the ordering nodes (their --timing): lan, region or wan [default: lan]. It
        /// determines how soon a DeMLS group continues without a quorum.
        #[arg(long, env = "CONCORDAT_PROFILE", value_name = "PROFILE")]
        pub profile: Option<String>,
        /// Certificate to present to clients instead of --tls-cert (PEM). Use one that clients trust without
        /// the cluster's CA.
        #[arg(long, env = "CONCORDAT_CLIENT_TLS_CERT", value_name = "FILE")]
        pub client_tls_cert: Option<PathBuf>,
        /// Private key for --client-tls-cert (PEM).
        #[arg(long, env = "CONCORDAT_CLIENT_TLS_KEY", value_name = "FILE")]
        pub client_tls_key: Option<PathBuf>,
        /// Which clients are asked for a certificate in the TLS handshake [default: auto].
        #[arg(long, env = "CONCORDAT_CLIENT_CERTIFICATES", value_name = "WHEN")]
        pub client_certificates: Option<ClientCertificates>,
        /// OpenID Connect provider whose tokens are accepted, exactly as in their `iss` claim. Its signing
        /// keys are discovered and refreshed automatically.
        #[arg(long, env = "CONCORDAT_OIDC_ISSUER", value_name = "URL")]
        pub oidc_issuer: Option<String>,
        /// CA certificates for connections to the OpenID Connect provider (PEM). Defaults to the system's
        /// trust store.
        #[arg(long, env = "CONCORDAT_OIDC_CA", value_name = "FILE")]
        pub oidc_ca: Option<PathBuf>,
        /// Public keys for verifying client tokens (JWKS or PEM). If neither this nor --oidc-issuer is set,
        /// clients need certificates.
        #[arg(long, env = "CONCORDAT_TOKEN_KEYS", value_name = "FILE")]
        pub token_keys: Option<PathBuf>,
        /// Issuer (iss) required of tokens verified with --token-keys. If unset, any issuer is accepted.
        #[arg(long, env = "CONCORDAT_TOKEN_ISSUER", value_name = "ISSUER")]
        pub token_issuer: Option<String>,
        /// Public keys of a site's local token issuer, which signs people in while the site is disconnected
        /// (JWKS or PEM). They are trusted only for the names in --site-token-name.
        #[arg(long, env = "CONCORDAT_SITE_TOKEN_KEYS", value_name = "FILE")]
        pub site_token_keys: Option<PathBuf>,
        /// A person who may sign in with a token verified by --site-token-keys, or a pattern with one `*`,
        /// such as *@aurora.example. Repeatable; comma-separated in the environment.
        #[arg(long, env = "CONCORDAT_SITE_TOKEN_NAME", value_delimiter = ',', value_name = "NAME")]
        pub site_token_name: Option<Vec<String>>,
        /// Token claim that contains the client id [default: sub].
        #[arg(long, env = "CONCORDAT_TOKEN_CLIENT_CLAIM", value_name = "NAME")]
        pub token_client_claim: Option<String>,
        /// Token claim that contains the sign-in time, in Unix seconds. Defaults to `auth_time`, or `iat` if
        /// that is missing.
        #[arg(long, env = "CONCORDAT_TOKEN_SIGN_IN_CLAIM", value_name = "NAME")]
        pub token_sign_in_claim: Option<String>,
        /// Accept ID tokens as well as access tokens. Needed for Google and Dex, which issue no other
        /// verifiable tokens.
        #[arg(long, env = "CONCORDAT_TOKEN_ALLOW_ID_TOKENS", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        pub token_allow_id_tokens: Option<bool>,
        /// Audience (aud) that client tokens must have [default: concordat].
        #[arg(long, env = "CONCORDAT_TOKEN_AUDIENCE", value_name = "NAME")]
        pub token_audience: Option<String>,
        /// Origin of web pages that may call this gateway (CORS), such as https://chat.example, or * for any.
        /// Repeatable; comma-separated in the environment. If unset, only same-origin pages are allowed.
        #[arg(long, env = "CONCORDAT_ALLOW_ORIGIN", value_delimiter = ',', value_name = "ORIGIN")]
        pub allow_origin: Option<Vec<String>>,
        /// Send an empty message on an event stream that has been idle for this many seconds, so that proxies
        /// keep it open; 0 disables heartbeats [default: 47].
        #[arg(long, env = "CONCORDAT_HEARTBEAT_SECONDS", value_name = "SECONDS")]
        pub heartbeat_seconds: Option<u32>,
        /// Cipher suites that new groups and new clients may use: x25519, p256, x25519-chacha, p384, or a
        /// suite's number. Comma-separated. If unset, all are allowed. A new device that names no suite takes
        /// x25519 if that is allowed, and else the first one.
        #[arg(long, env = "CONCORDAT_CIPHER_SUITES", value_delimiter = ',', value_name = "SUITE")]
        pub cipher_suites: Option<Vec<String>>,
        /// Public push services that may receive push notifications: HOST, HOST:PORT, *.DOMAIN, or * for any
        /// host name. Repeatable; comma-separated in the environment. If neither this nor --push-private-host
        /// is set, Web Push is disabled.
        #[arg(long, env = "CONCORDAT_PUSH_HOST", value_delimiter = ',', value_name = "HOST")]
        pub push_host: Option<Vec<String>>,
        /// Push services that may have a private IP address: HOST or HOST:PORT. Repeatable; comma-separated
        /// in the environment.
        #[arg(long, env = "CONCORDAT_PUSH_PRIVATE_HOST", value_delimiter = ',', value_name = "HOST")]
        pub push_private_host: Option<Vec<String>>,
        /// CA certificates for connections to push services (PEM). Defaults to the system's trust store.
        #[arg(long, env = "CONCORDAT_PUSH_CA", value_name = "FILE")]
        pub push_ca: Option<PathBuf>,
        /// VAPID private key that identifies you to push services: PEM, or base64url as written by Web Push
        /// tools. Required for push notifications to browsers.
        #[arg(long, env = "CONCORDAT_VAPID_KEY", value_name = "FILE")]
        pub vapid_key: Option<PathBuf>,
        /// Contact address that push services can use to report problems: mailto:YOU@EXAMPLE or an https URL.
        /// Required with --vapid-key.
        #[arg(long, env = "CONCORDAT_VAPID_CONTACT", value_name = "URL")]
        pub vapid_contact: Option<String>,
        /// APNs signing key (the .p8 file from Apple). Enables push notifications to iOS, and requires
        /// --apns-key-id, --apns-team-id and --apns-topic.
        #[arg(long, env = "CONCORDAT_APNS_KEY", value_name = "FILE")]
        pub apns_key: Option<PathBuf>,
        /// The id of the APNs key: 10 characters.
        #[arg(long, env = "CONCORDAT_APNS_KEY_ID", value_name = "ID")]
        pub apns_key_id: Option<String>,
        /// The id of your team at Apple: 10 characters.
        #[arg(long, env = "CONCORDAT_APNS_TEAM_ID", value_name = "ID")]
        pub apns_team_id: Option<String>,
        /// The bundle id of the iOS app, such as com.example.chat.
        #[arg(long, env = "CONCORDAT_APNS_TOPIC", value_name = "BUNDLE_ID")]
        pub apns_topic: Option<String>,
        /// The APNs server. Development builds of an app need `https://api.sandbox.push.apple.com`. Defaults to
        /// `https://api.push.apple.com`.
        #[arg(long, env = "CONCORDAT_APNS_URL", value_name = "URL")]
        pub apns_url: Option<String>,
        /// JSON key of a service account in your Firebase project. Enables push notifications to Android through FCM.
        #[arg(long, env = "CONCORDAT_FCM_KEY", value_name = "FILE")]
        pub fcm_key: Option<PathBuf>,
        /// The FCM server. Defaults to `https://fcm.googleapis.com`.
        #[arg(long, env = "CONCORDAT_FCM_URL", value_name = "URL")]
        pub fcm_url: Option<String>,
        /// Directory for attachments, or with a bucket for unfinished uploads. Gateways cannot share one.
        /// Defaults to `attachments` in --data-dir. A gateway with neither a directory nor a bucket uses the
        /// stores of other gateways.
        #[arg(long, env = "CONCORDAT_ATTACHMENT_DIR", value_name = "DIR")]
        pub attachment_dir: Option<PathBuf>,
        /// S3 bucket for attachments, shared by the gateways of a region. Credentials come from
        /// AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from the role of a pod.
        #[arg(long, env = "CONCORDAT_ATTACHMENT_S3_BUCKET", value_name = "NAME")]
        pub attachment_s3_bucket: Option<String>,
        /// URL of the S3-compatible server. Defaults to Amazon S3.
        #[arg(long, env = "CONCORDAT_ATTACHMENT_S3_ENDPOINT", value_name = "URL")]
        pub attachment_s3_endpoint: Option<String>,
        /// Region of the bucket, as its server names it. Defaults to AWS_REGION, or us-east-1.
        #[arg(long, env = "CONCORDAT_ATTACHMENT_S3_REGION", value_name = "NAME")]
        pub attachment_s3_region: Option<String>,
        /// CA certificates for connections to the S3 server (PEM). Defaults to the system's trust store.
        #[arg(long, env = "CONCORDAT_ATTACHMENT_S3_CA", value_name = "FILE")]
        pub attachment_s3_ca: Option<PathBuf>,
        /// Time after which an attachment is deleted [default: 7776000, which is 90 days].
        #[arg(long, env = "CONCORDAT_ATTACHMENT_RETAIN_SECONDS", value_name = "SECONDS")]
        pub attachment_retain_seconds: Option<u64>,
        /// Maximum total size of the stored attachments; 0 disables attachments at this gateway. Defaults to
        /// half of the directory's volume, and to no limit for a bucket.
        #[arg(long, env = "CONCORDAT_ATTACHMENT_STORE_BYTES", value_name = "BYTES")]
        pub attachment_store_bytes: Option<u64>,
        /// Maximum total size of one person's attachments in the store. Defaults to 1 GiB, or a quarter of
        /// the store if that is less.
        #[arg(long, env = "CONCORDAT_ATTACHMENT_PERSON_BYTES", value_name = "BYTES")]
        pub attachment_person_bytes: Option<u64>,
        /// Maximum bytes of attachments per second that one person may upload, and download, at this gateway
        /// [default: 8388608].
        #[arg(long, env = "CONCORDAT_ATTACHMENT_PERSON_RATE", value_name = "BYTES")]
        pub attachment_person_rate: Option<u64>,
        /// Maximum entries per second that one client may submit at this gateway [default: 5000].
        #[arg(long, env = "CONCORDAT_QUOTA_CLIENT_ENTRIES", value_name = "NUMBER")]
        pub quota_client_entries: Option<u64>,
        /// Maximum bytes of entries per second that one client may submit [default: 16777216].
        #[arg(long, env = "CONCORDAT_QUOTA_CLIENT_BYTES", value_name = "NUMBER")]
        pub quota_client_bytes: Option<u64>,
        /// Maximum entries per second submitted to one group [default: 20000].
        #[arg(long, env = "CONCORDAT_QUOTA_GROUP_ENTRIES", value_name = "NUMBER")]
        pub quota_group_entries: Option<u64>,
        /// Maximum bytes of entries per second submitted to one group [default: 67108864].
        #[arg(long, env = "CONCORDAT_QUOTA_GROUP_BYTES", value_name = "NUMBER")]
        pub quota_group_bytes: Option<u64>,
        /// Maximum read calls per second for one client [default: 2000].
        #[arg(long, env = "CONCORDAT_QUOTA_CLIENT_READS", value_name = "NUMBER")]
        pub quota_client_reads: Option<u64>,
        /// Maximum KeyPackages per second that one client may claim [default: 50].
        #[arg(long, env = "CONCORDAT_QUOTA_CLIENT_CLAIMS", value_name = "NUMBER")]
        pub quota_client_claims: Option<u64>,
        /// Maximum open streams (subscriptions, submissions, Welcomes) for one client [default: 1000].
        #[arg(long, env = "CONCORDAT_QUOTA_CLIENT_STREAMS", value_name = "NUMBER")]
        pub quota_client_streams: Option<u64>,
        /// Maximum MLS and DeMLS groups, per data shard, that one client has created and not deleted. The
        /// cluster does the counting, so set the same value on all gateways [default: 100000].
        #[arg(long, env = "CONCORDAT_QUOTA_CLIENT_GROUPS", value_name = "NUMBER")]
        pub quota_client_groups: Option<u64>,
        /// Maximum open subscriptions for one group at this gateway [default: 50000].
        #[arg(long, env = "CONCORDAT_QUOTA_GROUP_SUBSCRIPTIONS", value_name = "NUMBER")]
        pub quota_group_subscriptions: Option<u64>,
    }
}

/// Checked settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// host:port where clients connect.
    pub listen: String,
    /// host:port of the admin endpoints.
    pub admin_listen: String,
    /// host:port of ordering nodes, at least one.
    pub ordering: Vec<String>,
    /// The cluster that the gateway belongs to, if it is told.
    pub cluster_id: Option<String>,
    /// The site that the gateway stands at; empty if that is not set.
    pub site: String,
    /// The region in which it creates groups.
    pub region: String,
    /// Where the gateway keeps what it must not forget.
    pub data_dir: Option<PathBuf>,
    /// How long the gateway may be away from its cluster, if it is a site.
    pub away: Option<Duration>,
    /// host:port where other gateways connect.
    pub relay_listen: Option<String>,
    /// host:port of other gateways' relays.
    pub relay: Vec<String>,
    /// host:port of gateways without a cluster, which DiMLS groups are brought from.
    pub mesh_peers: Vec<String>,
    /// How much of DiMLS groups is kept.
    pub mesh_bounds: Bounds,
    /// How far apart the ordering nodes are.
    pub profile: Profile,
    /// Addresses that are reached in another way than they are known by.
    pub routes: Vec<Route>,
    /// Certificates.
    pub tls: TlsArgs,
    /// How clients are met.
    pub clients: ClientArgs,
    /// What clients and groups may use.
    pub quotas: Quotas,
    /// Pages in browsers that may call.
    pub pages: Pages,
    /// How long a stream is quiet before it gets a heartbeat; zero for never.
    pub heartbeat: Duration,
    /// The cipher suites of new groups and new clients.
    pub cipher_suites: AllowedSuites,
    /// How devices are woken, if they are.
    pub push: Option<PushConfig>,
    /// How attachments are served, if they are.
    pub files: Option<FilesConfig>,
}

impl Settings {
    /// What holds where nothing is set. Ordering nodes have no default.
    pub fn defaults() -> Self {
        Self {
            listen: Some("127.0.0.1:7400".into()),
            admin_listen: Some("127.0.0.1:7401".into()),
            mesh_stream_bytes: Some(STREAM_BYTES_MAX),
            mesh_total_bytes: Some(TOTAL_BYTES_MAX),
            profile: Some(Profile::default().to_string()),
            client_certificates: Some(ClientCertificates::default()),
            token_audience: Some(TOKEN_AUDIENCE.into()),
            token_client_claim: Some(CLIENT_CLAIM.into()),
            heartbeat_seconds: Some(HEARTBEAT_SECONDS),
            ..Self::common_defaults()
        }
    }

    /// The quotas: rates as they are set, four seconds' worth of them at once.
    fn quotas(&self) -> Result<Quotas, SettingsError> {
        let mut quotas = Quotas::default();
        let rates = [
            ("quota_client_entries", self.quota_client_entries, &mut quotas.client_entries),
            ("quota_client_bytes", self.quota_client_bytes, &mut quotas.client_bytes),
            ("quota_group_entries", self.quota_group_entries, &mut quotas.group_entries),
            ("quota_group_bytes", self.quota_group_bytes, &mut quotas.group_bytes),
            ("quota_client_reads", self.quota_client_reads, &mut quotas.client_reads),
            ("quota_client_claims", self.quota_client_claims, &mut quotas.client_claims),
        ];
        for (key, set, rate) in rates {
            match set {
                Some(0) => return Err(SettingsError::value(key, "at least 1", 0)),
                Some(per_second) => *rate = Rate { per_second, burst: per_second.saturating_mul(4) },
                None => {}
            }
        }
        let counts = [
            ("quota_client_streams", self.quota_client_streams, &mut quotas.client_streams),
            ("quota_client_groups", self.quota_client_groups, &mut quotas.client_groups),
            ("quota_group_subscriptions", self.quota_group_subscriptions, &mut quotas.group_subscriptions),
        ];
        for (key, set, count) in counts {
            let Some(set) = set else { continue };
            let fits = usize::try_from(set).ok().filter(|set| *set > 0);
            *count = fits.ok_or_else(|| SettingsError::value(key, "at least 1", set))?;
        }
        Ok(quotas)
    }

    /// The configuration that they come to.
    ///
    /// # Errors
    /// A value that is missing or makes no sense; its key is named.
    pub fn config(self) -> Result<Config, SettingsError> {
        let tls = self.tls()?;
        let quotas = self.quotas()?;
        let push = self.push()?;
        let files = self.files()?;
        let clients = ClientArgs {
            client_tls_cert: self.client_tls_cert,
            client_tls_key: self.client_tls_key,
            client_certificates: self.client_certificates.unwrap_or_default(),
            token_keys: self.token_keys,
            token_issuer: self.token_issuer,
            site_token_keys: self.site_token_keys,
            site_token_names: (self.site_token_name.iter().flatten())
                .map(|name| name.trim().to_owned())
                .filter(|name| !name.is_empty())
                .collect(),
            token_audience: self.token_audience.unwrap_or_else(|| TOKEN_AUDIENCE.into()),
            token_client_claim: self.token_client_claim.unwrap_or_else(|| CLIENT_CLAIM.into()),
            token_sign_in_claim: self.token_sign_in_claim,
            token_allow_id_tokens: self.token_allow_id_tokens.unwrap_or_default(),
            oidc_issuer: self.oidc_issuer,
            oidc_ca: self.oidc_ca,
            data_dir: self.data_dir.clone(),
            is_site: self.away_days.is_some(),
        }
        .checked()?;
        let ordering = addresses("ordering", self.ordering)?;
        if ordering.is_empty() {
            return Err(SettingsError::value("ordering", "host:port of at least one node", "nothing"));
        }
        let cluster_id = self.cluster_id.filter(|id| !id.is_empty()).map(|id| id.to_ascii_lowercase());
        if let Some(id) =
            cluster_id.as_ref().filter(|id| id.len() != 32 || !id.bytes().all(|b| b.is_ascii_hexdigit()))
        {
            return Err(SettingsError::value("cluster_id", "32 hexadecimal digits", format_args!("{id:?}")));
        }
        let cipher_suites = self.cipher_suites.unwrap_or_default().join(",").parse().map_err(|item| {
            let names = public_group::Suite::ALL.map(public_group::Suite::name).join(", ");
            SettingsError::value("cipher_suites", format!("{names} or a number"), format_args!("{item:?}"))
        })?;
        let site = self.site.unwrap_or_default();
        if site.len() > NAME_BYTES {
            return Err(SettingsError::value("site", format!("at most {NAME_BYTES} bytes"), site.len()));
        }
        let region = self.region.unwrap_or_else(|| MAIN_REGION.to_owned());
        if !is_region_name(&region) {
            return Err(SettingsError::value("region", REGION_NAME_FORMAT, format_args!("{region:?}")));
        }
        if self.data_dir.as_ref().is_some_and(|dir| dir.as_os_str().is_empty()) {
            return Err(SettingsError::value("data_dir", "a directory", "an empty name"));
        }
        if let Some(days) = self.away_days.filter(|days| !(1..=AWAY_DAYS_MAX).contains(days)) {
            return Err(SettingsError::value("away_days", format!("1 to {AWAY_DAYS_MAX}"), days));
        }
        if self.data_dir.is_none() && self.away_days.is_some() {
            return Err(SettingsError::value("data_dir", "a directory, because away_days is set", "nothing"));
        }
        let relay = addresses("relay", self.relay)?;
        self.relay_listen.as_ref().map_or(Ok(()), |listen| check_address("relay_listen", listen))?;
        if relay.len() > RELAY_PEERS_MAX {
            let (expected, got) = (format!("at most {RELAY_PEERS_MAX} gateways"), relay.len());
            return Err(SettingsError::value("relay", expected, got));
        }
        if self.data_dir.is_none() && (self.relay_listen.is_some() || !relay.is_empty()) {
            return Err(SettingsError::value("data_dir", "a directory, because a relay is set", "nothing"));
        }
        let mesh_peers = addresses("mesh_peer", self.mesh_peer)?;
        if mesh_peers.len() + relay.len() > PEERS_MAX {
            let (expected, got) = (format!("at most {PEERS_MAX} gateways"), mesh_peers.len() + relay.len());
            return Err(SettingsError::value("mesh_peer", expected, got));
        }
        if self.data_dir.is_none() && !mesh_peers.is_empty() {
            return Err(SettingsError::value("data_dir", "a directory, because mesh_peer is set", "nothing"));
        }
        let mesh_bounds = Bounds {
            stream_bytes: self.mesh_stream_bytes.unwrap_or(STREAM_BYTES_MAX),
            total_bytes: self.mesh_total_bytes.unwrap_or(TOTAL_BYTES_MAX),
        };
        let origins = self.allow_origin.unwrap_or_default().into_iter();
        let origins = origins.map(|origin| {
            origin.parse::<Origin>().map_err(|e| SettingsError::value("allow_origin", e.to_string(), &origin))
        });
        let pages = Pages::Of(origins.collect::<Result<_, _>>()?);
        let profile = self.profile.unwrap_or_default();
        let profile = if profile.is_empty() { Ok(Profile::default()) } else { profile.parse() };
        let profile =
            profile.map_err(|_| SettingsError::value("profile", "lan, region or wan", "another name"))?;
        Ok(Config {
            cluster_id,
            away: self.away_days.map(|days| Duration::from_secs(u64::from(days) * 24 * 3600)),
            relay_listen: self.relay_listen,
            relay,
            mesh_peers,
            mesh_bounds,
            profile,
            listen: address("listen", self.listen)?,
            admin_listen: address("admin_listen", self.admin_listen)?,
            ordering,
            site,
            region,
            data_dir: self.data_dir,
            routes: self.resolve.unwrap_or_default(),
            tls,
            clients,
            quotas,
            pages,
            heartbeat: Duration::from_secs(self.heartbeat_seconds.unwrap_or(HEARTBEAT_SECONDS).into()),
            cipher_suites,
            push,
            files,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Spoil = fn(&mut Settings);

    #[test]
    fn each_value_is_checked_and_named() {
        let complete = || Settings { ordering: Some(vec!["n:7100".into()]), ..Settings::defaults() };
        assert!(complete().config().is_ok());
        let wrong: [(&str, Spoil); _] = [
            ("region", |s| s.region = Some("EU/1".into())),
            ("site", |s| s.site = Some("x".repeat(NAME_BYTES + 1))),
            ("ordering", |s| s.ordering = Some(Vec::new())),
            ("ordering", |s| s.ordering = Some(vec!["n:7100".into(), "n".into()])),
            ("listen", |s| s.listen = Some("7400".into())),
            ("admin_listen", |s| s.admin_listen = Some("h:x".into())),
            ("data_dir", |s| s.data_dir = Some("".into())),
            ("data_dir", |s| s.relay = Some(vec!["g:7402".into()])),
            ("relay", |s| s.relay = Some(vec!["g".into()])),
            ("profile", |s| s.profile = Some("moon".into())),
            ("allow_origin", |s| s.allow_origin = Some(vec!["chat.example".into()])),
            ("oidc_issuer", |s| s.oidc_issuer = Some("http://login.example".into())),
            ("oidc_issuer", |s| s.oidc_issuer = Some("login.example".into())),
            ("token_issuer", |s| s.token_issuer = Some("me".into())),
            ("client_certificates", |s| s.client_certificates = Some(ClientCertificates::Never)),
            ("push_host", |s| s.push_host = Some(vec!["https://push.example".into()])),
            ("cipher_suites", |s| s.cipher_suites = Some(vec!["p521".into()])),
            ("push_private_host", |s| s.push_private_host = Some(vec!["*".into()])),
            ("vapid_contact", |s| s.vapid_key = Some("key.pem".into())),
            ("apns_key_id", |s| s.apns_key = Some("key.p8".into())),
            ("apns_key", |s| s.apns_topic = Some("com.example.chat".into())),
            ("attachment_s3_bucket", |s| s.attachment_s3_bucket = Some("s3://files".into())),
            ("attachment_s3_bucket", |s| s.attachment_s3_region = Some("eu".into())),
            ("attachment_s3_endpoint", |s| s.attachment_s3_endpoint = Some("s3.example".into())),
            ("attachment_person_rate", |s| s.attachment_person_rate = Some(0)),
            ("fcm_url", |s| s.fcm_url = Some("http://fcm.example".into())),
        ];
        for (key, spoil) in wrong {
            let mut settings = complete();
            spoil(&mut settings);
            let error = settings.config().expect_err(key).to_string();
            assert!(error.contains(key), "{error}");
        }
    }

    #[test]
    fn nobody_is_woken_unless_a_push_service_is_allowed() {
        let complete = || Settings { ordering: Some(vec!["n:7100".into()]), ..Settings::defaults() };
        assert_eq!(complete().config().unwrap().push, None);
        let host = Some(vec!["push.example".into(), " ".into()]);
        let push = Settings { push_host: host, ..complete() }.config().unwrap().push.unwrap();
        assert!(push.hosts.allow("https://push.example/x") && !push.hosts.allow("https://other.example/x"));
    }
}

//! Token keys from an OpenID Connect provider: found by discovery, fetched again and again, and kept while the provider is down.

use std::{
    fs,
    io::{self, Write},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use http::{Request, Uri, header};
use serde::{Deserialize, Serialize};
use service_kit::{
    backoff::Backoff,
    outbound::{HttpClient, read_body},
    repeats::Repeats,
    rng::Randomness,
    shutdown::read_again,
    text,
};
use tokio::{
    sync::{Notify, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::keys::{self, ALGORITHMS, KeyRing};
use crate::metrics;

/// For the discovery document and the keys together. A call with a token of an unknown key waits no longer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two fetches that tokens of unknown keys cause: anybody can make up such tokens.
const ON_DEMAND_PAUSE: Duration = Duration::from_secs(5);
/// Before the first retry of a fetch that failed.
const RETRY_FIRST: Duration = Duration::from_millis(500);
/// [`FETCH_TIMEOUT`] over a thin line, where two TLS handshakes alone can take 20 seconds.
const FAR_FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The least time between two regular fetches over a thin line, ...
const FAR_INTERVAL: Duration = Duration::from_secs(3600);
/// ... and [`ON_DEMAND_PAUSE`] there.
const FAR_ON_DEMAND_PAUSE: Duration = Duration::from_secs(600);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// An identity provider, and how it is reached.
pub struct OidcProvider {
    /// Its issuer URL.
    pub issuer: String,
    pub client: HttpClient,
    /// Where its keys are kept for a restart while it is down.
    pub cache: Option<PathBuf>,
    /// How often its keys are fetched.
    pub every: Duration,
    /// It may be behind a thin line, which is down at times.
    pub is_far: bool,
}

/// Whether keys can be fetched from `url`: by https, or from this machine.
pub fn is_secure_url(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    url.scheme_str() == Some("https") || (url.scheme_str() == Some("http") && is_loopback)
}

/// Providers differ in whether they end their issuer with a slash, and so do people who copy it.
pub(super) fn is_same_issuer(one: &str, other: &str) -> bool {
    canonical(one) == canonical(other)
}

fn canonical(issuer: &str) -> &str {
    match issuer.trim_end_matches('/') {
        // Google documents both forms.
        "accounts.google.com" => "https://accounts.google.com",
        issuer => issuer,
    }
}

/// Asks the task that follows a provider to fetch now.
#[derive(Default)]
pub(super) struct Demand {
    wanted: Notify,
    /// True during [`ON_DEMAND_PAUSE`]. Sent after every fetch.
    is_pausing: watch::Sender<bool>,
}

impl Demand {
    /// Completes when the keys were fetched; at once if that has to wait for the end of a pause.
    pub(super) async fn fetch(self: Arc<Self>) {
        let mut is_pausing = self.is_pausing.subscribe();
        self.wanted.notify_one();
        if !*is_pausing.borrow_and_update() {
            let _ = timeout(FETCH_TIMEOUT, is_pausing.changed()).await;
        }
    }
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// The file of [`OidcProvider::cache`]: a JWKS with one more member.
#[derive(Serialize, Deserialize)]
struct Cached {
    #[serde(default)]
    issuer: String,
    keys: serde_json::Value,
}

impl OidcProvider {
    /// Keeps `ring` equal to what the provider publishes, for ever.
    pub(super) async fn follow(self, ring: Arc<KeyRing>, demand: Arc<Demand>) {
        let (every, fetch_timeout, on_demand_pause) = match self.is_far {
            true => (self.every.max(FAR_INTERVAL), FAR_FETCH_TIMEOUT, FAR_ON_DEMAND_PAUSE),
            false => (self.every, FETCH_TIMEOUT, ON_DEMAND_PAUSE),
        };
        if self.is_far {
            // Nobody is locked out while the first fetch waits for the line.
            self.restore(&ring);
        }
        let (mut backoff, rng) = (Backoff::new(RETRY_FIRST, every), Randomness::from_os());
        let (mut asked, failures) = (read_again(), Repeats::new());
        let (mut is_first, mut on_demand, mut kept) = (true, false, None);
        loop {
            let fetched = timeout(fetch_timeout, self.fetch()).await;
            let fetched = fetched.unwrap_or_else(|_| Err(anyhow!("no answer within {fetch_timeout:?}")));
            let delay = match fetched.and_then(|jwks| self.publish(&ring, &jwks, &failures).map(|()| jwks)) {
                Ok(jwks) => {
                    if kept.as_ref() != Some(&jwks) {
                        self.keep(jwks.clone()).await;
                        kept = Some(jwks);
                    }
                    backoff.reset();
                    every
                }
                Err(error) => {
                    if is_first {
                        self.restore(&ring);
                    }
                    metrics::token_keys_reload("refused");
                    if failures.is_due("fetch") {
                        let now = if ring.is_empty() {
                            "its tokens are refused"
                        } else {
                            "its old keys stay in use"
                        };
                        let error = format!("{error:#}");
                        tracing::error!(
                            issuer = self.issuer,
                            ?error,
                            "cannot fetch the identity provider's keys: {now}"
                        );
                    }
                    backoff.next_delay(&rng)
                }
            };
            is_first = false;
            demand.is_pausing.send_replace(on_demand);
            let due = sleep(delay);
            if on_demand {
                sleep(on_demand_pause).await;
                demand.is_pausing.send_replace(false);
            }
            on_demand = tokio::select! {
                biased;
                () = demand.wanted.notified() => true,
                () = due => false,
                _ = asked.changed() => false,
            };
        }
    }

    /// The provider's JWKS (OpenID Connect Discovery 1.0 section 4).
    async fn fetch(&self) -> anyhow::Result<Bytes> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let Discovery { issuer, jwks_uri } = serde_json::from_slice(&self.get(&url).await?)
            .with_context(|| format!("{url} is not a discovery document"))?;
        ensure!(
            is_same_issuer(&issuer, &self.issuer),
            "it reports its issuer as {issuer}: set --oidc-issuer to that"
        );
        let is_downgrade = self.issuer.starts_with("https:") && !jwks_uri.starts_with("https:");
        ensure!(is_secure_url(&jwks_uri) && !is_downgrade, "its jwks_uri {jwks_uri} is not https");
        self.get(&jwks_uri).await
    }

    async fn get(&self, url: &str) -> anyhow::Result<Bytes> {
        let request = Request::get(url)
            .header(header::ACCEPT, "application/json, application/jwk-set+json")
            .header(header::USER_AGENT, concat!("concordat/", env!("CARGO_PKG_VERSION")))
            .body(Bytes::new())?;
        let response = self.client.send(request).await.with_context(|| url.to_owned())?;
        ensure!(response.status().is_success(), "{url} returned {}", response.status());
        Ok(read_body(response.into_body(), DOCUMENT_BYTES_MAX)
            .await
            .with_context(|| url.to_owned())?
            .to_bytes())
    }

    fn publish(&self, ring: &KeyRing, jwks: &[u8], failures: &Repeats) -> anyhow::Result<()> {
        let keys = keys::parse(jwks).map_err(|got| anyhow!("expected a JWKS, got {got}"))?;
        let count = keys.len();
        if ring.replace(keys) {
            metrics::token_keys_reload("published");
            tracing::info!(issuer = self.issuer, count, "new token keys are in use");
        }
        if count == 0 && failures.is_due("empty") {
            tracing::error!(issuer = self.issuer, "the identity provider publishes no key for {ALGORITHMS}");
        }
        Ok(())
    }

    async fn keep(&self, jwks: Bytes) {
        let Some(path) = self.cache.clone() else { return };
        let issuer = self.issuer.clone();
        let writing = spawn_blocking(move || {
            let cached = Cached { issuer, ..serde_json::from_str(&text::decode(&jwks))? };
            replace_file(&path, &serde_json::to_vec(&cached)?).inspect_err(|_| {
                // An older copy may hold keys that are withdrawn by now.
                let _ = fs::remove_file(&path);
            })
        });
        if let Ok(Err(error)) = writing.await {
            tracing::warn!(%error, "cannot save the identity provider's keys for use after a restart");
        }
    }

    fn restore(&self, ring: &KeyRing) {
        let Some(bytes) = self.cache.as_deref().and_then(|path| text::read(path).ok()) else { return };
        let is_ours =
            serde_json::from_slice(&bytes).is_ok_and(|c: Cached| is_same_issuer(&c.issuer, &self.issuer));
        if let (true, Ok(keys)) = (is_ours, keys::parse(&bytes)) {
            ring.replace(keys);
        }
    }
}

fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (folder, new) = (path.parent().unwrap_or(Path::new(".")), path.with_extension("new"));
    fs::create_dir_all(folder)?;
    let mut file = fs::File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    fs::File::open(folder)?.sync_all()
}

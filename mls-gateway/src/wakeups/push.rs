//! Posts to push services (RFC 8030).

use std::{io, num::NonZeroUsize, path::PathBuf, sync::Arc};

use bytes::Bytes;
use concordat_proto::{log::v1::PushSubscription, ordering::v1::ClientWakeups};
use http::{Request, StatusCode, Uri, header};
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::{
    cache::growing_cache,
    clock::SharedClock,
    outbound::{HttpClient, Proxy, read_body},
    repeats::Repeats,
    rng::Randomness,
    tls::TlsError,
};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, timeout_at};

use super::{
    answer::{Posted, reason, retry_after},
    dial::PushNetwork,
    hosts::PushHosts,
    seal::{WAKE_UP, seal},
    vapid::Vapid,
};
use crate::{
    limits::{POST_TIMEOUT, PUSH_CONNECTIONS_IDLE, WAKEUP_TTL_SECONDS},
    metrics,
};

/// A newer message replaces one of the same topic that still waits for the device. Apple refuses a topic that does not decode as base64url;
/// this one is "concordat".
const TOPIC: &str = "Y29uY29yZGF0";
/// Endpoints and hosts whose `Retry-After` is remembered.
const PAUSES_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("the bound is not zero");
/// Of the body of an answer. A longer one is not read.
const ANSWER_BYTES_MAX: usize = 4096;

/// What a gateway wakes devices with.
#[derive(Default)]
pub struct WakeupParts {
    /// Where it posts to.
    pub hosts: PushHosts,
    /// As whom.
    pub vapid: Option<Vapid>,
    /// CAs (PEM) whose push services it trusts, if not those that the system trusts.
    pub ca: Option<PathBuf>,
    /// The way out of the operator's network, if there is no direct one.
    pub proxy: Option<Proxy>,
}

/// What came of waking one client.
pub(super) struct Woken {
    pub(super) client_id: Bytes,
    /// No retry is due: one of its push services took the message, or all that still know it refused for good.
    pub(super) is_told: bool,
    /// Endpoints that are no more.
    pub(super) gone: Vec<String>,
}

/// Posts in the name of one operator.
pub(super) struct Push {
    client: HttpClient,
    hosts: Arc<PushHosts>,
    vapid: Option<Vapid>,
    /// Until when nothing is posted, by the hash of an endpoint or of a host.
    pauses: Mutex<LruCache<[u8; 32], Instant>>,
    logged: Repeats,
    rng: Randomness,
    clock: SharedClock,
}

impl Push {
    pub(super) fn new(parts: WakeupParts, rng: Randomness, clock: SharedClock) -> Result<Self, TlsError> {
        let WakeupParts { hosts, vapid, ca, proxy } = parts;
        let hosts = Arc::new(hosts);
        let network = Arc::new(PushNetwork { hosts: Arc::clone(&hosts), proxy });
        let client = HttpClient::new(network, ca.as_deref(), PUSH_CONNECTIONS_IDLE)?;
        let pauses = Mutex::new(growing_cache(PAUSES_MAX));
        Ok(Self { client, hosts, vapid, pauses, logged: Repeats::new(), rng, clock })
    }

    /// Tells a client at all its endpoints that there is something to fetch.
    pub(super) async fn wake(&self, client: ClientWakeups) -> Woken {
        let (mut results, mut gone) = (Vec::new(), Vec::new());
        for subscription in client.subscriptions {
            let posted = self.post(&subscription).await;
            metrics::wakeup(posted.label());
            results.push(posted);
            if posted == Posted::Gone {
                gone.push(subscription.endpoint);
            }
        }
        let any = |posted| results.contains(&posted);
        let is_told =
            any(Posted::Taken) || (any(Posted::Refused) && !any(Posted::Failed) && !any(Posted::Deferred));
        Woken { client_id: client.client_id, is_told, gone }
    }

    async fn post(&self, to: &PushSubscription) -> Posted {
        let Some(request) = self.request(to) else { return Posted::Refused };
        let endpoint = request.uri().clone();
        let host = endpoint.authority().map_or("", |authority| authority.as_str());
        if self.hosts.target(&endpoint).is_none() {
            // Another gateway may allow it, and gets its turn.
            self.log(host, None, "this gateway does not allow it (--push-host)");
            return Posted::Failed;
        }
        if [host, &to.endpoint].into_iter().any(|what| self.is_paused(what)) {
            return Posted::Deferred;
        }
        let deadline = Instant::now() + POST_TIMEOUT;
        let sent = timeout_at(deadline, self.client.send(request)).await;
        let (head, body) = match sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(response) => response.into_parts(),
            Err(error) => {
                self.log(host, None, &error.to_string());
                return Posted::Failed;
            }
        };
        let posted = Posted::of(head.status);
        if let (Posted::Failed, Some(pause)) = (posted, retry_after(&head.headers, self.clock.now_ms())) {
            // Throttling is about one subscription (RFC 8030 section 8.4): a flooded device must not silence the others.
            let paused = if head.status == StatusCode::SERVICE_UNAVAILABLE { host } else { &to.endpoint };
            self.pauses.lock().put(Sha256::digest(paused).into(), Instant::now() + pause);
        }
        if matches!(posted, Posted::Failed | Posted::Refused) {
            let body = timeout_at(deadline, read_body(body, ANSWER_BYTES_MAX)).await;
            let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes()).unwrap_or_default();
            self.log(host, Some(head.status), &reason(&head.headers, &body, &endpoint));
        }
        posted
    }

    fn is_paused(&self, what: &str) -> bool {
        let hash: [u8; 32] = Sha256::digest(what).into();
        self.pauses.lock().get(&hash).is_some_and(|until| Instant::now() < *until)
    }

    /// Once a minute for each host and status. Never with the endpoint's path, which is a secret.
    fn log(&self, host: &str, status: Option<StatusCode>, reason: &str) {
        if self.logged.is_due(&format!("{host} {status:?}")) {
            let status = status.map(|status| status.as_u16());
            tracing::warn!(host, status, ?reason, "a push service did not accept a push notification");
        }
    }

    /// Nothing if no message can be made.
    fn request(&self, to: &PushSubscription) -> Option<Request<Bytes>> {
        let endpoint: Uri = to.endpoint.parse().ok()?;
        let sealed = seal(WAKE_UP, &to.public_key, &to.auth_secret, &self.rng).ok()?;
        let mut request = Request::post(endpoint.clone())
            .header(header::CONTENT_ENCODING, "aes128gcm")
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header("ttl", WAKEUP_TTL_SECONDS)
            // Somebody waits for an answer to what was said.
            .header("urgency", "high")
            .header("topic", TOPIC);
        if let Some(vapid) = &self.vapid {
            let authorization = vapid.authorization(&endpoint, self.clock.now_ms() / 1000)?;
            request = request.header(header::AUTHORIZATION, authorization);
        }
        request.body(sealed.into()).ok()
    }
}

#[cfg(test)]
#[path = "push_tests.rs"]
mod tests;

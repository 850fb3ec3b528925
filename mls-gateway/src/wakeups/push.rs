//! Posts to push services: Web Push (RFC 8030), APNs and FCM.

use std::{io, num::NonZeroUsize, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    log::v1::PushSubscription,
    ordering::v1::ClientWakeups,
    push::{APNS, FCM, Notification, is_native},
};
use http::{Request, StatusCode, Uri, header, response::Parts};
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
    apns::Apns,
    dial::PushNetwork,
    fcm::Fcm,
    hosts::PushHosts,
    seal::{WAKE_UP, seal, seal_topic},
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
    /// For iOS.
    pub apns: Option<Apns>,
    /// For Android.
    pub fcm: Option<Fcm>,
    /// CAs (PEM) whose push services it trusts, if not those that the system trusts.
    pub ca: Option<PathBuf>,
    /// The way out of the operator's network, if there is no direct one.
    pub proxy: Option<Proxy>,
}

/// What came of waking one client.
pub(crate) struct Woken {
    pub(crate) news: Notification,
    /// No retry is due: one of its push services took the message, or all that still know it refused for good.
    pub(crate) is_told: bool,
    /// Endpoints that are no more.
    pub(crate) gone: Vec<String>,
}

/// Posts in the name of one operator.
pub(crate) struct Push {
    client: HttpClient,
    hosts: Arc<PushHosts>,
    vapid: Option<Vapid>,
    /// For the servers of APNs and FCM, which the operator has named. No device's URL leads there.
    native_client: HttpClient,
    apns: Option<Apns>,
    fcm: Option<Fcm>,
    /// Until when nothing is posted, by the hash of an endpoint or of a host.
    pauses: Mutex<LruCache<[u8; 32], Instant>>,
    logged: Repeats,
    rng: Randomness,
    clock: SharedClock,
}

impl Push {
    pub(crate) fn new(parts: WakeupParts, rng: Randomness, clock: SharedClock) -> Result<Self, TlsError> {
        let WakeupParts { hosts, vapid, apns, fcm, ca, proxy } = parts;
        let client_for = |hosts| {
            let network = Arc::new(PushNetwork { hosts, proxy: proxy.clone() });
            HttpClient::new(network, ca.as_deref(), PUSH_CONNECTIONS_IDLE)
        };
        let servers = apns.iter().map(Apns::url).chain(fcm.iter().flat_map(Fcm::urls));
        let private = servers.filter_map(|url| host_of(url).parse().ok()).collect();
        let native_client = client_for(Arc::new(PushHosts { public: Vec::new(), private }))?;
        let hosts = Arc::new(hosts);
        let client = client_for(Arc::clone(&hosts))?;
        let pauses = Mutex::new(growing_cache(PAUSES_MAX));
        Ok(Self {
            client,
            hosts,
            vapid,
            native_client,
            apns,
            fcm,
            pauses,
            logged: Repeats::new(),
            rng,
            clock,
        })
    }

    /// Tells a client at all its endpoints that there is something to fetch.
    pub(crate) async fn wake(&self, client: ClientWakeups) -> Woken {
        let (mut results, mut gone) = (Vec::new(), Vec::new());
        for subscription in client.subscriptions {
            let posted = self.post(&subscription, &client.topic).await;
            metrics::wakeup(posted.label());
            results.push(posted);
            if posted == Posted::Gone {
                gone.push(subscription.endpoint);
            }
        }
        let any = |posted| results.contains(&posted);
        let is_told =
            any(Posted::Taken) || (any(Posted::Refused) && !any(Posted::Failed) && !any(Posted::Deferred));
        Woken { news: Notification { client: client.client_id, topic: client.topic }, is_told, gone }
    }

    async fn post(&self, to: &PushSubscription, topic: &[u8]) -> Posted {
        let request = match self.request(to, topic).await {
            Ok(Some(request)) => request,
            Ok(None) => return Posted::Refused,
            // Another gateway may be able to, and gets its turn.
            Err((service, why)) => {
                self.log(&service, None, &why);
                return Posted::Failed;
            }
        };
        let url = request.uri().clone();
        let host = host_of(&url);
        if [host, &to.endpoint].into_iter().any(|what| self.is_paused(what)) {
            return Posted::Deferred;
        }
        let (client, secret) = match is_native(&to.endpoint) {
            true => (&self.native_client, &*to.endpoint),
            false => (&self.client, url.path_and_query().map_or("", |path| path.as_str())),
        };
        let (head, body) = match exchange(client, request).await {
            Ok(response) => response,
            Err(error) => {
                self.log(host, None, &error.to_string());
                return Posted::Failed;
            }
        };
        let (posted, least_pause) = self.outcome(&to.endpoint, head.status, &body).await;
        match retry_after(&head.headers, self.clock.now_ms()).filter(|_| posted == Posted::Failed) {
            Some(pause) if head.status == StatusCode::SERVICE_UNAVAILABLE => self.pause(host, pause),
            // Throttling is about one subscription (RFC 8030 section 8.4): a flooded device must not silence the others.
            pause => self.pause(&to.endpoint, pause.unwrap_or(least_pause)),
        }
        if matches!(posted, Posted::Failed | Posted::Refused) {
            self.log(host, Some(head.status), &reason(&head.headers, &body, secret));
        }
        posted
    }

    async fn outcome(&self, endpoint: &str, status: StatusCode, body: &[u8]) -> (Posted, Duration) {
        match &self.fcm {
            Some(fcm) if endpoint.starts_with(FCM) => {
                if status == StatusCode::UNAUTHORIZED {
                    fcm.doubt_token().await;
                }
                Fcm::outcome(status, body)
            }
            _ if endpoint.starts_with(APNS) => Apns::outcome(status),
            _ => (Posted::of(status), Duration::ZERO),
        }
    }

    fn pause(&self, what: &str, pause: Duration) {
        if !pause.is_zero() {
            self.pauses.lock().put(Sha256::digest(what).into(), Instant::now() + pause);
        }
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

    /// `None` if the subscription is unusable. An error names the service, and why this gateway cannot post to it.
    async fn request(
        &self,
        to: &PushSubscription,
        topic: &[u8],
    ) -> Result<Option<Request<Bytes>>, (String, String)> {
        let (now, payload) =
            (self.clock.now_ms() / 1000, || seal_topic(topic, &to.auth_secret, self.rng.bytes()));
        let barred =
            |service: &str, flag| (service.to_owned(), format!("this gateway does not allow it ({flag})"));
        if !super::is_endpoint(&to.endpoint) {
            return Ok(None);
        }
        if let Some(device) = to.endpoint.strip_prefix(APNS) {
            let apns = self.apns.as_ref().ok_or_else(|| barred("APNs", "--apns-key"))?;
            return Ok(payload().and_then(|payload| apns.request(device, &payload, now)));
        }
        if let Some(device) = to.endpoint.strip_prefix(FCM) {
            let fcm = self.fcm.as_ref().ok_or_else(|| barred("FCM", "--fcm-key"))?;
            let token =
                fcm.authorization(&self.native_client, now).await.map_err(|why| ("FCM".into(), why))?;
            return Ok(payload().and_then(|payload| fcm.request(device, &payload, token)));
        }
        match self.web_request(to) {
            Some(request) if self.hosts.target(request.uri()).is_none() => {
                Err(barred(host_of(request.uri()), "--push-host"))
            }
            request => Ok(request),
        }
    }

    fn web_request(&self, to: &PushSubscription) -> Option<Request<Bytes>> {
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

fn host_of(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}

/// One request with a deadline. The body of the response is empty if it is too long or too late.
pub(super) async fn exchange(client: &HttpClient, request: Request<Bytes>) -> io::Result<(Parts, Bytes)> {
    let deadline = Instant::now() + POST_TIMEOUT;
    let (head, body) = timeout_at(deadline, client.send(request)).await??.into_parts();
    let body = timeout_at(deadline, read_body(body, ANSWER_BYTES_MAX)).await;
    Ok((head, body.ok().and_then(Result::ok).map(|body| body.to_bytes()).unwrap_or_default()))
}

#[cfg(test)]
#[path = "push_tests.rs"]
mod tests;

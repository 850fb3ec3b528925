//! Posts to push services (RFC 8030).
//!
//! Connections to push services, and to nothing else.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use concordat_proto::{log::v1::PushSubscription, ordering::v1::ClientWakeups};
use futures::future::BoxFuture;
use http::{Method, Request, StatusCode, Uri, header};
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo},
};
use service_kit::{
    clock::SharedClock,
    rng::Randomness,
    tls::{TlsError, public_client},
};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use super::{
    hosts::{PushHosts, may_connect},
    seal::{WAKE_UP, seal},
    vapid::Vapid,
};
use crate::{
    limits::{POST_TIMEOUT, PUSH_CONNECTIONS_IDLE, WAKEUP_TTL_SECONDS},
    metrics,
};

/// What a gateway wakes devices with.
#[derive(Default)]
pub struct WakeupParts {
    /// Where it posts to.
    pub hosts: PushHosts,
    /// As whom.
    pub vapid: Option<Vapid>,
    /// CAs (PEM) whose push services it trusts, if not those that the system trusts.
    pub ca: Option<PathBuf>,
}

/// What became of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Posted {
    /// The push service has it.
    Taken,
    /// The subscription is no more.
    Gone,
    /// The push service does not take it, now or ever.
    Refused,
    /// No answer.
    Failed,
}

/// What came of waking one client.
pub(super) struct Woken {
    pub(super) client_id: Bytes,
    /// At least one of its places was told.
    pub(super) is_told: bool,
    /// Places that are no more.
    pub(super) gone: Vec<String>,
}

/// Posts in the name of one operator.
pub(super) struct Push {
    client: Client<HttpsConnector<Dialer>, Full<Bytes>>,
    vapid: Option<Vapid>,
    rng: Randomness,
    clock: SharedClock,
}

impl Push {
    pub(super) fn new(parts: WakeupParts, rng: Randomness, clock: SharedClock) -> Result<Self, TlsError> {
        let mut tls = public_client(parts.ca.as_deref())?;
        // The connector offers what it can speak.
        tls.alpn_protocols.clear();
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_only()
            .enable_all_versions()
            .wrap_connector(Dialer { hosts: Arc::new(parts.hosts) });
        let client =
            Client::builder(TokioExecutor::new()).pool_max_idle_per_host(PUSH_CONNECTIONS_IDLE).build(https);
        Ok(Self { client, vapid: parts.vapid, rng, clock })
    }

    /// Tells a client at all its places that there is something to fetch.
    pub(super) async fn wake(&self, client: ClientWakeups) -> Woken {
        let mut woken = Woken { client_id: client.client_id, is_told: false, gone: Vec::new() };
        for subscription in client.subscriptions {
            let posted = match timeout(POST_TIMEOUT, self.post(&subscription)).await {
                Ok(posted) => posted.unwrap_or(Posted::Refused),
                Err(_) => Posted::Failed,
            };
            metrics::wakeup(match posted {
                Posted::Taken => "posted",
                Posted::Gone => "gone",
                Posted::Refused => "refused",
                Posted::Failed => "failed",
            });
            woken.is_told |= posted == Posted::Taken;
            if posted == Posted::Gone {
                woken.gone.push(subscription.endpoint);
            }
        }
        woken
    }

    /// Nothing if no message can be made.
    async fn post(&self, to: &PushSubscription) -> Option<Posted> {
        let endpoint: Uri = to.endpoint.parse().ok()?;
        let sealed = seal(WAKE_UP, &to.public_key, &to.auth_secret, &self.rng).ok()?;
        let mut request = Request::builder()
            .method(Method::POST)
            .header(header::CONTENT_ENCODING, "aes128gcm")
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header("ttl", WAKEUP_TTL_SECONDS)
            // Somebody waits for an answer to what was said.
            .header("urgency", "high")
            // A newer one takes the place of one that still waits for the device.
            .header("topic", "concordat");
        if let Some(vapid) = &self.vapid {
            let authorization = vapid.authorization(&endpoint, self.clock.now_ms() / 1000)?;
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.uri(endpoint).body(Full::new(sealed.into())).ok()?;
        Some(match self.client.request(request).await {
            // Nobody reads what else it says, and nobody follows it elsewhere.
            Ok(response) => match response.status() {
                status if status.is_success() => Posted::Taken,
                StatusCode::NOT_FOUND | StatusCode::GONE => Posted::Gone,
                status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                    Posted::Failed
                }
                status => {
                    tracing::warn!(%status, "a push service refuses a wake-up");
                    Posted::Refused
                }
            },
            Err(error) => {
                // Without the URL, which is a secret.
                let connects = error.is_connect();
                tracing::debug!(connects, "a push service does not answer");
                Posted::Failed
            }
        })
    }
}

/// Dials what is allowed. The address is looked at here, where it is connected to: a name may lead elsewhere the next time.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) hosts: Arc<PushHosts>,
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let hosts = Arc::clone(&self.hosts);
        Box::pin(async move { dial(&hosts, &uri).await.map(TokioIo::new) })
    }
}

async fn dial(hosts: &PushHosts, uri: &Uri) -> io::Result<TcpStream> {
    let refused = |why: &str| io::Error::new(io::ErrorKind::PermissionDenied, why);
    let target = hosts.target(uri).ok_or_else(|| refused("the push service is not allowed"))?;
    let mut failure = refused("the name of the push service leads to a private address");
    for address in lookup_host((&*target.host, target.port)).await? {
        if !may_connect(&target, address.ip()) {
            continue;
        }
        match TcpStream::connect(address).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

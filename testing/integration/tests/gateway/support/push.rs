//! A push service on this machine, over real TLS: it takes what is posted, and answers as it is told.

use std::{
    convert::Infallible,
    fs,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use concordat_certs::{Authority, Lifetime};
use concordat_proto::log::v1::PushSubscription;
use futures::StreamExt;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use mls_gateway::wakeups::{PushHosts, WakeupParts};
use p256::{SecretKey, elliptic_curve::sec1::ToSec1Point};
use service_kit::{
    clock::SystemClock,
    net::tcp_network,
    tls::{ClientProof, Credentials, Files, RoleKind, TlsNetwork},
};
use tempfile::TempDir;
use tokio_util::task::AbortOnDropHandle;

use super::until;

/// What was posted.
#[derive(Debug, Clone)]
pub struct Post {
    /// Whose place it is for: the end of the URL.
    pub place: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

pub struct PushService {
    /// Its name and port.
    pub host: String,
    posts: Arc<Mutex<Vec<Post>>>,
    answer: Arc<AtomicU16>,
    ca: PathBuf,
    _dir: TempDir,
    _server: AbortOnDropHandle<()>,
}

impl PushService {
    pub async fn start() -> Self {
        let (dir, authority) =
            (TempDir::new().unwrap(), Authority::new("push.example", Lifetime::days(1)).unwrap());
        let issued = authority.issue_public(&["localhost".into()], Lifetime::days(1)).unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let files = Files {
            certificate: file("push.pem", &issued.certificate),
            key: file("push.key", &issued.key),
            ca: file("ca.pem", authority.certificate()),
        };
        let ca = files.ca.clone();
        let credentials =
            Credentials::load("public", files, SystemClock::shared(), Duration::from_secs(3600)).unwrap();
        let network =
            TlsNetwork::over(tcp_network(), credentials, RoleKind::Gateway, ClientProof::CertificateOrToken);
        let mut incoming = network.listen("127.0.0.1:0".into()).await.unwrap();
        let host = format!("localhost:{}", incoming.local_addr().port());
        let posts = Arc::<Mutex<Vec<Post>>>::default();
        let answer = Arc::new(AtomicU16::new(201));
        let (taken, answers) = (Arc::clone(&posts), Arc::clone(&answer));
        let server = tokio::spawn(async move {
            while let Some(Ok(io)) = incoming.next().await {
                let (taken, answers) = (Arc::clone(&taken), Arc::clone(&answers));
                let service = service_fn(move |request: Request<Incoming>| {
                    let (taken, answers) = (Arc::clone(&taken), Arc::clone(&answers));
                    async move {
                        let (head, body) = request.into_parts();
                        let body = body.collect().await.unwrap().to_bytes();
                        let place = head.uri.path().trim_start_matches('/').to_owned();
                        taken.lock().unwrap().push(Post { place, headers: head.headers, body });
                        let mut response = Response::new(Empty::<Bytes>::new());
                        *response.status_mut() =
                            StatusCode::from_u16(answers.load(Ordering::Relaxed)).unwrap();
                        Ok::<_, Infallible>(response)
                    }
                });
                let serving =
                    http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(io), service);
                tokio::spawn(serving);
            }
        });
        Self { host, posts, answer, ca, _dir: dir, _server: AbortOnDropHandle::new(server) }
    }

    /// For a gateway that may post here.
    pub fn parts(&self) -> WakeupParts {
        let hosts = PushHosts { private: vec![self.host.parse().unwrap()], ..PushHosts::default() };
        WakeupParts { hosts, ca: Some(self.ca.clone()), ..Default::default() }
    }

    /// Where a device can be woken.
    pub fn subscription(&self, place: &str) -> PushSubscription {
        let key = SecretKey::from_slice(&[7; 32]).unwrap().public_key().to_sec1_point(false);
        PushSubscription {
            endpoint: format!("https://{}/{place}", self.host),
            public_key: Bytes::copy_from_slice(key.as_bytes()),
            auth_secret: Bytes::from_static(&[5; 16]),
        }
    }

    /// From now on it answers so.
    pub fn answer(&self, status: u16) {
        self.answer.store(status, Ordering::Relaxed);
    }

    /// What was posted to a place.
    pub fn posts(&self, place: &str) -> Vec<Post> {
        self.posts.lock().unwrap().iter().filter(|post| post.place == place).cloned().collect()
    }

    /// Waits until so much was posted to a place, which must be no more.
    pub async fn posted(&self, place: &str, count: usize) -> Post {
        assert_eq!(self.more_posted(place, count - 1).await, count, "to {place}");
        self.posts(place).swap_remove(count - 1)
    }

    /// Waits until more than `before` was posted to a place, and says how much that is.
    pub async fn more_posted(&self, place: &str, before: usize) -> usize {
        until("a wake-up", async || self.posts(place).len() > before).await;
        self.posts(place).len()
    }
}

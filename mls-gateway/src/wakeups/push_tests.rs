//! Posts to a push service on loopback that has only TLS 1.2 and HTTP/1.1.

use std::{convert::Infallible, fs, future::ready, net::SocketAddr};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use concordat_certs::{Authority, Lifetime};
use http::Response;
use http_body_util::Empty;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use p256::{SecretKey, elliptic_curve::sec1::ToSec1Point};
use service_kit::clock::SystemClock;
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
        version::TLS12,
    },
};

use super::*;

type Log = Arc<Mutex<Vec<String>>>;

/// Answers a post to `/STATUS/...` with that status, and with `Retry-After` if the path says `later`.
struct Service {
    address: SocketAddr,
    ca: NamedTempFile,
    paths: Log,
}

impl Service {
    async fn start() -> Self {
        let authority = Authority::new("push", Lifetime::days(1)).unwrap();
        let issued = authority.issue_public(&["localhost".into()], Lifetime::days(1)).unwrap();
        let ca = NamedTempFile::new().unwrap();
        fs::write(&ca, authority.certificate()).unwrap();
        let chain = vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
        let tls = ServerConfig::builder_with_provider(service_kit::tls::crypto_provider())
            .with_protocol_versions(&[&TLS12])
            .unwrap()
            .with_no_client_auth();
        let tls = TlsAcceptor::from(Arc::new(tls.with_single_cert(chain, key).unwrap()));
        let (listener, paths) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Log::default());
        let (address, seen) = (listener.local_addr().unwrap(), Arc::clone(&paths));
        let answer = service_fn(move |request: Request<Incoming>| {
            let path = request.uri().path();
            seen.lock().push(path.to_owned());
            // As Apple does.
            let status = if BASE64.decode(&request.headers()["topic"]).is_ok() { &path[1..4] } else { "400" };
            let mut response = Response::builder().status(status);
            if path.contains("later") {
                response = response.header("retry-after", "600");
            }
            ready(Ok::<_, Infallible>(response.body(Empty::<Bytes>::new()).unwrap()))
        });
        tokio::spawn(async move {
            while let Ok((io, _)) = listener.accept().await {
                let io = TokioIo::new(tls.accept(io).await.unwrap());
                tokio::spawn(http1::Builder::new().serve_connection(io, answer.clone()));
            }
        });
        Self { address, ca, paths }
    }

    fn host(&self) -> String {
        format!("localhost:{}", self.address.port())
    }

    fn push(&self, is_private: bool, proxy: Option<Proxy>) -> Push {
        let mut hosts = PushHosts::default();
        if is_private { &mut hosts.private } else { &mut hosts.public }.push(self.host().parse().unwrap());
        let parts = WakeupParts { hosts, ca: Some(self.ca.path().to_owned()), proxy, ..Default::default() };
        Push::new(parts, Randomness::from_seed(1), SystemClock::shared()).unwrap()
    }

    fn at(&self, path: &str) -> PushSubscription {
        let key = SecretKey::from_slice(&[7; 32]).unwrap().public_key().to_sec1_point(false);
        PushSubscription {
            endpoint: format!("https://{}{path}", self.host()),
            public_key: Bytes::copy_from_slice(key.as_bytes()),
            auth_secret: Bytes::from_static(&[5; 16]),
        }
    }

    /// A proxy that tunnels everything to this service, and the lines that it was sent.
    async fn proxy(&self) -> (String, Log) {
        let (listener, lines) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Log::default());
        let url = format!("http://ann:secret@{}", listener.local_addr().unwrap());
        let (service, seen) = (self.address, Arc::clone(&lines));
        tokio::spawn(async move {
            let mut io = BufReader::new(listener.accept().await.unwrap().0).lines();
            while let Some(line) = io.next_line().await.unwrap().filter(|line| !line.is_empty()) {
                seen.lock().push(line);
            }
            let mut io = io.into_inner();
            io.write_all(b"HTTP/1.0 200 Connection established\r\n\r\n").await.unwrap();
            copy_bidirectional(&mut io, &mut TcpStream::connect(service).await.unwrap()).await
        });
        (url, lines)
    }
}

#[tokio::test]
async fn a_wake_up_is_retried_only_if_that_can_help() {
    let service = Service::start().await;
    let push = service.push(true, None);
    for (paths, is_told) in [
        (&["/201"][..], true),
        (&["/400"], true),
        (&["/403", "/410"], true),
        (&["/400", "/500"], false),
        (&["/406"], false),
        (&["/429", "/201"], true),
    ] {
        let subscriptions = paths.iter().map(|path| service.at(path)).collect();
        let woken = push.wake(ClientWakeups { subscriptions, ..Default::default() }).await;
        assert_eq!(woken.is_told, is_told, "{paths:?}");
    }
}

#[tokio::test]
async fn retry_after_pauses_one_subscription_or_with_503_the_whole_host() {
    let service = Service::start().await;
    let push = service.push(true, None);
    let post = async |path| push.post(&service.at(path), &[]).await;
    assert_eq!([post("/429/later").await, post("/429/later").await], [Posted::Failed, Posted::Deferred]);
    assert_eq!(post("/201").await, Posted::Taken);
    assert_eq!([post("/503/later").await, post("/201").await], [Posted::Failed, Posted::Deferred]);
    assert_eq!(*service.paths.lock(), ["/429/later", "/201", "/503/later"]);
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(601)).await;
    assert!(!push.is_paused(&service.host()) && !push.is_paused(&service.at("/429/later").endpoint));
}

#[tokio::test]
async fn a_proxy_is_used_unless_the_host_is_excepted_and_opens_no_way_to_private_addresses() {
    let service = Service::start().await;
    let (url, lines) = service.proxy().await;
    let post = async |is_private, exceptions| {
        service
            .push(is_private, Some(Proxy::new(&url, exceptions).unwrap()))
            .post(&service.at("/201"), &[])
            .await
    };
    assert_eq!([post(false, "").await, post(false, "*").await], [Posted::Failed; 2]);
    assert_eq!(post(true, "localhost").await, Posted::Taken);
    assert!(lines.lock().is_empty());
    assert_eq!(post(true, "").await, Posted::Taken);
    let lines = lines.lock();
    assert_eq!(lines[0], format!("CONNECT {} HTTP/1.1", service.host()));
    assert!(lines.contains(&"Proxy-Authorization: Basic YW5uOnNlY3JldA==".to_owned()), "{lines:?}");
}

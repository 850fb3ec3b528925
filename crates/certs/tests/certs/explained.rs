//! Whoever does not get through to a server is told why, soon, and in words that say what to do.

use std::{fs, time::Duration};

use concordat_certs::{Authority, Issued, Lifetime};
use futures::future::BoxFuture;
use service_kit::{
    channel::{Channel, hopeless},
    clock::SystemClock,
    net::{SharedNetwork, tcp_network},
    tls::{ClientProof, Credentials, Files, Role, RoleKind, TlsNetwork, public_client_network},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Endpoint, Server};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

const SOON: Duration = Duration::from_secs(20);

struct World {
    dir: TempDir,
    ours: Authority,
    theirs: Authority,
}

impl World {
    fn new() -> Self {
        let authority = || Authority::new("d", Lifetime::days(1)).unwrap();
        Self { dir: TempDir::new().unwrap(), ours: authority(), theirs: authority() }
    }

    fn credentials(&self, issued: &Issued, ca: &str) -> Credentials {
        let put = |name: &str, text: &str| {
            let path = self.dir.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let files = Files {
            certificate: put("cert", &issued.certificate),
            key: put("key", &issued.key),
            ca: put("ca", ca),
        };
        Credentials::load("internal", files, SystemClock::shared(), SOON * 100).unwrap()
    }

    fn node(&self, host: &str) -> SharedNetwork {
        let issued = self.ours.issue(&Role::Node(Some(1)), &[host.into()], Lifetime::days(1)).unwrap();
        let credentials = self.credentials(&issued, self.ours.certificate());
        TlsNetwork::over(tcp_network(), credentials, RoleKind::Node, ClientProof::Certificate)
    }

    /// A caller with a certificate of `authority`, who trusts both.
    fn operator(&self, authority: &Authority) -> SharedNetwork {
        let issued = authority.issue(&Role::Operator("o".into()), &[], Lifetime::days(1)).unwrap();
        let both = format!("{}{}", self.ours.certificate(), self.theirs.certificate());
        let credentials = self.credentials(&issued, &both);
        TlsNetwork::over(tcp_network(), credentials, RoleKind::Node, ClientProof::Certificate)
    }

    /// A caller without a certificate, who trusts `authority`.
    fn client(&self, authority: &Authority) -> SharedNetwork {
        let ca = self.dir.path().join("client-ca");
        fs::write(&ca, authority.certificate()).unwrap();
        public_client_network(tcp_network(), Some(&ca)).unwrap()
    }
}

/// Serves gRPC over `network`.
async fn serve(network: &SharedNetwork) -> (String, AbortOnDropHandle<()>) {
    let incoming = network.listen("127.0.0.1:0".into()).await.unwrap();
    let address = incoming.local_addr().to_string();
    let (_, health) = tonic_health::server::health_reporter();
    let served =
        async move { Server::builder().add_service(health).serve_with_incoming(incoming).await.unwrap() };
    (address, AbortOnDropHandle::new(tokio::spawn(served)))
}

/// What a call over `network` to `address` fails with.
async fn told(network: SharedNetwork, address: &str) -> Result<(), String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut health = HealthClient::new(Channel::lazy(&endpoint, network));
    let answer = timeout(SOON, health.check(HealthCheckRequest::default())).await.expect("an answer");
    answer.map(drop).map_err(|status| status.message().to_owned())
}

#[track_caller]
fn says(told: &Result<(), String>, words: &[&str]) {
    let told = told.as_ref().expect_err("it must fail");
    assert!(words.iter().all(|word| told.contains(word)), "expected {words:?}, got {told:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_learns_why_its_certificate_is_refused() {
    let world = World::new();
    let (address, _server) = serve(&world.node("127.0.0.1")).await;
    told(world.operator(&world.ours), &address).await.unwrap();
    // Each time anew: a refusal must not depend on who is faster.
    for _ in 0..20 {
        says(
            &told(world.operator(&world.theirs), &address).await,
            &[&address, "refuses this certificate", "CA"],
        );
        says(&told(world.client(&world.ours), &address).await, &[&address, "asks for a certificate"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_learns_why_it_does_not_take_the_server() {
    let world = World::new();
    let (address, _server) = serve(&world.node("127.0.0.1")).await;
    says(&told(world.client(&world.theirs), &address).await, &[&address, "not trusted here", "--ca"]);
    // A command need not try on.
    let hopeless: BoxFuture<'static, String> = Box::pin(hopeless());
    assert!(timeout(SOON, hopeless).await.expect("it is known").contains("127.0.0.1"));
    let (address, _server) = serve(&world.node("elsewhere.example")).await;
    says(&told(world.client(&world.ours), &address).await, &[&address, "other names", "elsewhere.example"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_plaintext_are_told_apart() {
    let world = World::new();
    let (address, _server) = serve(&tcp_network()).await;
    told(tcp_network(), &address).await.unwrap();
    says(&told(world.client(&world.ours), &address).await, &[&address, "does not speak TLS", "http://"]);
    let (address, _server) = serve(&world.node("127.0.0.1")).await;
    for _ in 0..20 {
        says(&told(tcp_network(), &address).await, &[&address, "speaks TLS", "https://"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_something_else_and_none_at_all_are_named() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let _web = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 1024]).await;
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
            // A connection that is closed while something is on its way is reset, and nobody hears the answer.
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    }));
    says(&told(tcp_network(), &address).await, &[&address, "not a Concordat server"]);
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    says(&told(tcp_network(), &closed).await, &[&closed, "cannot connect"]);
}

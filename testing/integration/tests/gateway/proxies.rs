//! A gateway behind real nginx, HAProxy and Traefik, configured as docs/operate/proxies.md says and otherwise left at their defaults.

use std::{env, fs, io, path::PathBuf, process::Stdio, time::Duration};

use bytes::Bytes;
use concordat_certs::{Folder, Plan};
use concordat_proto::gateway::v1::{ListenRequest, ListenResponse, gateway_client::GatewayClient};
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use mls_gateway::{
    files::FilesConfig,
    secured::{ClientArgs, Secured},
    server::Gateway,
};
use service_kit::{
    channel::Channel,
    net::tcp_network,
    tls::{TlsArgs, public_client, public_client_network},
};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use tokio::{net::TcpStream, process::Command};
use tokio_rustls::TlsConnector;
use tonic::{body::Body, codegen::Service, transport::Endpoint};

use crate::support::{create_request, fake::FakeCluster, gateway_with, member::Member, soon, until};

const PAGE: &str = include_str!("../../../../docs/operate/proxies.md");
/// A response of no bytes, as gRPC frames it.
const HEARTBEAT: &[u8] = &[0; 5];

struct Site {
    dir: TempDir,
    token: String,
    gateway: Gateway,
    /// Where the proxy is to listen.
    port: u16,
    _cluster: FakeCluster,
}

impl Site {
    async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let hosts = vec!["localhost".into(), "127.0.0.1".into()];
        let folder =
            Folder::create(dir.path(), &Plan { domain: "d".into(), nodes: 0, gateways: 1, hosts, days: 1 })
                .unwrap();
        let path = |name: &str| dir.path().join(name);
        let both = ["gateway-1.pem", "gateway-1.key"].map(|name| fs::read(path(name)).unwrap()).concat();
        fs::write(path("gateway-1-with-key.pem"), both).unwrap();
        let tls = TlsArgs {
            tls_cert: Some(path("gateway-1.pem")),
            tls_key: Some(path("gateway-1.key")),
            tls_ca: Some(path("ca.pem")),
            ..TlsArgs::default()
        };
        let clients = ClientArgs { token_keys: Some(path("tokens.pem")), ..ClientArgs::default() };
        let secured = Secured::new(tcp_network(), &tls, &clients).unwrap();
        let incoming = secured.clients.listen("127.0.0.1:0".into()).await.unwrap();
        let cluster = FakeCluster::start(1).await;
        let gateway = gateway_with(&cluster.addresses(), |parts| {
            (parts.incoming, parts.authenticator) = (incoming, secured.authenticator);
            parts.heartbeat = Duration::from_millis(300);
            parts.files = Some(FilesConfig { folder: Some(path("attachments")), ..FilesConfig::default() });
        })
        .await;
        let token = format!("Bearer {}", folder.tokens().sign("ann", "concordat", 3600).unwrap());
        let port = testbed::Ports::new().take().unwrap().port();
        Self { dir, token, gateway, port, _cluster: cluster }
    }

    /// The block of this language in the page, with this site's files and addresses.
    fn documented(&self, language: &str) -> String {
        let block = PAGE.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0;
        block
            .replace("listen 443", &format!("listen 127.0.0.1:{}", self.port))
            .replace("bind :443", &format!("bind 127.0.0.1:{}", self.port))
            .replace("\":443\"", &format!("127.0.0.1:{}", self.port))
            .replace("gateway.example:7400", &self.gateway.address().to_string())
            .replace("gateway.example", "localhost")
            .replace("/etc/concordat/public", "/etc/concordat/gateway-1")
            .replace("/etc/concordat", self.dir.path().to_str().unwrap())
    }

    /// Runs a proxy with `config` as its last argument. Nothing if it is not installed.
    async fn run(&self, program: &str, arguments: &[&str], config: &str) -> Option<tokio::process::Child> {
        // Traefik goes by the file's extension.
        let file = self.dir.path().join(if program == "traefik" { "traefik.yml" } else { "proxy.conf" });
        fs::write(&file, config).unwrap();
        let mut command = Command::new(program);
        command.env("PATH", format!("{}:/usr/sbin", env::var("PATH").unwrap_or_default()));
        command
            .current_dir(self.dir.path())
            .args(arguments)
            .arg(file)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let mut proxy = match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                eprintln!("behind {program}: SKIPPED, {program} is missing: scripts/proxies.sh");
                return None;
            }
            spawned => spawned.unwrap(),
        };
        until("the proxy listens", async || {
            assert_eq!(proxy.try_wait().unwrap(), None, "{program} has ended");
            TcpStream::connect(("127.0.0.1", self.port)).await.is_ok()
        })
        .await;
        Some(proxy)
    }

    async fn nginx(&self, server: &str) -> Option<tokio::process::Child> {
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|what| format!("{what}_temp_path {what};"))
            .concat();
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths} {server} }}"
        );
        self.run("nginx", &["-p", ".", "-e", "stderr", "-c"], &config).await
    }

    fn ca(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    fn with_token<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("authorization", self.token.parse().unwrap());
        request
    }

    fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", self.port)).unwrap();
        Channel::lazy(&endpoint, public_client_network(tcp_network(), Some(&self.ca())).unwrap())
    }

    /// A refusal, an upload and a download.
    async fn attachments_work(&self) {
        let file = Bytes::from(vec![7; 3_000_000]);
        let path = format!("/attachments/{}", hex::encode(Sha256::digest(&file)));
        let send = async |request: http::request::Builder, body: Bytes| {
            let request = request.header("authorization", &self.token).header("content-length", body.len());
            self.channel().call(request.body(Body::new(Full::new(body))).unwrap()).await.unwrap()
        };
        let refused = send(Request::put(&path), file.slice(1..)).await;
        assert_eq!(refused.headers()["concordat-reason"], "HASH_MISMATCH");
        let early = send(Request::put(&path).header("concordat-group", "no hex"), file.clone()).await;
        assert_eq!(early.status(), 400, "a refusal that comes before the end of the upload");
        assert_eq!(send(Request::put(&path), file.clone()).await.status(), 201);
        assert!(send(Request::get(&path), Bytes::new()).await.collect().await.unwrap().to_bytes() == file);
    }

    /// As the Rust client does: a call, a refusal, and a quiet stream.
    async fn grpc_works(&self) {
        let mut calls = GatewayClient::new(self.channel());
        let create = create_request(Member::new("ann").create(b"group"));
        let refused = calls.create_group(create.clone()).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::Unauthenticated, "{refused}");
        calls.create_group(self.with_token(create)).await.unwrap();
        let mut events = calls.listen(self.with_token(ListenRequest::default())).await.unwrap().into_inner();
        while soon("a heartbeat", events.message()).await.unwrap().unwrap() != ListenResponse::default() {}
    }

    /// As a browser does over HTTP/1.1: a quiet stream, which must not wait in a buffer.
    async fn grpc_web_works(&self, port: u16) {
        let mut tls = public_client(Some(&self.ca())).unwrap();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let io = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let io = TlsConnector::from(std::sync::Arc::new(tls))
            .connect("localhost".try_into().unwrap(), io)
            .await
            .unwrap();
        let (mut http, connection) = http1::handshake(TokioIo::new(io)).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post("/concordat.gateway.v1.Gateway/Listen")
            .header("host", "localhost")
            .header("content-type", "application/grpc-web+proto")
            .header("authorization", &self.token)
            .body(Full::new(Bytes::from_static(&[0; 5])));
        let mut response = soon("a response", http.send_request(request.unwrap())).await.unwrap();
        assert_eq!(response.status(), 200);
        let mut received = Vec::new();
        while !received.ends_with(&HEARTBEAT.repeat(2)) {
            let frame = soon("a heartbeat", response.frame()).await.expect("the stream goes on").unwrap();
            received.extend_from_slice(frame.data_ref().unwrap());
        }
    }
}

#[tokio::test]
async fn grpc_web_over_http_1_1_needs_no_proxy() {
    let site = Site::start().await;
    site.grpc_web_works(site.gateway.address().port()).await;
}

/// As some cloud load balancers do. h2 ends a connection after 100 empty frames that it does not excuse.
#[tokio::test]
async fn a_connection_survives_an_empty_data_frame_after_each_request() {
    let site = Site::start().await;
    let network = public_client_network(tcp_network(), Some(&site.ca())).unwrap();
    let socket = network.dial(site.gateway.address().to_string()).await.unwrap();
    let (mut connection, driver) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(driver);
    for call in 0..150 {
        let request = Request::post("https://localhost/concordat.gateway.v1.Gateway/GetKeyPackageStatus")
            .header("content-type", "application/grpc")
            .header("authorization", &site.token);
        connection = connection.ready().await.unwrap();
        let (response, mut body) = connection.send_request(request.body(()).unwrap(), false).unwrap();
        for (data, is_last) in [(&[0_u8; 5][..], false), (&[], false), (&[], true)] {
            body.send_data(Bytes::from_static(data), is_last).unwrap();
        }
        let response =
            soon("a response", response).await.unwrap_or_else(|error| panic!("call {call}: {error}"));
        let mut response = response.into_body();
        while let Some(data) = soon("its end", response.data()).await {
            data.unwrap();
        }
    }
}

#[tokio::test]
async fn calls_files_and_quiet_streams_pass_nginx() {
    let site = Site::start().await;
    let Some(_nginx) = site.nginx(&site.documented("nginx")).await else { return };
    site.grpc_works().await;
    site.grpc_web_works(site.port).await;
    site.attachments_work().await;
}

#[tokio::test]
async fn grpc_web_passes_a_plain_proxy_pass_of_nginx() {
    let site = Site::start().await;
    let server = site.documented("nginx").replace("grpc_", "proxy_").replace("grpcs:", "https:");
    let Some(_nginx) = site.nginx(&server).await else { return };
    site.grpc_web_works(site.port).await;
    site.attachments_work().await;
}

#[tokio::test]
async fn calls_files_and_quiet_streams_pass_haproxy() {
    let site = Site::start().await;
    // HAProxy has no timeouts of its own; these are Debian's.
    let defaults = "defaults\n timeout connect 5000\n timeout client 50000\n timeout server 50000\n";
    let config = format!("{defaults}{}", site.documented("haproxy"));
    let Some(_haproxy) = site.run("haproxy", &["-db", "-f"], &config).await else { return };
    site.grpc_works().await;
    site.grpc_web_works(site.port).await;
    site.attachments_work().await;
}

#[tokio::test]
async fn calls_files_and_quiet_streams_pass_traefik() {
    let site = Site::start().await;
    let config = format!("global: {{ checkNewVersion: false }}\n{}", site.documented("yaml"));
    let Some(_traefik) = site.run("traefik", &["--configfile"], &config).await else { return };
    until("Traefik has loaded its routes", async || {
        let answer = GatewayClient::new(site.channel()).listen(ListenRequest::default()).await;
        answer.is_err_and(|status| status.code() == tonic::Code::Unauthenticated)
    })
    .await;
    site.grpc_works().await;
    site.grpc_web_works(site.port).await;
    site.attachments_work().await;
}

//! A gateway signs clients in with the tokens of an OpenID Connect provider on loopback.

use std::{
    convert::Infallible,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::gateway::v1::{ListenRequest, ListenResponse, gateway_client::GatewayClient};
use futures::StreamExt;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use mls_gateway::{
    identity::{CertificateOrToken, OidcProvider, TokenKeys},
    server::Gateway,
};
use serde_json::{Value, json};
use service_kit::{clock::ManualClock, net::tcp_network, outbound::HttpClient};
use tempfile::TempDir;
use tonic::{Code, Status, Streaming};

use crate::{
    support::{channel, fake::FakeCluster, gateway_with, soon, until},
    tokens::{NOW, Signer, set},
};

const OFTEN: Duration = Duration::from_millis(20);
const NEVER: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct State {
    /// What its discovery document calls it.
    name: String,
    /// Nothing while it is down.
    keys: Option<String>,
    discoveries: usize,
}

struct Provider {
    issuer: String,
    state: Arc<Mutex<State>>,
    cluster: FakeCluster,
}

impl Provider {
    async fn start() -> Self {
        let mut incoming = tcp_network().listen("127.0.0.1:0".into()).await.unwrap();
        let base = format!("http://{}", incoming.local_addr());
        let issuer = format!("{base}/realms/staff");
        let state = Arc::new(Mutex::new(State { name: format!("{issuer}/"), ..State::default() }));
        let shared = Arc::clone(&state);
        let service = service_fn(move |request: Request<Incoming>| {
            let mut state = shared.lock().unwrap();
            let body = match request.uri().path() {
                "/realms/staff/.well-known/openid-configuration" => {
                    state.discoveries += 1;
                    Some(json!({ "issuer": state.name, "jwks_uri": format!("{base}/certs") }).to_string())
                }
                "/certs" => state.keys.clone(),
                _ => None,
            };
            let response = Response::builder().status(if body.is_some() { 200 } else { 503 });
            std::future::ready(Ok::<_, Infallible>(
                response.body(Full::<Bytes>::from(body.unwrap_or_default())).unwrap(),
            ))
        });
        tokio::spawn(async move {
            while let Some(Ok(io)) = incoming.next().await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(io), service.clone()));
            }
        });
        Self { issuer, state, cluster: FakeCluster::start(1).await }
    }

    fn publish(&self, keys: Option<String>) {
        self.state.lock().unwrap().keys = keys;
    }

    fn discoveries(&self) -> usize {
        self.state.lock().unwrap().discoveries
    }

    /// Returns when a fetch that began after this call has ended.
    async fn fetched(&self) {
        let before = self.discoveries();
        until("two fetches", async || self.discoveries() >= before + 2).await;
    }

    async fn gateway(&self, every: Duration, cache: Option<&Path>) -> Gateway {
        let client = HttpClient::new(tcp_network(), None, 0).unwrap();
        let provider = OidcProvider {
            issuer: self.issuer.clone(),
            client,
            cache: cache.map(Path::to_owned),
            every,
            is_far: false,
        };
        let keys = TokenKeys::new("concordat", "sub").with_provider(provider);
        let clock = Arc::new(ManualClock::at_ms(NOW * 1000));
        let authenticator = Arc::new(CertificateOrToken::new("d".into(), Some(keys), clock));
        gateway_with(&self.cluster.addresses(), |parts| parts.authenticator = authenticator).await
    }

    fn token(&self, signer: &Signer) -> String {
        signer.token(json!({ "iss": self.issuer, "exp": NOW + 3600 }))
    }
}

async fn listen(gateway: &Gateway, token: &str) -> Result<Streaming<ListenResponse>, Status> {
    let mut request = tonic::Request::new(ListenRequest::default());
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    Ok(GatewayClient::new(channel(gateway)).listen(request).await?.into_inner())
}

#[tokio::test]
async fn the_first_token_of_a_new_key_is_taken_and_streams_of_the_old_key_end() {
    let (provider, old, new) = (Provider::start().await, Signer::es256(), Signer::rsa());
    provider.publish(Some(set([old.key("old", "sig")])));
    let cache = TempDir::new().unwrap();
    let cache = cache.path().join("keys.json");
    let gateway = provider.gateway(NEVER, Some(&cache)).await;
    until("the first fetch", async || cache.exists()).await;
    let mut stream = listen(&gateway, &provider.token(&old)).await.unwrap();

    provider.publish(Some(set([new.key("new", "sig")])));
    // Tokens that nobody has signed cost the provider next to nothing.
    let (begun, before) = (std::time::Instant::now(), provider.discoveries());
    listen(&gateway, &provider.token(&new)).await.unwrap();
    for _ in 0..30 {
        let refused = listen(&gateway, &provider.token(&Signer::es256())).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated);
    }
    assert!((provider.discoveries() - before) as u64 <= 2 + begun.elapsed().as_secs() / 5);
    let end = loop {
        if let Err(end) = soon("the end of the stream", stream.message()).await {
            break end;
        }
    };
    assert!(end.code() == Code::Unauthenticated && end.message().contains("withdrawn"), "{end}");
}

#[tokio::test]
async fn the_issuer_is_checked_in_tokens_and_in_the_discovery_document() {
    let (provider, signer) = (Provider::start().await, Signer::es256());
    provider.publish(Some(set([signer.key("k", "sig")])));
    let gateway = provider.gateway(OFTEN, None).await;
    provider.fetched().await;
    listen(&gateway, &provider.token(&signer)).await.unwrap();
    for other in [json!(format!("{}2", provider.issuer)), json!([provider.issuer]), Value::Null] {
        let refused = listen(&gateway, &signer.token(json!({ "iss": other }))).await.unwrap_err();
        assert!(refused.message().contains("iss"), "{refused}");
    }
    provider.state.lock().unwrap().name = "https://other.example".into();
    let misled = provider.gateway(OFTEN, None).await;
    let refused = listen(&misled, &provider.token(&signer)).await.unwrap_err();
    assert!(refused.message().contains("has not got the keys"), "{refused}");
}

#[tokio::test]
async fn keys_outlast_an_outage_of_the_provider_and_a_restart_during_it() {
    let (provider, signer, dir) = (Provider::start().await, Signer::es256(), TempDir::new().unwrap());
    let (keys, cache) = (set([signer.key("k", "sig")]), dir.path().join("oidc/keys.json"));
    provider.publish(Some(keys.clone()));
    let gateway = provider.gateway(OFTEN, Some(&cache)).await;
    provider.fetched().await;
    for outage in [Some("<html>maintenance</html>".to_owned()), Some("{}".to_owned()), None] {
        provider.publish(outage);
        provider.fetched().await;
        listen(&gateway, &provider.token(&signer)).await.unwrap();
    }
    gateway.stop().await;
    let restarted = provider.gateway(OFTEN, Some(&cache)).await;
    listen(&restarted, &provider.token(&signer)).await.unwrap();

    let without_data = provider.gateway(OFTEN, None).await;
    listen(&without_data, &provider.token(&signer)).await.unwrap_err();
    provider.publish(Some(keys));
    until("the provider is found", async || listen(&without_data, &provider.token(&signer)).await.is_ok())
        .await;
}

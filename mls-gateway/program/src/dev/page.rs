//! The page of `mls-gateway dev`: every window is a person at one of two sites, in one DeMLS group, and the link between the sites can be cut.

use std::{
    collections::VecDeque,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context;
use axum::{
    Router,
    extract::{DefaultBodyLimit, Request, State},
    http::{
        HeaderMap, StatusCode,
        header::{CONTENT_TYPE, HOST, ORIGIN, X_FRAME_OPTIONS},
    },
    middleware::{self, Next},
    response::{Html, IntoResponse, Response},
    routing::{get, post, put},
};
use mls_gateway::{
    demls::RetentionConfig,
    server::{DemlsParts, Gateway, Parts},
    web::Pages,
};
use ordering_service::{node::Node, status::status};
use serde_json::{Value, json};
use service_kit::{
    net::{Incoming, SharedNetwork},
    rng::Randomness,
};
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use super::sites::{NORTH, SOUTH, Sites};

/// Where `make page` puts it. It has the client in WebAssembly, which not every machine can build.
pub(super) const BUILT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../sdk/typescript/page/dist/page.html");
pub(super) const NOT_BUILT: &str = "not built; run `make page` in a checkout, or name one with --page-file";
/// What windows have told of the group, and is kept for its picture.
const TOLD: usize = 600;
const TOLD_BYTES: usize = 512;
/// Where the page is, unless something else is there: browsers keep what a page has stored under its address.
const ADDRESS: &str = "127.0.0.1:7480";

/// The south is a site with `--away-days 1`.
const SOUTH_AWAY: Duration = Duration::from_secs(86_400);

/// What the page shows.
pub(super) struct Stage {
    pub(super) sites: Sites,
    pub(super) nodes: Vec<Arc<Node>>,
    /// host:port of their APIs.
    pub(super) ordering: Vec<String>,
    /// Where the gateway in the north is.
    pub(super) gateway: String,
    pub(super) folder: PathBuf,
    /// The page itself.
    pub(super) file: PathBuf,
}

/// A page that is served as long as this lives.
pub(super) struct Page {
    /// Where a browser finds it.
    pub(super) address: String,
    shown: Arc<Shown>,
    served: AbortOnDropHandle<()>,
}

struct Shown {
    stage: Stage,
    /// In hex. Each run has another one, so windows can tell that what they have stored is of an earlier run.
    group: String,
    people: AtomicU32,
    /// Started when somebody comes.
    south: OnceCell<Gateway>,
    told: Mutex<VecDeque<Value>>,
}

pub(super) async fn listen(network: &SharedNetwork, address: Option<&str>) -> anyhow::Result<Incoming> {
    let listen = async |address| mls_gateway::cli::listen(network, "page", address, true).await;
    match (listen(address.unwrap_or(ADDRESS)).await, address) {
        (Err(_), None) => listen("127.0.0.1:0").await,
        (incoming, _) => incoming,
    }
}

impl Page {
    pub(super) fn start(incoming: Incoming, stage: Stage, attachments: Router) -> Self {
        let address = format!("http://{}", incoming.local_addr());
        let group = hex::encode(Randomness::from_os().bytes::<16>());
        let shown = Arc::new(Shown {
            stage,
            group,
            people: 0.into(),
            south: OnceCell::new(),
            told: Mutex::default(),
        });
        let router = Router::new()
            .route("/", get(page))
            .route("/cluster", get(cluster))
            .route("/people", post(arrive))
            .route("/told", post(tell).layer(DefaultBodyLimit::max(TOLD_BYTES)))
            .route("/link", put(heal).delete(cut))
            .layer(middleware::from_fn(own_address_only))
            .with_state(Arc::clone(&shown))
            .merge(attachments);
        let served = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = axum::serve(incoming, router).await {
                tracing::warn!(%error, "the page cannot be served any more");
            }
        }));
        Self { address, shown, served }
    }

    pub(super) fn is_built(&self) -> bool {
        self.shown.stage.file.is_file()
    }

    pub(super) async fn stop(self) {
        self.served.abort();
        let _ = self.served.await;
        self.shown.stage.sites.heal();
        if let Some(south) = Arc::into_inner(self.shown).and_then(|shown| shown.south.into_inner()) {
            south.stop().await;
        }
    }
}

/// Any site can make its own name resolve to 127.0.0.1 (DNS rebinding), and then needs no preflight to send requests here.
async fn own_address_only(request: Request, next: Next) -> Response {
    if is_own(request.headers()) {
        next.run(request).await
    } else {
        (StatusCode::FORBIDDEN, "this page answers at 127.0.0.1 and localhost, and to itself only")
            .into_response()
    }
}

/// The port is not compared: a tunnel may forward another one.
fn is_own(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else { return false };
    is_loopback(host) && headers.get(ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"))
}

pub(super) fn is_loopback(host: &str) -> bool {
    matches!(host.rsplit_once(':').map_or(host, |(name, _)| name), "127.0.0.1" | "localhost" | "[::1]")
}

type Refused = (StatusCode, String);

fn failed(error: anyhow::Error) -> Refused {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}"))
}

fn as_json(value: &Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

async fn page(State(shown): State<Arc<Shown>>) -> Response {
    match tokio::fs::read(&shown.stage.file).await {
        Ok(page) => ([(X_FRAME_OPTIONS, "DENY")], Html(page)).into_response(),
        Err(_) => (StatusCode::NOT_FOUND, format!("The page is {NOT_BUILT}.")).into_response(),
    }
}

async fn cluster(State(shown): State<Arc<Shown>>) -> Response {
    let Stage { sites, nodes, .. } = &shown.stage;
    let at = |site| nodes.iter().filter(move |node| Sites::of_node(node.identity.node_id) == site);
    let site =
        |name| json!({ "name": name, "nodes": at(name).map(|node| describe(node)).collect::<Vec<_>>() });
    as_json(&json!({
        "isCut": sites.is_cut(),
        "sites": [site(NORTH), site(SOUTH)],
        "group": shown.group,
        "told": *shown.told.lock().unwrap_or_else(PoisonError::into_inner),
    }))
}

/// Gives a new window its number, and the gateways of both sites.
async fn arrive(State(shown): State<Arc<Shown>>) -> Result<Response, Refused> {
    let south = shown.south.get_or_try_init(|| start_south(&shown.stage)).await.map_err(failed)?;
    Ok(as_json(&json!({
        "number": shown.people.fetch_add(1, Relaxed),
        "group": shown.group,
        "gateways": { NORTH: shown.stage.gateway, SOUTH: format!("http://{}", south.address()) },
    })))
}

async fn start_south(stage: &Stage) -> anyhow::Result<Gateway> {
    let network = stage.sites.network(SOUTH);
    let incoming = network.listen("127.0.0.1:0".to_owned()).await.context("the gateway in the south")?;
    let mut parts = Parts::new(stage.ordering.clone(), incoming, network, Randomness::from_os());
    parts.demls = Some(DemlsParts {
        keeping: RetentionConfig::for_site(),
        ..DemlsParts::new(stage.folder.join("gateway-south"))
    });
    parts.files = Some(super::attachments::config(stage.folder.join("attachments-south")));
    parts.away = Some(SOUTH_AWAY);
    parts.pages = Pages::OfLoopback;
    Ok(Gateway::start(parts)?)
}

/// Only members can say which state they stand in, and a cut keeps those of one site from hearing the others. All windows of a site tell
/// the same.
async fn tell(State(shown): State<Arc<Shown>>, body: String) -> StatusCode {
    let Ok(event) = serde_json::from_str(&body) else { return StatusCode::BAD_REQUEST };
    let mut told = shown.told.lock().unwrap_or_else(PoisonError::into_inner);
    if !told.contains(&event) {
        if told.len() == TOLD {
            told.pop_front();
        }
        told.push_back(event);
    }
    StatusCode::NO_CONTENT
}

/// A node, and the shards that it leads.
fn describe(node: &Node) -> Value {
    let status = status(node);
    let leads = |shard: &&_| is_led_by(shard, status.node_id);
    json!({
        "id": status.node_id,
        "leads": status.shards.iter().filter(leads).map(|shard| shard.shard).collect::<Vec<_>>(),
        "hasQuorum": status.shards.iter().all(|shard| shard.has_quorum),
    })
}

fn is_led_by(shard: &concordat_proto::ordering::v1::ShardStatus, node: u64) -> bool {
    shard.has_quorum && shard.leader_node_id == node
}

async fn cut(State(shown): State<Arc<Shown>>) -> Result<StatusCode, Refused> {
    shown.stage.sites.cut().map(|()| StatusCode::NO_CONTENT).map_err(failed)
}

async fn heal(State(shown): State<Arc<Shown>>) -> StatusCode {
    shown.stage.sites.heal();
    StatusCode::NO_CONTENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_to_and_from_its_own_address_are_obeyed() {
        let obeys = |host: &str, origin: Option<&str>| {
            let mut headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            headers.extend(origin.map(|origin| (ORIGIN, origin.parse().unwrap())));
            is_own(&headers)
        };
        assert!(obeys("127.0.0.1:7480", None));
        assert!(obeys("localhost:7480", Some("http://localhost:7480")));
        assert!(!obeys("other.example:7480", Some("http://other.example:7480")));
        assert!(!obeys("localhost.other.example:7480", None));
        assert!(!obeys("127.0.0.1:7480", Some("http://127.0.0.1:8080")));
        assert!(!obeys("127.0.0.1:7480", Some("null")));
        assert!(!is_own(&HeaderMap::new()));
    }
}

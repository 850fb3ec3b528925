//! The page of `mls-gateway dev`: a chat in which every window is a person, and the cluster, whose network can be cut in two.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::Context;
use axum::{
    Router,
    extract::{Request, State},
    http::{
        HeaderMap, StatusCode,
        header::{CONTENT_TYPE, HOST, ORIGIN, X_FRAME_OPTIONS},
    },
    middleware::{self, Next},
    response::{Html, IntoResponse, Response},
    routing::{get, put},
};
use ordering_service::{node::Node, status::status};
use serde_json::{Value, json};
use service_kit::net::SharedNetwork;
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use super::{
    sites::{NORTH, SOUTH, Sites},
    story::Story,
};

/// Made by `npm run page` in sdk/typescript, whose tests compare it.
const PAGE: &str = include_str!("page.html");
/// Stands in the page for the gateway's address.
const GATEWAY: &str = "http://gateway.invalid";
/// Where the page is, unless something else is there: browsers keep what a page has stored under its address.
const ADDRESS: &str = "127.0.0.1:7480";

/// What the page shows.
pub(super) struct Stage {
    pub(super) sites: Sites,
    pub(super) nodes: Vec<Arc<Node>>,
    /// host:port of their APIs.
    pub(super) ordering: Vec<String>,
    /// Where the gateway in the north is.
    pub(super) gateway: String,
    pub(super) folder: PathBuf,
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
    /// The group begins when somebody looks.
    is_watched: AtomicBool,
    story: OnceCell<Story>,
}

impl Page {
    pub(super) async fn start(network: &SharedNetwork, stage: Stage) -> anyhow::Result<Self> {
        let page = PAGE.replace(GATEWAY, &stage.gateway);
        let incoming = match network.listen(ADDRESS.to_owned()).await {
            Ok(incoming) => incoming,
            Err(_) => network.listen("127.0.0.1:0".to_owned()).await.context("cannot serve the page")?,
        };
        let address = format!("http://{}", incoming.local_addr());
        let shown = Arc::new(Shown { stage, is_watched: AtomicBool::new(false), story: OnceCell::new() });
        let router = Router::new()
            .route("/", get(async || ([(X_FRAME_OPTIONS, "DENY")], Html(page))))
            .route("/cluster", get(cluster))
            .route("/link", put(heal).delete(cut))
            .route("/steps", put(go_on))
            .layer(middleware::from_fn(own_address_only))
            .with_state(Arc::clone(&shown));
        let served = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = axum::serve(incoming, router).await {
                tracing::warn!(%error, "the page cannot be served any more");
            }
        }));
        Ok(Self { address, shown, served })
    }

    pub(super) async fn stop(self) {
        self.served.abort();
        let _ = self.served.await;
        self.shown.stage.sites.heal();
        if let Some(story) = Arc::into_inner(self.shown).and_then(|shown| shown.story.into_inner()) {
            story.stop().await;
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
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    matches!(name, "127.0.0.1" | "localhost" | "[::1]")
        && headers.get(ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"))
}

async fn cluster(State(shown): State<Arc<Shown>>) -> impl IntoResponse {
    if !shown.is_watched.swap(true, Relaxed) {
        tokio::spawn(begin(Arc::clone(&shown)));
    }
    let Stage { sites, nodes, .. } = &shown.stage;
    let story = shown.story.get();
    let at = |site| nodes.iter().filter(move |node| Sites::of_node(node.identity.node_id) == site);
    let site =
        |name| json!({ "name": name, "nodes": at(name).map(|node| describe(node)).collect::<Vec<_>>() });
    let whole = json!({
        "isCut": sites.is_cut(),
        "sites": [site(NORTH), site(SOUTH)],
        "group": story.map(|story| json!(*story.tree())),
        "rests": story.is_some_and(Story::rests),
    });
    ([(CONTENT_TYPE, "application/json")], whole.to_string())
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

async fn begin(shown: Arc<Shown>) {
    let Stage { sites, ordering, gateway, folder, .. } = &shown.stage;
    let begun = shown.story.get_or_try_init(|| Story::begin(gateway, ordering.clone(), sites, folder)).await;
    if let Err(error) = begun {
        tracing::warn!("the group of the page could not be begun, and is tried again: {error:#}");
        shown.is_watched.store(false, Relaxed);
    }
}

async fn cut(State(shown): State<Arc<Shown>>) -> Result<StatusCode, (StatusCode, String)> {
    let cut = shown.stage.sites.cut();
    cut.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(go_on(State(shown)).await)
}

async fn heal(State(shown): State<Arc<Shown>>) -> StatusCode {
    shown.stage.sites.heal();
    go_on(State(shown)).await
}

async fn go_on(State(shown): State<Arc<Shown>>) -> StatusCode {
    if let Some(story) = shown.story.get() {
        story.go_on();
    }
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

//! The client side of the ordering API: connections to every node, submissions to leaders, reads from whoever answers, and one
//! stream that follows groups and inboxes.

mod binding;
mod clones;
mod distance;
mod fair_queue;
mod follow;
mod followed;
mod locate;
pub(crate) mod modes;
mod pool;
mod quorum;
mod read;
mod router;
mod submit_stream;

use std::sync::Arc;

use group_log::fork::GatewayId;
use service_kit::{net::SharedNetwork, rng::Randomness};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use clones::Uniqueness;
pub(crate) use follow::{FollowGuard, InboxSink, Upstream};
pub(crate) use followed::{FollowedGroup, GroupSink};
pub(crate) use locate::{Locator, choose_shard};
pub(crate) use pool::Pool;
pub(crate) use quorum::QuorumBoard;
pub(crate) use read::{HeadAnswer, LogReader, Reader};
pub(crate) use router::{Final, Router, is_final};

use self::{binding::Binding, clones::Clones, modes::Modes};

/// What a gateway knows of itself when it starts.
#[derive(Debug, Clone, Default)]
pub struct Identity {
    /// Its id, if it keeps data and so may hold branches.
    pub gateway: Option<GatewayId>,
    /// The cluster that it belongs to. Without one it binds to the cluster of its nodes.
    pub cluster_id: Option<String>,
    /// When the process started, in ms since 1970. Of two with one id the younger is the clone.
    pub started_ms: u64,
}

/// Everything that the gateway needs of the cluster.
pub struct Cluster {
    pub router: Router,
    pub reader: Arc<Reader>,
    /// Which shard a group lives in.
    pub locator: Locator,
    /// Groups and inboxes as they grow.
    pub upstream: Upstream,
    /// What the nodes say about their quorum.
    pub board: Arc<QuorumBoard>,
    /// Which cluster this gateway belongs to.
    pub binding: Arc<Binding>,
    /// Other processes with this gateway's id.
    pub clones: Arc<Clones>,
    /// How each shard can be served.
    pub modes: Arc<Modes>,
    /// Where this gateway stands; empty if it does not say.
    pub site: String,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Cluster {
    /// Connects to the ordering nodes at `addresses` (`host:port`), and in time to all others that they name. They are told the gateway's
    /// `identity` and `site`. Needs a tokio runtime. Does not wait: unreachable nodes are retried in the background.
    pub fn connect(
        addresses: &[String],
        network: SharedNetwork,
        rng: &Randomness,
        identity: Option<Identity>,
        site: &str,
    ) -> Self {
        let board = QuorumBoard::new();
        let Identity { gateway, cluster_id, started_ms } = identity.unwrap_or_default();
        let binding = Binding::new(cluster_id, addresses);
        let clones = Arc::new(Clones::new(started_ms, rng.u64()));
        let watcher = gateway.map(|id| (id, Arc::clone(&clones)));
        let pool = Pool::new(addresses, network, Arc::clone(&board), Arc::clone(&binding), watcher, site);
        let modes = Modes::new();
        let reader = Arc::new(Reader::new(Arc::clone(&pool)));
        let (upstream, follow_task) = Upstream::start(Arc::clone(&pool));
        let mode_task = tokio::spawn(Arc::clone(&modes).run(Arc::clone(&board)));
        Self {
            router: Router::new(pool, Arc::clone(&modes), rng.fork()),
            locator: Locator::new(Arc::clone(&reader)),
            reader,
            upstream,
            board,
            binding,
            clones,
            modes,
            site: site.to_owned(),
            _tasks: vec![AbortOnDropHandle::new(mode_task), follow_task],
        }
    }
}

//! The client side of the ordering API: connections to every node, submissions to leaders, reads from whoever answers, and one
//! stream for each cell that follows groups and inboxes.

mod ask;
mod binding;
mod cells;
mod clones;
mod distance;
mod fair_queue;
mod follow;
mod followed;
mod lists;
mod locate;
pub(crate) mod modes;
mod pacer;
mod pool;
mod prefetch;
mod probe;
mod quorum;
mod read;
mod resumable;
mod router;
mod submit_stream;
mod timeouts;
mod uplink;
mod upstream;

use std::sync::Arc;

pub(crate) use binding::despite_restores;
pub(crate) use clones::Uniqueness;
use concordat_proto::{catalogue::MAIN_REGION, gateway::v1::Reach, ordering::v1::Catalogue};
pub(crate) use follow::InboxSink;
pub(crate) use followed::{FollowedGroup, GroupSink};
use futures::{Stream, stream};
use group_log::{GroupId, fork::GatewayId};
pub(crate) use lists::MissingCells;
pub(crate) use locate::{Locator, choose_shard};
pub(crate) use pool::{FilesClient, Pool};
pub(crate) use prefetch::Prefetched;
pub(crate) use quorum::QuorumBoard;
pub(crate) use read::{HeadAnswer, LogReader, Reader};
pub(crate) use resumable::Resumable;
pub(crate) use router::{Decided, Final, Router, is_final};
use service_kit::{net::SharedNetwork, rng::Randomness};
use tokio_util::task::AbortOnDropHandle;
pub(crate) use uplink::Uplink;
pub(crate) use upstream::{FollowGuard, Upstream};

use self::{
    binding::Binding,
    clones::Clones,
    modes::{Mode, Modes},
    probe::Probe,
    timeouts::Timeouts,
};
use crate::error::GatewayError;

/// What a gateway knows of itself when it starts.
#[derive(Debug, Clone, Default)]
pub struct Identity {
    /// Its id, if it keeps data and so may hold branches.
    pub gateway: Option<GatewayId>,
    /// The cluster that it belongs to. Without one it binds to the cluster of its nodes.
    pub cluster_id: Option<String>,
    /// When the process started, in ms since 1970. Of two with one id the younger is the clone.
    pub started_ms: u64,
    /// It reaches the cluster over a thin line, which is down at times.
    pub is_site: bool,
    /// The region in which it creates groups; `None` for `main`.
    pub region: Option<String>,
    /// The catalogue that it has stored.
    pub catalogue: Option<Catalogue>,
}

/// Everything that the gateway needs of the cluster.
pub struct Cluster {
    pub router: Router,
    pub reader: Arc<Reader>,
    /// Which shard a group lives in.
    pub locator: Arc<Locator>,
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
    /// The region in which this gateway creates groups.
    pub region: String,
    pub(crate) probe: Probe,
    pool: Arc<Pool>,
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
        let Identity { gateway, cluster_id, started_ms, is_site, region, catalogue } =
            identity.unwrap_or_default();
        let timeouts = if is_site { Timeouts::SITE } else { Timeouts::ORDINARY };
        let board = QuorumBoard::with_ttl(timeouts.report_ttl);
        catalogue.into_iter().for_each(|stored| board.cells.learn(stored));
        let binding = Binding::with_ttl(cluster_id, addresses, timeouts.report_ttl);
        let clones = Arc::new(Clones::new(started_ms, rng.u64(), timeouts.check_in));
        let watcher = gateway.map(|id| (id, Arc::clone(&clones)));
        let pool =
            Pool::new(addresses, network, Arc::clone(&board), Arc::clone(&binding), watcher, site, is_site);
        let modes = Arc::clone(&pool.modes);
        let locator = Arc::new(Locator::new(Arc::clone(&pool)));
        let reader = Arc::new(Reader::new(Arc::clone(&pool), Arc::clone(&locator)));
        let (upstream, follow_task) = Upstream::start(Arc::clone(&pool));
        let mode_task = tokio::spawn(Arc::clone(&modes).run(Arc::clone(&board)));
        let mut tasks = vec![AbortOnDropHandle::new(mode_task), follow_task];
        if is_site {
            let connecting = uplink::keep_connected(Arc::downgrade(&pool), addresses.to_vec(), rng.fork());
            tasks.push(AbortOnDropHandle::new(tokio::spawn(connecting)));
            let others =
                uplink::keep_cells_connected(Arc::downgrade(&pool), board.cells.changes(), rng.clone());
            tasks.push(AbortOnDropHandle::new(tokio::spawn(others)));
        }
        Self {
            router: Router::new(Arc::clone(&pool), Arc::clone(&modes), rng.fork()),
            probe: Probe::new(Arc::clone(&pool), Arc::clone(&locator)),
            locator,
            region: region.unwrap_or_else(|| MAIN_REGION.to_owned()),
            reader,
            upstream,
            board,
            binding,
            clones,
            modes,
            site: site.to_owned(),
            pool,
            _tasks: tasks,
        }
    }

    /// Whether a group is in another region than this gateway. Always false at a site, where bytes cost more than round trips.
    pub(crate) async fn is_remote(&self, group_id: &GroupId) -> bool {
        if !self.board.cells.exist() || self.pool.uplink.is_some() {
            return false;
        }
        let region = self.locator.shard(group_id).await.ok().and_then(|shard| self.board.cells.region(shard));
        region.is_some_and(|region| region != self.region)
    }

    /// Fails if this gateway knows that it does not reach the quorum of a shard by itself.
    pub(crate) fn check_mode(&self, shard: u32) -> Result<(), GatewayError> {
        self.board.cells.check_not_lost(shard)?;
        match self.modes.of(shard) {
            Mode::Unavailable => Err(self.no_quorum()),
            Mode::Ordered | Mode::Suspect { .. } => Ok(()),
        }
    }

    /// Whether a shard is in this gateway's region. Without a catalogue all are in `main`, and with one the directory is in none.
    pub(crate) fn is_in_own_region(&self, shard: u32) -> bool {
        match self.board.cells.exist() {
            true => self.board.cells.region(shard).is_some_and(|region| region == self.region),
            false => self.region == MAIN_REGION,
        }
    }

    /// Waits until it is known whether the cluster has a catalogue, if this gateway has only just started.
    pub(crate) async fn until_cells_are_known(&self) {
        self.pool.until_cells_are_known().await;
    }

    /// In a cluster with a catalogue, fails if no node of the shard's cell responds.
    pub(crate) fn check_cell(&self, shard: u32) -> Result<(), GatewayError> {
        self.pool.check_route(ask::Route { shard, needs_quorum: false })
    }

    /// Whether this gateway reaches the quorum of any shard: now, and whenever that changes.
    pub(crate) fn reach(&self) -> impl Stream<Item = Reach> + Send + use<> {
        stream::unfold((self.modes.watch_best(), Reach::Unspecified), |(mut modes, last)| async move {
            let reach = |mode: &Mode| if *mode == Mode::Unavailable { Reach::CutOff } else { Reach::Cluster };
            let now = reach(&*modes.wait_for(|mode| reach(mode) != last).await.ok()?);
            Some((now, (modes, now)))
        })
    }

    /// The error for what needs a quorum that is not reached.
    pub(crate) fn no_quorum(&self) -> GatewayError {
        self.pool.cut_off_or(GatewayError::NoQuorum)
    }

    /// The nodes that pass on requests for attachments, with their addresses, the best first.
    pub(crate) fn file_exchanges(&self) -> Vec<(String, FilesClient)> {
        self.pool.by_preference().iter().map(|node| (node.address.clone(), node.files.clone())).collect()
    }

    /// The line, if this gateway is a site.
    pub(crate) fn uplink(&self) -> Option<&Uplink> {
        self.pool.uplink.as_ref()
    }

    /// Reads that survive a cut, if this gateway is a site.
    pub(crate) fn resumable(&self) -> Option<Resumable<'_>> {
        Some(Resumable { pool: &self.pool, locator: &self.locator, uplink: self.uplink()? })
    }
}

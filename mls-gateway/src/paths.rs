//! The ways to a quorum: by oneself, or through another gateway.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use concordat_proto::ordering::v1::Command;
use futures::future::Either;
use prost::Message;
use service_kit::clock::ticker;
use tokio::{sync::watch, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::relay::Relay;
use crate::{
    cluster::{Cluster, Final},
    error::GatewayError,
    limits::{DIRECTORY_SHARD, SITE_CONNECT_TIMEOUT},
};

/// How often the reports of the nodes are looked at.
pub(crate) const LOOK: Duration = Duration::from_millis(25);

/// Which quorums are reached, and how.
pub struct Paths {
    pub cluster: Arc<Cluster>,
    pub relay: Arc<Relay>,
    direct: watch::Sender<BTreeSet<u32>>,
}

impl Paths {
    /// Looks at what the nodes report, each report for `ttl`, for as long as the returned task is held.
    pub fn start(
        cluster: Arc<Cluster>,
        relay: Arc<Relay>,
        ttl: Duration,
    ) -> (Arc<Self>, AbortOnDropHandle<()>) {
        let paths = Arc::new(Self { cluster, relay, direct: watch::Sender::new(BTreeSet::new()) });
        let task = tokio::spawn(look(Arc::clone(&paths), ttl));
        (paths, AbortOnDropHandle::new(task))
    }

    /// Completes when a quorum is reached by oneself, or not any more.
    pub(crate) fn direct_changes(&self) -> watch::Receiver<BTreeSet<u32>> {
        self.direct.subscribe()
    }

    /// The quorum of a shard is reached by oneself.
    pub(crate) fn is_direct(&self, shard: u32) -> bool {
        self.direct.borrow().contains(&shard)
    }

    /// Whether this gateway reaches the cluster by itself. With regions, any one cell is enough.
    pub(crate) fn is_line_up(&self) -> bool {
        self.is_direct(DIRECTORY_SHARD)
            || (self.cluster.board.cells.exist() && !self.direct.borrow().is_empty())
    }

    pub fn reaches_quorum(&self, shard: u32) -> bool {
        self.is_direct(shard) || self.relay.reaches_quorum(shard)
    }

    /// Completes when only another gateway reaches the quorum of a shard.
    pub(crate) async fn until_only_another_reaches(&self, shard: u32) {
        // Not at the first sight of it: of two gateways on one line, one always connects first.
        loop {
            tokio::time::sleep(SITE_CONNECT_TIMEOUT).await;
            if !self.is_direct(shard) && self.relay.reaches_quorum(shard) {
                return;
            }
        }
    }

    /// Brings a command to a quorum that is reached, and gives its final outcome.
    pub fn submit<'a>(
        &'a self,
        shard: u32,
        command: &Command,
    ) -> impl Future<Output = Result<Final, GatewayError>> + use<'a> {
        match self.detour(shard) {
            None => Either::Left(self.cluster.router.submit(shard, command)),
            Some(relay) => Either::Right(Box::pin(relay.forward(shard, command.encode_to_vec().into()))),
        }
    }

    /// The relay, if only another gateway reaches the quorum of a shard.
    pub(crate) fn detour(&self, shard: u32) -> Option<&Relay> {
        (!self.is_direct(shard) && self.relay.reaches_quorum(shard)).then_some(&*self.relay)
    }

    /// Like [`submit`](Self::submit), without a relay through other gateways.
    pub(crate) async fn submit_directly(&self, shard: u32, command: &Command) -> Result<Final, GatewayError> {
        self.cluster.router.submit(shard, command).await
    }
}

async fn look(paths: Arc<Paths>, ttl: Duration) {
    let mut ticks = ticker(LOOK);
    let mut last = Instant::now();
    loop {
        ticks.tick().await;
        let now = Instant::now();
        // Whoever is late for this is late for what the nodes say, too.
        let late = now.saturating_duration_since(last).saturating_sub(LOOK);
        last = now;
        if late > LOOK {
            paths.cluster.board.excuse(late);
        }
        let board = &paths.cluster.board;
        let reached = match paths.cluster.uplink() {
            // Its node speaks only when something changes.
            Some(_) => board.shards().into_iter().filter(|shard| board.has_quorum(*shard, now)).collect(),
            None => board.quorum_of_shards(now, ttl),
        };
        let is_new = paths.direct.send_if_modified(|known| {
            let is_new = *known != reached;
            if is_new {
                known.clone_from(&reached);
            }
            is_new
        });
        if is_new {
            paths.relay.set_quorum(reached);
        }
    }
}

//! Sends a read to one node after another, until one knows the answer.

use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

use super::{
    modes::Mode,
    pool::{NodeClient, Pool},
};
use crate::{
    error::{GatewayError, final_answer},
    limits::{DIRECTORY_SHARD, RETRY_PAUSE_MAX},
};

/// What a read needs. Without a catalogue every node stores every shard, and this is ignored.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) shard: u32,
    pub(super) needs_quorum: bool,
}

impl Route {
    /// To any node, because each has a copy of the directory.
    pub(super) fn directory(needs_quorum: bool) -> Self {
        Self { shard: DIRECTORY_SHARD, needs_quorum }
    }
}

impl Pool {
    /// Tries until a deadline. It fails at once at a site whose line is down, and for a cell that is cut off: waiting would hold up the
    /// caller's other groups.
    pub(super) async fn ask<Q, A, F>(
        &self,
        route: Route,
        request: Q,
        call: impl Fn(NodeClient, Q) -> F,
    ) -> Result<A, GatewayError>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = Instant::now() + self.timeouts.read_deadline;
        let mut last = "no node of this gateway's cluster is known".to_owned();
        // Round after round: an election may be going on, or a connection being made again.
        while Instant::now() < deadline {
            let nodes = self.for_shard(route.shard);
            if nodes.is_empty() && self.uplink.is_some() && self.by_preference().is_empty() {
                return Err(self.cut_off_or(GatewayError::Unreachable(
                    "this site's link to the cluster is down".into(),
                )));
            }
            self.check_route(route)?;
            for node in nodes {
                let limit = self.timeouts.read.min(deadline.saturating_duration_since(Instant::now()));
                let status = match timeout(limit, call(node.client.clone(), request.clone())).await {
                    Ok(Ok(response)) => {
                        self.prefer(&node.address);
                        return Ok(response.into_inner());
                    }
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("timed out"),
                };
                if let Some(answer) = final_answer(&status) {
                    return Err(answer);
                }
                self.check_route(route)?;
                last = format!("the last one returned {:?}: {}", status.code(), status.message());
            }
            sleep(RETRY_PAUSE_MAX).await;
        }
        Err(GatewayError::Unreachable(last))
    }

    /// In a cluster with a catalogue, fails if it is known that no node can answer.
    pub(super) fn check_route(&self, Route { shard, needs_quorum }: Route) -> Result<(), GatewayError> {
        let cells = &self.board().cells;
        let Some(catalogue) = cells.catalogue() else { return Ok(()) };
        cells.check_not_lost(shard)?;
        if let Some(cell) = catalogue.shard(shard).map(|shard| &shard.cell)
            && !self.board().is_stored(shard, Instant::now())
            && !cells.have_grown_within(self.timeouts.connect)
        {
            return Err(GatewayError::Unreachable(match cells.needs_restart(cell) {
                true => {
                    format!("cell {cell} was given up, and this gateway has to be restarted to use it again")
                }
                false => format!("no node of cell {cell} responds"),
            }));
        }
        if needs_quorum && self.modes.of(shard) == Mode::Unavailable {
            Err(GatewayError::NoQuorum)
        } else {
            Ok(())
        }
    }
}

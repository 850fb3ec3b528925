//! Reads that span all data shards, and so all cells: a client's Welcomes and its groups.

use std::collections::BTreeSet;

use concordat_proto::{
    log::v1::{InboxCursor, PendingWelcome},
    ordering::v1::{self as pb, ClientGroup},
};
use futures::future::join_all;
use group_log::ClientId;

use super::{Reader, ask::Route, modes::Mode, pool::NodeClient, read::unknown_if_old};
use crate::{error::GatewayError, limits::FIRST_DATA_SHARD};

/// The cells that a list of groups has skipped. A list never lacks a cell without naming it here.
pub(crate) struct MissingCells {
    /// If false, the list fails at a cell that does not answer.
    pub is_allowed: bool,
    pub names: BTreeSet<String>,
}

impl Reader {
    /// The first Welcomes after `cursor` in each cell; none if there are no more. A cell that does not answer is skipped if another one
    /// does: following the inbox delivers its Welcomes later.
    pub async fn inbox(
        &self,
        client_id: &ClientId,
        cursor: InboxCursor,
    ) -> Result<Vec<PendingWelcome>, GatewayError> {
        self.pool.until_cells_are_known().await;
        let request = pb::ReadInboxRequest {
            client_id: client_id.to_bytes(),
            cursor: Some(cursor),
            ..Default::default()
        };
        let mut cells = self.pool.board().cells.first_shards();
        let is_available = |shard: &u32| self.pool.modes.of(*shard) != Mode::Unavailable;
        if cells.iter().any(is_available) {
            cells.retain(is_available);
        }
        let call = |mut client: NodeClient, request| async move { client.read_inbox(request).await };
        let read = |shard| self.pool.ask(Route { shard, needs_quorum: false }, request.clone(), call);
        let mut pages = join_all(cells.into_iter().map(read)).await;
        if pages.iter().any(Result::is_ok) {
            pages.retain(|page| !page.as_ref().is_err_and(GatewayError::is_unreached));
        }
        let pages = pages.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(pages.into_iter().flat_map(|page| page.welcomes).collect())
    }

    /// Groups that a client came into after `after`; none if there are no more.
    pub(crate) async fn groups(
        &self,
        client_id: &ClientId,
        mut after: Option<ClientGroup>,
        (max_groups, linearizable): (u32, bool),
        missing: &mut MissingCells,
    ) -> Result<Vec<ClientGroup>, GatewayError> {
        let call = |mut client: NodeClient, request| async move { client.list_groups(request).await };
        loop {
            let Some((route, last_shard)) = self.run_at(&mut after, linearizable).await else {
                return Ok(Vec::new());
            };
            let request = pb::ListGroupsRequest {
                client_id: client_id.to_bytes(),
                after,
                max_groups,
                linearizable,
                last_shard,
            };
            let groups =
                self.read_run(route, last_shard, missing, self.pool.ask(route, request, call)).await?.groups;
            after = self.start_after(last_shard);
            if !groups.is_empty() || after.is_none() {
                return Ok(groups);
            }
        }
    }

    /// The groups of a client's person after `after`.
    pub(crate) async fn own_groups(
        &self,
        client: &ClientId,
        mut after: Option<ClientGroup>,
        missing: &mut MissingCells,
    ) -> Result<pb::ListOwnGroupsResponse, GatewayError> {
        let call = |mut client: NodeClient, request| async move {
            unknown_if_old(client.list_own_groups(request).await)
        };
        loop {
            let Some((route, last_shard)) = self.run_at(&mut after, true).await else {
                return Ok(Default::default());
            };
            let request = pb::ListOwnGroupsRequest { client_id: client.to_bytes(), after, last_shard };
            let page = self.read_run(route, last_shard, missing, self.pool.ask(route, request, call)).await?;
            after = page.last.or_else(|| self.start_after(last_shard));
            if !page.groups.is_empty() || after.is_none() {
                return Ok(pb::ListOwnGroupsResponse { groups: page.groups, last: after });
            }
        }
    }

    /// Begins a list. It may skip cells only if the caller allows that and some cell is available.
    pub(crate) async fn missing_cells(&self, allow_partial: bool) -> MissingCells {
        self.pool.until_cells_are_known().await;
        let catalogue = self.pool.board().cells.catalogue().filter(|_| allow_partial).unwrap_or_default();
        let is_allowed =
            catalogue.live_shards().any(|shard| self.pool.modes.of(shard.shard) != Mode::Unavailable);
        MissingCells { is_allowed, names: BTreeSet::new() }
    }

    /// Reads consecutive shards of one cell. If the cell is unavailable and may be skipped, it is added to `missing` and the page is empty.
    async fn read_run<A: Default>(
        &self,
        route: Route,
        last_shard: u32,
        missing: &mut MissingCells,
        read: impl Future<Output = Result<A, GatewayError>>,
    ) -> Result<A, GatewayError> {
        let catalogue = self.pool.board().cells.catalogue().filter(|_| missing.is_allowed);
        let cell = catalogue.and_then(|catalogue| Some(catalogue.shard(route.shard)?.cell.clone()));
        let is_available =
            (route.shard..=last_shard).all(|shard| self.pool.modes.of(shard) != Mode::Unavailable);
        let page = if is_available || cell.is_none() { read.await } else { Err(GatewayError::NoQuorum) };
        match (page, cell) {
            (Err(GatewayError::NoQuorum | GatewayError::Unreachable(_)), Some(cell)) => {
                missing.names.insert(cell);
                Ok(A::default())
            }
            (page, _) => page,
        }
    }

    /// Where to send the read of a list that continues after `after`, and the last shard that it covers (0 for all). `None` after the end.
    /// Moves `after` past lost shards.
    async fn run_at(&self, after: &mut Option<ClientGroup>, needs_quorum: bool) -> Option<(Route, u32)> {
        self.pool.until_cells_are_known().await;
        let (cells, mut shard) =
            (&self.pool.board().cells, after.as_ref().map_or(0, |after| after.shard).max(FIRST_DATA_SHARD));
        if cells.is_lost(shard) {
            shard = cells.live_shard_from(shard)?;
            *after = Some(ClientGroup { shard, ..ClientGroup::default() });
        }
        Some((Route { shard, needs_quorum }, if cells.exist() { cells.end_of_run(shard)? } else { 0 }))
    }

    /// The start of the shard that follows `last_shard`, if there is one.
    fn start_after(&self, last_shard: u32) -> Option<ClientGroup> {
        let next = self.pool.board().cells.catalogue()?.shard(last_shard + 1)?.shard;
        (last_shard > 0).then(|| ClientGroup { shard: next, ..ClientGroup::default() })
    }
}

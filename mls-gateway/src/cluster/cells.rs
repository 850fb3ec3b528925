//! What this gateway knows about the cluster's cells: the newest catalogue, and which nodes it may use.
//!
//! A restored cell has lost the end of its logs, so this gateway's caches and DeMLS copies may be ahead of them. They are valid as of the
//! catalogue that the process started with, and a cell that was given up after that is not used until the next start.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use concordat_proto::{
    catalogue::region_of,
    ordering::v1::{Catalogue, CellShard, QuorumState},
};
use group_log::deletion::Denied;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{
    error::GatewayError,
    limits::{CONNECT_TIMEOUT, FIRST_DATA_SHARD, SHARDS_MAX},
};

/// What a node may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usable {
    /// Its cell was given up after it had joined.
    No,
    /// Its cell has a restored shard. The directory did not go back in time, so revocations are still read from it.
    ForRestrictions,
    Yes,
}

pub struct Cells {
    newest: watch::Sender<Option<Arc<Catalogue>>>,
    first: OnceLock<Arc<Catalogue>>,
    /// A node has reported, so it is known whether there is a catalogue.
    is_known: watch::Sender<bool>,
    started: Instant,
    /// When a cell last got a shard.
    grown_at: Mutex<Instant>,
}

impl Default for Cells {
    fn default() -> Self {
        let (newest, first, is_known) = Default::default();
        Self { newest, first, is_known, started: Instant::now(), grown_at: Mutex::new(Instant::now()) }
    }
}

impl Cells {
    /// The newest catalogue, if the cluster has one.
    pub(crate) fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.newest.borrow().clone()
    }

    pub(crate) fn exist(&self) -> bool {
        self.first.get().is_some()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Option<Arc<Catalogue>>> {
        self.newest.subscribe()
    }

    /// Waits for the first report of a node, if this gateway has only just started.
    pub(crate) async fn until_known(&self) {
        let _ =
            timeout_at(self.started + CONNECT_TIMEOUT, self.is_known.subscribe().wait_for(|known| *known))
                .await;
    }

    /// The catalogue that this process started with.
    pub(crate) fn first(&self) -> Option<&Catalogue> {
        self.first.get().map(|first| &**first)
    }

    /// Keeps a catalogue unless a newer one is known.
    pub(crate) fn learn(&self, catalogue: Catalogue) {
        if catalogue.data_shards() >= SHARDS_MAX {
            return;
        }
        self.newest.send_if_modified(|known| {
            let is_news =
                known.as_ref().is_none_or(|known| known.version <= catalogue.version && **known != catalogue);
            if is_news {
                let places =
                    |all: &Catalogue| Vec::from_iter(all.shards.iter().map(|shard| shard.cell.clone()));
                if known.as_ref().is_none_or(|known| places(known) != places(&catalogue)) {
                    *self.grown_at.lock() = Instant::now();
                }
                let catalogue = known.insert(Arc::new(catalogue));
                self.first.get_or_init(|| Arc::clone(catalogue));
            }
            is_news
        });
        self.is_known.send_replace(true);
    }

    /// Takes the catalogue out of a node's report. Returns what the node may be used for.
    pub(super) fn report(&self, state: &mut QuorumState) -> Usable {
        if let Some(catalogue) = state.catalogue.take() {
            self.learn(catalogue);
        }
        self.is_known.send_if_modified(|known| !std::mem::replace(known, true));
        let generation = self.newest.borrow().as_ref().map_or(0, |newest| newest.generation(&state.cell));
        if state.generation < generation {
            Usable::No
        } else if self.needs_restart(&state.cell) {
            Usable::ForRestrictions
        } else {
            Usable::Yes
        }
    }

    /// Whether a shard of the cell was given up after this gateway started.
    pub(crate) fn needs_restart(&self, cell: &str) -> bool {
        let newest = self.newest.borrow();
        newest
            .as_ref()
            .zip(self.first())
            .is_some_and(|(newest, first)| newest.valid_since(cell) > first.version)
    }

    /// Whether some shards have been in their cells for less than `limit`, so that their nodes may not be connected yet.
    pub(super) fn have_grown_within(&self, limit: Duration) -> bool {
        self.grown_at.lock().elapsed() < limit
    }

    /// The first shard of the cell that stores `shard`. It stands for that cell wherever a node is chosen. A shard that moves is also on the
    /// nodes of another cell, so it stands only for a cell that has no other.
    pub(super) fn first_shard_beside(&self, shard: u32) -> u32 {
        let newest = self.newest.borrow();
        let first = newest.as_ref().and_then(|all| {
            let cell = &all.shard(shard)?.cell;
            all.shards.iter().filter(|of| of.cell == *cell).min_by_key(|of| of.transfer.is_some())
        });
        first.map_or(FIRST_DATA_SHARD, |first| first.shard)
    }

    /// The first shard of each cell.
    pub(super) fn first_shards(&self) -> BTreeSet<u32> {
        match self.catalogue() {
            Some(all) => all.live_shards().map(|shard| self.first_shard_beside(shard.shard)).collect(),
            None => [FIRST_DATA_SHARD].into(),
        }
    }

    /// Whether the shard's cell was retired with it.
    pub(crate) fn is_lost(&self, shard: u32) -> bool {
        self.newest.borrow().as_ref().and_then(|all| all.shard(shard)).is_some_and(CellShard::is_lost)
    }

    /// The groups of a lost shard count as deleted, so that clients stop waiting for them.
    pub(crate) fn check_not_lost(&self, shard: u32) -> Result<(), GatewayError> {
        if self.is_lost(shard) { Err(GatewayError::Refused(Denied::Deleted.into())) } else { Ok(()) }
    }

    /// The first shard from `shard` on that is not lost.
    pub(super) fn live_shard_from(&self, shard: u32) -> Option<u32> {
        self.catalogue()?.live_shards().map(|live| live.shard).find(|live| *live >= shard)
    }

    /// The last of the consecutive shards from `shard` on that are on the same nodes. `None` after the last shard.
    pub(super) fn end_of_run(&self, shard: u32) -> Option<u32> {
        let catalogue = self.catalogue()?;
        let place = |shard: u32| catalogue.shard(shard).map(|of| (&of.cell, &of.transfer));
        let first = place(shard)?;
        (shard..).take_while(|next| place(*next) == Some(first)).last()
    }

    /// The shard whose tag a group id has.
    pub(crate) fn shard_by_tag(&self, group_id: &[u8]) -> Option<u32> {
        self.newest.borrow().as_ref()?.shard_by_tag(group_id)
    }

    /// The region of a data shard, if there is a catalogue.
    pub(crate) fn region(&self, shard: u32) -> Option<String> {
        Some(region_of(&self.newest.borrow().as_ref()?.shard(shard)?.cell).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::Cell;

    use super::*;

    fn catalogue(version: u64, eu_generation: u64) -> Catalogue {
        let cells = ["main/1", "main/1", "eu/1", "eu/1", "main/1"];
        let shard =
            |(shard, cell): (u32, &str)| CellShard { shard, cell: cell.into(), ..CellShard::default() };
        Catalogue {
            version,
            cells: vec![Cell { name: "eu/1".into(), generation: eu_generation, ..Cell::default() }],
            shards: (1..).zip(cells).map(shard).collect(),
            ..Catalogue::default()
        }
    }

    fn report(cells: &Cells, cell: &str, generation: u64, catalogue: Catalogue) -> Usable {
        cells.report(&mut QuorumState {
            cell: cell.into(),
            generation,
            catalogue: Some(catalogue),
            ..Default::default()
        })
    }

    #[test]
    fn a_cell_that_is_given_up_while_the_gateway_runs_is_used_only_for_revocations() {
        let cells = Cells::default();
        assert_eq!(report(&cells, "eu/1", 0, catalogue(3, 0)), Usable::Yes);
        assert_eq!(report(&cells, "main/1", 0, catalogue(4, 4)), Usable::Yes);
        assert_eq!(report(&cells, "eu/1", 0, catalogue(3, 0)), Usable::No, "an old node");
        assert_eq!(report(&cells, "eu/1", 4, catalogue(5, 4)), Usable::ForRestrictions, "the restored node");
        assert!(cells.needs_restart("eu/1") && !cells.needs_restart("main/1"));
    }

    #[test]
    fn after_a_restart_only_the_restored_nodes_are_used() {
        let cells = Cells::default();
        cells.learn(catalogue(4, 4));
        assert_eq!(report(&cells, "eu/1", 0, catalogue(3, 0)), Usable::No);
        assert_eq!(report(&cells, "eu/1", 4, catalogue(5, 4)), Usable::Yes);
    }

    #[test]
    fn a_moving_shard_does_not_stand_for_the_shards_that_stay() {
        let (cells, mut moving) = (Cells::default(), catalogue(5, 0));
        moving.shards[2].transfer = Some(Default::default());
        cells.learn(moving);
        assert_eq!((cells.first_shards(), cells.first_shard_beside(3)), ([1, 4].into(), 4));
        assert_eq!([3, 4].map(|shard| cells.end_of_run(shard)), [Some(3), Some(4)]);
    }

    #[test]
    fn nothing_waits_for_a_lost_shard() {
        let (cells, mut retired) = (Cells::default(), catalogue(5, 4));
        retired.shards[2..4].iter_mut().for_each(|shard| shard.cell.clear());
        cells.learn(retired);
        assert_eq!(cells.first_shards(), [1].into());
        assert_eq!([2, 3, 6].map(|shard| cells.live_shard_from(shard)), [Some(2), Some(5), None]);
        assert!(cells.check_not_lost(2).is_ok());
        assert!(matches!(cells.check_not_lost(3), Err(GatewayError::Refused(no)) if no.is_deleted()));
    }

    #[test]
    fn the_shards_of_a_cell_need_not_be_consecutive() {
        let cells = Cells::default();
        assert_eq!(cells.first_shards(), [1].into());
        cells.learn(catalogue(1, 0));
        assert_eq!(cells.first_shards(), [1, 3].into());
        assert_eq!(
            [1, 2, 3, 5, 6].map(|shard| cells.end_of_run(shard)),
            [Some(2), Some(2), Some(4), Some(5), None]
        );
        assert_eq!(cells.first_shard_beside(5), 1);
    }
}

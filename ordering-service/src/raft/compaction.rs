//! How logs are kept short.
//!
//! openraft could let go of their beginnings by itself. But it does not wait for a node that reads a snapshot: once that is done, the log behind
//! it may be gone, and the next snapshot begins. Over a slow link, or under load, that would never end. So openraft is told.

use std::{sync::Arc, time::Duration};

use service_kit::clock::ticker;
use tokio_util::sync::CancellationToken;

use super::{reach::Reach, shards::SharedShards};
use crate::limits;

/// Entries that a shard's log grows by between two snapshots, by default.
pub(crate) const SNAPSHOT_EVERY: u64 = 200_000;

/// When logs are compacted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compaction {
    /// A snapshot is taken when a shard's log has grown by this many entries.
    pub snapshot_every: u64,
    /// So many entries that a snapshot already covers are kept, so that a node that was away briefly catches up from the log.
    pub keep_entries: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        Self { snapshot_every: SNAPSHOT_EVERY, keep_entries: limits::LOG_ENTRIES_KEPT }
    }
}

impl Compaction {
    /// Up to where a log can be let go of now, if that is worth it: it is `purged` so far, a snapshot covers it up to `snapshot`, and of those
    /// nodes that answer this one as their leader the slowest has it up to `slowest`.
    pub(super) fn purge_upto(&self, snapshot: u64, purged: Option<u64>, slowest: Option<u64>) -> Option<u64> {
        let wanted = snapshot.checked_sub(self.keep_entries)?;
        let held = snapshot.saturating_sub(limits::LOG_ENTRIES_HELD);
        let upto = slowest.map_or(wanted, |slowest| wanted.min(slowest.max(held)));
        let batch = limits::PURGE_BATCH.min(self.keep_entries).max(1);
        (upto + 1 >= purged.map_or(0, |purged| purged + 1) + batch).then_some(upto)
    }
}

/// Looks after the logs of all shards until `end`. A node that has not answered for as long as `away_after` is not waited for.
pub(crate) async fn run(
    shards: SharedShards,
    reach: Arc<Reach>,
    compaction: Compaction,
    away_after: Duration,
    end: CancellationToken,
) {
    let mut ticks = ticker(limits::PURGE_INTERVAL);
    loop {
        tokio::select! {
            () = end.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let full = reach.full_disks(away_after);
        let Some(shards) = shards.get() else { continue };
        for shard in shards.replicas() {
            // It has stopped: whoever needs it says so.
            let _ = shard.purge(&compaction, away_after, &full, shards.peers()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FEW: Compaction = Compaction { snapshot_every: 100, keep_entries: 10 };

    #[test]
    fn what_a_snapshot_covers_is_let_go_of_but_for_the_newest_entries() {
        assert_eq!(FEW.purge_upto(9, None, None), None);
        assert_eq!(FEW.purge_upto(18, None, None), None, "it is not worth it yet");
        assert_eq!(FEW.purge_upto(100, None, None), Some(90));
        assert_eq!(FEW.purge_upto(100, Some(90), None), None);
        assert_eq!(FEW.purge_upto(200, Some(90), None), Some(190));
    }

    #[test]
    fn the_log_waits_for_a_node_that_is_behind_but_not_for_ever() {
        assert_eq!(FEW.purge_upto(1_000, Some(90), Some(0)), None, "it reads a snapshot");
        assert_eq!(FEW.purge_upto(1_000, Some(90), Some(500)), Some(500));
        assert_eq!(FEW.purge_upto(1_000, Some(90), Some(1_000)), Some(990));
        let held = limits::LOG_ENTRIES_HELD;
        assert_eq!(FEW.purge_upto(held + 1_000, Some(90), Some(0)), Some(1_000));
    }
}

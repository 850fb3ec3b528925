//! What `/readyz` says of a gateway, and the metrics that go with it.
//!
//! Losing the quorum does not make a gateway useless: it still answers reads, serves DeMLS groups, and tells its clients what is going on.
//! So readiness has parts, and a probe can leave out `leaders`.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use service_kit::{admin::Readiness, clock::ticker, shutdown::Drain};

use crate::{
    cluster::{Cluster, Uniqueness, modes::Mode},
    limits::MODE_TICK,
    metrics,
    store::Store,
};

/// Between two looks at the disk.
const DISK_INTERVAL: Duration = Duration::from_secs(1);
/// With less free space than this, or than a sixteenth of a smaller volume, a gateway is not ready: clients go elsewhere before writes fail.
const RESERVE_BYTES: u64 = 64 << 20;

/// Keeps three parts up to date. `cluster` is ready from the first quorum on, or from when there is none if the gateway `serves_alone`;
/// `leaders` as long as there is a way to the leader of every shard in its region; `identity` unless the gateway is a clone or finds only other clusters.
pub(crate) fn watch_cluster(
    readiness: &Readiness,
    cluster: Arc<Cluster>,
    serves_alone: bool,
    drain: Drain,
) -> impl Future<Output = ()> + use<> {
    let [joined, leaders, identity] = ["cluster", "leaders", "identity"].map(|name| readiness.part(name));
    joined.set_not_ready("no ordering node has reported a quorum yet");
    async move {
        let mut best = cluster.modes.watch_best();
        let first_quorum = async {
            // Fails only when nobody watches the modes any more.
            let is_decided =
                |mode: &Mode| *mode == Mode::Ordered || (serves_alone && *mode == Mode::Unavailable);
            if best.wait_for(is_decided).await.is_ok_and(|mode| *mode != Mode::Ordered) {
                // First, so that the whole is not ready for a moment.
                leaders.set_not_ready("the leaders are unreachable");
            }
            joined.set_ready();
            std::future::pending::<()>().await;
        };
        let watching = async {
            let mut ticks = ticker(MODE_TICK);
            let mut logged = None;
            loop {
                let now = ticks.tick().await;
                let mut unavailable = cluster.modes.unavailable();
                unavailable.retain(|shard| !cluster.board.cells.exist() || cluster.is_in_own_region(*shard));
                match &unavailable[..] {
                    [] => leaders.set_ready(),
                    shards => {
                        leaders.set_not_ready(format!("the leaders of the shards {shards:?} are unreachable"))
                    }
                }
                let (survey, uniqueness) = (cluster.binding.survey(now), cluster.clones.uniqueness(now));
                metrics::identity(survey.foreign_nodes, uniqueness != Uniqueness::Unique);
                match &survey.problem {
                    Some(problem) => identity.set_not_ready(problem),
                    None if uniqueness == Uniqueness::Clone => identity.set_not_ready(
                        "an older gateway runs with the same id; start this one with an empty data directory",
                    ),
                    None => identity.set_ready(),
                }
                if let Some(problem) = survey.problem.filter(|problem| logged.as_ref() != Some(problem)) {
                    tracing::error!(problem, "this gateway cannot serve");
                    logged = Some(problem);
                }
            }
        };
        tokio::select! {
            () = first_quorum => {}
            () = watching => {}
            () = drain.begun() => joined.set_not_ready("stopping"),
        }
    }
}

/// Keeps the part `storage` up to date: ready while the volume of `directory` has room, and the `store` in it can be written.
pub(crate) fn watch_storage(
    readiness: &Readiness,
    directory: PathBuf,
    store: Option<Arc<Store>>,
) -> impl Future<Output = ()> + use<> {
    let part = readiness.part("storage");
    async move {
        let mut ticks = ticker(DISK_INTERVAL);
        let mut was_usable = true;
        loop {
            ticks.tick().await;
            if let Some(store) = store.clone().filter(|store| store.write_failure().is_some()) {
                let _ = tokio::task::spawn_blocking(move || store.probe()).await;
            }
            let space = Space::of(&directory);
            if let Some(store) = &store {
                store.set_nearly_full(space.as_ref().is_ok_and(Space::is_nearly_full));
            }
            let failure = store.as_ref().and_then(|store| store.write_failure());
            let problem = storage_problem(&space, failure);
            metrics::storage(space.ok().map(|space| space.free), problem.is_none());
            match (&problem, std::mem::replace(&mut was_usable, problem.is_none())) {
                (Some(problem), true) => tracing::error!(problem, "this gateway's storage is not usable"),
                (None, false) => tracing::info!("this gateway's storage is usable again"),
                _ => {}
            }
            match problem {
                Some(problem) => part.set_not_ready(problem),
                None => part.set_ready(),
            }
        }
    }
}

/// Bytes or inodes of a volume.
pub(crate) struct Space {
    pub free: u64,
    pub total: u64,
}

impl Space {
    /// Well above the reserve, so that a site stays ready, and in service for readers, while it refuses messages.
    fn is_nearly_full(&self) -> bool {
        self.free < (4 * RESERVE_BYTES).min(self.total / 4)
    }

    pub(crate) fn of(directory: &std::path::Path) -> io::Result<Self> {
        let stat = rustix::fs::statvfs(directory)?;
        let [free, total] = [stat.f_bavail, stat.f_blocks].map(|blocks| blocks.saturating_mul(stat.f_frsize));
        Ok(Self { free, total })
    }

    /// Both are 0 on a file system that has no such limit.
    pub(crate) fn inodes_of(directory: &std::path::Path) -> io::Result<Self> {
        let stat = rustix::fs::statvfs(directory)?;
        Ok(Self { free: stat.f_favail, total: stat.f_files })
    }
}

fn storage_problem(space: &io::Result<Space>, write_failure: Option<String>) -> Option<String> {
    match space {
        Ok(Space { free, total }) if *free < RESERVE_BYTES.min(total / 16) => {
            Some(format!("the disk is full ({} KiB are free); enlarge the volume", free >> 10))
        }
        Ok(_) => write_failure.map(|failure| format!("writes fail ({failure}); check the disk")),
        Err(error) => {
            Some(format!("cannot measure free space in the data directory ({error}); check the disk"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_is_usable_above_a_reserve_that_fits_the_volume_while_writes_succeed() {
        let problem = |free, total, failure: Option<&str>| {
            storage_problem(&Ok(Space { free, total }), failure.map(Into::into))
        };
        assert_eq!(problem(RESERVE_BYTES, 10 << 30, None), None);
        assert!(problem(RESERVE_BYTES - 1, 10 << 30, None).unwrap().contains("full"));
        assert_eq!(problem(1 << 20, 4 << 20, None), None, "a small volume has a small reserve");
        assert!(problem(0, 4 << 20, Some("No space left")).unwrap().contains("full"));
        assert!(problem(5 << 30, 10 << 30, Some("Read-only file system")).unwrap().contains("Read-only"));
    }
}

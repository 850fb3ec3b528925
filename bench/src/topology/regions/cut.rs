//! The last region is cut off from the others, while the groups of every region go on.

use std::{
    os::unix::fs::FileExt,
    path::Path,
    sync::mpsc::{self, RecvTimeoutError},
    time::{Duration, Instant},
};

use links::Cut;

use super::{
    groups::{Groups, Members, Stage},
    map::{Map, region_of},
};
use crate::devices::median_ms;

/// The local commits of one region during the cut.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct During {
    pub(super) commits: usize,
    /// Attempts that got an error or no answer, even if the next attempt succeeded.
    pub(super) failed: u64,
    pub(super) p50_ms: f64,
    pub(super) slowest_ms: f64,
    /// When the slowest commit was due, in seconds after the first one.
    pub(super) slowest_at: f64,
    /// The slowest sync of a file of the benchmark's own. It shows a stall of the disk or the machine that all processes share.
    pub(super) slowest_sync_ms: f64,
}

const PROBE_PERIOD: Duration = Duration::from_millis(20);

/// Writes and syncs a file in `folder` until the sender of `stop` is dropped. Returns the longest time from when a sync was due to its end.
fn probe(folder: &Path, stop: &mpsc::Receiver<()>) -> anyhow::Result<Duration> {
    let (file, mut slowest) = (tempfile::tempfile_in(folder)?, Duration::ZERO);
    for offset in (0..).step_by(1024) {
        let due = Instant::now() + PROBE_PERIOD;
        if stop.recv_timeout(PROBE_PERIOD) != Err(RecvTimeoutError::Timeout) {
            break;
        }
        file.write_all_at(&[7; 1024], offset)?;
        file.sync_data()?;
        slowest = slowest.max(due.elapsed());
    }
    Ok(slowest)
}

/// The load starts with the cut, so it includes the time in which nobody has noticed it. The region is still cut off afterwards.
pub(super) async fn run(stage: &Stage<'_>, map: &Map<'_>) -> anyhow::Result<Vec<During>> {
    let (world, plan, away) = (stage.world, stage.plan, map.region(map.regions() - 1));
    stage.progress.now(format!("regions: {away} is cut off for {:?}", plan.fault));
    let kinds: Vec<Members> = (0..map.regions()).map(Members::at).collect();
    let mut groups = Groups::prepare(stage, "cut", &kinds, plan.rate, plan.fault, 1).await?;
    let failed: Vec<u64> = world.clients.iter().map(|client| client.failures()).collect();
    let sites = world.links.sites().iter().map(String::as_str);
    let (inside, outside): (Vec<&str>, Vec<&str>) = sites.partition(|site| region_of(site) == away);
    world.links.split(&[&inside, &outside], Cut::Stall)?;
    let ((running, stop), folder) = (mpsc::channel(), plan.data.clone());
    let probing = tokio::task::spawn_blocking(move || probe(&folder, &stop));
    let sent = groups.load().await?;
    drop(running);
    let slowest_sync_ms = probing.await??.as_secs_f64() * 1e3;
    let first = sent.done.iter().map(|done| done.due).min();
    let during = |region: usize| {
        let latencies = sent.latencies(region);
        let slowest =
            sent.done.iter().filter(|done| done.site == region).max_by_key(|done| done.answered - done.due);
        During {
            slowest_at: slowest
                .zip(first)
                .map_or(0.0, |(slowest, first)| (slowest.due - first).as_secs_f64()),
            slowest_sync_ms,
            commits: latencies.len(),
            failed: world.clients[region].failures() - failed[region],
            p50_ms: median_ms(&latencies),
            slowest_ms: latencies.iter().max().map_or(0.0, Duration::as_secs_f64) * 1e3,
        }
    };
    stage.progress.done(&format!("regions: {away} was cut off for {:.0} s", sent.usage.seconds));
    Ok((0..map.regions()).map(during).collect())
}

//! The last region is cut off from the others, while the groups of every region go on.

use std::time::Duration;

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
    let sent = groups.load().await?;
    let during = |region: usize| {
        let latencies = sent.latencies(region);
        During {
            commits: latencies.len(),
            failed: world.clients[region].failures() - failed[region],
            p50_ms: median_ms(&latencies),
            slowest_ms: latencies.iter().max().map_or(0.0, Duration::as_secs_f64) * 1e3,
        }
    };
    stage.progress.done(&format!("regions: {away} was cut off for {:.0} s", sent.usage.seconds));
    Ok((0..map.regions()).map(during).collect())
}

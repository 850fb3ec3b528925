//! The latency of key updates, by where a group was created and where its members are.

use std::time::Duration;

use super::{
    groups::{Groups, Members, Sent, Stage},
    usage::Usage,
};
use crate::devices::median_ms;

/// The groups that were created in one region.
#[derive(Debug, Clone, Default)]
pub(super) struct Home {
    /// The median by the sender's region. For the groups' own region, all members are there.
    pub(super) p50_ms: Vec<f64>,
    /// Bytes between regions per commit of a group whose members are all at home, above those of the idle cluster.
    pub(super) far_bytes: f64,
    /// How much that figure depends on whether the idle period before or after the load is taken.
    pub(super) far_bytes_noise: f64,
    /// Both idle periods.
    pub(super) idle: Usage,
}

/// The medians on the topology `metro`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Metro {
    /// With members in all zones, as that topology has them.
    pub(super) p50_ms: f64,
    /// With all members in the leader's zone, as the topology `regions` has them.
    pub(super) one_zone_p50_ms: f64,
}

/// Measures each region of a cluster that spans the planet. Local loads last for `time`, and their idle periods as long together.
pub(super) async fn homes(stage: &Stage<'_>, time: Duration) -> anyhow::Result<Vec<Home>> {
    let (world, mut homes) = (stage.world, Vec::new());
    let all: Vec<usize> = (0..world.clients.len()).collect();
    for home in all.iter().copied() {
        let label = format!("{}: groups of {}", world.topology.name, world.clients[home].site);
        stage.progress.now(format!("{label}, all members there"));
        let (name, kinds) = (format!("local-{home}"), [Members::at(home)]);
        let mut groups = Groups::prepare(stage, &name, &kinds, stage.plan.rate, time, 1).await?;
        let before = Usage::idle(world, time / 2).await?;
        let local = groups.load().await?;
        let after = Usage::idle(world, time / 2).await?;
        drop(groups);

        stage.progress.now(format!("{label}, members everywhere"));
        let senders = all.iter().copied().filter(|site| *site != home).collect();
        let far =
            once(stage, &format!("far-{home}"), Members { home, senders, readers: all.clone() }).await?;
        let p50 = |site: &usize| median_ms(&if *site == home { &local } else { &far }.latencies(*site));
        let idle = before.and(&after);
        let idle_kb = idle.far_bytes / idle.seconds / 1e3;
        homes.push(Home {
            p50_ms: all.iter().map(p50).collect(),
            far_bytes: local.far_bytes(&idle),
            far_bytes_noise: (local.far_bytes(&before) - local.far_bytes(&after)).abs(),
            idle,
        });
        stage.progress.done(&format!(
            "{label}: p50 by sender {:.1?} ms, idle traffic {idle_kb:.0} kB/s",
            homes[home].p50_ms
        ));
    }
    Ok(homes)
}

/// Measures a cluster on the topology `metro`.
pub(super) async fn metro(stage: &Stage<'_>) -> anyhow::Result<Metro> {
    let all: Vec<usize> = (0..stage.world.clients.len()).collect();
    let spread =
        once(stage, "zones", Members { home: 0, senders: all.clone(), readers: all.clone() }).await?;
    let latencies: Vec<Duration> = all.iter().flat_map(|site| spread.latencies(*site)).collect();
    let one_zone = once(stage, "zone", Members::at(0)).await?;
    let metro = Metro { p50_ms: median_ms(&latencies), one_zone_p50_ms: median_ms(&one_zone.latencies(0)) };
    stage.progress.done(&format!("metro: p50 {:.1} ms", metro.p50_ms));
    Ok(metro)
}

/// One load of half the usual length: `metro` is measured twice, and a far commit varies little.
async fn once(stage: &Stage<'_>, name: &str, members: Members) -> anyhow::Result<Sent> {
    Groups::prepare(stage, name, &[members], stage.plan.rate, stage.plan.time / 2, 1).await?.load().await
}

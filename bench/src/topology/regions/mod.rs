//! The topology `regions`: a cell on each continent of `planet`, in the zones of `metro`. Clusters without regions on those two topologies
//! are measured in the same run, and each has the machine to itself.

mod cut;
mod groups;
mod latency;
mod map;
mod moving;
mod results;
mod setup;
mod sharing;
mod sheet;
mod start;
mod usage;

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context, bail};

use self::{
    groups::Stage,
    map::Map,
    results::{Results, WithRegions},
    setup::Host,
    sheet::Sheet,
};
use super::{
    Configuration, Plan,
    world::{Design, World, within},
};
use crate::{
    machine::Machine,
    mls::Chains,
    page,
    progress::Progress,
    report::{self, Report},
};

pub(super) const NAME: &str = "regions";

/// Steps of the progress bar beside the two for each region: `metro` twice, the start, setting up groups, processors, disks, the cut and the move.
const STEPS: usize = 8;

/// Measures and reports. The plan's topologies are the one between the regions and the one within each.
pub(super) async fn run(plan: &Plan, out: &Path) -> anyhow::Result<()> {
    let [planet, metro] = &plan.topologies[..] else { bail!("regions are built from two topologies") };
    let map = Map { planet, metro };
    let (machine, started_at) = (Machine::look(&plan.data)?, report::now());
    let progress = Progress::new(STEPS + 2 * map.regions());
    let results = measure(&map, plan, &progress).await?;
    progress.finish();
    let ([regions, metro], plot) = (results.details(), results.plot()?);
    let sheets = [metro, regions, results.summary()];
    sheets.iter().for_each(|sheet| println!("{sheet}"));
    let report = Report {
        benchmark: NAME.into(),
        started_at,
        seed: plan.seed,
        machine,
        versions: BTreeMap::from([("concordat".into(), env!("CARGO_PKG_VERSION").into())]),
        configuration: Configuration { missing: Vec::new(), ..plan.configuration() },
        results: sheets.iter().rev().flat_map(Sheet::records).collect(),
    };
    // As an image, because the plot's styles are for a file of its own.
    let image =
        format!("<img src=\"{NAME}-{started_at}-spread.svg\" alt=\"Latency by the spread of a group\">");
    let [page, ..] = report.write(out, &page::page(&report, "A cell in each region", &image)?)?;
    report.write_plot(out, "spread", &plot)?;
    println!(
        "seed {}; written to {}, with JSON, CSV and the plot as SVG beside it",
        plan.seed,
        page.display()
    );
    Ok(())
}

async fn measure<'a>(map: &'a Map<'a>, plan: &Plan, progress: &Progress) -> anyhow::Result<Results<'a>> {
    let chains = &Chains::new(plan.path, progress);
    let metro = async || {
        progress.now("metro");
        let measured = within(&plan.data, "metro-", async |dir| {
            let world = &World::start(Design::Consensus, map.metro, dir, plan).await?;
            latency::metro(&Stage::new(world, plan, chains, progress)).await
        });
        measured.await.context("on metro")
    };
    progress.now("planet: starting the processes");
    let without = within(&plan.data, "planet-", async |dir| {
        let world = &start::without_regions(map, dir, plan).await?;
        latency::homes(&Stage::new(world, plan, chains, progress), plan.time / 2).await
    });
    let without = without.await.context("on planet")?;
    // On both sides of what is compared with it, because the speed of a machine drifts.
    let before = metro().await?;
    progress.now("regions: starting the processes");
    let with = within(&plan.data, "regions-", async |dir| {
        let world = &start::with_regions(map, dir, plan).await?;
        progress.done("regions: all processes run");
        with_regions(&Stage::new(world, plan, chains, progress), map).await
    });
    let with = with.await.context("on regions")?;
    Ok(Results { map, metro: [before, metro().await?], without, with })
}

async fn with_regions(stage: &Stage<'_>, map: &Map<'_>) -> anyhow::Result<WithRegions> {
    let homes = latency::homes(stage, stage.plan.time).await?;
    stage.progress.now("regions: creating groups and inviting");
    let (mut setups, mut create_with_own_id_ms, mut last) = (Vec::new(), Vec::new(), None);
    for region in 0..map.regions() {
        let host = last.insert(Host::open(stage, region).await?);
        setups.push(host.measure().await?);
        create_with_own_id_ms.push(host.create_with_own_id_ms().await?);
    }
    let invitations: Vec<f64> = setups.iter().map(|setup| setup.invite_ms).collect();
    stage.progress.done(&format!("regions: an invitation takes {invitations:.0?} ms"));
    let (cpu, disk) = (sharing::cpu(stage).await?, sharing::disk(stage).await?);
    let cut = cut::run(stage, map).await?;
    let host = last.context("there is no region")?;
    let setup_in_cut = host.measure().await.context("in the region that is cut off")?;
    stage.world.cluster.heal();
    let moved = moving::run(stage, map).await.context("moving a shard")?;
    Ok(WithRegions { homes, cpu, disk, setups, create_with_own_id_ms, cut, setup_in_cut, moved })
}

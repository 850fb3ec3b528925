//! The act on regions: a running cluster gets a second region, and groups are made in each and used from both. Then the new region is cut
//! off and all its processes are killed and restarted. It goes on with final answers, and after the heal nothing is missing.

mod cut;
mod growth;
mod proof;
mod world;

use std::time::Instant;

use self::world::World;
use crate::{args::Args, progress::Progress};

/// What was measured, for the table at the end.
type Figures = Vec<[String; 2]>;

/// Runs everything. Returns whether the proof succeeded.
pub(crate) async fn run(args: &Args) -> anyhow::Result<bool> {
    let progress = Progress::new();
    progress.done("regions: a cluster gets a second region, which is then cut off");
    let mut world = World::prepare()?;
    let outcome = play(&mut world, args.rounds(), &progress).await;
    world.stop().await;
    progress.finish();
    if args.keep || !matches!(outcome, Ok(true)) {
        world.cluster.keep_dir();
        eprintln!("Data and logs are kept in {}", world.cluster.dir().display());
    }
    outcome
}

async fn play(world: &mut World, rounds: usize, progress: &Progress) -> anyhow::Result<bool> {
    let mut figures = Figures::new();
    let (people, mut groups) = growth::add_region(world, &mut figures, progress).await?;
    growth::use_both_regions(&people, &mut groups, rounds, &mut figures, progress).await?;
    cut::cut_off(world, &people, &mut groups, rounds, &mut figures, progress).await?;

    let healed = Instant::now();
    world.cluster.heal();
    progress.done("the link between the regions is back");
    proof::settle(&groups, progress).await?;
    figures.push(["heal, until all have read everything".into(), format!("{:.1?}", healed.elapsed())]);
    for group in &groups {
        group.talk(rounds).await?;
    }
    proof::prove(&world.cluster, &groups, figures, progress).await
}

//! The act on regions: a running cluster gets a second region, and groups are made in each and used from both. Then the new region is cut
//! off and all its processes are killed and restarted. It goes on with final answers, and after the heal nothing is missing.
//! In the end its groups move to the first region, and it is retired.

mod cut;
mod growth;
mod proof;
mod retirement;
mod world;

use std::time::{Duration, Instant};

use self::world::World;
use crate::{args::Args, progress::Progress};

/// What is shown at the end.
#[derive(Default)]
struct Notes {
    /// What was measured.
    figures: Vec<[String; 2]>,
    /// What is wrong, but does not keep the act from going on.
    findings: Vec<String>,
}

impl Notes {
    fn time(&mut self, what: &str, took: Duration) {
        self.figures.push([what.to_owned(), format!("{took:.1?}")]);
    }
}

/// Runs everything. Returns whether the proof succeeded.
pub(crate) async fn run(args: &Args) -> anyhow::Result<bool> {
    let progress = Progress::new();
    progress.done("regions: a cluster gets a second region, which is cut off and later retired");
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
    let mut notes = Notes::default();
    let (people, mut groups) = growth::add_region(world, &mut notes, progress).await?;
    growth::use_both_regions(&people, &mut groups, rounds, &mut notes, progress).await?;
    cut::cut_off(world, &people, &mut groups, rounds, &mut notes, progress).await?;

    let healed = Instant::now();
    world.cluster.heal();
    progress.done("the link between the regions is back");
    proof::settle(&groups, progress).await?;
    notes.time("heal, until all have read everything", healed.elapsed());
    for group in &groups {
        group.talk(rounds).await?;
    }
    retirement::retire_eu(world, &people, &mut groups, &mut notes, progress).await?;
    for group in &groups {
        group.talk(rounds).await?;
    }
    proof::prove(&world.cluster, &groups, notes, progress).await
}

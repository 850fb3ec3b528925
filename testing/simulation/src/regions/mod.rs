//! A cluster that grows to three regions, is cut apart, has a bad day, loses a cell and retires one, while clients work at every gateway.
//!
//! After the [`growth`], an odd seed goes on with a [`bad_day`] and [`moves`], and an even one with a [`cut`] and a [`loss`]. So any two
//! consecutive seeds check every invariant. [`plan`] draws who is affected. [`load`], [`groups`], [`inbox`] and [`accounts`] play the
//! clients, [`operator`] makes the administrative calls, and [`placement`] looks into the nodes.

mod accounts;
mod bad_day;
mod calls;
mod cut;
mod groups;
mod growth;
mod inbox;
mod load;
mod loss;
mod moves;
mod operator;
mod placement;
mod plan;

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use concordat_proto::ordering::v1::Catalogue;
use ordering_service::config::Profile;
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use testbed::seed;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use self::{
    calls::Gateway,
    inbox::Watcher,
    load::Load,
    plan::{NAMES, Plan, Region},
};
use crate::{
    machine::{self, Syncs},
    rules::{Rules, watch_within},
    wire::{CLIENTS, LOCAL, Way, Wire},
    world::{Common, Sites, World, gateway_party},
};

/// Between two regions.
const FAR: Way = Way { delay: Duration::from_millis(40), jitter: Duration::from_millis(20) };
/// Once nothing is wrong any more, whatever was held up is done within this time.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// What all processes together allocate at most. Up to 50 nodes and 8 gateways start, and those that have ended free nothing.
const BYTES_MAX: u64 = 1 << 30;

/// What a story came to.
#[derive(Debug)]
pub struct Outcome {
    nodes: usize,
    shards: u32,
    groups: usize,
    entries: usize,
    read: usize,
    took: Duration,
    trace: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, shards, groups, entries, read, took, trace } = self;
        write!(
            f,
            "{nodes} nodes, {shards} shards, {groups} groups, {entries} entries, {read} messages read, "
        )?;
        write!(f, "{:.1} s, trace {trace:016x}", took.as_secs_f64())
    }
}

struct Story {
    plan: Plan,
    world: Arc<World>,
    rules: Arc<Rules>,
    rng: Mutex<ChaCha8Rng>,
    /// By region, as are the next two.
    gateways: [Gateway; 3],
    /// The work on each region's groups, through all gateways.
    loads: [Load; 3],
    watchers: [Watcher; 3],
    /// A device was revoked, so new groups no longer get the doomed devices as members.
    has_revoked: Mutex<bool>,
    /// The first region of each shard that has moved.
    moved: Mutex<BTreeMap<u32, Region>>,
    /// The newest catalogue that a node was seen with.
    catalogue: Mutex<Option<Arc<Catalogue>>>,
}

/// Tells the story of a seed. The simulation has begun.
pub async fn run(seed: u64) -> anyhow::Result<Outcome> {
    let story = Story::prepare(seed)?;
    // Shown only if something is wrong.
    println!("  {:?}", story.plan);
    let world = Arc::clone(&story.world);
    let _watching =
        AbortOnDropHandle::new(tokio::spawn(async move { watch_within(&world, BYTES_MAX).await }));

    let devices = story.found().await.context("before there are regions")?;
    for region in story.plan.added {
        story.add_region(region).await.with_context(|| format!("adding {region}"))?;
    }
    story.add_shards_while_a_node_is_down().await.context("adding shards while a node is down")?;
    story.race_for_ids().await.context("racing for ids")?;
    let mut read = 0;
    if story.plan.has_bad_day {
        story.lists_devices_nearby().await.context("listing devices")?;
        story.have_a_bad_day(&devices).await?;
        story.move_and_retire().await?;
    } else {
        read = story.cut_and_heal(&devices).await?;
        story.replace_a_disk().await.context("replacing a disk")?;
        story.lose_and_restore(&devices).await?;
    }

    story.act("the end");
    story.settle().await.context("at the end")?;
    let mut entries = 0;
    for region in Region::ALL {
        entries += story.check_history(region).await?.values().map(Vec::len).sum::<usize>();
    }
    let nodes = story.world.node_ids().len();
    if story.plan.has_bad_day {
        story.lose_for_good().await.context("after the loss of a cell without a backup")?;
    }
    Ok(Outcome {
        nodes,
        shards: story.catalogue()?.data_shards(),
        groups: story.groups().len(),
        entries,
        read,
        took: machine::now(),
        trace: machine::seen(),
    })
}

impl Story {
    fn prepare(seed: u64) -> anyhow::Result<Self> {
        let plan = Plan::draw(seed);
        let common = Common {
            seed,
            timing: Profile::Wan,
            data_shards: plan.first_shards,
            gateways: NAMES.len() as u64,
            sync_takes: plan.sync_takes,
            syncs: Syncs::Sound,
            shortens_logs: false,
            has_older_nodes: false,
            sites: Sites::default(),
        };
        let (wire, rules) = (Wire::begin(seed::rng(seed, 2), FAR)?, Arc::new(Rules::default()));
        let checked = Arc::clone(&rules);
        let world = World::new(wire, PathBuf::new(), common, Arc::new(move |node| checked.after_step(node)));
        let world = Arc::new(world.with_regions(&NAMES));
        let gateways = Region::ALL.map(|region| Gateway::new(&world, region.0));
        let story = Self {
            loads: Region::ALL.map(|_| Load::new(gateways.clone())),
            watchers: gateways.clone().map(Watcher::start),
            rng: Mutex::new(seed::rng(seed, 3)),
            has_revoked: Mutex::default(),
            moved: Mutex::default(),
            catalogue: Mutex::default(),
            plan,
            world,
            rules,
            gateways,
        };
        story.mend();
        Ok(story)
    }

    /// All ways are open, and every client is next to its gateway.
    fn mend(&self) {
        let wire = self.world.wire();
        wire.mend_all();
        for region in Region::ALL {
            wire.set_way(CLIENTS, gateway_party(region.0), Some(LOCAL));
            wire.set_way(gateway_party(region.0), CLIENTS, Some(LOCAL));
        }
    }

    /// Waits for everything that must hold while nothing is wrong.
    async fn settle(&self) -> anyhow::Result<()> {
        self.voters_are_the_cells().await?;
        self.check_placement()?;
        self.welcomes_arrive(&Region::ALL, &self.groups(), SETTLED_WITHIN).await?;
        self.lists_are_whole().await
    }

    fn act(&self, what: &str) {
        println!("  after {:.3} s: {what}", machine::now().as_secs_f64());
        tracing::info!("begins: {what}");
    }

    fn gateway(&self, region: Region) -> &Gateway {
        &self.gateways[region.index()]
    }

    /// A number below `end`.
    fn draw(&self, end: u64) -> u64 {
        self.rng.lock().random_range(0..end)
    }

    /// Lets a drawn time pass, so that seeds differ in what overlaps.
    async fn dawdle(&self, most_ms: u64) {
        sleep(Duration::from_millis(self.draw(most_ms))).await;
    }
}

//! One run: a cluster is formed, clients work while things go wrong, everything heals and comes to rest, and what clients were told is held
//! against what the nodes have.

use std::{collections::BTreeSet, fmt, path::PathBuf, sync::Arc, thread, time::Duration};

use futures::future::{BoxFuture, OptionFuture, ready, try_join_all};
use mls_client::GroupKind;
use ordering_service::config::Profile;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use testbed::{
    load::{Load, LoadOptions, Summaries},
    seed,
    wait::until,
};
use tokio::{runtime::Builder, task::JoinSet};

use crate::{
    cases::Case,
    machine::{self, Host, Syncs},
    merges,
    people::People,
    plan::{self, Fault, Planned},
    policies::Policies,
    regions,
    rules::{Rules, is_stable, watch},
    slow_links, slow_voters,
    unordered::Unordered,
    voyage::{self, Kind},
    wire::{LOCAL, Way, Wire},
    world::{Common, End, Sites, World, gateway_party},
};

/// How long things go wrong.
const TROUBLE: Duration = Duration::from_secs(3);
/// One in so many runs has people with real clients.
const PEOPLE_ONE_IN: u32 = 4;
/// One in so many has a group that takes turns and shortens its log, ...
const POLICIES_ONE_IN: u32 = 3;
/// ... and in one of so many, hours pass after the trouble.
const NIGHT_ONE_IN: u32 = 5;
/// One in so many clusters has grown from one node. So has every cluster in which a node id is reused.
const GROWN_ONE_IN: u32 = 4;
/// Once nothing goes wrong any more, clients get on within this time.
const RECOVERED_WITHIN: Duration = Duration::from_secs(60);

/// Which story is to be told.
#[derive(Debug, Clone)]
pub struct Story {
    /// What everything in it follows from.
    pub seed: u64,
    /// The numbers of faults that are left out.
    pub without: BTreeSet<usize>,
    /// What the syncs of nodes do when nothing is wrong.
    pub syncs: Syncs,
    /// What happens in the place of faults that are drawn.
    pub case: Option<Case>,
    /// Or the kind of voyage that it is.
    pub voyage: Option<Kind>,
    /// Or it is the story with regions.
    pub has_regions: bool,
    /// Or it is a history of members and roles across partitions.
    pub has_merges: bool,
}

/// What a run consists of, beside its load.
#[derive(Default)]
struct Script {
    plan: Vec<Planned>,
    case: Option<Case>,
    /// The kind of group that people with real clients are in.
    people: Option<GroupKind>,
    /// How many entries the group with policies keeps.
    policies: Option<u64>,
    /// How long all machines stand still after the trouble.
    night: Option<Duration>,
    /// The cluster is formed of one node, and the others are added.
    is_grown: bool,
    /// Logs are copied in small parts, so that a new disk sees the first memberships without the later ones.
    reuses_id: bool,
}

/// What a run came to.
#[derive(Debug)]
pub struct Outcome {
    /// How many faults there were.
    pub faults: usize,
    /// What clients did.
    pub seen: Summaries,
    /// Messages that people have read.
    pub read: usize,
    /// Simulated time.
    pub took: Duration,
    /// Stands for everything that happened.
    pub trace: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summaries { ordered, branching } = &self.seen;
        write!(
            f,
            "{} faults, {} commits, {} accepted, {} on branches, {} superseded, {} without an answer, {} messages read, {:.1} s, trace {:016x}",
            self.faults,
            ordered.commits + branching.commits,
            ordered.accepted + branching.accepted,
            branching.provisional,
            ordered.superseded + branching.superseded,
            ordered.unknown + branching.unknown,
            self.read,
            self.took.as_secs_f64(),
            self.trace
        )
    }
}

/// Tells a story to its end, once in a process and with its disks in the current folder, and sums it up. Panics when something is wrong.
pub fn run(story: Story) -> anyhow::Result<String> {
    // It measures the processor's own clock against the system's, which has to go for that. Where the first thread has its memory depends on
    // the variables of the process: so another one does it.
    thread::spawn(service_kit::metrics::recorder).join().map_err(|_| anyhow::anyhow!("no metrics"))??;
    machine::begin(story.seed);
    let clients = Host::boot(false);
    // Without optimization, the frames of a long story take more than half of the default stack.
    let told = thread::Builder::new().name("clients".into()).stack_size(16 << 20).spawn(move || {
        clients.enter();
        Builder::new_current_thread().enable_all().build()?.block_on(async {
            Ok(match story.voyage {
                Some(kind) => Box::pin(voyage::run(story.seed, kind, &story.without)).await?.to_string(),
                None if story.has_merges => Box::pin(merges::run(story.seed, &story.without)).await?,
                None if story.has_regions => Box::pin(regions::run(story.seed)).await?.to_string(),
                None if story.case == Some(Case::SlowLinks) => Box::pin(slow_links::run(story.seed)).await?,
                None if story.case == Some(Case::SlowVoters) => {
                    Box::pin(slow_voters::run(story.seed)).await?
                }
                None => tell(story).await?.to_string(),
            })
        })
    })?;
    told.join().map_err(|_| anyhow::anyhow!("the story was not told to its end"))?
}

/// How many faults the story of a seed has.
pub fn faults(seed: u64, voyage: Option<Kind>) -> usize {
    voyage.map_or_else(|| plan::count(&mut of_plan(seed)), |kind| voyage::faults(seed, kind))
}

fn of_plan(seed: u64) -> ChaCha8Rng {
    seed::rng(seed, 3)
}

async fn tell(Story { seed, without, syncs, case, .. }: Story) -> anyhow::Result<Outcome> {
    let mut rng = seed::rng(seed, 1);
    let (timing, way) = profile(if case.is_some() { 1 } else { rng.random_range(0..6) });
    // Those who are close to one another speak so often that more of them would take minutes.
    let has_more = timing != Profile::Lan && case.is_none();
    let nodes = if has_more && rng.random_ratio(1, 8) { 5 } else { 3 };
    let common = Common {
        seed,
        timing,
        data_shards: if case.is_some() { 1 } else { rng.random_range(1..=2) },
        gateways: if has_more && rng.random() { rng.random_range(2..=3) } else { 1 },
        sync_takes: Duration::from_micros(rng.random_range(50..5_000)),
        syncs,
        shortens_logs: case.is_some() || rng.random_ratio(1, POLICIES_ONE_IN),
        sites: Sites::default(),
        has_older_nodes: !matches!(case, Some(Case::DishonestMember | Case::DishonestDemlsMember)),
    };
    let wire = Wire::begin(seed::rng(seed, 2), way)?;
    let mut options = LoadOptions {
        groups: 2,
        clients_per_group: 2,
        gateway_clients_per_group: 1,
        branching_groups: usize::from(common.gateways > 1),
        gateway_subscribers: true,
        data_shards: common.data_shards,
        message_bytes: 64,
        rest: Duration::from_millis(rng.random_range(150..600)),
        seed,
    };
    let script = if case.is_some() {
        (options.clients_per_group, options.rest) = (0, Duration::from_millis(30));
        let reuses_id = case == Some(Case::ReusedId);
        let is_grown = reuses_id || case == Some(Case::RolledBackToOneNode);
        Script { case, policies: Some(0), is_grown, reuses_id, ..Script::default() }
    } else {
        let parties =
            (1..=nodes).filter_map(|id| id.try_into().ok()).chain((1..=common.gateways).map(gateway_party));
        let mut plan = plan::draw(&mut of_plan(seed), TROUBLE, nodes, &common, &Vec::from_iter(parties));
        let mut of_disks = seed::rng(seed, 4);
        plan::misuse_a_disk(&mut of_disks, &mut plan, nodes);
        let reuses_id = plan.iter().any(|planned| matches!(planned.fault, Fault::ReuseId(_)));
        let is_grown = reuses_id || of_disks.random_ratio(1, GROWN_ONE_IN);
        Script { is_grown, reuses_id, ..Script::draw(&mut rng, &common, plan, &without) }
    };
    let rules = Arc::new(Rules::default());
    let checks = rules.clone();
    let world = World::new(wire, PathBuf::new(), common, Arc::new(move |node| checks.after_step(node)));
    let world = Arc::new(world.with_replication_entries(script.reuses_id.then_some(2)));
    set_up(&world, &script, &rules, nodes).await?;
    let (seen, read) = live_through(&world, &script, &options).await?;
    let (faults, took, trace) = (script.plan.len(), machine::now(), machine::seen());
    Ok(Outcome { faults, seen, read, took, trace })
}

impl Script {
    /// Who takes part does not depend on the faults that are left out.
    fn draw(rng: &mut ChaCha8Rng, common: &Common, drawn: Vec<Planned>, without: &BTreeSet<usize>) -> Self {
        let kinds = [GroupKind::Mls, GroupKind::Dimls, GroupKind::Demls];
        let kind = kinds[rng.random_range(0..if common.gateways > 1 { 3 } else { 2 })];
        // What a DiMLS group has said is at one gateway until others have met it, and is lost with that gateway's disk.
        let may_be_lost = |planned: &Planned| matches!(planned.fault, Fault::EndGateway(_, End::DiskLost));
        let can_talk = kind != GroupKind::Dimls || !drawn.iter().any(may_be_lost);
        let people = (rng.random_ratio(1, PEOPLE_ONE_IN) && can_talk).then_some(kind);
        // Two wrong clocks of three are the cluster's time.
        let wrong_clocks =
            drawn.iter().filter(|planned| matches!(planned.fault, Fault::WrongClock(..))).count();
        let policies = (common.shortens_logs && wrong_clocks < 2).then(|| rng.random_range(0..3) * 2);
        let night =
            rng.random_ratio(1, NIGHT_ONE_IN).then(|| Duration::from_secs(3600 * rng.random_range(2..12)));
        let mut plan = Vec::new();
        for (number, planned) in drawn.into_iter().enumerate().filter(|(number, _)| !without.contains(number))
        {
            // Shown only if something is wrong.
            println!("  {number}: {planned}");
            plan.push(planned);
        }
        Self { plan, people, policies, night, ..Self::default() }
    }

    /// The node whose disk one of the drawn faults rolls back.
    fn rolled_back(&self) -> Option<u64> {
        self.plan.iter().find_map(|planned| match planned.fault {
            Fault::RollBack(node) => Some(node),
            _ => None,
        })
    }
}

/// Forms the cluster, takes the snapshot that a rollback needs, and starts the gateways.
async fn set_up(world: &World, script: &Script, rules: &Rules, nodes: u64) -> anyhow::Result<()> {
    for id in 1..=nodes {
        world.start_node(id)?;
    }
    if script.is_grown {
        world.grow(script.case == Some(Case::RolledBackToOneNode)).await?;
    } else {
        world.bootstrap().await?;
    }
    if matches!(script.case, Some(Case::RolledBackToOneNode | Case::RolledBackVoter)) {
        rules.expect_rollback(1);
    }
    if let Some(node) = script.rolled_back() {
        rules.expect_rollback(node);
        world.take_snapshot(node)?;
        world.outdate_snapshots().await?;
    }
    (1..=world.common().gateways).try_for_each(|number| Ok(world.start_gateway(number)?))
}

/// Clients work while everything of `script` happens, and get on afterwards.
async fn live_through(
    world: &Arc<World>,
    script: &Script,
    options: &LoadOptions,
) -> anyhow::Result<(Summaries, usize)> {
    let watched = Arc::clone(world);
    let mut watching = JoinSet::new();
    watching.spawn(async move { watch(&watched).await });
    let supervised = Arc::clone(world);
    watching.spawn(async move {
        if let Err(error) = supervised.supervise().await {
            panic!("a node is not started again: {error:#}");
        }
    });
    let ground = world.ground();
    let (network, gateways) = (ground.caller.network(), &ground.gateways);
    let parting: BoxFuture<'static, anyhow::Result<usize>> = match script.people {
        None => Box::pin(ready(Ok(0))),
        Some(GroupKind::Dimls) => Box::pin(Unordered::gather(network, gateways, options.seed).await?.part()),
        Some(kind) => Box::pin(People::gather(network, gateways, kind, options.seed).await?.part()),
    };
    let policies = script.policies.map(|entries| Policies::begin(ground.client.clone(), entries));
    let policies = OptionFuture::from(policies).await.transpose()?;
    let mut load = Load::start_on(ground, options).await?;
    try_join_all(script.plan.iter().map(|planned| planned.happen(world))).await?;
    if let Some(case) = script.case {
        case.happen(world, &load).await?;
    }
    if let Some(node) = script.rolled_back() {
        world.wire().mend_all();
        world.names_its_rollback(node).await?;
    }
    world.heal().await?;
    if let Some(night) = script.night {
        until("all nodes to run", RECOVERED_WITHIN, || world.is_sound().then_some(())).await?;
        println!("  after {:.3} s all machines stand still for {night:?}", machine::now().as_secs_f64());
        machine::stand_still(night);
    }
    load.progress(10, RECOVERED_WITHIN).await?;
    load.lost(world.lost_gateways());
    let members = world.members();
    let policies = async { OptionFuture::from(policies.map(|group| group.end(world))).await.transpose() };
    let (seen, read, _) = tokio::try_join!(async { Ok(load.finish_on(&members).await?) }, parting, policies)?;
    let (late, evicted) = (seen.branching.late, world.lost_gateways().len());
    anyhow::ensure!(late == 0 || evicted > 0, "{late} entries are late, although no gateway was evicted");
    until("all groups to be stable", RECOVERED_WITHIN, || is_stable(world).then_some(())).await?;
    Ok((seen, read))
}

/// How far apart everybody is, and the network that goes with it.
fn profile(distance: u8) -> (Profile, Way) {
    let micros = Duration::from_micros;
    match distance {
        0 => (Profile::Lan, LOCAL),
        1..=2 => (Profile::Region, Way { delay: micros(3_000), jitter: micros(5_000) }),
        _ => (Profile::Wan, Way { delay: micros(30_000), jitter: micros(20_000) }),
    }
}

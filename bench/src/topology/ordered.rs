//! What is measured of a design that puts commits into an order, on one topology: under load, when many commit at once, while something is
//! broken, and in a split.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use links::Cut;
use parking_lot::Mutex;
use serde::Serialize;
use testbed::wait::until;
use tokio::{
    task::{JoinSet, block_in_place},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{
    Plan, added,
    limits::{
        ATTEMPT_DEADLINE, DELIVERY_DEADLINE, PROBE_DEADLINE, PROBE_EVERY, PROBES_BESIDE, RECOVERY_DEADLINE,
        TURN_MEMBERS_MAX, TURNS_RATE,
    },
    load::{self, Load},
    results::Row,
    spec::Topology,
    split,
    world::{Design, HOME_NODE, World, slowest_of, turn_of},
};
use crate::{
    client::{Answer, Arrivals, Client},
    mls::{Authors, Chain, Chains, Group, Path as LoadPath, Wanted},
    progress::Progress,
};

/// One design on one topology.
pub(crate) struct Ordered<'a> {
    pub(crate) plan: &'a Plan,
    /// Median of a sync on the disk.
    pub(crate) sync: Duration,
    pub(crate) topology: &'a Topology,
    pub(crate) design: Design,
    pub(crate) chains: &'a Chains<'a>,
    pub(crate) progress: &'a Progress,
}

impl Ordered<'_> {
    /// Steps of the progress bar.
    pub(crate) fn steps(plan: &Plan, design: Design) -> usize {
        let loads = plan.members.len();
        match design {
            // The processes, contention, faults.
            Design::Lead => loads + 3,
            // And the same in turn, and a split.
            Design::Consensus => loads + 3 + plan.in_turn().count() + plan.compared().count() + 2,
        }
    }

    pub(crate) fn label(&self) -> String {
        self.of(self.design.name())
    }

    fn of(&self, design: &str) -> String {
        format!("{design} on {}", self.topology.name)
    }

    fn has_turns(&self) -> bool {
        self.design == Design::Consensus
    }

    pub(crate) async fn measure(&self, dir: &Path) -> anyhow::Result<Vec<Row>> {
        let label = self.label();
        self.progress.now(format!("{label}: starting the processes"));
        let world = World::start(self.design, self.topology, dir, self.plan).await?;
        self.progress.done(&format!("{label}: all processes run"));
        let mut rows = self.loads(&world).await?;
        let contention = self.contention(&world, &mut rows).await?;
        self.progress.now(format!("{label}: the leader dies, the home site is cut off"));
        let faults = suffer_faults(&world, self.chains, self.plan.fault).await?;
        self.progress.done(&format!("{label}: faults"));
        if self.design == Design::Consensus {
            self.split(&world, dir, &mut rows).await?;
        }
        // They concern the design on the topology, whatever the size of the groups.
        if let Some(row) = rows.first_mut() {
            row.add_contention(&contention);
            row.add_faults(&faults);
        }
        Ok(rows)
    }

    pub(super) async fn loads(&self, world: &World) -> anyhow::Result<Vec<Row>> {
        let changing = world.keep_changing();
        let mut rows = Vec::new();
        for members in &self.plan.members {
            rows.push(self.load(world, *members).await?);
            if self.has_turns() && *members <= TURN_MEMBERS_MAX {
                rows.push(self.load_with_turns(world, *members).await?);
            }
        }
        if self.has_turns() {
            for members in self.plan.compared() {
                rows.push(self.load(world, members).await?);
            }
        }
        drop(changing);
        world.links.heal_all();
        Ok(rows)
    }

    async fn load(&self, world: &World, members: usize) -> anyhow::Result<Row> {
        let rate = self.plan.rate;
        let label = format!("{}, groups of {members}", self.label());
        self.progress.now(format!("{label}: {rate} commits/s"));
        let load = self.plan.load(members, self.sync);
        let loaded = load::run(world, self.chains, load, "load").await?;
        self.progress.done(&format!("{label}: {} commits", loaded.commits));
        Ok(Row::new(self.topology, self.design.name(), members, rate, &loaded))
    }

    async fn load_with_turns(&self, world: &World, members: usize) -> anyhow::Result<Row> {
        let (rate, turn) = (self.plan.rate * TURNS_RATE, turn_of(self.topology, self.sync));
        let label = format!("{}, groups of {members}", self.of("turns"));
        self.progress.now(format!("{label}: {rate} commits/s"));
        let slowest = slowest_of(self.topology);
        let load =
            Load { rate, slowest, turn: Some(turn), filled: None, ..self.plan.load(members, self.sync) };
        let loaded = load::run(world, self.chains, load, "turns").await?;
        self.progress.done(&format!("{label}: {} commits", loaded.commits));
        let row = Row::new(self.topology, "turns", members, rate, &loaded);
        Ok(Row { turn_ms: Some(turn.as_secs_f64() * 1e3), ..row })
    }

    async fn contention(&self, world: &World, rows: &mut [Row]) -> anyhow::Result<Vec<Contention>> {
        let mut at_once = Vec::new();
        for members in &self.plan.contention {
            self.progress.now(format!("{}: {members} members commit at once", self.label()));
            at_once.push(commit_at_once(world, self.plan.path, *members).await?);
        }
        self.progress.done(&format!("{}: contention", self.label()));
        if self.has_turns() {
            let mut in_turn = Vec::new();
            for members in &self.plan.contention {
                self.progress.now(format!("{}: {members} members want to commit", self.of("turns")));
                let turn = turn_of(self.topology, self.sync);
                in_turn.push(commit_when_our_turn(world, self.chains, *members, turn).await?);
            }
            if let Some(row) = rows.iter_mut().find(|row| row.design == "turns") {
                row.add_contention(&in_turn);
            }
            self.progress.done(&format!("{}: contention", self.of("turns")));
        }
        Ok(at_once)
    }

    async fn split(&self, world: &World, dir: &Path, rows: &mut Vec<Row>) -> anyhow::Result<()> {
        self.progress.now(format!("{}: the network is split", self.of("demls")));
        world.lead_from_home().await?;
        if let Some(members) = split::members(world, dir, self.plan.seed).await? {
            rows.extend(added::run(world, &members, &self.plan.sizes, self.sync).await?);
            let split = split::run(world, &members, self.plan.fault).await?;
            if let Some(row) = rows.first_mut() {
                row.client_bytes_per_commit = Some(split.mls_bytes_per_commit);
            }
            rows.push(Row::of_split(&self.topology.name, self.topology.sites.len(), &split));
        }
        self.progress.done(&format!("{}: a split and its end", self.of("demls")));
        Ok(())
    }
}

/// What it cost until everybody's commit was in the log.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Contention {
    /// Members that want to commit at the same moment.
    pub(crate) members: usize,
    /// Commits that lost their epoch, for each one that won.
    pub(crate) wasted_per_commit: f64,
    /// From the moment until the last one's commit was in the log.
    pub(crate) all_done_ms: f64,
}

/// Each member commits once. Losers go on with the next epoch when everybody has been answered. The clock stands while they make their commits:
/// here they share one machine.
async fn commit_at_once(world: &World, path: LoadPath, members: usize) -> anyhow::Result<Contention> {
    let id = format!("contention-of-{members}");
    let mut group = block_in_place(|| Group::found(&id, members.max(2), path))?;
    let turns = world.topology.turns();
    world.clients[turns[0]].create_from(&id, &group.group_info, &group.commits).await?;
    let (mut left, mut took, mut wasted): (Vec<usize>, _, _) =
        ((0..members).collect(), Duration::ZERO, 0_usize);
    while !left.is_empty() {
        let commits = block_in_place(|| {
            left.iter().map(|leaf| group.update(*leaf)).collect::<anyhow::Result<Vec<_>>>()
        })?;
        let (begun, mut rivals) = (Instant::now(), JoinSet::new());
        for made in commits {
            let (client, id) = (world.clients[turns[made.leaf % turns.len()]].clone(), id.clone());
            rivals.spawn(async move {
                let answer = client.commit(&id, &made, ATTEMPT_DEADLINE, ATTEMPT_DEADLINE).await?;
                anyhow::Ok((made, answer))
            });
        }
        let mut winners = Vec::new();
        while let Some(answered) = rivals.join_next().await {
            match answered?? {
                (made, Some(Answer::Accepted)) => winners.push(made),
                (_, Some(Answer::Superseded)) => wasted += 1,
                (_, None) => anyhow::bail!("a commit was not decided within {ATTEMPT_DEADLINE:?}"),
            }
        }
        took += begun.elapsed();
        anyhow::ensure!(winners.len() == 1, "epoch {} has {} winners", group.commits.len(), winners.len());
        left.retain(|leaf| *leaf != winners[0].leaf);
        group.accept(winners.remove(0))?;
    }
    Ok(Contention { members, wasted_per_commit: wasted as f64 / members as f64, all_done_ms: millis(took) })
}

/// Each member of a group with turns commits once, when it has the commit of the one before it.
async fn commit_when_our_turn(
    world: &World,
    chains: &Chains<'_>,
    members: usize,
    turn: Duration,
) -> anyhow::Result<Contention> {
    let wanted = Wanted { authors: Authors::InOrder, ..Wanted::commits(members.max(2), members) };
    let chain = chains.get(&format!("in-turn-of-{members}"), 1, wanted).await?.remove(0);
    let turns = world.topology.turns();
    let first = &world.clients[turns[0]];
    first.create(&chain).await?;
    let arrivals = Arc::new(Arrivals::default());
    let _followers: Vec<_> = world.clients.iter().map(|client| client.follow(&chain, &arrivals)).collect();
    let ready = || arrivals.last(&chain.id, chain.epoch(0) - 1, world.clients.len()).map(drop);
    until("every site to follow the group", DELIVERY_DEADLINE, ready).await?;
    first.take_turns(&chain, members.max(2), turn).await?;
    let begun = Instant::now();
    let mut wasted = 0_usize;
    for number in 0..members {
        let client = &world.clients[turns[number % turns.len()]];
        let has_last = || arrivals.is_at(&chain.id, chain.epoch(number) - 1, &client.site).then_some(());
        until("a commit to arrive", DELIVERY_DEADLINE, has_last).await?;
        match client.commit(&chain.id, &chain.commits[number], ATTEMPT_DEADLINE, ATTEMPT_DEADLINE).await? {
            Some(Answer::Accepted) => {}
            Some(Answer::Superseded) => wasted += 1,
            None => anyhow::bail!("a commit was not decided within {ATTEMPT_DEADLINE:?}"),
        }
    }
    Ok(Contention {
        members,
        wasted_per_commit: wasted as f64 / members as f64,
        all_done_ms: millis(begun.elapsed()),
    })
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// What a fault did. Milliseconds; nothing where service did not come back while the fault lasted.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Faults {
    /// How long each fault lasted.
    pub(crate) lasted_s: f64,
    /// The leader is killed: the longest time that a site went without an accepted commit.
    pub(crate) leader_death_ms: Option<f64>,
    /// The home site is cut off: the same, of the sites on the other side.
    pub(crate) cut_others_ms: Option<f64>,
    /// Commits accepted in the meantime at the site that is cut off ...
    pub(crate) cut_home_commits: u64,
    /// ... and at all others.
    pub(crate) cut_others_commits: u64,
    /// From the healing of the links until every site had a commit accepted.
    pub(crate) healed_ms: Option<f64>,
}

/// The moments at which one site's commits were accepted.
type Accepted = Arc<Mutex<Vec<Instant>>>;

struct Probes {
    sites: Vec<(String, Accepted)>,
    stop: CancellationToken,
    tasks: JoinSet<anyhow::Result<()>>,
}

impl Probes {
    async fn start(world: &World, chains: &Chains<'_>, time: Duration) -> anyhow::Result<Self> {
        let most = (time.as_secs_f64() / PROBE_EVERY.as_secs_f64()).ceil() as usize + 2;
        let (mut sites, mut tasks, stop) = (Vec::new(), JoinSet::new(), CancellationToken::new());
        let chains = chains.get("probe", world.clients.len(), Wanted::commits(2, most)).await?;
        for (client, chain) in world.clients.iter().zip(chains) {
            client.create(&chain).await?;
            let accepted = Accepted::default();
            tasks.spawn(probe(client.clone(), chain, Arc::clone(&accepted), stop.clone()));
            sites.push((client.site.clone(), accepted));
        }
        Ok(Self { sites, stop, tasks })
    }

    /// The first commit that was accepted at each site after `moment`; nothing if a site has none.
    fn served_after(&self, moment: Instant, concerned: impl Fn(&str) -> bool) -> Option<Vec<Instant>> {
        let first = |accepted: &Accepted| accepted.lock().iter().find(|at| **at > moment).copied();
        self.sites.iter().filter(|(site, _)| concerned(site)).map(|(_, accepted)| first(accepted)).collect()
    }

    /// The longest pause of any of these sites that begins before `until` and has ended.
    fn longest_pause(
        &self,
        from: Instant,
        until: Instant,
        concerned: impl Fn(&str) -> bool,
    ) -> Option<Duration> {
        let pauses = self.sites.iter().filter(|(site, _)| concerned(site)).map(|(_, accepted)| {
            let accepted = accepted.lock();
            let before = accepted.iter().rev().find(|at| **at <= from).copied().unwrap_or(from);
            let during: Vec<Instant> =
                accepted.iter().filter(|at| **at > from && **at <= until).copied().collect();
            let moments: Vec<Instant> = std::iter::once(before).chain(during.iter().copied()).collect();
            let longest = moments.windows(2).map(|w| w[1] - w[0]).max()?;
            // A site that has had no answer since is still without service.
            let waiting = until - *during.last()?;
            (waiting <= longest || waiting < (until - from) / 2).then_some(longest)
        });
        pauses.collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    fn count(&self, from: Instant, until: Instant, concerned: impl Fn(&str) -> bool) -> u64 {
        let within =
            |accepted: &Accepted| accepted.lock().iter().filter(|at| **at > from && **at <= until).count();
        self.sites.iter().filter(|(site, _)| concerned(site)).map(|(_, a)| within(a) as u64).sum()
    }

    async fn all_served(&self, since: Instant) -> Option<Duration> {
        while since.elapsed() < RECOVERY_DEADLINE {
            if let Some(moments) = self.served_after(since, |_| true) {
                return moments.into_iter().max().map(|last| last - since);
            }
            sleep(PROBE_EVERY).await;
        }
        None
    }

    async fn finish(mut self) -> anyhow::Result<()> {
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(())
    }
}

async fn probe(
    client: Client,
    chain: Arc<Chain>,
    accepted: Accepted,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    for commit in &chain.commits {
        loop {
            let answer = tokio::select! {
                answer = client.commit(&chain.id, commit, PROBE_DEADLINE, PROBE_DEADLINE) => answer?,
                () = stop.cancelled() => return Ok(()),
            };
            match answer {
                Some(Answer::Accepted) => break accepted.lock().push(Instant::now()),
                Some(Answer::Superseded) => anyhow::bail!("a commit without a rival was superseded"),
                None => {}
            }
        }
        tokio::select! {
            () = sleep(PROBE_EVERY) => {}
            () = stop.cancelled() => return Ok(()),
        }
    }
    Ok(())
}

/// Kills the leader and starts it again; then cuts the home site off and heals the links.
async fn suffer_faults(world: &World, chains: &Chains<'_>, lasting: Duration) -> anyhow::Result<Faults> {
    // Both faults, recovery after each, and some service before.
    let probes = Probes::start(world, chains, lasting * 3 + PROBES_BESIDE).await?;
    let begun = Instant::now();
    anyhow::ensure!(probes.all_served(begun).await.is_some(), "some site is not served before any fault");
    let home = world.topology.home.clone();
    let mut faults = Faults { lasted_s: lasting.as_secs_f64(), ..Faults::default() };

    let leader = world.cluster.node(HOME_NODE);
    let killed = Instant::now();
    leader.service().kill().await?;
    sleep(lasting).await;
    let pause = probes.longest_pause(killed, Instant::now(), |_| true);
    faults.leader_death_ms = pause.map(millis);
    leader.service().start()?;
    leader.service().wait_ready().await?;
    let back = Instant::now();
    anyhow::ensure!(
        probes.all_served(back).await.is_some(),
        "some site is not served after the leader came back"
    );
    world.lead_from_home().await?;

    // Whoever leads from home is on the side that has no majority, unless it is the only voter.
    let cut = Instant::now();
    world.links.isolate(&home, Cut::Stall)?;
    sleep(lasting).await;
    let healed = Instant::now();
    faults.cut_others_ms = probes.longest_pause(cut, healed, |site| site != home).map(millis);
    faults.cut_home_commits = probes.count(cut, healed, |site| site == home);
    faults.cut_others_commits = probes.count(cut, healed, |site| site != home);
    world.links.heal_all();
    faults.healed_ms = probes.all_served(healed).await.map(millis);
    probes.finish().await?;
    Ok(faults)
}

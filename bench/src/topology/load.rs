//! The open loop: commits come at a stated rate, whatever becomes of those before.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt};
use hdrhistogram::Histogram;
use links::Cut;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use testbed::wait::until;
use tokio::{task::JoinSet, time::sleep_until};

use super::{
    limits::{ATTEMPT_DEADLINE, DELIVERY_DEADLINE, GROUPS_MAX, LATENCY_MAX, TIMER_RESOLUTION, WARM_UP_RATE},
    world::{World, floor_for},
};
use crate::{
    client::{Arrivals, Client},
    limits::SET_UP_AT_ONCE,
    mls::{Authors, Chain, Chains, Kind, Wanted},
    process::cpu_time,
    report::Spread,
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    /// Commits a second, of all groups and sites together.
    pub(crate) rate: f64,
    pub(crate) time: Duration,
    pub(crate) members: usize,
    /// The longest that a commit takes where nothing but the network does. So many groups are loaded that each has long been answered when its
    /// next commit is due.
    pub(crate) slowest: Duration,
    /// Median of a sync on the disk.
    pub(crate) sync: Duration,
    /// Members take turns of this length.
    pub(crate) turn: Option<Duration>,
    /// Draws the site of each commit, and who wants to commit where members take turns.
    pub(crate) seed: u64,
    /// The kind of the groups, unless they are `mls` groups that OpenMLS makes.
    pub(crate) filled: Option<Kind>,
}

impl Load {
    /// One commit of each site in each group, because a gateway's first one also fetches the group's public state.
    pub(super) fn warm_up(&self, sites: usize) -> Schedule {
        Schedule {
            groups: groups(self),
            rounds: 0..sites,
            rate: self.rate * WARM_UP_RATE,
            time: Duration::MAX,
        }
    }

    /// The measured commits, which follow the `first` ones of each group.
    pub(super) fn schedule(&self, first: usize) -> Schedule {
        let (groups, total) = (groups(self), (self.rate * self.time.as_secs_f64()).ceil() as usize);
        Schedule { groups, rounds: first..first + total.div_ceil(groups), rate: self.rate, time: self.time }
    }
}

/// What came out. Latencies in microseconds.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) commits: u64,
    pub(crate) elapsed: Duration,
    /// From the moment that a commit was due until its sender knew it was accepted.
    pub(crate) ordering: Histogram<u64>,
    /// From the same moment until the last site had it.
    pub(crate) delivery: Histogram<u64>,
    /// Each ordering latency by the floor of its site, in thousandths.
    pub(crate) to_floor: Histogram<u64>,
    /// The mean over the sites of their medians of `ordering` and of `delivery`, in milliseconds.
    pub(crate) ordering_mean_ms: Option<f64>,
    pub(crate) delivery_mean_ms: Option<f64>,
    /// Mean floor of the commits, in milliseconds.
    pub(crate) floor_ms: f64,
    /// Commits that some site did not have in time.
    pub(crate) undelivered: u64,
    pub(crate) site_bytes: u64,
    pub(crate) server_cpu: Duration,
    pub(crate) commit_bytes: usize,
}

/// An accepted commit.
pub(super) struct Done {
    pub(super) group: usize,
    /// The epoch that it ends, or its revision or sequence in another system.
    pub(super) position: u64,
    pub(super) due: Instant,
    pub(super) answered: Instant,
    pub(super) site: usize,
}

pub(super) fn groups(load: &Load) -> usize {
    let round = load.turn.unwrap_or_default() * load.members as u32;
    let wanted = load.rate * (load.slowest.as_secs_f64() * 4.0 + round.as_secs_f64() + 0.1);
    (wanted.ceil() as usize).clamp(1, GROUPS_MAX)
}

/// One of `sites` for a commit. It depends on nothing else, so all designs get the same load.
pub(super) fn draw(seed: u64, group: usize, nth: usize, sites: &[usize]) -> usize {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    rng.set_stream((group as u64) << 32 | nth as u64);
    sites[rng.random_range(0..sites.len())]
}

/// The mean over the sites of the median at each, in milliseconds.
pub(super) fn mean_over_sites(latencies: impl Iterator<Item = (usize, Duration)>) -> Option<f64> {
    let mut at_site = BTreeMap::<_, Vec<_>>::new();
    latencies.for_each(|(site, latency)| at_site.entry(site).or_default().push(latency.as_secs_f64() * 1e3));
    let medians = Vec::from_iter(at_site.into_values().filter_map(Spread::of).map(|spread| spread.median));
    (!medians.is_empty()).then(|| medians.iter().sum::<f64>() / medians.len() as f64)
}

/// Creates each group at the site that its number gives.
async fn create(world: &World, chains: &[Arc<Chain>], load: &Load) -> anyhow::Result<()> {
    let turns = world.topology.turns();
    let set_up = |(i, chain): (usize, Arc<Chain>)| {
        let client = world.clients[turns[i % turns.len()]].clone();
        async move {
            client.create(&chain).await?;
            if let Some(turn) = load.turn {
                client.take_turns(&chain, load.members, turn).await?;
            }
            anyhow::Ok(())
        }
    };
    let all = futures::stream::iter(chains.iter().cloned().enumerate()).map(set_up);
    all.buffer_unordered(SET_UP_AT_ONCE).try_collect().await
}

/// Every site follows every group.
pub(crate) async fn run(
    world: &World,
    chains: &Chains<'_>,
    load: Load,
    name: &str,
) -> anyhow::Result<Loaded> {
    let (sites, turns) = (world.clients.len(), world.topology.turns());
    // Where members take turns anybody may want to commit, whosever turn it is. That wait hides a gateway's first read.
    let (authors, first) =
        if load.turn.is_some() { (Authors::Drawn(load.seed), 0) } else { (Authors::Founder, sites) };
    let schedule = load.schedule(first);
    let wanted =
        Wanted { authors, filled: load.filled, ..Wanted::commits(load.members, schedule.rounds.end) };
    let chains = chains.get(name, schedule.groups, wanted).await?;
    let commit_bytes = chains.first().map_or(0, |chain| chain.commit_bytes());
    let arrivals = Arc::new(Arrivals::default());
    create(world, &chains, &load).await?;
    let follow_everywhere =
        |chain: &Arc<Chain>| world.clients.iter().map(|c| c.follow(chain, &arrivals)).collect::<Vec<_>>();
    let _followers: Vec<_> = chains.iter().flat_map(follow_everywhere).collect();
    load.warm_up(first).send(&world.clients, &chains, |_, site| site).await?;
    let has_all = |chain: &Arc<Chain>| arrivals.last(&chain.id, chain.epoch(first) - 1, sites).is_some();
    until("every site to follow every group", DELIVERY_DEADLINE, || chains.iter().all(has_all).then_some(()))
        .await?;

    let (bytes, cpu) = (world.links.all_bytes(), cpu_time(&world.processes()));
    let begun = Instant::now();
    let site_of = |group: usize, nth: usize| match load.turn {
        Some(_) => turns[chains[group].commits[nth].leaf % turns.len()],
        None => draw(load.seed, group, nth, &turns),
    };
    let done = schedule.send(&world.clients, &chains, site_of).await?;
    let elapsed = begun.elapsed();
    let arrival = |done: &Done| arrivals.last(&chains[done.group].id, done.position, sites);
    // What is missing is counted below.
    let _ = until("every site to have everything", DELIVERY_DEADLINE, || {
        done.iter().all(|of| arrival(of).is_some()).then_some(())
    })
    .await;
    let floor = |site: usize| {
        floor_for(&world.topology, &world.voters, &world.clients[site].site, commit_bytes) + load.sync
    };
    Ok(Loaded {
        site_bytes: world.links.all_bytes() - bytes,
        server_cpu: cpu_time(&world.processes()).saturating_sub(cpu),
        commit_bytes,
        ..Loaded::of(&done, elapsed, floor, Some(&arrival))?
    })
}

/// Cuts every site off, and leaves it so. Each `demls` group then commits on a branch at the site that has created it.
pub(super) async fn on_branches(world: &World, chains: &Chains<'_>, load: Load) -> anyhow::Result<Loaded> {
    let (schedule, turns) = (load.schedule(1), world.topology.turns());
    let wanted = Wanted { filled: Some(Kind::Demls), ..Wanted::commits(load.members, schedule.rounds.end) };
    let chains = chains.get("branch", schedule.groups, wanted).await?;
    create(world, &chains, &load).await?;
    world.links.split(&[], Cut::Stall)?;
    let site_of = |group: usize, _| turns[group % turns.len()];
    // These wait until the gateways have noticed.
    load.warm_up(1).send(&world.clients, &chains, site_of).await?;
    let (cpu, begun) = (cpu_time(&world.processes()), Instant::now());
    let done = schedule.send(&world.clients, &chains, site_of).await?;
    Ok(Loaded {
        server_cpu: cpu_time(&world.processes()).saturating_sub(cpu),
        commit_bytes: chains.first().map_or(0, |chain| chain.commit_bytes()),
        ..Loaded::of(&done, begun.elapsed(), |_| load.sync, None)?
    })
}

/// When the last site had a commit.
type Arrival<'a> = &'a dyn Fn(&Done) -> Option<Instant>;

impl Loaded {
    /// The latencies. Without `arrival`, deliveries are not measured.
    pub(super) fn of(
        done: &[Done],
        elapsed: Duration,
        floor_at: impl Fn(usize) -> Duration,
        arrival: Option<Arrival<'_>>,
    ) -> anyhow::Result<Self> {
        let delivery = |done: &Done| Some(arrival?(done)?.saturating_duration_since(done.due));
        let mut loaded = Loaded {
            commits: done.len() as u64,
            elapsed,
            ordering: histogram()?,
            delivery: histogram()?,
            to_floor: histogram()?,
            ordering_mean_ms: mean_over_sites(done.iter().map(|done| (done.site, done.answered - done.due))),
            delivery_mean_ms: mean_over_sites(
                done.iter().filter_map(|done| Some((done.site, delivery(done)?))),
            ),
            floor_ms: 0.0,
            undelivered: 0,
            site_bytes: 0,
            server_cpu: Duration::ZERO,
            commit_bytes: 0,
        };
        for one in done {
            let (latency, floor) = (one.answered - one.due, floor_at(one.site));
            loaded.ordering.saturating_record(micros(latency));
            loaded.to_floor.saturating_record((latency.div_duration_f64(floor) * 1e3) as u64);
            loaded.floor_ms += floor.as_secs_f64() * 1e3 / done.len() as f64;
            match delivery(one) {
                Some(latency) => loaded.delivery.saturating_record(micros(latency)),
                None => loaded.undelivered += u64::from(arrival.is_some()),
            }
        }
        Ok(loaded)
    }
}

/// When commits are due: those with the numbers `rounds` of each group, one group after another at `rate`, for at most `time`.
pub(super) struct Schedule {
    pub(super) groups: usize,
    pub(super) rounds: Range<usize>,
    pub(super) rate: f64,
    pub(super) time: Duration,
}

impl Schedule {
    /// Submits the commits of `chains`. `site_of` chooses the client by the number of the chain and that of the commit in it.
    pub(super) async fn send(
        &self,
        clients: &[Client],
        chains: &[Arc<Chain>],
        site_of: impl Fn(usize, usize) -> usize,
    ) -> anyhow::Result<Vec<Done>> {
        let (clients, chains) = (Arc::<[_]>::from(clients), Arc::<[_]>::from(chains));
        let submit = move |group: usize, nth: usize, site: usize| {
            let (client, chain) = (clients[site].clone(), Arc::clone(&chains[group]));
            async move {
                client.commit_alone(&chain.id, &chain.commits[nth], ATTEMPT_DEADLINE, LATENCY_MAX).await?;
                Ok(chain.epoch(nth))
            }
        };
        self.run(site_of, submit).await
    }

    /// `submit` gets the numbers of the group, of the commit and of the site, and returns the commit's position.
    pub(super) async fn run<F: Future<Output = anyhow::Result<u64>> + Send>(
        &self,
        site_of: impl Fn(usize, usize) -> usize,
        submit: impl Fn(usize, usize, usize) -> F + Clone + Send + 'static,
    ) -> anyhow::Result<Vec<Done>> {
        let Self { groups, rate, time, .. } = *self;
        let (begun, mut senders) = (Instant::now(), JoinSet::new());
        for group in 0..groups {
            let (commits, submit) =
                (Vec::from_iter(self.rounds.clone().map(|nth| (nth, site_of(group, nth)))), submit.clone());
            senders.spawn(async move {
                let mut done = Vec::new();
                for (round, (nth, site)) in commits.into_iter().enumerate() {
                    let after = Duration::from_secs_f64((round * groups + group) as f64 / rate);
                    if after >= time {
                        break;
                    }
                    let scheduled = begun + after;
                    sleep_until(scheduled.into()).await;
                    let now = Instant::now();
                    let due = if now - scheduled <= TIMER_RESOLUTION { now } else { scheduled };
                    let position = submit(group, nth, site).await?;
                    done.push(Done { group, position, due, answered: Instant::now(), site });
                }
                anyhow::Ok(done)
            });
        }
        let mut done = Vec::new();
        while let Some(sent) = senders.join_next().await {
            done.extend(sent??);
        }
        Ok(done)
    }
}

fn histogram() -> anyhow::Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, micros(LATENCY_MAX), 3)?)
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_commits_of_every_group_come_from_changing_sites() {
        for group in 0..60 {
            assert_eq!(BTreeSet::from_iter((0..40).map(|nth| draw(7, group, nth, &[0, 1, 2]))).len(), 3);
        }
    }

    #[test]
    fn every_site_weighs_the_same_in_the_mean() {
        let latencies =
            [(0, 10), (0, 10), (0, 900), (1, 30)].map(|(site, ms)| (site, Duration::from_millis(ms)));
        assert_eq!(mean_over_sites(latencies.into_iter()), Some(20.0));
    }
}

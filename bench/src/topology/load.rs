//! The open loop: commits come at a stated rate, whatever becomes of those before.

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt};
use hdrhistogram::Histogram;
use testbed::wait::until;
use tokio::{task::JoinSet, time::sleep_until};

use super::{
    limits::{ATTEMPT_DEADLINE, DELIVERY_DEADLINE, GROUPS_MAX, LATENCY_MAX, TIMER_RESOLUTION},
    world::World,
};
use crate::{
    client::{Arrivals, Client},
    limits::SET_UP_AT_ONCE,
    mls::{Authors, Chain, Chains, Wanted},
    process::cpu_time,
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
    /// Draws who wants to commit, where members take turns.
    pub(crate) seed: u64,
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
    pub(super) epoch: u64,
    pub(super) due: Instant,
    pub(super) answered: Instant,
    pub(super) site: usize,
}

pub(super) fn groups(load: &Load) -> usize {
    let round = load.turn.unwrap_or_default() * load.members as u32;
    let wanted = load.rate * (load.slowest.as_secs_f64() * 4.0 + round.as_secs_f64() + 0.1);
    (wanted.ceil() as usize).clamp(1, GROUPS_MAX)
}

pub(crate) async fn run(
    world: &World,
    chains: &Chains<'_>,
    load: Load,
    name: &str,
) -> anyhow::Result<Loaded> {
    let count = groups(&load);
    let total = (load.rate * load.time.as_secs_f64()).ceil() as usize;
    let each = total.div_ceil(count);
    // Where members take turns anybody may want to commit, whosever turn it is.
    let authors = if load.turn.is_some() { Authors::Drawn(load.seed) } else { Authors::Founder };
    let chains = chains.get(name, count, Wanted { authors, ..Wanted::commits(load.members, each) }).await?;
    let commit_bytes = chains.first().map_or(0, |chain| chain.commit_bytes());
    let turns = world.turns();
    let arrivals = Arc::new(Arrivals::default());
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
    all.buffer_unordered(SET_UP_AT_ONCE).try_collect::<()>().await?;
    let follow_everywhere =
        |chain: &Arc<Chain>| world.clients.iter().map(|c| c.follow(chain, &arrivals)).collect::<Vec<_>>();
    let _followers: Vec<_> = chains.iter().flat_map(follow_everywhere).collect();
    let sites = world.clients.len();
    let ready = || {
        chains.iter().all(|chain| arrivals.last(&chain.id, chain.epoch(0) - 1, sites).is_some()).then_some(())
    };
    until("every site to follow every group", DELIVERY_DEADLINE, ready).await?;

    let (bytes, cpu) = (world.links.all_bytes(), cpu_time(&world.processes()));
    let begun = Instant::now();
    let site_of = |group: usize, nth: usize| {
        let drawn = if load.turn.is_some() { chains[group].commits[nth].leaf } else { nth * count + group };
        turns[drawn % turns.len()]
    };
    let done = send(&world.clients, &chains, 0..each, load.rate, load.time, site_of).await?;
    let elapsed = begun.elapsed();
    let arrived = || {
        let all = done.iter().all(|d| arrivals.last(&chains[d.group].id, d.epoch, sites).is_some());
        all.then_some(())
    };
    // What is missing is counted below.
    let _ = until("every site to have everything", DELIVERY_DEADLINE, arrived).await;
    let site_bytes = world.links.all_bytes() - bytes;
    let server_cpu = cpu_time(&world.processes()).saturating_sub(cpu);
    let mut loaded = Loaded {
        commits: done.len() as u64,
        elapsed,
        ordering: histogram()?,
        delivery: histogram()?,
        to_floor: histogram()?,
        floor_ms: 0.0,
        undelivered: 0,
        site_bytes,
        server_cpu,
        commit_bytes,
    };
    for d in &done {
        let latency = d.answered - d.due;
        let floor = world.floor_for(&world.clients[d.site].site, load.sync, commit_bytes);
        loaded.ordering.saturating_record(micros(latency));
        loaded.to_floor.saturating_record((latency.as_secs_f64() / floor.as_secs_f64() * 1e3) as u64);
        loaded.floor_ms += floor.as_secs_f64() * 1e3 / done.len() as f64;
        match arrivals.last(&chains[d.group].id, d.epoch, sites) {
            Some(last) => loaded.delivery.saturating_record(micros(last.saturating_duration_since(d.due))),
            None => loaded.undelivered += 1,
        }
    }
    Ok(loaded)
}

/// Submits the commits `rounds` of each chain, one chain after another at `rate`, for at most `time`. `site_of` chooses the client by the
/// number of the chain and that of the commit in it.
pub(super) async fn send(
    clients: &[Client],
    chains: &[Arc<Chain>],
    rounds: Range<usize>,
    rate: f64,
    time: Duration,
    site_of: impl Fn(usize, usize) -> usize,
) -> anyhow::Result<Vec<Done>> {
    let (begun, count) = (Instant::now(), chains.len());
    let mut senders = JoinSet::new();
    for (group, chain) in chains.iter().enumerate() {
        let (chain, clients) = (Arc::clone(chain), clients.to_vec());
        let commits: Vec<_> = rounds.clone().map(|nth| (nth, site_of(group, nth))).collect();
        senders.spawn(async move {
            let mut done = Vec::new();
            for (round, (nth, site)) in commits.into_iter().enumerate() {
                let scheduled = begun + Duration::from_secs_f64((round * count + group) as f64 / rate);
                if scheduled >= begun + time {
                    break;
                }
                sleep_until(scheduled.into()).await;
                let now = Instant::now();
                let due = if now - scheduled <= TIMER_RESOLUTION { now } else { scheduled };
                let made = &chain.commits[nth];
                clients[site].commit_alone(&chain.id, made, ATTEMPT_DEADLINE, LATENCY_MAX).await?;
                done.push(Done { group, epoch: chain.epoch(nth), due, answered: Instant::now(), site });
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

fn histogram() -> anyhow::Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, micros(LATENCY_MAX), 3)?)
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

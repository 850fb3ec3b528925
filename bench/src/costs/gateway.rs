//! What a group costs a gateway: CPU time for a commit, the latency of loading the group, and memory.

use std::{ops::Range, time::Duration};

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use rand::{SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{Figure, Plan, Row, Subject, cluster, ratios};
use crate::{
    client::Client,
    devices::median_ms,
    limits::{MEMBERS, SET_UP_AT_ONCE, SETTLED_WITHIN, SETUP_TIMEOUT},
    machine::processors,
    mls::{Filled, Kind, Made},
    process::{cpu_time, memory},
    progress::Progress,
    systems::Concordat,
};

pub(super) const COMMIT_CPU: &str = "gateway CPU us per commit";

/// Members that commit in turn, spread over the tree. As many in every group, so that the gateway's token cache serves all sizes alike.
const AUTHORS: usize = MEMBERS - 1;

/// The longest distance from one checkpoint to the next, in commits. So many commits in a row pay their share of checkpoints.
const CHECKPOINT_CYCLE: usize = 129;

/// A group with a filled tree, and its commits.
struct Prepared {
    id: String,
    kind: Kind,
    group_info: Bytes,
    tree_bytes: usize,
    commits: Vec<Made>,
}

impl Prepared {
    /// One group for each of `lengths`, with so many commits.
    async fn all(
        Subject { kind, members, .. }: Subject,
        lengths: Vec<usize>,
        progress: &Progress,
    ) -> anyhow::Result<Vec<Self>> {
        let groups = lengths.len();
        let one = async |(number, commits): (usize, usize)| {
            progress
                .meanwhile(format!("{kind}, {members} members: preparing group {} of {groups}", number + 1));
            spawn_blocking(move || {
                let mut group = Filled::new(&format!("filled-{members}-{number}"), kind, members)?;
                let author = |nth: usize| 1 + nth % AUTHORS * (members - 1) / AUTHORS;
                let commits = (0..commits).map(|nth| group.update(author(nth))).collect::<Result<_, _>>()?;
                let Filled { id, group_info, tree_bytes, .. } = group;
                anyhow::Ok(Self { id, kind, group_info, tree_bytes, commits })
            })
            .await?
        };
        stream::iter(lengths.into_iter().enumerate()).map(one).buffered(processors()).try_collect().await
    }

    /// Creates the group, and submits its first `commits`.
    async fn create(&self, client: &Client, commits: usize) -> anyhow::Result<()> {
        client.create_as(&self.id, &self.group_info, self.kind.on_wire()).await?;
        self.submit(client, 0..commits).await.map(drop)
    }

    /// Submits these commits one after the other, and returns how long that took.
    async fn submit(&self, client: &Client, commits: Range<usize>) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        for made in &self.commits[commits] {
            client.commit_alone(&self.id, made, SETUP_TIMEOUT, SETUP_TIMEOUT).await?;
        }
        Ok(begun.elapsed())
    }
}

fn gateway_process(system: &Concordat) -> anyhow::Result<u32> {
    system.gateway()?.service().id().context("the gateway does not run")
}

/// Restarts the gateway, which empties its caches, and returns a new connection to it.
async fn restart_gateway(system: &Concordat) -> anyhow::Result<Client> {
    let gateway = system.gateway()?;
    gateway.service().kill().await?;
    gateway.service().start()?;
    gateway.service().wait_ready().await?;
    system.client()
}

/// How often each group commits in a round. CPU time is counted in ticks of 10 ms, so cheap commits need longer rounds.
fn commits_per_round(plan: &Plan, members: usize) -> usize {
    CHECKPOINT_CYCLE * if plan.quick || members > 2000 { 1 } else { 4 }
}

/// The gateway's CPU time for a lean commit. The sizes alternate, and ratios are taken within a round.
pub(super) async fn commit(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for kind in plan.kinds.iter().copied() {
        let dir = plan.scratch()?;
        let system = Concordat::start_as(cluster(&dir, kind)).await?;
        let (client, gateway) = (system.client()?, [gateway_process(&system)?]);
        progress.now(format!("{kind}: uploading KeyPackages"));
        client.introduce(plan.members.last().copied().unwrap_or_default()).await?;
        let mut sizes = Vec::new();
        for members in plan.sizes(kind) {
            let subject = Subject { row: Row::Commit, kind, members };
            let lengths = vec![AUTHORS + plan.rounds * commits_per_round(plan, members); plan.in_flight];
            let groups = Prepared::all(subject, lengths, progress).await?;
            for group in &groups {
                progress.meanwhile(format!("{kind}, {members} members: creating groups"));
                group.create(&client, AUTHORS).await?;
            }
            sizes.push((subject, groups, Vec::new()));
        }
        for round in 0..plan.rounds {
            for (Subject { members, .. }, groups, micros) in &mut sizes {
                let step = format!("round {}: {kind}, {members} members", round + 1);
                progress.now(step.clone());
                let (each, before) = (commits_per_round(plan, *members), cpu_time(&gateway));
                let first = AUTHORS + round * each;
                try_join_all(groups.iter().map(|group| group.submit(&client, first..first + each))).await?;
                let us = (cpu_time(&gateway) - before).as_secs_f64() * 1e6 / (each * groups.len()) as f64;
                progress.done(&format!("{step}: {us:.0} us of gateway CPU per commit"));
                micros.push(us);
            }
        }
        let (smallest, _, baseline) = &sizes[0];
        for (subject, groups, micros) in &sizes {
            let bytes = groups[0].commits[0].request.message.len();
            figures.push(subject.figure("commit bytes", [bytes as f64]));
            figures.push(subject.figure(COMMIT_CPU, micros.clone()));
            if subject.members != smallest.members {
                let measure = format!("gateway CPU relative to {} members", smallest.members);
                figures.push(subject.figure(&measure, ratios(micros, baseline)));
            }
        }
    }
    Ok(figures)
}

/// One commit alone in a group that the gateway has to load, and the next commit in the same group.
pub(super) async fn uncached(plan: &Plan, seed: u64, progress: &Progress) -> anyhow::Result<Vec<Figure>> {
    /// Groups whose uncached commits come before their cached ones. Work that a gateway does after it has responded then delays commits
    /// of the same sort, and both sorts still see the same load on the machine.
    const BATCH: usize = 16;
    let subject = Subject { row: Row::Uncached, kind: Kind::Mls, members: MEMBERS };
    let dir = plan.scratch()?;
    let system = Concordat::start_as(cluster(&dir, subject.kind)).await?;
    let client = system.client()?;
    client.introduce(MEMBERS).await?;
    // Histories of every length put the last checkpoint at every distance, whichever commits a gateway makes checkpoints.
    let mut histories: Vec<usize> = (0..if plan.quick { BATCH } else { CHECKPOINT_CYCLE }).collect();
    histories.shuffle(&mut ChaCha8Rng::seed_from_u64(seed));
    let lengths = histories.iter().map(|history| history + 2 * plan.rounds);
    let mut groups =
        Prepared::all(subject, lengths.chain([plan.rounds * AUTHORS]).collect(), progress).await?;
    let warm_up = groups.pop().context("no group was prepared")?;
    warm_up.create(&client, 0).await?;
    progress.now("uncached: creating groups");
    let groups: Vec<_> = groups.iter().zip(histories).collect();
    let created = stream::iter(&groups).map(|(group, history)| group.create(&client, *history));
    created.buffer_unordered(SET_UP_AT_ONCE).try_collect::<()>().await?;

    let mut medians = [Vec::new(), Vec::new()];
    for round in 0..plan.rounds {
        progress.now(format!("uncached: round {}", round + 1));
        let client = restart_gateway(&system).await?;
        // Opens the connections, and has the authors' tokens verified.
        warm_up.submit(&client, round * AUTHORS..(round + 1) * AUTHORS).await?;
        let mut times = [Vec::new(), Vec::new()];
        for batch in groups.chunks(BATCH) {
            for (pass, times) in times.iter_mut().enumerate() {
                for (group, history) in batch {
                    let nth = history + 2 * round + pass;
                    times.push(group.submit(&client, nth..nth + 1).await?);
                }
            }
        }
        medians.iter_mut().zip(&times).for_each(|(medians, times)| medians.push(median_ms(times)));
    }
    let [uncached, cached] = medians;
    let ratio = subject.figure("uncached relative to cached", ratios(&uncached, &cached));
    progress.done(&format!("an uncached commit takes {:.2} times as long as a cached one", ratio.value));
    Ok(vec![subject.figure("uncached p50 ms", uncached), subject.figure("cached p50 ms", cached), ratio])
}

/// How much a gateway's anonymous memory grows for each large group that it loads.
pub(super) async fn memory_per_group(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Figure>> {
    /// Groups that are loaded before the first reading, so that buffers and threads do not count.
    const WARM_UP: usize = 8;
    let (members, measured) = if plan.quick { (250, 16) } else { (1000, 40) };
    let subject = Subject { row: Row::Memory, kind: Kind::Mls, members };
    let dir = plan.scratch()?;
    let system = Concordat::start_as(cluster(&dir, subject.kind)).await?;
    let client = system.client()?;
    client.introduce(members).await?;
    let groups = Prepared::all(subject, vec![AUTHORS + 1; WARM_UP + measured], progress).await?;
    progress.now("memory: creating groups");
    let created = stream::iter(&groups).map(|group| group.create(&client, AUTHORS));
    created.buffer_unordered(processors()).try_collect::<()>().await?;

    let client = restart_gateway(&system).await?;
    let load = async |groups: &[Prepared]| {
        for group in groups {
            progress.meanwhile(format!("memory: loading {}", group.id));
            group.submit(&client, AUTHORS..AUTHORS + 1).await?;
        }
        sleep(SETTLED_WITHIN).await;
        anyhow::Ok(memory(gateway_process(&system)?)?.anonymous as f64)
    };
    let (before, after) = (load(&groups[..WARM_UP]).await?, load(&groups[WARM_UP..]).await?);
    let cached = system.gateway()?.service().metrics().await?.sum("concordat_gateway_public_states");
    let cached = cached.context("the gateway does not report how many groups it has cached")?;
    ensure!(cached >= groups.len() as f64, "the gateway kept only {cached} of {} groups", groups.len());

    let (each, tree) = ((after - before) / measured as f64, groups[0].tree_bytes as f64);
    progress.done(&format!("a cached group of {members} takes {:.0} kB", each / 1e3));
    Ok(vec![
        subject.figure("gateway memory kB per cached group", [each / 1e3]),
        subject.figure("serialized tree kB", [tree / 1e3]),
        subject.figure("memory relative to the tree", [each / tree]),
    ])
}

//! The curves over members, shards and subscribers, and the bare ones over groups and the length of a log.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{SubscribeRequest, gateway_client::GatewayClient, subscribe_response::Event},
    ordering::v1::{AssignGroup, Command, command::Command as Wrapped, outcome::Outcome},
};
use futures::{
    Stream as Entries, StreamExt, TryStreamExt,
    future::{ready, try_join_all},
    stream,
};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use testbed::{Cluster, ClusterOptions};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{Plan, Point};
use crate::{
    client::Client,
    limits::{
        ANSWER_DEADLINE, APPEND_DEADLINE, COMMITS_PREPARED, CREATED_AT_ONCE, GROWN_AT_ONCE, LEADER_DEADLINE,
        MEMBERS, MEMBERS_COMMITS, PUBLISHED_AHEAD, SETTLED_WITHIN, SUBSCRIBERS_PER_CONNECTION,
    },
    measure::{Window, append, closed_loop, histogram},
    mls::{self, Chains, Group, Made, Path, Wanted},
    process::{Memory, cpu_time, disk_usage, memory},
    progress::Progress,
    systems::{Append, Concordat, OrderingSlot, Slot, Speaker, Stream, Work, listen},
};

const DATA_SHARDS: u32 = 2;
pub(super) const PAYLOAD: &[u8] = &[7; 1024];

/// Groups of one node: what an idle group costs in memory and on disk, how long a restart takes, and whether a commit
/// to any of them gets slower.
pub(super) async fn groups(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Point>> {
    let dir = plan.scratch()?;
    let options = ClusterOptions {
        nodes: 1,
        data_shards: DATA_SHARDS,
        dir: Some(dir.path().to_owned()),
        ..ClusterOptions::insecure()
    };
    let node = Alone(Concordat::start_as(options).await?);
    let mut rng = ChaCha8Rng::seed_from_u64(plan.seed);
    let (mut points, mut created, mut committed) = (Vec::new(), 0, HashSet::new());
    node.restart().await?;
    let empty = node.memory()?;
    for size in &plan.groups {
        progress.now(format!("creating groups up to {size}"));
        let begun = Instant::now();
        node.create(created..*size).await?;
        let per_second = (*size - created) as f64 / begun.elapsed().as_secs_f64();
        created = *size;
        progress.now(format!("{size} groups: commits to any of them"));
        let any = std::iter::repeat_with(|| rng.random_range(0..created));
        let unused: Vec<u64> = any.filter(|number| committed.insert(*number)).take(SAMPLES).collect();
        let latencies = node.commit_to(&unused).await?;
        let running = node.memory()?;
        progress.now(format!("{size} groups: restarting"));
        let restart = node.restart().await?;
        let after = node.memory()?;
        let each = |now: u64, before: u64| (now as f64 - before as f64) / created as f64;
        let mut point = |measure, value, expected| {
            points.push(Point { of: "groups", size: created, measure, value, expected });
        };
        point("groups created a second", per_second, "constant");
        point("commit p50 ms, one in flight", latencies.value_at_quantile(0.5) as f64 / 1e6, "constant");
        point("commit p99 ms, one in flight", latencies.value_at_quantile(0.99) as f64 / 1e6, "constant");
        point("seconds from start to ready", restart.as_secs_f64(), "constant");
        point("memory MiB, running", running.resident as f64 / MIB, "constant (bounded caches)");
        point("memory MiB, after a restart", after.resident as f64 / MIB, "constant (bounded caches)");
        point(
            "bytes of memory a group, after a restart",
            each(after.resident, empty.resident),
            "to 0; at most 200 at a million",
        );
        point(
            "bytes of memory a group, running",
            each(running.resident, empty.resident),
            "to 0; at most 200 at a million",
        );
        point("bytes of disk a group", disk_usage(dir.path()) as f64 / created as f64, "constant");
        progress.done(&format!("{size} groups: ready {:.2} s after a restart", restart.as_secs_f64()));
    }
    Ok(points)
}

pub(super) const MIB: f64 = 1024.0 * 1024.0;

/// Commits at each size.
pub(super) const SAMPLES: usize = 500;

/// A cluster of one.
struct Alone(Concordat);

impl Alone {
    fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    fn memory(&self) -> anyhow::Result<Memory> {
        memory(self.cluster().node(1).service().id().context("the node does not run")?)
    }

    /// Creates the groups with these numbers: a place in the directory and a log in a data shard each.
    async fn create(&self, numbers: std::ops::Range<u64>) -> anyhow::Result<()> {
        let stream = Stream::open(self.cluster().node(1).address()).await?;
        let one = |number: u64| {
            let stream = stream.clone();
            async move {
                assign(&stream, number).await?;
                OrderingSlot::create(stream, shard_of(number), name(number)).await?;
                anyhow::Ok(())
            }
        };
        stream::iter(numbers).map(one).buffer_unordered(CREATED_AT_ONCE).try_collect().await
    }

    /// One commit to each of these groups, one after the other.
    async fn commit_to(&self, numbers: &[u64]) -> anyhow::Result<Histogram<u64>> {
        let stream = Stream::open(self.cluster().node(1).address()).await?;
        let mut latencies = histogram()?;
        for number in numbers {
            let slot = OrderingSlot::existing(stream.clone(), shard_of(*number), name(*number));
            let begun = Instant::now();
            append(&mut Slot::Ordering(slot), &Bytes::from_static(PAYLOAD)).await?;
            latencies.saturating_record(u64::try_from(begun.elapsed().as_nanos())?);
        }
        Ok(latencies)
    }

    /// Ends the process with SIGKILL, and returns how long the next one took from its start until it was ready.
    async fn restart(&self) -> anyhow::Result<Duration> {
        let node = self.cluster().node(1);
        node.service().kill().await?;
        let begun = Instant::now();
        node.service().start()?;
        node.service().wait_ready().await?;
        let took = begun.elapsed();
        tokio::time::timeout(LEADER_DEADLINE, self.cluster().leader(DATA_SHARDS)).await??;
        tokio::time::sleep(SETTLED_WITHIN).await;
        Ok(took)
    }
}

fn name(number: u64) -> String {
    format!("bench-scale-{number:012}")
}

fn shard_of(number: u64) -> u32 {
    1 + (number % u64::from(DATA_SHARDS)) as u32
}

async fn assign(stream: &Stream, number: u64) -> anyhow::Result<()> {
    let command =
        AssignGroup { group_id: name(number).into(), shard: shard_of(number), ..Default::default() };
    let command = Command { command: Some(Wrapped::AssignGroup(command)) }.encode_to_vec();
    match stream.submit(0, command.into()).await? {
        Outcome::GroupAssigned(_) => Ok(()),
        other => anyhow::bail!("the directory answered with {other:?}"),
    }
}

/// Entries of one group: whether a commit to a long log costs more than one to a short log.
pub(super) async fn log_length(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Point>> {
    let dir = plan.scratch()?;
    let options = ClusterOptions { dir: Some(dir.path().to_owned()), ..ClusterOptions::insecure() };
    let system = Concordat::start_as(options).await?;
    let payload = Bytes::from(vec![7; 1024]);
    let mut points = Vec::new();
    for length in &plan.log_lengths {
        progress.now(format!("a log of {length} entries"));
        let slot = system.ordering_slots(1).await?.pop().context("no slot")?;
        // The log grows by application messages, which need not wait for one another.
        let senders = (0..GROWN_AT_ONCE as u64).map(|sender| {
            let (mut slot, message) = (slot.again(), payload.clone());
            async move {
                // The create is the first entry.
                for number in (1 + sender..*length).step_by(GROWN_AT_ONCE) {
                    let mut unique = message.to_vec();
                    unique[..8].copy_from_slice(&number.to_be_bytes());
                    while slot.send(unique.clone().into()).await? == Append::Refused {
                        tokio::time::sleep(crate::limits::RETRY_PAUSE).await;
                    }
                }
                anyhow::Ok(())
            }
        });
        try_join_all(senders).await?;
        let slots = vec![Slot::Ordering(slot.again())];
        let measured = closed_loop(slots, &payload, plan.window, &system.processes()).await?;
        let cpu = measured.each_us(measured.server_cpu);
        for (measure, value) in [
            ("commit p50 ms, one in flight", measured.quantile_ms(0.5)),
            ("commit p99 ms, one in flight", measured.quantile_ms(0.99)),
            ("server CPU us a commit", cpu),
        ] {
            points.push(Point {
                of: "entries of a log",
                size: *length,
                measure,
                value,
                expected: "constant",
            });
        }
        progress.done(&format!("a log of {length} entries: p50 {:.2} ms", measured.quantile_ms(0.5)));
    }
    Ok(points)
}

/// Submits commits to their groups, one after the other. Latencies in nanoseconds.
pub(super) async fn commit_each(
    client: &Client,
    commits: impl Iterator<Item = (&str, &Made)>,
) -> anyhow::Result<Histogram<u64>> {
    let mut latencies = histogram()?;
    for (group, made) in commits {
        let begun = Instant::now();
        client.commit_alone(group, made, ANSWER_DEADLINE, ANSWER_DEADLINE).await?;
        latencies.saturating_record(u64::try_from(begun.elapsed().as_nanos())?);
    }
    Ok(latencies)
}

/// Members of one group: how long a commit is, and how long it takes through a gateway.
pub(super) async fn members(
    plan: &Plan,
    chains: &Chains<'_>,
    progress: &Progress,
) -> anyhow::Result<Vec<Point>> {
    let dir = plan.scratch()?;
    let system = Concordat::start_as(plan.cluster(&dir)).await?;
    let (client, mut points) = (system.client()?, Vec::new());
    client.introduce(usize::try_from(plan.members.iter().copied().max().unwrap_or_default())?).await?;
    let growth = match plan.path {
        Path::Real => "logarithmic from 32 members on",
        Path::Bare => "linear: only one member ever commits",
    };
    for size in &plan.members {
        let chain = chains
            .get("members", 1, Wanted::commits(usize::try_from(*size)?, MEMBERS_COMMITS))
            .await?
            .remove(0);
        progress.now(format!("a group of {size} members"));
        client.create(&chain).await?;
        let latencies =
            commit_each(&client, chain.commits.iter().map(|made| (chain.id.as_str(), made))).await?;
        let got = client
            .download(chain.id.as_bytes(), mls::name(&chain.id, 0).as_bytes(), 1 + chain.epoch(0))
            .await?;
        let mut point = |measure, value, expected| {
            points.push(Point { of: "members of a group", size: *size, measure, value, expected });
        };
        point("bytes of a commit", chain.commit_bytes() as f64, growth);
        let upload = chain.commits.iter().map(|made| made.request.encoded_len()).sum::<usize>();
        point("bytes that its author uploads", (upload / MEMBERS_COMMITS) as f64, "as the commit");
        point("bytes that a reader downloads", (got.bytes / MEMBERS_COMMITS) as f64, "as the commit");
        let ms = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e6;
        point("commit p50 ms through a gateway", ms(0.5), "constant, then linear in what is signed");
        point("commit p99 ms through a gateway", ms(0.99), "constant, then linear in what is signed");
        progress.done(&format!(
            "a group of {size} members: {} bytes, p50 {:.2} ms",
            chain.commit_bytes(),
            ms(0.5)
        ));
    }
    Ok(points)
}

const IN_FLIGHT: usize = 256;

/// Data shards of a cluster on this machine: more shards mean smaller batches for each sync.
pub(super) async fn shards(
    plan: &Plan,
    chains: &Chains<'_>,
    progress: &Progress,
) -> anyhow::Result<Vec<Point>> {
    let payload = Bytes::from(vec![7; 1024]);
    let mut points = Vec::new();
    for data_shards in &plan.shards {
        progress.now(format!("{data_shards} data shards"));
        let dir = plan.scratch()?;
        let gateways = u64::from(plan.path == Path::Real);
        let options = ClusterOptions { gateways, data_shards: *data_shards, ..plan.cluster(&dir) };
        let system = Concordat::start_as(options).await?;
        let slots = if plan.path == Path::Real {
            let commits = COMMITS_PREPARED.1 * plan.window.measured.as_secs_f64();
            let chains = chains
                .get("shards", IN_FLIGHT, Wanted::commits(MEMBERS, commits as usize / IN_FLIGHT))
                .await?;
            system.client()?.introduce(MEMBERS).await?;
            system.prepared_slots(&chains, Work::Commits, false).await?
        } else {
            system.ordering_slots(IN_FLIGHT).await?.into_iter().map(Slot::Ordering).collect()
        };
        let disk = || disk_usage(system.cluster.node(1).data_dir());
        let before = disk();
        let measured = closed_loop(slots, &payload, plan.window, &system.processes()).await?;
        let cpu = measured.each_us(measured.server_cpu);
        for (measure, value, expected) in [
            ("commits/s with 256 in flight", measured.per_second(), "falls slowly: smaller batches"),
            ("commit p50 ms with 256 in flight", measured.quantile_ms(0.5), "grows slowly"),
            ("server CPU us a commit", cpu, "grows slowly"),
            (
                "bytes of a node's disk a commit",
                disk().saturating_sub(before) as f64 / measured.made as f64,
                "constant",
            ),
        ] {
            points.push(Point { of: "data shards", size: u64::from(*data_shards), measure, value, expected });
        }
        progress.done(&format!("{data_shards} data shards: {:.0}/s", measured.per_second()));
    }
    Ok(points)
}

/// Commits at each size.
const DELIVERIES: u64 = 100;

/// Subscribers of one group at one gateway: what a commit costs, and how long until the last of them has it.
pub(super) async fn subscribers(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Point>> {
    let dir = plan.scratch()?;
    let system = Concordat::start_as(plan.cluster(&dir)).await?;
    let process = system.gateway()?.service().id().context("the gateway does not run")?;
    let client = system.client()?;
    client.introduce(MEMBERS).await?;
    let mut points = Vec::new();
    for size in &plan.subscribers {
        progress.now(format!("{size} subscribers"));
        let id = system.group_id();
        let mut group = Group::found(&id, MEMBERS, plan.path)?;
        client.create_from(&id, &group.group_info, &group.commits).await?;
        let before = memory(process)?;
        let audience = Audience::gather(&system, &id, *size).await?;
        let with = memory(process)?;
        let (mut accepted, mut delivered) = (histogram()?, histogram()?);
        for commit in 1..=DELIVERIES {
            let made = group.update(0)?;
            group.accept(made.clone())?;
            let begun = Instant::now();
            client.commit_alone(&id, &made, ANSWER_DEADLINE, ANSWER_DEADLINE).await?;
            accepted.saturating_record(u64::try_from(begun.elapsed().as_nanos())?);
            audience.received(commit * size).await?;
            delivered.saturating_record(u64::try_from(begun.elapsed().as_nanos())?);
        }
        let p50 = |latencies: &Histogram<u64>| latencies.value_at_quantile(0.5) as f64 / 1e6;
        let each = (with.resident as f64 - before.resident as f64) / *size as f64 / 1024.0;
        progress.now(format!("{size} subscribers: as many entries as they take"));
        // Made as they are needed: beside more than a few subscribers that costs next to nothing.
        let group = Mutex::new(group);
        let publish = async |_| {
            let message = group.lock().message(PAYLOAD)?;
            client.send(&id, message).await
        };
        let published = audience.flow(plan.window, process, DELIVERIES, publish).await?;
        drop(audience);
        let floor = floor_of_delivery(plan, *size).await?;
        for (measure, value, expected) in [
            ("commit p50 ms, one in flight", p50(&accepted), "constant"),
            ("p50 ms until the last subscriber has it", p50(&delivered), "linear"),
            ("gateway memory KiB a subscriber", each, "constant"),
            ("entries delivered a second", published.per_second, "constant"),
            ("gateway CPU us an entry delivered", published.cpu_us, "falls to a constant"),
            ("floor: entries delivered a second", floor.per_second, "constant"),
            ("floor: CPU us an entry delivered", floor.cpu_us, "falls to a constant"),
        ] {
            points.push(Point { of: "subscribers", size: *size, measure, value, expected });
        }
        progress.done(&format!("{size} subscribers: the last one has it after {:.2} ms", p50(&delivered)));
    }
    Ok(points)
}

/// An entry like no other.
fn unique(number: u64) -> Vec<u8> {
    let mut payload = PAYLOAD.to_vec();
    payload[..8].copy_from_slice(&number.to_be_bytes());
    payload
}

/// A subscription's bytes, read, framed and written over HTTP/2 without TLS by a process that does nothing else.
async fn floor_of_delivery(plan: &Plan, size: u64) -> anyhow::Result<Flow> {
    let dir = plan.scratch()?;
    let speaker = Speaker::start(dir.path()).await?;
    let mut audience = Audience::new(size);
    let mut channel = None;
    for number in 0..size {
        if number % SUBSCRIBERS_PER_CONNECTION == 0 {
            channel = Some(speaker.connect().await?);
        }
        audience.add(listen(channel.as_ref().context("not connected")?).await?);
    }
    let publisher = speaker.publisher().await?;
    let publish = async |number| publisher.append(&unique(number).into()).await.map(drop);
    audience.flow(plan.window, speaker.process(), 0, publish).await
}

/// What subscribers get if as much is published as they take.
struct Flow {
    /// Of all subscribers together.
    per_second: f64,
    /// Processor time of the process that delivers.
    cpu_us: f64,
}

/// Subscribers that count what they receive.
struct Audience {
    size: u64,
    received: Arc<AtomicU64>,
    more: Arc<Notify>,
    /// They end with this.
    readers: JoinSet<()>,
}

impl Audience {
    /// Subscribes so many times, and returns when each is live.
    async fn gather(system: &Concordat, group: &str, size: u64) -> anyhow::Result<Self> {
        let mut audience = Self::new(size);
        let (gateway, dialer, mut client) = (system.gateway()?, system.cluster.client_dialer()?, None);
        for number in 0..size {
            if number % SUBSCRIBERS_PER_CONNECTION == 0 {
                client = Some(GatewayClient::new(dialer.channel(gateway.address())));
            }
            let client = client.as_mut().context("not connected")?;
            let request =
                SubscribeRequest { group_id: group.to_owned().into(), ..SubscribeRequest::default() };
            let request = dialer.request(mls::name(group, 0).as_bytes(), request);
            let mut events = client.subscribe(request).await?.into_inner();
            while !matches!(
                events.message().await?.context("a subscription ended")?.event,
                Some(Event::CaughtUp(_))
            ) {}
            // An error shows as a deadline that passes.
            let events = events.take_while(|event| ready(event.is_ok()));
            let entries = events.filter(|event| {
                ready(matches!(event, Ok(told) if matches!(told.event, Some(Event::Entry(_)))))
            });
            audience.add(entries.map(drop));
        }
        Ok(audience)
    }

    fn new(size: u64) -> Self {
        Self { size, received: Arc::default(), more: Arc::default(), readers: JoinSet::new() }
    }

    /// One more subscriber, who gets an item for each entry.
    fn add(&mut self, mut entries: impl Entries<Item = ()> + Unpin + Send + 'static) {
        let (received, more, size) = (self.received.clone(), self.more.clone(), self.size);
        self.readers.spawn(async move {
            while entries.next().await.is_some() {
                let count = received.fetch_add(1, Ordering::AcqRel) + 1;
                if count.is_multiple_of(size) {
                    more.notify_waiters();
                }
            }
        });
    }

    /// Publishes as much as the subscribers take, after the `before` entries that they have, and measures what the process `server` delivers.
    async fn flow(
        &self,
        window: Window,
        server: u32,
        before: u64,
        publish: impl AsyncFn(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<Flow> {
        let published = AtomicU64::new(before);
        let one = || async {
            loop {
                let number = published.fetch_add(1, Ordering::Relaxed);
                publish(number).await?;
                self.received((number + 1).saturating_sub(PUBLISHED_AHEAD).max(before) * self.size).await?;
            }
        };
        let now = || (self.received.load(Ordering::Acquire), cpu_time(&[server]));
        let measured = async {
            sleep(window.warm_up).await;
            let (first, begun) = (now(), Instant::now());
            sleep(window.measured).await;
            let (last, took) = (now(), begun.elapsed());
            let entries = (last.0 - first.0) as f64;
            let cpu_us = (last.1 - first.1).as_secs_f64() * 1e6 / entries;
            Flow { per_second: entries / took.as_secs_f64(), cpu_us }
        };
        tokio::select! {
            flow = measured => Ok(flow),
            failed = try_join_all((0..PUBLISHED_AHEAD).map(|_| one())) => {
                failed.map(|_: Vec<std::convert::Infallible>| unreachable!("publishers go on"))
            }
        }
    }

    /// Waits until all of them together have received this many entries.
    async fn received(&self, count: u64) -> anyhow::Result<()> {
        let all = async {
            loop {
                let more = self.more.notified();
                if self.received.load(Ordering::Acquire) >= count {
                    return;
                }
                more.await;
            }
        };
        timeout(APPEND_DEADLINE, all).await.context("a subscriber did not receive a commit")
    }
}

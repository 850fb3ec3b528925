//! The curves over groups and over the length of a log on the real path. Their bare forms go to the nodes directly, and reach a million.

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use testbed::ClusterOptions;
use tokio::time::{Instant, sleep};

use super::{
    Plan, Point,
    curves::{MIB, PAYLOAD, SAMPLES, commit_each},
};
use crate::{
    limits::{GROWN_AT_ONCE, MEMBERS, PREPARED_GROUPS, SET_UP_AT_ONCE, SETTLED_WITHIN},
    mls::{Chains, Wanted},
    process::{cpu_time, disk_usage, memory},
    progress::Progress,
    systems::Concordat,
};

/// Groups of one node and one gateway: what an idle group costs, and a commit to one, also at a gateway that does not remember the group.
pub(super) async fn groups(
    plan: &Plan,
    chains: &Chains<'_>,
    progress: &Progress,
) -> anyhow::Result<Vec<Point>> {
    let dir = plan.scratch()?;
    let system = Concordat::start_as(ClusterOptions { nodes: 1, ..plan.cluster(&dir) }).await?;
    let (client, node, gateway) = (system.client()?, system.cluster.node(1), system.gateway()?);
    client.introduce(MEMBERS).await?;
    let empty = disk_usage(node.data_dir());
    let (mut points, mut created) = (Vec::new(), 0);
    for size in plan.groups.iter().copied() {
        let mut sampled = Vec::new();
        while created < usize::try_from(size)? {
            let end = usize::try_from(size)?.min(created + PREPARED_GROUPS);
            // The newest groups, which the gateway still remembers.
            let commits = if end as u64 == size { 2 } else { 0 };
            sampled = chains.build("scale", created..end, Wanted::commits(MEMBERS, commits)).await?;
            let creates = stream::iter(&sampled).map(|chain| client.create(chain));
            creates.buffer_unordered(SET_UP_AT_ONCE).try_collect::<()>().await?;
            created = end;
        }
        sampled.truncate(SAMPLES);
        let mut point =
            |measure, value, expected| points.push(Point { of: "groups", size, measure, value, expected });
        point(
            "bytes of disk a group",
            disk_usage(node.data_dir()).saturating_sub(empty) as f64 / size as f64,
            "constant",
        );
        for (service, measure) in
            [(node.service(), "node memory MiB"), (gateway.service(), "gateway memory MiB")]
        {
            let resident = memory(service.id().context("a process does not run")?)?.resident;
            point(measure, resident as f64 / MIB, "to a constant (bounded caches)");
        }
        let mut commit = async |nth: usize, [p50, cpu]: [&'static str; 2]| {
            let process = [gateway.service().id().context("the gateway does not run")?];
            let before = cpu_time(&process);
            let commits = sampled.iter().map(|chain| (chain.id.as_str(), &chain.commits[nth]));
            let latencies = commit_each(&system.client()?, commits).await?;
            point(p50, latencies.value_at_quantile(0.5) as f64 / 1e6, "constant");
            point(cpu, (cpu_time(&process) - before).as_secs_f64() * 1e6 / sampled.len() as f64, "constant");
            anyhow::Ok(())
        };
        progress.now(format!("{size} groups: commits, and restarts"));
        commit(0, ["commit p50 ms, one in flight", "gateway CPU us a commit"]).await?;
        gateway.service().kill().await?;
        node.service().kill().await?;
        let begun = Instant::now();
        node.service().start()?;
        node.service().wait_ready().await?;
        let restart = begun.elapsed().as_secs_f64();
        gateway.service().start()?;
        gateway.service().wait_ready().await?;
        sleep(SETTLED_WITHIN).await;
        commit(1, ["commit p50 ms, after a restart of both", "gateway CPU us a commit, after a restart"])
            .await?;
        point("seconds from a node's start to ready", restart, "constant");
        progress.done(&format!("{size} groups: ready {restart:.2} s after a restart"));
    }
    Ok(points)
}

/// Entries of one group: whether a commit to a long log costs more than one to a short log, and what a message takes on each node's disk.
pub(super) async fn log_length(
    plan: &Plan,
    chains: &Chains<'_>,
    progress: &Progress,
) -> anyhow::Result<Vec<Point>> {
    let dir = plan.scratch()?;
    let system = Concordat::start_as(plan.cluster(&dir)).await?;
    let (client, node) = (system.client()?, system.cluster.node(1));
    client.introduce(MEMBERS).await?;
    let mut points = Vec::new();
    for size in plan.log_lengths.iter().copied() {
        let messages = usize::try_from(size - 1)?;
        let wanted = Wanted { messages, message_bytes: PAYLOAD.len(), ..Wanted::commits(MEMBERS, SAMPLES) };
        let chain = chains.build(&format!("log-of-{size}"), 0..1, wanted).await?.remove(0);
        client.create(&chain).await?;
        let disk = disk_usage(node.data_dir());
        let sends = stream::iter(chain.messages.iter().enumerate()).map(|(nth, message)| {
            progress.meanwhile(format!("a log of {size} entries: {nth} are there"));
            client.send(&chain.id, message.clone())
        });
        sends.buffer_unordered(GROWN_AT_ONCE).try_collect::<()>().await?;
        let grown = disk_usage(node.data_dir()).saturating_sub(disk);
        let before = cpu_time(&system.processes());
        let latencies =
            commit_each(&client, chain.commits.iter().map(|made| (chain.id.as_str(), made))).await?;
        let cpu = (cpu_time(&system.processes()) - before).as_secs_f64() * 1e6 / SAMPLES as f64;
        let ms = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e6;
        let mut point = |measure, value| {
            points.push(Point { of: "entries of a log", size, measure, value, expected: "constant" });
        };
        point("commit p50 ms, one in flight", ms(0.5));
        point("commit p99 ms, one in flight", ms(0.99));
        point("server CPU us a commit", cpu);
        if let Some(last) = chain.messages.last() {
            point("bytes of a message", last.message.len() as f64);
            point("bytes of a node's disk a message", grown as f64 / messages as f64);
        }
        progress.done(&format!("a log of {size} entries: p50 {:.2} ms", ms(0.5)));
    }
    Ok(points)
}

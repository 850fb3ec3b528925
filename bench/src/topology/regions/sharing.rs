//! What each node stores and computes for one load, when one cell takes all of it and when all cells share it.

use futures::{StreamExt, TryStreamExt, stream};

use super::{
    groups::{Groups, Members, Stage},
    usage::Usage,
};
use crate::{
    limits::SET_UP_AT_ONCE,
    mls::Wanted,
    process::disk_usage,
    topology::limits::{DISK_GROUPS, DISK_MESSAGE_BYTES, DISK_MESSAGES, SHARING_RATE, SHARING_ROUNDS},
};

/// A cost of each node, in the order of their ids.
#[derive(Debug, Clone, Default)]
pub(super) struct Shared {
    /// With all groups in the first region.
    pub(super) one: Vec<f64>,
    /// With as many of them in each region.
    pub(super) all: Vec<f64>,
}

/// Processor time above idle, in microseconds per commit of the whole load.
pub(super) async fn cpu(stage: &Stage<'_>) -> anyhow::Result<Shared> {
    stage.progress.now("regions: the same commits on one cell and on all");
    let (world, rate, time) = (stage.world, stage.plan.rate * SHARING_RATE, stage.plan.time);
    let everywhere: Vec<Members> = (0..world.clients.len()).map(Members::at).collect();
    let mut loads = Vec::new();
    for (name, kinds) in [("one-cell", &everywhere[..1]), ("all-cells", &everywhere)] {
        let groups = Groups::prepare(stage, name, kinds, rate, time, SHARING_ROUNDS).await?;
        loads.push((groups, Usage::default(), 0));
    }
    let mut idle = Usage::default();
    for _ in 0..SHARING_ROUNDS {
        for (groups, usage, commits) in &mut loads {
            idle = idle.and(&Usage::idle(world, time / 2).await?);
            let sent = groups.load().await?;
            *usage = usage.and(&sent.usage);
            *commits += sent.done.len();
        }
    }
    let [one, all] = [0, 1].map(|load: usize| {
        let (_, usage, commits) = &loads[load];
        usage.above(&idle).cpu_ms.iter().map(|ms| ms * 1e3 / *commits as f64).collect()
    });
    stage.progress.done("regions: processor time of one cell and of all");
    Ok(Shared { one, all })
}

/// Bytes by which each data directory grows for new groups and their messages.
pub(super) async fn disk(stage: &Stage<'_>) -> anyhow::Result<Shared> {
    stage.progress.now("regions: the same messages on one cell and on all");
    let shared = Shared { one: fill(stage, 1).await?, all: fill(stage, stage.world.clients.len()).await? };
    stage.progress.done("regions: disks of one cell and of all");
    Ok(shared)
}

async fn fill(stage: &Stage<'_>, cells: usize) -> anyhow::Result<Vec<f64>> {
    let world = stage.world;
    let stored = async || {
        world.cluster.wait_caught_up().await?;
        let nodes = world.cluster.nodes();
        anyhow::Ok(nodes.iter().map(|node| disk_usage(node.data_dir()) as f64).collect::<Vec<_>>())
    };
    let before = stored().await?;
    let messages = (DISK_MESSAGES * stage.plan.time.as_secs_f64()) as usize;
    let wanted =
        Wanted { messages, message_bytes: DISK_MESSAGE_BYTES, ..Wanted::commits(stage.plan.largest(), 0) };
    let chains = stage.create(&format!("disk-{cells}"), DISK_GROUPS, |group| group % cells, wanted).await?;
    let all = (0..messages).flat_map(|nth| (0..chains.len()).map(move |group| (group, nth)));
    let sends = stream::iter(all).map(|(group, nth)| {
        world.clients[group % cells].send(&chains[group].id, chains[group].messages[nth].clone())
    });
    sends.buffer_unordered(SET_UP_AT_ONCE).try_collect::<()>().await?;
    Ok(stored().await?.iter().zip(before).map(|(after, before)| after - before).collect())
}

//! The groups of `eu` move to `main` while their members go on, and the region is retired.

use std::time::{Duration, Instant};

use anyhow::Context;
use concordat_proto::catalogue::MAIN_CELL;
use futures::try_join;
use mls_client::Client;
use testbed::{Cluster, check::check_residency};
use tokio_util::sync::CancellationToken;

use super::{
    Notes,
    world::{EU_CELL, Group, People, World},
};
use crate::progress::Progress;

pub(super) async fn retire_eu(
    World { cluster, eu, .. }: &World,
    People { ann, cid, .. }: &People,
    groups: &mut [Group],
    notes: &mut Notes,
    progress: &Progress,
) -> anyhow::Result<()> {
    note_residency(cluster, groups, notes).await?;
    let main = cluster.node(1);
    let catalogue = main.admin().status().await?.catalogue.context("the cluster has no catalogue")?;
    let retries = || ann.counters().calls_retried + cid.counters().calls_retried;
    let (before, begun, moved) = (retries(), Instant::now(), CancellationToken::new());
    let moving = async {
        for shard in catalogue.shards_of(EU_CELL) {
            progress.now(format!("moving shard {shard} to {MAIN_CELL}"));
            cluster.operate(&main, &["move-shard", &shard.to_string(), "--to", MAIN_CELL, "--yes"]).await?;
        }
        moved.cancel();
        Ok(())
    };
    let ((), (commits, slowest)) = try_join!(moving, commit(groups, [ann, cid], &moved))?;
    if retries() != before {
        notes
            .findings
            .push(format!("while the shards moved, {} calls had to be retried", retries() - before));
    }
    progress.done(&format!("the shards of eu have moved to main with `admin move-shard`, during {commits} commits in their groups"));
    notes.time("moving the shards of eu", begun.elapsed());
    notes.time("the slowest commit meanwhile", slowest);
    groups.iter_mut().for_each(|group| group.cell = MAIN_CELL);
    note_residency(cluster, groups, notes).await?;

    cluster.operate(&main, &["retire-cell", EU_CELL, "--yes"]).await?;
    for node in &eu.nodes {
        node.service().kill().await?;
    }
    cluster.operate(&main, &["health"]).await.context("after the retirement")?;
    progress.done("eu is retired with `admin retire-cell`, its nodes are stopped, and `admin health` passes");
    Ok(())
}

/// Members in both regions take turns to commit and talk in the groups of `eu`. Returns the number of commits, and the slowest.
async fn commit(
    groups: &[Group],
    members: [&Client; 2],
    end: &CancellationToken,
) -> anyhow::Result<(usize, Duration)> {
    let (mut commits, mut slowest) = (0, Duration::ZERO);
    for member in members.into_iter().cycle().take_while(|_| !end.is_cancelled()) {
        for Group { name, room, .. } in groups.iter().filter(|group| group.cell == EU_CELL) {
            if !room.members().iter().any(|of| of.id() == member.id()) {
                continue;
            }
            let begun = Instant::now();
            member
                .update(&room.id)
                .await
                .with_context(|| format!("a commit in the group {name} during the move"))?;
            (commits, slowest) = (commits + 1, slowest.max(begun.elapsed()));
            room.say(member).await?;
        }
    }
    Ok((commits, slowest))
}

/// Each group's log must be on the disks of its cell, and on no other.
async fn note_residency(cluster: &Cluster, groups: &[Group], notes: &mut Notes) -> anyhow::Result<()> {
    for Group { name, cell, room, .. } in groups {
        room.settle().await;
        let wrong = check_residency(cluster, &room.id, cell).await?;
        notes.findings.extend(wrong.iter().map(|what| format!("the group {name}: {what}")));
    }
    Ok(())
}

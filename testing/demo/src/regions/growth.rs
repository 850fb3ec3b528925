//! A region joins the running cluster, and people in both regions share groups.

use std::time::{Duration, Instant};

use anyhow::Context;
use concordat_proto::catalogue::MAIN_CELL;
use futures::try_join;
use mls_client::{Client, GroupKind, GroupSetup, NewGroup};
use testbed::{Cluster, room::Room};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    Notes,
    world::{EU, EU_CELL, Group, People, ROUND_TRIP, World},
};
use crate::progress::Progress;

/// Between two messages of the conversation that goes on while the region joins.
const CHAT_PAUSE: Duration = Duration::from_millis(50);

/// A message of that conversation that takes longer has seen a pause. It is less than an election takes with these timings.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// Key updates of which the median is shown.
const UPDATES: usize = 9;

/// Starts `main`, and adds `eu` while Ann and Bob talk.
pub(super) async fn add_region(
    world: &mut World,
    notes: &mut Notes,
    progress: &Progress,
) -> anyhow::Result<(People, Vec<Group>)> {
    world.cluster.launch().await.context("starting the cluster")?;
    let (ann, bob) = (world.sign_in("ann", 0).await?, world.sign_in("bob", 0).await?);
    let room = Room::found(GroupKind::Mls, &ann, &[&bob]).await?;
    progress.done("three nodes and a gateway run without regions, with TLS and tokens; ann and bob talk");

    let retries = || ann.counters().calls_retried + bob.counters().calls_retried;
    let (before, begun) = ((terms(&world.cluster).await?, retries()), Instant::now());
    let added = CancellationToken::new();
    let adding = async {
        world.cluster.add_cell(&world.eu).await.context("adding the region")?;
        added.cancel();
        Ok(())
    };
    let ((), longest) = try_join!(adding, chat(&room, [&ann, &bob], &added))?;
    let took = begun.elapsed();
    let after = (terms(&world.cluster).await?, retries());
    if after != before || longest >= LONGEST_WAIT {
        notes.findings.push(format!(
            "too slow: while the region joined, a message took {longest:?}; terms and retries went from {before:?} to {after:?}"
        ));
    }
    progress.done(&format!(
        "eu has joined, {ROUND_TRIP:?} away: three nodes with --region eu --join, `admin add-shards`, a gateway with --region eu"
    ));
    progress.done(&format!("meanwhile ann and bob have sent {} messages", room.said()));
    notes.time("adding the region", took);
    notes.time("the slowest message meanwhile", longest);

    let (cid, dee) = (world.sign_in("cid", 1).await?, world.sign_in("dee", 1).await?);
    room.invite(&ann, &[&cid, &dee]).await?;
    room.wait_joined(&[&cid, &dee]).await?;
    let group = Group { name: "from before regions", kind: GroupKind::Mls, cell: MAIN_CELL, room };
    Ok((People { ann, bob, cid, dee }, vec![group]))
}

/// Returns how long the slowest message took.
async fn chat(room: &Room, speakers: [&Client; 2], end: &CancellationToken) -> anyhow::Result<Duration> {
    let mut longest = Duration::ZERO;
    for speaker in speakers.into_iter().cycle().take_while(|_| !end.is_cancelled()) {
        let begun = Instant::now();
        room.say(speaker).await.context("talking while the region joins")?;
        longest = longest.max(begun.elapsed());
        sleep(CHAT_PAUSE).await;
    }
    Ok(longest)
}

/// The Raft term of each shard of `main`.
async fn terms(cluster: &Cluster) -> anyhow::Result<Vec<u64>> {
    Ok(cluster.node(1).admin().status().await?.shards.iter().map(|shard| shard.term).collect())
}

/// Makes groups of both kinds in both regions, with all four as members.
pub(super) async fn use_both_regions(
    People { ann, bob, cid, dee }: &People,
    groups: &mut Vec<Group>,
    rounds: usize,
    notes: &mut Notes,
    progress: &Progress,
) -> anyhow::Result<()> {
    for (name, kind, cell, founder, others) in [
        ("made by bob", GroupKind::Demls, MAIN_CELL, bob, [ann, cid, dee]),
        ("made by dee", GroupKind::Demls, EU_CELL, dee, [ann, bob, cid]),
    ] {
        let room = Room::found(kind, founder, &others).await.with_context(|| format!("the group {name}"))?;
        groups.push(Group { name, kind, cell, room });
    }
    let id = ann.create_group_with(NewGroup::default(), GroupSetup::new().region(EU)).await;
    let room = Room::of(ann, id.context("creating a group in a named region")?);
    room.invite(ann, &[bob, cid, dee]).await?;
    room.wait_joined(&[bob, cid, dee]).await?;
    groups.push(Group { name: "made by ann for eu", kind: GroupKind::Mls, cell: EU_CELL, room });
    progress.done("each region has an mls and a demls group of ann and bob in main, and cid and dee in eu");
    for group in groups.iter() {
        progress.now(format!("everybody talks in the group {}", group.name));
        group.talk(rounds).await?;
    }
    for group in groups.iter().filter(|group| group.kind == GroupKind::Mls) {
        for (member, region) in [(ann, "main"), (cid, "eu")] {
            let what = format!("key update from {region} in a group of {}, p50", group.cell);
            notes.time(&what, median_update(&group.room, member).await?);
        }
    }
    progress.done("everybody has talked and committed in the groups of both regions");
    Ok(())
}

async fn median_update(room: &Room, by: &Client) -> anyhow::Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..UPDATES {
        let begun = Instant::now();
        by.update(&room.id).await.context("updating keys")?;
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    Ok(times[UPDATES / 2])
}

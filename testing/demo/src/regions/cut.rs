//! The region `eu` is cut off and restarted. Each region goes on with its own groups.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use concordat_proto::catalogue::MAIN_CELL;
use futures::try_join;
use links::Cut;
use mls_client::{Client, Committed, GroupKind, NewGroup};
use testbed::{cluster::Cell, room::Room, wait::until};
use tokio::time::timeout;

use super::{
    Notes, proof,
    world::{EU, EU_CELL, Group, People, World},
};
use crate::{limits::SETTLE_DEADLINE, progress::Progress};

/// A message without an answer for so long is taken to wait. The proof shows that it is sent after the heal.
const WAITS: Duration = Duration::from_secs(3);

pub(super) async fn cut_off(
    world: &World,
    People { ann, bob, cid, dee }: &People,
    groups: &mut Vec<Group>,
    rounds: usize,
    notes: &mut Notes,
    progress: &Progress,
) -> anyhow::Result<()> {
    // A member that is behind in a far group could not catch up during the cut.
    proof::settle(groups, progress).await?;
    world.cluster.cut_off(EU, Cut::Stall)?;
    progress.done("the link between the regions goes silent; the directory's quorum is in main");
    let restarted = restart(&world.eu).await.context("restarting eu")?;
    let own = groups.iter().find(|group| group.cell == EU_CELL).context("eu has no group")?;
    commit_finally(own, cid).await?;
    notes.time("restart of eu, until its first commit", restarted.elapsed());
    progress.done("all nodes and the gateway of eu were killed with SIGKILL, and are ready again");

    // The far groups come first, so that what waits there is shown to delay nothing else.
    try_join!(far_groups(groups, MAIN_CELL, ann), far_groups(groups, EU_CELL, cid))?;
    progress.done("in each region, the other's mls group waits, and its demls group goes on with a branch");
    try_join!(
        own_groups(groups, MAIN_CELL, [ann, bob], rounds),
        own_groups(groups, EU_CELL, [cid, dee], rounds)
    )?;
    progress.done("each region gives final answers for its own groups of both kinds");

    let begun = Instant::now();
    let id = cid.create_group(NewGroup::default()).await.context("creating a group in the cut")?;
    let room = Room::of(cid, id);
    room.invite(cid, &[dee, ann]).await?;
    room.wait_joined(&[dee]).await?;
    notes.time("in the cut: create, invite, join", begun.elapsed());
    let group = Group { name: "made in the cut", kind: GroupKind::Mls, cell: EU_CELL, room };
    own_groups(std::slice::from_ref(&group), EU_CELL, [cid, dee], rounds).await?;
    groups.push(group);
    progress.done("cid creates a group, and invites dee, who joins at once, and ann, whose Welcome waits");
    Ok(())
}

/// Returns when the processes were started.
async fn restart(cell: &Cell) -> anyhow::Result<Instant> {
    let nodes = cell.nodes.iter().map(|node| node.service());
    let services: Vec<_> = nodes.chain(cell.gateways.iter().map(|gateway| gateway.service())).collect();
    for service in &services {
        service.kill().await?;
    }
    let started = Instant::now();
    for service in &services {
        service.start()?;
    }
    for service in &services {
        service.wait_ready().await?;
    }
    Ok(started)
}

/// `member` of the cell `home` uses the groups of the other cell.
async fn far_groups(groups: &[Group], home: &str, member: &Client) -> anyhow::Result<()> {
    for Group { name, kind, room, .. } in groups.iter().filter(|group| group.cell != home) {
        if *kind == GroupKind::Mls {
            let answer = timeout(WAITS, room.say(member)).await;
            ensure!(answer.is_err(), "the group {name} did not wait, as seen from {home}: {answer:?}");
            continue;
        }
        let answer = member.update(&room.id).await.with_context(|| format!("branching the group {name}"))?;
        ensure!(matches!(answer, Committed::Provisional { .. }), "the group {name} answered {answer:?}");
        room.say(member).await.with_context(|| format!("sending on a branch of the group {name}"))?;
    }
    Ok(())
}

/// Two members of the cell `home` commit and talk in its groups, and read each other.
async fn own_groups(
    groups: &[Group],
    home: &str,
    [writer, reader]: [&Client; 2],
    rounds: usize,
) -> anyhow::Result<()> {
    for group in groups.iter().filter(|group| group.cell == home) {
        let Group { name, room, .. } = group;
        for member in [reader, writer].into_iter().cycle().take(2 * rounds) {
            room.say(member).await.with_context(|| format!("sending to the group {name}"))?;
        }
        let seq = commit_finally(group, reader).await?;
        // The writer's stream also carries the far groups that wait.
        let has_read = || writer.group(&room.id).ok().filter(|view| view.seq >= seq);
        until(format!("a commit of the group {name} to be read"), SETTLE_DEADLINE, has_read).await?;
    }
    Ok(())
}

/// Returns the commit's place in the log.
async fn commit_finally(Group { name, room, .. }: &Group, by: &Client) -> anyhow::Result<u64> {
    match by.update(&room.id).await.with_context(|| format!("committing in the group {name}"))? {
        Committed::Accepted { seq, .. } => Ok(seq),
        other => anyhow::bail!("the group {name} answered {other:?} in its own region"),
    }
}

//! A shard with many groups moves from the first region to the second, while some of its groups commit.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use concordat_proto::{
    log::v1::GroupKind,
    ordering::v1::{MoveShardRequest, admin_client::AdminClient},
};
use futures::{StreamExt, TryStreamExt, stream};
use service_kit::tls::Role;
use testbed::wait::eventually;
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    groups::{Groups, Members, Stage},
    map::Map,
};
use crate::{
    limits::SET_UP_AT_ONCE,
    mls::Group,
    topology::limits::{MOVE_LOAD, MOVED_GROUPS, RECOVERY_DEADLINE},
};

/// One move, and the commits of the whole load around it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Moved {
    pub(super) seconds: f64,
    pub(super) commits: usize,
    /// Attempts that got an error or no answer, even if the next attempt succeeded.
    pub(super) failed: u64,
    pub(super) slowest_ms: f64,
}

pub(super) async fn run(stage: &Stage<'_>, map: &Map<'_>) -> anyhow::Result<Moved> {
    let (world, client) = (stage.world, &stage.world.clients[0]);
    let sample = client.new_group_id().await?;
    let stage = &Stage { beside: Some(sample.clone()), ..*stage };
    fill(stage).await?;
    let node = world.cluster.node(1);
    let catalogue = async || node.admin().status().await.ok()?.catalogue;
    let shard = catalogue().await.and_then(|all| all.shard_by_tag(&sample)).context("an id without a tag")?;
    let mut groups = Groups::prepare(stage, "move", &[Members::at(0)], stage.plan.rate, MOVE_LOAD, 1).await?;

    stage.progress.now(format!("regions: moving shard {shard} to {}", map.region(1)));
    let (failed, cell) = (client.failures(), format!("{}/1", map.region(1)));
    let mut admin =
        AdminClient::new(world.cluster.dialer(&Role::Operator("bench".into()))?.channel(node.address()));
    let moving = async {
        sleep(MOVE_LOAD / 10).await;
        let begun = Instant::now();
        admin
            .move_shard(MoveShardRequest {
                shard,
                cell: cell.clone(),
                may_leave_region: true,
                ..Default::default()
            })
            .await?;
        let has_ended = async || {
            let all = catalogue().await?;
            all.shard(shard).is_some_and(|of| of.cell == cell && of.transfer.is_none()).then_some(())
        };
        eventually("the move to end", RECOVERY_DEADLINE, has_ended).await?;
        anyhow::Ok(begun.elapsed())
    };
    let (sent, took) = tokio::try_join!(groups.load(), moving)?;
    ensure!(MOVE_LOAD / 10 + took < MOVE_LOAD, "the move took {took:?}, and outlasted its load");
    let latencies = sent.latencies(0);
    let moved = Moved {
        seconds: took.as_secs_f64(),
        commits: latencies.len(),
        failed: client.failures() - failed,
        slowest_ms: latencies.iter().max().map_or(0.0, Duration::as_secs_f64) * 1e3,
    };
    stage.progress.done(&format!(
        "regions: a move in {:.1} s, {} failed attempts, the slowest commit in {:.0} ms",
        moved.seconds, moved.failed, moved.slowest_ms
    ));
    Ok(moved)
}

/// Creates the groups that do not commit. Each has only its founder.
async fn fill(stage: &Stage<'_>) -> anyhow::Result<()> {
    let create = async |number: usize| {
        stage.progress.meanwhile(format!("regions: creating group {} of {MOVED_GROUPS}", number + 1));
        let (name, id, path) = (format!("moved-{number}"), stage.new_id(0).await?, stage.plan.path);
        let founder = name.clone();
        let group = spawn_blocking(move || Group::found_as(&founder, &id, 1, path, false)).await??;
        stage.world.clients[0].create_as(&name, &group.group_info, GroupKind::Mls).await
    };
    stream::iter(0..MOVED_GROUPS).map(create).buffer_unordered(SET_UP_AT_ONCE).try_collect().await
}

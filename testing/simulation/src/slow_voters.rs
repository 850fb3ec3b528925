//! A slow link whose queue has no bound divides the voters, and each shard gets a large message at the same moment.
//!
//! Invariant: each message gets its outcome in about the time that its copies need, and costs no shard its leader. However often it is
//! submitted, it enters the log once, or not at all if commits have overtaken it, and no copy crosses the link twice. The seed draws the
//! timing, the voters, their sides, and the node that passes each message on to its leader.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use bytes::Bytes;
use concordat_proto::{
    log::v1::{Application, Commit, Content, Create, GroupKind, Reason, content::Content as Kind},
    ordering::v1::{Command, GroupSubmission, Submission, SubmitRequest, command, outcome::Outcome},
};
use futures::{StreamExt, future::try_join_all, stream};
use group_log::GroupId;
use ordering_service::config::Profile;
use prost::Message;
use rand::RngExt;
use testbed::{ordering, seed};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    machine::{self, Syncs},
    rules::Rules,
    wire::{LOCAL, Party, Quality, Wire},
    world::{Common, Sites, World},
};

const SHARDS: [u32; 4] = [1, 2, 3, 4];
/// In this shard the message is for an epoch that is too old.
const OVERTAKEN: u32 = 4;
const OVERTAKEN_BY: u64 = 10;
/// At 1 Mbit/s, one copy takes longer than a node waits for an outcome.
const LARGE_BYTES: usize = 500_000;
/// For what does not depend on the link's rate.
const SOON: Duration = Duration::from_secs(15);

/// Tells the story of a seed. The simulation has begun.
pub async fn run(seed: u64) -> anyhow::Result<String> {
    let mut rng = seed::rng(seed, 1);
    // Six seeds in a row have every timing with three and with five voters.
    let (timing, longest_ms) =
        [(Profile::Wan, 200), (Profile::Lan, 2), (Profile::Region, 30)][seed as usize % 3];
    let voters = if seed.is_multiple_of(2) { 3 } else { 5 };
    let quality =
        Quality { round_trip: Duration::from_millis(rng.random_range(1..=longest_ms)), kbits: 1_000 };
    let site = BTreeSet::from_iter((1..=rng.random_range(1..voters)).map(|id| id as Party));
    println!("  {timing}, {site:?} of {voters} voters, {quality:?}");
    let common = Common {
        seed,
        timing,
        data_shards: SHARDS.len() as u32,
        gateways: 0,
        sync_takes: Duration::from_micros(rng.random_range(50..2_000)),
        syncs: Syncs::Sound,
        shortens_logs: false,
        has_older_nodes: false,
        sites: Sites::default(),
    };
    let (wire, rules) = (Wire::begin(seed::rng(seed, 2), LOCAL)?, Rules::default());
    let world = World::new(wire, PathBuf::new(), common, Arc::new(move |node| rules.after_step(node)));
    (1..=voters).try_for_each(|id| world.start_node(id))?;
    world.bootstrap().await?;
    let client = world.ground().client;
    for shard in SHARDS {
        client.assign(&GroupId::new(group(shard))?, shard, SOON).await?;
        let create = Create { kind: GroupKind::Mls.into(), policy: None, group_info: "group info".into() };
        client.submit(shard, &submission(shard, 0, Kind::Create(create)), SOON).await?;
    }
    for epoch in 0..OVERTAKEN_BY {
        let commit = Kind::Commit(Commit { message: epoch.to_string().into(), ..Commit::default() });
        client.submit(OVERTAKEN, &submission(OVERTAKEN, epoch, commit), SOON).await?;
    }
    let line = world.wire().add_line_with_one_queue(site.clone(), quality);
    let carried = || {
        let traffic = world.wire().traffic(line);
        traffic.inbound + traffic.outbound
    };
    // The leaders settle.
    sleep(SOON).await;
    let (before, idle, begun) = (ends(&world)?, carried(), Instant::now());

    let (mut copies, mut submits) = (0, Vec::new());
    for shard in SHARDS {
        let leader = world.leader(shard).context("no leader")?;
        // A follower whose own copy is still under way passes a message on again if nobody has waited for the outcome.
        let (node, pause) = match shard {
            OVERTAKEN => (rng.random_range(1..=voters), Some(SOON / 4)),
            1 => (leader, Some(Duration::from_millis(rng.random_range(100..8_000)))),
            _ => (rng.random_range(1..=voters), None),
        };
        let is_across = |id: &u64| site.contains(&(*id as Party)) != site.contains(&(leader as Party));
        copies += if shard == OVERTAKEN { 0 } else { (1..=voters).chain([node]).filter(is_across).count() };
        submits.push(submit_until_answered(&world, node, shard, pause));
    }
    let submitted = timeout(quality.takes(copies * LARGE_BYTES) * 3 + 2 * SOON, try_join_all(submits)).await;
    let (after, took) = (ends(&world)?, begun.elapsed());
    let grown = |(shard, (term, last)): (u32, &(u64, u64))| (*term, last + u64::from(shard != OVERTAKEN));
    let expected = Vec::from_iter(SHARDS.into_iter().zip(&before).map(grown));
    ensure!(after == expected, "the terms and last indexes went from {before:?} to {after:?} in {took:.1?}");
    submitted.with_context(|| format!("not all messages are answered after {took:.1?}"))??;
    let bulk = carried() as f64 - idle as f64 * (1.0 + took.div_duration_f64(SOON));
    ensure!(bulk < (copies * LARGE_BYTES) as f64 * 1.15, "{bulk:.0} bytes for {copies} copies");
    Ok(format!("{timing}, {voters} voters, {took:.1?}, trace {:016x}", machine::seen()))
}

/// The term and the last index of each shard's leader.
fn ends(world: &World) -> anyhow::Result<Vec<(u64, u64)>> {
    let end = |shard| {
        let progress = world.node(world.leader(shard)?)?.shards.get()?.get(shard)?.progress();
        progress.leads_in.zip(progress.last)
    };
    SHARDS
        .into_iter()
        .map(|shard| end(shard).with_context(|| format!("shard {shard} has no leader")))
        .collect()
}

/// Does what a gateway does that reaches only `node`. With a `pause` between attempts, it also submits once more after the outcome, as if
/// that answer had been lost.
async fn submit_until_answered(
    world: &World,
    node: u64,
    shard: u32,
    pause: Option<Duration>,
) -> anyhow::Result<()> {
    let message = Kind::Application(Application { message: vec![7; LARGE_BYTES].into() });
    let command = Bytes::from(submission(shard, 0, message).encode_to_vec());
    let mut wire = world.ground().client.wire(&world.node_address(node));
    let is_expected = |outcome: &Outcome| match outcome {
        Outcome::Refused(refused) => shard == OVERTAKEN && refused.reason() == Reason::EpochTooOld,
        other => shard != OVERTAKEN && matches!(other, Outcome::Accepted(_)),
    };
    let mut answered = 0;
    while answered < 1 + usize::from(pause.is_some()) {
        let submissions = vec![Submission { shard, command: command.clone(), ..Submission::default() }];
        let mut request =
            ordering::request(stream::iter([SubmitRequest { submissions, ..SubmitRequest::default() }]));
        request.metadata_mut().insert("concordat-pass-on", "1".parse()?);
        let mut answers = wire.submit(request).await?.into_inner();
        while let Some(answer) = answers.next().await {
            let outcomes = answer?.outcomes.into_iter().filter_map(|of| of.outcome?.outcome);
            answered += outcomes.filter(is_expected).count();
        }
        sleep(pause.unwrap_or_default()).await;
    }
    Ok(())
}

fn group(shard: u32) -> Bytes {
    format!("group {shard}").into()
}

fn submission(shard: u32, epoch: u64, content: Kind) -> Command {
    let (group_id, author, content) = (group(shard), "ann".into(), Some(Content { content: Some(content) }));
    let submission = GroupSubmission { group_id, author, epoch, content, ..GroupSubmission::default() };
    Command { command: Some(command::Command::Group(submission)) }
}

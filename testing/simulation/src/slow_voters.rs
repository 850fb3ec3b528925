//! A slow link whose queue has no bound divides the voters, and each shard gets a large message at the same moment.
//!
//! Invariant: each message is accepted in about the time that its copies need, enters the log once however often it is submitted, and costs no
//! shard its leader. The seed draws the timing, the voters, their sides, and the node that passes each message on to its leader.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use bytes::Bytes;
use concordat_proto::{
    log::v1::{Application, Content, Create, GroupKind, content::Content as Kind},
    ordering::v1::{Command, GroupSubmission, Submission, SubmitRequest, command, outcome::Outcome},
};
use futures::{StreamExt, future::try_join_all, stream};
use group_log::GroupId;
use ordering_service::config::Profile;
use prost::Message;
use rand::Rng;
use testbed::{ordering, seed};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    machine::{self, Syncs},
    rules::Rules,
    wire::{LOCAL, Party, Quality, Wire},
    world::{Common, Sites, World},
};

const SHARDS: [u32; 3] = [1, 2, 3];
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
        client.submit(shard, &submission(shard, Kind::Create(create)), SOON).await?;
    }
    world.wire().add_line_with_one_queue(site, quality);
    // The leaders settle.
    sleep(SOON).await;

    let (before, begun) = (ends(&world)?, Instant::now());
    let submits = SHARDS.map(|shard| {
        let pause = Duration::from_millis(rng.random_range(100..8_000));
        submit_until_accepted(&world, rng.random_range(1..=voters), shard, pause)
    });
    let limit = quality.takes(SHARDS.len() * voters as usize * LARGE_BYTES) * 2 + SOON;
    let submitted = timeout(limit, try_join_all(submits)).await;
    let (after, took) = (ends(&world)?, begun.elapsed());
    let expected = Vec::from_iter(before.iter().map(|(term, last)| (*term, last + 1)));
    ensure!(after == expected, "the terms and last indexes went from {before:?} to {after:?} in {took:.1?}");
    submitted.with_context(|| format!("not all messages are accepted after {took:.1?}"))??;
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

/// Does what a gateway does that reaches only `node`, and submits once more after the acceptance, as if that answer had been lost.
async fn submit_until_accepted(world: &World, node: u64, shard: u32, pause: Duration) -> anyhow::Result<()> {
    let message = Kind::Application(Application { message: vec![7; LARGE_BYTES].into() });
    let command = Bytes::from(submission(shard, message).encode_to_vec());
    let mut wire = world.ground().client.wire(&world.node_address(node));
    let mut accepted = 0;
    while accepted < 2 {
        let submissions = vec![Submission { shard, command: command.clone(), ..Submission::default() }];
        let mut request =
            ordering::request(stream::iter([SubmitRequest { submissions, ..SubmitRequest::default() }]));
        request.metadata_mut().insert("concordat-pass-on", "1".parse()?);
        let mut answers = wire.submit(request).await?.into_inner();
        while let Some(answer) = answers.next().await {
            let outcomes = answer?.outcomes.into_iter().filter_map(|of| of.outcome?.outcome);
            accepted += outcomes.filter(|outcome| matches!(outcome, Outcome::Accepted(_))).count();
        }
        sleep(pause).await;
    }
    Ok(())
}

fn group(shard: u32) -> Bytes {
    format!("group {shard}").into()
}

fn submission(shard: u32, content: Kind) -> Command {
    let (group_id, author, content) = (group(shard), "ann".into(), Some(Content { content: Some(content) }));
    let submission = GroupSubmission { group_id, author, content, ..GroupSubmission::default() };
    Command { command: Some(command::Command::Group(submission)) }
}

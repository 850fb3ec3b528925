//! A large backlog against a tenth of it, on a fast link: does the work grow linearly, and the gateway's memory at all?

use std::time::Instant;

use anyhow::Context;
use links::{Cut, Quality};
use testbed::ship::ShipOptions;

use super::{
    Measured, Plan,
    backlog::{MESSAGE_BYTES, arrive},
    crew::Crew,
};
use crate::{
    process::{cpu_time, memory},
    progress::Progress,
};

/// Times that the gateway's memory is read while the backlog grows.
const SAMPLES: u64 = 20;

const COSTS: [&str; 6] = [
    "gateway aboard, processor seconds",
    "gateway ashore and node, processor seconds",
    "clients, processor seconds",
    "seconds to accept",
    "seconds until all is read ashore",
    "gateway aboard, most memory in MB",
];

pub(super) async fn growth(plan: &Plan, progress: &Progress) -> anyhow::Result<Measured> {
    let (few, many, mut measured) = (plan.volume / 10, plan.volume, Measured::default());
    let (small, _) = voyage(plan, few, progress).await?;
    let (large, memory) = voyage(plan, many, progress).await?;
    for ((what, small), large) in COSTS.into_iter().zip(small).zip(large) {
        measured.add(format!("{what}: {few} messages"), small);
        measured.add(format!("{what}: {many} messages"), large);
        measured.add(format!("{what}: ratio"), large / small);
    }
    measured.curves.push(("memory".into(), memory));
    Ok(measured)
}

/// The [`COSTS`] of one backlog, and the gateway's memory by the messages accepted.
async fn voyage(
    plan: &Plan,
    messages: u64,
    progress: &Progress,
) -> anyhow::Result<([f64; 6], Vec<(f64, f64)>)> {
    let mut crew = Crew::start(plan, ShipOptions { is_narrow: false, ..ShipOptions::default() }).await?;
    let ship = &crew.ship;
    let ids =
        [ship.aboard(0).service().id(), ship.ashore().service().id(), ship.cluster.node(1).service().id()];
    let ids: Vec<u32> = ids.into_iter().collect::<Option<_>>().context("a process has ended")?;
    let cpu = || [&ids[..1], &ids[1..], &[std::process::id()]].map(|ids| cpu_time(ids).as_secs_f64());
    let megabytes = || anyhow::Ok(memory(ids[0])?.anonymous as f64 / 1e6);

    crew.ship.line.cut(Cut::Reset)?;
    let (before, begun, mut curve) = (cpu(), Instant::now(), Vec::new());
    while crew.sent() < messages {
        crew.send(MESSAGE_BYTES).await?;
        if crew.sent().is_multiple_of(messages / SAMPLES) {
            curve.push((crew.sent() as f64, megabytes()?));
        }
        progress.meanwhile(format!("{} of {messages} messages are accepted aboard", crew.sent()));
    }
    let accepting = begun.elapsed();
    crew.ship.line.up(Quality::default())?;
    let mut most = curve.iter().map(|(_, megabytes)| *megabytes).fold(0.0, f64::max);
    arrive(messages, async || {
        most = most.max(megabytes()?);
        let read = crew.read()?;
        progress.meanwhile(format!("{read} of {messages} messages are read ashore"));
        Ok(read)
    })
    .await?;
    let (after, reading) = (cpu(), begun.elapsed() - accepting);
    let [aboard, ashore, clients] = [0, 1, 2].map(|of| after[of] - before[of]);
    crew.verify().await?;
    Ok(([aboard, ashore, clients, accepting.as_secs_f64(), reading.as_secs_f64(), most], curve))
}

//! A large backlog against a tenth of it, on a fast link: does the work grow linearly, and the gateway's memory at all?

use std::time::{Duration, Instant};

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

/// The two backlogs grow in turns, because the speed of a shared machine can change by half within minutes.
const TURNS: u64 = 50;

const COSTS: [&str; 7] = [
    "gateway aboard, processor seconds",
    "gateway ashore, processor seconds",
    "node, processor seconds",
    "clients, processor seconds",
    "seconds to accept",
    "seconds until all is read ashore",
    "gateway aboard, most memory in MB",
];

pub(super) async fn growth(plan: &Plan, progress: &Progress) -> anyhow::Result<Measured> {
    let (few, many, mut measured) = (plan.volume / 10, plan.volume, Measured::default());
    let (mut small, mut large) = (Backlog::start(plan, few).await?, Backlog::start(plan, many).await?);
    for turn in 1..=TURNS {
        small.grow(few * turn / TURNS, progress).await?;
        large.grow(many * turn / TURNS, progress).await?;
    }
    let memory = large.memory.clone();
    let (small, large) = (small.drain(progress).await?, large.drain(progress).await?);
    for ((what, small), large) in COSTS.into_iter().zip(small).zip(large) {
        measured.add(format!("{what}: {few} messages"), small);
        measured.add(format!("{what}: {many} messages"), large);
        measured.add(format!("{what}: ratio"), large / small);
    }
    measured.curves.push(("memory".into(), memory));
    Ok(measured)
}

/// A site that is cut off, and what its backlog has cost so far.
struct Backlog {
    crew: Crew,
    messages: u64,
    /// The gateway aboard, the one ashore, the node, and this process, in which the clients run.
    processes: [u32; 4],
    processor_seconds: [f64; 4],
    accepting: Duration,
    /// The memory of the gateway aboard in MB, by the messages accepted.
    memory: Vec<(f64, f64)>,
}

impl Backlog {
    async fn start(plan: &Plan, messages: u64) -> anyhow::Result<Self> {
        let crew = Crew::start(plan, ShipOptions { is_narrow: false, ..ShipOptions::default() }).await?;
        let ship = &crew.ship;
        let [aboard, ashore, node] = [
            ship.aboard(0).service().id(),
            ship.ashore().service().id(),
            ship.cluster.node(1).service().id(),
        ]
        .map(|id| id.context("a process has ended"));
        let processes = [aboard?, ashore?, node?, std::process::id()];
        ship.line.cut(Cut::Reset)?;
        let (processor_seconds, accepting, memory) = Default::default();
        Ok(Self { crew, messages, processes, processor_seconds, accepting, memory })
    }

    /// Runs the work, adds the processor time that it took, and returns how long it lasted.
    async fn timed(
        &mut self,
        work: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<Duration> {
        let (before, begun) = (self.processes.map(|id| cpu_time(&[id])), Instant::now());
        work(self).await?;
        for ((total, id), before) in self.processor_seconds.iter_mut().zip(self.processes).zip(before) {
            *total += (cpu_time(&[id]) - before).as_secs_f64();
        }
        Ok(begun.elapsed())
    }

    fn megabytes(&self) -> anyhow::Result<f64> {
        Ok(memory(self.processes[0])?.anonymous as f64 / 1e6)
    }

    async fn grow(&mut self, size: u64, progress: &Progress) -> anyhow::Result<()> {
        let sending = self.timed(async |Self { crew, messages, .. }| {
            while crew.sent() < size {
                crew.send(MESSAGE_BYTES).await?;
                progress.meanwhile(format!("{} of {messages} messages are accepted aboard", crew.sent()));
            }
            Ok(())
        });
        let took = sending.await?;
        self.accepting += took;
        self.memory.push((size as f64, self.megabytes()?));
        Ok(())
    }

    /// Brings the line back, waits until the member ashore has read everything, and returns the [`COSTS`].
    async fn drain(mut self, progress: &Progress) -> anyhow::Result<[f64; 7]> {
        let mut most = self.memory.iter().map(|(_, megabytes)| *megabytes).fold(0.0, f64::max);
        let reading = self.timed(async |this| {
            this.crew.ship.line.up(Quality::default())?;
            arrive(this.messages, async || {
                most = most.max(this.megabytes()?);
                let read = this.crew.read()?;
                progress.meanwhile(format!("{read} of {} messages are read ashore", this.messages));
                Ok(read)
            })
            .await?;
            Ok(())
        });
        let reading = reading.await?;
        self.crew.verify().await?;
        let [aboard, ashore, node, clients] = self.processor_seconds;
        Ok([aboard, ashore, node, clients, self.accepting.as_secs_f64(), reading.as_secs_f64(), most])
    }
}

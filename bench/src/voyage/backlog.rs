//! A backlog crosses the satellite line: its time and bytes, and what a message at the site takes meanwhile.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use group_log::{Content, fork::Item};
use links::Cut;
use testbed::{
    check::agreed_log,
    limits::STANDSTILL,
    ship::{Line, SATELLITE, SATELLITE_BYTES_PER_SECOND, ShipOptions},
};
use tokio::time::{sleep, timeout};

use super::{Measured, Plan, crew::Crew};
use crate::{measure::histogram, progress::Progress};

/// The text of a message of the backlog.
pub(super) const MESSAGE_BYTES: usize = 1024;

/// The text of a message whose latency is measured.
const PROBE_BYTES: usize = 100;

/// Between two looks at the reader, and between two messages whose latency is measured.
const PAUSE: Duration = Duration::from_millis(200);

/// A crossing is given up after this and twice the time that its payload needs.
const PATIENCE: Duration = Duration::from_secs(60);

/// Points of a curve.
const CURVE_POINTS: u64 = 20;

/// The row of a backlog with so many gateways aboard.
pub(super) async fn crossing(plan: &Plan, gateways: usize, progress: &Progress) -> anyhow::Result<Measured> {
    let mut crew =
        Crew::start(plan, ShipOptions { gateways_aboard: gateways, ..ShipOptions::default() }).await?;
    let name =
        if gateways == 1 { "Concordat".to_owned() } else { format!("Concordat, {gateways} gateways aboard") };
    let ciphertext = ciphertext_bytes(&crew).await?;
    fill(&mut crew, plan.backlog, progress).await?;
    let measured =
        cross(&name, &crew.ship.line, plan.backlog, ciphertext, async || crew.read(), progress).await?;
    crew.verify().await?;
    Ok(measured)
}

/// Brings the line up, and measures until `ashore` counts all `messages`, each of which is `bytes` long without any framing.
pub(super) async fn cross(
    name: &str,
    line: &Line,
    messages: u64,
    bytes: usize,
    mut ashore: impl AsyncFnMut() -> anyhow::Result<u64>,
    progress: &Progress,
) -> anyhow::Result<Measured> {
    let (before, begun) = (line.traffic()?, Instant::now());
    line.up(SATELLITE)?;
    let mut points = vec![(0.0, 0.0)];
    let arrival = arrive(messages, async || {
        let count = ashore().await?;
        progress.meanwhile(format!("{name}: {count} of {messages} messages are ashore"));
        let last = points.last().map_or(0, |(_, count)| *count as u64);
        if count >= messages.min(last + messages / CURVE_POINTS) {
            points.push((begun.elapsed().as_secs_f64(), count as f64));
        }
        Ok(count)
    });
    let payload = messages as f64 * bytes as f64;
    let needed = Duration::from_secs_f64(payload / SATELLITE_BYTES_PER_SECOND as f64);
    let arrived = timeout(PATIENCE + 2 * needed, arrival).await;
    let seconds = begun.elapsed().as_secs_f64();
    let mut measured = Measured::default();
    if !matches!(arrived, Ok(Ok(()))) {
        let count = ashore().await? as f64;
        points.push((seconds, count));
        measured.curves.push((name.to_owned(), points));
        measured.add("GIVEN UP after seconds", seconds);
        measured.add("messages ashore by then", count);
        measured.add("bytes out / payload of all", line.traffic()?.since(before).outbound as f64 / payload);
        return Ok(measured);
    }
    // What comes back for the last messages belongs to the backlog, too.
    quiet(line).await?;
    let traffic = line.traffic()?.since(before);
    measured.curves.push((name.to_owned(), points));
    measured.add("payload, bytes a message", bytes as f64);
    measured.add("seconds until all is ashore", seconds);
    measured.add("time / what the payload needs", seconds / needed.as_secs_f64());
    measured.add("bytes out / payload", traffic.outbound as f64 / payload);
    measured.add("bytes in / payload", traffic.inbound as f64 / payload);
    Ok(measured)
}

/// Waits until `count` reaches `all`, as long as it grows.
pub(super) async fn arrive(
    all: u64,
    mut count: impl AsyncFnMut() -> anyhow::Result<u64>,
) -> anyhow::Result<()> {
    let (mut most, mut moved) = (0, Instant::now());
    loop {
        let now = count().await?;
        if now >= all {
            return Ok(());
        }
        if now > most {
            (most, moved) = (now, Instant::now());
        }
        ensure!(moved.elapsed() < STANDSTILL, "{now} of {all} have arrived, and no more for {STANDSTILL:?}");
        sleep(PAUSE).await;
    }
}

/// Waits until the line has carried next to nothing for several round trips.
pub(super) async fn quiet(line: &Line) -> anyhow::Result<()> {
    const WINDOW: Duration = Duration::from_secs(5);
    const NEXT_TO_NOTHING_BYTES: u64 = 2000;
    let begun = Instant::now();
    loop {
        let before = line.traffic()?;
        sleep(WINDOW).await;
        let traffic = line.traffic()?.since(before);
        if traffic.outbound + traffic.inbound < NEXT_TO_NOTHING_BYTES {
            return Ok(());
        }
        ensure!(begun.elapsed() < STANDSTILL, "the line does not come to rest: {traffic:?} in {WINDOW:?}");
    }
}

/// The row of latencies. Messages go to an idle ship and to a draining one in turn, so that other load on the machine hits both alike.
pub(super) async fn latency(plan: &Plan, progress: &Progress) -> anyhow::Result<Measured> {
    let mut idle = Crew::start(plan, ShipOptions::default()).await?;
    let mut draining = Crew::start(plan, ShipOptions::default()).await?;
    // Long enough for some hundred probes.
    let backlog = plan.backlog * 2 / 5;
    fill(&mut draining, backlog, progress).await?;
    idle.ship.line.up(SATELLITE)?;
    draining.ship.line.up(SATELLITE)?;
    let mut latencies = [histogram()?, histogram()?];
    arrive(backlog, async || {
        for (crew, latencies) in [&mut idle, &mut draining].into_iter().zip(&mut latencies) {
            let begun = Instant::now();
            crew.send(PROBE_BYTES).await?;
            latencies.saturating_record(begun.elapsed().as_nanos().try_into()?);
        }
        draining.read()
    })
    .await?;
    for crew in [idle, draining] {
        arrive(crew.sent(), async || crew.read()).await?;
        crew.verify().await?;
    }
    let mut measured = Measured::default();
    measured.add("messages to each site", latencies[0].len() as f64);
    for (name, quantile) in [("p50", 0.5), ("p99", 0.99)] {
        let [idle, draining] = latencies.each_ref().map(|of| of.value_at_quantile(quantile) as f64 / 1e6);
        measured.add(format!("{name} at an idle site, ms"), idle);
        measured.add(format!("{name} while draining, ms"), draining);
        measured.add(format!("{name} draining / idle"), draining / idle);
    }
    Ok(measured)
}

/// Cuts the line, and sends a backlog. No connection survives a long absence, so the cut closes them.
async fn fill(crew: &mut Crew, messages: u64, progress: &Progress) -> anyhow::Result<()> {
    crew.ship.line.cut(Cut::Reset)?;
    while crew.sent() < messages {
        crew.send(MESSAGE_BYTES).await?;
        progress.meanwhile(format!("{} of {messages} messages are accepted aboard", crew.sent()));
    }
    Ok(())
}

/// The size of an encrypted message of the backlog, from one that the reader sends and deletes.
async fn ciphertext_bytes(crew: &Crew) -> anyhow::Result<usize> {
    let sent = crew.reader.send(&crew.group, vec![0; MESSAGE_BYTES]).await?;
    crew.reader.forget_messages(&crew.group, sent.seq)?;
    let cluster = &crew.ship.cluster;
    cluster.wait_caught_up().await?;
    let logs = cluster
        .ordering_client()?
        .read_whole(&cluster.members()[..1], std::slice::from_ref(&crew.group))
        .await?;
    let log = agreed_log(&logs, &crew.group).map_err(anyhow::Error::msg)?;
    let sizes = log.iter().filter_map(|entry| match &entry.item {
        Item::Content(Content::Application { message }) => Some(message.len()),
        _ => None,
    });
    sizes.max().context("the log holds no message")
}

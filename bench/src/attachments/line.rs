//! How much later messages from a site are read ashore while pictures cross the same line.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Error, ensure};
use futures::future::try_join_all;
use mls_client::{Randomness, Store};
use testbed::{
    files::{Caller, File},
    limits::STANDSTILL,
    ship::{SATELLITE, Ship, ShipOptions, found_group},
    wait::until,
};

use super::{Figures, spread};

/// Messages are sent at random times, one a second on average, without waiting for each other. Both runs have the same times.
pub(super) async fn delay(dir: &Path, messages: u64, seed: u64) -> anyhow::Result<Figures> {
    let ship = Ship::start(ShipOptions { dir: Some(dir.into()), nodes: 1, ..ShipOptions::default() }).await?;
    let writer = ship.client("writer", &ship.aboard(0), Store::in_memory()?).await?;
    let reader = ship.client("reader", &ship.ashore(), Store::in_memory()?).await?;
    let _running = [writer.start(), reader.start()];
    let (group, rng) = (found_group(&[&writer, &reader]).await?, Randomness::from_seed(seed));
    let times = Vec::from_iter((0..messages).map(|_| Duration::from_millis(rng.below(1000 * messages))));
    let one = async |at: &Duration| {
        tokio::time::sleep(*at).await;
        let (began, body) = (Instant::now(), rng.bytes::<200>());
        writer.send(&group, body).await?;
        until("a message", STANDSTILL, || {
            reader.page(&group, None, 20).ok()?.into_iter().find(|read| read.body == body)
        })
        .await?;
        anyhow::Ok(began.elapsed().as_secs_f64())
    };
    ship.line.up(SATELLITE)?;
    let idle = try_join_all(times.iter().map(&one)).await?;
    let (caller, began) = (Caller::new(&ship.cluster, &ship.aboard(0), "writer")?, Instant::now());
    for _ in 0..25 {
        caller.put(&File::random(2_000_000)).await.map_err(Error::msg)?;
    }
    let accepted = began.elapsed().as_secs_f64();
    let busy = try_join_all(times.iter().map(&one)).await?;
    let left = ship.aboard(0).service().status().await?["attachment_backlog_bytes"]
        .as_f64()
        .context("no backlog is shown")?;
    ensure!(left < 50e6, "no part of a picture has crossed");
    Ok(vec![
        ("s until 50 MB are accepted aboard", accepted),
        ("s for a message on the idle line, median", spread(idle.clone())?.median),
        ("s for a message while pictures wait, median", spread(busy.clone())?.median),
        (
            "s that a message is later, at most",
            spread(busy.iter().zip(&idle).map(|(busy, idle)| busy - idle))?.max,
        ),
        ("kbit/s of pictures meanwhile", (50e6 - left) / 125.0 / began.elapsed().as_secs_f64()),
    ])
}

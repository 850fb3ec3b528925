//! A closed loop: so many appends are under way at any time, each by a client of its own that goes on when it has its answer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    limits::{APPEND_DEADLINE, LATENCY_MAX, RETRY_PAUSE},
    process::cpu_time,
    systems::{Append, Slot},
};

/// How long to load. Where the appends were prepared, the warm-up ends early when a client has used a quarter of its own, and the load when one
/// has none left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    /// Appends that end in this time are made, but not counted.
    pub(crate) warm_up: Duration,
    /// The time that counts, after it.
    pub(crate) measured: Duration,
}

/// What was measured.
#[derive(Debug)]
pub(crate) struct Measured {
    /// Appends that ended in the window.
    pub(crate) accepted: u64,
    /// Appends in all, also before and after it.
    pub(crate) made: u64,
    /// Refusals of correct appends, which were tried again. Their latency counts from the first attempt.
    pub(crate) refused: u64,
    /// From the first attempt to the answer, in nanoseconds.
    pub(crate) latencies: Histogram<u64>,
    /// Length of the window.
    pub(crate) elapsed: Duration,
    /// Processor time of all servers in the window.
    pub(crate) server_cpu: Duration,
    /// The part of it that the last of them used: the gateway, where there is one.
    pub(crate) last_server_cpu: Duration,
    /// Processor time of this process in the window.
    pub(crate) client_cpu: Duration,
}

impl Measured {
    /// Appends a second.
    pub(crate) fn per_second(&self) -> f64 {
        self.accepted as f64 / self.elapsed.as_secs_f64()
    }

    /// A processor time of the window for each append, in microseconds.
    pub(crate) fn each_us(&self, time: Duration) -> f64 {
        time.as_secs_f64() * 1e6 / self.accepted as f64
    }

    /// A quantile of the latency, in milliseconds.
    pub(crate) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1e6
    }
}

/// An empty histogram of latencies in nanoseconds.
pub(crate) fn histogram() -> anyhow::Result<Histogram<u64>> {
    let highest = u64::try_from(LATENCY_MAX.as_nanos())?;
    Ok(Histogram::new_with_bounds(1_000, highest, 3)?)
}

/// Keeps every slot busy for the whole window.
pub(crate) async fn closed_loop(
    slots: Vec<Slot>,
    payload: &Bytes,
    window: Window,
    servers: &[u32],
) -> anyhow::Result<Measured> {
    let signals = Arc::new(Signals::default());
    let mut clients = JoinSet::new();
    for slot in slots {
        clients.spawn(client(slot, payload.clone(), Arc::clone(&signals)));
    }
    let (this, last) = ([std::process::id()], &servers[servers.len().saturating_sub(1)..]);
    let now = || (Instant::now(), [servers, last, &this].map(cpu_time));
    // Either way the time is over.
    let _ = timeout(window.warm_up, signals.warm.cancelled()).await;
    let (begin, before) = now();
    let _ = timeout(window.measured, signals.ran_out.cancelled()).await;
    let (end, after) = now();
    signals.stop.store(true, Ordering::Relaxed);
    let [server_cpu, last_server_cpu, client_cpu] = [0, 1, 2].map(|of| after[of].saturating_sub(before[of]));
    let mut measured = Measured {
        accepted: 0,
        made: 0,
        refused: 0,
        latencies: histogram()?,
        elapsed: end - begin,
        server_cpu,
        last_server_cpu,
        client_cpu,
    };
    // One deadline for all: a timer for each append would take the servers' processor time.
    let (deadline, late) =
        (Instant::now() + APPEND_DEADLINE, || format!("no answer within {APPEND_DEADLINE:?}"));
    while let Some(appends) = timeout_at(deadline, clients.join_next()).await.with_context(late)? {
        let appends = appends??;
        measured.made += appends.len() as u64;
        for done in appends.iter().filter(|done| (begin..end).contains(&done.ended)) {
            measured.accepted += 1;
            measured.refused += done.refused;
            measured.latencies.saturating_record(u64::try_from(done.took.as_nanos())?);
        }
    }
    anyhow::ensure!(measured.accepted > 0, "nothing was accepted in {:?}", measured.elapsed);
    Ok(measured)
}

/// Between the clients and the one who keeps the time.
#[derive(Default)]
struct Signals {
    warm: CancellationToken,
    ran_out: CancellationToken,
    stop: AtomicBool,
}

/// One append.
struct Done {
    ended: Instant,
    took: Duration,
    refused: u64,
}

/// One client.
async fn client(mut slot: Slot, payload: Bytes, signals: Arc<Signals>) -> anyhow::Result<Vec<Done>> {
    let (mut appends, prepared) = (Vec::new(), slot.left());
    while !signals.stop.load(Ordering::Relaxed) {
        if prepared.is_some_and(|prepared| appends.len() == prepared / 4) {
            signals.warm.cancel();
        }
        if prepared == Some(appends.len()) {
            signals.ran_out.cancel();
            break;
        }
        let started = Instant::now();
        let refused = append(&mut slot, &payload).await?;
        let ended = Instant::now();
        appends.push(Done { ended, took: ended - started, refused });
    }
    Ok(appends)
}

/// Appends once, however many attempts that takes. Returns how many were refused.
pub(crate) async fn append(slot: &mut Slot, payload: &Bytes) -> anyhow::Result<u64> {
    let mut refused = 0;
    while let Append::Refused = slot.append(payload).await? {
        refused += 1;
        sleep(RETRY_PAUSE).await;
    }
    Ok(refused)
}

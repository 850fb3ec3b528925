//! The open loop over a DGroup: items are due at a stated rate, whatever becomes of those before.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use concordat_proto::gateway::v1::{DimlsItem, SubscribeItemsResponse, subscribe_items_response::Event};
use links::Cut;
use mls_client::dimls::Item;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{sleep, sleep_until};

use super::{Gateways, members::Members};
use crate::{
    client::GRPC_PREFIX_BYTES,
    limits::POLL_INTERVAL,
    process::cpu_time,
    topology::{
        limits::{DELIVERY_DEADLINE, RECOVERY_DEADLINE, TIMER_RESOLUTION},
        load::draw,
        spec::Topology,
    },
};

#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) what: What,
    /// Items a second, of all senders together.
    pub(super) rate: f64,
    pub(super) time: Duration,
    /// Draws the sender of each item.
    pub(super) seed: u64,
}

/// What came out.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) traces: Vec<Trace>,
    pub(super) elapsed: Duration,
    pub(super) site_bytes: u64,
    pub(super) server_cpu: Duration,
}

/// Loads a DGroup, and waits until everything is everywhere, or for as long as deliveries may take.
pub(super) async fn run(members: &mut Members, gateways: &Gateways, load: Load) -> anyhow::Result<Sent> {
    let (bytes, cpu) = (gateways.links.all_bytes(), cpu_time(&gateways.processes()));
    let begun = Instant::now();
    send(members, load).await?;
    let elapsed = begun.elapsed();
    // What is missing is counted by whoever reads the result.
    let _ = settle(members, DELIVERY_DEADLINE).await?;
    Ok(Sent {
        traces: members.journal.take(),
        elapsed,
        site_bytes: gateways.links.all_bytes() - bytes,
        server_cpu: cpu_time(&gateways.processes()).saturating_sub(cpu),
    })
}

async fn send(members: &mut Members, load: Load) -> anyhow::Result<()> {
    let (begun, sessions) = (Instant::now(), Vec::from_iter(0..members.sessions()));
    for number in 0.. {
        let scheduled = begun + Duration::from_secs_f64(number as f64 / load.rate);
        if scheduled >= begun + load.time {
            break;
        }
        sleep_until(scheduled.into()).await;
        members.check()?;
        let now = Instant::now();
        members.send(
            draw(load.seed, 0, number, &sessions),
            load.what,
            if now - scheduled <= TIMER_RESOLUTION { now } else { scheduled },
        )?;
    }
    Ok(())
}

/// Waits until nothing is open any more. Returns whether that came in time.
async fn settle(members: &mut Members, deadline: Duration) -> anyhow::Result<bool> {
    let begun = Instant::now();
    while members.journal.open(members.count - 1) > 0 {
        members.check()?;
        if begun.elapsed() >= deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// What the home site being cut off does to a DGroup.
#[derive(Debug, Clone, Copy)]
pub(super) struct Isolated {
    pub(super) lasted: Duration,
    /// Items accepted meanwhile at the home site ...
    pub(super) home: u64,
    /// ... and at all others.
    pub(super) others: u64,
    /// The longest that a sender at another site waited for its gateway.
    pub(super) longest: Duration,
    /// From the heal until everything was everywhere; nothing if that took too long.
    pub(super) healed: Option<Duration>,
}

/// Loads a DGroup while the home site is cut off from all others.
pub(super) async fn isolate(
    members: &mut Members,
    gateways: &Gateways,
    topology: &Topology,
    load: Load,
) -> anyhow::Result<Isolated> {
    let home = topology.sites.iter().position(|site| site.name == topology.home);
    gateways.links.isolate(&topology.home, Cut::Stall)?;
    send(members, load).await?;
    let healed = Instant::now();
    gateways.links.heal_all();
    let is_whole = settle(members, RECOVERY_DEADLINE).await?;
    let traces = members.journal.take();
    let accepted = |trace: &&Trace| trace.accepted.is_some_and(|at| at <= healed);
    let (at_home, elsewhere): (Vec<&Trace>, Vec<&Trace>) =
        traces.iter().filter(accepted).partition(|trace| Some(trace.site) == home);
    let waited = |trace: &&Trace| trace.accepted.map(|at| at - trace.due);
    Ok(Isolated {
        lasted: load.time,
        home: at_home.len() as u64,
        others: elsewhere.len() as u64,
        longest: elsewhere.iter().filter_map(waited).max().unwrap_or_default(),
        healed: traces.iter().map(|t| t.taken.1.saturating_duration_since(healed)).max().filter(|_| is_whole),
    })
}

/// What an item carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum What {
    /// New keys for its sender: a commit with a path and a KeyPackage.
    Update,
    /// An application message of [`MESSAGE_BYTES`](crate::topology::limits::MESSAGE_BYTES).
    Message,
}

/// The way of one item.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trace {
    /// Number of the sender's site.
    pub(super) site: usize,
    pub(super) bytes: usize,
    /// Of the message of a subscription that brings it.
    pub(super) reader_bytes: usize,
    /// When it was to be sent.
    pub(super) due: Instant,
    /// When its sender knew that its gateway keeps it.
    pub(super) accepted: Option<Instant>,
    /// Members that it has reached, and when it reached the last of them.
    pub(super) arrived: (usize, Instant),
    /// Members that have taken it in, and when the last of them had.
    pub(super) taken: (usize, Instant),
}

/// All items that were sent on purpose; others are not noted.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// By the number of the sender and of the item in its stream.
    traces: Mutex<BTreeMap<(usize, u64), Trace>>,
}

impl Journal {
    /// An item was made. To be called before it is handed to anybody.
    pub(super) fn sent(&self, sender: usize, site: usize, item: &Item, due: Instant) {
        let (key, bytes, none) = ((sender, item.seq), item.bytes(), (0, due));
        let Item { owner, seq, message, welcome } = item.clone();
        let event = Some(Event::Item(DimlsItem { owner: owner.to_bytes(), seq, message, welcome }));
        let reader_bytes = GRPC_PREFIX_BYTES + SubscribeItemsResponse { event }.encoded_len();
        let trace = Trace { site, bytes, reader_bytes, due, accepted: None, arrived: none, taken: none };
        self.traces.lock().insert(key, trace);
    }

    pub(super) fn accepted(&self, key: (usize, u64)) {
        self.change(key, |trace, now| trace.accepted = Some(now));
    }

    /// It has reached another member.
    pub(super) fn arrived(&self, key: (usize, u64)) {
        self.change(key, |trace, now| trace.arrived = (trace.arrived.0 + 1, now));
    }

    /// Another member has taken it in.
    pub(super) fn taken(&self, key: (usize, u64)) {
        self.change(key, |trace, now| trace.taken = (trace.taken.0 + 1, now));
    }

    fn change(&self, key: (usize, u64), change: impl FnOnce(&mut Trace, Instant)) {
        let mut traces = self.traces.lock();
        if let Some(trace) = traces.get_mut(&key) {
            // Read under the lock, so that the last one is the latest.
            change(trace, Instant::now());
        }
    }

    /// How many items some of `others` members have not taken in, or whose sender has no answer.
    pub(super) fn open(&self, others: usize) -> usize {
        let is_open = |trace: &&Trace| trace.taken.0 < others || trace.accepted.is_none();
        self.traces.lock().values().filter(is_open).count()
    }

    /// Everything so far. What follows is noted anew.
    pub(super) fn take(&self) -> Vec<Trace> {
        std::mem::take(&mut *self.traces.lock()).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_is_open_until_all_others_have_taken_it_in_and_its_sender_knows() {
        let journal = Journal::default();
        journal.taken((0, 1));
        assert_eq!(journal.open(2), 0, "what was not sent on purpose is not noted");
        let due = Instant::now();
        let owner = mls_client::ClientId::new("ann".to_owned()).unwrap();
        journal.sent(0, 3, &Item { owner, seq: 1, message: "text".into(), welcome: "".into() }, due);
        journal.arrived((0, 1));
        journal.taken((0, 1));
        journal.taken((0, 1));
        assert_eq!(journal.open(2), 1);
        journal.accepted((0, 1));
        assert_eq!(journal.open(2), 0);
        let traces = journal.take();
        assert_eq!((traces[0].arrived.0, traces[0].taken.0, traces[0].site), (1, 2, 3));
        assert!(traces[0].taken.1 >= traces[0].arrived.1 && traces[0].arrived.1 >= due);
        assert!(journal.take().is_empty());
    }
}

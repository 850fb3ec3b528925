//! The leader's part in bringing branches together: it ends collections, and stops waiting for gateways that do not come back.
//! What it proposes, the replicated rules decide about like anything else. A new leader goes on where the one before stopped, because what is
//! open can be found in the replicated state.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    convert::GroupCommand,
    ordering::v1::{
        Command, ListGatewaysResponse, NoteGateways, RegisteredGateway, command, outcome::Outcome as Answer,
    },
};
use futures::{StreamExt, stream};
use group_log::{
    GroupId,
    fork::{Close, Command as ForkCommand, ForkState, GatewayId},
};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::{
    config::Waits,
    consensus::propose,
    error::ApiError,
    eviction::{self, Evictions},
    limits, metrics,
    node::{Node, blocking},
    raft::shard::SharedShard,
    storage::{OpenCollection, ShardReader, limits::NOTED_GATEWAYS},
    types::ShardId,
};

/// Why a collection is ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Reported,
    Deadline,
}

/// Since when this node knows of a collection, and how old it was then.
struct Known {
    since: Instant,
    age: Duration,
    /// The registered gateways that have been connected ever since.
    connected: BTreeSet<GatewayId>,
    /// The group's previous collection, if this one has opened right after its close.
    previous: Previous,
}

/// A gateway with competing branches reports them in rounds. Other gateways get their time to report in only one of those.
#[derive(Debug, Clone, Default)]
struct Previous {
    /// They were connected for the whole collection.
    connected: BTreeSet<GatewayId>,
    /// Those of them that had nothing to report.
    silent: BTreeSet<GatewayId>,
}

/// What is counted in a shard now and then.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    /// Groups in which removals are owed.
    owing: usize,
    /// Gateways that keep something from becoming stable.
    holding_stable: usize,
}

struct Collector {
    node: Arc<Node>,
    known: HashMap<(ShardId, Bytes, u64), Known>,
    /// When this node has closed a group's collection, for [`limits::COLLECTION_FOLLOW_UP`].
    closed: HashMap<Bytes, (Instant, Previous)>,
    evictions: HashMap<ShardId, Evictions>,
}

/// Keeps the shards that this node leads, until `stop`.
pub(crate) async fn run(node: Arc<Node>, stop: CancellationToken) {
    let mut collector = Collector {
        node: node.clone(),
        known: HashMap::new(),
        closed: HashMap::new(),
        evictions: HashMap::new(),
    };
    let mut looked = None::<Instant>;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep_until(node.metronome.next(limits::COLLECTION_INTERVAL)) => {}
        }
        collector.closed.retain(|_, (at, _)| at.elapsed() < limits::COLLECTION_FOLLOW_UP);
        let Some(shards) = node.shards.get() else { continue };
        let look = looked.is_none_or(|at| at.elapsed() >= limits::GATEWAYS_INTERVAL);
        if look {
            looked = Some(Instant::now());
        }
        for shard in shards.iter().skip(1) {
            let kept = tokio::select! {
                () = stop.cancelled() => return,
                kept = collector.tend(shard, look) => kept,
            };
            if let Err(error) = kept {
                tracing::warn!(shard = shard.id(), "cannot maintain branches: {error}");
            }
        }
    }
}

impl Collector {
    async fn tend(&mut self, shard: &SharedShard, look: bool) -> Result<(), ApiError> {
        if shard.view().leader != Some(self.node.identity.node_id) {
            self.known.retain(|(known, _, _), _| *known != shard.id());
            if look {
                self.tell(shard, &[], Counts::default(), &[], &BTreeSet::new());
                self.evictions.remove(&shard.id());
                eviction::record(&self.node, shard.id(), 0, None);
            }
            return Ok(());
        }
        let live = self.node.live_gateways();
        let reader = shard.reader().clone();
        let read = blocking(move || {
            let open = reader.open_collections(limits::COLLECTIONS_AT_ONCE)?;
            let forks =
                open.iter().map(|open| reader.fork_state(&open.group_id)).collect::<Result<Vec<_>, _>>()?;
            Ok((open, forks))
        });
        let (open, forks) = read.await?;
        self.forget_closed(shard.id(), &open);
        self.close_what_is_due(shard, &open, &forks, &live).await;
        if look {
            let reader = shard.reader().clone();
            let (known, counts, noted_at_ms) = blocking(move || {
                let known = reader.gateways(limits::GATEWAYS_PER_SHARD)?;
                let owing = reader.groups_that_owe(limits::GROUPS_COUNTED)?;
                let holding_stable = holding_back(&reader, known.len())?;
                Ok((known, Counts { owing, holding_stable }, reader.gateways_noted_at_ms()?))
            })
            .await?;
            self.tell(shard, &open, counts, &known.iter().map(|known| known.id).collect::<Vec<_>>(), &live);
            let now_ms = self.node.clock.now_ms();
            if noted_at_ms.is_none_or(|noted| older(noted, now_ms, limits::NOTE_AFTER)) {
                // Whoever is gone is judged after that, because a time without a quorum counts for nobody.
                let here: Vec<_> =
                    known.iter().map(|known| known.id).filter(|id| live.contains(id)).collect();
                self.note(shard, &here).await;
                return Ok(());
            }
            self.evictions.entry(shard.id()).or_default().look(&self.node, shard, &known, &live).await?;
        }
        Ok(())
    }

    fn forget_closed(&mut self, shard: ShardId, open: &[OpenCollection]) {
        let still: HashSet<_> = open.iter().map(|open| (&open.group_id, open.number)).collect();
        self.known.retain(|(of, group, number), _| *of != shard || still.contains(&(group, *number)));
    }

    async fn close_what_is_due(
        &mut self,
        shard: &SharedShard,
        open: &[OpenCollection],
        forks: &[ForkState],
        live: &BTreeSet<GatewayId>,
    ) {
        let now_ms = self.node.clock.now_ms();
        let (mut due, mut closed) = (Vec::new(), Vec::new());
        for (collection, fork) in open.iter().zip(forks) {
            let waits = &self.node.config.waits;
            let key = (shard.id(), collection.group_id.clone(), collection.number);
            let known = self.known.entry(key).or_insert_with(|| {
                // Clocks differ: another leader's can make a collection at most as old as one that is due.
                let age = Duration::from_millis(now_ms.saturating_sub(collection.opened_at_ms));
                Known {
                    since: Instant::now(),
                    age: age.min(waits.collect_for),
                    connected: fork.gateways.keys().copied().collect(),
                    previous: self.closed.remove(&collection.group_id).map(|(_, of)| of).unwrap_or_default(),
                }
            });
            known.connected.retain(|id| live.contains(id));
            let age = known.age + known.since.elapsed();
            if let Some(cause) = why_due(fork, live, (age, &known.previous), waits) {
                due.push((collection.clone(), cause));
                let has_reported = |id: &GatewayId| fork.collecting.iter().any(|of| of.reported.contains(id));
                let silent = known.connected.iter().copied().filter(|id| !has_reported(id)).collect();
                closed.push((
                    collection.group_id.clone(),
                    Previous { connected: known.connected.clone(), silent },
                ));
            }
        }
        let node = &self.node;
        stream::iter(due)
            .for_each_concurrent(limits::CLOSES_AT_ONCE, |(collection, cause)| {
                close(node, shard, collection, cause)
            })
            .await;
        self.closed.extend(closed.into_iter().map(|(group, previous)| (group, (Instant::now(), previous))));
    }

    /// Remembers in the replicated state that gateways are there.
    async fn note(&self, shard: &SharedShard, live: &[GatewayId]) {
        let parts: Vec<_> = live.chunks(NOTED_GATEWAYS).collect();
        for ids in if parts.is_empty() { vec![&[][..]] } else { parts } {
            let gateway_ids = ids.iter().map(|id| Bytes::copy_from_slice(&id.0)).collect();
            let note = command::Command::NoteGateways(NoteGateways { gateway_ids });
            // What fails now is noted at the next look.
            let _ = propose(&self.node, shard, Command { command: Some(note) }).await;
        }
    }

    fn tell(
        &self,
        shard: &SharedShard,
        open: &[OpenCollection],
        counts: Counts,
        known: &[GatewayId],
        live: &BTreeSet<GatewayId>,
    ) {
        let gauge = |name| self.node.metrics.shard(name, shard.id());
        let waiting: u64 = open.iter().map(|open| u64::from(open.candidates)).sum();
        gauge(metrics::COLLECTIONS_OPEN).set(open.len() as f64);
        gauge(metrics::BRANCH_ENTRIES_WAITING).set(waiting as f64);
        gauge(metrics::GROUPS_OWING).set(counts.owing as f64);
        gauge(metrics::GATEWAYS_HOLDING_STABLE).set(counts.holding_stable as f64);
        gauge(metrics::GATEWAYS_REGISTERED).set(known.len() as f64);
        gauge(metrics::GATEWAYS_AWAY).set(known.iter().filter(|id| !live.contains(id)).count() as f64);
    }
}

/// A time on some leader's wall clock is longer ago than `limit`. One in the future is not.
fn older(at_ms: u64, now_ms: u64, limit: Duration) -> bool {
    Duration::from_millis(now_ms.saturating_sub(at_ms)) > limit
}

/// Whether a collection is to be ended now.
fn why_due(
    fork: &ForkState,
    live: &BTreeSet<GatewayId>,
    (age, previous): (Duration, &Previous),
    waits: &Waits,
) -> Option<Cause> {
    // A report can have several parts, so the first one has to be complete.
    let has_report = fork.collecting.as_ref().is_some_and(|collecting| !collecting.reported.is_empty());
    let has_had_time = |gateways: &BTreeSet<GatewayId>, id: &GatewayId| has_report && gateways.contains(id);
    let awaited = fork.gateways.keys().filter(|id| !has_had_time(&previous.silent, id));
    let everybody = !fork.gateways.is_empty() && fork.ready_to_close(awaited);
    let connected = live.iter().filter(|id| !has_had_time(&previous.connected, id));
    if everybody || (age >= waits.collect_at_least && fork.ready_to_close(connected)) {
        return Some(Cause::Reported);
    }
    (age >= waits.collect_for).then_some(Cause::Deadline)
}

async fn close(node: &Node, shard: &SharedShard, collection: OpenCollection, cause: Cause) {
    let OpenCollection { group_id, number, .. } = collection;
    let Ok(group_id) = GroupId::new(group_id) else { return };
    // Drawn now, so that nobody could prepare for it.
    let close = Close { collection: number, nonce: node.randomness.bytes() };
    let command = GroupCommand { group_id, command: ForkCommand::Close(close) };
    let Some(Answer::CollectionClosed(closed)) = propose(node, shard, command.into()).await else { return };
    let outcome = match (closed.adopted, closed.sides) {
        (0, 0) => "not_open",
        (0, _) => "all_side",
        _ => "adopted",
    };
    let cause = match cause {
        Cause::Reported => "reported",
        Cause::Deadline => "deadline",
    };
    node.metrics.collection_closed(outcome, cause);
    tracing::info!(
        shard = shard.id(),
        adopted = closed.adopted,
        sides = closed.sides,
        cause,
        "branches were merged"
    );
}

/// All registered gateways, as far as this node has applied. Reads the state of every group that has any: for operators only.
pub(crate) async fn list(node: &Arc<Node>) -> Result<ListGatewaysResponse, ApiError> {
    let data: Vec<SharedShard> = node.readable_data()?;
    let live = node.live_gateways();
    let found = blocking(move || {
        let mut found: BTreeMap<GatewayId, RegisteredGateway> = BTreeMap::new();
        for shard in &data {
            collect(shard.reader(), &mut found)?;
        }
        Ok(found)
    });
    let gateways = found.await?.into_iter().map(|(id, gateway)| RegisteredGateway {
        gateway_id: Bytes::copy_from_slice(&id.0),
        connected: live.contains(&id),
        away_hours: gateway.away_hours.min(node.config.waits.max_away_hours()),
        ..gateway
    });
    Ok(ListGatewaysResponse { gateways: gateways.collect() })
}

fn collect(reader: &ShardReader, found: &mut BTreeMap<GatewayId, RegisteredGateway>) -> Result<(), ApiError> {
    for known in reader.gateways(limits::GATEWAYS_PER_SHARD)? {
        let gateway = found.entry(known.id).or_default();
        if let Some(lease) =
            reader.lease(&known.id)?.filter(|lease| lease.reported_at_ms > gateway.reported_at_ms)
        {
            (gateway.away_hours, gateway.backlog_entries, gateway.reported_at_ms) =
                (lease.away_hours, lease.backlog_entries, lease.reported_at_ms);
        }
        each_group(reader, &known.id, |group| {
            gateway.groups += 1;
            if reader.holding_back(group)?.contains(&known.id) {
                gateway.holds_back += 1;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Gateways whose acknowledgement is missing for something to become stable in any group of a shard. Looks at so many groups at most, and
/// no further once all of `known` are found.
pub(crate) fn holding_back(reader: &ShardReader, known: usize) -> Result<usize, ApiError> {
    let (mut found, mut after, mut left) = (BTreeSet::new(), None::<Bytes>, limits::UNSTABLE_GROUPS_COUNTED);
    while found.len() < known && left > 0 {
        let page = reader.unstable_groups(after.as_deref(), limits::GROUPS_PER_PAGE.min(left))?;
        let Some(last) = page.last() else { break };
        left -= page.len();
        after = Some(last.clone());
        for group in &page {
            found.extend(reader.holding_back(group)?);
        }
    }
    Ok(found.len())
}

fn each_group(
    reader: &ShardReader,
    gateway: &GatewayId,
    mut each: impl FnMut(&Bytes) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let mut after = None::<Bytes>;
    loop {
        let page = reader.groups_of(gateway, after.as_deref(), limits::GROUPS_PER_PAGE)?;
        page.iter().try_for_each(&mut each)?;
        match page.last() {
            Some(last) if page.len() == limits::GROUPS_PER_PAGE => after = Some(last.clone()),
            _ => return Ok(()),
        }
    }
}

/// Groups that a gateway is registered for, in all shards, as far as this node has applied.
pub(crate) async fn groups(node: &Arc<Node>, gateway: GatewayId) -> Result<u64, ApiError> {
    let data: Vec<SharedShard> = node.readable_data()?;
    blocking(move || {
        let mut count = 0;
        for shard in &data {
            each_group(shard.reader(), &gateway, |_| {
                count += 1;
                Ok(())
            })?;
        }
        Ok(count)
    })
    .await
}

#[cfg(test)]
mod tests {
    use group_log::fork::{Collecting, Registration};

    use super::*;

    const A: GatewayId = GatewayId([1; 16]);
    const B: GatewayId = GatewayId([2; 16]);

    fn fork(registered: &[GatewayId], reported: &[GatewayId]) -> ForkState {
        let reported = reported.iter().copied().collect();
        ForkState {
            gateways: registered.iter().map(|id| (*id, Registration::default())).collect(),
            collecting: Some(Collecting { number: 1, reported, candidates: 1 }),
            ..ForkState::default()
        }
    }

    #[test]
    fn a_collection_ends_when_all_that_can_report_have_reported_or_time_is_up() {
        let waits = Waits::default();
        let (soon, later) = (Duration::from_millis(1), waits.collect_at_least);
        let due = |registered: &[_], reported: &[_], live: &[_], age| {
            why_due(
                &fork(registered, reported),
                &live.iter().copied().collect(),
                (age, &Previous::default()),
                &waits,
            )
        };
        assert_eq!(due(&[A, B], &[A, B], &[], soon), Some(Cause::Reported), "nobody is left to wait for");
        assert_eq!(due(&[A, B], &[A], &[A], soon), None, "the other may be about to connect");
        assert_eq!(due(&[A, B], &[A], &[A], later), Some(Cause::Reported), "the other is not there");
        assert_eq!(due(&[A, B], &[A], &[A, B], later), None);
        assert_eq!(due(&[A, B], &[A], &[A, B], waits.collect_for), Some(Cause::Deadline));
        assert_eq!(due(&[], &[], &[], soon), None, "a report can have several parts");
        assert_eq!(
            due(&[], &[], &[A], later),
            Some(Cause::Reported),
            "who is not registered is not waited for"
        );
        assert_eq!(due(&[A], &[], &[A], waits.collect_for), Some(Cause::Deadline));
    }

    #[test]
    fn a_collection_that_follows_a_close_waits_only_for_gateways_that_have_not_had_their_time() {
        let waits = Waits::default();
        let (soon, later) = (Duration::ZERO, waits.collect_at_least);
        // Each case says whether the collection ends soon, and later.
        let due = |reported: &[_], connected: &[_], silent: &[_]| {
            let [connected, silent] = [connected, silent].map(|ids| ids.iter().copied().collect());
            let (fork, previous) = (fork(&[A, B], reported), Previous { connected, silent });
            [soon, later].map(|age| why_due(&fork, &[A, B].into(), (age, &previous), &waits).is_some())
        };
        assert_eq!(due(&[A], &[A, B], &[B]), [true, true], "the other had nothing to report");
        assert_eq!(due(&[A], &[A, B], &[]), [false, true], "the other may report in rounds too");
        assert_eq!(due(&[A], &[A], &[]), [false, false], "the other has only just returned");
        assert_eq!(due(&[], &[A, B], &[A, B]), [false, false], "no report is complete");
    }

    #[test]
    fn only_what_is_long_ago_is_old() {
        let hour = Duration::from_secs(3600);
        assert!(!older(5_000_000, 1_000, hour), "a clock that is behind makes nothing old");
        assert!(!older(0, 3_600_000, hour));
        assert!(older(0, 3_600_001, hour));
    }
}

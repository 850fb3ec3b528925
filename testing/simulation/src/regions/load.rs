//! Recorded work on the groups of one region: at every gateway each group has a writer and a subscriber.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use concordat_proto::{
    gateway::v1::{
        GetHeadRequest, SubmitRequest, SubscribeRequest, submit_response::Outcome, subscribe_response::Event,
    },
    log::v1::{self as log, Reason},
};
use group_log::{Accepted, ChainHash, Entry, EntryKind, GroupId};
use mls_client::CallError;
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use testbed::{
    check::{FinalLogs, check},
    history::{Answer, Call, ContentKey, Delivered, HeadRead, History, Subscription},
    mls_bytes::{ContentType, private_message},
    wait::until,
};
use tokio::{task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    Region, SETTLED_WITHIN, Story,
    calls::{Gateway, PAUSE, call},
};

/// The member in whose name the load works.
pub(super) const AUTHOR: &str = "load";
/// Between two submissions of a writer, at most.
const REST_MS: u64 = 5_000;

/// The agreed log of each group.
pub(super) type Logs = BTreeMap<GroupId, Vec<Entry>>;

pub(super) struct Load {
    gateways: [Gateway; 3],
    history: Arc<History>,
    work: Mutex<Work>,
    groups: Mutex<Vec<GroupId>>,
}

#[derive(Default)]
struct Work {
    stop: CancellationToken,
    writers: JoinSet<()>,
    subscribers: JoinSet<()>,
    subscriptions: Vec<Arc<Mutex<Subscription>>>,
}

impl Load {
    pub(super) fn new(gateways: [Gateway; 3]) -> Self {
        Self { gateways, history: Arc::default(), work: Mutex::default(), groups: Mutex::default() }
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.groups.lock().clone()
    }

    /// Works on one more group, which exists.
    pub(super) fn add(&self, group: GroupId, seed: u64) {
        let work = &mut *self.work.lock();
        for (number, gateway) in (0..).zip(&self.gateways) {
            let at = At { gateway: gateway.clone(), group: group.clone(), history: self.history.clone() };
            let reader = format!("the subscriber at {}", gateway.address);
            let seen = Subscription { reader, group: group.clone(), after_seq: 0, delivered: Vec::new() };
            let seen = Arc::new(Mutex::new(seen));
            work.writers.spawn(at.clone().write(testbed::seed::rng(seed, number), work.stop.clone()));
            work.subscribers.spawn(at.subscribe(seen.clone()));
            work.subscriptions.push(seen);
        }
        self.groups.lock().push(group);
    }

    /// Goes on from the logs of a restore. What they lack counts as never submitted.
    pub(super) fn resume(&self, logs: &Logs, seed: u64) {
        let keys = logs.values().flatten().map(|entry| ContentKey::of(&entry.content));
        let kept: BTreeSet<_> = keys.collect();
        for call in self.history.take().calls.into_iter().filter(|call| kept.contains(&call.key)) {
            self.history.call(call);
        }
        self.groups.lock().clear();
        for (number, group) in (0..).zip(logs.keys()) {
            self.add(group.clone(), seed.wrapping_add(number));
        }
    }
}

impl Story {
    /// Ends the load on a region's groups, and compares what its clients were told with the logs of the region's nodes.
    pub(super) async fn check_history(&self, region: Region) -> anyhow::Result<Logs> {
        let load = &self.loads[region.index()];
        let mut work = std::mem::take(&mut *load.work.lock());
        work.stop.cancel();
        while let Some(ended) = work.writers.join_next().await {
            ended?;
        }
        let has_all = |logs: &FinalLogs, seen: &Subscription| {
            logs[&seen.group].values().all(|log| log.len() == seen.delivered.len())
        };
        let at_rest = || {
            let logs = self.logs(region).ok()?;
            work.subscriptions.iter().all(|seen| has_all(&logs, &seen.lock())).then_some(())
        };
        // The check says more precisely what is wrong.
        let rested = until(format!("every entry of {region} to be delivered"), SETTLED_WITHIN, at_rest).await;
        work.subscribers.shutdown().await;
        let (mut record, logs) = (load.history.take(), self.logs(region)?);
        record.subscriptions = work.subscriptions.iter().map(|seen| seen.lock().clone()).collect();
        let summary = check(&record, &logs).with_context(|| format!("the history of {region}"))?;
        rested?;
        ensure!(summary.accepted > 2 * summary.groups, "nobody has written to the groups of {region}");
        // For a load that is resumed.
        record.calls.into_iter().for_each(|call| load.history.call(call));
        Ok(logs
            .into_iter()
            .filter_map(|(group, copies)| Some((group, copies.into_values().next()?)))
            .collect())
    }
}

/// One group at one gateway.
#[derive(Clone)]
struct At {
    gateway: Gateway,
    group: GroupId,
    history: Arc<History>,
}

impl At {
    async fn write(self, mut rng: ChaCha8Rng, stop: CancellationToken) {
        let rest = |rng: &mut ChaCha8Rng| sleep(Duration::from_millis(rng.random_range(0..REST_MS)));
        while stop.run_until_cancelled(rest(&mut rng)).await.is_some() {
            let Some(epoch) = self.epoch(rng.random()).await else { continue };
            let (kind, content) = match rng.random_ratio(1, 3) {
                true => (EntryKind::Application, ContentType::Application),
                false => (EntryKind::Commit, ContentType::Commit),
            };
            let message = private_message(self.group.as_bytes(), epoch, content, &rng.random::<[u8; 32]>());
            let key = ContentKey { kind, message: message.clone() };
            let request = SubmitRequest { message, ..SubmitRequest::default() };
            loop {
                let attempt = submit(&self.gateway, request.clone());
                match recorded(&self.history, &self.group, epoch, &key, attempt).await {
                    Err(error) if error.is_temporary() && !stop.is_cancelled() => _ = rest(&mut rng).await,
                    Err(error) if error.is_temporary() || error.reason == Some(Reason::EpochTooOld) => break,
                    Err(error) => panic!("{} refuses a correct {kind:?}: {error}", self.gateway.address),
                    Ok(_) => break,
                }
            }
        }
    }

    async fn epoch(&self, linearizable: bool) -> Option<u64> {
        let (group, start) = (self.group.clone(), self.history.moment());
        let request = GetHeadRequest { group_id: group.to_bytes(), linearizable };
        let head = call!(self.gateway, AUTHOR, get_head, request).await;
        let head = head.inspect_err(|error| self.may_fail(error)).ok()?.head?;
        if linearizable {
            let (seq, chain, end) = (head.seq, chain(&head.chain_hash), self.history.moment());
            self.history.read(HeadRead { group, start, end, seq, chain });
        }
        Some(head.epoch)
    }

    /// Resumes where it was whenever its stream ends.
    async fn subscribe(self, seen: Arc<Mutex<Subscription>>) {
        loop {
            if let Err(error) = self.subscribe_once(&seen).await {
                self.may_fail(&error);
            }
            sleep(3 * PAUSE).await;
        }
    }

    async fn subscribe_once(&self, seen: &Mutex<Subscription>) -> Result<(), CallError> {
        let last = seen.lock().delivered.last().copied();
        let last = last.map(|last| log::CanonicalCursor::new(last.seq, Some(last.chain)));
        let cursor = last.map(|last| log::Cursor { chain: Some(log::cursor::Chain::Canonical(last)) });
        let request = SubscribeRequest { group_id: self.group.to_bytes(), cursor, ..Default::default() };
        let mut events = call!(self.gateway, AUTHOR, subscribe, request).await?;
        while let Some(response) = events.message().await? {
            if let Some(Event::Entry(entry)) = response.event {
                let (seq, chain, at) = (entry.seq, chain(&entry.chain_hash), self.history.moment());
                seen.lock().delivered.push(Delivered { seq, chain, at });
            }
        }
        Ok(())
    }

    /// The group exists and the caller is its member, so no refusal is final.
    fn may_fail(&self, error: &CallError) {
        assert!(
            error.is_temporary(),
            "{} refuses to read a group that exists: {error}",
            self.gateway.address
        );
    }
}

fn chain(bytes: &[u8]) -> ChainHash {
    ChainHash::from_slice(bytes).expect("a chain hash has 32 bytes")
}

pub(super) async fn submit(gateway: &Gateway, request: SubmitRequest) -> Result<Outcome, CallError> {
    let answer = call!(gateway, AUTHOR, submit, request).await?;
    Ok(answer.outcome.expect("a submission has an outcome"))
}

/// Makes one attempt to submit, and records it.
pub(super) async fn recorded(
    history: &History,
    group: &GroupId,
    epoch: u64,
    key: &ContentKey,
    attempt: impl Future<Output = Result<Outcome, CallError>>,
) -> Result<Outcome, CallError> {
    let start = history.moment();
    let outcome = attempt.await;
    let answer = match outcome.clone() {
        Ok(Outcome::Accepted(accepted)) => {
            let Accepted { seq, epoch, state_id, chain } = accepted.try_into().expect("a whole answer");
            Answer::Accepted { seq, epoch, state_id, chain }
        }
        Ok(Outcome::Superseded(superseded)) => {
            let winner = superseded.winner.and_then(|winner| Entry::try_from(winner).ok());
            Answer::Superseded { winner: Box::new(winner.expect("a winner")) }
        }
        Ok(other) => panic!("a group of kind mls got {other:?}"),
        Err(error) => match error.reason.filter(|_| !error.is_temporary()) {
            Some(reason) => Answer::Refused { reason: reason.as_str_name().replace("REASON_", "") },
            None => Answer::Unknown,
        },
    };
    history.call(Call {
        group: group.clone(),
        epoch,
        key: key.clone(),
        start,
        end: history.moment(),
        answer,
    });
    outcome
}

//! The proposals of one shard. A few go to Raft as they come. When many are under way they go in rounds: what comes while a round is being
//! decided makes the next one, so that an append, a sync, a message to a peer and an answer serve many. Where the network is slow, rounds
//! overlap ([`round_timeout`]); where it is fast, they are kept from falling apart ([`Proposals::gather`]).

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use concordat_proto::ordering::v1::{NotLeader, Outcome, Unknown, outcome::Outcome as Answer};
use futures::{Stream, StreamExt, stream::BoxStream};
use openraft::{
    errors::{ClientWriteError, Fatal},
    raft::{ClientWriteResult, WriteOption, WriteResult},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep_until, timeout},
};

use super::shard::{Shard, SharedShard};
use crate::{
    limits,
    storage::types::{Applied, Responder, ResultSink, TypeConfig},
    types::Proposed,
};

/// Takes what became of proposals.
pub(crate) type Sink = Arc<dyn ResultSink<Outcome>>;

/// What goes to Raft, and who gets the answer, under which token.
pub(crate) struct Proposal {
    pub(crate) proposed: Proposed,
    pub(crate) sink: Sink,
    pub(crate) token: u64,
}

/// The results of a round, in its order.
type Results = BoxStream<'static, Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>>;

/// Where proposals go.
pub(crate) trait Log: Send + Sync + 'static {
    /// Proposes one, which is answered through its responder.
    fn write(&self, proposed: Proposed, responder: WriteResponder) -> impl Future<Output = ()> + Send;

    fn write_many(
        &self,
        proposed: Vec<Proposed>,
    ) -> impl Future<Output = Result<Results, Fatal<TypeConfig>>> + Send;
}

/// Takes the answer to one proposal.
type WriteResponder = Responder<ClientWriteResult<TypeConfig>>;

impl Log for SharedShard {
    async fn write(&self, proposed: Proposed, responder: WriteResponder) {
        // An error means that Raft has stopped; the responder was dropped and has answered.
        let _ = self.raft.client_write_ff(proposed, Some(responder)).await;
    }

    async fn write_many(&self, proposed: Vec<Proposed>) -> Result<Results, Fatal<TypeConfig>> {
        self.raft.client_write_many(proposed, WriteOption::default()).await
    }
}

pub(crate) struct Proposals<L = SharedShard> {
    log: L,
    under_way: Arc<AtomicUsize>,
    /// What waits for the next round, once there are rounds. Bounded by what may be under way at a node.
    waiting: Mutex<Option<Vec<Proposal>>>,
    /// Told when more wait.
    came: Notify,
}

impl<L: Log> Proposals<L> {
    pub(crate) fn new(log: L) -> Arc<Self> {
        Arc::new(Self { log, under_way: Arc::default(), waiting: Mutex::default(), came: Notify::new() })
    }

    /// Proposes what came together, now or with the next round.
    pub(crate) async fn propose(self: &Arc<Self>, mut proposals: Vec<Proposal>) {
        {
            let mut waiting = self.waiting.lock();
            match &mut *waiting {
                Some(waiting) => {
                    waiting.append(&mut proposals);
                    return self.came.notify_one();
                }
                None if self.under_way.load(Ordering::Relaxed) + proposals.len()
                    <= limits::PROPOSED_SINGLY => {}
                None => {
                    *waiting = Some(proposals);
                    drop(tokio::spawn(self.clone().run()));
                    return;
                }
            }
        }
        match <[Proposal; 1]>::try_from(proposals) {
            Ok([Proposal { proposed, sink, token }]) => {
                let single = Arc::new(Single { sink, _share: Share::of(&self.under_way, 1) });
                self.log.write(proposed, Responder::new(single, token)).await;
            }
            Err(several) => drop(self.begin(several).await),
        }
    }

    /// Rounds, until nothing waits for one.
    async fn run(self: Arc<Self>) {
        loop {
            let round = {
                let mut waiting = self.waiting.lock();
                match waiting.as_mut().map(mem::take) {
                    Some(round) if !round.is_empty() => round,
                    _ => {
                        *waiting = None;
                        return;
                    }
                }
            };
            let (begun, size) = (Instant::now(), round.len());
            let decided = self.begin(round).await;
            let overdue = async {
                sleep_until(begun + round_timeout(self.under_way.load(Ordering::Relaxed))).await;
                // Were rounds to end here, those who come back from this one would not be gathered.
                self.until_waiting(1).await;
            };
            tokio::select! {
                biased;
                _ = decided => self.gather(size, begun.elapsed()).await,
                () = overdue => {}
            }
        }
    }

    /// After a large round, waits until as many wait for the next. Those who were just answered come back one after another: without this the
    /// first would get a round of their own, which costs nearly as much as a full one. The slower the processors, the longer that takes: so
    /// the wait is bounded by the time that the round `took`.
    async fn gather(&self, size: usize, took: Duration) {
        if size > limits::PROPOSED_SINGLY {
            // Either way the next round may begin.
            let _ = timeout(took.min(limits::ROUND_GATHER_MAX), self.until_waiting(size)).await;
        }
    }

    async fn until_waiting(&self, count: usize) {
        while self.waiting.lock().as_ref().map_or(0, Vec::len) < count {
            self.came.notified().await;
        }
    }

    /// Begins a round. What is returned completes when all of it is decided.
    async fn begin(&self, round: Vec<Proposal>) -> oneshot::Receiver<()> {
        let share = Share::of(&self.under_way, round.len());
        let (mut proposed, mut answers) = (Vec::with_capacity(round.len()), Vec::with_capacity(round.len()));
        for Proposal { proposed: one, sink, token } in round {
            proposed.push(one);
            answers.push((sink, token));
        }
        let (done, decided) = oneshot::channel();
        let results = self.log.write_many(proposed).await;
        tokio::spawn(async move {
            match results {
                Ok(results) => answer(results, answers).await,
                Err(_stopped) => answers.into_iter().for_each(|(sink, token)| sink.complete(token, None)),
            }
            drop(share);
            // Nobody listens if the next round has begun already.
            let _ = done.send(());
        });
        decided
    }
}

/// How long the next round waits for the one before, with so many proposals under way. While the nodes are busy with those, an earlier round
/// would only wait elsewhere, and cost as much as a full one.
fn round_timeout(under_way: usize) -> Duration {
    let work = limits::ROUND_WAIT_EACH.saturating_mul(u32::try_from(under_way).unwrap_or(u32::MAX));
    work.clamp(limits::ROUND_WAIT_MIN, limits::ROUND_WAIT_MAX)
}

async fn answer(
    results: impl Stream<Item = Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>> + Unpin,
    answers: Vec<(Sink, u64)>,
) {
    // When Raft stops, the stream ends early, and panics if it is polled again.
    let mut results = results.fuse();
    for (sink, token) in answers {
        let result = results.next().await.and_then(Result::ok);
        sink.complete(token, result.map(|result| outcome(result.map(|written| written.response))));
    }
}

fn outcome(result: Result<Applied, ClientWriteError<TypeConfig>>) -> Outcome {
    let answer = match result {
        Ok(applied) => return applied.0,
        Err(ClientWriteError::ForwardToLeader(to)) => Answer::NotLeader(NotLeader {
            leader_node_id: to.leader_id.unwrap_or(0),
            leader_address: to.leader_node.map(|node| node.address).unwrap_or_default(),
        }),
        Err(other) => Answer::Unknown(Unknown { message: other.to_string() }),
    };
    answer.into()
}

/// A part of what is under way, until it is dropped.
struct Share(Arc<AtomicUsize>, usize);

impl Share {
    fn of(under_way: &Arc<AtomicUsize>, count: usize) -> Self {
        under_way.fetch_add(count, Ordering::Relaxed);
        Share(under_way.clone(), count)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// A proposal by itself, which is counted until it is answered.
struct Single {
    sink: Sink,
    _share: Share,
}

impl ResultSink<ClientWriteResult<TypeConfig>> for Single {
    fn complete(&self, token: u64, result: Option<ClientWriteResult<TypeConfig>>) {
        self.sink.complete(token, result.map(|result| outcome(result.map(|written| written.data))));
    }
}

/// Takes the answer to the one proposal that a node makes for itself.
struct Once(Mutex<Option<oneshot::Sender<Applied>>>);

impl ResultSink<ClientWriteResult<TypeConfig>> for Once {
    fn complete(&self, _: u64, result: Option<ClientWriteResult<TypeConfig>>) {
        if let (Some(sender), Some(Ok(written))) = (self.0.lock().take(), result) {
            // Whoever no longer waits need not be told.
            let _ = sender.send(written.data);
        }
    }
}

impl Shard {
    /// Proposes, and waits until that is applied here. Nothing if this node does not lead.
    pub(crate) async fn propose(&self, proposed: Proposed) -> Option<Answer> {
        let (sender, applied) = oneshot::channel();
        let responder = Responder::new(Arc::new(Once(Mutex::new(Some(sender)))), 0);
        self.raft.client_write_ff(proposed, Some(responder)).await.ok()?;
        applied.await.ok()?.0.outcome
    }
}

#[cfg(test)]
mod tests;

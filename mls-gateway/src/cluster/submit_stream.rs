//! The one pipelined stream of submissions to a node: what is waiting goes out together in a batch, answers come in any order.

use std::{error::Error, mem, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::ordering::v1::{Outcome, Submission, SubmitRequest, SubmitResponse};
use foldhash::HashMap;
use futures::{
    Stream,
    future::{Either, select},
    stream,
};
use parking_lot::Mutex;
use service_kit::clock::ticker;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot},
    task::{unconstrained, yield_now},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Status, Streaming, metadata::MetadataValue};

use super::{fair_queue::FairQueue, pool::NodeClient};
use crate::{
    limits::{
        ATTEMPT_TIMEOUT, BATCH_BYTES_MAX, BATCH_SUBMISSIONS_MAX, NODE_IN_FLIGHT_BYTES_MAX,
        NODE_IN_FLIGHT_MAX, RECONNECT_PAUSE,
    },
    metrics,
};

/// The metadata key that asks a node to bring submissions to the nodes that lead their shards (`ordering.proto`).
const PASS_ON_KEY: &str = "concordat-pass-on";

/// What became of one attempt on one node.
#[derive(Debug)]
pub(super) enum Attempt {
    /// The node answered.
    Answered(Box<Outcome>),
    /// It did not, but it may have taken the submission in.
    Lost,
    /// The submission never left the gateway.
    NotSent,
}

/// Who leads the shards of the submissions on a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leads {
    /// The node that the stream goes to.
    ThisNode,
    /// Another one, which the gateway does not reach: the node passes them on.
    Another,
}

/// Submissions to one node. Bounded in number ([`NODE_IN_FLIGHT_MAX`]) and bytes ([`NODE_IN_FLIGHT_BYTES_MAX`]).
pub(super) struct SubmitQueue {
    waiting: Arc<Waiting>,
    count: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

/// What has not been given to a stream yet. Never more than the permits allow.
struct Waiting {
    lanes: Mutex<FairQueue<Pending>>,
    /// Told when something comes into empty lanes, and when a stream has ended.
    changed: Notify,
    load: Option<metrics::NodeLoad>,
}

struct Pending {
    shard: u32,
    /// The command, or its digest if it is staged.
    command: Bytes,
    is_staged: bool,
    answer: oneshot::Sender<Attempt>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl SubmitQueue {
    /// Starts the task that owns the stream; it is opened when there is something to submit.
    /// Nodes are told that submissions come from `site`.
    pub(super) fn start(
        leads: Leads,
        address: String,
        client: NodeClient,
        site: Arc<str>,
        open_timeout: Duration,
    ) -> (Self, AbortOnDropHandle<()>) {
        let load = (leads == Leads::ThisNode).then(|| metrics::NodeLoad::of(&address));
        let waiting = Arc::new(Waiting { lanes: Mutex::default(), changed: Notify::new(), load });
        let task = tokio::spawn(run(leads, address, client, site, Arc::clone(&waiting), open_timeout));
        let count = Arc::new(Semaphore::new(NODE_IN_FLIGHT_MAX));
        let bytes = Arc::new(Semaphore::new(NODE_IN_FLIGHT_BYTES_MAX));
        (Self { waiting, count, bytes }, AbortOnDropHandle::new(task))
    }

    /// Submits an encoded command and waits for the answer, until it is `given_up`. Also waits for room in the queue, where those of a `lane`
    /// stay in order, and lanes take turns.
    pub(super) async fn submit(
        &self,
        lane: &Bytes,
        shard: u32,
        command: &Bytes,
        is_staged: bool,
        mut given_up: impl Future<Output = ()> + Unpin,
    ) -> Attempt {
        let Either::Left((Some(permits), _)) = select(pin!(self.permits(command.len())), &mut given_up).await
        else {
            return Attempt::NotSent;
        };
        let (answer, answered) = oneshot::channel();
        self.waiting.push(
            lane.clone(),
            Pending { shard, command: command.clone(), is_staged, answer, _permits: permits },
        );
        match select(answered, given_up).await {
            Either::Left((Ok(attempt), _)) => attempt,
            _ => Attempt::Lost,
        }
    }

    async fn permits(&self, bytes: usize) -> Option<[OwnedSemaphorePermit; 2]> {
        let bytes = u32::try_from(bytes.clamp(1, NODE_IN_FLIGHT_BYTES_MAX)).ok()?;
        // Were it to yield although there is room, the next submission of its group could overtake it.
        let count = unconstrained(Arc::clone(&self.count).acquire_owned()).await.ok()?;
        Some([count, unconstrained(Arc::clone(&self.bytes).acquire_many_owned(bytes)).await.ok()?])
    }
}

impl Waiting {
    fn push(&self, lane: Bytes, pending: Pending) {
        let mut lanes = self.lanes.lock();
        let was_empty = lanes.is_empty();
        lanes.push(lane, pending);
        drop(lanes);
        if was_empty {
            self.changed.notify_waiters();
        }
    }

    /// Until something waits, or it `is_over`.
    async fn until_any(&self, is_over: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if !self.lanes.lock().is_empty() || is_over() {
                return;
            }
            changed.await;
        }
    }

    fn record(&self, in_flight: usize) {
        if let Some(load) = &self.load {
            load.set(in_flight, self.lanes.lock().len());
        }
    }
}

/// One stream after the other, whenever something waits.
async fn run(
    leads: Leads,
    address: String,
    mut client: NodeClient,
    site: Arc<str>,
    waiting: Arc<Waiting>,
    open_timeout: Duration,
) {
    loop {
        waiting.until_any(|| false).await;
        let mut open = Open::new(Arc::clone(&waiting));
        let status = open.run(leads, &mut client, &site, open_timeout).await;
        drop(open);
        tracing::debug!(node = address, code = ?status.code(), "the submit stream has ended");
        sleep(RECONNECT_PAUSE).await;
    }
}

/// One stream. The transport's own task takes batches whenever it has room: each task that a submission passes costs time.
struct Pipeline {
    waiting: Arc<Waiting>,
    /// Absent when the stream has ended. Locked before the lanes.
    sent: Mutex<Option<Sent>>,
    batch_entries: ::metrics::Histogram,
}

#[derive(Default)]
struct Sent {
    in_flight: HashMap<u64, Pending>,
    last_id: u64,
}

impl Pipeline {
    /// The requests of the stream. The first names the `site`.
    fn batches(self: Arc<Self>, site: String) -> impl Stream<Item = SubmitRequest> {
        stream::unfold((self, site, false), |(this, site, is_busy)| async move {
            this.waiting.until_any(|| this.sent.lock().is_none()).await;
            if is_busy {
                // The first submission of a read wakes this task ahead of those that bring the others.
                yield_now().await;
            }
            let (submissions, in_flight) = this.batch()?;
            Some((SubmitRequest { submissions, site }, (this, String::new(), in_flight > 1)))
        })
    }

    /// Everything that waits, up to the bounds of a batch, and how many are in flight with it. Nothing if the stream has ended.
    fn batch(&self) -> Option<(Vec<Submission>, usize)> {
        let mut sent = self.sent.lock();
        let Sent { in_flight, last_id } = sent.as_mut()?;
        let mut lanes = self.waiting.lanes.lock();
        let (mut submissions, mut bytes) = (Vec::with_capacity(lanes.len().min(BATCH_SUBMISSIONS_MAX)), 0);
        while submissions.len() < BATCH_SUBMISSIONS_MAX {
            let fits = |next: &Pending| bytes == 0 || bytes + next.command.len() <= BATCH_BYTES_MAX;
            let Some(pending) = lanes.pop_if(fits) else { break };
            bytes += pending.command.len();
            *last_id += 1;
            let bytes = pending.command.clone();
            let (command, staged_digest) =
                if pending.is_staged { (Bytes::new(), bytes) } else { (bytes, Bytes::new()) };
            submissions.push(Submission { id: *last_id, shard: pending.shard, command, staged_digest });
            in_flight.insert(*last_id, pending);
        }
        drop(lanes);
        self.batch_entries.record(submissions.len() as f64);
        self.waiting.record(in_flight.len());
        Some((submissions, in_flight.len()))
    }

    fn change_in_flight(&self, change: impl FnOnce(&mut HashMap<u64, Pending>)) {
        if let Some(sent) = &mut *self.sent.lock() {
            change(&mut sent.in_flight);
            self.waiting.record(sent.in_flight.len());
        }
    }
}

/// The side of a stream that takes the answers. When it is dropped the stream ends, and everybody who waits is told.
struct Open {
    pipeline: Arc<Pipeline>,
    /// The node is known not to have read anything of it.
    is_unread: bool,
}

impl Open {
    fn new(waiting: Arc<Waiting>) -> Self {
        let (sent, batch_entries) = (Mutex::new(Some(Sent::default())), metrics::batch_entries());
        Self { pipeline: Arc::new(Pipeline { waiting, sent, batch_entries }), is_unread: false }
    }

    /// Returns why the stream has ended.
    async fn run(
        &mut self,
        leads: Leads,
        client: &mut NodeClient,
        site: &str,
        open_timeout: Duration,
    ) -> Status {
        // The first batch goes along with the call, so that a node which answers only when spoken to is not waited for.
        let mut request = Request::new(Arc::clone(&self.pipeline).batches(site.to_owned()));
        if leads == Leads::Another {
            request.metadata_mut().insert(PASS_ON_KEY, MetadataValue::from_static("1"));
        }
        match timeout(open_timeout, client.submit(request)).await {
            Ok(Ok(response)) => self.take_answers(response.into_inner()).await,
            Ok(Err(status)) => {
                // A node of another cluster refuses the call before it reads any of it.
                self.is_unread = never_connected(&status) || status.code() == Code::FailedPrecondition;
                status
            }
            Err(_) => Status::deadline_exceeded("the node did not open the stream"),
        }
    }

    async fn take_answers(&self, mut answers: Streaming<SubmitResponse>) -> Status {
        let mut sweep = ticker(ATTEMPT_TIMEOUT);
        loop {
            tokio::select! {
                answer = answers.message() => match answer {
                    Ok(Some(answer)) => self.pipeline.change_in_flight(|in_flight| settle(in_flight, answer)),
                    Ok(None) => return Status::unavailable("the node closed the stream"),
                    Err(status) => return status,
                },
                // Nobody waits any more for what was not answered in time; its place is given to others.
                _ = sweep.tick() => {
                    self.pipeline.change_in_flight(|in_flight| in_flight.retain(|_, one| !one.answer.is_closed()));
                }
            }
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let Pipeline { waiting, sent, .. } = &*self.pipeline;
        let sent = sent.lock().take().unwrap_or_default();
        for pending in sent.in_flight.into_values() {
            let _ = pending.answer.send(if self.is_unread { Attempt::NotSent } else { Attempt::Lost });
        }
        let mut unsent = mem::take(&mut *waiting.lanes.lock());
        while let Some(pending) = unsent.pop_if(|_| true) {
            let _ = pending.answer.send(Attempt::NotSent);
        }
        waiting.record(0);
        waiting.changed.notify_waiters();
    }
}

fn settle(in_flight: &mut HashMap<u64, Pending>, response: SubmitResponse) {
    for answer in response.outcomes {
        if let (Some(pending), Some(outcome)) = (in_flight.remove(&answer.id), answer.outcome) {
            let _ = pending.answer.send(Attempt::Answered(Box::new(outcome)));
        }
    }
}

/// The connection was never made, so nothing was sent over it.
fn never_connected(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

//! The sending side of replication: one stream for each peer and shard, with a lane for each of openraft's sessions.
//!
//! A peer's streams share a connection and take turns on it, so the backlog of one shard does not hold up the others.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use concordat_proto::raft::v1::{
    AppendResult, LaneAppend, LaneClose, ReplicateRequest, ReplicateResponse, replicate_request::Request,
    replicate_response::Response,
};
use futures::{Stream, StreamExt, future::ready};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use service_kit::pacing::Progress;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{
    commit_notice::NoticeDelay,
    peer::{Peer, PeerError},
    wire,
};
use crate::{
    limits,
    storage::types::{LogId, TypeConfig},
    types::ShardId,
};

/// The replication stream of one shard to one peer. Opened when a lane needs it, and again after it broke.
#[derive(Default)]
pub(super) struct PeerStream {
    link: tokio::sync::Mutex<Option<Arc<Link>>>,
    /// Changes while requests wait for a link that carries bytes. Reset by each answer, and when a lane ends.
    pub(super) progress: Progress,
}

/// One open stream.
struct Link {
    out: mpsc::Sender<ReplicateRequest>,
    lanes: Arc<Lanes>,
    next_lane: AtomicU64,
    progress: Progress,
}

/// Where the answers of each lane go. None once the stream broke.
type Lanes = Mutex<Option<HashMap<u64, mpsc::Sender<LaneEvent>>>>;

enum LaneEvent {
    Result(AppendResult),
    Failed(String),
}

impl PeerStream {
    /// Opens a lane for one replication session of one shard.
    pub(crate) async fn open_lane(
        &self,
        peer: Arc<Peer>,
        shard: ShardId,
        limit: Duration,
    ) -> Result<Lane, PeerError> {
        let mut link = self.link.lock().await;
        if let Some(lane) = link.as_ref().and_then(|link| link.open_lane(&peer, shard)) {
            return Ok(lane);
        }
        let fresh = Link::connect(&peer, self.progress.clone(), limit).await?;
        let lane =
            fresh.open_lane(&peer, shard).ok_or_else(|| peer.broken("the stream failed immediately"))?;
        *link = Some(fresh);
        Ok(lane)
    }
}

impl Link {
    async fn connect(peer: &Peer, progress: Progress, limit: Duration) -> Result<Arc<Self>, PeerError> {
        let (out, requests) = mpsc::channel(limits::PEER_QUEUE);
        let hello = ReplicateRequest { request: peer.hello().map(Request::Hello) };
        out.try_send(hello).map_err(|_| peer.broken("the queue of a new stream is full"))?;
        let lanes = Arc::new(Mutex::new(Some(HashMap::new())));
        let open = lanes.clone();
        let requests = ReceiverStream::new(requests).filter(move |request| ready(is_wanted(request, &open)));
        let mut request = tonic::Request::new(requests);
        request.extensions_mut().insert(progress.clone());
        let mut client = peer.bulk();
        let answers = peer.ask(limit, client.replicate(request)).await?;
        let link = Arc::new(Self { out, lanes, next_lane: AtomicU64::new(1), progress });
        tokio::spawn(dispatch(link.clone(), answers, peer.node_id()));
        Ok(link)
    }

    fn open_lane(self: &Arc<Self>, peer: &Arc<Peer>, shard: ShardId) -> Option<Lane> {
        let id = self.next_lane.fetch_add(1, Ordering::Relaxed);
        // One more than may be under way, for the message that ends the lane.
        let (events_in, events) = mpsc::channel(limits::LANE_REQUESTS + 1);
        self.lanes.lock().as_mut()?.insert(id, events_in);
        Some(Lane { id, shard, peer: peer.clone(), link: self.clone(), events })
    }
}

/// The entries of a lane that has ended would only delay those of the next one.
fn is_wanted(request: &ReplicateRequest, lanes: &Lanes) -> bool {
    match &request.request {
        Some(Request::Append(append)) => {
            lanes.lock().as_ref().is_some_and(|open| open.contains_key(&append.lane))
        }
        _ => true,
    }
}

/// Hands answers to their lanes until the stream breaks; then every lane learns of it, since its sender is gone.
async fn dispatch(link: Arc<Link>, mut answers: Streaming<ReplicateResponse>, peer: u64) {
    loop {
        let (lane, event) = match answers.message().await {
            Ok(Some(ReplicateResponse { response: Some(Response::Result(r)) })) => {
                let Some(result) = r.result else { break };
                (r.lane, LaneEvent::Result(result))
            }
            Ok(Some(ReplicateResponse { response: Some(Response::Failed(f)) })) => {
                (f.lane, LaneEvent::Failed(f.message))
            }
            Ok(Some(ReplicateResponse { response: None })) => {
                tracing::warn!(
                    peer,
                    "an empty answer on the replication stream: both nodes must run the same version"
                );
                break;
            }
            Ok(None) => break,
            Err(status) => {
                tracing::info!(peer, "the replication stream ended: {}", status.message());
                break;
            }
        };
        let mut lanes = link.lanes.lock();
        let Some(lanes) = lanes.as_mut() else { break };
        // A lane that is gone wants no answer. A full one is a peer that answers what it was not asked.
        if let Some(to) = lanes.get(&lane)
            && let Err(mpsc::error::TrySendError::Full(_)) = to.try_send(event)
        {
            tracing::warn!(peer, "more answers than requests on the replication stream");
            break;
        }
    }
    *link.lanes.lock() = None;
}

/// One replication session of one shard.
pub(crate) struct Lane {
    id: u64,
    shard: ShardId,
    peer: Arc<Peer>,
    link: Arc<Link>,
    events: mpsc::Receiver<LaneEvent>,
}

impl Drop for Lane {
    fn drop(&mut self) {
        if let Some(lanes) = self.link.lanes.lock().as_mut() {
            lanes.remove(&self.id);
        }
        self.link.progress.reset();
        let close = Request::Close(LaneClose { lane: self.id });
        // With a full queue the receiver keeps an idle lane until the stream ends; its number of lanes is bounded.
        let _ = self.link.out.try_send(ReplicateRequest { request: Some(close) });
    }
}

/// A lane with its requests under way.
struct Session<S> {
    lane: Lane,
    input: S,
    input_ended: bool,
    /// Bytes of each request that is not answered yet, oldest first.
    under_way: VecDeque<usize>,
    bytes_under_way: usize,
    progress_limit: Duration,
    deadline: Instant,
    /// The progress of the link when `deadline` was set.
    carried: u64,
    /// Up to where the log was sent. None before the first request.
    sent: Option<Option<LogId>>,
    /// A notice of what was committed, which waits for entries to go with, and until when.
    notice: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    notice_delay: NoticeDelay,
    ended: bool,
}

impl<S> Drop for Session<S> {
    /// A message cannot be cut short within its stream. After an election, the former leader's would take a slow link from the new leader.
    fn drop(&mut self) {
        let link = &self.lane.link;
        if self.bytes_under_way > limits::ABANDONED_BYTES && link.lanes.lock().take().is_some() {
            link.progress.cancel();
        }
    }
}

impl Lane {
    /// Sends all of `input`, a bounded part of it ahead of the answers, and returns the answers in order. Ends with an error
    /// when an answer is owed, and for `progress_limit` none has come and the link has carried nothing towards one.
    pub(crate) fn run<S>(
        self,
        input: S,
        progress_limit: Duration,
    ) -> impl Stream<Item = Result<wire::AppendResult, PeerError>> + Send
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let session = Session {
            lane: self,
            input,
            input_ended: false,
            under_way: VecDeque::new(),
            bytes_under_way: 0,
            progress_limit,
            deadline: Instant::now() + progress_limit,
            carried: 0,
            sent: None,
            notice: None,
            notice_delay: NoticeDelay::default(),
            ended: false,
        };
        futures::stream::unfold(session, |mut session| async move {
            let answer = session.next_answer().await?;
            session.ended = !matches!(answer, Ok(Ok(_)));
            Some((answer, session))
        })
    }
}

impl<S> Session<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    async fn next_answer(&mut self) -> Option<Result<wire::AppendResult, PeerError>> {
        loop {
            if self.ended || (self.input_ended && self.under_way.is_empty() && self.notice.is_none()) {
                return None;
            }
            let may_send =
                self.under_way.len() < limits::LANE_REQUESTS && self.bytes_under_way < limits::LANE_BYTES;
            let notice_at = self.notice.as_ref().map_or(self.deadline, |(_, at)| *at);
            let sent = tokio::select! {
                biased;
                event = self.lane.events.recv(), if !self.under_way.is_empty() => return Some(self.answered(event)),
                request = self.input.next(), if may_send && !self.input_ended => self.take(request).await,
                () = sleep_until(notice_at), if may_send && self.notice.is_some() => self.send_notice().await,
                () = sleep_until(self.deadline), if !self.under_way.is_empty() => self.check_progress(),
            };
            if let Err(error) = sent {
                return Some(Err(error));
            }
        }
    }

    async fn take(&mut self, request: Option<AppendEntriesRequest<TypeConfig>>) -> Result<(), PeerError> {
        let Some(request) = request else {
            self.input_ended = true;
            return self.send_notice().await;
        };
        let (now, waiting) = (Instant::now(), self.notice.take());
        // What was sent before proves that the logs match up to here: this says only that more is committed. Entries that come
        // soon say so, too; their answer stands for both.
        if request.entries.is_empty() && self.sent.as_ref() == Some(&request.prev_log_id) {
            let delay = self.notice_delay.on_commit(now);
            // Not through the timer, which rounds up to the next millisecond.
            if !delay.is_zero() {
                self.notice = Some((request, waiting.map_or(now + delay, |(_, at)| at)));
                return Ok(());
            }
        } else {
            self.notice_delay.on_entries(now, request.entries.len(), waiting.is_some());
        }
        self.send(request).await
    }

    async fn send_notice(&mut self) -> Result<(), PeerError> {
        match self.notice.take() {
            Some((notice, _)) => self.send(notice).await,
            None => Ok(()),
        }
    }

    fn answered(&mut self, event: Option<LaneEvent>) -> Result<wire::AppendResult, PeerError> {
        match event {
            Some(LaneEvent::Result(result)) => {
                self.bytes_under_way -= self.under_way.pop_front().unwrap_or(0);
                self.lane.link.progress.reset();
                self.extend_deadline();
                wire::result_in(result).map_err(|malformed| self.lane.peer.broken(malformed))
            }
            Some(LaneEvent::Failed(message)) => Err(self.lane.peer.broken(message)),
            None => Err(self.lane.peer.broken("the replication stream ended")),
        }
    }

    async fn send(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Result<(), PeerError> {
        self.sent = Some(request.entries.last().map(|last| last.log_id).or(request.prev_log_id));
        let append = wire::append_out(request);
        let bytes = prost::Message::encoded_len(&append);
        let request = LaneAppend { lane: self.lane.id, shard: self.lane.shard, append: Some(append) };
        if self.under_way.is_empty() {
            self.extend_deadline();
        }
        let link = self.lane.link.clone();
        let room = loop {
            tokio::select! {
                biased;
                room = link.out.reserve() => break room,
                () = sleep_until(self.deadline) => self.check_progress()?,
            }
        };
        let room = room.map_err(|_| self.lane.peer.broken("the replication stream ended"))?;
        room.send(ReplicateRequest { request: Some(Request::Append(request)) });
        self.under_way.push_back(bytes);
        self.bytes_under_way += bytes;
        Ok(())
    }

    fn extend_deadline(&mut self) {
        (self.deadline, self.carried) =
            (Instant::now() + self.progress_limit, self.lane.link.progress.bytes());
    }

    /// The deadline has passed without an answer.
    fn check_progress(&mut self) -> Result<(), PeerError> {
        if self.lane.link.progress.bytes() == self.carried {
            return Err(self.lane.peer.broken(format!("no progress within {:?}", self.progress_limit)));
        }
        self.extend_deadline();
        Ok(())
    }
}

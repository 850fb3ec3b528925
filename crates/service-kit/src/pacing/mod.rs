//! Sends bulk data over HTTP/2 no faster than the link carries it.
//!
//! Left to itself, TCP fills every buffer on the way. On a slow link these hold many seconds of data, and whatever has a deadline waits behind
//! them: heartbeats, votes, and the pings that keep the connection open. A [`Pacer`] hands bodies to hyper in pieces, and only while its
//! window has room. A PING frame follows each piece, and the acknowledgement says that the piece has arrived and how long that took. Every
//! peer answers pings, so the receiver needs to know nothing of this.
//!
//! The bodies of one pacer take turns, so a small message does not wait for a large one of another call.

mod marking;
mod window;

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryFutureExt, future::BoxFuture};
use http::Response;
use http_body::Frame;
use tokio::time::Instant;
use tonic::{Status, body::Body};

pub(crate) use self::marking::Marking;
use self::window::{Mark, Window};
use crate::{
    keepalive::Side,
    net::{Incoming, Io, Network, SharedNetwork},
};

/// A body may begin with this many bytes without waiting for its turn, so that a stream opens within a round trip.
const GREETING_BYTES: usize = 256;

/// Counts bytes that have crossed the link while a body waited for its turn, its own and those of others. As long as the count changes,
/// the body is held up by a link that works. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    bytes: AtomicU64,
    cancellations: AtomicU64,
}

impl Progress {
    /// The count.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Counts more.
    pub fn add(&self, bytes: usize) {
        self.0.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Starts again at 0.
    pub fn reset(&self) {
        self.0.bytes.store(0, Ordering::Relaxed);
    }

    /// Fails the bodies that are being sent with this count, before their next piece. That resets their streams.
    pub fn cancel(&self) {
        self.0.cancellations.fetch_add(1, Ordering::Relaxed);
    }

    fn cancellations(&self) -> u64 {
        self.0.cancellations.load(Ordering::Relaxed)
    }
}

/// The window of one accepted connection, or of the connections of one channel. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Pacer(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Bodies that are being paced. Without one, the connection is left alone.
    bodies: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    origin: Instant,
    window: Window,
    /// Handed to hyper, and not written yet.
    queued: usize,
    /// Written, and followed by a ping that is not answered yet.
    unconfirmed: usize,
    /// At most one for each body, in the order of their turns.
    waiting: VecDeque<Waiter>,
    next_body: u64,
}

#[derive(Debug)]
struct Waiter {
    body: u64,
    waker: Waker,
    progress: Progress,
}

impl Default for State {
    fn default() -> Self {
        let (window, queued, unconfirmed, waiting, next_body) = Default::default();
        Self { origin: Instant::now(), window, queued, unconfirmed, waiting, next_body }
    }
}

impl State {
    fn wake_next(&self) {
        if let Some(next) = self.waiting.front() {
            next.waker.wake_by_ref();
        }
    }
}

impl Pacer {
    /// `body` must be sent over a connection that this pacer measures.
    pub(crate) fn pace(&self, body: Body, progress: Progress) -> Body {
        self.0.bodies.fetch_add(1, Ordering::Relaxed);
        let id = {
            let mut state = self.lock();
            state.next_body += 1;
            state.next_body
        };
        let (pacer, cancellations) = (self.clone(), progress.cancellations());
        Body::new(Paced { pacer, id, body, rest: Bytes::new(), has_begun: false, progress, cancellations })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A connection writes `bytes` of data, after `unmarked` ones. Returns a mark if a ping is to follow them.
    fn written(&self, bytes: usize, unmarked: &mut usize) -> Option<Mark> {
        if bytes == 0 || self.0.bodies.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut state = self.lock();
        state.queued = state.queued.saturating_sub(bytes);
        *unmarked += bytes;
        if *unmarked < state.window.piece() {
            // Nothing will confirm these bytes, so they take no room.
            state.wake_next();
            return None;
        }
        let bytes = std::mem::take(unmarked);
        state.unconfirmed += bytes;
        let (sent_at, ahead) = (state.origin.elapsed(), state.unconfirmed);
        Some(Mark { sent_at, bytes, ahead, demand: ahead + state.queued })
    }

    fn confirmed(&self, mark: Mark) {
        let mut state = self.lock();
        let now = state.origin.elapsed();
        state.unconfirmed -= mark.bytes;
        state.window.confirm(mark, now);
        state.waiting.iter().for_each(|waiter| waiter.progress.add(mark.bytes));
        state.wake_next();
    }

    /// A connection has ended before `bytes` were confirmed.
    fn lost(&self, bytes: usize) {
        let mut state = self.lock();
        state.unconfirmed -= bytes;
        state.window.restart();
        state.wake_next();
    }
}

struct Paced {
    pacer: Pacer,
    id: u64,
    body: Body,
    /// Taken from `body`, and not handed on yet.
    rest: Bytes,
    has_begun: bool,
    progress: Progress,
    /// Those of `progress` before this body.
    cancellations: u64,
}

impl Paced {
    fn poll_piece(&mut self, cx: &Context<'_>) -> Poll<Bytes> {
        let (wanted, mut state) = (self.rest.len(), self.pacer.lock());
        let allowed = if !std::mem::replace(&mut self.has_begun, true) && wanted <= GREETING_BYTES {
            Some(wanted)
        } else if state.waiting.front().is_none_or(|next| next.body == self.id) {
            let (in_flight, now) = (state.queued + state.unconfirmed, state.origin.elapsed());
            state.window.allows(wanted, in_flight, now)
        } else {
            None
        };
        if let Some(bytes) = allowed {
            state.queued += bytes;
            if state.waiting.front().is_some_and(|next| next.body == self.id) {
                state.waiting.pop_front();
                state.wake_next();
            }
            return Poll::Ready(self.rest.split_to(bytes));
        }
        if let Some(waiter) = state.waiting.iter_mut().find(|waiter| waiter.body == self.id) {
            waiter.waker.clone_from(cx.waker());
        } else {
            let (waker, progress) = (cx.waker().clone(), self.progress.clone());
            state.waiting.push_back(Waiter { body: self.id, waker, progress });
        }
        Poll::Pending
    }
}

impl http_body::Body for Paced {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.progress.cancellations() != this.cancellations {
            return Poll::Ready(Some(Err(Status::cancelled("the rest is no longer needed"))));
        }
        while this.rest.is_empty() {
            match ready!(Pin::new(&mut this.body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => this.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        this.poll_piece(cx).map(|piece| Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

impl Drop for Paced {
    fn drop(&mut self) {
        self.pacer.0.bodies.fetch_sub(1, Ordering::Relaxed);
        let mut state = self.pacer.lock();
        state.waiting.retain(|waiter| waiter.body != self.id);
        // hyper drops the pieces of a call that was reset, and they must not fill the window for ever.
        state.queued = 0;
        state.wake_next();
    }
}

/// Lets a server of HTTP/2 pace responses on these connections. It also needs [`pace_response`] as a layer.
pub fn for_server(incoming: Incoming) -> Incoming {
    let (local, age) = (incoming.local_addr(), incoming.connection_age());
    let paced = |io: io::Result<Io>| async { Some(io.ok()?.paced_by(Pacer::default(), Side::Server)) };
    Incoming::new(local, incoming.filter_map(paced)).with_connection_age(age)
}

/// Paces a response if its handler has put [the connection's pacer](crate::net::PeerInfo::pacer) into its extensions.
pub fn pace_response(mut response: Response<Body>) -> Response<Body> {
    match response.extensions_mut().remove::<Pacer>() {
        Some(pacer) => response.map(|body| pacer.pace(body, Progress::default())),
        None => response,
    }
}

/// `network` with connections that `pacer` measures.
pub(crate) fn for_client(network: SharedNetwork, pacer: Pacer) -> SharedNetwork {
    Arc::new(Dialing { network, pacer })
}

struct Dialing {
    network: SharedNetwork,
    pacer: Pacer,
}

impl Network for Dialing {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let pacer = self.pacer.clone();
        self.network.dial(address).map_ok(|io| io.paced_by(pacer, Side::Client)).boxed()
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        self.network.listen(address)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;

    #[tokio::test]
    async fn a_cancelled_body_sends_no_further_piece_and_a_later_one_is_unaffected() {
        let (pacer, progress) = (Pacer::default(), Progress::default());
        let large = || pacer.pace(Body::new(Full::new(Bytes::from(vec![0; 1 << 20]))), progress.clone());
        let mut first = large();
        assert!(first.frame().await.unwrap().is_ok());
        progress.cancel();
        assert!(first.frame().await.unwrap().is_err());
        assert!(large().frame().await.unwrap().is_ok());
    }
}

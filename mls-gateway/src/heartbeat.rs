//! Heartbeats on quiet streams. Proxies that terminate HTTP cut a response that carries nothing for a minute, whatever pings pass.
//!
//! A heartbeat is an empty protobuf message: a response without an event, which clients skip like an event of a later version.
//! When one stream needs a heartbeat, all streams of its connection send one, so that they wake a radio together.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    StreamExt,
    future::{BoxFuture, Either},
};
use http::{HeaderValue, Request, Response};
use hyper::body::{Body as HttpBody, Frame};
use service_kit::keepalive::IDLE_INTERVAL;
use tokio::time::{Instant, Sleep, sleep};
use tokio_stream::wrappers::WatchStream;
use tonic::{Status, body::Body};
use tower::{Layer, Service};

use crate::admission::{Beats, Connection};

/// The default of `--heartbeat-seconds`.
pub const HEARTBEAT_SECONDS: u32 = IDLE_INTERVAL.as_secs() as u32;

/// Streams that wait for events. `SubmitStream` is not among them: its callers may take each response for the answer to a request, and a
/// quiet one that is cut has nothing under way.
const STREAMS: [&str; 5] = [
    "/concordat.gateway.v1.Gateway/Listen",
    "/concordat.gateway.v1.Gateway/Subscribe",
    "/concordat.gateway.v1.Gateway/WatchWelcomes",
    "/concordat.gateway.v1.People/WatchInbox",
    "/concordat.gateway.v1.DimlsGroups/SubscribeItems",
];

/// gRPC's frame of a message of no bytes.
const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

/// Sends a heartbeat when a stream was quiet for this long; never if it is zero. Goes inside the gRPC-Web layer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeartbeatLayer(pub(crate) Duration);

impl Default for HeartbeatLayer {
    fn default() -> Self {
        Self(Duration::from_secs(HEARTBEAT_SECONDS.into()))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Heartbeats<S> {
    inner: S,
    interval: Duration,
}

impl<S> Layer<S> for HeartbeatLayer {
    type Service = Heartbeats<S>;

    fn layer(&self, inner: S) -> Heartbeats<S> {
        Heartbeats { inner, interval: self.0 }
    }
}

impl<S, B> Service<Request<B>> for Heartbeats<S>
where
    S: Service<Request<B>, Response = Response<Body>, Future: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let is_stream = STREAMS.contains(&request.uri().path());
        let beats = request.extensions().get::<Connection>().filter(|_| is_stream).map(|of| of.beats.clone());
        let (responding, interval) = (self.inner.call(request), self.interval);
        if !is_stream {
            return Either::Left(responding);
        }
        Either::Right(Box::pin(async move {
            let mut response = responding.await?;
            // nginx would otherwise hold gRPC-Web's events back until its buffer is full.
            response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
            // An error comes without a body, and has to stay so.
            if interval.is_zero() || response.body().is_end_stream() {
                return Ok(response);
            }
            Ok(response.map(|body| Body::new(Beating::new(body, interval, beats.unwrap_or_default()))))
        }))
    }
}

/// tonic puts only whole messages into a frame, so a heartbeat fits between any two.
struct Beating {
    body: Body,
    interval: Duration,
    last_sent: Instant,
    beats: Beats,
    due: WatchStream<()>,
    /// Not moved at every message: when it fires early, it is set again.
    timer: Pin<Box<Sleep>>,
}

impl Beating {
    fn new(body: Body, interval: Duration, beats: Beats) -> Self {
        let due = WatchStream::from_changes(beats.subscribe());
        Self { body, interval, beats, due, last_sent: Instant::now(), timer: Box::pin(sleep(interval)) }
    }
}

impl HttpBody for Beating {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.last_sent = Instant::now();
            return Poll::Ready(frame);
        }
        while self.due.poll_next_unpin(context).is_pending() {
            ready!(self.timer.as_mut().poll(context));
            let due = self.last_sent + self.interval;
            if due <= Instant::now() {
                self.beats.send_replace(());
            } else {
                self.timer.as_mut().reset(due);
            }
        }
        self.last_sent = Instant::now();
        Poll::Ready(Some(Ok(Frame::data(EMPTY_MESSAGE))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::stream;
    use http_body_util::{BodyExt, StreamBody};
    use tower::{ServiceExt, service_fn};

    use super::*;

    /// When, in seconds, the frames of a response come whose server sends after 15 and after 85 seconds. Heartbeats are negative.
    async fn frames(path: &str, seconds: u64) -> Vec<i64> {
        let server = service_fn(async |_: Request<()>| {
            let events = stream::iter([15, 70]).then(async |pause| {
                sleep(Duration::from_secs(pause)).await;
                Ok::<_, Status>(Frame::data(Bytes::from_static(b"event")))
            });
            Ok::<_, Infallible>(Response::new(Body::new(StreamBody::new(events))))
        });
        let (begin, request) = (Instant::now(), Request::post(path).body(()).unwrap());
        let response =
            HeartbeatLayer(Duration::from_secs(seconds)).layer(server).oneshot(request).await.unwrap();
        let at = |data: Result<Bytes, Status>| {
            i64::try_from(begin.elapsed().as_secs()).unwrap()
                * if data.unwrap() == EMPTY_MESSAGE { -1 } else { 1 }
        };
        response.into_body().into_data_stream().map(at).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn the_streams_of_a_connection_send_their_heartbeats_together() {
        let (beats, begin) = (Beats::default(), Instant::now());
        let times = async |opened_after| -> Vec<_> {
            sleep(Duration::from_secs(opened_after)).await;
            let quiet = Body::new(StreamBody::new(stream::pending::<Result<Frame<Bytes>, Status>>()));
            let frames = Beating::new(quiet, IDLE_INTERVAL, beats.clone()).into_data_stream();
            frames.take(3).map(|_| begin.elapsed().as_secs()).collect().await
        };
        assert_eq!(tokio::join!(times(0), times(20)), (vec![47, 94, 141], vec![47, 94, 141]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_comes_only_when_a_stream_of_events_was_quiet() {
        for path in STREAMS {
            assert_eq!(frames(path, 20).await, [15, -35, -55, -75, 85], "{path}");
        }
        assert_eq!(frames(STREAMS[0], 0).await, [15, 85]);
        assert_eq!(frames("/concordat.gateway.v1.Gateway/Submit", 20).await, [15, 85]);
    }
}

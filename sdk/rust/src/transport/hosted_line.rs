//! The way to a gateway in WebAssembly: the hosting program makes the calls, and says whose they are.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut, Bytes};
use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tonic::{Request, Status, body::Body, codegen::Service};

use crate::{
    limits::CALL_TIMEOUT,
    model::{CallError, DeviceProof},
};

/// What stands before each message in gRPC: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// The host program's interface for making gRPC calls.
pub trait Host: Send + Sync + 'static {
    /// Calls `/package.Service/Method` with one encoded message, and returns the stream of encoded responses.
    /// Dropping the stream cancels the call. `device` is the value of the `concordat-device` header.
    ///
    /// The path `/attachments/HASH/GROUP` uploads a file instead. Its responses are the bytes sent so far, in decimal.
    fn call(
        &self,
        path: &str,
        request: Bytes,
        timeout: Option<Duration>,
        device: Option<&str>,
    ) -> BoxStream<'static, Result<Bytes, Status>>;
}

/// A host, as tonic's clients want it.
#[derive(Clone)]
pub(crate) struct Channel(Arc<dyn Host>);

#[derive(Clone, Copy)]
struct Timeout(Duration);

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (host, (head, body)) = (Arc::clone(&self.0), request.into_parts());
        async move {
            let message = body.collect().await?.to_bytes().slice(PREFIX_BYTES..);
            let timeout = head.extensions.get().map(|Timeout(timeout)| *timeout);
            let device = head.extensions.get().map(DeviceProof::as_str);
            let frames = host.call(head.uri.path(), message, timeout, device).map(|answer| answer.map(frame));
            let mut trailers = http::HeaderMap::new();
            Status::ok("").add_header(&mut trailers)?;
            let frames = frames.chain(stream::iter([Ok(Frame::trailers(trailers))]));
            Ok(http::Response::new(Body::new(StreamBody::new(frames))))
        }
        .boxed()
    }
}

fn frame(message: Bytes) -> Frame<Bytes> {
    let mut framed = Vec::with_capacity(PREFIX_BYTES + message.len());
    framed.put_u8(0);
    framed.put_u32(message.len() as u32);
    framed.put(message);
    Frame::data(framed.into())
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Channel")
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) channel: Channel,
    device: Arc<OnceLock<DeviceProof>>,
}

impl Line {
    pub(crate) fn through(host: Arc<dyn Host>) -> Self {
        Line { channel: Channel(host), device: Arc::default() }
    }

    /// From now on, also for clones.
    pub(crate) fn set_device(&self, proof: Option<DeviceProof>) {
        if let Some(proof) = proof {
            self.device.get_or_init(|| proof);
        }
    }

    pub(super) fn put_file(
        &self,
        hash: &str,
        group: Option<&group_log::GroupId>,
        ciphertext: Bytes,
    ) -> super::CallStream<u64> {
        let path = format!("/attachments/{hash}/{}", group.map(hex::encode).unwrap_or_default());
        let answers =
            self.channel.0.call(&path, ciphertext, None, self.device.get().map(DeviceProof::as_str));
        answers.map(|sent| Ok(String::from_utf8_lossy(&sent?).parse().unwrap_or(0))).boxed()
    }

    pub(crate) fn request<T>(&self, message: T) -> Result<Request<T>, CallError> {
        let mut request = Request::new(message);
        if let Some(proof) = self.device.get() {
            request.extensions_mut().insert(proof.clone());
        }
        Ok(request)
    }

    /// A request that must be answered within [`CALL_TIMEOUT`].
    pub(crate) fn timed<T>(&self, message: T) -> Result<Request<T>, CallError> {
        let mut request = self.request(message)?;
        request.extensions_mut().insert(Timeout(CALL_TIMEOUT));
        Ok(request)
    }
}

//! The gateway's attachment store, with the credentials of all other calls.

use std::{
    convert::Infallible,
    fmt,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::convert::REVOKED;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, channel::mpsc, stream};
use group_log::GroupId;
use http::{
    Request, Response,
    header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER},
    request::Builder,
};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};
use service_kit::{channel::Channel, net::SharedNetwork};
use tonic::{Code, body::Body, codegen::Service, transport::Endpoint};

use super::{CallError, CallStream, line::Line};
use crate::{limits::TRANSFER_TIMEOUT, runtime::timeout};

const CHUNK_BYTES: usize = 64 * 1024;
const ERROR_BYTES: usize = 1024;

/// The connection of all files that are in transit. On the client's own, calls and pings would wait behind them on a slow line.
pub(super) struct Transfers {
    endpoint: Endpoint,
    network: SharedNetwork,
    open: Mutex<Weak<Channel>>,
}

impl Transfers {
    pub(super) fn new(endpoint: Endpoint, network: SharedNetwork) -> Self {
        Transfers { endpoint, network, open: Mutex::default() }
    }

    /// The connection closes with the last of these, so that it does not wake a radio.
    fn channel(&self) -> Arc<Channel> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let channel =
            open.upgrade().unwrap_or_else(|| Arc::new(Channel::lazy(&self.endpoint, self.network.clone())));
        *open = Arc::downgrade(&channel);
        channel
    }
}

impl fmt::Debug for Transfers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transfers")
    }
}

impl Line {
    pub(super) fn put_file(&self, hash: &str, group: Option<&GroupId>, ciphertext: Bytes) -> CallStream<u64> {
        // The queue has at most one number for each chunk.
        let (total, (report, progress)) = (ciphertext.len(), mpsc::unbounded());
        let chunks = stream::iter((0..total).step_by(CHUNK_BYTES)).map(move |start| {
            _ = report.unbounded_send(Ok(Some(start as u64)));
            Ok::<_, Infallible>(Frame::data(ciphertext.slice(start..total.min(start + CHUNK_BYTES))))
        });
        let request = Request::put(format!("/attachments/{hash}?renew"))
            .header(CONTENT_LENGTH, total)
            .header(CONTENT_TYPE, "application/octet-stream");
        let request = group
            .iter()
            .fold(request, |request, group| request.header("concordat-group", hex::encode(group)));
        let stored =
            self.clone().send(request, Body::new(StreamBody::new(chunks))).map_ok(|_| None).into_stream();
        let steps =
            stream::select(progress, stored).scan((), |(), step| std::future::ready(step.transpose()));
        // Buffers take half a megabyte at once, and nothing seems to move while a slow line drains them.
        while_moving(steps.boxed(), 3 * TRANSFER_TIMEOUT, self.transfers.channel())
    }

    pub(super) fn get_file(&self, hash: &str) -> CallStream<Bytes> {
        let response = self.clone().send(Request::get(format!("/attachments/{hash}")), Body::empty());
        while_moving(
            response.map_ok(|body| body.into_data_stream().err_into()).try_flatten_stream().boxed(),
            TRANSFER_TIMEOUT,
            self.transfers.channel(),
        )
    }

    async fn send(mut self, request: Builder, body: Body) -> Result<Body, CallError> {
        let mut request = request
            .body(body)
            .map_err(|error| CallError::of_store(Code::InvalidArgument, "MALFORMED", error.to_string()))?;
        request.headers_mut().extend(self.request(())?.into_parts().0.into_headers());
        self.channel.inner = Channel::clone(&self.transfers.channel());
        accepted(self.channel.call(request).await?).await
    }
}

fn while_moving<T: Send + 'static>(
    steps: CallStream<T>,
    limit: Duration,
    held: Arc<Channel>,
) -> CallStream<T> {
    let limited = stream::try_unfold((steps, held), move |(mut steps, held)| async move {
        let step = timeout(limit, steps.try_next())
            .await
            .map_err(|_| CallError::lost("the transfer makes no progress"))??;
        Ok(step.map(|step| (step, (steps, held))))
    });
    limited.boxed()
}

async fn accepted(response: Response<Body>) -> Result<Body, CallError> {
    let (head, body) = response.into_parts();
    let header = |name: &str| head.headers.get(name)?.to_str().ok();
    // Such a gateway answers with the status 200, as to an unknown gRPC call.
    if header("grpc-status") == Some("12") {
        let message = "this gateway serves no attachments, or a proxy has no route to them; upgrade it, or check the route";
        return Err(CallError::of_store(Code::Unimplemented, "NO_STORE", message));
    }
    // A web page has another type.
    if head.status.is_success() && header("content-type") == Some("application/octet-stream") {
        return Ok(body);
    }
    let Some(cause) = header("concordat-reason") else {
        return Err(CallError::lost(format!(
            "a proxy has answered {}; it has to pass on GET and PUT of /attachments/",
            head.status
        )));
    };
    let code = match head.status.as_u16() {
        401 => Code::Unauthenticated,
        // A site may not have announced the file yet.
        404 | 408 | 429 | 503 => Code::Aborted,
        _ => Code::FailedPrecondition,
    };
    let text =
        Limited::new(body, ERROR_BYTES).collect().await.map(|text| text.to_bytes()).unwrap_or_default();
    let mut error = CallError::of_store(code, cause, String::from_utf8_lossy(&text).trim());
    error.retry_after =
        header(RETRY_AFTER.as_str()).and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
    error.facts.extend((cause == "DEVICE_REVOKED").then(|| (REVOKED.into(), "true".into())));
    Err(error)
}

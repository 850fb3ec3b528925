//! The gateway's attachment store, with the credentials of all other calls.

use std::{
    convert::Infallible,
    fmt,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::convert::REVOKED;
use futures::{
    FutureExt, SinkExt, Stream, StreamExt, TryFutureExt, TryStreamExt, channel::mpsc, future::ready, stream,
};
use group_log::GroupId;
use http::{
    Request, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE, RANGE, RETRY_AFTER},
    request::Builder,
};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};
use service_kit::{channel::Channel, net::SharedNetwork};
use tokio::{sync::Semaphore, time::sleep};
use tonic::{Code, body::Body, codegen::Service, transport::Endpoint};

use super::{CallError, CallStream, line::Line, resume::Retries};
use crate::{limits::TRANSFER_TIMEOUT, runtime::timeout};

const CHUNK_BYTES: usize = 64 * 1024;
const ERROR_BYTES: usize = 1024;
/// In each direction. A gateway allows a person twice as many.
const TRANSFERS_AT_ONCE: usize = 32;
/// A smaller upload starts again if it is cut. That saves the round trip which asks where to continue.
const RESUMABLE_BYTES: usize = 128 * 1024;

/// The connection of all files that are in transit. On the client's own, calls and pings would wait behind them on a slow line.
pub(super) struct Transfers {
    endpoint: Endpoint,
    network: SharedNetwork,
    open: Mutex<Weak<Channel>>,
    uploads: Semaphore,
    downloads: Semaphore,
}

impl Transfers {
    pub(super) fn new(endpoint: Endpoint, network: SharedNetwork) -> Self {
        let [uploads, downloads] = [TRANSFERS_AT_ONCE; 2].map(Semaphore::new);
        Transfers { endpoint, network, open: Mutex::default(), uploads, downloads }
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

/// An upload, across its attempts.
struct Upload {
    path: String,
    group: Option<String>,
    ciphertext: Bytes,
}

impl Line {
    pub(super) fn put_file(&self, hash: &str, group: Option<&GroupId>, ciphertext: Bytes) -> CallStream<u64> {
        let upload =
            Upload { path: format!("/attachments/{hash}"), group: group.map(hex::encode), ciphertext };
        let (line, (mut report, progress)) = (self.clone(), mpsc::channel(0));
        let uploading = async move {
            let (_turn, _open) = (line.transfers.uploads.acquire().await, line.transfers.channel());
            let mut retries = Retries::default();
            while let Err(error) = line.upload_rest(&upload, &mut retries, &mut report).await {
                line.pause_after(error, &mut retries).await?;
            }
            Ok(())
        };
        with_result(progress, uploading)
    }

    pub(super) fn get_file(&self, hash: &str) -> CallStream<Bytes> {
        let (line, path, (mut report, chunks)) =
            (self.clone(), format!("/attachments/{hash}"), mpsc::channel(0));
        let downloading = async move {
            let (_turn, _open) = (line.transfers.downloads.acquire().await, line.transfers.channel());
            let mut retries = Retries::default();
            while let Err(error) = line.download_rest(&path, &mut retries, &mut report).await {
                line.pause_after(error, &mut retries).await?;
            }
            Ok(())
        };
        with_result(chunks, downloading)
    }

    /// Returns the error if the transfer is given up.
    async fn pause_after(&self, error: CallError, retries: &mut Retries) -> Result<(), CallError> {
        let pause = retries.pause_after(&error).filter(|_| self.channel.switch.is_on()).ok_or(error)?;
        sleep(pause).await;
        Ok(())
    }

    async fn upload_rest(
        &self,
        upload: &Upload,
        retries: &mut Retries,
        report: &mut mpsc::Sender<u64>,
    ) -> Result<(), CallError> {
        let size = upload.ciphertext.len();
        let (mut query, mut offset) = ("renew".to_owned(), 0);
        if size > RESUMABLE_BYTES {
            match self.put(upload, &format!("renew&size={size}"), size, report).await {
                Ok(None) => return Ok(()),
                Ok(Some(received)) => {
                    offset = received.min(size);
                    retries.reached(offset);
                    query = format!("renew&size={size}&offset={offset}");
                }
                // An older gateway takes the request for an empty file.
                Err(error) if error.store_cause() == Some("HASH_MISMATCH") => {}
                Err(error) => return Err(error),
            }
        }
        match self.put(upload, &query, offset, report).await? {
            None => Ok(()),
            Some(_) => Err(CallError::lost("the store has lost the beginning of the upload")),
        }
    }

    /// Sends a file from `offset` on. Returns how many bytes the store has, unless that is all.
    async fn put(
        &self,
        Upload { path, group, ciphertext }: &Upload,
        query: &str,
        offset: usize,
        report: &mut mpsc::Sender<u64>,
    ) -> Result<Option<usize>, CallError> {
        // The queue has at most one number for each chunk.
        let (ciphertext, total, (taken, mut progress)) =
            (ciphertext.clone(), ciphertext.len(), mpsc::unbounded());
        let chunks = stream::iter((offset..total).step_by(CHUNK_BYTES)).map(move |start| {
            _ = taken.unbounded_send(start as u64);
            Ok::<_, Infallible>(Frame::data(ciphertext.slice(start..total.min(start + CHUNK_BYTES))))
        });
        let request = Request::put(format!("{path}?{query}"))
            .header(CONTENT_LENGTH, total - offset)
            .header(CONTENT_TYPE, "application/octet-stream");
        let request = group.iter().fold(request, |request, group| request.header("concordat-group", group));
        let mut sending = self.clone().send(request, Body::new(StreamBody::new(chunks))).boxed();
        let response = loop {
            tokio::select! {
                // Buffers take half a megabyte at once, and nothing seems to move while a slow line drains them.
                response = while_moving(3 * TRANSFER_TIMEOUT, &mut sending) => break response?,
                Some(sent) = progress.next() => drop(report.send(sent).await),
            }
        };
        let received =
            response.headers().get("concordat-received").and_then(|bytes| bytes.to_str().ok()?.parse().ok());
        Ok((response.status() == StatusCode::ACCEPTED).then(|| received.unwrap_or(0)))
    }

    async fn download_rest(
        &self,
        path: &str,
        retries: &mut Retries,
        report: &mut mpsc::Sender<Bytes>,
    ) -> Result<(), CallError> {
        let done = retries.bytes_done();
        let request = done
            .iter()
            .fold(Request::get(path), |request, done| request.header(RANGE, format!("bytes={done}-")));
        let response = while_moving(TRANSFER_TIMEOUT, self.clone().send(request, Body::empty())).await?;
        // An older gateway ignores the range.
        let mut position = done.filter(|_| response.status() == StatusCode::PARTIAL_CONTENT).unwrap_or(0);
        let length =
            response.headers().get(CONTENT_LENGTH).and_then(|bytes| bytes.to_str().ok()?.parse().ok());
        let end = length.map(|length| position.saturating_add(length));
        let mut body = response.into_body().into_data_stream();
        // After the last byte, a failure would lead to a request for an empty range.
        while end != Some(position)
            && let Some(chunk) = while_moving(TRANSFER_TIMEOUT, body.try_next().err_into()).await?
        {
            let known = done.unwrap_or(0).saturating_sub(position).min(chunk.len());
            position += chunk.len();
            if known < chunk.len() {
                retries.reached(position);
                _ = report.send(chunk.slice(known..)).await;
            }
        }
        if end.is_some_and(|end| position < end) {
            Err(CallError::lost("the download was cut short"))
        } else {
            Ok(())
        }
    }

    async fn send(mut self, request: Builder, body: Body) -> Result<Response<Body>, CallError> {
        let mut request = request
            .body(body)
            .map_err(|error| CallError::of_store(Code::InvalidArgument, "MALFORMED", error.to_string()))?;
        request.headers_mut().extend(self.request(())?.into_parts().0.into_headers());
        self.channel.inner = Channel::clone(&self.transfers.channel());
        accepted(self.channel.call(request).await?).await
    }
}

/// The steps that `work` reports, and its error. It runs while the stream is polled.
fn with_result<T: Send + 'static>(
    steps: impl Stream<Item = T> + Send + 'static,
    work: impl Future<Output = Result<(), CallError>> + Send + 'static,
) -> CallStream<T> {
    let failure = work.into_stream().filter_map(|result| ready(result.err().map(Err)));
    stream::select(steps.map(Ok), failure).boxed()
}

async fn while_moving<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    timeout(limit, step).await.map_err(|_| CallError::lost("the transfer makes no progress"))?
}

async fn accepted(response: Response<Body>) -> Result<Response<Body>, CallError> {
    let (head, body) = response.into_parts();
    let header = |name: &str| head.headers.get(name)?.to_str().ok();
    // Such a gateway answers with the status 200, as to an unknown gRPC call.
    if header("grpc-status") == Some("12") {
        let message = "this gateway serves no attachments, or a proxy has no route to them; upgrade it, or check the route";
        return Err(CallError::of_store(Code::Unimplemented, "NO_STORE", message));
    }
    // A web page has another type.
    if head.status.is_success() && header("content-type") == Some("application/octet-stream") {
        return Ok(Response::from_parts(head, body));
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

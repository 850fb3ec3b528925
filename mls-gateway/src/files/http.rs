//! `PUT` and `GET` of `/attachments/HASH` on the clients' port. The caller is authenticated before any of the body is read.

use std::{
    future::pending,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, Either},
    stream,
};
use group_log::{
    GroupId,
    account::{Digest, digest},
    person::person_of,
};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use service_kit::keepalive::time_to_drain;
use tokio::{sync::mpsc, time::timeout};
use tonic::{Status, body::Body};
use tower::{Layer, Service};

use super::{
    Chunks, FILE_BYTES_MAX, Files, Hash, IDLE_TIMEOUT,
    range::Put,
    record::{Record, parse_hash},
    refusal::Refusal,
    spool::{Revoked, Upload},
    throttle::{Direction, Slot},
    transfer::{Download, Uploaded},
};
use crate::{admission::Admission, identity::Principal, metrics};

const PATH: &str = "/attachments/";
/// The request header with the id of a file's group, in hex.
pub(crate) const GROUP_KEY: &str = "concordat-group";
/// The response header that names an error.
pub(crate) const REASON_KEY: &str = "concordat-reason";
/// The response header with the number of bytes that the store has of an incomplete file.
pub(crate) const RECEIVED_KEY: &str = "concordat-received";
/// Over HTTP/1.1, many clients see a refusal only if the rest of their upload is read.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Whatever a file contains, no browser shows it, runs it or keeps it.
const INERT: [(&str, &str); 5] = [
    ("content-disposition", "attachment"),
    ("content-security-policy", "default-src 'none'; sandbox"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

#[derive(Clone)]
pub(crate) struct FilesLayer {
    pub(crate) files: Option<Arc<Files>>,
    pub(crate) admission: Admission,
}

#[derive(Clone)]
pub(crate) struct WithFiles<S> {
    layer: FilesLayer,
    inner: S,
}

impl<S> Layer<S> for FilesLayer {
    type Service = WithFiles<S>;

    fn layer(&self, inner: S) -> WithFiles<S> {
        WithFiles { layer: self.clone(), inner }
    }
}

impl<S: Service<Request<Body>, Response = Response<Body>, Error: 'static>> Service<Request<Body>>
    for WithFiles<S>
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if !request.uri().path().starts_with(PATH) {
            return Either::Left(self.inner.call(request));
        }
        let FilesLayer { files, admission } = self.layer.clone();
        // Over HTTP/2, a body would be a protocol error.
        let is_head = request.method() == Method::HEAD;
        let body = move |body| if is_head { Body::empty() } else { body };
        let served = async move {
            if let Some(refreshed) = admission.refresh(request.headers()) {
                refreshed.await;
            }
            let caller = admission.authenticate(&mut request)?;
            let off = || {
                Refusal::no_store(
                    "this gateway serves no attachments; ask its operator, or use a store of your own",
                )
            };
            files.ok_or_else(off)?.serve(request, Some(caller)).await
        };
        Either::Right(served.map(move |served| Ok(respond(served).map(body))).boxed())
    }
}

impl Files {
    /// Serves a request without authentication, for `mls-gateway dev`. All such callers count as one person.
    pub async fn serve_anybody<B>(self: Arc<Self>, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        respond(self.serve(request.map(Body::new), None).await)
    }

    async fn serve(
        self: Arc<Self>,
        request: Request<Body>,
        caller: Option<Principal>,
    ) -> Result<Response<Body>, Refusal> {
        let hash = request.uri().path().strip_prefix(PATH).and_then(parse_hash);
        let hash = hash
            .ok_or_else(|| Refusal::malformed("a file's name is its SHA-256, as 64 lowercase hex digits"))?;
        let person = digest(caller.as_ref().map_or(&[], |caller| person_of(caller.client.as_bytes())));
        match *request.method() {
            Method::GET => {
                let slot = self.throttle.admit(person, Direction::Down)?;
                let range = request.headers().get(header::RANGE).and_then(|range| range.to_str().ok());
                let range = range.map(str::to_owned);
                let Download { size, range, chunks } =
                    self.download(&hash, range.as_deref(), &person, &slot).await?;
                let length = range.as_ref().map_or(size, |range| range.end - range.start);
                let mut response = Response::new(send(chunks, length, revoked(caller), slot));
                response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
                response.headers_mut().insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
                if let Some(range) = range {
                    let range =
                        HeaderValue::try_from(format!("bytes {}-{}/{size}", range.start, range.end - 1));
                    response.headers_mut().extend(range.ok().map(|range| (header::CONTENT_RANGE, range)));
                    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
                }
                Ok(response)
            }
            // In its own task, so that a client that disconnects cannot interrupt the steps that store a file.
            Method::PUT => {
                tokio::spawn(self.put(request, hash, person, caller)).await.map_err(io::Error::from)?
            }
            _ => Err(Refusal::new(405, "MALFORMED", "use GET or PUT")),
        }
    }

    async fn put(
        self: Arc<Self>,
        request: Request<Body>,
        hash: Hash,
        owner: Digest,
        caller: Option<Principal>,
    ) -> Result<Response<Body>, Refusal> {
        let (head, body) = request.into_parts();
        let length =
            head.headers.get(header::CONTENT_LENGTH).and_then(|size| size.to_str().ok()?.parse().ok());
        let length =
            length.ok_or_else(|| Refusal::new(411, "MALFORMED", "an upload needs a Content-Length"))?;
        let put = Put::parse(head.uri.query().unwrap_or_default(), length)?;
        if put.size > FILE_BYTES_MAX {
            return Err(Refusal::too_large());
        }
        let slot = self.throttle.admit(owner, Direction::Up)?;
        let record = Record {
            hash,
            size: put.size,
            owner,
            incarnation: self.delivery.restrictions.incarnation(&owner),
            stored_ms: 0,
        };
        let mut body = Upload::new(body, length, revoked(caller.clone()));
        let uploading = async {
            let region = match head.headers.get(GROUP_KEY).zip(caller) {
                Some((group, caller)) => {
                    self.delivery.region_for_member(group_id(group)?, &caller.client).await?
                }
                None => self.delivery.cluster.region.clone(),
            };
            slot.charge(length)?;
            self.upload(record, region, &mut body, &put).await
        };
        let uploaded = uploading.await;
        if body.left() > 0 && head.version < Version::HTTP_2 && !head.headers.contains_key(header::EXPECT) {
            _ = timeout(DRAIN_TIMEOUT, body.verify_into(&hash, io::sink())).await;
        }
        let mut response = Response::default();
        *response.status_mut() = match uploaded? {
            Uploaded::New => StatusCode::CREATED,
            Uploaded::Known => StatusCode::NO_CONTENT,
            Uploaded::Partly(received) => {
                response.headers_mut().insert(RECEIVED_KEY, received.into());
                StatusCode::ACCEPTED
            }
        };
        Ok(response)
    }
}

fn group_id(header: &HeaderValue) -> Result<GroupId, Refusal> {
    let id = hex::decode(header).ok().and_then(|id| GroupId::new(id).ok());
    id.ok_or_else(|| {
        Refusal::malformed(format_args!("`{GROUP_KEY}` is the id of an MLS or DeMLS group, in hex"))
    })
}

/// The expiry of a token ends no transfer, or a slow one could never finish.
fn revoked(caller: Option<Principal>) -> Revoked {
    caller.map_or_else(|| pending().boxed(), |caller| caller.revoked().map(Refusal::from).boxed())
}

/// A task feeds the body, so that a client that stops reading loses its slot.
fn send(mut chunks: Chunks, mut left: u64, revoked: Revoked, slot: Slot) -> Body {
    let (sender, mut receiver) = mpsc::channel::<Bytes>(1);
    let feeding = async move {
        let (_slot, mut sent) = (slot, 0);
        while let Ok(Ok(place)) = timeout(IDLE_TIMEOUT + time_to_drain(sent), sender.reserve()).await {
            match chunks.next().await {
                Some(Ok(chunk)) => {
                    sent += chunk.len() as u64;
                    place.send(chunk);
                }
                Some(Err(error)) => return tracing::warn!(%error, "the download of an attachment has failed"),
                None => return,
            }
        }
    };
    tokio::spawn(futures::future::select(revoked, feeding.boxed()).map(drop));
    Body::new(StreamBody::new(stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| match chunk {
            Some(chunk) => {
                left = left.saturating_sub(chunk.len() as u64);
                Some(Ok(Frame::data(chunk)))
            }
            None => (left > 0).then(|| Err(Status::aborted("the download was interrupted"))),
        })
    })))
}

fn respond(served: Result<Response<Body>, Refusal>) -> Response<Body> {
    let content_type = if served.is_ok() { "application/octet-stream" } else { "text/plain; charset=utf-8" };
    let mut response = served.unwrap_or_else(|refusal| {
        let mut response = Response::new(Body::new(Full::new(Bytes::from(format!("{refusal}\n")))));
        let status = u16::try_from(refusal.0.status).ok().filter(|status| (400..600).contains(status));
        *response.status_mut() =
            status.and_then(|status| status.try_into().ok()).unwrap_or(StatusCode::BAD_GATEWAY);
        let headers = response.headers_mut();
        headers.extend(
            HeaderValue::try_from(refusal.0.reason)
                .ok()
                .map(|reason| (HeaderName::from_static(REASON_KEY), reason)),
        );
        headers.extend(match (refusal.0.status, refusal.0.retry_after_seconds) {
            (401, _) => Some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
            (405, _) => Some((header::ALLOW, HeaderValue::from_static("GET, PUT"))),
            (_, 0) => None,
            (_, seconds) => Some((header::RETRY_AFTER, seconds.into())),
        });
        response
    });
    for (name, value) in INERT.into_iter().chain([("content-type", content_type)]) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    metrics::attachment_request(
        response.headers().get(REASON_KEY).and_then(|reason| reason.to_str().ok()).unwrap_or("OK"),
    );
    response
}

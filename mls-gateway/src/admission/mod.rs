//! What every request on the clients' port passes before a handler sees it, in this order: its caller is authenticated, before any of the
//! body is read; the announced length of each message is held against the call's limit (`calls`) and charged to the caller's quota; the
//! message is read (`messages`); its repeated fields are counted (`counts`). Only then is it decoded.

pub mod calls;
pub mod counts;
mod messages;
mod pacing;
mod refusals;

use std::{
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
};

use futures::future::{BoxFuture, Either, Ready, ready};
use http::{HeaderMap, Request, Response};
use tonic::{Status, body::Body, metadata::MetadataMap};
use tower::{Layer, Service};

pub(crate) use self::pacing::{Beats, Connection, paced};
use self::{calls::Call, messages::Account, refusals::Answering};
use crate::{
    error::GatewayError,
    identity::{Authenticator, Caller, Principal},
    metrics,
    quota::Meter,
};

/// The client that made a request.
pub(crate) fn principal<T>(request: &tonic::Request<T>) -> Result<&Principal, GatewayError> {
    let unknown = || GatewayError::Unauthenticated("this call was not authenticated".into());
    request.extensions().get().ok_or_else(unknown)
}

/// The layer. It belongs inside that of gRPC-Web, where bodies are plain gRPC.
#[derive(Clone)]
pub(crate) struct Admission {
    authenticator: Arc<dyn Authenticator>,
    meter: Arc<Meter>,
}

impl Admission {
    pub(crate) fn new(authenticator: Arc<dyn Authenticator>, meter: Arc<Meter>) -> Self {
        Self { authenticator, meter }
    }

    /// See [`Authenticator::refresh`].
    pub(crate) fn refresh(&self, headers: &HeaderMap) -> Option<BoxFuture<'static, ()>> {
        self.authenticator.refresh(headers)
    }

    pub(crate) fn authenticate(&self, request: &mut Request<Body>) -> Result<Principal, GatewayError> {
        let is_authenticated = request.extensions_mut().remove().map(|connection: Connection| {
            request.extensions_mut().insert(connection.peer);
            connection.is_authenticated
        });
        let metadata = MetadataMap::from_headers(std::mem::take(request.headers_mut()));
        let principal = self.authenticator.authenticate(Caller::of(&metadata, request.extensions()));
        *request.headers_mut() = metadata.into_headers();
        if let Some(is_authenticated) = is_authenticated.filter(|_| principal.is_ok()) {
            is_authenticated.store(true, Ordering::Relaxed);
        }
        principal.inspect_err(|error| {
            metrics::refusal(match error {
                GatewayError::Denied(_) | GatewayError::Removed { .. } => "denied",
                GatewayError::RevocationsUnknown => "revocations_unknown",
                _ => "unauthenticated",
            });
        })
    }
}

impl<S> Layer<S> for Admission {
    type Service = Admitting<S>;

    fn layer(&self, inner: S) -> Admitting<S> {
        Admitting { admission: self.clone(), inner }
    }
}

/// Services behind [`Admission`].
#[derive(Clone)]
pub(crate) struct Admitting<S> {
    admission: Admission,
    inner: S,
}

impl<S> Service<Request<Body>> for Admitting<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Unpin,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<Answering<S::Future>, Ready<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(call) = Call::at(request.uri().path()) else {
            let request = request.map(messages::anonymous);
            return Either::Left(Answering::new(self.inner.call(request), None));
        };
        let principal = match self.admission.authenticate(&mut request) {
            Ok(principal) => principal,
            Err(error) => return Either::Right(ready(Ok(Status::from(error).into_http()))),
        };
        call.counter.get_or_init(|| metrics::calls(&call.path)).increment(1);
        request.extensions_mut().insert(principal.clone());
        let (refuse, refused) = call.is_streaming.then(refusals::channel).unzip();
        let account = Account { call, principal, meter: Arc::clone(&self.admission.meter), refuse };
        let request = request.map(|body| messages::admitted(body, account));
        Either::Left(Answering::new(self.inner.call(request), refused))
    }
}

//! A layer that holds a call back while the keys for its token are fetched. Authentication itself never waits.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::{BoxFuture, Either};
use http::Request;
use tower::{Layer, Service};

use super::Authenticator;

/// Goes in front of whatever authenticates.
#[derive(Clone)]
pub(crate) struct KeyRefreshLayer(pub(crate) Arc<dyn Authenticator>);

#[derive(Clone)]
pub(crate) struct KeyRefresh<S> {
    inner: S,
    authenticator: Arc<dyn Authenticator>,
}

impl<S> Layer<S> for KeyRefreshLayer {
    type Service = KeyRefresh<S>;

    fn layer(&self, inner: S) -> KeyRefresh<S> {
        KeyRefresh { inner, authenticator: Arc::clone(&self.0) }
    }
}

impl<S, B> Service<Request<B>> for KeyRefresh<S>
where
    S: Service<Request<B>, Future: Send> + Clone + Send + 'static,
    B: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Some(refreshed) = self.authenticator.refresh(request.headers()) else {
            return Either::Left(self.inner.call(request));
        };
        // The service that was found ready goes with the call.
        let spare = self.inner.clone();
        let mut ready = std::mem::replace(&mut self.inner, spare);
        Either::Right(Box::pin(async move {
            refreshed.await;
            ready.call(request).await
        }))
    }
}

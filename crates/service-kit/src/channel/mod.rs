//! A gRPC channel that outlives its connections.
//!
//! A server that replaces a connection says so with GOAWAY and answers what is under way. A call that begins at that moment can still fall
//! between two chairs: hyper notices the GOAWAY only with the next request, which it then drops ("operation was canceled"); and a request
//! that was written behind the acknowledgement of the first GOAWAY is above the last stream of the second. tonic reports both as failed
//! calls. Neither has been seen by the server's application, so [`Channel`] makes them again, on a new connection: what gRPC calls
//! transparent retries. A call whose outcome is in doubt is never repeated here; servers of this crate close connections so that none is
//! in doubt that is not (`linger`).
//!
//! What keeps a channel from its server is said in the log once, and in the status of the calls that fail: who was dialed, what is wrong,
//! and what to do.
//!
//! ```no_run
//! # fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use service_kit::{channel::Channel, net::tcp_network};
//! let endpoint = tonic::transport::Endpoint::from_static("http://127.0.0.1:7000");
//! let channel = Channel::lazy(&endpoint, tcp_network());
//! # Ok(()) }
//! ```

mod replay;
mod trouble;

use std::{
    error::Error,
    fmt,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header::CONTENT_TYPE};
use tonic::{
    Status,
    body::Body,
    transport::{self, Endpoint},
};
use tower::{Service, ServiceExt};

pub use self::trouble::hopeless;
use self::{
    replay::Replay,
    trouble::{Trouble, Watched},
};
use crate::{
    limits::{GIVEN_UP_CALLS_MAX, GIVEN_UP_CALLS_TIME, TRANSPARENT_RETRIES_MAX},
    net::{Connector, SharedNetwork},
    pacing::{self, Pacer, Progress},
};

/// A channel to one server. Clones share its connection.
#[derive(Clone)]
pub struct Channel {
    inner: transport::Channel,
    trouble: Trouble,
    pacer: Option<Pacer>,
}

impl Channel {
    /// Connects through `network` when it is first used, and again whenever the connection is gone. Needs a tokio runtime.
    pub fn lazy(endpoint: &Endpoint, network: SharedNetwork) -> Self {
        let trouble = Trouble::default();
        let watched = Arc::new(Watched { network, trouble: trouble.clone() });
        // To h2 the late answer to a call that it has forgotten is an error, and after 1024 of them it ends the connection for everybody.
        let endpoint = endpoint
            .clone()
            .http2_max_concurrent_reset_streams(GIVEN_UP_CALLS_MAX)
            .http2_reset_stream_duration(GIVEN_UP_CALLS_TIME);
        Self { inner: endpoint.connect_with_connector_lazy(Connector::new(watched)), trouble, pacer: None }
    }

    /// As [`Self::lazy`], for bulk data: requests are [paced](crate::pacing). A [`Progress`] in the extensions of a request follows it.
    pub fn paced(endpoint: &Endpoint, network: SharedNetwork) -> Self {
        let pacer = Pacer::default();
        let network = pacing::for_client(network, pacer.clone());
        Self { pacer: Some(pacer), ..Self::lazy(endpoint, network) }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").finish_non_exhaustive()
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        // Each attempt waits for its own connection.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (mut channel, trouble, pacer) = (self.inner.clone(), self.trouble.clone(), self.pacer.clone());
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let replay = Replay::of(body);
            let mut retries = 0;
            loop {
                let mut body = Body::new(replay.attempt());
                if let Some(pacer) = &pacer {
                    body = pacer.pace(body, head.extensions.get::<Progress>().cloned().unwrap_or_default());
                }
                let attempt = Request::from_parts(head.clone(), body);
                let answer = match channel.ready().await {
                    Ok(channel) => channel.call(attempt).await,
                    Err(error) => Err(error),
                };
                match answer {
                    Err(error)
                        if retries < TRANSPARENT_RETRIES_MAX
                            && is_unprocessed(&error)
                            && replay.is_complete() =>
                    {
                        retries += 1;
                        tracing::debug!(retries, "a connection was replaced before it took a call");
                    }
                    answer => {
                        replay.settle();
                        let response = answer.map_err(|error| trouble.told(error))?;
                        // Attachments use a channel too, with GET and PUT.
                        return if head.method == Method::POST { of_grpc(response) } else { Ok(response) };
                    }
                }
            }
        })
    }
}

/// Refuses a response that tonic would decode, or would take for that of a server that lacks the call.
fn of_grpc(response: Response<Body>) -> Result<Response<Body>, Status> {
    let kind = response.headers().get(CONTENT_TYPE).map_or(&b""[..], |kind| kind.as_bytes());
    match response.status() {
        StatusCode::OK if kind.starts_with(b"application/grpc") => Ok(response),
        status @ (StatusCode::OK | StatusCode::NOT_FOUND) => Err(Status::unavailable(format!(
            "a web server or a proxy has answered HTTP {status}, so check the port and the proxy's route"
        ))),
        _ => Ok(response),
    }
}

/// Whether the server's application is known not to have seen the request: it was never written, or the server said that it is not looked
/// at (RFC 9113 sections 6.8 and 8.7).
fn is_unprocessed(error: &(dyn Error + 'static)) -> bool {
    let mut source = Some(error);
    while let Some(error) = source {
        // The connection ended before the request was handed to it.
        if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled) {
            return true;
        }
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            let reason = error.reason();
            return error.is_remote()
                && ((error.is_go_away() && reason == Some(h2::Reason::NO_ERROR))
                    || (error.is_reset() && reason == Some(h2::Reason::REFUSED_STREAM)));
        }
        source = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_or_a_404_says_nothing_about_the_server_behind_it() {
        for (status, kind) in [(200, "text/html"), (404, "text/html"), (404, "application/grpc")] {
            let response = Response::builder().status(status).header(CONTENT_TYPE, kind).body(Body::empty());
            let error = of_grpc(response.unwrap()).unwrap_err();
            assert_eq!(error.code(), tonic::Code::Unavailable);
            assert!(error.message().contains(&format!("HTTP {status}")), "{error}");
        }
    }
}

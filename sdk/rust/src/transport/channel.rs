//! What every call of a native client passes: it gets the app's token, or is refused because the client is paused or may only read.

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use http_body_util::Full;
use tonic::{Code, Status, body::Body, codegen::Service};
use zeroize::Zeroizing;

use super::switch::Switch;
use crate::{limits::CALL_TIMEOUT, runtime::timeout};

/// The calls that carry nothing which the client has encrypted or signed, and take nothing out of its inbox.
const READS: [&str; 11] = [
    "ChangeListen",
    "GetGroupInfo",
    "GetHead",
    "GetLogEnds",
    "GetRatchetTree",
    "Listen",
    "ListOwnGroups",
    "ReadBranchEntries",
    "ReadEntries",
    "ReadRecords",
    "Subscribe",
];

/// Every gateway of every version serves at least one of these calls. They change nothing, and their requests are empty.
const PROBES: [&str; 2] =
    ["/concordat.gateway.v1.DimlsGroups/ListDgroups", "/concordat.gateway.v1.Gateway/GetKeyPackageStatus"];

/// A callback that returns the client's token (JWT). It is called before every call to the gateway, so it should keep a token until
/// shortly before that expires. If it fails, the client behaves as if it were offline, and asks again.
#[derive(Clone)]
pub struct TokenSource(Arc<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>);

// `Connect` has these traits. The library keeps no state of the callback that a panic could leave half changed.
impl std::panic::UnwindSafe for TokenSource {}
impl std::panic::RefUnwindSafe for TokenSource {}

impl TokenSource {
    /// Wraps a callback.
    pub fn new<F, E>(token: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        TokenSource(Arc::new(move || token().map_err(|error| error.to_string()).boxed()))
    }

    async fn header(&self) -> Result<HeaderValue, Status> {
        let token =
            timeout(CALL_TIMEOUT, (self.0)()).await.unwrap_or_else(|_| Err("it does not return".into()));
        let token = Zeroizing::new(
            token.map_err(|why| Status::unavailable(format!("the token callback has failed: {why}")))?,
        );
        let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
            .map_err(|_| Status::unauthenticated("the token has characters that no JWT has"))?;
        value.set_sensitive(true);
        Ok(value)
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource")
    }
}

/// Clones share one connection.
#[derive(Clone)]
pub(crate) struct Channel {
    pub(super) inner: service_kit::channel::Channel,
    pub(super) switch: Arc<Switch>,
    pub(super) token: Option<TokenSource>,
    /// Only [`READS`] pass.
    pub(super) is_preview: bool,
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Channel { mut inner, switch, token, is_preview } = self.clone();
        Box::pin(async move {
            if !switch.is_on() {
                return Err(Status::unavailable("this client is paused until `resume`"));
            }
            if is_preview && !READS.contains(&request.uri().path().rsplit('/').next().unwrap_or_default()) {
                return Err(Status::unavailable("only the app can continue in this group"));
            }
            if let Some(token) = token {
                request.headers_mut().insert(AUTHORIZATION, token.header().await?);
            }
            if !is_grpc(request.headers()) {
                return inner.call(request).await;
            }
            let headers = request.headers().clone();
            let response = inner.call(request).await?;
            if is_unexplained_unimplemented(response.headers()) {
                require_gateway(&mut inner, headers).await?;
            }
            proxy_error(&response).map_or(Ok(response), Err)
        })
    }
}

/// Both a gateway that lacks a call and Envoy without a route answer like this.
fn is_unexplained_unimplemented(headers: &HeaderMap) -> bool {
    headers.get("grpc-status").is_some_and(|code| code == "12") && !is_explained(headers)
}

fn is_explained(headers: &HeaderMap) -> bool {
    headers.contains_key("grpc-status-details-bin")
}

/// Fails unless a gateway answers one of the [`PROBES`].
async fn require_gateway(
    channel: &mut impl Service<Request<Body>, Response = Response<Body>, Error = Status>,
    headers: HeaderMap,
) -> Result<(), Status> {
    for path in PROBES {
        let mut probe = Request::new(Body::new(Full::new(Bytes::from_static(&[0; 5]))));
        *probe.method_mut() = Method::POST;
        *probe.uri_mut() = Uri::from_static(path);
        *probe.headers_mut() = headers.clone();
        let answer = channel.call(probe).await?;
        let has_succeeded = proxy_error(&answer).is_none() && !answer.headers().contains_key("grpc-status");
        if has_succeeded || is_explained(answer.headers()) {
            return Ok(());
        }
    }
    Err(Status::unavailable("a proxy has answered UNIMPLEMENTED, so check its route to the gateway"))
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|of| of.as_bytes().starts_with(b"application/grpc"))
}

/// The error for a response that is not the gateway's: one that is not gRPC, or a status without the details that a gateway always adds.
/// Its code must decide nothing about the request.
fn proxy_error<B>(response: &Response<B>) -> Option<Status> {
    let (status, headers) = (response.status(), response.headers());
    let (code, answer) = match Status::from_header_map(headers) {
        Some(of) if is_explained(headers) || is_from_tonic(&of) => return None,
        Some(of) => (of.code(), format!("{:?} {}", of.code(), of.message())),
        None if status == StatusCode::OK && is_grpc(headers) => return None,
        None => (Code::Unknown, format!("HTTP {status}")),
    };
    let code = match (code, status) {
        (Code::Unauthenticated, _) | (_, StatusCode::UNAUTHORIZED) => Code::Unauthenticated,
        (Code::PermissionDenied, _) | (_, StatusCode::FORBIDDEN) => Code::PermissionDenied,
        _ => Code::Unavailable,
    };
    let answer = answer.trim_end();
    Some(Status::new(
        code,
        format!("a proxy has answered {answer}, so check its access rules and its route to the gateway"),
    ))
}

/// What a gateway's gRPC library answers by itself. The oldest gateways leave the size limit to it.
fn is_from_tonic(status: &Status) -> bool {
    match status.code() {
        Code::Ok | Code::Unimplemented => true,
        code => code == Code::OutOfRange && status.message().contains("message length too large"),
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use service_kit::status::StatusBuilder;

    use super::*;
    use crate::model::CallError;

    fn answer(status: u16, header: (&str, &str)) -> Option<Status> {
        proxy_error(&Response::builder().status(status).header(header.0, header.1).body(()).unwrap())
    }

    #[test]
    fn a_response_that_is_not_grpc_names_its_status_and_says_nothing_about_the_gateway() {
        for status in [200, 301, 400, 404, 413, 429, 500, 502, 503] {
            let error = answer(status, ("content-type", "text/html")).unwrap();
            assert_eq!(error.code(), Code::Unavailable, "{status}");
            assert!(error.message().contains(&format!("HTTP {status}")), "{error}");
        }
        assert_eq!(answer(401, ("content-type", "text/html")).unwrap().code(), Code::Unauthenticated);
        assert!(answer(200, ("content-type", "application/grpc+proto")).is_none());
        assert!(answer(200, ("grpc-status", "12")).is_none());
    }

    #[test]
    fn no_status_without_details_is_a_final_answer() {
        for code in (1..=16).filter(|code| *code != Code::Unimplemented as i32) {
            let error = CallError::from(answer(200, ("grpc-status", &code.to_string())).unwrap());
            assert!(!error.is_final(), "{error}");
            assert!(
                error.message.contains(&format!("a proxy has answered {:?}", Code::from(code))),
                "{error}"
            );
        }
        let explained = StatusBuilder::new(Code::NotFound, "GROUP_NOT_FOUND", "").build();
        assert!(proxy_error(&explained.into_http::<Body>()).is_none());
    }

    type Headers = &'static [(&'static str, &'static str)];

    /// Answers each of the probes with its headers.
    struct Answers([Headers; 2]);

    impl Service<Request<Body>> for Answers {
        type Response = Response<Body>;
        type Error = Status;
        type Future = std::future::Ready<Result<Response<Body>, Status>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: Request<Body>) -> Self::Future {
            let headers = self.0[PROBES.iter().position(|path| request.uri() == *path).unwrap()];
            let response = Response::builder().header(CONTENT_TYPE, "application/grpc");
            let response = headers.iter().fold(response, |response, of| response.header(of.0, of.1));
            std::future::ready(Ok(response.body(Body::empty()).unwrap()))
        }
    }

    #[tokio::test]
    async fn unimplemented_counts_only_if_a_gateway_answers_another_call() {
        let answers: [(Headers, bool); 4] = [
            (&[], true),
            (&[("grpc-status", "14"), ("grpc-status-details-bin", "CA4")], true),
            (&[("grpc-status", "12")], false),
            (&[("grpc-status", "14"), ("grpc-message", "no healthy upstream")], false),
        ];
        for (first, second) in answers.iter().flat_map(|first| answers.map(|second| (first, second))) {
            let found = require_gateway(&mut Answers([first.0, second.0]), HeaderMap::new()).await;
            let expected = if first.1 || second.1 { Ok(()) } else { Err(Code::Unavailable) };
            assert_eq!(found.map_err(|status| status.code()), expected, "{first:?} {second:?}");
        }
    }
}

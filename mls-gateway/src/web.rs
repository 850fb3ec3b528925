//! Pages in browsers: they speak gRPC-Web on the API's own port, and only pages of allowed origins may.

use std::{
    fmt,
    str::FromStr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::Either;
use http::{HeaderName, HeaderValue, Method, Request, Response, Uri, header, uri::Scheme};
use tower::{Layer, Service};
use tower_http::cors::{AllowOrigin, CorsLayer, ResponseFuture};

use crate::{
    files::{GROUP_KEY, REASON_KEY, RECEIVED_KEY},
    identity::{CLIENT_KEY, DEVICE_KEY},
};

/// How long a browser remembers what it may do.
const REMEMBERED: Duration = Duration::from_secs(3600);

/// Where pages come from that may call. Those of the API's own origin (behind a proxy that serves both) always may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pages {
    /// These origins.
    Of(Vec<Origin>),
    /// Whatever this machine serves, on any port: for development.
    OfLoopback,
}

impl Default for Pages {
    fn default() -> Self {
        Pages::Of(Vec::new())
    }
}

/// Where a page comes from, as browsers write it: `https://chat.example`, without a path. `*` is any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(HeaderValue);

/// It names no origin.
#[derive(Debug, PartialEq, Eq)]
pub struct NoOrigin;

impl fmt::Display for NoOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SCHEME://HOST, with :PORT if it is not the usual one, or *")
    }
}

impl FromStr for Origin {
    type Err = NoOrigin;

    /// Reads an origin as people write one: a slash at the end, capitals and the usual port are what browsers leave out.
    fn from_str(text: &str) -> Result<Self, NoOrigin> {
        if text == "*" {
            return Ok(Origin(HeaderValue::from_static("*")));
        }
        let uri: Uri = text.parse().map_err(|_| NoOrigin)?;
        let (Some(scheme), Some(authority), "" | "/") = (uri.scheme(), uri.authority(), uri.path()) else {
            return Err(NoOrigin);
        };
        if uri.query().is_some() || authority.as_str().contains(['@', '*']) {
            return Err(NoOrigin);
        }
        let usual = (scheme == &Scheme::HTTPS && authority.port_u16() == Some(443))
            || (scheme == &Scheme::HTTP && authority.port_u16() == Some(80));
        let host = if usual { authority.host() } else { authority.as_str() };
        let origin = format!("{scheme}://{host}").to_ascii_lowercase();
        origin.parse().map(Origin).map_err(|_| NoOrigin)
    }
}

/// Answers browsers that ask what a page may do. Credentials are tokens, which a page adds itself: nothing that a browser adds by itself
/// counts.
pub(crate) fn cors(pages: Pages) -> BrowserCorsLayer {
    let origins = match pages {
        Pages::Of(origins) if origins.iter().any(|origin| origin.0 == "*") => AllowOrigin::any(),
        Pages::Of(origins) => AllowOrigin::list(origins.into_iter().map(|origin| origin.0)),
        Pages::OfLoopback => AllowOrigin::predicate(|origin, _| is_loopback(origin)),
    };
    let named = HeaderName::from_static;
    let asked = [
        header::CONTENT_TYPE,
        header::AUTHORIZATION,
        header::RANGE,
        named(CLIENT_KEY),
        named(DEVICE_KEY),
        named(GROUP_KEY),
        named("grpc-timeout"),
        named("x-grpc-web"),
    ];
    let told = [
        "grpc-status",
        "grpc-message",
        "grpc-status-details-bin",
        REASON_KEY,
        RECEIVED_KEY,
        "retry-after",
        "content-range",
    ];
    let layer = CorsLayer::new()
        .allow_origin(origins)
        .allow_methods([Method::POST, Method::GET, Method::PUT])
        .allow_headers(
            asked.into_iter().chain([header::USER_AGENT, named("x-user-agent")]).collect::<Vec<_>>(),
        )
        .expose_headers(told.map(named))
        .max_age(REMEMBERED);
    BrowserCorsLayer(Arc::new(layer))
}

/// Applies CORS to everything but a POST without an `Origin`. Such a call is not from a page, and its response needs no extra headers.
#[derive(Debug, Clone)]
pub(crate) struct BrowserCorsLayer(Arc<CorsLayer>);

#[derive(Debug, Clone)]
pub(crate) struct BrowserCors<S> {
    cors: Arc<CorsLayer>,
    inner: S,
}

impl<S> Layer<S> for BrowserCorsLayer {
    type Service = BrowserCors<S>;

    fn layer(&self, inner: S) -> BrowserCors<S> {
        BrowserCors { cors: Arc::clone(&self.0), inner }
    }
}

impl<S, In, Out> Service<Request<In>> for BrowserCors<S>
where
    S: Service<Request<In>, Response = Response<Out>>,
    Out: Default,
{
    type Response = Response<Out>;
    type Error = S::Error;
    type Future = Either<S::Future, ResponseFuture<S::Future>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        if request.method() == Method::POST && !request.headers().contains_key(header::ORIGIN) {
            return Either::Left(self.inner.call(request));
        }
        Either::Right(self.cors.layer(&mut self.inner).call(request))
    }
}

fn is_loopback(origin: &HeaderValue) -> bool {
    let host = origin.to_str().ok().and_then(|origin| origin.parse::<Uri>().ok()?.host().map(str::to_owned));
    host.is_some_and(|host| {
        matches!(&host[..], "localhost" | "127.0.0.1" | "[::1]") || host.ends_with(".localhost")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_read_as_people_write_it() {
        let read = |text: &str| text.parse::<Origin>().map(|origin| origin.0);
        for (written, origin) in [
            ("https://chat.example", "https://chat.example"),
            ("https://Chat.Example:443/", "https://chat.example"),
            ("http://chat.example:8080", "http://chat.example:8080"),
            ("capacitor://localhost", "capacitor://localhost"),
            ("*", "*"),
        ] {
            assert_eq!(read(written), Ok(HeaderValue::from_static(origin)), "{written}");
        }
        for wrong in [
            "",
            "chat.example",
            "https://",
            "https://chat.example/app",
            "https://a@chat.example",
            "https://*.example",
            "https://chat.example?x",
        ] {
            assert_eq!(read(wrong), Err(NoOrigin), "{wrong}");
        }
    }

    #[test]
    fn loopback_is_told_by_the_host_alone() {
        let is = |origin| is_loopback(&HeaderValue::from_static(origin));
        assert!(
            is("http://localhost:5173")
                && is("http://127.0.0.1")
                && is("http://[::1]:80")
                && is("http://ann.localhost:1")
        );
        assert!(
            !is("https://localhost.example")
                && !is("http://127.0.0.1.example")
                && !is("null")
                && !is("http://evil/localhost")
        );
    }
}

//! HTTP requests to servers outside the cluster: push services, identity providers, trace collectors, attachment stores.

mod proxy;

use std::{
    convert::Infallible,
    error::Error,
    io, iter,
    path::Path,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, Uri, uri::Scheme};
use http_body_util::{BodyExt, Collected, Full, Limited, combinators::UnsyncBoxBody};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connected, Connection},
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};

pub use self::proxy::{Proxy, ProxyError};
use crate::{
    net::{Io, SharedNetwork},
    tls::{TlsError, public_client},
};

/// Bounds the memory of a transfer whose other end is slow.
const BUFFER_BYTES: usize = 128 * 1024;

/// Speaks HTTP/1.1 and HTTP/2, over TLS 1.2 or 1.3 for `https` URLs. It follows no redirect and has no timeout of its own.
#[derive(Debug, Clone)]
pub struct HttpClient(Client<HttpsConnector<Dialer>, UnsyncBoxBody<Bytes, Infallible>>);

impl HttpClient {
    /// Dials through `network`, and trusts the CAs in the file `ca` (PEM), or else those that the system trusts. Keeps up to `idle_max`
    /// connections to each server for later.
    ///
    /// # Errors
    /// The file is not usable.
    pub fn new(network: SharedNetwork, ca: Option<&Path>, idle_max: usize) -> Result<Self, TlsError> {
        Self::build(network, ca, idle_max, false)
    }

    /// Like [`new`](Self::new), for many large transfers at once. It speaks only HTTP/1.1, so a slow one holds up no other.
    ///
    /// # Errors
    /// The file is not usable.
    pub fn for_transfers(
        network: SharedNetwork,
        ca: Option<&Path>,
        idle_max: usize,
    ) -> Result<Self, TlsError> {
        let mut tls = public_client(ca)?;
        tls.alpn_protocols.clear();
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let mut client = Client::builder(TokioExecutor::new());
        client
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(idle_max)
            .http1_max_buf_size(BUFFER_BYTES);
        Ok(Self(client.build(connector.wrap_connector(Dialer(network)))))
    }

    pub(crate) fn build(
        network: SharedNetwork,
        ca: Option<&Path>,
        idle_max: usize,
        http2_only: bool,
    ) -> Result<Self, TlsError> {
        let mut tls = public_client(ca)?;
        // The connector offers what it can speak.
        tls.alpn_protocols.clear();
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_all_versions()
            .wrap_connector(Dialer(network));
        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_max_idle_per_host(idle_max).http2_only(http2_only);
        Ok(Self(client.build(connector)))
    }

    /// Sends a request, and returns as soon as the head of the answer is there.
    ///
    /// # Errors
    /// No answer came. The text has every cause, and never the URL's path.
    pub async fn send(&self, request: Request<Bytes>) -> io::Result<Response<Incoming>> {
        self.send_body(request.map(Full::new)).await
    }

    /// Like [`send`](Self::send), for a body that is produced while it is sent.
    ///
    /// # Errors
    /// No answer came.
    pub async fn send_body<B>(&self, request: Request<B>) -> io::Result<Response<Incoming>>
    where
        B: http_body::Body<Data = Bytes, Error = Infallible> + Send + 'static,
    {
        self.0.request(request.map(BodyExt::boxed_unsync)).await.map_err(|error| with_causes(&error))
    }
}

/// Reads the body of an answer.
///
/// # Errors
/// It breaks off, or is longer than `bytes_max`.
pub async fn read_body(body: Incoming, bytes_max: usize) -> io::Result<Collected<Bytes>> {
    Limited::new(body, bytes_max).collect().await.map_err(|error| with_causes(&*error))
}

fn with_causes(error: &(dyn Error + 'static)) -> io::Error {
    let causes: Vec<_> =
        iter::successors(Some(error), |error| (*error).source()).map(ToString::to_string).collect();
    io::Error::other(causes.join(": "))
}

impl Connection for Io {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
struct Dialer(SharedNetwork);

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Io>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let network = Arc::clone(&self.0);
        let port = uri.port_u16().unwrap_or(if uri.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 });
        let address = format!("{}:{port}", uri.host().unwrap_or_default());
        Box::pin(async move { network.dial(address).await.map(TokioIo::new) })
    }
}

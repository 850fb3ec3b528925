//! The network, passed in. Servers take an [`Incoming`], clients a [`Connector`]; both are type-erased, so that no service is generic
//! over its network. A simulation supplies its own [`Network`].
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use service_kit::net::{Connector, tcp_network};
//! let network = tcp_network();
//! let incoming = network.listen("127.0.0.1:7000".to_owned()).await?;
//! // tonic::transport::Server::builder().add_service(..).serve_with_incoming(incoming)
//! let endpoint = tonic::transport::Endpoint::from_static("http://127.0.0.1:7000");
//! let channel = endpoint.connect_with_connector_lazy(Connector::new(network));
//! # Ok(()) }
//! ```

use std::{
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::BoxStream};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};
use tonic::transport::{Uri, server::Connected};

use crate::{
    keepalive::Side,
    limits::{CONNECTION_AGE_SECONDS, FIRST_REQUEST_BYTES, FIRST_REQUEST_TIMEOUT},
    open_files::Headroom,
    pacing::{Marking, Pacer},
    tcp::TcpNetwork,
    tls::{PeerIdentity, Revocation},
};

/// Everything that a service needs of the network.
pub trait Network: Send + Sync + 'static {
    /// Opens a connection to `address` (`host:port`).
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>>;

    /// Binds `address` (`host:port`; port 0 takes a free one).
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>>;
}

/// A network that many parts of a process hold.
pub type SharedNetwork = Arc<dyn Network>;

/// TCP of the operating system, without Nagle's delay.
pub fn tcp_network() -> SharedNetwork {
    Arc::new(TcpNetwork)
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// One open connection.
pub struct Io {
    stream: Box<dyn Duplex>,
    peer: Option<SocketAddr>,
    identity: Option<Arc<PeerIdentity>>,
    revocation: Revocation,
    /// Completes, with the reason, when the connection is to break by itself.
    end: Option<BoxFuture<'static, &'static str>>,
    /// Bytes that are still awaited from a new caller, and until when.
    awaited: Option<(usize, Pin<Box<Sleep>>)>,
    headroom: Headroom,
    heard: Heard,
    /// A byte that was read ahead, and is read again first.
    unread: Option<u8>,
    pacer: Option<Pacer>,
}

/// When the other side of a connection was heard last. Clones share it.
#[derive(Debug, Clone)]
pub struct Heard {
    begin: Instant,
    ms_after: Arc<AtomicU64>,
}

impl Default for Heard {
    /// Now.
    fn default() -> Self {
        Self { begin: Instant::now(), ms_after: Arc::default() }
    }
}

impl Heard {
    /// It was there then: it sent something, or ended the connection in order.
    pub fn at(&self) -> Instant {
        self.begin + Duration::from_millis(self.ms_after.load(Ordering::Relaxed))
    }

    fn now(&self) {
        let ms = u64::try_from(self.begin.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.ms_after.store(ms, Ordering::Relaxed);
    }
}

impl Io {
    /// A connection over `stream` with `peer`, if the peer has an address.
    pub fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        peer: Option<SocketAddr>,
    ) -> Self {
        Self {
            stream: Box::new(stream),
            peer,
            identity: None,
            revocation: Revocation::default(),
            end: None,
            awaited: None,
            headroom: Headroom::Clients,
            heard: Heard::default(),
            unread: None,
            pacer: None,
        }
    }

    /// Records whom the other side's certificate stands for.
    #[must_use]
    pub(crate) fn with_identity(self, identity: Option<PeerIdentity>, revocation: Revocation) -> Self {
        Self { identity: identity.map(Arc::new), revocation, ..self }
    }

    /// Breaks the connection when `end` completes, whatever goes on over it.
    #[must_use]
    pub(crate) fn ending_when(self, end: impl Future<Output = &'static str> + Send + 'static) -> Self {
        Self { end: Some(end.boxed()), ..self }
    }

    /// Breaks the connection unless the caller begins a request soon. HTTP servers start their own timers only when they know the version.
    #[must_use]
    pub(crate) fn expecting_request(self) -> Self {
        Self { awaited: Some((FIRST_REQUEST_BYTES, Box::pin(sleep(FIRST_REQUEST_TIMEOUT)))), ..self }
    }

    #[must_use]
    pub(crate) fn with_headroom(self, headroom: Headroom) -> Self {
        Self { headroom, ..self }
    }

    /// Puts back a byte that was read.
    #[cfg(feature = "server")]
    #[must_use]
    pub(crate) fn with_unread(self, byte: u8) -> Self {
        Self { unread: Some(byte), ..self }
    }

    /// Lets `pacer` measure this connection of HTTP/2, of which hyper has not read or written anything yet.
    #[must_use]
    pub(crate) fn paced_by(self, pacer: Pacer, side: Side) -> Self {
        let stream = Marking::new(self.stream, pacer.clone(), side, usize::from(self.unread.is_some()));
        Self { stream: Box::new(stream), pacer: Some(pacer), ..self }
    }

    /// How far the process was from its limit of open files when it accepted this connection.
    pub(crate) fn headroom(&self) -> Headroom {
        self.headroom
    }

    /// Whom the other side's certificate stands for, if it has shown one.
    pub fn identity(&self) -> Option<&PeerIdentity> {
        self.identity.as_deref()
    }

    /// Who is on the other side.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }
}

impl fmt::Debug for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Io").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl AsyncRead for Io {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(byte) = self.unread.take_if(|_| buf.remaining() > 0) {
            buf.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        // Whoever serves a connection always waits for something to read.
        if let Some(Poll::Ready(why)) = self.end.as_mut().map(|end| end.poll_unpin(cx)) {
            // A future that has completed must not be polled again.
            self.end = Some(std::future::ready(why).boxed());
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if let Poll::Ready(Ok(())) = read {
            self.heard.now();
        }
        if let Some((bytes, deadline)) = &mut self.awaited {
            *bytes = bytes.saturating_sub(buf.filled().len() - before);
            if *bytes == 0 {
                self.awaited = None;
            } else if read.is_pending() && deadline.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the caller sent no request",
                )));
            }
        }
        read
    }
}

impl AsyncWrite for Io {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// What a request's extensions tell about its connection.
#[derive(Debug, Clone, Default)]
pub struct PeerInfo {
    /// The other side's address, if it has one.
    pub address: Option<SocketAddr>,
    /// Whom the other side's certificate stands for, if it has shown one.
    pub identity: Option<Arc<PeerIdentity>>,
    /// Whether that certificate has been revoked since the handshake.
    pub revocation: Revocation,
    /// When it was heard last.
    pub heard: Heard,
    /// Paces responses on this connection, if its listener [allows that](crate::pacing::for_server).
    pub pacer: Option<Pacer>,
}

impl Connected for Io {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        PeerInfo {
            address: self.peer,
            identity: self.identity.clone(),
            revocation: self.revocation.clone(),
            heard: self.heard.clone(),
            pacer: self.pacer.clone(),
        }
    }
}

/// The dialing half of a network, in the form that tonic takes (`Endpoint::connect_with_connector` and `.._lazy`).
#[derive(Clone)]
pub struct Connector {
    network: SharedNetwork,
}

impl Connector {
    /// Dials through `network`.
    pub fn new(network: SharedNetwork) -> Self {
        Self { network }
    }
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Io>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Io>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let network = Arc::clone(&self.network);
        Box::pin(async move {
            let authority = uri.authority().ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidInput, format!("expected http://host:port, got `{uri}`"))
            })?;
            network.dial(authority.to_string()).await.map(TokioIo::new)
        })
    }
}

/// The listening half: a stream of connections, in the form that tonic takes (`serve_with_incoming`) and axum's `serve`.
pub struct Incoming {
    local: SocketAddr,
    connections: BoxStream<'static, Io>,
    connection_age: Duration,
}

impl Incoming {
    /// Connections that come in at `local`. The stream deals with its own errors, and ends only if the listener is gone for good.
    pub fn new(local: SocketAddr, connections: impl Stream<Item = Io> + Send + 'static) -> Self {
        let connection_age = Duration::from_secs(CONNECTION_AGE_SECONDS);
        Self { local, connections: connections.boxed(), connection_age }
    }

    /// Has connections replaced after `age`.
    #[must_use]
    pub(crate) fn with_connection_age(self, age: Duration) -> Self {
        Self { connection_age: age, ..self }
    }

    /// After how long whoever serves this has to ask for a new connection, so that certificates are shown again.
    pub fn connection_age(&self) -> Duration {
        self.connection_age
    }

    /// The address that is bound.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming").field("local", &self.local).finish_non_exhaustive()
    }
}

impl Stream for Incoming {
    type Item = io::Result<Io>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.connections.poll_next_unpin(cx).map(|next| next.map(Ok))
    }
}

#[cfg(feature = "server")]
impl axum::serve::Listener for Incoming {
    type Io = Io;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Io, SocketAddr) {
        match self.connections.next().await {
            Some(io) => {
                let peer = io.peer.unwrap_or(self.local);
                (io, peer)
            }
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        time::timeout,
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_begins_no_request_is_dropped_and_one_that_did_may_be_quiet() {
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        for sent in [0, 1, preface.len() - 1, preface.len()] {
            let (mut caller, server) = duplex(64);
            let mut server = Io::new(server, None).expecting_request();
            caller.write_all(&preface[..sent]).await.unwrap();
            let read = timeout(FIRST_REQUEST_TIMEOUT * 100, server.read_to_end(&mut Vec::new())).await;
            let expected = (sent < preface.len()).then_some(io::ErrorKind::TimedOut);
            assert_eq!(read.ok().map(|read| read.unwrap_err().kind()), expected, "after {sent} bytes");
        }
    }
}

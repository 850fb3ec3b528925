//! Reads a connection in small steps until a call on it has been authenticated.
//!
//! HTTP/2 reads whatever has arrived before it hands a request on, and keeps a window of it. A smaller window would slow down everybody who
//! is far away. So the connection's task gives way after each step instead: a request without a token is refused meanwhile, and the rest of
//! it is thrown away as it arrives.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use futures::{Stream, TryStreamExt};
use service_kit::{
    keepalive::{KeepAlive, Side},
    net::{Incoming, PeerInfo},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};
use tonic::transport::server::Connected;

/// Tells the streams of one connection to send a heartbeat.
pub(crate) type Beats = watch::Sender<()>;

/// One TLS record.
const STEP_BYTES: usize = 16 * 1024;

/// The connections of clients, for a server with [`Admission`](super::Admission).
pub(crate) fn paced(incoming: Incoming) -> impl Stream<Item = io::Result<Paced>> {
    incoming.map_ok(|io| Paced {
        io: KeepAlive::new(io, Side::Server),
        beats: Beats::default(),
        is_authenticated: Arc::default(),
        read: 0,
    })
}

pub(crate) struct Paced {
    io: KeepAlive,
    beats: Beats,
    is_authenticated: Arc<AtomicBool>,
    /// Bytes of this step.
    read: usize,
}

/// What a request's extensions tell about a [`Paced`] connection.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(super) peer: PeerInfo,
    pub(crate) beats: Beats,
    pub(super) is_authenticated: Arc<AtomicBool>,
}

impl Connected for Paced {
    type ConnectInfo = Connection;

    fn connect_info(&self) -> Connection {
        Connection {
            peer: self.io.get_ref().connect_info(),
            beats: self.beats.clone(),
            is_authenticated: Arc::clone(&self.is_authenticated),
        }
    }
}

impl AsyncRead for Paced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_authenticated.load(Ordering::Relaxed) {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        if self.read >= STEP_BYTES {
            self.read = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        self.read += buf.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Paced {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

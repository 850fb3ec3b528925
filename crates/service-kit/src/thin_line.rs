//! Connections over slow or metered lines.
//!
//! HTTP/2 keep-alive is a setting of a whole server, and pings that suit a LAN cost megabytes a day and time out behind a full queue. So a
//! caller on a thin line sends a preface of its own, inside TLS, and the listener hands such connections to a second server.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use metrics::Counter;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tonic::transport::server::Connected;

use crate::{
    limits::FIRST_REQUEST_TIMEOUT,
    net::{Incoming, Io, Network, SharedNetwork},
};

/// Its first byte begins neither HTTP/2 nor TLS.
const PREFACE: &[u8] = b"\xc0thin line 1\n";

/// Dials over a thin line.
pub struct ThinLine {
    /// The network below, with TLS if there is any.
    pub network: SharedNetwork,
    /// A connection on which nothing arrives for so long is broken. How long a call takes does not matter.
    pub silence: Duration,
    /// Counts bytes received, without the overhead of TLS.
    pub received: Counter,
    /// Counts bytes sent, likewise.
    pub sent: Counter,
}

impl Network for ThinLine {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let (dialing, silence) = (self.network.dial(address), self.silence);
        let (received, sent) = (self.received.clone(), self.sent.clone());
        async move {
            let mut io = dialing.await?;
            io.write_all(PREFACE).await?;
            let (peer, heard) = (io.peer(), io.connect_info().heard);
            let is_silent = async move {
                while Instant::now() < heard.at() + silence {
                    sleep_until(heard.at() + silence).await;
                }
                "the connection timed out without receiving data"
            };
            Ok(Io::new(Counted { io, received, sent }, peer).ending_when(is_silent))
        }
        .boxed()
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        self.network.listen(address)
    }
}

/// The connections of one listener, by the kind of their line.
pub struct Split {
    /// Those without the preface.
    pub ordinary: Incoming,
    /// Those that [`ThinLine`] has dialed.
    pub thin: Incoming,
    /// Accepts and sorts them. The listener closes when this is dropped.
    pub accepting: BoxFuture<'static, ()>,
}

/// Sorts connections by their first bytes.
pub fn split(incoming: Incoming) -> Split {
    let half = || {
        let (sender, mut receiver) = mpsc::channel(1);
        let connections = futures::stream::poll_fn(move |cx| receiver.poll_recv(cx));
        (
            sender,
            Incoming::new(incoming.local_addr(), connections).with_connection_age(incoming.connection_age()),
        )
    };
    let ((to_ordinary, ordinary), (to_thin, thin)) = (half(), half());
    // Bounded by the limit of open files, and a silent caller holds up nobody else.
    let accepting = incoming.for_each_concurrent(None, move |io| {
        let (to_ordinary, to_thin) = (to_ordinary.clone(), to_thin.clone());
        async move {
            if let Ok(Ok((io, is_thin))) =
                timeout(FIRST_REQUEST_TIMEOUT, async { read_preface(io?).await }).await
            {
                // Fails only when the server has stopped.
                let _ = if is_thin { to_thin } else { to_ordinary }.send(io).await;
            }
        }
    });
    Split { ordinary, thin, accepting: accepting.boxed() }
}

async fn read_preface(mut io: Io) -> io::Result<(Io, bool)> {
    let first = io.read_u8().await?;
    if first != PREFACE[0] {
        return Ok((io.with_unread(first), false));
    }
    for expected in &PREFACE[1..] {
        if io.read_u8().await? != *expected {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok((io, true))
}

struct Counted {
    io: Io,
    received: Counter,
    sent: Counter,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        self.received.increment((buf.filled().len() - before) as u64);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf).map_ok(|written| {
            self.sent.increment(written as u64);
            written
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::tcp_network;

    #[tokio::test]
    async fn connections_are_sorted_by_their_preface_and_a_silent_thin_one_breaks() {
        let incoming = tcp_network().listen("127.0.0.1:0".into()).await.unwrap();
        let address = incoming.local_addr().to_string();
        let Split { mut ordinary, mut thin, accepting } = split(incoming);
        tokio::spawn(accepting);
        let _says_nothing = tcp_network().dial(address.clone()).await.unwrap();
        let (received, sent, silence) = (Counter::noop(), Counter::noop(), Duration::from_millis(50));
        let line = ThinLine { network: tcp_network(), silence, received, sent };
        let mut callers =
            [tcp_network().dial(address.clone()).await.unwrap(), line.dial(address).await.unwrap()];
        let mut accepted = Vec::new();
        for (caller, incoming) in callers.iter_mut().zip([&mut ordinary, &mut thin]) {
            caller.write_all(b"PRI").await.unwrap();
            let (mut io, mut read) = (incoming.next().await.unwrap().unwrap(), [0; 3]);
            io.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, b"PRI");
            accepted.push(io);
        }
        assert_eq!(callers[1].read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }
}

//! HTTP/2 pings that let a device's radio sleep.
//!
//! hyper pings only at a fixed interval, which is either short enough to notice a sleeping device or long enough to save its battery.
//! [`KeepAlive`] sits below hyper, inserts PING frames between hyper's own, and hides their acknowledgements. It leaves HTTP/1.1 alone.

pub(crate) mod frames;
mod schedule;
#[cfg(test)]
mod tests;

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep_until},
};

pub use self::schedule::{ARRIVAL_MAX, IDLE_INTERVAL, Side, time_to_drain};
use self::{
    frames::{ACK, Frames, PING, PREFACE_BYTES, TYPE_OFFSET, UNKNOWN_TYPE},
    schedule::{Action, Schedule},
};
use crate::net::{Incoming, Io, Network, SharedNetwork};

/// A connection that fails when its peer does not answer a ping.
#[derive(Debug)]
pub struct KeepAlive {
    io: Io,
    /// A server knows this once it has written something.
    is_http2: Option<bool>,
    incoming: Frames,
    outgoing: Frames,
    schedule: Schedule,
    /// Only ever moved to an earlier time. When it fires too early, it is set again.
    timer: Pin<Box<Sleep>>,
    /// What is left to write of a ping. Empty while it is being flushed.
    unsent: Option<&'static [u8]>,
}

impl KeepAlive {
    /// Wraps a connection on which nothing was read or written yet.
    pub fn new(io: Io, side: Side) -> Self {
        let (schedule, is_client) = (Schedule::new(side, Instant::now()), side == Side::Client);
        let frames = |has_preface| Frames::after_preface(if has_preface { PREFACE_BYTES } else { 0 });
        KeepAlive {
            io,
            is_http2: is_client.then_some(true),
            incoming: frames(!is_client),
            outgoing: frames(is_client),
            timer: Box::pin(sleep_until(schedule.next().0)),
            schedule,
            unsent: None,
        }
    }

    /// The connection below.
    pub fn get_ref(&self) -> &Io {
        &self.io
    }

    /// Sends a ping if one is due. `is_stalled`: the connection has just had nothing to read, or no room to write.
    fn tend(&mut self, cx: &mut Context<'_>, is_stalled: bool) -> io::Result<()> {
        while self.is_http2 == Some(true) {
            let ((due, action), now) = (self.schedule.next(), Instant::now());
            if due > now {
                if due < self.timer.deadline() || self.timer.is_elapsed() {
                    self.timer.as_mut().reset(due);
                }
                if self.timer.poll_unpin(cx).is_pending() {
                    break;
                }
            } else if action == Action::Ping {
                self.schedule.pinged(now);
                if self.unsent.is_none() {
                    self.unsent = Some(PING);
                    self.schedule.in_flight.pinged();
                }
            } else if is_stalled {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer does not answer pings"));
            } else {
                break;
            }
        }
        _ = self.poll_ping(cx)?;
        Ok(())
    }

    /// Pending while a ping is partly written.
    fn poll_ping(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.unsent.filter(|_| self.outgoing.is_at_boundary()) {
            if rest.is_empty() {
                ready!(Pin::new(&mut self.io).poll_flush(cx))?;
                self.unsent = None;
            } else {
                match ready!(Pin::new(&mut self.io).poll_write(cx, rest))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.unsent = Some(&rest[written..]),
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    fn note_written(&mut self, mut bytes: &[u8]) {
        self.schedule.in_flight.written += bytes.len() as u64;
        // SETTINGS begins with the high byte of its length, and a response in HTTP/1.1 with a letter.
        while bytes.first().is_some_and(|first| *self.is_http2.get_or_insert(*first == 0)) {
            let (taken, frame) = self.outgoing.advance(bytes);
            frame.into_iter().for_each(|frame| self.schedule.sent(frame, Instant::now()));
            bytes = &bytes[taken..];
        }
    }

    fn note_read(&mut self, mut bytes: &mut [u8]) {
        self.schedule.heard(Instant::now());
        while !bytes.is_empty() && self.is_http2 != Some(false) {
            // h2 would log a warning. It still does for an acknowledgement that arrives in pieces.
            if self.is_http2.is_some() && self.incoming.is_at_boundary() && bytes.starts_with(ACK) {
                bytes[TYPE_OFFSET] = UNKNOWN_TYPE;
                self.schedule.in_flight.acknowledged();
            }
            let (taken, _) = self.incoming.advance(bytes);
            bytes = &mut bytes[taken..];
        }
    }
}

impl AsyncRead for KeepAlive {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf)?;
        match read {
            Poll::Ready(()) => self.note_read(&mut buf.filled_mut()[before..]),
            Poll::Pending => self.tend(cx, true)?,
        }
        read.map(Ok)
    }
}

impl AsyncWrite for KeepAlive {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = match self.poll_ping(cx)? {
            Poll::Ready(()) => Pin::new(&mut self.io).poll_write_vectored(cx, bufs)?,
            Poll::Pending => Poll::Pending,
        };
        if let Poll::Ready(mut left) = written {
            for buf in bufs {
                let part = &buf[..left.min(buf.len())];
                self.note_written(part);
                left -= part.len();
            }
        }
        self.tend(cx, written.is_pending())?;
        written.map(Ok)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        if flushed.is_pending() {
            self.tend(cx, true)?;
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

/// `network` for a client of HTTP/2, whose connections are kept alive.
pub fn for_client(network: SharedNetwork) -> SharedNetwork {
    Arc::new(Pinging(network))
}

struct Pinging(SharedNetwork);

impl Network for Pinging {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let wrap = |io: Io| {
            let peer = io.peer();
            Io::new(KeepAlive::new(io, Side::Client), peer)
        };
        self.0.dial(address).map_ok(wrap).boxed()
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        self.0.listen(address)
    }
}

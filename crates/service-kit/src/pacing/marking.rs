//! Sits below hyper, inserts a PING frame after each piece of data, and reports the acknowledgements to the [`Pacer`].

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Pacer, window::Mark};
use crate::keepalive::{
    Side,
    frames::{ACK, Frames, PING, PREFACE_BYTES, TYPE_OFFSET, UNKNOWN_TYPE},
};

pub(crate) struct Marking<T> {
    io: T,
    pacer: Pacer,
    incoming: Frames,
    outgoing: Frames,
    /// Bytes of data since the last mark.
    unmarked: usize,
    /// Not confirmed yet, oldest first. The window bounds them.
    marks: VecDeque<Mark>,
    /// What is left to write of the pings for those.
    unsent_bytes: usize,
    /// What has to follow for the frame that is being read to be an acknowledgement.
    ack_rest: Option<&'static [u8]>,
    /// Read, and not handed on yet: an acknowledgement can be hidden only once it is whole.
    held: Vec<u8>,
}

impl<T: AsyncWrite + Unpin> Marking<T> {
    /// `read_ahead` bytes of the client's preface have been read from `io` already.
    pub(crate) fn new(io: T, pacer: Pacer, side: Side, read_ahead: usize) -> Self {
        let (incoming, outgoing) = match side {
            Side::Client => (0, PREFACE_BYTES),
            Side::Server => (PREFACE_BYTES - read_ahead, 0),
        };
        let (incoming, outgoing) = (Frames::after_preface(incoming), Frames::after_preface(outgoing));
        let (unmarked, marks, unsent_bytes, ack_rest, held) = Default::default();
        Self { io, pacer, incoming, outgoing, unmarked, marks, unsent_bytes, ack_rest, held }
    }

    /// Writes the pings that are due, unless hyper is in the middle of a frame.
    fn poll_pings(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.unsent_bytes > 0 && self.outgoing.is_at_boundary() {
            let rest = &PING[PING.len() - 1 - (self.unsent_bytes - 1) % PING.len()..];
            match ready!(Pin::new(&mut self.io).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent_bytes -= written,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn note_written(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (taken, frame) = self.outgoing.advance(bytes);
            bytes = &bytes[taken..];
            if frame.is_some()
                && let Some(mark) = self.pacer.written(self.outgoing.data_bytes(), &mut self.unmarked)
            {
                self.marks.push_back(mark);
                self.unsent_bytes += PING.len();
            }
        }
    }

    /// Looks at `bytes` from `at` on. Those before are the beginning of what may be an acknowledgement.
    fn note_read(&mut self, bytes: &mut [u8], mut at: usize) {
        while at < bytes.len() {
            if self.incoming.is_at_boundary() {
                self.ack_rest = (!self.marks.is_empty()).then_some(ACK);
            }
            let (taken, _) = self.incoming.advance(&bytes[at..]);
            self.ack_rest = self.ack_rest.and_then(|rest| rest.strip_prefix(&bytes[at..at + taken]));
            at += taken;
            if self.ack_rest.take_if(|rest| rest.is_empty()).is_some()
                && let Some(mark) = self.marks.pop_front()
            {
                // h2 would log a warning.
                bytes[at - ACK.len() + TYPE_OFFSET] = UNKNOWN_TYPE;
                self.pacer.confirmed(mark);
            }
        }
    }

    /// How many of the last bytes that were read may begin an acknowledgement.
    fn undecided(&self) -> usize {
        self.ack_rest.map_or(0, |rest| ACK.len() - rest.len())
    }
}

impl<T> Drop for Marking<T> {
    fn drop(&mut self) {
        if !self.marks.is_empty() {
            self.pacer.lost(self.marks.iter().map(|mark| mark.bytes).sum());
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Marking<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buf.filled().len());
        loop {
            let decided = (this.held.len() - this.undecided()).min(buf.remaining());
            buf.put_slice(&this.held[..decided]);
            this.held.drain(..decided);
            if buf.filled().len() > before || buf.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            let read = &mut buf.filled_mut()[before..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let passed = if this.held.is_empty() {
                this.note_read(read, 0);
                let passed = read.len() - this.undecided();
                this.held.extend_from_slice(&read[passed..]);
                passed
            } else {
                let (at, mut held) = (this.held.len(), std::mem::take(&mut this.held));
                held.extend_from_slice(read);
                this.note_read(&mut held, at);
                this.held = held;
                0
            };
            buf.set_filled(before + passed);
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Marking<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_pings(cx))?;
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, bufs))?;
        let mut left = written;
        for buf in bufs {
            let part = &buf[..left.min(buf.len())];
            self.note_written(part);
            left -= part.len();
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_pings(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";

    /// One piece of the first window. Its payload looks like acknowledgements.
    fn data() -> Vec<u8> {
        b"\0\x08\0\0\0\0\0\0\x01".iter().copied().chain(ACK.iter().copied().cycle().take(0x800)).collect()
    }

    #[tokio::test]
    async fn pings_go_between_frames_and_their_answers_count_however_the_bytes_are_cut() {
        for capacity in [1, 2, 7, 16, 18, 1000, 10_000] {
            let (near, mut far) = duplex(capacity);
            let pacer = Pacer::default();
            pacer.0.bodies.store(1, Ordering::Relaxed);
            let mut near = Marking::new(near, pacer.clone(), Side::Server, PREFACE_BYTES);
            let expected = [SETTINGS, &data(), PING, &data(), PING].concat();
            let mut got = vec![0; expected.len()];
            let write = async {
                for frame in [SETTINGS, &data(), &data()] {
                    near.write_all(frame).await?;
                }
                near.flush().await
            };
            tokio::try_join!(write, far.read_exact(&mut got)).unwrap();
            assert!(got == expected && pacer.lock().unconfirmed == 0x1000);

            let foreign_ack = [&ACK[..16], b"!"].concat();
            let answers = [SETTINGS, &data(), &foreign_ack, ACK].concat();
            tokio::try_join!(far.write_all(&answers), near.read_exact(&mut got[..answers.len()])).unwrap();
            assert_eq!(pacer.lock().unconfirmed, 0x800, "in pieces of {capacity}");
            let hidden = [&ACK[..TYPE_OFFSET], &[UNKNOWN_TYPE], &ACK[TYPE_OFFSET + 1..]].concat();
            assert!(got[..answers.len()] == [SETTINGS, &data(), &foreign_ack, &hidden].concat());
            drop(near);
            assert_eq!(pacer.lock().unconfirmed, 0);
        }
    }
}

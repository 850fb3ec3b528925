//! A network whose connections can be cut all at once.

use std::{
    io,
    pin::Pin,
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

use futures::{FutureExt, future::BoxFuture};
use service_kit::net::{Incoming, Io, Network, SharedNetwork};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::{
    sync::{CancellationToken, WaitForCancellationFutureOwned},
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

/// The connections since the last cut.
#[derive(Default)]
struct Generation {
    cut: CancellationToken,
    open: TaskTracker,
}

pub(super) struct Switch {
    network: SharedNetwork,
    /// `None` while it is off.
    current: Mutex<Option<Generation>>,
}

impl Switch {
    pub(super) fn new(network: SharedNetwork) -> Self {
        Switch { network, current: Mutex::new(Some(Generation::default())) }
    }

    /// Cuts all connections, and allows new ones or not. The future ends when the old ones are closed.
    pub(super) fn cut(&self, stays_on: bool) -> BoxFuture<'static, ()> {
        let Generation { cut, open } =
            std::mem::replace(&mut *self.current(), stays_on.then(Generation::default)).unwrap_or_default();
        cut.cancel();
        open.close();
        async move { open.wait().await }.boxed()
    }

    pub(super) fn is_on(&self) -> bool {
        self.current().is_some()
    }

    fn current(&self) -> MutexGuard<'_, Option<Generation>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn was_cut() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the client has paused, or its network has changed")
}

impl Network for Switch {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let current = self.current().as_ref().map(|of| (of.cut.clone(), of.open.token()));
        let network = self.network.clone();
        Box::pin(async move {
            let (cut, counted) = current.ok_or_else(was_cut)?;
            let io = cut.run_until_cancelled(network.dial(address)).await.ok_or_else(was_cut)??;
            let peer = io.peer();
            Ok(Io::new(Cuttable { open: Some((io, counted)), cut: Box::pin(cut.cancelled_owned()) }, peer))
        })
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        self.network.listen(address)
    }
}

struct Cuttable {
    open: Option<(Io, TaskTrackerToken)>,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Cuttable {
    fn io(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Io>> {
        self.open.take_if(|_| self.cut.poll_unpin(cx).is_ready());
        self.open.as_mut().map(|(io, _)| Pin::new(io)).ok_or_else(was_cut)
    }
}

impl AsyncRead for Cuttable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Cuttable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write_vectored(cx, bufs)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.open.as_ref().is_some_and(|(io, _)| io.is_write_vectored())
    }
}

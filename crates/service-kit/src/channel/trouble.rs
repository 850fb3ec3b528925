//! What keeps a channel from its server, in words that say what to do. tonic says only "transport error", and nothing while it tries again.

use std::{
    collections::BTreeSet,
    io,
    pin::{Pin, pin},
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
};

use futures::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
    time::timeout,
};
use tonic::{Code, Status, transport};

use crate::{
    limits::{SILENT_AFTER, TROUBLES_MAX},
    net::{Incoming, Io, Network, SharedNetwork},
    repeats::Repeats,
    tls::explained,
};

/// The first byte of what a server of HTTP/2 says: its settings are shorter than 64 KiB.
const HTTP2: u8 = 0;
/// The first byte of an alert of TLS.
const TLS_ALERT: u8 = 0x15;

/// What went wrong since the server was last heard. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Trouble(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    newest: Option<String>,
    said: BTreeSet<String>,
    was_heard: bool,
}

/// The first trouble of this process that trying again does not cure.
static HOPELESS: LazyLock<watch::Sender<Option<String>>> = LazyLock::new(|| watch::Sender::new(None));

/// What any channel of this process said lately: some are made for one attempt, such as those of a node that asks to be let in.
static LATELY: Repeats = Repeats::new();

/// Completes when a server that was never heard speaks something else, or when it and this process do not trust one another, and says what
/// to do. A command ends then, instead of trying on; what runs for long does better to wait until somebody has mended it.
pub async fn hopeless() -> String {
    let mut hopeless = HOPELESS.subscribe();
    // Fails only when the sender is gone, which is never.
    let found = hopeless.wait_for(Option::is_some).await.map(|words| words.clone());
    found.ok().flatten().unwrap_or_default()
}

impl Trouble {
    /// An error that keeps from the server.
    fn failed(&self, error: &io::Error) {
        // The kind of everything that comes of what was said, not of the way there.
        if error.kind() == io::ErrorKind::InvalidData && !self.state().was_heard {
            HOPELESS.send_if_modified(|found| found.replace(error.to_string()).is_none());
        }
        self.note(error.to_string());
    }

    /// Says it in the log, if it has not been said since the server was last heard, nor a short while ago.
    fn note(&self, words: String) {
        let mut state = self.state();
        if state.said.len() < TROUBLES_MAX && !state.said.contains(&words) && LATELY.is_due(&words) {
            tracing::warn!("{words}");
            state.said.insert(words.clone());
        }
        state.newest = Some(words);
    }

    fn is_over(&self) {
        *self.state() = State { was_heard: true, ..State::default() };
    }

    /// A call's failure, with the trouble that it comes from.
    pub(super) fn told(&self, error: transport::Error) -> Status {
        let status = Status::from_error(Box::new(error));
        let Some(words) = self.state().newest.clone() else { return status };
        let mut told = Status::new(Code::Unavailable, words);
        told.set_source(Arc::new(status));
        told
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A network whose troubles are noted.
pub(super) struct Watched {
    pub(super) network: SharedNetwork,
    pub(super) trouble: Trouble,
}

impl Network for Watched {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let (dialing, trouble) = (self.network.dial(address.clone()), self.trouble.clone());
        Box::pin(async move {
            let mut dialing = pin!(dialing);
            let dialed = match timeout(SILENT_AFTER, &mut dialing).await {
                Ok(dialed) => dialed,
                Err(_) => {
                    trouble.note(format!(
                        "{address} does not answer: check the address and any firewalls on the way"
                    ));
                    dialing.await
                }
            };
            match dialed {
                Ok(io) => {
                    let peer = io.peer();
                    Ok(Io::new(FirstWords { io, address, trouble, are_heard: false }, peer))
                }
                Err(error) => {
                    trouble.failed(&error);
                    Err(error)
                }
            }
        })
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        self.network.listen(address)
    }
}

/// A connection until the server's first words: a refusal of TLS 1.3 comes when the client has long gone on, and who speaks something
/// else is told apart by the first byte.
struct FirstWords {
    io: Io,
    address: String,
    trouble: Trouble,
    are_heard: bool,
}

impl FirstWords {
    fn judge(&self, read: io::Result<()>, first: Option<u8>) -> io::Result<()> {
        let address = &self.address;
        let wrong = |words| io::Error::new(io::ErrorKind::InvalidData, words);
        let judged = match (read, first) {
            (Ok(()), Some(HTTP2)) => {
                self.trouble.is_over();
                return Ok(());
            }
            (Ok(()), Some(TLS_ALERT)) => {
                Err(wrong(format!("{address} speaks TLS: use https://, or remove --insecure-dev")))
            }
            (Ok(()), Some(_)) => {
                Err(wrong(format!("{address} is not a Concordat server: check the address and the port")))
            }
            (Ok(()), None) => {
                self.trouble.note(format!(
                    "{address} closes connections without responding: check the address and the port"
                ));
                return Ok(());
            }
            (Err(error), _) => Err(explained(address, error)),
        };
        judged.inspect_err(|error| self.trouble.failed(error))
    }

    /// What can not be written before the server's first words was not wanted.
    fn written(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(written, Poll::Ready(Err(_))) && !self.are_heard {
            self.trouble.note(format!("{} drops connections: check the address and the port", self.address));
        }
        written
    }
}

impl AsyncRead for FirstWords {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if self.are_heard || buf.remaining() == 0 {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        let read = ready!(Pin::new(&mut self.io).poll_read(cx, buf));
        self.are_heard = true;
        Poll::Ready(self.judge(read, buf.filled().get(before).copied()))
    }
}

impl AsyncWrite for FirstWords {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.written(written)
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
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.written(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

//! Where a command's words go, and where typed lines come from: this process's terminal, or that of the process that handed the command over.

use std::{
    fmt::Display,
    io::{self, BufRead, BufReader, Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    sync::{Arc, LazyLock, Mutex, PoisonError},
    thread,
};

use indicatif::{ProgressBar, ProgressStyle};
use mls_client::{
    app::{HistoryTask, TaskProgress},
    limits::MAX_INTENT_MEMBERS,
    text::for_terminal,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Lines that were typed and are not sent yet.
const TYPED_LINES: usize = 16;

/// The longest line that is read, in bytes: beyond what one message may be.
const LINE_BYTES_MAX: u64 = 8 << 20;

/// Cancelled when stdout cannot be written any more, as after `| head -1`.
static STDOUT_CLOSED: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

/// Waits until this process's user wants no more output: by Ctrl-C, or by closing the pipe.
pub(super) async fn interrupted() {
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        () = STDOUT_CLOSED.cancelled() => {}
    }
}

/// What a command tells the process that handed it over.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Told {
    /// The command was taken: from now on it may have an effect.
    Taken,
    /// A result, for stdout.
    Said(String),
    /// For a person, on stderr.
    Noted(String),
    /// Messages up to this number are shown.
    Shown(u64),
    /// The command has ended; with an error, if it failed.
    Done(Option<String>),
}

/// Where words go.
#[derive(Clone)]
pub(super) enum Screen {
    /// This process's stdout and stderr.
    Own,
    /// To the process that handed the command over.
    Other(Arc<Mutex<UnixStream>>),
}

impl Screen {
    /// Prints a result. Whatever others have written into it cannot control the terminal or begin a line.
    pub(super) fn say(&self, line: impl Display) {
        self.tell(&Told::Said(for_terminal(line.to_string().as_bytes())));
    }

    /// Prints what is for a person only, as safely.
    pub(super) fn note(&self, line: impl Display) {
        self.tell(&Told::Noted(for_terminal(line.to_string().as_bytes())));
    }

    /// A bar for work on so many members, if that takes several commits and a person watches this process.
    pub(super) fn progress(&self, members: usize) -> ProgressBar {
        if members <= MAX_INTENT_MEMBERS || matches!(self, Screen::Other(_)) {
            return ProgressBar::hidden();
        }
        let bar = ProgressBar::new(members as u64);
        bar.tick();
        bar
    }

    /// Shows the progress of an upload or download, if a person watches this process.
    pub(super) fn transfer(&self) -> impl FnMut(u64, u64) + use<> {
        let bar = if matches!(self, Screen::Own) { ProgressBar::no_length() } else { ProgressBar::hidden() };
        move |done, total| {
            bar.set_length(total);
            bar.set_position(done);
        }
    }

    /// Messages up to number `shown` are shown.
    pub(super) fn shown(&self, shown: u64) {
        self.tell(&Told::Shown(shown));
    }

    /// Prints a line as it is, or tells the other process. Whether that still listens is seen by its end of the connection.
    pub(super) fn tell(&self, told: &Told) {
        let Screen::Other(stream) = self else {
            match told {
                Told::Said(line) => {
                    writeln!(io::stdout(), "{line}").unwrap_or_else(|_| STDOUT_CLOSED.cancel())
                }
                // There is nowhere to report that this fails.
                Told::Noted(line) => writeln!(io::stderr(), "{line}").unwrap_or_default(),
                Told::Taken | Told::Shown(_) | Told::Done(_) => {}
            }
            return;
        };
        if let Ok(mut line) = serde_json::to_vec(told) {
            line.push(b'\n');
            let mut stream = stream.lock().unwrap_or_else(PoisonError::into_inner);
            if stream.write_all(&line).is_err() {
                // It has ended, or was stopped for so long that it must not hold up anybody else.
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
    }
}

/// Shows the progress of work on the whole history, if a person watches this process.
pub(super) fn task_bar() -> impl Fn(TaskProgress) + Send + Sync {
    let shown = Mutex::new(None);
    move |TaskProgress { task, done, total }| {
        let mut shown = shown.lock().unwrap_or_else(PoisonError::into_inner);
        let bar = shown.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("{msg} {wide_bar} {percent}%");
            ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        });
        bar.set_length(total);
        bar.set_position(done);
        bar.set_message(match task {
            HistoryTask::Migration => "Migrating the state",
            HistoryTask::Import => "Importing",
            HistoryTask::Forget | HistoryTask::Trim | HistoryTask::Expiry => "Erasing messages",
        });
        if done == total {
            bar.finish_and_clear();
            *shown = None;
        }
    }
}

/// Reads lines in a thread of its own, because a read that was begun cannot be taken back: nothing waits for this thread.
pub(super) fn lines_of(source: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(TYPED_LINES);
    thread::spawn(move || {
        let mut source = BufReader::new(source);
        loop {
            let mut line = Vec::new();
            match source.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
            let line = String::from_utf8_lossy(&line);
            if sender.blocking_send(line.trim_end_matches(['\r', '\n']).to_owned()).is_err() {
                return;
            }
        }
    });
    receiver
}

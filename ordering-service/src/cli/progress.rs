//! A line on stderr every few seconds while something long runs.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

const FIRST_AFTER: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(10);

/// Reports until it is dropped. It has a thread of its own because the work blocks.
pub(super) struct Progress {
    _running: mpsc::Sender<()>,
}

impl Progress {
    /// Says `what` goes on and, with a `folder`, how much is in it.
    pub(super) fn start(what: String, folder: Option<PathBuf>) -> Self {
        let (running, ended) = mpsc::channel();
        thread::spawn(move || {
            let (begun, mut pause) = (Instant::now(), FIRST_AFTER);
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let written = folder.as_deref().map(|folder| format!(", {} MiB written", size(folder) >> 20));
                eprintln!("{what}: {} s{}", begun.elapsed().as_secs(), written.unwrap_or_default());
                pause = INTERVAL;
            }
        });
        Progress { _running: running }
    }
}

fn size(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

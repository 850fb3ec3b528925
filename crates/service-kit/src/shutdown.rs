//! What a process is told by signals, and its end: a signal begins the drain, the parts that hold it finish their work, a deadline cuts them
//! short.
//!
//! ```no_run
//! # async fn example() -> std::io::Result<()> {
//! use service_kit::shutdown::{Drain, heed, signal};
//! heed()?; // ... then read settings and start ...
//! let drain = Drain::new();
//! let hold = drain.hold();
//! let part = drain.clone();
//! tokio::spawn(async move {
//!     part.begun().await; // ... stop taking work, finish what is under way ...
//!     drop(hold);
//! });
//! println!("{} received", signal().await?);
//! if drain.finish(std::time::Duration::from_secs(10)).await.is_err() { /* something still hangs: exit anyway */ }
//! # Ok(()) }
//! ```

use std::{
    io,
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    signal::unix::{SignalKind, signal as listen},
    sync::watch,
    time::timeout,
};
use tokio_util::{
    sync::{CancellationToken, WaitForCancellationFutureOwned},
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

/// The signal that ends this process, once it has come.
static END: LazyLock<watch::Sender<Option<&'static str>>> = LazyLock::new(watch::Sender::default);
static READ_AGAIN: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Heeds signals from now on: SIGTERM and SIGINT end the process as soon as it asks for [`signal`], SIGHUP has files [read again](read_again).
/// A service calls this first of all. As process 1 of a container it would not even end by a signal that it does not listen to. Needs the
/// tokio runtime that the process lives with.
pub fn heed() -> io::Result<()> {
    static HEEDED: AtomicBool = AtomicBool::new(false);
    if HEEDED.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    let mut hang_up = listen(SignalKind::hangup())?;
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => { END.send_replace(Some("SIGTERM")); }
                _ = interrupt.recv() => { END.send_replace(Some("SIGINT")); }
                _ = hang_up.recv() => {
                    tracing::info!("SIGHUP received: reloading certificates and keys");
                    READ_AGAIN.send_replace(());
                }
            }
        }
    });
    Ok(())
}

/// Returns the name of the signal when SIGTERM or SIGINT arrives, or has arrived since [`heed`].
pub async fn signal() -> io::Result<&'static str> {
    heed()?;
    let mut end = END.subscribe();
    loop {
        if let Some(name) = *end.borrow_and_update() {
            return Ok(name);
        }
        // Never fails: the sender lives as long as the process.
        let _ = end.changed().await;
    }
}

/// Changes whenever this process is told to look at once whether its files (certificates, keys) have changed.
pub fn read_again() -> watch::Receiver<()> {
    READ_AGAIN.subscribe()
}

/// Tells every part of a process that it ends, and waits for those that still have something to do. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Drain {
    begun: CancellationToken,
    holders: TaskTracker,
}

/// Keeps the drain from finishing until it is dropped.
#[derive(Debug)]
pub struct Hold {
    _token: TaskTrackerToken,
}

/// The deadline passed with holders still at work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{holders} tasks were still running when the shutdown deadline of {deadline:?} passed")]
pub struct Unfinished {
    /// How many still hold the drain.
    pub holders: usize,
    /// The deadline.
    pub deadline: Duration,
}

impl Drain {
    /// A drain that has not begun.
    pub fn new() -> Self {
        Self::default()
    }

    /// Begins the drain. Later calls change nothing.
    pub fn begin(&self) {
        self.begun.cancel();
    }

    /// Whether the drain has begun.
    pub fn is_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    /// Completes when the drain begins.
    pub fn begun(&self) -> WaitForCancellationFutureOwned {
        self.begun.clone().cancelled_owned()
    }

    /// A token that is cancelled when the drain begins.
    pub fn token(&self) -> CancellationToken {
        self.begun.clone()
    }

    /// Keeps the drain from finishing until the hold is dropped.
    pub fn hold(&self) -> Hold {
        Hold { _token: self.holders.token() }
    }

    /// Begins the drain if it has not begun, and waits until nobody holds it, `deadline` at most.
    pub async fn finish(&self, deadline: Duration) -> Result<(), Unfinished> {
        self.begin();
        self.holders.close();
        timeout(deadline, self.holders.wait())
            .await
            .map_err(|_| Unfinished { holders: self.holders.len(), deadline })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_drain_waits_for_its_holders_and_no_longer_than_its_deadline() {
        let drain = Drain::new();
        let hold = drain.hold();
        let at_once = Duration::ZERO;
        assert_eq!(drain.finish(at_once).await, Err(Unfinished { holders: 1, deadline: at_once }));
        assert!(drain.is_begun());
        let other = drain.clone();
        let waiting = tokio::spawn(async move { other.finish(Duration::MAX).await });
        drain.begun().await;
        drop(hold);
        assert_eq!(waiting.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn a_hang_up_has_files_read_again_and_an_early_end_is_not_lost() {
        heed().unwrap();
        let mut asked = read_again();
        let raise = |name: &str| {
            let kill = format!("kill -s {name} {}", std::process::id());
            assert!(std::process::Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        };
        raise("HUP");
        asked.changed().await.unwrap();
        assert!(END.borrow().is_none());
        raise("TERM");
        END.subscribe().wait_for(Option::is_some).await.unwrap();
        assert_eq!(signal().await.unwrap(), "SIGTERM");
    }
}

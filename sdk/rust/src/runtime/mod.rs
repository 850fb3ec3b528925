//! Tasks and monotonic time: tokio's, or in WebAssembly those that the hosting program drives.

#[cfg_attr(target_family = "wasm", path = "hosted.rs")]
#[cfg_attr(not(target_family = "wasm"), path = "native.rs")]
mod platform;

// It needs nothing of WebAssembly, so its tests run with all others.
#[cfg(all(test, not(target_family = "wasm")))]
#[expect(dead_code, unreachable_pub, reason = "here only its tests use it")]
mod hosted;

use futures::FutureExt;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::platform::*;

/// Work in the background, which ends at its next pause when this is dropped.
#[derive(Debug)]
pub struct Task {
    stop: DropGuard,
    ended: CancellationToken,
}

impl Task {
    /// Begins it.
    pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        let (stop, ended) = (CancellationToken::new(), CancellationToken::new());
        // Also a panic, or the end of the runtime, ends it.
        let (stopped, ending, work) = (stop.clone(), ended.clone().drop_guard(), work.boxed());
        spawn(async move {
            let _ending = ending;
            stopped.run_until_cancelled(work).await;
        });
        Task { stop: stop.drop_guard(), ended }
    }

    /// Whether it has ended.
    pub fn is_finished(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Ends it, and returns when all that it has held is dropped.
    pub async fn stop(self) {
        drop(self.stop);
        self.ended.cancelled().await;
    }
}

//! The life of an app on a phone: the background, the foreground, and changes of network.

use std::time::Duration;

use super::{App, Error, lock};
use crate::{
    Store,
    limits::STATE_FILE_WAIT,
    runtime::{Instant, sleep, timeout},
    store::StoreError,
};

/// How long connections may take to close.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// Between two attempts to lock a state that is in use.
const LOCK_PAUSE: Duration = Duration::from_millis(50);

impl App {
    /// Closes the connection and unlocks the state file, as an app has to before it is suspended. It first tries for two seconds to send
    /// the outbox. The gateway then sends push notifications.
    ///
    /// Handles and streams of events stay valid, and timelines can be read. Until [`resume`](App::resume), a call that would store
    /// something fails with `STATE_UNWRITABLE`, and one that needs the gateway with `UNAVAILABLE`.
    pub async fn pause(&self) -> Result<(), Error> {
        let (mut was_running, client) = (self.0.was_running.lock().await, self.client());
        self.send_what_is_left().await;
        client.set_paused(true);
        let running = lock(&self.0.running).take();
        *was_running |= running.is_some();
        if let Some(running) = running {
            running.stop().await;
        }
        self.disconnect(false).await;
        Ok(client.with_store(Store::release)?)
    }

    /// Ends a [pause](App::pause). It does not wait for the gateway. If another process keeps the state file open for five seconds, it
    /// fails with `STATE_IN_USE`, and the client stays paused.
    pub async fn resume(&self) -> Result<(), Error> {
        let (mut was_running, client) = (self.0.was_running.lock().await, self.client());
        if !self.is_paused() || self.0.stopped.is_cancelled() {
            return Ok(());
        }
        let deadline = Instant::now() + STATE_FILE_WAIT;
        while let Err(error) = client.reacquire_store() {
            if !matches!(error, crate::Error::Store(StoreError::InUse { .. })) || Instant::now() >= deadline {
                return Err(error.into());
            }
            sleep(LOCK_PAUSE).await;
        }
        self.disconnect(true).await;
        client.set_paused(false);
        if std::mem::take(&mut *was_running) {
            self.run();
            self.dgroups().follow_all()?;
        }
        Ok(())
    }

    /// Whether the client is [paused](App::pause).
    pub fn is_paused(&self) -> bool {
        self.client().is_paused()
    }

    /// Drops the connection and makes a new one at once. Call it when the system reports another network, because a dead connection is
    /// otherwise noticed only after a minute. Calls in progress are repeated. It does nothing during a pause.
    pub async fn network_changed(&self) {
        let _turn = self.0.was_running.lock().await;
        if !self.is_paused() {
            self.disconnect(true).await;
            self.retry_now();
        }
    }

    async fn disconnect(&self, may_reconnect: bool) {
        let (logged, dimls) =
            (self.client().disconnect(may_reconnect), self.dgroups().remote().disconnect(may_reconnect));
        _ = timeout(CLOSE_WAIT, async { tokio::join!(logged, dimls) }).await;
    }
}

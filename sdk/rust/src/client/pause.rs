//! Pausing a client, and reconnecting at once.

use std::time::Duration;

use tokio::sync::watch;

use super::Client;
use crate::runtime::timeout;
#[cfg(not(target_family = "wasm"))]
use {
    super::Scope,
    crate::{
        error::Error,
        groups::common::identity::Identity,
        store::{Store, StoreError, conversations},
    },
};

impl Client {
    pub(crate) fn is_paused(&self) -> bool {
        *self.inner.is_paused.borrow()
    }

    /// Changes when the client pauses, resumes or changes its network.
    pub(crate) fn interruptions(&self) -> watch::Receiver<bool> {
        self.inner.is_paused.subscribe()
    }

    /// Ends every wait for a retry.
    pub(crate) fn retry_now(&self) {
        self.note_interrupted_uploads();
        self.inner.is_paused.send_modify(|_| ());
    }

    /// Sleeps before a retry. Returns whether that was cut short, because the client has paused, resumed or changed its network.
    pub(super) async fn sleep_before_retry(&self, pause: Duration) -> bool {
        timeout(pause, self.interruptions().changed()).await.is_ok()
    }

    pub(super) async fn until_resumed(&self) {
        // The client itself keeps the sender.
        _ = self.interruptions().wait_for(|is_paused| !is_paused).await;
    }
}

#[cfg(not(target_family = "wasm"))]
impl Client {
    /// While a client is paused, its calls are not retried.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.inner.is_paused.send_replace(is_paused);
        self.inbox().note_pause();
    }

    pub(crate) async fn disconnect(&self, may_reconnect: bool) {
        self.inner.resources.transport.disconnect(may_reconnect).await;
    }

    /// Completes when the client has found that its state file was deleted or replaced. It finds out at its next write, which fails like
    /// all later ones. A running client then closes its connection.
    pub async fn until_state_is_lost(&self) -> StoreError {
        self.inner.resources.store.until_lost().await;
        StoreError::lost()
    }

    /// Fails if the state file was deleted or replaced.
    #[doc(hidden)]
    pub fn check_state(&self) -> Result<(), StoreError> {
        self.with_store(|store| store.check_owner())
    }

    /// Without its state, a client must neither acknowledge anything nor keep its device from getting push notifications.
    pub(super) async fn pause_when_state_is_lost(&self) {
        self.until_state_is_lost().await;
        self.set_paused(true);
        self.disconnect(false).await;
    }

    /// Locks the state file again. Another process may have used keys meanwhile, so nothing in memory is trusted.
    pub(crate) fn reacquire_store(&self) -> Result<(), Error> {
        let is_own = |store: &Store| match Identity::load(store)? {
            Some(stored) if stored.signer().public() == self.inner.resources.identity.signer().public() => {
                Ok(())
            }
            _ => {
                Err(Error::from(StoreError::damaged("it was replaced during the pause", "another identity")))
            }
        };
        let changed = self.reloading_sessions(|| {
            self.with_store(|store| {
                let has_changed = store.reacquire(is_own)?;
                self.inner.groups.unload();
                self.timelines().note_next_expiry(store);
                Ok::<_, Error>(if has_changed { conversations::all(store.db())? } else { Vec::new() })
            })
        })?;
        changed.into_iter().for_each(|group| self.announce(group, Scope::State));
        Ok(())
    }
}

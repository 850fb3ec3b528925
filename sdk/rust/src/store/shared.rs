//! The store of a client: shared by its tasks, and checkpointed in the background.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
};

use tokio::sync::watch;

use super::Store;
use crate::limits::CHECKPOINT_DELAY;

/// Checkpoints the store [`CHECKPOINT_DELAY`] after a write, so that writes in between share the checkpoint's syncs.
///
/// The checkpoint runs on a thread of its own, which ends afterwards. It does not depend on an async runtime that the app may have
/// stopped polling, and an idle client has no thread.
pub(crate) struct SharedStore(Arc<Inner>);

struct Inner {
    state: Mutex<State>,
    /// Held by whoever waits for `state`. A mutex is not fair, so a thread that does one step after another could otherwise keep it.
    gate: Mutex<()>,
    is_lost: watch::Sender<bool>,
}

struct State {
    /// `None` once the [`SharedStore`] is dropped.
    store: Option<Store>,
    is_scheduled: bool,
}

impl SharedStore {
    pub(crate) fn new(mut store: Store) -> Self {
        store.is_shared = true;
        let state = Mutex::new(State { store: Some(store), is_scheduled: false });
        SharedStore(Arc::new(Inner { state, gate: Mutex::new(()), is_lost: watch::Sender::new(false) }))
    }

    /// Completes when the store has found that its state was deleted or replaced.
    #[cfg(not(target_family = "wasm"))]
    pub(crate) async fn until_lost(&self) {
        // The store itself keeps the sender.
        _ = self.0.is_lost.subscribe().wait_for(|is_lost| *is_lost).await;
    }

    /// Runs `work` with exclusive access to the store.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Store) -> T) -> T {
        let gate = lock(&self.0.gate);
        let State { store, is_scheduled } = &mut *lock(&self.0.state);
        drop(gate);
        let store = store.as_mut().expect("the store is taken only when this is dropped");
        let result = work(store);
        self.0.announce_loss(store);
        if !*is_scheduled && store.needs_checkpoint() {
            let inner = Arc::clone(&self.0);
            let builder = thread::Builder::new().name("checkpoint".into());
            *is_scheduled = builder.spawn(move || inner.checkpoint_later()).is_ok();
            if !*is_scheduled {
                store.checkpoint_or_warn();
            }
        }
        result
    }
}

impl Inner {
    fn announce_loss(&self, store: &Store) {
        let is_lost = store.is_lost();
        self.is_lost.send_if_modified(|known| std::mem::replace(known, is_lost) != is_lost);
    }

    /// Retries until it succeeds or the store is closed.
    fn checkpoint_later(&self) {
        loop {
            thread::sleep(CHECKPOINT_DELAY);
            let _gate = lock(&self.gate);
            let State { store: Some(store), is_scheduled } = &mut *lock(&self.state) else { return };
            store.checkpoint_or_warn();
            self.announce_loss(store);
            *is_scheduled = store.needs_checkpoint();
            if !*is_scheduled {
                return;
            }
        }
    }
}

impl Drop for SharedStore {
    fn drop(&mut self) {
        // Closes the file now, and not when a sleeping thread wakes up.
        lock(&self.0.state).store = None;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic rolls its transaction back.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

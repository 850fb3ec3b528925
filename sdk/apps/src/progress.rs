//! The progress of work on the whole history.

use std::sync::Arc;

use mls_client::app::{ProgressListener, TaskProgress};
use tokio::task::block_in_place;

use crate::{
    error::ConcordatError,
    open::{options, work},
};

/// Receives the progress of work on the whole history. Short work is not reported.
#[uniffi::export(with_foreign)]
pub trait TaskListener: Send + Sync {
    /// Called after each step, on the thread that has done it. It should return quickly, and must not throw.
    fn update(&self, progress: TaskProgress);
}

pub(crate) fn forward(listener: Arc<dyn TaskListener>) -> ProgressListener {
    Arc::new(move |progress| listener.update(progress))
}

/// Migrates the state file of an older version, and reports the progress. Call it before `connect`, which otherwise migrates without
/// reports. It does nothing if the file is up to date or does not exist. The other arguments are those of `connect`.
#[uniffi::export(default(state_key = None, require_encrypted_state = false))]
pub async fn migrate_state(
    state: String,
    listener: Arc<dyn TaskListener>,
    state_key: Option<Vec<u8>>,
    require_encrypted_state: bool,
) -> Result<(), ConcordatError> {
    let mut options = options(String::new(), state, None, None, None, state_key);
    (options.require_encrypted_state, options.on_progress) =
        (require_encrypted_state, Some(forward(listener)));
    work(async move { Ok(block_in_place(|| options.migrate())?) }).await
}

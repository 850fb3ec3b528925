//! Finds out that a store is unusable before an upload does.

use std::{io, time::Duration};

use futures::TryStreamExt;
use tokio::time::{sleep, timeout};

use super::{IDLE_TIMEOUT, store::Store};
use crate::metrics;

const FOLDER: &str = "probe";
const KEY: &str = "probe/empty";
const INTERVAL: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Store {
    /// Never returns.
    pub(super) async fn keep_probing(&self) {
        let mut was_usable = true;
        loop {
            let probed = timeout(IDLE_TIMEOUT, self.probe()).await;
            let failure = probed.unwrap_or_else(|elapsed| Err(("reach", elapsed.into()))).err();
            // A full store still serves its files, and has an alert of its own.
            let failure = failure.filter(|(_, error)| {
                !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            });
            match (&failure, was_usable) {
                (Some((action, error)), true) => tracing::error!(
                    %error,
                    "cannot {action} the attachment store: check its address, credentials and permissions"
                ),
                (None, false) => tracing::info!("the attachment store is usable again"),
                _ => {}
            }
            was_usable = failure.is_none();
            metrics::attachment_store_usable(was_usable);
            sleep(if was_usable { INTERVAL } else { RETRY_PAUSE }).await;
        }
    }

    /// Uses each permission that a gateway needs. Gateways that share a bucket use the same key, so the object may be gone at any step.
    async fn probe(&self) -> Result<(), (&'static str, io::Error)> {
        self.backend.mark(KEY).await.map_err(|error| ("write to", error))?;
        self.backend.has(KEY).await.map_err(|error| ("read from", error))?;
        self.backend.list(FOLDER).try_next().await.map_err(|error| ("list", error))?;
        self.backend.delete(KEY).await.map_err(|error| ("delete from", error))
    }
}

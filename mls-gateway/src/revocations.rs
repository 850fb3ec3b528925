//! Keeps a gateway's [`Restrictions`] up to date, and a copy of them on its disk for a start in a partition.

use std::sync::Arc;

use group_log::account::Restriction;
use tokio::time::sleep;

use crate::{
    cluster::Reader,
    demls::Store,
    identity::Restrictions,
    limits::{RESTRICTIONS_AT_START, RETRY_PAUSE_MAX},
};

/// Never returns.
pub(crate) async fn follow(restrictions: Arc<Restrictions>, reader: Arc<Reader>, store: Option<Arc<Store>>) {
    // After a failed write the copy has a gap, so its number stays where it is.
    let mut is_copy_whole = true;
    loop {
        let (after, is_loaded) = (restrictions.last(), restrictions.loaded.is_cancelled());
        let reading = reader.restrictions(after, is_loaded);
        tokio::pin!(reading);
        let page = tokio::select! {
            page = &mut reading => page,
            () = sleep(RESTRICTIONS_AT_START), if !is_loaded => {
                restrictions.loaded.cancel();
                reading.await
            }
        };
        let Ok(page) = page else {
            restrictions.loaded.cancel();
            sleep(RETRY_PAUSE_MAX).await;
            continue;
        };
        if page.last > after {
            let read = |bytes: &bytes::Bytes| {
                Restriction::decode(bytes)
                    .inspect_err(
                        |error| tracing::error!(%error, "skipping a revocation that cannot be decoded"),
                    )
                    .ok()
            };
            let newer: Vec<_> = page.restrictions.iter().filter_map(read).collect();
            restrictions.extend(newer.clone(), page.last);
            if let Some(store) = store.clone() {
                let last = is_copy_whole.then_some(page.last);
                let written = tokio::task::spawn_blocking(move || store.put_restrictions(&newer, last)).await;
                is_copy_whole &= matches!(written, Ok(Ok(())));
                if is_copy_whole {
                    restrictions.set_stored(page.last);
                }
            }
        }
        if !page.has_more {
            restrictions.loaded.cancel();
        }
    }
}

//! Keeps a gateway's restrictions up to date, and a copy of them on its disk for a start in a partition.

use std::{sync::Arc, time::Duration};

use concordat_proto::ordering::v1::ReadRestrictionsResponse;
use group_log::account::Restriction;
use tokio::time::sleep;

use crate::{
    demls::Store,
    directory::Directory,
    limits::{RESTRICTIONS_AT_START, RETRY_PAUSE_MAX},
};

/// How often a site's gateway without an uplink asks the others.
const NEIGHBOURS_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub(crate) async fn follow(directory: Arc<Directory>, store: Option<Arc<Store>>) {
    let restrictions = &directory.restrictions;
    // After a failed write the copy has a gap, so its number stays where it is.
    let mut is_copy_whole = true;
    loop {
        let after = restrictions.last();
        let page = tokio::select! {
            biased;
            page = from_node(&directory, after) => page,
            page = from_neighbour(&directory, after), if directory.site.is_some() => page,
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

async fn from_node(directory: &Directory, after: u64) -> ReadRestrictionsResponse {
    let loaded = &directory.restrictions.loaded;
    loop {
        let is_loaded = loaded.is_cancelled();
        let reading = directory.cluster.reader.restrictions(after, is_loaded);
        tokio::pin!(reading);
        let page = tokio::select! {
            page = &mut reading => page,
            () = sleep(RESTRICTIONS_AT_START), if !is_loaded => {
                loaded.cancel();
                reading.await
            }
        };
        if let Ok(page) = page {
            return page;
        }
        loaded.cancel();
        sleep(RETRY_PAUSE_MAX).await;
    }
}

/// Returns once this gateway's uplink is down, and another gateway of its site has newer restrictions.
async fn from_neighbour(directory: &Directory, after: u64) -> ReadRestrictionsResponse {
    loop {
        sleep(NEIGHBOURS_INTERVAL).await;
        let Some(paths) = directory.paths.get().filter(|paths| !paths.is_line_up()) else { continue };
        for neighbour in paths.relay.same_site() {
            if let Ok(page) = paths.relay.fetch_restrictions(neighbour, after).await
                && page.last > after
            {
                return page;
            }
        }
    }
}

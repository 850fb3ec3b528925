//! Keeps a gateway's restrictions up to date, and a copy of them on its disk for a start in a partition.

use std::{sync::Arc, time::Duration};

use concordat_proto::ordering::v1::ReadRestrictionsResponse;
use futures::{StreamExt, stream::FuturesUnordered};
use group_log::account::Restriction;
use tokio::time::sleep;

use crate::{
    demls::Store,
    directory::Directory,
    limits::{RESTRICTIONS_AT_START, RETRY_PAUSE_MAX},
};

/// How often a site's gateway asks the others.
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
        if !is_loaded && directory.site.is_some() {
            // Its neighbours may still answer.
            loaded.run_until_cancelled(sleep(RESTRICTIONS_AT_START)).await;
        }
        loaded.cancel();
        sleep(RETRY_PAUSE_MAX).await;
    }
}

/// Returns once another gateway of this site has newer restrictions. This one's uplink can be dead long before that is noticed.
async fn from_neighbour(directory: &Directory, after: u64) -> ReadRestrictionsResponse {
    loop {
        let is_loaded = directory.restrictions.loaded.is_cancelled();
        sleep(if is_loaded { NEIGHBOURS_INTERVAL } else { RESTRICTIONS_AT_START / 10 }).await;
        let Some(relay) = directory.paths.get().map(|paths| &paths.relay) else { continue };
        let mut answers: FuturesUnordered<_> =
            relay.same_site().into_iter().map(|id| relay.fetch_restrictions(id, after)).collect();
        while let Some(answer) = answers.next().await {
            if let Some(page) = answer.ok().filter(|page| page.last > after) {
                // A node may know more.
                return ReadRestrictionsResponse { has_more: true, ..page };
            }
        }
    }
}

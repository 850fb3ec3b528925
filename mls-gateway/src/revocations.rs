//! Keeps a gateway's restrictions up to date, and a copy of them on its disk for a start in a partition.
//!
//! Invariant: no client is admitted until the gateway has had a complete list, from a node, its disk or another gateway.
//!
//! Only a node, or another gateway of the same site, vouches for a restriction. Nothing proves what any other neighbour relays, so
//! that is kept apart: it can only shut callers out, and it is dropped once a node has been heard.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use concordat_proto::ordering::v1::ReadRestrictionsResponse;
use futures::{StreamExt, stream::FuturesUnordered};
use group_log::{account::Restriction, fork::GatewayId};
use service_kit::admin::Readiness;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    directory::Directory,
    identity::Restrictions,
    limits::{
        DIRECTORY_SHARD, FIRST_RESTRICTIONS_WAIT, RELAYED_RESTRICTIONS_KEPT, RELAYED_RESTRICTIONS_MAX,
        RESTRICTIONS_AT_START, RETRY_PAUSE_MAX,
    },
    metrics,
    relay::Relay,
    store::{Store, StoreError},
};

/// How often a gateway asks its neighbours.
const NEIGHBOURS_INTERVAL: Duration = Duration::from_secs(1);

/// Restrictions, and the number up to which they complete the caller's.
struct Page {
    newer: Vec<Restriction>,
    last: u64,
    /// Its source has no more.
    is_final: bool,
}

/// Loads the copies on the disk. Call it before the storage is bound to a cluster. Blocks.
pub(crate) fn load(store: &Store, restrictions: &Restrictions) -> Result<(), StoreError> {
    let (stored, last, is_complete) = store.restrictions()?;
    restrictions.extend(stored, last);
    restrictions.set_stored(last);
    if is_complete {
        restrictions.set_complete();
    }
    if let Some((relayed, last)) = store.relayed_restrictions()? {
        restrictions.extend_relayed(relayed, last);
        restrictions.known.cancel();
    }
    Ok(())
}

/// Also keeps the part `revocations` of the readiness up to date. Never returns.
pub(crate) fn follow(
    readiness: &Readiness,
    directory: Arc<Directory>,
    store: Option<Arc<Store>>,
) -> impl Future<Output = ()> + use<> {
    let part = readiness.part("revocations");
    part.set_not_ready("no node or linked gateway has sent the revoked devices yet; all clients are refused");
    metrics::revocations_known(false);
    async move {
        let follower = Follower { directory, store, is_node_failing: AtomicBool::new(false) };
        let report = async {
            follower.directory.restrictions.known.cancelled().await;
            metrics::revocations_known(true);
            part.set_ready();
        };
        tokio::join!(follower.follow_vouched(), follower.follow_relayed(), report);
    }
}

struct Follower {
    directory: Arc<Directory>,
    store: Option<Arc<Store>>,
    /// The last request to the nodes has failed.
    is_node_failing: AtomicBool,
}

impl Follower {
    /// Returns whether the change is durable.
    async fn write(&self, change: impl FnOnce(&Store) -> Result<(), StoreError> + Send + 'static) -> bool {
        let Some(store) = self.store.clone() else { return false };
        matches!(tokio::task::spawn_blocking(move || change(&store)).await, Ok(Ok(())))
    }

    async fn follow_vouched(&self) {
        let restrictions = &self.directory.restrictions;
        // After a failed write the copy has a gap, so its number stays where it is.
        let mut is_copy_whole = true;
        loop {
            let (after, was_complete) = (restrictions.last(), restrictions.is_complete());
            let (Page { newer, last, is_final }, is_from_node) = tokio::select! {
                biased;
                page = self.read_from_node(after) => (page, true),
                page = self.read_from_site(after), if self.directory.site.is_some() => (page, false),
                never = self.release_calls() => never,
            };
            let (last, is_complete) = (last.max(after), was_complete || is_final);
            if last > after || is_complete != was_complete {
                restrictions.extend(newer.clone(), last);
                let mark = is_copy_whole.then_some((last, is_complete));
                is_copy_whole &= self.write(move |store| store.put_restrictions(&newer, mark)).await;
                if is_copy_whole {
                    restrictions.set_stored(last);
                }
                // After the write, so that a gateway that was ready also serves after a restart in a partition.
                if is_complete {
                    restrictions.set_complete();
                }
            }
            // A node may know more than a neighbour.
            if is_final && is_from_node {
                restrictions.loaded.cancel();
            }
        }
    }

    /// Ends the wait of the first calls if no page arrives. Never returns.
    async fn release_calls<T>(&self) -> T {
        let restrictions = &self.directory.restrictions;
        if !restrictions.loaded.is_cancelled() {
            _ = timeout(FIRST_RESTRICTIONS_WAIT, restrictions.known.cancelled()).await;
            sleep(RESTRICTIONS_AT_START).await;
            restrictions.loaded.cancel();
        }
        pending().await
    }

    async fn read_from_node(&self, after: u64) -> Page {
        let restrictions = &self.directory.restrictions;
        loop {
            let waits = restrictions.loaded.is_cancelled() && restrictions.is_complete();
            let read = self.directory.cluster.reader.restrictions(after, waits).await;
            self.is_node_failing.store(read.is_err(), Relaxed);
            if let Ok(ReadRestrictionsResponse { restrictions, last, has_more }) = read {
                let decode = |bytes: &bytes::Bytes| {
                    Restriction::decode(bytes)
                        .inspect_err(
                            |error| tracing::error!(%error, "skipping a revocation that cannot be decoded"),
                        )
                        .ok()
                };
                let newer = restrictions.iter().filter_map(decode).collect();
                return Page { newer, last, is_final: !has_more };
            }
            sleep(RETRY_PAUSE_MAX).await;
        }
    }

    /// Returns once another gateway of this site has newer restrictions. This one's uplink can be dead long before that is noticed.
    async fn read_from_site(&self, after: u64) -> Page {
        let lacks_any = !self.directory.restrictions.is_complete();
        loop {
            self.pause().await;
            let Some(relay) = self.directory.paths.get().map(|paths| &paths.relay) else { continue };
            if let Some(page) = first_news(relay, relay.same_site(), after, lacks_any, false).await {
                return page;
            }
        }
    }

    /// Asks all neighbours while this gateway does not reach the directory's quorum itself.
    async fn follow_relayed(&self) {
        let (restrictions, mut is_copy_whole) = (&self.directory.restrictions, true);
        if self.store.is_none() {
            return;
        }
        let mut direct_since = None;
        loop {
            self.pause().await;
            let Some(paths) = self.directory.paths.get() else { continue };
            let is_direct = paths.is_direct(DIRECTORY_SHARD) && !self.is_node_failing.load(Relaxed);
            direct_since = is_direct.then(|| direct_since.unwrap_or_else(Instant::now));
            // If the directory has still not reached the neighbour's number, the neighbour has made it up.
            let is_refuted = direct_since.is_some_and(|since| since.elapsed() > RELAYED_RESTRICTIONS_KEPT);
            if restrictions.is_complete()
                && restrictions.relayed_last().is_some_and(|last| is_refuted || restrictions.is_stored(last))
            {
                restrictions.drop_relayed();
                is_copy_whole = self.write(Store::drop_relayed_restrictions).await;
            }
            if is_direct || restrictions.relayed_people() >= RELAYED_RESTRICTIONS_MAX {
                continue;
            }
            let (relay, lacks_any) = (&paths.relay, !restrictions.known.is_cancelled());
            let after = restrictions.relayed_last().unwrap_or_else(|| restrictions.last());
            if let Some(Page { newer, last, .. }) =
                first_news(relay, relay.neighbours(), after, lacks_any, true).await
            {
                let last = last.max(after);
                restrictions.extend_relayed(newer.clone(), last);
                let mark = is_copy_whole.then_some(last);
                is_copy_whole &= self.write(move |store| store.put_relayed_restrictions(&newer, mark)).await;
                restrictions.known.cancel();
            }
        }
    }

    async fn pause(&self) {
        let is_loaded = self.directory.restrictions.loaded.is_cancelled();
        sleep(if is_loaded { NEIGHBOURS_INTERVAL } else { RESTRICTIONS_AT_START / 10 }).await;
    }
}

/// The first answer of these neighbours that goes beyond `after`. For a gateway that `lacks_any` list, an empty one is news too.
async fn first_news(
    relay: &Relay,
    neighbours: impl IntoIterator<Item = GatewayId>,
    after: u64,
    lacks_any: bool,
    with_relayed: bool,
) -> Option<Page> {
    let mut answers: FuturesUnordered<_> =
        neighbours.into_iter().map(|id| relay.fetch_restrictions(id, after, with_relayed)).collect();
    while let Some(answer) = answers.next().await {
        if let Some((newer, last)) = answer.ok().filter(|(_, last)| lacks_any || *last > after) {
            return Some(Page { newer, last, is_final: true });
        }
    }
    None
}

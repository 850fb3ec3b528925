//! Copies of a group's queue at neighbours: who has how much of it, and which of a site's gateways reports it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use concordat_proto::relay::v1 as pb;
use group_log::{EntryId, fork::GatewayId};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    demls::Group,
    limits::{
        BRANCH_IDS_MAX, BRANCH_PAGE_BYTES, RELAY_REQUEST_TIMEOUT, REPORTER_BUSY_WAIT, REPORTER_IDLE_WAIT,
        SECOND_COPY_TIMEOUT,
    },
    relay::{Relay, within},
    store::StoreError,
};

/// What is known of one neighbour in one group. Forgotten with the link: a power failure may make it use arrival numbers again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerState {
    /// It has this gateway's queue below this arrival number.
    pub has: u64,
    /// This gateway has its queue below this one.
    pub fetched: u64,
    /// Its last digest: entries that its log does not record, and the end of that log.
    pub backlog_entries: u64,
    pub log_seq: u64,
}

impl Group {
    /// Reads or changes what is known of a neighbour.
    pub(crate) fn peer<T>(&self, id: &GatewayId, with: impl FnOnce(&mut PeerState) -> T) -> T {
        with(self.peers.lock().entry(*id).or_default())
    }

    /// The next entries of the queue that an asker does not name.
    pub(crate) async fn lacking(
        &self,
        mut from: u64,
        have: &BTreeSet<EntryId>,
    ) -> Result<pb::FetchBranchResponse, StoreError> {
        let mut after_seq = 0;
        loop {
            let page = self.queue_page(from, BRANCH_IDS_MAX, BRANCH_PAGE_BYTES).await?;
            (from, after_seq) = (page.next, after_seq.max(page.after_seq));
            let entries: Vec<_> = page
                .entries
                .into_iter()
                .filter(|queued| !have.contains(&queued.id))
                .map(|queued| queued.entry.into())
                .collect();
            if !entries.is_empty() || !page.more {
                return Ok(pb::FetchBranchResponse {
                    entries,
                    more: page.more,
                    next_arrival: from,
                    after_seq,
                });
            }
        }
    }
}

impl Relay {
    /// Has neighbours write what they lack of the queue. Completes with the first that has all of it; the others go on. One that lacks more
    /// than a page gets nothing, since the newest entry must not overtake: it fetches the queue by itself.
    pub(crate) async fn second_copy(self: &Arc<Self>, group: &Arc<Group>) -> bool {
        let neighbours = self.clients();
        let (done, mut stored) = mpsc::channel(neighbours.len().max(1));
        for (id, mut client) in neighbours {
            let (relay, group, done) = (Arc::clone(self), Arc::clone(group), done.clone());
            tokio::spawn(async move {
                let from = group.peer(&id, |peer| peer.has);
                if group.backlog_from(from).await > BRANCH_IDS_MAX as u64 {
                    return;
                }
                let Ok(page) = group.lacking(from, &BTreeSet::new()).await else { return };
                let pb::FetchBranchResponse { entries, more, next_arrival, after_seq } = page;
                let request =
                    relay.signed(pb::StoreRequest { group_id: group.id.to_bytes(), entries, after_seq });
                if !more && within(RELAY_REQUEST_TIMEOUT, client.store(request)).await.is_ok() {
                    group.peer(&id, |peer| peer.has = peer.has.max(next_arrival));
                    let _ = done.send(()).await;
                }
            });
        }
        drop(done);
        timeout(SECOND_COPY_TIMEOUT, stored.recv()).await.is_ok_and(|stored| stored.is_some())
    }

    /// If another gateway of this site should report a group: how long the oldest entry may wait for it.
    pub(in crate::demls) fn wait_for_reporter(&self, group: &Group, is_direct: bool) -> Option<Duration> {
        let reporter = self.reporter(&group.id, group.shard, is_direct)?;
        let peer = group.peer(&reporter, |peer| *peer);
        // With a longer log it has seen entries recorded that are still in the queue here.
        let is_busy = peer.backlog_entries > 0 || group.log_seq().is_ok_and(|own| own < peer.log_seq);
        Some(if is_busy { REPORTER_BUSY_WAIT } else { REPORTER_IDLE_WAIT })
    }
}

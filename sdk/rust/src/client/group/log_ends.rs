//! Finds the groups that a sync need not read, with one call for all of them.
//!
//! A group is current only if its position and chain hash are those of a log end that a quorum has confirmed
//! during the sync. In every other case the caller reads the group, which also reports any error.

use std::collections::BTreeSet;

use concordat_proto::{gateway::v1::GetLogEndsRequest, log::v1::CanonicalCursor};
use futures::future::join_all;
use group_log::GroupId;

use super::GroupDriver;
use crate::{
    client::{Client, Context, Retries, listen::ListenHandle},
    error::Error,
    limits::{LOG_ENDS_PER_CALL, STREAM_PROGRESS_WAIT},
    runtime::{Instant, timeout_at},
    store::{GroupRecord, Status, branch_entries},
};

impl Client {
    /// Reads all groups that have changed on one stream, and returns the groups that are then current. Call
    /// [`sync`](Client::sync) for each of the others, which also reports what is wrong with it.
    pub async fn catch_up_together(&self) -> Result<BTreeSet<GroupId>, Error> {
        Ok(self.context(Retries::Never).current_groups(&self.group_ids()?).await)
    }
}

impl Context<'_> {
    /// Returns those of `groups` in which every entry from before the call is applied.
    pub(crate) async fn current_groups(&self, groups: &[GroupId]) -> BTreeSet<GroupId> {
        let ends = self.log_ends(groups).await;
        if self.client.inner.supervisor.is_running() {
            self.wait_for_stream(&ends).await;
        } else {
            Box::pin(self.read_on_one_stream(&ends)).await;
        }
        let mut current = BTreeSet::new();
        for (group, end) in ends {
            let driver = self.driver(group);
            // A stream may have been closed right after its last entry.
            if driver.is_at(&end)
                && driver.learn_provenance().await.is_ok()
                && driver.limit_invitation(self.retries).await.is_ok()
            {
                driver.mark_checked();
                current.insert(group.clone());
            }
        }
        current
    }

    async fn log_ends<'g>(&self, groups: &'g [GroupId]) -> Vec<(&'g GroupId, CanonicalCursor)> {
        let groups: Vec<_> =
            groups.iter().filter(|group| self.driver(group).member_record().is_some()).collect();
        let mut ends = Vec::new();
        for asked in groups.chunks(LOG_ENDS_PER_CALL) {
            let request = GetLogEndsRequest { group_ids: asked.iter().map(|id| id.to_bytes()).collect() };
            let Ok(answer) = self.transport().get_log_ends(request).await else { break };
            ends.extend(asked.iter().copied().zip(answer.ends).filter(|(_, end)| end.seq > 0));
        }
        ends
    }

    /// Follows the groups that are behind, until they are at their ends.
    async fn read_on_one_stream(&self, ends: &[(&GroupId, CanonicalCursor)]) {
        let behind = ends.iter().filter(|(group, end)| self.driver(group).entries_until(end) > 0);
        let drivers: Vec<_> = behind.map(|(group, _)| self.driver(group)).collect();
        let (handle, subscribers) = ListenHandle::new();
        let mut following = Vec::new();
        for driver in &drivers {
            following.push(async { driver.follow_once(&handle, &mut self.backoff()).await });
        }
        tokio::select! {
            biased;
            _ = join_all(following) => {}
            () = self.listen(subscribers) => {}
            () = self.wait_for_stream(ends) => {}
        }
    }

    /// The stream of a running client is delivering the backlog already, so reading would download it twice.
    /// Groups take turns on that stream, so the wait continues while any of them gets closer to its end.
    async fn wait_for_stream(&self, ends: &[(&GroupId, CanonicalCursor)]) {
        let total = || -> u128 {
            ends.iter().map(|(group, end)| u128::from(self.driver(group).entries_until(end))).sum()
        };
        // The more is missing, the longer storing a batch may take, and the more a second download would cost.
        let wait_for =
            |missing: u128| Instant::now() + STREAM_PROGRESS_WAIT * (1 + missing / 100).min(10) as u32;
        let mut missing = total();
        let mut deadline = wait_for(missing);
        for (group, end) in ends {
            while timeout_at(deadline, self.driver(group).reached(end)).await.is_err() {
                let before = std::mem::replace(&mut missing, total());
                if missing >= before {
                    return;
                }
                deadline = wait_for(missing);
            }
        }
    }
}

impl GroupDriver<'_> {
    /// The record, if this client is a member in the log and can continue from its position.
    fn member_record(&self) -> Option<GroupRecord> {
        self.record().ok().filter(|record| {
            record.status == Status::Active && !record.has_lost_its_place() && record.only_way_in().is_none()
        })
    }

    fn entries_until(&self, end: &CanonicalCursor) -> u64 {
        self.member_record().map_or(0, |record| end.seq.saturating_sub(record.seq))
    }

    async fn reached(&self, end: &CanonicalCursor) {
        loop {
            let changed = self.state().changed.notified();
            if self.entries_until(end) == 0 {
                return;
            }
            changed.await;
        }
    }

    /// Undecided branch entries count as a difference, because the gateway may lack them.
    fn is_at(&self, end: &CanonicalCursor) -> bool {
        self.member_record()
            .is_some_and(|record| record.seq == end.seq && record.chain().0[..] == end.chain_hash)
            && self
                .with_store(|store| branch_entries::newest_undecided(store.db(), self.group, 1))
                .is_ok_and(|undecided| undecided.is_empty())
    }
}

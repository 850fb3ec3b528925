//! Whether a replica may start an election.
//!
//! Invariant: a replica never campaigns by a membership that names its node id with another disk.
//!
//! Raft knows a node by its id alone. A new disk under a reused id copies a log whose older memberships name that id as a voter, perhaps as
//! the only one, and would elect itself there. So elections are off from before Raft sees such a membership until a later one is committed.
//! Votes and acknowledgements need no such rule, because each request names the disk that it is meant for.

use std::sync::Arc;

use openraft::{EntryPayload, async_runtime::watch::WatchReceiver};
use parking_lot::Mutex;

use super::{identity::Identity, shard::Raft};
use crate::storage::types::{LogEntry, Membership, StoredMembership};

/// Turns the elections of one replica off and on. Raft must be started with elections off.
pub(crate) struct Candidacy {
    raft: Raft,
    identity: Arc<Identity>,
    state: Mutex<State>,
}

struct State {
    /// The log index of the last membership that names another disk.
    last_foreign: Option<u64>,
    /// Elections are off, and a task waits to turn them on.
    is_suspended: bool,
}

impl Candidacy {
    /// A replica that restarts as the only voter first waits for its peers. If its disk was rolled back to before the cluster grew, nothing
    /// else keeps it from leading before its peers can say so.
    pub(crate) fn start(raft: Raft, identity: Arc<Identity>) -> Arc<Self> {
        let state = Mutex::new(State { last_foreign: None, is_suspended: true });
        let candidacy = Arc::new(Self { raft, identity, state });
        let this = candidacy.clone();
        tokio::spawn(async move {
            let stored = this.raft.with_raft_state(|state| {
                [state.membership_state.committed().clone(), state.membership_state.effective().clone()]
            });
            let Ok(stored) = stored.await else { return };
            stored.iter().for_each(|membership| this.before_membership(membership));
            if stored[1].voter_ids().eq([this.identity.node_id]) {
                this.identity.receipts.grace.cancelled().await;
            }
            this.resume().await;
        });
        candidacy
    }

    /// Whether `membership` has this node, with this disk, as a voter.
    pub(crate) fn is_voter(&self, membership: &Membership) -> bool {
        membership.voter_ids().any(|id| id == self.identity.node_id) && !self.is_foreign(membership)
    }

    /// Must be called before Raft gets these entries.
    pub(crate) fn before_entries(self: &Arc<Self>, entries: &[LogEntry]) {
        for entry in entries {
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.suspend_if_foreign(entry.log_id.index, membership);
            }
        }
    }

    /// Must be called before Raft gets a snapshot with this membership.
    pub(crate) fn before_membership(self: &Arc<Self>, stored: &StoredMembership) {
        if let Some(log_id) = stored.log_id() {
            self.suspend_if_foreign(log_id.index, stored.membership());
        }
    }

    fn is_foreign(&self, membership: &Membership) -> bool {
        membership.get_node(&self.identity.node_id).is_some_and(|node| node.disk_id != self.identity.disk_id)
    }

    fn suspend_if_foreign(self: &Arc<Self>, index: u64, membership: &Membership) {
        if !self.is_foreign(membership) {
            return;
        }
        let mut state = self.state.lock();
        state.last_foreign = state.last_foreign.max(Some(index));
        self.raft.runtime_config().elect(false);
        if !std::mem::replace(&mut state.is_suspended, true) {
            tokio::spawn(self.clone().resume());
        }
    }

    /// Ends when elections are on, or Raft has stopped.
    async fn resume(self: Arc<Self>) {
        let mut server = self.raft.server_metrics();
        while !self.identity.receipts.is_rolled_back() {
            let committed = server.borrow_watched().committed_membership_config.log_id().map(|id| id.index);
            {
                let mut state = self.state.lock();
                if may_campaign(state.last_foreign, committed) {
                    state.is_suspended = false;
                    return self.raft.runtime_config().elect(true);
                }
            }
            if server.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Raft campaigns by the last membership in its log and by the last committed one, and a truncation never goes behind the latter.
fn may_campaign(last_foreign: Option<u64>, committed_membership: Option<u64>) -> bool {
    last_foreign.is_none() || committed_membership > last_foreign
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every log of up to eight memberships, of which any prefix has been received, any shorter one is known to Raft, and any still shorter
    /// one is committed.
    #[test]
    fn no_membership_that_raft_can_still_use_names_another_disk() {
        for foreign in 0..1_u32 << 8 {
            let is_foreign = |index: &u64| foreign & (1 << index) != 0;
            for received in 0..=8 {
                let last_foreign = (0..received).rfind(is_foreign);
                for committed in [None].into_iter().chain((0..received).map(Some)) {
                    let is_safe = !(committed.unwrap_or(0)..received).any(|index| is_foreign(&index));
                    assert_eq!(may_campaign(last_foreign, committed), is_safe, "{foreign:b} {committed:?}");
                }
            }
        }
    }
}

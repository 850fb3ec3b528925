//! What must hold at every moment, whatever goes wrong. Nodes are looked into directly: no answer of theirs is needed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use mls_gateway::store::GroupRows;
use ordering_service::{Progress, node::Node, storage::LogId};
use parking_lot::Mutex;
use tokio::{runtime::Handle, time::sleep};

use crate::{machine, world::World};

/// How often memory and the disks of gateways are looked at, which takes long.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Tasks of one process at most. Each connection, stream, group and submission under way has a few.
const TASKS_MAX: usize = 2_000;

/// What all processes of a run together allocate at most, those that are over included: nobody frees what is theirs.
const BYTES_MAX: u64 = 256 << 20;

/// A term, and the node that got the vote.
type Vote = Option<(u64, u64)>;

/// What was seen of the cluster so far.
#[derive(Default)]
pub struct Rules(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    /// The entry that was applied at each place of a shard's log.
    applied: BTreeMap<(u32, u64), LogId>,
    /// The voters that each shard was formed with.
    first_voters: BTreeMap<u32, Vec<u64>>,
    /// Where each disk stood in each shard after its last step.
    disks: BTreeMap<([u8; 16], u32), (Vote, Progress)>,
    /// Nodes that may forget votes, because the run rolls their disks back.
    rolled_back: BTreeSet<u64>,
}

impl Rules {
    /// Called in a process whenever it has done all that it can do at this moment. Panics when a rule is broken.
    pub fn after_step(&self, node: Option<&Node>) {
        let tasks = Handle::current().metrics().num_alive_tasks();
        assert!(tasks <= TASKS_MAX, "a process has {tasks} tasks");
        let Some(node) = node else { return };
        for shard in node.shards.get().into_iter().flat_map(|shards| shards.iter()) {
            let Ok(vote) = node.storage.vote(shard.id()) else { continue };
            // Read before the lock is taken: a host may end wherever it waits.
            let (vote, progress) =
                (vote.map(|vote| (vote.leader_id.term, vote.leader_id.node_id)), shard.progress());
            // A log with one entry has the membership that the shard was formed with.
            let first = (progress.last == Some(0)).then(|| shard.metrics().membership_config);
            let first = first.filter(|first| first.log_id().as_ref().is_some_and(|id| id.index == 0));
            let (id, disk_id) = (node.identity.node_id, node.identity.disk_id);
            let is_foreign = || shard.node(id).is_some_and(|member| member.disk_id != disk_id);
            assert!(
                progress.leads_in.is_none() || !is_foreign(),
                "node {id} leads shard {} by a membership that names another disk",
                shard.id()
            );
            let mut seen = self.0.lock();
            if let Some(first) = first {
                seen.check_formed(id, shard.id(), first.voter_ids().collect());
            }
            seen.check((id, disk_id), shard.id(), vote, progress);
        }
    }

    /// The disk of this node is going to be rolled back. All rules still hold, except that it may forget its votes.
    pub fn expect_rollback(&self, node: u64) {
        self.0.lock().rolled_back.insert(node);
    }

    /// These shards go back to a backup, on new nodes: their logs may differ from now on.
    pub fn forget(&self, shards: &[u32]) {
        self.0.lock().applied.retain(|(shard, _), _| !shards.contains(shard));
    }
}

impl Seen {
    fn check_formed(&mut self, node: u64, shard: u32, voters: Vec<u64>) {
        let first = self.first_voters.entry(shard).or_insert_with(|| voters.clone());
        assert_eq!(*first, voters, "node {node} has formed shard {shard} a second time, with other voters");
    }

    fn check(&mut self, (node, disk_id): (u64, [u8; 16]), shard: u32, vote: Vote, progress: Progress) {
        let before = self.disks.insert((disk_id, shard), (vote, progress));
        if before == Some((vote, progress)) {
            return;
        }
        let voted = before.and_then(|(vote, _)| vote).filter(|_| !self.rolled_back.contains(&node));
        assert!(voted <= vote, "node {node} has forgotten a vote for shard {shard}: {voted:?}, now {vote:?}");
        let Progress { leads_in, last, applied } = progress;
        if let Some(term) = leads_in {
            let is_earlier = |entry: &&LogId| {
                let leader = entry.committed_leader_id();
                (leader.term, leader.node_id) < (term, node)
            };
            let mut agreed = self.applied.range((shard, 0)..=(shard, u64::MAX)).map(|(_, entry)| entry);
            let needed = agreed.rfind(is_earlier).map(|entry| entry.index);
            assert!(
                last >= needed,
                "node {node} leads shard {shard} without entry {needed:?}, up to {last:?}"
            );
        }
        if let Some(applied @ LogId { index, .. }) = applied {
            let first = *self.applied.entry((shard, index)).or_insert(applied);
            assert_eq!(first, applied, "node {node} has applied another entry of shard {shard} than others");
            assert!(
                last >= Some(index),
                "node {node} has applied {index} of shard {shard}, and has {last:?}"
            );
        }
    }
}

/// Watches for good what no single process shows. Panics when a rule is broken.
pub async fn watch(world: &World) {
    watch_within(world, BYTES_MAX).await;
}

/// Like [`watch`], for a run with more processes.
pub async fn watch_within(world: &World, bytes_max: u64) {
    loop {
        promises_are_kept(world);
        let bytes = machine::memory();
        assert!(bytes <= bytes_max, "all processes have {bytes} bytes");
        sleep(LOOK_EVERY).await;
    }
}

/// No node counts on more than a gateway knows to have promised: it could fork where members have deleted their keys.
fn promises_are_kept(world: &World) {
    for store in world.stores() {
        for group in store.groups().unwrap_or_default() {
            let rows = GroupRows::new(store.clone(), group.clone());
            let counted_on = |id| {
                let shard = rows.promise().ok()??.shard;
                let fork =
                    world.node(id)?.shards.get()?.get(shard)?.reader().fork_state(group.as_bytes()).ok()?;
                Some(fork.gateways.get(&store.gateway_id())?.acknowledged)
            };
            let counted_on = world.node_ids().into_iter().filter_map(counted_on).max();
            let promised = rows.promise().ok().flatten().map(|promise| promise.position);
            assert!(
                counted_on <= promised,
                "a gateway has acknowledged entry {counted_on:?}, and knows of {promised:?}"
            );
        }
    }
}

/// Whether every node says that all groups with branches are stable: members need keep no state but the newest.
pub fn is_stable(world: &World) -> bool {
    let stable = |id| {
        let node = world.node(id)?;
        let mut readers = node.shards.get()?.iter().map(|shard| shard.reader());
        Some(readers.all(|reader| reader.unstable_groups(None, 1).is_ok_and(|groups| groups.is_empty())))
    };
    world.node_ids().into_iter().all(|id| stable(id) == Some(true))
}

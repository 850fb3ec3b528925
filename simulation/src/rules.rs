//! What must hold at every moment, whatever goes wrong. Nodes are looked into directly: no answer of theirs is needed.

use std::{collections::BTreeMap, time::Duration};

use mls_gateway::demls::GroupRows;
use ordering_service::{node::Node, storage::LogId};
use tokio::time::sleep;

use crate::{machine, world::World};

/// How often everything is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Memory and the disks of gateways are looked at only once in so many times, because that takes long.
const COUNTED_EVERY: u64 = 25;

/// Tasks of one process at most. Each connection, stream, group and submission under way has a few.
const TASKS_MAX: usize = 2_000;

/// What all processes of a run together allocate at most, those that are over included: nobody frees what is theirs.
const BYTES_MAX: u64 = 256 << 20;

/// What was seen of the cluster so far.
#[derive(Default)]
pub struct Rules {
    /// The entry that was applied at each place of a shard's log.
    applied: BTreeMap<(u32, u64), LogId>,
    /// The newest vote of each node for each shard: the term, and the node that got it.
    votes: BTreeMap<(u64, u32), Option<(u64, u64)>>,
}

impl Rules {
    /// Watches all nodes for good. Panics when one of the rules is broken.
    pub async fn watch(mut self, world: &World) {
        for look in 0_u64.. {
            for node in world.node_ids().into_iter().filter_map(|id| world.node(id)) {
                self.look(&node);
            }
            let most = world.tasks().into_iter().max().unwrap_or(0);
            assert!(most <= TASKS_MAX, "a process has {most} tasks");
            if look % COUNTED_EVERY == 0 {
                promises_are_kept(world);
                let bytes = machine::memory();
                assert!(bytes <= BYTES_MAX, "all processes have {bytes} bytes");
            }
            sleep(LOOK_EVERY).await;
        }
    }

    fn look(&mut self, node: &Node) {
        let id = node.identity.node_id;
        for shard in node.shards.get().into_iter().flat_map(|shards| shards.iter()) {
            let (view, raft) = (shard.view(), shard.metrics());
            if let Ok(vote) = node.storage.vote(shard.id()) {
                let now = vote.map(|vote| (vote.leader_id.term, vote.leader_id.node_id));
                let before = self.votes.insert((id, shard.id()), now).flatten();
                let shard = shard.id();
                assert!(
                    before <= now,
                    "node {id} has forgotten a vote for shard {shard}: {before:?}, now {now:?}"
                );
            }
            if view.leader == Some(id) {
                let shard = shard.id();
                let before = |entry: &&LogId| {
                    let leader = entry.committed_leader_id();
                    (leader.term, leader.node_id) < (view.term, id)
                };
                let agreed = self.applied.range((shard, 0)..=(shard, u64::MAX)).map(|(_, entry)| entry);
                let needed = agreed.rev().find(before).map(|entry| entry.index);
                let last = raft.last_log_index;
                assert!(
                    last >= needed,
                    "node {id} leads shard {shard} without entry {needed:?}, up to {last:?}"
                );
            }
            let Some(applied) = raft.last_applied else { continue };
            let first = *self.applied.entry((shard.id(), applied.index)).or_insert(applied);
            assert_eq!(
                first,
                applied,
                "node {id} has applied another entry {} of shard {} than others",
                applied.index,
                shard.id()
            );
            assert!(
                raft.last_log_index >= Some(applied.index),
                "node {id} has applied entry {} of shard {}, and its log ends at {:?}",
                applied.index,
                shard.id(),
                raft.last_log_index
            );
        }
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

//! Retention: the leader of a shard walks over its groups, and proposes to give up what is older or longer than the limits allow: those of
//! its configuration, and those that a group chose for itself. What really goes is decided when the proposal is applied
//! ([`group_log::prune`]). It also has the rest of deleted groups erased. Every node then erases from its disk what went ([`erase`]).

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::ordering::v1::{
    Command, EraseGroup, GroupDeleted, GroupPruned, PruneGroup, command, outcome::Outcome as Answer,
};
use futures::{StreamExt, stream};
use group_log::{GroupKind, Head, Pruned, prunable};
use service_kit::clock::ticker;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    config::RetentionConfig,
    consensus::propose,
    error::ApiError,
    limits, metrics,
    node::{Node, blocking},
    raft::shard::{Shard, SharedShard},
    storage::{ShardReader, StorageError},
    upgrade,
};

/// A group, and the last entry of it that is to go.
type Due = (Bytes, u64);

/// What one look at some groups came to.
struct Looked {
    due: Vec<Due>,
    /// Groups that are longer than the limit, and of which nothing may go.
    held: usize,
    /// Of some, something may have to go one day.
    limited: bool,
    /// The last group looked at, if there may be more.
    last: Option<Bytes>,
}

/// When a shard is looked at whose groups may all be kept for ever: seldom, until one is found that chose otherwise.
#[derive(Default)]
struct Rest {
    looks_left: u32,
}

impl Rest {
    /// Whether this look is left out.
    fn skips(&mut self, keeping: &RetentionConfig) -> bool {
        if keeping.is_limited() || self.looks_left == 0 {
            return false;
        }
        self.looks_left -= 1;
        true
    }

    fn looked(&mut self, found_limits: bool) {
        self.looks_left = if found_limits { 0 } else { limits::RETENTION_IDLE_LOOKS };
    }
}

/// Looks again and again, until `stop`.
pub(crate) async fn run(node: Arc<Node>, stop: CancellationToken) {
    let mut ticks = ticker(node.config.keeping.look_every);
    let mut rests: HashMap<u32, Rest> = HashMap::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let Some(shards) = node.shards.get() else { continue };
        for shard in shards.iter().skip(1) {
            let rest = rests.entry(shard.id()).or_default();
            if shard.view().leader != Some(node.identity.node_id) {
                // Whoever leads next looks at once.
                *rest = Rest::default();
            }
            let idle = rest.skips(&node.config.keeping);
            let looked = tokio::select! {
                () = stop.cancelled() => return,
                looked = look(&node, shard, idle) => looked,
            };
            match looked {
                Ok(Some(found_limits)) => rest.looked(found_limits),
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(
                        shard = shard.id(),
                        "cannot delete entries that are past their retention: {error}"
                    );
                }
            }
        }
    }
}

/// Has deleted entries erased from this node's disk, until `stop`. Payloads lie in the Raft log, which is otherwise purged only when it has
/// grown by many entries: on a quiet cluster, never.
pub(crate) async fn erase(node: Arc<Node>, stop: CancellationToken) {
    let mut ticks = ticker(node.config.keeping.look_every.min(limits::RETENTION_INTERVAL));
    let mut seen: HashMap<u32, VecDeque<Option<u64>>> = HashMap::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        for shard in node.shards.get().into_iter().flat_map(|shards| shards.iter().skip(1)) {
            let (storage, reader) = (node.storage.clone(), shard.reader().clone());
            let checked = blocking(move || {
                storage.sweep(reader.shard())?;
                Ok(reader.last_to_erase()?)
            });
            let seen = seen.entry(shard.id()).or_default();
            match checked.await {
                Ok(last) => seen.push_back(last),
                Err(error) => {
                    tracing::warn!(shard = shard.id(), "cannot erase deleted entries: {error}")
                }
            }
            if seen.len() > limits::ERASE_DELAY_CHECKS
                && let Some(Some(index)) = seen.pop_front()
            {
                shard.purge_soon(index);
            }
        }
    }
}

/// Gives up what is due, unless the shard is `idle`. Whether groups have limits; nothing if not all were looked at.
async fn look(node: &Arc<Node>, shard: &SharedShard, idle: bool) -> Result<Option<bool>, ApiError> {
    let leads = || shard.view().leader == Some(node.identity.node_id);
    if leads() {
        // Otherwise the next submission raises the level, but full disks take none.
        if node.config.keeping.is_limited() && !upgrade::is_active(shard, node.rules) {
            upgrade::raise(node, shard).await;
        }
        erase_deleted(node, shard).await?;
    }
    let (mut after, mut held, mut limited, mut all) = (None, 0, false, false);
    while !idle && leads() {
        let (reader, keeping, now_ms) =
            (shard.reader().clone(), node.config.keeping.clone(), node.clock.now_ms());
        let looked = blocking(move || {
            let page = reader.groups_after(after.as_deref(), limits::RETENTION_GROUPS)?;
            Ok(judge(&reader, page, &keeping, now_ms)?)
        });
        let looked = looked.await?;
        held += looked.held;
        limited |= looked.limited;
        stream::iter(looked.due)
            .for_each_concurrent(limits::PRUNES_AT_ONCE, |due| give_up(node, shard, due))
            .await;
        after = looked.last;
        if after.is_none() {
            all = true;
            break;
        }
        sleep(limits::RETENTION_PAUSE).await;
    }
    if !idle {
        node.metrics.shard(metrics::RETENTION_HELD, shard.id()).set(held as f64);
    }
    Ok(all.then_some(limited))
}

fn judge(
    reader: &ShardReader,
    page: Vec<(Bytes, Head, Pruned)>,
    keeping: &RetentionConfig,
    now_ms: u64,
) -> Result<Looked, StorageError> {
    let last =
        page.last().map(|(group, _, _)| group.clone()).filter(|_| page.len() >= limits::RETENTION_GROUPS);
    let (mut due, mut held, mut limited) = (Vec::new(), 0, false);
    for (group, head, pruned) in page {
        let limits = keeping.limits.of_group(&head.policy, &keeping.most);
        limited |= !limits.is_forever();
        let last = match head.kind {
            GroupKind::Demls if !limits.is_forever() => reader.prunable_with_branches(&group)?,
            _ => prunable(&head),
        };
        let upto = limits.due_up_to(last, &head, &pruned, now_ms, |seq| reader.made_at_ms(&group, seq))?;
        let upto = upto.map(|upto| reader.sparing_checkpoints(&group, &head, upto, last + 1)).transpose()?;
        match upto.filter(|upto| *upto > pruned.seq) {
            Some(upto) => due.push((group, upto)),
            None => held += usize::from(limits.max_entries.is_some_and(|max| head.seq - pruned.seq > max)),
        }
    }
    Ok(Looked { due, held, limited, last })
}

/// Step by step. What fails now is due at the next look.
async fn give_up(node: &Node, shard: &SharedShard, (group_id, upto_seq): Due) {
    loop {
        let prune = command::Command::PruneGroup(PruneGroup { group_id: group_id.clone(), upto_seq });
        let answer = propose(node, shard, Command { command: Some(prune) }).await;
        let Some(Answer::GroupPruned(GroupPruned { pruned_seq, entries })) = answer else { return };
        node.metrics.pruned(shard.id(), entries);
        if entries == 0 || pruned_seq >= upto_seq {
            return;
        }
    }
}

/// Erases what is left of deleted groups, step by step. What fails now is due at the next look.
async fn erase_deleted(node: &Node, shard: &SharedShard) -> Result<(), ApiError> {
    let reader = shard.reader().clone();
    let groups = blocking(move || Ok(reader.groups_to_erase(limits::RETENTION_GROUPS)?)).await?;
    let erase = |group_id: Bytes| async move {
        let more = Some(Answer::GroupDeleted(GroupDeleted { erased: false }));
        while erase_step(node, shard, group_id.clone()).await == more {}
    };
    stream::iter(groups).for_each_concurrent(limits::PRUNES_AT_ONCE, erase).await;
    Ok(())
}

/// Deletes a group if it still exists, and erases some of its rows. Nothing if this node does not lead.
pub(crate) async fn erase_step(node: &Node, shard: &Shard, group_id: Bytes) -> Option<Answer> {
    propose(node, shard, Command { command: Some(command::Command::EraseGroup(EraseGroup { group_id })) })
        .await
}

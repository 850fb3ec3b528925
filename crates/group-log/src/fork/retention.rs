//! Retention for a log with branches. The retained log may start at the commit that produced the stable
//! state, because no branch that forks earlier can win.
//!
//! Only payloads are deleted. Records stay, so an entry reported arbitrarily late can still be located by its
//! parent and answered as late.

use crate::{
    content::{EntryKind, GroupKind},
    fork::{draft::Read, view::ForkView},
    limits::MAX_PRUNED_AT_ONCE,
    retention::{Prune, Pruned},
    rules::record,
    view::View,
};

/// The most entries that [`delays_retention`] reads.
const ENTRIES_SINCE_CHECKPOINT: u64 = 512;

/// Returns `true` if the next commit must store its ratchet tree instead of building on the entry `checkpoint`.
///
/// Retention cannot pass the checkpoint that the stable state builds on. That must keep no message that is older than a commit, and no more
/// than `max_entries` entries.
pub fn delays_retention<V: View>(view: &V, checkpoint: u64, max_entries: Option<u64>) -> Read<bool, V> {
    let last = view.head()?.map_or(0, |head| head.seq);
    let limit = max_entries.unwrap_or(u64::MAX).min(ENTRIES_SINCE_CHECKPOINT);
    // The checkpoint and the commit are kept as well.
    if last.checked_sub(checkpoint).is_none_or(|between| between + 2 > limit) {
        return Ok(true);
    }
    for seq in (checkpoint + 1..=last).rev() {
        if matches!(record(view, seq)?.kind, EntryKind::Application | EntryKind::Side | EntryKind::Late) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the last entry that may be deleted.
pub fn prunable<V: ForkView>(view: &V) -> Read<u64, V> {
    let Some(head) = view.head()?.filter(|head| head.kind == GroupKind::Demls) else { return Ok(0) };
    let ended = view.fork()?.stable_epoch.checked_sub(1).filter(|epoch| *epoch >= head.first_epoch);
    let commit = ended.map(|epoch| view.commit_ending(epoch)).transpose()?.flatten();
    Ok(commit.map_or(0, |commit| commit.seq - 1))
}

/// Computes which entries after `before` and up to `upto` to delete, at most [`MAX_PRUNED_AT_ONCE`] per call.
pub fn prune<V: ForkView>(view: &V, before: &Pruned, upto: u64) -> Read<Option<Prune>, V> {
    let last = upto.min(prunable(view)?).min(before.seq.saturating_add(MAX_PRUNED_AT_ONCE));
    if last <= before.seq {
        return Ok(None);
    }
    let pruned = Pruned { seq: last, chain: record(view, last)?.chain, ..*before };
    Ok(Some(Prune { contents: before.seq + 1..=last, records: before.records + 1..=before.records, pruned }))
}

//! Retention: which entries are deleted from the start of a log, and what must be kept.
//!
//! The leader uses its clock to find what is [due](Retention::due) and proposes a sequence number. [`prune`]
//! then decides from the replicated state alone, so every replica deletes the same entries. It always keeps:
//!
//! - The entry with the latest GroupInfo and all later entries. A reader whose position was deleted rejoins
//!   from there with an external commit (RFC 9420 section 12.4.3.2). While that GroupInfo is behind the head,
//!   nothing is deleted.
//! - Which commit ended each epoch, so a resubmitted commit always gets the same response.
//! - The records of the first entry and of the last [`DEDUPE_WINDOW`] entries, which deduplicate retries.
//! - The chain hash of the last deleted entry, against which the remaining entries are verified.
//!
//! DeMLS groups have their own rules: see [`fork::prune`](crate::fork::prune).

use std::ops::RangeInclusive;

use crate::{
    codec::{DecodeError, Reader, Writer},
    content::{GroupKind, Policy},
    head::Head,
    ids::ChainHash,
    limits::{DEDUPE_WINDOW, MAX_PRUNED_AT_ONCE, MAX_SEQ},
    rules::record,
    view::{ReadError, View},
};

const VERSION: u8 = 1;
const SEQ_BOUND: &str = "a number of at most 2^62";

/// How long a group's entries are retained. No setting can delete the entries that must always be kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// How many of the newest entries to retain. `None` retains all.
    pub max_entries: Option<u64>,
    /// How long to retain entries, in milliseconds. `None` retains them forever.
    pub max_age_ms: Option<u64>,
}

/// How much of a log has been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pruned {
    /// The content of all entries up to this one is deleted. 0 if nothing is deleted.
    pub seq: u64,
    /// Its chain hash.
    pub chain: ChainHash,
    /// The records of all entries up to this one are deleted too, except the first entry's.
    pub records: u64,
}

impl Default for Pruned {
    fn default() -> Self {
        Pruned { seq: 0, chain: ChainHash::START, records: 0 }
    }
}

/// What one pruning step deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prune {
    /// Entries whose content is deleted. Never empty.
    pub contents: RangeInclusive<u64>,
    /// Entries whose record is deleted. May be empty.
    pub records: RangeInclusive<u64>,
    /// The pruned position after this step.
    pub pruned: Pruned,
}

const HOUR_MS: u64 = 60 * 60 * 1000;

impl Retention {
    /// Returns the retention of a group with this policy: the group's own limits, or `self` if it sets none,
    /// capped at `most`.
    pub fn of_group(&self, policy: &Policy, most: &Retention) -> Retention {
        let chosen = |own: u64| (own > 0).then_some(own);
        let bounded = |kept: Option<u64>, most: Option<u64>| kept.into_iter().chain(most).min();
        let own_age = chosen(policy.retain_hours.into()).map(|hours| hours.saturating_mul(HOUR_MS));
        Retention {
            max_entries: bounded(chosen(policy.retain_entries).or(self.max_entries), most.max_entries),
            max_age_ms: bounded(own_age.or(self.max_age_ms), most.max_age_ms),
        }
    }

    /// Returns `true` if no entry is ever deleted.
    pub fn is_forever(&self) -> bool {
        self.max_entries.is_none() && self.max_age_ms.is_none()
    }

    /// Returns the last entry to delete now, if any. `made_at` returns when an entry was accepted, in
    /// milliseconds since 1970. It is called about twenty times, only for retained entries, and only if there
    /// is an age limit.
    pub fn due<E>(
        &self,
        head: &Head,
        pruned: &Pruned,
        now_ms: u64,
        made_at: impl FnMut(u64) -> Result<Option<u64>, E>,
    ) -> Result<Option<u64>, E> {
        self.due_up_to(prunable(head), head, pruned, now_ms, made_at)
    }

    /// Like [`due`], but `last` is the last entry that may be deleted.
    pub fn due_up_to<E>(
        &self,
        last: u64,
        head: &Head,
        pruned: &Pruned,
        now_ms: u64,
        mut made_at: impl FnMut(u64) -> Result<Option<u64>, E>,
    ) -> Result<Option<u64>, E> {
        let by_entries = self.max_entries.map_or(0, |kept| head.seq.saturating_sub(kept));
        let mut due = by_entries.min(last);
        if let Some(max_age) = self.max_age_ms {
            // Entries lie in the order of their times, but for what the clocks of two leaders differ: a little early or late.
            let (mut old, mut young) = (due.max(pruned.seq), last.saturating_add(1));
            while old + 1 < young {
                let middle = old + (young - old) / 2;
                let is_old = made_at(middle)?.is_some_and(|at| at.saturating_add(max_age) <= now_ms);
                if is_old { old = middle } else { young = middle }
            }
            due = old;
        }
        Ok((due > pruned.seq).then_some(due))
    }
}

/// Returns the last entry that may be deleted.
pub fn prunable(head: &Head) -> u64 {
    let can_come_back = head.group_info_epoch == head.epoch;
    match head.kind {
        GroupKind::Mls if can_come_back => head.group_info_seq.saturating_sub(1),
        GroupKind::Mls | GroupKind::Demls | GroupKind::Dimls => 0,
    }
}

/// Computes which entries up to `upto` to delete, at most [`MAX_PRUNED_AT_ONCE`] per call. Returns `None` if
/// the group does not exist or nothing may be deleted.
pub fn prune<V: View>(view: &V, upto: u64) -> Result<Option<Prune>, ReadError<V::Error>> {
    let Some(head) = view.head()? else { return Ok(None) };
    let before = view.pruned()?;
    let last = upto.min(prunable(&head)).min(before.seq.saturating_add(MAX_PRUNED_AT_ONCE));
    if last <= before.seq {
        return Ok(None);
    }
    let chain = record(view, last)?.chain;
    let outside_window = head.seq.saturating_sub(DEDUPE_WINDOW);
    let some = before.records.saturating_add(2 * MAX_PRUNED_AT_ONCE);
    let records = last.min(outside_window).min(some).max(before.records);
    Ok(Some(Prune {
        contents: before.seq + 1..=last,
        records: before.records.max(1) + 1..=records,
        pruned: Pruned { seq: last, chain, records },
    }))
}

impl Pruned {
    /// Encodes the value for storage. About 40 bytes.
    pub fn encode(&self) -> Vec<u8> {
        Writer::new(VERSION).int(self.seq).fixed(&self.chain.0).int(self.records).finish()
    }

    /// Decodes the output of [`Pruned::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Pruned, DecodeError> {
        let mut reader = Reader::new("what was pruned", VERSION, bytes)?;
        let seq = reader.int_to("seq", MAX_SEQ, SEQ_BOUND)?;
        let chain = ChainHash(reader.fixed("chain")?);
        let records = reader.int_to("records", MAX_SEQ, SEQ_BOUND)?;
        reader.finish("what was pruned")?;
        Ok(Pruned { seq, chain, records })
    }
}

//! Retention: gives up the beginning of a group's log, as the rules allow it.
//!
//! Records say that their content is gone, and what no row refers to any more is noted: the sweeper removes it from the disk once this
//! command can not be undone by a crash.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::Refused,
    ordering::v1::{GroupPruned, PruneGroup, outcome::Outcome},
};
use group_log::{EntryKind, GroupKind, Head, Prune, Pruned};

use super::{
    apply::Origin,
    batch::Batch,
    branches::LAST_GROUP,
    epochs,
    groups::{self, GroupView},
    heads, inbox,
    keys::{RowKey, trailing_name, trailing_number},
    participants,
    payload::Payloads,
    place::{PayloadRef, ReportedAt},
    prune_forks,
    reader::{ShardReader, get_as},
    rows::RecordRow,
    shard::Rows,
    spared,
};
use crate::{feature_level::SPARED_COMMITS, storage::error::StorageError};

/// How many marks are passed over in search of a time. A close puts at most 64 into a log.
const MARKS_IN_A_ROW: usize = 1024;

/// Carries out one step.
pub(super) fn prune(
    batch: &mut Batch<'_>,
    command: PruneGroup,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let group = match convert::group_id("group_id", command.group_id) {
        Ok(group) => group.to_bytes(),
        Err(error) => return Ok(Outcome::Refused(Refused::from(&error))),
    };
    let head = batch.head(&group)?;
    let view = GroupView { batch, group: &group, head };
    let has_branches = head.is_some_and(|head| head.kind == GroupKind::Demls);
    let step = match has_branches {
        true => prune_forks::step(batch, &group, command.upto_seq)?,
        false => group_log::prune(&view, command.upto_seq).map_err(|error| groups::damaged(batch, error))?,
    };
    let Some(Prune { contents, records, pruned }) = step else {
        let pruned_seq = pruned(batch, &group)?.seq;
        return Ok(Outcome::GroupPruned(GroupPruned { pruned_seq, entries: 0 }));
    };
    let entries = contents.end() - contents.start() + 1;
    let (mut before, mut kept) = (BTreeSet::new(), BTreeSet::new());
    if has_branches {
        prune_forks::give_up(batch, &group, contents, origin)?;
    } else {
        if let Some(head) = head
            && batch.rules()? >= SPARED_COMMITS
        {
            (before, kept) =
                (spared::load(batch, &group)?, spared::needed(batch, &group, &head, pruned.seq)?);
        }
        // Records go, sooner or later: what they say of epochs stays.
        for seq in (*contents.start()).max(2)..=contents.end() + 1 {
            epochs::keep(batch, &group, seq)?;
        }
        for seq in before.iter().copied().chain(contents.clone()) {
            let row = groups::record_row(batch, &group, seq)?;
            let row = row.ok_or_else(|| batch.rows.bad_row("a record", "it is missing"))?;
            if contents.contains(&seq) {
                withdraw(batch, &group, seq, &row)?;
            }
            if !kept.contains(&seq) {
                give_up(batch, &group, seq, row, origin)?;
            }
        }
        if kept != before {
            spared::store(batch, &group, &kept);
        }
    }
    for seq in before.into_iter().filter(|seq| (2..*records.start()).contains(seq)).chain(records.clone()) {
        if !kept.contains(&seq) {
            batch.delete(&RowKey::Record { group: &group, seq });
        }
    }
    batch.put(&RowKey::Pruned { group: &group }, pruned.encode());
    Ok(Outcome::GroupPruned(GroupPruned { pruned_seq: pruned.seq, entries }))
}

/// Deletes the Welcomes and the reports of a commit that is no longer in the log.
fn withdraw(batch: &mut Batch<'_>, group: &Bytes, seq: u64, row: &RecordRow) -> Result<(), StorageError> {
    if let PayloadRef::Submission { index } = row.place
        && matches!(row.record.kind, EntryKind::Commit | EntryKind::Create)
    {
        withdraw_welcomes(batch, group, seq, index)?;
        let reports = RowKey::Reports { group, seq };
        if batch.get(&reports)?.is_some() {
            batch.delete(&reports);
        }
    }
    Ok(())
}

fn give_up(
    batch: &mut Batch<'_>,
    group: &Bytes,
    seq: u64,
    row: RecordRow,
    origin: Origin,
) -> Result<(), StorageError> {
    // Nothing in the log of an MLS group came with a report.
    match row.place {
        PayloadRef::Submission { index } => batch.dropped_after(index, origin.index),
        PayloadRef::Mark => batch.delete(&RowKey::Mark { group, seq }),
        PayloadRef::Report(_) | PayloadRef::Pruned => {
            return Err(batch
                .rows
                .bad_row("the place of an entry that is given up", "it is on a branch, or gone"));
        }
    }
    batch.put_with(&RowKey::Record { group, seq }, |out| {
        RecordRow { place: PayloadRef::Pruned, ..row }.put(out)
    });
    Ok(())
}

/// Welcomes are in the entries that they came with: those that still wait go with them.
pub(super) fn withdraw_welcomes(
    batch: &mut Batch<'_>,
    group: &Bytes,
    seq: u64,
    index: u64,
) -> Result<(), StorageError> {
    let (_, recipients) = Payloads::new(&batch.rows).welcome(group, seq, PayloadRef::Submission { index })?;
    participants::keep_findable(batch, group, &recipients)?;
    for recipient in recipients {
        inbox::withdraw(batch, &recipient.client_id, index)?;
    }
    Ok(())
}

/// What was given up of a group's log.
pub(super) fn pruned(batch: &Batch<'_>, group: &[u8]) -> Result<Pruned, StorageError> {
    let row = batch.get(&RowKey::Pruned { group })?;
    let decode =
        |row: Bytes| Pruned::decode(&row).map_err(|error| batch.rows.bad_row("what was pruned", error));
    Ok(row.map(decode).transpose()?.unwrap_or_default())
}

impl ShardReader {
    /// What was given up of a group's log.
    pub fn pruned(&self, group: &[u8]) -> Result<Pruned, StorageError> {
        self.read(|rows| pruned_of(rows, group))
    }

    /// Groups after `after` in the order of keys, each with its head and what was given up of it; at most `max`.
    pub(crate) fn groups_after(
        &self,
        after: Option<&[u8]>,
        max: usize,
    ) -> Result<Vec<(Bytes, Head, Pruned)>, StorageError> {
        self.read(|rows| {
            let mut groups = Vec::new();
            let start = RowKey::Head { group: after.unwrap_or_default() }.encode();
            // One more, because the first may be the one to start after.
            rows.scan(
                &start,
                RowKey::Head { group: &LAST_GROUP }.encode(),
                max.saturating_add(1),
                |key, value| {
                    let group =
                        trailing_name(key, 0).map_err(|error| rows.bad_row("the key of a head", error))?;
                    let stored = Head::decode(value).map_err(|error| rows.bad_row("a head", error))?;
                    if after.is_none_or(|after| group != after) && groups.len() < max {
                        let head = match heads::roll_forward(rows, &group, stored)? {
                            Some(head) => head,
                            None => heads::head(rows, &group)?.unwrap_or(stored),
                        };
                        let pruned = pruned_of(rows, &group)?;
                        groups.push((group, head, pruned));
                    }
                    Ok(true)
                },
            )?;
            Ok(groups)
        })
    }

    /// The highest index of a Raft log entry that retention has deleted, and that is not erased from the disk yet.
    pub(crate) fn last_to_erase(&self) -> Result<Option<u64>, StorageError> {
        self.read(|rows| {
            let mut last = None;
            let [start, end] = [0, u64::MAX].map(|index| RowKey::Dropped { index }.encode());
            rows.scan(&start, end, usize::MAX, |key, _| {
                last =
                    Some(trailing_number(key).map_err(|error| rows.bad_row("a row that was let go", error))?);
                Ok(true)
            })?;
            Ok(last)
        })
    }

    /// When an entry came into the log: the leader's wall clock, in milliseconds since 1970. Nothing if that is not kept. A mark has
    /// no time of its own, and counts as old as the entry after it.
    pub fn made_at_ms(&self, group: &[u8], seq: u64) -> Result<Option<u64>, StorageError> {
        self.read(|rows| {
            for seq in (seq..).take(MARKS_IN_A_ROW) {
                let row = get_as(rows, &RowKey::Record { group, seq }, |row| RecordRow::decode(&row))?;
                match row.map(|row| row.place) {
                    Some(PayloadRef::Submission { index } | PayloadRef::Report(ReportedAt { index, .. })) => {
                        return Ok(Some(rows.command(index)?.at_ms));
                    }
                    Some(PayloadRef::Mark) => {}
                    Some(PayloadRef::Pruned) | None => break,
                }
            }
            Ok(None)
        })
    }

    /// A page that can not be read because it was given up is no damage, but another answer.
    pub(super) fn unless_pruned<T>(
        &self,
        rows: &Rows<'_>,
        group: &[u8],
        after_seq: u64,
        page: Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Err(StorageError::Corrupt { .. }) = &page {
            let pruned = pruned_of(rows, group)?;
            if after_seq < pruned.seq {
                return Err(StorageError::Pruned(pruned));
            }
        }
        page
    }
}

/// What was given up of a group's log.
pub(super) fn pruned_of(rows: &Rows<'_>, group: &[u8]) -> Result<Pruned, StorageError> {
    Ok(get_as(rows, &RowKey::Pruned { group }, |row| Pruned::decode(&row))?.unwrap_or_default())
}

//! Retention in DeMLS groups: payloads go, and what a gateway needs to follow the rest of the log stays.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    log::v1::{self as log, content::Content},
    ordering::v1::{PrunedEntry, ReadPrunedEntriesResponse},
};
use group_log::{
    EntryKind, GroupKind, Prune, Record,
    fork::{self, BranchEntry},
    limits::MAX_PRUNED_AT_ONCE,
};
use prost::Message;

use super::{
    apply::Origin,
    batch::Batch,
    erase,
    forks::ForkedGroup,
    groups, heads,
    keys::RowKey,
    participants,
    payload::Payloads,
    place::{PayloadRef, ReportedAt},
    prune::{pruned, pruned_of, withdraw_welcomes},
    reader::ShardReader,
    rows::RecordRow,
    shard::Rows,
};
use crate::{
    feature_level::{DEMLS_RETENTION, MEMBERSHIP},
    storage::error::StorageError,
};

/// One command ends with the mark that brings the entries named in it beyond this. Part of the replicated rules.
const NAMED_AT_ONCE: usize = 2048;

/// What one command gives up.
pub(super) fn step(batch: &Batch<'_>, group: &Bytes, upto: u64) -> Result<Option<Prune>, StorageError> {
    if batch.rules()? < DEMLS_RETENTION {
        return Ok(None);
    }
    let (view, before) = (ForkedGroup::new(batch, group)?, pruned(batch, group)?);
    let up_to = |last| fork::prune(&view, &before, last).map_err(|error| groups::damaged(batch, error));
    let Some(step) = up_to(upto)? else { return Ok(None) };
    let mut count = 0;
    for seq in step.contents.clone() {
        count += batch.get(&RowKey::Mark { group, seq })?.map_or(0, |mark| mark.len() / 32);
        if count > NAMED_AT_ONCE {
            return up_to(seq);
        }
    }
    Ok(Some(step))
}

/// Gives up the payloads of these entries, and of those that their marks name.
pub(super) fn give_up(
    batch: &mut Batch<'_>,
    group: &Bytes,
    entries: impl Iterator<Item = u64>,
    origin: Origin,
) -> Result<(), StorageError> {
    let mut reports = BTreeSet::new();
    for seq in entries {
        let missing = || batch.rows.bad_row("a record", "it is missing");
        let row = groups::record_row(batch, group, seq)?.ok_or_else(missing)?;
        let mut ids = vec![row.record.id.0];
        match row.record.kind {
            EntryKind::Application | EntryKind::Proposal => {}
            EntryKind::Side | EntryKind::Late | EntryKind::Stable => {
                let mark = Payloads::new(&batch.rows).payload(group, seq, row.place)?.content;
                ids = named(mark.as_ref()).copied().collect();
            }
            _ => keep_outline(batch, group, seq, &row)?,
        }
        for id in &ids {
            let key = RowKey::Reported { group, id };
            if let Some(at) = batch.get_as(&key, "a reported entry", ReportedAt::decode)? {
                reports.insert(at.index);
                batch.delete(&key);
            }
        }
        if let PayloadRef::Submission { index } = row.place {
            batch.dropped_after(index, origin.index);
        }
        batch.put_with(&RowKey::Record { group, seq }, |out| {
            RecordRow { place: PayloadRef::Pruned, ..row }.put(out)
        });
    }
    reports.into_iter().try_for_each(|index| release_report(batch, group, index, origin))
}

/// Keeps an entry without its MLS messages: its policy, and what it does to the membership.
fn keep_outline(batch: &mut Batch<'_>, group: &Bytes, seq: u64, row: &RecordRow) -> Result<(), StorageError> {
    let log::Entry { mut content, mut facts, .. } =
        Payloads::new(&batch.rows).payload(group, seq, row.place)?;
    // Not needed for a canonical commit, and unknown to older nodes.
    facts.iter_mut().for_each(|facts| (facts.removals, facts.author_device) = (None, 0));
    if batch.rules()? < MEMBERSHIP {
        // Older nodes drop the field that they do not know, and all must store the same bytes.
        facts.iter_mut().for_each(|facts| facts.membership = None);
    }
    match content.as_mut().and_then(|content| content.content.as_mut()) {
        Some(Content::Create(create)) => create.group_info.clear(),
        Some(Content::Commit(commit)) => {
            let recipients = std::mem::take(commit).recipients;
            participants::keep_findable(batch, group, &recipients)?;
            match row.place {
                PayloadRef::Submission { index } => withdraw_welcomes(batch, group, seq, index)?,
                _ => recipients
                    .iter()
                    .try_for_each(|to| erase::withdraw_up_to(batch, &to.client_id, group, seq))?,
            }
        }
        _ => {}
    }
    batch.put(
        &RowKey::Mark { group, seq },
        log::Entry { content, facts, ..log::Entry::default() }.encode_to_vec(),
    );
    Ok(())
}

/// A report goes with the last entry that it brought.
fn release_report(
    batch: &mut Batch<'_>,
    group: &Bytes,
    index: u64,
    origin: Origin,
) -> Result<(), StorageError> {
    let report = Payloads::new(&batch.rows).report(index)?;
    for entry in &report.entries {
        let entry =
            BranchEntry::try_from(entry.clone()).map_err(|error| batch.rows.bad_row("a report", error))?;
        let key = RowKey::Reported { group, id: &entry.id().0 };
        if batch.get_as(&key, "a reported entry", ReportedAt::decode)?.is_some_and(|at| at.index == index) {
            return Ok(());
        }
    }
    batch.delete(&RowKey::Report { index });
    batch.dropped_after(index, origin.index);
    Ok(())
}

/// The ids in a Side or a Late.
fn named(mark: Option<&log::Content>) -> impl Iterator<Item = &[u8; 32]> {
    let ids = match mark.and_then(|mark| mark.content.as_ref()) {
        Some(Content::Side(side)) => &side.ids[..],
        Some(Content::Late(late)) => &late.ids[..],
        _ => &[],
    };
    ids.iter().filter_map(|id| id.first_chunk())
}

impl ShardReader {
    /// The last entry of a DeMLS group that the rules let go.
    pub(crate) fn prunable_with_branches(&self, group: &Bytes) -> Result<u64, StorageError> {
        let batch = Batch::new(&self.state)?;
        fork::prunable(&ForkedGroup::new(&batch, group)?).map_err(|error| groups::damaged(&batch, error))
    }

    /// See [`fork::delays_retention`].
    pub(crate) fn delays_retention(
        &self,
        group: &Bytes,
        checkpoint: u64,
        max_entries: Option<u64>,
    ) -> Result<bool, StorageError> {
        let batch = Batch::new(&self.state)?;
        fork::delays_retention(&ForkedGroup::new(&batch, group)?, checkpoint, max_entries)
            .map_err(|error| groups::damaged(&batch, error))
    }

    /// What is kept of the deleted entries of a DeMLS group after `after_seq`. Stops once they are beyond `max_bytes`.
    pub fn pruned_entries(
        &self,
        group: &[u8],
        after_seq: u64,
        max_bytes: usize,
    ) -> Result<ReadPrunedEntriesResponse, StorageError> {
        self.read(|rows| {
            let pruned_seq = pruned_of(rows, group)?.seq;
            let (mut entries, mut bytes) = (Vec::new(), 0);
            if after_seq < pruned_seq
                && heads::head(rows, group)?.is_some_and(|head| head.kind == GroupKind::Demls)
            {
                let count = (pruned_seq - after_seq).min(MAX_PRUNED_AT_ONCE) as usize;
                for (seq, row) in self.records(rows, group, after_seq, count)? {
                    let entry = pruned_entry(rows, group, seq, row.record)?;
                    bytes += entry.encoded_len();
                    if bytes > max_bytes && !entries.is_empty() {
                        break;
                    }
                    entries.push(entry);
                }
            }
            Ok(ReadPrunedEntriesResponse { entries, pruned_seq })
        })
    }
}

fn pruned_entry(
    rows: &Rows<'_>,
    group: &[u8],
    seq: u64,
    record: Record,
) -> Result<PrunedEntry, StorageError> {
    const WHAT: &str = "what is kept of a deleted entry";
    let row = |key: RowKey<'_>| rows.get(&key.encode())?.ok_or_else(|| rows.bad_row(WHAT, "it is missing"));
    let empty = |content| log::Entry {
        content: Some(log::Content { content: Some(content) }),
        ..log::Entry::default()
    };
    let outline = match record.kind {
        EntryKind::Application => empty(Content::Application(log::Application::default())),
        EntryKind::Proposal => empty(Content::Proposal(log::Proposal::default())),
        EntryKind::Side | EntryKind::Late | EntryKind::Stable => {
            Payloads::new(rows).payload(group, seq, PayloadRef::Mark)?
        }
        _ => log::Entry::decode(row(RowKey::Mark { group, seq })?)
            .map_err(|error| rows.bad_row(WHAT, error))?,
    };
    let recorded = named(outline.content.as_ref()).map(|id| row(RowKey::Recorded { group, id }));
    let recorded = recorded.collect::<Result<_, _>>()?;
    Ok(PrunedEntry {
        id: record.id.to_bytes(),
        entry: Some(groups::with_record(outline, seq, record)),
        recorded,
    })
}

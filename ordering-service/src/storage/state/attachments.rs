//! What lies beside an entry and is not part of it: the Welcome of a create, and the Welcome and the GroupInfo of a lean commit.

use concordat_proto::{
    convert::{self, WireError},
    log::v1::{self as log, content::Content},
    ordering::v1::GroupSubmission,
};
use group_log::{Change, EntryKind, Head, WelcomeRecipient};
use prost::Message;

use super::{
    batch::Batch,
    epochs,
    groups::{self, record_row},
    keys::RowKey,
    payload::Payloads,
    reader::{GroupInfo, ShardReader, get_as},
    rows::RecordRow,
};
use crate::{
    feature_level::{ATTACHMENTS, ENDS_AND_BEGINS, SPARED_COMMITS},
    storage::{error::StorageError, limits::PAGE_ENTRIES},
};

/// What a submission brings beside its content, as far as the feature level knows of it.
#[derive(Default)]
pub(super) struct Attached {
    recipients: Vec<WelcomeRecipient>,
    has_group_info: bool,
    is_for_commits: bool,
}

impl Attached {
    pub(super) fn take(
        batch: &mut Batch<'_>,
        submission: &mut GroupSubmission,
    ) -> Result<Result<Self, WireError>, StorageError> {
        let has_group_info = submission.attachments.take().is_some_and(|of| !of.group_info.is_empty());
        let recipients = match submission.welcome.is_empty() {
            true => Vec::new(),
            false => std::mem::take(&mut submission.recipients),
        };
        let level = if has_group_info || !recipients.is_empty() { batch.rules()? } else { 0 };
        if level < ENDS_AND_BEGINS {
            return Ok(Ok(Self::default()));
        }
        let is_for_commits = level >= ATTACHMENTS;
        Ok(convert::recipients(recipients).map(|recipients| Self {
            recipients,
            has_group_info,
            is_for_commits,
        }))
    }

    /// What the submission's entry changes, with this.
    pub(super) fn onto(&self, mut change: Change) -> Change {
        let is_commit = change.record.kind == EntryKind::Commit && self.is_for_commits;
        let begins_group =
            change.record.kind == EntryKind::Create && change.head.kind == group_log::GroupKind::Mls;
        if (is_commit || begins_group) && !self.recipients.is_empty() {
            change = change.welcoming(&self.recipients);
        }
        if is_commit && self.has_group_info { change.with_group_info() } else { change }
    }
}

impl ShardReader {
    /// The entries that rebuild the ratchet tree of `info`. Empty if it has its tree or is not of the epoch of `head`, if they exceed
    /// `max_bytes`, or if one is missing.
    pub(crate) fn basis_entries(
        &self,
        group: &[u8],
        head: &Head,
        info: &GroupInfo,
        max_bytes: usize,
    ) -> Result<Vec<log::Entry>, StorageError> {
        let fits =
            |of: &&log::Attachments| of.basis_bytes < max_bytes as u64 && of.basis.len() < PAGE_ENTRIES;
        let Some(attachments) = info.attachments.as_ref().filter(|_| info.epoch == head.epoch).filter(fits)
        else {
            return Ok(Vec::new());
        };
        self.read(|rows| {
            let (payloads, mut entries, mut bytes) = (Payloads::new(rows), Vec::new(), 0);
            for &seq in attachments.basis.iter().chain([&info.seq]) {
                let row = get_as(rows, &RowKey::Record { group, seq }, |row| RecordRow::decode(&row))?;
                let entry = row.map(|row| groups::entry(&payloads, group, seq, row)).transpose();
                let mut entry = match self.unless_pruned(rows, group, seq.saturating_sub(1), entry) {
                    Ok(Some(entry)) => entry,
                    Ok(None) | Err(StorageError::Pruned(_)) => return Ok(Vec::new()),
                    Err(error) => return Err(error),
                };
                entry.ends_group = head.closed == Some(seq);
                bytes += entry.encoded_len();
                if bytes > max_bytes {
                    return Ok(Vec::new());
                }
                entries.push(entry);
            }
            Ok(entries)
        })
    }

    /// How much of the entries up to `upto` may go, so that the ratchet tree can still be rebuilt of every state that is left, and of
    /// the one after the commit `needed`. That is all of them where [`spared`](super::spared) keeps the commits for it.
    pub(crate) fn sparing_checkpoints(
        &self,
        group: &[u8],
        head: &Head,
        upto: u64,
        needed: u64,
    ) -> Result<u64, StorageError> {
        let batch = Batch::new(&self.state)?;
        if head.kind == group_log::GroupKind::Mls && batch.rules()? >= SPARED_COMMITS {
            return Ok(upto);
        }
        if record_row(&batch, group, upto)?.is_none() {
            return Ok(0);
        }
        let next_commit = epochs::commit_after(&batch, group, head, upto)?;
        let mut spared = upto;
        for seq in next_commit.map(|commit| commit.seq).into_iter().chain([needed]) {
            let Some(row) = record_row(&batch, group, seq)? else { return Ok(0) };
            let log::Entry { attachments, content, .. } =
                Payloads::new(&batch.rows).payload(group, seq, row.place)?;
            if let Some(Content::Commit(commit)) = content.and_then(|content| content.content)
                && seq == needed
                && commit.group_info.is_empty()
                && attachments.is_none()
            {
                return Ok(0);
            }
            if let Some(checkpoint) = attachments.and_then(|of| of.basis.first().copied()) {
                spared = spared.min(checkpoint.saturating_sub(1));
            }
        }
        Ok(spared)
    }
}

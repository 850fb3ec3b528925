//! Reads of a shard's applied state, from any task. Calls block for as long as a read of the disk takes.
//!
//! Each call sees one state, also while entries are applied, purged, or replaced by a snapshot.

use std::{ops::Range, sync::Arc, time::Instant};

use bytes::Bytes;
use concordat_proto::{
    log::v1::{self as log, content::Content},
    ordering::v1::{GroupSubmission, Outcome, outcome::Outcome as Answer},
};
use group_log::{ChainHash, EntryKind, GroupKind, Head};
use prost::Message;

use super::{
    apply::Origin,
    batch::Batch,
    branches::LAST_GROUP,
    deletion::is_deleted,
    groups, heads, key_packages,
    keys::{RowKey, trailing_name, trailing_number},
    payload::Payloads,
    place::PayloadRef,
    prune::pruned_of,
    rows::{
        InboxRow, KeyPackagesRow, RecordRow, WelcomeRow, decode_key_package, decode_key_packages,
        decode_number,
    },
    shard::{Rows, ShardState},
};
use crate::{
    storage::{
        error::StorageError,
        limits::{APPLIED_ENTRIES_CACHED, PAGE_ENTRIES},
        log::digest::Digest,
        types::{LogId, StoredMembership},
        wire::DecodeError,
    },
    types::ShardId,
};

/// Reads are repeated this often when a snapshot takes the place of the state meanwhile.
const READ_ATTEMPTS: usize = 4;

/// Up to so many records are looked up one by one.
const FEW_RECORDS: u64 = 4;

/// Reads one shard's applied state. Cheap to clone.
#[derive(Clone)]
pub struct ShardReader {
    pub(crate) state: Arc<ShardState>,
    /// Keeps the database open.
    pub(crate) _keep: Arc<dyn Send + Sync>,
}

/// The newest GroupInfo of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupInfo {
    /// The epoch that it describes. Behind the head's if the last committers published none.
    pub epoch: u64,
    /// The entry that it came with.
    pub seq: u64,
    /// MLSMessage with the GroupInfo. Empty if it lacks its ratchet tree.
    pub message: Bytes,
    /// If it does: it, and where the tree comes from.
    pub attachments: Option<log::Attachments>,
    /// `message` comes from the attachments of a lean commit.
    pub is_checkpoint: bool,
}

impl ShardReader {
    /// Returns when the Raft entry at `index` is on this node's disk, or at once if the log does not hold it.
    pub(crate) async fn wait_stored(&self, index: u64) -> Result<(), StorageError> {
        self.state.log.wait_stored(index).await
    }

    /// The digest of these entries of the Raft log. Blocks while it reads, until about `deadline`.
    pub(crate) fn digest(&self, range: Range<u64>, deadline: Instant) -> Result<Digest, StorageError> {
        if range.end > self.last_applied().map_or(0, |last| last.index + 1) {
            return Ok(Digest::Missing);
        }
        self.state.log.digests.of(&self.state.log, range, deadline)
    }

    pub fn shard(&self) -> ShardId {
        self.state.shard
    }

    /// The last log entry that is applied.
    pub fn last_applied(&self) -> Option<LogId> {
        self.state.last_applied()
    }

    /// The membership in force at the last applied entry.
    pub fn membership(&self) -> StoredMembership {
        StoredMembership::clone(&self.state.position().membership)
    }

    /// A group's head, or nothing if the group does not exist.
    pub fn head(&self, group: &[u8]) -> Result<Option<Head>, StorageError> {
        match self.state.cached_head(group) {
            Some(head) => Ok(Some(head)),
            None => self.read(|rows| heads::head(rows, group)),
        }
    }

    /// Whether the entries after `seq` are expected to be in memory: there are none, or only one that was applied just now.
    pub(crate) fn is_in_memory(&self, group: &[u8], seq: u64) -> bool {
        let Some((newest, index)) = self.state.peek(group, |known| (known.head.seq, known.past.last_index))
        else {
            return false;
        };
        let oldest_cached =
            self.last_applied().map_or(0, |last| last.index).saturating_sub(APPLIED_ENTRIES_CACHED);
        seq >= newest || (seq + 1 == newest && index > oldest_cached)
    }

    /// What became of a commit for an epoch that has ended: decided for good, so no consensus is needed to say it. Nothing if its
    /// epoch has not ended here. In a group that takes turns also that it is another member's at `at_ms` (milliseconds since 1970),
    /// which is no outcome.
    pub fn decided(&self, commit: &GroupSubmission, at_ms: u64) -> Result<Option<Outcome>, StorageError> {
        let Some(head) = self.head(&commit.group_id)? else { return Ok(None) };
        if commit.after_void > head.seq {
            // The group went back since: what ended the epoch here is void.
            return Ok(None);
        }
        let has_branches = head.kind == GroupKind::Demls;
        let has_ended = commit.epoch < head.epoch;
        let takes_turns = head.turn.is_some() && commit.epoch == head.epoch;
        let is_known = has_ended || takes_turns || (has_branches && self.is_collecting(&commit.group_id)?);
        if !is_known {
            return Ok(None);
        }
        // The rules decide as they would when applying; what they would change is dropped.
        let mut batch = Batch::new(&self.state)?;
        let origin = Origin { index: 0, at_ms, wanted: true };
        let (answer, _) = groups::submit(&mut batch, commit.clone(), origin)?;
        let is_for_good = match &answer {
            Answer::Refused(refused) if takes_turns => refused.reason() == log::Reason::NotYourTurn,
            _ if takes_turns => false,
            Answer::Accepted(_) | Answer::Superseded(_) | Answer::OnSide(_) => true,
            // Not an outcome: it can be said without consensus.
            Answer::Reconciling(_) => true,
            // What this node does not know yet may be known to others.
            _ => !has_branches,
        };
        Ok(is_for_good.then(|| answer.into()))
    }

    /// The outcome of a submission that cannot change the log any more: it is in the log already, or it is for an epoch that
    /// has ended. Any copy of the shard may give this answer.
    pub(crate) fn settled(
        &self,
        submission: &GroupSubmission,
        at_ms: u64,
    ) -> Result<Option<Outcome>, StorageError> {
        let head = self.head(&submission.group_id)?.filter(|head| head.seq >= submission.after_void);
        let Some(head) = head else { return Ok(None) };
        let content = submission.content.as_ref().and_then(|of| of.content.as_ref());
        if submission.epoch >= head.epoch && matches!(content, Some(log::content::Content::Commit(_))) {
            return Ok(None);
        }
        let origin = Origin { index: 0, at_ms, wanted: true };
        let (answer, is_new) = groups::submit(&mut Batch::new(&self.state)?, submission.clone(), origin)?;
        let is_settled = match &answer {
            Answer::Accepted(_) | Answer::OnSide(_) | Answer::Superseded(_) => !is_new,
            // Other refusals can change, as when a branch is reported, and this copy may be behind.
            Answer::Refused(refused) => refused.reason() == log::Reason::EpochTooOld,
            _ => false,
        };
        Ok(is_settled.then(|| answer.into()))
    }

    /// Entries of a group after `after_seq`, in order. Stops after `max_entries` (at most `PAGE_ENTRIES`), or when the next
    /// would exceed `max_bytes` (but gives at least one). Empty if there is none, or no such group. [`StorageError::Pruned`] if the
    /// next was given up.
    pub fn entries(
        &self,
        group: &[u8],
        after_seq: u64,
        max_entries: usize,
        max_bytes: usize,
    ) -> Result<Vec<log::Entry>, StorageError> {
        self.abridged_entries(group, after_seq, max_entries, max_bytes, None)
    }

    /// [`entries`](Self::entries) for a thin line: with `max_entry_bytes`, larger entries and reported application messages come without
    /// their content.
    pub fn abridged_entries(
        &self,
        group: &[u8],
        after_seq: u64,
        max_entries: usize,
        max_bytes: usize,
        max_entry_bytes: Option<usize>,
    ) -> Result<Vec<log::Entry>, StorageError> {
        self.read(|rows| {
            let page =
                self.page(rows, group, after_seq, max_entries.min(PAGE_ENTRIES), max_bytes, max_entry_bytes);
            self.unless_pruned(rows, group, after_seq, page)
        })
    }

    /// [`entries`](Self::entries) for a reader that follows the group's public state. Application messages, and proposals that are longer
    /// than `max_proposal_bytes`, come without their bytes.
    pub(crate) fn handshakes(
        &self,
        group: &[u8],
        after_seq: u64,
        max_entries: usize,
        max_bytes: usize,
        max_proposal_bytes: usize,
    ) -> Result<Vec<log::Entry>, StorageError> {
        let page = |rows: &Rows<'_>| {
            let (payloads, mut entries, mut bytes) = (Payloads::new(rows), Vec::new(), 0);
            for (seq, row) in self.records(rows, group, after_seq, max_entries.min(PAGE_ENTRIES))? {
                let mut entry =
                    if row.record.kind == EntryKind::Application && row.place != PayloadRef::Pruned {
                        let content =
                            Some(log::Content { content: Some(Content::Application(Default::default())) });
                        groups::with_record(log::Entry { content, ..log::Entry::default() }, seq, row.record)
                    } else {
                        groups::entry(&payloads, group, seq, row)?
                    };
                if let Some(Content::Proposal(proposal)) =
                    entry.content.as_mut().and_then(|of| of.content.as_mut())
                    && proposal.message.len() > max_proposal_bytes
                {
                    proposal.message = Bytes::new();
                }
                bytes += entry.encoded_len();
                if bytes > max_bytes && !entries.is_empty() {
                    break;
                }
                entries.push(entry);
            }
            Ok(entries)
        };
        self.read(|rows| self.unless_pruned(rows, group, after_seq, page(rows)))
    }

    fn page(
        &self,
        rows: &Rows<'_>,
        group: &[u8],
        after_seq: u64,
        max_entries: usize,
        max_bytes: usize,
        max_entry_bytes: Option<usize>,
    ) -> Result<Vec<log::Entry>, StorageError> {
        let records = self.records(rows, group, after_seq, max_entries)?;
        let (mut entries, mut bytes) = (Vec::with_capacity(records.len()), 0);
        let payloads = Payloads::new(rows);
        for (seq, row) in records {
            let is_reported =
                matches!(row.place, PayloadRef::Report(_)) && row.record.kind == EntryKind::Application;
            let reported = is_reported.then_some(row.record.id);
            let mut entry = groups::entry(&payloads, group, seq, row)?;
            if max_entry_bytes.is_some_and(|most| is_reported || entry.encoded_len() > most) {
                let branch_entry_id = reported.map(|id| id.to_bytes()).unwrap_or_default();
                entry = log::Entry {
                    omitted: Some(Box::new(log::Omitted { branch_entry_id })),
                    state_id: Bytes::new(),
                    content: None,
                    facts: None,
                    attachments: None,
                    ..entry
                };
            }
            bytes += entry.encoded_len();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        if let Some(last) = entries.last_mut()
            && last
                .content
                .as_ref()
                .is_some_and(|content| matches!(content.content, Some(Content::Commit(_))))
        {
            let head = self.cached_or_stored_head(rows, group)?;
            last.ends_group = head.is_some_and(|head| head.closed == Some(last.seq));
        }
        Ok(entries)
    }

    /// Chain hash of a group's entry, for checking a reader's cursor. Nothing if there is no such entry.
    pub(crate) fn entry_chain(&self, group: &[u8], seq: u64) -> Result<Option<ChainHash>, StorageError> {
        self.read(|rows| {
            let row = get_as(rows, &RowKey::Record { group, seq }, |row| RecordRow::decode(&row))?;
            Ok(row.map(|row| row.record.chain))
        })
    }

    /// A group's newest GroupInfo. Nothing if there is no such group.
    pub fn group_info(&self, group: &[u8]) -> Result<Option<GroupInfo>, StorageError> {
        self.head(group)?.map_or(Ok(None), |head| self.group_info_since(group, head))
    }

    /// The GroupInfo of `head`, or a newer one if retention has deleted that one meanwhile.
    pub(crate) fn group_info_since(
        &self,
        group: &[u8],
        head: Head,
    ) -> Result<Option<GroupInfo>, StorageError> {
        self.read(|rows| {
            let mut newest = Some(head);
            loop {
                let Some(head) = newest else { return Ok(None) };
                match group_info_at(rows, group, &head) {
                    // It can be given up in the very moment in which another one takes its place.
                    Err(StorageError::Corrupt { .. }) if self.is_replaced(rows, group, &head)? => {
                        newest = heads::head(rows, group)?;
                    }
                    info => return info.map(Some),
                }
            }
        })
    }

    fn is_replaced(&self, rows: &Rows<'_>, group: &[u8], old: &Head) -> Result<bool, StorageError> {
        Ok(heads::head(rows, group)?.is_some_and(|head| head.group_info_seq > old.group_info_seq))
    }

    /// The shard that a group lives in. For the directory shard.
    pub fn locate(&self, group: &[u8]) -> Result<Option<ShardId>, StorageError> {
        self.read(|rows| {
            let shard = get_as(rows, &RowKey::ShardOf { group }, decode_number)?;
            let shard = shard.map(ShardId::try_from).transpose();
            shard.map_err(|error| rows.bad_row("the place of a group", error))
        })
    }

    /// Welcomes that wait for a client after a position, oldest first, at most those of `max` positions. Usually there is one at a
    /// position; the close of a collection can bring several.
    pub fn inbox(
        &self,
        client: &[u8],
        after: u64,
        max: usize,
    ) -> Result<Vec<log::PendingWelcome>, StorageError> {
        self.read(|rows| {
            let Some(inbox) = get_as(rows, &RowKey::Inbox { client }, InboxRow::decode)? else {
                return Ok(Vec::new());
            };
            let Some(first) = after.max(inbox.after).checked_add(1) else { return Ok(Vec::new()) };
            let mut waiting = Vec::new();
            let start = RowKey::Welcome { client, position: first }.encode();
            let end = RowKey::Welcome { client, position: u64::MAX }.encode();
            rows.scan(&start, end, max, |key, value| {
                let bad = |error: DecodeError| rows.bad_row("a waiting Welcome", error);
                let position = trailing_number(key).map_err(bad)?;
                let rows = WelcomeRow::decode_all(Bytes::copy_from_slice(value)).map_err(bad)?;
                waiting.extend(rows.into_iter().map(|row| (position, row)));
                Ok(true)
            })?;
            let payloads = Payloads::new(rows);
            let mut welcomes = Vec::with_capacity(waiting.len());
            for (position, row) in waiting {
                let (group, seq) = (row.group.clone(), row.seq);
                match self.welcome(&payloads, client, position, row) {
                    Ok(welcome) => welcomes.push(welcome),
                    // It was given up in this very moment, together with its commit.
                    Err(StorageError::Corrupt { .. })
                        if seq <= pruned_of(rows, &group)?.seq || is_deleted(rows, &group)? => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(welcomes)
        })
    }

    /// Groups that a client came into, after `after` in the order of keys, at most `max`.
    pub fn joined(
        &self,
        client: &[u8],
        after: Option<&[u8]>,
        max: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        self.read(|rows| {
            let mut start = RowKey::Joined { client, group: after.unwrap_or_default() }.encode();
            if after.is_some() {
                start.push(0);
            }
            let end = RowKey::Joined { client, group: &LAST_GROUP }.encode();
            let mut groups = Vec::new();
            rows.scan(&start, end, usize::MAX, |key, _| {
                // The tag, and the client's name after its length.
                let group = trailing_name(key, 2 + client.len());
                let group = group.map_err(|error| rows.bad_row("a group of a client", error))?;
                // The rows of a deleted group are erased step by step.
                if groups.len() < max && !is_deleted(rows, &group)? {
                    groups.push(group);
                }
                Ok(groups.len() < max)
            })?;
            Ok(groups)
        })
    }

    /// The KeyPackages of a client that end at `now` (in seconds since 1970) or later. For the directory shard.
    pub fn key_packages(&self, client: &[u8], now: u64) -> Result<Vec<log::KeyPackageInfo>, StorageError> {
        self.read(|rows| {
            let row =
                get_as(rows, &RowKey::KeyPackages { client }, KeyPackagesRow::decode)?.unwrap_or_default();
            let mut packages = Vec::new();
            for number in row.first..row.next {
                let package = get_as(rows, &RowKey::KeyPackage { client, number }, decode_key_package)?;
                packages.push(package.ok_or_else(|| rows.bad_row("a key package", "it is missing"))?);
            }
            let last_resorts = get_as(rows, &RowKey::LastResort { client }, decode_key_packages)?;
            packages.extend(last_resorts.unwrap_or_default());
            Ok(packages.iter().map(key_packages::info).filter(|info| info.not_after >= now).collect())
        })
    }

    /// How many one-time KeyPackages of a client are stored, expired ones included.
    pub(crate) fn one_time_left(&self, client: &[u8]) -> Result<u64, StorageError> {
        let row = self.read(|rows| get_as(rows, &RowKey::KeyPackages { client }, KeyPackagesRow::decode))?;
        Ok(row.unwrap_or_default().one_time_left())
    }

    /// A client's KeyPackages of last resort, the newest last.
    pub fn last_resorts(&self, client: &[u8]) -> Result<Vec<log::KeyPackage>, StorageError> {
        self.read(|rows| {
            Ok(get_as(rows, &RowKey::LastResort { client }, decode_key_packages)?.unwrap_or_default())
        })
    }

    /// The rules that hold (`concordat.ordering.v1.UseRules`).
    pub fn rules(&self) -> Result<u32, StorageError> {
        Batch::new(&self.state)?.rules()
    }

    /// Records after `after_seq`, in order, at most `max`.
    pub(super) fn records(
        &self,
        rows: &Rows<'_>,
        group: &[u8],
        after_seq: u64,
        max: usize,
    ) -> Result<Vec<(u64, RecordRow)>, StorageError> {
        let Some(head) = self.cached_or_stored_head(rows, group)? else { return Ok(Vec::new()) };
        if after_seq >= head.seq {
            return Ok(Vec::new());
        }
        let last = head.seq.min(after_seq.saturating_add(max as u64));
        let mut records = Vec::new();
        if last.saturating_sub(after_seq) <= FEW_RECORDS {
            // A reader that keeps up needs the newest records only: looking each up costs less than a scan.
            for seq in after_seq + 1..=last {
                let row = get_as(rows, &RowKey::Record { group, seq }, |row| RecordRow::decode(&row))?;
                records.push((seq, row.ok_or_else(|| rows.bad_row("a record", "it is missing"))?));
            }
            return Ok(records);
        }
        let start = RowKey::Record { group, seq: after_seq + 1 }.encode();
        let end = RowKey::Record { group, seq: last + 1 }.encode();
        rows.scan(&start, end, max, |key, value| {
            let seq = trailing_number(key).map_err(|error| rows.bad_row("a record", error))?;
            let row = RecordRow::decode(value).map_err(|error| rows.bad_row("a record", error))?;
            records.push((seq, row));
            Ok(true)
        })?;
        // Before the start of the log, only some commits have records.
        if records.last().is_some_and(|(last, _)| *last != after_seq + records.len() as u64) {
            return Err(rows.bad_row("a record", "it is missing"));
        }
        Ok(records)
    }

    fn cached_or_stored_head(&self, rows: &Rows<'_>, group: &[u8]) -> Result<Option<Head>, StorageError> {
        match self.state.cached_head(group) {
            Some(head) => Ok(Some(head)),
            None => heads::head(rows, group),
        }
    }

    fn welcome(
        &self,
        payloads: &Payloads<'_>,
        client: &[u8],
        position: u64,
        row: WelcomeRow,
    ) -> Result<log::PendingWelcome, StorageError> {
        let (welcome, recipients) = payloads.welcome(&row.group, row.seq, row.place)?;
        let of_client = recipients.into_iter().filter(|to| to.client_id == client);
        let mut key_package_refs: Vec<Bytes> = of_client.map(|to| to.key_package_ref).collect();
        key_package_refs.sort();
        key_package_refs.dedup();
        let place = log::ShardPosition { shard: self.state.shard, position };
        Ok(log::PendingWelcome {
            fork_point: None,
            cursor: Some(log::InboxCursor { positions: vec![place] }),
            group_id: row.group,
            seq: row.seq,
            chain_hash: row.chain.to_bytes(),
            state_id: row.state_id.to_bytes(),
            epoch: row.epoch,
            kind: log::GroupKind::from(row.kind).into(),
            welcome,
            key_package_refs,
        })
    }

    /// Reads from one generation of the state. What fails because another one began meanwhile is read again.
    pub(super) fn read<T>(
        &self,
        read: impl Fn(&Rows<'_>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        for _ in 1..READ_ATTEMPTS {
            let rows = self.state.rows()?;
            match read(&rows) {
                Err(StorageError::Corrupt { .. }) if !Arc::ptr_eq(&rows.current, &self.state.current()) => {}
                result => return result,
            }
        }
        read(&self.state.rows()?)
    }
}

fn group_info_at(rows: &Rows<'_>, group: &[u8], head: &Head) -> Result<GroupInfo, StorageError> {
    let seq = head.group_info_seq;
    let Some(row) = get_as(rows, &RowKey::Record { group, seq }, |row| RecordRow::decode(&row))? else {
        return Err(rows.bad_row("the record of a GroupInfo", "it is missing"));
    };
    let entry = Payloads::new(rows).payload(group, seq, row.place)?;
    let is_checkpoint = entry.attachments.as_ref().is_some_and(|attachments| attachments.basis.is_empty());
    let (message, attachments) = match (entry.attachments, entry.content.and_then(|content| content.content))
    {
        (Some(checkpoint), _) if is_checkpoint => (checkpoint.group_info, None),
        (Some(attachments), _) => (Bytes::new(), Some(*attachments)),
        (None, Some(Content::Create(create))) => (create.group_info, None),
        (None, Some(Content::Commit(commit))) => (commit.group_info, None),
        _ => return Err(rows.bad_row("the entry of a GroupInfo", "it holds none")),
    };
    Ok(GroupInfo { epoch: head.group_info_epoch, seq, message, attachments, is_checkpoint })
}

pub(super) fn get_as<T, E: std::fmt::Display>(
    rows: &Rows<'_>,
    key: &RowKey<'_>,
    decode: impl Fn(Bytes) -> Result<T, E>,
) -> Result<Option<T>, StorageError> {
    let row = rows.get(&key.encode())?;
    row.map(|row| decode(row).map_err(|error| rows.bad_row("a row", error))).transpose()
}

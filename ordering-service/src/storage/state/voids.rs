//! Commits that nobody can process: the rules decide, this stores what they say.

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{self as log, Refused, content::Content},
    ordering::v1::{ReportCommit, outcome::Outcome},
};
use group_log::{
    ClientId, EntryKind, GroupKind, Head,
    void::{self, Effect, Objection, Reopened, Reports, Void, VoidView},
};
use prost::Message;

use super::{
    apply::Origin,
    batch::Batch,
    groups::{self, GroupView},
    keys::RowKey,
    participants,
    payload::Payloads,
    place::PayloadRef,
    prune::withdraw_welcomes,
    reader::{ShardReader, get_as},
    roster::{self, GroupRoster},
    shard::Past,
};
use crate::{feature_level::MEMBERSHIP, storage::error::StorageError};

/// Takes in that a member cannot process a commit.
pub(super) fn report(
    batch: &mut Batch<'_>,
    command: ReportCommit,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let (group, report) = match convert::report(command) {
        Ok((group, report)) => (group.to_bytes(), report),
        Err(error) => return Ok(Outcome::Refused(Refused::from(&error))),
    };
    let view = GroupView { batch, group: &group, head: batch.head(&group)? };
    let (answer, effect) = void::report(&view, &report).map_err(|error| groups::damaged(batch, error))?;
    if effect.is_some()
        && let Some(removal) = (GroupRoster { batch, group: &group }).removal_after(report.commit)?
    {
        // Whoever was removed since would be a member again.
        return Ok(void::Answer::Refused(Objection::InUse { seq: removal.seq }).into());
    }
    match effect {
        Some(Effect::Reported(reports)) => {
            batch.put(&RowKey::Reports { group: &group, seq: report.commit }, reports.encode());
        }
        Some(Effect::Voided(void)) => go_back(batch, &group, *void, origin)?,
        None => {}
    }
    Ok(answer.into())
}

fn go_back(batch: &mut Batch<'_>, group: &Bytes, void: Void, origin: Origin) -> Result<(), StorageError> {
    let Void { change, voided, reopened } = void;
    roster::void(batch, group, voided.commit, &change, origin)?;
    // Nobody is welcomed to a state that is not the group's.
    for seq in voided.commit..change.seq {
        if let Some(row) = groups::record_row(batch, group, seq)?
            && row.record.kind == EntryKind::Commit
            && let PayloadRef::Submission { index } = row.place
        {
            withdraw_welcomes(batch, group, seq, index)?;
        }
    }
    let content = log::Content { content: Some(Content::Voided(voided.into())) };
    batch.put(&RowKey::Mark { group, seq: change.seq }, content.encode_to_vec());
    batch.put(&RowKey::Reopened { group }, reopened.encode());
    groups::store(batch, group, change, PayloadRef::Mark, origin, Past::default())?;
    Ok(())
}

/// When a group last went back, if it ever did.
pub(super) fn reopened(batch: &Batch<'_>, group: &[u8]) -> Result<Option<Reopened>, StorageError> {
    let row = batch.get(&RowKey::Reopened { group })?;
    let decode = |row: Bytes| {
        Reopened::decode(&row).map_err(|error| batch.rows.bad_row("what was opened again", error))
    };
    row.map(decode).transpose()
}

impl VoidView for GroupView<'_, '_> {
    fn reports(&self, commit: u64) -> Result<Option<Reports>, StorageError> {
        let row = self.batch.get(&RowKey::Reports { group: self.group, seq: commit })?;
        let decode = |row: Bytes| {
            Reports::decode(&row).map_err(|error| self.batch.rows.bad_row("reports of a commit", error))
        };
        row.map(decode).transpose()
    }

    fn reopened(&self) -> Result<Option<Reopened>, StorageError> {
        reopened(self.batch, self.group)
    }

    fn counts_people(&self) -> Result<bool, StorageError> {
        Ok(self.batch.rules()? >= MEMBERSHIP)
    }

    fn came_since(&self, client: &ClientId, seq: u64) -> Result<bool, StorageError> {
        let stay = participants::stored(self.batch, self.group, client.person().as_bytes())?;
        Ok(stay.is_some_and(|stay| stay.since_seq >= seq))
    }

    fn has_group_info(&self, seq: u64) -> Result<bool, StorageError> {
        Ok(groups::record_row(self.batch, self.group, seq)?.is_some_and(|row| row.has_group_info))
    }

    fn welcomed(&self, commit: u64) -> Result<Vec<ClientId>, StorageError> {
        let Some(row) = groups::record_row(self.batch, self.group, commit)? else { return Ok(Vec::new()) };
        let payloads = Payloads::new(&self.batch.rows);
        if row.record.kind != group_log::EntryKind::Commit {
            return Ok(Vec::new());
        }
        let (_, recipients) = payloads.welcome(self.group, commit, row.place)?;
        let clients = recipients.into_iter().map(|recipient| ClientId::new(recipient.client_id));
        clients.collect::<Result<_, _>>().map_err(|error| payloads.bad(error))
    }
}

impl ShardReader {
    /// A group's head for the wire, with the newest void that it knows of.
    pub(crate) fn log_head(&self, group: &[u8], head: &Head) -> Result<log::Head, StorageError> {
        let reopened = match head.kind {
            GroupKind::Mls => {
                self.read(|rows| get_as(rows, &RowKey::Reopened { group }, |row| Reopened::decode(&row)))?
            }
            GroupKind::Demls | GroupKind::Dimls => None,
        };
        let void_seq = reopened.map_or(0, |reopened| reopened.seq);
        Ok(log::Head { void_seq: if void_seq <= head.seq { void_seq } else { 0 }, ..head.into() })
    }
}

//! Deleting groups, and counting them against their creators' quotas: the rules decide (`group_log::deletion`), this stores what they say.
//!
//! One command replaces a group's head by a tombstone, which stays for good: gateways and clients keep what they know of a group under its
//! id. The other rows go in bounded steps ([`erase`]).

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::Refused,
    ordering::v1::{DeleteGroup, EraseGroup, GroupDeleted, command::Command, outcome::Outcome},
};
use group_log::{
    ClientId, Content, Head, Refusal, StateId, Submission,
    deletion::{Denied, Facts, may_create, may_delete},
    fork::ForkState,
    person::person_of,
};

use super::{
    apply::Origin,
    batch::Batch,
    branches::{self, LAST_GROUP},
    erase, forks, groups,
    keys::{RowKey, trailing_name},
    place::PayloadRef,
    reader::ShardReader,
    shard::Rows,
};
use crate::{feature_level::DELETIONS, storage::error::StorageError};

/// Whether a submission for a group that has no head may go on to the rules of the log.
pub(super) fn admit_first(
    batch: &Batch<'_>,
    submission: &Submission,
    quota: u32,
) -> Result<Result<(), Denied>, StorageError> {
    let is_create = matches!(submission.content, Content::Create(_));
    Ok(match (has_tombstone(batch, submission.group_id.as_bytes())?, is_create) {
        (true, true) => Err(Denied::IdWasUsed),
        (true, false) => Err(Denied::Deleted),
        (false, true) => may_create(created(batch, submission.author.as_bytes())?, quota),
        (false, false) => Ok(()),
    })
}

/// The answer to a command for a deleted group, but for submissions, which need no look while their group has a head.
pub(super) fn refusal(batch: &Batch<'_>, command: &Command) -> Result<Option<Outcome>, StorageError> {
    let group = match command {
        Command::ReportBranches(command) => &command.group_id,
        Command::CloseCollection(command) => &command.group_id,
        Command::AckPosition(command) => &command.group_id,
        Command::RegisterGateway(command) => &command.group_id,
        Command::ReleaseGateway(command) => &command.group_id,
        Command::PruneGroup(command) => &command.group_id,
        Command::ReportCommit(command) => &command.group_id,
        Command::SetJoinRequests(command) => &command.group_id,
        _ => return Ok(None),
    };
    let is_deleted = batch.head(group)?.is_none() && has_tombstone(batch, group)?;
    Ok(is_deleted.then(|| Outcome::Refused(Denied::Deleted.into())))
}

/// Counts a new group against the quota of its creator, which all devices of a person share.
pub(super) fn count(batch: &mut Batch<'_>, group: &[u8], creator: &ClientId) -> Result<(), StorageError> {
    if batch.rules()? >= DELETIONS {
        let client = creator.as_bytes();
        batch.put_number(&RowKey::Created { client: person_of(client) }, created(batch, client)? + 1);
        batch.put(&RowKey::Creator { group }, client);
    }
    Ok(())
}

/// Deletes a group for a client that its gateway found to be a member.
pub(super) fn by_member(
    batch: &mut Batch<'_>,
    command: DeleteGroup,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let ids =
        (convert::group_id("group_id", command.group_id), convert::client_id("client_id", command.client_id));
    let (group, client) = match ids {
        (Ok(group), Ok(client)) => (group.to_bytes(), client),
        (Err(error), _) | (_, Err(error)) => return Ok(Outcome::Refused(Refused::from(&error))),
    };
    if let Some(head) = batch.head(&group)? {
        let Ok(state) = StateId::from_slice(&command.state_id) else {
            let refusal = crate::refusals::malformed("state_id", "32 bytes", command.state_id.len());
            return Ok(Outcome::Refused(refusal));
        };
        let (creator, fork) = (creator(batch, &group)?, forks::fork_state(batch, &group)?);
        let facts = Facts {
            creator: creator.as_ref(),
            closed_at_ms: closed_at_ms(batch, &group, &head)?,
            has_undecided_removals: fork.collecting.is_some() || !fork.owed.is_empty(),
        };
        if let Err(denied) = may_delete(&head, facts, &client, &state, origin.at_ms) {
            return Ok(Outcome::Refused(denied.into()));
        }
    }
    delete(batch, &group, origin)
}

/// Deletes a group for an operator, or goes on erasing a deleted one.
pub(super) fn by_node(
    batch: &mut Batch<'_>,
    command: EraseGroup,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    match convert::group_id("group_id", command.group_id) {
        Ok(group) => delete(batch, &group.to_bytes(), origin),
        Err(error) => Ok(Outcome::Refused(Refused::from(&error))),
    }
}

fn delete(batch: &mut Batch<'_>, group: &Bytes, origin: Origin) -> Result<Outcome, StorageError> {
    if batch.head(group)?.is_some() {
        batch.delete_head(group);
        batch.put(&RowKey::Tombstone { group }, []);
        batch.put(&RowKey::Erasing { group }, []);
        uncount(batch, group)?;
        // At once, so that no leader waits for the group's gateways or closes its collection.
        branches::index(batch, group, &forks::fork_state(batch, group)?, &ForkState::default(), origin)?;
        batch.delete(&RowKey::Unstable { group });
    } else if !has_tombstone(batch, group)? {
        return Ok(Outcome::Refused(Refused::from(&Refusal::GroupNotFound)));
    }
    Ok(Outcome::GroupDeleted(GroupDeleted { erased: erase::step(batch, group, origin)? }))
}

/// Groups from before they were counted are in nobody's quota.
fn uncount(batch: &mut Batch<'_>, group: &[u8]) -> Result<(), StorageError> {
    let Some(client) = batch.get(&RowKey::Creator { group })? else { return Ok(()) };
    batch.delete(&RowKey::Creator { group });
    let key = RowKey::Created { client: person_of(&client) };
    match created(batch, &client)? {
        0 | 1 => batch.delete(&key),
        count => batch.put_number(&key, count - 1),
    }
    Ok(())
}

fn created(batch: &Batch<'_>, client: &[u8]) -> Result<u64, StorageError> {
    Ok(batch
        .get_number(&RowKey::Created { client: person_of(client) }, "a count of groups")?
        .unwrap_or_default())
}

fn creator(batch: &Batch<'_>, group: &[u8]) -> Result<Option<ClientId>, StorageError> {
    Ok(groups::record_row(batch, group, 1)?.and_then(|row| row.record.author))
}

fn closed_at_ms(batch: &Batch<'_>, group: &[u8], head: &Head) -> Result<Option<u64>, StorageError> {
    let row = head.closed.map(|seq| groups::record_row(batch, group, seq)).transpose()?.flatten();
    match row.map(|row| row.place) {
        Some(PayloadRef::Submission { index }) => Ok(Some(batch.rows.command(index)?.at_ms)),
        _ => Ok(None),
    }
}

fn has_tombstone(batch: &Batch<'_>, group: &[u8]) -> Result<bool, StorageError> {
    Ok(batch.get(&RowKey::Tombstone { group })?.is_some())
}

pub(super) fn is_deleted(rows: &Rows<'_>, group: &[u8]) -> Result<bool, StorageError> {
    Ok(rows.get(&RowKey::Tombstone { group }.encode())?.is_some())
}

impl ShardReader {
    /// Whether the group was deleted.
    pub fn is_deleted(&self, group: &[u8]) -> Result<bool, StorageError> {
        self.read(|rows| is_deleted(rows, group))
    }

    /// How many groups of a client's person exist in this shard.
    pub(crate) fn created_groups(&self, client: &[u8]) -> Result<u64, StorageError> {
        created(&Batch::new(&self.state)?, client)
    }

    /// Deleted groups of which rows are left, at most `max`.
    pub(crate) fn groups_to_erase(&self, max: usize) -> Result<Vec<Bytes>, StorageError> {
        self.read(|rows| {
            let mut groups = Vec::new();
            let [start, end] = [&[][..], &LAST_GROUP].map(|group| RowKey::Erasing { group }.encode());
            rows.scan(&start, end, max, |key, _| {
                groups.push(trailing_name(key, 0).map_err(|error| rows.bad_row("a deleted group", error))?);
                Ok(true)
            })?;
            Ok(groups)
        })
    }
}

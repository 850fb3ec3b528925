//! Erases the rows of a deleted group, a bounded number with each command. Payloads leave the disk as those that retention deletes.

use bytes::Bytes;
use group_log::EntryKind;

use super::{
    apply::Origin,
    batch::Batch,
    departures, groups, inbox,
    keys::{Referring, RowKey, ranges_of, trailing_name, trailing_number},
    payload::Payloads,
    place::{PayloadRef, ReportedAt},
    rows::WelcomeRow,
};
use crate::storage::error::StorageError;

/// Rows of the group that one command erases. Part of the replicated rules.
pub(super) const ROWS_AT_ONCE: usize = 512;

/// Erases the next rows. True if none is left.
pub(super) fn step(batch: &mut Batch<'_>, group: &Bytes, origin: Origin) -> Result<bool, StorageError> {
    // Where the last step ended: a scan from the start would pass over all that was erased before.
    let Some(next) = batch.get(&RowKey::Erasing { group })? else { return Ok(true) };
    let mut left = ROWS_AT_ONCE;
    for (first, end, referring) in ranges_of(group).filter(|(_, end, _)| end[..] > next[..]) {
        for key in batch.keys_between(first.as_slice().max(&next), end, left + 1)? {
            if left == 0 {
                batch.put(&RowKey::Erasing { group }, key);
                return Ok(false);
            }
            left -= 1;
            match referring {
                Some(Referring::Record) => release_record(batch, group, &key, origin)?,
                Some(Referring::Reported) => release_report(batch, group, &key, origin)?,
                Some(Referring::Client) => {
                    let client = trailing_name(&key, 2 + group.len());
                    let client = client.map_err(|error| batch.rows.bad_row("a tenure", error))?;
                    batch.delete(&RowKey::Joined { client: &client, group });
                    let participant = RowKey::Participant { person: &client, group };
                    if batch.get(&participant)?.is_some() {
                        batch.delete(&participant);
                        batch.account_changed(&client, Some(origin.index));
                    }
                }
                None => {}
            }
            batch.delete_key(key);
        }
    }
    batch.delete(&RowKey::Erasing { group });
    departures::note_erasure(batch)?;
    Ok(true)
}

/// Gives up an entry's payload, its Welcome, and the group's place in the lists of the clients that it brought in.
fn release_record(
    batch: &mut Batch<'_>,
    group: &Bytes,
    key: &[u8],
    origin: Origin,
) -> Result<(), StorageError> {
    let seq = trailing_number(key).map_err(|error| batch.rows.bad_row("the key of a record", error))?;
    let Some(row) = groups::record_row(batch, group, seq)? else { return Ok(()) };
    if matches!(row.record.kind, EntryKind::Create | EntryKind::Commit) {
        if let Some(author) = &row.record.author {
            batch.delete(&RowKey::Joined { client: author.as_bytes(), group });
        }
        let recipients = match row.place {
            PayloadRef::Mark | PayloadRef::Pruned => Vec::new(),
            place => Payloads::new(&batch.rows).welcome(group, seq, place)?.1,
        };
        for client in recipients.into_iter().map(|recipient| recipient.client_id) {
            batch.delete(&RowKey::Joined { client: &client, group });
            match row.place {
                PayloadRef::Submission { index } => inbox::withdraw(batch, &client, index)?,
                // Its position is that of the command which made the branch canonical, and no row says which that was.
                _ => withdraw_up_to(batch, &client, group, u64::MAX)?,
            }
        }
    }
    if let PayloadRef::Submission { index } = row.place {
        batch.dropped_after(index, origin.index);
    }
    Ok(())
}

/// Withdraws the Welcomes that wait for a client and came with the group's entries up to `seq`. Those of one position go together.
pub(super) fn withdraw_up_to(
    batch: &mut Batch<'_>,
    client: &Bytes,
    group: &Bytes,
    seq: u64,
) -> Result<(), StorageError> {
    let [first, last] = [0, u64::MAX].map(|position| RowKey::Welcome { client, position });
    for (key, value) in batch.range(&first, &last)? {
        let read = trailing_number(&key).and_then(|position| Ok((position, WelcomeRow::decode_all(value)?)));
        let (position, welcomes) = read.map_err(|error| batch.rows.bad_row("a waiting Welcome", error))?;
        if welcomes.iter().all(|welcome| welcome.group == *group && welcome.seq <= seq) {
            inbox::withdraw(batch, client, position)?;
        }
    }
    Ok(())
}

/// Gives up the report that brought an entry of a branch. A report is of one group.
fn release_report(
    batch: &mut Batch<'_>,
    group: &Bytes,
    key: &[u8],
    origin: Origin,
) -> Result<(), StorageError> {
    let Some(id) = key.last_chunk() else { return Ok(()) };
    let at = batch.get_as(&RowKey::Reported { group, id }, "a reported entry", ReportedAt::decode)?;
    if let Some(ReportedAt { index, .. }) = at
        && batch.get(&RowKey::Report { index })?.is_some()
    {
        batch.delete(&RowKey::Report { index });
        batch.dropped_after(index, origin.index);
    }
    Ok(())
}

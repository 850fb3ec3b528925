//! What is kept under the id of a revoked or erased device is deleted: in the directory at once, and in each data shard from a queue that
//! the directory keeps until all have been through it.

use bytes::Bytes;
use concordat_proto::ordering::v1::{AccountChanged, ForgetDevice, ForgetWakeup, outcome::Outcome};
use group_log::ClientId;

use super::{
    batch::Batch,
    branches::LAST_GROUP,
    erase::ROWS_AT_ONCE,
    keys::{RowKey, ranges_of_client, trailing_name, trailing_number},
    reader::{ShardReader, get_as},
    rows::decode_number,
    wakeups,
};
use crate::{feature_level::PEOPLE, storage::error::StorageError, types::DIRECTORY};

/// The directory's part. The rows of one client are bounded.
pub(super) fn begin(batch: &mut Batch<'_>, number: u64, client: &ClientId) -> Result<(), StorageError> {
    wakeups::forget(batch, ForgetWakeup { client_id: client.to_bytes(), endpoint: String::new() })?;
    batch.put(&RowKey::Departure { number }, client);
    delete_rows(batch, client.as_bytes())
}

/// A step of a data shard, or the directory's last one. The same command again changes nothing.
pub(super) fn forget(batch: &mut Batch<'_>, command: ForgetDevice) -> Result<Outcome, StorageError> {
    let ForgetDevice { number, client_id: client } = command;
    let answer = |number| Ok(Outcome::AccountChanged(AccountChanged { number }));
    if batch.state.shard == DIRECTORY {
        batch.delete(&RowKey::Departure { number });
        note_erasure(batch)?;
        return answer(number);
    }
    let done = batch.get_number(&RowKey::LastDeparture, "the last departure")?.unwrap_or_default();
    if number <= done {
        return answer(done);
    }
    let [first, last] = [&[][..], &LAST_GROUP].map(|group| RowKey::Joined { client: &client, group });
    let groups = batch.keys(&first, &last, ROWS_AT_ONCE)?;
    let is_last = groups.len() < ROWS_AT_ONCE;
    for key in groups {
        let group = trailing_name(&key, 2 + client.len())
            .map_err(|error| batch.rows.bad_row("a group of a client", error))?;
        batch.member_gone(group, number);
        batch.delete_key(key);
    }
    if !is_last {
        return answer(done);
    }
    delete_rows(batch, &client)?;
    batch.put_number(&RowKey::LastDeparture, number);
    note_erasure(batch)?;
    answer(number)
}

fn delete_rows(batch: &mut Batch<'_>, client: &[u8]) -> Result<(), StorageError> {
    for (first, end) in ranges_of_client(client) {
        batch.keys_between(&first, end, usize::MAX)?.into_iter().for_each(|key| batch.delete_key(key));
    }
    Ok(())
}

/// Rows were deleted whose bytes have to leave the disk.
pub(super) fn note_erasure(batch: &mut Batch<'_>) -> Result<(), StorageError> {
    if batch.rules()? >= PEOPLE {
        let count = batch.get_number(&RowKey::Erasures, "the count of erasures")?.unwrap_or_default();
        batch.put_number(&RowKey::Erasures, count + 1);
    }
    Ok(())
}

impl ShardReader {
    /// The first departure in the queue after the one with the number `after`. For the directory shard.
    pub(crate) fn next_departure(&self, after: u64) -> Result<Option<ForgetDevice>, StorageError> {
        self.read(|rows| {
            let (mut next, [start, end]) =
                (None, [after + 1, u64::MAX].map(|number| RowKey::Departure { number }.encode()));
            rows.scan(&start, end, 1, |key, value| {
                let number = trailing_number(key).map_err(|error| rows.bad_row("a departure", error))?;
                next = Some(ForgetDevice { number, client_id: Bytes::copy_from_slice(value) });
                Ok(false)
            })?;
            Ok(next)
        })
    }

    /// The last departure that a data shard is through with; in the directory, the last number that was given.
    pub(crate) fn last_departure(&self) -> Result<u64, StorageError> {
        self.read(|rows| Ok(get_as(rows, &RowKey::LastDeparture, decode_number)?.unwrap_or_default()))
    }

    /// How often [`note_erasure`] was called.
    pub(crate) fn erasures(&self) -> Result<u64, StorageError> {
        self.read(|rows| Ok(get_as(rows, &RowKey::Erasures, decode_number)?.unwrap_or_default()))
    }
}

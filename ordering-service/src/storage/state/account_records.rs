//! Account records in the directory shard: the rules decide (`group_log::account_records`), this stores what they say.

use bytes::Bytes;
use concordat_proto::{
    convert::refused,
    log::v1::{AccountRecord, MutedGroups, Reason},
    ordering::v1::{AccountChanged, ChangeAccount, WriteRecord, outcome::Outcome},
    push::{MUTED_RECORD, Notification},
};
use group_log::{
    account::digest,
    account_records::{self, Denied, MAX_KEY_BYTES, Usage},
    person::person_of,
};
use prost::Message;

use super::{accounts, apply::Origin, batch::Batch, keys::RowKey, reader::ShardReader, shard::Rows};
use crate::storage::error::StorageError;

/// In the order of keys, after every key of a record.
const LAST_KEY: [u8; MAX_KEY_BYTES + 1] = [0xff; MAX_KEY_BYTES + 1];

/// A row is the record's version, then its value.
fn split<'r>(rows: &Rows<'_>, row: &'r [u8]) -> Result<(u64, &'r [u8]), StorageError> {
    let (version, value) =
        row.split_first_chunk().ok_or_else(|| rows.bad_row("a record", "it is truncated"))?;
    Ok((u64::from_be_bytes(*version), value))
}

pub(super) fn write(
    batch: &mut Batch<'_>,
    command: WriteRecord,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let (device, record) = (command.device.unwrap_or_default(), command.record.unwrap_or_default());
    let client = device.client_id.clone();
    // That refuses a device which was retired meanwhile, and gives the records an account whose erasure finds them.
    if let refused @ Outcome::Refused(_) =
        accounts::change(batch, ChangeAccount { change: None, ..device }, origin)?
    {
        return Ok(refused);
    }
    let person = &digest(person_of(&client));
    let (key, usage_key) =
        (RowKey::AccountRecord { person, key: &record.key }, RowKey::RecordUsage { person });
    let packed = batch.get_number(&usage_key, "the room that records take")?.unwrap_or_default();
    let usage = Usage { records: (packed >> 32) as u32, bytes: packed as u32 };
    let row = batch.get(&key)?;
    let stored = row.as_deref().map(|row| split(&batch.rows, row)).transpose()?;
    let number = match account_records::write(usage, &record.key, stored, record.version, &record.value) {
        Ok(None) => stored.map_or(0, |(version, _)| version),
        Ok(Some(usage)) => {
            batch.put_number(&usage_key, u64::from(usage.records) << 32 | u64::from(usage.bytes));
            batch.account_changed(person_of(&client), Some(origin.index));
            if record.value.is_empty() {
                batch.delete(&key);
                0
            } else {
                batch.put(&key, [&origin.index.to_be_bytes()[..], &record.value].concat());
                origin.index
            }
        }
        Err(denied @ Denied::Conflict { version }) => {
            return Ok(Outcome::Refused(refused(
                Reason::WrongState,
                denied,
                [("version", version.to_string())],
            )));
        }
        Err(denied) => return Ok(Outcome::Refused(refused(Reason::TooLarge, denied, []))),
    };
    Ok(Outcome::AccountChanged(AccountChanged { number, ..Default::default() }))
}

/// Whether the client's person has muted the group. `row` reads a row. A record that cannot be decoded mutes nothing.
pub(super) fn is_muted(
    row: impl FnOnce(&RowKey<'_>) -> Result<Option<Bytes>, StorageError>,
    Notification { client, topic }: &Notification,
    now_ms: u64,
) -> Result<bool, StorageError> {
    if topic.is_empty() {
        return Ok(false);
    }
    let row =
        row(&RowKey::AccountRecord { person: &digest(person_of(client)), key: MUTED_RECORD.as_bytes() })?;
    let muted = row.and_then(|row| MutedGroups::decode(row.slice(size_of::<u64>().min(row.len())..)).ok());
    Ok(muted.is_some_and(|muted| muted.mutes(topic, now_ms)))
}

/// Deletes all records of a person.
pub(super) fn erase(batch: &mut Batch<'_>, person: &[u8]) -> Result<(), StorageError> {
    let person = &digest(person);
    let [first, last] = [&[][..], &LAST_KEY].map(|key| RowKey::AccountRecord { person, key });
    batch.keys(&first, &last, usize::MAX)?.into_iter().for_each(|key| batch.delete_key(key));
    batch.delete(&RowKey::RecordUsage { person });
    Ok(())
}

impl ShardReader {
    /// A person's records whose key begins with `prefix`. For the directory shard.
    pub(crate) fn account_records(
        &self,
        person: &[u8],
        prefix: &[u8],
    ) -> Result<Vec<AccountRecord>, StorageError> {
        let person = &digest(person);
        let [all, start] = [&[][..], prefix].map(|key| RowKey::AccountRecord { person, key }.encode());
        self.read(|rows| {
            let mut records = Vec::new();
            rows.scan(&start, [&start[..], &LAST_KEY].concat(), usize::MAX, |key, row| {
                let (version, value) = split(rows, row)?;
                let [key, value] = [&key[all.len()..], value].map(Bytes::copy_from_slice);
                records.push(AccountRecord { key, value, version });
                Ok(true)
            })?;
            Ok(records)
        })
    }
}

//! What is kept under the id of a revoked or erased device is deleted: in the directory at once, and in each data shard from a queue that
//! the directory keeps until all have been through it.

use bytes::Bytes;
use concordat_proto::ordering::v1::{AccountChanged, ForgetDevice, ForgetWakeup, outcome::Outcome};
use group_log::{ClientId, membership::Departure, participant::Participant, person::person_of};

use super::{
    accounts,
    apply::Origin,
    batch::Batch,
    branches::LAST_GROUP,
    erase::ROWS_AT_ONCE,
    keys::{RowKey, ranges_of_client, trailing_name, trailing_number},
    participants,
    reader::{ShardReader, get_as},
    roster::GroupRoster,
    rows::decode_number,
    wakeups,
};
use crate::{
    feature_level::{MEMBERSHIP, PEOPLE},
    storage::error::StorageError,
    types::DIRECTORY,
};

/// Departures in one command. Each takes a command of its own to make, so the queue empties faster than anybody can fill it.
const DEVICES_AT_ONCE: usize = 256;
/// Groups that are told of a device whose successor keeps its rows. In the others the next message is refused instead.
const GROUPS_OF_A_REPLACED_DEVICE: usize = 4096;

/// The directory's part. The rows of one client are bounded. `erased_ms` is given if its whole account is erased.
pub(super) fn begin(
    batch: &mut Batch<'_>,
    number: u64,
    client: &ClientId,
    erased_ms: Option<u64>,
) -> Result<(), StorageError> {
    wakeups::forget(batch, ForgetWakeup { client_id: client.to_bytes(), endpoint: String::new() })?;
    batch.put(&RowKey::Departure { number }, client);
    if let Some(at_ms) = erased_ms {
        batch.put_number(&RowKey::Erased { number }, at_ms.max(1));
    }
    delete_rows(batch, client.as_bytes())
}

/// Forgets devices that departed after a restored shard's backup, and processes the directory's queue from its start again. Answers how
/// many of the devices are through.
pub(super) fn restart(
    batch: &mut Batch<'_>,
    devices: &[ForgetDevice],
    origin: Origin,
) -> Result<Outcome, StorageError> {
    batch.delete(&RowKey::LastDeparture);
    let (mut room, mut through) = (ROWS_AT_ONCE, 0);
    for device in devices.iter().take(DEVICES_AT_ONCE) {
        if !forget_in_groups(batch, device, &mut room, origin)? {
            break;
        }
        through += 1;
    }
    note_erasure(batch)?;
    Ok(Outcome::AccountChanged(AccountChanged { number: through, ..Default::default() }))
}

/// A step of a data shard, or the directory's last one. The same command again changes nothing.
pub(super) fn forget(
    batch: &mut Batch<'_>,
    devices: Vec<ForgetDevice>,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let before = batch.get_number(&RowKey::LastDeparture, "the last departure")?.unwrap_or_default();
    let (is_directory, mut room) = (batch.state.shard == DIRECTORY, ROWS_AT_ONCE);
    let mut done = if is_directory { 0 } else { before };
    for device in devices.iter().take(DEVICES_AT_ONCE) {
        let number = device.number;
        if is_directory {
            batch.delete(&RowKey::Departure { number });
            batch.delete(&RowKey::Erased { number });
        } else if number <= done {
            continue;
        } else if forget_in_groups(batch, device, &mut room, origin)? {
            batch.put_number(&RowKey::LastDeparture, number);
        } else {
            break;
        }
        done = number;
    }
    if is_directory || done > before {
        note_erasure(batch)?;
    }
    Ok(Outcome::AccountChanged(AccountChanged { number: done, ..Default::default() }))
}

/// Deletes at most `room` rows of a data shard, and counts them off. Returns whether the device is through.
fn forget_in_groups(
    batch: &mut Batch<'_>,
    device: &ForgetDevice,
    room: &mut usize,
    origin: Origin,
) -> Result<bool, StorageError> {
    let ForgetDevice { number, client_id: client, has_successor, erased_ms } = device;
    let (person, keeps_participants) = (person_of(client), batch.rules()? >= MEMBERSHIP);
    // A new account under the erased name keeps the groups that it has come into meanwhile.
    let is_kept = |stay: &Participant| *erased_ms == 0 || (*has_successor && stay.since_ms > *erased_ms);
    if *room == 0 {
        return Ok(false);
    }
    let most = if *has_successor { GROUPS_OF_A_REPLACED_DEVICE } else { *room };
    let [first, last] = [&[][..], &LAST_GROUP].map(|group| RowKey::Joined { client, group });
    let groups = batch.keys(&first, &last, most)?;
    *room = room.saturating_sub(groups.len());
    let is_last = *has_successor || groups.len() < most;
    for key in groups {
        let group = trailing_name(&key, 2 + client.len())
            .map_err(|error| batch.rows.bad_row("a group of a client", error))?;
        let mut stay = participants::stored(batch, &group, person)?;
        if keeps_participants && *erased_ms == 0 && stay.is_none() {
            // Until now only this row has said that the person is in the group.
            let was_removed = GroupRoster { batch, group: &group }.was_removed(client)?;
            let known = if was_removed {
                Participant::default().depart(Departure::Removed)
            } else {
                Participant::default()
            };
            participants::put(batch, &group, person, stay.insert(known), origin);
        }
        if !(*has_successor && stay.as_ref().is_some_and(is_kept)) {
            batch.delete_key(key);
            if client != person || stay.is_none() {
                batch.delete(&RowKey::Party { group: &group, client });
            }
        }
        // A departure without a number is old news to every gateway.
        if *number > 0 {
            batch.member_gone(group, *number);
        }
    }
    // The person's own id is the last departure of an erased account.
    if !is_last || (*erased_ms > 0 && client == person && !forget_stays(batch, person, is_kept, room)?) {
        return Ok(false);
    }
    if !has_successor {
        delete_rows(batch, client)?;
    }
    Ok(true)
}

/// Deletes at most `room` stays of an erased person. Returns whether none is left.
fn forget_stays(
    batch: &mut Batch<'_>,
    person: &[u8],
    is_kept: impl Fn(&Participant) -> bool,
    room: &mut usize,
) -> Result<bool, StorageError> {
    let [first, last] = [&[][..], &LAST_GROUP].map(|group| RowKey::Participant { person, group });
    for key in batch.keys(&first, &last, usize::MAX)? {
        let group = trailing_name(&key, 2 + person.len())
            .map_err(|error| batch.rows.bad_row("a participant", error))?;
        if participants::stored(batch, &group, person)?.as_ref().is_some_and(&is_kept) {
            continue;
        }
        let Some(left) = room.checked_sub(1) else { return Ok(false) };
        *room = left;
        batch.delete_key(key);
        batch.delete(&RowKey::Party { group: &group, client: person });
    }
    batch.account_changed(person, None);
    Ok(true)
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
    /// The first departures in the queue after the one with the number `after`. For the directory shard.
    pub(crate) fn departures(&self, after: u64) -> Result<Vec<ForgetDevice>, StorageError> {
        self.read(|rows| {
            let mut devices = Vec::new();
            let [start, end] = [after + 1, u64::MAX].map(|number| RowKey::Departure { number }.encode());
            rows.scan(&start, end, DEVICES_AT_ONCE, |key, client| {
                let number = trailing_number(key).map_err(|error| rows.bad_row("a departure", error))?;
                let erased_ms = get_as(rows, &RowKey::Erased { number }, decode_number)?.unwrap_or_default();
                let listed = accounts::stored(rows, client)?.unwrap_or_default();
                // After an erasure any new device stands for the new account.
                let is_heir = |id: &[u8]| id == client || (erased_ms > 0 && client == person_of(client));
                let has_successor = listed.devices().iter().any(|device| is_heir(device.client.as_bytes()));
                devices.push(ForgetDevice {
                    number,
                    client_id: Bytes::copy_from_slice(client),
                    has_successor,
                    erased_ms,
                });
                Ok(true)
            })?;
            Ok(devices)
        })
    }

    /// The next client after `after` that has come into a group of this shard, or the next person who takes part in one.
    pub(crate) fn next_client(&self, after: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let group = &LAST_GROUP[..];
        self.read(|rows| {
            let mut found = Vec::new();
            for last in
                [RowKey::Joined { client: after, group }, RowKey::Participant { person: after, group }]
            {
                let start = [last.encode(), vec![0]].concat();
                rows.scan(&start, vec![start[0] + 1], 1, |key, _| {
                    // After the row's tag comes the name with its length, and that is also how the rows are ordered.
                    let length = key
                        .get(1..3)
                        .map_or(0, |length| usize::from(length[0]) << 8 | usize::from(length[1]));
                    found.extend(key.get(3..3 + length).map(Bytes::copy_from_slice));
                    Ok(true)
                })?;
            }
            Ok(found.into_iter().min_by_key(|name| (name.len(), name.clone())))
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

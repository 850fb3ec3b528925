//! What a site's copy of the directory has to hold, by this node's replicas.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::{
    log::v1::{GroupKind, Participation},
    ordering::v1::{CopiedWelcome, DeviceKeyPackages, DirectoryEntry},
};
use group_log::{
    ClientId,
    account::{Digest, digest},
    limits::{MAX_SITE_LAST_RESORT_BYTES, MAX_SITE_PEOPLE, MAX_SITE_WELCOMES},
};
use prost::Message;

use crate::{
    api::read::read_inbox,
    error::ApiError,
    limits,
    node::Node,
    raft::shard::SharedShard,
    storage::{ShardReader, StorageError},
};

/// One thing in the copy. An entry is read again when it is sent, so that a scan holds few bytes for each person.
#[derive(Clone)]
pub(super) enum Item {
    Entry(ClientId),
    Welcome(Box<CopiedWelcome>),
}

/// Everything in the copy with its id and its fingerprint, residents first.
pub(super) fn wanted(
    node: &Node,
    residents: &BTreeSet<ClientId>,
) -> Result<Vec<(Digest, u64, Item)>, ApiError> {
    let (directory, data) = (node.readable_directory()?, node.readable_data()?);
    let (mut items, mut room) = (Vec::new(), (MAX_SITE_WELCOMES, limits::SITE_WELCOMES_BYTES));
    for person in residents.iter().chain(&fellows(&data, residents)?) {
        let Some(entry) = entry(directory.reader(), person, residents)? else { continue };
        items.push((digest(person.as_bytes()), entry.fingerprint, Item::Entry(person.clone())));
        for device in entry.devices.iter().filter(|_| residents.contains(person)) {
            items.extend(welcomes(&data, &device.client_id, &mut room)?);
        }
    }
    Ok(items)
}

/// The other people in the groups of the residents.
fn fellows(data: &[SharedShard], residents: &BTreeSet<ClientId>) -> Result<BTreeSet<ClientId>, StorageError> {
    let (mut people, room) = (BTreeSet::new(), MAX_SITE_PEOPLE.saturating_sub(residents.len()));
    for reader in data.iter().map(|shard| shard.reader()) {
        let mut groups = BTreeSet::new();
        for resident in residents {
            let own = reader.own_groups(resident.as_bytes(), None, limits::SITE_GROUPS_PER_RESIDENT)?;
            let joined = own.into_iter().filter(|group| group.participation() == Participation::Member);
            groups.extend(joined.map(|group| group.group_id));
        }
        for group in groups {
            for person in reader.participants(&group, MAX_SITE_PEOPLE)? {
                if people.len() >= room {
                    return Ok(people);
                }
                people.extend(Some(person).filter(|person| !residents.contains(person)));
            }
        }
    }
    Ok(people)
}

/// The entry of a person; `None` if its account was deleted.
pub(super) fn entry(
    directory: &ShardReader,
    person: &ClientId,
    residents: &BTreeSet<ClientId>,
) -> Result<Option<DirectoryEntry>, StorageError> {
    let ((restriction, account), is_resident) =
        (directory.numbered_account(person)?, residents.contains(person));
    let account = account.for_site(|blocked| is_resident || residents.contains(blocked));
    if account.is_erased() {
        return Ok(None);
    }
    let mut entry = DirectoryEntry {
        person: person.to_bytes(),
        account: account.encode().into(),
        restriction,
        ..DirectoryEntry::default()
    };
    for client in account.devices().iter().map(|device| &device.client) {
        let mut last_resorts = directory.last_resorts(client.as_bytes())?;
        while last_resorts.iter().map(Message::encoded_len).sum::<usize>() > MAX_SITE_LAST_RESORT_BYTES {
            last_resorts.remove(0);
        }
        let left = if is_resident { directory.one_time_left(client.as_bytes())? } else { 0 };
        let one_time_left = u32::try_from(left).unwrap_or(u32::MAX);
        entry.devices.push(DeviceKeyPackages { client_id: client.to_bytes(), last_resorts, one_time_left });
    }
    entry.fingerprint = fingerprint(&digest(&entry.encode_to_vec()));
    Ok(Some(entry))
}

/// The Welcomes to DeMLS groups that wait for a device. `room` is how many more fit into the copy, and how many bytes.
fn welcomes(
    data: &[SharedShard],
    client: &Bytes,
    room: &mut (usize, usize),
) -> Result<Vec<(Digest, u64, Item)>, ApiError> {
    let mut items = Vec::new();
    for welcome in read_inbox(data, client, &BTreeMap::new(), limits::SITE_WELCOMES_PER_DEVICE)?.welcomes {
        let bytes = welcome.encoded_len();
        if welcome.kind() == GroupKind::Demls && room.0 > 0 && bytes <= room.1.min(limits::SITE_WELCOME_BYTES)
        {
            *room = (room.0 - 1, room.1 - bytes);
            // Too long for a person's id, so it is no entry's.
            let id = digest(&[&[0; 128][..], &welcome.state_id, client].concat());
            let copied =
                CopiedWelcome { id: id.to_vec().into(), client_id: client.clone(), welcome: Some(welcome) };
            items.push((id, fingerprint(&id), Item::Welcome(Box::new(copied))));
        }
    }
    Ok(items)
}

fn fingerprint(hash: &Digest) -> u64 {
    (u128::from_be_bytes(*hash) >> 64) as u64
}

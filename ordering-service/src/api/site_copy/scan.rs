//! What a site's copy of the directory has to hold, by this node's replicas.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::{
    log::v1::GroupKind,
    ordering::v1::{CopiedWelcome, DeviceKeyPackages, DirectoryEntry},
};
use group_log::{
    ClientId,
    account::{Digest, block_hash, digest},
    limits::{MAX_SITE_LAST_RESORT_BYTES, MAX_SITE_PEOPLE, MAX_SITE_WELCOMES},
};
use prost::Message;

use super::{contacts, shares::Shares};
use crate::{
    client_scope::ClientScope,
    limits,
    storage::{ShardReader, StorageError},
};

/// The site that a copy is for.
#[derive(Clone)]
pub(super) struct Site {
    pub scope: ClientScope,
    pub residents: BTreeSet<ClientId>,
    /// An older site would drop the hashes but keep the entry's fingerprint, and so would not get them after its upgrade.
    pub keeps_hashed_blocks: bool,
}

/// One thing in the copy. An entry is read again when it is sent, so that a scan holds few bytes for each person.
#[derive(Clone)]
pub(super) enum Item {
    Entry(ClientId),
    Welcome(Box<CopiedWelcome>),
}

/// Everything in the copy with its id and its fingerprint, residents first.
pub(super) fn wanted(
    directory: &ShardReader,
    data: &[&ShardReader],
    site: &Site,
) -> Result<Vec<(Digest, u64, Item)>, StorageError> {
    let contacts = contacts::of(data, &site.residents)?;
    let accepted: BTreeSet<_> =
        site.residents.iter().chain(&contacts.accepted).map(ClientId::as_bytes).collect();
    let (mut items, mut devices, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for person in site.residents.iter().chain(&contacts.accepted).chain(&contacts.invited) {
        if items.len() >= MAX_SITE_PEOPLE {
            break;
        }
        if !seen.insert(person) {
            continue;
        }
        let Some(entry) = entry(directory, person, site)? else { continue };
        // An inviter can make up any number of names.
        if !entry.devices.is_empty() || entry.restriction > 0 || accepted.contains(person.as_bytes()) {
            items.push((digest(person.as_bytes()), entry.fingerprint, Item::Entry(person.clone())));
        }
        if site.residents.contains(person) {
            devices.extend(entry.devices.into_iter().map(|device| device.client_id));
        }
    }
    items.extend(welcomes(data, &devices, &accepted)?);
    Ok(items)
}

/// The entry of a person; `None` if its account was deleted.
pub(super) fn entry(
    directory: &ShardReader,
    person: &ClientId,
    site: &Site,
) -> Result<Option<DirectoryEntry>, StorageError> {
    let ((restriction, account), is_resident) =
        (directory.numbered_account(person)?, site.residents.contains(person));
    let is_named = |blocked: &ClientId| is_resident || site.residents.contains(blocked);
    // Either of the two may first call the site while it is cut off.
    let may_call =
        |person: &ClientId| site.keeps_hashed_blocks && site.scope.check(person.as_bytes()).is_ok();
    let hashed = account.blocked().iter().filter(|of| !is_named(of) && (may_call(person) || may_call(of)));
    // Sorted by hash, since the order of the names would tell something about them.
    let hashed_blocks: BTreeSet<_> = hashed.map(|blocked| block_hash(person, blocked)).collect();
    let account = account.for_site(is_named);
    if account.is_erased() {
        return Ok(None);
    }
    let mut entry = DirectoryEntry {
        person: person.to_bytes(),
        account: account.encode().into(),
        restriction,
        hashed_blocks: hashed_blocks.into_iter().collect(),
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

/// The Welcomes to DeMLS groups that wait for these devices. Those from `contacts` come first, and inviters take turns.
fn welcomes(
    data: &[&ShardReader],
    devices: &[Bytes],
    contacts: &BTreeSet<&[u8]>,
) -> Result<Vec<(Digest, u64, Item)>, StorageError> {
    let rank = |inviter: &Bytes| usize::from(!contacts.contains(&inviter[..]));
    let mut all = [(); 2].map(|()| Shares::new(MAX_SITE_WELCOMES));
    for client in devices {
        let mut own = [(); 2].map(|()| Shares::new(limits::SITE_WELCOMES_PER_DEVICE));
        for (shard, reader) in data.iter().enumerate() {
            for (position, inviter) in reader.demls_inviters(client)? {
                own[rank(&inviter)].offer(&inviter, (shard, position, inviter.clone()));
            }
        }
        for (shard, position, inviter) in
            own.into_iter().flat_map(Shares::select).take(limits::SITE_WELCOMES_PER_DEVICE)
        {
            all[rank(&inviter)].offer(&inviter, (client, shard, position, inviter.clone()));
        }
    }
    let (mut items, mut room, mut spent) = (BTreeMap::new(), limits::SITE_WELCOMES_BYTES, BTreeMap::new());
    for (client, shard, position, inviter) in all.into_iter().flat_map(Shares::select).take(MAX_SITE_WELCOMES)
    {
        let spent: &mut usize = spent.entry(inviter.clone()).or_default();
        if *spent >= limits::SITE_WELCOMES_BYTES_PER_STRANGER && !contacts.contains(&inviter[..]) {
            continue;
        }
        for welcome in data[shard].inbox(client, position.saturating_sub(1), 1)? {
            let bytes = welcome.encoded_len();
            *spent += bytes;
            if welcome.kind() == GroupKind::Demls
                && items.len() < MAX_SITE_WELCOMES
                && bytes <= room.min(limits::SITE_WELCOME_BYTES)
            {
                room -= bytes;
                // Too long for a person's id, so it is no entry's.
                let id = digest(&[&[0; 128][..], &welcome.state_id, client].concat());
                let copied = CopiedWelcome {
                    id: id.to_vec().into(),
                    client_id: client.clone(),
                    welcome: Some(welcome),
                };
                items.insert(id, Box::new(copied));
            }
        }
    }
    Ok(items.into_iter().map(|(id, copied)| (id, fingerprint(&id), Item::Welcome(copied))).collect())
}

fn fingerprint(hash: &Digest) -> u64 {
    (u128::from_be_bytes(*hash) >> 64) as u64
}

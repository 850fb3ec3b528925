//! Accounts in the directory shard: the rules decide (`group_log::account`), this stores what they say.
//!
//! Revocations and departures are numbered by one counter. Gateways read restrictions by it, and data shards forget departed devices in
//! its order ([`departures`](super::departures)).

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert::{self, WireError, refused},
    log::v1::{Reason, Refused},
    ordering::v1::{
        AccountChanged, ChangeAccount, Depart, ReadRestrictionsResponse, ReportAccount, UploadKeyPackages,
        change_account::Change, offline_change, outcome::Outcome,
    },
};
use group_log::{
    ClientId,
    account::{Account, Denied, Digest, Offline, Presented, Restriction, SiteRetirements, digest},
    person::person_of,
};

use super::{
    account_records,
    apply::Origin,
    batch::Batch,
    departures, key_packages,
    keys::{RowKey, trailing_number},
    reader::{ShardReader, get_as},
    shard::Rows,
};
use crate::{
    feature_level::{MEMBERSHIP, OFFLINE_CHANGES, PEOPLE, SITE_RETIREMENTS},
    refusals::malformed,
    storage::{error::StorageError, limits::OFFLINE_CHANGES_PER_REPORT},
};

/// An account while a command changes it.
struct Opened {
    person: ClientId,
    account: Account,
    /// The number of its restriction; 0 if it has none.
    number: u64,
    restriction: Option<Vec<u8>>,
    departed: Vec<ClientId>,
    /// What its devices see of it: its devices, and whom it has blocked.
    shown: (BTreeSet<ClientId>, BTreeSet<ClientId>),
    is_erased: bool,
}

fn shown(account: &Account) -> (BTreeSet<ClientId>, BTreeSet<ClientId>) {
    (account.devices().iter().map(|device| device.client.clone()).collect(), account.blocked().clone())
}

/// A change that a device makes to its own account. That registers the device, too.
pub(super) fn change(
    batch: &mut Batch<'_>,
    command: ChangeAccount,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let ChangeAccount { client_id, device_key, signed_in_at, change } = command;
    let Ok(key) = device_key[..].try_into() else {
        return Ok(Outcome::Refused(malformed("device_key", "16 bytes", device_key.len())));
    };
    let named = match &change {
        Some(Change::Revoke(id) | Change::Block(id) | Change::Unblock(id)) => id.clone(),
        Some(Change::Erase(_)) | None => client_id.clone(),
    };
    let (client, named) =
        match (convert::client_id("client_id", client_id), convert::client_id("change", named)) {
            (Ok(client), Ok(named)) => (client, named),
            (Err(error), _) | (_, Err(error)) => return Ok(bad(&error)),
        };
    let (mut opened, now) = (Opened::load(batch, client.person())?, origin.at_ms / 1000);
    let is_erased = opened.restriction.is_some() && opened.account.devices().is_empty();
    let dates_blocks = batch.rules()? >= OFFLINE_CHANGES;
    let changed = opened
        .account
        .register(&Presented { client: client.clone(), key, signed_in_at }, now)
        .and_then(|oldest| {
            opened.departed = oldest;
            match change {
                Some(Change::Revoke(_)) => opened.revoke(named, now),
                Some(Change::Block(_)) => {
                    opened.account.set_blocked(&client, &named, true)?;
                    if dates_blocks {
                        opened.account.date_block(&named, origin.at_ms);
                    }
                }
                Some(Change::Unblock(_)) => opened.account.set_blocked(&client, &named, false)?,
                Some(Change::Erase(_)) => opened.erase(now),
                None => {}
            }
            Ok(())
        });
    let reason = match changed {
        Ok(()) => return opened.store(batch, origin),
        // The same command again, after a lost answer.
        Err(_) if is_erased && matches!(change, Some(Change::Erase(_))) => {
            return Ok(Outcome::AccountChanged(AccountChanged {
                number: opened.number,
                ..Default::default()
            }));
        }
        Err(denied @ Denied::TooManyBlocked) => refused(Reason::TooLarge, denied, []),
        Err(denied @ Denied::BlocksItself) => refused(Reason::Malformed, denied, []),
        Err(denied) => convert::shut_out(denied),
    };
    Ok(Outcome::Refused(reason))
}

/// What a site has accepted for an account while it was cut off.
pub(super) fn report(
    batch: &mut Batch<'_>,
    ReportAccount { person, changes }: ReportAccount,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    if changes.len() > OFFLINE_CHANGES_PER_REPORT {
        return Ok(Outcome::Refused(key_packages::too_large(
            "changes",
            OFFLINE_CHANGES_PER_REPORT,
            changes.len(),
        )));
    }
    let read: Result<Vec<_>, _> = changes.iter().map(Offline::try_from).collect();
    let (person, read) = match (convert::client_id("person", person), read) {
        (Ok(person), Ok(read)) => (person.person(), read),
        (Err(error), _) | (_, Err(error)) => return Ok(bad(&error)),
    };
    let (mut opened, mut uploads) = (Opened::load(batch, person.clone())?, Vec::new());
    let revoked_before = record_retirements(batch, &opened, &read, origin.at_ms / 1000)?;
    for (wire, offline) in changes.into_iter().zip(read) {
        let Ok(retired) = opened.account.apply_offline(&person, &offline, origin.at_ms / 1000) else {
            continue;
        };
        opened.departed.extend(retired);
        if let (Some(offline_change::Change::Upload(upload)), Some(by)) = (wire.change, offline.by) {
            uploads.push((by, upload));
        }
    }
    uploads.retain(|(by, _)| opened.account.is_current(by));
    // First, because it deletes the KeyPackages under the names of retired devices.
    let mut outcome = opened.store(batch, origin)?;
    if let Outcome::AccountChanged(changed) = &mut outcome {
        changed.revoked_before = revoked_before.iter().map(|key| key.to_vec().into()).collect();
    }
    for (by, upload) in uploads {
        let key_packages = upload.last_resorts.into_iter().filter(|package| package.last_resort).collect();
        let upload =
            UploadKeyPackages { client_id: by.client.to_bytes(), key_packages, replace: upload.replace };
        key_packages::upload(batch, upload, origin)?;
    }
    Ok(outcome)
}

/// Returns the keys of the devices that were retired elsewhere before the site's report.
fn record_retirements(
    batch: &mut Batch<'_>,
    Opened { person, account, .. }: &Opened,
    report: &[Offline],
    now: u64,
) -> Result<Vec<Digest>, StorageError> {
    if batch.rules()? < SITE_RETIREMENTS {
        return Ok(Vec::new());
    }
    let key = RowKey::SiteRetirements { person: &digest(person.as_bytes()) };
    let stored = batch.get(&key)?.map(|row| SiteRetirements::decode(&row)).transpose();
    let mut retirements =
        stored.map_err(|error| batch.rows.bad_row("retired devices", error))?.unwrap_or_default();
    let preceded = retirements.record(account, person, report, now);
    if !retirements.is_empty() {
        batch.put(&key, retirements.encode());
    }
    Ok(preceded)
}

/// An operator revokes a device or erases a person.
pub(super) fn depart(
    batch: &mut Batch<'_>,
    command: Depart,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let client = match convert::client_id("client_id", command.client_id) {
        Ok(client) => client,
        Err(error) => return Ok(bad(&error)),
    };
    let (mut opened, now) = (Opened::load(batch, client.person())?, origin.at_ms / 1000);
    if command.erases_person {
        opened.erase(now);
    } else {
        opened.revoke(client, now);
    }
    opened.store(batch, origin)
}

/// Whether the person whose device `client` is has blocked that of `other`.
pub(super) fn blocks(batch: &Batch<'_>, client: &[u8], other: &[u8]) -> Result<bool, StorageError> {
    let key = RowKey::Account { person: &digest(person_of(client)) };
    let row = if batch.rules()? >= PEOPLE { batch.get(&key)? } else { None };
    Ok(row
        .map(|row| decode(&batch.rows, &row))
        .transpose()?
        .is_some_and(|(_, account)| account.blocks(other)))
}

fn bad(error: &WireError) -> Outcome {
    Outcome::Refused(Refused::from(error))
}

fn decode(rows: &Rows<'_>, row: &[u8]) -> Result<(u64, Account), StorageError> {
    let (number, account) =
        row.split_first_chunk().ok_or_else(|| rows.bad_row("an account", "it is truncated"))?;
    Ok((
        u64::from_be_bytes(*number),
        Account::decode(account).map_err(|error| rows.bad_row("an account", error))?,
    ))
}

impl Opened {
    fn load(batch: &Batch<'_>, person: ClientId) -> Result<Self, StorageError> {
        let row = batch.get(&RowKey::Account { person: &digest(person.as_bytes()) })?;
        let (number, mut account) = row.map(|row| decode(&batch.rows, &row)).transpose()?.unwrap_or_default();
        if batch.get(&RowKey::KeyPackages { client: person.as_bytes() })?.is_some() {
            account.include_unnamed(&person);
        }
        if batch.rules()? >= MEMBERSHIP {
            account.start_generations();
        }
        let restriction = account.restriction(person.as_bytes()).map(|restriction| restriction.encode());
        let shown = shown(&account);
        Ok(Opened { person, account, number, restriction, departed: Vec::new(), shown, is_erased: false })
    }

    fn revoke(&mut self, client: ClientId, now: u64) {
        if self.account.revoke(&client, now) {
            self.departed.push(client);
        }
    }

    fn erase(&mut self, now: u64) {
        self.departed.extend(self.account.erase(&self.person, now));
        self.is_erased = true;
    }

    fn store(mut self, batch: &mut Batch<'_>, origin: Origin) -> Result<Outcome, StorageError> {
        let is_level = batch.rules()? >= MEMBERSHIP;
        let erased_ms = (is_level && self.is_erased).then_some(origin.at_ms);
        if erased_ms.is_some() {
            account_records::erase(batch, self.person.as_bytes())?;
            batch.delete(&RowKey::SiteRetirements { person: &digest(self.person.as_bytes()) });
            batch.account_changed(self.person.as_bytes(), None);
        } else if is_level && (!self.departed.is_empty() || self.shown != shown(&self.account)) {
            batch.account_changed(self.person.as_bytes(), Some(origin.index));
        }
        let mut last = batch.get_number(&RowKey::LastDeparture, "the last departure")?.unwrap_or_default();
        for client in &self.departed {
            last += 1;
            departures::begin(batch, last, client, erased_ms)?;
        }
        if let Some(restriction) =
            self.account.restriction(self.person.as_bytes()).map(|restriction| restriction.encode())
            && (!self.departed.is_empty() || self.restriction.as_ref() != Some(&restriction))
        {
            last += 1;
            batch.delete(&RowKey::Restriction { number: self.number });
            batch.put(&RowKey::Restriction { number: last }, restriction);
            batch.put_number(&RowKey::LastDeparture, last);
            batch.restricted();
            self.number = last;
        }
        let row = [&self.number.to_be_bytes()[..], &self.account.encode()].concat();
        batch.put(&RowKey::Account { person: &digest(self.person.as_bytes()) }, row);
        Ok(Outcome::AccountChanged(AccountChanged { number: self.number, ..Default::default() }))
    }
}

/// The account that is stored of the person whose device this is.
pub(super) fn stored(rows: &Rows<'_>, client: &[u8]) -> Result<Option<Account>, StorageError> {
    let row = rows.get(&RowKey::Account { person: &digest(person_of(client)) }.encode())?;
    Ok(row.map(|row| decode(rows, &row)).transpose()?.map(|(_, account)| account))
}

impl ShardReader {
    /// A person's account; an empty one if there is none. For the directory shard.
    pub(crate) fn account(&self, person: &ClientId) -> Result<Account, StorageError> {
        Ok(self.numbered_account(person)?.1)
    }

    /// The same, with the number of its restriction.
    pub(crate) fn numbered_account(&self, person: &ClientId) -> Result<(u64, Account), StorageError> {
        self.read(|rows| {
            let row = rows.get(&RowKey::Account { person: &digest(person.as_bytes()) }.encode())?;
            let (number, mut account) = row.map(|row| decode(rows, &row)).transpose()?.unwrap_or_default();
            if get_as(rows, &RowKey::KeyPackages { client: person.as_bytes() }, Ok::<Bytes, String>)?
                .is_some()
            {
                account.include_unnamed(person);
            }
            Ok((number, account))
        })
    }

    /// At most `max` restrictions that have changed after the one with the number `after`. For the directory shard.
    pub(crate) fn restrictions(
        &self,
        after: u64,
        max: usize,
        with_generations: bool,
    ) -> Result<ReadRestrictionsResponse, StorageError> {
        self.read(|rows| {
            let mut page = ReadRestrictionsResponse { last: after, ..Default::default() };
            let [start, end] =
                [after.saturating_add(1), u64::MAX].map(|number| RowKey::Restriction { number }.encode());
            rows.scan(&start, end, max, |key, value| {
                page.last = trailing_number(key).map_err(|error| rows.bad_row("a restriction", error))?;
                page.restrictions.push(match with_generations {
                    true => Bytes::copy_from_slice(value),
                    false => {
                        let whole = Restriction::decode(value)
                            .map_err(|error| rows.bad_row("a restriction", error))?;
                        whole.without_generations().encode().into()
                    }
                });
                Ok(true)
            })?;
            page.has_more = page.restrictions.len() == max;
            Ok(page)
        })
    }
}

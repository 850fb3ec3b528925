//! KeyPackages of clients (RFC 9420 section 10): each is handed out once, and one of last resort again and again.
//!
//! A claim carries an id. The same claimer with the same id gets the same KeyPackage again, so a claim whose answer was lost
//! is simply repeated. The last [`CLAIMS_REMEMBERED_PER_CLIENT`] claims of a client's KeyPackages are remembered for that, and
//! with them the references of the KeyPackages they got, so that uploading one of those again does not make it claimable
//! again. Beyond that window a repeated claim is a new claim.
//!
//! What a KeyPackage is good for is read from itself ([`info`]). Below the feature level [`KEY_PACKAGE_LIFETIMES`] it is ignored.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{KeyPackage, KeyPackageInfo, Reason, Refused},
    ordering::v1::{
        ClaimKeyPackage, ClaimKeyPackages, ClientKeyPackage, KeyPackageClaimed, KeyPackagesClaimed,
        KeyPackagesUploaded, UploadKeyPackages, outcome::Outcome,
    },
};

use super::{
    accounts,
    apply::Origin,
    batch::Batch,
    keys::RowKey,
    rows::{
        ClaimOrderRow, KeyPackagesRow, decode_key_package, decode_key_packages, encode_key_package,
        encode_key_packages,
    },
};
use crate::feature_level::KEY_PACKAGE_LIFETIMES;
use crate::storage::{
    error::StorageError,
    limits::{
        CLAIM_CIPHER_SUITES, CLAIM_CLIENTS, CLAIM_ID_BYTES, CLAIMS_REMEMBERED_PER_CLIENT, KEY_PACKAGE_BYTES,
        KEY_PACKAGES_PER_CLIENT, KEY_PACKAGES_PER_UPLOAD, LAST_RESORTS_PER_CLIENT,
    },
};

/// Value of a reference row: the KeyPackage is stored, or was handed out.
const STORED: &[u8] = &[1];
const HANDED_OUT: &[u8] = &[2];

/// What a claim needs.
struct Wanted<'a> {
    /// Any if there are none.
    cipher_suites: &'a [u32],
    /// Any if it is 0.
    version: u32,
    /// What ends before is of no use, in seconds since 1970.
    now: u64,
}

impl Wanted<'_> {
    fn fits(&self, info: &KeyPackageInfo) -> bool {
        info.not_after >= self.now
            && (self.version == 0 || self.version == info.version)
            && (self.cipher_suites.is_empty() || self.cipher_suites.contains(&info.cipher_suite))
    }
}

/// What a stored KeyPackage says of itself. One that can not be read is good for anybody who names nothing, and for ever.
pub(super) fn info(package: &KeyPackage) -> KeyPackageInfo {
    let KeyPackage { key_package_ref, key_package, last_resort } = package.clone();
    let read = group_log::key_package::KeyPackage::read(&key_package);
    let (version, cipher_suite, not_before, not_after) = match read {
        Ok(read) => (read.version.into(), read.cipher_suite.into(), read.not_before, read.not_after),
        Err(_) => (0, 0, 0, u64::MAX),
    };
    KeyPackageInfo { key_package_ref, version, cipher_suite, not_before, not_after, last_resort }
}

/// What counts as the present, in seconds since 1970: by the first rules nothing ever ends.
fn now(batch: &Batch<'_>, origin: Origin) -> Result<u64, StorageError> {
    Ok(if batch.rules()? >= KEY_PACKAGE_LIFETIMES { origin.at_ms / 1000 } else { 0 })
}

/// Stores KeyPackages. One whose reference is known is skipped. All or none.
pub(super) fn upload(
    batch: &mut Batch<'_>,
    upload: UploadKeyPackages,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let UploadKeyPackages { client_id: client, key_packages, replace } = upload;
    if let Some(refused) = check_upload(&client, &key_packages) {
        return Ok(Outcome::Refused(refused));
    }
    let now = now(batch, origin)?;
    let mut row = key_packages_row(batch, &client)?;
    if !replace {
        // Expired ones take no room.
        if now > 0 {
            first_that(batch, &client, &mut row, now, |_| false)?;
        }
        let mut fresh = BTreeSet::new();
        for package in key_packages.iter().filter(|package| !package.last_resort) {
            let reference = &package.key_package_ref;
            if batch.get(&RowKey::KeyPackageRef { client: &client, reference })?.is_none() {
                fresh.insert(reference);
            }
        }
        let wanted = row.one_time_left() + fresh.len() as u64;
        if wanted > KEY_PACKAGES_PER_CLIENT {
            return Ok(Outcome::Refused(over_quota(wanted)));
        }
    } else {
        remove_all(batch, &client, &mut row)?;
    }
    for package in key_packages {
        add(batch, &client, &mut row, package, now)?;
    }
    batch.put(&RowKey::KeyPackages { client: &client }, row.encode());
    Ok(Outcome::KeyPackagesUploaded(KeyPackagesUploaded {
        one_time_left: left(&row),
        has_last_resort: row.has_last_resort,
    }))
}

/// Hands out a KeyPackage.
pub(super) fn claim(
    batch: &mut Batch<'_>,
    claim: ClaimKeyPackage,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let ClaimKeyPackage { client_id: client, claim_id, claimer } = claim;
    if let Some(refused) = check_client(&client).or_else(|| check_claim(&claim_id, &claimer)) {
        return Ok(Outcome::Refused(refused));
    }
    let wanted = Wanted { cipher_suites: &[], version: 0, now: now(batch, origin)? };
    let Some(package) = hand_out(batch, &client, &claimer, &claim_id, &wanted)? else {
        let message = "no KeyPackage of this client is left: ask the client to upload more";
        return Ok(Outcome::Refused(convert::refused(Reason::KeyPackagesExhausted, message, [])));
    };
    let one_time_left = left(&key_packages_row(batch, &client)?);
    Ok(Outcome::KeyPackageClaimed(KeyPackageClaimed { key_package: Some(package), one_time_left }))
}

/// Hands out a KeyPackage of each client that has one of those wanted.
pub(super) fn claim_several(
    batch: &mut Batch<'_>,
    claim: ClaimKeyPackages,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let ClaimKeyPackages { client_ids, claim_id, claimer, cipher_suites, version, all_or_none } = claim;
    let refused = check_several(&client_ids, &cipher_suites).or_else(|| check_claim(&claim_id, &claimer));
    if let Some(refused) = refused {
        return Ok(Outcome::Refused(refused));
    }
    let wanted = Wanted { cipher_suites: &cipher_suites, version, now: now(batch, origin)? };
    let mut answer = KeyPackagesClaimed::default();
    if all_or_none {
        for client in &client_ids {
            let key = RowKey::Claim { client, claimer: &claimer, claim: &claim_id };
            if accounts::blocks(batch, client, &claimer)?
                || (batch.get(&key)?.is_none() && find(batch, client, &wanted)?.1.is_none())
            {
                answer.without.push(client.clone());
            }
        }
        if !answer.without.is_empty() {
            return Ok(Outcome::KeyPackagesClaimed(answer));
        }
    }
    for client_id in client_ids {
        match hand_out(batch, &client_id, &claimer, &claim_id, &wanted)? {
            Some(package) => {
                answer.claimed.push(ClientKeyPackage { client_id, key_package: Some(package) });
            }
            None => answer.without.push(client_id),
        }
    }
    Ok(Outcome::KeyPackagesClaimed(answer))
}

/// What this claim got before, or else the next KeyPackage that will do.
fn hand_out(
    batch: &mut Batch<'_>,
    client: &Bytes,
    claimer: &Bytes,
    claim: &Bytes,
    wanted: &Wanted<'_>,
) -> Result<Option<KeyPackage>, StorageError> {
    if accounts::blocks(batch, client, claimer)? {
        return Ok(None);
    }
    let key = RowKey::Claim { client, claimer, claim };
    if let Some(package) = batch.get_as(&key, "a claim", decode_key_package)? {
        return Ok(Some(package));
    }
    let (mut row, package) = match find(batch, client, wanted)? {
        (_, None) => return Ok(None),
        (row, Some(Found::LastResort(package))) => (row, package),
        (mut row, Some(Found::OneTime(number))) => {
            let package = remove(batch, client, &mut row, number)?;
            batch.put(&RowKey::KeyPackageRef { client, reference: &package.key_package_ref }, HANDED_OUT);
            (row, package)
        }
    };
    batch.put(&key, encode_key_package(&package));
    let one_time_ref = if package.last_resort { Bytes::new() } else { package.key_package_ref.clone() };
    let order = ClaimOrderRow { claimer: claimer.clone(), claim: claim.clone(), one_time_ref };
    batch.put(&RowKey::ClaimOrder { client, number: row.next_claim }, order.encode());
    row.next_claim += 1;
    forget_old_claim(batch, client, &mut row)?;
    batch.put(&RowKey::KeyPackages { client }, row.encode());
    Ok(Some(package))
}

/// A KeyPackage that will do.
enum Found {
    /// The one-time one with this number.
    OneTime(u64),
    /// One that stays.
    LastResort(KeyPackage),
}

/// The first one-time KeyPackage that will do, else the newest of last resort.
fn find(
    batch: &mut Batch<'_>,
    client: &[u8],
    wanted: &Wanted<'_>,
) -> Result<(KeyPackagesRow, Option<Found>), StorageError> {
    let before = key_packages_row(batch, client)?;
    let mut row = before;
    let one_time = first_that(batch, client, &mut row, wanted.now, |info| wanted.fits(info))?;
    if row != before {
        batch.put(&RowKey::KeyPackages { client }, row.encode());
    }
    if let Some(number) = one_time {
        return Ok((row, Some(Found::OneTime(number))));
    }
    let mut last_resorts = last_resorts(batch, client)?.into_iter().rev();
    Ok((row, last_resorts.find(|package| wanted.fits(&info(package))).map(Found::LastResort)))
}

/// The first one-time KeyPackage that `fits`. Expired ones on the way there are dropped.
fn first_that(
    batch: &mut Batch<'_>,
    client: &[u8],
    row: &mut KeyPackagesRow,
    now: u64,
    fits: impl Fn(&KeyPackageInfo) -> bool,
) -> Result<Option<u64>, StorageError> {
    for number in row.first..row.next {
        let info = info(&stored(batch, client, number)?);
        if info.not_after < now {
            let expired = remove(batch, client, row, number)?;
            batch.delete(&RowKey::KeyPackageRef { client, reference: &expired.key_package_ref });
        } else if fits(&info) {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

/// Takes a one-time KeyPackage out. The first takes its place, so that the numbers stay without a gap.
fn remove(
    batch: &mut Batch<'_>,
    client: &[u8],
    row: &mut KeyPackagesRow,
    number: u64,
) -> Result<KeyPackage, StorageError> {
    let package = stored(batch, client, number)?;
    if number != row.first {
        let first = stored(batch, client, row.first)?;
        batch.put(&RowKey::KeyPackage { client, number }, encode_key_package(&first));
    }
    batch.delete(&RowKey::KeyPackage { client, number: row.first });
    row.first += 1;
    Ok(package)
}

fn forget_old_claim(
    batch: &mut Batch<'_>,
    client: &[u8],
    row: &mut KeyPackagesRow,
) -> Result<(), StorageError> {
    if row.next_claim - row.first_claim <= CLAIMS_REMEMBERED_PER_CLIENT {
        return Ok(());
    }
    let key = RowKey::ClaimOrder { client, number: row.first_claim };
    let Some(old) = batch.get_as(&key, "a claim", ClaimOrderRow::decode)? else {
        return Err(batch.rows.bad_row("a claim", "it is missing"));
    };
    batch.delete(&key);
    batch.delete(&RowKey::Claim { client, claimer: &old.claimer, claim: &old.claim });
    if !old.one_time_ref.is_empty() {
        batch.delete(&RowKey::KeyPackageRef { client, reference: &old.one_time_ref });
    }
    row.first_claim += 1;
    Ok(())
}

fn add(
    batch: &mut Batch<'_>,
    client: &[u8],
    row: &mut KeyPackagesRow,
    package: KeyPackage,
    now: u64,
) -> Result<(), StorageError> {
    let known = RowKey::KeyPackageRef { client, reference: &package.key_package_ref };
    if batch.get(&known)?.is_some() {
        return Ok(());
    }
    batch.put(&known, STORED);
    if package.last_resort {
        let newer = info(&package);
        // One for each cipher suite; by the first rules, one.
        let stays = |old: &KeyPackageInfo| {
            let same = (old.version, old.cipher_suite) == (newer.version, newer.cipher_suite);
            now > 0 && !same && old.not_after >= now
        };
        let (mut kept, mut given_up): (Vec<_>, Vec<_>) =
            last_resorts(batch, client)?.into_iter().partition(|old| stays(&info(old)));
        kept.push(package);
        given_up.extend(kept.drain(..kept.len().saturating_sub(LAST_RESORTS_PER_CLIENT)));
        for old in given_up {
            batch.delete(&RowKey::KeyPackageRef { client, reference: &old.key_package_ref });
        }
        batch.put(&RowKey::LastResort { client }, encode_key_packages(&kept));
        row.has_last_resort = true;
    } else {
        batch.put(&RowKey::KeyPackage { client, number: row.next }, encode_key_package(&package));
        row.next += 1;
    }
    Ok(())
}

fn remove_all(batch: &mut Batch<'_>, client: &[u8], row: &mut KeyPackagesRow) -> Result<(), StorageError> {
    for number in row.first..row.next {
        let package = stored(batch, client, number)?;
        batch.delete(&RowKey::KeyPackage { client, number });
        batch.delete(&RowKey::KeyPackageRef { client, reference: &package.key_package_ref });
    }
    row.first = row.next;
    for package in last_resorts(batch, client)? {
        batch.delete(&RowKey::KeyPackageRef { client, reference: &package.key_package_ref });
    }
    batch.delete(&RowKey::LastResort { client });
    row.has_last_resort = false;
    Ok(())
}

/// The KeyPackages of last resort, the newest last.
fn last_resorts(batch: &Batch<'_>, client: &[u8]) -> Result<Vec<KeyPackage>, StorageError> {
    let packages = batch.get_as(&RowKey::LastResort { client }, "key packages", decode_key_packages)?;
    Ok(packages.unwrap_or_default())
}

fn stored(batch: &Batch<'_>, client: &[u8], number: u64) -> Result<KeyPackage, StorageError> {
    let package =
        batch.get_as(&RowKey::KeyPackage { client, number }, "a key package", decode_key_package)?;
    package.ok_or_else(|| batch.rows.bad_row("a key package", "it is missing"))
}

fn key_packages_row(batch: &Batch<'_>, client: &[u8]) -> Result<KeyPackagesRow, StorageError> {
    let row =
        batch.get_as(&RowKey::KeyPackages { client }, "counts of key packages", KeyPackagesRow::decode)?;
    Ok(row.unwrap_or_default())
}

fn left(row: &KeyPackagesRow) -> u32 {
    u32::try_from(row.one_time_left()).unwrap_or(u32::MAX)
}

fn check_upload(client: &Bytes, packages: &[KeyPackage]) -> Option<Refused> {
    if let Some(refused) = check_client(client) {
        return Some(refused);
    }
    if packages.len() > KEY_PACKAGES_PER_UPLOAD {
        return Some(too_large("key_packages", KEY_PACKAGES_PER_UPLOAD, packages.len()));
    }
    packages.iter().find_map(|package| {
        let longest = group_log::limits::MAX_KEY_PACKAGE_REF_BYTES;
        let reference = length("key_package_ref", package.key_package_ref.len(), longest);
        reference.or_else(|| length("key_package", package.key_package.len(), KEY_PACKAGE_BYTES))
    })
}

pub(super) fn check_client(client: &Bytes) -> Option<Refused> {
    convert::client_id("client_id", client.clone()).err().map(|error| Refused::from(&error))
}

fn check_several(clients: &[Bytes], cipher_suites: &[u32]) -> Option<Refused> {
    if clients.len() > CLAIM_CLIENTS {
        return Some(too_large("client_ids", CLAIM_CLIENTS, clients.len()));
    }
    if cipher_suites.len() > CLAIM_CIPHER_SUITES {
        return Some(too_large("cipher_suites", CLAIM_CIPHER_SUITES, cipher_suites.len()));
    }
    let distinct = clients.iter().collect::<BTreeSet<_>>().len();
    if clients.is_empty() || distinct < clients.len() {
        let message = "client_ids must name at least one client, and each once";
        let facts = [("field", "client_ids".into()), ("got", clients.len().to_string())];
        return Some(convert::refused(Reason::Malformed, message, facts));
    }
    clients.iter().find_map(check_client)
}

fn check_claim(claim: &Bytes, claimer: &Bytes) -> Option<Refused> {
    if let Err(error) = convert::client_id("claimer", claimer.clone()) {
        return Some(Refused::from(&error));
    }
    length("claim_id", claim.len(), CLAIM_ID_BYTES)
}

fn length(field: &'static str, got: usize, limit: usize) -> Option<Refused> {
    match got {
        0 => {
            let expected = format!("1 to {limit} bytes");
            let message = format!("{field} must be {expected}, got nothing");
            let facts = [("field", field.into()), ("expected", expected), ("got", "0".into())];
            Some(convert::refused(Reason::Malformed, message, facts))
        }
        got if got > limit => Some(too_large(field, limit, got)),
        _ => None,
    }
}

pub(super) fn too_large(field: &'static str, limit: usize, got: usize) -> Refused {
    let message = format!("{field} is {got} long, the limit is {limit}: send less");
    let facts = [("field", field.into()), ("limit", limit.to_string()), ("got", got.to_string())];
    convert::refused(Reason::TooLarge, message, facts)
}

fn over_quota(wanted: u64) -> Refused {
    let message = format!(
        "the client would store {wanted} one-time KeyPackages, the limit is {KEY_PACKAGES_PER_CLIENT}: \
         upload fewer, or replace those stored"
    );
    let facts = [("limit", KEY_PACKAGES_PER_CLIENT.to_string()), ("got", wanted.to_string())];
    convert::refused(Reason::KeyPackageQuota, message, facts)
}

//! A person's account: their devices, the people they have blocked, and their revoked devices.
//!
//! A token identifies a person, so a thief could present it under any device name. After a revocation, a
//! caller is therefore admitted only as a listed device with that device's key, or with a sign-in made after
//! the revocation.

mod generations;
mod offline;
mod retirements;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{Context, SHA256};

use self::generations::Generations;
pub use self::{
    generations::REPLACEMENT_GRACE_SECONDS,
    offline::{Conflict, Offline, OfflineChange},
    retirements::SiteRetirements,
};
use crate::{
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
    limits::MAX_CLIENT_ID_BYTES,
    membership::Life,
    person::person_of,
};

/// Maximum number of devices per person. Registering another revokes the one that was least recently
/// registered or renewed.
pub const MAX_DEVICES: usize = 16;
/// Maximum number of people that one person can block.
pub const MAX_BLOCKED: usize = 1000;
/// Maximum number of revoked devices that an account remembers. Older ones are rejected only by their sign-in
/// time.
pub const MAX_REVOKED: usize = 64;

const VERSION_WITHOUT_GENERATIONS: u8 = 1;
const VERSION: u8 = 2;
/// Of accounts only: version 2, followed by the times of blocks.
const VERSION_WITH_BLOCK_TIMES: u8 = 3;

/// A substitute for an id that must not be stored.
pub type Digest = [u8; 16];

/// Returns the digest of a person id or a client id.
pub fn digest(id: &[u8]) -> Digest {
    key_digest(id, &[])
}

/// Returns a hash by which a site recognizes that `owner` has blocked the owner of the client `other`, without storing that name.
pub fn block_hash(owner: &ClientId, other: &ClientId) -> u64 {
    let hash = key_digest(person_of(owner.as_bytes()), &[b"blocks ", person_of(other.as_bytes())].concat());
    (u128::from_be_bytes(hash) >> 64) as u64
}

fn key_digest(client: &[u8], key: &[u8]) -> Digest {
    let mut hash = Context::new(&SHA256);
    for part in [b"concordat device v1", &(client.len() as u64).to_be_bytes()[..], client, key] {
        hash.update(part);
    }
    let mut digest = Digest::default();
    digest.copy_from_slice(&hash.finish().as_ref()[..16]);
    digest
}

/// The device credentials that a caller presents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Presented {
    /// The device.
    pub client: ClientId,
    /// A digest of the device's id and secret.
    pub key: Digest,
    /// When the device's owner signed in, in seconds since 1970. 0 if unknown.
    pub signed_in_at: u64,
}

impl Presented {
    /// Derives the credentials from a device's secret. An unnamed device has no secret.
    pub fn new(client: ClientId, secret: &[u8], signed_in_at: u64) -> Self {
        let key = key_digest(client.as_bytes(), if client.device().is_some() { secret } else { &[] });
        Presented { client, key, signed_in_at }
    }
}

/// Why an account change or a device was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// This device was revoked.
    #[error(
        "this device was revoked, or its account was deleted: sign in again with a new local database and a \
         device name"
    )]
    Revoked,
    /// The account does not list the device, and the sign-in predates a revocation.
    #[error(
        "a device of this person was revoked after this sign-in, so a new device needs a fresh sign-in: \
         sign in again"
    )]
    OldSignIn,
    /// The block list is full.
    #[error("a person can block at most {MAX_BLOCKED} people: unblock some")]
    TooManyBlocked,
    /// A person tried to block themselves, which would isolate their own devices from each other.
    #[error("a person cannot block themselves: name another person")]
    BlocksItself,
}

/// A device in an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Its id.
    pub client: ClientId,
    /// When the device last registered, in seconds since 1970. Each upload of KeyPackages registers it again.
    pub seen_at: u64,
    key: Digest,
}

/// The directory's record of a person who has named a device, blocked another person, or been erased.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// The one that registered last is the last.
    devices: Vec<Device>,
    blocked: BTreeSet<ClientId>,
    /// When each block was last made, in milliseconds since 1970, if that is known.
    block_times: BTreeMap<ClientId, u64>,
    /// Absent until a device is revoked.
    revocations: Option<Revocations>,
    /// Absent until [`Account::start_generations`].
    generations: Option<Generations>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Revocations {
    /// A device that is not listed needs a later sign-in.
    at: u64,
    keys: Vec<Digest>,
}

/// The part of an account with revocations that every gateway knows. It contains only digests, no ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    /// The digest of the person id.
    pub person: Digest,
    /// Id and key of each.
    devices: Vec<(Digest, Digest)>,
    revocations: Revocations,
    generations: Option<Generations>,
}

impl Account {
    /// Enables device generations. From then on, a device that registers under a listed name with a different
    /// secret replaces the listed one. Older nodes support neither, so call this only after all nodes are
    /// upgraded.
    pub fn start_generations(&mut self) {
        let has_revoked = self.revocations.is_some();
        self.generations
            .get_or_insert_with(|| Generations::first(has_revoked, has_revoked && self.devices.is_empty()));
    }

    /// Returns the generation of the device with this name, or the generation that a new one would get.
    pub fn generation(&self, client: &ClientId) -> u64 {
        match &self.generations {
            Some(generations) if self.lists(client) => generations.of(&digest(client.as_bytes())),
            Some(generations) => generations.counter(),
            None => 0,
        }
    }

    /// Whether a device under this name is listed.
    pub fn lists(&self, client: &ClientId) -> bool {
        self.devices.iter().any(|device| device.client == *client)
    }

    /// Returns the account's devices.
    pub fn devices(&self) -> &[Device] {
        &self.devices
    }

    /// Returns the people that the account has blocked.
    pub fn blocked(&self) -> &BTreeSet<ClientId> {
        &self.blocked
    }

    /// Returns `true` if the account has blocked the client's owner.
    pub fn blocks(&self, client: &[u8]) -> bool {
        self.blocked.iter().any(|person| person.as_bytes() == person_of(client))
    }

    /// Returns the account's restriction, or `None` if no device was ever revoked.
    pub fn restriction(&self, person: &[u8]) -> Option<Restriction> {
        let mut devices: Vec<_> =
            self.devices.iter().map(|device| (digest(device.client.as_bytes()), device.key)).collect();
        devices.sort_unstable();
        let (revocations, generations) = (self.revocations.clone()?, self.generations.clone());
        Some(Restriction { person: digest(person), devices, revocations, generations })
    }

    /// Lists the unnamed device, which has published KeyPackages without registering. After a revocation, it
    /// must register like any other device.
    pub fn include_unnamed(&mut self, person: &ClientId) {
        if self.revocations.is_none() && !self.lists(person) {
            self.devices.push(Device { client: person.clone(), seen_at: 0, key: digest(person.as_bytes()) });
        }
    }

    /// Lists or renews a device. Returns the devices that it displaces, including its own id if it replaces a
    /// device with the same name.
    pub fn register(&mut self, device: &Presented, now: u64) -> Result<Vec<ClientId>, Denied> {
        if let Some(restriction) = self.restriction(person_of(device.client.as_bytes())) {
            restriction.admits(device)?;
        }
        let old = self.devices.iter().position(|listed| listed.client == device.client);
        let old = old.map(|index| self.devices.remove(index).key);
        let (id, mut retired) = (digest(device.client.as_bytes()), Vec::new());
        match (&mut self.generations, old) {
            (Some(generations), None) => generations.add(id),
            (Some(generations), Some(old)) if old != device.key => {
                generations.replace(id, now);
                self.revocations.get_or_insert_default().add(old, 0);
                retired.push(device.client.clone());
            }
            _ => {}
        }
        self.devices.push(Device { client: device.client.clone(), seen_at: now, key: device.key });
        let oldest = self.devices.iter().take(self.devices.len().saturating_sub(MAX_DEVICES));
        let oldest: Vec<_> = oldest.map(|device| device.client.clone()).collect();
        for client in &oldest {
            // Nothing was stolen, so earlier sign-ins stay good.
            self.revoke(client, 0);
        }
        retired.extend(oldest);
        Ok(retired)
    }

    /// Revokes a device. Returns `false` if it is not listed.
    pub fn revoke(&mut self, client: &ClientId, now: u64) -> bool {
        let Some(index) = self.devices.iter().position(|device| device.client == *client) else {
            return false;
        };
        self.revocations.get_or_insert_default().add(self.devices.remove(index).key, now);
        if let Some(generations) = &mut self.generations {
            generations.retire(&digest(client.as_bytes()));
        }
        true
    }

    /// Revokes all devices and deletes all ids. A later sign-in starts a new account. Returns the devices,
    /// including the unnamed one.
    pub fn erase(&mut self, person: &ClientId, now: u64) -> Vec<ClientId> {
        let named = self.devices.iter().map(|device| device.client.clone()).filter(|client| client != person);
        let mut devices: Vec<_> = named.collect();
        for client in &devices {
            self.revoke(client, now);
        }
        // The unnamed device has no key that would tell it from the next one.
        let mut revocations = self.revocations.take().unwrap_or_default();
        revocations.keys.retain(|key| *key != digest(person.as_bytes()));
        revocations.at = revocations.at.max(now);
        let mut generations = self.generations.take();
        generations.iter_mut().for_each(Generations::erase);
        *self = Account { revocations: Some(revocations), generations, ..Account::default() };
        devices.push(person.clone());
        devices
    }

    /// Blocks or unblocks the owner of the client `other`.
    pub fn set_blocked(&mut self, own: &ClientId, other: &ClientId, is_blocked: bool) -> Result<(), Denied> {
        let other = other.person();
        match is_blocked {
            false => _ = (self.blocked.remove(&other), self.block_times.remove(&other)),
            true if other == own.person() => return Err(Denied::BlocksItself),
            true if self.blocked.len() >= MAX_BLOCKED && !self.blocked.contains(&other) => {
                return Err(Denied::TooManyBlocked);
            }
            true => _ = self.blocked.insert(other),
        }
        Ok(())
    }

    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        let times = self.generations.as_ref().filter(|_| !self.block_times.is_empty());
        let first = times.map(|generations| generations.write(Writer::new(VERSION_WITH_BLOCK_TIMES)));
        let mut writer =
            first.unwrap_or_else(|| begin(self.generations.as_ref())).int(self.devices.len() as u64);
        for Device { client, seen_at, key } in &self.devices {
            writer = writer.bytes(client.as_bytes()).int(*seen_at).array(key);
        }
        writer = writer.int(self.blocked.len() as u64);
        writer = self.blocked.iter().fold(writer, |writer, person| writer.bytes(person.as_bytes()));
        writer = match &self.revocations {
            Some(revocations) => revocations.write(writer.byte(1)),
            None => writer.byte(0),
        };
        let timed = self.blocked.iter().filter(|_| times.is_some());
        timed.fold(writer, |writer, person| writer.int(self.block_time(person))).finish()
    }

    /// Decodes the output of [`Account::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let has_times = bytes.first() == Some(&VERSION_WITH_BLOCK_TIMES);
        let (mut reader, generations) =
            open("account", if has_times { VERSION_WITH_BLOCK_TIMES } else { VERSION }, bytes)?;
        let devices = list(&mut reader, "devices", MAX_DEVICES + 1, |reader| {
            Ok(Device {
                client: read_id(reader)?,
                seen_at: reader.int("seen_at")?,
                key: reader.array("key")?,
            })
        })?;
        let blocked: BTreeSet<_> = list(&mut reader, "blocked", MAX_BLOCKED, read_id)?.into_iter().collect();
        let revocations =
            (reader.byte("revocations")? != 0).then(|| Revocations::read(&mut reader)).transpose()?;
        let mut block_times = BTreeMap::new();
        for person in blocked.iter().filter(|_| has_times) {
            block_times.insert(person.clone(), reader.int("block time")?);
        }
        block_times.retain(|_, at_ms| *at_ms > 0);
        reader.finish("account")?;
        Ok(Account { devices, blocked, block_times, revocations, generations })
    }
}

impl Restriction {
    /// Checks whether a device of this person is admitted.
    pub fn admits(&self, device: &Presented) -> Result<(), Denied> {
        if self.revocations.keys.contains(&device.key) {
            return Err(Denied::Revoked);
        }
        let is_listed = self.devices.iter().any(|(_, key)| *key == device.key);
        let is_new_sign_in = self.revocations.at == 0 || device.signed_in_at > self.revocations.at;
        // The unnamed device has no secret by which it could be told that it is the one that was erased.
        let is_erased = device.client.device().is_none()
            && self.devices.is_empty()
            && self.generations.as_ref().is_some_and(Generations::was_erased);
        match is_listed || is_new_sign_in {
            true => Ok(()),
            false if is_erased => Err(Denied::Revoked),
            false => Err(Denied::OldSignIn),
        }
    }

    /// A device that is not listed needs a sign-in after this time, in seconds since 1970.
    pub fn revoked_at(&self) -> u64 {
        self.revocations.at
    }

    /// Returns the status of this generation of a device at `now`, in seconds since 1970. If generations are
    /// not enabled, the device name alone decides.
    pub fn life(&self, client: &[u8], generation: u64, now: u64) -> Life {
        let is_listed = !self.is_gone(client);
        match &self.generations {
            Some(generations) => generations.life(&digest(client), is_listed, generation, now),
            None if is_listed => Life::Current,
            None => Life::Retired,
        }
    }

    /// The generation of the device that is listed under this name.
    pub fn generation(&self, client: &[u8]) -> Option<u64> {
        let of = |generations: &Generations| generations.of(&digest(client));
        (!self.is_gone(client)).then(|| self.generations.as_ref().map_or(0, of))
    }

    /// Strips the generations for older gateways, which would skip a restriction that they cannot decode.
    #[must_use]
    pub fn without_generations(self) -> Restriction {
        Restriction { generations: None, ..self }
    }

    /// Whether no device is listed under this name.
    pub fn is_gone(&self, client: &[u8]) -> bool {
        let id = digest(client);
        self.devices.iter().all(|(listed, _)| *listed != id)
    }

    /// Encodes the restriction for storage and for gateways.
    pub fn encode(&self) -> Vec<u8> {
        let writer = begin(self.generations.as_ref()).array(&self.person).int(self.devices.len() as u64);
        self.revocations
            .write(self.devices.iter().fold(writer, |writer, (id, key)| writer.array(id).array(key)))
            .finish()
    }

    /// Decodes the output of [`Restriction::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut reader, generations) = open("restriction", VERSION, bytes)?;
        let person = reader.array("person")?;
        let devices = list(&mut reader, "devices", MAX_DEVICES + 1, |reader| {
            Ok((reader.array("id")?, reader.array("key")?))
        })?;
        let revocations = Revocations::read(&mut reader)?;
        reader.finish("restriction")?;
        Ok(Restriction { person, devices, revocations, generations })
    }
}

/// Version 2 is version 1 with the generations in front.
fn begin(generations: Option<&Generations>) -> Writer {
    match generations {
        Some(generations) => generations.write(Writer::new(VERSION)),
        None => Writer::new(VERSION_WITHOUT_GENERATIONS),
    }
}

fn open<'a>(
    what: &'static str,
    version: u8,
    bytes: &'a [u8],
) -> Result<(Reader<'a>, Option<Generations>), DecodeError> {
    if bytes.first() == Some(&VERSION_WITHOUT_GENERATIONS) {
        return Ok((Reader::new(what, VERSION_WITHOUT_GENERATIONS, bytes)?, None));
    }
    let mut reader = Reader::new(what, version, bytes)?;
    Generations::read(&mut reader).map(|generations| (reader, Some(generations)))
}

impl Revocations {
    fn add(&mut self, key: Digest, now: u64) {
        self.at = self.at.max(now);
        self.keys.push(key);
        self.keys.drain(..self.keys.len().saturating_sub(MAX_REVOKED));
    }

    fn write(&self, writer: Writer) -> Writer {
        self.keys.iter().fold(writer.int(self.at).int(self.keys.len() as u64), Writer::array)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Revocations {
            at: reader.int("at")?,
            keys: list(reader, "keys", MAX_REVOKED, |reader| reader.array("key"))?,
        })
    }
}

pub(crate) fn list<T>(
    reader: &mut Reader<'_>,
    field: &'static str,
    max: usize,
    read: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.int_to(field, max as u64, "a count within its limit")?).map(|_| read(reader)).collect()
}

pub(crate) fn read_id(reader: &mut Reader<'_>) -> Result<ClientId, DecodeError> {
    ClientId::new(reader.bytes("id", MAX_CLIENT_ID_BYTES)?).map_err(|_| DecodeError::Value {
        field: "id",
        expected: "not empty",
        got: 0,
    })
}

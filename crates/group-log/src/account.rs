//! A person's account: its devices, whom it has blocked, and which devices are shut out.
//!
//! A token names a person, so a thief could show it under any device's name. Once a device was revoked, a caller is therefore let in only
//! as a listed device with that device's key, or with a sign-in that came after the revocation.

use std::collections::BTreeSet;

use ring::digest::{Context, SHA256};

use crate::{
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
    limits::MAX_CLIENT_ID_BYTES,
    person::person_of,
};

/// Devices of one person. With one more, the one that registered longest ago is revoked.
pub const MAX_DEVICES: usize = 16;
/// People whom one person can block.
pub const MAX_BLOCKED: usize = 1000;
/// Revoked devices that are remembered. Older ones are kept out by the time of their sign-in alone.
pub const MAX_REVOKED: usize = 64;

const VERSION: u8 = 1;

/// Stands for an id where the id itself must not be kept.
pub type Digest = [u8; 16];

/// Of a person or a device.
pub fn digest(id: &[u8]) -> Digest {
    key_digest(id, &[])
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

/// What a caller shows of its device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Presented {
    /// The device.
    pub client: ClientId,
    /// Of its id and its secret.
    pub key: Digest,
    /// When its person signed in, in seconds since 1970. 0 if that is not known.
    pub signed_in_at: u64,
}

impl Presented {
    /// An unnamed device has no secret.
    pub fn new(client: ClientId, secret: &[u8], signed_in_at: u64) -> Self {
        let key = key_digest(client.as_bytes(), if client.device().is_some() { secret } else { &[] });
        Presented { client, key, signed_in_at }
    }
}

/// Why an account does not change, or a device is not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// This very device.
    #[error(
        "this device was revoked, or its account was deleted: sign in again with a new state and a device name"
    )]
    Revoked,
    /// A device that the account does not list.
    #[error(
        "a device of this person was revoked after this sign-in, so a new device needs a new one: sign in again"
    )]
    OldSignIn,
    /// The list is full.
    #[error("a person blocks {MAX_BLOCKED} people at most: unblock some")]
    TooManyBlocked,
    /// It would keep its own devices apart.
    #[error("nobody blocks itself: name another person")]
    BlocksItself,
}

/// A device in an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Its id.
    pub client: ClientId,
    /// When it registered last, in seconds since 1970. Devices do that with each upload of KeyPackages.
    pub seen_at: u64,
    key: Digest,
}

/// What the directory keeps of a person who has named a device, blocked somebody, or was erased.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// The one that registered last is the last.
    devices: Vec<Device>,
    blocked: BTreeSet<ClientId>,
    /// Absent until a device is revoked.
    revocations: Option<Revocations>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Revocations {
    /// A device that is not listed needs a later sign-in.
    at: u64,
    keys: Vec<Digest>,
}

/// What every gateway knows of an account with revocations. It holds no names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    /// Whose.
    pub person: Digest,
    /// Id and key of each.
    devices: Vec<(Digest, Digest)>,
    revocations: Revocations,
}

impl Account {
    /// Its devices.
    pub fn devices(&self) -> &[Device] {
        &self.devices
    }

    /// Whom it has blocked.
    pub fn blocked(&self) -> &BTreeSet<ClientId> {
        &self.blocked
    }

    /// Whether it has blocked the person whose device this is.
    pub fn blocks(&self, client: &[u8]) -> bool {
        self.blocked.iter().any(|person| person.as_bytes() == person_of(client))
    }

    /// Nothing as long as no device was revoked.
    pub fn restriction(&self, person: &[u8]) -> Option<Restriction> {
        let mut devices: Vec<_> =
            self.devices.iter().map(|device| (digest(device.client.as_bytes()), device.key)).collect();
        devices.sort_unstable();
        Some(Restriction { person: digest(person), devices, revocations: self.revocations.clone()? })
    }

    /// Lists the unnamed device, which has published KeyPackages without registering. After a revocation it has to register like others.
    pub fn include_unnamed(&mut self, person: &ClientId) {
        if self.revocations.is_none() && self.devices.iter().all(|device| device.client != *person) {
            self.devices.push(Device { client: person.clone(), seen_at: 0, key: digest(person.as_bytes()) });
        }
    }

    /// Lists a device, or renews it. Returns the devices that give way to it.
    pub fn register(&mut self, device: &Presented, now: u64) -> Result<Vec<ClientId>, Denied> {
        if let Some(restriction) = self.restriction(person_of(device.client.as_bytes())) {
            restriction.admits(device)?;
        }
        self.devices.retain(|listed| listed.client != device.client);
        self.devices.push(Device { client: device.client.clone(), seen_at: now, key: device.key });
        let oldest = self.devices.iter().take(self.devices.len().saturating_sub(MAX_DEVICES));
        let oldest: Vec<_> = oldest.map(|device| device.client.clone()).collect();
        for client in &oldest {
            // Nothing was stolen, so earlier sign-ins stay good.
            self.revoke(client, 0);
        }
        Ok(oldest)
    }

    /// Shuts a device out. False if it is not listed.
    pub fn revoke(&mut self, client: &ClientId, now: u64) -> bool {
        let Some(index) = self.devices.iter().position(|device| device.client == *client) else {
            return false;
        };
        let (device, revocations) = (self.devices.remove(index), self.revocations.get_or_insert_default());
        revocations.at = revocations.at.max(now);
        revocations.keys.push(device.key);
        revocations.keys.drain(..revocations.keys.len().saturating_sub(MAX_REVOKED));
        true
    }

    /// Shuts all devices out and forgets all names. A later sign-in begins a new account. Returns the devices, the unnamed one among them.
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
        *self = Account { revocations: Some(revocations), ..Account::default() };
        devices.push(person.clone());
        devices
    }

    /// Blocks or unblocks the person whose device `other` is.
    pub fn set_blocked(&mut self, own: &ClientId, other: &ClientId, is_blocked: bool) -> Result<(), Denied> {
        let other = other.person();
        match is_blocked {
            false => _ = self.blocked.remove(&other),
            true if other == own.person() => return Err(Denied::BlocksItself),
            true if self.blocked.len() >= MAX_BLOCKED && !self.blocked.contains(&other) => {
                return Err(Denied::TooManyBlocked);
            }
            true => _ = self.blocked.insert(other),
        }
        Ok(())
    }

    /// For storage.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new(VERSION).int(self.devices.len() as u64);
        for Device { client, seen_at, key } in &self.devices {
            writer = writer.bytes(client.as_bytes()).int(*seen_at).array(key);
        }
        writer = writer.int(self.blocked.len() as u64);
        writer = self.blocked.iter().fold(writer, |writer, person| writer.bytes(person.as_bytes()));
        match &self.revocations {
            Some(revocations) => revocations.write(writer.byte(1)).finish(),
            None => writer.byte(0).finish(),
        }
    }

    /// Reads [`Account::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("account", VERSION, bytes)?;
        let devices = list(&mut reader, "devices", MAX_DEVICES + 1, |reader| {
            Ok(Device {
                client: read_id(reader)?,
                seen_at: reader.int("seen_at")?,
                key: reader.array("key")?,
            })
        })?;
        let blocked = list(&mut reader, "blocked", MAX_BLOCKED, read_id)?.into_iter().collect();
        let revocations =
            (reader.byte("revocations")? != 0).then(|| Revocations::read(&mut reader)).transpose()?;
        reader.finish("account")?;
        Ok(Account { devices, blocked, revocations })
    }
}

impl Restriction {
    /// Whether a device of this person is let in.
    pub fn admits(&self, device: &Presented) -> Result<(), Denied> {
        if self.revocations.keys.contains(&device.key) {
            return Err(Denied::Revoked);
        }
        let is_listed = self.devices.iter().any(|(_, key)| *key == device.key);
        let is_new_sign_in = self.revocations.at == 0 || device.signed_in_at > self.revocations.at;
        if is_listed || is_new_sign_in { Ok(()) } else { Err(Denied::OldSignIn) }
    }

    /// Whether a device of this person has no place in groups any more.
    pub fn is_gone(&self, client: &[u8]) -> bool {
        let id = digest(client);
        self.devices.iter().all(|(listed, _)| *listed != id)
    }

    /// For storage, and for gateways.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).array(&self.person).int(self.devices.len() as u64);
        self.revocations
            .write(self.devices.iter().fold(writer, |writer, (id, key)| writer.array(id).array(key)))
            .finish()
    }

    /// Reads [`Restriction::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("restriction", VERSION, bytes)?;
        let person = reader.array("person")?;
        let devices = list(&mut reader, "devices", MAX_DEVICES + 1, |reader| {
            Ok((reader.array("id")?, reader.array("key")?))
        })?;
        let revocations = Revocations::read(&mut reader)?;
        reader.finish("restriction")?;
        Ok(Restriction { person, devices, revocations })
    }
}

impl Revocations {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn ann() -> ClientId {
        ClientId::new("ann").unwrap()
    }

    fn device(name: &str, secret: u8, signed_in_at: u64) -> Presented {
        Presented::new(
            if name.is_empty() { ann() } else { ann().with_device(name).unwrap() },
            &[secret],
            signed_in_at,
        )
    }

    fn stored(account: &Account) -> Restriction {
        let restriction = Account::decode(&account.encode()).unwrap().restriction(b"ann").unwrap();
        Restriction::decode(&restriction.encode()).unwrap()
    }

    #[test]
    fn a_thief_with_the_token_gets_in_under_no_name() {
        let (mut account, phone, laptop) =
            (Account::default(), device("phone", 1, 10), device("laptop", 2, 10));
        account.register(&phone, 11).unwrap();
        account.register(&laptop, 12).unwrap();
        assert_eq!(account.restriction(b"ann"), None);
        assert!(account.revoke(&phone.client, 20) && !account.revoke(&phone.client, 30));
        let restriction = stored(&account);
        assert_eq!(restriction.admits(&laptop), Ok(()));
        assert_eq!(restriction.admits(&device("phone", 1, 99)), Err(Denied::Revoked), "with a renewed token");
        for name in ["phone", "laptop", "new", ""] {
            assert_eq!(restriction.admits(&device(name, 9, 20)), Err(Denied::OldSignIn), "{name}");
            assert_eq!(account.clone().register(&device(name, 9, 20), 40), Err(Denied::OldSignIn));
            assert_eq!(restriction.admits(&device(name, 9, 21)), Ok(()));
        }
        assert!(
            restriction.is_gone(phone.client.as_bytes()) && !restriction.is_gone(laptop.client.as_bytes())
        );
    }

    #[test]
    fn at_the_limit_the_device_that_was_silent_longest_gives_way() {
        let (mut account, numbered) = (Account::default(), |n: usize| device(&n.to_string(), 1, 0));
        for n in (0..MAX_DEVICES).chain([0]) {
            assert_eq!(account.register(&numbered(n), 5), Ok(vec![]));
        }
        assert_eq!(account.register(&numbered(98), 6), Ok(vec![numbered(1).client]));
        assert_eq!(account.register(&numbered(99), 7), Ok(vec![numbered(2).client]), "without a new sign-in");
        assert_eq!(stored(&account).admits(&numbered(1)), Err(Denied::Revoked));
    }

    #[test]
    fn an_erased_account_keeps_no_name_and_a_new_sign_in_begins_another() {
        let (mut account, phone) = (Account::default(), device("phone", 1, 10));
        account.register(&phone, 11).unwrap();
        account.include_unnamed(&ann());
        account.set_blocked(&ann(), &ClientId::new("stalker;device=x").unwrap(), true).unwrap();
        assert!(
            account.blocks(b"stalker;device=y") && account.blocks(b"stalker") && !account.blocks(b"stalk")
        );
        assert_eq!(account.erase(&ann(), 20), [phone.client, ann()]);
        assert!(account.devices().is_empty() && account.blocked().is_empty());
        assert_eq!(stored(&account).admits(&device("phone", 1, 21)), Err(Denied::Revoked));
        assert_eq!(stored(&account).admits(&device("", 0, 20)), Err(Denied::OldSignIn));
        assert_eq!(account.register(&device("", 0, 21), 22), Ok(vec![]));
    }
}

//! Generations distinguish a device from earlier devices with the same name, and an account from a deleted
//! account with the same person id.
//!
//! An account's counter increases whenever a device is retired. A new device or account gets the counter's
//! current value as its generation.

use std::collections::BTreeMap;

use super::{Digest, MAX_DEVICES, list};
use crate::{
    codec::{DecodeError, Reader, Writer},
    membership::Life,
};

/// How long the leaves of a replaced device stay live, in seconds. Without this grace period, an online
/// member would remove them, and with them the person, before the new device has joined.
pub const REPLACEMENT_GRACE_SECONDS: u64 = 24 * 60 * 60;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Generations {
    counter: u64,
    /// Leaves of earlier generations are those of a deleted account.
    account: u64,
    /// The devices that are listed, by the digest of their id. One that is missing has generation 0.
    devices: BTreeMap<Digest, Generation>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Generation {
    number: u64,
    /// Generations from this one on were replaced, and not revoked.
    replaced_from: u64,
    /// Until when their leaves stay live, in seconds since 1970.
    grace_until: u64,
}

impl Generations {
    /// For an account that is older than generations. Its devices and leaves have generation 0.
    pub(super) fn first(has_revoked: bool, is_erased: bool) -> Self {
        Generations { counter: has_revoked.into(), account: is_erased.into(), devices: BTreeMap::new() }
    }

    /// The generation that a new device would get.
    pub(super) fn counter(&self) -> u64 {
        self.counter
    }

    pub(super) fn account(&self) -> u64 {
        self.account
    }

    pub(super) fn was_erased(&self) -> bool {
        self.account > 0
    }

    /// Of a device that is listed.
    pub(super) fn of(&self, device: &Digest) -> u64 {
        self.devices.get(device).map_or(0, |generation| generation.number)
    }

    pub(super) fn add(&mut self, device: Digest) {
        let number = self.counter;
        self.devices.insert(device, Generation { number, replaced_from: number, grace_until: 0 });
    }

    pub(super) fn replace(&mut self, device: Digest, now: u64) {
        let old = self.devices.get(&device).copied().unwrap_or_default();
        self.counter += 1;
        let replaced_from = if now < old.grace_until { old.replaced_from } else { old.number };
        let grace_until = now.saturating_add(REPLACEMENT_GRACE_SECONDS);
        self.devices.insert(device, Generation { number: self.counter, replaced_from, grace_until });
    }

    pub(super) fn retire(&mut self, device: &Digest) {
        self.devices.remove(device);
        self.counter += 1;
    }

    pub(super) fn erase(&mut self) {
        let counter = self.counter + 1;
        *self = Generations { counter, account: counter, devices: BTreeMap::new() };
    }

    pub(super) fn life(&self, device: &Digest, is_listed: bool, generation: u64, now: u64) -> Life {
        let current = self.devices.get(device).copied().unwrap_or_default();
        let is_in_grace = generation >= current.replaced_from && now < current.grace_until;
        // No device has been retired since one of the counter's generation came, even if this copy does not list it yet.
        if generation >= self.counter || (is_listed && (generation >= current.number || is_in_grace)) {
            Life::Current
        } else if generation < self.account {
            Life::Erased
        } else {
            Life::Retired
        }
    }

    pub(super) fn write(&self, writer: Writer) -> Writer {
        let writer = writer.int(self.counter).int(self.account).int(self.devices.len() as u64);
        self.devices.iter().fold(writer, |writer, (device, of)| {
            writer.array(device).int(of.number).int(of.replaced_from).int(of.grace_until)
        })
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (counter, account) = (reader.int("counter")?, reader.int("account")?);
        let devices = list(reader, "generations", MAX_DEVICES + 1, |reader| {
            let (device, number) = (reader.array("device")?, reader.int("generation")?);
            let (replaced_from, grace_until) = (reader.int("replaced_from")?, reader.int("grace_until")?);
            Ok((device, Generation { number, replaced_from, grace_until }))
        })?;
        Ok(Generations { counter, account, devices: devices.into_iter().collect() })
    }
}

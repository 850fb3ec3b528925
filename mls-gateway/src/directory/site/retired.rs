//! How the devices of one person were retired at this site. Their entries can be reported long after that change, and count only if the
//! site was the first to retire the device. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::relay::v1::RetiredDevice;
use group_log::{
    ClientId,
    account::{Account, Digest, MAX_DEVICES, Offline, OfflineChange, digest},
};

/// By generation and by the digest of the client id, because a later device can have the same name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Retirements(BTreeMap<(u64, Bytes), RetiredDevice>);

impl Retirements {
    /// Records what a change is about to retire in `account`.
    pub(super) fn note(&mut self, account: &Account, offline: &Offline) {
        let (client, key, is_voluntary) = match (&offline.change, &offline.by) {
            (OfflineChange::Revoke { client, key }, by) => {
                (client, key, by.as_ref().is_some_and(|by| by.client == *client && by.key == *key))
            }
            (OfflineChange::Register { replaces: Some(key) }, Some(by)) if by.key != *key => {
                (&by.client, key, true)
            }
            _ => return,
        };
        if account.key_of(client) == Some(*key) {
            self.extend([RetiredDevice {
                device: Bytes::copy_from_slice(&digest(client.as_bytes())),
                generation: account.generation(client),
                key: Bytes::copy_from_slice(key),
                is_voluntary,
                is_preceded: false,
            }]);
        }
    }

    /// Adds records in any order and any number of times. Of two for one device, the more restrictive holds.
    pub(super) fn extend(&mut self, records: impl IntoIterator<Item = RetiredDevice>) {
        let is_valid =
            |of: &RetiredDevice| [&of.device, &of.key].iter().all(|id| id.len() == size_of::<Digest>());
        for record in records.into_iter().filter(is_valid) {
            let known = self.0.entry((record.generation, record.device.clone())).or_insert(record.clone());
            known.is_voluntary &= record.is_voluntary;
            known.is_preceded |= record.is_preceded;
            if self.0.len() > 2 * MAX_DEVICES {
                self.0.pop_first();
            }
        }
    }

    /// The directory had retired the devices with these keys before this site's report.
    pub(super) fn mark_preceded(&mut self, keys: &[Bytes]) {
        self.0.values_mut().for_each(|of| of.is_preceded |= keys.contains(&of.key));
    }

    pub(super) fn records(&self) -> Vec<RetiredDevice> {
        self.0.values().cloned().collect()
    }

    /// If this site was the first to retire a leaf's device: whether it went voluntarily, as did all later ones of its name. A leaf without a
    /// generation can be that of any of them.
    pub(super) fn is_voluntary(&self, client: &ClientId, generation: Option<u64>) -> Option<bool> {
        let device = digest(client.as_bytes());
        let since =
            || self.0.values().filter(|of| of.device[..] == device && Some(of.generation) >= generation);
        let mut own = since().filter(|of| generation.is_none_or(|leaf| leaf == of.generation)).peekable();
        (own.peek().is_some() && own.all(|of| !of.is_preceded)).then(|| since().all(|of| of.is_voluntary))
    }
}

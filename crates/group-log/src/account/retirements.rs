//! Which change of a site has retired a device. What the device did at that site counts only if nobody else had retired it before.
//!
//! A site repeats its report after a lost response, and each of its gateways sends one. The account alone cannot tell such a repetition
//! from a device that was revoked elsewhere.

use std::collections::VecDeque;

use super::{Account, Digest, MAX_REVOKED, Offline, OfflineChange, list};
use crate::{
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
};

const VERSION: u8 = 1;

/// The keys of a person's newest devices that sites have retired, each with the time that identifies the change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteRetirements(VecDeque<(Digest, u64)>);

impl SiteRetirements {
    /// Records what a report retires in `account`, to which it is not applied yet. Returns the keys of the devices that it revokes or
    /// replaces, and that something else had retired before. A repeated report gets the same answer.
    pub fn record(
        &mut self,
        account: &Account,
        person: &ClientId,
        report: &[Offline],
        now: u64,
    ) -> Vec<Digest> {
        let (mut account, mut preceded) = (account.clone(), Vec::new());
        for offline in report {
            let target = match (&offline.change, &offline.by) {
                (OfflineChange::Revoke { client, key }, _) => Some((client, *key)),
                (OfflineChange::Register { replaces: Some(key) }, Some(by)) if by.key != *key => {
                    Some((&by.client, *key))
                }
                _ => None,
            };
            let is_listed =
                |account: &Account| target.is_some_and(|(id, key)| account.key_of(id) == Some(key));
            let was_listed = is_listed(&account);
            _ = account.apply_offline(person, offline, now);
            let Some((_, key)) = target.filter(|_| !is_listed(&account)) else { continue };
            if was_listed {
                self.0.push_back((key, offline.at_ms));
                self.0.drain(..self.0.len().saturating_sub(MAX_REVOKED));
            } else if !self
                .0
                .iter()
                .any(|(of, at_ms)| *of == key && report.iter().any(|own| own.at_ms == *at_ms))
            {
                preceded.push(key);
            }
        }
        preceded
    }

    /// Returns `true` if no site has retired a device.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).int(self.0.len() as u64);
        self.0.iter().fold(writer, |writer, (key, at_ms)| writer.array(key).int(*at_ms)).finish()
    }

    /// Decodes the output of [`SiteRetirements::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("retirements", VERSION, bytes)?;
        let all = list(&mut reader, "devices", MAX_REVOKED, |of| Ok((of.array("key")?, of.int("at_ms")?)))?;
        reader.finish("retirements").map(|()| Self(all.into()))
    }
}

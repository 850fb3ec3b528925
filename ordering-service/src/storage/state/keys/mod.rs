//! Keys of the state machine's rows. Integers are big-endian, so rows lie in the order of their numbers; names are preceded by
//! their length, so no name is a prefix of another.

mod kinds;
mod ranges;
mod tags;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use self::tags::*;
pub(crate) use self::{
    kinds::{Listed, RowKind, listed, row_kind},
    ranges::{Referring, ranges_of, ranges_of_client},
};
use crate::storage::wire::{DecodeError, Fields};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RowKey<'a> {
    Position,
    Base,
    Unreferenced {
        index: u64,
    },
    Report {
        index: u64,
    },
    Dropped {
        index: u64,
    },
    Head {
        group: &'a [u8],
    },
    Record {
        group: &'a [u8],
        seq: u64,
    },
    Commit {
        group: &'a [u8],
        epoch: u64,
    },
    Recent {
        group: &'a [u8],
        id: &'a [u8; 32],
    },
    Fork {
        group: &'a [u8],
    },
    Recorded {
        group: &'a [u8],
        id: &'a [u8; 32],
    },
    Candidate {
        group: &'a [u8],
        id: &'a [u8; 32],
    },
    Member {
        group: &'a [u8],
        leaf: &'a [u8; 32],
    },
    Reported {
        group: &'a [u8],
        id: &'a [u8; 32],
    },
    Mark {
        group: &'a [u8],
        seq: u64,
    },
    Turn {
        group: &'a [u8],
        index: u32,
    },
    Spared {
        group: &'a [u8],
    },
    Pruned {
        group: &'a [u8],
    },
    Reports {
        group: &'a [u8],
        seq: u64,
    },
    Reopened {
        group: &'a [u8],
    },
    Roster {
        group: &'a [u8],
    },
    Tenure {
        group: &'a [u8],
        client: &'a [u8],
    },
    Seat {
        group: &'a [u8],
        client: &'a [u8],
    },
    Welcome {
        client: &'a [u8],
        position: u64,
    },
    Inviter {
        client: &'a [u8],
        position: u64,
    },
    Predecessor {
        group: &'a [u8],
    },
    Inbox {
        client: &'a [u8],
    },
    Joined {
        client: &'a [u8],
        group: &'a [u8],
    },
    Creator {
        group: &'a [u8],
    },
    Created {
        client: &'a [u8],
    },
    Tombstone {
        group: &'a [u8],
    },
    Erasing {
        group: &'a [u8],
    },
    ShardOf {
        group: &'a [u8],
    },
    KeyPackages {
        client: &'a [u8],
    },
    KeyPackage {
        client: &'a [u8],
        number: u64,
    },
    KeyPackageRef {
        client: &'a [u8],
        reference: &'a [u8],
    },
    Claim {
        client: &'a [u8],
        claimer: &'a [u8],
        claim: &'a [u8],
    },
    ClaimOrder {
        client: &'a [u8],
        number: u64,
    },
    LastResort {
        client: &'a [u8],
    },
    Wakeups {
        client: &'a [u8],
    },
    WakeupDue {
        at_ms: u64,
        client: &'a [u8],
    },
    Account {
        person: &'a [u8; 16],
    },
    Restriction {
        number: u64,
    },
    Departure {
        number: u64,
    },
    LastDeparture,
    Erasures,
    Open {
        group: &'a [u8],
    },
    GroupOf {
        gateway: &'a [u8; 16],
        group: &'a [u8],
    },
    Gateway {
        gateway: &'a [u8; 16],
    },
    /// The lease of a site that is registered for a group, and its last report.
    Lease {
        gateway: &'a [u8; 16],
    },
    Owed {
        group: &'a [u8],
    },
    Noted,
    Unstable {
        group: &'a [u8],
    },
    Rules,
    Catalogue,
    Stamp {
        group: &'a [u8],
        index: u32,
    },
    HeldBans {
        group: &'a [u8],
    },
    RemovalEpoch {
        group: &'a [u8],
    },
    Party {
        group: &'a [u8],
        client: &'a [u8],
    },
    Participant {
        person: &'a [u8],
        group: &'a [u8],
    },
    AccountVersion {
        person: &'a [u8; 16],
    },
    AccountRecord {
        person: &'a [u8; 16],
        key: &'a [u8],
    },
    RecordUsage {
        person: &'a [u8; 16],
    },
    SiteRetirements {
        person: &'a [u8; 16],
    },
    Erased {
        number: u64,
    },
}

impl RowKey<'_> {
    /// The bytes of the key.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(64);
        self.put(&mut bytes);
        bytes
    }

    /// Appends the bytes of the key.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let begun = KeyBytes(out);
        let key = move |tag: u8| begun.byte(tag);
        match *self {
            RowKey::Position => key(POSITION),
            RowKey::Base => key(BASE),
            RowKey::Unreferenced { index } => key(UNREFERENCED).int(index),
            RowKey::Report { index } => key(REPORT).int(index),
            RowKey::Dropped { index } => key(DROPPED).int(index),
            RowKey::Head { group } => key(HEAD).name(group),
            RowKey::Record { group, seq } => key(RECORD).name(group).int(seq),
            RowKey::Commit { group, epoch } => key(COMMIT).name(group).int(epoch),
            RowKey::Recent { group, id } => key(RECENT).name(group).bytes(id),
            RowKey::Fork { group } => key(FORK).name(group),
            RowKey::Recorded { group, id } => key(RECORDED).name(group).bytes(id),
            RowKey::Candidate { group, id } => key(CANDIDATE).name(group).bytes(id),
            RowKey::Member { group, leaf } => key(MEMBER).name(group).bytes(leaf),
            RowKey::Reported { group, id } => key(REPORTED).name(group).bytes(id),
            RowKey::Mark { group, seq } => key(MARK).name(group).int(seq),
            RowKey::Turn { group, index } => key(TURN).name(group).int(index.into()),
            RowKey::Spared { group } => key(SPARED).name(group),
            RowKey::Pruned { group } => key(PRUNED).name(group),
            RowKey::Reports { group, seq } => key(REPORTS).name(group).int(seq),
            RowKey::Reopened { group } => key(REOPENED).name(group),
            RowKey::Welcome { client, position } => key(WELCOME).name(client).int(position),
            RowKey::Inviter { client, position } => key(INVITER).name(client).int(position),
            RowKey::Roster { group } => key(ROSTER).name(group),
            RowKey::Tenure { group, client } => key(TENURE).name(group).name(client),
            RowKey::Seat { group, client } => key(SEAT).name(group).name(client),
            RowKey::Predecessor { group } => key(PREDECESSOR).name(group),
            RowKey::Inbox { client } => key(INBOX).name(client),
            RowKey::Joined { client, group } => key(JOINED).name(client).name(group),
            RowKey::Creator { group } => key(CREATOR).name(group),
            RowKey::Created { client } => key(CREATED).name(client),
            RowKey::Tombstone { group } => key(TOMBSTONE).name(group),
            RowKey::Erasing { group } => key(ERASING).name(group),
            RowKey::ShardOf { group } => key(SHARD_OF).name(group),
            RowKey::KeyPackages { client } => key(KEY_PACKAGES).name(client),
            RowKey::KeyPackage { client, number } => key(KEY_PACKAGE).name(client).int(number),
            RowKey::KeyPackageRef { client, reference } => key(KEY_PACKAGE_REF).name(client).name(reference),
            RowKey::Claim { client, claimer, claim } => key(CLAIM).name(client).name(claimer).name(claim),
            RowKey::ClaimOrder { client, number } => key(CLAIM_ORDER).name(client).int(number),
            RowKey::LastResort { client } => key(LAST_RESORT).name(client),
            RowKey::Wakeups { client } => key(WAKEUPS).name(client),
            RowKey::WakeupDue { at_ms, client } => key(WAKEUP_DUE).int(at_ms).name(client),
            RowKey::Account { person } => key(ACCOUNT).bytes(person),
            RowKey::Restriction { number } => key(RESTRICTION).int(number),
            RowKey::Departure { number } => key(DEPARTURE).int(number),
            RowKey::LastDeparture => key(LAST_DEPARTURE),
            RowKey::Erasures => key(ERASURES),
            RowKey::Open { group } => key(OPEN).name(group),
            RowKey::GroupOf { gateway, group } => key(GROUP_OF).bytes(gateway).name(group),
            RowKey::Gateway { gateway } => key(GATEWAY).bytes(gateway),
            RowKey::Lease { gateway } => key(LEASE).bytes(gateway),
            RowKey::Owed { group } => key(OWED).name(group),
            RowKey::Noted => key(NOTED),
            RowKey::Unstable { group } => key(UNSTABLE).name(group),
            RowKey::Rules => key(RULES),
            RowKey::Catalogue => key(CATALOGUE),
            RowKey::Stamp { group, index } => key(STAMP).name(group).int(index.into()),
            RowKey::HeldBans { group } => key(HELD_BANS).name(group),
            RowKey::RemovalEpoch { group } => key(REMOVAL_EPOCH).name(group),
            RowKey::Party { group, client } => key(PARTY).name(group).name(client),
            RowKey::Participant { person, group } => key(PARTICIPANT).name(person).name(group),
            RowKey::AccountVersion { person } => key(ACCOUNT_VERSION).bytes(person),
            RowKey::AccountRecord { person, key: name } => key(ACCOUNT_RECORD).bytes(person).bytes(name),
            RowKey::RecordUsage { person } => key(RECORD_USAGE).bytes(person),
            RowKey::SiteRetirements { person } => key(SITE_RETIREMENTS).bytes(person),
            RowKey::Erased { number } => key(ERASED).int(number),
        };
    }
}

/// The number at the end of a key that ends with one.
pub(crate) fn trailing_number(key: &[u8]) -> Result<u64, DecodeError> {
    let at = key.len().saturating_sub(8);
    Fields::new(Bytes::copy_from_slice(&key[at..])).int("number at the end of a key")
}

/// The name at the end of a key that is made of a tag, `fixed` bytes and a name.
pub(crate) fn trailing_name(key: &[u8], fixed: usize) -> Result<Bytes, DecodeError> {
    let at = 1 + fixed + 2;
    match key.get(at..) {
        Some(name) => Ok(Bytes::copy_from_slice(name)),
        None => Err(DecodeError::Short { what: "name at the end of a key", needed: at, left: key.len() }),
    }
}

struct KeyBytes<'a>(&'a mut Vec<u8>);

impl KeyBytes<'_> {
    fn byte(self, byte: u8) -> Self {
        self.0.push(byte);
        self
    }

    fn bytes(self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn int(self, value: u64) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    // Names are at most 256 bytes long, so two bytes hold the length.
    fn name(self, name: &[u8]) -> Self {
        let length = u16::try_from(name.len()).unwrap_or(u16::MAX);
        self.bytes(&length.to_be_bytes()).bytes(name)
    }
}

//! The ranges of keys that are erased when a group or a client is deleted.

use super::{KeyBytes, tags::*};

/// The kinds of rows whose keys begin with a group and that are erased after its deletion, in the order of keys. Records come before the
/// reports that they refer to.
const OF_A_GROUP: [u8; 21] = [
    RECORD,
    COMMIT,
    RECENT,
    FORK,
    RECORDED,
    CANDIDATE,
    MEMBER,
    REPORTED,
    MARK,
    TURN,
    PRUNED,
    REPORTS,
    REOPENED,
    ROSTER,
    TENURE,
    SEAT,
    STAMP,
    HELD_BANS,
    PARTY,
    REMOVAL_EPOCH,
    SPARED,
];

/// Rows of a group that refer to rows under other keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Referring {
    Record,
    Reported,
    /// The key ends with a client or a person.
    Client,
}

/// The ranges of keys (first, and after the last) that a deleted group leaves behind, in order.
pub(crate) fn ranges_of(group: &[u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>, Option<Referring>)> {
    OF_A_GROUP.into_iter().map(move |tag| {
        let mut first = Vec::new();
        KeyBytes(&mut first).byte(tag).name(group);
        // What follows the group is a number, a hash of 32 bytes, or a name, whose length begins with a low byte.
        let end = [&first[..], &[0xff; 33]].concat();
        let referring = match tag {
            RECORD => Some(Referring::Record),
            REPORTED => Some(Referring::Reported),
            TENURE | PARTY => Some(Referring::Client),
            _ => None,
        };
        (first, end, referring)
    })
}

/// The ranges of keys (first, and after the last) of a client's inbox and KeyPackages.
pub(crate) fn ranges_of_client(client: &[u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let tags = [
        WELCOME,
        INBOX,
        INVITER,
        KEY_PACKAGES,
        KEY_PACKAGE,
        KEY_PACKAGE_REF,
        CLAIM,
        CLAIM_ORDER,
        LAST_RESORT,
    ];
    tags.into_iter().map(move |tag| {
        let mut first = Vec::new();
        KeyBytes(&mut first).byte(tag).name(client);
        // What follows the client is a number, or a name, whose length begins with a low byte.
        let end = [&first[..], &[0xff; 9]].concat();
        (first, end)
    })
}

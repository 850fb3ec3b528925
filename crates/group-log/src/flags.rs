//! Flags that a sender puts in a message's `authenticated_data` (RFC 9420 section 6), where gateways and
//! members can read them.

use crate::ids::EntryId;

/// What stands before the byte with the flags.
const PREFIX: &[u8] = b"concordat";

/// The flags of one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u8);

impl Flags {
    /// An application message that triggers no push notification.
    pub const QUIET: Flags = Flags(1);
    /// A handshake message that triggers push notifications. By default only application messages do.
    pub const WAKES: Flags = Flags(2);
    /// An application message that contains the group name.
    pub const NAME: Flags = Flags(4);
    /// A commit that removes devices that the service reports as revoked or erased.
    pub const REMOVES_GONE: Flags = Flags(8);
    /// An application message in the MIMI content format.
    pub const CONTENT: Flags = Flags(16);
    /// A commit whose removals only repeat those of a losing branch, so that they withdraw no invitation.
    pub const REPEATS_REMOVALS: Flags = Flags(32);
    /// A commit in a DeMLS group that decides nothing, and only carries out earlier decisions or revocations.
    pub const REPAIR: Flags = Flags(64);

    /// Returns the union of both sets of flags.
    #[must_use]
    pub const fn with(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Whether `flag` is set.
    pub fn has(self, flag: Flags) -> bool {
        self.0 & flag.0 == flag.0
    }

    /// Encodes the flags as `authenticated_data`, which is empty if no flag is set.
    pub fn encode(self) -> Vec<u8> {
        if self.0 == 0 { Vec::new() } else { [PREFIX, &[self.0]].concat() }
    }

    /// Encodes the flags as the `authenticated_data` of a resent message that was first sent as the entry
    /// `first`.
    pub fn encode_resend(self, first: &EntryId) -> Vec<u8> {
        [PREFIX, &[self.0], first.as_bytes()].concat()
    }

    /// Encodes the flags as the `authenticated_data` of a [repair](Flags::REPAIR) whose author has read the log up to `position`.
    pub fn encode_repair(self, position: u64) -> Vec<u8> {
        // Older readers ignore flags that are followed by anything but 32 bytes.
        [PREFIX, &[self.with(Flags::REPAIR).0], &[0; 24], &position.to_be_bytes()].concat()
    }

    /// Reads the flags of a public or private MLSMessage. The message's signature covers them.
    pub fn of(message: &[u8]) -> Flags {
        parse(message).map_or(Flags::default(), |(flags, _)| flags)
    }
}

/// The entry that an MLSMessage claims to repeat, if it is a resend.
pub fn first_entry(message: &[u8]) -> Option<EntryId> {
    parse(message)?.1
}

/// The position that an MLSMessage states, if it is a [repair](Flags::REPAIR).
pub(crate) fn repair_position(message: &[u8]) -> Option<u64> {
    let (_, tail) = parse(message).filter(|(flags, _)| flags.has(Flags::REPAIR))?;
    Some(tail.and_then(|tail| tail.0.last_chunk().copied()).map_or(0, u64::from_be_bytes))
}

/// Whether an MLSMessage is an external commit.
pub(crate) fn is_external_commit(message: &[u8]) -> bool {
    const NEW_MEMBER_COMMIT: u8 = 4;
    let after_group_id = message.strip_prefix(&[0, 1, 0, 1]).and_then(vector);
    after_group_id.is_some_and(|(_, rest)| rest.get(8) == Some(&NEW_MEMBER_COMMIT))
}

fn parse(message: &[u8]) -> Option<(Flags, Option<EntryId>)> {
    match authenticated_data(message)?.strip_prefix(PREFIX)?.split_first()? {
        (flags, []) => Some((Flags(*flags), None)),
        (flags, first) => Some((Flags(*flags), Some(EntryId::from_slice(first).ok()?))),
    }
}

/// Reads the `authenticated_data` of a public or private MLSMessage.
pub fn authenticated_data(message: &[u8]) -> Option<&[u8]> {
    let ([0, 1, 0, wire_format], rest) = message.split_first_chunk()? else { return None };
    let after_epoch = vector(rest)?.1.get(8..)?;
    let skipped = match (wire_format, after_epoch.first()?) {
        // A member or an external sender, with its index.
        (1, 1 | 2) => 5,
        // Another sender, or the content type of a private message.
        (1 | 2, _) => 1,
        _ => return None,
    };
    Some(vector(after_epoch.get(skipped..)?)?.0)
}

/// RFC 9420 section 2.1.2. Returns the content, and what follows.
fn vector(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (header, rest) = bytes.split_at_checked(1 << (bytes.first()? >> 6))?;
    let length =
        header[1..].iter().fold(u64::from(header[0] & 0x3f), |length, byte| length << 8 | u64::from(*byte));
    rest.split_at_checked(length.try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_found_in_every_framing_and_in_nothing_that_is_cut_off() {
        let flags = Flags::QUIET.with(Flags::NAME);
        for (wire_format, before) in [(2, &[1][..]), (1, &[1, 0, 0, 0, 7]), (1, &[4])] {
            let message =
                [&[0, 1, 0, wire_format, 0x40, 1, b'g'][..], &[0; 8], before, &[10], &flags.encode()]
                    .concat();
            assert_eq!(Flags::of(&message), flags);
            assert!((0..message.len()).all(|end| Flags::of(&message[..end]) == Flags::default()));
        }
    }

    #[test]
    fn a_resend_keeps_its_flags_and_names_exactly_one_entry() {
        let message =
            |data: &[u8]| [&[0, 1, 0, 2, 1, b'g'][..], &[0; 8], &[1, data.len() as u8], data].concat();
        let first = EntryId([7; 32]);
        let data = Flags::QUIET.encode_resend(&first);
        assert_eq!((Flags::of(&message(&data)), first_entry(&message(&data))), (Flags::QUIET, Some(first)));
        assert_eq!(first_entry(&message(&Flags::QUIET.encode())), None);
        assert_eq!(parse(&message(&data[..data.len() - 1])), None);
    }
}

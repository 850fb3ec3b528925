//! The id of a message.

use std::fmt;

use group_log::EntryId;
use sha2::{Digest, Sha256};

/// Identifies a message. All members compute the same id, and a resend has the id of the original.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub [u8; 32]);

impl MessageId {
    /// The sender is part of the hash, so a member cannot suppress another's message by claiming to resend it.
    pub(crate) fn new(sender: &[u8], first_entry: &EntryId) -> Self {
        let mut hash = Sha256::new();
        for part in [b"concordat message v1", sender] {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        hash.update(first_entry.as_bytes());
        MessageId(hash.finalize().into())
    }

    /// The id of a plain message in a DeMLS group. A resend only claims its first entry, so the id has to cover the content, too.
    pub(crate) fn with_content(self, body: &[u8]) -> Self {
        MessageId(
            Sha256::new_with_prefix(b"concordat plain v1")
                .chain_update(self.0)
                .chain_update(body)
                .finalize()
                .into(),
        )
    }

    /// For a plain message that has no entry, but a number in its sender's DiMLS stream.
    pub(crate) fn of_number(place: &[u8], sender: &[u8], number: u64) -> Self {
        MessageId::new(
            sender,
            &EntryId(Sha256::new_with_prefix(place).chain_update(number.to_be_bytes()).finalize().into()),
        )
    }
}

/// In hex.
impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MessageId({self})")
    }
}

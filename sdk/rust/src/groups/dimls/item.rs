//! What travels: the items of a member's stream.

use bytes::Bytes;
use group_log::ClientId;

use crate::model::MessageId;

/// One item in a member's stream. Items in a stream are numbered from 1 without gaps. There is no order
/// across streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The owner of the stream.
    pub owner: ClientId,
    /// The item's sequence number in the stream.
    pub seq: u64,
    /// An MLSMessage: the member's first KeyPackage, a commit in their Send Group, or an application message.
    pub message: Bytes,
    /// An MLSMessage with the Welcome if the item is a commit that adds members, and empty otherwise.
    pub welcome: Bytes,
}

impl Item {
    /// Returns the payload size in bytes.
    pub fn bytes(&self) -> usize {
        self.message.len() + self.welcome.len()
    }
}

/// A message that was received and decrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DgroupMessage {
    /// The message's position among all that this member has received, starting at 1.
    pub number: u64,
    /// The sender.
    pub sender: ClientId,
    /// The sequence number in the sender's stream.
    pub seq: u64,
    /// The epoch of the sender's Send Group.
    pub epoch: u64,
    /// The message content.
    pub body: Vec<u8>,
}

impl DgroupMessage {
    /// The id that it has at all members, unless it is MIMI content.
    pub(crate) fn plain_id(&self) -> MessageId {
        MessageId::of_number(b"dimls", self.sender.as_bytes(), self.seq)
    }
}

//! What nodes, gateways and clients have to agree on about push notifications.

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::log::v1::MutedGroups;

/// The length of a [`topic`].
pub const TOPIC_BYTES: usize = 16;
/// The key of the account record with [`MutedGroups`]. It has the prefix of the read positions, so that one call reads both.
pub const MUTED_RECORD: &str = "concordat/read/muted";
/// Begins the endpoint of a device at APNs. Its token follows.
pub const APNS: &str = "apns:";
/// The same for FCM.
pub const FCM: &str = "fcm:";
/// The first byte of a payload for APNs or FCM, and its associated data. A nonce and the topic in AES-128-GCM follow.
pub const PAYLOAD_FORMAT: u8 = 1;
/// What a device shows if it cannot tell more.
pub const FIXED_TEXT: &str = "New message";

/// Names a group in a fixed length.
pub fn topic(group_id: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&Sha256::digest([b"concordat push topic", group_id].concat())[..TOPIC_BYTES])
}

/// Whether an endpoint is one of APNs or FCM, rather than of Web Push.
pub fn is_native(endpoint: &str) -> bool {
    endpoint.starts_with(APNS) || endpoint.starts_with(FCM)
}

/// News for one client.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Notification {
    /// The client's id.
    pub client: Bytes,
    /// Empty if the group is not known.
    pub topic: Bytes,
}

impl Notification {
    /// From the two lists of a message. An older sender has no topics.
    pub fn zip(clients: Vec<Bytes>, topics: Vec<Bytes>) -> Vec<Self> {
        let topics = topics.into_iter().chain(std::iter::repeat(Bytes::new()));
        clients.into_iter().zip(topics).map(|(client, topic)| Notification { client, topic }).collect()
    }

    /// The clients, and their topics.
    pub fn unzip(all: impl IntoIterator<Item = Self>) -> (Vec<Bytes>, Vec<Bytes>) {
        all.into_iter().map(|one| (one.client, one.topic)).unzip()
    }
}

impl MutedGroups {
    /// Whether the group with this topic is muted.
    pub fn mutes(&self, topic: &[u8], now_ms: u64) -> bool {
        self.groups.iter().any(|muted| muted.topic == topic && muted.until_ms > now_ms)
    }
}

//! The rules for a person's list of muted groups. Pure.

use bytes::Bytes;
use concordat_proto::{
    log::v1::{MutedGroup, MutedGroups},
    push::{TOPIC_BYTES, topic},
};
use sha2::{Digest, Sha256};

use super::AnyGroupId;

/// The end of a muting that has none: the last time that a JavaScript `Date` can hold.
pub const MUTED_FOREVER: u64 = 8_640_000_000_000_000;
/// The other person can begin any number of groups for a direct conversation, and must not fill the list with them.
const GROUPS_PER_CONVERSATION: usize = 16;

/// A conversation, as the list names it.
pub(crate) struct Subject {
    /// That of the group which takes new messages comes first.
    topics: Vec<Bytes>,
    /// Of a direct conversation, so that a device also finds the groups of it that it does not know.
    tag: Option<Bytes>,
}

impl Subject {
    pub(crate) fn new(parts: &[AnyGroupId], peer: Option<&[u8]>) -> Self {
        Subject {
            topics: parts.iter().rev().map(|part| topic(part.as_bytes())).collect(),
            tag: peer.map(|peer| Bytes::copy_from_slice(&Sha256::digest(peer)[..TOPIC_BYTES])),
        }
    }

    fn includes(&self, muted: &MutedGroup) -> bool {
        self.topics.contains(&muted.topic) || self.tag.as_ref() == Some(&muted.conversation)
    }

    pub(crate) fn muted_until(&self, list: &MutedGroups, now_ms: u64) -> Option<u64> {
        let ends = list.groups.iter().filter(|muted| self.includes(muted)).map(|muted| muted.until_ms);
        ends.max().filter(|end| *end > now_ms).map(|end| end.min(MUTED_FOREVER))
    }

    /// Mutes all its groups until a time, or unmutes them with one in the past. Drops every entry that has ended.
    pub(crate) fn set(&self, list: &mut MutedGroups, until_ms: u64, now_ms: u64) {
        let mut room = GROUPS_PER_CONVERSATION;
        for muted in list.groups.iter_mut().filter(|muted| self.includes(muted)) {
            (muted.until_ms, room) = (until_ms, room.saturating_sub(1));
        }
        let is_new = |topic: &&Bytes| list.groups.iter().all(|muted| muted.topic != **topic);
        for topic in Vec::from_iter(self.topics.iter().filter(is_new).take(room).cloned()) {
            list.groups.push(MutedGroup {
                topic,
                until_ms,
                conversation: self.tag.clone().unwrap_or_default(),
            });
        }
        list.groups.retain(|muted| muted.until_ms > now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(groups: impl IntoIterator<Item = u8>, peer: Option<&[u8]>) -> Subject {
        let id = |number| AnyGroupId::Logged(group_log::GroupId::new(vec![number]).unwrap());
        Subject::new(&Vec::from_iter(groups.into_iter().map(id)), peer)
    }

    #[test]
    fn devices_that_know_different_groups_of_a_conversation_mute_and_unmute_all_of_it() {
        let (phone, laptop, other) =
            (subject([1], Some(b"bob")), subject([2], Some(b"bob")), subject([3], None));
        let mut list = MutedGroups::default();
        other.set(&mut list, 50, 0);
        phone.set(&mut list, 100, 0);
        assert_eq!([99, 100].map(|now| laptop.muted_until(&list, now)), [Some(100), None]);
        laptop.set(&mut list, 100, 0);
        assert!([1, 2, 3].iter().all(|group| list.mutes(&topic(&[*group]), 0)));
        phone.set(&mut list, 0, 0);
        assert_eq!([1, 2, 3].map(|group| list.mutes(&topic(&[group]), 0)), [false, false, true]);
        assert_eq!(subject([4], None).muted_until(&list, 0), None);

        subject(10..200, Some(b"eve")).set(&mut list, 100, 50);
        assert_eq!(
            list.groups.len(),
            GROUPS_PER_CONVERSATION,
            "the list is bounded, and drops what has ended"
        );
    }
}

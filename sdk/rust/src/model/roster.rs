//! The members of a state with their signature keys, and the differences between two states.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::hexed;

/// A leaf's client id and signature key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MemberKey {
    #[serde(with = "hexed")]
    pub(crate) member: Vec<u8>,
    #[serde(with = "hexed")]
    pub(crate) signature_key: Vec<u8>,
}

/// All leaves of one state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Roster(pub(crate) BTreeSet<MemberKey>);

impl Roster {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &MemberKey> {
        self.0.iter()
    }

    pub(crate) fn contains(&self, key: &MemberKey) -> bool {
        self.0.contains(key)
    }

    pub(crate) fn ids(&self) -> BTreeSet<&[u8]> {
        self.keys().map(|key| key.member.as_slice()).collect()
    }

    /// Leaves that are not in `before`, under a client id that has or had another key: there, among `former` members, or here.
    pub(crate) fn new_keys<'a>(&'a self, before: &'a Roster, former: &[MemberKey]) -> Vec<&'a MemberKey> {
        let has_other = |new: &&MemberKey| {
            let mut known = before.named(&new.member).chain(former).chain(self.named(&new.member));
            known.any(|key| key.member == new.member && key != *new)
        };
        self.since(before).filter(has_other).collect()
    }

    /// Leaves that are not in `before`.
    pub(crate) fn since<'a>(&'a self, before: &'a Roster) -> impl Iterator<Item = &'a MemberKey> {
        self.0.difference(&before.0)
    }

    fn named(&self, member: &[u8]) -> impl Iterator<Item = &MemberKey> {
        let first = MemberKey { member: member.into(), signature_key: Vec::new() };
        self.0.range(first..).take_while(move |key| key.member == member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(member: &str, key: u8) -> MemberKey {
        MemberKey { member: member.into(), signature_key: vec![key] }
    }

    #[test]
    fn a_key_is_new_if_its_name_has_or_had_another() {
        let before = Roster([key("ann", 1), key("bob", 2)].into());
        let after = Roster(
            [key("ann", 1), key("ann", 9), key("bob", 8), key("cy", 3), key("dan", 7), key("eve", 5)].into(),
        );
        let former = [key("dan", 4), key("eve", 5)];
        assert_eq!(after.new_keys(&before, &former), [&key("ann", 9), &key("bob", 8), &key("dan", 7)]);
        assert!(before.new_keys(&before, &former).is_empty());
    }
}

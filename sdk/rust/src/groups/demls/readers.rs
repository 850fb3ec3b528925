//! Who may read a message that a client sends in an older state than its own.
//!
//! Invariant: every reader is a member in the client's own state, or was added on the older state's branch by such a member, directly or
//! through others. Sending decides nothing: it repeats only removals that the log has, and nobody who is still a member loses their place by it.

use std::collections::BTreeSet;

use group_log::person::person_of;

use crate::model::{MemberKey, Roster};

/// What a client knows about the members of both states.
pub(super) struct Knowledge {
    /// The leaves of its own state, except those that have asked to leave.
    pub(super) members: Roster,
    /// The leaves of the last state that both descend from.
    pub(super) common: Roster,
    /// The devices that were removed between the common state and the client's own.
    pub(super) removed: BTreeSet<Vec<u8>>,
    /// Whether its own state is in the log.
    pub(super) is_final: bool,
    /// The devices that the roster excludes, and that no commit of the log has removed yet.
    pub(super) undecided: BTreeSet<Vec<u8>>,
    /// The people who are banned in its own state.
    pub(super) banned: BTreeSet<Vec<u8>>,
    /// The committers and new leaves between the common state and the older one, oldest first.
    pub(super) additions: Vec<(MemberKey, MemberKey)>,
}

/// Why a client sends nothing in an older state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("this client holds no state that the gateway continues from")]
    NoCommonState,
    #[error("the gateway's state has a device whose invitation this client cannot verify")]
    UnverifiedLeaf,
    /// Repeating it would withdraw an invitation that may have followed it on its branch.
    #[error("the gateway's state has a member whose removal on another branch is not decided yet")]
    UndecidedRemoval,
    /// At the merge, gateways would take the removal of the old leaf for that of the member.
    #[error("the gateway's state has only a former device of a member")]
    ReplacedDevice,
    #[error("the gateway's state has no other member who could read a message")]
    NoReader,
}

impl Knowledge {
    /// Returns the leaves of `tree` that have to be removed before `me` sends in it.
    pub(super) fn surplus(&self, tree: &Roster, me: &[u8]) -> Result<BTreeSet<MemberKey>, Obstacle> {
        let (devices, people) = (self.members.ids(), people_of(self.members.keys()));
        let mut gone = people_of(self.common.keys());
        gone.extend(self.removed.iter().chain(&self.banned).map(|id| person_of(id)));
        gone.retain(|person| !people.contains(person));
        let is_out = |leaf: &MemberKey| self.common.contains(leaf) || gone.contains(person_of(&leaf.member));

        let undecided: BTreeSet<_> = self.undecided.iter().map(|id| person_of(id)).collect();
        let is_in_doubt = |leaf: &MemberKey| {
            self.removed.contains(&leaf.member) || undecided.contains(person_of(&leaf.member))
        };
        let mut entitled: BTreeSet<_> = self.members.keys().collect();
        for (by, leaf) in &self.additions {
            if entitled.contains(by) && !is_out(leaf) && !is_in_doubt(leaf) {
                entitled.insert(leaf);
            }
        }
        let (readers, surplus): (Vec<_>, Vec<_>) = tree.keys().partition(|leaf| entitled.contains(leaf));
        // A device that was removed and added again has deleted the older state.
        let able = people_of(readers.iter().copied().filter(|leaf| !self.removed.contains(&leaf.member)));
        let readers = people_of(readers);
        let is_still_in = |leaf: &&MemberKey| {
            let person = person_of(&leaf.member);
            devices.contains(&leaf.member[..]) || (people.contains(person) && !readers.contains(person))
        };
        let has_other = |people: &BTreeSet<&[u8]>| people.iter().any(|person| *person != person_of(me));
        if tree.keys().any(|leaf| self.undecided.contains(&leaf.member))
            || !(self.is_final || surplus.is_empty())
        {
            Err(Obstacle::UndecidedRemoval)
        } else if !surplus.iter().all(|leaf| is_out(leaf)) {
            Err(Obstacle::UnverifiedLeaf)
        } else if surplus.iter().any(is_still_in) {
            Err(Obstacle::ReplacedDevice)
        } else if has_other(&people) && !has_other(&able) {
            Err(Obstacle::NoReader)
        } else {
            Ok(surplus.into_iter().cloned().collect())
        }
    }
}

fn people_of<'a>(leaves: impl IntoIterator<Item = &'a MemberKey>) -> BTreeSet<&'a [u8]> {
    leaves.into_iter().map(|leaf| person_of(&leaf.member)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: &str = "ann";

    /// A `'` marks another key under the same name.
    fn leaf(name: &str) -> MemberKey {
        let member = name.trim_end_matches('\'').replace('/', ";device=").into();
        MemberKey { member, signature_key: name.into() }
    }

    fn roster(names: &str) -> Roster {
        Roster(names.split_whitespace().map(leaf).collect())
    }

    /// In the `newer` commits, `+x` adds, `-x` removes, `!x` bans, `~x` removes on a third branch, and `?` makes them provisional.
    /// In the `older` ones, `by+x` adds.
    fn surplus(common: &str, newer: &[&str], older: &[&str]) -> Result<BTreeSet<MemberKey>, Obstacle> {
        let (mut members, mut tree) = (roster(common), roster(common));
        let (mut removed, mut banned, mut additions) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        let (mut undecided, is_final) = (BTreeSet::new(), !newer.contains(&"?"));
        for (sign, name) in newer.iter().map(|act| act.split_at(1)) {
            match sign {
                "+" => _ = members.0.insert(leaf(name)),
                "-" if members.0.remove(&leaf(name)) => _ = removed.insert(leaf(name).member),
                "!" => _ = banned.insert(leaf(name).member),
                "~" => _ = undecided.insert(leaf(name).member),
                _ => {}
            }
        }
        for (by, name) in older.iter().filter_map(|act| act.split_once('+')) {
            tree.0.insert(leaf(name));
            additions.extend((!by.is_empty()).then(|| (leaf(by), leaf(name))));
        }
        Knowledge { members, common: roster(common), removed, is_final, undecided, banned, additions }
            .surplus(&tree, ME.as_bytes())
    }

    #[test]
    fn known_removals_are_applied_and_invitations_by_members_stand() {
        use Obstacle::*;
        let table: [(&[_], &[_], _); _] = [
            (&["+dee"], &[], Ok("")),
            (&["-bob"], &[], Ok("bob")),
            (&["-bob", "+bob"], &[], Ok("")),
            (&[], &["bob+dee", "dee+eve"], Ok("")),
            (&["-cid/phone"], &["bob+cid/pad"], Ok("cid/phone cid/pad")),
            (&["+dee", "-dee"], &["bob+dee"], Ok("dee")),
            (&["!dee"], &["bob+dee"], Ok("dee")),
            (&["+cid/pad", "-cid/phone"], &["bob+cid/pad"], Ok("cid/phone")),
            (&["-bob"], &["bob+dee"], Err(UnverifiedLeaf)),
            (&["-bob"], &["bob+cid/pad"], Err(UnverifiedLeaf)),
            (&[], &["+dee"], Err(UnverifiedLeaf)),
            (&["+cid/pad", "-cid/pad"], &["bob+cid/pad"], Err(UnverifiedLeaf)),
            (&["+cid/pad", "-cid/phone"], &[], Err(ReplacedDevice)),
            (&["-bob", "+bob'"], &[], Err(ReplacedDevice)),
            (&["+dee", "-bob", "-cid/phone"], &[], Err(NoReader)),
            (&["-bob", "+bob", "-cid/phone"], &[], Err(NoReader)),
            (&["?", "+dee"], &[], Ok("")),
            (&["?", "-bob"], &[], Err(UndecidedRemoval)),
            (&["~bob"], &[], Err(UndecidedRemoval)),
            (&["~dee"], &["bob+dee/pad"], Err(UnverifiedLeaf)),
        ];
        for (newer, older, expected) in table {
            let expected = expected.map(|names| roster(names).0);
            assert_eq!(surplus("ann bob cid/phone", newer, older), expected, "{newer:?} and {older:?}");
        }
    }

    fn sequences<'a>(acts: &[&'a str], length: usize) -> Vec<Vec<&'a str>> {
        let Some(shorter) = length.checked_sub(1) else { return vec![Vec::new()] };
        let rests = sequences(acts, shorter);
        acts.iter().flat_map(|act| rests.iter().map(|rest| [&[*act], &rest[..]].concat())).collect()
    }

    /// Zed, who is removed, makes up the leaves that he adds, and uses them to add more.
    #[test]
    fn a_removed_member_reads_through_no_leaf_and_no_member_is_removed() {
        let newer = ["+dee", "-dee", "!dee", "-bob", "+bob", "+bob'", "+eve"];
        let older = ["bob+dee", "bob+zed/pad", "zed+dee'", "zed+bob'/pad", "dee'+eve'", "dee+eve", "+fay'"];
        let is_zeds =
            |leaf: &MemberKey| leaf.signature_key.contains(&b'\'') || leaf.member.starts_with(b"zed");
        let mut sent = 0;
        for newer in sequences(&newer, 2) {
            for older in sequences(&older, 3) {
                let newer = [&["-zed"], &newer[..]].concat();
                let Ok(surplus) = surplus("ann bob cid zed", &newer, &older) else { continue };
                let added = older.iter().filter_map(|act| Some(leaf(act.split_once('+')?.1)));
                let mut zeds = added.chain([leaf("zed")]).filter(is_zeds);
                assert!(zeds.all(|leaf| surplus.contains(&leaf)), "{newer:?} and {older:?}");
                let is_bob_out = newer.iter().rfind(|act| ["-bob", "+bob"].contains(act)) == Some(&"-bob");
                assert_eq!(surplus.contains(&leaf("bob")), is_bob_out, "{newer:?} and {older:?}");
                assert!(!surplus.contains(&leaf("cid")));
                sent += 1;
            }
        }
        assert!(sent > 500, "{sent}");
    }
}

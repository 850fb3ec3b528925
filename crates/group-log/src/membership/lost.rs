//! An addition on a branch that has lost. Any member with the right to add repeats it, so that the invitee does not wait for its inviter.

use bytes::Bytes;

use super::{Accounts, Missing, State, judge::Judge};
use crate::{
    ids::ClientId,
    roles::{Right, Role},
};

/// A client that a commit on a lost branch has added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostAddition {
    /// The committer.
    pub inviter: ClientId,
    /// The key that it signed with, if that is known. A later device under its name does not answer for it.
    pub inviter_key: Option<Bytes>,
    /// The client.
    pub invitee: ClientId,
    /// Its person was in the group before that commit.
    pub is_new_device: bool,
    /// The branch has removed it again, or its person has left the group or was removed since the fork.
    pub is_withdrawn: bool,
}

/// Whether the addition still stands in a state of the log. The commit that repeats it is [decided](super::decide) like any other.
pub fn may_repeat(state: &State, accounts: &dyn Accounts, lost: &LostAddition) -> Result<bool, Missing> {
    Judge::with(state, accounts, |judge| {
        let (person, roles) = (lost.invitee.person(), state.roles.as_ref());
        let is_banned = roles.is_some_and(|roles| roles.role(person.as_bytes()) == Role::Banned);
        if lost.is_withdrawn || is_banned || state.held_bans.contains(&person) {
            return false;
        }
        if lost.is_new_device {
            return judge.is_participant(&person);
        }
        let has_signed =
            |index| lost.inviter_key.as_ref().is_none_or(|key| judge.leaves()[&index].key == *key);
        judge.leaves_of_client(&lost.inviter).any(|index| has_signed(index) && judge.is_live(index))
            && roles.is_none_or(|roles| roles.check(lost.inviter.as_bytes(), Right::Add).is_ok())
    })
}

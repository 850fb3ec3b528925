//! Additions on a branch that lost. Any member with permission to add repeats them, so the invitee does not
//! have to wait for the inviter.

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
    /// The committer's signature key, if known. A later device with the same name is not treated as the
    /// inviter.
    pub inviter_key: Option<Bytes>,
    /// The client.
    pub invitee: ClientId,
    /// True if the invitee's owner was in the group before that commit.
    pub is_new_device: bool,
    /// True if the branch removed the invitee again, or its owner has left or been removed since the fork.
    pub is_withdrawn: bool,
}

/// Returns whether the addition is still valid in a state of the log. The commit that repeats it is
/// [decided](super::decide) like any other.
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

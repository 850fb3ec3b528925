//! Additions and removals on a branch that lost. Each is repeated only if the log's roles still permit it, so
//! a branch from an old state gives no power that the log has taken away.

use bytes::Bytes;

use super::{Accounts, Evidence, Handshake, Missing, State, commit::Commit, judge::Judge};
use crate::{
    fork::LeafId,
    ids::ClientId,
    roles::{Right, Role, Roles},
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

/// A removal that depends on who made it. Any member may remove a due leaf, a leaf that asked to leave, and
/// the leaf of a replaced device, so those are not listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRemoval {
    /// The client of the removed leaf. `None` if it is unknown, and so may be an admin.
    pub member: Option<ClientId>,
    /// The proposer's leaf and client, if that is not the committer.
    pub proposer: Option<(LeafId, ClientId)>,
}

impl LostRemoval {
    /// Creates a removal from its two fields.
    pub fn new(member: Option<ClientId>, proposer: Option<(LeafId, ClientId)>) -> Self {
        LostRemoval { member, proposer }
    }

    fn is_permitted_to(&self, roles: &Roles, actor: &ClientId) -> bool {
        let has = |right| roles.check(actor.as_bytes(), right).is_ok();
        match &self.member {
            Some(member) if member.person() == actor.person() => true,
            Some(member) if roles.role(member.as_bytes()) == Role::Admin => has(Right::GiveRoles),
            Some(_) => has(Right::Remove),
            None => has(Right::GiveRoles) && has(Right::Remove),
        }
    }
}

/// The removals of one commit on a branch, in the form that can be checked against the roles of any state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRemovals {
    /// The committer.
    pub committer: ClientId,
    /// The removals that depend on who made them.
    pub removals: Vec<LostRemoval>,
}

impl LostRemovals {
    /// Creates the list from its two fields.
    pub fn new(committer: ClientId, removals: Vec<LostRemoval>) -> Self {
        LostRemovals { committer, removals }
    }

    /// Lists the removals of a commit. `state` is the state in which it was created, and `leaf_id` identifies
    /// that state's leaves.
    pub fn of(
        state: &State,
        accounts: &dyn Accounts,
        commit: &Handshake,
        leaf_id: impl Fn(u32) -> Option<LeafId>,
    ) -> Result<Self, Missing> {
        let removals = match &commit.evidence {
            Evidence::Verified(effect) => Judge::with(state, accounts, |judge| {
                Commit::new(judge, commit, effect).lost_removals(leaf_id)
            })?,
            _ => vec![LostRemoval::default()],
        };
        Ok(LostRemovals::new(commit.author.clone(), removals))
    }

    /// Returns whether the `roles` at the head of the log permit each removal to the committer, or to a
    /// proposer whose leaf is still a member. The removals of one commit count together or not at all.
    pub fn are_permitted<E>(
        &self,
        roles: &Roles,
        is_member: impl Fn(&LeafId) -> Result<bool, E>,
    ) -> Result<bool, E> {
        for removal in self.removals.iter().filter(|of| !of.is_permitted_to(roles, &self.committer)) {
            match &removal.proposer {
                Some((leaf, client)) if removal.is_permitted_to(roles, client) && is_member(leaf)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

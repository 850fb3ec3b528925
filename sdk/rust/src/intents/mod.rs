//! The queue of intents: everything that a client still has to change, in a group or in its account.
//!
//! A call stores its intents first. They are kept apart from the group's record, so a resync cannot drop them, and each ends as done or
//! with a failure that the app is given. This module is pure: [`Queue`] has the transitions, [`next_step`] the order of work, and
//! [`withdraws`] what a removal cancels. `client::drive` runs the steps.

mod next;
mod queue;
#[cfg(test)]
mod search;
mod withdraw;

use group_log::{
    StateId,
    person::{person_of, split},
    roles::Role,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    next::{
        Blocked, FirstItem, GatewayState, Goal, Log, Removals, RevokedMembers, Situation, Standing, Step,
        next_step,
    },
    queue::{Ended, Queue},
    withdraw::{Cause, Departed, Removal, is_taken_back, withdraws},
};
use crate::model::{Invitee, MemberId, RoleChange, hexed};

/// The id of a call, and the number of one of its intents.
pub(crate) type Key = (u64, u32);

/// One row of the queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredIntent {
    /// The call that it belongs to. In a group, calls and messages are numbered together.
    pub(crate) id: u64,
    pub(crate) part: u32,
    pub(crate) action: Action,
    pub(crate) origin: Origin,
    pub(crate) state: State,
    /// If it fails, the other intents of its call fail too.
    pub(crate) is_whole: bool,
    /// It was done once, by a commit that has since lost or become void.
    pub(crate) is_repeat: bool,
    /// How many commits were built for it.
    pub(crate) attempts: u32,
    /// The first commit for it that a branch has accepted. The log may still get that, so a repetition names it.
    #[serde(default, with = "hexed", skip_serializing_if = "Vec::is_empty")]
    pub(crate) original: Vec<u8>,
}

/// What an intent changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    Create,
    /// Deletes a group whose creation has failed or was cancelled.
    Discard,
    Invite(Invite),
    Remove(Target),
    Roles(RoleChange),
    /// Renews this client's keys.
    Update,
    CommitProposals,
    /// Begins a new epoch before the next message, whose readers lack this client's earlier ones.
    NewRatchets,
    /// Removes the leaves of this client's former keys, after an external commit.
    RemoveFormerLeaves,
    /// Writes the current members into the order of turns.
    RenewTurns,
    Rename(String),
    Leave,
    /// Belongs to the account's queue, like the following.
    Block {
        person: MemberId,
        is_blocked: bool,
    },
    /// Revoking the own device signs out.
    Revoke(MemberId),
    /// Tells the service that the invitation which came up to entry `seq` is accepted.
    Accept {
        #[serde(with = "hexed")]
        group: Vec<u8>,
        seq: u64,
    },
    /// Writes this device's verified marks into the account's records.
    ShareMarks,
}

/// Whom an intent names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Target {
    /// All devices of a person, including those that join before the intent is done.
    Person(MemberId),
    Device(MemberId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invite {
    pub(crate) target: Target,
    /// A member gets a new leaf in place of its old one, even if its key is the same.
    pub(crate) replaces: bool,
    /// A KeyPackage that the caller has supplied, or empty.
    #[serde(with = "hexed")]
    pub(crate) key_package: Vec<u8>,
    /// Empty until the invitation is prepared.
    pub(crate) leaves: Vec<NewLeaf>,
}

/// A device with a validated KeyPackage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewLeaf {
    pub(crate) invitee: Invitee,
    /// The same commit removes the device's current leaves.
    pub(crate) replaces: bool,
}

/// Where an intent comes from. Only failures of the first two are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    User,
    /// The call that creates the group. If one of its intents fails, the group is discarded.
    Create,
    /// Completes an external commit.
    Resync,
    /// Follows from a lost branch, or from another intent.
    Upkeep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    Queued,
    /// An invitation that is only tried on request, because its invitee has no KeyPackages yet.
    Awaiting,
    /// In the pending commit, which leads to this state.
    InCommit(#[serde(with = "hexed")] [u8; 32]),
    /// Done in this state of a branch. The log has not decided yet.
    Provisional(#[serde(with = "hexed")] [u8; 32]),
    /// Done by the commit that began this epoch. No other member has used it yet, so it can still be voided.
    Voidable(u64),
    /// This client proposes its own removal in every epoch, until another member commits it.
    Proposed,
}

impl Target {
    /// An id without a device name stands for the person.
    pub(crate) fn named(id: MemberId) -> Self {
        if split(&id.0).1.is_none() { Target::Person(id) } else { Target::Device(id) }
    }

    pub(crate) fn id(&self) -> &MemberId {
        let (Target::Person(id) | Target::Device(id)) = self;
        id
    }

    pub(crate) fn covers(&self, client: &[u8]) -> bool {
        match self {
            Target::Person(person) => person.0 == person_of(client),
            Target::Device(device) => device.0 == client,
        }
    }

    /// As [`Intent::remove`](crate::Intent::remove) names it.
    pub(crate) fn to_member(&self) -> MemberId {
        match self {
            Target::Person(person) => MemberId::all_devices(&person.0),
            Target::Device(device) => device.clone(),
        }
    }
}

impl Action {
    pub(crate) fn invite(target: Target, replaces: bool) -> Self {
        Action::Invite(Invite { target, replaces, key_package: Vec::new(), leaves: Vec::new() })
    }

    /// Whom it takes out of the group: by a removal or a ban.
    pub(crate) fn removes(&self) -> Option<Target> {
        match self {
            Action::Remove(target) => Some(target.clone()),
            Action::Roles(RoleChange::Assign(person, role)) if *role == Role::Banned as u8 => {
                Some(Target::Person(person.clone()))
            }
            _ => None,
        }
    }

    /// Whether it still needs KeyPackages.
    pub(crate) fn is_unprepared(&self) -> bool {
        matches!(self, Action::Invite(invite) if invite.leaves.is_empty())
    }
}

impl StoredIntent {
    pub(crate) fn key(&self) -> Key {
        (self.id, self.part)
    }

    /// Whether a step is still needed for it.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state, State::Queued | State::InCommit(_))
    }

    /// Whether no message may be encrypted before it is done.
    pub(crate) fn holds_messages(&self) -> bool {
        self.is_open() && (self.action.removes().is_some() || self.action == Action::RemoveFormerLeaves)
    }

    /// Whether any commit can carry it beside the intents that the commit is made for.
    pub(crate) fn rides_along(&self) -> bool {
        self.action == Action::RemoveFormerLeaves
            || (self.action == Action::Update && self.origin == Origin::Upkeep)
    }

    pub(crate) fn is_by_user(&self) -> bool {
        matches!(self.origin, Origin::User | Origin::Create)
    }

    /// The state of a branch in which it is provisionally done.
    pub(crate) fn provisional_in(&self) -> Option<StateId> {
        if let State::Provisional(state) = self.state { Some(StateId(state)) } else { None }
    }
}

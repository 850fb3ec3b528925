//! Who is in a group, and who may change that. One function, [`decide`], covers both `mls` and `demls`
//! groups. Gateways enforce its decision, nodes store the [`Change`] that it returns, and clients use it to
//! plan and audit commits.
//!
//! - An **account** belongs to a person id. Its counter increases whenever a device is retired, and a new
//!   device gets the counter's value as its **generation** ([`account`](crate::account)).
//! - A **leaf** gets a [`Stamp`] with its device's generation when it is added to the tree, so a new device
//!   with an old name does not revive the old leaf.
//! - A leaf is [**due**](Due) once it should no longer be in the tree. Any member may remove it, and it
//!   cannot commit, add or vote. All other leaves are **live**.
//! - A person is a **participant** while the tree has a leaf of their current account that has neither left
//!   nor been removed. Any current device of a participant may join with an external commit, and any member
//!   may add that device. The same holds for a device that the roster of a DeMLS group awaits.

mod change;
mod commit;
mod denial;
mod event;
mod judge;
mod lost;
mod state;
mod unverified;

use std::collections::{BTreeMap, BTreeSet};

pub use self::{
    change::{Change, Delta, Departure, Stamped, Stamps, refuted_clients},
    denial::Denial,
    event::{
        Act, Claim, Create, Effect, Event, Evidence, Extensions, Handshake, NewLeaf, Origin, Proposal,
        Proposer, Published, Recipient, Route,
    },
    lost::{LostAddition, LostRemoval, LostRemovals, may_repeat},
    state::{
        Accounts, Doors, Due, KeyCheck, KeyQuery, Leaf, Life, Mark, NoAccounts, Proof, Stamp, State, Stay,
        Tree,
    },
};
use self::{commit::Commit, judge::Judge};
use crate::{
    ids::ClientId,
    roles::Right,
    roster::{Handshakes, Sender},
};

/// The answer of [`decide`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The event is allowed and makes these changes.
    Allow(Box<Delta>),
    /// The event breaks a rule.
    Deny(Denial),
    /// The event cannot be decided yet. This must never be treated as permission.
    Unknown(Missing),
}

/// An input that the decision needs and the caller did not supply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Missing {
    /// The group publishes its ratchet tree, and the caller has lost it.
    Tree,
    /// Ask the directory about these keys, and decide again.
    Keys(BTreeSet<KeyQuery>),
    /// The decision needs the directory, which is unreachable.
    Directory,
}

enum Refusal {
    Deny(Denial),
    Unknown(Missing),
}

impl<D: Into<Denial>> From<D> for Refusal {
    fn from(denial: D) -> Self {
        Refusal::Deny(denial.into())
    }
}

/// Decides an event in a given state of a group.
pub fn decide(state: &State, accounts: &dyn Accounts, event: &Event) -> Decision {
    let decided = Judge::with(state, accounts, |judge| match event {
        Event::Request { author, sender } => request(judge, author, *sender).map(|()| Delta::default()),
        Event::Handshake(of) => handshake(judge, of),
        Event::Create(create) => unverified::create(judge, create),
        Event::Call { author, right } => call(judge, author, *right).map(|()| Delta::default()),
    });
    match decided {
        Ok(Ok(delta)) => Decision::Allow(Box::new(delta)),
        Ok(Err(Refusal::Deny(denial))) => Decision::Deny(denial),
        Ok(Err(Refusal::Unknown(missing))) | Err(missing) => Decision::Unknown(missing),
    }
}

/// A client's permissions in a group, apart from handshakes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// The client's owner is a participant, so the client may read the head and the GroupInfo in order to
    /// join.
    pub may_join: bool,
    /// The client has a leaf that does not belong to a deleted account.
    pub may_read: bool,
    /// The client may send application messages.
    pub may_send: bool,
    /// The client has a live leaf, so it may report a commit.
    pub may_vote: bool,
}

/// Returns a client's permissions. `state` needs to contain only the leaves of the client's owner.
pub fn standing(state: &State, accounts: &dyn Accounts, client: &ClientId) -> Result<Standing, Missing> {
    Judge::with(state, accounts, |judge| judge.standing(client))
}

/// The leaves that are due, by index. Without a tree the indices are those of [`State::members`], in order.
pub fn due_leaves(state: &State, accounts: &dyn Accounts) -> Result<BTreeMap<u32, Due>, Missing> {
    Judge::with(state, accounts, |judge| {
        judge.leaves().keys().filter_map(|index| Some((*index, judge.due(*index)?))).collect()
    })
}

/// Whether a client that is no member may submit this kind of handshake at all. This needs no tree, so a stranger costs little.
fn request(judge: &Judge<'_>, author: &ClientId, sender: Sender) -> Result<(), Refusal> {
    let is_awaited = || judge.state.merged.as_ref().is_some_and(|merged| merged.awaits(author));
    match sender {
        // The group's context names the key of an external sender, whichever client submits for it (RFC 9420 section 12.1.8).
        Sender::External => Ok(()),
        Sender::NewMemberCommit if judge.is_participant(&author.person()) || is_awaited() => Ok(()),
        Sender::NewMemberCommit | Sender::NewMemberProposal => Ok(judge.admit_stranger(author, sender)?),
        Sender::Member => Err(Denial::Stranger.into()),
    }
}

fn handshake(judge: &Judge<'_>, handshake: &Handshake) -> Result<Delta, Refusal> {
    let state = judge.state;
    if state.tree == Tree::Lost {
        return Err(Refusal::Unknown(Missing::Tree));
    }
    // Roles in the first state bind the first commit, too.
    let must_verify = state.handshakes == Handshakes::Verified
        || (state.handshakes == Handshakes::Undecided && state.roles.is_some());
    if !matches!(handshake.evidence, Evidence::Verified(_)) && handshake.route != Route::Recorded {
        // Without a checked signature, only authentication says who the author is.
        let is_private = matches!(handshake.evidence, Evidence::Private(_));
        if must_verify && handshake.route == Route::Uploaded && !is_private {
            return Err(Denial::UnprovenAuthor.into());
        }
        if !judge.standing(&handshake.author).may_read {
            return Err(Denial::Stranger.into());
        }
    }
    let mut delta = match &handshake.evidence {
        Evidence::Verified(effect) | Evidence::Plausible(effect) => {
            Commit::new(judge, handshake, effect).decide()?
        }
        _ => unverified::handshake(judge, handshake, must_verify)?,
    };
    let is_verified = matches!(handshake.evidence, Evidence::Verified(_) | Evidence::Plausible(_));
    // External commits are public in every group, so they say nothing about the members' own. But one that cannot be verified can bring
    // in a tree with any leaves, which later commits must not pass off as verified.
    if handshake.is_commit && (handshake.sender == Sender::Member || !is_verified) {
        delta.roster.handshakes = if is_verified { Handshakes::Verified } else { Handshakes::Opaque };
    }
    if state.handshakes == Handshakes::Opaque {
        delta.change = delta.change.without_stamps();
    }
    Ok(delta)
}

fn call(judge: &Judge<'_>, author: &ClientId, right: Right) -> Result<(), Refusal> {
    if judge.state.tree == Tree::Lost {
        return Err(Refusal::Unknown(Missing::Tree));
    }
    let own: Vec<Option<Due>> = judge.leaves_of_client(author).map(|index| judge.due(index)).collect();
    // If all have left, or have removed one another, nobody can commit any more.
    let is_deserted = || judge.leaves().keys().all(|index| judge.due(*index).is_some());
    if right == Right::Close
        && own.iter().any(|due| matches!(due, Some(Due::Left | Due::Removed | Due::Owed)))
        && is_deserted()
    {
        return Ok(());
    }
    if !own.contains(&None) {
        return Err(own.into_iter().flatten().next().map_or(Denial::Stranger, Denial::Due).into());
    }
    let mut roles = judge.state.roles.iter().chain(judge.merged_roles());
    Ok(roles.try_for_each(|roles| roles.check(author.as_bytes(), right))?)
}

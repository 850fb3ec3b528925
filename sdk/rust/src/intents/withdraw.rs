//! What a removal cancels: no intent from before it may bring the removed member back.

use std::collections::BTreeSet;

use group_log::person::person_of;

use super::{Action, StoredIntent, Target};
use crate::model::RoleChange;

/// The clients that are in one state of a group and not in the next.
pub(crate) struct Departed<'a> {
    clients: BTreeSet<&'a [u8]>,
    /// People who have no device left.
    people: BTreeSet<&'a [u8]>,
}

impl<'a> Departed<'a> {
    /// `None` if every client has stayed. A client that only gets a new leaf stays.
    pub(crate) fn between(before: &BTreeSet<&'a [u8]>, after: &BTreeSet<&'a [u8]>) -> Option<Self> {
        let clients: BTreeSet<_> = before.difference(after).copied().collect();
        if clients.is_empty() {
            return None;
        }
        let staying: BTreeSet<_> = after.iter().map(|id| person_of(id)).collect();
        let people = clients.iter().map(|id| person_of(id)).filter(|of| !staying.contains(of)).collect();
        Some(Departed { clients, people })
    }

    /// Whether inviting the target would bring one of them back.
    fn includes(&self, target: &Target) -> bool {
        let id = &target.id().0[..];
        self.clients.contains(id) || self.people.contains(person_of(id))
    }

    /// Whether nothing of the target is left in the group.
    pub(crate) fn completes(&self, target: &Target) -> bool {
        match target {
            Target::Person(person) => self.people.contains(&person.0[..]),
            Target::Device(device) => self.clients.contains(&device.0[..]),
        }
    }
}

/// How this client has learnt of a departure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// From a commit, on whichever branch.
    Commit,
    /// From the state that it has resynced into.
    Resync,
}

/// A removal that intents are checked against.
pub(crate) enum Removal<'a> {
    /// The user has just asked for it.
    Requested(&'a Target),
    /// It has happened.
    Seen(&'a Departed<'a>, Cause),
}

/// Whether `removal` cancels `intent`. `queue` is the whole queue. `is_attended`: the intent's caller is still waiting, so it has asked
/// with knowledge that may be newer than the log that this client has read.
pub(crate) fn withdraws(
    removal: &Removal<'_>,
    intent: &StoredIntent,
    queue: &[StoredIntent],
    is_attended: bool,
) -> bool {
    match (removal, &intent.action) {
        (Removal::Requested(target), Action::Invite(invite)) => target.covers(&invite.target.id().0),
        // Removals overtake other intents, so an earlier role would otherwise be given after the ban.
        (Removal::Requested(Target::Person(person)), Action::Roles(RoleChange::Assign(of, _))) => {
            of == person && intent.action.removes().is_none()
        }
        (Removal::Seen(departed, cause), Action::Invite(invite)) => {
            // The invitee was only ever a member in a state that has lost.
            let is_expected = *cause == Cause::Resync && intent.is_repeat && !invite.replaces;
            let follows_own_removal = || {
                let earlier = queue.iter().filter(|other| other.id < intent.id);
                earlier.filter_map(|other| other.action.removes()).any(|of| of.covers(&invite.target.id().0))
            };
            departed.includes(&invite.target) && !is_attended && !is_expected && !follows_own_removal()
        }
        _ => false,
    }
}

/// Whether a later call in `queue` takes back the removal or ban `intent`. The queue drops any other intent that a later one replaces.
pub(crate) fn is_taken_back(intent: &StoredIntent, queue: &[StoredIntent]) -> bool {
    queue.iter().filter(|later| later.id > intent.id).any(|later| match (&later.action, &intent.action) {
        (Action::Invite(invite), Action::Remove(Target::Person(person))) => {
            person_of(&invite.target.id().0) == person.0
        }
        (Action::Invite(invite), Action::Remove(Target::Device(device))) => invite.target.covers(&device.0),
        (Action::Roles(RoleChange::Assign(person, _)), Action::Roles(RoleChange::Assign(of, _))) => {
            person == of
        }
        _ => false,
    })
}

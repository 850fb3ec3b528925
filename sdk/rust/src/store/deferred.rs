//! Changes that a user has asked for, and that neither the log nor a pending commit has: the client makes them later, by itself.
//!
//! A change is in the pending commit or here, so that it does not matter who is first to read that the commit has lost.

use std::collections::BTreeSet;

use group_log::person::person_of;

use super::{GroupRecord, PendingKind};
use crate::{
    group::{Intent, MemberId, Roster},
    limits::MAX_DEFERRED_INVITATIONS,
};

/// Who is in one state of a group and not in the next.
pub(crate) struct Departed<'a> {
    clients: BTreeSet<&'a [u8]>,
    /// Those of whom no device is left.
    people: BTreeSet<&'a [u8]>,
}

impl<'a> Departed<'a> {
    /// Nothing if everybody has stayed. Who only gets a new leaf stays.
    pub(crate) fn between(before: &BTreeSet<&'a [u8]>, after: &BTreeSet<&'a [u8]>) -> Option<Self> {
        let clients: BTreeSet<_> = before.difference(after).copied().collect();
        if clients.is_empty() {
            return None;
        }
        let staying: BTreeSet<_> = after.iter().map(|id| person_of(id)).collect();
        let people = clients.iter().map(|id| person_of(id)).filter(|of| !staying.contains(of)).collect();
        Some(Departed { clients, people })
    }

    /// Whether inviting this client would bring one of them back.
    pub(crate) fn includes(&self, client: &MemberId) -> bool {
        self.clients.contains(&client.0[..]) || self.people.contains(person_of(&client.0))
    }
}

impl GroupRecord {
    /// Keeps the removals of `intent` for later. Whoever is to get a new leaf is not removed: that is an invitation.
    pub(crate) fn defer_removals(&mut self, intent: &Intent) {
        let mut known: BTreeSet<_> = self.deferred_removals.iter().cloned().collect();
        let new = intent.remove.iter().filter(|id| !intent.adds(id) && known.insert((*id).clone()));
        self.deferred_removals.extend(new.cloned());
    }

    /// Keeps the invitations of `intent` for later, except of those whom the user has removed since. They get other KeyPackages then.
    pub(crate) fn defer_invitations(&mut self, intent: &Intent) {
        let removals = self.deferred();
        let is_removed = removals.removes();
        for client in intent.add.iter().map(|add| &add.client_id).filter(|client| !is_removed(&client.0)) {
            let deferred = &mut self.deferred_invitations;
            if !deferred.contains(client) && deferred.len() < MAX_DEFERRED_INVITATIONS {
                deferred.push(client.clone());
            }
        }
    }

    /// What `intent` names is deferred no more: a commit has it, or it is given up.
    pub(crate) fn forget_deferred(&mut self, intent: &Intent) {
        let removed: BTreeSet<_> = intent.remove.iter().collect();
        self.deferred_removals.retain(|id| !removed.contains(id));
        self.deferred_invitations.retain(|id| !intent.adds(id));
    }

    /// Forgets the deferred removals of those who are not among `members`.
    pub(crate) fn forget_removals_made(&mut self, members: &Roster) {
        if !self.deferred_removals.is_empty() {
            let members = members.ids().into_iter().map(Vec::from).collect();
            self.deferred_removals = self.deferred().rest(&members).remove;
        }
    }

    /// An invitation that was asked for before a removal must not undo it.
    pub(crate) fn withdraw_invitations(&mut self, departed: &Departed<'_>) {
        self.deferred_invitations.retain(|id| !departed.includes(id));
        self.awaited.retain(|id| !departed.includes(id));
        if let Some(pending) = &mut self.pending {
            pending.intent.add.retain(|add| !departed.includes(&add.client_id));
        }
    }

    /// What the pending commit is meant to do, unless it creates or joins the group.
    pub(crate) fn pending_intent(&self) -> Option<&Intent> {
        self.pending.as_ref().filter(|pending| pending.kind == PendingKind::Commit).map(|of| &of.intent)
    }

    /// Whether [`Client::resume`](crate::Client::resume) has a deferred change to make.
    pub(crate) fn has_deferred(&self) -> bool {
        !(self.deferred_removals.is_empty()
            && self.deferred_invitations.is_empty()
            && self.role_changes.is_empty())
    }

    /// Whether this client has yet to make a change that may remove somebody. A change of roles can be a ban.
    pub(crate) fn has_removals_to_make(&self) -> bool {
        !self.deferred_removals.is_empty()
            || !self.role_changes.is_empty()
            || self.pending_intent().is_some_and(|intent| !intent.remove.is_empty())
            || self.fork.as_ref().is_some_and(|fork| !fork.again.removals().is_empty())
    }

    fn deferred(&self) -> Intent {
        Intent { remove: self.deferred_removals.clone(), ..Intent::default() }
    }
}

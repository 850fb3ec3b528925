//! The undecided changes of a member that resyncs, and so skips their verdicts.
//!
//! Invariant: a change that has reached the service is not decided again, because somebody may have refused or undone it since. The
//! gateway's word adds nobody, and each own change that it stops is reported.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{EntryId, StateId, merge::Tree, roles::Roles};

use super::{roster::tree_of, work::BranchWork};
use crate::{
    error::Error,
    groups::common::roles,
    intents::{Action, State, StoredIntent, Target, is_taken_back},
    model::{Committed, MemberId},
    store::InheritedRemoval,
};

/// What a member asks its gateway before it resyncs.
pub(crate) struct UndecidedChanges {
    /// The undecided handshakes, and its own messages.
    pub(crate) entries: BTreeSet<EntryId>,
    /// The own changes among them.
    intents: Vec<StoredIntent>,
    /// The devices that those have added.
    pub(crate) invitees: BTreeSet<Bytes>,
}

/// What the gateway says about them.
pub(crate) struct SkippedChanges {
    pub(crate) asked: UndecidedChanges,
    /// The entries that it lacks.
    pub(crate) missing: BTreeSet<EntryId>,
    /// The devices that those remove, as far as this client may do that.
    pub(crate) to_remove: BTreeSet<MemberId>,
    /// The clients that its roster excludes, and that still have a leaf.
    pub(crate) due: Vec<Bytes>,
    /// The invitees that its roster awaits.
    pub(crate) awaited: Vec<Bytes>,
    pub(crate) roles: Option<Roles>,
}

#[derive(PartialEq, Eq)]
enum Fate {
    InForce,
    AwaitsRepair,
    Undone,
}

impl SkippedChanges {
    /// Without `has_roster`, no gateway enforces a removal, so repeating it is the lesser evil.
    fn fate_of(&self, action: &Action, tree: &Tree, has_roster: bool) -> Fate {
        let leaves = |target: &Target| {
            let clients = tree.devices.iter().map(|device| device.client().to_bytes());
            Vec::from_iter(clients.filter(|client| target.covers(client)))
        };
        let (is_in_force, awaits_repair) = match action {
            Action::Invite(invite) => (
                leaves(&invite.target).iter().any(|client| !self.due.contains(client)),
                self.awaited.iter().any(|client| invite.target.covers(client)),
            ),
            Action::Remove(target) => {
                let leaves = leaves(target);
                (leaves.is_empty(), !has_roster || leaves.iter().all(|client| self.due.contains(client)))
            }
            Action::Roles(change) => {
                let has_it = |held: &Roles| {
                    *held == roles::changed(Some(held.clone()), std::slice::from_ref(change), &[])
                };
                (
                    tree.roles.as_ref().is_some_and(has_it),
                    self.roles.as_ref().is_some_and(has_it) || (!has_roster && action.removes().is_some()),
                )
            }
            _ => (false, true),
        };
        match (is_in_force, awaits_repair) {
            (true, _) => Fate::InForce,
            (false, true) => Fate::AwaitsRepair,
            (false, false) => Fate::Undone,
        }
    }
}

impl BranchWork<'_> {
    /// `None` if a resync would carry no change over.
    pub(crate) fn undecided_changes(&self) -> Result<Option<UndecidedChanges>, Error> {
        let intents = self.intents.rows().iter().filter(|row| row.provisional_in().is_some());
        let intents = Vec::from_iter(intents.cloned());
        let entries = self.undecided_entries(|_, _| true)?;
        if intents.is_empty() && entries.is_empty() && self.unrepaired_removals()?.is_empty() {
            return Ok(None);
        }
        let own =
            BTreeSet::from_iter(intents.iter().filter_map(|row| row.provisional_in().map(EntryId::from)));
        let added = self.fork.additions.iter().filter(|added| own.contains(&EntryId(added.commit)));
        let invitees = added.map(|added| added.invitee.member.clone().into()).collect();
        let entries = entries.into_iter().chain(own).collect();
        Ok(Some(UndecidedChanges { entries, intents, invitees }))
    }

    /// This client has a new leaf in `state`, and has queued its undecided changes again. Ends those that need no repetition.
    pub(crate) fn settle_skipped_changes(
        &mut self,
        state: &StateId,
        skipped: &SkippedChanges,
    ) -> Result<(), Error> {
        let (tree, has_roster) = (self.look_at(state, tree_of)?, !self.record.has_unverified_leaves());
        let is_missing =
            |row: &StoredIntent| row.provisional_in().is_some_and(|of| skipped.missing.contains(&of.into()));
        let own = &skipped.asked.intents;
        for row in own.iter().filter(|row| !is_missing(row)) {
            let keys = self.intents.keys(|of| of.key() == row.key() && of.state == State::Queued);
            let is_replaced = is_taken_back(row, own);
            match skipped.fate_of(&row.action, &tree, has_roster) {
                Fate::Undone if !is_replaced => {
                    let why = "it was refused or undone while this device was away: make it again if it is still wanted";
                    self.intents.fail(&keys, Error::Invalid(why.into()));
                }
                Fate::AwaitsRepair if !is_replaced => {}
                _ => self.intents.complete(&keys, &Committed::NothingToDo, None),
            }
        }
        let inherited = &mut self.fork.inherited_removals;
        inherited.retain(|of| !has_roster || skipped.due.iter().any(|due| *due == of.member.0));
        inherited.extend(skipped.to_remove.iter().map(|member| InheritedRemoval { member: member.clone() }));
        Ok(())
    }
}

//! The backlog of a member who leaves or is removed: messages that a gateway has accepted, and that the log places behind the removal.
//!
//! Invariant: such a message counts only if the log had its id while its sender was a member, and nobody has removed or banned that sender
//! since without having read it.

use std::collections::{BTreeMap, BTreeSet};

use group_log::{
    ClientId, Content, EntryId, StateId,
    fork::{BranchEntry, LogEntry},
    person::person_of,
    roles::Role,
};

use super::{process::Made, work::BranchWork};
use crate::{
    error::Error,
    groups::common::{Plan, leaving_clients, roles, seats},
    model::{Roster, backlog::Backlogs, timeline::direct},
    store::{Removal, backlogs, branch_entries},
};

impl BranchWork<'_> {
    /// What this client's proposal to leave lists.
    pub(super) fn backlog_to_leave(&self, me: &ClientId) -> Result<Backlogs, Error> {
        Ok(backlogs::undecided(self.db, &self.group, |sender| self.may_list(me, sender))?)
    }

    /// What a commit lists. If it repeats an owed removal, the lost commit has done that.
    pub(super) fn backlog_to_remove(&self, plan: &Plan) -> Result<Backlogs, Error> {
        let is_owed = |member: &[u8]| self.fork.owed.iter().any(|owed| owed.member.0 == member);
        let removed = plan.removed.values().map(Vec::as_slice);
        let removed: BTreeSet<_> = removed.filter(|member| !is_owed(member) && !plan.bans(member)).collect();
        if removed.is_empty() {
            return Ok(Backlogs::default());
        }
        Ok(backlogs::undecided(self.db, &self.group, |sender| removed.contains(sender))?)
    }

    /// In a direct conversation, the person who leaves also confirms what has arrived from the other one.
    fn may_list(&self, leaver: &ClientId, sender: &[u8]) -> bool {
        sender == leaver.as_bytes() || direct::random_part(self.group.as_bytes()).is_some()
    }

    /// If a message is listed: whether its sender was an admin then.
    pub(super) fn listed(&self, made: &Made<'_>) -> Result<Option<bool>, Error> {
        let Some(author) = made.author else { return Ok(None) };
        Ok(backlogs::find(self.db, &self.group, author.as_bytes(), &made.id)?)
    }

    /// The log's entry `seq` has recorded a proposal.
    pub(super) fn note_backlog_of_proposal(
        &self,
        made: &Made<'_>,
        message: &[u8],
        seq: u64,
    ) -> Result<(), Error> {
        let lists = Backlogs::of(message);
        if let Some(author) = made.author.filter(|_| lists.iter().next().is_some())
            && let Some(leaving) = self.look_if_held(&made.parent, leaving_clients)?
            && leaving.iter().any(|leaver| leaver == author.as_bytes())
        {
            self.keep_lists(&lists, seq, |sender| self.may_list(author, sender))?;
        }
        Ok(())
    }

    /// The commit at entry `seq` leads to `state`. Must be called before the head moves there.
    pub(super) fn note_backlog_of_commit(
        &self,
        state: StateId,
        message: &[u8],
        seq: u64,
        me: &ClientId,
    ) -> Result<(), Error> {
        let listed = backlogs::members(self.db, &self.group)?;
        // The lost commit has decided about the list of a removal that is repeated here.
        // A device that has left can no longer fetch that commit.
        let is_owed = |member: &[u8]| {
            listed.get(member) == Some(&true) || (self.record.leaving && member == me.as_bytes())
        };
        let (repeated, new): (Vec<_>, Vec<_>) =
            self.removals_in(state.into()).partition(|removal| is_owed(&removal.member.0));
        self.replace_lists(&new, &Backlogs::of(message), seq, is_owed)?;
        for removal in repeated {
            backlogs::set_owed(self.db, &self.group, &removal.member.0, false)?;
        }
        let listed = backlogs::members(self.db, &self.group)?;
        if !listed.is_empty()
            && let Some(roles) = self.look_if_held(&state, roles::of)?.flatten()
        {
            for banned in listed.keys().filter(|member| roles.role(member) == Role::Banned) {
                backlogs::forget(self.db, &self.group, banned)?;
            }
        }
        Ok(())
    }

    /// The lists in the commits of a `Side` mark. Must be called before their bodies are deleted.
    pub(super) fn lists_on_side(
        &self,
        mark: &LogEntry,
        ids: &[EntryId],
    ) -> Result<BTreeMap<EntryId, Backlogs>, Error> {
        let mut kept = Vec::new();
        for id in ids.iter().filter(|id| self.nodes.contains_key(&id.as_state())) {
            kept.extend(
                branch_entries::body(self.db, &self.group, id)?.map(BranchEntry::try_from).transpose()?,
            );
        }
        let lists = |body: &BranchEntry| match &body.content {
            Content::Commit(commit) => Some((body.id(), Backlogs::of(&commit.message))),
            _ => None,
        };
        Ok(mark.bodies.iter().chain(&kept).filter_map(lists).collect())
    }

    /// A lost commit decides about the lists only if its removal is owed. Any other removal is overruled, or its author repeats it with a new list.
    ///
    /// A gateway names only the removals that are still owed when this client reads the mark, and all members must decide alike.
    pub(super) fn note_backlogs_on_side(
        &self,
        ids: &[EntryId],
        lists: &BTreeMap<EntryId, Backlogs>,
        seq: u64,
    ) -> Result<(), Error> {
        let commits = ids.iter().filter_map(|id| lists.get_key_value(id));
        for (id, lists) in commits.filter(|_| !self.record.has_unverified_leaves()) {
            let owed = self.look_if_held(&self.record.state_id(), |head| {
                // A member needs no permission to leave.
                let stands = |removal: &&Removal| match removal.is_leave {
                    true => {
                        [&removal.by, &removal.member].iter().all(|member| !seats(head, &member.0).is_empty())
                    }
                    false => self.is_due(head, &removal.by, &removal.member),
                };
                Vec::from_iter(self.removals_in(*id).filter(stands))
            })?;
            let owed = owed.unwrap_or_default();
            self.replace_lists(&owed, lists, seq, |_| false)?;
            for removal in owed {
                backlogs::set_owed(self.db, &self.group, &removal.member.0, true)?;
            }
        }
        Ok(())
    }

    fn removals_in(&self, commit: EntryId) -> impl Iterator<Item = &Removal> {
        self.fork.removals.iter().filter(move |removal| removal.commit == commit.0)
    }

    /// Whoever removes a member that has not asked for it decides what counts. Earlier lists of that person, which may name messages that
    /// nobody has seen, end here.
    fn replace_lists(
        &self,
        removals: &[&Removal],
        lists: &Backlogs,
        seq: u64,
        stays: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        let removals = Vec::from_iter(removals.iter().filter(|removal| !removal.is_leave));
        if removals.is_empty() {
            return Ok(());
        }
        for member in backlogs::members(self.db, &self.group)?.keys() {
            if !stays(member) && removals.iter().any(|removal| ends_list(removal, member)) {
                backlogs::forget(self.db, &self.group, member)?;
            }
        }
        self.keep_lists(lists, seq, |sender| removals.iter().any(|removal| removal.member.0 == sender))
    }

    /// Keeps the lists of such senders, if they are members at the head of the log.
    fn keep_lists(&self, lists: &Backlogs, seq: u64, is_meant: impl Fn(&[u8]) -> bool) -> Result<(), Error> {
        let head = self.look_if_held(&self.record.state_id(), |mls| (Roster::of(mls), roles::of(mls)))?;
        let Some((roster, roles)) = head else { return Ok(()) };
        let members = roster.ids();
        for (sender, ids) in lists.iter().filter(|(sender, _)| members.contains(sender) && is_meant(sender)) {
            let is_admin = roles.as_ref().is_some_and(|roles| roles.role(sender) == Role::Admin);
            backlogs::write(self.db, &self.group, seq, sender, is_admin, ids)?;
        }
        Ok(())
    }
}

/// A person who leaves may remove their own devices in several commits.
fn ends_list(removal: &Removal, of: &[u8]) -> bool {
    let person = person_of(&removal.member.0);
    removal.member.0 == of || (person == person_of(of) && person != person_of(&removal.by.0))
}

//! The backlog of a member who leaves or is removed: messages that a gateway has accepted, and that the log places behind the removal.
//!
//! Invariant: such a message counts only if the log had its id while its sender was a member, and nobody has removed or banned that sender
//! since without having read it. A member whom a lost branch has removed and added again counts there like any that it has added.

use std::collections::BTreeSet;

use group_log::{
    ClientId, Content, EntryId, StateId,
    flags::Flags,
    fork::BranchEntry,
    merge::{Act, Person},
    person::person_of,
    roles::{Role, Roles},
};
use openmls::prelude::MlsGroup;

use super::{process::Made, work::BranchWork};
use crate::{
    error::Error,
    groups::common::{Plan, leaving_clients, roles, seats},
    limits::MAX_BACKLOG_MESSAGES,
    model::{
        Intent, MemberId, Roster,
        backlog::Backlogs,
        timeline::{Kind, direct},
    },
    store::{
        Addition, Removal, backlogs,
        branch_entries::{self, Undecided},
    },
};

pub(super) struct LostCommit {
    id: EntryId,
    parent: StateId,
    author: ClientId,
    lists: Backlogs,
    /// The members whose removal by this commit the roster has accepted.
    excluded: BTreeSet<MemberId>,
}

impl LostCommit {
    /// Must be called right after the roster has folded the entry.
    pub(super) fn of(work: &BranchWork<'_>, id: EntryId, body: &BranchEntry) -> Option<Self> {
        let Content::Commit(commit) = &body.content else { return None };
        let removed: BTreeSet<_> = work.removals_in(id).map(|removal| &removal.member.0[..]).collect();
        let log = work.decided_roster().filter(|_| !removed.is_empty());
        let excluded = log.iter().flat_map(|log| {
            log.tree()
                .devices
                .iter()
                .filter(|of| removed.contains(of.client().as_bytes()) && log.excludes(of))
        });
        let (excluded, lists) =
            (excluded.map(|device| device.client().into()).collect(), Backlogs::of(&commit.message));
        Some(LostCommit { id, parent: body.parent, author: body.author.clone(), lists, excluded })
    }
}

impl BranchWork<'_> {
    /// What this client's proposal to leave lists.
    pub(super) fn backlog_to_leave(&self, me: &ClientId) -> Result<Backlogs, Error> {
        self.undecided_of(me, |sender, _| self.may_list(me, sender))
    }

    /// What a commit lists. If it repeats an owed removal, the lost commit has done that. One whose `acts` restrict anything lists
    /// at least the names, and the deletions of those who lose their role by it.
    pub(super) fn backlog_of_commit(
        &self,
        plan: &Plan,
        acts: &BTreeSet<Act>,
        me: &ClientId,
    ) -> Result<Backlogs, Error> {
        let is_owed = |member: &[u8]| self.fork.owed.iter().any(|owed| owed.member.0 == member);
        let removed = plan.removed.values().map(Vec::as_slice);
        let removed: BTreeSet<_> = removed.filter(|member| !is_owed(member) && !plan.bans(member)).collect();
        if removed.is_empty() && acts.iter().all(Act::allows) {
            return Ok(Backlogs::default());
        }
        let loses_role =
            |of: Person| acts.contains(&Act::Demote(of.clone())) || acts.contains(&Act::Remove(of));
        self.undecided_of(me, |sender, is_deletion| {
            removed.contains(sender) || (is_deletion && Person::named(sender).is_some_and(loses_role))
        })
    }

    fn undecided_of(&self, me: &ClientId, is_meant: impl Fn(&[u8], bool) -> bool) -> Result<Backlogs, Error> {
        let names = self.record.provisional_names.iter().map(|name| {
            let sender = if name.sender.0.is_empty() { me.as_bytes() } else { &name.sender.0 };
            (sender.to_vec(), EntryId(name.entry))
        });
        // A new member cannot decrypt what was written before it joined. That has nevertheless come before its decision.
        let (mut names, mut others) = (Vec::from_iter(names), Vec::new());
        for Undecided { id, .. } in
            branch_entries::newest_unreadable(self.db, &self.group, MAX_BACKLOG_MESSAGES)?
        {
            let body =
                branch_entries::body(self.db, &self.group, &id)?.map(BranchEntry::try_from).transpose()?;
            let Some(BranchEntry { author, content: Content::Application { message }, .. }) = body else {
                continue;
            };
            let (flags, listed) = (Flags::of(&message), (author.as_bytes().to_vec(), id));
            if flags.has(Flags::NAME) {
                names.push(listed);
            } else if is_meant(author.as_bytes(), flags.has(Flags::QUIET)) {
                others.push(listed);
            }
        }
        Ok(backlogs::undecided(self.db, &self.group, (names, others), is_meant)?)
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

    /// Whether the log's removal of a message's sender only repeats one on the message's own branch, which has added the sender again.
    pub(super) fn follows_lost_removal(&self, author: &ClientId, made: &Made<'_>) -> Result<bool, Error> {
        let lost = backlogs::lost_commit(self.db, &self.group, author.as_bytes())?;
        Ok(lost.is_some_and(|lost| self.descends(&made.parent, &lost)))
    }

    /// Whether the roster has a message's sender although the log has removed its leaf: for a lost branch, or before the message's own branch
    /// has added it again. In the second case a post also counts if its sender has gone since, like that of any invitee.
    pub(super) fn has_outlasted_removal(
        &self,
        author: &ClientId,
        made: &Made<'_>,
        kind: Kind,
    ) -> Result<bool, Error> {
        let is_added = |of: &Addition| {
            of.invitee.member == author.as_bytes() && self.descends(&made.parent, &StateId(of.commit))
        };
        let is_in =
            made.standing.is_permitted() || self.decided_roster().is_some_and(|log| log.includes(author));
        let was_removed_there = |of: &Removal| {
            of.member.0 == author.as_bytes() && self.descends(&made.parent, &StateId(of.commit))
        };
        let is_post_after_return = kind.is_item() && self.fork.removals.iter().any(was_removed_there);
        Ok(((is_in || is_post_after_return) && self.fork.additions.iter().any(is_added))
            || (is_in && backlogs::lost_commit(self.db, &self.group, author.as_bytes())?.is_some()))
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
            && !self.follows_lost_removal(author, made)?
        {
            self.keep_lists(&lists, &made.parent, seq, |sender| self.may_list(author, sender))?;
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
        // The lost handshake has decided about the list of a removal that is repeated here. A device that has left can no longer fetch that
        // commit, and assumes one.
        let repeats_leave = |member: &[u8]| {
            Flags::of(message).has(Flags::REPEATS_REMOVALS)
                && Person::named(member).zip(self.decided_roster()).is_some_and(|(of, log)| log.has_left(&of))
        };
        let is_owed = |member: &[u8]| {
            listed.get(member) == Some(&true)
                || (self.record.leaving && member == me.as_bytes())
                || repeats_leave(member)
        };
        let (repeated, new): (Vec<_>, Vec<_>) =
            self.removals_in(state.into()).partition(|removal| is_owed(&removal.member.0));
        let head = self.record.state_id();
        self.replace_lists(&new, &Backlogs::of(message), &head, seq)?;
        for removal in repeated {
            backlogs::note_repeated(self.db, &self.group, &removal.member.0)?;
        }
        self.end_lists_of_banned(&head, &state)
    }

    /// Ends the lists of the people whom the commit from `parent` to `state` bans.
    fn end_lists_of_banned(&self, parent: &StateId, state: &StateId) -> Result<(), Error> {
        let listed = backlogs::members(self.db, &self.group)?;
        if listed.is_empty() {
            return Ok(());
        }
        let (before, after) = (self.roles_in(parent)?, self.roles_in(state)?);
        for member in listed.keys() {
            if has_role(after.as_ref(), member, Role::Banned)
                && !has_role(before.as_ref(), member, Role::Banned)
            {
                backlogs::forget(self.db, &self.group, member)?;
            }
        }
        Ok(())
    }

    pub(super) fn roles_in(&self, state: &StateId) -> Result<Option<Roles>, Error> {
        Ok(self.look_if_held(state, roles::of)?.flatten())
    }

    /// A lost commit decides about the lists only if the roster has accepted its removal or its ban, or the cluster enforces the removal.
    pub(super) fn note_backlog_of_lost(
        &self,
        commit: &LostCommit,
        seq: u64,
        is_late: bool,
    ) -> Result<(), Error> {
        let head = self.record.state_id();
        let is_enforced = !is_late
            && !self.record.has_unverified_leaves()
            && !self.was_removed_since(commit.author.as_bytes(), &commit.parent)?;
        // A gateway names only the removals that are still owed when this client reads the mark, and all members must decide alike.
        let (mut owed, mut again) = (Vec::new(), Vec::new());
        for removal in self.removals_in(commit.id) {
            let stands = |head: &MlsGroup| match removal.is_leave {
                true => {
                    [&removal.by, &removal.member].iter().all(|member| !seats(head, &member.0).is_empty())
                }
                false => self.is_due(head, &removal.by, &removal.member),
            };
            if (commit.excluded.contains(&removal.member)
                || (is_enforced && self.look_if_held(&head, stands)? == Some(true)))
                && !self.was_removed_since(&removal.member.0, &commit.parent)?
            {
                let first = backlogs::lost_commit(self.db, &self.group, &removal.member.0)?;
                match first.is_some_and(|first| self.descends(&commit.parent, &first)) {
                    false => owed.push(removal),
                    // The first removal's list may have replaced that of this proposal, so all messages since then keep counting.
                    true if removal.is_leave => {}
                    true => again.push(removal),
                }
            }
        }
        self.replace_lists(&owed, &commit.lists, &commit.parent, seq)?;
        // The branch has added these devices again, and their removal leaves alone the person's other devices there.
        for removal in &again {
            backlogs::forget(self.db, &self.group, &removal.member.0)?;
            self.keep_lists(&commit.lists, &commit.parent, seq, |sender| sender == removal.member.0)?;
        }
        for removal in owed.into_iter().chain(again) {
            backlogs::note_owed(self.db, &self.group, seq, &removal.member.0, &commit.id)?;
        }
        // The backlog may arrive before the repair that makes the ban.
        if has_role(
            self.decided_roster().and_then(|log| log.roster().roles()),
            commit.author.as_bytes(),
            Role::Admin,
        ) {
            self.end_lists_of_banned(&commit.parent, &commit.id.as_state())?;
        }
        Ok(())
    }

    /// The cluster enforces a lost removal while its author is a member and could make it.
    fn is_due(&self, state: &MlsGroup, by: &MemberId, member: &MemberId) -> bool {
        let intent = Intent { remove: vec![member.clone()], ..Intent::default() };
        [by, member].iter().all(|id| !seats(state, &id.0).is_empty())
            && roles::check(state, &self.record, &intent, &by.0).is_ok()
    }

    pub(super) fn removals_in(&self, commit: EntryId) -> impl Iterator<Item = &Removal> {
        self.fork.removals.iter().filter(move |removal| removal.commit == commit.0)
    }

    /// A removal that the member has not proposed replaces its list. Earlier lists of that person, which may name messages that
    /// nobody has seen, end here.
    fn replace_lists(
        &self,
        removals: &[&Removal],
        lists: &Backlogs,
        made_in: &StateId,
        seq: u64,
    ) -> Result<(), Error> {
        let removals = Vec::from_iter(removals.iter().filter(|removal| !removal.is_leave));
        if removals.is_empty() {
            return Ok(());
        }
        for member in backlogs::members(self.db, &self.group)?.keys() {
            if let Some(removal) = removals.iter().find(|removal| ends_list(removal, member)) {
                // A branch that has removed a person's devices one by one can still add them again.
                let first = backlogs::lost_commit(self.db, &self.group, member)?;
                let lost =
                    first.filter(|first| self.descends(made_in, first)).map(|_| EntryId(removal.commit));
                backlogs::clear(self.db, &self.group, member, lost)?;
            }
        }
        self.keep_lists(lists, made_in, seq, |sender| {
            removals.iter().any(|removal| removal.member.0 == sender)
        })
    }

    /// Keeps the lists of such senders, if the log has had them as members ever since the state `made_in`.
    fn keep_lists(
        &self,
        lists: &Backlogs,
        made_in: &StateId,
        seq: u64,
        is_meant: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        let head = self.look_if_held(&self.record.state_id(), |mls| (Roster::of(mls), roles::of(mls)))?;
        let Some((roster, roles)) = head else { return Ok(()) };
        let (members, admins) = (roster.ids(), self.admins_of_roster());
        for (sender, ids) in lists.iter().filter(|(sender, _)| members.contains(sender) && is_meant(sender)) {
            // A client has noted the departures of a commit that removes itself before it gets here.
            if *made_in == self.record.state_id() || !self.was_removed_since(sender, made_in)? {
                let is_admin = has_role(roles.as_ref(), sender, Role::Admin)
                    && admins.as_ref().is_none_or(|admins| admins.iter().any(|admin| admin == sender));
                backlogs::write(self.db, &self.group, seq, sender, is_admin, ids)?;
            }
        }
        Ok(())
    }
}

pub(super) fn has_role(roles: Option<&Roles>, member: &[u8], role: Role) -> bool {
    roles.is_some_and(|roles| roles.role(member) == role)
}

/// A person who leaves may remove their own devices in several commits.
fn ends_list(removal: &Removal, of: &[u8]) -> bool {
    let person = person_of(&removal.member.0);
    removal.member.0 == of || (person == person_of(of) && person != person_of(&removal.by.0))
}

//! Reports to the app each change by this person that the roster has refused or overridden, and to an admin the refused removals of others.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{
    ClientId, EntryId, StateId,
    merge::{self, Act, Handshake, Person, Purpose, Refusal, Replica},
    roles::Role,
};

use super::work::BranchWork;
use crate::{
    error::Error,
    groups::common::roles,
    intents::{Action, Departed, Origin, State, StoredIntent, Target},
    limits::MAX_UNJUDGED_REMOVALS,
    model::{Committed, MemberId, RoleChange},
    store::{Notice, OutboxItem, UnjudgedRemoval, timeline},
};

fn action_of(act: &Act, log: &Replica) -> Action {
    let id = |person: &Person| MemberId(person.as_bytes().to_vec());
    let assign = |person, role: Role| Action::Roles(RoleChange::Assign(id(person), role as u8));
    match act {
        Act::Grant(_) | Act::Withhold(_) => Action::Roles(RoleChange::MemberRights(
            log.roster().roles().map_or(0, |roles| roles.member_rights.0),
        )),
        Act::Invite(person) => Action::invite(Target::Person(id(person)), false),
        Act::Admit(device) => Action::invite(Target::Device(device.client().into()), false),
        Act::Promote(person) => assign(person, Role::Admin),
        Act::Demote(person) | Act::Unban(person) => assign(person, Role::Member),
        Act::Ban(person) => assign(person, Role::Banned),
        Act::Exclude(device) => Action::Remove(Target::Device(device.client().into())),
        Act::Remove(person) => Action::Remove(Target::Person(id(person))),
    }
}

fn invitee(action: &Action) -> Option<Person> {
    let Action::Invite(invite) = action else { return None };
    Person::named(&invite.target.id().0)
}

fn is_in_force(action: &Action, log: &Replica) -> bool {
    match action {
        Action::Invite(_) => invitee(action).is_some_and(|person| log.holds(&Act::Invite(person))),
        Action::Roles(change) => log.roster().roles().is_some_and(|held| {
            *held == roles::changed(Some(held.clone()), std::slice::from_ref(change), &[])
        }),
        _ => true,
    }
}

impl BranchWork<'_> {
    /// The roster has folded a handshake, with these notices. They may concern earlier ones.
    pub(super) fn conclude_changes(
        &mut self,
        handshake: &Handshake,
        notices: &[merge::Notice],
        me: &ClientId,
    ) {
        self.tell_of_refusals(notices, me);
        let Some(log) = self.decided_roster() else { return };
        let state = handshake.entry.as_state();
        let is_here = |row: &StoredIntent| row.provisional_in() == Some(state);
        let is_too_old =
            notices.iter().any(|of| matches!(of, merge::Notice::Refused { reason: Refusal::TooOld, .. }));
        // With a new leaf, a client keeps only the ids of its earlier commits.
        let is_unread = notices.is_empty()
            && handshake.purpose == Purpose::Repair { position: 0 }
            && self.nodes.get(&state).is_some_and(|node| node.is_own);
        let is_too_old = is_too_old || is_unread;
        if is_too_old || (notices.is_empty() && !self.follows_roster()) {
            self.await_own_invitations(handshake, me);
            // This client has joined since, so others carry it out. Deciding a removal again would override an invitation that has followed
            // it, and is the lesser evil only where no gateway enforces the removal.
            return match is_too_old && self.record.has_unverified_leaves() {
                true => self.intents.repeat_removals(is_here),
                false => self.leave_removals_to_others(Some(state)),
            };
        }
        let (own, mut failed, mut withdrawn, mut invitees) =
            (Person::of(me), Vec::new(), Vec::new(), BTreeSet::new());
        for notice in notices {
            let (entry, act, refusal) = match notice {
                merge::Notice::Refused { entry, act, reason } => (entry, act, Some(*reason)),
                merge::Notice::Overridden { entry: Some(entry), act } => (entry, act, None),
                _ => continue,
            };
            match (act, refusal) {
                _ if log.author_of(entry) != Some(&own) => {}
                (Act::Admit(device), _) if invitees.contains(device.person()) => {}
                // One call has made both acts.
                (Act::Unban(person), Some(_))
                    if handshake.acts().any(|of| *of == Act::Promote(person.clone())) => {}
                (Act::Admit(device), None) => withdrawn.push(device.client().as_bytes().to_vec()),
                (Act::Invite(person), None) => withdrawn.push(person.as_bytes().to_vec()),
                (act, _) => failed.push((action_of(act, log), refusal)),
            }
            invitees.extend(if let Act::Invite(person) = act { Some(person) } else { None });
        }
        failed.dedup_by(|one, other| one.0 == other.0);
        // A call that found its change made by another member's commit shares that commit's fate.
        let is_reported = !failed.is_empty() || !withdrawn.is_empty();
        let is_lost = |row: &StoredIntent| is_here(row) && !is_reported && !is_in_force(&row.action, log);
        let (lost, call) =
            (self.intents.keys(is_lost), self.intents.keys(is_here).first().map(|(id, _)| *id));
        let overridden = || {
            Error::Invalid("a change on the other side of a partition has overridden it: make it again if it is still wanted".into())
        };
        if !failed.is_empty() {
            let id = call.unwrap_or_else(|| self.next_call());
            failed.into_iter().for_each(|(action, refusal)| {
                self.intents.report(id, action, refusal.map_or_else(overridden, roles::refused))
            });
        }
        self.intents.fail(&lost, overridden());
        self.intents.confirm_branch(state);
        self.notices.extend(withdrawn.into_iter().map(|member| Notice::InvitationWithdrawn { member }));
    }

    /// Ends the removals in the commit that leads to `state`, or in all provisional commits. The gateway is asked for their verdicts.
    pub(crate) fn leave_removals_to_others(&mut self, state: Option<StateId>) {
        let commit_of = |row: &StoredIntent| {
            row.provisional_in()
                .filter(|of| state.is_none_or(|state| state == *of) && row.action.removes().is_some())
        };
        let unjudged = self.base.intents.rows().iter().filter_map(|row| {
            Some(UnjudgedRemoval { commit: commit_of(row)?.0, call: row.id, action: row.action.clone() })
        });
        self.fork.unjudged.extend(unjudged);
        self.fork.unjudged.truncate(MAX_UNJUDGED_REMOVALS);
        let removals = self.intents.keys(|row| commit_of(row).is_some());
        self.intents.complete(&removals, &Committed::NothingToDo, None)
    }

    /// Somebody is back or keeps a role, or this person does not get one, and the author may have no device left that could be told.
    fn tell_of_refusals(&mut self, notices: &[merge::Notice], me: &ClientId) {
        let Some(log) = self.decided_roster().filter(|_| self.follows_roster()) else { return };
        let (own, is_admin) =
            (Person::of(me), log.roster().roles().is_none() || self.is_of_admin(me.as_bytes()));
        // Without its author the group may have no admin yet.
        let is_told = |reason| match reason {
            Refusal::TooOld => false,
            Refusal::DeviceIsOut => true,
            _ => is_admin,
        };
        let refused = notices.iter().filter_map(|notice| match notice {
            merge::Notice::Refused {
                entry,
                act: act @ (Act::Remove(of) | Act::Ban(of) | Act::Demote(of)),
                reason,
            } if is_told(*reason) && !log.holds(act) && *of != own => {
                Some((log.author_of(entry).filter(|by| ![&own, of].contains(by))?, of))
            }
            merge::Notice::Refused { entry, act: act @ Act::Promote(of), reason }
                if *reason != Refusal::TooOld && !log.holds(act) && *of == own =>
            {
                Some((log.author_of(entry).filter(|by| **by != own)?, of))
            }
            _ => None,
        });
        let refused: BTreeSet<_> = refused.collect();
        let refused = Vec::from_iter(refused.into_iter().map(|(by, of)| Notice::ChangeRefused {
            by: by.as_bytes().to_vec(),
            member: of.as_bytes().to_vec(),
        }));
        self.notices.extend(refused);
    }

    /// If the mark at `seq` has refused this device's removal, it stays, and cannot read what its branch has written since.
    pub(super) fn tell_of_refused_removal(&mut self, seq: u64, notices: &[merge::Notice], me: &ClientId) {
        let own =
            self.decided_roster().filter(|log| log.includes(me)).and_then(|log| log.tree().device_of(me));
        let is_refused = |notice: &merge::Notice| {
            matches!(notice, merge::Notice::Refused { act, reason, .. }
                if *reason != Refusal::TooOld && own.is_some_and(|own| act.removes(own)))
        };
        if notices.iter().any(is_refused) {
            self.tell_missed(seq, seq);
        }
    }

    /// The same for a removal in the state `parent`, if the device has joined on that branch. It cannot tell whether the removal counts.
    pub(super) fn tell_of_unjudged_removal(&mut self, seq: u64, parent: &StateId) {
        let is_of_last_stay = self.fork.welcome.is_some_and(|of| self.descends(parent, &StateId(of.state)));
        if is_of_last_stay && self.judge_of(parent).is_none() && !self.is_leaving() {
            self.tell_missed(seq, seq);
        }
    }

    /// The gateway was `asked` for its verdicts on these commits, and has `refused` a change of some.
    pub(crate) fn conclude_unjudged(&mut self, asked: &[Bytes], refused: &[Bytes]) -> Result<(), Error> {
        let members = self.roster(self.fork.current())?.unwrap_or_default();
        let has_leaf = |removal: &UnjudgedRemoval| {
            removal.action.removes().is_some_and(|target| members.ids().iter().any(|id| target.covers(id)))
        };
        for commit in asked {
            let mut removals =
                Vec::from_iter(self.fork.unjudged.extract_if(.., |of| of.commit == commit[..]));
            // The other removals of the commit may count.
            if removals.iter().any(has_leaf) {
                removals.retain(has_leaf);
            }
            for UnjudgedRemoval { call, action, .. } in
                removals.into_iter().filter(|_| refused.contains(commit))
            {
                let why = "the author has lost the permission during the partition: ask an admin to make the change";
                self.intents.report(call, action, roles::refused(why));
            }
        }
        Ok(())
    }

    /// A client that is a member only on a branch cannot read the log's commits, so its roster lacks their decisions.
    pub(super) fn follows_roster(&self) -> bool {
        self.states.contains(&self.record.state_id())
    }

    /// If the roster cannot judge an own invitation, its result is checked once the entry is stable. The removal of one of the invitee's
    /// leaves may have ended its intent already.
    fn await_own_invitations(&mut self, handshake: &Handshake, me: &ClientId) {
        let state = handshake.entry.as_state();
        let is_own = matches!(&handshake.purpose, Purpose::Decision { author, .. } if author.client() == me);
        let is_kept = !self.intents.keys(|row| row.provisional_in() == Some(state)).is_empty();
        let Some(log) = self.decided_roster().filter(|_| is_own && !is_kept) else { return };
        let open = handshake.acts().filter(|act| matches!(act, Act::Invite(_)));
        let actions = Vec::from_iter(open.map(|act| action_of(act, log)));
        if !actions.is_empty() {
            let id = self.next_call();
            self.intents.push(id, Origin::User, false, actions);
            let keys = self.intents.keys(|row| row.id == id);
            self.intents.set_state(&keys, State::Provisional(state.0));
        }
    }

    /// A removal on any branch ends the intents to invite its target. One that the log has recorded, and that this roster could not judge,
    /// is reported now if its invitee has no leaf in the log.
    pub(super) fn tell_of_unjudged_withdrawals(&mut self, departed: &Departed<'_>) {
        let Some(log) = self.decided_roster().filter(|_| self.follows_roster()) else { return };
        let is_recorded = |state: StateId| self.nodes.get(&state).is_some_and(|node| node.verdict.is_some());
        let is_out = |person: &Person| {
            departed.completes(&Target::Person(MemberId(person.as_bytes().to_vec())))
                && log.tree().devices.iter().all(|device| device.person() != person)
        };
        let unjudged = self.intents.rows().iter().filter(|row| row.provisional_in().is_some_and(is_recorded));
        let out = BTreeSet::from_iter(unjudged.filter_map(|row| invitee(&row.action)).filter(is_out));
        self.notices
            .extend(out.iter().map(|of| Notice::InvitationWithdrawn { member: of.as_bytes().to_vec() }));
    }

    /// A proposal to leave expires with its state. It is not repeated while a gateway has it behind other decisions of this client, which
    /// would be refused if the repetition reached the log first.
    pub(super) fn repeat_leave(&mut self) -> Result<(), Error> {
        let Some(current) = self.fork.current().filter(|_| self.record.leaving) else { return Ok(()) };
        let me = timeline::own_id(self.db)?;
        let is_own = |of: &&Handshake| matches!(&of.purpose, Purpose::Decision { author, .. } if author.client().as_bytes() == me);
        let is_elsewhere = |of: &Handshake| {
            of.is_commit && of.acts().next().is_some() && !self.descends(&current, &of.entry.as_state())
        };
        let is_stored = self.outbox.iter().all(OutboxItem::is_message);
        if !(is_stored && self.undecided_handshakes().filter(is_own).any(is_elsewhere)) {
            self.propose_again();
        }
        Ok(())
    }

    /// Whether the removal of this person's other devices has stated that they leave. A member may repair that before the proposal follows.
    pub(crate) fn has_decided_to_leave(&self, me: &ClientId) -> Result<bool, Error> {
        Ok(self.is_leaving() && self.outlook()?.is_some_and(|outlook| outlook.has_left(&Person::of(me))))
    }

    /// Whether another person's commit only carries out the leave of this person, who has asked for it on any device.
    pub(super) fn has_left_by(&self, committer: &[u8], me: &ClientId) -> bool {
        let own = Person::of(me);
        Person::named(committer).as_ref() != Some(&own)
            && self.decided_roster().is_some_and(|log| log.has_left(&own))
    }

    /// The log has this client's proposal to leave, and no leaf to remove. A Welcome that follows is a new invitation.
    pub(super) fn conclude_leave(&mut self) {
        let leave = self.intents.keys(|row| row.action == Action::Leave);
        self.intents.complete(&leave, &Committed::NothingToDo, None);
    }

    /// Ends the changes whose commits a `Stable` mark has made this client forget, or that only an evicted gateway has (`stranded`), without a
    /// verdict of its roster.
    pub(crate) fn conclude_forgotten_changes(&mut self, stranded: &BTreeSet<EntryId>) {
        let states = self.intents.rows().iter().filter_map(StoredIntent::provisional_in);
        let mut forgotten: BTreeSet<StateId> = states
            .filter(|state| !self.nodes.contains_key(state) || stranded.contains(&(*state).into()))
            .collect();
        // Whether an awaited invitee is added shows what the other rosters say.
        let awaited = self.decided_roster().into_iter().flat_map(Replica::awaited);
        let awaited: BTreeSet<_> = awaited.map(|device| device.person()).collect();
        for row in self
            .intents
            .rows()
            .iter()
            .filter(|row| invitee(&row.action).is_some_and(|of| awaited.contains(&of)))
        {
            row.provisional_in().iter().for_each(|state| _ = forgotten.remove(state));
        }
        let Some(log) = self.decided_roster().filter(|_| !forgotten.is_empty() && self.follows_roster())
        else {
            return;
        };
        let is_forgotten =
            |row: &StoredIntent| row.provisional_in().is_some_and(|state| forgotten.contains(&state));
        // Messages wait for a stranded ban.
        let is_repeated = |row: &StoredIntent| {
            row.action.removes().is_some()
                && row.provisional_in().is_some_and(|at| stranded.contains(&at.into()))
        };
        let lost =
            self.intents.keys(|row| is_forgotten(row) && !is_repeated(row) && !is_in_force(&row.action, log));
        self.intents.fail(&lost, roles::refused(Refusal::TooOld));
        self.intents.repeat_removals(is_forgotten);
        forgotten.into_iter().for_each(|state| self.intents.confirm_branch(state));
    }

    /// Must be called before the lost handshake is folded.
    pub(super) fn note_invited_twice(&mut self, lost: &Handshake, me: &ClientId) {
        let is_own = matches!(&lost.purpose, Purpose::Decision { author, .. } if author.client() == me)
            && lost.acts().next().is_some();
        let Some(log) = self.decided_roster().filter(|_| is_own) else { return };
        let twice = log
            .tree()
            .devices
            .iter()
            .filter(|of| lost.added.contains(of) && log.inviter_of(of.person()).is_some());
        let twice: Vec<_> = twice
            .map(|device| Notice::InvitedTwice { member: device.client().as_bytes().to_vec() })
            .collect();
        self.notices.extend(twice);
    }

    /// Tells an inviter of the people who stay out, because these devices cannot be added any more.
    pub(super) fn note_not_added(&mut self, gone: &[MemberId], me: &ClientId) {
        let Some(log) = self.decided_roster() else { return };
        let others = log.awaited().iter().filter(|device| !gone.contains(&device.client().into()));
        let present: BTreeSet<_> =
            log.tree().devices.iter().chain(others).map(|device| device.person()).collect();
        // A roster that has begun after an own invitation does not know its author.
        let unjudged = self.intents.rows().iter().filter(|row| row.provisional_in().is_some());
        let unjudged: BTreeSet<_> = unjudged.filter_map(|row| invitee(&row.action)).collect();
        let is_out = |person: Person| {
            !present.contains(&person)
                && (unjudged.contains(&person)
                    || ((log.was_invited_on_branch(&person)
                        || log.may_lack_decision_on(&Act::Invite(person.clone())))
                        && log.inviter_of(&person) == Some(&Person::of(me))))
        };
        let out: Vec<_> = gone.iter().filter(|id| Person::named(&id.0).is_some_and(is_out)).collect();
        self.notices.extend(out.into_iter().map(|id| Notice::InvitationWithdrawn { member: id.0.clone() }));
    }
}

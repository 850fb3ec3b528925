//! This client's replica of the roster (`group_log::merge`): the fold over the log, and then over the handshakes that it has read on
//! branches.

use std::{collections::BTreeSet, sync::Arc};

use group_log::{
    ClientId, Content, EntryId, StateId, flags,
    fork::BranchEntry,
    merge::{Act, AuthorDevice, Device, Handshake, Outcome, Person, Replica, Seen, SignedStatement, Tree},
};
use openmls::prelude::MlsGroup;

use super::{standing::includes, work::BranchWork};
use crate::{
    error::Error,
    groups::common::{device_of, devices, roles},
    limits::{MAX_SEEN_DECISIONS, MAX_UNDECIDED_HANDSHAKES},
    model::MemberId,
    store::{InheritedRemoval, Status, rosters::Merged, timeline},
};

pub(super) fn tree_of(mls: &MlsGroup) -> Tree {
    Tree { devices: devices(mls).map(|(_, device)| device).collect(), roles: roles::of(mls) }
}

/// Whether a commit neither changes members or roles, nor states anything.
fn only_rotates_keys(message: &[u8], before: &Tree, after: &Tree) -> bool {
    flags::authenticated_data(message).is_none_or(<[u8]>::is_empty) && before == after
}

/// The id of a handshake that prevails over all that have not seen it.
fn restriction(handshake: &Handshake) -> Option<EntryId> {
    handshake.acts().any(|act| !act.allows()).then_some(handshake.entry)
}

/// Whether a replica has started from a Welcome on a branch, and not from the log.
fn is_of_welcome(log: &Replica) -> bool {
    !log.roster().is_too_old(&Seen::default())
}

impl BranchWork<'_> {
    pub(super) fn edit_roster(&mut self) -> Option<&mut Merged> {
        self.has_roster_changed |= self.merged.is_some();
        self.merged.as_mut()
    }

    /// Later decisions have still seen the undecided restrictions.
    pub(super) fn forget_roster(&mut self) {
        self.fork.note_seen(self.seen_restrictions());
        self.has_roster_changed |= self.merged.take().is_some();
    }

    /// The roster of the log.
    pub(super) fn decided_roster(&self) -> Option<&Replica> {
        self.merged.as_ref().map(|merged| &*merged.log)
    }

    /// The roster after all handshakes that this client has read. It has nobody out because of a device that may be revoked.
    pub(super) fn outlook(&self) -> Result<Option<Arc<Replica>>, Error> {
        self.outlook_with(AuthorDevice::Unknown)
    }

    /// Only the gateway knows whether a device that the log has removed was revoked, or has signed out at its site. Its undecided
    /// invitations count, and `of_removers` says whether its restrictions do.
    pub(super) fn outlook_with(&self, of_removers: AuthorDevice) -> Result<Option<Arc<Replica>>, Error> {
        self.outlook_of(self.fork.current(), of_removers, |_| true)
    }

    /// The roster after those undecided handshakes that `count`, for a client that acts in `state`.
    pub(super) fn outlook_of(
        &self,
        state: Option<StateId>,
        of_removers: AuthorDevice,
        count: impl Fn(&Handshake) -> bool,
    ) -> Result<Option<Arc<Replica>>, Error> {
        let Some(Merged { log, undecided }) = &self.merged else { return Ok(None) };
        let head = self.record.state_id();
        let continues = |at: &StateId| *at != head && self.states.contains(&head) && self.descends(at, &head);
        let end = state.filter(continues).map(|at| self.look_at(&at, tree_of)).transpose()?;
        if undecided.is_empty() && end.is_none() {
            return Ok(Some(Arc::clone(log)));
        }
        let queue = undecided.iter().filter(|(handshake, _)| count(handshake)).map(|(handshake, anchor)| {
            let author = restriction(handshake).map_or(AuthorDevice::RetiredAfterwards, |_| of_removers);
            (handshake, self.anchor(&handshake.parent).max(*anchor), author)
        });
        Ok(Some(Arc::new(log.with_reports(self.record.seq, queue, end.as_ref()))))
    }

    pub(super) fn undecided_handshakes(&self) -> impl Iterator<Item = &Handshake> {
        self.merged.iter().flat_map(|merged| &merged.undecided).map(|(handshake, _)| handshake)
    }

    /// The newest undecided restrictions that this client knows of.
    pub(super) fn seen_restrictions(&self) -> Vec<EntryId> {
        let mut ids: Vec<_> =
            self.fork.seen().chain(self.undecided_handshakes().filter_map(restriction)).collect();
        ids.split_off(ids.len().saturating_sub(MAX_SEEN_DECISIONS))
    }

    /// The sequence number of a state's newest canonical ancestor, or 0.
    pub(super) fn anchor(&self, state: &StateId) -> u64 {
        let mut verdicts = self.line(state).filter_map(|at| self.nodes.get(&at)?.verdict);
        verdicts.find(|verdict| !verdict.dead).map_or(0, |verdict| verdict.seq)
    }

    /// Starts a roster if this client has none. A member on a branch only starts from the state of its Welcome.
    pub(super) fn start_roster(&mut self) -> Result<(), Error> {
        let Some(current) = self.fork.current().filter(|_| self.merged.is_none()) else { return Ok(()) };
        let head = self.record.state_id();
        let (seq, state) =
            if self.states.contains(&head) { (self.anchor(&head), head) } else { (0, current) };
        if self.record.status != Status::Joining
            && let Some(tree) = self.look_if_held(&state, tree_of)?
        {
            self.restart_roster(seq, tree);
        }
        Ok(())
    }

    pub(super) fn restart_roster(&mut self, seq: u64, tree: Tree) {
        let removals = std::mem::take(&mut self.fork.inherited_removals);
        let removed: BTreeSet<_> = removals.iter().map(|removal| &removal.member.0[..]).collect();
        let (gone, kept): (Vec<_>, Vec<_>) =
            tree.devices.iter().partition(|of| removed.contains(of.client().as_bytes()));
        let staying: BTreeSet<_> = kept.into_iter().map(Device::person).collect();
        let removal = |device: &Device| match staying.contains(device.person()) {
            true => Act::Exclude(device.clone()),
            false => Act::Remove(device.person().clone()),
        };
        let mut acts: Vec<_> = gone.into_iter().map(removal).collect();
        for addition in std::mem::take(&mut self.fork.inherited_additions) {
            let Some(device) = device_of(&addition.invitee.member, &addition.invitee.signature_key) else {
                continue;
            };
            acts.extend((!addition.is_new_device).then(|| Act::Invite(device.person().clone())));
            acts.push(Act::Admit(device));
        }
        let mut log = Replica::new(seq, tree);
        acts.iter().for_each(|act| log.inherit(act));
        let undecided = self.merged.take().map(|merged| merged.undecided).unwrap_or_default();
        (self.merged, self.has_roster_changed) = (Some(Merged { log: Arc::new(log), undecided }), true);
    }

    /// The log has arrived at a held state by commits that this client could not read.
    pub(super) fn rebase_roster(&mut self, state: &StateId, seq: u64) -> Result<(), Error> {
        // They have made the owed removals. A leaf with the same index and name is a new one.
        self.fork.owed.clear();
        // The roster lacks their decisions, even if they have led to the same tree, unless it has begun in that very state.
        let is_welcome = self.fork.welcome.is_some_and(|welcome| welcome.state == state.0);
        // A leaf in the log shows that a roster which has this client out has missed its invitation.
        let me = timeline::own_id(self.db)?;
        let kept = self.decided_roster().filter(|log| is_welcome && is_of_welcome(log) && includes(log, &me));
        if let Some(tree) = self.look_if_held(state, tree_of)?
            && kept.is_none_or(|log| *log.tree() != tree)
        {
            self.restart_roster(seq, tree);
        }
        Ok(())
    }

    /// What the next roster takes over from this one.
    pub(super) fn unrepaired_removals(&self) -> Result<Vec<InheritedRemoval>, Error> {
        let Some(outlook) = self.outlook()? else { return Ok(self.fork.inherited_removals.clone()) };
        // A new leaf shows that this client has missed a later decision about itself, or about its owner.
        let me = timeline::own_id(self.db)?;
        let returning = Person::named(&me).filter(|own| !outlook.holds(&Act::Invite(own.clone())));
        let is_back = |of: &Device| of.client().as_bytes() == me || Some(of.person()) == returning.as_ref();
        let excluded = outlook
            .tree()
            .devices
            .iter()
            .filter(|device| self.must_remove(&outlook, device) && !is_back(device));
        Ok(excluded.map(|device| InheritedRemoval { member: MemberId::from(device.client()) }).collect())
    }

    /// Whether this client removes a device's leaf without being asked. It leaves doubtful ones to the gateway, if that has a roster.
    pub(super) fn must_remove(&self, roster: &Replica, device: &Device) -> bool {
        roster.excludes(device)
            && (self.record.has_unverified_leaves() || !roster.roster().doubts_exclusion_of(device))
    }

    /// Whether the roster has every commit that leads to `state`. It lacks those from while a branch had this client out.
    pub(super) fn has_folded_up_to(&self, state: &StateId) -> bool {
        let head = self.record.state_id();
        if !self.states.contains(&head) {
            return self.decided_roster().is_some_and(is_of_welcome);
        }
        let queued: BTreeSet<_> = self.undecided_handshakes().map(|of| of.entry.as_state()).collect();
        self.line(state).take_while(|at| *at != head).all(|at| queued.contains(&at))
    }

    fn queue_handshake(&mut self, handshake: Handshake) {
        self.note_too_old_removals(&handshake);
        let anchor = self.anchor(&handshake.parent);
        let is_decided =
            self.nodes.get(&handshake.entry.as_state()).is_some_and(|node| node.verdict.is_some());
        // A Welcome brings its commit ahead of those that were made while this client was out.
        let (state, mut later) = (handshake.entry.as_state(), BTreeSet::new());
        if self.undecided_handshakes().any(|of| of.parent == state) {
            let descendants = self.undecided_handshakes().filter(|of| self.descends(&of.parent, &state));
            later.extend(descendants.map(|of| of.entry));
        }
        let Some(Merged { undecided, .. }) = self.edit_roster().filter(|_| !is_decided) else { return };
        let has_room = undecided.len() < MAX_UNDECIDED_HANDSHAKES;
        match undecided.iter_mut().find(|(known, _)| known.entry == handshake.entry) {
            Some(known) => *known = (handshake, anchor),
            None if has_room => {
                let descendants =
                    Vec::from_iter(undecided.extract_if(.., |(of, _)| later.contains(&of.entry)));
                undecided.push((handshake, anchor));
                undecided.extend(descendants);
            }
            None => {}
        }
    }

    fn is_queued(&self, id: &EntryId) -> bool {
        self.undecided_handshakes().any(|handshake| handshake.entry == *id)
    }

    /// The log has recorded a handshake.
    pub(super) fn take_handshake(&mut self, id: &EntryId) -> Option<(Handshake, u64)> {
        self.fork.note_recorded_decision(id);
        let index = self.undecided_handshakes().position(|handshake| handshake.entry == *id)?;
        Some(self.edit_roster()?.undecided.remove(index))
    }

    /// A commit outside the log leads from `before` to `after`.
    pub(super) fn note_commit(
        &mut self,
        (id, parent): (EntryId, StateId),
        (author, message): (&ClientId, &[u8]),
        (before, after): (&Tree, &Tree),
    ) {
        let place = (id, parent, self.anchor(&parent));
        self.queue_handshake(Handshake::commit(place, (author, message), before, after));
    }

    /// A member has proposed to leave the state `parent`.
    pub(super) fn note_leave(
        &mut self,
        id: EntryId,
        parent: StateId,
        (leaver, message): (&[u8], &[u8]),
        tree: &Tree,
    ) {
        if let Some(device) = tree.devices.iter().find(|device| device.client().as_bytes() == leaver) {
            let leave = Handshake::leave((id, parent, self.anchor(&parent)), device.clone(), tree);
            self.queue_handshake(leave.with_statement_of(message));
        }
    }

    /// A gateway has accepted a commit that this client may have made, or may be unable to process.
    pub(super) fn note_accepted_commit(&mut self, id: EntryId, entry: &BranchEntry) -> Result<(), Error> {
        if entry.is_commit()
            && !self.is_queued(&id)
            && let Some(handshake) = self.read_commit(id, entry)?
        {
            self.queue_handshake(handshake);
        }
        Ok(())
    }

    /// An undecided handshake that the roster lacks may state the removal of another member. The gateway then has this client remove
    /// them, and an invitation that follows must not count as concurrent.
    pub(super) fn note_unverified_removal(
        &mut self,
        id: EntryId,
        entry: &BranchEntry,
        me: &ClientId,
    ) -> Result<(), Error> {
        let Some(signed) = SignedStatement::of_handshake(&entry.content).filter(|_| !self.is_queued(&id))
        else {
            return Ok(());
        };
        let members = self.roster(self.fork.current())?.unwrap_or_default();
        let is_removed =
            |person| person != Person::of(me) && signed.statement.acts.contains(&Act::Remove(person));
        if members.ids().into_iter().filter_map(Person::named).any(is_removed) {
            self.fork.note_seen([id]);
        }
        Ok(())
    }

    /// Without both of its states, only its author's [signatures](super::signatures) say what a commit does.
    fn read_commit(&self, id: EntryId, entry: &BranchEntry) -> Result<Option<Handshake>, Error> {
        let (BranchEntry { parent, author, .. }, Content::Commit(commit)) = (entry, &entry.content) else {
            return Ok(None);
        };
        if self.states.contains(&id.as_state())
            && let Some(before) = self.look_if_held(parent, tree_of)?
        {
            let (place, after) = ((id, *parent, self.anchor(parent)), self.look_at(&id.as_state(), tree_of)?);
            return Ok(Some(Handshake::commit(place, (author, &commit.message), &before, &after)));
        }
        let added = self.verify_additions(entry)?;
        Ok(match self.verify_statement(entry, &commit.message)? {
            Some((author, statement)) => {
                let mut handshake = Handshake::stated(id, *parent, author, statement);
                handshake.added.extend(added);
                Some(handshake)
            }
            None => (!added.is_empty()).then(|| Handshake { added, ..Handshake::link(id, *parent) }),
        })
    }

    /// A proposal to leave whose state this client does not hold.
    fn read_leave(&self, id: EntryId, entry: &BranchEntry) -> Result<Option<Handshake>, Error> {
        let Content::Proposal { message } = &entry.content else { return Ok(None) };
        let verified = self.verify_statement(entry, message)?;
        Ok(verified.map(|(author, statement)| Handshake::stated_leave(id, entry.parent, author, statement)))
    }

    fn fold(
        &mut self,
        (seq, anchor): (u64, u64),
        handshake: &Handshake,
        outcome: Outcome<'_>,
        me: &ClientId,
    ) {
        let Some(Merged { log, .. }) = self.edit_roster() else { return };
        let notices = Arc::make_mut(log).record(seq, anchor, handshake, outcome);
        self.conclude_changes(handshake, &notices, me);
        if matches!(outcome, Outcome::Lost(_)) {
            self.tell_of_refused_removal(seq, &notices, me);
        }
    }

    /// Folds the commit at entry `seq`, which leads from the head to the held `state`.
    pub(super) fn fold_won(
        &mut self,
        seq: u64,
        state: StateId,
        (author, message): (&ClientId, &[u8]),
        me: &ClientId,
    ) -> Result<(), Error> {
        let head = self.record.state_id();
        self.take_handshake(&state.into());
        if !self.states.contains(&head) || self.merged.is_none() {
            return self.rebase_roster(&state, seq);
        }
        let (after, anchor) = (self.look_at(&state, tree_of)?, self.anchor(&head));
        let before = self.decided_roster().map(Replica::tree);
        if let Some(before) = before.filter(|before| !only_rotates_keys(message, before, &after)) {
            let handshake =
                Handshake::commit((state.into(), head, anchor), (author, message), before, &after);
            self.fold((seq, anchor), &handshake, Outcome::Won(&after), me);
            self.owe_name_to_invitees(&handshake, me);
        }
        Ok(())
    }

    /// Folds the proposal at entry `seq`, if it is one to leave.
    pub(super) fn fold_proposed(&mut self, seq: u64, id: &EntryId, me: &ClientId) {
        if let Some((handshake, anchor)) = self.take_handshake(id) {
            self.fold((seq, self.anchor(&handshake.parent).max(anchor)), &handshake, Outcome::Proposed, me);
        }
    }

    /// Folds an entry that the mark at `seq` lists.
    pub(super) fn fold_lost(
        &mut self,
        seq: u64,
        (id, body): (EntryId, Option<&BranchEntry>),
        author: AuthorDevice,
        me: &ClientId,
    ) -> Result<(), Error> {
        let (handshake, anchor) = match (self.take_handshake(&id), self.nodes.get(&id.as_state())) {
            (Some(queued), _) => queued,
            (None, Some(node)) => {
                let read = body.map(|body| self.read_commit(id, body)).transpose()?.flatten();
                (read.unwrap_or(Handshake::link(id, node.parent)), 0)
            }
            (None, None) => match body.map(|body| self.read_leave(id, body)).transpose()?.flatten() {
                Some(leave) => (leave, 0),
                None => return Ok(()),
            },
        };
        self.note_invited_twice(&handshake, me);
        self.note_too_old_removals(&handshake);
        let anchor = self.anchor(&handshake.parent).max(anchor);
        self.fold((seq, anchor), &handshake, Outcome::Lost(author), me);
        if let Some((body, Merged { log, .. })) = body.zip(self.edit_roster()) {
            Arc::make_mut(log).note_intruders(anchor, &handshake, &body.author, author);
        }
        body.into_iter().for_each(|body| self.keep_added_keys(id, body));
        Ok(())
    }

    /// Folds a `Stable` mark, after the states before it are deleted. An evicted gateway may never report their handshakes, so these lapse
    /// unless a repair is still due for them.
    pub(super) fn fold_stable(&mut self, position: u64) -> Result<(), Error> {
        let Some(outlook) = self.outlook()? else { return Ok(()) };
        self.lapse(|handshake| {
            handshake
                .added
                .iter()
                .all(|of| !outlook.awaited().contains(of) || outlook.tree().devices.contains(of))
        })?;
        if self.decided_roster().is_some_and(Replica::awaits_stable)
            && let Some(Merged { log, .. }) = self.edit_roster()
        {
            Arc::make_mut(log).forget(position);
        }
        Ok(())
    }

    /// Drops those of these undecided handshakes whose states are all deleted. None lapses while a removal waits, whose author may owe
    /// the leaf or the permission to it.
    fn lapse(&mut self, is_meant: impl Fn(&Handshake) -> bool) -> Result<(), Error> {
        let lapsed =
            self.undecided_handshakes().filter(|of| self.is_cut_off(&of.entry, &of.parent) && is_meant(of));
        let lapsed: BTreeSet<_> = lapsed.map(|of| of.entry).collect();
        let Some((outlook, log)) = self.outlook()?.zip(self.decided_roster()).filter(|_| !lapsed.is_empty())
        else {
            return Ok(());
        };
        let unread = self.removed_by_unread_decisions(|_| true);
        let waits = |device: &Device| {
            (outlook.excludes(device) || self.is_retired_elsewhere(&unread, &outlook, device))
                && !log.excludes(device)
        };
        if !outlook.tree().devices.iter().any(waits) {
            self.drop_undecided(&lapsed);
        }
        Ok(())
    }

    /// Later decisions have still seen the dropped ones.
    pub(super) fn drop_undecided(&mut self, entries: &BTreeSet<EntryId>) {
        if let Some(Merged { undecided, .. }) = self.edit_roster() {
            let dropped = undecided.extract_if(.., |(handshake, _)| entries.contains(&handshake.entry));
            let decisions = dropped.filter(|(handshake, _)| handshake.acts().next().is_some());
            let ids: Vec<_> = decisions.map(|(handshake, _)| handshake.entry).collect();
            self.fork.note_seen(ids);
        }
    }

    /// The gateway does not let these devices be added.
    pub(crate) fn give_up(&mut self, refused: &[MemberId], me: &ClientId) -> Result<(), Error> {
        self.lapse(|handshake| {
            handshake.acts().all(Act::allows)
                && handshake.added.iter().any(|of| refused.contains(&of.client().into()))
        })?;
        let gone = Vec::from_iter(refused.iter().filter(|id| self.awaits(id)).cloned());
        if gone.is_empty() {
            return Ok(());
        }
        self.note_not_added(&gone, me);
        if let Some(Merged { log, .. }) = self.edit_roster() {
            Arc::make_mut(log).give_up(|client| gone.contains(&client.into()));
        }
        Ok(())
    }
}

//! A DeMLS group as an operation sees it.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
};

use group_log::{EntryId, GroupId, Policy, StateId};
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;
use rusqlite::Connection;

use crate::{
    demls::{
        BranchStates, DemlsError, DemlsGroup, EpochState,
        limits::MAX_STATES_PER_GROUP,
        states::{SqliteRecords, StateChange},
    },
    error::Error,
    groups::common::{
        join_config,
        work::{Base, GroupView, Saved, lost, mls_group_id},
    },
    model::{Roster, timeline::Unsent},
    store::{
        Again, ForkRecord, GroupRecord, Notice, OutboxItem, Rank, Status,
        branch_entries::{self, KnownEntry},
        groups, history, messages, outbox,
        rosters::{self, Merged},
    },
};

/// One DeMLS group within a transaction: what an operation may look at and change.
pub(crate) struct BranchWork<'a> {
    pub(super) base: Base,
    pub(crate) fork: ForkRecord,
    /// The commits that are known, by the state that each leads to.
    pub(super) nodes: BTreeMap<StateId, KnownEntry>,
    pub(super) states: BranchStates,
    /// `None` while this client holds no state to start from.
    pub(super) merged: Option<Merged>,
    pub(super) has_roster_changed: bool,
    /// The state that was used last, open, and exactly as it is stored.
    last: Cell<Option<(StateId, DemlsGroup)>>,
    outbox_before: Vec<OutboxItem>,
    record_before: Option<GroupRecord>,
    pub(super) db: &'a Connection,
    pub(super) crypto: &'a RustCrypto,
}

/// What is kept in memory of such a group between operations.
pub(crate) struct OpenStates {
    states: BranchStates,
    nodes: BTreeMap<StateId, KnownEntry>,
    merged: Option<Merged>,
    id: StateId,
    pub(crate) last: DemlsGroup,
}

impl Deref for BranchWork<'_> {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.base
    }
}

impl DerefMut for BranchWork<'_> {
    fn deref_mut(&mut self) -> &mut Base {
        &mut self.base
    }
}

/// A group that this client has no state of. `old` is what it had before; messages and what waits to be sent are kept.
/// With `new_leaf_seq`, so are its [former](super::former) states.
pub(crate) fn begin<'a>(
    db: &'a Connection,
    crypto: &'a RustCrypto,
    group: GroupId,
    record: GroupRecord,
    old: Option<BranchWork<'a>>,
    new_leaf_seq: Option<u64>,
) -> Result<BranchWork<'a>, Error> {
    let states = BranchStates::open(&SqliteRecords::new(db), mls_group_id(&group)).map_err(damaged)?;
    let mut fork = ForkRecord::new(old.as_ref().map(|old| &old.fork));
    if let Some(old) = old.as_ref().filter(|old| new_leaf_seq.is_some() && !old.record.has_ended()) {
        (fork.removals, fork.inherited_removals) = (old.fork.removals.clone(), old.unrepaired_removals()?);
    }
    fork.note_seen(old.iter().flat_map(BranchWork::seen_restrictions));
    let mut base = Base::begin(group, record, old.as_deref());
    // After a Welcome from a branch the log is read from its beginning, so nothing is skipped.
    if let Some(old) =
        old.as_ref().filter(|old| base.record.seq > 0 && old.record.chain() != base.record.chain())
    {
        let (seq, rank) = (old.record.seq, Rank::after(old.record.last_number()));
        let was_member = !matches!(old.record.status, Status::Left(_) | Status::Closed);
        base.settled = history::settle_unseen(db, &base.group, seq, rank, was_member)?;
        base.abandon_provisional_names();
    }
    let (record_before, outbox_before, nodes) =
        old.map(|old| (old.record_before, old.outbox_before, old.nodes)).unwrap_or_default();
    let last = Cell::default();
    let mut work = BranchWork {
        base,
        fork,
        nodes,
        states,
        merged: None,
        has_roster_changed: true,
        last,
        outbox_before,
        record_before,
        db,
        crypto,
    };
    match new_leaf_seq {
        Some(seq) => work.retire_states(seq)?,
        None => work.forget_states()?,
    }
    Ok(work)
}

impl<'a> BranchWork<'a> {
    /// Takes up a group from the store.
    pub(crate) fn load(
        db: &'a Connection,
        crypto: &'a RustCrypto,
        group: &GroupId,
    ) -> Result<Option<Self>, Error> {
        let Some(record) = groups::read_record(db, group)? else { return Ok(None) };
        Self::resume(db, crypto, group, record, None).map(Some)
    }

    /// Takes up a group with the record as it is stored, and with what the last operation has left open.
    pub(crate) fn resume(
        db: &'a Connection,
        crypto: &'a RustCrypto,
        group: &GroupId,
        record: GroupRecord,
        open: Option<OpenStates>,
    ) -> Result<Self, Error> {
        let (states, nodes, merged, last) = match open {
            Some(OpenStates { states, nodes, merged, id, last }) => (states, nodes, merged, Some((id, last))),
            None => {
                let states =
                    BranchStates::open(&SqliteRecords::new(db), mls_group_id(group)).map_err(damaged)?;
                (states, branch_entries::commits(db, group)?, rosters::read(db, group)?, None)
            }
        };
        let outbox = outbox::read(db, &group.into())?;
        let mut work = BranchWork {
            merged,
            has_roster_changed: false,
            last: Cell::new(last),
            fork: record.fork.clone().unwrap_or_default(),
            nodes,
            states,
            outbox_before: outbox.clone(),
            record_before: Some(record.clone()),
            base: Base::new(group.clone(), record, outbox),
            db,
            crypto,
        };
        work.update_repairs()?;
        Ok(work)
    }

    /// Compares the current state with the roster, if either has changed since the group was loaded.
    fn update_repairs(&mut self) -> Result<(), Error> {
        self.start_roster()?;
        let is_same = |before: &GroupRecord| {
            (&before.status, before.leaving, before.proposals_pending)
                == (&self.record.status, self.record.leaving, self.record.proposals_pending)
                && before
                    .fork
                    .as_ref()
                    .is_some_and(|fork| fork.current() == self.fork.current() && fork.owed == self.fork.owed)
        };
        if self.has_roster_changed || !self.record_before.as_ref().is_some_and(is_same) {
            self.fork.repairs = self.find_repairs()?;
            self.fork.exclusion = self.find_exclusion()?;
            self.note_branch_roles()?;
            self.record.outdated |= self.has_to_replace_own_leaf()?;
        }
        Ok(())
    }

    /// Writes what is not written yet. Also returns what the next operation can go on with.
    pub(crate) fn save(mut self) -> Result<(Saved, Option<OpenStates>), Error> {
        if self.record.status == Status::Active
            && let Some(current) = self.fork.current()
        {
            self.record.proposals_pending = self.look_at(&current, MlsGroup::has_pending_proposals)?;
        }
        self.update_repairs()?;
        if self.has_roster_changed {
            rosters::write(self.db, &self.group, self.merged.as_ref())?;
        }
        if !self.record.leaving {
            self.fork.forget_proposals_to_leave();
        }
        self.record.fork = Some(self.fork.clone());
        let before = self.record_before.as_ref();
        let has_new_status = before.and_then(GroupRecord::exclusion) != self.record.exclusion()
            || before.is_some_and(GroupRecord::is_unknown_to_gateway) != self.record.is_unknown_to_gateway();
        let changed = self.record_before.as_ref() != Some(&self.record);
        if changed {
            groups::write_record(self.db, &self.group, &self.record)?;
        }
        outbox::write(self.db, &(&self.group).into(), &self.outbox_before, &self.outbox)?;
        let changed = changed || self.outbox != self.outbox_before;
        let (states, nodes, merged) = (self.states, self.nodes, self.merged);
        let open = self.last.into_inner().map(|(id, last)| OpenStates { states, nodes, merged, id, last });
        let mut saved = self.base.into_saved(self.db, changed)?;
        saved.has_new_status = has_new_status;
        Ok((saved, open))
    }

    /// Opens a state that is held. What is done to it is forgotten unless it is stored.
    pub(super) fn open(&self, state: &StateId) -> Result<DemlsGroup, Error> {
        match self.last.take() {
            Some((id, last)) if id == *state => Ok(last),
            other => {
                self.last.set(other);
                Ok(DemlsGroup::open(self.read(state)?)?)
            }
        }
    }

    /// A look at a state that is held. It stays open.
    pub(super) fn look_at<T>(&self, state: &StateId, look: impl FnOnce(&MlsGroup) -> T) -> Result<T, Error> {
        let opened = self.open(state)?;
        let seen = look(opened.mls());
        self.last.set(Some((*state, opened)));
        Ok(seen)
    }

    pub(crate) fn look_if_held<T>(
        &self,
        state: &StateId,
        look: impl FnOnce(&MlsGroup) -> T,
    ) -> Result<Option<T>, Error> {
        self.states.contains(state).then(|| self.look_at(state, look)).transpose()
    }

    pub(super) fn read(&self, state: &StateId) -> Result<EpochState, Error> {
        self.states.read(&SqliteRecords::new(self.db), state).map_err(damaged)
    }

    /// Stores states: all of them belong together.
    pub(super) fn store(&mut self, change: StateChange<'_>) -> Result<(), Error> {
        self.last.take();
        self.states.store(&mut SqliteRecords::new(self.db), change).map_err(damaged)
    }

    /// Stores one state again.
    pub(super) fn store_again(&mut self, state: StateId, mut opened: DemlsGroup) -> Result<(), Error> {
        self.store(StateChange::new().put(state, None, opened.state()?))?;
        self.last.set(Some((state, opened)));
        Ok(())
    }

    /// Deletes a state other than `needed` if no further one fits. It is taken from the middle: a site that was cut off has spoken in the
    /// oldest states, and everybody else speaks in the newest.
    pub(super) fn make_room(&mut self, needed: &StateId) -> Result<(), Error> {
        if self.states.ids().count() < MAX_STATES_PER_GROUP {
            return Ok(());
        }
        let pending = self.states.ids().filter(|state| self.states.is_pending(state));
        let mut kept: BTreeSet<_> =
            pending.flat_map(|state| [Some(state), self.states.parent(&state)]).flatten().collect();
        kept.extend([*needed, self.record.state_id()].into_iter().chain(self.fork.current()));
        let mut held: Vec<_> = self.states.ids().filter_map(|state| self.nodes.get(&state)).collect();
        held.sort_by_key(|node| node.epoch);
        held.drain(..held.len() / 2);
        held.retain(|node| !kept.contains(&node.id.as_state()));
        // The log may still go on through an undecided state.
        let decided = held.iter().find(|node| node.verdict.is_some());
        let Some(node) = decided.or(held.first()).map(|node| (*node).clone()) else { return Ok(()) };
        self.store(StateChange::new().delete(node.id.as_state()))?;
        // A processed commit without a state is one that removed this client.
        self.put_node(KnownEntry { processed: false, ..node })
    }

    /// Keeps what an entry carries while the log does not have it, behind all that arrived before.
    pub(super) fn keep_body(&mut self, id: &EntryId, body: &[u8]) -> Result<(), Error> {
        self.fork.arrivals += 1;
        Ok(branch_entries::keep_body(self.db, &self.group, id, body, self.fork.arrivals)?)
    }

    /// Keeps what is known of a commit or message.
    pub(super) fn put_node(&mut self, mut node: KnownEntry) -> Result<(), Error> {
        // An entry that arrived before its parent has too low an epoch.
        if let Some(parent) = self.nodes.get(&node.parent) {
            node.epoch = node.epoch.max(parent.epoch + u64::from(node.is_commit));
        }
        branch_entries::put(self.db, &self.group, &node)?;
        if node.is_commit {
            self.nodes.insert(node.id.as_state(), node);
        }
        Ok(())
    }

    pub(super) fn node(&self, id: &EntryId) -> Result<Option<KnownEntry>, Error> {
        match self.nodes.get(&id.as_state()) {
            Some(node) => Ok(Some(node.clone())),
            None => Ok(branch_entries::find(self.db, &self.group, id)?),
        }
    }

    pub(super) fn is_processed(&self, id: &EntryId) -> Result<bool, Error> {
        Ok(self.node(id)?.is_some_and(|node| node.processed))
    }

    /// Whether `ancestor` is `state` or comes before it, as far as commits are known.
    pub(super) fn descends(&self, state: &StateId, ancestor: &StateId) -> bool {
        self.line(state).any(|at| at == *ancestor)
    }

    /// The state and those it comes from, as far as commits are known.
    pub(super) fn line(&self, state: &StateId) -> impl Iterator<Item = StateId> + '_ {
        // Ids are hashes of their parents, so there is no way round in a circle.
        std::iter::successors(Some(*state), |at| self.nodes.get(at).map(|node| node.parent))
    }

    pub(super) fn is_in_log(&self, state: &StateId) -> bool {
        self.nodes.get(state).and_then(|node| node.verdict).is_some_and(|verdict| !verdict.dead)
    }

    /// The log says that the state, or one it comes from, has lost.
    pub(super) fn is_dead(&self, state: &StateId) -> bool {
        self.lost_by(state).next().is_some()
    }

    /// The entries that have put the state or its ancestors aside. Ancestors of a state of the log do not count: they may be former states.
    pub(super) fn lost_by(&self, state: &StateId) -> impl Iterator<Item = u64> + '_ {
        let verdicts = self.line(state).filter_map(|at| self.nodes.get(&at)?.verdict);
        verdicts.take_while(|verdict| verdict.dead).map(|verdict| verdict.seq)
    }

    /// The state that an active member acts in; a typed error for everybody else.
    pub(crate) fn active(&self) -> Result<StateId, Error> {
        self.check_active()?;
        self.fork.current().ok_or_else(lost)
    }

    /// This client stands in a state from now on (or nowhere), and tells who has come and gone by that.
    pub(super) fn stand(&mut self, state: Option<StateId>) -> Result<(), Error> {
        let (before, after) = (self.roster(self.fork.current())?, self.roster(state)?);
        let goes_back = self.fork.current().zip(state).is_some_and(|(from, to)| !self.descends(&to, &from));
        self.fork.set_current(state);
        if let (Some(before), Some(after)) = (before, after) {
            // A device that only the abandoned branch has removed, such as a revoked one, is not new.
            let former = self.record.former_members.iter().filter(|of| goes_back && after.contains(&of.key));
            let known = Vec::from_iter(former.map(|of| Notice::NewDevice { member: of.key.member.clone() }));
            let earlier = self.notices.len();
            self.tell_members(&before, &after);
            let told = self.notices.split_off(earlier);
            self.notices.extend(told.into_iter().filter(|notice| !known.contains(notice)));
        }
        Ok(())
    }

    /// The members of a state, if it is held.
    pub(crate) fn roster(&self, state: Option<StateId>) -> Result<Option<Roster>, Error> {
        let held = state.filter(|state| self.states.contains(state));
        held.map(|state| self.look_at(&state, Roster::of)).transpose()
    }

    pub(crate) fn use_public_handshakes(&mut self) -> Result<(), Error> {
        let current = self.active()?;
        let mut opened = self.open(&current)?;
        opened.set_configuration(&join_config(Policy { past_epochs: 0, ..self.record.policy() }, false))?;
        self.store_again(current, opened)
    }

    /// Membership is over: the secrets go.
    pub(crate) fn forget_state(&mut self, status: Status) -> Result<(), Error> {
        self.end(status);
        if self.record.has_ended() {
            let own = messages::end_provisional(
                self.db,
                &self.group,
                self.record.seq,
                Rank::after(self.record.last_number()),
            )?;
            self.note_failed(own, &Unsent::NotMember);
            self.report_lost_resends();
        }
        self.fork.owed.clear();
        if !self.record.moves_to_new_leaf() {
            return self.forget_states();
        }
        self.fork.inherited_removals = self.unrepaired_removals()?;
        self.forget_roster();
        self.retire_states(self.record.seq + 1)
    }

    /// Deletes all states, and what is known of the commits between them.
    pub(crate) fn forget_states(&mut self) -> Result<(), Error> {
        let all: Vec<_> = self.states.ids().collect();
        self.store(all.into_iter().fold(StateChange::new(), StateChange::delete))?;
        branch_entries::forget_all(self.db, &self.group)?;
        self.nodes.clear();
        self.forget_roster();
        self.fork.set_current(None);
        Ok(())
    }

    /// Those of these entries that were not taken in, so that what they carry is needed.
    pub(crate) fn not_taken_in(&self, ids: &[EntryId]) -> Result<Vec<EntryId>, Error> {
        let mut missing = Vec::new();
        for id in ids {
            if !self.is_processed(id)? {
                missing.push(*id);
            }
        }
        Ok(missing)
    }

    /// A look at the state that this client acts in.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&MlsGroup) -> T) -> Result<T, Error> {
        self.look_at(&self.active()?, look)
    }

    /// Whether this client acts in a state that is not the head of the log.
    pub(crate) fn is_on_branch(&self) -> bool {
        self.fork.current().is_some_and(|state| state != self.record.state_id())
    }

    /// The group as a user sees it.
    pub(crate) fn view(&self) -> Result<GroupView, Error> {
        let current = self.fork.current().filter(|_| self.record.status != Status::Joining);
        let of = |mls: &MlsGroup| GroupView { epoch: mls.epoch().as_u64(), ..self.base.view(Some(mls)) };
        let view = current.map(|state| self.look_at(&state, of)).transpose()?;
        Ok(GroupView {
            state_id: current.unwrap_or(self.record.state_id()),
            provisional: current.is_some() && self.is_on_branch(),
            retained_states: self.states.ids().count(),
            repairing: !(self.fork.owed.is_empty()
                && self.fork.repairs.is_empty()
                && Again::of(self.intents.rows()).is_empty()),
            ..view.unwrap_or_else(|| self.base.view(None))
        })
    }
}

fn damaged(error: crate::demls::states::StoreError) -> Error {
    DemlsError::from(error).into()
}

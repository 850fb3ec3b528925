//! A group as an operation sees it, whatever its kind: loaded, changed, and stored whole or not at all.
//!
//! The kind is chosen where a group is loaded, begun or joined. [`Work`] has what all kinds can do.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use concordat_proto::{gateway::v1::submit_response::Outcome, log::v1::Reason};
use group_log::{
    Accepted, ChainError, ChainVerifier, ClientId, GroupId, GroupKind, Policy, StateId,
    fork::{CommitFacts, Item, LogEntry},
    person::person_of,
};
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;
use rusqlite::Connection;

use crate::{
    AnyGroupId,
    branches::{self, BranchWork, Followed},
    client::Committed,
    error::Error,
    event::{Event, EventKind},
    group::{self, Draft, External, ExternalJoinReason, GroupWork, Invitation, Roster, members},
    identity::{Identity, client_id_of},
    intents::{Action, Ended, Origin, Queue, State, StoredIntent},
    limits::{MAX_BODY_BYTES, MAX_INTENTS, MAX_OUTBOX_MESSAGES},
    open::Open,
    provider::{Provider, Values},
    store::{
        GroupRecord, IDENTITY, LeftReason, NewMessage, Notice, OutboxItem, OutboxKind, Pending, PendingKind,
        Position, Resolution, Resolved, Resync, Status, StoreError, admins, groups, intents, messages,
        namespace, notices, outbox::Special, timeline,
    },
    wire,
};

/// One group within a transaction.
#[allow(clippy::large_enum_variant)] // There is one at a time.
pub(crate) enum Work<'a> {
    /// It has one state at a time.
    Single(GroupWork),
    /// It may have branches, and states side by side.
    Branching(BranchWork<'a>),
}

/// What an operation may look at and change in a group of any kind.
pub(crate) struct Base {
    pub(crate) group: GroupId,
    pub(crate) record: GroupRecord,
    pub(crate) outbox: Vec<OutboxItem>,
    pub(crate) intents: Queue,
    stored_intents: Vec<StoredIntent>,
    /// This operation has let somebody in who has to be sent the name.
    pub(crate) owes_name: bool,
    /// Messages decrypted by this operation that are not written yet.
    pub(crate) messages: Vec<NewMessage>,
    /// This operation has changed the history other than at its end.
    pub(crate) is_reordered: bool,
    /// What this operation has to tell, in order.
    pub(crate) events: Vec<EventKind>,
    pub(crate) notices: Vec<Notice>,
    pub(crate) new_leaves: Vec<group::MemberKey>,
    /// Entries that this operation has applied, and when they were accepted.
    times: Vec<(u64, u64)>,
    /// The admins' devices after some of these entries.
    pub(crate) admins: Vec<(u64, Vec<Vec<u8>>)>,
}

/// What there is to tell after an operation.
pub(crate) struct Saved {
    pub(crate) events: Vec<Event>,
    /// It has changed something that others may wait for.
    pub(crate) changed: bool,
    pub(crate) is_reordered: bool,
    pub(crate) ended: Vec<Ended>,
    /// It has stored failures of the user's intents.
    pub(crate) has_failures: bool,
}

impl<'a> Work<'a> {
    /// Takes up a group from the store, or from what the last operation has left open.
    pub(crate) fn load(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        group: &GroupId,
        open: Option<Open>,
    ) -> Result<Option<Self>, Error> {
        let Some(record) = groups::read_record(db, group)? else { return Ok(None) };
        let branching =
            |record, open| BranchWork::resume(db, crypto, group, record, open).map(Work::Branching);
        let mut work = match open {
            Some(Open::Single(open)) => Some(Work::Single(GroupWork::resume(group, record, *open))),
            Some(Open::Branching(open)) => Some(branching(record, Some(*open))?),
            None if record.may_branch() => Some(branching(record, None)?),
            None => GroupWork::load(db, crypto, group)?.map(Work::Single),
        };
        work.as_mut().map(|work| work.load_intents(db)).transpose()?;
        Ok(work)
    }

    /// Makes the first state of a group, and returns it; it is pending until the log has its create entry.
    pub(crate) fn create(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        me: &Identity,
        group: GroupId,
        kind: GroupKind,
        policy: Policy,
        private: bool,
    ) -> Result<(StateId, Self), Error> {
        if kind == GroupKind::Demls {
            let (state, work) = branches::create(db, crypto, me, group, policy, private)?;
            return Ok((state, Work::Branching(work)));
        }
        let provider = Provider::new(Arc::clone(crypto), Values::default());
        let (state, work) = group::create(provider, me, group, kind, policy, private)?;
        Ok((state, Work::Single(work)))
    }

    /// Joins by an external commit. Returns the state after it, which is held, and pending until the log has the commit.
    pub(crate) fn join_external(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        me: &Identity,
        external: External,
        private: bool,
        reason: ExternalJoinReason,
    ) -> Result<(StateId, Self), Error> {
        let (known, policy) = Work::last_known(db, crypto, &external.group)?;
        let is_new_stay = is_new_stay(db, &external.group)?;
        let published = external.read()?;
        if reason != ExternalJoinReason::Unvouched
            && known.as_ref().is_some_and(|known| !known.members.vouches_for(&**crypto, &published))
        {
            return Err(Error::foreign_state());
        }
        reason.check(&published.tree, me)?;
        let (state, mut work) = if external.kind == GroupKind::Demls {
            let (state, work) = branches::join_external(db, crypto, me, external, published, private)?;
            (state, Work::Branching(work))
        } else {
            let old = GroupWork::load(db, crypto, &external.group)?;
            let provider = Provider::new(Arc::clone(crypto), Values::default());
            let (state, work) = group::join_external(provider, me, external, published, old, private)?;
            (state, Work::Single(work))
        };
        work.load_intents(db)?;
        work.intents.resync();
        work.record.resync = known;
        work.record.join_reason = Some(reason);
        work.record.unconfirmed |= reason == ExternalJoinReason::Invited && is_new_stay;
        work.tell_longer_retention(policy.unwrap_or_default());
        Ok((state, work))
    }

    /// Joins by a Welcome. Returns whether that has used up the KeyPackage that it is for.
    pub(crate) fn join_welcome(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        invitation: Invitation,
        policy: Policy,
        private: bool,
    ) -> Result<(bool, Self), Error> {
        let (known, old_policy) = Work::last_known(db, crypto, &invitation.group)?;
        let known = known.filter(|_| !invitation.leaves_branch);
        let is_new_stay = is_new_stay(db, &invitation.group)?;
        let (seq, before) = (invitation.seq, namespace::values(db, IDENTITY)?);
        let provider = Provider::new(Arc::clone(crypto), before.clone());
        let (after, mut work) = if invitation.kind == GroupKind::Demls {
            let old = BranchWork::load(db, crypto, &invitation.group)?;
            let work = branches::join_welcome(db, crypto, &provider, invitation, old, policy, private)?;
            (provider.values(), Work::Branching(work))
        } else {
            let old = GroupWork::load(db, crypto, &invitation.group)?;
            let (after, work) = group::join_welcome(provider, invitation, old, policy, private)?;
            (after, Work::Single(work))
        };
        work.load_intents(db)?;
        work.intents.resync();
        work.record.leaving = false;
        if let Some(known) = known {
            // Anybody can make a Welcome from a published KeyPackage, and this one replaces a state that was held.
            let vouched = work.look(|mls| known.members.vouches_for_state(mls).then(|| Roster::of(mls)))?;
            work.record.resync = Some(known);
            work.finish_resync(seq, &vouched.ok_or_else(Error::foreign_state)?);
        }
        let own = work
            .look(|mls| mls.own_leaf_node().map(|leaf| client_id_of(leaf.credential()).to_vec()))
            .ok()
            .flatten();
        let is_by_own_device = own
            .zip(work.record.inviter.as_ref())
            .is_some_and(|(own, by)| person_of(&own) == person_of(&by.0));
        work.record.unconfirmed |= is_new_stay && !is_by_own_device;
        work.tell_longer_retention(old_policy.unwrap_or_default());
        namespace::write(db, IDENTITY, &before, &after)?;
        Ok((before != after, work))
    }

    /// The members of the last state that this client held, if it is still a member; and the policy, if it knows the group at all.
    fn last_known(
        db: &Connection,
        crypto: &Arc<RustCrypto>,
        group: &GroupId,
    ) -> Result<(Option<Resync>, Option<Policy>), Error> {
        let Some(work) = Work::load(db, crypto, group, None)? else { return Ok((None, None)) };
        let members = match &work {
            _ if !matches!(work.record.status, Status::Active | Status::Stuck { .. }) => None,
            Work::Single(work) => work.mls.as_ref().map(Roster::of),
            Work::Branching(work) => work.roster(work.fork.current())?,
        };
        let held = members.map(|members| Resync { seq: work.record.seq, members });
        Ok((held.or_else(|| work.record.resync.clone()), Some(work.record.policy())))
    }

    /// Writes what has changed.
    pub(crate) fn save(self, db: &Connection) -> Result<Saved, Error> {
        Ok(self.suspend(db)?.0)
    }

    /// Writes what has changed, and returns what the next operation can go on with once the transaction is committed.
    pub(crate) fn suspend(mut self, db: &Connection) -> Result<(Saved, Option<Open>), Error> {
        self.remember_keys(db)?;
        self.remember_peer(db)?;
        if !self.record.has_admin_history {
            self.note_admins()?;
        }
        self.tell_name();
        match self {
            Work::Single(work) => {
                work.save(db).map(|(saved, open)| (saved, open.map(Box::new).map(Open::Single)))
            }
            Work::Branching(work) => {
                work.save().map(|(saved, open)| (saved, open.map(Box::new).map(Open::Branching)))
            }
        }
    }

    /// Applies the next entry of the log. An entry that was applied before changes nothing.
    ///
    /// An error means that the entry does not follow from what was applied before, or that this client's own state is damaged; the caller
    /// keeps nothing then. A message that cannot be read is an event, not an error: it must not hold up the group. A commit that cannot be
    /// processed stops this client, and nobody else ([`Status::Stuck`]).
    pub(crate) fn apply(&mut self, followed: &Followed, me: &ClientId) -> Result<(), Error> {
        if followed.entry.seq <= self.record.seq || !self.record.takes_part() {
            return Ok(());
        }
        let (notices, events, head) = (self.notices.len(), self.events.len(), self.record.state_id());
        if !self.record.has_admin_history {
            self.note_admins()?;
        }
        match self {
            Work::Single(work) => group::apply(work, &followed.entry, me)?,
            Work::Branching(work) => branches::apply(work, followed, me)?,
        }
        self.heed_own_devices(notices, events, me);
        if self.record.state_id() != head {
            self.note_admins()?;
        }
        if followed.accepted_ms > 0 {
            self.times.push((followed.entry.seq, followed.accepted_ms));
        }
        Ok(())
    }

    /// Applies this client's own pending create or commit as the entry that the gateway's answer describes. Returns false if the log itself
    /// has to be read.
    pub(crate) fn apply_own(&mut self, accepted: &Accepted, me: &ClientId) -> Result<bool, Error> {
        let record = &self.record;
        let Some(pending) = record.pending.as_ref().filter(|_| accepted.seq == record.seq + 1) else {
            return Ok(accepted.seq <= record.seq);
        };
        let (epoch, state_id) = (pending.epoch, pending.state_id());
        let entry = |content| LogEntry {
            seq: accepted.seq,
            chain: accepted.chain,
            epoch,
            state_id,
            author: Some(me.clone()),
            item: Item::Content(content),
            facts: CommitFacts::default(),
            bodies: Vec::new(),
        };
        // The chain hash tells which it is. Neither, if the gateway wrote it under another name.
        let mut entries = wire::pending_contents(pending, record).into_iter().map(entry);
        let Some(entry) = entries.find(|entry| self.verify(entry).is_ok()) else { return Ok(false) };
        self.apply(&Followed { entry, owed_leaves: Vec::new(), accepted_ms: 0 }, me).map(|()| true)
    }

    /// Builds a commit that does what is left of `draft` in the state that this client acts in. Returns the state that it leads to, or
    /// nothing if there is nothing left to do.
    pub(crate) fn build_commit(
        &mut self,
        draft: &Draft,
        me: &Identity,
        now_ms: u64,
    ) -> Result<Option<StateId>, Error> {
        let built = match self {
            Work::Single(work) => group::build_commit(work, draft, me),
            Work::Branching(work) => branches::build_commit(work, draft, me),
        };
        let keeps_keys = match self {
            Work::Single(work) => work
                .mls
                .as_ref()
                .and_then(MlsGroup::pending_commit)
                .is_some_and(|commit| commit.update_path_leaf_node().is_none()),
            Work::Branching(_) => false,
        };
        let keys_since_ms = self.record.keys_since_ms.filter(|_| keeps_keys);
        self.record.date_pending(keys_since_ms.unwrap_or(now_ms));
        built
    }

    /// Another commit has to be made instead of the pending one that leads to `state`. Where there are branches it is kept all the same: only
    /// the log decides.
    pub(crate) fn set_aside(&mut self, state: StateId) -> Result<(), Error> {
        if self.record.pending_to(state).is_none() {
            return Ok(());
        }
        self.resolve(Resolution::SetAside);
        match self {
            Work::Single(work) => work.drop_pending_commit(),
            Work::Branching(_) => Ok(()),
        }
    }

    /// The group takes public handshakes only. Returns false if this client's are public already.
    pub(crate) fn use_public_handshakes(&mut self) -> Result<bool, Error> {
        if self.look(|mls| mls.configuration().wire_format_policy() == group::wire_format(false))? {
            return Ok(false);
        }
        match self {
            Work::Single(work) => work.use_public_handshakes()?,
            Work::Branching(work) => work.use_public_handshakes()?,
        }
        self.outbox.iter_mut().filter(|item| !item.is_message()).for_each(OutboxItem::forget_message);
        Ok(true)
    }

    /// A commit was refused, perhaps because of what another member proposed: that must not keep this client from committing and sending.
    /// Returns whether the next commit of this epoch will be a different one.
    pub(crate) fn skip_proposals(&mut self, epoch: u64) -> Result<bool, Error> {
        let has_other = self.look(|mls| !mls.pending_proposals().all(group::is_removal))?;
        Ok(has_other && self.record.proposals_refused_in.replace(epoch) != Some(epoch))
    }

    /// The pending commit that leads to `state` was refused for good. Returns whether an intent has failed with `error`.
    pub(crate) fn abandon(&mut self, state: StateId, error: Error) -> Result<bool, Error> {
        let is_create =
            self.record.pending_to(state).is_some_and(|pending| pending.kind == PendingKind::Create);
        let keys = self.intents.in_commit(state);
        self.intents.refuse(&keys, error);
        let is_reported = is_create || !keys.is_empty();
        match self.record.status {
            Status::Joining => self.forget_state(Status::Left(LeftReason::NeverJoined))?,
            _ => self.set_aside(state)?,
        }
        Ok(is_reported)
    }

    /// The head of the outbox, encrypted in the state that this client acts in unless it is encrypted already.
    pub(crate) fn encrypt_first_item(&mut self, me: &Identity) -> Result<Option<OutboxItem>, Error> {
        if let Some(id) = self.outbox.first().filter(|item| item.message.is_empty()).map(|item| item.id) {
            match self {
                Work::Single(work) => group::encrypt(work, id, me)?,
                Work::Branching(work) => branches::encrypt(work, id, me)?,
            }
        }
        Ok(self.outbox.first().cloned())
    }

    /// A gateway answered what became of an item of the outbox.
    pub(crate) fn answered(
        &mut self,
        item: &OutboxItem,
        outcome: &Outcome,
        me: &ClientId,
    ) -> Result<(), Error> {
        // The stored item forgets its epoch if this client is removed while the answer is on its way.
        if let Some(stored) =
            self.outbox.iter_mut().find(|stored| stored.id == item.id && stored.message.is_empty())
        {
            stored.epoch = item.epoch;
        }
        match (self, outcome) {
            (Work::Branching(work), outcome) => branches::answered(work, item, outcome, me),
            (Work::Single(work), Outcome::Accepted(accepted)) => {
                group::sent(work, item.id, item.entry_id(), accepted.seq, me.as_bytes());
                Ok(())
            }
            _ => Err(Error::Protocol("a response that is not valid for a message in this group".into())),
        }
    }

    /// A look at the state that this client acts in.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&MlsGroup) -> T) -> Result<T, Error> {
        match self {
            Work::Single(work) => work.active().map(look),
            Work::Branching(work) => work.look(look),
        }
    }

    /// The group as a user sees it.
    pub(crate) fn view(&self) -> Result<GroupView, Error> {
        match self {
            Work::Single(work) => Ok(work.view(work.mls.as_ref())),
            Work::Branching(work) => work.view(),
        }
    }

    /// Membership is over: the secrets go.
    pub(crate) fn forget_state(&mut self, status: Status) -> Result<(), Error> {
        match self {
            Work::Single(work) => {
                work.forget_state(status);
                Ok(())
            }
            Work::Branching(work) => work.forget_state(status),
        }
    }
}

impl Deref for Work<'_> {
    type Target = Base;

    fn deref(&self) -> &Base {
        match self {
            Work::Single(work) => work,
            Work::Branching(work) => work,
        }
    }
}

impl DerefMut for Work<'_> {
    fn deref_mut(&mut self) -> &mut Base {
        match self {
            Work::Single(work) => work,
            Work::Branching(work) => work,
        }
    }
}

impl Base {
    pub(crate) fn new(group: GroupId, record: GroupRecord, outbox: Vec<OutboxItem>) -> Self {
        Base {
            group,
            record,
            outbox,
            intents: Queue::default(),
            stored_intents: Vec::new(),
            owes_name: false,
            messages: Vec::new(),
            is_reordered: false,
            events: Vec::new(),
            notices: Vec::new(),
            new_leaves: Vec::new(),
            times: Vec::new(),
            admins: Vec::new(),
        }
    }

    /// Begins with a new state of a group, in place of what there was. What waits to be sent is kept.
    pub(crate) fn begin(group: GroupId, mut record: GroupRecord, old: Option<&Base>) -> Self {
        let mut outbox = Vec::new();
        if let Some(old) = old {
            record.next_item = old.record.next_item;
            record.former_members.clone_from(&old.record.former_members);
            record.unconfirmed = old.record.unconfirmed;
            record.last_stay_end = match old.record.status {
                Status::Left(LeftReason::NeverJoined) => old.record.last_stay_end,
                // One commit can end a stay and begin the next.
                _ if has_ended(&old.record) => old.record.seq.saturating_sub(1),
                _ => old.record.last_stay_end,
            };
            record.inviter.clone_from(&old.record.inviter);
            record.name.clone_from(&old.record.name);
            record.provisional_names.clone_from(&old.record.provisional_names);
            record.number_after(&old.record);
            outbox.clone_from(&old.outbox);
        }
        let mut base = Base::new(group, record, outbox);
        base.keep_messages();
        base
    }

    fn load_intents(&mut self, db: &Connection) -> Result<(), Error> {
        self.stored_intents = intents::read(db, Some(&self.group))?;
        self.intents = Queue::new(self.stored_intents.clone());
        Ok(())
    }

    /// Stores intents as a new call, and returns its id.
    pub(crate) fn push_intents(&mut self, origin: Origin, is_whole: bool, actions: Vec<Action>) -> u64 {
        let id = self.record.next_item;
        self.record.next_item += 1;
        self.intents.push(id, origin, is_whole, actions);
        id
    }

    /// Whether the user may store so many more intents. A member that has lost its place may: it gets them done after its resync.
    pub(crate) fn check_room_for_intents(&self, count: usize) -> Result<(), Error> {
        if !matches!(self.record.status, Status::Active | Status::Stuck { .. } | Status::Joining)
            && !self.record.moves_to_new_leaf()
        {
            self.check_active()?;
        }
        match self.intents.rows().len() + count {
            got if got > MAX_INTENTS => Err(Error::IntentTooLarge { limit: MAX_INTENTS, got }),
            _ => Ok(()),
        }
    }

    /// Whether the user has asked to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        self.intents.has(&Action::Leave)
    }

    /// Resolves the pending commit, if there is one, and with it its intents.
    pub(crate) fn resolve(&mut self, resolution: Resolution) -> Option<Pending> {
        let pending = self.record.pending.take()?;
        let state = pending.state_id();
        let keys = self.intents.in_commit(state);
        let rows = self.intents.rows().iter().filter(|row| row.state == State::InCommit(state.0));
        let attempts = rows.map(|row| row.attempts).max().unwrap_or(1);
        match resolution {
            Resolution::Merged { seq, epoch } => {
                let kept_as = (!self.record.may_branch()).then_some(State::Voidable(epoch));
                self.intents.complete(&keys, &Committed::Accepted { seq, epoch, attempts }, kept_as);
            }
            Resolution::Provisional { epoch } => {
                let kept_as = Some(State::Provisional(state.0));
                self.intents.complete(&keys, &Committed::Provisional { epoch, attempts }, kept_as);
            }
            Resolution::Superseded { .. } => self.intents.lose_commit(state, false),
            Resolution::SetAside => self.intents.lose_commit(state, true),
        }
        if let Resolution::Merged { .. } | Resolution::Provisional { .. } = resolution {
            self.record.keys_since_ms = pending.made_ms;
            self.owes_name |= !pending.recipients.is_empty();
            if pending.kind == PendingKind::Commit && self.record.turns().is_ok_and(|turns| turns.is_some()) {
                self.push_intents(Origin::Upkeep, false, vec![Action::RenewTurns]);
            }
        }
        self.record.resolved = Some(Resolved::new(state, resolution));
        Some(pending)
    }

    /// What waits was made for a state that is no longer held.
    fn keep_messages(&mut self) {
        self.outbox.retain(OutboxItem::is_message);
        self.outbox.iter_mut().for_each(OutboxItem::forget_message);
    }

    /// Membership is over.
    pub(crate) fn end(&mut self, status: Status) {
        self.record.status = status;
        self.record.pending = None;
        self.record.leaving = false;
        self.record.resync = None;
        self.close_intents();
        self.keep_messages();
    }

    /// Ends the intents of a client that is out of the group. One that only moves to a new leaf keeps them.
    pub(crate) fn close_intents(&mut self) {
        if self.record.moves_to_new_leaf() {
            self.intents.resync();
        } else if let Err(error) = self.check_active() {
            self.intents.close(error);
        }
    }

    /// A typed error for everybody but an active member.
    pub(crate) fn check_active(&self) -> Result<(), Error> {
        if let Some(lost) = self.record.place_lost() {
            return Err(lost);
        }
        let why = match &self.record.status {
            Status::Active => return Ok(()),
            Status::Stuck { reason, .. } => reason,
            Status::Waiting => "it was added on a branch that lost; wait for a member to add it again",
            Status::Joining => "joining is not finished; synchronize first",
            Status::Left(LeftReason::Removed { .. } | LeftReason::RemovedUnseen) => {
                "it was removed; ask a member to invite it again"
            }
            Status::Left(_) => "it has left; ask a member to invite it again",
            Status::Closed => "the group was closed; create a new one",
        };
        Err(Error::NotMember(why.into()))
    }

    /// Checks that an entry follows from what was applied before. Returns the position after it.
    pub(crate) fn verify(&self, entry: &LogEntry) -> Result<Position, ChainError> {
        let record = &self.record;
        let before = (record.seq > 0).then(|| (record.epoch, record.state_id()));
        let mut verifier = ChainVerifier::after(record.seq, record.chain(), before);
        verifier.push_item(entry)?;
        let (epoch, state) = verifier.position().unwrap_or((entry.epoch, entry.state_id));
        Ok(Position { seq: entry.seq, chain: entry.chain, epoch, state })
    }

    /// Adds a message to the outbox. It is encrypted when its turn comes, in the state of that moment. Returns its number.
    pub(crate) fn enqueue(&mut self, body: Vec<u8>, special: Option<Special>) -> Result<u64, Error> {
        self.check_room()?;
        if body.len() > MAX_BODY_BYTES {
            return Err(Error::TooLong { limit: MAX_BODY_BYTES, got: body.len() });
        }
        self.record.unconfirmed = false;
        Ok(self.push_item(OutboxKind::Message, body, special))
    }

    /// Whether the outbox takes one more message.
    pub(crate) fn check_room(&self) -> Result<(), Error> {
        // A client that is about to be added again keeps its messages until then.
        if self.record.status != Status::Waiting {
            self.check_active()?;
        }
        if self.is_leaving() {
            return Err(Error::Leaving);
        }
        if self.outbox.len() >= MAX_OUTBOX_MESSAGES {
            return Err(Error::OutboxFull { limit: MAX_OUTBOX_MESSAGES, got: self.outbox.len() });
        }
        Ok(())
    }

    /// This client wants to be removed: its proposal goes into the outbox. A proposal holds for one epoch; see
    /// [`propose_again`](Base::propose_again).
    pub(crate) fn enqueue_leave(&mut self) -> Result<(), Error> {
        self.check_active()?;
        self.record.leaving = true;
        self.propose_again();
        Ok(())
    }

    /// The state of the last proposal to leave is left behind, and this client is still a member: it goes on asking.
    pub(crate) fn propose_again(&mut self) {
        if self.record.leaving {
            self.outbox.retain(OutboxItem::is_message);
            self.push_item(OutboxKind::Leave, Vec::new(), None);
        }
    }

    /// Adds something to the outbox. Returns its number.
    pub(crate) fn push_item(&mut self, kind: OutboxKind, body: Vec<u8>, special: Option<Special>) -> u64 {
        let id = self.record.next_item;
        self.record.next_item += 1;
        let mut item = OutboxItem::new(id, kind, body);
        item.special = special;
        self.outbox.push(item);
        id
    }

    /// The item of the outbox that this message was made of.
    pub(crate) fn own_item(&self, message: &[u8]) -> Option<u64> {
        self.outbox
            .iter()
            .find(|item| !item.message.is_empty() && item.message == message)
            .map(|item| item.id)
    }

    /// Takes an item out of the outbox.
    pub(crate) fn take_item(&mut self, id: u64) -> Option<OutboxItem> {
        let index = self.outbox.iter().position(|item| item.id == id)?;
        Some(self.outbox.remove(index))
    }

    /// A gateway does not take an item as it was made, and does not have it: it is made again in the state that this client acts in now.
    /// Returns false if that is no use, because the gateway has yet to hear of a state.
    pub(crate) fn make_again(&mut self, item: &OutboxItem, reason: Option<Reason>) -> Result<bool, Error> {
        self.check_active()?;
        let stands_in = self.record.stands_in();
        let waits = match self.record.may_branch() {
            false => reason == Some(Reason::EpochAhead),
            // It was brought to the gateway, and becomes canonical, or not, soon.
            true => {
                stands_in == Some(item.state_id())
                    && stands_in != Some(self.record.state_id())
                    && reason != Some(Reason::DeadBranch)
            }
        };
        let is_same = |own: &&mut OutboxItem| own.id == item.id && own.message == item.message;
        let same = self.outbox.iter_mut().find(is_same).filter(|_| !waits);
        Ok(same.map(OutboxItem::forget_message).is_some())
    }

    /// An item of the outbox was refused for good: it must not be in the way of the next.
    pub(crate) fn give_up(&mut self, id: u64, error: Error) {
        let Some(item) = self.take_item(id) else { return };
        if item.is_said() || item.is_resend() {
            self.events
                .push(EventKind::MessageRefused { body: item.body.clone(), reason: error.to_string() });
        } else if !item.is_message() {
            self.record.leaving = false;
            let leave = self.intents.keys(|intent| intent.action == Action::Leave);
            self.intents.fail(&leave, error);
        }
    }

    /// Stores the intents, the notices and the times of messages, which are written by now, and returns what there is to tell.
    pub(crate) fn into_saved(mut self, db: &Connection, mut changed: bool) -> Result<Saved, Error> {
        changed |= intents::write(db, Some(&self.group), &self.stored_intents, self.intents.rows())?;
        let ended = self.intents.take_ended();
        let has_failures = intents::keep_failures(db, Some(&self.group), &ended)?;
        for (seq, accepted_ms) in &self.times {
            messages::date(db, &self.group, *seq, *accepted_ms)?;
        }
        for notice in &self.notices {
            notices::write(db, &self.group, notice, self.record.seq)?;
        }
        if changed || !self.events.is_empty() || !self.admins.is_empty() {
            let group = AnyGroupId::from(&self.group);
            self.admins.into_iter().try_for_each(|(seq, devices)| admins::write(db, &group, seq, devices))?;
            timeline::catch_up(db, &group, self.record.seq)?;
        }
        let group = self.group;
        let events = self.events.into_iter().map(|kind| Event { group: group.clone(), kind }).collect();
        Ok(Saved { events, changed, is_reordered: self.is_reordered, ended, has_failures })
    }

    /// The group as a user sees it, with the state that this client acts in.
    pub(crate) fn view(&self, mls: Option<&MlsGroup>) -> GroupView {
        let mls = mls.filter(|_| self.record.status != Status::Joining);
        let mut member_ids: Vec<_> = mls.map(members).unwrap_or_default().into_iter().map(|m| m.1).collect();
        member_ids.sort();
        GroupView {
            group: self.group.clone(),
            kind: self.record.kind(),
            policy: self.record.policy(),
            status: self.record.status.clone(),
            seq: self.record.seq,
            epoch: self.record.epoch,
            state_id: self.record.state_id(),
            epoch_authenticator: mls.map(authenticator).unwrap_or_default(),
            members: member_ids,
            joined_epoch: self.record.joined_epoch,
            commit_pending: self.record.pending.is_some(),
            proposals_pending: self.record.proposals_pending,
            leaving: self.is_leaving(),
            outbox: self.outbox.len(),
            provisional: false,
            retained_states: usize::from(mls.is_some()),
            repairing: false,
        }
    }
}

/// A snapshot of a group, for display to a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    /// The group.
    pub group: GroupId,
    /// The kind of group.
    pub kind: GroupKind,
    /// The group's policy.
    pub policy: Policy,
    /// This client's membership status.
    pub status: Status,
    /// The sequence number of the last applied entry.
    pub seq: u64,
    /// The MLS epoch after that entry.
    pub epoch: u64,
    /// The id of the state after that entry.
    pub state_id: StateId,
    /// The epoch authenticator (RFC 9420 section 8.7), which is equal for all members in the same state.
    /// Empty if this client is not a member.
    pub epoch_authenticator: Vec<u8>,
    /// The identities of all members, sorted. Empty if this client is not a member.
    pub members: Vec<Vec<u8>>,
    /// The epoch in which this client joined.
    pub joined_epoch: u64,
    /// Whether this client has a commit whose outcome is not known yet.
    pub commit_pending: bool,
    /// Whether a proposal is waiting to be committed.
    pub proposals_pending: bool,
    /// Whether this client has asked to be removed.
    pub leaving: bool,
    /// The number of messages in the outbox.
    pub outbox: usize,
    /// Whether the state is on a branch, so that the log has yet to decide its outcome. DeMLS groups only.
    pub provisional: bool,
    /// The number of group states that this client stores. It exceeds one only in DeMLS groups, until the log
    /// is marked `Stable`.
    pub retained_states: usize,
    /// Whether changes from a losing branch still have to be repeated. DeMLS groups only.
    pub repairing: bool,
}

/// Whether joining begins a new stay in the group, which needs the user's consent again.
fn is_new_stay(db: &Connection, group: &GroupId) -> Result<bool, Error> {
    Ok(groups::read_record(db, group)?.is_none_or(|record| has_ended(&record)))
}

fn has_ended(record: &GroupRecord) -> bool {
    match record.status {
        Status::Left(LeftReason::Removed { .. }) => !record.has_new_leaf,
        Status::Left(_) | Status::Closed => true,
        _ => false,
    }
}

/// A group's id in OpenMLS' type.
pub(crate) fn mls_group_id(group: &GroupId) -> openmls::prelude::GroupId {
    openmls::prelude::GroupId::from_slice(group.as_bytes())
}

pub(crate) fn authenticator(mls: &MlsGroup) -> Vec<u8> {
    mls.epoch_authenticator().as_slice().to_vec()
}

/// The state that an active member acts in has to be there.
pub(crate) fn lost() -> Error {
    StoreError::damaged("state of a group", "it is missing").into()
}

//! This client's pending commit: building it, and applying its outcome.

use concordat_proto::log::v1::Reason;
use group_log::{
    Accepted, ClientId, StateId,
    fork::{CommitFacts, Item, LogEntry},
};
use openmls::prelude::MlsGroup;

use super::{Base, Work};
use crate::{
    error::Error,
    event::EventKind,
    groups::{
        common::{self, Draft, identity::Identity, wire},
        demls::{self, Followed},
        mls,
    },
    intents::{Action, Origin, State},
    model::{Committed, LeftReason},
    store::{OutboxItem, Pending, PendingKind, Resolution, Resolved, Status},
};

impl Work<'_> {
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
        self.apply(
            &Followed {
                entry,
                owed_leaves: Vec::new(),
                author_devices: Vec::new(),
                standings: Vec::new(),
                accepted_ms: 0,
            },
            me,
        )
        .map(|()| true)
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
            Work::Single(work) => mls::build_commit(work, draft, me),
            Work::Branching(work) => {
                work.active().and_then(|state| demls::build_commit(work, state, draft, me))
            }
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
        if self.look(|mls| mls.configuration().wire_format_policy() == common::wire_format(false))? {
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
        let has_other = self.look(|mls| !mls.pending_proposals().all(common::is_removal))?;
        Ok(has_other && self.record.proposals_refused_in.replace(epoch) != Some(epoch))
    }

    /// The pending commit that leads to `state` was refused for good. Returns whether an intent has failed with `error`.
    pub(crate) fn abandon(&mut self, state: StateId, error: Error) -> Result<bool, Error> {
        let is_create =
            self.record.pending_to(state).is_some_and(|pending| pending.kind == PendingKind::Create);
        let keys = self.intents.in_commit(state);
        let is_denied = matches!(&error, Error::Call(call) if call.reason == Some(Reason::PermissionDenied));
        self.intents.refuse(&keys, error);
        let is_reported = is_create || !keys.is_empty();
        match self.record.status {
            Status::Joining => self.end_refused_join(is_denied)?,
            _ => self.set_aside(state)?,
        }
        Ok(is_reported)
    }

    /// The gateway has refused a step of joining for good.
    pub(crate) fn end_refused_join(&mut self, is_denied: bool) -> Result<(), Error> {
        let held_state = self.record.resync.is_some();
        // A former member keeps the conversation, which apps hide for a group that was never joined.
        if is_denied && (held_state || self.record.last_stay_end > 0) {
            let reason = LeftReason::RemovedUnseen;
            self.forget_state(Status::Left(reason.clone()))?;
            self.events.extend(held_state.then_some(EventKind::Left { reason }));
            return Ok(());
        }
        self.forget_state(Status::Left(LeftReason::NeverJoined))
    }
}

impl Base {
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
}

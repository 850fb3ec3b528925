//! Following the canonical log, strictly in order: what is in it is final.
//!
//! `Stable`: everybody has read up to a position, so what does not descend from there is not needed any more.

use std::collections::{BTreeMap, BTreeSet};

use group_log::{
    ClientId, Content, EntryId, Policy, StateId,
    flags::Flags,
    fork::{BranchEntry, Item, LogEntry, Mark},
    hash::entry_id,
    merge::{AuthorDevice, Person, Standing},
};

use super::{
    backlog::LostCommit,
    branch::advance_to_end,
    history::Recorded,
    process::{Made, Taken},
    work::BranchWork,
};
use crate::{
    demls::states::StateChange,
    error::Error,
    event::EventKind,
    groups::common::{leaving_clients, work::authenticator},
    model::{LeftReason, Place, Roster, SharedName, predecessors, timeline::changes_of_people},
    store::{
        PendingKind, Position, Resolution, Status, Verdict, backlogs,
        branch_entries::{self, KnownEntry},
    },
};

/// The next entry of the log, and what a gateway says about it that no hash covers.
#[derive(Debug, Clone)]
pub(crate) struct Followed {
    pub(crate) entry: LogEntry,
    /// After a Side mark: leaves at the head that are owed a removal.
    pub(crate) owed_leaves: Vec<u32>,
    /// For a message, or for the entries of a mark in its order: the numbers of their [`AuthorDevice`].
    pub(crate) author_devices: Vec<u8>,
    /// For the entries of a mark: the numbers of their [`Standing`].
    pub(crate) standings: Vec<u8>,
    /// When it was accepted, in milliseconds since 1970; 0 if that is not known.
    pub(crate) accepted_ms: u64,
}

impl Followed {
    /// What is recorded about the entry of a mark with this index, or for 0 about the entry itself.
    pub(super) fn recorded(&self, index: usize) -> Recorded {
        let number = |of: &[u8]| of.get(index).copied().unwrap_or(0);
        Recorded {
            is_late: matches!(self.entry.item, Item::Mark(Mark::Late { .. })),
            accepted_ms: self.accepted_ms,
            author_device: AuthorDevice::from_index(number(&self.author_devices).into()),
            standing: Standing::from_index(number(&self.standings)),
        }
    }
}

/// Applies the next entry of the log: see [`Work::apply`](crate::groups::common::work::Work::apply).
pub(crate) fn apply(work: &mut BranchWork<'_>, followed: &Followed, me: &ClientId) -> Result<(), Error> {
    let entry = &followed.entry;
    let at = work.verify(entry)?;
    work.start_roster()?;
    let stood_in = work.fork.current();
    match &entry.item {
        Item::Content(Content::Create(create)) => created(work, entry, &create.group_info)?,
        Item::Content(content @ Content::Commit(commit)) => {
            if !committed(work, entry, content, &commit.message, at, me)? {
                // Stuck in front of this commit.
                return Ok(());
            }
        }
        Item::Content(content @ (Content::Proposal { message } | Content::Application { message })) => {
            let recorded = followed.recorded(0);
            if let Some(author) = &entry.author {
                work.note_author_device(author, recorded.author_device)?;
            }
            said(work, entry, (content, message), recorded, me)?;
        }
        Item::Content(Content::PolicyChange { policy, turns: _ }) => policy_changed(work, *policy),
        Item::Content(Content::Close) => {
            work.forget_state(Status::Closed)?;
            work.tell_closed(entry.author.as_ref(), me);
        }
        Item::Mark(Mark::Side { ids, .. }) => {
            put_aside(work, followed, ids, me)?;
            work.owe(&followed.owed_leaves)?;
        }
        Item::Mark(Mark::Late { ids }) => put_aside(work, followed, ids, me)?,
        Item::Mark(Mark::Stable { position }) => work.settle_up_to(*position)?,
    }
    work.record.advance(at);
    if work.fork.current() != stood_in {
        advance_to_end(work)?;
    }
    work.report_lost_resends();
    work.settle_late_names(me)
}

/// The parent of a state of which it is not known where it comes from, and of that of a create.
pub(super) const NOWHERE: StateId = StateId([0; 32]);

/// A canonical state: that of the create, or one that a client begins with.
pub(super) fn canonical_state(state: StateId, parent: StateId, epoch: u64, seq: u64) -> KnownEntry {
    KnownEntry {
        id: state.into(),
        parent,
        epoch,
        is_commit: true,
        is_own: false,
        processed: true,
        verdict: Some(Verdict { seq, dead: false }),
    }
}

fn created(work: &mut BranchWork<'_>, entry: &LogEntry, group_info: &[u8]) -> Result<(), Error> {
    let pending = work.record.pending.as_ref();
    let is_own = pending.is_some_and(|p| p.kind == PendingKind::Create && p.group_info == group_info);
    work.put_node(canonical_state(entry.state_id, NOWHERE, entry.epoch, entry.seq))?;
    if is_own {
        let epoch = entry.epoch;
        work.resolve(Resolution::Merged { seq: entry.seq, epoch });
        joined(work, entry.state_id, epoch)?;
    }
    Ok(())
}

fn joined(work: &mut BranchWork<'_>, state: StateId, epoch: u64) -> Result<(), Error> {
    work.record.status = Status::Active;
    work.record.joined_epoch = epoch;
    work.fork.set_current(Some(state));
    // Branch entries that were passed over may be readable now.
    work.fork.delivered = None;
    work.events.push(EventKind::Joined { epoch });
    Ok(())
}

/// Moves the canonical chain to the next epoch. Returns false if this client cannot follow.
fn committed(
    work: &mut BranchWork<'_>,
    entry: &LogEntry,
    content: &Content,
    message: &[u8],
    at: Position,
    me: &ClientId,
) -> Result<bool, Error> {
    let (state, head) = (at.state, work.record.state_id());
    let author = entry.author.as_ref().map(|a| a.as_bytes().to_vec()).unwrap_or_default();
    let made = Made {
        id: state.into(),
        parent: head,
        author: entry.author.as_ref(),
        content,
        epoch: entry.epoch,
        place: Place::Canonical { seq: entry.seq },
        index: None,
        has_signed_out: false,
        standing: Default::default(),
    };
    let joining = work.record.status == Status::Joining;
    let before =
        work.look_if_held(&head, |mls| (Roster::of(mls), leaving_clients(mls)))?.filter(|_| !joining);
    let taken = if joining { external(work, state)? } else { work.take_commit(&made, message)? };
    if let Taken::Unprocessable(reason) = taken {
        work.record.status = Status::Stuck { seq: entry.seq, reason: reason.clone() };
        work.events.push(EventKind::Stuck { seq: entry.seq, reason });
        return Ok(false);
    }
    work.keep_unjudged_lists(entry.seq, &head, message)?;
    work.note_backlog_of_commit(state, message, entry.seq, me)?;
    work.reserve_positions(entry.seq, &predecessors::of(message))?;
    let known = work.node(&made.id)?.unwrap_or_else(|| made.node(me));
    let processed = known.processed || taken != Taken::NotEntitled;
    let verdict = Some(Verdict { seq: entry.seq, dead: false });
    work.put_node(KnownEntry { parent: head, epoch: at.epoch, processed, verdict, ..known })?;
    branch_entries::forget_body(work.db, &work.group, &made.id)?;
    work.leave_behind(&head)?;
    resolve_pending(work, state, at, entry.seq, &author);
    let after = work.roster((taken == Taken::Held).then_some(state))?;
    let gone = before.iter().zip(&after).flat_map(|((before, _), after)| &before.ids() - &after.ids());
    let gone = Vec::from_iter(gone);
    let removed = if gone.is_empty() { Vec::new() } else { work.note_departures(&gone, message, at.epoch)? };
    if let Some(author) = entry.author.as_ref().filter(|_| taken == Taken::Held) {
        work.keeping_listed(entry.seq, message, |work| {
            work.fold_won(entry.seq, state, (author, message), me)
        })?;
    } else {
        work.take_handshake(&made.id);
    }
    work.spare_unless_banned(&removed)?;
    work.intents.confirm_branch(state);
    work.fork.additions.retain(|addition| addition.commit != state.0);
    let returns = taken == Taken::Removed && work.awaits_return(message, me);
    if taken == Taken::Removed {
        work.note_own_removal(me, message, at.epoch, returns)?;
    }
    match taken {
        // The branch that is winning has added this client again.
        Taken::Removed if work.fork.current().is_some_and(|current| work.descends(&current, &state)) => {}
        Taken::Removed if returns => {
            work.fork.note_out_of_log();
            work.fork.owed.clear();
            let from = work.fork.current();
            work.stand(None)?;
            work.record.status = Status::Waiting;
            work.events.extend(from.map(|from| EventKind::WentBack { from, to: None }));
        }
        Taken::Removed => {
            let left = work.record.leaving || work.has_decided_to_leave(me)? || work.has_left_by(&author, me);
            let reason = if left { LeftReason::Left } else { LeftReason::Removed { by: author } };
            work.note_own_departure(&reason, me);
            work.forget_state(Status::Left(reason.clone()))?;
            work.events.push(EventKind::Left { reason });
        }
        Taken::Held => {
            work.complete_removals(head, state)?;
            stand_at_head(work, entry.seq, at, author.clone(), joining, me)?;
            if let Some(((before, leaving), after)) = before.as_ref().zip(after.as_ref()) {
                let mut leaving = leaving.clone();
                let has_left = |id: &&&[u8]| {
                    Person::named(id).zip(work.decided_roster()).is_some_and(|(of, log)| log.has_left(&of))
                };
                leaving.extend(gone.iter().filter(has_left).map(|id| id.to_vec()));
                work.note_changes(changes_of_people(before, after, &leaving, &author));
            }
        }
        Taken::NotEntitled | Taken::Unprocessable(_) => {}
    }
    Ok(true)
}

/// The state after an own external commit is held already; that of one that was not first will never be.
fn external(work: &mut BranchWork<'_>, state: StateId) -> Result<Taken, Error> {
    if work.nodes.get(&state).is_some_and(|node| node.is_own && !node.processed)
        && work.states.contains(&state)
    {
        return Ok(Taken::Held);
    }
    work.retire_states(work.record.seq + 2)?;
    Ok(Taken::NotEntitled)
}

fn stand_at_head(
    work: &mut BranchWork<'_>,
    seq: u64,
    at: Position,
    by: Vec<u8>,
    joining: bool,
    me: &ClientId,
) -> Result<(), Error> {
    let before = work.fork.current();
    let ahead = before.is_some_and(|current| work.descends(&current, &at.state));
    if !ahead {
        work.stand(Some(at.state))?;
    }
    if let Some(from) = before.filter(|from| !ahead && !work.descends(&at.state, from)) {
        // The branch that this client stood on is not the one that the log has gone on with.
        work.renew_keys();
        work.events.push(EventKind::WentBack { from, to: Some(at.state) });
    }
    if joining || work.record.status == Status::Waiting {
        joined(work, at.state, at.epoch)?;
    }
    let opened = work.open(&at.state)?;
    let authenticator = authenticator(opened.mls());
    if joining {
        let members = Roster::of(opened.mls());
        work.note_unseen_departures(&members, at.epoch)?;
        work.finish_resync(seq, &members);
        work.remove_former_leaves(&members, me);
    }
    work.note_member_in_log(&at.state);
    work.keep_owing(&opened, at.state);
    work.events.push(EventKind::EpochChanged { seq, epoch: at.epoch, state_id: at.state, authenticator, by });
    if !ahead {
        work.repeat_leave()?;
    }
    Ok(())
}

/// What the log says about the commit that this client waits for.
fn resolve_pending(work: &mut BranchWork<'_>, state: StateId, at: Position, seq: u64, by: &[u8]) {
    let Some(pending) = &work.record.pending else { return };
    if pending.state_id() == state {
        work.resolve(Resolution::Merged { seq, epoch: at.epoch });
    } else if !work.descends(&pending.parent(), &state) {
        work.resolve(Resolution::Superseded { seq });
        work.events.push(EventKind::Superseded { seq, by: by.to_vec() });
    }
}

fn said(
    work: &mut BranchWork<'_>,
    entry: &LogEntry,
    (content, message): (&Content, &[u8]),
    recorded: Recorded,
    me: &ClientId,
) -> Result<(), Error> {
    let id = entry_id(&entry.state_id, content);
    work.fork.may_owe_unseen &= work.record.status == Status::Joining;
    let made = Made {
        id,
        parent: entry.state_id,
        author: entry.author.as_ref(),
        content,
        epoch: entry.epoch,
        place: Place::Canonical { seq: entry.seq },
        index: None,
        has_signed_out: entry.author.as_ref().is_some_and(|author| work.has_signed_out(author, recorded)),
        standing: Standing::Unknown,
    };
    decide(work, &made, message, Verdict { seq: entry.seq, dead: false }, recorded, me)?;
    if matches!(content, Content::Proposal { .. }) {
        work.keeping_listed(entry.seq, message, |work| {
            work.fold_proposed(entry.seq, &id, me);
            Ok(())
        })?;
    }
    Ok(())
}

/// A message that the log decides about: taken in, if it was not before on a branch.
fn decide(
    work: &mut BranchWork<'_>,
    made: &Made<'_>,
    message: &[u8],
    verdict: Verdict,
    recorded: Recorded,
    me: &ClientId,
) -> Result<(), Error> {
    let (known, name) = (work.node(&made.id)?, work.shown_name());
    let processed = known.as_ref().is_some_and(|node| node.processed)
        || ((work.record.status != Status::Joining || work.states.contains(&made.parent))
            && work.take_message(made, message, me)?);
    let node = known.unwrap_or_else(|| made.node(me));
    work.put_node(KnownEntry { processed, verdict: Some(verdict), ..node })?;
    branch_entries::forget_body(work.db, &work.group, &made.id)?;
    if made.author == Some(me) {
        work.fork.note_recorded(made.parent, verdict.seq);
    }
    if matches!(made.content, Content::Proposal { .. }) {
        work.keep_unjudged_lists(verdict.seq, &made.parent, message)?;
        work.note_backlog_of_proposal(made, message, verdict.seq)?;
        if made.author == Some(me) && work.record.status != Status::Joining && !work.follows_roster() {
            work.conclude_leave();
        }
    }
    conclude(work, made, recorded, processed, name, me)
}

/// Settles the message or name in an entry that the log has recorded. `name` was shown before the entry was read.
pub(super) fn conclude(
    work: &mut BranchWork<'_>,
    made: &Made<'_>,
    recorded: Recorded,
    is_read: bool,
    name: Option<SharedName>,
    me: &ClientId,
) -> Result<(), Error> {
    match made.content {
        Content::Application { message } if Flags::of(message).has(Flags::NAME) => {
            work.judge_name(made, recorded, name, me)
        }
        Content::Application { .. } => work.settle_message(made, recorded, is_read),
        _ => Ok(()),
    }
}

/// Branch entries lost: they are read all the same, and whoever stands on them goes back.
fn put_aside(
    work: &mut BranchWork<'_>,
    followed @ Followed { entry, .. }: &Followed,
    ids: &[EntryId],
    me: &ClientId,
) -> Result<(), Error> {
    let bodies: BTreeMap<_, &BranchEntry> = entry.bodies.iter().map(|body| (body.id(), body)).collect();
    let (verdict, mut commits) = (Verdict { seq: entry.seq, dead: true }, Vec::new());
    work.reserve_positions_of_mark(entry, ids)?;
    for (index, id) in ids.iter().enumerate() {
        let kept = match bodies.contains_key(id) {
            true => None,
            false => {
                branch_entries::body(work.db, &work.group, id)?.map(BranchEntry::try_from).transpose()?
            }
        };
        let body = bodies.get(id).copied().or(kept.as_ref());
        let recorded @ Recorded { author_device: author, .. } = followed.recorded(index);
        if let Some(body) = body.filter(|body| matches!(body.content, Content::Application { .. })) {
            work.note_author_device(&body.author, author)?;
        }
        match body {
            Some(body) => lost(work, (index, *id), body, verdict, recorded, me)?,
            None => lost_without_body(work, id, verdict)?,
        }
        // A statement's signature does not cover the lists.
        let verified = match body.map(|body| &body.content) {
            Some(Content::Commit(commit)) if work.is_processed(id)? => &commit.message[..],
            Some(Content::Proposal { message }) if work.is_processed(id)? => message,
            _ => &[],
        };
        work.keeping_listed(entry.seq, verified, |work| work.fold_lost(entry.seq, (*id, body), author, me))?;
        commits.extend(body.and_then(|body| LostCommit::of(work, *id, body)));
        if work.nodes.get(&id.as_state()).is_some_and(|node| node.is_own) {
            work.renew_keys();
        }
    }
    let Recorded { is_late, .. } = followed.recorded(0);
    commits.iter().try_for_each(|commit| work.note_backlog_of_lost(commit, entry.seq, is_late))?;
    work.events.push(EventKind::PutAside { seq: entry.seq, entries: ids.len(), late: is_late });
    go_back(work, entry.seq)
}

fn lost(
    work: &mut BranchWork<'_>,
    (index, id): (usize, EntryId),
    body: &BranchEntry,
    verdict: Verdict,
    recorded: Recorded,
    me: &ClientId,
) -> Result<(), Error> {
    let made = Made {
        id,
        parent: body.parent,
        author: Some(&body.author),
        content: &body.content,
        epoch: work.epoch_of(&body.parent),
        place: Place::Side { entry: id, seq: verdict.seq },
        index: Some(index),
        has_signed_out: work.has_signed_out(&body.author, recorded),
        standing: work.standing(&id, body, recorded)?,
    };
    match &body.content {
        Content::Commit(commit) => {
            work.keep_unjudged_lists(verdict.seq, &made.parent, &commit.message)?;
            let taken = match work.record.status == Status::Joining && !work.states.contains(&made.parent) {
                true => Taken::NotEntitled,
                false => work.take_commit(&made, &commit.message)?,
            };
            if taken == Taken::Removed && work.states.contains(&made.parent) {
                work.tell_of_unjudged_removal(verdict.seq, &made.parent);
            }
            // The authors of late messages send them again.
            let is_added = matches!(taken, Taken::NotEntitled | Taken::Removed)
                && !recorded.is_late
                && work.open_lost_welcome(body, me)?;
            let mut known = work.node(&id)?.unwrap_or_else(|| made.node(me));
            if is_added {
                known.epoch = work.look_at(&id.as_state(), |mls| mls.epoch().as_u64())?;
            }
            let processed = known.processed || is_added || matches!(taken, Taken::Held | Taken::Removed);
            work.put_node(KnownEntry { processed, verdict: Some(verdict), ..known })?;
            Ok(branch_entries::forget_body(work.db, &work.group, &id)?)
        }
        Content::Proposal { message } | Content::Application { message } => {
            decide(work, &made, message, verdict, recorded, me)
        }
        _ => Ok(()),
    }
}

/// An entry that was taken in before, so that nobody asked for what it carries.
fn lost_without_body(work: &mut BranchWork<'_>, id: &EntryId, verdict: Verdict) -> Result<(), Error> {
    let Some(node) = work.node(id)? else { return Ok(()) };
    if node.is_commit && work.states.is_pending(&id.as_state()) {
        let (state, content) = (id.as_state(), Content::Close);
        let place = Place::Side { entry: *id, seq: verdict.seq };
        let made = Made {
            id: *id,
            parent: node.parent,
            author: None,
            content: &content,
            epoch: node.epoch,
            place,
            index: None,
            has_signed_out: false,
            standing: Default::default(),
        };
        debug_assert!(work.states.contains(&state));
        work.take_commit(&made, &[])?;
    }
    work.put_node(KnownEntry { verdict: Some(verdict), ..node })?;
    Ok(branch_entries::forget_body(work.db, &work.group, id)?)
}

/// Whoever stands on what has lost goes back to the canonical head, or waits to be added again.
fn go_back(work: &mut BranchWork<'_>, seq: u64) -> Result<(), Error> {
    if let Some(pending) = &work.record.pending
        && (work.is_dead(&pending.state_id()) || work.is_dead(&pending.parent()))
    {
        work.resolve(Resolution::Superseded { seq });
        work.events.push(EventKind::Superseded { seq, by: Vec::new() });
    }
    match work.fork.current() {
        Some(current) if work.is_dead(&current) => leave_branch(work, current),
        _ => Ok(()),
    }
}

fn leave_branch(work: &mut BranchWork<'_>, current: StateId) -> Result<(), Error> {
    let head = work.record.state_id();
    let back = work.states.contains(&head).then_some(head);
    work.stand(back)?;
    match back {
        Some(_) => {
            work.fork.note_in_log();
            work.renew_keys();
            work.repeat_leave()?;
        }
        None => work.record.status = Status::Waiting,
    }
    work.events.push(EventKind::WentBack { from: current, to: back });
    Ok(())
}

fn policy_changed(work: &mut BranchWork<'_>, policy: Policy) {
    // Groups that may be split take no turns.
    work.record.set_policy(policy, None);
    work.events.push(EventKind::PolicyChanged { past_epochs: policy.past_epochs, turn_ms: None });
}

impl BranchWork<'_> {
    /// Deletes states (own pending ones among them) that do not descend from the state after entry `position`, and those that the
    /// log had put aside by then; and forgets what the log had decided by then.
    pub(super) fn settle_up_to(&mut self, position: u64) -> Result<(), Error> {
        // Every gateway has reported what it had accepted by then.
        backlogs::forget_up_to(self.db, &self.group, position)?;
        let Some(head) = self.head_at(position) else {
            // This client has begun after that position, and keeps nothing from before.
            self.fork.stable = self.fork.stable.max(position);
            return Ok(());
        };
        let gone: BTreeSet<_> = self
            .states
            .ids()
            .filter(|state| self.lost_by(state).any(|seq| seq <= position))
            .chain(
                self.states
                    .ids()
                    .filter(|state| !self.descends(state, &head) && self.is_placed(state, position)),
            )
            .collect();
        if let Some(current) = self.fork.current().filter(|current| gone.contains(current)) {
            // This client was added on a branch that has lost, and the log has not said so since it joined.
            leave_branch(self, current)?;
        }
        let deleted = gone.len();
        self.store(gone.iter().copied().fold(StateChange::new(), StateChange::delete))?;
        branch_entries::forget_decided(self.db, &self.group, position, &head)?;
        // Own commits that nobody ever accepted.
        let unheard: Vec<_> = self
            .nodes
            .values()
            .filter(|node| node.verdict.is_none() && !node.processed && gone.contains(&node.id.as_state()))
            .map(|node| node.id)
            .collect();
        for id in unheard {
            branch_entries::forget(self.db, &self.group, &id)?;
        }
        self.nodes = branch_entries::commits(self.db, &self.group)?;
        let nodes = &self.nodes;
        self.fork.forget_commits(|commit| nodes.contains_key(&commit.as_state()));
        self.fork.stable = position;
        self.fold_stable(position)?;
        self.forget_left_out()?;
        self.conclude_forgotten_changes(&BTreeSet::new());
        if deleted > 0 {
            self.events.push(EventKind::StatesDeleted { position, deleted });
        }
        Ok(())
    }

    /// The gateway says that the only branch with this client has lost.
    pub(crate) fn leave_lost_branch(&mut self) -> Result<(), Error> {
        let current = self.fork.current().filter(|_| self.record.has_yet_to_enter_log());
        current.map_or(Ok(()), |current| leave_branch(self, current))
    }

    /// Whether the state is known to come from one that the log had decided by `position`. A client that was added on a branch may know
    /// its own commit and not yet those before it.
    fn is_placed(&self, state: &StateId, position: u64) -> bool {
        self.line(state).any(|at| {
            self.nodes.get(&at).and_then(|node| node.verdict).is_some_and(|verdict| verdict.seq <= position)
        })
    }

    /// How many commits the log has after its stable position, which the slowest gateway has acknowledged. A client that has joined since
    /// counts every entry as one.
    pub(crate) fn unstable_epochs(&self) -> u64 {
        match self.head_at(self.fork.stable) {
            Some(stable) => self.record.epoch.saturating_sub(self.epoch_of(&stable)),
            None => self.record.seq.saturating_sub(self.fork.stable).min(self.record.epoch),
        }
    }

    /// The canonical state after an entry, if this client knows it.
    pub(super) fn head_at(&self, position: u64) -> Option<StateId> {
        let canonical = self.nodes.values().filter_map(|node| {
            let verdict = node.verdict.filter(|verdict| !verdict.dead && verdict.seq <= position)?;
            Some((verdict.seq, node.id.as_state()))
        });
        canonical.max().map(|(_, state)| state)
    }
}

//! This gateway's replica of a group's roster (`group_log::merge`): the fold over its copy of the log, and then over its queue.
//!
//! The fold runs when the roster is needed. A group whose commits cannot be verified has no roster here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use concordat_proto::log::v1 as pb;
use group_log::{
    Content, EntryId, EntryKind, Head, Record, StateId, View,
    flags::Flags,
    fork::{BranchEntry, ForkView, Recorded},
    merge::{
        AuthorDevice, Device, Handshake, Notice, Outcome, Person, Refusal, Replica, SignedStatement, Tree,
    },
};

use super::{
    group::{Core, Group},
    states::States,
};
use crate::{
    limits::MEMBER_BYTES,
    mls::{Outline, PublicState, stored_group_info},
    store::{GroupRows, StoreError},
};

/// A new replica starts this many epochs before the stable one, so that it can judge decisions that are reported late.
const EPOCHS_BEFORE_STABLE: u64 = 64;
/// Bounds the work of starting a replica while a site holds back the stable position.
const EPOCHS_BEFORE_HEAD_MAX: u64 = 512;
/// An unchanged roster is stored again after this many entries, so that they are not scanned at the next start.
const CHECKPOINT_ENTRIES: u64 = 1024;

/// Refused decisions that are remembered for their authors.
const REFUSED_DECISIONS_MAX: usize = 1024;

/// Changes whenever the roster, the stamps or the owed removals may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandshakeVersion {
    log_seq: u64,
    last_arrival: Option<u64>,
}

/// What is kept in memory between folds.
#[derive(Default)]
pub(super) struct RosterCache {
    log: Option<Folded>,
    provisional: Option<(HandshakeVersion, Option<Arc<Replica>>)>,
    queued: BTreeMap<EntryId, Option<Handshake>>,
}

struct Folded {
    seq: u64,
    replica: Arc<Replica>,
    /// The entry of the checkpoint, or `None` if the replica has changed since.
    stored_at: Option<u64>,
    /// The decisions with a refused act that are not stored yet.
    refused: Vec<EntryId>,
    /// The verdicts on the messages of marks that are not stored yet.
    standings: Vec<(u64, Vec<u8>)>,
}

impl RosterCache {
    pub(super) fn bytes(&self) -> usize {
        let registers = self.log.as_ref().map_or(0, |log| log.replica.roster().stored_registers());
        let copies = if self.queued.is_empty() { 1 } else { 2 };
        let acts: usize = self.queued.values().flatten().map(|handshake| handshake.acts().count()).sum();
        2 * MEMBER_BYTES * (copies * registers + acts)
    }
}

impl Folded {
    fn new(seq: u64, replica: Replica) -> Self {
        Folded {
            seq,
            replica: Arc::new(replica),
            stored_at: None,
            refused: Vec::new(),
            standings: Vec::new(),
        }
    }

    fn edit(&mut self) -> &mut Replica {
        self.stored_at = None;
        Arc::make_mut(&mut self.replica)
    }

    fn record(&mut self, (seq, anchor): (u64, u64), handshake: &Handshake, outcome: Outcome<'_>) {
        let is_refusal =
            |of: &Notice| matches!(of, Notice::Refused { reason, .. } if *reason != Refusal::TooOld);
        if self.edit().record(seq, anchor, handshake, outcome).iter().any(is_refusal) {
            self.refused.push(handshake.entry);
        }
    }

    fn take_checkpoint(&mut self) -> Option<(u64, Vec<u8>, Vec<EntryId>)> {
        let is_due = self.stored_at.is_none_or(|at| at + CHECKPOINT_ENTRIES <= self.seq);
        is_due.then(|| {
            (*self.stored_at.insert(self.seq), self.replica.encode(), std::mem::take(&mut self.refused))
        })
    }
}

impl Core {
    pub(super) fn handshake_version(&self) -> HandshakeVersion {
        let last_arrival = self.backlog.handshakes.keys().next_back().copied();
        HandshakeVersion { log_seq: self.handshake_seq, last_arrival }
    }
}

impl Group {
    pub(crate) async fn handshake_version(&self) -> HandshakeVersion {
        self.core.lock().await.handshake_version()
    }

    /// The roster after the log and the queue.
    pub(crate) async fn roster(&self) -> Result<Option<Arc<Replica>>, StoreError> {
        self.roster_in(&*self.core.lock().await).await
    }

    /// [`Group::roster`] for a caller that holds the lock.
    pub(super) async fn roster_in(&self, core: &Core) -> Result<Option<Arc<Replica>>, StoreError> {
        let (version, cached) = (core.handshake_version(), self.states.lock().roster.provisional.clone());
        if let Some((_, roster)) = cached.filter(|(of, _)| *of == version) {
            return Ok(roster);
        }
        let Some(head) = self.head()? else { return Ok(None) };
        let (mut queue, site) = (Vec::new(), self.directory.as_ref().and_then(|directory| directory.copy()));
        for (id, entry) in core.backlog.handshakes.values().filter_map(|id| Some((*id, core.tree.get(id)?))) {
            let fork = self.position(core, entry.parent)?.map(|(fork, _)| fork);
            let anchor = fork.map_or(Ok(0), |fork| seq_of_state(&self.rows, fork))?;
            // The log may remove a device that was retired here before it has that device's decisions.
            let author = match site.is_some_and(|site| site.has_retired(&entry.author)) {
                true => AuthorDevice::RetiredAfterwards,
                false => AuthorDevice::Unknown,
            };
            queue.push((id, entry.clone(), anchor, author));
        }
        let fold = self.with_states(move |states| {
            states.fold_log(&head)?;
            let roster = states.fold_queue(&head.state_id, &queue)?;
            states.roster.provisional = Some((version, roster.clone()));
            let unstored = states
                .roster
                .log
                .as_mut()
                .map(|log| (std::mem::take(&mut log.standings), log.take_checkpoint()));
            Ok::<_, StoreError>((roster, unstored.unwrap_or_default()))
        });
        let (roster, (standings, checkpoint)) = fold.await?;
        for (seq, standings) in standings.iter().filter(|(seq, _)| !core.gone && *seq >= core.oldest) {
            if let Err(error) = self.rows.put_standings(*seq, standings) {
                tracing::debug!(%error, "cannot store the verdicts on a branch's messages");
            }
        }
        if let Some((seq, encoded, refused)) = checkpoint.filter(|_| !core.gone)
            && let Err(error) = self.add_refused(refused).and_then(|()| self.rows.put_roster(seq, &encoded))
        {
            tracing::debug!(%error, "cannot store a group's roster");
        }
        Ok(roster)
    }

    /// Makes sure that the [standings](GroupRows::standings) are stored up to the entry `seq`. A mark without handshakes causes no fold.
    pub(super) async fn judge_up_to(&self, seq: u64) -> Result<(), StoreError> {
        let core = self.core.lock().await;
        {
            let cache = &mut self.states.lock().roster;
            cache.provisional.take_if(|_| cache.log.as_ref().is_some_and(|log| log.seq < seq));
        }
        self.roster_in(&core).await.map(drop)
    }

    /// The newest decisions in the log of which the roster has refused an act. An author who has joined since cannot tell that itself.
    pub(crate) async fn refused_decisions(&self) -> Result<Vec<EntryId>, StoreError> {
        self.roster().await?;
        self.rows.refused_decisions()
    }

    fn add_refused(&self, new: Vec<EntryId>) -> Result<(), StoreError> {
        if new.is_empty() {
            return Ok(());
        }
        let all = [self.rows.refused_decisions()?, new].concat();
        self.rows.put_refused_decisions(&all[all.len().saturating_sub(REFUSED_DECISIONS_MAX)..])
    }
}

impl States {
    pub(super) fn tree(&mut self, state: &StateId) -> Result<Option<Tree>, StoreError> {
        Ok(self.view(state, None)?.map(|view| {
            let leaves = view.leaves.into_values();
            let devices = leaves.filter_map(|leaf| Some(Device::with_key(leaf.client?, &leaf.key))).collect();
            Tree { devices, roles: view.roles }
        }))
    }

    fn fold_log(&mut self, head: &Head) -> Result<(), StoreError> {
        let mut log = self.roster.log.take();
        if self.rows.leaves(&head.state_id)?.is_none() {
            return Ok(());
        }
        if log.is_none() {
            let stored = self.rows.roster()?;
            log = stored.map(|(seq, replica)| Folded { stored_at: Some(seq), ..Folded::new(seq, replica) });
        }
        let first = match &log {
            Some(log) => log.seq + 1,
            None => {
                let epoch = self.rows.fork()?.stable_epoch.saturating_sub(EPOCHS_BEFORE_STABLE);
                seq_of_epoch(&self.rows, epoch.max(head.epoch.saturating_sub(EPOCHS_BEFORE_HEAD_MAX)))?
            }
        };
        for seq in first..=head.seq {
            let Some(record) = self.rows.record(seq)? else { continue };
            if let Some(folded) = &mut log
                && self.fold_entry(folded, seq, &record)?
            {
                folded.seq = seq;
            } else if log.take().is_some() || matches!(record.kind, EntryKind::Create | EntryKind::Commit) {
                let replica = self.tree(&record.state_after)?.map(|tree| Replica::new(seq, tree));
                log = replica.map(|replica| Folded::new(seq, replica));
            }
        }
        self.roster.log = log;
        Ok(())
    }

    /// Returns false if retention has deleted what the fold needs.
    fn fold_entry(&mut self, folded: &mut Folded, seq: u64, record: &Record) -> Result<bool, StoreError> {
        use EntryKind::{Commit, Late, Proposal, Side, Stable};
        let forgets = record.kind == Stable && folded.replica.awaits_stable();
        if !forgets && !matches!(record.kind, Commit | Proposal | Side | Late) {
            return Ok(true);
        }
        let Some(stored) = self.rows.entry(seq)? else { return Ok(forgets) };
        let mut standings = BTreeMap::new();
        for wire in stored.bodies {
            let author = AuthorDevice::from_index(wire.facts.as_ref().map_or(0, |facts| facts.author_device));
            let body = BranchEntry::try_from(wire).map_err(|error| StoreError::damaged("the log", error))?;
            let id = body.id();
            let Some(Recorded::Dead(dead)) = self.rows.recorded(&id)? else { continue };
            let anchor = seq_of_epoch(&self.rows, dead.anchor_epoch)?;
            if let Content::Application { message } = &body.content {
                standings.insert(
                    id.to_bytes(),
                    folded.replica.standing((body.parent, anchor), &body.author, author, Flags::of(message)),
                );
            } else if let Some(handshake) =
                self.branch_handshake(id, &body, anchor, (&record.state_after, folded.replica.tree()))?
            {
                folded.record((seq, anchor), &handshake, Outcome::Lost(author));
                folded.edit().note_intruders(anchor, &handshake, &body.author, author);
            }
        }
        let anchor = seq_of_epoch(&self.rows, record.epoch)?;
        match (stored.entry.content.and_then(|content| content.content), &record.author) {
            (
                Some(
                    pb::content::Content::Side(pb::Side { ids, .. })
                    | pb::content::Content::Late(pb::Late { ids, .. }),
                ),
                _,
            ) if !standings.is_empty() => {
                let of_ids = ids.iter().map(|id| standings.get(id).map_or(0, |standing| *standing as u8));
                folded.standings.push((seq, of_ids.collect()));
            }
            (Some(pb::content::Content::Stable(stable)), _) => folded.edit().forget(stable.position),
            (Some(pb::content::Content::Commit(commit)), Some(author))
                if !only_rotates_keys(&commit.message) =>
            {
                let ended = self.rows.commit_ending(record.epoch)?;
                let Some((ended, after)) = ended.zip(self.tree(&record.state_after)?) else {
                    return Ok(false);
                };
                let place = (record.state_after.into(), ended.parent, anchor);
                let handshake =
                    Handshake::commit(place, (author, &commit.message), folded.replica.tree(), &after);
                folded.record((seq, anchor), &handshake, Outcome::Won(&after));
            }
            (Some(content @ pb::content::Content::Proposal(_)), Some(author)) => {
                let content = Content::try_from(pb::Content { content: Some(content) });
                let content = content.map_err(|error| StoreError::damaged("the log", error))?;
                let entry = BranchEntry {
                    parent: record.state_id,
                    author: author.clone(),
                    content,
                    facts: Default::default(),
                };
                if let Some(handshake) = self.branch_handshake(
                    entry.id(),
                    &entry,
                    anchor,
                    (&record.state_after, folded.replica.tree()),
                )? {
                    folded.record((seq, anchor), &handshake, Outcome::Proposed);
                }
            }
            _ => {}
        }
        Ok(true)
    }

    fn fold_queue(
        &mut self,
        head: &StateId,
        queue: &[(EntryId, BranchEntry, u64, AuthorDevice)],
    ) -> Result<Option<Arc<Replica>>, StoreError> {
        let Some((seq, log)) = self.roster.log.as_ref().map(|log| (log.seq, Arc::clone(&log.replica))) else {
            return Ok(None);
        };
        let mut queued = BTreeMap::new();
        for (id, entry, anchor, _) in queue {
            queued.insert(*id, self.branch_handshake(*id, entry, *anchor, (head, log.tree()))?);
        }
        let handshakes = queue
            .iter()
            .filter_map(|(id, _, anchor, author)| Some((queued.get(id)?.as_ref()?, *anchor, *author)));
        let roster = if queue.is_empty() { log } else { Arc::new(log.with_reports(seq, handshakes, None)) };
        self.roster.queued = queued;
        Ok(Some(roster))
    }

    /// `None` for a proposal other than to leave. `head` has the author's key if the entry's own state is gone.
    fn branch_handshake(
        &mut self,
        id: EntryId,
        entry: &BranchEntry,
        anchor: u64,
        (head_state, head): (&StateId, &Tree),
    ) -> Result<Option<Handshake>, StoreError> {
        if let Some(known) = self.roster.queued.remove(&id) {
            return Ok(known);
        }
        let (place, author) = ((id, entry.parent, anchor), &entry.author);
        let message = match &entry.content {
            Content::Commit(commit) => &commit.message,
            Content::Proposal { message } if is_leave(message) => {
                return Ok(match self.tree(&entry.parent)? {
                    Some(tree) => tree
                        .device_of(author)
                        .map(|own| Handshake::leave(place, own.clone(), &tree).with_statement_of(message)),
                    None => head.device_of(author).zip(SignedStatement::of(message)).map(|(own, signed)| {
                        Handshake::stated_leave(id, entry.parent, own.clone(), signed.statement)
                    }),
                });
            }
            _ => return Ok(None),
        };
        let link = Handshake::link(id, entry.parent);
        if only_rotates_keys(message) {
            return Ok(Some(link));
        }
        // No gateway could verify a commit without an author. Members believe its statement's signature, and so does this replica.
        let is_verified = entry.facts.author.is_some();
        if is_verified
            && let Some((before, after)) = self.tree(&entry.parent)?.zip(self.tree(&id.as_state())?)
        {
            return Ok(Some(Handshake::commit(place, (author, message), &before, &after)));
        }
        let mut handshake = match head.device_of(author).zip(SignedStatement::of(message)) {
            Some((author, signed))
                if is_verified || self.verifies_statement(head_state, entry, &signed)? =>
            {
                Handshake::stated(id, entry.parent, author.clone(), signed.statement)
            }
            _ => link,
        };
        handshake.added.extend(new_devices_of_members(&entry.content, head));
        Ok(Some(handshake))
    }
}

/// The devices that a commit's GroupInfo claims to add for people who have a leaf at the `head`. Awaiting them grants nothing, because a
/// member's current device may join anyway.
fn new_devices_of_members(content: &Content, head: &Tree) -> Vec<Device> {
    let Content::Commit(commit) = content else { return Vec::new() };
    let (people, clients): (BTreeSet<_>, BTreeSet<_>) =
        head.devices.iter().map(|of| (of.person(), of.client())).unzip();
    let recipients = commit.recipients.iter().map(|to| &to.client_id);
    let new = BTreeSet::from_iter(
        recipients.filter(|id| !clients.contains(id) && people.contains(&Person::of(id))),
    );
    let read = || PublicState::build(&stored_group_info(&commit.group_info).ok()?).ok()?;
    let leaves = (!new.is_empty()).then(read).flatten().map(|state| state.leaves()).unwrap_or_default();
    let devices = leaves.into_values().filter_map(|leaf| Some(Device::with_key(leaf.client?, &leaf.key)));
    devices.filter(|device| new.contains(device.client())).collect()
}

/// Whether a commit neither changes the tree's members or roles, nor states a decision.
pub(super) fn only_rotates_keys(message: &[u8]) -> bool {
    Outline::of(message).is_some_and(|outline| outline.only_rotates_keys)
        && SignedStatement::of(message).is_none()
}

fn is_leave(message: &[u8]) -> bool {
    Outline::of(message).is_some_and(|outline| outline.sender.is_some_and(|own| outline.removes == [own]))
}

/// The entry that has begun an epoch.
fn seq_of_epoch(rows: &GroupRows, epoch: u64) -> Result<u64, StoreError> {
    let commit = epoch.checked_sub(1).map(|before| rows.commit_ending(before)).transpose()?.flatten();
    Ok(commit.map_or(1, |commit| commit.seq))
}

fn seq_of_state(rows: &GroupRows, state: StateId) -> Result<u64, StoreError> {
    Ok(match rows.recorded(&state.into())? {
        Some(Recorded::Canonical { seq, .. }) => seq,
        _ => 0,
    })
}

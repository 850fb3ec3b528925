//! What comes onto the branches of a group: accepted here, or heard of from other gateways and from clients.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use group_log::{
    Content, EntryId, EntryKind, GroupId, StateId, View,
    fork::{BranchEntry, BranchRefusal, ForkView, Mode, Recorded},
};

use super::{
    group::{Core, Group, GroupError},
    states::{Handshake, LookError, Looked, States},
};
use crate::{
    error::GatewayError,
    limits::{BRANCH_BYTES_PER_GROUP_MAX, SEQUENCER_PAUSE},
    mls::{self, MessageKind, ParseError, Problem},
    store::{Queued, StoreError},
};

/// An entry of the tree and where it hangs.
#[derive(Clone, Debug)]
pub(crate) struct PlacedEntry {
    pub entry: BranchEntry,
    /// The canonical state that its branch departs from.
    pub fork: StateId,
    /// The epoch it was made in.
    pub epoch: u64,
}

/// Consecutive entries of the queue.
pub(crate) struct QueuePage {
    pub entries: Vec<Queued>,
    /// The arrival number to go on from.
    pub next: u64,
    /// There are entries from there on.
    pub more: bool,
    /// Entries that arrived between these may be missing, because the log has them by the entry with this number. 0 if none is missing.
    pub after_seq: u64,
}

impl Group {
    /// Reads an entry as if nobody had said anything about it: what it is, and what it does to the membership. A GroupInfo gets its
    /// ratchet tree back: on a branch each commit is whole, so that any member can bring it to another gateway.
    pub async fn look(self: &Arc<Self>, mut entry: BranchEntry) -> Result<(BranchEntry, Looked), GroupError> {
        let id = self.id.clone();
        self.with_states(move |states| {
            let looked = Self::look_now(&id, states, &entry)?;
            entry.facts = looked.facts.clone();
            if let (Content::Commit(commit), Some(infos)) = (&mut entry.content, &looked.group_infos) {
                commit.group_info = infos.whole().map_err(LookError::from)?;
            }
            Ok((entry, looked))
        })
        .await
    }

    /// The whole GroupInfo of a state, if one came with the entry that leads to it.
    pub(crate) async fn group_info(&self, state: StateId) -> Result<Option<Bytes>, StoreError> {
        self.with_states(move |states| states.group_info(&state)).await
    }

    /// See [`States::verified_state`].
    pub(crate) async fn verified_state(&self, state: StateId) -> Result<(Option<Bytes>, bool), StoreError> {
        self.with_states(move |states| states.verified_state(&state)).await
    }

    fn look_now(id: &GroupId, states: &mut States, entry: &BranchEntry) -> Result<Looked, GroupError> {
        let (bytes, expected, info, welcome) = match &entry.content {
            Content::Commit(c) => (&c.message, MessageKind::Commit, &c.group_info[..], &c.welcome[..]),
            Content::Proposal { message } => (message, MessageKind::Proposal, &[][..], &[][..]),
            Content::Application { message } => (message, MessageKind::Application, &[][..], &[][..]),
            content => {
                let problem = Problem::Type { expected: "a message", got: content.kind().name().into() };
                return Err(LookError::from(ParseError::new("entry", problem)).into());
            }
        };
        let parsed = |error: ParseError| GroupError::from(LookError::from(error));
        let message = mls::message(bytes).map_err(parsed)?;
        if message.group_id != *id {
            return Err(parsed(ParseError::mismatch("entry", "group id", "the group's", "another one")));
        }
        if message.kind != expected {
            let problem = Problem::Type { expected: expected.name(), got: message.kind.name().into() };
            return Err(parsed(ParseError::new("entry", problem)));
        }
        if !message.dmls {
            return Err(parsed(ParseError::new("entry", Problem::Missing)));
        }
        let info =
            (!info.is_empty()).then(|| mls::group_info(&info.to_vec().into())).transpose().map_err(parsed)?;
        let welcome = (!welcome.is_empty()).then(|| mls::welcome(&welcome.to_vec().into())).transpose();
        let welcome = welcome.map_err(parsed)?;
        let handshake = Handshake {
            parent: entry.parent,
            id: entry.id(),
            message: &message,
            bytes,
            group_info: info.as_ref(),
            welcome: welcome.as_deref(),
        };
        Ok(states.look(&handshake)?)
    }

    /// Accepts an entry on a branch, durably. `looked` is what [`Group::look`] gave for it.
    pub async fn accept(&self, entry: BranchEntry, looked: &Looked) -> Result<EntryId, GroupError> {
        let mut core = self.core.lock().await;
        if !self.accepts_now(&core) {
            return Err(GroupError::NotForked);
        }
        let (id, promised) = (entry.id(), core.promise.position);
        // What is in the queue was accepted before, whatever has happened since.
        if self.rows.arrival(&id)?.is_none() {
            if self.is_site() {
                self.admit_at_site(&core, &entry).await?;
            } else {
                core.tree.admit(&self.rows, promised, &entry).map_err(StoreError::from)??;
            }
            self.insert(&mut core, entry, looked)?;
        }
        drop(core);
        self.sync().await?;
        self.told();
        Ok(id)
    }

    fn accepts_now(&self, core: &Core) -> bool {
        self.mode() == Mode::Forked || (self.is_site() && self.may_fork_now(core))
    }

    /// Whether entries are accepted on a branch now: without a quorum, and at a site whenever it is registered.
    pub(crate) async fn accepts(&self) -> bool {
        self.accepts_now(&*self.core.lock().await)
    }

    /// Takes in entries that another gateway or a client brings, durably, whatever has become of them meanwhile. What they claim about
    /// members is ignored. Returns how many are new.
    pub async fn take_in(self: &Arc<Self>, entries: Vec<BranchEntry>) -> Result<u32, GroupError> {
        self.take_in_if(entries, |_, _| async { Ok(()) }).await
    }

    /// Takes in entries as [`Group::take_in`] does, up to the first new one that `admit` refuses.
    pub(crate) async fn take_in_if<E: From<GroupError>, F: Future<Output = Result<(), E>>>(
        self: &Arc<Self>,
        entries: Vec<BranchEntry>,
        admit: impl Fn(BranchEntry, Looked) -> F,
    ) -> Result<u32, E> {
        let mut new = 0;
        let mut refused = Ok(());
        for entry in entries {
            let take = async {
                let Some((mut entry, looked)) = self.look_if_new(entry).await? else { return Ok(false) };
                admit(entry.clone(), looked.clone()).await?;
                self.overrule(&mut entry, &looked).await.map_err(GroupError::from)?;
                Ok::<_, E>(self.insert(&mut *self.core.lock().await, entry, &looked)?)
            };
            match take.await {
                Ok(is_new) => new += u32::from(is_new),
                Err(error) => {
                    refused = Err(error);
                    break;
                }
            }
        }
        if new > 0 {
            self.sync().await.map_err(GroupError::from)?;
            self.told();
        }
        refused.map(|()| new)
    }

    async fn look_if_new(
        self: &Arc<Self>,
        entry: BranchEntry,
    ) -> Result<Option<(BranchEntry, Looked)>, GroupError> {
        if self.has(&entry.id())? {
            return Ok(None);
        }
        if !self.knows_state(&entry.parent).await? {
            return Err(BranchRefusal::UnknownParent { parent: entry.parent }.into());
        }
        self.look(entry).await.map(Some)
    }

    fn insert(&self, core: &mut Core, entry: BranchEntry, looked: &Looked) -> Result<bool, GroupError> {
        if core.gone {
            return Err(GroupError::Gone);
        }
        let id = entry.id();
        if self.has(&id)? {
            return Ok(false);
        }
        let is_handshake = entry.content.kind() != EntryKind::Application;
        self.check_room(core, &entry, is_handshake)?;
        core.tree.check(&self.rows, &entry).map_err(StoreError::from)??;
        // The disk comes first, so that a failed write leaves nothing in memory.
        let queued = Queued { arrival: core.backlog.next, id, at_ms: self.clock.now_ms(), entry };
        self.rows.enqueue(&queued, looked.leaves.as_ref())?;
        core.backlog.push(&queued);
        if is_handshake {
            core.tree_bytes += queued.entry.size();
            self.states.lock().took_branch(&queued.entry);
            core.tree.insert(&self.rows, queued.entry).map_err(StoreError::from)??;
            core.count_retained(&self.rows)?;
        }
        Ok(true)
    }

    fn check_room(&self, core: &Core, entry: &BranchEntry, is_handshake: bool) -> Result<(), GroupError> {
        let full = |what, limit| Err(GroupError::Full { what, limit });
        if is_handshake && core.tree_bytes + entry.size() > BRANCH_BYTES_PER_GROUP_MAX {
            return Err(
                BranchRefusal::Full { what: "bytes", limit: BRANCH_BYTES_PER_GROUP_MAX as u64 }.into()
            );
        }
        let most = self.keeping.branch_bytes as u64;
        let is_full = core.backlog.bytes + entry.size() as u64 > most;
        if !self.is_site() {
            return if is_full {
                Err(BranchRefusal::Full { what: "bytes", limit: most }.into())
            } else {
                Ok(())
            };
        }
        // A member who has filled the backlog must not be safe from removal.
        if !entry.facts.removes.is_empty() {
            Ok(())
        } else if is_full {
            full("the backlog of this group", format!("{most} bytes"))
        } else if self.rows.store().is_nearly_full() {
            full("the disk of this gateway", "the rest is reserved".into())
        } else {
            Ok(())
        }
    }

    fn told(&self) {
        self.changed.send_replace(());
        self.wake.notify_waiters();
    }

    /// The entry is in the queue or in the log.
    pub fn has(&self, id: &EntryId) -> Result<bool, StoreError> {
        // In this order, because it may move from the one to the other at any time.
        Ok(self.rows.arrival(id)?.is_some() || self.rows.recorded(id)?.is_some())
    }

    /// Entries of the queue from the arrival number `from` on: at most `max`, and no more than `bytes` unless the first is larger.
    pub(crate) async fn queue_page(
        &self,
        from: u64,
        max: usize,
        bytes: usize,
    ) -> Result<QueuePage, StoreError> {
        let (front, end) = {
            let core = self.core.lock().await;
            (core.backlog.front, core.backlog.next)
        };
        let mut page = QueuePage { entries: Vec::new(), next: end, more: false, after_seq: 0 };
        if from.max(front) < end {
            let mut size = 0;
            for queued in self.rows.queue(from.max(front)) {
                let queued = queued?;
                size += queued.entry.size();
                if queued.arrival >= end
                    || page.entries.len() >= max
                    || (size > bytes && !page.entries.is_empty())
                {
                    (page.next, page.more) = (queued.arrival.min(end), queued.arrival < end);
                    break;
                }
                page.entries.push(queued);
            }
        }
        if from + (page.entries.len() as u64) < page.next {
            // Read after the page, so that it covers what has left the queue meanwhile.
            page.after_seq = self.core.lock().await.backlog.recorded_by;
        }
        Ok(page)
    }

    /// At most how many entries the queue has from the arrival number `from` on.
    pub(super) async fn backlog_from(&self, from: u64) -> u64 {
        let backlog = &self.core.lock().await.backlog;
        backlog.next.saturating_sub(from).min(backlog.entries)
    }

    /// Where these entries hang. Those that hang from nothing known are left out.
    pub(crate) async fn place(
        &self,
        entries: impl IntoIterator<Item = BranchEntry>,
    ) -> Result<Vec<PlacedEntry>, StoreError> {
        let core = self.core.lock().await;
        let (mut placed, mut last) = (Vec::new(), None);
        for entry in entries {
            if last.is_none_or(|(parent, _)| parent != entry.parent) {
                last = Some((entry.parent, self.position(&core, entry.parent)?));
            }
            if let Some((_, Some((fork, epoch)))) = last {
                placed.push(PlacedEntry { entry, fork, epoch });
            }
        }
        Ok(placed)
    }

    /// An entry in the queue or on the side, and where it hangs. `mark` keeps the entries of the last mark that was read.
    pub(crate) async fn find(
        &self,
        id: &EntryId,
        mark: &mut BTreeMap<EntryId, BranchEntry>,
    ) -> Result<Option<PlacedEntry>, StoreError> {
        if let Some(entry) = self.rows.queued(id)? {
            return Ok(self.place([entry]).await?.pop());
        }
        if !mark.contains_key(id) {
            *mark = self.rows.dead_bodies(id)?;
        }
        mark.get(id).map_or(Ok(None), |entry| self.place_dead(entry.clone()))
    }

    /// The log has put the entry aside: it need not be in the copy here any more.
    pub fn is_dead(&self, id: &EntryId) -> Result<bool, StoreError> {
        Ok(matches!(self.rows.recorded(id)?, Some(Recorded::Dead(_))))
    }

    /// Where an entry hangs that the log has put aside.
    pub(crate) fn place_dead(&self, entry: BranchEntry) -> Result<Option<PlacedEntry>, StoreError> {
        let Some(Recorded::Dead(dead)) = self.rows.recorded(&entry.id())? else { return Ok(None) };
        let fork = self.canonical_state(dead.anchor_epoch)?;
        let epoch = dead.epoch.saturating_sub(u64::from(dead.is_state));
        Ok(fork.map(|fork| PlacedEntry { entry, fork, epoch }))
    }

    fn canonical_state(&self, epoch: u64) -> Result<Option<StateId>, StoreError> {
        if let Some(ended) = self.rows.commit_ending(epoch)? {
            return Ok(Some(ended.parent));
        }
        Ok(self.rows.head()?.filter(|head| head.epoch == epoch).map(|head| head.state_id))
    }

    /// The canonical state that the branch of `state` departs from, and the epoch of `state`.
    pub(super) fn position(&self, core: &Core, state: StateId) -> Result<Option<(StateId, u64)>, StoreError> {
        let (mut at, mut commits) = (state, 0);
        loop {
            match self.rows.recorded(&at.into())? {
                Some(Recorded::Canonical { epoch, is_state: true, .. }) => {
                    return Ok(Some((at, epoch + commits)));
                }
                Some(Recorded::Dead(dead)) if dead.is_state => {
                    return Ok(self
                        .canonical_state(dead.anchor_epoch)?
                        .map(|fork| (fork, dead.epoch + commits)));
                }
                _ => {}
            }
            let Some(parent) = core.tree.get(&at.into()) else { return Ok(None) };
            (at, commits) = (parent.parent, commits + 1);
        }
    }

    /// Ids of the first entries that the log does not record, in the order of their arrival.
    pub async fn unrecorded(&self) -> Vec<EntryId> {
        let front = self.core.lock().await.backlog.front;
        let queue = self.rows.queue(front).map_while(Result::ok);
        queue.take(crate::limits::RELAY_HAVE_MAX).map(|queued| queued.id).collect()
    }

    /// Whether a commit in this state can go to the cluster without overtaking a handshake in the queue.
    pub(crate) async fn is_settled_at(&self, state: &StateId) -> Result<bool, StoreError> {
        let has_handshakes = !self.core.lock().await.backlog.handshakes.is_empty();
        Ok(!has_handshakes
            && self.provisional.is_none()
            && self.head()?.is_some_and(|head| head.state_id == *state))
    }

    /// Waits until the cluster has every entry that is in the queue now.
    pub(crate) async fn until_queue_is_sent(&self) {
        let end = self.core.lock().await.backlog.next;
        loop {
            let wake = self.wake.notified();
            if self.core.lock().await.backlog.unsent().is_none_or(|from| from >= end) {
                return;
            }
            wake.await;
        }
    }

    /// Waits until a state is known here, for `time_limit` at most.
    pub(crate) async fn wait_for_state(
        &self,
        state: &StateId,
        time_limit: std::time::Duration,
    ) -> Result<bool, StoreError> {
        let deadline = tokio::time::Instant::now() + time_limit;
        let mut changes = self.changes();
        loop {
            changes.borrow_and_update();
            if self.knows_state(state).await? {
                return Ok(true);
            }
            let pause = SEQUENCER_PAUSE * 5;
            let wake = (tokio::time::Instant::now() + pause).min(deadline);
            let _ = tokio::time::timeout_at(wake, changes.changed()).await;
            if tokio::time::Instant::now() >= deadline || self.check_exists().is_err() {
                return Ok(false);
            }
        }
    }
}

impl Group {
    /// Waits until the copied log reaches an entry.
    pub(crate) async fn wait_for_entry(
        &self,
        seq: u64,
        time_limit: std::time::Duration,
    ) -> Result<(), GatewayError> {
        let mut changes = self.changes();
        let reached = async {
            loop {
                changes.borrow_and_update();
                self.check_exists()?;
                if self.log_seq()? >= seq {
                    return Ok(());
                }
                if changes.changed().await.is_err() {
                    return Err(GatewayError::Stopping);
                }
            }
        };
        let late = || GatewayError::Unreachable("the copy of the log is behind".into());
        tokio::time::timeout(time_limit, reached).await.unwrap_or_else(|_| Err(late()))
    }
}

/// A commit waits for its turn; messages do not race.
pub(super) fn needs_order(entry: &BranchEntry) -> bool {
    entry.content.kind() == EntryKind::Commit
}

//! One DeMLS group at this gateway: its log, its branches, its mode, and who wants to know of changes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize},
    },
    time::Duration,
};

use concordat_proto::log::v1::CommitFacts;
use group_log::{
    Content, EntryId, EntryKind, GroupId, Head, StateId, View,
    fork::{
        BranchRefusal, BranchTree, ForkView, GatewayId, Item, Mark, Mode, PrunedEntry, Recorded, SiteRefusal,
    },
};
use parking_lot::Mutex;
use service_kit::clock::SharedClock;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};

use super::{
    backlog::Backlog,
    budget::Budget,
    leaving::Usage,
    peers::PeerState,
    states::{LookError, States},
};
use crate::{
    directory::Directory,
    error::GatewayError,
    limits::{
        BRANCH_BYTES_PER_GROUP_MAX, LOG_ENTRIES_KEPT, LOG_ENTRIES_PER_TURN, LOG_ENTRIES_PRUNED_MIN,
        SITE_BACKLOG_BYTES_MAX, SITE_BRANCH_COMMITS_MAX,
    },
    metrics,
    store::{GroupRows, Promise, Provisional, Seat, StoreError, StoredEntry},
};

/// Why something could not be done with a group.
#[derive(Debug, Clone, thiserror::Error)]
pub enum GroupError {
    /// The rules of branches refuse it here and now.
    #[error(transparent)]
    Branch(#[from] BranchRefusal),
    /// It can not be processed, or is not what it says.
    #[error(transparent)]
    Look(#[from] LookError),
    /// The rules of a site refuse it here and now.
    #[error(transparent)]
    Site(SiteRefusal),
    /// There is no room for it. Nothing that was accepted before is affected.
    #[error(
        "{what} is full ({limit}); try again when this gateway has reported its backlog or has more space"
    )]
    Full { what: &'static str, limit: String },
    #[error("the group is not in forked mode at this gateway")]
    NotForked,
    #[error("the gateway has released the group: try again")]
    Gone,
    /// The storage failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl GroupError {
    /// Whether a commit was refused because it refers to a proposal that this gateway does not have.
    pub(crate) fn lacks_proposal(&self) -> bool {
        matches!(self, Self::Look(LookError::Invalid(invalid)) if invalid.lacks_proposal)
    }
}

/// A DeMLS group. Clones of the `Arc` share everything.
pub struct Group {
    pub id: GroupId,
    /// The shard that orders it.
    pub shard: u32,
    /// Set if a site has created it, and the cluster does not have it. The group is served anew when that changes.
    pub(crate) provisional: Option<Provisional>,
    /// Its rows; may be read at any time.
    pub rows: GroupRows,
    /// Submissions whose outcome is not known.
    pub in_doubt: AtomicUsize,
    /// Retention applies, so the cluster wants a commit that follows messages to be a checkpoint.
    pub(crate) has_retention: AtomicBool,
    /// Wakes those who look after the group.
    pub wake: Notify,
    pub(super) states: Arc<Mutex<States>>,
    pub(super) budget: Arc<Budget>,
    pub(super) core: AsyncMutex<Core>,
    /// Changes whenever the log, the branches or the promise do.
    pub(super) changed: watch::Sender<()>,
    pub(super) mode: watch::Sender<Mode>,
    /// The log was followed to its end, at least once since the start.
    pub(super) live: watch::Sender<bool>,
    /// Why the group can not be served any more, if that is so.
    pub(super) failed: Mutex<Option<GatewayError>>,
    /// Who uses it here.
    pub(super) usage: Usage,
    /// How much of it is kept.
    pub(super) keeping: RetentionConfig,
    /// The lease that the gateway asks for, if it is a site.
    pub(super) away: Option<Duration>,
    pub(super) clock: SharedClock,
    pub(super) directory: Option<Arc<Directory>>,
    /// What is known of neighbours, for as long as their links last.
    pub(super) peers: Mutex<BTreeMap<GatewayId, PeerState>>,
}

/// How much a gateway keeps of each group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionConfig {
    /// Entries of the copied log that are kept below the stable one, with their payload.
    pub log_entries: u64,
    /// Entries that the log does not record yet, in bytes.
    pub branch_bytes: usize,
    /// At a site, a branch of so many commits takes only removals.
    pub branch_commits: usize,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self {
            log_entries: LOG_ENTRIES_KEPT,
            branch_bytes: BRANCH_BYTES_PER_GROUP_MAX,
            branch_commits: SITE_BRANCH_COMMITS_MAX,
        }
    }
}

impl RetentionConfig {
    /// With room for the backlog of a site.
    pub fn for_site() -> Self {
        Self { branch_bytes: SITE_BACKLOG_BYTES_MAX, ..Self::default() }
    }
}

/// What changes together.
pub(super) struct Core {
    /// Commits and proposals of branches. Application messages are on the disk only.
    pub tree: BranchTree,
    pub tree_bytes: usize,
    pub backlog: Backlog,
    /// Entries below this arrival number may depart from before the promise. It is acknowledged only when the log has them all.
    pub promised_at: u64,
    /// No canonical commit that leads beyond this epoch has removed anybody.
    pub last_removal_epoch: u64,
    /// Number of the newest entry since the start that is no application message.
    pub handshake_seq: u64,
    /// A site has heard that it was evicted. It goes on accepting, and registers again.
    pub is_evicted: bool,
    pub promise: Promise,
    /// What the cluster is known to have been told since the start.
    pub acknowledged: u64,
    /// How many gateways were registered for the group when the cluster last said so; 0 if it has not since the start.
    pub gateways: u32,
    /// The cluster has had a complete report since the quorum came back.
    pub reported: bool,
    /// States that are kept beside the head.
    pub retained: Retained,
    /// The oldest entry of the log that is kept with its payload.
    pub oldest: u64,
    /// The gateway has let go of the group: nothing is taken in any more.
    pub gone: bool,
}

/// States that a group keeps beside its head, as they are counted in the metrics.
#[derive(Default)]
pub(super) struct Retained(u64);

impl Retained {
    fn set(&mut self, states: u64) {
        metrics::retained_states(states as f64 - self.0 as f64);
        self.0 = states;
    }
}

impl Drop for Retained {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Core {
    /// Counts what is kept: canonical states from the stable one to the head, and those on branches that the log does not record yet.
    pub(super) fn count_retained(&mut self, rows: &GroupRows) -> Result<(), StoreError> {
        let canonical = rows.head()?.map_or(0, |head| head.epoch).saturating_sub(rows.fork()?.stable_epoch);
        let on_branches = self.unrecorded_commits().count();
        self.retained.set(canonical + on_branches as u64);
        Ok(())
    }

    /// Commits that the log does not record.
    pub(super) fn unrecorded_commits(
        &self,
    ) -> impl Iterator<Item = (EntryId, &group_log::fork::BranchEntry)> {
        let handshakes = self.backlog.handshakes.values().filter_map(|id| Some((*id, self.tree.get(id)?)));
        handshakes.filter(|(_, entry)| entry.is_commit())
    }
}

/// A digest of what a gateway has of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// The newest entry of the copied log.
    pub log_seq: u64,
    /// Entries that the log does not record.
    pub entries: u64,
    /// The XOR of their ids.
    pub xor: [u8; 32],
    /// The arrival number of the next entry.
    pub next_arrival: u64,
}

impl Group {
    /// Takes up a group that the storage knows. Blocks.
    pub(super) fn open(
        rows: GroupRows,
        id: GroupId,
        promise: Promise,
        keeping: RetentionConfig,
        away: Option<Duration>,
        clock: SharedClock,
        budget: Arc<Budget>,
    ) -> Result<Self, StoreError> {
        let (mut states, head) = (States::new(rows.clone()), rows.head()?);
        let mut core = Core {
            tree: BranchTree::new(),
            tree_bytes: 0,
            backlog: Backlog::new(rows.sent()?, head.map_or(0, |head| head.seq)),
            promised_at: 0,
            // Not stored, so any commit so far may have been one.
            last_removal_epoch: head.map_or(0, |head| head.epoch),
            handshake_seq: 0,
            is_evicted: false,
            promise,
            acknowledged: 0,
            gateways: 0,
            reported: false,
            retained: Retained::default(),
            oldest: rows.oldest()?.unwrap_or(1),
            gone: false,
        };
        for queued in rows.queue(0) {
            let queued = queued?;
            core.backlog.push(&queued);
            if queued.entry.content.kind() != EntryKind::Application {
                core.tree_bytes += queued.entry.size();
                states.took_branch(&queued.entry);
                core.tree
                    .insert(&rows, queued.entry)?
                    .map_err(|error| StoreError::damaged("the branches", error))?;
            }
        }
        core.promised_at = core.backlog.next;
        core.count_retained(&rows)?;
        let usage = Usage::new();
        // A promise without a seat: the cluster may have registered this gateway just before it ended, and would wait for it for ever.
        // A site has to register again after an eviction before anybody asks: by then its line may be down.
        if promise.position > 0 && (promise.seat == Seat::Out || away.is_some()) {
            usage.want();
        }
        let provisional = rows.provisional()?;
        Ok(Self {
            id,
            shard: promise.shard,
            live: watch::Sender::new(provisional.is_some()),
            provisional,
            rows,
            in_doubt: AtomicUsize::new(0),
            has_retention: AtomicBool::new(false),
            wake: Notify::new(),
            states: Arc::new(Mutex::new(states)),
            budget,
            core: AsyncMutex::new(core),
            changed: watch::Sender::new(()),
            mode: watch::Sender::new(Mode::Suspect),
            failed: Mutex::new(None),
            usage,
            keeping,
            away,
            clock,
            directory: None,
            peers: Mutex::default(),
        })
    }

    /// The mode, now and whenever it changes.
    pub fn modes(&self) -> watch::Receiver<Mode> {
        self.mode.subscribe()
    }

    pub fn mode(&self) -> Mode {
        *self.mode.borrow()
    }

    /// Whether the log was followed to its end, at least once since the start.
    pub fn live(&self) -> watch::Receiver<bool> {
        self.live.subscribe()
    }

    /// Completes when the log or the branches have changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The newest entry of the copied log.
    pub fn head(&self) -> Result<Option<Head>, StoreError> {
        self.rows.head()
    }

    /// Why the group can not be served, if so.
    pub fn failure(&self) -> Option<GatewayError> {
        self.failed.lock().clone()
    }

    /// Fails if the group was deleted: what the copy lacks or says no longer counts.
    pub(crate) fn check_exists(&self) -> Result<(), GatewayError> {
        self.failure().filter(GatewayError::is_deleted).map_or(Ok(()), Err)
    }

    pub async fn digest(&self) -> Result<Digest, StoreError> {
        let core = self.core.lock().await;
        let Backlog { entries, xor, next, .. } = core.backlog;
        Ok(Digest { log_seq: self.log_seq()?, entries, xor, next_arrival: next })
    }

    /// Whether this gateway is a site.
    pub(crate) fn is_site(&self) -> bool {
        self.away.is_some()
    }

    /// Number of the newest entry of the copied log.
    pub fn log_seq(&self) -> Result<u64, StoreError> {
        Ok(self.head()?.map_or(0, |head| head.seq))
    }

    /// The state is known here: in the log, or on a branch.
    pub(crate) async fn knows_state(&self, state: &StateId) -> Result<bool, StoreError> {
        let id = EntryId::from(*state);
        let recorded = match self.rows.recorded(&id)? {
            Some(Recorded::Canonical { is_state, .. }) => is_state,
            Some(Recorded::Dead(dead)) => dead.is_state,
            None => false,
        };
        Ok(recorded || self.core.lock().await.tree.get(&id).is_some_and(|entry| entry.is_commit()))
    }

    /// Takes in the next entries of the log, from whoever has them. Those that are known are passed over.
    pub async fn append(&self, entries: &[StoredEntry]) -> Result<(), StoreError> {
        let mut pruned = false;
        let appended = async {
            // A few at a time: a submission must not wait behind a whole page.
            for turn in entries.chunks(LOG_ENTRIES_PER_TURN) {
                pruned |= self.append_now(&mut *self.core.lock().await, turn)?;
                if turn.len() < entries.len() {
                    tokio::task::yield_now().await;
                }
            }
            Ok::<_, StoreError>(())
        };
        let appended = appended.await;
        self.changed.send_replace(());
        self.wake.notify_waiters();
        if pruned {
            self.sync().await?;
        }
        appended
    }

    /// Returns whether payloads were deleted.
    fn append_now(&self, core: &mut Core, entries: &[StoredEntry]) -> Result<bool, StoreError> {
        if core.gone {
            return Ok(false);
        }
        let (known, mut stable_moved, mut has_states) = (self.log_seq()?, false, false);
        for stored in entries.iter().filter(|stored| stored.entry.seq > known) {
            let (entry, dequeued) = self.rows.append(stored)?;
            core.backlog.remove(&self.rows, &dequeued, entry.seq)?;
            if entry.item.kind() != EntryKind::Application {
                (has_states, core.handshake_seq) = (true, entry.seq);
            }
            match &entry.item {
                Item::Mark(Mark::Stable { .. }) => stable_moved = true,
                Item::Content(Content::Proposal { message }) => {
                    self.states.lock().took_proposal(&entry.state_id, message)
                }
                Item::Content(Content::Commit(_)) if !entry.facts.removes.is_empty() => {
                    core.last_removal_epoch = entry.epoch + 1
                }
                _ => {}
            }
        }
        if stable_moved {
            self.prune(core)?;
        }
        if has_states {
            core.count_retained(&self.rows)?;
        }
        Ok(stable_moved && self.prune_log(core)?)
    }

    /// Takes in entries that retention has deleted, each with its facts as they came.
    pub(super) async fn append_pruned(
        &self,
        entries: &[(PrunedEntry, Option<CommitFacts>)],
    ) -> Result<(), StoreError> {
        let mut core = self.core.lock().await;
        if core.gone {
            return Ok(());
        }
        let known = self.log_seq()?;
        for (pruned, facts) in entries.iter().filter(|(pruned, _)| pruned.entry.seq > known) {
            let dequeued = self.rows.append_pruned(pruned, facts.as_ref(), core.oldest)?;
            core.backlog.remove(&self.rows, &dequeued, pruned.entry.seq)?;
            (core.oldest, core.handshake_seq) = (pruned.entry.seq + 1, pruned.entry.seq);
            if !pruned.entry.facts.removes.is_empty() {
                core.last_removal_epoch = pruned.entry.epoch + 1;
            }
        }
        self.prune(&mut core)?;
        core.count_retained(&self.rows)?;
        drop(core);
        self.changed.send_replace(());
        self.wake.notify_waiters();
        Ok(())
    }

    /// Deletes the payloads up to the entry `seq`, as the cluster has. Not while that is beyond what is stable here.
    pub(super) async fn forget_up_to(&self, seq: u64) -> Result<(), StoreError> {
        let mut core = self.core.lock().await;
        if !core.gone && (core.oldest..self.rows.fork()?.stable).contains(&seq) {
            self.rows.prune_log(core.oldest, seq + 1)?;
            core.oldest = seq + 1;
        }
        Ok(())
    }

    /// Drops what the log records at or below its stable position.
    fn prune(&self, core: &mut Core) -> Result<(), StoreError> {
        let dropped = core.tree.prune(&self.rows)?;
        core.tree_bytes = core.tree.iter().map(|(_, entry)| entry.size()).sum();
        self.rows.drop_branch_leaves(&dropped)?;
        self.states.lock().dropped(&dropped);
        Ok(())
    }

    /// Deletes the payload of old entries of the log: below the stable one, and not needed to see who is a member from there on. Returns
    /// whether anything was deleted.
    fn prune_log(&self, core: &mut Core) -> Result<bool, StoreError> {
        let stable = self.rows.fork()?.stable;
        let mut before = stable.saturating_sub(self.keeping.log_entries);
        if before < core.oldest.saturating_add(self.keeping.log_entries.min(LOG_ENTRIES_PRUNED_MIN)) {
            return Ok(false);
        }
        if let Some(away) = self.away {
            // A device whose app was closed must not need the line to catch up.
            before = self.first_since(
                core.oldest..before,
                self.clock.now_ms().saturating_sub(away.as_millis() as u64),
            )?;
        }
        if let Some(record) = self.rows.record(stable)?
            && let Some(base) = self.states.lock().base(&record.state_after)?
        {
            before = before.min(base);
        }
        if before <= core.oldest {
            return Ok(false);
        }
        self.rows.prune_log(core.oldest, before)?;
        core.oldest = before;
        Ok(true)
    }

    /// The first of these entries that was accepted at `since_ms` or later; the end of the range if there is none.
    fn first_since(&self, mut range: std::ops::Range<u64>, since_ms: u64) -> Result<u64, StoreError> {
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            match self.rows.entry(middle)? {
                Some(stored) if stored.entry.accepted_ms >= since_ms => range.end = middle,
                _ => range.start = middle + 1,
            }
        }
        Ok(range.end)
    }

    /// Promises not to fork below the newest entry, durably, unless the group is forked. Gives the promise.
    pub(super) async fn promise(&self) -> Result<Option<Promise>, StoreError> {
        let mut core = self.core.lock().await;
        if self.mode() == Mode::Forked || core.gone {
            return Ok(None);
        }
        let position = self.log_seq()?.max(core.promise.position);
        let promise = Promise { position, ..core.promise };
        self.rows.set_promise(&promise)?;
        // Held meanwhile: nothing is accepted below what is being promised.
        self.sync().await?;
        (core.promise, core.promised_at) = (promise, core.backlog.next);
        Ok(Some(promise))
    }

    /// The cluster counts on this gateway for the group, or does no longer.
    pub(super) async fn set_seat(&self, seat: Seat) -> Result<(), StoreError> {
        let mut core = self.core.lock().await;
        core.promise.seat = seat;
        // A new registration begins at the stable position, whatever was acknowledged in the one before.
        (core.acknowledged, core.is_evicted) = (0, false);
        self.rows.set_promise(&core.promise)?;
        self.sync().await?;
        drop(core);
        self.changed.send_replace(());
        self.wake.notify_waiters();
        Ok(())
    }

    /// Makes everything written so far durable.
    pub(super) async fn sync(&self) -> Result<(), StoreError> {
        let store = Arc::clone(self.rows.store());
        let synced = tokio::task::spawn_blocking(move || store.sync()).await;
        synced.unwrap_or_else(|error| Err(StoreError::Database(error.to_string())))
    }
}

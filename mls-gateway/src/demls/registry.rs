//! All DeMLS groups that this gateway serves.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    num::NonZeroUsize,
    sync::Arc,
    time::Duration,
};

use concordat_proto::log::v1 as pb;
use group_log::{ClientId, GroupId, deletion::Denied};
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::{cache::growing_cache, clock::SharedClock};
use tokio::{sync::watch, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{
    budget::Budget,
    drain,
    group::{Core, Group, RetentionConfig},
    leaving,
    log::{self, Sink},
    mode, reporting,
    status::Status,
    times::Times,
    welcomes::Invitees,
};
use crate::{
    cluster::{FollowGuard, FollowedGroup, LogReader},
    directory::Directory,
    error::GatewayError,
    limits::{DEMLS_GROUPS_INVITED_MAX, DEMLS_GROUPS_MAX, KINDS_MAX},
    metrics,
    paths::Paths,
    quota::Held,
    store::{GroupRows, Promise, Provisional, Seat, Store, StoreError},
};

/// The groups, and what is needed to take up another.
pub struct Registry {
    store: Arc<Store>,
    paths: Arc<Paths>,
    times: Times,
    keeping: RetentionConfig,
    /// The lease that the gateway asks for, if it is a site.
    away: Option<Duration>,
    clock: SharedClock,
    status: Arc<Status>,
    /// Absent without access control: then nobody judges, and no stamps are kept.
    pub(super) directory: Option<Arc<Directory>>,
    budget: Arc<Budget>,
    groups: Mutex<HashMap<GroupId, Served>>,
    kinds: Mutex<LruCache<GroupId, pb::GroupKind>>,
    /// Groups that are not simply ordered, or have something that the log lacks.
    unsettled: Mutex<BTreeMap<GroupId, Arc<Group>>>,
    digests: watch::Sender<()>,
    /// At a site: whom the commits on its branches add.
    pub(crate) invitees: Invitees,
    /// The groups that wait for the cluster's confirmation.
    pub(crate) provisional: watch::Sender<BTreeSet<GroupId>>,
    sweeping: Mutex<Option<AbortOnDropHandle<()>>>,
    this: std::sync::Weak<Registry>,
}

struct Served {
    group: Arc<Group>,
    /// Absent while the group is provisional: the cluster may have another one under its id.
    followed: Option<(Arc<FollowedGroup>, FollowGuard)>,
    /// In the quota of the client for whom it was taken up.
    slot: Option<Held<ClientId>>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Registry {
    /// Takes up every group of the storage: whoever was promised something is still served. Blocks while it reads.
    pub(crate) fn start(
        store: Arc<Store>,
        paths: Arc<Paths>,
        times: Times,
        keeping: RetentionConfig,
        away: Option<Duration>,
        clock: SharedClock,
        directory: Option<Arc<Directory>>,
    ) -> Result<Arc<Self>, StoreError> {
        let most = const { NonZeroUsize::new(KINDS_MAX).expect("the bound is not zero") };
        let registry = Arc::new_cyclic(|this| Self {
            store,
            paths,
            times,
            keeping,
            away,
            clock,
            status: Status::new(away),
            directory,
            budget: Arc::default(),
            groups: Mutex::default(),
            kinds: Mutex::new(growing_cache(most)),
            unsettled: Mutex::default(),
            digests: watch::Sender::new(()),
            invitees: Invitees::default(),
            provisional: watch::Sender::default(),
            sweeping: Mutex::default(),
            this: this.clone(),
        });
        for id in registry.store.groups()? {
            let rows = GroupRows::new(Arc::clone(&registry.store), id.clone());
            if let Some(promise) = rows.promise()? {
                registry.serve(id, rows, promise)?;
            }
        }
        let sweep = leaving::sweep(registry.this.clone(), registry.times.clone());
        *registry.sweeping.lock() = Some(AbortOnDropHandle::new(tokio::spawn(sweep)));
        Ok(registry)
    }

    /// The ways to a quorum.
    pub fn paths(&self) -> &Arc<Paths> {
        &self.paths
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(crate) fn status(&self) -> &Arc<Status> {
        &self.status
    }

    /// How many groups are served here.
    pub(crate) fn len(&self) -> usize {
        self.groups.lock().len()
    }

    /// Whether a group of this shard is served here.
    pub(super) fn holds_group_of(&self, shard: u32) -> bool {
        self.groups.lock().values().any(|served| served.group.shard == shard)
    }

    /// A group that is served here.
    pub fn get(&self, id: &GroupId) -> Option<Arc<Group>> {
        self.groups.lock().get(id).map(|served| Arc::clone(&served.group))
    }

    /// A DeMLS group, for a client: the cluster will be asked to count on this gateway for it. `slot` is held until the group has
    /// been idle for long.
    pub async fn used(&self, id: &GroupId, slot: Option<Held<ClientId>>) -> Result<Arc<Group>, GatewayError> {
        let group = self.open(id).await?;
        if let Some(slot) = slot
            && let Some(served) = self.groups.lock().get_mut(id)
        {
            served.slot.get_or_insert(slot);
        }
        if let Some(failure) = group.failure() {
            return Err(failure);
        }
        if group.usage.want() {
            group.wake.notify_waiters();
        }
        Ok(group)
    }

    /// A group that is kept only as a precaution no longer counts against the quota of the client that opened it.
    pub(super) fn return_slot(&self, id: &GroupId) {
        if let Some(served) = self.groups.lock().get_mut(id) {
            served.slot = None;
        }
    }

    /// A client of this gateway is being invited to a DeMLS group: the group is taken up in the background, so that the cluster counts on
    /// this gateway for it by the time the client joins. Not if half of its room is taken: invitations come unasked for, and are in nobody's quota.
    pub fn invited(&self, id: &GroupId) {
        if self.groups.lock().len() >= DEMLS_GROUPS_INVITED_MAX {
            return;
        }
        let (this, id) = (self.this.clone(), id.clone());
        tokio::spawn(async move {
            let Some(registry) = this.upgrade() else { return };
            let taken = async {
                registry.forget_refused(&id).await?;
                registry.used(&id, None).await
            };
            if let Err(error) = taken.await {
                tracing::debug!(%error, "a group that a client is invited to is not taken up yet");
            }
        });
    }

    /// A DeMLS group, taken up now if need be.
    pub async fn open(&self, id: &GroupId) -> Result<Arc<Group>, GatewayError> {
        if let Some(served) = self.groups.lock().get(id) {
            // While the map is held: from here on it is not idle.
            served.group.usage.touch();
            return Ok(Arc::clone(&served.group));
        }
        let shard = self.paths.cluster.locator.shard(id).await?;
        if self.kind(id).await? != pb::GroupKind::Demls {
            return Err(GatewayError::bad_field("group_id", "a DeMLS group", "another kind"));
        }
        if self.groups.lock().len() >= DEMLS_GROUPS_MAX {
            return Err(GatewayError::overloaded("the number of DeMLS groups", DEMLS_GROUPS_MAX));
        }
        let rows = GroupRows::new(Arc::clone(&self.store), id.clone());
        Ok(self.serve(id.clone(), rows, Promise { shard, ..Promise::default() })?)
    }

    /// A group was created as a DeMLS group: nobody need be asked what it is.
    pub fn created(&self, id: &GroupId) {
        self.kinds.lock().put(id.clone(), pb::GroupKind::Demls);
    }

    /// What a group is. It never changes, so it is asked for once.
    pub async fn kind(&self, id: &GroupId) -> Result<pb::GroupKind, GatewayError> {
        if self.groups.lock().contains_key(id) {
            return Ok(pb::GroupKind::Demls);
        }
        if let Some(kind) = self.kinds.lock().get(id) {
            return Ok(*kind);
        }
        let kind = self.paths.cluster.reader.head(id, false, false).await?.head.kind();
        self.kinds.lock().put(id.clone(), kind);
        Ok(kind)
    }

    /// The cluster has accepted an entry: it must be seen here before long.
    pub fn expect(&self, id: &GroupId, seq: u64) {
        if let Some((followed, _)) = self.groups.lock().get(id).and_then(|served| served.followed.as_ref()) {
            followed.expect(seq, Instant::now());
        }
    }

    /// Every group that is served here.
    pub(crate) fn all(&self) -> Vec<Arc<Group>> {
        self.groups.lock().values().map(|served| Arc::clone(&served.group)).collect()
    }

    /// Forgets a group that the cluster does not wait for here, unless something has come in, or somebody asks for it, at this moment.
    pub(super) fn forget(&self, group: &Arc<Group>, idle: Duration) -> Result<(), StoreError> {
        let mut groups = self.groups.lock();
        // Whoever holds it has something to do with the group.
        let Ok(mut core) = group.core.try_lock() else { return Ok(()) };
        let is_over = core.promise.seat == Seat::Out && group.has_nothing_left(&core)?;
        if !is_over || !group.usage.is_idle(idle) {
            return Ok(());
        }
        group.rows.delete_all()?;
        core.gone = true;
        groups.remove(&group.id);
        drop((core, groups));
        self.note(group, false);
        tracing::debug!("a group that nobody uses is forgotten");
        Ok(())
    }

    /// The cluster has deleted a group: its copy goes, branches included, and whoever waits for it is told.
    pub(crate) async fn deleted(&self, id: &GroupId) -> Result<(), StoreError> {
        self.kinds.lock().pop(id);
        let Some(group) = self.get(id) else { return Ok(()) };
        *group.failed.lock() = Some(GatewayError::Refused(Denied::Deleted.into()));
        group.live.send_replace(true);
        group.changed.send_replace(());
        let mut core = group.core.lock().await;
        if std::mem::replace(&mut core.gone, true) {
            return Ok(());
        }
        // Nothing is awaited from here on: the task that follows the group ends with its place in the map.
        let erased = group.rows.erase();
        self.groups.lock().remove(id);
        drop(core);
        self.note(&group, false);
        self.invitees.set(id, BTreeSet::new());
        self.provisional.send_if_modified(|waiting| waiting.remove(id));
        erased
    }

    /// Groups that others are told of.
    pub fn unsettled(&self) -> BTreeMap<GroupId, Arc<Group>> {
        self.unsettled.lock().clone()
    }

    /// Completes when a digest of one of them may have changed.
    pub(crate) fn digests_changed(&self) -> watch::Receiver<()> {
        self.digests.subscribe()
    }

    /// A group is settled, or not.
    pub(super) fn note(&self, group: &Arc<Group>, unsettled: bool) {
        let mut groups = self.unsettled.lock();
        // The task of its mode may look once more after a group is deleted.
        let unsettled = unsettled && !group.failure().is_some_and(|failure| failure.is_deleted());
        let was = if unsettled {
            groups.insert(group.id.clone(), Arc::clone(group)).is_some()
        } else {
            groups.remove(&group.id).is_some()
        };
        metrics::open_branches(groups.len());
        drop(groups);
        if was || unsettled {
            self.digests.send_replace(());
        }
    }

    fn serve(&self, id: GroupId, rows: GroupRows, promise: Promise) -> Result<Arc<Group>, StoreError> {
        let mut groups = self.groups.lock();
        if let Some(served) = groups.get(&id) {
            return Ok(Arc::clone(&served.group));
        }
        // Under the lock: a caller that has waited longer for the cluster must not overwrite what the group has promised meanwhile.
        if rows.promise()? != Some(promise) {
            rows.set_promise(&promise)?;
        }
        let served = self.start_serving(id.clone(), rows, promise)?;
        Ok(Arc::clone(&groups.entry(id).insert_entry(served).get().group))
    }

    /// Changes the rows of a group, and serves it anew from them. `old` is the group as it is served now, with its lock held. Its
    /// clients are told to come again.
    pub(super) fn serve_anew(
        &self,
        id: &GroupId,
        old: Option<(&Arc<Group>, &mut Core)>,
        change: impl FnOnce(&GroupRows) -> Result<Promise, StoreError>,
    ) -> Result<Arc<Group>, GatewayError> {
        let mut groups = self.groups.lock();
        let changed = || GatewayError::Unreachable("the group changed concurrently".into());
        if groups.get(id).map(|served| Arc::as_ptr(&served.group))
            != old.as_ref().map(|(old, _)| Arc::as_ptr(old))
        {
            return Err(changed());
        }
        if old.is_none() && groups.len() >= DEMLS_GROUPS_MAX {
            return Err(GatewayError::overloaded("the number of DeMLS groups", DEMLS_GROUPS_MAX));
        }
        let rows = GroupRows::new(Arc::clone(&self.store), id.clone());
        let promise = change(&rows)?;
        rows.set_promise(&promise)?;
        let mut served = self.start_serving(id.clone(), rows, promise)?;
        if let Some((old, core)) = old {
            core.gone = true;
            *old.failed.lock() = Some(changed());
            old.changed.send_replace(());
        }
        served.slot = groups.remove(id).and_then(|old| old.slot);
        Ok(Arc::clone(&groups.entry(id.clone()).insert_entry(served).get().group))
    }

    fn start_serving(&self, id: GroupId, rows: GroupRows, promise: Promise) -> Result<Served, StoreError> {
        let (clock, budget) = (Arc::clone(&self.clock), Arc::clone(&self.budget));
        let group = Group::open(rows, id.clone(), promise, self.keeping, self.away, clock, budget)?;
        let group = Arc::new(Group { directory: self.directory.clone(), ..group });
        let (own, paths, status) =
            (|| Arc::clone(&group), || Arc::clone(&self.paths), || Arc::clone(&self.status));
        let (mut tasks, mut followed) = (Vec::new(), None);
        if group.provisional.is_none() {
            let sink = Sink::new(&group)?;
            self.paths.cluster.locator.learn(id.clone(), promise.shard);
            let (log, _) =
                followed.insert(self.paths.cluster.upstream.group(promise.shard, Arc::clone(&sink) as _));
            tasks.extend([
                tokio::spawn(log::follow(own(), sink, Arc::clone(log), paths(), self.this.clone())),
                tokio::spawn(drain::drain(own(), paths(), status(), self.directory.clone())),
                tokio::spawn(reporting::attend(own(), paths(), status(), self.times.clone())),
            ]);
        }
        tasks.push(tokio::spawn(mode::track(own(), paths(), self.this.clone(), self.times.clone())));
        self.provisional.send_if_modified(|waiting| match group.provisional {
            Some(Provisional::Waiting) => waiting.insert(id),
            _ => waiting.remove(&id),
        });
        Ok(Served {
            group,
            followed,
            slot: None,
            _tasks: tasks.into_iter().map(AbortOnDropHandle::new).collect(),
        })
    }
}

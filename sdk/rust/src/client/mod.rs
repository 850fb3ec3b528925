//! [`Client`] is one device with its groups, its gateway and its state file.
//!
//! Its methods delegate to one owner for each kind of state: `GroupDriver` for a group, `Account`,
//! `KeyPackages`, `Inbox` and `Timelines`. Every change is published as one update, and one supervisor owns
//! all background tasks.

mod account;
mod calls;
pub mod cipher_suites;
mod context;
mod counters;
pub(crate) mod dgroups;
mod dimls;
mod group;
mod group_ids;
mod inbox;
mod key_packages;
mod listen;
mod pause;
#[cfg(unix)]
mod preview;
mod retry;
mod supervisor;
mod tasks;
mod timeline;
mod updates;
mod uploads;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use group_log::{ClientId, GroupId};
use service_kit::{
    clock::{SharedClock, SystemClock},
    rng::Randomness,
};
use tokio::sync::{broadcast, watch};

use self::{
    account::Account, context::Context, group::GroupDriver, inbox::Inbox, key_packages::KeyPackages,
    tasks::Tasks, timeline::Timelines,
};
pub use self::{
    account::Device,
    calls::{ChangeKind, FailedChange, WaitingChange},
    counters::Counters,
    group::{
        Change, GroupSetup, Invitation, Invited, KeyPolicy, MemberKey, NewGroup, NotInvited, Sent, Transient,
        WaitingMessage, WaitingState,
    },
    key_packages::KeyPackageCount,
    supervisor::Running,
    tasks::ProgressListener,
};
pub(crate) use self::{
    retry::Retries,
    tasks::Import,
    timeline::Scope,
    updates::{Backlog, Subscription, Update, UpdateEvent},
};
pub use crate::model::Committed;
use crate::{
    error::{Error, unless_damaged},
    event::{Event, Reordered},
    groups::common::{identity::Identity, work::GroupView},
    limits::{BACKOFF_MAX, BACKOFF_MIN, MAX_COMMIT_ATTEMPTS, ONE_TIME_KEY_PACKAGES},
    model::{HistoryTask, MessageId, timeline::Kind},
    runtime,
    store::{self, GroupRecord, Notice, SharedStore, Store, StoredMessage, groups},
    transport::Transport,
};

/// The options of a client. The default suits a personal device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// How long a call is retried while the gateway is unavailable. Stored work is resumed later.
    pub patience: Duration,
    /// The first pause before a retry. Each pause is randomized around its nominal length.
    pub first_pause: Duration,
    /// The longest pause before a retry. Pauses double until they reach it.
    pub longest_pause: Duration,
    /// The maximum number of attempts for a commit that keeps losing to others.
    pub max_commit_attempts: u32,
    /// The number of one-time KeyPackages to keep at the gateway.
    pub one_time_key_packages: u32,
    /// Encrypts handshake messages, except in direct conversations and in groups that have had public ones.
    /// Gateways then cannot validate commits, or see who makes which change.
    pub private_handshakes: bool,
    /// Whether a running client commits the proposals of other members.
    pub commit_proposals: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            patience: Duration::from_secs(60),
            first_pause: BACKOFF_MIN,
            longest_pause: BACKOFF_MAX,
            max_commit_attempts: MAX_COMMIT_ATTEMPTS,
            one_time_key_packages: ONE_TIME_KEY_PACKAGES,
            private_handshakes: false,
            commit_proposals: true,
        }
    }
}

/// One client. Clones share its state, and any task may call any method.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    resources: context::Resources,
    groups: group::Groups,
    dimls: dimls::Sessions,
    account: account::AccountState,
    key_packages: key_packages::KeyPackagesState,
    inbox: inbox::InboxState,
    /// Used only while the store is locked, or by itself.
    callers: Mutex<calls::Callers>,
    tasks: tasks::TasksState,
    timelines: timeline::TimelinesState,
    uploads: uploads::UploadsState,
    publisher: updates::Publisher,
    supervisor: supervisor::Supervisor,
    /// Also sent unchanged, to end the waits for retries.
    is_paused: watch::Sender<bool>,
}

impl Client {
    /// Creates a client for the identity in `store`, which reaches a gateway through `transport`. It does not
    /// connect yet.
    pub fn new(
        store: Store,
        transport: Arc<dyn Transport>,
        options: Options,
        rng: Randomness,
    ) -> Result<Client, Error> {
        Client::with_key_policy(store, transport, options, rng, KeyPolicy::default(), SystemClock::shared())
    }

    /// Like [`new`](Self::new), with another policy for key rotation and another clock.
    pub fn with_key_policy(
        store: Store,
        transport: Arc<dyn Transport>,
        options: Options,
        rng: Randomness,
        keys: KeyPolicy,
        clock: SharedClock,
    ) -> Result<Client, Error> {
        let identity = Identity::load(&store)?.ok_or(Error::NoIdentity)?;
        let groups = group::Groups::new(store.group_ids()?);
        transport.set_device(identity.device_proof());
        let timelines = timeline::TimelinesState::new(&store)?;
        let inbox = inbox::InboxState::new(&store)?;
        let (store, (crypto, tally, decisions)) = (SharedStore::new(store), Default::default());
        let inner = Inner {
            resources: context::Resources {
                store,
                transport,
                clock,
                rng,
                identity,
                crypto,
                options,
                keys,
                tally,
                decisions,
            },
            groups,
            dimls: Default::default(),
            account: Default::default(),
            key_packages: Default::default(),
            inbox,
            callers: Mutex::default(),
            tasks: Default::default(),
            timelines,
            uploads: Default::default(),
            publisher: updates::Publisher::new(),
            supervisor: Default::default(),
            is_paused: Default::default(),
        };
        Ok(Client { inner: Arc::new(inner) })
    }

    /// Returns this client's id.
    pub fn id(&self) -> &ClientId {
        self.inner.resources.identity.client_id()
    }

    /// Subscribes to all future events. A receiver that lags behind misses events, but their messages stay in
    /// the store.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.inner.publisher.events.subscribe()
    }

    /// Subscribes to changes of order: one for each transaction that made any, after its
    /// [events](Client::events). A receiver that lags behind should read all visible pages again.
    pub fn reorderings(&self) -> broadcast::Receiver<Reordered> {
        self.inner.publisher.reorderings.subscribe()
    }

    /// Returns this client's counters.
    pub fn counters(&self) -> Counters {
        self.inner.resources.tally.read()
    }

    /// Returns all groups that this client knows, including those that it has left. One whose stored state is damaged is only
    /// among the [ids](Client::group_ids).
    pub fn groups(&self) -> Result<Vec<GroupView>, Error> {
        self.group_ids()?.iter().filter_map(|id| unless_damaged(self.group(id)).transpose()).collect()
    }

    /// Returns the ids of those groups, without loading any.
    pub fn group_ids(&self) -> Result<Vec<GroupId>, Error> {
        Ok(self.with_store(|store| store.group_ids())?)
    }

    /// Returns this client's view of a group.
    pub fn group(&self, group: &GroupId) -> Result<GroupView, Error> {
        self.driver(group).view()
    }

    /// Returns up to `max` messages after the one with the number `after_seq`, in their order of arrival and
    /// including this client's own.
    pub fn messages(&self, group: &GroupId, after_seq: u64, max: usize) -> Result<Vec<StoredMessage>, Error> {
        self.erase_expired()?;
        Ok(self.with_store(|store| store.messages(group, after_seq, max))?)
    }

    /// Returns the last `max` messages before the one with the number `before_seq`, or the last of all,
    /// oldest first. They are in the order of the log, which is the same at all members. Provisional messages
    /// come last, and may [move](Client::reorderings).
    pub fn page(
        &self,
        group: &GroupId,
        before_seq: Option<u64>,
        max: usize,
    ) -> Result<Vec<StoredMessage>, Error> {
        self.erase_expired()?;
        Ok(self.with_store(|store| store.page(group, before_seq.unwrap_or(u64::MAX), max, Kind::Ignored))?)
    }

    /// Returns the id of the message with this number, which is the same at all members. A message that an
    /// older version stored may have none.
    pub fn message_id(&self, group: &GroupId, seq: u64) -> Result<Option<MessageId>, Error> {
        Ok(self.with_store(|store| store.message_id(group, seq))?)
    }

    /// Returns the message with this id, if it is stored.
    pub fn find_message(&self, group: &GroupId, id: &MessageId) -> Result<Option<StoredMessage>, Error> {
        self.erase_expired()?;
        Ok(self.with_store(|store| store.find_message(group, id))?)
    }

    /// Returns when the log accepted the message with this number, in milliseconds since 1970, as the service
    /// reports it. `None` until this client has read it in the log, which happens later for an own message
    /// and for one from a branch.
    pub fn accepted_ms(&self, group: &GroupId, seq: u64) -> Result<Option<u64>, Error> {
        Ok(self.with_store(|store| store.accepted_ms(group, seq))?)
    }

    /// Returns the successor of a group that a ReInit has ended (RFC 9420 section 11.2).
    pub fn successor(&self, group: &GroupId) -> Result<Option<GroupId>, Error> {
        Ok(GroupId::new(self.driver(group).record()?.successor).ok())
    }

    /// [`notices`](Client::notices), each with the number of the last entry that was applied when it was
    /// stored.
    pub fn notices_with_seq(&self, group: &GroupId) -> Result<Vec<(u64, Notice)>, Error> {
        Ok(self.with_store(|store| store.notices_with_seq(group))?)
    }

    /// Returns a group's notices, oldest first: new keys under known names, missed entries, and the effects
    /// of unsigned entries.
    pub fn notices(&self, group: &GroupId) -> Result<Vec<Notice>, Error> {
        Ok(self.with_store(|store| store.notices(group))?)
    }

    /// Returns the notices of all groups that this call has not returned before, in this process or an
    /// earlier one. Call it whenever [`notice_count`](Client::notice_count) changes.
    pub fn take_new_notices(&self) -> Result<Vec<(GroupId, Notice)>, Error> {
        Ok(self.with_store(Store::take_new_notices)?)
    }

    /// Changes whenever there may be new notices or [failed changes](Client::take_failed_changes).
    pub fn notice_count(&self) -> watch::Receiver<u64> {
        self.inner.publisher.notice_count.subscribe()
    }

    /// Forgets a group with its secrets and messages, even if this client is a member. Nobody is notified, so
    /// use it for a group whose servers are gone. Otherwise [`leave`](Client::leave) it first.
    pub fn abandon_group(&self, group: &GroupId) -> Result<(), Error> {
        self.begin_abandoning(group)?;
        self.tasks().finish_blocking(HistoryTask::Forget)
    }

    /// Deletes a group, and leaves the erasure of its messages to a task.
    pub(crate) fn begin_abandoning(&self, group: &GroupId) -> Result<(), Error> {
        let seq = unless_damaged(self.record(group))?.map_or(group::UNKNOWN_POSITION, |record| record.seq);
        self.context(Retries::Patient).transaction(|db| {
            store::account::note_forgotten(db, group, seq)?;
            Ok(groups::delete(db, group)?)
        })?;
        self.tasks().wake();
        self.announce(group, Scope::State);
        Ok(())
    }

    /// Returns the local name of a group, which no other member sees.
    pub fn group_name(&self, group: &GroupId) -> Result<Option<String>, Error> {
        Ok(self.with_store(|store| store.group_name(group))?)
    }

    /// Sets or removes the local name of a group of any kind. It has at most
    /// [`MAX_NAME_BYTES`](crate::limits::MAX_NAME_BYTES).
    pub fn name_group(&self, group: &GroupId, name: Option<&str>) -> Result<(), Error> {
        name.map(crate::model::name::check).transpose()?;
        Ok(self.with_store(|store| store.name_group(group, name))?)
    }

    pub(crate) fn rng(&self) -> &Randomness {
        &self.inner.resources.rng
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.inner.resources.clock.now_ms()
    }

    pub(crate) fn record(&self, group: &GroupId) -> Result<GroupRecord, Error> {
        self.with_store(|store| groups::read_record(store.db(), group))?.ok_or(Error::UnknownGroup)
    }

    /// Runs `work` with the store locked. It blocks on the disk and on cryptography, so a multi-threaded
    /// runtime moves its other tasks to another thread.
    pub(crate) fn with_store<T>(&self, work: impl FnOnce(&mut Store) -> T) -> T {
        runtime::block(|| self.inner.resources.store.with(work))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("id", self.id()).finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic can leave only memory inconsistent, because the store has whole transactions.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! The facade: one client with its groups, its gateway and its state file.

mod account;
mod calls;
mod commits;
mod connection;
mod consent;
mod counters;
mod create;
mod deletion;
mod devices;
pub(crate) mod dgroups;
mod dimls;
mod drive;
mod follow;
mod gaps;
mod group_ids;
mod inbox;
mod invite;
mod key_packages;
mod listen;
mod marks;
mod messages;
mod new_devices;
mod own_groups;
mod prepare;
mod provenance;
mod read_positions;
mod resync;
mod retry;
mod revoked;
mod roles;
mod run;
mod shared_names;
mod supervisor;
mod sync;
mod timeline;
mod transient;
mod updates;
mod upkeep;
mod upload;
mod verification;
mod voids;
mod wakeups;
mod welcome_queues;

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use group_log::{ClientId, GroupId};
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;
use rusqlite::Connection;
use service_kit::{
    clock::{SharedClock, SystemClock},
    rng::Randomness,
};
use tokio::sync::{Notify, broadcast, watch};

use self::{calls::Callers, counters::Tally, marks::SealingKey, revoked::Knowledge, updates::Publisher};
pub use self::{
    calls::{ChangeKind, FailedChange, WaitingChange},
    commits::Change,
    consent::Invitation,
    counters::Counters,
    create::{GroupSetup, NewGroup},
    devices::Device,
    invite::{Invited, NotInvited},
    key_packages::KeyPackageCount,
    messages::{Sent, WaitingMessage, WaitingState},
    supervisor::Running,
    transient::Transient,
    upkeep::KeyPolicy,
    verification::MemberKey,
};
pub(crate) use self::{
    timeline::Scope,
    updates::{Backlog, Subscription, Update, UpdateEvent},
};
pub use crate::model::Committed;
use crate::{
    error::Error,
    event::{Event, EventKind, Reordered},
    groups::{
        common::{
            identity::Identity,
            open::OpenGroups,
            work::{GroupView, Saved, Work},
        },
        demls::BranchWork,
    },
    limits::{BACKOFF_MAX, BACKOFF_MIN, MAX_COMMIT_ATTEMPTS, ONE_TIME_KEY_PACKAGES},
    model::{AnyGroupId, ConnectionState, MessageId, timeline::Kind},
    runtime,
    store::{self, Durability, GroupRecord, Notice, SharedStore, Store, StoredMessage, groups},
    transport::Transport,
};

/// How a client behaves. The default suits a person's client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// How long a call is made again while the gateway cannot answer. What was begun stays stored, and goes on later.
    pub patience: Duration,
    /// Pauses before trying again: the first one. Each is drawn at random around its length.
    pub first_pause: Duration,
    /// Pauses before trying again: they double up to this one.
    pub longest_pause: Duration,
    /// How often a commit is built again on a winner, in attempts.
    pub max_commit_attempts: u32,
    /// One-time KeyPackages kept with the gateway.
    pub one_time_key_packages: u32,
    /// Handshake messages are encrypted, except in direct conversations and in groups that have had public ones. Gateways cannot validate
    /// commits then, and do not see who does what.
    pub private_handshakes: bool,
    /// While running: commit what other members have proposed.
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

/// One client. Clones are handles of the same one; every method may be called from any task.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// This handle takes the steps of a loop, which does the retrying.
    is_stepping: bool,
}

struct Inner {
    store: SharedStore,
    /// Used only while the store is locked.
    open: Mutex<OpenGroups>,
    identity: Identity,
    crypto: Arc<RustCrypto>,
    transport: Arc<dyn Transport>,
    options: Options,
    rng: Randomness,
    keys: KeyPolicy,
    clock: SharedClock,
    publisher: Publisher,
    connection: Mutex<connection::Connection>,
    timeline: timeline::TimelineWork,
    tally: Tally,
    supervisor: supervisor::Supervisor,
    dimls: dimls::Sessions,
    /// Counts what gateways have said about how groups are served from now on.
    decisions: watch::Sender<u64>,
    groups: Mutex<HashMap<GroupId, Arc<Shared>>>,
    account: Shared,
    /// What the gateway has last announced.
    account_version: watch::Sender<Option<u64>>,
    sealing_key: Mutex<Option<SealingKey>>,
    /// Used only while the store is locked, or by itself.
    callers: Mutex<Callers>,
    /// Groups whose state was read from the file and was not compared with the log yet: the file may be an old copy.
    unchecked: Mutex<BTreeSet<GroupId>>,
    /// An unusable Welcome has made this client replace its KeyPackages. Once is enough, and forged ones cost no more than that.
    replaced_key_packages: AtomicBool,
    /// Some published KeyPackages may have been used, or have to be replaced.
    key_packages_used: Notify,
}

/// What the runs of one loop share, in a group or in the account. All unfinished work is in the store, so the lock guards order, not state.
#[derive(Default)]
struct Shared {
    /// Held for each step.
    lock: Arc<tokio::sync::Mutex<()>>,
    /// Held instead while KeyPackages are claimed, so that two runs do not take two for one invitation.
    claiming: tokio::sync::Mutex<()>,
    /// There may be something new to do.
    changed: Notify,
    revoked: Mutex<Knowledge>,
}

impl Client {
    /// A client over the identity in `store`, reaching a gateway through `transport`. Does not connect yet.
    pub fn new(
        store: Store,
        transport: Arc<dyn Transport>,
        options: Options,
        rng: Randomness,
    ) -> Result<Client, Error> {
        Client::with_key_policy(store, transport, options, rng, KeyPolicy::default(), SystemClock::shared())
    }

    /// Like [`new`](Self::new), with another policy about the age of keys, and a clock that tells it.
    pub fn with_key_policy(
        store: Store,
        transport: Arc<dyn Transport>,
        options: Options,
        rng: Randomness,
        keys: KeyPolicy,
        clock: SharedClock,
    ) -> Result<Client, Error> {
        let identity = Identity::load(&store)?.ok_or(Error::NoIdentity)?;
        let unchecked = Mutex::new(store.group_ids()?.into_iter().collect());
        transport.set_device(identity.device_proof());
        let timeline = timeline::TimelineWork::new(&store)?;
        let inner = Inner {
            store: SharedStore::new(store),
            open: Mutex::default(),
            identity,
            crypto: Arc::default(),
            transport,
            options,
            rng,
            keys,
            clock,
            publisher: Publisher::new(),
            connection: Mutex::new(connection::Connection::new(ConnectionState::Connecting)),
            timeline,
            tally: Tally::default(),
            supervisor: Default::default(),
            dimls: Default::default(),
            decisions: watch::Sender::new(0),
            groups: Mutex::default(),
            account: Shared::default(),
            account_version: watch::Sender::new(None),
            sealing_key: Mutex::default(),
            callers: Mutex::default(),
            unchecked,
            replaced_key_packages: AtomicBool::new(false),
            key_packages_used: Notify::new(),
        };
        Ok(Client { inner: Arc::new(inner), is_stepping: false })
    }

    /// Names this client.
    pub fn id(&self) -> &ClientId {
        self.inner.identity.client_id()
    }

    /// Everything that happens from now on. A receiver that lags behind misses events, never messages: those stay in the store.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.inner.publisher.events.subscribe()
    }

    /// Changes of order from now on: one for each transaction that made any, after its [events](Client::events). A receiver that lags behind
    /// should read all visible pages again.
    pub fn reorderings(&self) -> broadcast::Receiver<Reordered> {
        self.inner.publisher.reorderings.subscribe()
    }

    /// What this client has counted.
    pub fn counters(&self) -> Counters {
        self.inner.tally.read()
    }

    /// All groups that this client knows, also those that it has left.
    pub fn groups(&self) -> Result<Vec<GroupView>, Error> {
        self.group_ids()?.iter().map(|id| self.group(id)).collect()
    }

    /// Their ids, for which none has to be loaded.
    pub fn group_ids(&self) -> Result<Vec<GroupId>, Error> {
        Ok(self.with_store(|store| store.group_ids())?)
    }

    /// One group as this client has it.
    pub fn group(&self, group: &GroupId) -> Result<GroupView, Error> {
        self.with(group, |work| work.view())
    }

    /// Decrypted messages of a group after the one with the number `after_seq`, one's own among them, in the order in which this
    /// client came to know them, at most `max`.
    pub fn messages(&self, group: &GroupId, after_seq: u64, max: usize) -> Result<Vec<StoredMessage>, Error> {
        self.erase_expired()?;
        Ok(self.with_store(|store| store.messages(group, after_seq, max))?)
    }

    /// The last `max` messages before the one with the number `before_seq`, or of all, oldest first: for scrolling back. They are in the
    /// order of the log, which is the same at all members. Provisional messages come last, and may [move](Client::reorderings).
    pub fn page(
        &self,
        group: &GroupId,
        before_seq: Option<u64>,
        max: usize,
    ) -> Result<Vec<StoredMessage>, Error> {
        self.erase_expired()?;
        Ok(self.with_store(|store| store.page(group, before_seq.unwrap_or(u64::MAX), max, Kind::Ignored))?)
    }

    /// The id of the message with this number, which is the same at all members. A message that an older version stored may have none.
    pub fn message_id(&self, group: &GroupId, seq: u64) -> Result<Option<MessageId>, Error> {
        Ok(self.with_store(|store| store.message_id(group, seq))?)
    }

    /// The message with this id, if it is stored.
    pub fn find_message(&self, group: &GroupId, id: &MessageId) -> Result<Option<StoredMessage>, Error> {
        self.erase_expired()?;
        Ok(self.with_store(|store| store.find_message(group, id))?)
    }

    /// When the log accepted the message with this number, in milliseconds since 1970, by the service's word. Nothing until this client has
    /// read it in the log, which comes later for an own message and one from a branch.
    pub fn accepted_ms(&self, group: &GroupId, seq: u64) -> Result<Option<u64>, Error> {
        Ok(self.with_store(|store| store.accepted_ms(group, seq))?)
    }

    /// Deletes decrypted messages of a group up to and including the one with the number `up_to_seq`.
    pub fn forget_messages(&self, group: &GroupId, up_to_seq: u64) -> Result<(), Error> {
        Ok(self.with_store(|store| {
            store.forget_messages(group, up_to_seq).map(|()| self.announce(group, Scope::Timeline))
        })?)
    }

    /// Deletes the decrypted messages of a group but the newest `kept`. Own messages that may have to be sent again stay. Returns how many.
    pub fn keep_messages(&self, group: &GroupId, kept: u64) -> Result<usize, Error> {
        Ok(self.with_store(|store| store.keep_messages(&group.into(), kept))?)
    }

    /// The group that follows, if this one was ended for it by a ReInit (RFC 9420 section 11.2).
    pub fn successor(&self, group: &GroupId) -> Result<Option<GroupId>, Error> {
        Ok(GroupId::new(self.record(group)?.successor).ok())
    }

    /// [`notices`](Client::notices), each with the number of the last entry that was applied when it was stored.
    pub fn notices_with_seq(&self, group: &GroupId) -> Result<Vec<(u64, Notice)>, Error> {
        Ok(self.with_store(|store| store.notices_with_seq(group))?)
    }

    /// What the user should know of a group, oldest first: new keys under known names, missed entries, and what unsigned entries did.
    pub fn notices(&self, group: &GroupId) -> Result<Vec<Notice>, Error> {
        Ok(self.with_store(|store| store.notices(group))?)
    }

    /// The notices of all groups that this call has not returned before, in this process or an earlier one. Call it whenever
    /// [`notice_count`](Client::notice_count) changes.
    pub fn take_new_notices(&self) -> Result<Vec<(GroupId, Notice)>, Error> {
        Ok(self.with_store(Store::take_new_notices)?)
    }

    /// Changes whenever there may be new notices or [failed changes](Client::take_failed_changes).
    pub fn notice_count(&self) -> watch::Receiver<u64> {
        self.inner.publisher.notice_count.subscribe()
    }

    /// Forgets a group that this client has left, with its messages.
    pub fn forget_group(&self, group: &GroupId) -> Result<(), Error> {
        let record = self.record(group)?;
        if record.held_state().is_some() {
            return Err(Error::Invalid("this client is a member of the group; leave it first".into()));
        }
        self.abandon_group(group)
    }

    /// Forgets a group that this client may still be a member of, with its secrets and messages. Nobody is told: this is for a group whose
    /// servers are gone. Otherwise [`leave`](Client::leave) it first.
    pub fn abandon_group(&self, group: &GroupId) -> Result<(), Error> {
        let seq = self.record(group)?.seq;
        self.transaction(|db| {
            store::account::note_forgotten(db, group, seq)?;
            Ok(groups::delete(db, group)?)
        })?;
        self.announce(group, Scope::State);
        Ok(())
    }

    /// What this client calls a group. Nobody else sees it.
    pub fn group_name(&self, group: &GroupId) -> Result<Option<String>, Error> {
        Ok(self.with_store(|store| store.group_name(group))?)
    }

    /// Calls a group by another name of at most [`MAX_NAME_BYTES`](crate::limits::MAX_NAME_BYTES), or by none. Groups of any kind can have one.
    pub fn name_group(&self, group: &GroupId, name: Option<&str>) -> Result<(), Error> {
        name.map(crate::model::name::check).transpose()?;
        Ok(self.with_store(|store| store.name_group(group, name))?)
    }

    fn options(&self) -> &Options {
        &self.inner.options
    }

    pub(crate) fn rng(&self) -> &Randomness {
        &self.inner.rng
    }

    fn keys(&self) -> &KeyPolicy {
        &self.inner.keys
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.inner.clock.now_ms()
    }

    fn tally(&self) -> &Tally {
        &self.inner.tally
    }

    fn transport(&self) -> &dyn Transport {
        &*self.inner.transport
    }

    fn me(&self) -> &Identity {
        &self.inner.identity
    }

    fn shared(&self, group: &GroupId) -> Arc<Shared> {
        Arc::clone(lock(&self.inner.groups).entry(group.clone()).or_default())
    }

    pub(crate) fn record(&self, group: &GroupId) -> Result<GroupRecord, Error> {
        self.with_store(|store| groups::read_record(store.db(), group))?.ok_or(Error::UnknownGroup)
    }

    /// Changes what is remembered of a group beside its secrets.
    fn with_record(&self, group: &GroupId, change: impl FnOnce(&mut GroupRecord)) -> Result<(), Error> {
        self.with_store(|store| {
            store.transaction(|db| {
                let mut record = groups::read_record(db, group)?.ok_or(Error::UnknownGroup)?;
                change(&mut record);
                Ok::<_, Error>(groups::write_record(db, group, &record)?)
            })?;
            self.announce(group, Scope::State);
            Ok(())
        })
    }

    /// Works on the store. Disk and cryptography take their time, so other tasks get a thread of their own meanwhile where there are
    /// several.
    pub(crate) fn with_store<T>(&self, work: impl FnOnce(&mut Store) -> T) -> T {
        runtime::block(|| self.inner.store.with(work))
    }

    /// Loads a group, works on it, and stores all of it; or nothing, if the work fails.
    fn with<T>(
        &self,
        group: &GroupId,
        work: impl FnOnce(&mut Work<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_durability(Durability::Synced, group, work)
    }

    /// Like [`with`](Self::with), with a choice of durability.
    fn with_durability<T>(
        &self,
        durability: Durability,
        group: &GroupId,
        work: impl FnOnce(&mut Work<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_store(|store| {
            let mut groups = lock(&self.inner.open);
            let open = groups.take(group);
            let (result, (saved, open)) = store.transaction_with(durability, |db| {
                let mut loaded =
                    Work::load(db, &self.inner.crypto, group, open)?.ok_or(Error::UnknownGroup)?;
                self.mark_attended(Some(group), &mut loaded.intents);
                let result = work(&mut loaded)?;
                Ok::<_, Error>((result, loaded.suspend(db)?))
            })?;
            if saved.changed || !saved.events.is_empty() {
                self.note_next_expiry(store);
            }
            if let Some(open) = open {
                groups.put(group.clone(), open);
            }
            self.publish_saved(group, saved, false);
            Ok(result)
        })
    }

    /// Like [`with`](Self::with), for what happens only in groups that may have branches.
    fn with_branches<T>(
        &self,
        group: &GroupId,
        work: impl FnOnce(&mut BranchWork<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with(group, |loaded| work(loaded.branching()?))
    }

    /// Begins, replaces or deletes groups. None stays open.
    fn transaction<T>(&self, work: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        self.with_store(|store| {
            lock(&self.inner.open).clear();
            // An app may exit right after it has deleted a group or the account, without closing the client.
            store.transaction(|db| work(db)).inspect(|_| store.checkpoint_or_warn())
        })
    }

    /// Stores a new state of a group, which `begin` makes.
    fn begin<T>(
        &self,
        group: &GroupId,
        begin: impl for<'a> FnOnce(&'a Connection, &'a Arc<RustCrypto>) -> Result<(T, Work<'a>), Error>,
    ) -> Result<T, Error> {
        self.with_store(|store| {
            lock(&self.inner.open).clear();
            let (result, saved) = store.transaction(|db| {
                let (result, work) = begin(db, &self.inner.crypto)?;
                Ok::<_, Error>((result, work.save(db)?))
            })?;
            self.publish_saved(group, saved, true);
            Ok(result)
        })
    }

    /// A look at the state that this client acts in.
    fn look<T>(&self, group: &GroupId, look: impl FnOnce(&MlsGroup) -> T) -> Result<T, Error> {
        self.with(group, |work| work.look(look))
    }

    /// Publishes the update of a transaction. The store must still be locked. A transaction that only read publishes nothing, or readers
    /// would wake themselves.
    fn publish_saved(&self, group: &GroupId, saved: Saved, has_new_state: bool) {
        let Saved { events, notices, settled, changed, is_reordered, ended, has_failures, .. } = saved;
        self.hand_over(Some(group), ended);
        let has_new_timeline = changed || !events.is_empty();
        for event in &events {
            self.tally().event(&event.kind);
            if matches!(event.kind, EventKind::WentBack { .. }) {
                // Members that the lost branch had removed are back.
                self.doubt_revoked(Some(group));
            }
        }
        let events: Vec<_> = (events.into_iter().map(|event| UpdateEvent::Logged(event.kind)))
            .chain(notices.into_iter().map(|(seq, notice)| UpdateEvent::Notice(seq, notice)))
            .chain(settled.into_iter().map(UpdateEvent::Settled))
            .chain(is_reordered.then_some(UpdateEvent::Reordered))
            .collect();
        if has_new_timeline || has_new_state || has_failures || !events.is_empty() {
            self.publish(Update {
                group: Some(group.into()),
                has_new_timeline,
                has_new_state,
                has_failures,
                events,
            });
        }
        if has_new_timeline {
            self.wake(group);
        }
    }

    pub(crate) fn publish(&self, update: Update) {
        self.inner.publisher.publish(update);
    }

    /// Publishes an event that no transaction has stored.
    fn report(&self, group: &GroupId, kind: EventKind) {
        self.publish(Update::of(Some(group.into()), UpdateEvent::Logged(kind)));
        self.wake(group);
    }

    /// Wakes the group's loop and the supervisor.
    fn wake(&self, group: &GroupId) {
        if let Some(shared) = lock(&self.inner.groups).get(group) {
            shared.changed.notify_waiters();
        }
        self.inner.supervisor.changed.notify_waiters();
    }

    /// Subscribes to all updates from now on. The subscription begins with the notices and failed changes that nobody has read.
    pub(crate) fn subscribe_to_updates(&self, limit: usize) -> Arc<Subscription> {
        self.with_store(|store| {
            let subscription = self.inner.publisher.subscribe(limit);
            // If they cannot be read, they stay new for the next subscription.
            for (group, seq, notice) in store.new_notices().unwrap_or_default() {
                subscription
                    .push(&Update::of(Some(AnyGroupId::Logged(group)), UpdateEvent::Notice(seq, notice)));
            }
            subscription.push(&Update::failures());
            subscription
        })
    }

    /// Takes the unread updates of a subscription. Notices and failed changes count as reported only now, so those that no subscriber
    /// reads are reported after the next start.
    pub(crate) fn take_updates(&self, subscription: &Subscription) -> Backlog {
        if subscription.take_failure_flag() {
            match self.take_failed_changes() {
                Ok(failed) if failed.is_empty() => {}
                Ok(failed) => {
                    let events = failed.into_iter().map(UpdateEvent::ChangeFailed).collect();
                    self.publish(Update { events, ..Update::default() });
                }
                Err(_) => subscription.restore_failure_flag(),
            }
        }
        let with_notices = || {
            self.with_store(|store| {
                if let Err(error) = store.take_new_notices() {
                    tracing::debug!(%error, "notices are reported again after the next start");
                }
                subscription.take(true)
            })
        };
        subscription.take(false).or_else(with_notices).unwrap_or_default()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("id", self.id()).finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // What a panic left half-done is in memory only; the store holds whole transactions.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! A client's DiMLS groups: their open sessions, the task that follows each, and the client as a session's
//! [`Records`].
//!
//! The locks are taken in this order: the list of sessions, one session, the store.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use group_log::dimls::DgroupId;
use tokio::sync::watch;

use super::{Client, Retries, Scope, Update, UpdateEvent, dgroups::Heard, lock};
use crate::{
    error::Error,
    groups::{
        common::identity::Identity,
        dimls::{
            DimlsError, Event, Session,
            follow::{FollowError, Follower, Shared},
            records::{Batch, Change, FORGOTTEN, KeyValue, Part, Records, RecordsError, TimelineMessage},
            remote::Remote,
        },
    },
    model::AnyGroupId,
    runtime::Task,
    store::{OutboxItem, dimls_outbox},
};

/// The interval at which a session's policy is evaluated.
const PULSE: Duration = Duration::from_secs(1);
/// The pause after a gateway has rejected this client. A new token may help.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// The DiMLS groups of a client, while it has a [`Dgroups`](super::dgroups::Dgroups).
#[derive(Default)]
pub(super) struct Sessions {
    /// `None` for a group that is not followed yet.
    all: Mutex<BTreeMap<DgroupId, Option<Followed>>>,
    /// The number of [`Lease`]s.
    leases: Mutex<usize>,
}

/// An open session, which has a task.
#[derive(Clone)]
pub(super) struct Followed {
    pub(super) session: Arc<Shared<Client>>,
    /// Why the group is not being followed now.
    pub(super) problem: watch::Receiver<Option<String>>,
}

/// Access to a client's sessions. Dropping the last lease closes them.
pub(super) struct Lease {
    pub(super) client: Client,
    pub(super) remote: Remote,
}

impl Lease {
    pub(super) fn new(client: &Client, remote: Remote) -> Result<Self, RecordsError> {
        let (ids, sessions) = (client.dgroups()?, &client.inner.dimls);
        *lock(&sessions.leases) += 1;
        ids.into_iter().for_each(|id| _ = lock(&sessions.all).entry(id).or_default());
        Ok(Lease { client: client.clone(), remote })
    }

    fn sessions(&self) -> &Sessions {
        &self.client.inner.dimls
    }

    pub(super) fn ids(&self) -> Vec<DgroupId> {
        lock(&self.sessions().all).keys().copied().collect()
    }

    pub(super) fn has(&self, id: &DgroupId) -> bool {
        lock(&self.sessions().all).contains_key(id)
    }

    /// Returns the session of a group, and follows the group from now on.
    pub(super) fn open<E: From<Error> + From<DimlsError>>(&self, id: &DgroupId) -> Result<Followed, E> {
        Ok(match lock(&self.sessions().all).get_mut(id).ok_or(Error::UnknownGroup)? {
            Some(followed) => followed.clone(),
            idle => idle
                .insert(self.follow(Session::open(self.client.clone(), self.client.identity()?, id)?))
                .clone(),
        })
    }

    /// Adds a new session, and follows its group.
    pub(super) fn insert(&self, session: Session<Client>) {
        lock(&self.sessions().all).insert(session.id(), Some(self.follow(session)));
    }

    fn follow(&self, session: Session<Client>) -> Followed {
        let (id, session, client) = (session.id(), Shared::new(session), &self.client);
        let (problems, problem) = watch::channel(None);
        let (clock, rng) = (client.inner.resources.clock.clone(), client.rng().fork());
        let follower = Follower::new(
            Arc::clone(&session),
            self.remote.clone(),
            clock,
            rng,
            client.context(Retries::Patient).backoff(),
            PULSE,
        );
        let following = run(client.clone(), id, follower, problems);
        let uploading = keep_uploading(client.clone(), id, Arc::clone(&session));
        client.inner.supervisor.start_dimls(id, async {
            futures::future::select(Box::pin(following), Box::pin(uploading)).await;
        });
        Followed { session, problem }
    }

    /// Closes one session. Returns its tasks, or `None` if the group is unknown.
    pub(super) fn close(&self, id: &DgroupId) -> Option<Vec<Task>> {
        let mut all = lock(&self.sessions().all);
        all.remove(id).map(|_| self.client.inner.supervisor.take_dimls(Some(id)))
    }

    /// Closes all sessions, and returns their tasks.
    pub(super) fn close_all(&self) -> Vec<Task> {
        let mut all = lock(&self.sessions().all);
        all.clear();
        self.client.inner.supervisor.take_dimls(None)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut leases = lock(&self.sessions().leases);
        *leases -= 1;
        if *leases == 0 {
            self.close_all();
        }
    }
}

/// Follows a group for as long as its session is usable.
async fn run(
    client: Client,
    id: DgroupId,
    mut follower: Follower<Client>,
    problem: watch::Sender<Option<String>>,
) {
    loop {
        let pause = match follower.connect_with(|| client.inbox().note_reached()).await {
            Ok(pause) => pause,
            Err(error) => {
                problem.send_replace(Some(error.to_string()));
                client.publish(problem_update(id, &error));
                match error {
                    FollowError::Refused(_) => REFUSED_PAUSE,
                    FollowError::Session(error) => return follower.fail_outbox(&error),
                }
            }
        };
        if client.is_paused() || client.sleep_before_retry(pause).await {
            client.until_resumed().await;
            follower.start_over();
        }
        problem.send_if_modified(|problem| problem.take().is_some());
    }
}

/// Uploads the files of the oldest queued message whenever the follower finds that it waits for them. Never returns.
async fn keep_uploading(client: Client, id: DgroupId, session: Arc<Shared<Client>>) {
    let (group, context) = (AnyGroupId::Dimls(id), client.context(Retries::Patient));
    let mut backoff = context.backoff();
    loop {
        session.needs_upload.notified().await;
        let Some(item) = client.queued(&id, 1).ok().and_then(|mut first| first.pop()) else { continue };
        let fail = |hash: &str, why: &_| {
            session.with_outbox(|| {
                client.write_timeline(|db| dimls_outbox::fail_with_file(db, &id, hash, why))
            })?;
            client.announce(group.clone(), Scope::State);
            Ok(())
        };
        match client.upload_next(&group, item.id, fail).await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                context.note_failure(error, "a file is not uploaded yet");
                context.pause(&mut backoff, Some(PULSE)).await;
            }
        }
        // Wakes the follower.
        session.with_outbox(|| ());
    }
}

pub(super) fn problem_update(id: DgroupId, problem: &impl ToString) -> Update {
    Update::of(Some(AnyGroupId::Dimls(id)), UpdateEvent::Dimls(Heard::Problem(problem.to_string())))
}

impl Sessions {
    /// Runs `work`, which changes a group's outbox, at a time when no message of it is being encrypted.
    pub(super) fn with_outbox<T>(&self, id: &DgroupId, work: impl FnOnce() -> T) -> T {
        let all = lock(&self.all);
        // The list stays locked if the session is not open, so that it cannot be opened meanwhile.
        let Some(followed) = all.get(id).cloned().flatten() else { return work() };
        drop(all);
        followed.session.with_outbox(work)
    }
}

impl Client {
    /// Runs `work`, which replaces the store, while no session is in use. Afterwards the sessions are those of the new store.
    #[cfg(not(target_family = "wasm"))]
    pub(super) fn reloading_sessions<T>(&self, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let mut all = lock(&self.inner.dimls.all);
        let guards = Vec::from_iter(all.values().flatten().map(|open| open.session.lock_for_reload()));
        let done = work()?;
        drop(guards);
        let stored =
            self.dgroups().map_err(|error| crate::model::StoreError::damaged("the DiMLS groups", error))?;
        for (forgotten, _) in all.extract_if(.., |id, _| !stored.contains(id)) {
            self.inner.supervisor.take_dimls(Some(&forgotten));
        }
        stored.into_iter().for_each(|id| _ = all.entry(id).or_default());
        Ok(done)
    }

    /// Returns this client's identity, for use in a separate DiMLS session.
    pub fn identity(&self) -> Result<Identity, Error> {
        self.with_store(|store| Identity::load(store))?.ok_or(Error::NoIdentity)
    }

    /// Deletes a DiMLS group and its messages locally. The group must have no open session. Other members are
    /// not notified.
    pub fn forget_dgroup(&self, dgroup: &DgroupId) -> Result<(), Error> {
        self.begin_forgetting_dgroup(dgroup)?;
        self.tasks().finish_blocking(crate::model::HistoryTask::Forget)
    }

    /// Deletes a DiMLS group, and leaves the erasure of its messages to a task.
    pub(super) fn begin_forgetting_dgroup(&self, dgroup: &DgroupId) -> Result<(), Error> {
        self.with_store(|store| {
            store.forget_dgroup(dgroup)?;
            store.checkpoint_or_warn();
            self.tasks().wake();
            self.announce(AnyGroupId::Dimls(*dgroup), Scope::State);
            Ok(())
        })
    }

    /// Returns whether this client has deleted a DiMLS group locally.
    pub fn has_forgotten(&self, dgroup: &DgroupId) -> Result<bool, RecordsError> {
        Ok(!self.read(dgroup, FORGOTTEN, None, 1)?.is_empty())
    }

    /// Like [`cancel`](Client::cancel), in a DiMLS group.
    pub(crate) fn cancel_in_dgroup(&self, dgroup: &DgroupId, item: u64) -> Result<bool, Error> {
        let is_cancelled = self
            .inner
            .dimls
            .with_outbox(dgroup, || self.write_timeline(|db| dimls_outbox::cancel(db, dgroup, item)))?;
        if is_cancelled {
            self.announce(AnyGroupId::Dimls(*dgroup), Scope::State);
        }
        Ok(is_cancelled)
    }
}

impl Records for Client {
    fn read(
        &self,
        dgroup: &DgroupId,
        part: Part,
        after: Option<&[u8]>,
        most: usize,
    ) -> Result<Vec<KeyValue>, RecordsError> {
        self.with_store(|store| store.read(dgroup, part, after, most))
    }

    fn apply(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        self.apply_batch(dgroup, Batch { changes, ..Batch::default() })
    }

    fn apply_with_messages(
        &mut self,
        dgroup: &DgroupId,
        changes: &[Change],
        messages: &[TimelineMessage],
    ) -> Result<(), RecordsError> {
        self.apply_batch(dgroup, Batch { changes, messages, ..Batch::default() })
    }

    fn apply_deferred(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        self.apply_batch(dgroup, Batch { changes, is_deferred: true, ..Batch::default() })
    }

    fn apply_batch(&mut self, dgroup: &DgroupId, batch: Batch<'_>) -> Result<(), RecordsError> {
        let has_removal = batch.events.iter().any(|event| matches!(event, Event::Removed { .. }));
        let has_new_timeline = has_removal || !batch.messages.is_empty() || !batch.outbox.is_empty();
        let events: Vec<_> =
            (batch.events.iter().map(|event| UpdateEvent::Dimls(Heard::Event(event.clone()))))
                .chain(batch.has_own_commit.then_some(UpdateEvent::OwnDimlsCommit))
                .collect();
        self.with_store(|store| {
            store.apply_batch(dgroup, batch)?;
            if has_new_timeline {
                self.timelines().note_next_expiry(store);
            }
            // The state has the length of the outbox, and the successor that a message may name.
            let has_new_state = has_new_timeline || batch.has_own_commit;
            if has_new_state || !events.is_empty() {
                let group = Some(AnyGroupId::Dimls(*dgroup));
                self.publish(Update { group, has_new_timeline, has_new_state, events, ..Update::default() });
            }
            Ok(())
        })
    }

    fn queued(&self, dgroup: &DgroupId, most: usize) -> Result<Vec<OutboxItem>, RecordsError> {
        self.with_store(|store| {
            dimls_outbox::queued(store.db(), dgroup, self.timelines().service_now_ms(), most)
        })
        .map_err(RecordsError::new)
    }

    fn count_waiting(&self, dgroup: &DgroupId) -> Result<usize, RecordsError> {
        self.with_store(|store| dimls_outbox::count(store.db(), dgroup)).map_err(RecordsError::new)
    }

    fn waits_for_upload(&self, dgroup: &DgroupId, item: u64) -> Result<bool, RecordsError> {
        self.missing_files(&AnyGroupId::Dimls(*dgroup), item)
            .map(|files| !files.is_empty())
            .map_err(RecordsError::new)
    }

    fn dgroups(&self) -> Result<Vec<DgroupId>, RecordsError> {
        self.with_store(|store| store.dgroups())
    }
}

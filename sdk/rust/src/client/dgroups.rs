//! The public handle of a client's DiMLS groups. The client's supervisor runs them.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use group_log::ClientId;
use tokio::sync::{broadcast, watch};

use super::{
    Client, Retries, Update, UpdateEvent,
    dimls::{Followed, Lease, problem_update},
    supervisor,
};
use crate::{
    Error,
    groups::dimls::{
        DgroupId, DimlsError, Event, Policy, Session, Setup,
        follow::{READERS_TIMEOUT, Shared},
        remote::Remote,
        successor::announcement,
    },
    intents::Target,
    model::{AnyGroupId, CallError},
    runtime::timeout,
    store::outbox::Special,
};

/// How long a plain message waits for its confirmation, which gives it its id in the timeline.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);

/// An event or a problem in a DiMLS group.
#[derive(Clone)]
pub enum Heard {
    /// An event from the group's session.
    Event(Event),
    /// The reason why the group is not currently being followed.
    Problem(String),
}

/// An error from [`Dgroups`].
#[derive(Debug, thiserror::Error)]
pub enum DgroupsError {
    /// An error from the client or its gateway.
    #[error(transparent)]
    Client(#[from] Error),
    /// An error from a session.
    #[error(transparent)]
    Session(#[from] DimlsError),
}

/// All running DiMLS groups of a client. Clones share the same groups.
#[derive(Clone)]
pub struct Dgroups(Arc<Lease>);

impl Dgroups {
    /// Opens the DiMLS groups that the client is in and starts following them.
    pub fn open(client: &Client, remote: Remote) -> Result<Self, DgroupsError> {
        let dgroups = Dgroups::idle(client, remote)?;
        dgroups.follow_all()?;
        Ok(dgroups)
    }

    /// Like [`open`](Self::open), but follows each group only once its [`session`](Self::session) is used.
    pub fn idle(client: &Client, remote: Remote) -> Result<Self, DgroupsError> {
        remote.set_device(client.identity()?.device_proof());
        Ok(Dgroups(Arc::new(Lease::new(client, remote).map_err(DimlsError::from)?)))
    }

    pub(crate) fn follow_all(&self) -> Result<(), DgroupsError> {
        self.sessions().map(drop)
    }

    /// The sessions of all groups. One that cannot be opened is reported as the problem of its group.
    pub(crate) fn sessions(&self) -> Result<Vec<Arc<Shared<Client>>>, DgroupsError> {
        let mut all = Vec::new();
        for id in self.ids() {
            all.extend(self.unless_broken(id, self.session(&id))?);
        }
        Ok(all)
    }

    fn unless_broken<T>(
        &self,
        id: DgroupId,
        opened: Result<T, DgroupsError>,
    ) -> Result<Option<T>, DgroupsError> {
        match opened {
            Err(DgroupsError::Session(why)) if !matches!(&why, DimlsError::Records(of) if of.is_unwritable()) =>
            {
                self.0.client.publish(problem_update(id, &why));
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    pub(crate) fn has(&self, id: &DgroupId) -> bool {
        self.0.has(id)
    }

    /// Returns the gateway of these groups.
    pub fn remote(&self) -> &Remote {
        &self.0.remote
    }

    /// Watches why a group is not being followed: the gateway rejects this client, or the session has failed.
    pub fn problem(&self, id: &DgroupId) -> Result<watch::Receiver<Option<String>>, DgroupsError> {
        Ok(self.followed(id)?.problem)
    }

    /// Waits up to `wait` until a gateway has confirmed everything in a group's outbox.
    pub async fn flush(&self, id: &DgroupId, wait: Duration) -> Result<(), DgroupsError> {
        let (Followed { session, problem: mut ended }, unsent) =
            (self.followed(id)?, "the outbox is not sent yet");
        let was_waiting = session.with(|session| session.count_unsent())? > 0;
        let is_other_device = async {
            loop {
                let has_problem = ended.borrow_and_update().is_some();
                if has_problem && session.with(|session| session.is_outdated()) {
                    return;
                }
                if ended.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        tokio::select! {
            biased;
            () = is_other_device => return Err(DimlsError::other_device().into()),
            flushed = timeout(wait, session.flushed()) => flushed.map_err(|_| Error::from(CallError::lost(unsent)))?,
        }
        if was_waiting && session.with(|session| session.view().removed_by.is_some()) {
            return Err(DimlsError::Removed.into());
        }
        Ok(())
    }

    /// Stores a message as plaintext, and returns its id in the outbox. It is encrypted when a gateway is
    /// reachable.
    pub(crate) fn queue(
        &self,
        id: &DgroupId,
        body: Vec<u8>,
        special: Option<Special>,
    ) -> Result<u64, DgroupsError> {
        let Followed { session, problem } = self.followed(id)?;
        Ok(session.queue(body, special, || problem.borrow().is_some())?)
    }

    /// Removes members, also while no gateway is reachable. A person's id selects all of their devices. They
    /// cannot read any message that is encrypted afterwards, and all other members remove them too.
    ///
    /// Returns the commit's sequence number in this client's stream, or `None` if none of them is a member.
    pub fn remove(&self, id: &DgroupId, members: &[ClientId]) -> Result<Option<u64>, DgroupsError> {
        let targets: Vec<_> = members.iter().map(|member| Target::named(member.into())).collect();
        let (client, is_named) =
            (&self.0.client, |id: &ClientId| targets.iter().any(|target| target.covers(id.as_bytes())));
        if is_named(client.id()) {
            return Err(Error::CannotRemoveSelf.into());
        }
        Ok(self.session(id)?.with(|session| session.remove(is_named, client.now_ms()))?)
    }

    /// Subscribes to all future events.
    pub fn events(&self) -> broadcast::Receiver<(DgroupId, Heard)> {
        self.0.client.inner.publisher.dimls_events.subscribe()
    }

    /// Subscribes to this client's own commits, each reported by its group's id. Such a commit changes the
    /// group's [view](Session::view) but emits no event.
    pub fn own_commits(&self) -> broadcast::Receiver<DgroupId> {
        self.0.client.inner.publisher.own_dimls_commits.subscribe()
    }

    /// Returns the ids of the groups.
    pub fn ids(&self) -> Vec<DgroupId> {
        self.0.ids()
    }

    /// Stores a message, which is sent as soon as a gateway is reachable. Returns its sequence number in this
    /// client's stream.
    pub async fn send(&self, id: &DgroupId, body: &[u8]) -> Result<u64, DgroupsError> {
        let (session, clock) = (self.session(id)?, &self.0.client.inner.resources.clock);
        let seq = session.send_with(clock, READERS_TIMEOUT, |session| session.queue_encrypted(body)).await?;
        session.confirmed(seq, CONFIRMATION_WAIT).await;
        Ok(seq)
    }

    /// Rotates this client's keys.
    pub fn update(&self, id: &DgroupId) -> Result<(), DgroupsError> {
        self.update_numbered(id).map(drop)
    }

    /// Like [`update`](Self::update). Returns the commit's sequence number in this client's stream.
    pub(crate) fn update_numbered(&self, id: &DgroupId) -> Result<u64, DgroupsError> {
        Ok(self.session(id)?.with(|session| session.update(self.0.client.now_ms()))?)
    }

    /// Leaves a group at the gateways, and deletes all of it but its messages. Other members are not notified.
    pub(crate) async fn leave(&self, id: &DgroupId) -> Result<(), DgroupsError> {
        if !self.has(id) {
            return Err(Error::UnknownGroup.into());
        }
        // A session that has failed sends nothing.
        _ = self.flush(id, READERS_TIMEOUT).await;
        let client = &self.0.client;
        match client.context(Retries::Patient).retry(|| self.0.remote.delete(id).boxed()).await {
            Err(error) if !error.is_final() => return Err(Error::from(error).into()),
            _ => supervisor::stop(self.0.close(id).unwrap_or_default()).await,
        }
        client.with_store(|store| store.leave_dgroup(id)).map_err(Error::from)?;
        client.publish(Update::of(Some(AnyGroupId::Dimls(*id)), UpdateEvent::Left));
        Ok(())
    }

    /// Deletes a group and its messages locally. Other members are not notified.
    pub async fn forget(&self, id: &DgroupId) -> Result<(), DgroupsError> {
        supervisor::stop(self.0.close(id).ok_or(Error::UnknownGroup)?).await;
        self.0.client.begin_forgetting_dgroup(id)?;
        Ok(self.0.client.tasks().finish(crate::model::HistoryTask::Forget).await?)
    }

    /// Calls [`Client::delete_account`] and stops all sessions, which would otherwise store their groups
    /// again. The client first leaves its groups at the gateways, because it cannot do so afterwards.
    pub async fn delete_account(&self) -> Result<(), DgroupsError> {
        self.0.remote.leave_all().await;
        self.0.client.delete_account().await?;
        self.forget_all().await
    }

    /// Like [`delete_account`](Self::delete_account), but calls [`Client::sign_out`].
    pub async fn sign_out(&self) -> Result<(), DgroupsError> {
        self.0.remote.leave_all().await;
        self.0.client.sign_out().await?;
        self.forget_all().await
    }

    async fn forget_all(&self) -> Result<(), DgroupsError> {
        let ids = self.ids();
        self.stop().await;
        ids.iter().try_for_each(|id| self.0.client.begin_forgetting_dgroup(id))?;
        Ok(self.0.client.tasks().finish_all().await?)
    }

    /// Returns the session of a group.
    pub fn session(&self, id: &DgroupId) -> Result<Arc<Shared<Client>>, DgroupsError> {
        Ok(self.followed(id)?.session)
    }

    fn followed(&self, id: &DgroupId) -> Result<Followed, DgroupsError> {
        self.0.open(id)
    }

    /// Creates a group with this client and `others` as members.
    pub fn create(&self, others: Vec<ClientId>) -> Result<DgroupId, DgroupsError> {
        let suite = self.0.client.identity()?.ciphersuite();
        let members = others.into_iter().chain([self.0.client.id().clone()]);
        let nonce = self.0.client.rng().bytes();
        let setup = Setup::new(nonce, members, [u16::from(suite)], suite.hash_length() as u16);
        self.begin(&setup.map_err(|error| DimlsError::Setup(error.to_string()))?)
    }

    /// Creates a group with this client and `others` as members, and announces it in `old` as that group's
    /// successor.
    pub async fn create_successor(
        &self,
        old: &DgroupId,
        others: Vec<ClientId>,
    ) -> Result<DgroupId, DgroupsError> {
        self.session(old)?;
        let new = self.create(others)?;
        match self.send(old, announcement(&new).as_bytes()).await {
            // A new device cannot send in the old group. The others find the successor when they join.
            Err(DgroupsError::Session(error)) if error.is_other_device() => Ok(new),
            said => said.map(|_| new),
        }
    }

    /// Joins every group that includes this client and no blocked person. Returns the newly joined groups.
    pub async fn join(&self) -> Result<Vec<DgroupId>, DgroupsError> {
        let (listed, known) = (self.0.remote.list().await.map_err(Error::from)?, self.ids());
        let (mut new, mut joined) = (Vec::new(), Vec::new());
        for setup in listed.into_iter().filter(|setup| !known.contains(&setup.id())) {
            if !self.0.client.has_forgotten(&setup.id()).map_err(DimlsError::from)? {
                new.push(setup);
            }
        }
        for setup in &self.0.client.without_blocked(new).await? {
            self.0.client.tasks().erase_if_forgotten(&AnyGroupId::Dimls(setup.id())).await?;
            // Anybody can name this client in a group that it cannot use.
            joined.extend(self.unless_broken(setup.id(), self.begin(setup))?);
        }
        // The others can add this client once its KeyPackage is at the gateway. After a timeout it is sent
        // later.
        let sessions = joined.iter().map(|id| self.session(id)).collect::<Result<Vec<_>, _>>()?;
        let _ = timeout(READERS_TIMEOUT, async {
            for session in sessions {
                session.flushed().await;
            }
        })
        .await;
        Ok(joined)
    }

    fn begin(&self, setup: &Setup) -> Result<DgroupId, DgroupsError> {
        let client = &self.0.client;
        self.0.insert(Session::create(
            client.clone(),
            client.identity()?,
            setup,
            Policy::default(),
            client.now_ms(),
        )?);
        Ok(setup.id())
    }

    /// Stops all sessions, and returns once they have released the state file.
    pub async fn stop(&self) {
        supervisor::stop(self.0.close_all()).await;
    }
}

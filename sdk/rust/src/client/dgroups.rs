//! Manages a client's DiMLS groups. Each group has one session, which is followed while the client runs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use group_log::{ClientId, flags::Flags};
use service_kit::{clock::SystemClock, rng::Randomness};
use tokio::sync::{broadcast, mpsc, watch};

use super::{Scope, Update, UpdateEvent};
use crate::{
    AnyGroupId, Client, Error,
    groups::dimls::{
        DgroupId, DimlsError, Event, Policy, Records, Session, Setup,
        follow::{FollowError, Shared, follow},
        remote::Remote,
        successor::announcement,
    },
    model::CallError,
    runtime::{Task, sleep, timeout},
};

/// How often a group is asked what there is to do.
const PULSE: Duration = Duration::from_secs(1);
/// How long a gateway that refuses this client is left alone. A new token may help.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// How long a message waits for the gateway, and for its first reader.
const READERS_TIMEOUT: Duration = Duration::from_secs(5);
/// Events that wait for the app.
const EVENTS: usize = 1024;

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
pub struct Dgroups {
    client: Client,
    remote: Remote,
    /// `None` for a group that is not followed yet.
    all: Arc<Mutex<BTreeMap<DgroupId, Option<Dgroup>>>>,
    events: broadcast::Sender<(DgroupId, Heard)>,
    own_commits: broadcast::Sender<DgroupId>,
}

struct Dgroup {
    session: Arc<Shared<Client>>,
    /// Why it is not followed now.
    problem: watch::Receiver<Option<String>>,
    task: Task,
}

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
        let ids = Records::dgroups(client).map_err(DimlsError::from)?;
        Ok(Dgroups {
            client: client.clone(),
            remote,
            all: Arc::new(Mutex::new(ids.into_iter().map(|id| (id, None)).collect())),
            events: broadcast::Sender::new(EVENTS),
            own_commits: broadcast::Sender::new(EVENTS),
        })
    }

    pub(crate) fn follow_all(&self) -> Result<(), DgroupsError> {
        self.ids().iter().try_for_each(|id| self.session(id).map(drop))
    }

    pub(crate) fn has(&self, id: &DgroupId) -> bool {
        self.all().contains_key(id)
    }

    /// Returns the gateway of these groups.
    pub fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Watches why a group is not being followed: the gateway rejects this client, or the session has failed.
    pub fn problem(&self, id: &DgroupId) -> Result<watch::Receiver<Option<String>>, DgroupsError> {
        self.with(id, |dgroup| dgroup.problem.clone())
    }

    /// Waits up to `wait` until a gateway has confirmed everything in a group's outbox.
    pub async fn flush(&self, id: &DgroupId, wait: Duration) -> Result<(), DgroupsError> {
        let unsent = |_| Error::from(CallError::lost("the outbox is not sent yet")).into();
        timeout(wait, self.session(id)?.flushed()).await.map_err(unsent)
    }

    /// Like [`send`](Self::send), for MIMI content.
    pub(crate) async fn send_content(&self, id: &DgroupId, content: &[u8]) -> Result<u64, DgroupsError> {
        Ok(self
            .session(id)?
            .send_with(content, Flags::CONTENT, &SystemClock::shared(), READERS_TIMEOUT)
            .await?)
    }

    /// Subscribes to all future events.
    pub fn events(&self) -> broadcast::Receiver<(DgroupId, Heard)> {
        self.events.subscribe()
    }

    /// Subscribes to this client's own commits, each reported by its group's id. Such a commit changes the
    /// group's [view](Session::view) but emits no event.
    pub fn own_commits(&self) -> broadcast::Receiver<DgroupId> {
        self.own_commits.subscribe()
    }

    /// Returns the ids of the groups.
    pub fn ids(&self) -> Vec<DgroupId> {
        self.all().keys().copied().collect()
    }

    /// Stores a message, which is sent as soon as a gateway is reachable. Returns its sequence number in this
    /// client's stream.
    pub async fn send(&self, id: &DgroupId, body: &[u8]) -> Result<u64, DgroupsError> {
        Ok(self.session(id)?.send(body, &SystemClock::shared(), READERS_TIMEOUT).await?)
    }

    /// Rotates this client's keys.
    pub fn update(&self, id: &DgroupId) -> Result<(), DgroupsError> {
        self.update_numbered(id).map(drop)
    }

    /// Like [`update`](Self::update). Returns the commit's sequence number in this client's stream.
    pub(crate) fn update_numbered(&self, id: &DgroupId) -> Result<u64, DgroupsError> {
        Ok(self.session(id)?.with(|session| session.update(SystemClock::shared().now_ms()))?)
    }

    /// Deletes a group and its messages locally. Other members are not notified.
    pub async fn forget(&self, id: &DgroupId) -> Result<(), DgroupsError> {
        let dgroup = self.all().remove(id).ok_or(Error::UnknownGroup)?;
        if let Some(dgroup) = dgroup {
            dgroup.task.stop().await;
        }
        Ok(self.client.forget_dgroup(id)?)
    }

    /// Calls [`Client::delete_account`] and stops all sessions, which would otherwise store their groups
    /// again. The client first leaves its groups at the gateways, because it cannot do so afterwards.
    pub async fn delete_account(&self) -> Result<(), DgroupsError> {
        self.remote.leave_all().await;
        self.client.delete_account().await?;
        self.forget_all().await
    }

    /// Like [`delete_account`](Self::delete_account), but calls [`Client::sign_out`].
    pub async fn sign_out(&self) -> Result<(), DgroupsError> {
        self.remote.leave_all().await;
        self.client.sign_out().await?;
        self.forget_all().await
    }

    async fn forget_all(&self) -> Result<(), DgroupsError> {
        let ids = self.ids();
        self.stop().await;
        Ok(ids.iter().try_for_each(|id| self.client.forget_dgroup(id))?)
    }

    /// Returns the session of a group.
    pub fn session(&self, id: &DgroupId) -> Result<Arc<Shared<Client>>, DgroupsError> {
        self.with(id, |dgroup| Arc::clone(&dgroup.session))
    }

    fn with<T>(&self, id: &DgroupId, look: impl FnOnce(&Dgroup) -> T) -> Result<T, DgroupsError> {
        Ok(look(match self.all().get_mut(id).ok_or(Error::UnknownGroup)? {
            Some(dgroup) => dgroup,
            idle => {
                idle.insert(self.follow(Session::open(self.client.clone(), self.client.identity()?, id)?))
            }
        }))
    }

    /// Creates a group with this client and `others` as members.
    pub fn create(&self, others: Vec<ClientId>) -> Result<DgroupId, DgroupsError> {
        let suite = self.client.identity()?.ciphersuite();
        let members = others.into_iter().chain([self.client.id().clone()]);
        let nonce = Randomness::from_os().bytes();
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
            // A new phone cannot speak in the old group. The others find the new one when they join.
            Err(DgroupsError::Session(error)) if error.is_other_device() => Ok(new),
            said => said.map(|_| new),
        }
    }

    /// Joins every group that includes this client and no blocked person. Returns the newly joined groups.
    pub async fn join(&self) -> Result<Vec<DgroupId>, DgroupsError> {
        let (listed, known) = (self.remote.list().await.map_err(Error::from)?, self.ids());
        let (mut new, mut joined) = (Vec::new(), Vec::new());
        for setup in listed.into_iter().filter(|setup| !known.contains(&setup.id())) {
            if !self.client.has_forgotten(&setup.id()).map_err(DimlsError::from)? {
                new.push(setup);
            }
        }
        for setup in &self.client.without_blocked(new).await? {
            match self.begin(setup) {
                Ok(id) => joined.push(id),
                // Anybody can name this client in a group that it cannot use.
                Err(DgroupsError::Session(why @ DimlsError::Setup(_))) => {
                    emit(&self.client, &self.events, setup.id(), Heard::Problem(why.to_string()))
                }
                Err(error) => return Err(error),
            }
        }
        // The others can add this client once its KeyPackage is at the gateway. Otherwise that is sent later.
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
        let (client, now) = (self.client.clone(), SystemClock::shared().now_ms());
        let identity = client.identity()?;
        let dgroup = self.follow(Session::create(client, identity, setup, Policy::default(), now)?);
        self.all().insert(setup.id(), Some(dgroup));
        Ok(setup.id())
    }

    fn follow(&self, session: Session<Client>) -> Dgroup {
        let (id, session) = (session.id(), Shared::new(session));
        let (problems, problem) = watch::channel(None);
        let following = follow_always(
            self.client.clone(),
            id,
            Arc::clone(&session),
            self.remote.clone(),
            self.events.clone(),
            problems,
        );
        let (mut epoch, own_commits) = (session.own_epoch.subscribe(), self.own_commits.clone());
        let client = self.client.clone();
        let task = Task::spawn(async move {
            let telling = async {
                while epoch.changed().await.is_ok() {
                    // Nobody has to listen.
                    _ = own_commits.send(id);
                    client.announce(AnyGroupId::Dimls(id), Scope::State);
                }
            };
            tokio::select! {
                () = following => {}
                () = telling => {}
            }
        });
        Dgroup { session, problem, task }
    }

    /// Stops all sessions, and returns once they have released the state file.
    pub async fn stop(&self) {
        let all = std::mem::take(&mut *self.all());
        for dgroup in all.into_values().flatten() {
            dgroup.task.stop().await;
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<DgroupId, Option<Dgroup>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn emit(client: &Client, events: &broadcast::Sender<(DgroupId, Heard)>, id: DgroupId, heard: Heard) {
    client.publish(Update::of(Some(AnyGroupId::Dimls(id)), UpdateEvent::Dimls(heard.clone())));
    // Nobody has to listen.
    _ = events.send((id, heard));
}

/// Follows a group for as long as its session can be used.
async fn follow_always(
    client: Client,
    id: DgroupId,
    session: Arc<Shared<Client>>,
    remote: Remote,
    events: broadcast::Sender<(DgroupId, Heard)>,
    problem: watch::Sender<Option<String>>,
) {
    let tell = |heard| emit(&client, &events, id, heard);
    loop {
        let (sender, mut told) = mpsc::channel(EVENTS);
        let following = follow(Arc::clone(&session), remote.clone(), SystemClock::shared(), PULSE, sender);
        let telling = async {
            while let Some(event) = told.recv().await {
                tell(Heard::Event(event));
            }
        };
        let (ended, ()) = tokio::join!(following, telling);
        let Err(error) = ended else { return };
        tell(Heard::Problem(error.to_string()));
        problem.send_replace(Some(error.to_string()));
        if matches!(error, FollowError::Session(_)) {
            return;
        }
        sleep(REFUSED_PAUSE).await;
        problem.send_replace(None);
    }
}

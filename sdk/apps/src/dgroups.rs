//! The DiMLS groups of a client: each has one session, which is followed as long as the client works.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use mls_client::{
    Client, ClientId, Error, Randomness, Security, SystemClock,
    dimls::{
        self, DgroupId, Policy, Records, Session, Setup,
        follow::{FollowError, Shared, follow},
        remote::Remote,
    },
};
use tokio::{
    sync::{broadcast, mpsc},
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{error::ConcordatError, open::lock};

/// How often a group is asked what there is to do.
const PULSE: Duration = Duration::from_secs(1);
/// How long a gateway that refuses this client is left alone. A new token may help.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// How long a message waits for the gateway, and for its first reader.
pub(crate) const READERS_TIMEOUT: Duration = Duration::from_secs(5);
/// Events that wait for the app.
const EVENTS: usize = 1024;

/// Something that happened in a DiMLS group.
#[derive(Clone)]
pub(crate) enum Heard {
    Event(dimls::Event),
    Problem(String),
}

#[derive(Clone)]
pub(crate) struct Dgroups {
    client: Client,
    remote: Remote,
    all: Arc<Mutex<BTreeMap<DgroupId, Dgroup>>>,
    events: broadcast::Sender<(DgroupId, Heard)>,
}

struct Dgroup {
    session: Arc<Shared<Client>>,
    follower: JoinHandle<()>,
}

impl Drop for Dgroup {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

impl Dgroups {
    /// Takes up those that the client is in.
    pub(crate) fn open(client: &Client, gateway: &str, security: &Security) -> Result<Self, ConcordatError> {
        let dgroups = Dgroups {
            client: client.clone(),
            remote: Remote::new(gateway, client.id(), security)?,
            all: Arc::default(),
            events: broadcast::Sender::new(EVENTS),
        };
        for id in Records::dgroups(client)? {
            dgroups.follow(Session::open(client.clone(), client.identity()?, &id)?);
        }
        Ok(dgroups)
    }

    pub(crate) fn events(&self) -> broadcast::Receiver<(DgroupId, Heard)> {
        self.events.subscribe()
    }

    pub(crate) fn ids(&self) -> Vec<DgroupId> {
        lock(&self.all).keys().copied().collect()
    }

    pub(crate) fn session(&self, id: &DgroupId) -> Result<Arc<Shared<Client>>, ConcordatError> {
        let session = lock(&self.all).get(id).map(|dgroup| Arc::clone(&dgroup.session));
        session.ok_or_else(|| Error::UnknownGroup.into())
    }

    /// Begins a group of this client and others.
    pub(crate) fn create(&self, others: Vec<ClientId>) -> Result<DgroupId, ConcordatError> {
        let suite = self.client.identity()?.ciphersuite();
        let members = others.into_iter().chain([self.client.id().clone()]);
        let nonce = Randomness::from_os().bytes();
        self.begin(&Setup::new(nonce, members, [u16::from(suite)], suite.hash_length() as u16)?)
    }

    /// Takes part in every group that names this client. Returns the new ones.
    pub(crate) async fn join(&self) -> Result<Vec<DgroupId>, ConcordatError> {
        let (listed, known) = (self.remote.list().await?, self.ids());
        let mut joined = Vec::new();
        for setup in listed.iter().filter(|setup| !known.contains(&setup.id())) {
            if self.client.has_forgotten(&setup.id())? {
                continue;
            }
            match self.begin(setup) {
                Ok(id) => joined.push(id),
                // Anybody can name this client in a group that it cannot use.
                Err(ConcordatError::Invalid(why)) => {
                    drop(self.events.send((setup.id(), Heard::Problem(why))))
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

    fn begin(&self, setup: &Setup) -> Result<DgroupId, ConcordatError> {
        let (client, now) = (self.client.clone(), SystemClock::shared().now_ms());
        let identity = client.identity()?;
        self.follow(Session::create(client, identity, setup, Policy::default(), now)?);
        Ok(setup.id())
    }

    fn follow(&self, session: Session<Client>) {
        let (id, session) = (session.id(), Shared::new(session));
        let follower =
            tokio::spawn(follow_always(id, Arc::clone(&session), self.remote.clone(), self.events.clone()));
        lock(&self.all).insert(id, Dgroup { session, follower });
    }

    /// Ends the work, and returns when nothing holds the state file any more.
    pub(crate) async fn stop(&self) {
        let all = std::mem::take(&mut *lock(&self.all));
        for mut dgroup in all.into_values() {
            dgroup.follower.abort();
            // It was told to end.
            let _ = (&mut dgroup.follower).await;
        }
    }
}

/// Follows a group for as long as its session can be used.
async fn follow_always(
    id: DgroupId,
    session: Arc<Shared<Client>>,
    remote: Remote,
    events: broadcast::Sender<(DgroupId, Heard)>,
) {
    // Nobody has to listen.
    let tell = |heard| drop(events.send((id, heard)));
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
        if matches!(error, FollowError::Session(_)) {
            return;
        }
        sleep(REFUSED_PAUSE).await;
    }
}

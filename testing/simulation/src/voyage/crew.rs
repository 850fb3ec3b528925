//! The members of a voyage: real clients with state files, which are started, killed and moved, and talk and commit while they run.

use std::{collections::VecDeque, path::Path, sync::Arc, time::Duration};

use concordat_proto::log::v1::Reason;
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, Error, GroupKind, GrpcTransport, Identity, NewGroup, Options,
    Randomness, Running, Security, Store, limits::MAX_BODY_BYTES,
};
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use testbed::seed;
use tokio::{task::JoinHandle, time::sleep};

use super::{
    Kind, Voyage,
    plan::{ANN, AT_SEA, Act, BULK_BYTES, BULK_MESSAGES, DAN, NAMES},
};

/// Between two messages of a member, at most.
const REST_MS: u64 = 8_000;
/// How often a member looks for something to do.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The length of an ordinary message, at most.
const BODY_BYTES: usize = 600;
/// A site accepts a message within this time.
pub(super) const ACCEPTED_WITHIN: Duration = Duration::from_secs(1);

pub(super) struct Member {
    state: Mutex<State>,
    /// Locked while the client is started or stopped.
    process: tokio::sync::Mutex<Option<(Running, JoinHandle<()>)>>,
}

struct State {
    gateway: u64,
    client: Option<Client>,
    /// It is not started again before the voyage is over.
    is_closed: bool,
    rng: ChaCha8Rng,
    /// The lengths of the messages that it is to send without a pause.
    urgent: VecDeque<usize>,
    chores: VecDeque<Act>,
}

impl Member {
    pub(super) fn new(seed: u64, index: usize, gateway: u64) -> Self {
        let (rng, (urgent, chores)) = (seed::rng(seed, 100 + index as u64), Default::default());
        let state = State { gateway, client: None, is_closed: false, rng, urgent, chores };
        Self { state: Mutex::new(state), process: Default::default() }
    }

    pub(super) fn gateway(&self) -> u64 {
        self.state.lock().gateway
    }

    /// Its client, while that runs.
    pub(super) fn client(&self) -> Option<Client> {
        self.state.lock().client.clone()
    }

    /// The member does this as soon as it runs and has done what it was ordered before.
    pub(super) fn order(&self, act: Act) {
        let state = &mut *self.state.lock();
        match act {
            Act::Burst(count) => {
                state.urgent.extend((0..count).map(|_| state.rng.random_range(0..BODY_BYTES)))
            }
            Act::SendBulk => state.urgent.extend([BULK_BYTES; BULK_MESSAGES]),
            Act::SendLargest => state.urgent.push_back(MAX_BODY_BYTES),
            Act::Update(count) => state.chores.extend((0..count).map(|_| Act::Update(1))),
            Act::Remove(_) | Act::Rename => state.chores.push_back(act),
        }
    }
}

impl Voyage {
    /// All members start, and join one group.
    pub(super) async fn gather(self: &Arc<Self>) -> anyhow::Result<()> {
        for member in 0..NAMES.len() {
            self.open(member).await?;
        }
        let clients = self.clients();
        let has_none = |client: &&Client| !client.has_published_key_packages().unwrap_or(false);
        self.until("KeyPackages", || Some(format!("{:?} has none", clients.iter().find(has_none)?.id())))
            .await?;
        let group = NewGroup { id: Some(self.group.clone()), kind: GroupKind::Demls, ..NewGroup::default() };
        clients[ANN].create_group(group).await?;
        let others: Vec<_> = clients[ANN + 1..].iter().map(|client| client.id().clone()).collect();
        clients[ANN].invite(&self.group, &others).await?;
        self.until("all members to join", || self.unsettled().or_else(|| self.unregistered())).await
    }

    /// The clients that run.
    pub(super) fn clients(&self) -> Vec<Client> {
        self.members.iter().filter_map(Member::client).collect()
    }

    /// Starts a member's client from its state file, unless it runs.
    pub(super) async fn open(self: &Arc<Self>, index: usize) -> anyhow::Result<()> {
        let member = &self.members[index];
        let mut process = member.process.lock().await;
        if process.is_some() {
            return Ok(());
        }
        let client = self.connect(index)?;
        member.state.lock().client = Some(client.clone());
        let (running, voyage) = (client.start(), Arc::clone(self));
        let work = async move {
            tokio::join!(voyage.talk(index, &client), voyage.do_chores(index, &client));
        };
        *process = Some((running, tokio::spawn(work)));
        Ok(())
    }

    /// A member's client that does nothing in the background. No other client of the member may exist.
    pub(super) fn connect(&self, index: usize) -> anyhow::Result<Client> {
        let member = &self.members[index];
        let (id, mut store) = (ClientId::new(NAMES[index])?, Store::open(Path::new(NAMES[index]))?);
        if Identity::load(&store)?.is_none() {
            Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
        }
        let ground = self.world.ground();
        let url = format!("http://{}", ground.gateways[member.gateway() as usize - 1]);
        let transport =
            GrpcTransport::over(ground.caller.network().clone(), &url, &id, &Security::default())?;
        let mut options = Options { one_time_key_packages: 1, ..Options::default() };
        if self.plan.kind == Kind::Backlog && index != ANN {
            // A patient client would try again until there is room, and never return the refusal.
            options.patience = ACCEPTED_WITHIN / 5;
        }
        if self.plan.kind == Kind::Owed && index == DAN {
            // His gateway refuses his message until the line is back, and every attempt takes processor time.
            options.max_commit_attempts = 4;
        }
        let randomness = Randomness::from_seed(member.state.lock().rng.random());
        Ok(Client::new(store, Arc::new(transport), options, randomness)?)
    }

    /// Ends a client in whatever call it is. It keeps only what it has stored.
    pub(super) async fn kill(&self, index: usize) {
        let member = &self.members[index];
        let mut process = member.process.lock().await;
        let Some((running, work)) = process.take() else { return };
        member.state.lock().client = None;
        work.abort();
        running.stop().await;
        let _ = work.await;
    }

    /// Ends a client for the rest of the voyage.
    pub(super) async fn close(&self, index: usize) {
        self.members[index].state.lock().is_closed = true;
        self.kill(index).await;
    }

    pub(super) async fn restart(
        self: &Arc<Self>,
        index: usize,
        after: Duration,
        gateway: Option<u64>,
    ) -> anyhow::Result<()> {
        let member = &self.members[index];
        if member.client().is_none() {
            return Ok(());
        }
        self.kill(index).await;
        self.calendar.sleep(after).await;
        if let Some(gateway) = gateway {
            let from = self.site_of(index);
            member.state.lock().gateway = gateway;
            if from != self.site_of(index) {
                self.record.lock().moved.insert(index);
            }
        }
        let is_closed = member.state.lock().is_closed;
        if is_closed { Ok(()) } else { self.open(index).await }
    }

    async fn talk(&self, index: usize, client: &Client) {
        let (state, mut due) = (&self.members[index].state, Duration::ZERO);
        while self.calendar.now() < AT_SEA && !self.plan.kind.is_drill() {
            let urgent = state.lock().urgent.pop_front();
            if urgent.is_none() && self.calendar.now() <= due {
                sleep(LOOK_EVERY).await;
                continue;
            }
            let bytes = urgent.unwrap_or_else(|| state.lock().rng.random_range(0..BODY_BYTES));
            self.say(index, client, bytes).await;
            due = self.calendar.now() + Duration::from_millis(state.lock().rng.random_range(0..REST_MS));
        }
    }

    /// Sends a message that answers the last one that the member has read.
    pub(super) async fn say(&self, index: usize, client: &Client, bytes: usize) {
        let question = client.page(&self.group, None, 1).ok().and_then(|mut page| page.pop());
        let (number, body) = self.note_message(index, client, question.as_ref(), bytes);
        let begun = self.calendar.now();
        let excuse = self.excuse(index, client);
        let mut sending = std::pin::pin!(client.send(&self.group, body));
        let sent = tokio::select! {
            biased;
            sent = &mut sending => sent,
            () = self.calendar.sleep(ACCEPTED_WITHIN) => {
                if !excuse && !self.excuse(index, client) {
                    self.note_slow(number, begun);
                }
                sending.await
            }
        };
        match sent {
            Ok(_) => self.record.lock().accept(number),
            Err(error) => {
                tracing::info!(%error, number, "{} has not sent a message", NAMES[index]);
                if is_full(&error) {
                    self.record.lock().was_full = true;
                    // Nobody goes on with a burst that is refused.
                    self.members[index].state.lock().urgent.clear();
                } else if !excuse && !self.excuse(index, client) {
                    self.note_refused(number, &error);
                }
            }
        }
    }

    async fn do_chores(&self, index: usize, client: &Client) {
        while self.calendar.now() < AT_SEA {
            let Some(act) = self.members[index].state.lock().chores.pop_front() else {
                sleep(LOOK_EVERY).await;
                continue;
            };
            let done = match act {
                Act::Remove(other) => self.remove(index, client, other).await,
                Act::Rename => {
                    let name = format!("{} after {:?}", NAMES[index], self.calendar.now());
                    let renamed = client.rename(&self.group, &name).await;
                    renamed.inspect(|()| self.record.lock().is_named = true)
                }
                _ => client.update(&self.group).await.map(drop),
            };
            tracing::info!(?done, "{}: {act:?}", NAMES[index]);
        }
    }

    pub(super) async fn remove(&self, index: usize, client: &Client, other: usize) -> Result<(), Error> {
        let id = ClientId::new(NAMES[other]).expect("a short name is a client id");
        self.record.lock().removers.insert(other, index);
        client.remove(&self.group, &[id]).await?;
        self.record.lock().removed.insert(other);
        Ok(())
    }
}

/// A refusal that names the bound of the backlog.
fn is_full(error: &Error) -> bool {
    matches!(error, Error::Call(error) if error.reason == Some(Reason::Quota) && error.message.contains("backlog"))
}

//! The task that wakes devices. Nothing here is on the way of a submission.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    num::NonZeroUsize,
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::ordering::v1::{
    ClientWakeups, Command, FindSleepersResponse, ForgetWakeup, NoteWakeups, TakeWakeups,
    command::Command as Kind,
};
use concordat_proto::push::{Notification, topic};
use futures::{StreamExt, future::join_all, stream};
use group_log::{ClientId, GroupId, fork::Mode, membership::refuted_clients};
use lru::LruCache;
use service_kit::{clock::ticker, tls::TlsError};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::Final,
    delivery::Delivery,
    error::GatewayError,
    limits::{
        ACKNOWLEDGE_WAIT, ALONE_AGAIN, ALONE_REMEMBERED, DIRECTORY_SHARD, OVERDUE_INTERVAL, SLEEPERS_MAX,
        STOPPING_PAUSE, WAKE_CLIENTS_MAX, WAKE_GROUPS_AT_ONCE, WAKE_PAUSE, WAKE_RETRY, WAKE_TICK,
        WAKE_TOPICS_MAX, WAKEUPS_TAKEN_MAX,
    },
    metrics,
    wakeups::{Due, Lane, Push, WakeupParts, Wakeups, Woken},
};

/// Looks after what [`Wakeups`] was told.
pub(crate) struct Waker {
    delivery: Arc<Delivery>,
    wakeups: Arc<Wakeups>,
    push: Arc<Push>,
    lanes: [Arc<Lane>; 3],
    /// Clients that were woken without a quorum, with the topics and times.
    woken_alone: LruCache<Bytes, Vec<(Bytes, Instant)>>,
    /// Clients that have come, of which the cluster could not be told.
    untold: HashMap<Bytes, Instant>,
    /// The same for notifications that have arrived.
    unacknowledged: BTreeSet<Notification>,
}

impl Waker {
    pub(crate) fn new(
        delivery: Arc<Delivery>,
        wakeups: Arc<Wakeups>,
        parts: WakeupParts,
    ) -> Result<Self, TlsError> {
        let push = Arc::new(Push::new(parts, delivery.rng.fork(), Arc::clone(&delivery.clock))?);
        let remembered = const { NonZeroUsize::new(ALONE_REMEMBERED).expect("the bound is not zero") };
        let (lanes, woken_alone) = (Lane::all(), LruCache::new(remembered));
        Ok(Self {
            delivery,
            wakeups,
            push,
            lanes,
            woken_alone,
            unacknowledged: BTreeSet::new(),
            untold: HashMap::new(),
        })
    }

    /// Runs until the gateway stops, and then does what is left.
    pub(crate) async fn run(mut self) {
        let _hold = self.delivery.drain.hold();
        let stopping = self.delivery.drain.begun();
        tokio::pin!(stopping);
        let mut ticks = ticker(WAKE_TICK);
        let (mut looked, mut asked) = (Instant::now(), Instant::now());
        let is_site = self.delivery.cluster.uplink().is_some();
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = &mut stopping => break,
            }
            let is_time = looked.elapsed() >= OVERDUE_INTERVAL;
            if is_time {
                looked = Instant::now();
                self.look_at_branches();
                let untold = std::mem::take(&mut self.untold).into_iter().collect();
                self.take_back(untold).await;
                let late = Vec::from_iter(self.unacknowledged.iter().take(SLEEPERS_MAX).cloned());
                if !late.is_empty() && store_arrivals(&self.delivery, late.clone()).await {
                    late.iter().for_each(|stored| _ = self.unacknowledged.remove(stored));
                }
            }
            // Asking for overdue wake-ups costs a call.
            let asks = is_time && (!is_site || asked.elapsed() >= crate::limits::SITE_POLL_INTERVAL);
            if asks {
                asked = Instant::now();
            }
            self.look(asks).await;
        }
        // By then streams have ended, and devices that are awake are at another gateway.
        sleep(STOPPING_PAUSE).await;
        self.wakeups.agenda.lock().hurry(Instant::now());
        while self.look(false).await {}
    }

    /// What was on a branch and is in the log now is news for those who were not on it.
    fn look_at_branches(&self) {
        let mode = |group: &GroupId| self.delivery.copy(group).map(|group| group.mode());
        let mut branched = self.wakeups.branched.lock();
        let ended: Vec<GroupId> = branched
            .iter()
            .filter(|group| mode(group).is_none_or(|mode| mode == Mode::Ordered))
            .cloned()
            .collect();
        for group in ended {
            branched.remove(&group);
            self.wakeups.news(&group, None, Vec::new());
        }
    }

    /// Does what is due, and what others have not done if `with_overdue`. False if there was nothing.
    async fn look(&mut self, with_overdue: bool) -> bool {
        let Due { groups, clients, came, acknowledged } = self.wakeups.agenda.lock().take(Instant::now());
        for (arrived, is_stored) in acknowledged {
            if !is_stored && self.unacknowledged.len() < WAKE_CLIENTS_MAX {
                self.unacknowledged.insert(arrived.clone());
            }
            let Notification { client, topic } = arrived;
            if let Some(woken) = self.woken_alone.get_mut(&client) {
                woken.retain(|(of, _)| !topic.is_empty() && *of != topic);
            }
        }
        if groups.is_empty() && clients.is_empty() && came.is_empty() && !with_overdue {
            return false;
        }
        for (client, _) in &came {
            self.woken_alone.pop(&client.to_bytes());
        }
        self.take_back(came.iter().map(|(client, at)| (client.to_bytes(), *at)).collect()).await;
        let mut concerned = BTreeSet::from_iter(clients);
        let members = stream::iter(groups).map(|(group, author)| {
            let this = &*self;
            async move { this.members_but(group, author).await }
        });
        let found: Vec<_> = members.buffer_unordered(WAKE_GROUPS_AT_ONCE).collect().await;
        concerned.extend(found.into_iter().flatten());
        let concerned: Vec<_> = concerned.into_iter().collect();
        let parts: Vec<_> = concerned.chunks(SLEEPERS_MAX).collect();
        for part in if parts.is_empty() && with_overdue { vec![&[][..]] } else { parts } {
            let (clients, topics) = Notification::unzip(part.to_vec());
            match self.delivery.cluster.reader.sleepers(clients, topics).await {
                Ok(found) => self.wake(found).await,
                // Nobody can be asked now.
                Err(error) => {
                    tracing::debug!(%error, clients = part.len(), "who has to be woken is not known");
                    self.later(part);
                }
            }
        }
        true
    }

    fn later(&self, all: &[Notification]) {
        for Notification { client, topic } in all.iter().cloned() {
            self.wakeups.call_at(client, topic, Instant::now() + WAKE_RETRY);
        }
    }

    /// The members of a group, without the devices of the one who needs not be told.
    async fn members_but(&self, group: GroupId, author: Option<ClientId>) -> Vec<Notification> {
        let topic = topic(group.as_bytes());
        match self.delivery.members(&group).await {
            Ok(members) => {
                let stamps = self.delivery.copy(&group).and_then(|copy| copy.rows.stamps().ok());
                self.wakeups.agenda.lock().looked_at(group, members.len(), Instant::now());
                let refuted = refuted_clients(stamps.iter().flat_map(|stamps| stamps.0.values()));
                let others = members
                    .iter()
                    .filter(|member| !refuted.contains(member))
                    .filter(|member| Some(member.person()) != author.as_ref().map(ClientId::person));
                others
                    .map(|member| Notification { client: member.to_bytes(), topic: topic.clone() })
                    .collect()
            }
            Err(error) if error.is_unreached() => {
                self.wakeups.news(&group, author.as_ref(), Vec::new());
                Vec::new()
            }
            Err(error) => {
                tracing::debug!(%error, "who is in a group is not known, so nobody is woken for it");
                Vec::new()
            }
        }
    }

    /// Clients that have come, each with the time: the next news wakes them again.
    async fn take_back(&mut self, came: Vec<(Bytes, Instant)>) {
        for part in came.chunks(SLEEPERS_MAX) {
            let ids = part.iter().map(|(client, _)| client.clone()).collect();
            let woken: HashSet<Bytes> = match self.delivery.cluster.reader.sleepers(ids, Vec::new()).await {
                Ok(found) => found.woken.into_iter().collect(),
                Err(_) => part.iter().map(|(client, _)| client.clone()).collect(),
            };
            let part: Vec<_> = part.iter().filter(|(client, _)| woken.contains(client)).cloned().collect();
            if part.is_empty() {
                continue;
            }
            let note = NoteWakeups { came: woken.into_iter().collect(), ..NoteWakeups::default() };
            if order(&self.delivery, Kind::NoteWakeups(note)).await.is_ok() {
                // Whoever had news for them since they came may have taken them for woken.
                let late = part.into_iter().filter(|(_, at)| at.elapsed() > WAKE_PAUSE);
                late.for_each(|(client, _)| self.wakeups.call_at(client, Bytes::new(), Instant::now()));
            } else if self.untold.len() < WAKE_CLIENTS_MAX {
                // What can not be said now is said later.
                self.untold.extend(part);
            }
        }
    }

    async fn wake(&mut self, found: FindSleepersResponse) {
        let sleeping = Notification::zip(found.sleeping, found.sleeping_topics);
        let overdue = Notification::zip(found.overdue, found.overdue_topics);
        let mut own = Vec::from_iter(BTreeSet::from_iter(sleeping.into_iter().chain(overdue)));
        let mut others = Notification::zip(found.others, found.other_topics);
        while !own.is_empty() || !others.is_empty() {
            let part =
                |all: &mut Vec<Notification>| all.split_off(all.len().saturating_sub(WAKEUPS_TAKEN_MAX));
            let (own, (others, other_topics)) = (part(&mut own), Notification::unzip(part(&mut others)));
            let (client_ids, topics) = Notification::unzip(own.clone());
            let taker = Bytes::copy_from_slice(&self.delivery.rng.bytes::<16>());
            let take = TakeWakeups { taker: taker.clone(), client_ids, others, topics, other_topics };
            match order(&self.delivery, Kind::TakeWakeups(take)).await {
                Ok(Final::WakeupsTaken(taken)) => self.post(Some(taker), taken.clients),
                Err(error) if error.is_unreached() => self.wake_alone(own).await,
                // If it was done without our hearing of it, it is overdue before long.
                Ok(_) | Err(_) => self.later(&own),
            }
        }
    }

    /// Wakes clients without asking the others, each once in a while.
    async fn wake_alone(&mut self, all: Vec<Notification>) {
        let now = Instant::now();
        let mut found = Vec::new();
        for Notification { client: client_id, topic } in all {
            let Ok(client) = ClientId::new(client_id.clone()) else { continue };
            let woken = self.woken_alone.get_or_insert_mut(Bytes::copy_from_slice(&client_id), Vec::new);
            woken.retain(|(_, at)| now < *at + ALONE_AGAIN);
            if woken.iter().any(|(of, _)| *of == topic) {
                continue;
            }
            let Ok(wakeups) = self.delivery.cluster.reader.wakeups(&client, false).await else { continue };
            woken.push((Bytes::copy_from_slice(&topic), now));
            woken.drain(..woken.len().saturating_sub(WAKE_TOPICS_MAX));
            let subscriptions = wakeups.into_iter().filter_map(|wakeup| wakeup.subscription).collect();
            found.push(ClientWakeups { client_id, subscriptions, topic });
        }
        self.post(None, found);
    }

    /// Posts to clients that were taken, and says so when that is done. Others are looked after meanwhile.
    fn post(&self, taker: Option<Bytes>, mut clients: Vec<ClientWakeups>) {
        for (index, lane) in self.lanes.iter().enumerate() {
            let part: Vec<_> = clients.extract_if(.., |client| Lane::of(client) == index).collect();
            if !part.is_empty() {
                self.post_in(Arc::clone(lane), taker.clone(), part);
            }
        }
    }

    fn post_in(&self, lane: Arc<Lane>, taker: Option<Bytes>, clients: Vec<ClientWakeups>) {
        let (delivery, push, hold) =
            (Arc::clone(&self.delivery), Arc::clone(&self.push), self.delivery.drain.hold());
        tokio::spawn(async move {
            let posted = join_all(clients.into_iter().map(|client| lane.run(|| push.wake(client)))).await;
            posted.iter().filter(|of| of.is_none()).for_each(|_| metrics::wakeup("deferred"));
            let done: Vec<Woken> = posted.into_iter().flatten().collect();
            let (woken, woken_topics) =
                Notification::unzip(done.iter().filter(|of| of.is_told).map(|of| of.news.clone()));
            if let Some(taker) = taker.filter(|_| !woken.is_empty()) {
                let note = NoteWakeups { taker, woken, woken_topics, ..NoteWakeups::default() };
                // If nobody hears of it, they are woken once more.
                let _ = order(&delivery, Kind::NoteWakeups(note)).await;
            }
            for Woken { news, gone, .. } in done {
                for endpoint in gone {
                    // If it fails, the push service says so again the next time.
                    let forget = ForgetWakeup { client_id: news.client.clone(), endpoint };
                    let _ = order(&delivery, Kind::ForgetWakeup(forget)).await;
                }
            }
            drop(hold);
        });
    }
}

/// A notification has arrived. Its reader waits for this before it reads the group, so each message is either read or notifies again.
pub(crate) async fn acknowledge(delivery: &Delivery, arrived: Notification) {
    let Some(wakeups) = &delivery.wakeups else { return };
    // Without a quorum the reader still has to show its message.
    let is_stored = store_arrivals(delivery, vec![arrived.clone()]).await;
    wakeups.agenda.lock().acknowledge(arrived, is_stored);
}

async fn store_arrivals(delivery: &Delivery, arrived: Vec<Notification>) -> bool {
    let (came, came_topics) = Notification::unzip(arrived);
    let note = NoteWakeups { came, came_topics, ..NoteWakeups::default() };
    matches!(timeout(ACKNOWLEDGE_WAIT, order(delivery, Kind::NoteWakeups(note))).await, Ok(Ok(_)))
}

/// Brings a command to the directory.
async fn order(delivery: &Delivery, command: Kind) -> Result<Final, GatewayError> {
    // Devices are then woken as without a quorum, instead of not at all.
    if delivery.cluster.board.is_full(DIRECTORY_SHARD) {
        return Err(GatewayError::NoQuorum);
    }
    match delivery.bring(DIRECTORY_SHARD, &Command { command: Some(command) }).await {
        Ok(Final::Refused(refused)) => {
            metrics::wakeup("not_ordered");
            Err(GatewayError::Refused(refused))
        }
        outcome => outcome,
    }
}

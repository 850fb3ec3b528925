//! All groups of a device on one stream, and its Welcomes.
//!
//! Each group is followed as by a subscription of its own ([`Subscription`]), so the promises are the same. Those that have something to
//! deliver take turns: at most [`LISTEN_TURNS`] look for it at the same time, each delivers one page at most, and lines up again.
//! Nothing moves unless the client reads, so a slow one costs nobody but itself.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    pin::Pin,
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        AllCaughtUp, ChangeListenRequest, GroupCaughtUp, ListenGroup, ListenRequest, ListenResponse,
        listen_response::Event, subscribe_response::Event as GroupEvent,
    },
    log::v1::{self as log, PendingWelcome},
};
use futures::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable},
    stream::{self, FuturesUnordered},
};
use group_log::ClientId;
use parking_lot::Mutex;
use service_kit::{net::Heard, status::encode};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::{Answers, Api, subscribe::Who, welcomes::Inbox};
use crate::{
    delivery::Subscription,
    error::GatewayError,
    limits::{LISTEN_GROUPS_MAX, LISTEN_ID_BYTES, LISTEN_OPENING_MAX, LISTEN_TURNS},
    metrics,
    wakeups::Told,
};

/// The open calls that can be changed, by client and id.
#[derive(Default)]
pub(crate) struct Listeners(Mutex<HashMap<(ClientId, Bytes), Arc<Orders>>>);

/// What a client has ordered and the stream has not heeded yet.
#[derive(Default)]
struct Orders {
    waiting: Mutex<Vec<ChangeListenRequest>>,
    news: Notify,
}

/// An open call can be found as long as this lives.
struct Registration {
    key: (ClientId, Bytes),
    orders: Arc<Orders>,
    listeners: Arc<Listeners>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut open = self.listeners.0.lock();
        // The client may have begun anew under the same id.
        if open.get(&self.key).is_some_and(|orders| Arc::ptr_eq(orders, &self.orders)) {
            open.remove(&self.key);
        }
    }
}

impl Api {
    pub(super) fn listen_to(
        &self,
        client: ClientId,
        heard: Heard,
        request: ListenRequest,
    ) -> Result<Answers<ListenResponse>, GatewayError> {
        let ListenRequest { listen_id, groups, welcomes, until_caught_up } = request;
        check(&groups)?;
        let orders = Arc::<Orders>::default();
        let registration = match listen_id.len() {
            0 => None,
            LISTEN_ID_BYTES => {
                // A copy, so that the request is not kept.
                let key = (client.clone(), Bytes::copy_from_slice(&listen_id));
                self.listeners.0.lock().insert(key.clone(), Arc::clone(&orders));
                let (orders, listeners) = (Arc::clone(&orders), Arc::clone(&self.listeners));
                Some(Registration { key, orders, listeners })
            }
            got => {
                let expected = format!("{LISTEN_ID_BYTES} bytes or empty");
                return Err(GatewayError::bad_field("listen_id", expected, got));
            }
        };
        let told = self.comes(&client, heard);
        let device = Arc::new(Device {
            who: Arc::new(Who { api: self.clone(), client }),
            opening: Arc::new(Semaphore::new(LISTEN_OPENING_MAX)),
            turns: Arc::new(Semaphore::new(LISTEN_TURNS)),
        });
        let mut listener = Listener {
            orders,
            groups: HashMap::new(),
            next_serial: 0,
            behind: BTreeSet::new(),
            steps: FuturesUnordered::new(),
            found: VecDeque::new(),
            in_turn: None,
            told_all: false,
            until_caught_up,
            is_over: false,
            told,
            _registration: registration,
            _counted: Counted::new(),
            device,
        };
        if let Some(cursor) = welcomes {
            let inbox = Inbox::open(Arc::clone(&listener.device.who), cursor)?;
            listener.behind.insert(INBOX);
            listener.steps.push(Box::pin(receive(Box::new(inbox))));
        }
        groups.into_iter().for_each(|group| listener.add(group));
        Ok(Box::pin(stream::unfold(Box::new(listener), Listener::next)))
    }

    pub(super) fn change_listening(
        &self,
        client: ClientId,
        request: ChangeListenRequest,
    ) -> Result<(), GatewayError> {
        check(&request.add)?;
        let key = (client, request.listen_id.clone());
        let orders = self.listeners.0.lock().get(&key).cloned().ok_or(GatewayError::NotListening)?;
        let mut waiting = orders.waiting.lock();
        let changes = |request: &ChangeListenRequest| request.add.len() + request.drop.len();
        if waiting.iter().map(changes).sum::<usize>() + changes(&request) > LISTEN_GROUPS_MAX {
            return Err(GatewayError::overloaded(
                "the number of changes that wait until the client reads its stream",
                LISTEN_GROUPS_MAX,
            ));
        }
        waiting.push(request);
        drop(waiting);
        orders.news.notify_one();
        Ok(())
    }
}

fn check(groups: &[ListenGroup]) -> Result<(), GatewayError> {
    if groups.len() > LISTEN_GROUPS_MAX {
        return Err(GatewayError::bad_field("groups", format!("at most {LISTEN_GROUPS_MAX}"), groups.len()));
    }
    let numbers: BTreeSet<u64> =
        groups.iter().map(|group| group.number).filter(|number| *number > 0).collect();
    if numbers.len() < groups.len() {
        let got = format!("{} such numbers for {} groups", numbers.len(), groups.len());
        return Err(GatewayError::bad_field("groups.number", "1 or more, another for each group", got));
    }
    Ok(())
}

/// What all groups of a stream share.
struct Device {
    who: Arc<Who>,
    opening: Arc<Semaphore>,
    turns: Arc<Semaphore>,
}

/// The serial number of the inbox among what has to catch up; groups begin after it.
const INBOX: u64 = 0;

/// One stream: what it follows, and what was found and not taken yet.
struct Listener {
    device: Arc<Device>,
    orders: Arc<Orders>,
    /// By the client's number.
    groups: HashMap<u64, Listened>,
    next_serial: u64,
    /// Serials of those that have not caught up.
    behind: BTreeSet<u64>,
    /// What goes on for each group, and for the inbox.
    steps: FuturesUnordered<Pin<Box<dyn Future<Output = Step> + Send>>>,
    found: VecDeque<ListenResponse>,
    /// The group that these are of, until they are told.
    in_turn: Option<Telling>,
    told_all: bool,
    until_caught_up: bool,
    is_over: bool,
    /// What is to be known of it if the device goes to sleep.
    told: Option<Told>,
    _registration: Option<Registration>,
    _counted: Counted,
}

struct Listened {
    /// No other group has had it on this stream, whatever number the client gave it.
    serial: u64,
    /// The entry that it begins after, if the client knows its chain hash and nothing has happened since.
    quiet_at: Option<u64>,
    /// Ends what goes on for the group.
    step: AbortHandle,
}

/// A group that has found something, and keeps its turn until that is told.
struct Telling {
    number: u64,
    serial: u64,
    following: Box<Subscription>,
    permit: Option<OwnedSemaphorePermit>,
}

/// What came of waiting.
enum Step {
    /// What was found: nothing yet for a group that was just taken up.
    Group(Telling, Vec<GroupEvent>),
    Ended {
        number: u64,
        serial: u64,
        error: GatewayError,
    },
    Dropped,
    Inbox(Box<Inbox>, Vec<PendingWelcome>),
    NoInbox(GatewayError),
}

impl Listener {
    async fn next(mut self: Box<Self>) -> Option<(Result<ListenResponse, Status>, Box<Self>)> {
        while !self.is_over {
            if let Some(response) = self.found.pop_front() {
                if let (Some(told), Some(Event::Entry(_) | Event::BranchEntry(_) | Event::Welcome(_))) =
                    (&mut self.told, &response.event)
                {
                    told.tell();
                }
                return Some((Ok(response), self));
            }
            if let Some(turn) = self.in_turn.take() {
                self.go_on(turn);
            }
            if self.behind.is_empty() && !self.told_all {
                self.told_all = true;
                self.is_over = self.until_caught_up;
                if let Some(told) = self.told.as_mut().filter(|_| self.until_caught_up) {
                    told.is_complete();
                }
                return Some((Ok(about(0, Event::AllCaughtUp(AllCaughtUp {}))), self));
            }
            let stopping = self.device.who.api.drain.begun();
            let error = tokio::select! {
                Some(step) = self.steps.next(), if !self.steps.is_empty() => self.take(step).err(),
                () = self.orders.news.notified() => {
                    self.obey();
                    None
                }
                () = stopping => Some(GatewayError::Stopping),
            };
            if let Some(error) = error {
                self.is_over = true;
                return Some((Err(error.into()), self));
            }
        }
        None
    }

    fn obey(&mut self) {
        let waiting = std::mem::take(&mut *self.orders.waiting.lock());
        for ChangeListenRequest { drop, add, .. } in waiting {
            drop.iter().for_each(|number| self.forget(*number));
            add.into_iter().for_each(|group| self.add(group));
        }
    }

    fn forget(&mut self, number: u64) {
        if let Some(place) = self.groups.remove(&number) {
            place.step.abort();
            self.behind.remove(&place.serial);
        }
    }

    fn add(&mut self, group: ListenGroup) {
        let number = group.number;
        // A number stands for one group: what it stood for before is dropped.
        self.forget(number);
        self.next_serial += 1;
        let serial = self.next_serial;
        let quiet_at = match group.cursor.as_ref().and_then(|cursor| cursor.chain.as_ref()) {
            Some(log::cursor::Chain::Canonical(cursor)) if !cursor.chain_hash.is_empty() => Some(cursor.seq),
            _ => None,
        };
        let device = Arc::clone(&self.device);
        let step = self.begin(open(device, serial, group));
        self.groups.insert(number, Listened { serial, quiet_at, step });
        self.behind.insert(serial);
        self.told_all = false;
    }

    /// The group that had its turn lines up again, unless it has more of the same page.
    fn go_on(&mut self, mut turn: Telling) {
        if self.groups.get(&turn.number).is_none_or(|place| place.serial != turn.serial) {
            return;
        }
        if !turn.following.has_more() {
            turn.permit = None;
        }
        let number = turn.number;
        let step = self.begin(look(Arc::clone(&self.device), turn));
        if let Some(place) = self.groups.get_mut(&number) {
            place.step = step;
        }
    }

    fn begin(&mut self, step: impl Future<Output = Step> + Send + 'static) -> AbortHandle {
        let (handle, registration) = AbortHandle::new_pair();
        let step = Abortable::new(step, registration).map(|done| done.unwrap_or(Step::Dropped));
        self.steps.push(Box::pin(step));
        handle
    }

    fn take(&mut self, step: Step) -> Result<(), GatewayError> {
        match step {
            Step::Group(turn, events) => {
                let Some(place) =
                    self.groups.get_mut(&turn.number).filter(|place| place.serial == turn.serial)
                else {
                    return Ok(());
                };
                for event in events {
                    let event = match event {
                        GroupEvent::Entry(entry) => {
                            place.quiet_at = None;
                            Event::Entry(entry)
                        }
                        GroupEvent::CaughtUp(head) => {
                            self.behind.remove(&place.serial);
                            let is_quiet = place.quiet_at == Some(head.seq);
                            Event::CaughtUp(GroupCaughtUp { head: (!is_quiet).then_some(head) })
                        }
                        GroupEvent::ModeChange(mode) => Event::ModeChange(mode),
                        GroupEvent::BranchEntry(entry) => Event::BranchEntry(entry),
                        GroupEvent::Pruned(pruned) => Event::Pruned(pruned),
                    };
                    self.found.push_back(about(turn.number, event));
                }
                self.in_turn = Some(turn);
            }
            Step::Ended { error: GatewayError::Stopping, .. } => return Err(GatewayError::Stopping),
            Step::Ended { number, serial, error } => {
                if self.groups.get(&number).is_some_and(|place| place.serial == serial) {
                    self.forget(number);
                    self.found.push_back(about(number, Event::Ended(encode(&error.into()))));
                }
            }
            Step::Dropped => {}
            Step::Inbox(inbox, welcomes) => {
                if welcomes.is_empty() {
                    self.behind.remove(&INBOX);
                }
                self.found.extend(welcomes.into_iter().map(|welcome| about(0, Event::Welcome(welcome))));
                self.steps.push(Box::pin(receive(inbox)));
            }
            Step::NoInbox(error) => return Err(error),
        }
        Ok(())
    }
}

fn about(number: u64, event: Event) -> ListenResponse {
    ListenResponse { number, event: Some(event) }
}

async fn open(device: Arc<Device>, serial: u64, group: ListenGroup) -> Step {
    let ListenGroup { number, group_id, cursor, known_branch_entries } = group;
    let _permit = device.opening.acquire().await;
    // A copy of the id, so that the request is not kept.
    let group_id = Bytes::copy_from_slice(&group_id);
    match Subscription::open(&device.who.api, &device.who.client, &group_id, cursor, &known_branch_entries)
        .await
    {
        Ok(following) => {
            let turn = Telling { number, serial, following: Box::new(following), permit: None };
            Step::Group(turn, Vec::new())
        }
        Err(error) => Step::Ended { number, serial, error },
    }
}

/// Waits until the group has something to deliver and it is its turn.
async fn look(device: Arc<Device>, mut turn: Telling) -> Step {
    loop {
        if turn.permit.is_none() {
            turn.permit = Arc::clone(&device.turns).acquire_owned().await.ok();
        }
        // On the heap, and only for as long as something is looked for: a quiet group takes little room.
        match Box::pin(turn.following.next(&device.who.api, &device.who.client)).await {
            Ok(events) if events.is_empty() => turn.permit = None,
            Ok(events) => return Step::Group(turn, events),
            Err(error) => return Step::Ended { number: turn.number, serial: turn.serial, error },
        }
        if let Err(error) = turn.following.changed().await {
            return Step::Ended { number: turn.number, serial: turn.serial, error };
        }
    }
}

async fn receive(mut inbox: Box<Inbox>) -> Step {
    match inbox.next().await {
        Ok(welcomes) => Step::Inbox(inbox, welcomes),
        Err(error) => Step::NoInbox(error),
    }
}

/// One open stream in the metrics.
struct Counted;

impl Counted {
    fn new() -> Self {
        metrics::subscriptions("device", 1.0);
        Self
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        metrics::subscriptions("device", -1.0);
    }
}

//! All groups of a device on one stream, and its Welcomes.
//!
//! Each group is followed as by a subscription of its own ([`Subscription`]), so the promises are the same. Those that have something to
//! deliver take turns: at most [`LISTEN_TURNS`] look for it at the same time, each delivers one page at most, and lines up again.
//! Nothing moves unless the client reads. Groups that wait to be opened are bounded in number and in bytes, and hold on to no request.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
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
    push::topic,
};
use futures::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable},
    stream::{self, FuturesUnordered},
};
use group_log::{ClientId, limits::MAX_GROUP_ID_BYTES, person::person_of};
use parking_lot::Mutex;
use service_kit::{net::Heard, status::encode};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::{Answers, Api, subscribe::Who, welcomes::Inbox};
use crate::{
    delivery::Subscription,
    error::GatewayError,
    limits::{
        CLIENT_MESSAGE_BYTES_MAX, KNOWN_BRANCH_ENTRIES_MAX, LISTEN_GROUPS_MAX, LISTEN_ID_BYTES,
        LISTEN_OPENING_MAX, LISTEN_TURNS, OVERLOADED_RETRY_AFTER,
    },
    metrics,
    quota::{Counts, Held},
    wakeups::{Told, notifies},
};

/// Memory that one client's groups hold while they wait to be opened, on all its streams together, in bytes. The largest request fits.
const WAITING_BYTES_MAX: usize = 4 * CLIENT_MESSAGE_BYTES_MAX;
/// What a group that waits counts for beside its ids, in bytes.
const WAITING_GROUP_BYTES: usize = 512;
/// Length of a hash, in bytes.
const HASH_BYTES: usize = 32;

/// The open calls.
pub(crate) struct Listeners {
    /// Those that can be changed, by client and id.
    open: Mutex<HashMap<(ClientId, Bytes), Arc<Changes>>>,
    waiting_bytes: Counts<ClientId>,
}

impl Default for Listeners {
    fn default() -> Self {
        let what = "the client's quota of groups that wait until it reads its streams";
        let waiting_bytes = Counts::new(what, [(" bytes", WAITING_BYTES_MAX)], OVERLOADED_RETRY_AFTER);
        Self { open: Mutex::default(), waiting_bytes }
    }
}

/// What a client has changed and its stream has not applied yet.
#[derive(Default)]
struct Changes {
    waiting: Mutex<Vec<Change>>,
    news: Notify,
}

enum Change {
    Drop(u64),
    Add(Waiting),
}

/// A group that waits to be opened.
struct Waiting {
    group: Box<ListenGroup>,
    _held: Held<ClientId>,
}

impl Listeners {
    /// Checks the groups of a request, and copies them out of it. They count against the client until they are opened.
    fn admit(&self, client: &ClientId, groups: Vec<ListenGroup>) -> Result<Vec<Waiting>, GatewayError> {
        let numbers: BTreeSet<u64> =
            groups.iter().map(|group| group.number).filter(|number| *number > 0).collect();
        if numbers.len() < groups.len() {
            let got = format!("{} such numbers for {} groups", numbers.len(), groups.len());
            return Err(GatewayError::bad_field("groups.number", "1 or more, another for each group", got));
        }
        let admit = |mut group: ListenGroup| {
            detach(&mut group);
            let known_bytes = group.known_branch_entries.len() * (size_of::<Bytes>() + HASH_BYTES);
            let bytes = WAITING_GROUP_BYTES + group.group_id.len() + known_bytes;
            Ok(Waiting { group: Box::new(group), _held: self.waiting_bytes.hold_some(client, [bytes])? })
        };
        groups.into_iter().map(admit).collect()
    }
}

/// Every field is a slice of the request, and would keep all of it. What is too long is cut to one more than is allowed, so that the group
/// still ends alone, with the error for that field.
fn detach(group: &mut ListenGroup) {
    let copy = |bytes: &mut Bytes, longest: usize| {
        *bytes = Bytes::copy_from_slice(&bytes[..bytes.len().min(longest + 1)]);
    };
    copy(&mut group.group_id, MAX_GROUP_ID_BYTES);
    match group.cursor.as_mut().and_then(|cursor| cursor.chain.as_mut()) {
        Some(log::cursor::Chain::Canonical(cursor)) => copy(&mut cursor.chain_hash, HASH_BYTES),
        Some(log::cursor::Chain::Branch(cursor)) => {
            copy(&mut cursor.fork_state_id, HASH_BYTES);
            copy(&mut cursor.state_id, HASH_BYTES);
        }
        None => {}
    }
    group.known_branch_entries.truncate(KNOWN_BRANCH_ENTRIES_MAX + 1);
    group.known_branch_entries.shrink_to_fit();
    group.known_branch_entries.iter_mut().for_each(|id| copy(id, HASH_BYTES));
}

/// An open call can be found as long as this lives.
struct Registration {
    key: (ClientId, Bytes),
    changes: Arc<Changes>,
    listeners: Arc<Listeners>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut open = self.listeners.open.lock();
        // The client may have begun anew under the same id.
        if open.get(&self.key).is_some_and(|changes| Arc::ptr_eq(changes, &self.changes)) {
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
        let ListenRequest { listen_id, groups, welcomes, until_caught_up, preview } = request;
        let groups = self.listeners.admit(&client, groups)?;
        let changes = Arc::<Changes>::default();
        let registration = match listen_id.len() {
            0 => None,
            LISTEN_ID_BYTES => {
                // A copy, so that the request is not kept.
                let key = (client.clone(), Bytes::copy_from_slice(&listen_id));
                self.listeners.open.lock().insert(key.clone(), Arc::clone(&changes));
                let (changes, listeners) = (Arc::clone(&changes), Arc::clone(&self.listeners));
                Some(Registration { key, changes, listeners })
            }
            got => {
                let expected = format!("{LISTEN_ID_BYTES} bytes or empty");
                return Err(GatewayError::bad_field("listen_id", expected, got));
            }
        };
        let told = if preview.is_some() { None } else { self.comes(&client, heard) };
        let device = Arc::new(Device {
            who: Arc::new(Who { api: self.clone(), client }),
            turns: Arc::new(Semaphore::new(LISTEN_TURNS)),
        });
        let mut listener = Listener {
            changes,
            groups: HashMap::new(),
            next_serial: 0,
            unopened: BTreeMap::new(),
            opening: Arc::new(Semaphore::new(LISTEN_OPENING_MAX)),
            behind: BTreeSet::new(),
            steps: FuturesUnordered::new(),
            found: VecDeque::new(),
            is_backlog: false,
            telling: None,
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
        let ChangeListenRequest { listen_id, drop: dropped, add } = request;
        let added = self.listeners.admit(&client, add)?;
        let key = (client, listen_id);
        let changes = self.listeners.open.lock().get(&key).cloned().ok_or(GatewayError::NotListening)?;
        let mut waiting = changes.waiting.lock();
        if waiting.len() + dropped.len() + added.len() > LISTEN_GROUPS_MAX {
            return Err(GatewayError::overloaded(
                "the number of changes that wait until the client reads its stream",
                LISTEN_GROUPS_MAX,
            ));
        }
        waiting.extend(dropped.into_iter().map(Change::Drop).chain(added.into_iter().map(Change::Add)));
        drop(waiting);
        changes.news.notify_one();
        Ok(())
    }
}

/// What all groups of a stream share.
struct Device {
    who: Arc<Who>,
    turns: Arc<Semaphore>,
}

/// The serial number of the inbox among what has to catch up; groups begin after it.
const INBOX: u64 = 0;

/// One stream: what it follows, and what was found and not taken yet.
struct Listener {
    device: Arc<Device>,
    changes: Arc<Changes>,
    /// By the client's number.
    groups: HashMap<u64, Listened>,
    next_serial: u64,
    /// By serial: groups that nothing goes on for yet.
    unopened: BTreeMap<u64, Waiting>,
    /// One permit for each group that is being opened.
    opening: Arc<Semaphore>,
    /// Serials of those that have not caught up.
    behind: BTreeSet<u64>,
    /// What goes on for each group, and for the inbox.
    steps: FuturesUnordered<Pin<Box<dyn Future<Output = Step> + Send>>>,
    found: VecDeque<ListenResponse>,
    /// They are of a group or an inbox that had not caught up.
    is_backlog: bool,
    /// The group that these are of, until they are told.
    telling: Option<Telling>,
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
    /// Only at a gateway that sends push notifications.
    topic: Option<Bytes>,
    /// Ends what goes on for the group, once it is being opened.
    step: Option<AbortHandle>,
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
                if let (Some(topic), Some(told)) = (self.topic_of(&response), &mut self.told) {
                    told.tell(topic, self.is_backlog);
                }
                return Some((Ok(response), self));
            }
            if let Some(turn) = self.telling.take() {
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
            self.open_next();
            let stopping = self.device.who.api.drain.begun();
            let error = tokio::select! {
                Some(step) = self.steps.next(), if !self.steps.is_empty() => self.take(step).err(),
                () = self.changes.news.notified() => {
                    self.apply_changes();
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

    /// The topic under which a device that misses this response is notified, if it is.
    fn topic_of(&self, response: &ListenResponse) -> Option<Bytes> {
        let (author, content) = match response.event.as_ref().filter(|_| self.told.is_some())? {
            Event::Welcome(welcome) => return Some(topic(&welcome.group_id)),
            Event::Entry(entry) => (&entry.author, &entry.content),
            Event::BranchEntry(event) => event.entry.as_ref().map(|entry| (&entry.author, &entry.content))?,
            _ => return None,
        };
        let is_own = person_of(author) == person_of(self.device.who.client.as_bytes());
        self.groups.get(&response.number).filter(|_| !is_own && notifies(content.as_ref()))?.topic.clone()
    }

    fn apply_changes(&mut self) {
        let waiting = std::mem::take(&mut *self.changes.waiting.lock());
        for change in waiting {
            match change {
                Change::Drop(number) => self.forget(number),
                Change::Add(group) => self.add(group),
            }
        }
    }

    fn forget(&mut self, number: u64) {
        if let Some(place) = self.groups.remove(&number) {
            place.step.inspect(AbortHandle::abort);
            self.unopened.remove(&place.serial);
            self.behind.remove(&place.serial);
        }
    }

    fn add(&mut self, waiting: Waiting) {
        let ListenGroup { number, cursor, group_id, .. } = &*waiting.group;
        let topic = self.told.is_some().then(|| topic(group_id));
        // A number stands for one group: what it stood for before is dropped.
        self.forget(*number);
        self.next_serial += 1;
        let serial = self.next_serial;
        let quiet_at = match cursor.as_ref().and_then(|cursor| cursor.chain.as_ref()) {
            Some(log::cursor::Chain::Canonical(cursor)) if !cursor.chain_hash.is_empty() => Some(cursor.seq),
            _ => None,
        };
        self.groups.insert(*number, Listened { serial, quiet_at, topic, step: None });
        self.unopened.insert(serial, waiting);
        self.behind.insert(serial);
        self.told_all = false;
    }

    /// Begins to open groups that wait, as far as there are permits. Each that ends is a step, after which this is called again.
    fn open_next(&mut self) {
        while let Some(first) = self.unopened.first_entry()
            && let Ok(permit) = Arc::clone(&self.opening).try_acquire_owned()
        {
            let (serial, waiting) = first.remove_entry();
            let number = waiting.group.number;
            let step = self.begin(open(Arc::clone(&self.device), serial, waiting, permit));
            if let Some(place) = self.groups.get_mut(&number) {
                place.step = Some(step);
            }
        }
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
            place.step = Some(step);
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
                self.is_backlog = self.behind.contains(&place.serial);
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
                self.telling = Some(turn);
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
                self.is_backlog = self.behind.contains(&INBOX);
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

async fn open(device: Arc<Device>, serial: u64, waiting: Waiting, _permit: OwnedSemaphorePermit) -> Step {
    let Waiting { group, _held } = waiting;
    let ListenGroup { number, group_id, cursor, known_branch_entries, branch_cursor } = *group;
    match Subscription::open(
        &device.who.api,
        &device.who.client,
        &group_id,
        cursor,
        &known_branch_entries,
        branch_cursor,
    )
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

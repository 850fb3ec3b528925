//! One multiplexed stream that follows groups and inboxes on one node. When the node dies, lags or shows a log that does not fit, or
//! when a nearer one is there, everything goes on with another node, from where it was.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use concordat_proto::{
    log::v1::{InboxCursor, PendingWelcome},
    ordering::v1::{
        FollowGroup, FollowInbox, Signal, SubscribeRequest, SubscribeResponse, UnfollowGroup, UnfollowInbox,
        subscribe_request::Request, subscribe_response::Response,
    },
};
use group_log::ClientId;
use service_kit::clock::ticker;
use tokio::{
    sync::{broadcast, mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use super::{
    followed::{FollowedGroup, GroupSink},
    pool::{OrderingNode, Pool},
};
use crate::{
    limits::{
        FOLLOW_NEARER_AFTER, FOLLOW_REQUESTS_MAX, FOLLOW_RETRY_PAUSE, RECONNECT_PAUSE, SIGNALS_QUEUED,
        SITE_ENTRY_BYTES_MAX, SITE_PAGE_BYTES,
    },
    metrics,
};

/// How often the followed node and those that wait are looked at.
const TICK: Duration = FOLLOW_RETRY_PAUSE;

/// Why a node is not followed that does not take the call.
const UNREACHABLE: &str = "unreachable";

/// How following goes on after something was handed to a sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Onward {
    /// Go on.
    Continue,
    /// Ask again in a moment, from the sink's cursor: the node may not have caught up yet.
    AskAgain,
    /// The node cannot be trusted with this log: go on with another.
    OtherNode,
    /// Nobody is interested any more.
    Stop,
}

/// Takes in a followed inbox. Must not block.
pub trait InboxSink: Send + Sync + 'static {
    fn client_id(&self) -> &ClientId;
    /// Where to go on.
    fn cursor(&self) -> InboxCursor;
    /// The next Welcomes. False if nobody is interested any more.
    fn welcomes(&self, welcomes: Vec<PendingWelcome>) -> bool;
    /// Where the version of its person's account goes, if that is wanted.
    fn account_version(&self) -> Option<&watch::Sender<u64>> {
        None
    }
}

#[derive(Clone)]
enum Followed {
    Group(Arc<FollowedGroup>),
    Inbox(Arc<dyn InboxSink>),
}

enum Order {
    Follow(u64, Followed),
    Unfollow(u64),
}

/// Starts and ends following. Clones share the stream.
#[derive(Clone)]
pub struct Upstream {
    orders: mpsc::UnboundedSender<Order>,
    next_id: Arc<AtomicU64>,
    signals: broadcast::Sender<Signal>,
}

/// Ends following when dropped.
pub struct FollowGuard {
    id: u64,
    orders: mpsc::UnboundedSender<Order>,
}

impl FollowGuard {
    /// Nothing is followed any more, nor will be: the runtime is ending.
    pub fn is_over(&self) -> bool {
        self.orders.is_closed()
    }
}

impl Drop for FollowGuard {
    fn drop(&mut self) {
        let _ = self.orders.send(Order::Unfollow(self.id));
    }
}

impl Upstream {
    /// Starts the task that owns the stream.
    pub(super) fn start(pool: Arc<Pool>) -> (Self, AbortOnDropHandle<()>) {
        // One order per follow and unfollow; both are bounded by whoever follows.
        let (orders, incoming) = mpsc::unbounded_channel();
        let signals = broadcast::Sender::new(SIGNALS_QUEUED);
        let task = Task {
            pool,
            incoming,
            signals: signals.clone(),
            followed: BTreeMap::new(),
            asked: BTreeMap::new(),
            asked_as: BTreeMap::new(),
            last_asked: 0,
            outbox: VecDeque::new(),
            again: Vec::new(),
        };
        let handle = AbortOnDropHandle::new(tokio::spawn(task.run()));
        (Self { orders, next_id: Arc::default(), signals }, handle)
    }

    /// What is told about the groups that are followed.
    pub(crate) fn signals(&self) -> broadcast::Receiver<Signal> {
        self.signals.subscribe()
    }

    /// Follows a group until the guard is dropped.
    pub fn group(&self, sink: Arc<dyn GroupSink>) -> (Arc<FollowedGroup>, FollowGuard) {
        let group = FollowedGroup::new(sink);
        (Arc::clone(&group), self.follow(Followed::Group(group)))
    }

    /// Follows an inbox until the guard is dropped.
    pub fn inbox(&self, sink: Arc<dyn InboxSink>) -> FollowGuard {
        self.follow(Followed::Inbox(sink))
    }

    fn follow(&self, what: Followed) -> FollowGuard {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed) + 1;
        let _ = self.orders.send(Order::Follow(id, what));
        FollowGuard { id, orders: self.orders.clone() }
    }
}

struct Task {
    pool: Arc<Pool>,
    incoming: mpsc::UnboundedReceiver<Order>,
    signals: broadcast::Sender<Signal>,
    followed: BTreeMap<u64, Followed>,
    /// What each id on the wire stands for, and the reverse. Each request gets a new one, so that pages which were under way are ignored.
    asked: BTreeMap<u64, u64>,
    asked_as: BTreeMap<u64, u64>,
    last_asked: u64,
    /// Requests that wait for the transport: one per follow at most, and their ends.
    outbox: VecDeque<Request>,
    /// To be asked for again.
    again: Vec<u64>,
}

/// Why a node is followed no longer.
enum Switch {
    Stop,
    Idle,
    Because(&'static str),
}

impl Task {
    async fn run(mut self) {
        let mut avoid: Option<String> = None;
        loop {
            // Without anything to follow there is no stream.
            while self.followed.is_empty() {
                match self.incoming.recv().await {
                    Some(order) => self.take(order),
                    None => return,
                }
            }
            let nodes = self.pool.by_preference();
            let other = nodes.iter().find(|n| Some(&n.address) != avoid.as_ref()).or(nodes.first()).cloned();
            let Some(node) = other else {
                sleep(RECONNECT_PAUSE).await;
                continue;
            };
            match self.follow(&node).await {
                Switch::Stop => return,
                Switch::Idle => {}
                Switch::Because(cause) => {
                    metrics::follow_switch(cause);
                    // Without a node to follow, all are tried again and again.
                    if cause != UNREACHABLE {
                        tracing::info!(
                            node = node.address,
                            cause,
                            "the subscription to this node ended; switching to another node"
                        );
                    }
                    avoid = Some(node.address.clone());
                    // A site whose line is down waits for a node above instead.
                    let is_down = !self.pool.is_listed(&node);
                    drop((node, nodes));
                    sleep(if is_down || cause == "broken" {
                        RECONNECT_PAUSE / 4
                    } else {
                        self.pool.timeouts.resubscribe
                    })
                    .await;
                }
            }
        }
    }

    async fn follow(&mut self, node: &OrderingNode) -> Switch {
        let (requests, outgoing) = mpsc::channel(FOLLOW_REQUESTS_MAX);
        self.again.clear();
        self.outbox.clear();
        self.asked.clear();
        self.asked_as.clear();
        let all: Vec<u64> = self.followed.keys().copied().collect();
        for id in all {
            if let Some(Followed::Group(group)) = self.followed.get(&id) {
                group.restarted(Instant::now());
            }
            self.ask(id);
        }
        // The first requests go along with the call, so that a node which answers only when spoken to is not waited for.
        while let Ok(room) = requests.try_reserve() {
            let Some(request) = self.outbox.pop_front() else { break };
            room.send(SubscribeRequest { request: Some(request) });
        }
        let mut client = node.client.clone();
        match timeout(self.pool.timeouts.open_subscribe, client.subscribe(ReceiverStream::new(outgoing)))
            .await
        {
            Ok(Ok(response)) => self.pump(node, requests, response.into_inner()).await,
            Ok(Err(_)) | Err(_) => Switch::Because(UNREACHABLE),
        }
    }

    async fn pump(
        &mut self,
        node: &OrderingNode,
        requests: mpsc::Sender<SubscribeRequest>,
        mut responses: Streaming<SubscribeResponse>,
    ) -> Switch {
        let mut ticks = ticker(TICK);
        let mut nearer_since = None;
        loop {
            tokio::select! {
                response = responses.message() => match response {
                    Ok(Some(response)) => {
                        if let Some(switch) = self.hand_on(response) {
                            return switch;
                        }
                    }
                    Ok(None) | Err(_) => return Switch::Because("broken"),
                },
                order = self.incoming.recv() => match order {
                    Some(order) => self.take(order),
                    None => return Switch::Stop,
                },
                room = requests.reserve(), if !self.outbox.is_empty() => {
                    let Ok(room) = room else { return Switch::Because("broken") };
                    if let Some(request) = self.outbox.pop_front() {
                        room.send(SubscribeRequest { request: Some(request) });
                    }
                }
                now = ticks.tick() => {
                    let dropped = self.followed.iter().filter(|(_, f)| matches!(f, Followed::Group(g) if g.take_resend()));
                    self.again.extend(dropped.map(|(id, _)| *id));
                    self.again.sort_unstable();
                    self.again.dedup();
                    for id in std::mem::take(&mut self.again) {
                        self.ask(id);
                    }
                    if self.followed.is_empty() {
                        return Switch::Idle;
                    }
                    if !self.pool.is_usable(node) || !self.pool.is_listed(node) || !self.pool.board().is_current(&node.address, now) {
                        return Switch::Because("no_quorum");
                    }
                    // On a thin line it is the line that lags, and another node would not help.
                    let is_bad = |group: &FollowedGroup| match self.pool.uplink {
                        Some(_) => group.is_distrusted(),
                        None => group.is_lagging(now),
                    };
                    if self.followed.values().any(|f| matches!(f, Followed::Group(g) if is_bad(g))) {
                        return Switch::Because("lagging");
                    }
                    let since = self.pool.has_nearer(node).then(|| *nearer_since.get_or_insert(now));
                    if since.is_some_and(|since| now - since >= FOLLOW_NEARER_AFTER) {
                        return Switch::Because("nearer");
                    }
                    nearer_since = since;
                }
            }
        }
    }

    fn take(&mut self, order: Order) {
        match order {
            Order::Follow(id, what) => {
                self.followed.insert(id, what);
                self.ask(id);
            }
            Order::Unfollow(id) => {
                self.withdraw(id);
                self.followed.remove(&id);
            }
        }
    }

    /// Has the node stop sending what it was asked for, if anything.
    fn withdraw(&mut self, id: u64) {
        let Some(asked) = self.asked_as.remove(&id) else { return };
        self.asked.remove(&asked);
        self.outbox.push_back(match self.followed.get(&id) {
            Some(Followed::Inbox(_)) => Request::UnfollowInbox(UnfollowInbox { id: asked }),
            _ => Request::Unfollow(UnfollowGroup { id: asked }),
        });
    }

    fn ask(&mut self, id: u64) {
        self.withdraw(id);
        let (asked, is_site) = (self.last_asked + 1, self.pool.uplink.is_some());
        let request = match self.followed.get(&id) {
            Some(Followed::Group(group)) if !group.sink.has_room() => return self.again.push(id),
            Some(Followed::Group(group)) => Request::Follow(FollowGroup {
                id: asked,
                group_id: group.sink.group_id().to_bytes(),
                cursor: Some(group.sink.cursor()),
                max_page_bytes: if is_site { SITE_PAGE_BYTES } else { 0 },
                max_entry_bytes: if is_site && group.sink.takes_omitted() { SITE_ENTRY_BYTES_MAX } else { 0 },
            }),
            Some(Followed::Inbox(sink)) => Request::FollowInbox(FollowInbox {
                id: asked,
                client_id: sink.client_id().to_bytes(),
                cursor: Some(sink.cursor()),
                with_account: sink.account_version().is_some(),
            }),
            None => return,
        };
        self.last_asked = asked;
        self.asked.insert(asked, id);
        self.asked_as.insert(id, asked);
        self.outbox.push_back(request);
    }

    fn hand_on(&mut self, response: SubscribeResponse) -> Option<Switch> {
        if let Some(Response::Signal(signal)) = response.response {
            // Nobody has to listen.
            let _ = self.signals.send(signal);
            return None;
        }
        // Answers may still come for what is followed no longer.
        let id = *self.asked.get(&response.id)?;
        let followed = self.followed.get(&id)?;
        if let (Followed::Inbox(sink), version @ 1..) = (followed, response.account_version) {
            sink.account_version()?.send_if_modified(|known| std::mem::replace(known, version) != version);
        }
        let onward = match (followed, response.response?) {
            (Followed::Group(group), response) => group.take(response),
            (Followed::Inbox(sink), Response::Welcomes(welcomes)) => match sink.welcomes(welcomes.welcomes) {
                true => Onward::Continue,
                false => Onward::Stop,
            },
            (Followed::Inbox(_), Response::Refused(_)) => Onward::AskAgain,
            _ => Onward::Continue,
        };
        match onward {
            Onward::Continue => None,
            Onward::AskAgain => {
                self.withdraw(id);
                self.again.push(id);
                None
            }
            Onward::OtherNode => Some(Switch::Because("mismatch")),
            Onward::Stop => {
                self.take(Order::Unfollow(id));
                None
            }
        }
    }
}

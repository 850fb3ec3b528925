//! One multiplexed stream that follows groups and inboxes on one node of a cell. When the node dies, lags or shows a log that does not fit, or
//! when a nearer one is there, everything goes on with another node, from where it was.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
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
use parking_lot::Mutex;
use service_kit::clock::ticker;
use tokio::{
    sync::{broadcast, mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use super::{
    followed::FollowedGroup,
    pool::{OrderingNode, Pool},
};
use crate::{
    limits::{
        FIRST_DATA_SHARD, FOLLOW_NEARER_AFTER, FOLLOW_REQUESTS_MAX, FOLLOW_RETRY_PAUSE, RECONNECT_PAUSE,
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

/// An inbox that is followed in every cell.
pub(super) struct FollowedInbox {
    sink: Arc<dyn InboxSink>,
    /// The version of its account in each cell.
    versions: Mutex<Vec<(u32, u64)>>,
}

impl FollowedInbox {
    pub(super) fn new(sink: Arc<dyn InboxSink>) -> Arc<Self> {
        Arc::new(Self { sink, versions: Mutex::default() })
    }

    /// Passes on a value that changes whenever the version in any cell does. With one cell it is that cell's version.
    fn note_version(&self, cell: u32, version: u64) {
        let (Some(combined), mut versions) = (self.sink.account_version(), self.versions.lock()) else {
            return;
        };
        versions.retain(|(other, _)| *other != cell);
        versions.push((cell, version));
        let factor = |cell: u32| u64::from(cell - FIRST_DATA_SHARD).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let terms = versions.iter().map(|(cell, version)| version.wrapping_mul(factor(*cell)));
        let sum = terms.fold(0, u64::wrapping_add).max(1);
        combined.send_if_modified(|known| std::mem::replace(known, sum) != sum);
    }
}

#[derive(Clone)]
pub(super) enum Followed {
    Group(Arc<FollowedGroup>),
    Inbox(Arc<FollowedInbox>),
}

pub(super) enum Order {
    Follow(u64, Followed),
    Unfollow(u64),
}

/// Starts the task that owns the stream to the cell whose first shard is `cell`.
pub(super) fn start(
    pool: Arc<Pool>,
    cell: u32,
    signals: broadcast::Sender<Signal>,
) -> (mpsc::UnboundedSender<Order>, AbortOnDropHandle<()>) {
    let (orders, incoming) = mpsc::unbounded_channel();
    let task = Task {
        pool,
        cell,
        incoming,
        signals,
        followed: BTreeMap::new(),
        asked: BTreeMap::new(),
        asked_as: BTreeMap::new(),
        last_asked: 0,
        outbox: VecDeque::new(),
        again: Vec::new(),
    };
    (orders, AbortOnDropHandle::new(tokio::spawn(task.run())))
}

struct Task {
    pool: Arc<Pool>,
    /// The first shard of its cell.
    cell: u32,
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
            // Orders must not pile up while a cell is cut off. What they ask for is asked again on the next stream.
            while let Ok(order) = self.incoming.try_recv() {
                match order {
                    Order::Follow(id, what) => _ = self.followed.insert(id, what),
                    Order::Unfollow(id) => _ = self.followed.remove(&id),
                }
            }
            // Without anything to follow there is no stream.
            while self.followed.is_empty() {
                match self.incoming.recv().await {
                    Some(order) => self.take(order),
                    None => return,
                }
            }
            let nodes = self.pool.for_shard(self.cell);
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
                    let board = self.pool.board();
                    let lacks_shard = board.cells.exist() && !board.stores(&node.address, self.cell, now);
                    if lacks_shard || !self.pool.is_usable(node) || !self.pool.is_listed(node) || !board.is_current(&node.address, now) {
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
                    let since = self.pool.has_nearer(node, self.cell).then(|| *nearer_since.get_or_insert(now));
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
                with_roster: group.sink.takes_roster(),
            }),
            Some(Followed::Inbox(inbox)) => Request::FollowInbox(FollowInbox {
                id: asked,
                client_id: inbox.sink.client_id().to_bytes(),
                cursor: Some(inbox.sink.cursor()),
                with_account: inbox.sink.account_version().is_some(),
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
        if let (Followed::Inbox(inbox), version @ 1..) = (followed, response.account_version) {
            inbox.note_version(self.cell, version);
        }
        let onward = match (followed, response.response?) {
            (Followed::Group(group), _) if group.cell.load(Ordering::Relaxed) != self.cell => {
                Onward::Continue
            }
            (Followed::Group(group), response) => group.take(response),
            (Followed::Inbox(inbox), Response::Welcomes(welcomes)) => {
                match inbox.sink.welcomes(welcomes.welcomes) {
                    true => Onward::Continue,
                    false => Onward::Stop,
                }
            }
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

//! One stream for all groups of a running client. A group's task subscribes here, and gets the same events as
//! from a stream of its own.

use std::{collections::HashMap, time::Duration};

use concordat_proto::{
    gateway::v1::{
        ChangeListenRequest, ListenGroup, ListenRequest, ListenResponse, SubscribeRequest, SubscribeResponse,
        listen_response::Event as Heard, subscribe_response::Event as Told,
    },
    log::v1::Reason,
};
use futures::{
    FutureExt, StreamExt,
    stream::{self, FuturesUnordered},
};
use prost::Message;
use service_kit::status::decode;
use tokio::sync::mpsc;
use tonic::Code;

use super::Context;
use crate::{
    limits::{FOLLOW_BATCH_ENTRIES, LISTEN_STALL},
    model::CallError,
    runtime::{Instant, sleep, sleep_until, timeout},
    transport::CallStream,
};

/// Groups that begin to be followed less than this apart are named in one call, which waits for them for the longer time at most.
const GATHERING: Duration = Duration::from_millis(20);
const GATHERING_MAX: Duration = Duration::from_millis(800);
/// While groups keep being added, as on a new device, the pause between two calls grows up to this.
const CHANGE_PAUSE_MAX: Duration = Duration::from_millis(320);

/// The most groups that wait for the next call.
const GROUPS_PER_CALL: usize = 1000;
/// A call takes no more groups beyond this size.
const REQUEST_BYTES: usize = 256 * 1024;

type Item = Result<SubscribeResponse, CallError>;

/// A request to follow a group, and the receiver of its events.
struct Subscriber {
    request: SubscribeRequest,
    to: mpsc::Sender<Item>,
}

/// Accepts subscribers for the shared stream.
#[derive(Clone)]
pub(crate) struct ListenHandle(mpsc::Sender<Subscriber>);

impl ListenHandle {
    /// The other end is for [`Context::listen`].
    pub(super) fn new() -> (ListenHandle, NewSubscribers) {
        let (to, new_subscribers) = mpsc::channel(GROUPS_PER_CALL);
        (ListenHandle(to), NewSubscribers(new_subscribers))
    }
}

pub(super) struct NewSubscribers(mpsc::Receiver<Subscriber>);

impl NewSubscribers {
    /// The next subscribers, or `None` once no more can come. Cancelling the call loses none.
    async fn next(&mut self) -> Option<Vec<Subscriber>> {
        let first = self.0.recv().await?;
        Some(std::iter::once(first).chain(self.waiting()).collect())
    }

    async fn next_after(&mut self, time: Instant) -> Option<Vec<Subscriber>> {
        if time > Instant::now() {
            sleep_until(time).await;
        }
        self.next().await
    }

    fn waiting(&mut self) -> impl Iterator<Item = Subscriber> {
        // A DeMLS group may name many branch entries, and a request has to stay within the gateway's limit.
        let mut bytes = 0;
        std::iter::from_fn(move || {
            let next = (bytes < REQUEST_BYTES).then(|| self.0.try_recv().ok())??;
            bytes += next.request.encoded_len();
            Some(next)
        })
    }
}

impl Context<'_> {
    /// Follows a group on the shared stream. It uses a separate stream if the gateway is too old, or cannot
    /// be found again behind a load balancer.
    pub(super) async fn subscribe_shared(
        &self,
        handle: &ListenHandle,
        request: SubscribeRequest,
    ) -> Result<CallStream<SubscribeResponse>, CallError> {
        let (to, mut from) = mpsc::channel(FOLLOW_BATCH_ENTRIES);
        let lost = || CallError::lost("the stream with all groups ended");
        handle.0.send(Subscriber { request: request.clone(), to }).await.map_err(|_| lost())?;
        match from.recv().await.ok_or_else(lost)? {
            Err(error) if error.code == Code::Unimplemented || error.reason == Some(Reason::NotListening) => {
                self.transport().subscribe(request).await
            }
            first => {
                let rest = stream::poll_fn(move |cx| from.poll_recv(cx));
                Ok(stream::iter([first]).chain(rest).boxed())
            }
        }
    }

    /// Keeps one stream open while any group has a subscriber. A subscriber that loses it subscribes again
    /// from its current position.
    pub(super) async fn listen(&self, mut new_subscribers: NewSubscribers) {
        while let Some(mut subscribers) = new_subscribers.next().await {
            let started = Instant::now();
            while subscribers.len() < GROUPS_PER_CALL
                && subscribers.iter().map(|of| of.request.encoded_len()).sum::<usize>() < REQUEST_BYTES
            {
                let count = subscribers.len();
                sleep(if count == 1 { GATHERING / 4 } else { GATHERING }).await;
                subscribers.extend(new_subscribers.waiting());
                if subscribers.len() == count || started.elapsed() > GATHERING_MAX {
                    break;
                }
            }
            let mut routes = Routes::default();
            if let Err(error) = self.listen_once(subscribers, &mut new_subscribers, &mut routes).await {
                routes.fail(&error);
            }
        }
    }

    async fn listen_once(
        &self,
        subscribers: Vec<Subscriber>,
        new_subscribers: &mut NewSubscribers,
        routes: &mut Routes,
    ) -> Result<(), CallError> {
        let listen_id = bytes::Bytes::copy_from_slice(&self.rng().bytes::<16>());
        let request = ListenRequest {
            listen_id: listen_id.clone(),
            groups: routes.add(subscribers),
            ..ListenRequest::default()
        };
        let mut heard = self.transport().listen(request).await?;
        let change = |drop: Vec<u64>, add: Vec<ListenGroup>| {
            let numbers: Vec<_> = add.iter().map(|group| group.number).collect();
            let request = ChangeListenRequest { listen_id: listen_id.clone(), drop, add };
            self.transport().change_listen(request).map(|changed| (numbers, changed))
        };
        // One change at a time, concurrently with delivery. Groups of an unreachable region retry constantly,
        // and must not delay the others.
        let (mut changing, mut unheard) = (FuturesUnordered::new(), Vec::new());
        let (mut pause, mut paused_until) = (GATHERING, Instant::now());
        loop {
            if changing.is_empty() && !unheard.is_empty() {
                changing.push(change(std::mem::take(&mut unheard), Vec::new()));
            }
            tokio::select! {
                event = heard.next() => {
                    let Some(event) = event else { return Ok(()) };
                    unheard.extend(routes.deliver(event?).await);
                }
                Some((numbers, changed)) = changing.next() => if let Err(error) = changed {
                    tracing::debug!(%error, "the groups on a stream are not changed");
                    // The other groups stay subscribed.
                    routes.refuse(&numbers, &error);
                },
                Some(subscribers) = new_subscribers.next_after(paused_until), if changing.is_empty() => {
                    let now = Instant::now();
                    pause = if now < paused_until + CHANGE_PAUSE_MAX / 4 { CHANGE_PAUSE_MAX.min(2 * pause) } else { GATHERING };
                    paused_until = now + pause;
                    changing.push(change(routes.gone(), routes.add(subscribers)));
                }
            }
        }
    }
}

/// The subscribers of a stream, by the number of their group in it.
#[derive(Default)]
struct Routes {
    by_number: HashMap<u64, mpsc::Sender<Item>>,
    last: u64,
}

impl Routes {
    fn add(&mut self, subscribers: Vec<Subscriber>) -> Vec<ListenGroup> {
        let number = |Subscriber { request, to }: Subscriber| {
            self.last += 1;
            self.by_number.insert(self.last, to);
            let SubscribeRequest { group_id, cursor, known_branch_entries, branch_cursor } = request;
            ListenGroup { number: self.last, group_id, cursor, known_branch_entries, branch_cursor }
        };
        subscribers.into_iter().map(number).collect()
    }

    /// Removes the subscribers that have gone, and returns their numbers.
    fn gone(&mut self) -> Vec<u64> {
        self.by_number.extract_if(|_, to| to.is_closed()).map(|(number, _)| number).collect()
    }

    /// Returns the number of a group whose subscriber has gone or stalled.
    async fn deliver(&mut self, ListenResponse { number, event }: ListenResponse) -> Option<u64> {
        let to = self.by_number.get(&number)?;
        let (item, is_last) = match event {
            Some(Heard::Entry(entry)) => (Ok(Told::Entry(entry)), false),
            Some(Heard::CaughtUp(to)) => (Ok(Told::CaughtUp(to.head.unwrap_or_default())), false),
            Some(Heard::ModeChange(change)) => (Ok(Told::ModeChange(change)), false),
            Some(Heard::BranchEntry(entry)) => (Ok(Told::BranchEntry(entry)), false),
            Some(Heard::Pruned(pruned)) => (Ok(Told::Pruned(pruned)), false),
            Some(Heard::Ended(status)) => (Err(CallError::from(decode(&status))), true),
            Some(Heard::Welcome(_) | Heard::AllCaughtUp(_)) | None => return None,
        };
        let item = item.map(|event| SubscribeResponse { event: Some(event) });
        // A stalled subscriber must not delay the others. It subscribes again when it continues.
        let is_unheard = !matches!(timeout(LISTEN_STALL, to.send(item)).await, Ok(Ok(())));
        if is_unheard || is_last {
            self.by_number.remove(&number);
        }
        (is_unheard && !is_last).then_some(number)
    }

    fn refuse(&mut self, numbers: &[u64], error: &CallError) {
        for to in numbers.iter().filter_map(|number| self.by_number.remove(number)) {
            // If the queue is full, the stream ends without the error.
            let _ = to.try_send(Err(error.clone()));
        }
    }

    fn fail(&mut self, error: &CallError) {
        let all: Vec<_> = self.by_number.keys().copied().collect();
        self.refuse(&all, error);
    }
}

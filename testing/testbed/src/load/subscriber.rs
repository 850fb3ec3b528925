//! A subscriber at one node, which follows all groups over one stream, or at one gateway, with one group. It resumes where it was whenever
//! the stream ends.

use std::{collections::BTreeMap, sync::Arc};

use concordat_proto::{
    gateway::v1::{
        SubscribeRequest as GatewayRequest, gateway_client::GatewayClient, subscribe_response::Event,
    },
    log::v1::{CanonicalCursor, Cursor, Entry, cursor::Chain},
    ordering::v1::{
        FollowGroup, SubscribeRequest, ordering_client::OrderingClient as OrderingWire, subscribe_request,
        subscribe_response::Response,
    },
};
use group_log::{ChainHash, GroupId};
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use service_kit::channel::Channel;
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{Dialer, Member},
    history::{Delivered, History, Subscription},
    limits::{ANSWER_DEADLINE, READY_DEADLINE, RETRY_PAUSE},
    ordering::OrderingClient,
    seed,
    wait::{Timeout, until},
};

use super::AUTHOR;

/// Of so many batches, one makes the subscriber hang up and resume from its cursor.
const HANG_UP_ONE_IN: u32 = 200;

#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) address: String,
    seen: Seen,
    stop: CancellationToken,
    task: JoinHandle<()>,
    history: Arc<History>,
}

type Seen = Arc<Mutex<Vec<Subscription>>>;

impl Subscriber {
    pub(super) fn start(
        client: &OrderingClient,
        member: &Member,
        groups: &[GroupId],
        history: &Arc<History>,
        run_seed: u64,
    ) -> Self {
        let source = Source::Node { client: client.clone(), address: member.address.clone() };
        Self::begin(source, &member.name, groups, history, seed::rng(run_seed, u64::MAX - member.id))
    }

    /// At the gateway with this address.
    pub(super) fn start_at_gateway(
        dialer: &Dialer,
        address: &str,
        group: &GroupId,
        history: &Arc<History>,
        rng: ChaCha8Rng,
    ) -> Self {
        let source = Source::Gateway {
            dialer: dialer.clone(),
            channel: dialer.channel(address),
            address: address.to_owned(),
        };
        Self::begin(source, &format!("the gateway at {address}"), std::slice::from_ref(group), history, rng)
    }

    fn begin(
        source: Source,
        name: &str,
        groups: &[GroupId],
        history: &Arc<History>,
        rng: ChaCha8Rng,
    ) -> Self {
        let subscription = |group: &GroupId| Subscription {
            reader: format!("the subscriber of {name}"),
            group: group.clone(),
            after_seq: 0,
            delivered: Vec::new(),
        };
        let seen: Seen = Arc::new(Mutex::new(groups.iter().map(subscription).collect()));
        let (stop, address) = (CancellationToken::new(), source.address().to_owned());
        let following = Following { source, seen: Arc::clone(&seen), history: Arc::clone(history), rng };
        let task = tokio::spawn(following.run(stop.clone()));
        Self { address, seen, stop, task, history: Arc::clone(history) }
    }

    /// Waits until everything up to `ends` (numbers by group) was delivered.
    pub(super) async fn wait_until(&self, ends: &BTreeMap<GroupId, u64>) -> Result<(), Timeout> {
        until(format!("the subscriber at {} to have everything", self.address), READY_DEADLINE, || {
            let seen = self.seen.lock();
            let complete =
                seen.iter().all(|s| s.delivered.len() as u64 >= ends.get(&s.group).copied().unwrap_or(0));
            complete.then_some(())
        })
        .await
    }

    /// Ends the subscriptions and records them.
    pub(super) async fn finish(self) {
        self.stop.cancel();
        // A panic in the task is a finding of its own.
        if let Err(error) = self.task.await
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
        for subscription in self.seen.lock().drain(..) {
            self.history.subscription(subscription);
        }
    }
}

/// Who is subscribed to.
enum Source {
    Node { client: OrderingClient, address: String },
    Gateway { dialer: Dialer, channel: Channel, address: String },
}

impl Source {
    fn address(&self) -> &str {
        match self {
            Self::Node { address, .. } | Self::Gateway { address, .. } => address,
        }
    }
}

struct Following {
    source: Source,
    seen: Seen,
    history: Arc<History>,
    rng: ChaCha8Rng,
}

impl Following {
    async fn run(mut self, stop: CancellationToken) {
        let followed = async {
            loop {
                self.follow_once().await;
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            () = followed => {}
            () = stop.cancelled() => {}
        }
    }

    async fn follow_once(&mut self) {
        match &self.source {
            Source::Node { client, address } => {
                let client = client.wire(address);
                self.follow_at_node(client).await;
            }
            Source::Gateway { dialer, channel, .. } => {
                let (dialer, client) = (dialer.clone(), GatewayClient::new(channel.clone()));
                self.follow_at_gateway(&dialer, client).await;
            }
        }
    }

    async fn follow_at_node(&mut self, mut client: OrderingWire<Channel>) {
        let requests = self.requests();
        let (sender, receiver) = mpsc::channel(requests.len().max(1));
        for request in requests {
            // The channel has room for all of them.
            let _ = sender.send(request).await;
        }
        let opened = client.subscribe(crate::ordering::request(ReceiverStream::new(receiver))).await;
        let Ok(mut stream) = opened.map(tonic::Response::into_inner) else { return };
        while let Ok(Some(message)) = stream.message().await {
            let goes_on = match message.response {
                Some(Response::Entries(entries)) => self.take_in(message.id as usize, entries.entries),
                // The group does not exist yet on this node: ask again.
                Some(Response::Refused(_)) => false,
                _ => true,
            };
            if !goes_on {
                return;
            }
        }
    }

    async fn follow_at_gateway(&mut self, dialer: &Dialer, mut client: GatewayClient<Channel>) {
        let request = {
            let seen = self.seen.lock();
            let cursor = cursor(&seen[0]).map(|at| Cursor { chain: Some(Chain::Canonical(at)) });
            GatewayRequest {
                group_id: seen[0].group.to_bytes(),
                cursor,
                known_branch_entries: Vec::new(),
                ..Default::default()
            }
        };
        let request = dialer.request(AUTHOR, request);
        // A connection that is dead says nothing.
        let opened = timeout(ANSWER_DEADLINE, client.subscribe(request)).await;
        let Ok(Ok(mut stream)) = opened.map(|opened| opened.map(tonic::Response::into_inner)) else { return };
        while let Ok(Ok(Some(message))) = timeout(ANSWER_DEADLINE, stream.message()).await {
            if let Some(Event::Entry(entry)) = message.event
                && !self.take_in(0, vec![entry])
            {
                return;
            }
        }
    }

    /// False if the subscriber is to hang up now.
    fn take_in(&mut self, index: usize, entries: Vec<Entry>) -> bool {
        let at = self.history.moment();
        let mut seen = self.seen.lock();
        for entry in entries {
            let chain = ChainHash::from_slice(&entry.chain_hash).expect("a chain hash has 32 bytes");
            seen[index].delivered.push(Delivered { seq: entry.seq, chain, at });
        }
        drop(seen);
        !self.rng.random_ratio(1, HANG_UP_ONE_IN)
    }

    fn requests(&self) -> Vec<SubscribeRequest> {
        let seen = self.seen.lock();
        let follow = |(id, subscription): (usize, &Subscription)| {
            let (group_id, cursor) = (subscription.group.to_bytes(), cursor(subscription));
            let follow = FollowGroup { id: id as u64, group_id, cursor, ..Default::default() };
            SubscribeRequest { request: Some(subscribe_request::Request::Follow(follow)) }
        };
        seen.iter().enumerate().map(follow).collect()
    }
}

fn cursor(subscription: &Subscription) -> Option<CanonicalCursor> {
    let last = subscription.delivered.last()?;
    Some(CanonicalCursor { seq: last.seq, chain_hash: last.chain.to_bytes() })
}

//! The real path: each client submits the commits or messages that were prepared for its group, with a token of its own.

use std::sync::Arc;

use anyhow::{Context, bail};
use concordat_proto::gateway::v1::{
    ListenGroup, ListenRequest, ListenResponse, gateway_client::GatewayClient, listen_response::Event,
    submit_response::Outcome,
};
use futures::{StreamExt, TryStreamExt, stream};
use group_log::Cursor;
use service_kit::channel::Channel;
use tonic::{Extensions, Request, Streaming, metadata::MetadataMap};

use super::{
    Append, Concordat, Slot, Submissions,
    listeners::{Listeners, Positions},
};
use crate::{
    limits::{CONNECTIONS, SET_UP_AT_ONCE},
    mls::{Chain, name},
};

/// What a client submits, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Commits, with one call each, as `mls-client` does.
    Commits,
    /// Application messages, in the same way.
    Messages,
    /// Application messages over a stream of submissions.
    StreamedMessages,
}

/// The founder of one group.
pub(crate) struct PreparedSlot {
    chain: Arc<Chain>,
    work: Work,
    sent: usize,
    calls: GatewayClient<Channel>,
    token: MetadataMap,
    stream: Option<Submissions>,
    listeners: Listeners,
}

impl Concordat {
    /// Creates the groups of these chains, whose members were introduced, and returns a client for each.
    pub(crate) async fn prepared_slots(
        &self,
        chains: &[Arc<Chain>],
        work: Work,
        has_listeners: bool,
    ) -> anyhow::Result<Vec<Slot>> {
        let (client, dialer, address) = (self.client()?, self.cluster.client_dialer()?, self.gateway()?);
        let connect = |count| (0..count).map(|_| dialer.channel(address.address())).collect::<Vec<_>>();
        let (writers, readers) = (connect(CONNECTIONS), connect(Listeners::connections(chains.len())));
        let slot = async |(number, chain): (usize, &Arc<Chain>)| {
            client.create(chain).await?;
            let open = async |listener: usize, channel: &Channel| {
                listen(channel, dialer.metadata(name(&chain.id, 1 + listener).as_bytes()), chain).await
            };
            let listeners = match has_listeners {
                true => Listeners::open(number, &readers, open).await?,
                false => Listeners::default(),
            };
            let connection = &writers[number % writers.len()];
            let token = dialer.metadata(name(&chain.id, 0).as_bytes());
            let stream = match work {
                Work::StreamedMessages => Some(Submissions::open(connection.clone(), token.clone()).await?),
                Work::Commits | Work::Messages => None,
            };
            let (chain, calls) = (Arc::clone(chain), GatewayClient::new(connection.clone()));
            anyhow::Ok(Slot::Prepared(Box::new(PreparedSlot {
                chain,
                work,
                sent: 0,
                calls,
                token,
                stream,
                listeners,
            })))
        };
        stream::iter(chains.iter().enumerate()).map(slot).buffered(SET_UP_AT_ONCE).try_collect().await
    }
}

/// Follows a group from the end of its opening with `Listen`, as `mls-client` does, and returns when the stream is live.
async fn listen(channel: &Channel, token: MetadataMap, chain: &Chain) -> anyhow::Result<Positions> {
    let cursor = Some(Cursor::Canonical { seq: 1 + chain.epoch(0), chain: None }.into());
    let group = ListenGroup { number: 1, group_id: chain.group_id.clone(), cursor, ..ListenGroup::default() };
    let request = ListenRequest { groups: vec![group], ..ListenRequest::default() };
    let request = Request::from_parts(token, Extensions::default(), request);
    let mut events = GatewayClient::new(channel.clone()).listen(request).await?.into_inner();
    while !matches!(next_event(&mut events).await?, Some(Event::AllCaughtUp(_))) {}
    let entries = stream::try_unfold(events, |mut events| async move {
        loop {
            if let Some(Event::Entry(entry)) = next_event(&mut events).await? {
                return Ok(Some((entry.seq, events)));
            }
        }
    });
    Ok(entries.boxed())
}

async fn next_event(events: &mut Streaming<ListenResponse>) -> anyhow::Result<Option<Event>> {
    match events.message().await?.context("the gateway ended a listener's stream")?.event {
        Some(Event::Ended(status)) => bail!("a member cannot listen: {}", String::from_utf8_lossy(&status)),
        event => Ok(event),
    }
}

impl PreparedSlot {
    /// How many it can still submit.
    pub(super) fn left(&self) -> usize {
        let Chain { commits, messages, .. } = &*self.chain;
        (if self.work == Work::Commits { commits.len() } else { messages.len() }) - self.sent
    }

    /// Submits the next one.
    pub(super) async fn append(&mut self) -> anyhow::Result<Append> {
        let next = match self.work {
            Work::Commits => self.chain.commits.get(self.sent).map(|made| &made.request),
            Work::Messages | Work::StreamedMessages => self.chain.messages.get(self.sent),
        };
        let request = next.context("nothing more was prepared")?.clone();
        let response = match &self.stream {
            Some(stream) => stream.submit(request).await?,
            None => {
                let request = Request::from_parts(self.token.clone(), Extensions::default(), request);
                self.calls.submit(request).await.context("the gateway refused")?.into_inner()
            }
        };
        let Some(Outcome::Accepted(accepted)) = response.outcome else {
            bail!("a correct submission was answered with {:?}", response.outcome);
        };
        self.sent += 1;
        self.listeners.receive(accepted.seq).await?;
        Ok(Append::Done)
    }
}

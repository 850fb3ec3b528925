//! The real path: each client submits the commits or messages that were prepared for its group, with a token of its own.

use std::sync::Arc;

use anyhow::{Context, bail};
use concordat_proto::gateway::v1::{gateway_client::GatewayClient, submit_response::Outcome};
use futures::{StreamExt, TryStreamExt, stream};
use service_kit::channel::Channel;
use tonic::{Extensions, Request, metadata::MetadataMap};

use super::{Append, Concordat, Slot, Submissions};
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
}

impl Concordat {
    /// Creates the groups of these chains, whose members were introduced, and returns a client for each.
    pub(crate) async fn prepared_slots(
        &self,
        chains: &[Arc<Chain>],
        work: Work,
    ) -> anyhow::Result<Vec<Slot>> {
        let (client, dialer, address) = (self.client()?, self.cluster.client_dialer()?, self.gateway()?);
        let connections: Vec<_> = (0..CONNECTIONS).map(|_| dialer.channel(address.address())).collect();
        let slot = async |(chain, connection): (&Arc<Chain>, &Channel)| {
            client.create(chain).await?;
            let token = dialer.metadata(name(&chain.id, 0).as_bytes());
            let stream = match work {
                Work::StreamedMessages => Some(Submissions::open(connection.clone(), token.clone()).await?),
                Work::Commits | Work::Messages => None,
            };
            let (chain, calls) = (Arc::clone(chain), GatewayClient::new(connection.clone()));
            anyhow::Ok(Slot::Prepared(Box::new(PreparedSlot { chain, work, sent: 0, calls, token, stream })))
        };
        let all = stream::iter(chains.iter().zip(connections.iter().cycle()));
        all.map(slot).buffered(SET_UP_AT_ONCE).try_collect().await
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
        let Some(Outcome::Accepted(_)) = response.outcome else {
            bail!("a correct submission was answered with {:?}", response.outcome);
        };
        self.sent += 1;
        Ok(Append::Done)
    }
}

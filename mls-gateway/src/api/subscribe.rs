//! Following one group.

use std::{sync::Arc, vec};

use concordat_proto::gateway::v1::{SubscribeRequest, SubscribeResponse, subscribe_response::Event};
use futures::stream;
use group_log::{ChainHash, ClientId};
use tonic::Status;

use super::{Answers, Api};
use crate::{delivery::Subscription, error::GatewayError};

/// A client that reads, and the gateway that it reads at.
pub(super) struct Who {
    pub(super) api: Api,
    pub(super) client: ClientId,
}

impl Api {
    pub(super) async fn subscribe_group(
        &self,
        client: ClientId,
        request: SubscribeRequest,
    ) -> Result<Answers<SubscribeResponse>, GatewayError> {
        let who = Arc::new(Who { api: self.clone(), client });
        let SubscribeRequest { group_id, cursor, known_branch_entries, branch_cursor } = request;
        let following = Subscription::open(
            &who.api,
            &who.client,
            &group_id,
            cursor,
            &known_branch_entries,
            branch_cursor,
        )
        .await?;
        let told = following.cursor();
        let subscriber = Subscriber { who, following, found: Vec::new().into_iter(), told, is_over: false };
        Ok(Box::pin(stream::unfold(Box::new(subscriber), Subscriber::next)))
    }
}

/// One subscriber. Nothing is looked for before it has taken what was found last.
struct Subscriber {
    who: Arc<Who>,
    following: Subscription,
    found: vec::IntoIter<Event>,
    /// The last entry that was told, and its chain hash if it is known.
    told: (u64, Option<ChainHash>),
    is_over: bool,
}

impl Subscriber {
    async fn next(mut self: Box<Self>) -> Option<(Result<SubscribeResponse, Status>, Box<Self>)> {
        if self.is_over {
            return None;
        }
        loop {
            if let Some(event) = self.found.next() {
                if let Event::Entry(entry) = &event {
                    self.told = (entry.seq, ChainHash::from_slice(&entry.chain_hash).ok());
                }
                return Some((Ok(SubscribeResponse { event: Some(event) }), self));
            }
            let found = tokio::select! {
                found = self.following.wait_for_next(&self.who.api, &self.who.client) => found,
                () = self.who.api.drain.begun() => Err(GatewayError::Stopping),
            };
            match found {
                Ok(events) => self.found = events.into_iter(),
                Err(error) => {
                    self.is_over = true;
                    // The status says where to go on, here or at another gateway.
                    let (seq, chain) = self.told;
                    return Some((Err(error.ending_after(seq, chain)), self));
                }
            }
        }
    }
}

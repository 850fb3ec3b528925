//! The gateway client for DiMLS groups: `concordat.gateway.v1.DimlsGroups`.

use concordat_proto::gateway::v1::{
    CreateDgroupRequest, DeleteDgroupRequest, DimlsItem, DroppedItems, ListDgroupsRequest, StreamPosition,
    StreamPositions, SubmitItemRequest, SubscribeItemsRequest, dimls_groups_client::DimlsGroupsClient,
    subscribe_items_response::Event,
};
use futures::{StreamExt, future::ready, stream::BoxStream};
use group_log::{
    ClientId,
    dimls::{DgroupId, Setup},
};
#[cfg(not(target_family = "wasm"))]
use service_kit::net::{SharedNetwork, tcp_network};

use super::item::Item;
#[cfg(not(target_family = "wasm"))]
use crate::{error::Error, transport::Security};
use crate::{
    limits::MAX_ANSWER_BYTES,
    model::CallError,
    transport::line::{Channel, Line},
};

/// A message from a gateway's subscription stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The next item of a member's stream.
    Item(Item),
    /// The items of `owner` up to `to` are no longer available.
    Dropped {
        /// The owner of the stream.
        owner: ClientId,
        /// The sequence number of the last unavailable item.
        to: u64,
    },
    /// The gateway has delivered everything that it has.
    CaughtUp,
}

/// A connection to a gateway. It connects on demand and reconnects after a failure.
#[derive(Clone, Debug)]
pub struct Remote {
    gateway: DimlsGroupsClient<Channel>,
    line: Line,
}

impl Remote {
    /// Creates a TCP connection for `client` to the gateway at `url`, without connecting yet. Use
    /// `http://host:port` for a gateway that runs with `--insecure-dev`, and `https://host:port` otherwise.
    /// Requires a tokio runtime.
    #[cfg(not(target_family = "wasm"))]
    pub fn new(url: &str, client: &ClientId, security: &Security) -> Result<Self, Error> {
        Self::over(tcp_network(), url, client, security)
    }

    /// Like [`new`](Self::new), but over the given network.
    #[cfg(not(target_family = "wasm"))]
    pub fn over(
        network: SharedNetwork,
        url: &str,
        client: &ClientId,
        security: &Security,
    ) -> Result<Self, Error> {
        Line::to(network, url, client, security).map(Self::on)
    }

    /// Creates a connection that makes its calls through the host program.
    #[cfg(target_family = "wasm")]
    pub fn hosted(host: std::sync::Arc<dyn crate::transport::Host>) -> Self {
        Self::on(Line::through(host))
    }

    /// Sets the proof that identifies this client among the user's devices.
    /// [`Dgroups::open`](crate::dimls::groups::Dgroups::open) does this automatically.
    pub fn set_device(&self, proof: Option<crate::DeviceProof>) {
        self.line.set_device(proof);
    }

    #[cfg(not(target_family = "wasm"))]
    pub(crate) async fn disconnect(&self, may_reconnect: bool) {
        self.line.disconnect(may_reconnect).await;
    }

    pub(crate) fn on(line: Line) -> Self {
        let gateway =
            DimlsGroupsClient::new(line.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
        Remote { gateway, line }
    }

    /// Creates a DGroup, or registers it with a gateway that does not know it yet.
    pub async fn create(&self, setup: &Setup) -> Result<(), CallError> {
        let request = self.line.timed(CreateDgroupRequest { setup: setup.encode().into() })?;
        self.gateway.clone().create_dgroup(request).await?;
        Ok(())
    }

    /// Returns the DGroups that list this client as a member.
    pub async fn list(&self) -> Result<Vec<Setup>, CallError> {
        let listed =
            self.gateway.clone().list_dgroups(self.line.timed(ListDgroupsRequest {})?).await?.into_inner();
        // What this version cannot read is for a newer one.
        Ok(listed.setups.iter().filter_map(|setup| Setup::decode(setup).ok()).collect())
    }

    /// Leaves or declines a DGroup permanently. Returns whether this deleted the group because all
    /// participants have now left.
    pub async fn delete(&self, dgroup: &DgroupId) -> Result<bool, CallError> {
        let request = self.line.timed(DeleteDgroupRequest { dgroup_id: dgroup.to_bytes() })?;
        Ok(self.gateway.clone().delete_dgroup(request).await?.into_inner().deleted)
    }

    /// Leaves every DGroup that lists this client. This is best effort and ignores gateway errors.
    pub async fn leave_all(&self) {
        for setup in self.list().await.unwrap_or_default() {
            if let Err(error) = self.delete(&setup.id()).await {
                tracing::debug!(%error, "a DiMLS group is not left at its gateway");
            }
        }
    }

    /// Submits an item at its position in the stream. Returns the sequence number up to which the gateway has
    /// the stream without gaps.
    pub async fn submit(&self, dgroup: &DgroupId, item: &Item) -> Result<u64, CallError> {
        let wire = DimlsItem {
            owner: item.owner.to_bytes(),
            seq: item.seq,
            message: item.message.clone(),
            welcome: item.welcome.clone(),
        };
        let request =
            self.line.timed(SubmitItemRequest { dgroup_id: dgroup.to_bytes(), item: Some(wire) })?;
        Ok(self.gateway.clone().submit_item(request).await?.into_inner().contiguous)
    }

    /// Follows a DGroup from a cursor.
    pub async fn subscribe(
        &self,
        dgroup: &DgroupId,
        cursor: &[(ClientId, u64)],
    ) -> Result<BoxStream<'static, Result<Delivery, CallError>>, CallError> {
        let position = |(owner, seq): &(ClientId, u64)| StreamPosition { owner: owner.to_bytes(), seq: *seq };
        let request = SubscribeItemsRequest {
            dgroup_id: dgroup.to_bytes(),
            cursor: cursor.iter().map(position).collect(),
        };
        let told = self.gateway.clone().subscribe_items(self.line.request(request)?).await?.into_inner();
        let delivery = |answer: Result<_, tonic::Status>| match answer {
            Err(status) => Some(Err(status.into())),
            Ok(answer) => read(answer).map(Ok),
        };
        Ok(told.filter_map(move |answer| ready(delivery(answer))).boxed())
    }
}

/// Nothing for what cannot be: it is not an item of anybody.
fn read(answer: concordat_proto::gateway::v1::SubscribeItemsResponse) -> Option<Delivery> {
    match answer.event? {
        Event::Item(DimlsItem { owner, seq, message, welcome }) => {
            Some(Delivery::Item(Item { owner: ClientId::new(owner).ok()?, seq, message, welcome }))
        }
        Event::Dropped(DroppedItems { owner, to }) => {
            Some(Delivery::Dropped { owner: ClientId::new(owner).ok()?, to })
        }
        Event::CaughtUp(StreamPositions { .. }) => Some(Delivery::CaughtUp),
    }
}

//! The way to a gateway for DiMLS groups: `concordat.gateway.v1.DimlsGroups`.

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
    transport::{
        CallError,
        line::{Channel, Line},
    },
};

/// What a gateway tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The next item of its stream.
    Item(Item),
    /// The items of `owner` up to `to` are gone.
    Dropped {
        /// Whose.
        owner: ClientId,
        /// The last one that is gone.
        to: u64,
    },
    /// Everything that the gateway has was delivered.
    CaughtUp,
}

/// A connection to a gateway, made when it is needed and again when it is lost.
#[derive(Clone, Debug)]
pub struct Remote {
    gateway: DimlsGroupsClient<Channel>,
    line: Line,
}

impl Remote {
    /// For `client` to the gateway at `url`, over TCP: `http://host:port` for one that runs with `--insecure-dev`, `https://host:port` for
    /// all others. Does not connect yet. Needs a tokio runtime.
    #[cfg(not(target_family = "wasm"))]
    pub fn new(url: &str, client: &ClientId, security: &Security) -> Result<Self, Error> {
        Self::over(tcp_network(), url, client, security)
    }

    /// Like [`new`](Self::new), over another network.
    #[cfg(not(target_family = "wasm"))]
    pub fn over(
        network: SharedNetwork,
        url: &str,
        client: &ClientId,
        security: &Security,
    ) -> Result<Self, Error> {
        Line::to(network, url, client, security).map(Self::on)
    }

    /// Through the program that hosts this client.
    #[cfg(target_family = "wasm")]
    pub fn hosted(host: std::sync::Arc<dyn crate::transport::Host>) -> Self {
        Self::on(Line::through(host))
    }

    /// Which of its person's devices the client is. [`Dgroups::open`](super::groups::Dgroups::open) says so by itself.
    pub fn set_device(&self, proof: Option<crate::DeviceProof>) {
        self.line.set_device(proof);
    }

    fn on(line: Line) -> Self {
        let gateway =
            DimlsGroupsClient::new(line.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
        Remote { gateway, line }
    }

    /// Begins a DGroup, or brings it to a gateway that has not heard of it.
    pub async fn create(&self, setup: &Setup) -> Result<(), CallError> {
        let request = self.line.timed(CreateDgroupRequest { setup: setup.encode().into() })?;
        self.gateway.clone().create_dgroup(request).await?;
        Ok(())
    }

    /// The DGroups that this client is to be in.
    pub async fn list(&self) -> Result<Vec<Setup>, CallError> {
        let listed =
            self.gateway.clone().list_dgroups(self.line.timed(ListDgroupsRequest {})?).await?.into_inner();
        // What this version cannot read is for a newer one.
        Ok(listed.setups.iter().filter_map(|setup| Setup::decode(setup).ok()).collect())
    }

    /// Leaves or declines a DGroup for good. Returns whether that has deleted it: everybody who took part has left.
    pub async fn delete(&self, dgroup: &DgroupId) -> Result<bool, CallError> {
        let request = self.line.timed(DeleteDgroupRequest { dgroup_id: dgroup.to_bytes() })?;
        Ok(self.gateway.clone().delete_dgroup(request).await?.into_inner().deleted)
    }

    /// Leaves every DGroup that names this client, as far as the gateway answers.
    pub async fn leave_all(&self) {
        for setup in self.list().await.unwrap_or_default() {
            if let Err(error) = self.delete(&setup.id()).await {
                tracing::debug!(%error, "a DiMLS group is not left at its gateway");
            }
        }
    }

    /// Puts an item at its place. Returns up to where the gateway has the stream without a gap.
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

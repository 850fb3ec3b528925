//! Asking every member of the cluster, each by itself.

use std::{collections::BTreeMap, time::Duration};

use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{GetStatusRequest, GetStatusResponse, NodeAddress, admin_client::AdminClient},
};
use futures::future::{BoxFuture, join_all};
use service_kit::{channel::Channel, net::SharedNetwork};
use tokio::{task::JoinSet, time::timeout};
use tonic::Status;

use super::admin::{STATUS_TIMEOUT, connect, status, told};

/// How long one member may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// What each member answered, or why it did not.
pub(super) type Answers<T> = BTreeMap<u64, (NodeAddress, Result<T, String>)>;

/// Everybody whom a node's view of the cluster names.
pub(super) fn members(status: &GetStatusResponse) -> BTreeMap<u64, NodeAddress> {
    let members = status.shards.iter().flat_map(|shard| shard.voters.iter().chain(&shard.learners));
    members.map(|member| (member.node_id, member.clone())).collect()
}

/// Asks all of them at once.
pub(super) async fn ask<T: Send + 'static>(
    network: &SharedNetwork,
    members: BTreeMap<u64, NodeAddress>,
    question: impl Fn(AdminClient<Channel>) -> BoxFuture<'static, Result<T, Status>>
    + Clone
    + Send
    + Sync
    + 'static,
) -> Answers<T> {
    let mut asked = JoinSet::new();
    for (node_id, member) in members {
        let (network, question) = (network.clone(), question.clone());
        asked.spawn(async move {
            let answer = async { question(connect(&network, &member.address).await?).await.map_err(told) };
            let answer = match timeout(ANSWER_TIMEOUT, answer).await {
                Ok(answer) => answer.map_err(|error| format!("{error:#}")),
                Err(_) => Err(format!("no answer within {ANSWER_TIMEOUT:?}")),
            };
            (node_id, (member, answer))
        });
    }
    asked.join_all().await.into_iter().collect()
}

/// The status of the node at each address, in the same order. Waits only briefly for those that do not respond.
pub(super) async fn probe(
    network: &SharedNetwork,
    addresses: &[&str],
) -> Vec<Result<GetStatusResponse, String>> {
    let one = async |address: &str| match timeout(STATUS_TIMEOUT, async {
        status(&mut connect(network, address).await?).await
    })
    .await
    {
        Ok(answer) => answer.map_err(|error| format!("{error:#}")),
        Err(_) => Err(format!("no answer within {STATUS_TIMEOUT:?}")),
    };
    let mut probes = Vec::new();
    for address in addresses {
        probes.push(one(address));
    }
    join_all(probes).await
}

/// The cell of a member, as far as this status knows.
pub(super) fn cell_of(status: &GetStatusResponse, node_id: u64) -> Option<&str> {
    let Some(catalogue) = &status.catalogue else { return Some(MAIN_CELL) };
    catalogue.members.iter().find(|member| member.node_id == node_id).map(|member| member.cell.as_str())
}

/// The API addresses of a cell's nodes.
pub(super) fn addresses_in(status: &GetStatusResponse, cell: &str) -> Vec<String> {
    let members = status.catalogue.iter().flat_map(|catalogue| &catalogue.members);
    members.filter(|member| member.cell == cell).map(|member| member.address.clone()).collect()
}

/// What every member says of itself. A node that belongs to no cluster speaks for itself alone.
pub(super) async fn statuses(
    network: &SharedNetwork,
    through: GetStatusResponse,
) -> Answers<GetStatusResponse> {
    let status = |mut client: AdminClient<Channel>| -> BoxFuture<'static, Result<GetStatusResponse, Status>> {
        Box::pin(async move { Ok(client.get_status(GetStatusRequest {}).await?.into_inner()) })
    };
    ask(network, members(&through), status).await
}

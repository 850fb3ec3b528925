//! Asking every member of the cluster, each by itself.

use std::{collections::BTreeMap, time::Duration};

use concordat_proto::ordering::v1::{
    GetStatusRequest, GetStatusResponse, NodeAddress, admin_client::AdminClient,
};
use futures::future::BoxFuture;
use service_kit::{channel::Channel, net::SharedNetwork};
use tokio::{task::JoinSet, time::timeout};
use tonic::Status;

use super::admin::{connect, told};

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

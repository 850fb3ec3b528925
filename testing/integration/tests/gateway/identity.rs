//! A gateway belongs to one cluster, and its id to one process.

use std::path::Path;

use concordat_proto::{
    gateway::v1::GetHeadRequest,
    ordering::v1::{LocateRequest, ordering_client::OrderingClient},
};
use mls_gateway::{
    server::{DemlsParts, Gateway},
    store::Store,
};
use ordering_service::dev::{DevCluster, scratch};
use service_kit::{net::tcp_network, rng::Randomness};
use tonic::{Code, Request};

use crate::support::{GatewayBuilder, client, create_request, http_get, member::Member, soon, until};

/// A cluster of one node.
async fn cluster() -> DevCluster {
    soon("the cluster", DevCluster::start(&scratch().unwrap(), 1, 1)).await.unwrap()
}

fn id(cluster: &DevCluster) -> String {
    cluster.nodes()[0].node().identity.cluster().unwrap().id
}

async fn start(clusters: &[&DevCluster], data_dir: &Path, cluster_id: Option<String>) -> Gateway {
    until("the storage is closed", async || Store::open(data_dir, &Randomness::from_os()).is_ok()).await;
    let ordering: Vec<_> = clusters.iter().flat_map(|cluster| cluster.api_addresses()).collect();
    let mut gateway = GatewayBuilder::new(&ordering).await;
    let parts = &mut gateway.parts;
    parts.admin = Some(tcp_network().listen("127.0.0.1:0".into()).await.unwrap());
    parts.demls = Some(DemlsParts::new(data_dir.to_owned()));
    parts.cluster_id = cluster_id;
    gateway.spawn()
}

async fn until_not_ready(gateway: &Gateway, reason: &str) {
    until(reason, async || {
        let answer = http_get(gateway, "/readyz").await;
        answer.starts_with("HTTP/1.1 503") && answer.contains(reason)
    })
    .await;
}

async fn create(gateway: &Gateway, group: &[u8]) {
    soon("the gateway", gateway.ready()).await;
    client(gateway, b"alice").create_group(create_request(Member::new("alice").create(group))).await.unwrap();
}

/// Asks the cluster's node directly, in the name of the cluster `meant`.
async fn has_group(cluster: &DevCluster, meant: &str, group: &[u8]) -> Result<bool, Code> {
    let mut node = OrderingClient::connect(format!("http://{}", cluster.api_addresses()[0])).await.unwrap();
    let mut request = Request::new(LocateRequest {
        group_id: group.to_vec().into(),
        linearizable: true,
        ..Default::default()
    });
    request.metadata_mut().insert("concordat-cluster", meant.parse().unwrap());
    node.locate(request).await.map(|answer| answer.into_inner().found).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_stays_with_its_cluster_until_it_is_moved() {
    let (old, new, dir) = (cluster().await, cluster().await, scratch().unwrap());
    let gateway = start(&[&old, &new], &dir, None).await;
    until_not_ready(&gateway, "several clusters").await;
    gateway.stop().await;

    let gateway = start(&[&old], &dir, None).await;
    create(&gateway, b"first").await;
    until("the cluster is recorded", async || gateway.demls().unwrap().store().cluster().is_some()).await;
    gateway.stop().await;

    let gateway = start(&[&new], &dir, None).await;
    until_not_ready(&gateway, &format!("belongs to cluster {}", id(&old))).await;
    let refused = create_request(Member::new("alice").create(b"refused"));
    assert_eq!(client(&gateway, b"alice").create_group(refused).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(has_group(&new, &id(&new), b"refused").await, Ok(false));
    gateway.stop().await;

    let gateway = start(&[&old, &new], &dir, Some(id(&new))).await;
    for number in 0..8 {
        create(&gateway, &[number]).await;
        assert_eq!(has_group(&new, &id(&new), &[number]).await, Ok(true));
        assert_eq!(has_group(&old, &id(&old), &[number]).await, Ok(false));
    }
    let head = GetHeadRequest { group_id: b"first"[..].into(), ..GetHeadRequest::default() };
    assert_eq!(client(&gateway, b"alice").get_head(head).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_refuses_calls_that_are_meant_for_another_cluster() {
    let cluster = cluster().await;
    assert_eq!(has_group(&cluster, "another", b"group").await, Err(Code::FailedPrecondition));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_is_not_ready_and_the_original_is() {
    let (cluster, first, second) = (cluster().await, scratch().unwrap(), scratch().unwrap());
    for dir in [&first, &second] {
        // One seed draws one id, as if the directory was copied.
        Store::open(dir, &Randomness::from_seed(1)).unwrap();
    }
    let original = start(&[&cluster], &first, None).await;
    soon("the gateway", original.ready()).await;
    let clone = start(&[&cluster], &second, None).await;
    until_not_ready(&clone, "same id").await;
    assert!(http_get(&original, "/readyz").await.contains("identity: ready"));
}

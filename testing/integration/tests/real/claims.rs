//! The quota of KeyPackage claims, as a client that invites sees it.

use mls_client::NewGroup;
use mls_gateway::quota::Rate;
use ordering_service::{
    dev::{DevCluster, scratch},
    server::Seams,
};
use service_kit::net::tcp_network;
use testbed::in_process::GatewayBuilder;

use crate::{client, service::KINDS};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_grows_beyond_the_quota_because_accepted_invitations_are_refunded() {
    let folder = scratch().unwrap();
    let cluster =
        DevCluster::start_with(&folder.join("cluster"), 1, 1, Seams::system(), |_| {}).await.unwrap();
    let gateway = GatewayBuilder::unauthenticated(&cluster.api_addresses(), tcp_network()).await;
    // Nothing refills it.
    let quota = Rate { per_second: 0, burst: 1 };
    let gateway =
        gateway.demls(&folder.join("demls")).with(|parts| parts.quotas.client_claims = quota).start().await;
    let ann = client("ann", &gateway);
    for kind in KINDS {
        let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        for number in 0..3 {
            let guest = client(&format!("guest-{kind:?}-{number}"), &gateway);
            guest.publish_key_packages().await.unwrap();
            ann.invite(&group, std::slice::from_ref(guest.id())).await.unwrap();
        }
        assert_eq!(ann.group(&group).unwrap().members.len(), 4);
    }
    gateway.stop().await;
    cluster.stop().await;
}

//! Ways to leaders that the gateway does not reach itself.

use service_kit::cut::CutNetwork;

use crate::support::{
    RealCluster, accepted, client, create_request, gateway_with, member::Member, submit, until,
};

const GROUP: &[u8] = b"group";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_is_reached_through_another_node() {
    let cluster = RealCluster::start().await;
    let network = CutNetwork::new();
    let gateway = gateway_with(&cluster.addresses(), |parts| parts.network = network.shared()).await;
    let (mut alice, mut calls) = (Member::new("alice"), client(&gateway, b"alice"));
    calls.create_group(create_request(alice.create(GROUP))).await.unwrap();
    for address in cluster.addresses() {
        network.cut([address.clone()]);
        accepted(submit(&mut calls, alice.update()).await);
        alice.merge();
        until("a leader that is cut off is missed", async || !gateway.hears_leader(&address)).await;
        accepted(submit(&mut calls, alice.update()).await);
        alice.merge();
    }
}

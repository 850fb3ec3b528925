//! The log of a DeMLS group is shortened, and gateways and members that lack its beginning go on all the same.

use std::{path::Path, time::Duration};

use concordat_proto::{
    gateway::v1::ReadEntriesRequest,
    log::v1::Reason,
    ordering::v1::{EvictGatewayRequest, ListGatewaysRequest, admin_client::AdminClient},
};
use mls_client::{Client, Committed, Error, GroupId, GroupKind, GrpcTransport, Policy, Transport};
use mls_gateway::server::Gateway;
use ordering_service::{
    dev::{DevCluster, scratch},
    server::Seams,
};
use service_kit::{cut::CutNetwork, net::SharedNetwork};
use testbed::in_process::GatewayBuilder;
use tokio::time::{sleep, timeout};

use crate::{
    DEADLINE, client, id,
    service::{group_of, join, read},
    until,
};

async fn start(cluster: &DevCluster, folder: &Path, network: SharedNetwork) -> Gateway {
    GatewayBuilder::unauthenticated(&cluster.api_addresses(), network).await.demls(folder).start().await
}

async fn person(name: &str, gateway: &Gateway) -> Client {
    let person = client(name, gateway);
    person.publish_key_packages().await.unwrap();
    person
}

/// Commits, and waits until a gateway shows nothing of what came before.
async fn shorten(ann: &Client, group: &GroupId, gateway: &Gateway) {
    let last = ann.sync(group).await.unwrap().seq;
    ann.update(group).await.unwrap();
    let calls = GrpcTransport::new(&format!("http://{}", gateway.address()), ann.id()).unwrap();
    let cursor = Some(group_log::Cursor::Canonical { seq: last - 1, chain: None }.into());
    let request = ReadEntriesRequest { group_id: group.to_bytes(), cursor, ..Default::default() };
    let deleted = async {
        while calls.read_entries(request.clone()).await.err().and_then(|error| error.reason)
            != Some(Reason::Pruned)
        {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, deleted).await.expect("the entry is deleted");
}

/// Nothing becomes stable while a registered gateway is away.
async fn evict_the_stopped_gateway(cluster: &DevCluster) {
    let mut admin = AdminClient::connect(format!("http://{}", cluster.api_addresses()[0])).await.unwrap();
    let stopped = async {
        loop {
            let listed = admin.list_gateways(ListGatewaysRequest::default()).await.unwrap().into_inner();
            if let Some(gateway) = listed.gateways.into_iter().find(|gateway| !gateway.connected) {
                return gateway.gateway_id;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let gateway_id = timeout(DEADLINE, stopped).await.expect("a registered gateway is away");
    admin.evict_gateway(EvictGatewayRequest { gateway_id }).await.unwrap();
}

/// Commits without a quorum.
async fn fork(member: &Client, group: &GroupId, wire: &CutNetwork, cluster: &DevCluster) {
    member.update(group).await.unwrap();
    until("the commit is stable", || member.group(group).unwrap().retained_states == 1).await;
    wire.cut(cluster.api_addresses());
    assert!(matches!(member.update(group).await.unwrap(), Committed::Provisional { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_that_comes_after_the_log_was_shortened_goes_on_through_a_partition() {
    let folder = scratch().unwrap();
    let cluster = DevCluster::start_with(&folder.join("cluster"), 1, 1, Seams::system(), |config| {
        config.keeping.look_every = Duration::from_millis(100)
    })
    .await
    .unwrap();
    let north = start(&cluster, &folder.join("north"), CutNetwork::new().shared()).await;
    let [ann, away, cy] =
        [person("ann", &north).await, person("away", &north).await, person("cy", &north).await];
    let group = group_of(GroupKind::Demls, &ann, &[&away, &cy]).await;
    let short = Policy { retain_entries: 1, ..Policy::default() };
    let refused = cy.set_policy(&group, short).await;
    assert!(matches!(refused, Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied)));
    ann.set_policy(&group, short).await.unwrap();
    ann.remove(&group, &[id("cy")]).await.unwrap();
    ann.send(&group, "to be forgotten").await.unwrap();
    shorten(&ann, &group, &north).await;

    let wire = CutNetwork::new();
    let south = start(&cluster, &folder.join("south"), wire.shared()).await;
    let bob = person("bob", &south).await;
    ann.invite(&group, &[id("bob")]).await.unwrap();
    join(&bob, &group).await;
    away.send(&group, "back").await.unwrap();
    assert_eq!(read(&away, &group).await, ["away: back"]);
    assert!(cy.send(&group, "not back").await.is_err());

    // Members may lag behind what is stable: from here on they must miss nothing.
    ann.set_policy(&group, Policy { retain_entries: 1000, ..short }).await.unwrap();
    bob.sync(&group).await.unwrap();
    let running = [ann.start(), bob.start()];
    fork(&bob, &group, &wire, &cluster).await;
    bob.send(&group, "without a quorum").await.unwrap();
    ann.update(&group).await.unwrap();
    wire.cut([]);
    let has_read = |client: &Client| {
        client.messages(&group, 0, 99).unwrap().iter().any(|said| said.body == b"without a quorum")
    };
    until("both are in one state, with everything", || {
        let [one, other] = [&ann, &bob].map(|client| client.group(&group).unwrap());
        has_read(&ann)
            && one.state_id == other.state_id
            && !other.provisional
            && !one.repairing
            && !other.repairing
    })
    .await;

    // Now what is deleted has a branch that lost.
    for running in running {
        running.stop().await;
    }
    ann.set_policy(&group, short).await.unwrap();
    shorten(&ann, &group, &north).await;
    let west = start(&cluster, &folder.join("west"), CutNetwork::new().shared()).await;
    let dan = person("dan", &west).await;
    ann.invite(&group, &[id("dan")]).await.unwrap();
    join(&dan, &group).await;
    ann.set_policy(&group, Policy { retain_entries: 1000, ..short }).await.unwrap();
    dan.remove(&group, &[id("bob")]).await.unwrap();
    assert_eq!(ann.sync(&group).await.unwrap().members, [&b"ann"[..], b"away", b"dan"]);
    for gateway in [north, south, west] {
        gateway.stop().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_whose_copy_ends_before_what_is_left_of_the_log_knows_who_was_removed() {
    let folder = scratch().unwrap();
    let cluster = DevCluster::start_with(&folder.join("cluster"), 1, 1, Seams::system(), |config| {
        config.keeping.look_every = Duration::from_millis(100)
    })
    .await
    .unwrap();
    let gateway = async |name| start(&cluster, &folder.join(name), CutNetwork::new().shared()).await;
    let (north, south) = (gateway("north").await, gateway("south").await);
    let [ann, bob, cy] =
        [person("ann", &north).await, person("bob", &north).await, person("cy", &south).await];
    let group = group_of(GroupKind::Demls, &ann, &[&bob, &cy]).await;
    cy.send(&group, "in the copy of the south").await.unwrap();
    // Time for the south to register.
    cy.update(&group).await.unwrap();
    let running = cy.start();
    until("the commit is stable", || cy.group(&group).unwrap().retained_states == 1).await;
    running.stop().await;
    south.stop().await;
    evict_the_stopped_gateway(&cluster).await;

    ann.set_policy(&group, Policy { retain_entries: 1, ..Policy::default() }).await.unwrap();
    ann.remove(&group, &[id("cy")]).await.unwrap();
    ann.send(&group, "to be forgotten").await.unwrap();
    shorten(&ann, &group, &north).await;
    ann.set_policy(&group, Policy { retain_entries: 1000, ..Policy::default() }).await.unwrap();

    let south = gateway("south").await;
    let dan = person("dan", &south).await;
    ann.invite(&group, &[id("dan")]).await.unwrap();
    join(&dan, &group).await;
    dan.update(&group).await.unwrap();
    assert_eq!(ann.sync(&group).await.unwrap().state_id, dan.sync(&group).await.unwrap().state_id);
    let removed = GrpcTransport::new(&format!("http://{}", south.address()), cy.id()).unwrap();
    let refused = removed.get_group_info(group.to_bytes()).await.unwrap_err();
    assert_eq!(refused.reason, Some(Reason::PermissionDenied));
    for gateway in [north, south] {
        gateway.stop().await;
    }
    cluster.stop().await;
}

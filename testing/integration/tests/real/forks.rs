//! A DeMLS group over real gateways in front of a real cluster of three nodes, on loopback: ordered, cut in two, and healed.

use std::collections::BTreeSet;

use mls_client::{Client, Committed, GroupId, GroupKind, NewGroup, Status};
use ordering_service::dev::{DevCluster, scratch};
use service_kit::cut::CutNetwork;
use testbed::in_process::GatewayBuilder;

use crate::{client, id, until};

fn texts(client: &Client, group: &GroupId) -> BTreeSet<String> {
    let messages = client.messages(group, 0, 1000).unwrap();
    messages.into_iter().map(|message| String::from_utf8(message.body).unwrap()).collect()
}

/// All are members, in one state that is final, and keep nothing else.
async fn settled(clients: &[&Client], group: &GroupId, members: usize) {
    until("all are settled in one state", || {
        let views: Vec<_> = clients.iter().filter_map(|client| client.group(group).ok()).collect();
        views.len() == clients.len()
            && views.iter().all(|view| {
                view.status == Status::Active
                    && view.epoch_authenticator == views[0].epoch_authenticator
                    && view.members.len() == members
                    && !view.provisional
                    && !view.repairing
                    && view.retained_states == 1
            })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_cut_in_two_goes_on_in_both_parts_and_heals() {
    let folder = scratch().unwrap();
    let cluster = DevCluster::start(&folder.join("cluster"), 3, 2).await.unwrap();
    let (mut gateways, mut wires) = (Vec::new(), Vec::new());
    for n in 0..2 {
        let wire = CutNetwork::new();
        let gateway = GatewayBuilder::unauthenticated(&cluster.api_addresses(), wire.shared()).await;
        gateways.push(gateway.demls(&folder.join(format!("gateway-{n}"))).start().await);
        wires.push(wire);
    }
    let clients: Vec<_> =
        [("ann", 0), ("bob", 1), ("cy", 1)].map(|(name, n)| client(name, &gateways[n])).into();
    let [ann, bob, cy] = &clients[..] else { unreachable!() };
    let running: Vec<_> = clients.iter().map(Client::start).collect();
    for client in &clients {
        client.publish_key_packages().await.unwrap();
    }
    let new = NewGroup { kind: GroupKind::Demls, ..NewGroup::default() };
    let group = ann.create_group(new).await.unwrap();
    ann.invite(&group, &[id("bob"), id("cy")]).await.unwrap();
    settled(&[ann, bob, cy], &group, 3).await;
    bob.send(&group, "hello").await.unwrap();
    assert!(matches!(cy.update(&group).await.unwrap(), Committed::Accepted { .. }));
    settled(&[ann, bob, cy], &group, 3).await;

    wires[1].cut(cluster.api_addresses());
    let provisional = bob.update(&group).await.unwrap();
    assert!(matches!(provisional, Committed::Provisional { .. }), "{provisional:?}");
    bob.send(&group, "without a quorum").await.unwrap();
    until("cy reads the branch", || texts(cy, &group).contains("without a quorum")).await;
    assert!(cy.group(&group).unwrap().provisional);
    assert!(matches!(ann.update(&group).await.unwrap(), Committed::Accepted { .. }));
    ann.send(&group, "with a quorum").await.unwrap();

    wires[1].cut([]);
    for client in &clients {
        until("everybody has read everything", || texts(client, &group).len() == 3).await;
    }
    settled(&[ann, bob, cy], &group, 3).await;
    for running in running {
        running.stop().await;
    }
    drop(clients);
    for gateway in gateways {
        gateway.stop().await;
    }
    cluster.stop().await;
}

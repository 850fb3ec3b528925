//! A cell is down or cut off, and everything that does not need it goes on.

use std::process::Command;

use links::Cut;
use mls_client::GroupKind;
use testbed::{cluster::Gateway, find_binary, room::Room};

use super::{
    until,
    world::{Setup, World, talk},
};

async fn restart(gateway: &Gateway) {
    gateway.service().kill().await.unwrap();
    gateway.service().start().unwrap();
    gateway.service().wait_serving().await.unwrap();
}

/// What `mls-gateway site` prints, if it succeeds.
fn site(gateway: &Gateway, command: &[&str]) -> Option<String> {
    let mut program = Command::new(find_binary("mls-gateway").unwrap());
    let output = program.args(["site", "--data-dir"]).arg(gateway.data_dir()).args(command).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_device_joins_the_groups_of_the_reachable_cells_and_the_others_later() {
    let world = World::start(Setup::default()).await;
    let (phone, _phone) = world.running("ann;device=phone", "main").await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let in_main = Room::found(GroupKind::Mls, &phone, &[&cid]).await.unwrap();
    let in_eu = Room::found(GroupKind::Mls, &cid, &[&phone]).await.unwrap();

    let node = world.eu.nodes[0].service();
    node.kill().await.unwrap();
    // Only its stored catalogue names a node that is up.
    restart(&world.gateway("eu")).await;
    let laptop = world.client("ann;device=laptop", "eu").await;
    let partial = laptop.join_reachable_groups().await.unwrap();
    assert_eq!(partial, (vec![in_main.id.clone()], vec!["eu/1".to_owned()]));

    let tablet = world.client("ann;device=tablet", "main").await;
    let _tablet = tablet.start();
    in_main.wait_joined(&[&tablet]).await.unwrap();
    node.start().unwrap();
    in_eu.wait_joined(&[&tablet]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_that_is_down_fails_neither_a_revocation_nor_a_sign_out() {
    let world = World::start(Setup::default()).await;
    let (phone, of_phone) = world.running("ann;device=phone", "main").await;
    let laptop = world.client("ann;device=laptop", "main").await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let in_eu = Room::found(GroupKind::Mls, &cid, &[&phone]).await.unwrap();
    of_phone.stop().await;

    world.eu.nodes[0].service().kill().await.unwrap();
    // The answer needs the group's cell, and is first in the account's queue.
    phone.confirm_group(&in_eu.id).unwrap();
    phone.revoke_device(laptop.id()).await.unwrap();
    phone.sign_out().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_revokes_a_device_in_a_region_that_is_cut_off() {
    const PHONE: &str = "gus;device=phone";
    let world = World::start(Setup { more_eu_gateways: 1, ..Setup::default() }).await;
    // Clients use the first gateway, and the operator the second.
    let (first, second) = (&world.gateway("eu"), &world.eu.gateways[1]);
    let (cid, _cid) = world.running("cid", "eu").await;
    let (phone, _phone) = world.running(PHONE, "eu").await;
    let room = Room::found(GroupKind::Mls, &cid, &[&phone]).await.unwrap();
    until("the region to know the device", async || site(second, &["devices", "gus"]).is_some()).await;

    world.cluster.cut_off("eu", Cut::Reset).unwrap();
    let health = async || world.cluster.operate(&world.cluster.node(1), &["health"]).await;
    until("health to notice the cut", async || health().await.is_err()).await;
    assert_eq!(site(second, &["revoke", "gus;device=unknown"]), None);
    site(second, &["revoke", PHONE]).unwrap();
    until("its stream to end", async || phone.revocation().borrow().is_some()).await;

    second.service().kill().await.unwrap();
    restart(first).await;
    assert!(world.head("eu", &phone, &room.id).await.unwrap_err().message.contains("revoked"));
    assert!(site(first, &["pending"]).unwrap().contains(PHONE));
    room.dismiss(&phone);
    talk(&[&room]).await;
    assert_eq!(cid.group(&room.id).unwrap().members.len(), 1, "a message is not encrypted for the device");

    world.cluster.heal();
    world.until_shut_out(&phone, &room.id).await;
    until("the gateway to forget it", async || !site(first, &["pending"]).unwrap().contains(PHONE)).await;
    world.until_shut_out(&phone, &room.id).await;
}

//! A cell is lost: one of another region, and the one that holds the directory.

use std::fs;

use links::Cut;
use mls_client::{Error, GroupId, GroupKind, NewGroup};
use testbed::{
    check::{Traces, check_residency},
    cluster::{CellOptions, ClusterError, Node},
    limits::STOP_DEADLINE,
    room::Room,
};

use super::{
    assert_refused, groups_at, logs, until,
    world::{SHIP, Setup, World, settle, strings, talk},
};

/// `ordering-service restore` for `node`.
async fn restore(world: &World, node: &Node, source: &[&str]) -> Result<String, ClusterError> {
    let (id, data_dir) = (node.id().to_string(), node.data_dir().to_str().unwrap());
    let target = ["--data-dir", data_dir, "--node-id", &id, "--site", node.site()];
    let addresses = ["--advertise", node.address(), "--advertise-peer", node.peer_address()];
    world.cluster.command(&[&["restore"], source, &target, &addresses].concat()).await
}

async fn needs_restart(world: &World, site: &str) -> bool {
    let metrics = world.gateway(site).service().metrics().await.unwrap();
    let mut cells = metrics.series("concordat_gateway_cell_needs_restart");
    cells.any(|(labels, value)| labels.contains("eu/1") && value == 1.0)
}

async fn members(node: &Node, shard: u32) -> Vec<u64> {
    let Ok(status) = node.admin().status().await else { return Vec::new() };
    let shards = status.shards.iter().filter(|found| found.shard == shard);
    let all = shards.flat_map(|shard| shard.voters.iter().chain(&shard.learners));
    let mut ids: Vec<_> = all.map(|member| member.node_id).collect();
    ids.sort_unstable();
    ids
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_cell_is_restored_from_its_backup_while_the_other_goes_on() {
    let world = World::prepare(Setup::default());
    let spare =
        world.cluster.plan_cell(CellOptions { nodes: 2, gateways: 0, ..CellOptions::of("eu") }).unwrap();
    world.launch().await;
    let (cluster, main, lost) = (&world.cluster, world.cluster.node(1), &world.eu.nodes[0]);
    let (ann, _ann) = world.running("ann", "main").await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let (bob, of_bob) = world.running("bob", "main").await;
    let (dee, of_dee) = world.running("dee", "eu").await;
    let in_main = Room::found(GroupKind::Mls, &ann, &[&cid]).await.unwrap();
    let in_eu = Room::found(GroupKind::Mls, &cid, &[&ann]).await.unwrap();
    let copied = Room::found(GroupKind::Demls, &dee, &[&bob]).await.unwrap();
    talk(&[&in_main, &in_eu, &copied]).await;
    let eve = world.client("eve", "eu").await;
    let of_eve = eve.create_group(NewGroup::default()).await.unwrap();
    assert_eq!(groups_at(cluster, lost, "eve").await, [of_eve]);

    let backup = world.path("backup");
    world.admin(lost, &["backup", "--to", &backup]).await;
    assert!(Traces::of(&world.log(lost, &in_eu.id).await).are_in(backup.as_ref()).unwrap());
    assert!(!Traces::of(&world.log(&main, &in_main.id).await).are_in(backup.as_ref()).unwrap());
    // The directory forgets an erasure once every shard has carried it out, and the backup still has her rows.
    world.admin(&main, &["erase", "--person", "eve", "--yes"]).await;
    until("eve to be erased", async || groups_at(cluster, lost, "eve").await.is_empty()).await;
    // Both gateways get a copy that is ahead of the backup.
    let backed_up = world.log(lost, &copied.id).await.len() as u64;
    for _ in 0..5 {
        talk(&[&copied]).await;
    }
    let ahead = world.head("main", &bob, &copied.id).await.unwrap();
    assert!(ahead.seq >= backed_up + 10);
    of_bob.stop().await;
    of_dee.stop().await;

    lost.service().kill().await.unwrap();
    talk(&[&in_main]).await;
    let give_up = ["give-up-cell", "eu/1", "--yes"];
    until("the cell to be given up", async || cluster.operate(&main, &give_up).await.is_ok()).await;
    world.admin(&main, &give_up).await;
    assert_eq!(members(&main, 0).await, [main.id()]);

    // An empty node must not take the place of the cell's data.
    let (restored, empty) = (&spare.nodes[0], &spare.nodes[1]);
    cluster.join(&spare.nodes[1..]).unwrap();
    logs(empty.service(), &["eu/1", "restore"]).await;
    assert_refused(restore(&world, restored, &["--from", &backup]).await, &["--cluster-id"]);
    let cluster_id = main.admin().status().await.unwrap().cluster_id;
    restore(&world, restored, &["--from", &backup, "--cluster-id", &cluster_id]).await.unwrap();
    cluster.join(&spare.nodes[..1]).unwrap();
    for node in &spare.nodes {
        node.service().wait_ready().await.unwrap();
    }
    until("both nodes to be members", async || members(empty, 2).await == [restored.id(), empty.id()]).await;

    for site in ["main", "eu"] {
        until("the gateway to ask for a restart", async || needs_restart(&world, site).await).await;
        let refused = world.try_head(site, &ann, &in_eu.id).await.unwrap_err();
        assert!(refused.is_temporary(), "{refused}");
    }
    talk(&[&in_main]).await;

    // The old node is among those that the gateway of `eu` is told to ask, and it has the longer log.
    lost.service().start().unwrap();
    logs(lost.service(), &["given up"]).await;
    world.gateway("eu").service().add_args(strings(["--ordering", restored.address()]));
    for site in ["main", "eu"] {
        let gateway = world.gateway(site);
        gateway.service().stop(STOP_DEADLINE).await.unwrap();
        gateway.service().start().unwrap();
        gateway.service().wait_ready().await.unwrap();
        let head = world.head(site, &bob, &copied.id).await.unwrap();
        assert!(head.seq < ahead.seq, "the gateway in {site} serves entry {}, which is lost", head.seq);
        assert!(!needs_restart(&world, site).await);
    }
    talk(&[&in_main, &in_eu]).await;
    assert_eq!(members(&main, 0).await, [main.id(), restored.id(), empty.id()]);
    assert!(!lost.service().is_ready().await);
    lost.service().kill().await.unwrap();
    assert_eq!(check_residency(cluster, &in_eu.id, "eu/1").await.unwrap(), [""; 0]);

    // Members that are ahead of the log find back by themselves, and keep what they have read.
    let _running = [bob.start(), dee.start()];
    for member in [&bob, &dee] {
        member.sync(&copied.id).await.unwrap();
    }
    settle(&copied).await;
    talk(&[&copied]).await;
    until("eve to be erased again", async || groups_at(cluster, restored, "eve").await.is_empty()).await;
    world.until_healthy(&main).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_delivers_its_backlog_to_a_restored_cell_without_the_authors() {
    let world = World::prepare(Setup { has_ship: true, ..Setup::default() });
    let spare =
        world.cluster.plan_cell(CellOptions { nodes: 1, gateways: 0, ..CellOptions::of("eu") }).unwrap();
    let ship = world.gateway(SHIP);
    ship.service().add_args(strings(["--away-days", "45"]));
    world.launch().await;
    let (cluster, main, lost) = (&world.cluster, world.cluster.node(1), &world.eu.nodes[0]);
    let (ann, of_ann) = world.running("ann", SHIP).await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let (dan, of_dan) = world.running("dan", "eu").await;
    let room = Room::found(GroupKind::Demls, &cid, &[&ann, &dan]).await.unwrap();
    talk(&[&room]).await;

    world.links.isolate(SHIP, Cut::Reset).unwrap();
    let backup = world.path("backup");
    world.admin(lost, &["backup", "--to", &backup]).await;
    // The restore loses this message, so those who have read it get new leaves: Cid before the backlog arrives, and Dan after it.
    room.say(&cid).await.unwrap();
    dan.sync(&room.id).await.unwrap();
    of_dan.stop().await;
    lost.service().kill().await.unwrap();
    room.say(&ann).await.unwrap();
    ann.update(&room.id).await.unwrap();
    room.say(&ann).await.unwrap();
    of_ann.stop().await;
    let give_up = ["give-up-cell", "eu/1", "--yes"];
    until("the cell to be given up", async || cluster.operate(&main, &give_up).await.is_ok()).await;
    let cluster_id = main.admin().status().await.unwrap().cluster_id;
    restore(&world, &spare.nodes[0], &["--from", &backup, "--cluster-id", &cluster_id]).await.unwrap();
    cluster.join(&spare.nodes).unwrap();
    let restart = async |site| {
        until("the gateway to ask for a restart", async || needs_restart(&world, site).await).await;
        world.gateway(site).service().stop(STOP_DEADLINE).await.unwrap();
        world.gateway(site).service().start().unwrap();
    };
    restart("eu").await;
    // Without the site's lease, this commit would let members delete the keys for its backlog.
    cid.update(&room.id).await.unwrap();
    let gateways = world.admin(&main, &["gateways"]).await;
    assert!(gateways.contains(" NO "), "the cell does not wait for the site: {gateways}");
    cluster.heal();
    // A restart without the link deletes nothing that the site could not read again.
    until("the site to learn of the restore", async || needs_restart(&world, SHIP).await).await;
    world.links.isolate(SHIP, Cut::Reset).unwrap();
    restart(SHIP).await;
    ship.service().wait_serving().await.unwrap();
    room.say(&ann).await.unwrap();
    cluster.heal();
    restart(SHIP).await;
    until("the backlog to be read ashore", async || cid.page(&room.id, None, 10).unwrap().len() == 7).await;
    dan.sync(&room.id).await.unwrap();
    assert_eq!(dan.page(&room.id, None, 10).unwrap().len(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_waits_for_the_groups_of_a_lost_cell_once_it_is_retired() {
    let world = World::start(Setup::default()).await;
    let (cluster, main) = (&world.cluster, world.cluster.node(1));
    let (ann, of_ann) = world.running("ann", "main").await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let room = Room::found(GroupKind::Mls, &cid, &[&ann]).await.unwrap();
    talk(&[&room]).await;
    of_ann.stop().await;
    world.eu.nodes[0].service().kill().await.unwrap();
    let give_up = ["give-up-cell", "eu/1", "--without-backup", "--yes"];
    until("the cell to be given up", async || cluster.operate(&main, &give_up).await.is_ok()).await;
    world.admin(&main, &["retire-cell", "eu/1", "--yes"]).await;
    let refused = ann.send(&room.id, "after").await.unwrap_err();
    assert!(!refused.is_temporary(), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_needs_a_restart_for_every_cell_still_learns_of_revocations() {
    let world = World::prepare(Setup::default());
    let spare =
        world.cluster.plan_cell(CellOptions { nodes: 1, gateways: 0, ..CellOptions::of("eu") }).unwrap();
    world.launch().await;
    let (cluster, main, lost) = (&world.cluster, world.cluster.node(1), &world.eu.nodes[0]);
    let phone = world.client("gus;device=phone", "main").await;
    let tablet = world.client("gus;device=tablet", "main").await;
    let group = phone.create_group(NewGroup::default()).await.unwrap();
    let backup = world.path("backup");
    world.admin(lost, &["backup", "--to", &backup]).await;
    lost.service().kill().await.unwrap();
    let give_up = ["give-up-cell", "eu/1", "--yes"];
    until("the cell to be given up", async || cluster.operate(&main, &give_up).await.is_ok()).await;
    let cluster_id = main.admin().status().await.unwrap().cluster_id;
    restore(&world, &spare.nodes[0], &["--from", &backup, "--cluster-id", &cluster_id]).await.unwrap();
    cluster.join(&spare.nodes).unwrap();
    world.until_healthy(&main).await;

    world.admin(&main, &["retire-cell", "eu/1", "--to", "main/1", "--yes"]).await;
    // The first one may be the answer to a call from before the move.
    for (name, device) in [("gus;device=tablet", &tablet), ("gus;device=phone", &phone)] {
        world.admin(&main, &["revoke", name]).await;
        world.until_shut_out(device, &group).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_the_cell_of_the_directory_loses_nothing_of_another_cell_and_no_revocation() {
    let world = World::start(Setup::default()).await;
    let (cluster, old_main, old_eu) = (&world.cluster, world.cluster.node(1), &world.eu.nodes[0]);
    let (ann, _ann) = world.running("ann", "main").await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let in_main = Room::found(GroupKind::Mls, &ann, &[&cid]).await.unwrap();
    let in_eu = Room::found(GroupKind::Demls, &cid, &[&ann]).await.unwrap();
    // No member is there to remove the phone from this group, so only the directory can refuse it.
    let phone = world.client("gus;device=phone", "main").await;
    let of_phone = phone.create_group(NewGroup::default()).await.unwrap();
    talk(&[&in_main, &in_eu]).await;
    let (of_main, of_eu) = (world.path("backup-of-main"), world.path("backup-of-eu"));
    world.admin(&old_main, &["backup", "--to", &of_main]).await;

    // After the backup: a revocation, a new person, and a group whose id the directory has assigned.
    world.head("eu", &phone, &of_phone).await.unwrap();
    world.admin(&old_main, &["revoke", "gus;device=phone"]).await;
    let (dee, _dee) = world.running("dee", "eu").await;
    let own_id =
        NewGroup { id: Some(GroupId::new(b"chosen by cid".to_vec()).unwrap()), ..NewGroup::default() };
    let newer = Room::of(&cid, cid.create_group(own_id).await.unwrap());
    newer.invite(&cid, &[&ann, &dee]).await.unwrap();
    newer.wait_joined(&[&ann, &dee]).await.unwrap();
    talk(&[&in_eu, &newer]).await;
    cluster.wait_caught_up().await.unwrap();
    let before = [world.log(old_eu, &in_eu.id).await, world.log(old_eu, &newer.id).await];

    old_main.service().kill().await.unwrap();
    fs::remove_dir_all(old_main.data_dir()).unwrap();
    for gateway in cluster.gateways() {
        gateway.service().stop(STOP_DEADLINE).await.unwrap();
    }
    old_eu.service().stop(STOP_DEADLINE).await.unwrap();
    let recover = ["recover", "--from", old_eu.data_dir().to_str().unwrap(), "--to", &of_eu];
    cluster.command(&recover).await.unwrap();

    let (main, eu) = (cluster.plan_successor(&old_main).unwrap(), cluster.plan_successor(old_eu).unwrap());
    restore(&world, &main, &["--from", &of_main, "--directory-from", &of_eu]).await.unwrap();
    cluster.join(std::slice::from_ref(&main)).unwrap();
    main.service().wait_ready().await.unwrap();
    let cluster_id = main.admin().status().await.unwrap().cluster_id;
    restore(&world, &eu, &["--from", &of_eu, "--cluster-id", &cluster_id]).await.unwrap();
    cluster.join(std::slice::from_ref(&eu)).unwrap();
    eu.service().wait_ready().await.unwrap();
    for gateway in cluster.gateways() {
        gateway.service().add_args(strings(["--cluster-id", &cluster_id]));
        gateway.service().start().unwrap();
    }
    for gateway in cluster.gateways() {
        gateway.service().wait_ready().await.unwrap();
    }

    for (room, before) in [&in_eu, &newer].into_iter().zip(before) {
        assert!(world.log(&eu, &room.id).await.starts_with(&before));
    }
    let refused = phone.sync(&of_phone).await.unwrap_err();
    assert!(matches!(&refused, Error::Call(call) if call.is_revoked()), "{refused}");
    world.until_shut_out(&phone, &of_phone).await;
    assert!(world.admin(&main, &["devices", "dee"]).await.contains("dee"));
    let fresh = Room::found(GroupKind::Mls, &dee, &[&ann]).await.unwrap();
    talk(&[&in_main, &in_eu, &newer, &fresh]).await;
    world.until_healthy(&eu).await;
}

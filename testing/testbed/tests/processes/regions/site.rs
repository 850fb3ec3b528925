//! A site that knows only the nodes of `main` serves groups of another cell.

use links::Cut;
use mls_client::{Committed, GroupKind};
use testbed::{check::check_residency, room::Room};

use super::{
    assert_refused, until,
    world::{SHIP, Setup, World, settle, strings, talk},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_site_goes_on_with_a_group_of_another_cell_while_it_is_cut_off_and_merges_even_after_a_move() {
    let world = World::prepare(Setup { has_ship: true, ..Setup::default() });
    let ship = world.gateway(SHIP);
    ship.service().add_args(strings(["--away-days", "45"]));
    world.launch().await;
    let (ann, _ann) = world.running("ann", SHIP).await;
    let (bob, _bob) = world.running("bob", SHIP).await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let in_eu = Room::found(GroupKind::Demls, &cid, &[&ann, &bob]).await.unwrap();
    let in_main = Room::found(GroupKind::Demls, &ann, &[&bob, &cid]).await.unwrap();
    let rooms = [&in_eu, &in_main];
    talk(&rooms).await;

    world.links.isolate(SHIP, Cut::Reset).unwrap();
    // What it knows of the cells has to be on its disk.
    ship.service().kill().await.unwrap();
    ship.service().start().unwrap();
    ship.service().wait_serving().await.unwrap();
    for room in rooms {
        room.talk().await.unwrap();
        let (aboard, ashore) = (ann.update(&room.id).await.unwrap(), cid.update(&room.id).await.unwrap());
        assert!(matches!(aboard, Committed::Provisional { .. }), "{aboard:?}");
        assert!(matches!(ashore, Committed::Accepted { .. }), "{ashore:?}");
        room.talk().await.unwrap();
        // Three from before the cut, and four from aboard.
        until("bob to read what ann says", async || bob.page(&room.id, None, 10).unwrap().len() == 7).await;
    }
    let at_sea = Room::found(GroupKind::Demls, &ann, &[&bob]).await.unwrap();
    at_sea.talk().await.unwrap();

    world.cluster.heal();
    for (room, cell) in [(&in_eu, "eu/1"), (&in_main, "main/1"), (&at_sea, "main/1")] {
        settle(room).await;
        talk(&[room]).await;
        assert_eq!(check_residency(&world.cluster, &room.id, cell).await.unwrap(), [""; 0]);
    }
    let backlog = async || ship.service().metrics().await.unwrap().sum("concordat_gateway_backlog_entries");
    until("the backlog to be ashore", async || backlog().await == Some(0.0)).await;

    // The cell of a group is retired while the site has a branch of it.
    world.links.isolate(SHIP, Cut::Reset).unwrap();
    assert!(matches!(ann.update(&in_eu.id).await.unwrap(), Committed::Provisional { .. }));
    in_eu.talk().await.unwrap();
    let (main, retire) = (world.cluster.node(1), ["retire-cell", "eu/1", "--to", "main/1", "--yes"]);
    assert_refused(world.cluster.operate(&main, &retire[..2]).await, &["--to"]);
    assert_refused(world.cluster.operate(&main, &retire[..4]).await, &["shard 2 moves to main/1", "--yes"]);
    world.admin(&main, &retire).await;
    world.eu.nodes[0].service().kill().await.unwrap();
    world.cluster.heal();
    settle(&in_eu).await;
    talk(&rooms).await;
    world.until_healthy(&main).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_waits_for_a_gateway_that_reaches_only_the_old_cell() {
    let world = World::start(Setup { has_ship: true, ..Setup::default() }).await;
    let main = world.cluster.node(1);
    world.links.cut(SHIP, "eu", Cut::Reset).unwrap();
    // Under a new id, because a node counts a gateway as connected for a while after a cut.
    let gateway = world.gateway(SHIP);
    gateway.service().kill().await.unwrap();
    std::fs::remove_dir_all(gateway.data_dir()).unwrap();
    gateway.service().start().unwrap();
    gateway.service().wait_serving().await.unwrap();
    world.client("ann", SHIP).await;
    let heal = async {
        let reason = async || main.admin().status().await.unwrap().move_waits_for;
        until("the move to name the gateway", async || reason().await.contains("not connected to cell eu/1"))
            .await;
        world.cluster.heal();
    };
    tokio::join!(world.admin(&main, &["move-shard", "1", "--to", "eu/1", "--yes"]), heal);
}

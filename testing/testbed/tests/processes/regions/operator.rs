//! `ordering-service admin` works from a node of any cell, and refuses a wrong step with its remedy.

use mls_client::{GroupKind, GroupSetup, NewGroup};
use serde_json::{Value, json};
use testbed::{cluster::CellOptions, limits::STOP_DEADLINE, wait::eventually};

use super::{
    TIMEOUT, assert_refused, groups_at, logs, until,
    world::{Setup, World, strings},
};

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_the_shards_of_another_cell() {
    let world = World::start(Setup { more_eu_nodes: 1, ..Setup::default() }).await;
    let (cluster, main, eu) = (&world.cluster, &world.cluster.node(1), &world.eu.nodes[0]);
    for node in [main, eu] {
        let status = world.admin(node, &["status", "--output", "json"]).await;
        assert_eq!(serde_json::from_str::<Value>(&status).unwrap()["cell"], node.cell());
        let text = world.admin(node, &["status"]).await;
        assert!(text.contains("main/1") && text.contains("eu/1"), "{text}");
        let cells = &world.until_healthy(node).await["cells"];
        let shown = |at: usize| json!([cells[at]["name"], cells[at]["nodes"], cells[at]["shards"]]);
        assert_eq!([shown(0), shown(1)], [json!(["main/1", [1], [1]]), json!(["eu/1", [2, 3], [2, 3]])]);
    }

    let leader = cluster.leader(2).await.unwrap();
    let other = world.eu.nodes.iter().find(|node| node.id() != leader.id()).unwrap();
    world.admin(main, &["transfer-leader", "--shard", "2", "--to", &other.id().to_string()]).await;
    assert_eq!(cluster.current_leader(2).await, Some(other.id()));
    assert_refused(cluster.operate(eu, &["transfer-leader", "--shard", "2", "--to", "1"]).await, &["voter"]);

    // Each command goes to the cell that does not hold the group.
    for (site, server) in [("eu", main), ("main", eu)] {
        let founder = world.client(&format!("in-{site}"), site).await;
        let group =
            founder.create_group(NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await.unwrap();
        let listed = async || world.admin(server, &["gateways"]).await;
        until("the gateway to be listed", async || !listed().await.contains("no gateway is registered"))
            .await;
        world.admin(server, &["delete-group", &hex::encode(group.as_bytes()), "--yes"]).await;
        until("the group to be gone", async || {
            world.head(site, &founder, &group).await.is_err_and(|error| error.is_deleted())
        })
        .await;
        until("no gateway to be listed", async || listed().await.contains("no gateway is registered")).await;
    }

    for node in &world.eu.nodes {
        node.service().kill().await.unwrap();
    }
    assert_refused(cluster.operate(main, &["health"]).await, &["shard 2", "shard 3", "eu/1", "not healthy"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_step_is_refused_with_its_remedy_and_a_right_one_can_be_repeated() {
    let world = World::prepare(Setup::default());
    let cluster = &world.cluster;
    let asia = cluster
        .plan_cell(CellOptions { nodes: 2, gateways: 0, site: "eu".into(), ..CellOptions::of("asia") })
        .unwrap();
    world.launch().await;
    let (main, eu) = (&cluster.node(1), &world.eu.nodes[0]);
    for (command, words) in [
        (&["add-shards", "--cell", "asia/1", "--total", "2"][..], &["asia/1", "--join"][..]),
        (&["add-shards", "--cell", "eu", "--total", "2"], &["eu/1"]),
        (&["add-shards", "--cell", "eu/1", "--total", "3", "--nodes", "3"], &["1 of 3 nodes", "wait"]),
        (&["add-shards", "--cell", "eu/1", "--total", "64"], &["lower --total"]),
        (&["give-up-cell", "eu/1"], &["--yes"]),
        (&["give-up-cell", "eu/1", "--yes"], &["node 2", "stop"]),
        (&["give-up-cell", "main/1", "--yes"], &["main/1", "restore"]),
        (&["remove", "2"], &["last voter", "add another node"]),
    ] {
        assert_refused(cluster.operate(main, command).await, words);
    }
    for server in [main, eu] {
        world.admin(server, &["add-shards", "--cell", "eu/1", "--total", "3"]).await;
    }
    let catalogue = main.admin().status().await.unwrap().catalogue.unwrap();
    assert_eq!(catalogue.shards_of("eu/1").collect::<Vec<_>>(), [2, 3, 4]);

    // A disk stays in its cell.
    eu.service().stop(STOP_DEADLINE).await.unwrap();
    let (id, data_dir) = (eu.id().to_string(), eu.data_dir().to_str().unwrap());
    let serve = ["serve", "--insecure-dev", "--node-id", &id, "--data-dir", data_dir, "--timing", "wan"];
    let admin = eu.service().admin_address();
    let listen = ["--listen", eu.address(), "--peer-listen", eu.peer_address(), "--admin-listen", &admin];
    let elsewhere = [&serve[..], &listen, &["--region", "asia", "--join", main.peer_address()]].concat();
    let answer = tokio::time::timeout(TIMEOUT, cluster.command(&elsewhere)).await;
    assert_refused(answer.expect("the node ends"), &["eu/1", "asia/1"]);
    eu.service().start().unwrap();

    asia.nodes[1].service().add_args(strings(["--timing", "lan"]));
    cluster.join(&asia.nodes).unwrap();
    logs(asia.nodes[1].service(), &["--timing", "wan"]).await;
    assert!(!asia.nodes[1].service().is_ready().await);
    asia.nodes[0].service().wait_ready().await.unwrap();

    let ann = world.client("ann", "main").await;
    let create = async |region: &str| {
        ann.create_group_with(NewGroup::default(), GroupSetup::new().region(region)).await
    };
    let unknown = create("mars").await.unwrap_err();
    assert!(!unknown.is_temporary() && unknown.to_string().contains("eu"), "{unknown}");
    // The gateway has been running since before this region was added.
    world.admin(main, &["add-shards", "--cell", "asia/1", "--total", "1", "--wait", "60"]).await;
    let group = eventually("a group in asia", TIMEOUT, async || create("asia").await.ok()).await.unwrap();
    assert_eq!(groups_at(cluster, &asia.nodes[0], "ann").await, [group]);
}

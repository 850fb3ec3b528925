//! Disks that were rolled back, and what `admin health` says about them.

use std::{fs, path::PathBuf, process::Command};

use concordat_proto::ordering::v1::{AddLearnerRequest, PromoteRequest, RemoveRequest, outcome::Outcome};
use ordering_service::{
    config::Join,
    dev::{local_config, node_address, start_node},
    server::Seams,
    status::status,
};
use tokio::task::spawn_blocking;

use crate::support::{Cluster, SHARD, commit, until};

fn disk(cluster: &Cluster, node: u64) -> PathBuf {
    local_config(cluster.path(), node).unwrap().data_dir
}

async fn take_snapshot(cluster: &mut Cluster, node: u64) {
    cluster.stop_node(node).await;
    let copied =
        Command::new("cp").arg("-a").arg(disk(cluster, node)).arg(cluster.path().join("snapshot")).status();
    assert!(copied.unwrap().success());
    cluster.start_node(node).await;
}

fn roll_back(cluster: &Cluster, node: u64) {
    fs::remove_dir_all(disk(cluster, node)).unwrap();
    fs::rename(cluster.path().join("snapshot"), disk(cluster, node)).unwrap();
}

async fn add_voter(cluster: &mut Cluster, through: u64, node: u64) {
    cluster.start_node(node).await;
    let (address, mut admin) =
        (node_address(node, cluster.node(node).addresses()), cluster.admin(through).await);
    admin.add_learner(AddLearnerRequest { node: Some(address), max_lag: 0 }).await.unwrap();
    admin.promote(PromoteRequest { node_ids: vec![node] }).await.unwrap();
}

/// Runs `admin health` until its JSON satisfies `holds`.
async fn health_until(cluster: &Cluster, through: u64, holds: impl Fn(&serde_json::Value) -> bool) {
    let server = cluster.node(through).addresses().api.to_string();
    until("health says it", async || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ordering-service"));
        command.args(["admin", "--insecure-dev", "--server", &server, "health", "--output", "json"]);
        let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let health: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        println!("{}", health["problems"]);
        assert_eq!(health["healthy"], output.status.success());
        holds(&health)
    })
    .await;
}

fn says(health: &serde_json::Value, text: &str) -> bool {
    health["problems"].to_string().contains(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_disk_is_named_across_restarts_and_the_remedy_works_with_the_same_id() {
    let mut cluster = Cluster::start(3).await;
    take_snapshot(&mut cluster, 3).await;
    cluster.group_with("group", 300).await;
    cluster.entries(3, "group", 301).await;
    health_until(&cluster, 1, |health| health["healthy"] == true).await;
    // Both peers get a receipt for these entries.
    let stored_at = tokio::time::Instant::now();
    until("node 3 answers again", async || {
        [1, 2].iter().all(|peer| cluster.node(*peer).node().reach.reachable(stored_at.elapsed()).contains(&3))
    })
    .await;
    for node in [3, 2, 1] {
        cluster.stop_node(node).await;
    }
    roll_back(&cluster, 3);
    for node in 1..=3 {
        cluster.start_node(node).await;
    }
    health_until(&cluster, 1, |health| {
        let shard = &health["shards"][1];
        says(health, "the disk of node 3 was rolled back")
            && shard["has_quorum"] == true
            && shard["may_lose"] == 0
    })
    .await;

    for node in [3, 2, 1] {
        cluster.stop_node(node).await;
    }
    cluster.start_node(3).await;
    assert!(status(cluster.node(3).node()).is_rolled_back, "without any peer");
    cluster.stop_node(3).await;

    for node in [1, 2] {
        cluster.start_node(node).await;
    }
    cluster.group_with("meanwhile", 1).await;
    let mut admin = cluster.admin(1).await;
    until("node 3 is removed", async || admin.remove(RemoveRequest { node_id: 3 }).await.is_ok()).await;
    fs::remove_dir_all(disk(&cluster, 3)).unwrap();
    add_voter(&mut cluster, 1, 3).await;
    health_until(&cluster, 1, |health| health["healthy"] == true && health["shards"][1]["may_lose"] == 1)
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_that_returns_as_the_only_voter_learns_of_its_rollback_from_a_seed() {
    let mut cluster = Cluster::start(1).await;
    take_snapshot(&mut cluster, 1).await;
    cluster.group_with("group", 1).await;
    add_voter(&mut cluster, 1, 2).await;
    let grown_at = tokio::time::Instant::now();
    until("node 2 has a receipt", async || {
        cluster.node(2).node().reach.reachable(grown_at.elapsed()).contains(&1)
    })
    .await;
    let mut admin = cluster.admin(2).await;
    until("node 1 is removed", async || {
        let _ = admin.remove(RemoveRequest { node_id: 1 }).await;
        !cluster.node(2).node().nodes().contains_key(&1)
    })
    .await;
    cluster.stop_node(1).await;
    roll_back(&cluster, 1);
    let mut config = local_config(cluster.path(), 1).unwrap();
    config.join = Some(Join {
        seeds: vec![cluster.node(2).addresses().peers.to_string()],
        peer_address: config.peer_listen.clone(),
        address: config.listen.clone(),
        site: String::new(),
    });
    let returned = start_node(cluster.path(), config, Seams::system()).await.unwrap();
    until("it has noticed", async || {
        let status = status(returned.node());
        assert!(status.shards.iter().all(|shard| !shard.has_quorum), "it leads");
        status.is_rolled_back
    })
    .await;
    returned.stop().await;
    cluster.stop().await;
}

/// No node can prevent this: the disk goes back to when it was the only voter, and none of its peers runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_fails_if_replicas_have_applied_different_entries() {
    let mut cluster = Cluster::start(1).await;
    cluster.group_with("group", 300).await;
    take_snapshot(&mut cluster, 1).await;
    let accepts = async |cluster: &Cluster, bytes: &[u8]| {
        assert!(matches!(cluster.submit(SHARD, commit("group", 300, bytes)).await, Outcome::Accepted(_)));
    };
    accepts(&cluster, b"one").await;
    for node in [2, 3] {
        add_voter(&mut cluster, 1, node).await;
    }
    health_until(&cluster, 2, |health| health["healthy"] == true).await;
    for node in [3, 2, 1] {
        cluster.stop_node(node).await;
    }
    roll_back(&cluster, 1);
    cluster.start_node(1).await;
    accepts(&cluster, b"two").await;
    for node in [2, 3] {
        cluster.start_node(node).await;
    }
    health_until(&cluster, 2, |health| {
        says(health, "shard 1: the logs differ") && says(health, "(nodes 2,3 against 1)")
    })
    .await;
    cluster.stop().await;
}

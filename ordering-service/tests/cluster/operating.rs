//! What operators rely on: a node says when it can not serve, can be drained, and is not led astray by one wrong clock.

use std::{sync::Arc, time::Duration};

use concordat_proto::ordering::v1::{
    BootstrapRequest, DrainRequest, GetStatusRequest, RemoveRequest, TransferLeaderRequest, outcome::Outcome,
};
use group_log::Retention;
use ordering_service::{
    dev::{DevCluster, local_config, node_address, start_node},
    server::Seams,
    types::NEWEST_RULES,
};
use service_kit::clock::{SystemClock, WallClock};
use tokio::time::timeout;

use crate::support::{Cluster, SHARD, Submitter, TIMEOUT, create, published, until};

/// Why a node is not ready, once it is not.
async fn refusal(cluster: &Cluster, node: u64) -> String {
    let (mut admin, mut why) = (cluster.admin(node).await, String::new());
    until("the node is not ready", async || {
        why = admin.get_status(GetStatusRequest {}).await.unwrap().into_inner().not_ready;
        !why.is_empty() && !cluster.node(node).readiness().is_ready()
    })
    .await;
    why
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_is_not_ready_whether_it_led_or_not() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(SHARD).await;
    let follower = leader % 3 + 1;
    let gone = follower % 3 + 1;
    cluster.stop_node(gone).await;
    until("two of three are a quorum", async || cluster.running().all(|node| node.readiness().is_ready()))
        .await;
    for left in [leader, follower] {
        let other = if left == leader { follower } else { leader };
        cluster.stop_node(other).await;
        let why = refusal(&cluster, left).await;
        assert!(why.contains("quorum") || why.contains("no leader"), "{why}");
        cluster.start_node(other).await;
        until("both are ready again", async || cluster.running().all(|node| node.readiness().is_ready()))
            .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_removed_is_not_ready_and_says_so() {
    let cluster = Cluster::start(3).await;
    cluster.group_with("group", 3).await;
    let removed = cluster.leader(SHARD).await % 3 + 1;
    let stays = removed % 3 + 1;
    cluster.admin(stays).await.remove(RemoveRequest { node_id: removed }).await.unwrap();
    let why = refusal(&cluster, removed).await;
    assert!(why.contains("not a member"), "{why}");
    assert!(cluster.node(stays).readiness().is_ready());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_leads_nothing_until_that_is_undone() {
    let cluster = Cluster::start(3).await;
    cluster.group_with("group", 3).await;
    let drained = cluster.leader(SHARD).await;
    let mut admin = cluster.admin(drained).await;
    until("everything is handed over", async || {
        admin.clone().drain(DrainRequest { undo: false }).await.unwrap().into_inner().still_led.is_empty()
    })
    .await;
    assert!(refusal(&cluster, drained).await.contains("drained"));
    let others = cluster.running().filter(|node| node.node().identity.node_id != drained);
    for node in others {
        until("the others know", async || node.node().reach.should_not_lead(drained)).await;
    }
    assert!(matches!(cluster.submit(SHARD, create("another")).await, Outcome::Accepted(_)));
    assert_ne!(cluster.leader(SHARD).await, drained);
    admin.drain(DrainRequest { undo: true }).await.unwrap();
    until("the node is ready again", async || cluster.node(drained).readiness().is_ready()).await;
    cluster.stop().await;
}

const HOUR: u64 = 3_600_000;

/// An hour ahead.
struct Ahead;

impl WallClock for Ahead {
    fn now_ms(&self) -> u64 {
        SystemClock.now_ms() + HOUR
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_clock_is_an_hour_ahead_goes_by_the_others() {
    let mut cluster = Cluster::empty(0).await;
    for node_id in 1..=3 {
        let mut config = local_config(cluster.path(), node_id).unwrap();
        config.keeping.limits = Retention { max_entries: Some(20), max_age_ms: Some(HOUR / 2) };
        config.keeping.look_every = Duration::from_millis(100);
        let mut seams = Seams::system();
        if node_id == 1 {
            seams.clock = Arc::new(Ahead);
        }
        let node = start_node(cluster.path(), config, seams).await.unwrap();
        cluster.nodes.push(Some(node));
    }
    let nodes = (1..=3).map(|id| node_address(id, cluster.node(id).addresses())).collect();
    cluster.admin(1).await.bootstrap(BootstrapRequest { nodes, data_shards: 1 }).await.unwrap();
    until("the wrong clock leads", async || {
        let request = TransferLeaderRequest { shard: SHARD, to_node_id: 1 };
        cluster.admin(2).await.transfer_leader(request).await.is_ok() && cluster.leader(SHARD).await == 1
    })
    .await;
    for (name, commits) in [("short", 5), ("long", 30)] {
        assert!(matches!(cluster.submit(SHARD, create(name)).await, Outcome::Accepted(_)));
        for epoch in 0..commits {
            assert!(matches!(cluster.submit(SHARD, published(name, epoch)).await, Outcome::Accepted(_)));
        }
    }
    let reader = cluster.node(1).node().shard(SHARD).unwrap().reader().clone();
    let made_at = reader.made_at_ms(b"long", 30).unwrap().unwrap();
    assert!(made_at.abs_diff(SystemClock.now_ms()) < HOUR / 4, "entries are dated by the wrong clock");
    // Once the long one was shortened, both were looked at.
    until("the long group is shortened", async || reader.pruned(b"long").unwrap().seq == 11).await;
    assert_eq!(reader.pruned(b"short").unwrap().seq, 0, "entries that are seconds old were given up");
    let ahead =
        cluster.admin(1).await.get_status(GetStatusRequest {}).await.unwrap().into_inner().clock_ahead_ms;
    assert!(ahead.abs_diff(HOUR as i64) < HOUR / 60, "{ahead}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_meets_a_newer_feature_level_stops_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    // It announces and proposes a level that this program can not apply, as a newer leader would.
    let seams = Seams { rules: NEWEST_RULES + 1, ..Seams::system() };
    let nodes = DevCluster::start_with(dir.path(), 1, 1, seams, |_| {}).await.unwrap();
    let mut cluster = Cluster::of(dir, nodes);
    let mut stream = Submitter::open(cluster.ordering(1).await).await.unwrap();
    assert!(!matches!(stream.try_submit(SHARD, create("group")).await, Some(Outcome::Accepted(_))));
    drop(stream);
    let expected = format!("feature level {}", NEWEST_RULES + 1);
    let why = timeout(TIMEOUT, cluster.node(1).failed()).await.unwrap();
    assert!(why.contains(&expected), "{why}");
    cluster.stop_node(1).await;

    let config = local_config(cluster.path(), 1).unwrap();
    let why = match start_node(cluster.path(), config, Seams::system()).await {
        Ok(node) => timeout(TIMEOUT, node.failed()).await.unwrap(),
        Err(error) => error.to_string(),
    };
    assert!(why.contains(&expected), "{why}");
}

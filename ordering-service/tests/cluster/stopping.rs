//! A node that is told to stop does not take the quorum with it.

use std::time::Duration;

use concordat_proto::ordering::v1::outcome::Outcome;
use ordering_service::config::Config;
use tokio::task::JoinSet;

use crate::support::{Cluster, SHARD, Submitter, commit, until};

fn holding(config: &mut Config) {
    config.stop_hold = Duration::from_secs(3600);
}

/// Commits in each of `epochs` through whichever of two nodes leads; both are needed for it.
async fn commit_through(mut nodes: [Submitter; 2], epochs: std::ops::Range<u64>) {
    for epoch in epochs {
        until("a commit is accepted", async || {
            for node in &mut nodes {
                if let Some(Outcome::Accepted(_)) = node.try_submit(SHARD, commit("g", epoch, b"c")).await {
                    return true;
                }
            }
            false
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_nodes_that_stop_together_one_serves_until_the_other_is_back() {
    let mut cluster = Cluster::start_with(3, holding).await;
    cluster.group_with("g", 1).await;
    let clients = [cluster.ordering(1).await, cluster.ordering(2).await, cluster.ordering(3).await];
    let mut stopping = JoinSet::new();
    for id in [2, 3] {
        let node = cluster.nodes[id - 1].take().unwrap();
        stopping.spawn(async move {
            node.stop().await;
            id
        });
    }
    let first = stopping.join_next().await.unwrap().unwrap();
    let second = 5 - first;

    let open = async |id: usize| Submitter::open(clients[id - 1].clone()).await.unwrap();
    commit_through([open(1).await, open(second).await], 1..20).await;
    assert!(stopping.try_join_next().is_none(), "node {second} stopped while node {first} was down");

    cluster.start_node(first as u64).await;
    until("the second node stops", async || stopping.try_join_next().is_some()).await;
    assert!(matches!(cluster.submit(SHARD, commit("g", 20, b"c")).await, Outcome::Accepted(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_needed_stops_when_its_time_is_over() {
    let mut cluster = Cluster::start_with(3, |config| config.stop_hold = Duration::from_secs(1)).await;
    cluster.stop_node(3).await;
    let stopping = tokio::spawn(cluster.nodes[1].take().unwrap().stop());
    until("the node stops", async || stopping.is_finished()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_needed_stops_when_it_is_interrupted() {
    let mut cluster = Cluster::start_with(3, holding).await;
    cluster.stop_node(3).await;
    let stopping = tokio::spawn(cluster.nodes[1].take().unwrap().stop_with_interrupt(async {}));
    until("the node stops", async || stopping.is_finished()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_needed_stops_with_an_error_if_it_fails_before_or_while_it_waits() {
    for fails_first in [true, false] {
        let mut cluster = Cluster::start_with(3, holding).await;
        cluster.group_with("g", 1).await;
        let clients = [cluster.ordering(1).await, cluster.ordering(2).await];
        cluster.stop_node(3).await;
        let running = cluster.nodes[1].take().unwrap();
        let node = running.node().clone();
        let fail = async move { node.shards.get().unwrap().stop().await };
        let stop = running.stop_with_interrupt(std::future::pending::<()>());
        let stopping = if fails_first {
            fail.await;
            tokio::spawn(stop)
        } else {
            let stopping = tokio::spawn(stop);
            let open = async |id: usize| Submitter::open(clients[id - 1].clone()).await.unwrap();
            commit_through([open(1).await, open(2).await], 1..3).await;
            assert!(!stopping.is_finished());
            fail.await;
            stopping
        };
        drop(clients);
        until("the node stops", async || stopping.is_finished()).await;
        assert!(stopping.await.unwrap().is_some());
    }
}

//! A cluster whose disks are full takes no submissions, and does everything else.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use concordat_proto::ordering::v1::outcome::Outcome;
use group_log::Retention;
use ordering_service::{
    config::Config,
    dev::{DevCluster, local_config, start_node},
    server::Seams,
    storage::space::FreeSpace,
};

use crate::{
    backup::back_up,
    support::{Cluster, SHARD, Submitter, create, is_on_disk, published, until},
};

const ROOMY_MIB: u64 = 100_000;

/// Has this many MiB free.
pub(crate) struct Disk(pub(crate) AtomicU64);

impl FreeSpace for Disk {
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.0.load(Ordering::Relaxed) << 20)
    }
}

async fn start() -> (Cluster, [Arc<Disk>; 3]) {
    start_with(|_| {}).await
}

async fn start_with(adjust: impl Fn(&mut Config)) -> (Cluster, [Arc<Disk>; 3]) {
    let disks = [(); 3].map(|()| Arc::new(Disk(ROOMY_MIB.into())));
    let dir = tempfile::tempdir().unwrap();
    let nodes = DevCluster::start_each(dir.path(), 3, 1, |id| seams(&disks, id), adjust).await.unwrap();
    (Cluster::of(dir, nodes), disks)
}

fn seams(disks: &[Arc<Disk>; 3], node_id: u64) -> Seams {
    Seams { free_space: Some(disks[node_id as usize - 1].clone()), ..Seams::system() }
}

/// Why the leader refuses submissions, once it does.
async fn refusal(cluster: &Cluster) -> String {
    let mut why = None;
    until("submissions are refused", async || {
        let mut stream = Submitter::open(cluster.ordering(cluster.leader(SHARD).await).await).await.unwrap();
        if let Outcome::Overloaded(overloaded) = stream.submit(SHARD, create("probe")).await {
            why = Some(overloaded.message);
        }
        why.is_some()
    })
    .await;
    why.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_all_disks_full_a_cluster_elects_reads_backs_up_and_deletes() {
    let (mut cluster, disks) = start().await;
    cluster.submit(SHARD, create("long")).await;
    for epoch in 0..10 {
        cluster.submit(SHARD, published("long", epoch)).await;
    }
    for node_id in 1..=3 {
        cluster.entries(node_id, "long", 11).await;
        cluster.stop_node(node_id).await;
    }
    // Just below the reserve, and deep in it. The operator has turned retention on.
    for (node_id, free_mib) in [(1, 500), (2, 40), (3, 40)] {
        disks[node_id as usize - 1].0.store(free_mib, Ordering::Relaxed);
    }
    for node_id in 1..=2 {
        let mut config = local_config(cluster.path(), node_id).unwrap();
        config.keeping.limits = Retention { max_entries: Some(2), max_age_ms: None };
        config.keeping.look_every = Duration::from_millis(100);
        let node = start_node(cluster.path(), config, seams(&disks, node_id)).await.unwrap();
        cluster.nodes[node_id as usize - 1] = Some(node);
    }
    assert!(refusal(&cluster).await.contains("disk is full"));
    for node_id in 1..=2 {
        until("a linearizable read", async || cluster.head(node_id, "long", true).await.is_ok()).await;
        let data_dir = &cluster.node(node_id).node().config.data_dir;
        until("deleted entries are erased", async || !is_on_disk(data_dir, b"a commit that ends 3")).await;
    }
    let backup = cluster.path().join("backup");
    until("a backup", async || back_up(&cluster, 2, &backup).await.is_ok()).await;

    disks.iter().for_each(|disk| disk.0.store(ROOMY_MIB, Ordering::Relaxed));
    assert!(matches!(cluster.submit(SHARD, published("long", 10)).await, Outcome::Accepted(_)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_room_takes_submissions_only_while_a_quorum_has_room() {
    let (cluster, disks) = start().await;
    disks[0].0.store(0, Ordering::Relaxed);
    until("node 1 is full", async || cluster.node(1).node().should_not_lead()).await;
    cluster.group_with("one is full", 3).await;

    let reported = |node| cluster.node(node).node().quorum.latest().shards.swap_remove(SHARD as usize);
    // It still gets answers to its pings, but no entries.
    until("node 1 says that its copy is behind", async || {
        !reported(1).has_quorum && reported(1).quorum_age_ms < 1000
    })
    .await;
    assert!(!reported(2).is_full);

    disks[1].0.store(300, Ordering::Relaxed);
    until("the node with room leads", async || cluster.leader(SHARD).await == 3).await;
    assert!(refusal(&cluster).await.contains("no quorum without a node whose disk is full"));
    until("gateways are told, also by a follower", async || reported(3).is_full && reported(2).is_full).await;
    disks[0].0.store(ROOMY_MIB, Ordering::Relaxed);
    cluster.group_with("the other is full", 3).await;
    until("node 1 has caught up", async || reported(1).has_quorum && !reported(1).is_full).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_does_not_wait_for_another_full_one_before_it_stops() {
    let (mut cluster, disks) = start_with(|config| config.stop_hold = Duration::from_secs(3600)).await;
    disks[..2].iter().for_each(|disk| disk.0.store(300, Ordering::Relaxed));
    until("the node with room leads", async || cluster.leader(SHARD).await == 3).await;
    refusal(&cluster).await;
    let stopping = tokio::spawn(cluster.nodes[0].take().unwrap().stop());
    until("the node stops", async || stopping.is_finished()).await;
}

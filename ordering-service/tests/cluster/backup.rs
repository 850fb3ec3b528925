//! A cluster is saved while it works, and another one is made of what was saved.

use std::{fs, path::Path};

use concordat_proto::{
    log::v1::Entry,
    ordering::v1::{BackupRequest, GetStatusRequest, RecordBackupRequest},
};
use ordering_service::{
    backup::{BackupError, Manifest, restore, save},
    config::Join,
    dev::{local_config, start_node},
    server::Seams,
    types::NodeInfo,
};
use service_kit::{
    clock::{SystemClock, WallClock},
    rng::Randomness,
};

use crate::support::{Cluster, until};

pub(crate) async fn back_up(cluster: &Cluster, through: u64, to: &Path) -> Result<Manifest, BackupError> {
    let mut admin = cluster.admin(through).await;
    let call = async { Ok(admin.backup(BackupRequest {}).await?.into_inner()) };
    Ok(save(call, to).await?.0)
}

/// Runs the program. Gives what it printed, as an error if it failed.
pub(crate) async fn program(args: &[&str]) -> Result<String, String> {
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_ordering-service"));
    let output = program.args(args).output().await.unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(said) } else { Err(said) }
}

/// Addresses on which a node of the new cluster can be started.
async fn free_addresses(dir: &Path, node_id: u64) -> (String, String) {
    let mut config = local_config(dir, node_id).unwrap();
    config.data_dir = dir.join("ports-only").join(node_id.to_string());
    let node = start_node(dir, config, Seams::system()).await.unwrap();
    let (peers, api) = (node.addresses().peers.to_string(), node.addresses().api.to_string());
    node.stop().await;
    (peers, api)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_holds_what_was_saved_and_goes_on_from_there() {
    let source = Cluster::start(3).await;
    let (groups, commits) = (["first", "second", "third"], 40);
    for name in groups {
        source.group_with(name, commits).await;
    }
    let backups = tempfile::tempdir().unwrap();
    let folder = backups.path().join("backup");
    let (saved, ()) = tokio::join!(back_up(&source, 2, &folder), source.group_with("meanwhile", 40));
    let manifest = saved.unwrap();
    assert_eq!(manifest.shards.len(), 2);
    let mut expected: Vec<Vec<Entry>> = Vec::new();
    for name in groups {
        expected.push(source.entries(1, name, commits + 1).await);
    }
    let old_cluster =
        source.admin(1).await.get_status(GetStatusRequest {}).await.unwrap().into_inner().cluster_id;
    source.stop().await;

    // The first node out of the backup, on a disk and with a number of its own.
    let mut target = Cluster::empty(0).await;
    let (peer_address, address) = free_addresses(target.path(), 1).await;
    let info = NodeInfo { peer_address: peer_address.clone(), address, ..NodeInfo::default() };
    let data_dir = target.path().join("node-1");
    // As on a volume of its own.
    fs::create_dir_all(data_dir.join("lost+found")).unwrap();
    let randomness = Randomness::from_os();
    let restored = restore(&folder, &data_dir, false, 1, info.clone(), &randomness).await.unwrap();
    assert_ne!(restored.cluster_id, old_cluster);
    target.start_node(1).await;
    for (name, expected) in groups.iter().zip(&expected) {
        assert_eq!(&target.entries(1, name, commits + 1).await, expected, "{name}");
    }
    let again = restore(&folder, &data_dir, false, 1, info, &randomness).await.unwrap_err();
    assert!(matches!(again, BackupError::Occupied { .. }), "{again}");

    // It orders; the same submission as before the backup has the same answer; others join it and hold the same.
    target.group_with("afterwards", 5).await;
    target.group_with(groups[0], commits).await;
    for node_id in [2, 3] {
        let (peer_address, address) = free_addresses(target.path(), node_id).await;
        let mut config = local_config(target.path(), node_id).unwrap();
        let seeds = vec![target.node(1).addresses().peers.to_string()];
        config.join = Some(Join { seeds, peer_address, address, site: String::new() });
        let node = start_node(target.path(), config, Seams::system()).await.unwrap();
        target.nodes.push(Some(node));
    }
    until("all three vote", async || {
        let status = target.admin(3).await.get_status(GetStatusRequest {}).await.unwrap().into_inner();
        !status.shards.is_empty() && status.shards.iter().all(|shard| shard.voters.len() == 3)
    })
    .await;
    for (name, expected) in groups.iter().zip(&expected) {
        assert_eq!(&target.entries(3, name, commits + 1).await, expected, "{name}");
    }
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backup_is_refused_before_anything_is_written() {
    let source = Cluster::start(1).await;
    source.group_with("group", 10).await;
    let elsewhere = tempfile::tempdir().unwrap();
    let folder = elsewhere.path().join("backup");
    back_up(&source, 1, &folder).await.unwrap();
    let exists = back_up(&source, 1, &folder).await.unwrap_err();
    assert!(matches!(exists, BackupError::Exists(_)), "{exists}");
    source.stop().await;

    let data_dir = elsewhere.path().join("data");
    let refused = async || {
        let (info, randomness) = (NodeInfo::default(), Randomness::from_os());
        let restored = restore(&folder, &data_dir, true, 1, info, &randomness).await;
        let error = restored.unwrap_err();
        assert!(!data_dir.exists(), "{error}");
        error.to_string()
    };
    let shard = folder.join("shard-1.snapshot");
    let good = fs::read(&shard).unwrap();
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    fs::write(&shard, flipped).unwrap();
    assert!(refused().await.contains("checksum"));
    fs::write(&shard, &good[..good.len() - 1]).unwrap();
    assert!(refused().await.contains("checksum"));
    fs::remove_file(&shard).unwrap();
    assert!(refused().await.contains("shard-1.snapshot"));
    fs::write(&shard, &good).unwrap();
    let manifest = fs::read_to_string(folder.join("manifest.toml")).unwrap();
    fs::write(folder.join("manifest.toml"), manifest.replace("data_shards = 1", "data_shards = 2")).unwrap();
    assert!(refused().await.contains("shards 0 to 2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_can_be_repeated_but_replaces_no_data_of_an_unrelated_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let [production, staging, data_dir] =
        ["production", "staging", "data"].map(|name| folder.path().join(name));
    for backup in [&production, &staging] {
        let cluster = Cluster::start(1).await;
        back_up(&cluster, 1, backup).await.unwrap();
        cluster.stop().await;
    }
    let randomness = Randomness::from_os();
    let replace = async |backup| restore(backup, &data_dir, true, 1, NodeInfo::default(), &randomness).await;
    let (first, second) = (replace(&production).await.unwrap(), replace(&production).await.unwrap());
    assert_ne!(first.cluster_id, second.cluster_id);
    assert!(replace(&staging).await.unwrap_err().to_string().contains(&second.cluster_id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduled_backup_tries_every_node_cleans_up_and_spares_other_clusters() {
    let (mut cluster, other, empty) =
        (Cluster::start(3).await, Cluster::start(1).await, Cluster::empty(1).await);
    let folder = tempfile::tempdir().unwrap();
    let named = |name: &str| folder.path().join(name);
    let [of_other, own, killed] =
        ["2001-01-01T000000Z", "2002-01-01T000000Z", "2003-01-01T000000Z.partial"].map(named);
    back_up(&other, 1, &of_other).await.unwrap();
    back_up(&cluster, 1, &own).await.unwrap();
    fs::create_dir(&killed).unwrap();
    fs::write(killed.join("shard-1.snapshot"), "half").unwrap();

    let servers = format!("{},{}", empty.node(1).addresses().api, cluster.node(2).addresses().api);
    let into = folder.path().to_str().unwrap();
    let args = &["admin", "--insecure-dev", "--server", &servers, "backup", "--into", into, "--keep", "1"];
    let said = program(args).await.unwrap();
    assert!(said.contains("trying the next node") && said.contains("is saved in"), "{said}");
    assert!(of_other.exists() && !own.exists() && !killed.exists(), "{said}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);

    // A node that did not give the backup knows of it, also after a restart. Other tests in this process may reset the gauge.
    let recorded = fs::read_to_string(cluster.node(3).node().config.data_dir.join("last-backup")).unwrap();
    let seconds = recorded.trim().rsplit_once(' ').unwrap().1.parse::<u64>().unwrap() / 1000;
    assert!(seconds.abs_diff(SystemClock.now_ms() / 1000) < 600, "{recorded}");
    let foreign = RecordBackupRequest { cluster_id: "another".into(), age_ms: 0 };
    assert!(cluster.admin(3).await.record_backup(foreign).await.is_err());
    cluster.stop_node(3).await;
    until("the metric is there after a restart", async || {
        cluster.start_node(3).await;
        let metrics = service_kit::metrics::recorder().unwrap().render();
        cluster.stop_node(3).await;
        metrics.contains(&format!("last_backup_timestamp_seconds{{node_id=\"3\"}} {seconds}"))
    })
    .await;
    for cluster in [cluster, other, empty] {
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_of_a_cluster_becomes_a_new_cluster_in_place() {
    let mut cluster = Cluster::start(3).await;
    cluster.group_with("group", 10).await;
    let expected = cluster.entries(1, "group", 11).await;
    let (node, addresses) = (cluster.node(1).node(), cluster.node(1).addresses());
    let (old_cluster, data_dir) =
        (node.identity.cluster().unwrap().id, node.config.data_dir.display().to_string());
    let [api, peers] = [addresses.api, addresses.peers].map(|address| address.to_string());
    let look = ["recover", "--from", &data_dir];
    assert!(program(&look).await.unwrap_err().contains("stop it first"));
    for node_id in [3, 2, 1] {
        cluster.stop_node(node_id).await;
    }
    assert!(program(&look).await.unwrap().contains("may be missing"));
    let in_place =
        [&look[..], &["--data-dir", &data_dir, "--advertise", &api, "--advertise-peer", &peers]].concat();
    assert!(program(&in_place).await.unwrap_err().contains("--yes"));
    let said = program(&[&in_place[..], &["--yes"]].concat()).await.unwrap();
    assert!(said.contains("may be missing") && !Path::new(&data_dir).join("recovered").exists(), "{said}");

    cluster.start_node(1).await;
    assert_ne!(cluster.node(1).node().identity.cluster().unwrap().id, old_cluster);
    assert_eq!(cluster.entries(1, "group", 11).await, expected);
    cluster.group_with("afterwards", 3).await;
    cluster.stop().await;
}

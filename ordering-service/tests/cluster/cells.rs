//! Cells: who stores a shard, who judges a group id, and what a cell's backup brings back.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use concordat_proto::{
    catalogue::CATALOGUE_KEY,
    log::v1::Reason,
    ordering::v1::{
        AddLearnerRequest, AddShardsRequest, AssignGroup, BackupRequest, ErasePersonRequest, GetHeadRequest,
        GetStatusRequest, GiveUpCellRequest, MoveShardRequest, NodeAddress, RemoveRequest, RetireCellRequest,
        RevokeDeviceRequest, TransferLeaderRequest, command::Command, outcome::Outcome,
    },
};
use ordering_service::{
    backup::{self, Source},
    config::{Config, Join, Profile},
    dev::{local_config, start_node},
    server::Seams,
    status::status,
    storage::cell::Stage,
    types::NodeInfo,
};
use service_kit::rng::Randomness;
use tonic::{Request, Status};

use crate::{
    backup::program,
    branches::create_with_gateways,
    full_disks::Disk,
    support::{Cluster, create, encode, id, is_on_disk, until},
};

/// A backup of the cell `eu/1` (manifest version 2), whose shard 2 has the group `in-eu`.
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/samples/backup-2");

fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(CATALOGUE_KEY, u64::MAX.into());
    request
}

/// The settings of a node that joins `cell` through node 1.
async fn joining(cluster: &Cluster, node_id: u64, cell: &str) -> Config {
    // A node has to know its ports before it asks, so a first start finds them.
    if local_config(cluster.path(), node_id).unwrap().listen.ends_with(":0") {
        let config = Config::local(node_id, cluster.path().join(format!("ports-of-{node_id}")));
        start_node(cluster.path(), config, Seams::system()).await.unwrap().stop().await;
    }
    let config = local_config(cluster.path(), node_id).unwrap();
    let join = Join {
        seeds: vec![cluster.node(1).addresses().peers.to_string()],
        peer_address: config.peer_listen.clone(),
        address: config.listen.clone(),
        site: String::new(),
    };
    Config { join: Some(join), cell: cell.parse().unwrap(), ..config }
}

async fn start(cluster: &mut Cluster, config: Config) {
    let at = config.node_id.unwrap() as usize - 1;
    cluster.nodes.resize_with(cluster.nodes.len().max(at + 1), || None);
    cluster.nodes[at] = Some(start_node(cluster.path(), config, Seams::system()).await.unwrap());
}

async fn join(cluster: &mut Cluster, node_id: u64, cell: &str) {
    let config = joining(cluster, node_id, cell).await;
    start(cluster, config).await;
    until("the node is ready", async || status(cluster.node(node_id).node()).not_ready.is_empty()).await;
}

async fn add_shards(cluster: &Cluster, cell: &str, total: u32) -> Result<Vec<u32>, Status> {
    let request = AddShardsRequest { cell: cell.into(), total, min_nodes: 1 };
    Ok(cluster.admin(1).await.add_shards(request).await?.into_inner().shards)
}

/// Node 1 is `main/1` with shard 1, and node 2 is `eu/1` with shard 2.
async fn two_cells() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    join(&mut cluster, 2, "eu/1").await;
    let mut shards = Vec::new();
    until("the shard is added", async || {
        add_shards(&cluster, "eu/1", 1).await.map(|added| shards = added).is_ok()
    })
    .await;
    assert_eq!(shards, [2]);
    cluster
}

fn assign(group_id: Bytes, shard: u32) -> Bytes {
    encode(Command::AssignGroup(AssignGroup { group_id, shard, predecessor: Bytes::new() }))
}

async fn create_in_eu(cluster: &Cluster, name: &str) {
    assert!(matches!(cluster.submit(0, assign(id(name), 2)).await, Outcome::GroupAssigned(_)));
    assert!(matches!(cluster.submit(2, create(name)).await, Outcome::Accepted(_)));
}

async fn head(cluster: &Cluster, node_id: u64, group_id: Bytes) -> Result<u64, String> {
    let head = GetHeadRequest { group_id, linearizable: true, ..GetHeadRequest::default() };
    match cluster.ordering(node_id).await.get_head(request(head)).await {
        Ok(answer) => Ok(answer.into_inner().head.unwrap().seq),
        Err(status) => Err(service_kit::status::reason(&status).unwrap_or_else(|| status.message().into())),
    }
}

fn voters(cluster: &Cluster, node_id: u64) -> Vec<Vec<u64>> {
    let shards = status(cluster.node(node_id).node()).shards.into_iter();
    shards.map(|shard| shard.voters.iter().map(|voter| voter.node_id).collect()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_stored_in_its_cell_only_and_its_id_has_one_judge() {
    let cluster = two_cells().await;
    assert!(matches!(cluster.submit(2, create("only-in-the-cell")).await, Outcome::Accepted(_)));
    assert!(is_on_disk(&cluster.path().join("node-2"), b"only-in-the-cell"));
    assert!(!is_on_disk(&cluster.path().join("node-1"), b"only-in-the-cell"));

    create_in_eu(&cluster, "in-eu").await;
    assert_eq!(head(&cluster, 2, id("in-eu")).await, Ok(1));
    assert_eq!(head(&cluster, 1, id("in-eu")).await.unwrap_err(), "WRONG_SHARD");
    assert_eq!(head(&cluster, 2, id("nowhere")).await.unwrap_err(), "GROUP_NOT_FOUND");

    let tag = cluster.node(1).node().catalogue().unwrap().shards[1].tag.clone();
    let tagged = Bytes::from([&[7; 16][..], &tag].concat());
    for (judge, shard) in [(0, 1), (0, 2), (1, 1), (2, 1)] {
        let outcome = cluster.submit(judge, assign(tagged.clone(), shard)).await;
        assert!(matches!(&outcome, Outcome::Refused(no) if no.reason() == Reason::WrongShard), "{outcome:?}");
    }
    assert!(matches!(cluster.submit(2, assign(tagged, 2)).await, Outcome::GroupAssigned(_)));

    let older = cluster.head(1, "in-eu", false).await.unwrap_err();
    assert!(older.message().contains("gateway 127.0.0.1 is too old"), "{older}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cell_restarts_and_answers_without_the_directory() {
    let mut cluster = two_cells().await;
    create_in_eu(&cluster, "in-eu").await;
    let (config, tag) = (
        joining(&cluster, 2, "eu/1").await,
        cluster.node(1).node().catalogue().unwrap().shards[1].tag.clone(),
    );
    cluster.stop_node(1).await;
    cluster.stop_node(2).await;

    let wrong = Config { cell: "jp/1".parse().unwrap(), ..config.clone() };
    let refused = start_node(cluster.path(), wrong, Seams::system()).await.map(drop).unwrap_err();
    assert!(format!("{refused} {refused:?}").contains("OtherCell"), "{refused}");

    start(&mut cluster, config).await;
    until("the node is ready", async || status(cluster.node(2).node()).not_ready.is_empty()).await;
    assert_eq!(head(&cluster, 2, id("in-eu")).await, Ok(1));
    let tagged = Bytes::from([&[7; 16][..], &tag].concat());
    assert_eq!(head(&cluster, 2, tagged.clone()).await.unwrap_err(), "GROUP_NOT_FOUND");
    assert!(matches!(cluster.submit(2, assign(tagged, 2)).await, Outcome::GroupAssigned(_)));
    assert_eq!(head(&cluster, 2, id("unknown")).await.unwrap_err(), "NO_QUORUM");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_join_and_leave_the_shards_of_their_own_cell() {
    let mut cluster = two_cells().await;
    assert_eq!(add_shards(&cluster, "main/1", 2).await.unwrap(), [1, 3]);
    assert_eq!(add_shards(&cluster, "main/1", 1).await.unwrap(), [1, 3], "shards are never removed");
    assert!(add_shards(&cluster, "jp/1", 1).await.unwrap_err().message().contains("--join"));
    join(&mut cluster, 3, "eu/1").await;
    join(&mut cluster, 4, "main/1").await;
    until("both vote", async || {
        voters(&cluster, 2) == [[1, 4], [2, 3]] && voters(&cluster, 1) == [[1, 4]; 3]
    })
    .await;

    cluster.admin(1).await.remove(RemoveRequest { node_id: 3 }).await.unwrap();
    until("it has left", async || voters(&cluster, 2)[1] == [2] && cluster.node(2).node().nodes().len() == 3)
        .await;
    let last = cluster.admin(1).await.remove(RemoveRequest { node_id: 2 }).await.unwrap_err();
    assert!(last.message().contains("last voter"), "{last}");
    assert!(cluster.node(1).node().nodes().contains_key(&2));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_timing_leaves_the_cluster_without_a_catalogue() {
    let mut cluster = Cluster::start(1).await;
    let config = Config { timing: Profile::Wan, ..joining(&cluster, 2, "eu/1").await };
    let Join { peer_address, address, .. } = config.join.clone().unwrap();
    start(&mut cluster, config).await;
    let asking =
        concordat_proto::raft::v1::AdmitRequest { node_id: 2, peer_address, address, ..Default::default() };
    let refused = ordering_service::admit(cluster.node(1).node(), asking).await.unwrap_err();
    assert!(refused.to_string().contains("--timing"), "{refused}");
    assert_eq!(add_shards(&cluster, "main/1", 1).await.unwrap(), [1]);
    assert!(
        cluster
            .admin(1)
            .await
            .get_status(GetStatusRequest {})
            .await
            .unwrap()
            .into_inner()
            .catalogue
            .is_none()
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_returns_at_a_new_address() {
    let mut cluster = Cluster::start(3).await;
    let moving = if cluster.leader(1).await == 3 { 2 } else { 3 };
    cluster.stop_node(moving).await;
    std::fs::remove_file(cluster.path().join(format!("node-{moving}.ports"))).unwrap();
    let config = Config { updates_addresses: true, ..joining(&cluster, moving, "main/1").await };
    let address = config.peer_listen.clone();
    start(&mut cluster, config).await;
    cluster.group_with("afterwards", 2).await;
    cluster.entries(moving, "afterwards", 3).await;
    until("every shard has the address", async || {
        let shards = status(cluster.node(moving).node()).shards;
        shards.iter().all(|shard| shard.voters[moving as usize - 1].peer_address == address)
    })
    .await;
    cluster.stop().await;
}

/// `ordering-service admin` with these nodes as its servers.
async fn operate(cluster: &Cluster, servers: &[u64], args: &[&str]) -> Result<String, String> {
    let servers: Vec<_> =
        servers.iter().map(|id| local_config(cluster.path(), *id).unwrap().listen).collect();
    program(&[&["admin", "--insecure-dev", "--server", &servers.join(",")], args].concat()).await
}

/// Why node 1 does not admit a restored node.
async fn rejection(cluster: &Cluster, node_id: u64) -> String {
    let node = cluster.node(node_id).node();
    until("the node asks to join", async || node.storage.cell().stage == Stage::Prepared).await;
    let Join { peer_address, address, .. } = node.config.join.clone().unwrap();
    let asking =
        concordat_proto::raft::v1::AdmitRequest { node_id, peer_address, address, ..Default::default() };
    ordering_service::admit(cluster.node(1).node(), asking).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_keep_to_their_cell_whichever_node_serves_them() {
    let mut cluster = two_cells().await;
    create_in_eu(&cluster, "g").await;
    let shown = operate(&cluster, &[1], &["delete-group", "67"]).await.unwrap_err();
    assert!(shown.contains("cell eu/1, shard 2: an MLS group in epoch 0, with 1 entries"), "{shown}");
    assert_eq!(head(&cluster, 2, id("g")).await, Ok(1));

    join(&mut cluster, 3, "main/1").await;
    let lead = TransferLeaderRequest { shard: 1, to_node_id: 3 };
    until("node 3 leads", async || cluster.admin(1).await.transfer_leader(lead).await.is_ok()).await;
    let keep = cluster.node(1).addresses().peers.to_string();
    operate(&cluster, &[2], &["shrink", "--keep", &keep]).await.unwrap();
    until("it has left", async || voters(&cluster, 1) == [[1]; 2]).await;
    assert_eq!(Vec::from_iter(cluster.node(1).node().nodes().into_keys()), [1, 2]);

    let revoke = RevokeDeviceRequest { client_id: "ann;device=phone".into() };
    cluster.admin(2).await.revoke_device(revoke).await.unwrap();
    operate(&cluster, &[2], &["erase", "--person", "anne", "--yes"]).await.unwrap_err();
    operate(&cluster, &[2], &["erase", "--person", "ann", "--yes"]).await.unwrap();

    cluster.stop_node(1).await;
    let into = cluster.path().join("backups");
    let failed = operate(&cluster, &[1, 2], &["backup", "--into", into.to_str().unwrap()]).await.unwrap_err();
    assert!(failed.contains("this is a backup of cell main/1"), "{failed}");
    assert_eq!(std::fs::read_dir(into).unwrap().count(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cell_without_a_quorum_holds_up_no_eviction_in_another() {
    let mut cluster = two_cells().await;
    join(&mut cluster, 3, "eu/1").await;
    until("node 3 votes", async || voters(&cluster, 2)[1] == [2, 3]).await;
    create_with_gateways(&cluster, 1).await;
    cluster.stop_node(3).await;

    let (evicted, other) = ("01".repeat(16), "02".repeat(16));
    let failed = operate(&cluster, &[2], &["evict", &evicted, "--yes"]).await.unwrap_err();
    assert!(failed.contains("evicted from 1 groups") && failed.contains("cell eu/1"), "{failed}");
    let listed = operate(&cluster, &[1], &["gateways"]).await.unwrap();
    assert!(listed.contains(&other) && !listed.contains(&evicted), "{listed}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_move_starts_towards_a_cell_that_is_full_or_would_be() {
    let mut cluster = Cluster::start(1).await;
    let (config, free_space) = (joining(&cluster, 2, "eu/1").await, Arc::new(Disk(500.into())));
    let seams = Seams { free_space: Some(free_space.clone()), ..Seams::system() };
    cluster.nodes.push(Some(start_node(cluster.path(), config, seams).await.unwrap()));
    until("the node has joined", async || cluster.node(2).node().catalogue().is_some()).await;

    let request =
        MoveShardRequest { shard: 1, cell: "eu/1".into(), may_leave_region: true, ..Default::default() };
    for server in [1, 2] {
        until("the full disk is named", async || {
            let refused = cluster.admin(server).await.move_shard(request.clone()).await.unwrap_err();
            refused.message().contains("node 2 of cell eu/1 has a full disk")
        })
        .await;
    }
    free_space.0.store(512, Ordering::Relaxed);
    until("the lack of room is named", async || {
        let refused = cluster.admin(1).await.move_shard(request.clone()).await.unwrap_err();
        refused.message().contains("node 2 of cell eu/1 has 0 MiB free")
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cell_whose_backup_knows_a_lost_erasure_returns_only_if_the_operator_insists() {
    let old = two_cells().await;
    let folders = tempfile::tempdir().unwrap();
    let [of_main, of_eu] = ["main", "eu"].map(|name| folders.path().join(name));
    operate(&old, &[1], &["backup", "--to", of_main.to_str().unwrap()]).await.unwrap();
    old.admin(1).await.erase_person(ErasePersonRequest { person: "bob".into() }).await.unwrap();
    operate(&old, &[2], &["backup", "--to", of_eu.to_str().unwrap()]).await.unwrap();
    old.stop().await;

    let mut cluster = Cluster::empty(1).await;
    cluster.stop_node(1).await;
    let (config, source) =
        (local_config(cluster.path(), 1).unwrap(), Source { backup: Some(&of_main), ..Source::default() });
    let main = restore_and_start(&mut cluster, config, source).await.unwrap();
    assert_eq!(main.uncompared_cells, ["eu/1".parse().unwrap()]);
    until("main/1 is ready", async || status(cluster.node(1).node()).not_ready.is_empty()).await;

    let config = joining(&cluster, 3, "eu/1").await;
    let source = Source { backup: Some(&of_eu), cluster_id: Some(&main.cluster_id), ..Source::default() };
    restore_and_start(&mut cluster, config.clone(), source).await.unwrap();
    assert!(rejection(&cluster, 3).await.contains("revocations or erasures that were lost"));
    cluster.stop_node(3).await;
    restore(&mut cluster, config.clone(), Source { ignores_directory: true, ..source }).await.unwrap();

    until("the restore is complete", async || cluster.node(3).node().storage.cell().origin.is_none()).await;
    cluster.stop_node(3).await;
    let over_eu = restore(&mut cluster, config, Source { backup: Some(&of_main), ..Source::default() }).await;
    assert!(over_eu.unwrap_err().to_string().contains("node 3 of cell eu/1"));
    cluster.stop().await;
}

/// Restores a node from `source`, and waits until it is ready. Returns the id of its cluster.
async fn restore(
    cluster: &mut Cluster,
    config: Config,
    source: Source<'_>,
) -> Result<String, backup::BackupError> {
    let restored = restore_and_start(cluster, config, source).await?;
    let node = cluster.node(restored.node_id).node();
    until("the node is ready", async || status(node).not_ready.is_empty()).await;
    Ok(restored.cluster_id)
}

async fn restore_and_start(
    cluster: &mut Cluster,
    config: Config,
    source: Source<'_>,
) -> Result<backup::Restored, backup::BackupError> {
    let info = NodeInfo {
        peer_address: config.peer_listen.clone(),
        address: config.listen.clone(),
        ..NodeInfo::default()
    };
    let node_id = config.node_id.unwrap();
    let restored =
        backup::restore_with(source, &config.data_dir, true, node_id, info, &Randomness::from_os()).await?;
    start(cluster, config).await;
    Ok(restored)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_just_started_waits_the_whole_time_before_it_gives_up_a_cell() {
    let mut cluster = two_cells().await;
    cluster.stop_node(1).await;
    let stopped = tokio::time::Instant::now();
    cluster.stop_node(2).await;
    cluster.start_node(1).await;
    let give_up = GiveUpCellRequest { cell: "eu/1".into(), without_backup: true };
    until("it is given up", async || cluster.admin(1).await.give_up_cell(give_up.clone()).await.is_ok())
        .await;
    assert!(stopped.elapsed() >= cluster.node(1).node().timing.alive_within());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cell_forms_the_shards_that_its_backup_lacks_and_never_reuses_a_log_index() {
    let mut cluster = two_cells().await;
    create_in_eu(&cluster, "in-eu").await;
    let folder =
        std::env::var_os("CONCORDAT_WRITE_SAMPLE").map_or(cluster.path().join("backup"), PathBuf::from);
    let mut admin = cluster.admin(2).await;
    assert!(admin.backup(BackupRequest {}).await.unwrap_err().message().contains("too old"));
    let call = async { Ok(admin.backup(request(BackupRequest {})).await?.into_inner()) };
    backup::save(call, &folder).await.unwrap();
    create_in_eu(&cluster, "lost").await;
    assert_eq!(add_shards(&cluster, "eu/1", 2).await.unwrap(), [2, 3]);
    let last_index = status(cluster.node(2).node()).shards[1].last_log_index;

    let give_up = GiveUpCellRequest { cell: "eu/1".into(), without_backup: false };
    let alive = cluster.admin(1).await.give_up_cell(give_up.clone()).await.unwrap_err();
    assert!(alive.message().contains("still responds"), "{alive}");
    cluster.stop_node(2).await;
    until("it is given up", async || cluster.admin(1).await.give_up_cell(give_up.clone()).await.is_ok())
        .await;

    let (config, cluster_id) =
        (joining(&cluster, 3, "eu/1").await, status(cluster.node(1).node()).cluster_id);
    let source = Source { backup: Some(&folder), ..Source::default() };
    let as_whole = restore(&mut cluster, config.clone(), source).await.unwrap_err();
    assert!(as_whole.to_string().contains("--cluster-id"), "{as_whole}");
    let source = Source { cluster_id: Some(&cluster_id), ..source };
    if folder != Path::new(SAMPLE) {
        let foreign = Source { backup: Some(Path::new(SAMPLE)), ignores_directory: true, ..source };
        restore_and_start(&mut cluster, config.clone(), foreign).await.unwrap();
        assert!(rejection(&cluster, 3).await.contains("restore a backup of this cluster"));
        cluster.stop_node(3).await;
    }
    restore(&mut cluster, config, source).await.unwrap();
    assert_eq!(head(&cluster, 3, id("in-eu")).await, Ok(1));
    assert_eq!(head(&cluster, 3, id("lost")).await.unwrap_err(), "GROUP_NOT_FOUND");
    assert!(matches!(cluster.submit(3, create("new")).await, Outcome::Accepted(_)));
    for shard in &status(cluster.node(3).node()).shards[1..] {
        assert!(shard.last_log_index > last_index + 1_000_000, "shard {}", shard.shard);
    }
    join(&mut cluster, 4, "eu/1").await;
    assert_eq!(head(&cluster, 4, id("in-eu")).await, Ok(1));

    // The lost node returns: first cut off from the directory, so that it cannot know that it was given up.
    let into = cluster.path().join("backups");
    let job = ["backup", "--into", into.to_str().unwrap(), "--keep", "1"];
    operate(&cluster, &[3], &job).await.unwrap();
    let old = joining(&cluster, 2, "eu/1").await;
    cluster.stop_node(1).await;
    start(&mut cluster, old).await;
    until("its backup is rejected", async || {
        operate(&cluster, &[2], &job).await.unwrap_err().contains("older than the backup")
    })
    .await;
    let kept = backup::backups_in(&into).unwrap();
    assert_eq!(kept.iter().map(|(_, manifest)| manifest.node_id).collect::<Vec<_>>(), [3]);
    cluster.start_node(1).await;
    until("it knows that it is out", async || status(cluster.node(2).node()).not_ready.contains("removed"))
        .await;
    for command in [&job[..], &["delete-group", "6c6f7374", "--yes"], &["gateways"]] {
        assert!(
            operate(&cluster, &[2], command).await.unwrap_err().contains("not in service"),
            "{command:?}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stored_backup_of_a_cell_restores_the_directory_and_the_cell() {
    let mut cluster = Cluster::empty(1).await;
    cluster.stop_node(1).await;
    let (config, directories) =
        (local_config(cluster.path(), 1).unwrap(), [cluster.path().join("directory")]);
    std::fs::create_dir(&directories[0]).unwrap();
    for name in ["manifest.toml", "shard-0.snapshot"] {
        std::fs::copy(Path::new(SAMPLE).join(name), directories[0].join(name)).unwrap();
    }
    let cluster_id = restore(&mut cluster, config, Source { directories: &directories, ..Source::default() })
        .await
        .unwrap();
    assert!(matches!(cluster.submit(1, create("in-main")).await, Outcome::Accepted(_)));

    let config = joining(&cluster, 5, "eu/1").await;
    let source =
        Source { backup: Some(Path::new(SAMPLE)), cluster_id: Some(&cluster_id), ..Source::default() };
    restore(&mut cluster, config, source).await.unwrap();
    assert_eq!(head(&cluster, 5, id("in-eu")).await, Ok(1));
    assert_eq!(head(&cluster, 1, id("in-eu")).await.unwrap_err(), "WRONG_SHARD");
    cluster.stop().await;
}

/// Returns when the move has ended, and node `old` has erased the shard.
async fn move_shard(cluster: &Cluster, shard: u32, cell: &str, old: u64) {
    let request = MoveShardRequest { shard, cell: cell.into(), may_leave_region: true, ..Default::default() };
    until("the move starts", async || cluster.admin(1).await.move_shard(request.clone()).await.is_ok()).await;
    let old = cluster.node(old).node();
    until("the shard is erased", async || {
        old.storage.is_erased(shard) && status(old).shards_to_erase.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_that_has_moved_leaves_nothing_on_its_old_disk_and_is_not_opened_there_again() {
    let mut cluster = two_cells().await;
    assert!(matches!(cluster.submit(1, create("a-group-that-moves")).await, Outcome::Accepted(_)));
    create_in_eu(&cluster, "in-eu").await;
    let old_disk = cluster.path().join("node-1");
    assert!(is_on_disk(&old_disk, b"a-group-that-moves"));

    move_shard(&cluster, 1, "eu/1", 1).await;
    assert_eq!(head(&cluster, 2, id("a-group-that-moves")).await, Ok(1));
    assert!(!is_on_disk(&old_disk, b"a-group-that-moves"));

    // It is one of the cluster's first shards, which every node of `main/1` opens when it starts.
    cluster.stop_node(1).await;
    let config = local_config(cluster.path(), 1).unwrap();
    start(&mut cluster, config).await;
    until("the node is ready", async || status(cluster.node(1).node()).not_ready.is_empty()).await;
    assert_eq!(cluster.node(1).node().storage.shards(), [0]);
    let back =
        MoveShardRequest { shard: 1, cell: "main/1".into(), may_leave_region: true, ..Default::default() };
    let refused = cluster.admin(1).await.move_shard(back).await.unwrap_err();
    assert!(refused.message().contains("has erased shard 1"), "{refused}");

    let (mut admin, folder) = (cluster.admin(1).await, cluster.path().join("backup"));
    let call = async { admin.backup(request(BackupRequest {})).await.map(tonic::Response::into_inner) };
    assert_eq!(backup::save(call, &folder).await.unwrap().0.shards.len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_that_returns_erases_the_shard_that_has_left_its_cell() {
    let mut cluster = two_cells().await;
    join(&mut cluster, 3, "eu/1").await;
    create_in_eu(&cluster, "a-group-that-moves").await;
    let disk = cluster.path().join("node-3");
    until("the node has the group", async || is_on_disk(&disk, b"a-group-that-moves")).await;
    cluster.admin(1).await.remove(RemoveRequest { node_id: 3 }).await.unwrap();
    cluster.stop_node(3).await;
    move_shard(&cluster, 2, "main/1", 2).await;

    let config = joining(&cluster, 3, "eu/1").await;
    let (peer_address, address) = (config.peer_listen.clone(), config.listen.clone());
    start(&mut cluster, config).await;
    let node = Some(NodeAddress { node_id: 3, peer_address, address, site: String::new() });
    cluster.admin(1).await.add_learner(AddLearnerRequest { node, max_lag: 0 }).await.unwrap();
    let returned = cluster.node(3).node();
    until("the shard is erased", async || {
        returned.storage.is_erased(2) && status(returned).shards_to_erase.is_empty()
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retired_cell_stays_out_until_empty_nodes_start_it_again() {
    let mut cluster = two_cells().await;
    create_in_eu(&cluster, "in-eu").await;
    let retire = RetireCellRequest { cell: "eu/1".into(), lost_shards: vec![2] };
    let refused = cluster.admin(1).await.retire_cell(retire.clone()).await.unwrap_err();
    assert!(refused.message().contains("in service"), "{refused}");

    move_shard(&cluster, 2, "main/1", 2).await;
    cluster.admin(1).await.retire_cell(retire).await.unwrap();
    assert_eq!(Vec::from_iter(cluster.node(1).node().nodes().into_keys()), [1]);
    assert_eq!(head(&cluster, 1, id("in-eu")).await, Ok(1));
    cluster.stop_node(2).await;

    join(&mut cluster, 3, "eu/1").await;
    until("a shard is added", async || {
        add_shards(&cluster, "eu/1", 1).await.is_ok_and(|shards| shards == [3])
    })
    .await;
    cluster.stop().await;
}

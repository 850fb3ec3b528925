//! What one stopped node holds becomes a backup, and the node stays as it was.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use openraft::storage::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;
use ordering_service::{
    backup::{inspect, recover, restore},
    storage::Storage,
    types::NodeInfo,
};
use service_kit::rng::Randomness;

use crate::support::{SHARD, append_stored, apply, blank, crash_copy, history, open, options};

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let of = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), fs::read(path).unwrap())]),
    };
    paths.flat_map(of).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_a_follower_stored_and_never_applied_are_recovered_and_can_be_found() {
    let (directory, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut options = options().0;
    options.segment_bytes = 16 << 10;
    let storage = Storage::open(directory.path(), options).unwrap();
    storage.set_cluster("old", 1).unwrap();
    let (mut listing, mut shard) = (storage.shard(0).unwrap(), storage.shard(SHARD).unwrap());
    let history = history(3, 20, 1000);
    for entry in &history {
        append_stored(&mut shard.log, vec![entry.clone()]).await;
    }
    apply(&mut shard.state_machine, history[..40].to_vec()).await;
    shard.state_machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let refused = inspect(crash_copy(directory.path()).path()).await.unwrap_err();
    assert!(refused.to_string().contains("never received shard 0"), "{refused}");
    // The directory has not heard of the groups.
    append_stored(&mut listing.log, vec![blank(0)]).await;
    let crashed = crash_copy(directory.path());
    let before = files(crashed.path());

    let backup = elsewhere.path().join("backup");
    let (found, _) = recover(crashed.path(), &backup).await.unwrap();
    assert_eq!(inspect(crashed.path()).await.unwrap(), found);
    assert!(files(crashed.path()) == before, "the node's data were changed");
    let of_shard = &found.shards[SHARD as usize];
    assert_eq!((of_shard.last_index, of_shard.unconfirmed, of_shard.newest_ms), (63, 24, 1063));
    assert_eq!(found.groups_relisted, 3);

    let new = elsewhere.path().join("new");
    restore(&backup, &new, false, 1, NodeInfo::default(), &Randomness::from_os()).await.unwrap();
    apply(&mut shard.state_machine, history).await;
    let restored = open(&new);
    for group in ["group 0", "group 1", "group 2"].map(str::as_bytes) {
        let entries = restored.shard(SHARD).unwrap().reader.entries(group, 0, 100, usize::MAX).unwrap();
        assert_eq!(entries.len(), 21);
        assert_eq!(entries, shard.reader.entries(group, 0, 100, usize::MAX).unwrap());
        assert_eq!(restored.shard(0).unwrap().reader.locate(group).unwrap(), Some(SHARD));
    }
}

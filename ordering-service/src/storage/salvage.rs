//! Everything that one stopped node knows, without its cluster.
//!
//! An entry is committed once a majority has stored it, and a follower hears of that only later. So the end of the log, which the node has
//! not applied, may hold submissions that clients were told are accepted, and all of the log is applied here. That would be wrong for a
//! node that returns to its cluster, so it is done in a copy. The copy takes little space: files that are never written again are links.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::Path,
    sync::Arc,
};

use concordat_proto::ordering::v1::{AssignGroup, Catalogue, Command, command};
use openraft::EntryPayload;
use prost::Message;

use super::{
    DiskIdentity, LogEntry, LogId, Storage, StorageError, StorageOptions,
    cell::DiskCell,
    folder,
    limits::{APPLY_BATCH_BYTES, APPLY_BATCH_ENTRIES, APPLY_READ_ENTRIES},
    log::segments::written_again,
    state::{
        apply::{Committed, apply},
        shard::ShardState,
    },
};
use crate::{
    catalogue::{CellName, moves::is_served_by},
    types::{DIRECTORY, NodeId, Proposed, ShardId},
};

/// What a stopped node holds.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Salvaged {
    pub cluster_id: String,
    pub node_id: NodeId,
    pub data_shards: u32,
    pub shards: Vec<SalvagedShard>,
    /// Groups that the node's directory did not list yet, and that were added to it.
    pub groups_relisted: u64,
}

/// How far a stopped node's Raft log of one shard goes.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct SalvagedShard {
    pub shard: ShardId,
    /// Term and index of the last entry. Of two nodes, the one with the higher pair holds more.
    pub last_term: u64,
    pub last_index: u64,
    /// Entries at the end that the node did not know to be committed.
    pub unconfirmed: u64,
    /// When the newest command in the log was proposed, in milliseconds since 1970. 0 if the log has none.
    pub newest_ms: u64,
    pub voters: Vec<NodeId>,
}

/// A private copy of a stopped node's storage, with all of its log applied.
pub(crate) struct Salvage {
    pub(crate) storage: Storage,
    pub(crate) found: Salvaged,
    pub(crate) cell: CellName,
    pub(crate) catalogue: Option<Catalogue>,
    /// Keeps the node from starting, and from deleting what the copy links to.
    lock: Option<File>,
}

impl Salvage {
    /// Makes the copy in `scratch`. Only reads `data_dir`.
    pub(crate) fn open(data_dir: &Path, scratch: &Path) -> Result<Self, StorageError> {
        let Some(DiskIdentity { node_id, disk_id, cluster: Some(cluster) }) = DiskIdentity::read(data_dir)?
        else {
            return Err(StorageError::Invalid(format!(
                "{} contains no cluster data: specify the data directory of a node (it has a file named `marker`)",
                data_dir.display()
            )));
        };
        let lock = folder::lock_shared(data_dir)?;
        copy(data_dir, scratch).map_err(|error| {
            StorageError::file(&format!("copying {} to", data_dir.display()), scratch, &error)
        })?;
        // Failures are returned, and need not end the process.
        let options = StorageOptions { on_fatal: Arc::new(|_| {}), ..StorageOptions::new(node_id, disk_id) };
        let storage = Storage::open(scratch, options)?;
        let data_shards = cluster.data_shards;
        let (cell, mut shards) =
            (DiskCell::read(data_dir)?.name, vec![apply_log(&*storage.0.state(DIRECTORY)?)?]);
        let catalogue = storage.shard(DIRECTORY)?.reader.catalogue()?;
        let data: Vec<ShardId> = match &catalogue {
            Some(catalogue) => {
                let served = catalogue.shards.iter().filter(|shard| is_served_by(shard, cell.as_str()));
                served.map(|shard| shard.shard).collect()
            }
            None if cell.is_main() => (1..=data_shards).collect(),
            None => {
                return Err(StorageError::Invalid(format!(
                    "this node never joined cell {cell}: recover another node"
                )));
            }
        };
        let mut groups_relisted = 0;
        for shard in data {
            shards.push(apply_log(&*storage.0.state(shard)?)?);
            groups_relisted += relist(&storage, shard, catalogue.as_ref())?;
        }
        let found =
            Salvaged { cluster_id: cluster.cluster_id, node_id, data_shards, shards, groups_relisted };
        Ok(Salvage { storage, found, cell, catalogue, lock })
    }

    /// Completes when the copy can be deleted.
    pub(crate) async fn close(self) -> Salvaged {
        let Salvage { storage, found, lock, .. } = self;
        let closed = storage.closed();
        drop(storage);
        closed.await;
        drop(lock);
        found
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let from = fs::canonicalize(from)?;
    // Not `fs::copy`: the copy must be writable even if the original is not.
    let copy_file =
        |from: &Path, to: &Path| io::copy(&mut File::open(from)?, &mut File::create(to)?).map(drop);
    for folder in ["db", "log"] {
        fs::create_dir_all(to.join(folder))?;
        let names = fs::read_dir(from.join(folder))?.map(|entry| Ok(entry?.file_name()));
        let names = names.collect::<io::Result<Vec<_>>>()?;
        let is_written = written_again(&names);
        let is_immutable = |name: &OsStr| match folder {
            "db" => Path::new(name).extension().is_some_and(|extension| extension == "sst"),
            _ => !is_written(name),
        };
        // Closing another descriptor of the lock file would release the lock.
        for name in names.iter().filter(|name| *name != "LOCK") {
            let (from, to) = (from.join(folder).join(name), to.join(folder).join(name));
            if from.is_file() && !(is_immutable(name) && symlink(&from, &to).is_ok()) {
                copy_file(&from, &to)?;
            }
        }
    }
    ["synced", "marker"].iter().try_for_each(|name| copy_file(&from.join(name), &to.join(name)))
}

fn apply_log(state: &ShardState) -> Result<SalvagedShard, StorageError> {
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let confirmed = index(state.last_applied()).max(index(state.log.committed()));
    loop {
        let next = state.position().next_index();
        let entries = state.log.read(next..next + APPLY_READ_ENTRIES, APPLY_BATCH_BYTES)?;
        match entries.first() {
            Some(first) if first.log_id.index != next => {
                let what = format!("the log of shard {}", state.shard);
                return Err(StorageError::Corrupt { what, detail: format!("entry {next} is missing") });
            }
            // Entries of an older term behind a snapshot were replaced in the cluster.
            Some(first) if Some(first.log_id) > state.last_applied() => apply_all(state, entries)?,
            _ => break,
        }
    }
    let position = state.position();
    let Some(last) = position.last_applied else {
        return Err(StorageError::Invalid(format!(
            "this node never received shard {}: recover another node, or restore a backup",
            state.shard
        )));
    };
    let mut newest_ms = 0;
    for at in (last.index.saturating_sub(APPLY_READ_ENTRIES)..=last.index).rev() {
        let entry = state.log.read(at..at + 1, usize::MAX)?.pop();
        if let Some(EntryPayload::Normal(proposed)) = entry.map(|entry| entry.payload) {
            newest_ms = proposed.at_ms;
            break;
        }
    }
    Ok(SalvagedShard {
        shard: state.shard,
        last_term: last.leader_id.term,
        last_index: last.index,
        unconfirmed: last.index.saturating_sub(confirmed),
        newest_ms,
        voters: position.membership.voter_ids().collect(),
    })
}

fn apply_all(state: &ShardState, entries: Vec<LogEntry>) -> Result<(), StorageError> {
    let entries: Vec<_> = entries.into_iter().map(|entry| Committed { entry, wanted: false }).collect();
    apply(state, &entries).map(drop)
}

/// Shards replicate independently, so a node may hold a group that its directory does not list yet. Nobody would find that group: adds
/// those of one shard to the directory, and counts them.
fn relist(storage: &Storage, shard: ShardId, catalogue: Option<&Catalogue>) -> Result<u64, StorageError> {
    let (directory, groups) = (storage.shard(DIRECTORY)?.reader, storage.shard(shard)?.reader);
    let (mut after, mut relisted) = (None, 0);
    loop {
        let page = groups.groups_after(after.as_deref(), APPLY_BATCH_ENTRIES)?;
        let (Some((last, ..)), Some(mut log_id)) = (page.last(), directory.last_applied()) else {
            return Ok(relisted);
        };
        after = Some(last.clone());
        let mut entries = Vec::new();
        for (group_id, ..) in page {
            let has_tag = catalogue.is_some_and(|catalogue| catalogue.shard_by_tag(&group_id).is_some());
            if !has_tag && directory.locate(&group_id)?.is_none() {
                let command = Some(command::Command::AssignGroup(AssignGroup {
                    group_id,
                    shard,
                    ..Default::default()
                }));
                let proposed = Proposed::new(0, Command { command }.encode_to_vec().into());
                log_id.index += 1;
                entries.push(LogEntry { log_id, payload: EntryPayload::Normal(proposed) });
            }
        }
        relisted += entries.len() as u64;
        apply_all(&directory.state, entries)?;
    }
}

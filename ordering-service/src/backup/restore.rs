//! The first node of a new cluster, or of a lost cell, out of a backup.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use concordat_proto::ordering::v1::CellState;
use service_kit::{
    clock::{SystemClock, WallClock},
    rng::Randomness,
};

use super::{BackupError, Manifest, ShardFile, lineage};
use crate::{
    catalogue::{CellName, index_after_loss, rules::moved_in_since},
    limits::RESTORE_CHUNK_BYTES,
    storage::{
        DiskIdentity, Storage, StorageError, StorageOptions, Summary,
        cell::{DiskCell, Origin, Stage},
        folder::{occupant, replace},
        snapshot::DirectoryFacts,
        types::Membership,
    },
    types::{DIRECTORY, NodeId, NodeInfo, ShardId},
};

/// What came of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    pub cluster_id: String,
    /// Its only voter so far.
    pub node_id: NodeId,
    pub cell: CellName,
    /// The cluster that was backed up.
    pub former_cluster_id: String,
    /// For `main/1`: the cells whose copies of the directory were not compared, and may be newer than the restored one.
    pub uncompared_cells: Vec<CellName>,
}

/// What is restored.
#[derive(Debug, Clone, Copy, Default)]
pub struct Source<'a> {
    /// The backup with the data shards. `None` only if `main/1` is lost without a backup.
    pub backup: Option<&'a Path>,
    /// For `main/1`: backups of other cells. The newest directory among all the backups is restored.
    pub directories: &'a [PathBuf],
    /// For any other cell: the running cluster that it returns to.
    pub cluster_id: Option<&'a str>,
    /// Go on even if the directory disagrees with the backup. With `cluster_id`, it may lack revocations or moves that the backup knows.
    /// For `main/1`, it may list a shard that has moved in since.
    pub ignores_directory: bool,
}

/// A checked [`Source`].
struct Plan<'a> {
    /// `None` for a new cluster.
    cluster_id: Option<&'a str>,
    data_shards: u32,
    /// `None` for a cluster without a catalogue.
    cell: Option<CellName>,
    /// Each shard, and the backup that it is taken from.
    shards: Vec<(ShardId, &'a Path)>,
    origin: Origin,
    uncompared_cells: Vec<CellName>,
}

impl<'a> Plan<'a> {
    fn of(
        Source { backup, directories, cluster_id, ignores_directory }: Source<'a>,
    ) -> Result<Self, BackupError> {
        let unsuitable = |message: String| Err(BackupError::Unsuitable(message));
        let whole = backup.map(|path| Ok((path, Manifest::verified(path)?)));
        let others =
            directories.iter().map(|path| Ok((path.as_path(), Manifest::with_verified_directory(path)?)));
        let all = whole.into_iter().chain(others).collect::<Result<Vec<_>, BackupError>>()?;
        let Some((first_path, first)) = all.first() else {
            return unsuitable("no backup was named: use --from".into());
        };
        let cell = if backup.is_some() { first.cell() } else { CellName::default() };
        let data = first.shards.iter().filter(|file| file.shard != DIRECTORY);
        let mut shards: Vec<_> = data.filter_map(|file| Some((file.shard, backup?))).collect();
        let directory = match (cell.is_main(), cluster_id) {
            (true, Some(_)) => {
                return unsuitable(format!(
                    "a backup of {cell} starts a new cluster: leave out --cluster-id"
                ));
            }
            (false, None) => {
                return unsuitable(format!(
                    "this backup has only cell {cell}: add --cluster-id with the id that `admin status` shows. If main/1 is lost too, \
                     restore it first, and pass this backup as --directory-from"
                ));
            }
            (false, Some(_)) if !directories.is_empty() => {
                return unsuitable(format!(
                    "cell {cell} gets the directory from its cluster: leave out --directory-from"
                ));
            }
            (false, Some(_)) => *first_path,
            (true, None) => newest_directory(&all)?,
        };
        let has_catalogue = all.iter().any(|(_, manifest)| manifest.cell.is_some());
        let facts = if has_catalogue {
            DirectoryFacts::of(chunks(directory, DIRECTORY)?)?
        } else {
            Default::default()
        };
        let catalogue = facts.catalogue.unwrap_or_default();
        let origin = Origin {
            cluster_id: first.cluster_id.clone(),
            last_restriction: facts.last_restriction,
            catalogue_version: catalogue.version,
            tags: shards
                .iter()
                .filter_map(|(shard, _)| Some(catalogue.shard(*shard)?.tag.to_vec()))
                .collect(),
            ignores_directory,
        };
        let mut uncompared_cells = Vec::new();
        if cell.is_main() {
            let restored: Vec<_> = shards.iter().map(|(shard, _)| *shard).collect();
            if let Some(lacking) = moved_in_since(&catalogue, cell.as_str(), &restored)
                && backup.is_some()
                && !ignores_directory
            {
                return unsuitable(format!(
                    "the backup lacks shard {}, which has moved from {} to {cell}: restore a backup that has it, or accept the loss of its \
                     groups with --ignore-directory",
                    lacking.shard, lacking.previous_cell
                ));
            }
            shards.push((DIRECTORY, directory));
            let cells = catalogue.cells.iter().filter(|cell| cell.state() != CellState::Retired);
            uncompared_cells.extend(cells.filter_map(|cell| cell.name.parse::<CellName>().ok()));
            uncompared_cells.retain(|cell| !cell.is_main() && all.iter().all(|(_, of)| of.cell() != *cell));
        }
        let cell = has_catalogue.then_some(cell);
        Ok(Self { cluster_id, data_shards: first.data_shards, cell, shards, origin, uncompared_cells })
    }

    /// Even with `--yes`, a backup must not replace data that it cannot be a backup of.
    fn check_replaces(&self, data_dir: &Path) -> Result<(), BackupError> {
        // Damaged data may be replaced, and so may a restore that never joined its cluster.
        let (Ok(Some(DiskIdentity { node_id, cluster: Some(cluster), .. })), Ok(disk)) =
            (DiskIdentity::read(data_dir), DiskCell::read(data_dir))
        else {
            return Ok(());
        };
        let (cell, found) = (self.cell.clone().unwrap_or_default(), cluster.cluster_id);
        // A restore of main/1 draws a cluster id, so a second attempt finds one that no backup has.
        let is_own_cluster = lineage::are_related(&self.origin.cluster_id, &found);
        if disk.stage != Stage::Member || (disk.name == cell && is_own_cluster) {
            return Ok(());
        }
        Err(BackupError::Unsuitable(format!(
            "{} contains node {node_id} of cell {} in cluster {found}, but the backup has cell {cell} of cluster {}: check --from and \
             --data-dir, or empty the directory if that node's data is no longer needed",
            data_dir.display(),
            disk.name,
            self.origin.cluster_id
        )))
    }
}

fn newest_directory<'a>(backups: &[(&'a Path, Manifest)]) -> Result<&'a Path, BackupError> {
    let (mut newest, cluster_id) = ((0, backups[0].0), &backups[0].1.cluster_id);
    for (path, manifest) in backups.iter().filter(|_| backups.len() > 1) {
        if manifest.cluster_id != *cluster_id {
            return Err(BackupError::Unsuitable(format!(
                "{} is a backup of cluster {}, not of {cluster_id}: use backups of one cluster",
                path.display(),
                manifest.cluster_id
            )));
        }
        newest = newest.max((Summary::last_index(chunks(path, DIRECTORY)?)?, path));
    }
    Ok(newest.1)
}

/// Where the new data gathers, in the data directory: that may be a volume of its own, which nothing can be moved into from outside.
const UNFINISHED: &str = "restoring";

/// Fills `data_dir` with the data of a node that is the only voter of a new cluster. The cluster has another id than the one that was backed
/// up, so that their nodes do not mix. The address and the site of the node are `info`'s. What another node has there is deleted in the end,
/// if it `may_delete`; files of others stay.
///
/// # Errors
/// The backup is damaged, or a node has data in the directory. Everything there is as it was then.
pub async fn restore(
    backup: &Path,
    data_dir: &Path,
    may_delete: bool,
    node_id: NodeId,
    info: NodeInfo,
    randomness: &Randomness,
) -> Result<Restored, BackupError> {
    let source = Source { backup: Some(backup), ..Source::default() };
    restore_with(source, data_dir, may_delete, node_id, info, randomness).await
}

/// Like [`restore`], for a cluster with regions. The node of a cell other than `main/1` is the only voter of that cell's shards, and
/// joins its cluster when it starts.
pub async fn restore_with(
    source: Source<'_>,
    data_dir: &Path,
    may_delete: bool,
    node_id: NodeId,
    info: NodeInfo,
    randomness: &Randomness,
) -> Result<Restored, BackupError> {
    let plan = Plan::of(source)?;
    let unfinished = data_dir.join(UNFINISHED);
    plan.check_replaces(data_dir)?;
    if !may_delete {
        check_vacant(data_dir)?;
    }
    let clear = || match fs::remove_dir_all(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(BackupError::io("removing", &unfinished)(error))
        }
        _ => Ok(()),
    };
    clear()?;
    let restored = async {
        let cluster_id = fill(&unfinished, &plan, node_id, info, randomness).await?;
        replace(&unfinished, data_dir)?;
        Ok(Restored {
            cluster_id,
            node_id,
            cell: plan.cell.clone().unwrap_or_default(),
            former_cluster_id: plan.origin.cluster_id.clone(),
            uncompared_cells: plan.uncompared_cells.clone(),
        })
    };
    let restored = restored.await;
    if restored.is_err() {
        // Why it failed is worth more than that this fails, too.
        let _ = clear();
    }
    restored
}

/// Fails if a node has data in the directory.
pub fn check_vacant(data_dir: &Path) -> Result<(), BackupError> {
    let occupied = |occupant| Err(BackupError::Occupied { path: data_dir.display().to_string(), occupant });
    // An attempt that was cut short while it replaced what was there need not ask again.
    let is_begun = data_dir.join(UNFINISHED).join("marker").exists() && !data_dir.join("marker").exists();
    occupant(data_dir).filter(|_| !is_begun).map_or(Ok(()), occupied)
}

/// Begins a node's storage with everything that is in the backup. Gives the id of its cluster.
async fn fill(
    directory: &Path,
    plan: &Plan<'_>,
    node_id: NodeId,
    info: NodeInfo,
    randomness: &Randomness,
) -> Result<String, BackupError> {
    let cluster_id = plan
        .cluster_id
        .map_or_else(|| lineage::successor_of(&plan.origin.cluster_id, randomness), str::to_owned);
    let storage = Storage::open(directory, StorageOptions::new(node_id, randomness.bytes()))?;
    storage.set_cluster(&cluster_id, plan.data_shards)?;
    if let Some(name) = plan.cell.clone() {
        storage.set_cell(DiskCell {
            name,
            generation: 0,
            stage: Stage::Restored,
            origin: Some(plan.origin.clone()),
        })?;
    }
    let info = NodeInfo { disk_id: storage.marker().disk_id, ..info };
    let members = Membership::new(vec![[node_id].into()], BTreeMap::from([(node_id, info)]))
        .map_err(|error| StorageError::Invalid(error.to_string()))?;
    let min_index = if plan.cluster_id.is_some() { index_after_loss(SystemClock.now_ms()) } else { 0 };
    for (shard, backup) in &plan.shards {
        storage.restore(*shard, chunks(backup, *shard)?, members.clone(), min_index).await?;
    }
    let closed = storage.closed();
    drop(storage);
    closed.await;
    Ok(cluster_id)
}

/// A shard's snapshot, piece by piece.
pub(super) fn chunks(
    backup: &Path,
    shard: ShardId,
) -> Result<impl Iterator<Item = Result<Bytes, StorageError>>, BackupError> {
    let path = backup.join(ShardFile::name(shard));
    let mut file = File::open(&path).map_err(BackupError::io("reading", &path))?;
    Ok(std::iter::from_fn(move || {
        let mut chunk = vec![0; RESTORE_CHUNK_BYTES];
        match read(&mut file, &mut chunk) {
            Ok(0) => None,
            Ok(length) => {
                chunk.truncate(length);
                Some(Ok(chunk.into()))
            }
            Err(error) => Some(Err(StorageError::Io {
                what: format!("reading {}", path.display()),
                detail: error.to_string(),
            })),
        }
    }))
}

fn read(file: &mut File, chunk: &mut [u8]) -> io::Result<usize> {
    loop {
        match file.read(chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

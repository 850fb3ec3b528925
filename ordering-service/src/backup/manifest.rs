//! What belongs to a backup.

use std::{
    fs::{self, File},
    io::{Read, Write},
    path::Path,
};

use concordat_proto::ordering::v1::BackupHead;
use serde::{Deserialize, Serialize};

use super::BackupError;
use crate::{
    catalogue::CellName,
    limits::{MANIFEST_BYTES, RESTORE_CHUNK_BYTES},
    types::{DIRECTORY, ShardId},
};

const FILE: &str = "manifest.toml";
/// The version of a backup of a whole cluster, and that of a backup of one cell.
const WHOLE: u32 = 1;
const OF_A_CELL: u32 = 2;

/// The content of `manifest.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Version of the layout.
    pub version: u32,
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// The node that was asked.
    pub node_id: u64,
    /// Data shards beside the directory, when the cluster was formed.
    pub data_shards: u32,
    /// In version 2: the cell whose data shards the backup has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellName>,
    /// In version 2: the cells that it does not cover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_cells: Vec<CellName>,
    pub shards: Vec<ShardFile>,
}

/// One shard's file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardFile {
    pub shard: ShardId,
    /// Length of the file.
    pub bytes: u64,
    pub crc32: u32,
}

impl Manifest {
    /// The manifest of a backup that has no shards yet.
    pub(super) fn new(head: BackupHead) -> Result<Self, BackupError> {
        let BackupHead { cluster_id, node_id, data_shards, cell, other_cells } = head;
        let parse = |name: String| name.parse().map_err(BackupError::Damaged);
        let cell = Some(cell).filter(|name| !name.is_empty()).map(parse).transpose()?;
        let other_cells = other_cells.into_iter().map(parse).collect::<Result<_, _>>()?;
        let version = if cell.is_some() { OF_A_CELL } else { WHOLE };
        Ok(Self { version, cluster_id, node_id, data_shards, cell, other_cells, shards: Vec::new() })
    }

    /// The cell that was backed up. A whole cluster is `main/1`.
    pub fn cell(&self) -> CellName {
        self.cell.clone().unwrap_or_default()
    }

    /// Every shard is there, once.
    fn check(&self) -> Result<(), BackupError> {
        let mut shards: Vec<ShardId> = self.shards.iter().map(|file| file.shard).collect();
        shards.sort_unstable();
        // With cells, any data shard may have moved away.
        let last = if self.cell.is_none() { self.data_shards } else { 0 };
        let has_first = shards.iter().copied().take(last as usize + 1).eq(0..=last);
        let is_complete = match (self.version, &self.cell) {
            (WHOLE, None) => has_first && shards.last() == Some(&last),
            (OF_A_CELL, Some(_)) => has_first,
            _ => false,
        };
        match is_complete && shards.is_sorted_by(|a, b| a < b) {
            true => Ok(()),
            false => Err(BackupError::Damaged(format!(
                "expected version {WHOLE} or {OF_A_CELL} and the shards 0 to {last}, got version {} and the shards {shards:?}",
                self.version
            ))),
        }
    }

    /// Reads the manifest of a backup, and nothing else.
    pub(super) fn read(folder: &Path) -> Result<Self, BackupError> {
        let path = folder.join(FILE);
        let mut text = String::new();
        let read = File::open(&path).and_then(|file| file.take(MANIFEST_BYTES).read_to_string(&mut text));
        read.map_err(BackupError::io("reading", &path))?;
        let manifest: Self =
            toml::from_str(&text).map_err(|error| BackupError::Damaged(format!("{FILE}: {error}")))?;
        manifest.check()?;
        Ok(manifest)
    }

    /// Whether every file is there with its length. Their content is not read.
    pub(super) fn has_files(&self, folder: &Path) -> bool {
        let bytes = |shard| fs::metadata(folder.join(ShardFile::name(shard))).ok().map(|file| file.len());
        self.shards.iter().all(|file| bytes(file.shard) == Some(file.bytes))
    }

    /// Reads the manifest of a backup, and every file that it names.
    pub fn verified(folder: &Path) -> Result<Self, BackupError> {
        let manifest = Self::read(folder)?;
        for file in &manifest.shards {
            file.verify(folder)?;
        }
        Ok(manifest)
    }

    /// Reads the manifest of a backup, and only the file of the directory, so that a region's groups need not leave it.
    pub(super) fn with_verified_directory(folder: &Path) -> Result<Self, BackupError> {
        let manifest = Self::read(folder)?;
        manifest
            .shards
            .iter()
            .filter(|file| file.shard == DIRECTORY)
            .try_for_each(|file| file.verify(folder))?;
        Ok(manifest)
    }

    /// Writes the manifest, synced.
    pub(super) fn write(&self, folder: &Path) -> Result<(), BackupError> {
        self.check()?;
        let path = folder.join(FILE);
        let text = toml::to_string(self).map_err(|error| BackupError::Damaged(error.to_string()))?;
        let write = || {
            let mut file = File::create(&path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(BackupError::io("writing", &path))
    }
}

/// Whether a backup can have a file of this name.
pub(super) fn is_own(name: &str) -> bool {
    name == FILE || (name.starts_with("shard-") && name.ends_with(".snapshot"))
}

impl ShardFile {
    /// The name of a shard's file.
    pub(super) fn name(shard: ShardId) -> String {
        format!("shard-{shard}.snapshot")
    }

    fn verify(&self, folder: &Path) -> Result<(), BackupError> {
        let path = folder.join(Self::name(self.shard));
        let bytes = fs::metadata(&path).map_err(BackupError::io("reading", &path))?.len();
        let mut crc32 = crc32fast::Hasher::new();
        let mut file = File::open(&path).map_err(BackupError::io("reading", &path))?;
        let mut chunk = vec![0; RESTORE_CHUNK_BYTES];
        loop {
            match file.read(&mut chunk).map_err(BackupError::io("reading", &path))? {
                0 => break,
                read => crc32.update(&chunk[..read]),
            }
        }
        let crc32 = crc32.finalize();
        match (bytes, crc32) == (self.bytes, self.crc32) {
            true => Ok(()),
            false => Err(BackupError::Damaged(format!(
                "{} has {bytes} bytes with the checksum {crc32:08x}, expected {} with {:08x}",
                path.display(),
                self.bytes,
                self.crc32
            ))),
        }
    }
}

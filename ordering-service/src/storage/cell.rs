//! The cell that a disk belongs to, in a file beside the marker. A disk without the file belongs to `main/1`.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use super::{StorageError, marker::replace_file};
use crate::catalogue::CellName;

pub(super) const FILE: &str = "cell";

/// The content of the file, as TOML.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskCell {
    pub name: CellName,
    /// The cell's generation when this disk joined it.
    pub generation: u64,
    pub stage: Stage,
    /// Present only until the restore is complete, so that older versions can read the file afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// The backup that a disk was restored from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Origin {
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// The number of the last revocation or erasure in the backup's copy of the directory.
    pub last_restriction: u64,
    /// The version of the catalogue in that copy.
    pub catalogue_version: u64,
    /// The tags of the backup's data shards.
    pub tags: Vec<Vec<u8>>,
    /// `restore --ignore-directory`.
    pub ignores_directory: bool,
}

/// How far a restored node has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The data is as it was in the backup.
    Restored,
    /// The node may join its cell, and has yet to compare its shards with the directory.
    Prepared,
    /// The node was not restored, or its restore is complete.
    #[default]
    Member,
}

impl DiskCell {
    pub(crate) fn read(directory: &Path) -> Result<Self, StorageError> {
        let path = directory.join(FILE);
        match fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| StorageError::Corrupt {
                what: path.display().to_string(),
                detail: error.message().to_owned(),
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(StorageError::file("reading", &path, &error)),
        }
    }

    /// Durable when it returns.
    pub(super) fn write(&self, directory: &Path) -> Result<(), StorageError> {
        let text = toml::to_string(self).map_err(|error| StorageError::Invalid(error.to_string()))?;
        replace_file(directory, FILE, text.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_read_and_written() {
        let (dir, sample) =
            (tempfile::tempdir().unwrap(), "name = \"eu/2\"\ngeneration = 7\nstage = \"prepared\"\n");
        assert!(DiskCell::read(dir.path()).unwrap().name.is_main());
        let cell =
            DiskCell { name: "eu/2".parse().unwrap(), generation: 7, stage: Stage::Prepared, origin: None };
        cell.write(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), sample);
        assert_eq!(DiskCell::read(dir.path()).unwrap(), cell);

        let restored = "\n[origin]\ncluster_id = \"c\"\nlast_restriction = 4\ncatalogue_version = 0\ntags = [[1, 2]]\nignores_directory = false\n";
        let origin = Origin {
            cluster_id: "c".into(),
            last_restriction: 4,
            tags: vec![vec![1, 2]],
            ..Origin::default()
        };
        let cell = DiskCell { origin: Some(origin), ..cell };
        cell.write(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), [sample, restored].concat());
        assert_eq!(DiskCell::read(dir.path()).unwrap(), cell);

        fs::write(dir.path().join(FILE), &sample[..12]).unwrap();
        assert!(matches!(DiskCell::read(dir.path()), Err(StorageError::Corrupt { .. })));
    }
}

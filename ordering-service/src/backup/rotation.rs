//! A folder of backups, each named for the moment at which it was begun. Several clusters may share one.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use time::{OffsetDateTime, UtcOffset};

use super::{BackupError, Manifest, partial, restore::chunks};
use crate::{catalogue::CellName, storage::Summary, types::DIRECTORY};

/// A moment as a name: in the order of time, without characters that some file system refuses. To the second, in UTC.
pub fn stamp(now_ms: u64) -> String {
    let seconds = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
    let at = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let at = at.to_offset(UtcOffset::UTC);
    let (date, time) = (at.date(), at.time());
    format!(
        "{:04}-{:02}-{:02}T{:02}{:02}{:02}Z",
        date.year(),
        u8::from(date.month()),
        date.day(),
        time.hour(),
        time.minute(),
        time.second()
    )
}

/// `2026-01-31T040000Z`, and nothing that a person would name a folder.
fn is_stamp(name: &str) -> bool {
    let pattern = "0000-00-00T000000Z";
    let fits = |(is, like): (char, char)| if like == '0' { is.is_ascii_digit() } else { is == like };
    name.len() == pattern.len() && name.chars().zip(pattern.chars()).all(fits)
}

/// The entries of a folder that are named by a stamp and `suffix`, oldest first.
fn stamped(folder: &Path, suffix: &str) -> Result<Vec<PathBuf>, BackupError> {
    let list = || -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_name().to_str().and_then(|name| name.strip_suffix(suffix)).is_some_and(is_stamp) {
                paths.push(entry.path());
            }
        }
        paths.sort_unstable();
        Ok(paths)
    };
    list().map_err(BackupError::io("reading", folder))
}

/// Deletes what killed runs left in a folder. Gives each leftover that was deleted, or could not be.
pub fn remove_abandoned(folder: &Path) -> Result<Vec<(PathBuf, io::Result<()>)>, BackupError> {
    let remove = |path: PathBuf| match partial::remove_if_abandoned(&path) {
        Ok(is_removed) => is_removed.then_some((path, Ok(()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => Some((path, Err(error))),
    };
    Ok(stamped(folder, partial::SUFFIX)?.into_iter().filter_map(remove).collect())
}

/// The complete backups in a folder, oldest first.
pub fn backups_in(folder: &Path) -> Result<Vec<(PathBuf, Manifest)>, BackupError> {
    let complete = |path: PathBuf| {
        let manifest = Manifest::read(&path).ok().filter(|manifest| manifest.has_files(&path))?;
        Some((path, manifest))
    };
    Ok(stamped(folder, "")?.into_iter().filter_map(complete).collect())
}

/// Finds a backup among the `earlier` ones that proves that `made` comes from a node whose cell was given up and restored. Such a node
/// cannot know that while it is cut off. Both its directory and its data are then behind, whereas a node in service never has older data
/// than an earlier backup, and a restored one never has an older directory.
pub fn superseding<'a>(
    earlier: &'a [(PathBuf, Manifest)],
    made: &Path,
    manifest: &Manifest,
) -> Option<&'a Path> {
    let index = |backup: &Path, shard| Summary::last_index(chunks(backup, shard).ok()?).ok();
    let is_ahead =
        |other: &Path, shard| index(made, shard).is_some_and(|own| index(other, shard) > Some(own));
    let supersedes = |(path, other): &&(PathBuf, Manifest)| {
        (&other.cluster_id, other.cell()) == (&manifest.cluster_id, manifest.cell())
            && is_ahead(path, DIRECTORY)
            && manifest.shards.iter().any(|file| file.shard != DIRECTORY && is_ahead(path, file.shard))
    };
    earlier.iter().rfind(supersedes).map(|(path, _)| path.as_path())
}

/// What [`keep_newest`] did.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rotated {
    pub deleted: Vec<PathBuf>,
    /// Backups of other clusters or cells, and folders that are not complete backups. They neither count nor go.
    pub others: Vec<PathBuf>,
}

/// Deletes all but the newest `keep` backups of one cell of the cluster `cluster_id`. The backup `made` always stays: its name is old if a clock was
/// wrong.
pub fn keep_newest(
    folder: &Path,
    (cluster_id, cell): (&str, &CellName),
    keep: usize,
    made: &Path,
) -> Result<Rotated, BackupError> {
    let is_own = |path: &PathBuf| {
        Manifest::read(path).is_ok_and(|manifest| {
            manifest.cluster_id == cluster_id && manifest.cell() == *cell && manifest.has_files(path)
        })
    };
    let (mut deleted, others): (Vec<_>, Vec<_>) = stamped(folder, "")?.into_iter().partition(is_own);
    deleted.truncate(deleted.len().saturating_sub(keep));
    deleted.retain(|path| path != made);
    deleted.iter().try_for_each(|path| partial::discard(path))?;
    Ok(Rotated { deleted, others })
}

#[cfg(test)]
mod tests {
    use super::{super::ShardFile, partial::Partial, *};

    #[test]
    fn moments_have_names_in_their_order() {
        assert_eq!(stamp(0), "1970-01-01T000000Z");
        assert_eq!(stamp(1_769_832_000_999), "2026-01-31T040000Z");
        assert!(is_stamp(&stamp(1_769_832_000_999)));
        for other in ["", "lost+found", "2026-01-31", "2026-01-31T040000Z.partial", "2026-01-31T04000xZ"] {
            assert!(!is_stamp(other), "{other}");
        }
    }

    fn day(folder: &Path, day: u32) -> PathBuf {
        folder.join(format!("2026-01-{day:02}T040000Z"))
    }

    fn write_backup(path: &Path, cluster_id: &str) {
        fs::create_dir(path).unwrap();
        fs::write(path.join(ShardFile::name(0)), "x").unwrap();
        let mut manifest = Manifest::new(concordat_proto::ordering::v1::BackupHead {
            cluster_id: cluster_id.into(),
            ..Default::default()
        })
        .unwrap();
        manifest.shards.push(ShardFile { shard: 0, bytes: 1, crc32: 0 });
        manifest.write(path).unwrap();
    }

    #[test]
    fn only_complete_backups_of_the_same_cluster_count_and_go() {
        let folder = tempfile::tempdir().unwrap();
        let day = |n| day(folder.path(), n);
        for (n, cluster) in
            [(1, "own"), (2, "other"), (3, "own"), (4, "own"), (5, "own"), (6, "other"), (7, "own")]
        {
            write_backup(&day(n), cluster);
        }
        fs::remove_file(day(7).join(ShardFile::name(0))).unwrap();
        fs::create_dir(day(8)).unwrap();
        write_backup(&folder.path().join("by hand"), "own");

        assert!(
            keep_newest(folder.path(), ("own", &CellName::default()), 9, &day(1)).unwrap().deleted.is_empty()
        );
        let rotated = keep_newest(folder.path(), ("own", &CellName::default()), 2, &day(1)).unwrap();
        assert_eq!(rotated, Rotated { deleted: vec![day(3)], others: [2, 6, 7, 8].map(day).into() });
        assert_eq!(stamped(folder.path(), "").unwrap(), [1, 2, 4, 5, 6, 7, 8].map(day));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 8);
    }

    #[test]
    fn leftovers_go_but_not_what_is_being_written_or_is_no_backup() {
        let folder = tempfile::tempdir().unwrap();
        let day = |n| day(folder.path(), n);
        let [killed, running, foreign] = [1, 2, 3].map(|n| partial::name_of(&day(n)));
        write_backup(&killed, "any");
        let writing = Partial::claim(&day(2)).unwrap();
        fs::create_dir(&foreign).unwrap();
        fs::write(foreign.join("notes.txt"), "mine").unwrap();

        let removed = remove_abandoned(folder.path()).unwrap();
        assert!(matches!(&removed[..], [(path, Ok(()))] if *path == killed), "{removed:?}");
        for taken in [2, 3] {
            assert!(matches!(Partial::claim(&day(taken)), Err(BackupError::Exists(_))));
        }
        assert!(!killed.exists() && running.exists() && foreign.join("notes.txt").exists());
        drop(writing);
        assert!(!running.exists());
    }
}

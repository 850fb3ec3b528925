//! The operator's side of a backup: what a node streams becomes files.
//!
//! A folder of backups: each is named for the moment when it was begun, and of the older ones only so many are kept.

use std::{
    fs,
    fs::File,
    io,
    io::Write,
    path::{Path, PathBuf},
};

use concordat_proto::ordering::v1::{BackupResponse, backup_response::Part};
use futures::{Stream, StreamExt};
use time::{OffsetDateTime, UtcOffset};
use tonic::Status;

use super::{BackupError, Manifest, ShardFile, sync_folder};
use crate::types::ShardId;

/// Writes a backup to `folder`, which must not exist. It is complete and synced when this returns, and not there under this name
/// before.
pub async fn save(
    parts: impl Stream<Item = Result<BackupResponse, Status>> + Unpin,
    folder: &Path,
) -> Result<Manifest, BackupError> {
    if folder.exists() {
        return Err(BackupError::Exists(folder.display().to_string()));
    }
    let partial = beside(folder, "partial");
    let saved = write(parts, &partial).await;
    if saved.is_err() {
        // Half a backup is of no use, and the next one may need its room.
        let _ = fs::remove_dir_all(&partial);
    }
    let manifest = saved?;
    fs::rename(&partial, folder).map_err(BackupError::io("finishing", folder))?;
    sync_folder(parent(folder))?;
    Ok(manifest)
}

async fn write(
    mut parts: impl Stream<Item = Result<BackupResponse, Status>> + Unpin,
    partial: &Path,
) -> Result<Manifest, BackupError> {
    fs::create_dir_all(partial).map_err(BackupError::io("creating", partial))?;
    let mut saving: Option<Manifest> = None;
    let mut open: Option<OpenFile> = None;
    let manifest = loop {
        let part = parts.next().await.transpose()?.and_then(|response| response.part);
        match (part, &mut saving) {
            (Some(Part::Head(head)), None) => {
                saving = Some(Manifest::new(head.cluster_id, head.node_id, head.data_shards));
            }
            (Some(Part::Shard(shard)), Some(manifest)) => {
                manifest.shards.extend(open.take().map(OpenFile::close).transpose()?);
                open = Some(OpenFile::create(partial, shard.shard)?);
            }
            (Some(Part::Bytes(bytes)), Some(_)) => match &mut open {
                Some(file) => file.write(&bytes)?,
                None => return Err(BackupError::Damaged("it has bytes that belong to no shard".into())),
            },
            (Some(Part::End(_)), Some(_)) => {
                let Some(mut manifest) = saving.take() else { continue };
                manifest.shards.extend(open.take().map(OpenFile::close).transpose()?);
                break manifest;
            }
            (None, _) => return Err(BackupError::Damaged("the node stopped sending before its end".into())),
            (Some(_), _) => return Err(BackupError::Damaged("its parts come in another order".into())),
        }
    };
    manifest.write(partial)?;
    sync_folder(partial)?;
    Ok(manifest)
}

/// `folder` with something after its name.
fn beside(folder: &Path, suffix: &str) -> PathBuf {
    let mut name = folder.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    PathBuf::from(name)
}

fn parent(folder: &Path) -> &Path {
    folder.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

struct OpenFile {
    path: PathBuf,
    file: File,
    shard: ShardId,
    bytes: u64,
    crc32: crc32fast::Hasher,
}

impl OpenFile {
    fn create(folder: &Path, shard: ShardId) -> Result<Self, BackupError> {
        let path = folder.join(ShardFile::name(shard));
        let file = File::create(&path).map_err(BackupError::io("creating", &path))?;
        Ok(Self { path, file, shard, bytes: 0, crc32: crc32fast::Hasher::new() })
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.file.write_all(bytes).map_err(BackupError::io("writing", &self.path))?;
        self.crc32.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    fn close(self) -> Result<ShardFile, BackupError> {
        self.file.sync_all().map_err(BackupError::io("syncing", &self.path))?;
        Ok(ShardFile { shard: self.shard, bytes: self.bytes, crc32: self.crc32.finalize() })
    }
}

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

/// Deletes all but the newest `keep` backups of a folder, and what is left of attempts that are older than those. Gives what was deleted.
/// Folders with other names stay, and so does `made`, the one that was just made: its name is old where a clock was wrong.
pub fn keep_newest(folder: &Path, keep: usize, made: &Path) -> Result<Vec<PathBuf>, BackupError> {
    let read = |error: io::Error| BackupError::io("reading", folder)(error);
    let mut names = Vec::new();
    for entry in fs::read_dir(folder).map_err(read)? {
        names.extend(entry.map_err(read)?.file_name().into_string());
    }
    let mut kept: Vec<&str> = names.iter().map(String::as_str).filter(|name| is_stamp(name)).collect();
    kept.sort_unstable_by(|a, b| b.cmp(a));
    kept.truncate(keep);
    let Some(oldest) = kept.last() else { return Ok(Vec::new()) };
    let is_old = |name: &&String| {
        let begun = name.strip_suffix(".partial").unwrap_or(name);
        is_stamp(begun) && begun < *oldest
    };
    let mut gone: Vec<PathBuf> = names.iter().filter(is_old).map(|name| folder.join(name)).collect();
    gone.retain(|path| path != made);
    gone.sort_unstable();
    for path in &gone {
        fs::remove_dir_all(path).map_err(BackupError::io("deleting", path))?;
    }
    Ok(gone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_have_names_in_their_order() {
        assert_eq!(stamp(0), "1970-01-01T000000Z");
        assert_eq!(stamp(1_769_832_000_999), "2026-01-31T040000Z");
        assert!(is_stamp(&stamp(1_769_832_000_999)));
        for other in ["", "lost+found", "2026-01-31", "2026-01-31T040000Z.partial", "2026-01-31T04000xZ"] {
            assert!(!is_stamp(other), "{other}");
        }
    }

    #[test]
    fn the_newest_stay_and_so_does_what_is_no_backup_of_this_folder() {
        let folder = tempfile::tempdir().unwrap();
        let day = |day: u32| format!("2026-01-{day:02}T040000Z");
        let partial = |name: String| format!("{name}.partial");
        let names = [day(1), day(2), day(3), day(4), partial(day(2)), partial(day(5)), "by hand".into()];
        for name in &names {
            fs::create_dir(folder.path().join(name)).unwrap();
        }
        let made = folder.path().join(day(1));
        assert_eq!(keep_newest(folder.path(), 9, &made).unwrap(), [] as [PathBuf; 0]);
        keep_newest(folder.path(), 2, &made).unwrap();
        let mut left: Vec<_> =
            fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(
            left,
            [day(1), day(3), day(4), partial(day(5)), "by hand".into()].map(std::ffi::OsString::from)
        );
    }
}

//! A backup that is being written: `NAME.partial`, which gets its name only when it is complete and verified.
//!
//! Its writer holds a lock on a file in it. The lock ends with the process, so a later run can tell what a killed run left behind from
//! what another run, perhaps of another cluster, is writing now.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use concordat_proto::ordering::v1::{BackupResponse, backup_response::Part};
use futures::{Stream, StreamExt};
use tokio::task::spawn_blocking;

use super::{BackupError, Contents, Manifest, ShardFile, contents, manifest, sync_folder};
use crate::{limits::BACKUP_UNLOCKED_AGE, types::ShardId};

pub(super) const SUFFIX: &str = ".partial";
const LOCK: &str = "lock";
const SCRATCH: &str = "scratch";

/// Deleted when it is dropped unfinished: half a backup is of no use, and the next one may need its space.
pub(super) struct Partial {
    path: PathBuf,
    target: PathBuf,
    is_finished: bool,
    _lock: File,
}

impl Partial {
    /// Begins the backup that is to be `target`, in place of what a killed run left there.
    pub(super) fn claim(target: &Path) -> Result<Self, BackupError> {
        // Without a trailing slash, which would put the suffix inside the folder.
        let target: PathBuf = target.components().collect();
        let path = name_of(&target);
        let exists = |path: &Path| BackupError::Exists(path.display().to_string());
        if target.exists() {
            return Err(exists(&target));
        }
        fs::create_dir_all(&path).map_err(BackupError::io("creating", &path))?;
        let (lock, _) =
            lock(&path).map_err(BackupError::io("locking", &path))?.ok_or_else(|| exists(&path))?;
        let partial = Partial { path, target, is_finished: false, _lock: lock };
        if partial.target.exists() {
            // Another run has finished it meanwhile.
            return Err(exists(&partial.target));
        }
        let clear = || {
            for entry in fs::read_dir(&partial.path)? {
                match entry? {
                    entry if entry.file_name() == LOCK => {}
                    entry if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path())?,
                    entry => fs::remove_file(entry.path())?,
                }
            }
            Ok(())
        };
        clear().map_err(BackupError::io("clearing", &partial.path))?;
        Ok(partial)
    }

    /// A place for temporary files, which goes away with a failed or killed run. The caller removes it before [`Partial::finish`].
    pub(super) fn scratch(&self) -> PathBuf {
        self.path.join(SCRATCH)
    }

    /// Writes all parts, synced.
    pub(super) async fn write(
        &self,
        mut parts: impl Stream<Item = Result<BackupResponse, BackupError>> + Unpin,
    ) -> Result<(), BackupError> {
        let damaged = |why: &str| Err(BackupError::Damaged(why.into()));
        let mut saving: Option<Manifest> = None;
        let mut open: Option<OpenFile> = None;
        loop {
            let part = parts.next().await.transpose()?.and_then(|response| response.part);
            match (part, &mut saving) {
                (Some(Part::Head(head)), None) => {
                    saving = Some(Manifest::new(head)?);
                }
                (Some(Part::Shard(shard)), Some(manifest)) => {
                    manifest.shards.extend(open.take().map(OpenFile::close).transpose()?);
                    open = Some(OpenFile::create(&self.path, shard.shard)?);
                }
                (Some(Part::Bytes(bytes)), Some(_)) => match &mut open {
                    Some(file) => file.write(&bytes)?,
                    None => return damaged("it contains bytes that belong to no shard"),
                },
                (Some(Part::End(_)), Some(manifest)) => {
                    manifest.shards.extend(open.take().map(OpenFile::close).transpose()?);
                    manifest.write(&self.path)?;
                    return sync_folder(&self.path);
                }
                (None, _) => return damaged("the node stopped sending before the end"),
                (Some(_), _) => return damaged("its parts are out of order"),
            }
        }
    }

    /// Reads everything again, and then gives the backup its name.
    pub(super) async fn finish(mut self) -> Result<Contents, BackupError> {
        let path = self.path.clone();
        let read = spawn_blocking(move || contents(&path)).await;
        let contents = read.map_err(|panic| BackupError::Damaged(panic.to_string()))??;
        fs::rename(&self.path, &self.target).map_err(BackupError::io("finishing", &self.target))?;
        self.is_finished = true;
        // If it stays, restores ignore it.
        let _ = fs::remove_file(self.target.join(LOCK));
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_folder(parent.unwrap_or(Path::new(".")))?;
        Ok(contents)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.is_finished {
            // If this fails, the next run deletes it.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// Where the backup `target` lies until it is complete.
pub fn name_of(target: &Path) -> PathBuf {
    let mut name = target.components().collect::<PathBuf>().into_os_string();
    name.push(SUFFIX);
    name.into()
}

/// Deletes a backup. It is renamed first, so that a run that is killed here leaves a leftover and no half backup.
pub fn discard(backup: &Path) -> Result<(), BackupError> {
    let going = name_of(backup);
    match fs::rename(backup, &going).and_then(|()| fs::remove_dir_all(&going)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(BackupError::io("deleting", backup)(error))
        }
        _ => Ok(()),
    }
}

/// Deletes an unfinished backup unless somebody is still writing it. Whether it did.
pub(super) fn remove_if_abandoned(path: &Path) -> io::Result<bool> {
    let Some((lock, is_held)) = lock(path)? else { return Ok(false) };
    let age = lock.metadata()?.modified()?.elapsed().unwrap_or_default();
    if !is_held && age < BACKUP_UNLOCKED_AGE {
        return Ok(false);
    }
    fs::remove_dir_all(path)?;
    Ok(true)
}

/// The lock file of a folder, and whether the lock is held: some file systems have no locks. Nothing if another run has the folder, or it
/// holds files that no backup has.
fn lock(folder: &Path) -> io::Result<Option<(File, bool)>> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        if !name.to_str().is_some_and(|name| name == LOCK || name == SCRATCH || manifest::is_own(name)) {
            return Ok(None);
        }
    }
    let path = folder.join(LOCK);
    let file = File::options().write(true).create(true).truncate(false).open(&path)?;
    let is_held = match file.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => return Ok(None),
        Err(TryLockError::Error(_)) => false,
    };
    // The previous holder may have deleted or renamed the folder since the file was opened.
    let inode = file.metadata()?.ino();
    Ok(fs::metadata(&path).is_ok_and(|named| named.ino() == inode).then_some((file, is_held)))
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

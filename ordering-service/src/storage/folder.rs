//! What in a data directory is a node's, and how one node's data takes the place of another's. The directory may be the root of a volume:
//! whatever else lies in it (`lost+found`, snapshots, notes) stays, and counts for nothing.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use rustix::fs::{FlockOperation, fcntl_lock};

use super::{cell, error::StorageError, marker::DiskIdentity};

/// All that a node keeps. The marker comes last: without it the others are no data.
const OWN: [&str; 5] = ["db", "log", "synced", cell::FILE, MARKER];
const MARKER: &str = "marker";

/// Whose data is in a directory; nothing if there is none. A directory whose marker is lost or unreadable holds somebody's.
pub(crate) fn occupant(directory: &Path) -> Option<String> {
    match DiskIdentity::read(directory) {
        Ok(Some(DiskIdentity { node_id, cluster: Some(cluster), .. })) => {
            let cell = cell::DiskCell::read(directory).ok().filter(|cell| !cell.name.is_main());
            let cell = cell.map(|cell| format!(" (cell {})", cell.name)).unwrap_or_default();
            Some(format!("node {node_id} of cluster {}{cell}", cluster.cluster_id))
        }
        // It was begun and never used.
        Ok(Some(DiskIdentity { cluster: None, .. })) => None,
        Ok(None) if OWN.iter().all(|name| !directory.join(name).exists()) => None,
        Ok(None) | Err(_) => Some("an unidentified node".into()),
    }
}

/// Moves the data in `from` to `to`, in the place of what a node has there. A crash on the way leaves a directory that no node starts
/// on; doing it again is always right.
pub fn replace(from: &Path, to: &Path) -> Result<(), StorageError> {
    let _lock = lock(to, FlockOperation::NonBlockingLockExclusive)?;
    let failed = |action, path: &Path| {
        let path = path.to_owned();
        move |error: io::Error| StorageError::file(action, &path, &error)
    };
    let sync = || File::open(to).and_then(|folder| folder.sync_all()).map_err(failed("syncing", to));
    for name in OWN.iter().rev() {
        let path = to.join(name);
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed("removing", &path)(error));
            }
            _ if *name == MARKER => sync()?,
            _ => {}
        }
    }
    for name in OWN.into_iter().filter(|name| *name != cell::FILE || from.join(name).exists()) {
        if name == MARKER {
            sync()?;
        }
        fs::rename(from.join(name), to.join(name)).map_err(failed("moving", &from.join(name)))?;
    }
    sync()?;
    fs::remove_dir_all(from).map_err(failed("removing", from))
}

/// Keeps nodes from starting on the data in a directory while it is read. Works on a read-only file system.
pub(crate) fn lock_shared(directory: &Path) -> Result<Option<File>, StorageError> {
    lock(directory, FlockOperation::NonBlockingLockShared)
}

/// Keeps nodes from starting on the data in a directory, as RocksDB does it.
fn lock(directory: &Path, operation: FlockOperation) -> Result<Option<File>, StorageError> {
    let path = directory.join("db").join("LOCK");
    let file = match File::options()
        .read(true)
        .write(operation == FlockOperation::NonBlockingLockExclusive)
        .open(&path)
    {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(StorageError::file("opening", &path, &error)),
    };
    match fcntl_lock(&file, operation) {
        Ok(()) => Ok(Some(file)),
        Err(_) => Err(StorageError::Invalid(format!(
            "a node is running on the data in {}: stop it first",
            directory.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Storage, StorageOptions};

    fn begin(directory: &Path, node_id: u64, cluster: Option<&str>) {
        let storage = Storage::open(directory, StorageOptions::new(node_id, [node_id as u8; 16])).unwrap();
        if let Some(cluster) = cluster {
            storage.set_cluster(cluster, 1).unwrap();
        }
    }

    #[test]
    fn only_a_nodes_own_files_count_and_only_those_are_replaced() {
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        fs::create_dir(root.join("lost+found")).unwrap();
        assert_eq!(occupant(root), None);
        begin(root, 1, None);
        assert_eq!(occupant(root), None, "it was begun and never used");
        begin(root, 1, Some("old"));
        assert_eq!(occupant(root).as_deref(), Some("node 1 of cluster old"));
        let from = root.join("from");
        begin(&from, 2, Some("new"));
        replace(&from, root).unwrap();
        assert_eq!(occupant(root).as_deref(), Some("node 2 of cluster new"));
        assert!(root.join("lost+found").exists() && !from.exists());
        begin(root, 2, None);
    }

    #[test]
    fn a_crash_on_the_way_leaves_nothing_that_a_node_starts_on() {
        let volume = tempfile::tempdir().unwrap();
        let (root, from) = (volume.path(), volume.path().join("from"));
        begin(root, 1, Some("old"));
        begin(&from, 2, Some("new"));
        fs::remove_file(root.join(MARKER)).unwrap();
        assert!(occupant(root).is_some());
        assert!(Storage::open(root, StorageOptions::new(1, [1; 16])).is_err());
        replace(&from, root).unwrap();
        begin(root, 2, None);
    }
}

//! Objects as files in a folder. A write returns once it is synced.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    ops::Range,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use futures::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    CHUNK_BYTES, Chunks,
    backend::{Backend, Listed, Listing},
    blocking, volume,
};

pub(super) struct Folder(pub(super) PathBuf);

pub(super) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(super) async fn read(path: PathBuf, range: Range<u64>) -> io::Result<Chunks> {
    let mut file = blocking(|| File::open(path)).await?;
    file.seek(SeekFrom::Start(range.start))?;
    let chunks = stream::try_unfold(file.take(range.end - range.start), |mut rest| async move {
        if rest.limit() == 0 {
            return Ok(None);
        }
        // Allocated here, because each of the many blocking threads would keep a heap of its own.
        let mut chunk = vec![0; CHUNK_BYTES.min(rest.limit() as usize)];
        blocking(move || rest.read_exact(&mut chunk).map(|()| Some((chunk.into(), rest)))).await
    });
    Ok(chunks.boxed())
}

impl Folder {
    /// The names directly under a prefix.
    pub(super) fn names(&self, prefix: &str) -> io::Result<Vec<String>> {
        let entries = unless_missing(fs::read_dir(self.0.join(prefix)))?.into_iter().flatten();
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    async fn create(
        &self,
        key: &str,
        make: impl Fn(&Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        // Any of the folders above it may be new, including this one.
        let (path, folders) = (self.0.join(key), key.split('/').count() + 1);
        blocking(move || {
            volume::check_inodes(&path)?;
            if unless_missing(make(&path))?.is_none() {
                path.parent().map(fs::create_dir_all).transpose()?;
                make(&path)?;
            }
            path.ancestors().skip(1).take(folders).try_for_each(|folder| File::open(folder)?.sync_all())
        })
        .await
    }
}

fn walk(root: &Path, prefix: &str, found: &mpsc::Sender<io::Result<Listed>>) -> io::Result<()> {
    for entry in unless_missing(fs::read_dir(root.join(prefix)))?.into_iter().flatten() {
        let entry = entry?;
        let key = format!("{prefix}/{}", entry.file_name().display());
        match unless_missing(entry.metadata())? {
            Some(metadata) if metadata.is_dir() => walk(root, &key, found)?,
            Some(metadata) => {
                let modified_ms =
                    metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
                found.blocking_send(Ok(Listed { key, modified_ms })).map_err(|_| ErrorKind::Interrupted)?;
            }
            None => {}
        }
    }
    Ok(())
}

#[tonic::async_trait]
impl Backend for Folder {
    async fn put(&self, key: &str, spooled: &Path, _: u64) -> io::Result<()> {
        let spooled = spooled.to_owned();
        self.create(key, move |path| {
            File::open(&spooled)?.sync_all().and_then(|()| fs::rename(&spooled, path))
        })
        .await
    }

    async fn write(&self, key: &str, content: Vec<u8>) -> io::Result<()> {
        self.create(key, move |path| fs::write(path, &content).and_then(|()| File::open(path)?.sync_all()))
            .await
    }

    async fn has(&self, key: &str) -> io::Result<bool> {
        tokio::fs::try_exists(self.0.join(key)).await
    }

    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Chunks> {
        read(self.0.join(key), range).await
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        let (path, is_nested) = (self.0.join(key), key.matches('/').count() > 1);
        blocking(move || {
            let (Some(()), Some(folder)) = (unless_missing(fs::remove_file(&path))?, path.parent()) else {
                return Ok(());
            };
            if is_nested {
                // Succeeds with a person's last file.
                _ = fs::remove_dir(folder);
                return Ok(());
            }
            File::open(folder)?.sync_all()
        })
        .await
    }

    fn list(&self, prefix: &str) -> Listing {
        let ((found, listing), root, prefix) = (mpsc::channel(256), self.0.clone(), prefix.to_owned());
        tokio::task::spawn_blocking(move || {
            if let Err(error) = walk(&root, &prefix, &found) {
                _ = found.blocking_send(Err(error));
            }
        });
        ReceiverStream::new(listing).boxed()
    }
}

//! Files that arrive in parts, from a client or another gateway. What has arrived survives a restart of either side.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Seek, SeekFrom},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use digest_io::IoWrapper;
use futures::TryStreamExt;
use group_log::account;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tempfile::TempPath;
use tokio::time::{sleep, timeout};

use super::{
    IDLE_TIMEOUT,
    backend::Backend,
    blocking,
    folder::unless_missing,
    ledger::Reservation,
    record::{EXPECTED, HEADER_BYTES, Record, key, parse_hash},
    refusal::Refusal,
    store::{State, Store},
};

/// Where the parts come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A client, directly or through another gateway.
    Client,
    Site,
    /// This site is fetching a copy, for which the owner's quota does not matter.
    Cluster,
}

impl Source {
    /// The folder of such files, and for how long one may get no part.
    pub(super) fn place(self) -> (&'static str, Duration) {
        match self {
            Self::Client => ("parts", Duration::from_secs(3600)),
            Self::Site | Self::Cluster => ("uplink-parts", Duration::from_secs(7 * 24 * 3600)),
        }
    }
}

/// Locked while a part is written.
type Unfinished = Arc<tokio::sync::Mutex<Option<Reservation>>>;

#[derive(Default)]
pub(super) struct Parts(Mutex<HashMap<String, Unfinished>>);

impl Parts {
    /// Appends `data` if the file has `offset` bytes, and stores the file once it is complete. Returns the bytes that it has now.
    pub(super) async fn write(
        &self,
        store: &Store,
        record: &Record,
        source: Source,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, Refusal> {
        self.write_with(store, record, source, offset, data, |file, room| store.add(record, file, room)).await
    }

    /// The same, but `add` stores the verified file.
    pub(super) async fn write_with<F: Future<Output = Result<bool, Refusal>>>(
        &self,
        store: &Store,
        record: &Record,
        source: Source,
        offset: u64,
        data: Bytes,
        add: impl FnOnce(TempPath, Reservation) -> F,
    ) -> Result<u64, Refusal> {
        if offset.saturating_add(data.len() as u64) > record.size {
            return Err(Refusal::malformed("a part ends after its file"));
        }
        let name = name_of(record, source);
        let unfinished = Arc::clone(self.0.lock().entry(name.clone()).or_default());
        let mut room = unfinished.lock().await;
        if store.is_over(record) {
            *room = None;
            store.local.delete(&name).await?;
            // This is how an older site withdraws its announcement.
            if source == Source::Site {
                store.backend.delete(&key(EXPECTED, &record.hash)).await?;
            }
            return Err(Refusal::deleted());
        }
        if room.is_none() {
            // A site's upload, and one that is repeated after its expiry, count beside that of another person.
            let is_there = if source == Source::Site || store.backend.has(&record.expired_key()).await? {
                store.has_from_owner(record).await?
            } else {
                matches!(store.state(&record.hash).await?, State::Stored(_))
            };
            if is_there {
                return Ok(record.size);
            }
            *room = Some(store.reserve(record, (source != Source::Cluster).then_some(record.owner)).await?);
        }
        let path = store.local.0.join(&name);
        let appended = blocking(move || Ok((append(&path, offset, &data)?, path))).await;
        let (received, path) = appended.inspect_err(|_| *room = None)?;
        let Some(reservation) = room.take_if(|_| received >= record.size) else { return Ok(received) };
        let (hash, spool) = (record.hash, store.spool());
        let verified =
            blocking(move || take_if_matching(&path, &hash, &spool)).await?.ok_or_else(Refusal::mismatch)?;
        add(verified, reservation).await?;
        store.local.delete(&name).await?;
        Ok(record.size)
    }

    /// Deletes what this site has fetched of a file, and gives its room back.
    pub(super) async fn discard(&self, store: &Store, record: &Record) -> io::Result<()> {
        self.delete(store, &name_of(record, Source::Cluster)).await
    }

    async fn delete(&self, store: &Store, name: &str) -> io::Result<()> {
        let unfinished = Arc::clone(self.0.lock().entry(name.into()).or_default());
        let mut room = unfinished.lock().await;
        store.local.delete(name).await?;
        *room = None;
        Ok(())
    }

    /// Deletes the files whose senders have given up, and those of erased people.
    pub(super) async fn keep_tidy(&self, store: &Store) {
        loop {
            let (last, knew_time) = (store.restrictions.last(), store.clock.confirmed.is_cancelled());
            if let Err(error) = self.tidy(store).await {
                tracing::warn!(%error, "cannot delete unfinished attachments");
            }
            // Only entries in use or with a reservation stay.
            self.0.lock().retain(|_, file| Arc::get_mut(file).is_none_or(|room| room.get_mut().is_some()));
            sleep(Duration::from_secs(1)).await;
            tokio::select! {
                _ = timeout(IDLE_TIMEOUT, store.restrictions.reached(last + 1)) => {}
                () = store.clock.confirmed.cancelled(), if !knew_time => {}
            }
        }
    }

    async fn tidy(&self, store: &Store) -> io::Result<()> {
        for (prefix, patience) in [Source::Client, Source::Site].map(Source::place) {
            let mut listing = store.local.list(prefix);
            while let Some(listed) = listing.try_next().await? {
                let Some((owner, incarnation)) = owner_of(&listed.key) else { continue };
                if store.clock.since_modified(listed.modified_ms) > patience
                    || store.restrictions.incarnation(&owner) > incarnation
                {
                    self.delete(store, &listed.key).await?;
                }
            }
        }
        Ok(())
    }
}

/// With the owner in the name, nobody can spoil another person's upload.
fn name_of(record: &Record, source: Source) -> String {
    let Record { hash, owner, incarnation, size, .. } = record;
    format!("{}.{}.{incarnation}.{size}", key(source.place().0, hash), hex::encode(owner))
}

/// The owner and the incarnation in a name. `None` for anything else that lies in the operator's folder.
fn owner_of(name: &str) -> Option<(account::Digest, u64)> {
    let [_, _, owner, incarnation, _] = Vec::from_iter(name.split(['/', '.']))[..] else { return None };
    Some((parse_hash(owner)?, incarnation.parse().ok()?))
}

fn append(path: &Path, offset: u64, data: &[u8]) -> io::Result<u64> {
    path.parent().map(fs::create_dir_all).transpose()?;
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    let received = file.metadata()?.len().saturating_sub(HEADER_BYTES);
    if received != offset {
        return Ok(received);
    }
    file.write_all_at(data, HEADER_BYTES + offset)?;
    file.sync_data()?;
    Ok(received + data.len() as u64)
}

/// Copies a complete file to the spool, or deletes it if it has another hash. The parts stay until it is stored, so that a failure of the
/// store does not make them cross an uplink again.
fn take_if_matching(path: &Path, hash: &[u8], spool: &Path) -> io::Result<Option<TempPath>> {
    let (mut file, mut hasher) = (File::open(path)?, IoWrapper(Sha256::new()));
    file.seek(SeekFrom::Start(HEADER_BYTES))?;
    io::copy(&mut file, &mut hasher)?;
    if hasher.0.finalize()[..] != *hash {
        return unless_missing(fs::remove_file(path)).map(|_| None);
    }
    fs::create_dir_all(spool)?;
    let copy = tempfile::NamedTempFile::new_in(spool)?.into_temp_path();
    fs::copy(path, &copy).map(|_| Some(copy))
}

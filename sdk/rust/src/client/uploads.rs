//! Uploads the files of queued posts. A post is encrypted only once the gateway has all its files, so no reader finds one missing, and the
//! post can be cancelled until then.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::StreamExt;
use rusqlite::Connection;

use super::{Client, Scope, lock};
use crate::{
    error::Error,
    model::{AnyGroupId, CallError, ConnectionState, StoreError, timeline::Unsent},
    runtime::{Instant, timeout},
    store::uploads,
};

/// How often progress is published, and a cancelled post is noticed.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// If messages get through but a file does not, its post fails after both of these, so that the messages behind it go on.
const PATIENCE: Duration = Duration::from_secs(15);
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct UploadsState {
    /// Held from storing the files of a post until the post is in the outbox.
    staging: Mutex<()>,
    groups: Mutex<BTreeMap<AnyGroupId, Current>>,
}

/// The upload that a group is working on.
#[derive(Default)]
struct Current {
    turn: Arc<tokio::sync::Mutex<()>>,
    hash: String,
    sent: u64,
    /// The first failure in a row, and their number.
    failures: Option<(Instant, u32)>,
}

impl Current {
    /// Why the post fails, or `None` to try again.
    fn after_failure(&mut self, error: &CallError, is_connected: bool) -> Option<Unsent> {
        let (since, count) = self.failures.take().unwrap_or((Instant::now(), 0));
        match error.store_cause() {
            None if !is_connected => None,
            Some("RATE_LIMITED" | "NO_QUORUM" | "UNAUTHENTICATED" | "DEVICE_REVOKED") => None,
            Some("QUOTA" | "STORE_FULL") => Some(Unsent::NoRoom(error.message.clone())),
            Some("NO_STORE" | "DELETED" | "TOO_LARGE") => Some(Unsent::NotUploaded(error.message.clone())),
            _ if count + 1 >= ATTEMPTS && since.elapsed() >= PATIENCE => Some(Unsent::NotUploaded(format!(
                "the upload of its file has failed {} times, so retry or discard it: {}",
                count + 1,
                error.message
            ))),
            _ => {
                self.failures = Some((since, count + 1));
                None
            }
        }
    }
}

impl Client {
    /// Runs `store`, which adds files and gets the bytes that wait already, and then `queue`, which adds their post to the outbox.
    pub(crate) fn with_files<T, E: From<StoreError>>(
        &self,
        store: impl FnOnce(&Connection, usize) -> Result<(), E>,
        queue: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let _staging = lock(&self.inner.uploads.staging);
        self.write_timeline(|db| store(db, uploads::tidy(db)?))?;
        queue().inspect_err(|_| _ = self.write_timeline(uploads::tidy))
    }

    /// The bytes of an item's files that are uploaded, and their total. `None` if it has no queued files.
    pub(crate) fn upload_progress(
        &self,
        db: &Connection,
        group: &AnyGroupId,
        item: u64,
    ) -> Result<Option<(u64, u64)>, StoreError> {
        let (files, groups) = (uploads::of_item(db, group, item)?, lock(&self.inner.uploads.groups));
        let each = files.iter().map(|file| {
            let sent = groups
                .get(group)
                .filter(|current| current.hash == file.hash)
                .map_or(0, |current| current.sent);
            (if file.is_done { file.size.into() } else { sent }, u64::from(file.size))
        });
        Ok(each.reduce(|all, file| (all.0 + file.0, all.1 + file.1)))
    }

    #[cfg(not(target_family = "wasm"))]
    pub(crate) fn transport(&self) -> &dyn crate::transport::Transport {
        &*self.inner.resources.transport
    }

    /// The value of the header `concordat-device`.
    pub(crate) fn device_header(&self) -> Option<String> {
        self.inner.resources.identity.device_proof().map(|proof| proof.as_str().into())
    }

    pub(super) fn is_uploading(&self, group: &AnyGroupId) -> bool {
        lock(&self.inner.uploads.groups).get(group).is_some_and(|current| current.turn.try_lock().is_err())
    }

    /// An upload breaks a moment before the client finds that it is offline, or on another network.
    pub(super) fn forget_failed_uploads(&self) {
        lock(&self.inner.uploads.groups).values_mut().for_each(|current| current.failures = None);
    }

    fn current_upload<T>(&self, group: &AnyGroupId, work: impl FnOnce(&mut Current) -> T) -> T {
        work(lock(&self.inner.uploads.groups).entry(group.clone()).or_default())
    }

    /// Tries once to upload the next file of an item. Calls `fail` with the file's hash if the item cannot be sent.
    pub(super) async fn upload_next(
        &self,
        group: &AnyGroupId,
        item: u64,
        fail: impl FnOnce(&str, &Unsent) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _turn = self.current_upload(group, |current| Arc::clone(&current.turn)).lock_owned().await;
        let Some(hash) = self.with_store(|store| uploads::next(store.db(), group, item))? else {
            return Ok(());
        };
        self.current_upload(group, |current| {
            current.failures.take_if(|_| current.hash != hash);
            (current.hash, current.sent) = (hash.clone(), 0);
        });
        let mut error = match self.transfer(group, item, &hash).await {
            Err(Error::Call(error)) => error,
            ended => return ended,
        };
        let is_connected =
            matches!(self.inbox().connection_state(), ConnectionState::Online | ConnectionState::CutOff);
        if let Some(why) = self.current_upload(group, |current| current.after_failure(&error, is_connected)) {
            return fail(&hash, &why);
        }
        if error.code != tonic::Code::Unauthenticated {
            error.retry_after.get_or_insert(RETRY_PAUSE);
        }
        Err(error.into())
    }

    async fn transfer(&self, group: &AnyGroupId, item: u64, hash: &str) -> Result<(), Error> {
        let Some(ciphertext) = self.with_store(|store| uploads::read(store.db(), hash))? else {
            return Ok(());
        };
        let logged = if let AnyGroupId::Logged(id) = group { Some(id) } else { None };
        let mut steps = self.inner.resources.transport.put_file(hash, logged, ciphertext.into());
        let (mut sent, mut published) = (0, Instant::now());
        loop {
            match timeout(PROGRESS_INTERVAL, steps.next()).await {
                Ok(Some(step)) => sent = step?,
                Ok(None) => break,
                Err(_) => {}
            }
            if published.elapsed() >= PROGRESS_INTERVAL {
                published = Instant::now();
                if self.with_store(|store| uploads::next(store.db(), group, item))?.is_none() {
                    return Ok(());
                }
                if self.current_upload(group, |current| std::mem::replace(&mut current.sent, sent)) != sent {
                    self.announce(group.clone(), Scope::Timeline);
                }
            }
        }
        self.write_timeline(|db| uploads::finish(db, group, item, hash))?;
        self.announce(group.clone(), Scope::Timeline);
        Ok(())
    }
}

//! Uploads the files of queued posts. A post is encrypted only once the gateway has all its files, so no reader finds one missing, and the
//! post can be cancelled until then.
//!
//! A file that was uploaded before an interruption may have expired, or be at a site that is cut off. So the gateway has to confirm it
//! again, which also renews it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt, future::join_all};
use group_log::GroupId;
use rusqlite::Connection;

use super::{Client, Scope, lock};
use crate::{
    error::Error,
    model::{AnyGroupId, CallError, ConnectionState, StoreError, timeline::Unsent},
    runtime::{Instant, timeout},
    store::{
        timeline::now_ms,
        uploads::{self, Upload},
    },
};

/// How often progress is published, and a cancelled post is noticed.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// If messages get through but a file does not, its post fails after both of these, so that the messages behind it go on.
const PATIENCE: Duration = Duration::from_secs(15);
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A confirmation holds for this long. By the wall clock, which also runs while a device sleeps.
const CONFIRMED_MS: u64 = 10 * 60 * 1000;
/// At a gateway that cannot confirm files, an upload is repeated after this time.
const UNCONFIRMED_MS: u64 = 24 * 3600 * 1000;
const RENEWALS_AT_ONCE: usize = 16;
const NOT_RENEWED: &str = "its file has expired in a store that cannot renew it; download the file, discard this post, and post it again (DELETED)";
const NOT_KEPT: &str =
    "neither its gateway nor this device has its file; download it and retry, or else post the file again";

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
    /// When the gateway has last confirmed each of the current post's files.
    confirmed: BTreeMap<String, i64>,
    /// That post's number in the outbox. A retry has a new one.
    item: u64,
}

impl Current {
    /// Why the post fails, or `None` to try again.
    fn after_failure(&mut self, error: &CallError, is_connected: bool) -> Option<Unsent> {
        let (since, count) = self.failures.take().unwrap_or((Instant::now(), 0));
        if error.store_cause().is_none() {
            self.confirmed.clear();
        }
        match error.store_cause() {
            None if !is_connected => None,
            Some("RATE_LIMITED" | "NO_QUORUM" | "UNAUTHENTICATED" | "DEVICE_REVOKED") => None,
            Some("QUOTA" | "STORE_FULL") => Some(Unsent::NoRoom(error.message.clone())),
            Some("DELETED") => Some(Unsent::NotUploaded(NOT_RENEWED.into())),
            Some("NO_STORE" | "TOO_LARGE") => Some(Unsent::NotUploaded(error.message.clone())),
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

fn logged(group: &AnyGroupId) -> Option<&GroupId> {
    if let AnyGroupId::Logged(id) = group { Some(id) } else { None }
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
        let each = files.iter().filter(|file| file.size > 0).map(|file| {
            let sent = groups
                .get(group)
                .filter(|current| current.hash == file.hash)
                .map_or(0, |current| current.sent);
            (if file.done_ms.is_some() { file.size.into() } else { sent }, u64::from(file.size))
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
    pub(super) fn note_interrupted_uploads(&self) {
        for current in lock(&self.inner.uploads.groups).values_mut() {
            current.failures = None;
            current.confirmed.clear();
        }
    }

    /// The files that keep an item from being sent: first those that have to be uploaded, then those that have to be confirmed.
    pub(super) fn missing_files(&self, group: &AnyGroupId, item: u64) -> Result<Vec<Upload>, StoreError> {
        let mut files = self.with_store(|store| uploads::of_item(store.db(), group, item))?;
        if let Some(current) = lock(&self.inner.uploads.groups).get_mut(group) {
            let is_same = std::mem::replace(&mut current.item, item) == item;
            current.confirmed.retain(|_, at| is_same && at.abs_diff(now_ms()) < CONFIRMED_MS);
            files.retain(|file| !current.confirmed.contains_key(&file.hash));
        }
        files.sort_by_key(|file| file.done_ms.is_some());
        Ok(files)
    }

    fn current_upload<T>(&self, group: &AnyGroupId, work: impl FnOnce(&mut Current) -> T) -> T {
        work(lock(&self.inner.uploads.groups).entry(group.clone()).or_default())
    }

    /// Tries once to upload the next file of an item, or to renew those that are uploaded. Calls `fail` with the file's hash if the item cannot be sent.
    pub(super) async fn upload_next(
        &self,
        group: &AnyGroupId,
        item: u64,
        fail: impl FnOnce(&str, &Unsent) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _turn = self.current_upload(group, |current| Arc::clone(&current.turn)).lock_owned().await;
        let files = self.missing_files(group, item)?;
        let Some(Upload { hash, size, done_ms }) = files.first() else { return Ok(()) };
        if *size == 0 && done_ms.is_none() {
            // So that a retry asks the gateway again.
            self.write_timeline(|db| uploads::set_done(db, hash, true))?;
            return fail(hash, &Unsent::NotUploaded(NOT_KEPT.into()));
        }
        self.current_upload(group, |current| {
            current.failures.take_if(|_| current.hash != *hash);
            (current.hash, current.sent) = (hash.clone(), 0);
        });
        let tried = if done_ms.is_some() {
            self.renew(group, &files).await
        } else {
            self.transfer(group, item, hash).await
        };
        let mut error = match tried {
            Err(Error::Call(error)) => error,
            ended => return ended,
        };
        let is_connected =
            matches!(self.inbox().connection_state(), ConnectionState::Online | ConnectionState::CutOff);
        if let Some(why) = self.current_upload(group, |current| current.after_failure(&error, is_connected)) {
            self.current_upload(group, |current| current.confirmed.clear());
            return fail(hash, &why);
        }
        if error.code != tonic::Code::Unauthenticated {
            error.retry_after.get_or_insert(RETRY_PAUSE);
        }
        Err(error.into())
    }

    fn confirm(&self, group: &AnyGroupId, hash: &str) {
        self.current_upload(group, |current| current.confirmed.insert(hash.into(), now_ms()));
    }

    async fn renew(&self, group: &AnyGroupId, files: &[Upload]) -> Result<(), Error> {
        let transport = &self.inner.resources.transport;
        for some in files.chunks(RENEWALS_AT_ONCE) {
            let answers =
                join_all(some.iter().map(|file| transport.renew_file(&file.hash, logged(group)))).await;
            let mut failure = Ok(());
            for (file, answer) in some.iter().zip(answers) {
                match answer.as_ref().map_err(CallError::store_cause) {
                    Ok(()) => self.confirm(group, &file.hash),
                    // A site has the file from another person, as when it is forwarded. This device has no bytes to keep for later.
                    Err(Some("PENDING")) if file.size == 0 => self.confirm(group, &file.hash),
                    // An older gateway takes the request for an empty file.
                    Err(Some("HASH_MISMATCH"))
                        if file.done_ms.is_some_and(|at| at.abs_diff(now_ms()) < UNCONFIRMED_MS) =>
                    {
                        self.confirm(group, &file.hash)
                    }
                    Err(Some("NOT_FOUND" | "HASH_MISMATCH")) => {
                        self.write_timeline(|db| uploads::set_done(db, &file.hash, false))?
                    }
                    Err(_) => failure = failure.and(answer),
                }
            }
            failure?;
        }
        Ok(())
    }

    async fn transfer(&self, group: &AnyGroupId, item: u64, hash: &str) -> Result<(), Error> {
        let Some(ciphertext) = self.with_store(|store| uploads::read(store.db(), hash))? else {
            return Ok(());
        };
        let mut steps = self.inner.resources.transport.put_file(hash, logged(group), ciphertext.into());
        let (mut sent, mut published) = (0, Instant::now());
        loop {
            match timeout(PROGRESS_INTERVAL, steps.next()).await {
                Ok(Some(step)) => sent = step?,
                Ok(None) => break,
                Err(_) => {}
            }
            if published.elapsed() >= PROGRESS_INTERVAL {
                published = Instant::now();
                if self.with_store(|store| uploads::of_item(store.db(), group, item))?.is_empty() {
                    return Ok(());
                }
                if self.current_upload(group, |current| std::mem::replace(&mut current.sent, sent)) != sent {
                    self.announce(group.clone(), Scope::Timeline);
                }
            }
        }
        self.write_timeline(|db| uploads::set_done(db, hash, true))?;
        self.confirm(group, hash);
        self.announce(group.clone(), Scope::Timeline);
        Ok(())
    }
}

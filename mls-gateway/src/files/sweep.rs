//! Deletes the files that have expired, and those of erased people.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use futures::TryStreamExt;
use tokio::time::{sleep, timeout};

use super::{
    Hash,
    damage::is_damage,
    record::{ANNOUNCED, DELETED, EXPECTED, EXPIRED, FILES, OWNERS, Record, SHARED, key, parse_hash},
    store::Store,
};

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(900);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A deleted or announced hash is remembered for the lifetime of files, and at least this long.
const REMEMBERED_MIN: Duration = Duration::from_secs(24 * 3600);
/// After more erasures at once, as at a start, one listing of the store is cheaper than one for each person.
const LISTINGS_MAX: usize = 64;
/// The oldest copies that an eviction considers. Even the smallest make room for the largest file.
const EVICTED_MAX: usize = 4096;
/// A deletion takes several round trips to a bucket.
const DELETIONS_AT_ONCE: usize = 32;

/// The result of listing and deleting files.
#[derive(Default)]
struct Swept {
    kept_bytes: u64,
    /// Why a file could not be deleted.
    failure: Option<io::Error>,
}

impl Store {
    pub(super) async fn keep_sweeping(&self) {
        loop {
            // Without the cluster's time, this sweep only counts.
            let knew_time = self.clock.confirmed.is_cancelled();
            let mut pause = (self.lifetime / 10).clamp(INTERVAL_MIN, INTERVAL_MAX);
            if let Err(error) = self.sweep_all().await {
                tracing::warn!(%error, "cannot list the attachment store: check its address, credentials and permissions");
                pause = RETRY_PAUSE;
            }
            tokio::select! {
                () = sleep(pause) => {}
                () = self.clock.confirmed.cancelled(), if !knew_time => {}
            }
        }
    }

    /// Deletes an erased person's files without waiting for the next sweep.
    pub(super) async fn keep_erasing(&self) {
        let (mut handled, mut pause) = (HashMap::new(), INTERVAL_MIN);
        loop {
            let (last, erased) = (self.restrictions.last(), self.restrictions.erased());
            let new =
                erased.iter().filter(|(person, incarnation)| handled.get(*person) != Some(*incarnation));
            let prefixes = Vec::from_iter(new.map(|(person, _)| key(OWNERS, person)));
            let mut failure = None;
            for prefix in if prefixes.len() > LISTINGS_MAX { vec![OWNERS.to_owned()] } else { prefixes } {
                failure = self.sweep(&prefix).await.map_or_else(Some, |swept| swept.failure).or(failure);
            }
            if handled != erased {
                failure = self.sweep_marks(ANNOUNCED, self.remembered_for()).await.err().or(failure);
            }
            sleep(INTERVAL_MIN).await;
            let next = self.restrictions.reached(last + 1);
            if let Some(error) = failure {
                tracing::warn!(%error, "cannot delete the attachments of an erased person yet");
                _ = timeout(pause, next).await;
                pause = RETRY_PAUSE_MAX.min(2 * pause);
            } else {
                (handled, pause) = (erased, INTERVAL_MIN);
                next.await;
            }
        }
    }

    fn remembered_for(&self) -> Duration {
        self.lifetime.max(REMEMBERED_MIN)
    }

    /// Deleted hashes count against no quota. Once they are many, the store adds none that a person could add without end: those of
    /// accounts that are erased again and again, and those of several short retention times.
    fn has_many_deleted(&self) -> bool {
        self.deleted.load(Relaxed) >= self.deleted_max
    }

    async fn sweep_all(&self) -> io::Result<()> {
        // Uploads wait for the first count, and deleting can take minutes.
        if !self.counted.is_cancelled() {
            self.count(None, Duration::ZERO).await?;
            self.counted.cancel();
        }
        let sweeping = async {
            let Swept { kept_bytes, failure } = self.sweep(OWNERS).await?;
            if let Some(error) = failure {
                tracing::warn!(%error, "cannot delete some attachments; the next sweep tries again");
            }
            Ok::<_, io::Error>(kept_bytes)
        };
        self.ledger.recount(None, sweeping).await?;
        let deleted_for = if self.has_many_deleted() { self.lifetime } else { self.remembered_for() };
        self.deleted.store(self.sweep_marks(DELETED, deleted_for).await?, Relaxed);
        self.sweep_marks(EXPIRED, deleted_for).await?;
        for prefix in [EXPECTED, ANNOUNCED] {
            self.sweep_marks(prefix, self.remembered_for()).await?;
        }
        Ok(())
    }

    /// Returns the number of marks that stay.
    async fn sweep_marks(&self, prefix: &str, age_max: Duration) -> io::Result<u64> {
        let (mut listing, mut kept) = (self.backend.list(prefix), 0);
        while let Some(listed) = listing.try_next().await? {
            let is_ours = listed.key.split('/').nth(1).and_then(parse_hash::<32>).is_some();
            let is_erased = Record::from_key_in(&listed.key).is_some_and(|upload| self.is_erased(&upload));
            if is_ours && (is_erased || self.clock.since_modified(listed.modified_ms) > age_max) {
                self.backend.delete(&listed.key).await?;
            } else {
                kept += 1;
            }
        }
        Ok(kept)
    }

    async fn sweep(&self, prefix: &str) -> io::Result<Swept> {
        let each = self.backend.list(prefix).map_ok(|listed| self.sweep_one(listed.key));
        let mut swept = each.try_buffer_unordered(DELETIONS_AT_ONCE);
        let mut all = Swept::default();
        while let Some(Swept { kept_bytes, failure }) = swept.try_next().await? {
            all = Swept { kept_bytes: all.kept_bytes + kept_bytes, failure: failure.or(all.failure) };
        }
        Ok(all)
    }

    async fn sweep_one(&self, owner_key: String) -> io::Result<Swept> {
        let Some(record) = Record::from_owner_key(&owner_key) else { return Ok(Swept::default()) };
        let deleted = if self.is_over(&record) { Some(self.delete(&record).await) } else { None };
        Ok(match deleted {
            Some(Ok(())) => Swept::default(),
            kept => Swept { kept_bytes: record.cost(), failure: kept.and_then(Result::err) },
        })
    }

    /// Drops a site's oldest copies to free `bytes`, and some more so that the next files need no listing. Drops none if all are too few.
    pub(super) async fn evict(&self, bytes: u64, spares_unread: bool) -> io::Result<()> {
        let (mut listing, mut oldest) = (self.backend.list(OWNERS), BTreeMap::new());
        while let Some(listed) = listing.try_next().await? {
            let copy =
                Record::from_owner_key(&listed.key).filter(|file| !self.unsent.lock().contains(&file.hash));
            let copy = copy.filter(|copy| !(spares_unread && self.unread.lock().contains_key(&copy.hash)));
            oldest.extend(copy.map(|copy| ((listed.modified_ms, copy.hash), copy)));
            if oldest.len() > EVICTED_MAX {
                oldest.pop_last();
            }
        }
        let all = oldest.values().map(Record::cost).sum::<u64>();
        let (wanted, mut freed) = (bytes + all / 32, 0);
        while freed < wanted
            && bytes <= all
            && let Some((_, copy)) = oldest.pop_first()
        {
            self.delete(&copy).await?;
            freed += copy.cost();
        }
        Ok(())
    }

    /// Deletes those uploads of a file that `is_meant` chooses.
    pub(super) async fn delete_uploads(
        &self,
        hash: &Hash,
        is_meant: impl Fn(&Record) -> bool,
    ) -> io::Result<()> {
        let Some(first) = self.record(hash).await? else { return Ok(()) };
        if is_meant(&first) {
            self.delete(&first).await?;
        }
        // Listed afterwards, because that deletion has waited for a renewal that was under way.
        for further in self.further_uploads(hash).await? {
            if is_meant(&further) {
                self.delete(&further).await?;
            }
        }
        Ok(())
    }

    /// Deletes an upload, and its file unless that has another one.
    pub(super) async fn delete(&self, record: &Record) -> io::Result<()> {
        let _adding = self.adding[usize::from(record.hash[0])].lock().await;
        let first = match self.record(&record.hash).await {
            Err(error) if is_damage(&error) => Some(*record),
            // In a bucket, `shared` names every upload.
            Ok(Some(header)) if self.bucket_id.is_empty() && self.is_unnamed(&header).await? => Some(*record),
            stored => stored?,
        };
        let further = self.further_uploads(&record.hash).await?;
        // An upload that has failed leaves its record, and the file may then belong to another upload.
        if let Some(first) = first.filter(|first| first == record || further.contains(record)) {
            let mut others = Vec::new();
            for other in further.iter().chain([&first]).filter(|other| *other != record) {
                // A longer retention time does not bring back an upload that was swept.
                if self.backend.has(&other.owner_key()).await? {
                    others.push(other);
                }
            }
            let is_needed = others.iter().any(|other| !self.is_over(other));
            // While another upload keeps the file, its header goes on naming one that was deleted.
            if !is_needed || self.backend.has(&record.owner_key()).await? {
                self.end_upload(record, (!is_needed).then_some(&first)).await?;
                self.ledger.release(record.cost());
            }
            // Without the file, they would look like uploads that have failed.
            for other in others.into_iter().filter(|_| !is_needed) {
                self.remember(other, None).await?;
            }
        }
        if further.contains(record) {
            self.backend.delete(&record.key_in(SHARED)).await?;
        }
        self.backend.delete(&record.owner_key()).await
    }

    /// With the file's header, deletes the file too.
    async fn end_upload(&self, upload: &Record, header: Option<&Record>) -> io::Result<()> {
        let remembered = self.remember(upload, header).await;
        if header.is_some() {
            self.backend.delete(&key(FILES, &upload.hash)).await?;
        }
        // A full disk may have no room for the marks until the file is gone.
        if remembered.is_err() { self.remember(upload, header).await } else { Ok(()) }
    }

    /// Only a file's region remembers what was deleted.
    async fn remember(&self, upload: &Record, header: Option<&Record>) -> io::Result<()> {
        let is_erased_again = upload.incarnation > 0 && self.is_erased(upload);
        if self.is_site || (is_erased_again && self.has_many_deleted()) {
            return Ok(());
        }
        if let Some(Record { hash, stored_ms, .. }) = header {
            // A write that has failed leaves a mark without a time.
            let former =
                self.formerly_stored_ms(hash).await?.filter(|former| (1..*stored_ms).contains(former));
            self.backend
                .write(&key(DELETED, hash), former.unwrap_or(*stored_ms).to_be_bytes().into())
                .await?;
            self.deleted.fetch_add(1, Relaxed);
        }
        if self.is_erased(upload) { Ok(()) } else { self.backend.mark(&upload.expired_key()).await }
    }
}

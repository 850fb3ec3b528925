//! The files that somebody at this site has asked for, until the site has a copy.

use std::{collections::HashMap, io, mem::replace, num::NonZeroUsize, time::Duration};

use bytes::Bytes;
use group_log::account::Digest;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{POLL_INTERVAL, Site, TURN_PARTS, Turn, pace::Pace, retry_pause, turn_order};
use crate::files::{
    Files, Hash,
    backend::Backend,
    exchange::Peer,
    parts::Source,
    record::{Record, key, parse_hash},
    refusal::Refusal,
    search::Purpose,
    store::{State, Store},
};

const WANTED: &str = "wanted";
const WANTED_MAX: usize = 4096;
const PERSON_WANTED_MAX: usize = 256;
/// Of the people who ask for a file after the first, this many lend it their turns.
const FURTHER_READERS_MAX: usize = 16;
/// A reader waits this long, which is enough on a fast line.
const READER_WAIT: Duration = Duration::from_secs(2);
/// For this long, readers get the cluster's last refusal without another request over the line.
const REFUSAL_TTL: Duration = Duration::from_secs(10);
/// The same for a file that has arrived damaged twice, because each attempt costs its whole size.
const DAMAGED_TTL: Duration = Duration::from_secs(24 * 3600);
/// Longer than a reader's pause between attempts. Otherwise readers of a full site would displace each other's files without end.
const UNREAD_TTL: Duration = Duration::from_secs(90);
/// A request is dropped after so many attempts without progress while the line was up. The reader can ask again.
const FAILURES_MAX: u32 = 12;

struct Want {
    reader: Digest,
    /// Or the file would wait for the first reader's other files.
    further_readers: Vec<Digest>,
    not_before: Instant,
    failures: u32,
    /// The site's other gateways leave the file to this one.
    is_claimed: bool,
    /// The upload whose parts have room in the store.
    begun: Option<Record>,
    was_damaged: bool,
    ended: CancellationToken,
}

impl Want {
    fn new(reader: Digest) -> Self {
        Self {
            reader,
            further_readers: Vec::new(),
            not_before: Instant::now(),
            failures: 0,
            is_claimed: false,
            begun: None,
            was_damaged: false,
            ended: CancellationToken::new(),
        }
    }

    fn readers(&self) -> impl Iterator<Item = Digest> {
        self.further_readers.iter().copied().chain([self.reader])
    }
}

fn want_key(hash: &Hash, reader: &Digest) -> String {
    format!("{}.{}", key(WANTED, hash), hex::encode(reader))
}

pub(super) struct Wanted {
    files: Mutex<HashMap<Hash, Want>>,
    /// With the time until which each is used.
    refusals: Mutex<LruCache<Hash, (Refusal, Instant)>>,
    added: Notify,
}

impl Wanted {
    pub(super) fn load(store: &Store) -> io::Result<Self> {
        let begun = store.local.names(Source::Cluster.place().0)?;
        let parse = |name: &String| {
            let (hash, reader) = name.split_once('.')?;
            let is_claimed = begun.iter().any(|name| name.starts_with(hash));
            Some((parse_hash(hash)?, Want { is_claimed, ..Want::new(parse_hash(reader)?) }))
        };
        let bound = const { NonZeroUsize::new(WANTED_MAX).expect("the bound is not zero") };
        Ok(Self {
            files: Mutex::new(store.local.names(WANTED)?.iter().filter_map(parse).collect()),
            refusals: Mutex::new(LruCache::new(bound)),
            added: Notify::new(),
        })
    }

    pub(super) fn count(&self) -> usize {
        self.files.lock().len()
    }

    fn check_refusal(&self, hash: &Hash) -> Result<(), Refusal> {
        self.refusals
            .lock()
            .get(hash)
            .filter(|(_, until)| Instant::now() < *until)
            .map_or(Ok(()), |(refusal, _)| Err(refusal.clone()))
    }

    /// Returns whether the request is new, and the signal for its end.
    fn add(&self, hash: &Hash, reader: &Digest) -> Result<(bool, CancellationToken), Refusal> {
        let mut files = self.files.lock();
        let is_new = !files.contains_key(hash);
        if is_new
            && (files.len() >= WANTED_MAX
                || files.values().filter(|want| want.reader == *reader).count() >= PERSON_WANTED_MAX)
        {
            let limit = format!(
                "{PERSON_WANTED_MAX} for a person, and {WANTED_MAX} in all, that wait for a site's uplink"
            );
            return Err(Refusal::rate(limit, 60));
        }
        self.added.notify_one();
        let want = files.entry(*hash).or_insert_with(|| Want::new(*reader));
        if want.further_readers.len() < FURTHER_READERS_MAX && want.readers().all(|known| known != *reader) {
            want.further_readers.push(*reader);
        }
        Ok((is_new, want.ended.clone()))
    }

    fn update<T>(&self, hash: &Hash, change: impl FnOnce(&mut Want) -> T) -> Option<T> {
        self.files.lock().get_mut(hash).map(change)
    }

    /// Whether a file that the store has refused can wait for another. That one is dropped like any copy once it has been read.
    fn may_get_room(&self, hash: &Hash, store: &Store) -> bool {
        self.update(hash, |want| want.begun = None);
        store.unread.lock().remove(hash);
        let has_unread = !store.unread.lock().is_empty();
        has_unread || self.files.lock().values().any(|want| want.begun.is_some())
    }

    /// The reader whose turn it is, with the file that they have begun, or their oldest request.
    fn next(&self, last_reader: Digest) -> Option<(Hash, Digest)> {
        let (files, now) = (self.files.lock(), Instant::now());
        let due = files.iter().filter(|(_, want)| want.not_before <= now);
        due.flat_map(|(hash, want)| want.readers().map(move |reader| (*hash, reader, want)))
            .min_by_key(|(_, reader, want)| {
                (turn_order(*reader, last_reader), want.begun.is_none(), want.not_before)
            })
            .map(|(hash, reader, _)| (hash, reader))
    }
}

impl Site {
    /// Asks for a file, and waits a moment for it. Fails if the cluster has refused it.
    pub(in crate::files) async fn want(&self, hash: &Hash, reader: &Digest) -> Result<(), Refusal> {
        self.wanted.check_refusal(hash)?;
        let (is_new, ended) = self.wanted.add(hash, reader)?;
        if is_new {
            self.store.local.mark(&want_key(hash, reader)).await?;
            if ended.is_cancelled() {
                self.store.local.delete(&want_key(hash, reader)).await?;
            }
            if self.has_uplink() {
                _ = timeout(READER_WAIT, ended.cancelled()).await;
            }
        }
        self.wanted.check_refusal(hash)
    }

    pub(in crate::files) fn is_fetching(&self, hash: &Hash) -> bool {
        self.wanted.update(hash, |want| want.is_claimed).unwrap_or(false)
    }

    pub(super) async fn keep_fetching(&self, files: &Files) {
        let (mut pace, mut last_reader) = (Pace::new(), Digest::default());
        loop {
            let Some((hash, reader)) = self.wanted.next(last_reader) else {
                pace = Pace::new();
                tokio::select! {
                    () = self.wanted.added.notified() => {}
                    () = sleep(POLL_INTERVAL), if self.wanted.count() > 0 => {}
                }
                continue;
            };
            last_reader = reader;
            let fetched = self.fetch(files, &hash, &mut pace, &mut last_reader).await;
            if matches!(fetched, Ok(Turn::Paused)) {
                continue;
            }
            if let Err(refusal) = fetched {
                pace = Pace::new();
                // The random part separates two gateways that have claimed a file at the same time.
                let jitter = Duration::from_millis(files.delivery.rng.below(200));
                let failures = self.wanted.update(&hash, |want| {
                    want.failures += 1;
                    want.not_before = Instant::now() + retry_pause(want.failures) + jitter;
                    want.failures
                });
                // It may be on its way from another site, or to another gateway of this one.
                let is_pending = refusal.0.reason == "PENDING";
                if ((refusal.is_unavailable() || is_pending) && failures < Some(FAILURES_MAX))
                    || (refusal.0.reason == "STORE_FULL" && self.wanted.may_get_room(&hash, &self.store))
                {
                    continue;
                }
                if refusal.is_deleted() {
                    // After a failure, the parts expire.
                    _ = self.replace_begun(files, &hash, None).await;
                }
                let (refusal, ttl) = if refusal.is_mismatch() {
                    // The damage may have been at this end, so it is fetched once more.
                    if self.wanted.update(&hash, |want| replace(&mut want.was_damaged, true)) == Some(false) {
                        continue;
                    }
                    tracing::error!(
                        file = hex::encode(hash),
                        "an attachment is damaged in its region's store"
                    );
                    (Refusal::unavailable("the file is damaged in its region's store"), DAMAGED_TTL)
                } else {
                    (refusal, REFUSAL_TTL)
                };
                self.wanted.refusals.lock().put(hash, (refusal, Instant::now() + ttl));
            }
            let Some(want) = self.wanted.files.lock().remove(&hash) else { continue };
            want.ended.cancel();
            // If this fails, the request is repeated after the next start.
            _ = self.store.local.delete(&want_key(&hash, &want.reader)).await;
        }
    }

    /// Notes the upload that is being fetched, and deletes the parts of another.
    async fn replace_begun(&self, files: &Files, hash: &Hash, upload: Option<Record>) -> io::Result<()> {
        match self.wanted.update(hash, |want| replace(&mut want.begun, upload)).flatten() {
            Some(old) if upload.is_none_or(|new| !new.has_owner_of(&old)) => {
                files.parts.discard(&self.store, &old).await
            }
            _ => Ok(()),
        }
    }

    async fn fetch(
        &self,
        files: &Files,
        hash: &Hash,
        pace: &mut Pace,
        reader: &mut Digest,
    ) -> Result<Turn, Refusal> {
        pace.turn(self).await;
        // Claimed before the others are asked, so that of two gateways at least one sees the other's claim.
        let was_claimed = self.wanted.update(hash, |want| replace(&mut want.is_claimed, true));
        match files.search_nearby(hash, Purpose::Read).await? {
            State::Stored((_, record)) => {
                files.parts.discard(&self.store, &record).await?;
                return Ok(Turn::Complete);
            }
            State::Pending if was_claimed == Some(false) => {
                self.wanted.update(hash, |want| want.is_claimed = false);
                return Err(Refusal::pending());
            }
            _ => {}
        }
        let began = Instant::now();
        let found = files.search_cluster(hash, Purpose::Read).await;
        if found.is_err() && was_claimed == Some(false) {
            // Another gateway may have a better way to the cluster.
            self.wanted.update(hash, |want| want.is_claimed = false);
        }
        let (peer, record) = found?.stored()?;
        pace.measure(0, began.elapsed());
        self.replace_begun(files, hash, Some(record)).await?;
        match self.fetch_parts(files, &peer, record, pace, reader).await {
            // The file may have another upload, which the next search finds.
            Err(refusal) if refusal.is_deleted() => {
                self.replace_begun(files, hash, None).await?;
                Err(Refusal::pending())
            }
            fetched => fetched,
        }
    }

    async fn fetch_parts(
        &self,
        files: &Files,
        peer: &Peer,
        mut record: Record,
        pace: &mut Pace,
        reader: &mut Digest,
    ) -> Result<Turn, Refusal> {
        let (mut offset, mut data, mut parts) = (0, Bytes::new(), 0);
        loop {
            // The region keeps files for longer than this site. The copy is old enough for its owner's renewal to reach the region.
            if self.store.age(record.stored_ms) >= self.store.lifetime {
                record.stored_ms = self.store.clock.now_ms().saturating_sub(self.store.renewal_step_ms());
            }
            let now = Instant::now();
            self.store.unread.lock().retain(|_, until| *until > now);
            self.store.unread.lock().insert(record.hash, now + UNREAD_TTL);
            offset = files.parts.write(&self.store, &record, Source::Cluster, offset, data).await?;
            if offset >= record.size {
                return Ok(Turn::Complete);
            }
            if parts == TURN_PARTS {
                // A pause costs another search, so a file that also has the next turn goes on.
                match self.wanted.next(*reader) {
                    Some((hash, next)) if hash == record.hash => (*reader, parts) = (next, 0),
                    _ => return Ok(Turn::Paused),
                }
            }
            parts += 1;
            pace.turn(self).await;
            let began = Instant::now();
            data = files.read_from(peer, &record, offset, pace.part_bytes).await?;
            pace.measure(data.len(), began.elapsed());
            self.wanted.update(&record.hash, |want| want.failures = 0);
        }
    }
}

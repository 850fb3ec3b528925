//! The files that were uploaded at this site, until their region has them.

use std::{collections::BTreeMap, io};

use concordat_proto::files::v1::{Announce, StoreResponse, store_request::Request};
use group_log::account::Digest;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{POLL_INTERVAL, Site, TURN_PARTS, Turn, obstacles::Obstacles, pace::Pace, turn_order};
use crate::{
    files::{
        Files, Hash,
        announced::ANNOUNCED_MAX,
        backend::Backend,
        damage::Check,
        exchange::Peer,
        ledger::Reservation,
        record::{Record, parse_hash},
        refusal::Refusal,
        store::{State, Store},
    },
    status::AttachmentBacklog,
};

const OUTGOING: &str = "outgoing";
/// How often the store that has a part of a file is tried before another. With the pauses between them, that outlasts a restart.
const STORE_ATTEMPTS: u32 = 9;

/// Ordered by the time of the upload.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Queued {
    pub(super) at_ms: u64,
    pub(super) hash: Hash,
    pub(super) owner: Digest,
    pub(super) size: u64,
    pub(super) region: String,
}

impl Queued {
    fn new(record: &Record, region: String) -> Self {
        Self { at_ms: record.stored_ms, hash: record.hash, owner: record.owner, size: record.size, region }
    }

    fn key(&self) -> String {
        let Self { at_ms, hash, owner, size, region } = self;
        format!("{OUTGOING}/{at_ms}.{}.{}.{size}.{region}", hex::encode(hash), hex::encode(owner))
    }

    fn parse(name: &str) -> Option<Self> {
        let [at_ms, hash, owner, size, region] = Vec::from_iter(name.splitn(5, '.'))[..] else { return None };
        Some(Self {
            at_ms: at_ms.parse().ok()?,
            hash: parse_hash(hash)?,
            owner: parse_hash(owner)?,
            size: size.parse().ok()?,
            region: region.into(),
        })
    }
}

#[derive(Default)]
struct Progress {
    is_announced: bool,
    sent: u64,
    /// The store that has those bytes, and the attempts that are left for it.
    store: Option<(Peer, u32)>,
    /// Its last turn has ended without a failure, so `sent` is exact.
    is_paused: bool,
    was_damaged: bool,
    /// The region has refused it for its size.
    lacked_room: bool,
}

pub(super) struct Outgoing {
    files: Mutex<BTreeMap<Queued, Progress>>,
    added: Notify,
    /// By the first byte of a hash, held while an upload is stored and queued.
    accepting: Vec<tokio::sync::Mutex<()>>,
}

impl Outgoing {
    pub(super) fn load(store: &Store) -> io::Result<Self> {
        let files =
            Vec::from_iter(store.local.names(OUTGOING)?.iter().filter_map(|name| Queued::parse(name)));
        store.unsent.lock().extend(files.iter().map(|file| file.hash));
        Ok(Self {
            files: Mutex::new(files.into_iter().map(|file| (file, Progress::default())).collect()),
            added: Notify::new(),
            accepting: (0..256).map(|_| Default::default()).collect(),
        })
    }

    pub(super) fn backlog(&self, store: &Store) -> AttachmentBacklog {
        let files = self.files.lock();
        AttachmentBacklog {
            attachment_backlog_files: files.len(),
            attachment_backlog_bytes: files
                .iter()
                .map(|(file, progress)| file.size.saturating_sub(progress.sent))
                .sum(),
            attachment_backlog_age_seconds: files
                .keys()
                .next()
                .map_or(0, |file| store.age(file.at_ms).as_secs()),
            ..AttachmentBacklog::default()
        }
    }

    fn push(&self, file: Queued) {
        self.files.lock().entry(file).or_default();
        self.added.notify_waiters();
    }

    fn has_entry_for(&self, hash: &Hash) -> bool {
        self.files.lock().keys().any(|file| file.hash == *hash)
    }

    fn update(&self, file: &Queued, change: impl FnOnce(&mut Progress)) {
        self.files.lock().get_mut(file).map(change);
    }

    /// The oldest file that can be sent of the person whose turn it is.
    fn next(&self, last_owner: Digest, obstacles: &Obstacles) -> Option<Queued> {
        let (files, mut next) = (self.files.lock(), None::<&Queued>);
        let order = |file: &Queued| turn_order(file.owner, last_owner);
        for (file, progress) in files.iter() {
            if next.is_none_or(|next| order(file) < order(next))
                && !obstacles.hold(file, progress.lacked_room)
            {
                next = Some(file);
            }
        }
        next.cloned()
    }

    /// Returns when a file is added, or after a moment if some are waiting.
    async fn pause(&self) {
        let added = self.added.notified();
        let is_empty = self.files.lock().is_empty();
        tokio::select! {
            () = added => {}
            () = sleep(POLL_INTERVAL), if !is_empty => {}
        }
    }
}

/// Why a file of this site's own store cannot be sent.
fn unreadable(error: io::Error) -> Refusal {
    Refusal::new(500, "UNREADABLE", error)
}

impl Site {
    /// Queues the file that `adding` stores. The queue is written first, so that no crash leaves a file that is never sent.
    /// Returns `false` if the site has the file already.
    pub(in crate::files) async fn queue(
        &self,
        record: &Record,
        region: String,
        adding: impl Future<Output = Result<bool, Refusal>>,
    ) -> Result<bool, Refusal> {
        let file = Queued::new(record, region);
        let _accepting = self.outgoing.accepting[usize::from(file.hash[0])].lock().await;
        if matches!(self.store.state(&file.hash).await?, State::Stored(_)) {
            return Ok(false);
        }
        // An old copy would cross with its own owner and time.
        self.store.delete_uploads(&file.hash, |copy| !self.store.unsent.lock().contains(&copy.hash)).await?;
        self.store.local.mark(&file.key()).await?;
        self.store.unsent.lock().insert(file.hash);
        // Even after a failure the store may have the file. If not, its entry is dropped when its turn comes.
        let added = adding.await;
        // Again, because an earlier entry of the same file may have ended meanwhile.
        self.store.unsent.lock().insert(file.hash);
        self.outgoing.push(file);
        added
    }

    /// Queues a copy again, for the region to renew its file. The bytes cross only if that has expired, so the copy stays until then.
    pub(in crate::files) async fn queue_copy(
        &self,
        copy: &Record,
        region: &str,
        mut quota: Reservation,
    ) -> io::Result<()> {
        let file = Queued { at_ms: self.store.clock.now_ms(), ..Queued::new(copy, region.into()) };
        self.store.local.mark(&file.key()).await?;
        self.store.unsent.lock().insert(file.hash);
        quota.is_stored = true;
        self.outgoing.push(file);
        Ok(())
    }

    /// The upload that an entry stands for, unless it is gone or damaged. A renewal is later than the file's header says.
    async fn upload_of(&self, file: &Queued, check: Check) -> io::Result<Option<Record>> {
        // Read first: a header that is damaged after the check would end the entry, and leave its file behind.
        let state = self.store.state(&file.hash).await;
        if self.store.drop_if_damaged(&file.hash, check).await? {
            return Ok(None);
        }
        Ok(match state? {
            // Another person's copy may have taken its place, and sending that would renew it.
            State::Stored(record) if record.owner == file.owner => {
                Some(Record { stored_ms: record.stored_ms.max(file.at_ms), ..record })
            }
            _ => None,
        })
    }

    /// The hashes go ahead of the messages, so that a reader elsewhere learns why a file is missing.
    pub(super) async fn keep_announcing(&self, files: &Files) {
        let mut obstacles = Obstacles::default();
        loop {
            let mut batch = Vec::new();
            if self.has_uplink() {
                let all = self.outgoing.files.lock();
                let due = all
                    .iter()
                    .filter(|(file, progress)| !progress.is_announced && !obstacles.hold(file, true));
                batch.extend(due.take(ANNOUNCED_MAX).map(|(file, _)| file.clone()));
            }
            let Some(first) = batch.first().cloned() else {
                self.outgoing.pause().await;
                continue;
            };
            batch.retain(|file| file.region == first.region);
            match files.ask(&destination(files, &first), Request::Announce(self.describe(&batch).await)).await
            {
                Ok(answer) => {
                    for file in &batch {
                        self.outgoing.update(file, |progress| progress.is_announced = true);
                        if answer.ignored.iter().any(|hash| hash[..] == file.hash) {
                            // After a failure, it is dropped when its turn comes.
                            _ = self.drop_ignored(file).await;
                        } else if answer.renewed.iter().any(|hash| hash[..] == file.hash) {
                            self.dequeue(file).await;
                        }
                    }
                    obstacles.clear(&first);
                }
                Err(refusal) => obstacles.note(&first, &refusal),
            }
        }
    }

    async fn drop_ignored(&self, file: &Queued) -> io::Result<()> {
        self.store.delete_uploads(&file.hash, |_| true).await?;
        self.dequeue(file).await;
        Ok(())
    }

    async fn dequeue(&self, file: &Queued) {
        // If this fails, the region answers after the next start that it has the file.
        _ = self.store.local.delete(&file.key()).await;
        if self.outgoing.files.lock().remove(file).is_some() {
            if !self.outgoing.has_entry_for(&file.hash) {
                self.store.unsent.lock().remove(&file.hash);
            }
            self.store.ledger.note_freed(file.owner);
        }
    }

    /// Leaves out the files that are erased or unreadable, since they will not cross.
    async fn describe(&self, batch: &[Queued]) -> Announce {
        let mut files = Vec::new();
        for file in batch {
            if let Ok(Some(record)) = self.upload_of(file, Check::Header).await {
                files.push(record.to_wire());
            }
        }
        let hashes = files.iter().map(|file| file.hash.clone()).collect();
        Announce { hashes, files, site_now_ms: self.store.clock.now_ms() }
    }

    pub(super) async fn keep_sending(&self, files: &Files) {
        let (mut pace, mut obstacles, mut last_owner) =
            (Pace::new(), Obstacles::default(), Digest::default());
        loop {
            let Some(file) = self.outgoing.next(last_owner, &obstacles) else {
                pace = Pace::new();
                self.outgoing.pause().await;
                continue;
            };
            last_owner = file.owner;
            match self.send(files, &file, &mut pace, &mut obstacles).await {
                Ok(Turn::Paused) => {
                    self.outgoing.update(&file, |progress| progress.is_paused = true);
                    continue;
                }
                Err(refusal) if refusal.is_mismatch() => {
                    // The damage may have been at the other end, so it is sent once more.
                    let mut is_again = false;
                    self.outgoing.update(&file, |progress| {
                        is_again = std::mem::replace(&mut progress.was_damaged, true)
                    });
                    if !is_again {
                        continue;
                    }
                    tracing::error!(
                        file = hex::encode(file.hash),
                        "an attachment has arrived damaged twice, and is not sent again"
                    );
                }
                Err(refusal) if !refusal.is_deleted() => {
                    tracing::warn!(region = file.region, %refusal, "an attachment stays in this site's backlog");
                    obstacles.note(&file, &refusal);
                    self.outgoing.update(&file, |progress| {
                        progress.lacked_room |= matches!(&refusal.0.reason[..], "STORE_FULL" | "QUOTA")
                    });
                    pace = Pace::new();
                    continue;
                }
                _ => {}
            }
            self.dequeue(&file).await;
            obstacles.clear(&file);
        }
    }

    async fn send(
        &self,
        files: &Files,
        file: &Queued,
        pace: &mut Pace,
        obstacles: &mut Obstacles,
    ) -> Result<Turn, Refusal> {
        // The first request is empty, and asks what an earlier attempt has left.
        let (mut peer, mut offset, mut is_first) = (None, 0, true);
        self.outgoing.update(file, |progress| {
            if std::mem::take(&mut progress.is_paused) {
                (offset, is_first) = (progress.sent, false);
            } else {
                progress.store =
                    progress.store.take().and_then(|(store, left)| Some((store, left.checked_sub(1)?)));
            }
            peer = progress.store.clone().map(|(store, _)| store);
        });
        for _ in 0..TURN_PARTS {
            pace.turn(self).await;
            let check = if is_first { Check::Content } else { Check::Header };
            let Some(record) = self.upload_of(file, check).await.map_err(unreadable)? else {
                return Ok(Turn::Complete);
            };
            let (to, length) = (
                peer.unwrap_or_else(|| destination(files, file)),
                if is_first { 0 } else { pace.part_bytes },
            );
            let data = self.store.read_part(&record, offset, length).await.map_err(unreadable)?;
            let (bytes, began) = (data.len(), Instant::now());
            let written = files.write_to(&to, &record, offset, data).await;
            if written.as_ref().map_or_else(Refusal::is_deleted, |answer| answer.file.is_some()) {
                // Or it would outlive its owner's erasure here. Readers get the region's answer.
                self.store
                    .delete_uploads(&file.hash, |own| own.has_owner_of(&record))
                    .await
                    .map_err(unreadable)?;
            }
            let StoreResponse { store, received, .. } = written?;
            if received >= record.size {
                return Ok(Turn::Complete);
            }
            if bytes > 0 && received <= offset {
                return Err(Refusal::interrupted());
            }
            if bytes > 0 {
                obstacles.clear(file);
            }
            pace.measure(bytes, began.elapsed());
            (peer, offset, is_first) = (Some(Peer::Store(store)), received, false);
            self.outgoing.update(file, |progress| {
                (progress.sent, progress.store) = (received, peer.clone().zip(Some(STORE_ATTEMPTS)));
            });
        }
        Ok(Turn::Paused)
    }
}

/// A region that was retired during the outage has no store any more, and the site's own takes its files.
fn destination(files: &Files, file: &Queued) -> Peer {
    let cluster = &files.delivery.cluster;
    let exists = cluster.board.cells.catalogue().is_none_or(|all| {
        all.live_shards().any(|shard| concordat_proto::catalogue::region_of(&shard.cell) == file.region)
    });
    Peer::InRegion(if exists { &file.region } else { &cluster.region }.clone())
}

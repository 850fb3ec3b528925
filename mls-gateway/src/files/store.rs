//! One gateway's store: finding, reading and adding files.

use std::{
    collections::{HashMap, HashSet},
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{self, PathBuf},
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use group_log::account::digest;
use parking_lot::Mutex;
use tempfile::{TempDir, TempPath};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{
    Chunks, FilesConfig, Hash,
    backend::Backend,
    blocking,
    bucket::Bucket,
    folder::{Folder, unless_missing},
    ledger::{Account, LISTING_TTL, Ledger, Reservation},
    record::{COST_MIN, DELETED, EXPECTED, FILES, HEADER_BYTES, OWNERS, Record, SHARED, key},
    refusal::Refusal,
    time::StoreClock,
    volume,
};
use crate::{delivery::Delivery, identity::Restrictions};

const SPOOL: &str = "spool";
const PERSON_BYTES: u64 = 1 << 30;
/// Deleted hashes in a store without a limit, whose sweeps still have to list them.
const DELETED_MAX: u64 = 1 << 20;
/// A large bucket takes minutes to count. Uploads then go on, and can exceed its limit until the count ends.
const FIRST_COUNT_WAIT: Duration = Duration::from_secs(10);

/// What is known about a hash. `T` says how to read the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State<T = Record> {
    Unknown,
    Pending,
    Deleted,
    /// Pending, even if another upload of it was deleted.
    Crossing,
    Stored(T),
}

impl<T> State<T> {
    pub(super) fn stored(self) -> Result<T, Refusal> {
        match self {
            Self::Unknown => Err(Refusal::not_found()),
            Self::Pending | Self::Crossing => Err(Refusal::pending()),
            Self::Deleted => Err(Refusal::deleted()),
            Self::Stored(found) => Ok(found),
        }
    }
}

pub(super) struct Store {
    pub(super) backend: Box<dyn Backend>,
    /// For unfinished uploads and a site's queues. Without a bucket it is the backend too.
    pub(super) local: Folder,
    /// Equal at the gateways that share a bucket, and empty for a folder.
    pub(super) bucket_id: Bytes,
    pub(super) lifetime: Duration,
    pub(super) ledger: Arc<Ledger>,
    /// Cancelled once the ledger knows the store's size.
    pub(super) counted: CancellationToken,
    opened: Instant,
    /// How many deleted hashes it remembers: those of the last sweep, and those that this gateway has added since.
    pub(super) deleted: AtomicU64,
    pub(super) deleted_max: u64,
    /// Files that a site has yet to send. They do not expire.
    pub(super) unsent: Mutex<HashSet<Hash>>,
    /// Copies that a site has just fetched and nobody has read, with the time until which no other fetch displaces them.
    pub(super) unread: Mutex<HashMap<Hash, Instant>>,
    /// All other files of a site are copies. It can drop them, and only their region says whether they are deleted.
    pub(super) is_site: bool,
    pub(super) restrictions: Arc<Restrictions>,
    pub(super) clock: StoreClock,
    /// By the first byte of a hash, held while a file is added or deleted.
    pub(super) adding: Vec<tokio::sync::Mutex<()>>,
    _temporary: Option<TempDir>,
}

/// Deletes only temporary files, in case the operator's folder had another `spool`.
fn clear_spool(folder: &path::Path) -> io::Result<()> {
    let mut left = Folder(folder.into()).names(SPOOL)?.into_iter().filter(|name| name.starts_with(".tmp"));
    left.try_for_each(|name| fs::remove_file(folder.join(SPOOL).join(name)))
}

impl Store {
    pub(super) fn open(config: &FilesConfig, delivery: &Delivery) -> io::Result<Option<Self>> {
        let (folder, _temporary) = match (&config.folder, &config.bucket) {
            (None, None) => return Ok(None),
            (Some(folder), _) => (path::absolute(folder)?, None),
            (None, Some(_)) => TempDir::new().map(|folder| (folder.path().to_owned(), Some(folder)))?,
        };
        clear_spool(&folder).map_err(|error| {
            io::Error::other(format!("{}: {error}; check --attachment-dir", folder.display()))
        })?;
        let (backend, bucket_id, limit): (Box<dyn Backend>, _, _) = match &config.bucket {
            Some(bucket) => {
                // A name inside a Kubernetes cluster means another server at each site.
                let place =
                    (&delivery.cluster.region, &delivery.cluster.site, &bucket.endpoint, &bucket.name);
                (Box::new(Bucket::open(bucket)?), digest(format!("{place:?}").as_bytes()).to_vec(), u64::MAX)
            }
            None => (Box::new(Folder(folder.clone())), Vec::new(), volume::total_bytes(&folder)? / 2),
        };
        let limit = config.store_bytes.unwrap_or(limit);
        let inodes = if config.bucket.is_some() { u64::MAX } else { volume::total_inodes(&folder)? };
        Ok(Some(Self {
            backend,
            local: Folder(folder),
            bucket_id: bucket_id.into(),
            lifetime: config.lifetime,
            ledger: Ledger::new(limit, config.person_bytes.unwrap_or(PERSON_BYTES.min(limit / 4))),
            counted: CancellationToken::new(),
            opened: Instant::now(),
            deleted: AtomicU64::default(),
            deleted_max: DELETED_MAX.min(limit / COST_MIN / 4).min(inodes / 8),
            unsent: Mutex::default(),
            unread: Mutex::default(),
            is_site: delivery.cluster.uplink().is_some() && delivery.demls.is_some(),
            restrictions: Arc::clone(&delivery.restrictions),
            clock: StoreClock::new(Arc::clone(&delivery.clock)),
            adding: (0..256).map(|_| Default::default()).collect(),
            _temporary,
        }))
    }

    pub(super) fn spool(&self) -> PathBuf {
        self.local.0.join(SPOOL)
    }

    pub(super) fn age(&self, since_ms: u64) -> Duration {
        Duration::from_millis(self.clock.now_ms().saturating_sub(since_ms))
    }

    pub(super) fn is_erased(&self, record: &Record) -> bool {
        self.restrictions.incarnation(&record.owner) > record.incarnation
    }

    /// Whether a file has expired or its owner was erased. It cannot be read from then on, whenever it is swept.
    pub(super) fn is_over(&self, record: &Record) -> bool {
        let age = |now_ms: u64| Duration::from_millis(now_ms.saturating_sub(record.stored_ms));
        let has_expired = self.clock.confirmed_ms().is_some_and(|now_ms| age(now_ms) >= self.lifetime);
        self.is_erased(record) || (has_expired && !self.unsent.lock().contains(&record.hash))
    }

    async fn first_bytes(&self, key: &str, length: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(chunks) = unless_missing(self.backend.read(key, 0..length).await)? else { return Ok(None) };
        Ok(Some(chunks.try_collect::<Vec<_>>().await?.concat()))
    }

    pub(super) async fn record(&self, hash: &Hash) -> io::Result<Option<Record>> {
        let header = self.first_bytes(&key(FILES, hash), HEADER_BYTES).await?;
        header.map(|header| Record::from_header(*hash, &header)).transpose()
    }

    /// Lists the uploads of a file in `shared`. In a bucket, they include the upload that the header names.
    pub(super) async fn further_uploads(&self, hash: &Hash) -> io::Result<Vec<Record>> {
        self.uploads_in(SHARED, hash).await
    }

    pub(super) async fn uploads_in(&self, prefix: &str, hash: &Hash) -> io::Result<Vec<Record>> {
        let listed: Vec<_> = self.backend.list(&key(prefix, hash)).try_collect().await?;
        Ok(listed.iter().filter_map(|listed| Record::from_key_in(&listed.key)).collect())
    }

    /// The uploads of a stored file from the same account, also those that are over.
    pub(super) async fn uploads_by_owner(&self, record: &Record) -> io::Result<Vec<Record>> {
        let Some(first) = self.record(&record.hash).await? else { return Ok(Vec::new()) };
        let further = self.further_uploads(&record.hash).await?.into_iter().filter(|other| *other != first);
        Ok(further.chain([first]).filter(|other| other.has_owner_of(record)).collect())
    }

    pub(super) async fn has_from_owner(&self, record: &Record) -> io::Result<bool> {
        Ok(self.uploads_by_owner(record).await?.iter().any(|own| !self.is_over(own)))
    }

    /// When a file first arrived here, also if it has been deleted since.
    async fn stored_ms(&self, hash: &Hash) -> io::Result<Option<u64>> {
        let current = self.record(hash).await?.map(|record| record.stored_ms);
        Ok(current.into_iter().chain(self.formerly_stored_ms(hash).await?).min())
    }

    /// When a file arrived that was then deleted. Its owner may have brought it back.
    pub(super) async fn formerly_stored_ms(&self, hash: &Hash) -> io::Result<Option<u64>> {
        match self.first_bytes(&key(DELETED, hash), 8).await {
            // A mark without a time holds against every upload.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Some(0)),
            mark => Ok(mark?.map(|time| time.try_into().map_or(0, u64::from_be_bytes))),
        }
    }

    /// With a time, a file that was not stored before it is unknown.
    pub(super) async fn state_before(&self, hash: &Hash, before_ms: Option<u64>) -> io::Result<State> {
        match before_ms {
            Some(before) if self.stored_ms(hash).await?.is_none_or(|at| at >= before) => Ok(State::Unknown),
            _ => self.state(hash).await,
        }
    }

    pub(super) async fn state(&self, hash: &Hash) -> io::Result<State> {
        if let Some(record) = self.record(hash).await? {
            let over = if self.is_site { State::Unknown } else { State::Deleted };
            let uploads =
                if self.is_over(&record) { self.further_uploads(hash).await? } else { vec![record] };
            return Ok(uploads.into_iter().find(|upload| !self.is_over(upload)).map_or(over, State::Stored));
        }
        let (deleted, expected) = (key(DELETED, hash), key(EXPECTED, hash));
        Ok(match tokio::try_join!(self.backend.has(&deleted), self.backend.has(&expected))? {
            (true, _) => State::Deleted,
            (_, true) => State::Pending,
            _ => State::Unknown,
        })
    }

    /// The range is cut to the file's size.
    pub(super) async fn read(&self, record: &Record, range: Range<u64>) -> io::Result<Chunks> {
        let [start, end] = [range.start, range.end].map(|offset| HEADER_BYTES + offset.min(record.size));
        if start >= end {
            return Ok(stream::empty().boxed());
        }
        self.backend.read(&key(FILES, &record.hash), start..end).await
    }

    pub(super) async fn read_part(&self, record: &Record, offset: u64, length: usize) -> io::Result<Bytes> {
        let chunks = self.read(record, offset..offset.saturating_add(length as u64)).await?;
        Ok(chunks.try_collect::<Vec<_>>().await?.concat().into())
    }

    /// Makes room for a file, within the quota of `person` if there is one.
    pub(super) async fn reserve(&self, record: &Record, person: Account) -> Result<Reservation, Refusal> {
        match self.reserve_free(record, person).await {
            Err(refusal) if self.is_site && refusal.0.reason == "STORE_FULL" => {
                self.evict(self.ledger.missing(record.cost(), self.disk_room().await?), person.is_none())
                    .await?;
                self.reserve_free(record, person).await
            }
            reserved => reserved,
        }
    }

    async fn disk_room(&self) -> io::Result<u64> {
        let folder = self.local.0.clone();
        blocking(move || volume::room(&folder)).await
    }

    async fn reserve_free(&self, record: &Record, person: Account) -> Result<Reservation, Refusal> {
        if self.ledger.store_limit < u64::MAX {
            _ = timeout_at(self.opened + FIRST_COUNT_WAIT, self.counted.cancelled()).await;
        }
        let disk_room = self.disk_room().await?;
        self.with_count(person, || self.ledger.reserve(person, record.cost(), disk_room)).await
    }

    /// For a site's copy that counts against its owner's quota again.
    pub(super) async fn reserve_quota(&self, copy: &Record) -> Result<Reservation, Refusal> {
        let person = Some(copy.owner);
        self.with_count(person, || self.ledger.reserve_quota(person, copy.cost())).await
    }

    /// Calls `reserve` once the ledger has a recent count of a person's files.
    async fn with_count(
        &self,
        person: Account,
        reserve: impl Fn() -> Result<Reservation, Refusal>,
    ) -> Result<Reservation, Refusal> {
        if person.is_none() {
            return reserve();
        }
        self.count(person, LISTING_TTL).await?;
        if let Ok(reservation) = reserve() {
            return Ok(reservation);
        }
        // Some files may have been deleted since.
        let age = if self.ledger.has_freed(person) { Duration::ZERO } else { Duration::from_secs(1) };
        self.count(person, age).await?;
        reserve()
    }

    pub(super) async fn count(&self, person: Account, unless_within: Duration) -> io::Result<()> {
        if self.ledger.was_listed_within(person, unless_within) {
            return Ok(());
        }
        let is_in_quota =
            |file: &Record| !self.is_over(file) && (!self.is_site || self.unsent.lock().contains(&file.hash));
        let listing = async {
            let prefix = person.map_or(OWNERS.into(), |person| key(OWNERS, &person));
            let (mut listing, mut bytes) = (self.backend.list(&prefix), 0);
            while let Some(listed) = listing.try_next().await? {
                bytes += Record::from_owner_key(&listed.key)
                    .filter(|file| person.is_none() || is_in_quota(file))
                    .map_or(0, |file| file.cost());
            }
            Ok(bytes)
        };
        self.ledger.recount(person, listing).await
    }

    /// Stores a verified file, or adds an owner if the store has it. Returns whether the file is new. The caller must not cancel this.
    pub(super) async fn add(
        &self,
        record: &Record,
        spooled: TempPath,
        mut room: Reservation,
    ) -> Result<bool, Refusal> {
        if self.is_site {
            self.delete_uploads(&record.hash, |old| self.is_over(old)).await?;
        }
        let _adding = self.adding[usize::from(record.hash[0])].lock().await;
        if self.is_over(record) {
            return Err(Refusal::deleted());
        }
        if self.record(&record.hash).await?.is_some() {
            if !self.is_site && !self.has_from_owner(record).await? {
                self.backend.mark(&record.owner_key()).await?;
                self.backend.mark(&record.key_in(SHARED)).await?;
                room.is_stored = true;
            }
            return Ok(false);
        }
        let (header, path) = (record.header(), spooled.to_path_buf());
        blocking(move || File::options().write(true).open(path)?.write_all_at(&header, 0)).await?;
        // First, so that no crash leaves a file that the sweep does not find.
        self.backend.mark(&record.owner_key()).await?;
        // Another gateway may be writing the same file to a bucket, and the last header stays.
        let sharing = async {
            if self.bucket_id.is_empty() { Ok(()) } else { self.backend.mark(&record.key_in(SHARED)).await }
        };
        let name = key(FILES, &record.hash);
        let (put, shared) =
            tokio::join!(self.backend.put(&name, &spooled, HEADER_BYTES + record.size), sharing);
        tokio::task::spawn_blocking(move || drop(spooled));
        // After a timeout the file may still appear.
        if put.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::TimedOut)
            && matches!(self.record(&record.hash).await, Ok(None))
            && self.backend.delete(&record.key_in(SHARED)).await.is_ok()
        {
            _ = self.backend.delete(&record.owner_key()).await;
        }
        room.is_stored = put.is_ok();
        drop(room);
        put.and(shared)?;
        Ok(true)
    }
}

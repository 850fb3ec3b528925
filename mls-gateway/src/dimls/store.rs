//! Streams on disk, in one SQLite file. What is answered is synced; a batch is one transaction.

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use group_log::{
    ClientId,
    dimls::{DgroupId, Setup},
};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, Transaction, TransactionBehavior, params};
use tokio::sync::watch;

use super::{
    api::Item,
    dgroups::{self, Dgroup, Source, Standing},
    limits::{
        CLIENT_PINNED_BYTES_MAX, DGROUPS_MAX, ITEM_OVERHEAD_BYTES, PAGE_BYTES, RECENT_BYTES, RECENT_ITEMS,
        WATCH_PAGE_DGROUPS,
    },
    schema::{self, FORMAT},
    stream::{Arrival, Stream},
};
use crate::metrics;

/// More than there are.
const STATEMENTS_CACHED: usize = 64;

/// The storage failed, or is at a bound.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the storage of DiMLS groups failed: {0}; check the disk under --data-dir")]
    Sqlite(#[from] rusqlite::Error),
    #[error(
        "the storage of DiMLS groups is damaged: {0}; delete it, and the gateway will fetch its contents from the other gateways"
    )]
    Damaged(&'static str),
    #[error(
        "the storage of DiMLS groups has format {got}, expected {FORMAT} at most; use the version that wrote it, or another --data-dir"
    )]
    Format { got: usize },
    #[error(
        "this gateway stores {0} bytes of DiMLS groups, none of which can be deleted; raise the limit, or use another gateway"
    )]
    NoRoom(u64),
    #[error("this gateway has reached its limit of {DGROUPS_MAX} DiMLS groups")]
    Full,
    #[error("its creator has reached the limit of DiMLS groups per client")]
    TooManyDgroups,
}

/// How much is kept, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub stream_bytes: u64,
    /// Of all together.
    pub total_bytes: u64,
}

impl Bounds {
    /// Bytes of one client's items that cannot be dropped.
    pub(super) fn pinned_bytes(&self) -> u64 {
        CLIENT_PINNED_BYTES_MAX.min(self.total_bytes / 4)
    }
}

/// What became of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// It is on disk, now or since before. Everything up to `contiguous` is.
    Kept {
        /// Without a gap.
        contiguous: u64,
    },
    /// Another item has its number.
    Conflict,
    /// Too many are missing in front of it, or there is no room for it to wait for them.
    TooFar {
        /// The last one without a gap.
        contiguous: u64,
    },
    /// It was dropped at the bound, long ago.
    Dropped,
    /// Its owner has too much here that cannot be dropped.
    OverQuota {
        /// In bytes.
        limit: u64,
    },
    /// Its DGroup is deleted.
    Deleted,
}

/// One stream's state, with its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    pub dgroup: DgroupId,
    pub owner: ClientId,
    /// What is kept.
    pub stream: Stream,
}

/// What has changed since a mark.
#[derive(Debug, Default)]
pub struct Changes {
    /// Everything up to here is told.
    pub mark: u64,
    /// DGroups that are new, or in which a member has joined or left.
    pub dgroups: Vec<Dgroup>,
    /// Streams as they are now.
    pub streams: Vec<Named>,
}

/// All streams of a gateway.
pub struct DimlsStore {
    db: Mutex<Connection>,
    storage_id: [u8; 16],
    bounds: Bounds,
    mark: watch::Sender<u64>,
    /// What clients have just submitted here.
    recent: Mutex<Recent>,
}

impl DimlsStore {
    /// Opens the file `mesh.sqlite` in `dir`, or makes it. `fresh_id` names a new storage.
    pub fn open(dir: &Path, bounds: Bounds, fresh_id: [u8; 16]) -> Result<Arc<Self>, StoreError> {
        let db = Connection::open(dir.join("mesh.sqlite"))?;
        db.pragma_update(None, "journal_mode", "WAL")?;
        db.pragma_update(None, "synchronous", "FULL")?;
        db.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
        db.set_prepared_statement_cache_capacity(STATEMENTS_CACHED);
        schema::prepare(&db, fresh_id)?;
        let (storage_id, mark): ([u8; 16], u64) =
            db.query_row("SELECT id, mark FROM storage", [], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let bytes: u64 = db.query_row("SELECT bytes FROM storage", [], |row| row.get(0))?;
        metrics::mesh_bytes(bytes);
        let (db, mark, recent) = (Mutex::new(db), watch::Sender::new(mark), Mutex::default());
        Ok(Arc::new(DimlsStore { db, storage_id, bounds, mark, recent }))
    }

    /// Names this storage.
    pub(crate) fn storage_id(&self) -> [u8; 16] {
        self.storage_id
    }

    /// Tells the mark of the newest change.
    pub fn marks(&self) -> watch::Receiver<u64> {
        self.mark.subscribe()
    }

    /// A member creates a DGroup, or brings it here. It counts against that member's quota if it is new.
    pub fn create(&self, setup: &Setup, member: &ClientId) -> Result<DgroupId, StoreError> {
        let joined = Dgroup::named(setup.clone()).with(member, Standing::Joined);
        let news = Dgroup { creator: Some(member.clone()), ..joined };
        self.transaction(|tx, mark| dgroups::merge(tx, &news, Source::Client, mark), |_| {})?;
        Ok(setup.id())
    }

    /// A member leaves a DGroup. Returns whether that is deleted now.
    pub fn leave(&self, id: &DgroupId, member: &ClientId) -> Result<bool, StoreError> {
        let mut is_deleted = true;
        let work = |tx: &Transaction<'_>, mark: u64| {
            let Some(known) = dgroups::load(tx, id)? else { return Ok(false) };
            let news = known.with(member, Standing::Left);
            is_deleted = news.is_deleted();
            dgroups::merge(tx, &news, Source::Client, mark)
        };
        self.transaction(work, |_| {})?;
        Ok(is_deleted)
    }

    /// Takes in what another gateway knows of a DGroup.
    pub fn merge(&self, news: &Dgroup) -> Result<(), StoreError> {
        self.transaction(|tx, mark| dgroups::merge(tx, news, Source::Gateway, mark), |_| {})
    }

    /// What a DGroup began with, also for some time after it was deleted.
    pub fn setup(&self, id: &DgroupId) -> Result<Option<Setup>, StoreError> {
        dgroups::setup(&self.db.lock(), id)
    }

    /// A member's standing, and whether the DGroup is deleted. Nothing for a stranger, or a DGroup that is not known.
    pub fn standing(&self, id: &DgroupId, member: &ClientId) -> Result<Option<(Standing, bool)>, StoreError> {
        dgroups::standing(&self.db.lock(), id, member)
    }

    /// The setups of the DGroups that a client may use, as many as fit into one answer.
    pub(crate) fn setups_of(&self, client: &ClientId) -> Result<Vec<Bytes>, StoreError> {
        dgroups::listed(&self.db.lock(), client)
    }

    /// Stores items of known DGroups that another gateway has. The answers are in their order.
    pub fn insert(&self, items: &[(DgroupId, Item)]) -> Result<Vec<Stored>, StoreError> {
        self.insert_then(items, |_| {})
    }

    /// Stores an item that a client has submitted here. Other gateways get it with the news of it.
    pub fn submit(&self, dgroup: DgroupId, item: Item) -> Result<Stored, StoreError> {
        let items = [(dgroup, item)];
        let news = |mark| self.recent.lock().push(mark, &items[0]);
        let answer = self.insert_then(&items, news)?.pop();
        answer.ok_or(StoreError::Damaged("an item without an answer"))
    }

    fn insert_then(
        &self,
        items: &[(DgroupId, Item)],
        then: impl FnOnce(u64),
    ) -> Result<Vec<Stored>, StoreError> {
        let bounds = self.bounds;
        let (mut answers, mut dropped) = (Vec::with_capacity(items.len()), 0);
        let work = |tx: &Transaction<'_>, mark: u64| {
            let mut changed = false;
            for (dgroup, item) in items {
                let (stored, new) = insert(tx, dgroup, item, mark, &bounds, &mut dropped)?;
                changed |= new;
                answers.push(stored);
            }
            if changed {
                keep_total(tx, mark, &bounds, &mut dropped)?;
            }
            Ok(changed)
        };
        self.transaction(work, then)?;
        metrics::mesh_dropped(dropped);
        Ok(answers)
    }

    /// What clients submitted here after one mark, up to another one; only what is recent.
    pub fn recent(&self, after: u64, to: u64) -> Vec<(DgroupId, Item)> {
        self.recent.lock().between(after, to)
    }

    /// The items in front of `first` are gone everywhere: the stream goes on from there.
    pub fn skip_to(&self, dgroup: &DgroupId, owner: &ClientId, first: u64) -> Result<(), StoreError> {
        let work = |tx: &Transaction<'_>, mark: u64| {
            let (stream, bytes) = load(tx, dgroup, owner)?;
            if first <= stream.last + 1 || !dgroups::writes(tx, dgroup, owner, mark)? {
                return Ok(false);
            }
            let key = params![dgroup.0, owner.as_bytes(), first];
            let gone: u64 = tx.query_row(
                "SELECT coalesce(sum(length(message) + length(welcome) + ?4), 0) FROM items
                 WHERE dgroup = ?1 AND owner = ?2 AND seq < ?3",
                params![dgroup.0, owner.as_bytes(), first, ITEM_OVERHEAD_BYTES],
                |row| row.get(0),
            )?;
            tx.execute("DELETE FROM items WHERE dgroup = ?1 AND owner = ?2 AND seq < ?3", key)?;
            let stream = advance(tx, dgroup, owner, Stream { first, last: first - 1 })?;
            save(tx, dgroup, owner, stream, bytes.saturating_sub(gone), mark)?;
            Ok(true)
        };
        self.transaction(work, |_| {})
    }

    /// Every stream of a DGroup that has changed after a mark; after 0: that has begun.
    pub fn streams(&self, dgroup: &DgroupId, after: u64) -> Result<BTreeMap<ClientId, Stream>, StoreError> {
        let db = self.db.lock();
        // Whoever follows a DGroup asks after every change, so what has changed is little.
        let mut query = db.prepare_cached(match after {
            0 => "SELECT owner, first, last FROM streams WHERE dgroup = ?1 AND mark > ?2",
            _ => "SELECT owner, first, last FROM streams INDEXED BY streams_by_mark WHERE mark > ?2 AND dgroup = ?1",
        })?;
        let rows = query.query_map(params![dgroup.0, after], |row| {
            Ok((row.get::<_, Vec<u8>>(0)?, Stream { first: row.get(1)?, last: row.get(2)? }))
        })?;
        rows.map(|row| {
            let (owner, stream) = row?;
            Ok((ClientId::new(owner).map_err(|_| StoreError::Damaged("an owner"))?, stream))
        })
        .collect()
    }

    pub fn stream(&self, dgroup: &DgroupId, owner: &ClientId) -> Result<Stream, StoreError> {
        Ok(load(&self.db.lock(), dgroup, owner)?.0)
    }

    /// Items from .. to of a stream, both included: as many as fit into a page, at least one if there is any.
    pub fn read(
        &self,
        dgroup: &DgroupId,
        owner: &ClientId,
        from: u64,
        to: u64,
        most: usize,
    ) -> Result<Vec<Item>, StoreError> {
        let db = self.db.lock();
        let mut query = db.prepare_cached(
            "SELECT seq, message, welcome FROM items
             WHERE dgroup = ?1 AND owner = ?2 AND seq BETWEEN ?3 AND ?4 ORDER BY seq LIMIT ?5",
        )?;
        let mut rows = query.query(params![dgroup.0, owner.as_bytes(), from, to, most as i64])?;
        let (mut items, mut bytes) = (Vec::new(), 0);
        while let Some(row) = rows.next()? {
            let item = Item {
                owner: owner.clone(),
                seq: row.get(0)?,
                message: row.get::<_, Vec<u8>>(1)?.into(),
                welcome: row.get::<_, Vec<u8>>(2)?.into(),
            };
            bytes += item.bytes();
            if bytes > PAGE_BYTES && !items.is_empty() {
                break;
            }
            items.push(item);
        }
        Ok(items)
    }

    /// What has changed after a mark, the oldest first: about `most` things of each kind.
    pub fn changes(&self, after: u64, most: usize) -> Result<Changes, StoreError> {
        let db = self.db.lock();
        let mut end: u64 = db.query_row("SELECT mark FROM storage", [], |row| row.get(0))?;
        for (query, most) in [
            ("SELECT mark FROM streams WHERE mark > ?1 ORDER BY mark LIMIT 1 OFFSET ?2", most),
            (
                "SELECT mark FROM dgroups WHERE mark > ?1 ORDER BY mark LIMIT 1 OFFSET ?2",
                most.min(WATCH_PAGE_DGROUPS),
            ),
            (
                "SELECT changed FROM states WHERE changed > ?1 ORDER BY changed LIMIT 1 OFFSET ?2",
                most.min(WATCH_PAGE_DGROUPS),
            ),
        ] {
            // Things of one mark are told together.
            let last =
                db.prepare_cached(query)?.query_row(params![after, most], |row| row.get(0)).optional()?;
            end = last.map_or(end, |last: u64| last.min(end));
        }
        let mut changes =
            Changes { mark: end, dgroups: dgroups::changed(&db, after, end)?, streams: Vec::new() };
        let mut query = db.prepare_cached(
            "SELECT dgroup, owner, first, last FROM streams WHERE mark > ?1 AND mark <= ?2",
        )?;
        let mut rows = query.query([after, end])?;
        while let Some(row) = rows.next()? {
            let owner =
                ClientId::new(row.get::<_, Vec<u8>>(1)?).map_err(|_| StoreError::Damaged("an owner"))?;
            let stream = Stream { first: row.get(2)?, last: row.get(3)? };
            changes.streams.push(Named { dgroup: DgroupId(row.get(0)?), owner, stream });
        }
        Ok(changes)
    }

    /// What is kept, in bytes of items.
    pub fn bytes(&self) -> Result<u64, StoreError> {
        Ok(self.db.lock().query_row("SELECT bytes FROM storage", [], |row| row.get(0))?)
    }

    /// Runs `work` with the mark of its changes. It says whether there are any; if so, `then` is called when they are on disk and before
    /// anybody is told.
    fn transaction(
        &self,
        work: impl FnOnce(&Transaction<'_>, u64) -> Result<bool, StoreError>,
        then: impl FnOnce(u64),
    ) -> Result<(), StoreError> {
        let mut db = self.db.lock();
        let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let mark: u64 = tx.query_row("SELECT mark + 1 FROM storage", [], |row| row.get(0))?;
        if !work(&tx, mark)? {
            return Ok(());
        }
        tx.execute("UPDATE storage SET mark = ?1", [mark])?;
        let bytes: u64 = tx.query_row("SELECT bytes FROM storage", [], |row| row.get(0))?;
        tx.commit()?;
        metrics::mesh_bytes(bytes);
        then(mark);
        self.mark.send_replace(mark);
        Ok(())
    }
}

/// The latest items, by the marks at which they came.
#[derive(Debug, Default)]
struct Recent {
    items: VecDeque<(u64, DgroupId, Item)>,
    bytes: usize,
}

impl Recent {
    /// Marks rise.
    fn push(&mut self, mark: u64, (dgroup, item): &(DgroupId, Item)) {
        self.bytes += item.bytes();
        // Copies: the item's own bytes are slices of a request, which may be much longer.
        let [message, welcome] = [&item.message, &item.welcome].map(|bytes| Bytes::copy_from_slice(bytes));
        self.items.push_back((mark, *dgroup, Item { message, welcome, ..item.clone() }));
        while self.items.len() > RECENT_ITEMS || self.bytes > RECENT_BYTES {
            let Some((.., oldest)) = self.items.pop_front() else { return };
            self.bytes -= oldest.bytes();
        }
    }

    /// Those after one mark, up to and including another.
    fn between(&self, after: u64, to: u64) -> Vec<(DgroupId, Item)> {
        let wanted = self.items.iter().filter(|(mark, ..)| *mark > after && *mark <= to);
        wanted.map(|(_, dgroup, item)| (*dgroup, item.clone())).collect()
    }
}

fn insert(
    tx: &Transaction<'_>,
    dgroup: &DgroupId,
    item: &Item,
    mark: u64,
    bounds: &Bounds,
    dropped: &mut u64,
) -> Result<(Stored, bool), StoreError> {
    let owner = &item.owner;
    let (stream, bytes) = load(tx, dgroup, owner)?;
    let contiguous = stream.last;
    let mut same = tx.prepare_cached(
        "SELECT message = ?4 AND welcome = ?5 FROM items WHERE dgroup = ?1 AND owner = ?2 AND seq = ?3",
    )?;
    let here: Option<bool> = same
        .query_row(
            params![dgroup.0, owner.as_bytes(), item.seq, item.message.as_ref(), item.welcome.as_ref()],
            |row| row.get(0),
        )
        .optional()?;
    match (here, stream.place(item.seq)) {
        (Some(true), _) => return Ok((Stored::Kept { contiguous }, false)),
        (Some(false), _) => return Ok((Stored::Conflict, false)),
        (None, Arrival::Taken) => return Ok((Stored::Dropped, false)),
        (None, Arrival::TooFar) => return Ok((Stored::TooFar { contiguous }, false)),
        // What waits for others cannot be dropped for what comes later, so it has to fit.
        (None, Arrival::Ahead) if bytes + weight(item) > bounds.stream_bytes => {
            return Ok((Stored::TooFar { contiguous }, false));
        }
        (None, Arrival::Next | Arrival::Ahead) => {}
    }
    if !fits_quota(tx, dgroup, item, stream, bounds.pinned_bytes())? {
        return Ok((Stored::OverQuota { limit: bounds.pinned_bytes() }, false));
    }
    if !dgroups::writes(tx, dgroup, owner, mark)? {
        return Ok((Stored::Deleted, false));
    }
    let mut put = tx.prepare_cached(
        "INSERT INTO items (dgroup, owner, seq, message, welcome) VALUES (?1, ?2, ?3, ?4, ?5)",
    )?;
    put.execute(params![dgroup.0, owner.as_bytes(), item.seq, item.message.as_ref(), item.welcome.as_ref()])?;
    let bytes = bytes + weight(item);
    let stream = advance(tx, dgroup, owner, stream)?;
    let (stream, bytes) = drop_oldest(tx, dgroup, owner, (stream, bytes), bounds.stream_bytes, dropped)?;
    save(tx, dgroup, owner, stream, bytes, mark)?;
    Ok((Stored::Kept { contiguous: stream.last }, true))
}

/// Whether what cannot be dropped of the owner's items stays within `limit` with this one. Everything else of a client is the first to go
/// when the gateway is full.
fn fits_quota(
    tx: &Transaction<'_>,
    dgroup: &DgroupId,
    item: &Item,
    stream: Stream,
    limit: u64,
) -> Result<bool, StoreError> {
    let is_next = stream.place(item.seq) == Arrival::Next;
    // Items that wait leave room for those that they wait for.
    let limit = if is_next { limit } else { limit / 2 };
    let mut query = tx.prepare_cached("SELECT bytes FROM owners WHERE owner = ?1")?;
    let all: Option<u64> = query.query_row([item.owner.as_bytes()], |row| row.get(0)).optional()?;
    if all.unwrap_or_default() + weight(item) <= limit {
        return Ok(true);
    }
    let mut query = tx.prepare_cached(
        "SELECT coalesce(sum(length(message) + length(welcome) + ?4), 0) FROM streams CROSS JOIN items USING (dgroup, owner)
         WHERE streams.owner = ?1 AND seq >= last AND NOT (dgroup = ?2 AND seq = ?3)",
    )?;
    // The newest of this stream can be dropped once another follows it.
    let replaced = if is_next { stream.last } else { 0 };
    let key = params![item.owner.as_bytes(), dgroup.0, replaced, ITEM_OVERHEAD_BYTES];
    let pinned: u64 = query.query_row(key, |row| row.get(0))?;
    Ok(pinned == 0 || pinned + weight(item) <= limit)
}

/// What an item counts for, in bytes.
fn weight(item: &Item) -> u64 {
    item.bytes() as u64 + ITEM_OVERHEAD_BYTES
}

/// Moves the end over everything that has no gap any more.
fn advance(
    tx: &Transaction<'_>,
    dgroup: &DgroupId,
    owner: &ClientId,
    mut stream: Stream,
) -> Result<Stream, StoreError> {
    let mut there = tx.prepare_cached(
        "SELECT EXISTS (SELECT 1 FROM items WHERE dgroup = ?1 AND owner = ?2 AND seq = ?3)",
    )?;
    while there.query_row(params![dgroup.0, owner.as_bytes(), stream.last + 1], |row| row.get(0))? {
        stream.last += 1;
    }
    Ok(stream)
}

/// Drops the oldest items until the stream keeps its bound. The newest one stays in any case.
fn drop_oldest(
    tx: &Transaction<'_>,
    dgroup: &DgroupId,
    owner: &ClientId,
    (mut stream, mut bytes): (Stream, u64),
    bound: u64,
    dropped: &mut u64,
) -> Result<(Stream, u64), StoreError> {
    while bytes > bound && stream.first < stream.last {
        let key = params![dgroup.0, owner.as_bytes(), stream.first];
        let size: u64 = tx.query_row(
            "DELETE FROM items WHERE dgroup = ?1 AND owner = ?2 AND seq = ?3
             RETURNING length(message) + length(welcome)",
            key,
            |row| row.get(0),
        )?;
        bytes = bytes.saturating_sub(size + ITEM_OVERHEAD_BYTES);
        stream.first += 1;
        *dropped += 1;
    }
    Ok((stream, bytes))
}

/// Takes what all streams are too large by from the client that has most, out of its largest stream.
fn keep_total(tx: &Transaction<'_>, mark: u64, bounds: &Bounds, dropped: &mut u64) -> Result<(), StoreError> {
    loop {
        let total: u64 = tx.query_row("SELECT bytes FROM storage", [], |row| row.get(0))?;
        if total <= bounds.total_bytes {
            return Ok(());
        }
        let largest = tx
            .query_row(
                "SELECT dgroup, owner, bytes FROM streams WHERE first < last AND owner = (
                     SELECT owner FROM owners WHERE EXISTS (SELECT 1 FROM streams WHERE owner = owners.owner AND first < last)
                     ORDER BY bytes DESC LIMIT 1
                 ) ORDER BY bytes DESC LIMIT 1",
                [],
                |row| Ok((row.get::<_, [u8; 32]>(0)?, row.get::<_, Vec<u8>>(1)?, row.get::<_, u64>(2)?)),
            )
            .optional()?;
        let Some((dgroup, owner, before)) = largest else {
            return Err(StoreError::NoRoom(bounds.total_bytes));
        };
        let owner = ClientId::new(owner).map_err(|_| StoreError::Damaged("an owner"))?;
        let dgroup = DgroupId(dgroup);
        let loaded = load(tx, &dgroup, &owner)?;
        let target = before.saturating_sub(total - bounds.total_bytes);
        let (stream, bytes) = drop_oldest(tx, &dgroup, &owner, loaded, target, dropped)?;
        save(tx, &dgroup, &owner, stream, bytes, mark)?;
    }
}

fn load(db: &Connection, dgroup: &DgroupId, owner: &ClientId) -> Result<(Stream, u64), StoreError> {
    let mut query =
        db.prepare_cached("SELECT first, last, bytes FROM streams WHERE dgroup = ?1 AND owner = ?2")?;
    let found = query
        .query_row(params![dgroup.0, owner.as_bytes()], |row| {
            Ok((Stream { first: row.get(0)?, last: row.get(1)? }, row.get(2)?))
        })
        .optional()?;
    Ok(found.unwrap_or((Stream::EMPTY, 0)))
}

fn save(
    db: &Connection,
    dgroup: &DgroupId,
    owner: &ClientId,
    stream: Stream,
    bytes: u64,
    mark: u64,
) -> Result<(), StoreError> {
    let mut put = db.prepare_cached(
        "INSERT INTO streams (dgroup, owner, first, last, bytes, mark) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
         ON CONFLICT (dgroup, owner) DO UPDATE
         SET first = excluded.first, last = excluded.last, bytes = excluded.bytes, mark = excluded.mark",
    )?;
    put.execute(params![dgroup.0, owner.as_bytes(), stream.first, stream.last, bytes, mark])?;
    Ok(())
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;

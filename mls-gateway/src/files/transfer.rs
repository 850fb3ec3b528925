//! Where an upload goes, and where a download comes from.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream};
use group_log::account::Digest;

use super::{
    Chunks, Files, Hash, PART_BYTES_MAX,
    damage::Check,
    exchange::Peer,
    parts::Source,
    range::{self, Put},
    record::Record,
    refusal::Refusal,
    renewal::Renewal,
    search::Purpose,
    spool::Upload,
    store::{State, Store},
    throttle::Slot,
};

/// How an upload has ended.
pub(super) enum Uploaded {
    New,
    Known,
    /// The store keeps so many bytes, and waits for the rest.
    Partly(u64),
}

pub(super) struct Download {
    /// Of the whole file.
    pub size: u64,
    /// `None` if the chunks are all of it.
    pub range: Option<Range<u64>>,
    pub chunks: Chunks,
}

/// The store that takes the parts of an upload.
enum Destination<'a> {
    Own {
        store: &'a Store,
        region: &'a str,
    },
    /// Nothing is written to this gateway's disk.
    Other(Peer),
}

impl Files {
    /// A file is durable in `region`, or at this site, once this returns without [`Uploaded::Partly`]. A renewal needs no body.
    pub(super) async fn upload(
        &self,
        mut record: Record,
        region: String,
        body: &mut Upload,
        put: &Put,
    ) -> Result<Uploaded, Refusal> {
        let has_whole_file = body.left() == record.size;
        // Its bytes can replace a damaged file. With the same size, the caller has been charged for the check.
        if let Some(store) = self.store.as_ref().filter(|store| store.is_site && has_whole_file)
            && matches!(store.record(&record.hash).await, Ok(Some(stored)) if stored.size == record.size)
        {
            store.drop_if_damaged(&record.hash, Check::Content).await?;
        }
        let renewal = put.is_renewal.then_some(Renewal { upload: record, region: Some(&region) });
        let purpose = Purpose::Upload { before_ms: None, renewal };
        let known = self.known(&record.hash, purpose).await?;
        if put.is_renewal && record.size == 0 {
            return known.map(|_| Uploaded::Known).ok_or_else(Refusal::not_found);
        }
        if let Some(known) = known {
            if has_whole_file {
                body.verify_into(&record.hash, io::sink()).await?;
            } else if known.size != record.size {
                return Err(Refusal::mismatch());
            }
            return Ok(Uploaded::Known);
        }
        let is_here = self.site.is_some() || region == self.delivery.cluster.region;
        let store = self.store.as_deref().filter(|_| is_here);
        if let Some(store) = store.filter(|_| put.offset.is_none()) {
            let room = store.reserve(&record, Some(record.owner)).await?;
            let spooled = body.spool(&record.hash, store.spool()).await?;
            record.stored_ms = store.clock.now_ms();
            if self.accept(&record, &region, store.add(&record, spooled, room)).await? {
                return Ok(Uploaded::New);
            }
        } else {
            let destination = match store {
                Some(store) => Destination::Own { store, region: &region },
                None => Destination::Other(Peer::InRegion(region.clone())),
            };
            let received = self.append(&record, destination, put.offset.unwrap_or(0), body).await?;
            if received < record.size {
                return put.offset.map(|_| Uploaded::Partly(received)).ok_or_else(Refusal::interrupted);
            }
            match store.filter(|store| store.is_site) {
                Some(store) if !store.has_from_owner(&record).await? => {}
                _ => return Ok(Uploaded::New),
            }
        }
        // The file has arrived at this site while the body was read, so this upload is answered as if it began now.
        self.known(&record.hash, purpose).await?.map(|_| Uploaded::Known).ok_or_else(Refusal::interrupted)
    }

    /// Stores a client's file by `adding`. Returns `false` if this is a site that has the file already.
    async fn accept(
        &self,
        record: &Record,
        region: &str,
        adding: impl Future<Output = Result<bool, Refusal>>,
    ) -> Result<bool, Refusal> {
        match &self.site {
            Some(site) => site.queue(record, region.into(), adding).await,
            None => adding.await.map(|_| true),
        }
    }

    /// Appends a body that begins at `offset` to what the store has of its file. Returns how many bytes that is then.
    async fn append(
        &self,
        record: &Record,
        mut destination: Destination<'_>,
        mut offset: u64,
        body: &mut Upload,
    ) -> Result<u64, Refusal> {
        if body.left() == 0 {
            return self.write_part(record, &mut destination, offset, Bytes::new()).await;
        }
        let mut received = offset;
        while body.left() > 0 && received >= offset {
            let mut part = Vec::new();
            let read = body.read(&mut part, PART_BYTES_MAX).await;
            // On a slow line a part takes a minute, so the beginning of an interrupted one is kept too.
            if read.as_ref().is_err_and(|refusal| !refusal.is_interrupted()) {
                part.clear();
            }
            let (end, part) = (offset + part.len() as u64, Bytes::from(part));
            // The store may have some of it from an earlier attempt, even the beginning of this part.
            for _ in 0..2 {
                if (offset..end).contains(&received) {
                    let rest = part.slice((received - offset) as usize..);
                    received = self.write_part(record, &mut destination, received, rest).await?;
                }
            }
            read?;
            offset = end;
        }
        Ok(received)
    }

    async fn write_part(
        &self,
        record: &Record,
        destination: &mut Destination<'_>,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, Refusal> {
        match destination {
            &mut Destination::Own { store, region } => {
                let record = &Record { stored_ms: store.clock.now_ms(), ..*record };
                let add = |file, room| self.accept(record, region, store.add(record, file, room));
                self.parts.write_with(store, record, Source::Client, offset, data, add).await
            }
            Destination::Other(peer) => {
                let answer = self.write_to(peer, record, offset, data).await?;
                *peer = Peer::Store(answer.store);
                Ok(answer.received)
            }
        }
    }

    /// Returns a file, or the part that a `Range` header names, and charges the reader for it.
    pub(super) async fn download(
        self: &Arc<Self>,
        hash: &Hash,
        range: Option<&str>,
        reader: &Digest,
        slot: &Slot,
    ) -> Result<Download, Refusal> {
        let charge = |record: &Record| {
            let range = range::to_read(range, record.size)?;
            let bytes = range.clone().unwrap_or(0..record.size);
            // A site checks all of a file before it serves any of it.
            slot.charge(if self.site.is_some() { record.size } else { bytes.end - bytes.start })?;
            Ok::<_, Refusal>((range, bytes))
        };
        let mut own = self.own_state(hash, Purpose::Read).await;
        if !matches!(own, Ok(State::Stored(_))) {
            match (self.search_nearby(hash, Purpose::Read).await, &self.site) {
                (Ok(State::Stored((peer, record))), _) => {
                    let (range, bytes) = charge(&record)?;
                    return Ok(Download {
                        size: record.size,
                        range,
                        chunks: self.stream_from(peer, record, bytes),
                    });
                }
                (Ok(State::Crossing), _) => return Err(Refusal::pending()),
                // Only after the search, because what this store has deleted may have been a second upload.
                _ if matches!(own, Ok(State::Deleted | State::Crossing)) => {}
                (Ok(State::Pending), _) => return Err(Refusal::pending()),
                (Ok(State::Deleted), _) => return Err(Refusal::deleted()),
                (_, Some(site)) if own.is_ok() => {
                    site.want(hash, reader).await?;
                    own = self
                        .own_state(hash, Purpose::Read)
                        .await
                        .map(|state| if state == State::Unknown { State::Pending } else { state });
                }
                (Err(refusal), _) if !matches!(own, Ok(State::Pending)) => return Err(refusal),
                _ => {}
            }
        }
        let (record, store) = (own?.stored()?, self.store.as_ref().ok_or_else(Refusal::not_found)?);
        let (range, bytes) = charge(&record)?;
        store.check_before_serving(hash).await?;
        let chunks = store.read(&record, bytes).await?;
        store.unread.lock().remove(hash);
        Ok(Download { size: record.size, range, chunks })
    }

    fn stream_from(self: &Arc<Self>, peer: Peer, record: Record, bytes: Range<u64>) -> Chunks {
        let files = Arc::clone(self);
        let parts = stream::iter(bytes.clone().step_by(PART_BYTES_MAX)).then(move |offset| {
            let (files, peer) = (Arc::clone(&files), peer.clone());
            let length = PART_BYTES_MAX.min((bytes.end - offset) as usize);
            async move {
                files
                    .read_from(&peer, &record, offset, length)
                    .await
                    .map_err(|no| io::Error::other(no.to_string()))
            }
        });
        parts.boxed()
    }
}

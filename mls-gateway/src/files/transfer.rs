//! Where an upload goes, and where a download comes from.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream};
use group_log::account::Digest;

use super::{
    Chunks, Files, Hash, PART_BYTES_MAX, damage::Check, exchange::Peer, record::Record, refusal::Refusal,
    renewal::Renewal, search::Purpose, spool::Upload, store::State, throttle::Slot,
};

impl Files {
    /// Returns once the file is durable in `region`, or at this site. The result says whether it is new. A renewal needs no body.
    pub(super) async fn upload(
        &self,
        mut record: Record,
        region: String,
        body: &mut Upload,
        is_renewal: bool,
    ) -> Result<bool, Refusal> {
        // Its bytes can replace a damaged file. With the same size, the caller has been charged for the check.
        if let Some(store) = self.store.as_ref().filter(|store| store.is_site)
            && matches!(store.record(&record.hash).await, Ok(Some(stored)) if stored.size == record.size)
        {
            store.drop_if_damaged(&record.hash, Check::Content).await?;
        }
        let renewal = is_renewal.then_some(Renewal { upload: record, region: Some(&region) });
        let purpose = Purpose::Upload { before_ms: None, renewal };
        let known = self.known(&record.hash, purpose).await?;
        if is_renewal && record.size == 0 {
            return known.map(|_| false).ok_or_else(Refusal::not_found);
        }
        if known.is_some() {
            return body.verify_into(&record.hash, io::sink()).await.map(|_| false);
        }
        let is_here = self.site.is_some() || region == self.delivery.cluster.region;
        let Some(store) = self.store.as_ref().filter(|_| is_here) else {
            return self.pass_on(&record, region, body).await.map(|()| true);
        };
        let room = store.reserve(&record, Some(record.owner)).await?;
        let spooled = body.spool(&record.hash, store.spool()).await?;
        record.stored_ms = store.clock.now_ms();
        let adding = store.add(&record, spooled, room);
        let Some(site) = &self.site else { return adding.await.map(|_| true) };
        if site.queue(&record, region.clone(), adding).await? {
            return Ok(true);
        }
        // The file has arrived while the body was read, so this upload is answered as if it began now.
        self.known(&record.hash, purpose).await?.map(|_| false).ok_or_else(Refusal::interrupted)
    }

    /// Streams an upload to another gateway, without writing it to this one's disk.
    async fn pass_on(&self, record: &Record, region: String, body: &mut Upload) -> Result<(), Refusal> {
        let (mut peer, mut offset, mut received) = (Peer::InRegion(region), 0, 0);
        loop {
            let mut part = Vec::new();
            body.read(&mut part, PART_BYTES_MAX).await?;
            let (end, part) = (offset + part.len() as u64, Bytes::from(part));
            // The store may have some of it from an earlier attempt, even the beginning of this part.
            for _ in 0..2 {
                if (offset..end).contains(&received) || record.size == 0 {
                    let answer = self
                        .write_to(&peer, record, received, part.slice((received - offset) as usize..))
                        .await?;
                    (peer, received) = (Peer::Store(answer.store), answer.received);
                }
            }
            if received < end {
                return Err(Refusal::interrupted());
            }
            if end == record.size {
                return Ok(());
            }
            offset = end;
        }
    }

    /// Returns a file's size and content, and charges the reader for it.
    pub(super) async fn download(
        self: &Arc<Self>,
        hash: &Hash,
        reader: &Digest,
        slot: &Slot,
    ) -> Result<(u64, Chunks), Refusal> {
        let mut own = self.own_state(hash, Purpose::Read).await;
        if !matches!(own, Ok(State::Stored(_))) {
            match (self.search_nearby(hash, Purpose::Read).await, &self.site) {
                (Ok(State::Stored((peer, record))), _) => {
                    slot.charge(record.size)?;
                    return Ok((record.size, self.stream_from(peer, record)));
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
        slot.charge(record.size)?;
        store.check_before_serving(hash).await?;
        let chunks = store.read(&record, 0..record.size).await?;
        store.unread.lock().remove(hash);
        Ok((record.size, chunks))
    }

    fn stream_from(self: &Arc<Self>, peer: Peer, record: Record) -> Chunks {
        let files = Arc::clone(self);
        let parts = stream::iter((0..record.size).step_by(PART_BYTES_MAX)).then(move |offset| {
            let (files, peer) = (Arc::clone(&files), peer.clone());
            async move {
                files
                    .read_from(&peer, &record, offset, PART_BYTES_MAX)
                    .await
                    .map_err(|no| io::Error::other(no.to_string()))
            }
        });
        parts.boxed()
    }
}

//! Several uploads of one file. None of them ever shortens the life of another.
//!
//! Every member who has downloaded a file can upload it again. Usually a store knows the hash by then, and ignores that. But the original may
//! still wait at a site. It is then accepted beside the second upload, even if that has been deleted, and the file stays as long as one of them.
//! The times of the uploads decide only what is ignored, so a site with a wrong clock, or a stolen one, cannot delete a stored file.

use std::{io, time::Duration};

use concordat_proto::files::v1::{StoreResponse, WritePart};
use tokio::time::timeout;

use super::{
    Files, Hash,
    parts::Source,
    record::Record,
    refusal::Refusal,
    store::{State, Store},
};

/// How long an upload waits for the other stores. A stalled region must not stop uploads elsewhere.
const SEARCH_WAIT: Duration = Duration::from_secs(1);
/// A site's clock can seem this far behind because of the time that a request needs to cross its uplink.
const CROSSING_MS: u64 = 10_000;

/// Converts the time of an upload from a site's clock to this gateway's.
fn by_own_clock(uploaded_ms: u64, site_now_ms: u64, now_ms: u64) -> u64 {
    let is_right = now_ms.checked_sub(site_now_ms).is_some_and(|behind| behind <= CROSSING_MS);
    let age = site_now_ms.saturating_sub(uploaded_ms);
    if is_right { site_now_ms - age } else { now_ms.saturating_sub(age) }
}

impl Files {
    pub(super) async fn own_state(&self, hash: &Hash, before_ms: Option<u64>) -> io::Result<State> {
        match &self.store {
            Some(store) => store.state_before(hash, before_ms).await,
            None => Ok(State::Unknown),
        }
    }

    /// A file's record, if this store has it or one that answers in time. Fails if it was deleted, because another upload would keep it alive.
    pub(super) async fn known(&self, hash: &Hash, before_ms: Option<u64>) -> Result<Option<Record>, Refusal> {
        let (own, other) = tokio::join!(
            self.own_state(hash, before_ms),
            timeout(SEARCH_WAIT, self.search_nearby(hash, before_ms))
        );
        match (own?, other) {
            (State::Stored(record), _) | (_, Ok(Ok(State::Stored((_, record))))) => Ok(Some(record)),
            (State::Deleted, _) | (_, Ok(Ok(State::Deleted))) => Err(Refusal::deleted()),
            _ => Ok(None),
        }
    }

    /// The upload that makes this one from a site needless: itself, or an earlier one. Fails if that was deleted.
    async fn original_of(&self, record: &Record) -> Result<Option<Record>, Refusal> {
        match self.known(&record.hash, None).await {
            Ok(known) if known.is_none_or(|stored| !record.precedes(&stored)) => Ok(known),
            _ => self.known(&record.hash, Some(record.uploaded_ms + 1)).await,
        }
    }

    /// Takes a part of an upload from another gateway.
    pub(super) async fn receive(&self, store: &Store, part: WritePart) -> Result<StoreResponse, Refusal> {
        let answer = |received| StoreResponse { received, ..Default::default() };
        let WritePart { file, offset, data, site_now_ms } = part;
        let (sent, now_ms) = (Record::from_wire(file)?, store.clock.now_ms());
        let uploaded_ms =
            site_now_ms.map_or(now_ms, |site_ms| by_own_clock(sent.uploaded_ms, site_ms, now_ms));
        let record = Record { stored_ms: now_ms, uploaded_ms, ..sent };
        if site_now_ms.is_none() {
            // The sender has searched already.
            return self.parts.write(store, &record, Source::Gateway, offset, data).await.map(answer);
        }
        // Days can pass between the first part and the last.
        if data.is_empty() || offset.saturating_add(data.len() as u64) == record.size {
            match self.original_of(&record).await {
                Ok(None) => {}
                Err(refusal) if !refusal.is_deleted() => return Err(refusal),
                original => {
                    self.parts.discard(store, &record, Source::Site).await?;
                    return Ok(StoreResponse { file: original?.map(Record::to_wire), ..answer(record.size) });
                }
            }
        }
        self.parts.write(store, &record, Source::Site, offset, data).await.map(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_wrong_clock_nor_a_slow_uplink_changes_the_time_of_an_upload() {
        let (uploaded, now) = (100_000_000_u64, 200_000_000_u64);
        for ahead in [-3_600_000, -11_000, 0, 1, 3_600_000] {
            let [site_uploaded, site_now] = [uploaded, now].map(|ms| ms.saturating_add_signed(ahead));
            assert_eq!(by_own_clock(site_uploaded, site_now, now), uploaded, "{ahead} ms ahead");
        }
        assert_eq!(by_own_clock(uploaded, now - 9000, now), uploaded);
        assert_eq!([by_own_clock(u64::MAX, now, now), by_own_clock(0, u64::MAX, now)], [now, 0]);
    }
}

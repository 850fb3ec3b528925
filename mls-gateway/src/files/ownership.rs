//! Several uploads of one file. None of them ever shortens the life of another.
//!
//! Every member who has downloaded a file can upload it again. An upload is ignored if a region had stored the file by then. Otherwise nobody
//! can tell which is the original, as on the two sides of a cut uplink. Both count, and the file stays as long as one of them.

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

/// When a site accepted a file, by this gateway's clock. A time that is too late would lose the file, and a slow clock looks like a slow
/// uplink. So only a clock that is ahead is corrected.
fn by_own_clock(accepted_ms: u64, site_now_ms: u64, now_ms: u64) -> u64 {
    accepted_ms.min(site_now_ms).saturating_sub(site_now_ms.saturating_sub(now_ms))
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

    /// Takes a part of an upload from another gateway.
    pub(super) async fn receive(&self, store: &Store, part: WritePart) -> Result<StoreResponse, Refusal> {
        let answer = |received| StoreResponse { received, ..Default::default() };
        let WritePart { file, offset, data, site_now_ms } = part;
        let (sent, now_ms) = (Record::from_wire(file)?, store.clock.now_ms());
        let record = Record { stored_ms: now_ms, ..sent };
        let Some(accepted_ms) = site_now_ms.map(|site_ms| by_own_clock(sent.stored_ms, site_ms, now_ms))
        else {
            // The sender has searched already.
            return self.parts.write(store, &record, Source::Gateway, offset, data).await.map(answer);
        };
        if data.is_empty()
            && let Some(original) = self.known(&record.hash, Some(accepted_ms)).await?
        {
            return Ok(StoreResponse { file: Some(original.to_wire()), ..answer(record.size) });
        }
        self.parts.write(store, &record, Source::Site, offset, data).await.map(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_wrong_clock_nor_a_stalled_uplink_makes_an_upload_later() {
        assert_eq!(by_own_clock(100, 500, 500), 100);
        assert_eq!(by_own_clock(100, 500, 90_000), 100, "stalled");
        assert_eq!(by_own_clock(1100, 1500, 500), 100, "ahead");
        assert_eq!(by_own_clock(70, 470, 500), 70, "behind");
        assert_eq!([by_own_clock(u64::MAX, 500, 500), by_own_clock(0, u64::MAX, 500)], [500, 0]);
    }
}

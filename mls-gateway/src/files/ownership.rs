//! Several uploads of one file. None of them ever shortens the life of another.
//!
//! Every member who has downloaded a file can upload it again. An upload is ignored if a region had stored the file by then. Otherwise nobody
//! can tell which is the original, as on the two sides of a cut uplink. Both count, and the file stays as long as one of them.

use std::time::Duration;

use concordat_proto::files::v1::{StoreResponse, WritePart};
use tokio::time::timeout;

use super::{
    Files, Hash,
    parts::Source,
    record::Record,
    refusal::Refusal,
    renewal::Renewal,
    search::Purpose,
    store::{State, Store},
};

/// How long an upload waits for the other stores. A stalled region must not stop uploads elsewhere.
const SEARCH_WAIT: Duration = Duration::from_secs(1);
/// Longer, because the client would have to send the file again.
const RENEWAL_WAIT: Duration = Duration::from_secs(10);

/// When a site accepted a file, by this gateway's clock. A time that is too late would lose the file, and a slow clock looks like a slow
/// uplink. So only a clock that is ahead is corrected.
fn by_own_clock(accepted_ms: u64, site_now_ms: u64, now_ms: u64) -> u64 {
    accepted_ms.min(site_now_ms).saturating_sub(site_now_ms.saturating_sub(now_ms))
}

impl Files {
    /// A file's record, if this store has it or one that answers in time. Fails if it was deleted, because another upload would keep it alive.
    pub(super) async fn known(&self, hash: &Hash, upload: Purpose<'_>) -> Result<Option<Record>, Refusal> {
        let has_no_body =
            matches!(upload, Purpose::Upload { renewal: Some(renewal), .. } if renewal.upload.size == 0);
        let wait = if has_no_body { RENEWAL_WAIT } else { SEARCH_WAIT };
        let (own, other) =
            tokio::join!(self.own_state(hash, upload), timeout(wait, self.search_nearby(hash, upload)));
        match (own?, other) {
            (State::Stored(record), _) | (_, Ok(Ok(State::Stored((_, record))))) => Ok(Some(record)),
            (State::Deleted, _) | (_, Ok(Ok(State::Deleted))) => Err(Refusal::deleted()),
            (State::Crossing, _) | (_, Ok(Ok(State::Crossing))) => {
                self.renew_in_regions(hash, upload).await.map(Some).ok_or_else(Refusal::renewal_pending)
            }
            _ => Ok(None),
        }
    }

    /// For a site that has the file from another person. `None` unless a region answers in time that it has the file.
    async fn renew_in_regions(&self, hash: &Hash, upload: Purpose<'_>) -> Option<Record> {
        let site = self.site.as_ref().filter(|site| site.has_uplink())?;
        let Purpose::Upload { renewal: Some(renewal), .. } = upload else { return None };
        let asking = site.in_renewals_turn(&renewal.upload.owner, self.search_cluster(hash, upload));
        match timeout(RENEWAL_WAIT, asking).await {
            Ok(Ok(State::Stored((_, record)))) => Some(record),
            _ => None,
        }
    }

    /// Like [`known`](Self::known), at the time when a site accepted this upload.
    pub(super) async fn known_before(
        &self,
        sent: &Record,
        site_now_ms: u64,
    ) -> Result<Option<Record>, Refusal> {
        let accepted_ms = by_own_clock(sent.stored_ms, site_now_ms, self.now_ms());
        let renewal = Some(Renewal { upload: *sent, region: None });
        self.known(&sent.hash, Purpose::Upload { before_ms: Some(accepted_ms), renewal }).await
    }

    /// Takes a part of an upload from another gateway.
    pub(super) async fn receive(&self, store: &Store, part: WritePart) -> Result<StoreResponse, Refusal> {
        let answer = |received| StoreResponse { received, ..Default::default() };
        let WritePart { file, offset, data, site_now_ms } = part;
        let (sent, now_ms) = (Record::from_wire(file)?, store.clock.now_ms());
        let record = Record { stored_ms: now_ms, ..sent };
        let Some(site_now_ms) = site_now_ms else {
            // The sender has searched already.
            return self.parts.write(store, &record, Source::Client, offset, data).await.map(answer);
        };
        let earlier = if data.is_empty() { self.known_before(&sent, site_now_ms).await } else { Ok(None) };
        let taken = match earlier {
            Ok(None) => self.parts.write(store, &record, Source::Site, offset, data).await.map(answer),
            Ok(Some(own)) if own.has_owner_of(&sent) => Ok(answer(record.size)),
            Ok(Some(original)) => Ok(StoreResponse { file: Some(original.to_wire()), ..answer(record.size) }),
            Err(refusal) => Err(refusal),
        };
        if taken.as_ref().map_or_else(Refusal::is_deleted, |taken| taken.received >= record.size) {
            store.end_announcement(&record).await?;
        }
        taken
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
